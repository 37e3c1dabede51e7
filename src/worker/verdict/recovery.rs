//! The sentence about a source's automatic recoveries.

use super::words::{many, timestamp};
use crate::observability::ConnectorStatus;

/// Returns `None` unless the connector has recovered from a gap in this process.
pub(super) fn describe(figures: &ConnectorStatus) -> Option<String> {
    let recoveries = figures.source.recoveries.as_ref()?;
    let last = recoveries.last.as_ref()?;
    let repeated = match recoveries.causes.values().sum::<u64>() {
        count @ 2.. => format!(" {count} times, last"),
        _ => String::new(),
    };
    let removed = match last.removed_rows {
        0 => String::new(),
        events => format!("; {} in Kafka without a row", many(events, "event")),
    };
    Some(format!(
        "Recovered automatically{repeated} at {} ({}): published {}{removed}.",
        timestamp(last.timestamp_seconds),
        last.cause,
        many(last.published_rows, "row")
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::observability::Direction;
    use crate::worker::verdict::tests::working;

    #[test]
    fn the_last_recovery_of_another_worker_is_described() {
        let mut figures = working(Direction::Source);
        assert_eq!(describe(&figures), None);
        let recoveries = json!({
            "causes": { "slot_missing": 1, "restore": 1 }, "published_rows": 9, "removed_rows": 2,
            "last": { "cause": "restore", "published_rows": 1, "removed_rows": 2, "timestamp_seconds": 60.5 },
        });
        figures.source.recoveries = serde_json::from_value(recoveries).unwrap();
        assert_eq!(
            describe(&figures).unwrap(),
            "Recovered automatically 2 times, last at 1970-01-01 00:01:00 UTC (restore): published 1 row; \
             2 events in Kafka without a row."
        );
    }
}
