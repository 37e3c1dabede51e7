//! When to store an idle offset: one that follows no record, and has no state that anything waits for.
//!
//! Such an offset only lets the slot release the WAL of other tables and databases. Postgres does that about every
//! 15 s, so more writes would only fill the offsets topic.
//!
//! The stored offset already covers every event before an idle one, so the status and background verification count the
//! idle offset as reached. A command that waits for the slot shows that in its `application_name`, and gets an offset
//! every second. So do synchronous commits and a shutdown of Postgres.

use std::time::Duration;

use tokio::time::Instant;

use super::IDLE_INTERVAL;

/// The time between the offsets of a connector that stays idle.
const SLOW_INTERVAL: Duration = Duration::from_secs(5);

/// How many idle offsets follow a start or a record sooner. They store the horizon that has passed the last
/// records.
const QUICK_WRITES: u32 = 2;

pub(super) struct IdleSchedule {
    last_write: Option<Instant>,
    quick_writes: u32,
}

impl IdleSchedule {
    pub(super) fn new() -> Self {
        Self {
            last_write: None,
            quick_writes: QUICK_WRITES,
        }
    }

    /// The earliest time for the next write; `None` for the first one, which need not wait.
    pub(super) fn due_at(&self, has_waiting_command: bool) -> Option<Instant> {
        let interval = if has_waiting_command || self.quick_writes > 0 {
            IDLE_INTERVAL
        } else {
            SLOW_INTERVAL
        };
        Some(self.last_write? + interval)
    }

    /// Follows every write of the offset, whatever its cause.
    pub(super) fn on_write(&mut self, has_records: bool, now: Instant) {
        let is_first = self.last_write.replace(now).is_none();
        self.quick_writes = if has_records || is_first {
            QUICK_WRITES
        } else {
            self.quick_writes.saturating_sub(1)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the idle writes in the minute after the last write.
    fn minute(schedule: &mut IdleSchedule, has_waiting_command: bool) -> Vec<u64> {
        let began = schedule.last_write.unwrap();
        let mut writes = Vec::new();
        for second in 1..=60 {
            let now = began + Duration::from_secs(second);
            if schedule.due_at(has_waiting_command) <= Some(now) {
                schedule.on_write(false, now);
                writes.push(second);
            }
        }
        writes
    }

    #[test]
    fn idle_offsets_slow_down_after_a_start_and_after_records() {
        let mut schedule = IdleSchedule::new();
        assert_eq!(schedule.due_at(false), None);
        for has_records in [false, true] {
            let now = schedule.last_write.unwrap_or_else(Instant::now);
            schedule.on_write(has_records, now);
            let first = minute(&mut schedule, false);
            assert_eq!((&first[..4], first.len()), (&[1, 2, 7, 12][..], 13));
            assert_eq!(minute(&mut schedule, false).len(), 12);
        }
    }

    #[test]
    fn a_waiting_command_gets_an_offset_every_second() {
        let mut schedule = IdleSchedule::new();
        schedule.on_write(false, Instant::now());
        assert_eq!(minute(&mut schedule, true).len(), 60);
        assert_eq!(minute(&mut schedule, false).len(), 12);
    }
}
