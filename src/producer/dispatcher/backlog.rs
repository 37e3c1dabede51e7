//! Recognizes a backlog, in which large batches matter more than latency.
//!
//! Sending each of many partitions as soon as possible takes thousands of small requests per second,
//! which costs both sides more CPU time than the records do.
//!
//! During a backlog or snapshot, many partitions therefore linger for up to 100 ms.

use std::time::Duration;

use tokio::time::Instant;

use crate::common::record::wall_clock_ms;

/// A backlog has at least this many records per [`PERIOD`]. Old commit times alone could be clock
/// skew.
const RECORDS: u64 = 1_000;
const PERIOD: Duration = Duration::from_millis(250);

/// With up to this many busy partitions on a broker, batches grow large without lingering.
const FEW_PARTITIONS: u32 = 8;

/// Aims at 4,000 requests per second and broker.
const LINGER_PER_PARTITION: Duration = Duration::from_micros(250);
const LONGEST_LINGER: Duration = Duration::from_millis(100);

pub(in crate::producer) struct BacklogDetector {
    records: u64,
    checked_at: Instant,
    until: Instant,
}

impl BacklogDetector {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            records: 0,
            checked_at: now,
            until: now,
        }
    }

    /// Counts a record, and detects a backlog if old records arrive fast. Snapshot rows have no
    /// commit time and count as old.
    pub(in crate::producer) fn count(&mut self, committed_us: Option<i64>) {
        self.records += 1;
        if !self.records.is_multiple_of(RECORDS) {
            return;
        }
        let now = Instant::now();
        let is_fast = now - std::mem::replace(&mut self.checked_at, now) < PERIOD;
        let is_old = |us: i64| wall_clock_ms() - us / 1000 > PERIOD.as_millis() as i64;
        if is_fast && committed_us.is_none_or(is_old) {
            self.until = now + PERIOD;
        }
    }

    pub(in crate::producer) fn is_backlog(&self, now: Instant) -> bool {
        now < self.until
    }

    /// How long records should linger for a broker with `busy` partitions; zero without a backlog.
    pub(super) fn linger(&self, busy: u32, now: Instant) -> Duration {
        if self.is_backlog(now) {
            LONGEST_LINGER.min(LINGER_PER_PARTITION * busy.saturating_sub(FEW_PARTITIONS))
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_old_records_at_a_high_rate_linger() {
        let old = Some(0);
        let fresh = Some(i64::MAX);
        for (committed_us, pause_ms, busy, linger_ms) in [
            (old, 10, 96, 22),
            (None, 10, 1000, 100),
            (old, 10, 6, 0),
            (old, 1000, 96, 0),
            (fresh, 10, 96, 0),
        ] {
            let mut detector = BacklogDetector::new();
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
            (0..RECORDS).for_each(|_| detector.count(committed_us));
            assert_eq!(detector.linger(busy, Instant::now()).as_millis(), linger_ms);
            assert!(detector.linger(busy, Instant::now() + PERIOD).is_zero());
        }
    }
}
