//! How many bytes may be unacknowledged, if they have to arrive within a timeout.
//!
//! A commit waits for all of them while its transaction times out, and a record's timestamp expires.
//! Under a quota or on a slow link the memory limit would allow too many, so the limit follows the
//! measured throughput.
//!
//! The window is a quarter of the bytes that Kafka acknowledged in the last half of the timeout,
//! plus an initial 16 KiB per second of that timeout. Each timeout divides this window by 8, and
//! each fast commit undoes one division.

use std::time::Duration;

use tokio::time::Instant;

use crate::producer::batch_size::BatchSize;

/// The throughput that is assumed until one has been measured, in bytes per second.
const INITIAL_RATE: f64 = 16_384.0;

/// The timeout is divided into this many periods. Throughput is measured over the last one to two.
/// A broker accepts ten seconds of a quota at once, and a short period would take that burst for the throughput.
const PERIODS: u32 = 4;

/// The bytes of the measured periods are divided by this, so that the window drains in an eighth of the timeout.
const RECENT_DIVISOR: u64 = 4;

/// A commit is fast if it takes less than the timeout divided by this.
const FAST_COMMIT_DIVISOR: u32 = 16;

pub(in crate::producer) struct Window {
    timeout: Duration,
    learned: BatchSize,
    /// The total of acknowledged bytes when the previous period began, when the current one began, and
    /// at the last update.
    totals: [u64; 3],
    period_began: Instant,
    bytes: u64,
}

impl Window {
    pub(in crate::producer) fn new(timeout: Duration, learned: BatchSize) -> Self {
        let mut window = Self {
            timeout,
            learned,
            totals: [0; 3],
            period_began: Instant::now(),
            bytes: 0,
        };
        window.update(0);
        window
    }

    /// The limit on unacknowledged bytes. At least 1, so that a single record always fits.
    pub(in crate::producer) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Recomputes the limit from the total bytes that Kafka has acknowledged to this producer.
    pub(in crate::producer) fn update(&mut self, acknowledged: u64) {
        let [previous, current, last] = self.totals;
        let periods = self
            .period_began
            .elapsed()
            .div_duration_f64(self.timeout / PERIODS);
        self.totals = match periods {
            ..1.0 => [previous, current, acknowledged],
            ..2.0 => [current, last, acknowledged],
            _ => [last, last, acknowledged],
        };
        if periods >= 1.0 {
            self.period_began = Instant::now();
        }
        let initial = (self.timeout.as_secs_f64() * INITIAL_RATE) as u64;
        let recent = (acknowledged - self.totals[0]) / RECENT_DIVISOR;
        self.bytes = ((initial + recent) / self.learned.window_divisor()).max(1);
    }

    /// Widens a narrowed window if a successful commit `waited` only briefly for its records and
    /// the coordinator.
    pub(in crate::producer) fn on_commit(&self, waited: Duration) {
        if waited < self.timeout / FAST_COMMIT_DIVISOR {
            self.learned.widen_window();
        }
    }

    /// Narrows the window if a failed transaction was open for more than half of the timeout.
    pub(in crate::producer) fn on_failure(&self, age: Duration) {
        if age > self.timeout / 2 {
            self.learned.narrow_window();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(64);
    const MIB: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_recent_throughput() {
        let mut window = Window::new(TIMEOUT, BatchSize::default());
        for (seconds, acknowledged, expected) in
            [(0, 0, 1), (4, 12, 4), (16, 20, 6), (16, 20, 3), (36, 24, 2)]
        {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            window.update(acknowledged * MIB);
            assert_eq!(window.bytes(), expected * MIB, "{acknowledged} MiB");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_failure_narrows_the_next_window_until_commits_are_fast() {
        let learned = BatchSize::default();
        let next = || Window::new(TIMEOUT, learned.clone());
        next().on_failure(Duration::from_secs(1));
        assert_eq!(next().bytes(), MIB);
        next().on_failure(TIMEOUT);
        next().on_commit(TIMEOUT / 2);
        assert_eq!(next().bytes(), MIB / 8);
        (0..5).for_each(|_| next().on_commit(Duration::ZERO));
        assert_eq!(next().bytes(), MIB);
    }
}
