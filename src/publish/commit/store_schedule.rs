//! With at-least-once delivery: when to write the newest delivered offset.
//!
//! Frequent writes reduce the duplicates after a crash, but fill the offsets topic. The schedule is a token
//! bucket that gains one write per interval. A steady stream keeps the bucket empty, whereas the first commits
//! after a quiet time find it full.

use std::time::Duration;

use tokio::time::Instant;

use super::IDLE_INTERVAL;

/// The time between the writes of a steady stream, unless `offset.flush.interval.ms` is lower.
const STEADY_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest time between two writes, unless `offset.flush.interval.ms` is lower.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The size of the token bucket.
const BURST_WRITES: u32 = 20;

/// So many delivered records are worth a write of their own.
const RECORDS_PER_WRITE: u64 = 1_000;

/// What the next write would make durable.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Unstored {
    /// Without a commit, the offset usually only follows the WAL of other tables.
    pub(super) has_commit: bool,
    pub(super) records: u64,
    /// More than the LSN has changed, such as the tables or the state of a snapshot.
    pub(super) has_new_state: bool,
    /// Postgres waits for the offset to be confirmed.
    pub(super) is_awaited: bool,
    /// A client waits for this state before it sends its next request.
    pub(super) has_waiting_client: bool,
}

pub(super) struct StoreSchedule {
    steady_interval: Duration,
    min_interval: Duration,
    last_write: Option<Instant>,
    /// The content of the token bucket after the last write. A write costs one `steady_interval`.
    credit: Duration,
}

impl StoreSchedule {
    pub(super) fn new(flush_interval: Duration) -> Self {
        let steady_interval = flush_interval.min(STEADY_INTERVAL);
        Self {
            steady_interval,
            min_interval: flush_interval.min(MIN_INTERVAL),
            last_write: None,
            credit: steady_interval * BURST_WRITES,
        }
    }

    /// The earliest time for the next write; `None` if it need not wait, like the first one.
    pub(super) fn due_at(&self, unstored: Unstored) -> Option<Instant> {
        // Requests limit the rate of these writes, because each causes at most two.
        if unstored.has_waiting_client {
            return None;
        }
        let is_urgent =
            unstored.has_new_state || unstored.is_awaited || unstored.records >= RECORDS_PER_WRITE;
        let interval = if unstored.has_commit && is_urgent {
            self.min_interval
        } else if unstored.has_commit || unstored.has_new_state {
            // New state alone needs credit too, because each chunk of a snapshot brings some.
            let until_credit = self.steady_interval.saturating_sub(self.credit);
            until_credit.max(self.min_interval)
        } else {
            IDLE_INTERVAL
        };
        Some(self.last_write? + interval)
    }

    pub(super) fn on_write(&mut self, written: Unstored, now: Instant) {
        let elapsed = now - self.last_write.unwrap_or(now);
        self.last_write = Some(now);
        self.credit = (self.credit + elapsed).min(self.steady_interval * BURST_WRITES);
        // Following the WAL of other tables is free, or a busy server would never have a quiet time.
        if written.has_commit || written.has_new_state || written.records > 0 {
            self.credit = self.credit.saturating_sub(self.steady_interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_FLUSH_MS: u64 = 60_000;

    const IDLE: Unstored = Unstored {
        has_commit: false,
        records: 0,
        has_new_state: false,
        is_awaited: false,
        has_waiting_client: false,
    };

    const COMMIT: Unstored = Unstored {
        has_commit: true,
        records: 1,
        ..IDLE
    };

    struct Stream {
        schedule: StoreSchedule,
        now: Instant,
    }

    impl Stream {
        /// A stream that has used up its credit, and has just written an offset.
        fn steady(flush_ms: u64) -> Self {
            let now = Instant::now();
            let mut schedule = StoreSchedule::new(Duration::from_millis(flush_ms));
            for _ in 0..BURST_WRITES {
                schedule.on_write(COMMIT, now);
            }
            Self { schedule, now }
        }

        /// Delivers `step` every 10 ms, and returns the number of writes.
        fn writes_in(&mut self, seconds: u32, step: Unstored) -> u32 {
            let mut records = 0;
            let mut writes = 0;
            for _ in 0..seconds * 100 {
                self.now += Duration::from_millis(10);
                records += step.records;
                let unstored = Unstored { records, ..step };
                if self.schedule.due_at(unstored) <= Some(self.now) {
                    self.schedule.on_write(unstored, self.now);
                    records = 0;
                    writes += 1;
                }
            }
            writes
        }
    }

    #[test]
    fn the_first_offset_does_not_wait() {
        assert_eq!(StoreSchedule::new(STEADY_INTERVAL).due_at(IDLE), None);
    }

    #[test]
    fn a_steady_stream_writes_once_a_second_or_per_thousand_records() {
        for (records_per_second, writes) in [(100, 10), (1_000, 10), (5_000, 50), (900_000, 200)] {
            let records = records_per_second / 100;
            let mut stream = Stream::steady(DEFAULT_FLUSH_MS);
            assert_eq!(stream.writes_in(10, Unstored { records, ..COMMIT }), writes);
        }
    }

    #[test]
    fn a_lower_flush_interval_applies_to_commits() {
        for (flush_ms, writes) in [(200, 50), (50, 200), (10, 1_000)] {
            assert_eq!(Stream::steady(flush_ms).writes_in(10, COMMIT), writes);
            assert_eq!(Stream::steady(flush_ms).writes_in(10, IDLE), 10);
        }
    }

    #[test]
    fn only_the_first_commits_after_a_quiet_time_are_written_at_once() {
        let mut stream = Stream::steady(DEFAULT_FLUSH_MS);
        assert_eq!(stream.writes_in(600, IDLE), 600);
        assert_eq!(stream.writes_in(1, COMMIT), BURST_WRITES);
        assert_eq!(stream.writes_in(10, COMMIT), 10);
    }

    #[test]
    fn an_urgent_commit_needs_no_credit_and_leaves_no_debt() {
        for (has_new_state, is_awaited) in [(true, false), (false, true)] {
            let urgent = Unstored {
                has_new_state,
                is_awaited,
                ..COMMIT
            };
            let mut stream = Stream::steady(DEFAULT_FLUSH_MS);
            assert_eq!(stream.writes_in(10, urgent), 200);
            assert_eq!(stream.writes_in(1, COMMIT), 1);
        }
    }

    #[test]
    fn a_waiting_client_needs_no_credit_and_leaves_no_debt() {
        let request = Unstored {
            has_new_state: true,
            has_waiting_client: true,
            ..IDLE
        };
        let mut stream = Stream::steady(DEFAULT_FLUSH_MS);
        assert_eq!(stream.writes_in(1, request), 100);
        assert_eq!(stream.writes_in(10, COMMIT), 10);
    }

    #[test]
    fn new_state_without_a_commit_is_written_at_once_until_it_is_steady() {
        let chunk = Unstored {
            has_new_state: true,
            records: 1_024,
            ..IDLE
        };
        let mut stream = Stream::steady(DEFAULT_FLUSH_MS);
        stream.writes_in(60, IDLE);
        assert_eq!(stream.writes_in(1, chunk), BURST_WRITES);
        assert_eq!(stream.writes_in(10, chunk), 10);
    }
}
