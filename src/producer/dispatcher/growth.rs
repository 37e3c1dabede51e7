//! Holds a topic's new records back after it has gained partitions.
//!
//! Keys then move, and each partition is sent at its own pace. A key's next record could thus reach its new partition
//! while earlier ones still wait for the old one. No consumer could tell that they are missing.
//!
//! A new producer needs no such wait. Kafka has acknowledged everything before the stored offset, and all later
//! records are sent again, each key's in order and to one partition.

use std::time::Duration;

use tokio::time::Instant;

/// A sink merges a topic's partitions only once it has noticed the growth, which takes it up to 200 ms.
const SINK_DELAY: Duration = Duration::from_millis(500);

/// Decides when the records of one topic may be assigned to partitions.
#[derive(Default)]
pub(super) struct GrowthHold {
    /// The number of partitions for keys at the last call.
    count: Option<usize>,
    /// When the count changed, for as long as records are held.
    since: Option<Instant>,
}

impl GrowthHold {
    /// Whether records may be hashed over `count` partitions. `is_acknowledged` says whether Kafka has all records of
    /// the topic that have a partition.
    pub(super) fn admit(
        &mut self,
        count: usize,
        now: Instant,
        is_acknowledged: impl FnOnce() -> bool,
    ) -> bool {
        if self.count.replace(count).is_some_and(|last| last != count) {
            self.since = Some(now);
        }
        self.since
            .take_if(|since| now - *since >= SINK_DELAY && is_acknowledged());
        self.since.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_count_waits_for_the_earlier_records_and_for_sinks() {
        let start = Instant::now();
        let mut hold = GrowthHold::default();
        for (case, count, ms, is_acknowledged, expected) in [
            ("the first record", 2, 0, false, true),
            ("the same count", 2, 1, false, true),
            ("a growth", 3, 100, false, false),
            ("earlier records wait", 3, 9_000, false, false),
            ("a second growth", 4, 9_100, true, false),
            ("a sink may not know of it", 4, 9_599, true, false),
            ("the end of the hold", 4, 9_600, true, true),
            ("records of the new count wait", 4, 9_601, false, true),
        ] {
            let now = start + Duration::from_millis(ms);
            let is_admitted = hold.admit(count, now, || is_acknowledged);
            assert_eq!(is_admitted, expected, "{case}");
        }
    }
}
