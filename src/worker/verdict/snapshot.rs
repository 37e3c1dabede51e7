//! The progress of a source's initial snapshot in words, for both values of `snapshot.method`.

use super::words::many;
use crate::common::text::count;
use crate::observability::ConnectorStatus;

#[derive(Debug)]
pub(crate) struct InitialSnapshot {
    tables: usize,
    tables_done: usize,
    rows: u64,
    estimated_rows: Option<u64>,
}

impl InitialSnapshot {
    /// Returns `None` unless an initial snapshot is unfinished.
    pub(crate) fn of(figures: &ConnectorStatus) -> Option<Self> {
        if let Some(snapshot) = &figures.source.snapshot {
            return Some(Self {
                tables: snapshot.tables,
                tables_done: snapshot.tables_done,
                rows: snapshot.rows,
                estimated_rows: snapshot.estimated_rows,
            });
        }
        let load = figures.change_events.initial_load.as_ref()?;
        (!load.state.has_ended()).then_some(Self {
            tables: load.tables,
            tables_done: load.tables_done,
            rows: load.rows,
            estimated_rows: load.estimated_rows,
        })
    }

    pub(crate) fn rows(&self) -> String {
        many(self.rows, "row")
    }

    /// The text that follows [`InitialSnapshot::rows`].
    pub(crate) fn detail(&self) -> String {
        let estimate = match self.estimated_rows {
            Some(rows) => format!("of about {}", count(rows)),
            None => "so far".to_owned(),
        };
        let done = count(self.tables_done as u64);
        let tables = many(self.tables as u64, "table");
        format!("{estimate}, {done} of {tables} done")
    }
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
