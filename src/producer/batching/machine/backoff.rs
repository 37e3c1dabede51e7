//! The delay between attempts.

use std::time::{Duration, Instant};

use super::effects::Effects;
use super::{BackoffRange, Now};

/// A configured backoff of zero would be a busy loop while a broker is down.
const MIN_DELAY: Duration = Duration::from_millis(5);

impl BackoffRange {
    pub(super) fn delay(self, earlier_failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(earlier_failures);
        let delay = self.initial.max(MIN_DELAY).saturating_mul(factor);
        delay.min(self.max).max(MIN_DELAY)
    }
}

pub(super) struct Backoff {
    range: BackoffRange,
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    pub(super) fn new(range: BackoffRange) -> Self {
        Self {
            range,
            failures: 0,
            until: None,
        }
    }

    pub(super) fn on_failure(&mut self, now: Now) {
        self.wait(self.range.delay(self.failures), now);
        self.failures = self.failures.saturating_add(1);
    }

    /// Makes the next delay the initial one. The current delay still applies.
    pub(super) fn on_success(&mut self) {
        self.failures = 0;
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Delays the next attempt by at least `delay`.
    pub(super) fn wait(&mut self, delay: Duration, now: Now) {
        self.until = self.until.max(Some(now.instant + delay));
    }

    /// Whether the next attempt is due.
    pub(super) fn poll<R>(&self, effects: &mut Effects<R>, now: Now) -> bool {
        self.until
            .is_none_or(|until| effects.poll_timer(until, now))
    }
}
