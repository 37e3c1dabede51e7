//! A stall timer, and conversions between units of time.

use std::time::{Duration, Instant};

pub(super) use crate::common::record::Now;

/// A stall timer, which measures how long pending work has made no progress. It keeps its value
/// across retries, but can be paused between them, when a different server may be the cause.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StallTimer {
    before: Duration,
    since: Option<Instant>,
}

impl StallTimer {
    /// Updates the stall timer. It is reset if work has just `moved`, and runs only while work is
    /// `waiting`.
    pub(super) fn observe(&mut self, waiting: bool, moved: bool, now: Now) {
        if moved {
            *self = Self::default();
        }
        if waiting {
            self.since.get_or_insert(now.monotonic);
        } else {
            self.pause(now);
        }
    }

    /// Stops the stall timer, and keeps the time that it has measured.
    pub(super) fn pause(&mut self, now: Now) {
        self.before = self.duration(now);
        self.since = None;
    }

    pub(super) fn is_running(self) -> bool {
        self.since.is_some()
    }

    pub(super) fn duration(self, now: Now) -> Duration {
        let running = self.since.map_or(Duration::ZERO, |since| now.since(since));
        self.before.saturating_add(running)
    }
}

/// Converts a duration to microseconds, saturating at `i64::MAX`.
pub(super) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Converts microseconds to seconds. A negative value, which clock skew can cause, becomes 0.
#[allow(
    clippy::cast_precision_loss,
    reason = "a lag of 285 years is off by a microsecond"
)]
pub(super) fn seconds(us: i64) -> f64 {
    us.max(0) as f64 / 1e6
}
