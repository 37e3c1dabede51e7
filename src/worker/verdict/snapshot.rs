//! The progress of a source's initial snapshot in words, for both values of `snapshot.method`.

use super::words::many;
use crate::common::text::count;
use crate::observability::ConnectorStatus;

/// Returns `None` unless an initial snapshot is unfinished.
pub(crate) fn describe(figures: &ConnectorStatus) -> Option<String> {
    let load = figures.change_events.initial_load.as_ref();
    let snapshot = figures.source.snapshot.or_else(|| load?.progress())?;
    let rows = many(snapshot.rows, "row");
    let estimate = match snapshot.estimated_rows {
        Some(rows) => format!("of about {}", count(rows)),
        None => "so far".to_owned(),
    };
    let done = count(snapshot.tables_done as u64);
    let tables = many(snapshot.tables as u64, "table");
    Some(format!("{rows} {estimate}, {done} of {tables} done"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::progress;
    use super::super::tests::working;
    use crate::observability::Direction;

    #[test]
    fn both_methods_show_their_progress_until_they_end() {
        let mut figures = working(Direction::Source);
        let mut counts = json!({
            "tables": 1200, "tables_done": 3, "tables_failed": 0, "rows": 4500, "estimated_rows": 2_000_000
        });
        let expected = "; snapshot: 4,500 rows of about 2,000,000, 3 of 1,200 tables done";
        for (state, is_shown) in [("running", true), ("waiting", true), ("completed", false)] {
            counts["state"] = state.into();
            figures.change_events.initial_load = serde_json::from_value(counts.clone()).unwrap();
            assert_eq!(progress(&figures).ends_with(expected), is_shown, "{state}");
        }
        counts["estimated_rows"] = json!(null);
        figures.source.snapshot = serde_json::from_value(counts).unwrap();
        assert!(progress(&figures).ends_with("4,500 rows so far, 3 of 1,200 tables done"));
    }
}
