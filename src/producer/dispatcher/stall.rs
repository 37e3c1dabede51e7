//! Detects clients that no longer deliver, so that the next attempt can use new ones.
//!
//! librdkafka retries forever, even with stale metadata. New clients cause duplicates and do not
//! help during an outage, so the timeouts are generous.
//!
//! An attempt whose records get no acknowledgement ends after 60 s while metadata requests succeed,
//! and after 10 minutes otherwise. The first limit doubles while stalls recur, because each new
//! attempt causes duplicates.

use std::time::Duration;

use tokio::time::Instant;

use crate::producer::batch_size::BatchSize;

/// The stall timeout while a broker answers metadata requests. It doubles with consecutive stalls.
const FIRST_LIMIT: Duration = Duration::from_secs(60);

/// The stall timeout in any case.
const MAX_LIMIT: Duration = Duration::from_secs(600);

pub(super) struct StallDetector {
    learned: BatchSize,
    acknowledged_at: Instant,
    /// The send time of the newest acknowledged batch.
    newest_acknowledged: Instant,
}

impl StallDetector {
    pub(super) fn new(learned: BatchSize) -> Self {
        let now = Instant::now();
        Self {
            learned,
            acknowledged_at: now,
            newest_acknowledged: now,
        }
    }

    pub(super) fn acknowledged(&mut self, sent_at: Instant, now: Instant) {
        self.acknowledged_at = now;
        self.newest_acknowledged = self.newest_acknowledged.max(sent_at);
    }

    /// Whether records waiting since `oldest` are stalled; a stall is recorded for the next
    /// producer. Age alone is no stall, because on a slow link all batches are old. Either nothing
    /// is acknowledged, or only much newer batches are.
    pub(super) fn detect_stall(&self, oldest: Instant, reachable_for: Duration) -> bool {
        let silent = oldest.max(self.acknowledged_at).elapsed();
        let stalled = silent.max(self.newest_acknowledged - oldest);
        let limit = match self.learned.last_stall() {
            Some((at, limit)) if at.elapsed() < 4 * limit => MAX_LIMIT.min(2 * limit),
            _ => FIRST_LIMIT,
        };
        let is_stalled = stalled.min(reachable_for) > limit || stalled > MAX_LIMIT;
        if is_stalled {
            self.learned.stalled(limit);
        }
        is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds until a new detector gives up, if `tick` runs every second.
    async fn seconds(
        learned: &BatchSize,
        reachable_for: Duration,
        tick: impl Fn(&mut StallDetector, Instant),
    ) -> Option<u32> {
        let mut detector = StallDetector::new(learned.clone());
        let oldest = Instant::now();
        for second in 0..1000 {
            tokio::time::advance(Duration::from_secs(1)).await;
            tick(&mut detector, oldest);
            if detector.detect_stall(oldest, reachable_for) {
                return Some(second);
            }
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_stalls_and_outages_get_more_time() {
        let learned = BatchSize::default();
        for expected in [60, 120, 240, 480, 600] {
            assert_eq!(
                seconds(&learned, Duration::MAX, |_, _| ()).await,
                Some(expected)
            );
        }
        let outage = seconds(&BatchSize::default(), Duration::ZERO, |_, _| ()).await;
        assert_eq!(outage, Some(600));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_link_is_no_stall_but_an_overtaken_partition_is() {
        let learned = BatchSize::default();
        let slow = |it: &mut StallDetector, oldest| it.acknowledged(oldest, Instant::now());
        assert_eq!(seconds(&learned, Duration::MAX, slow).await, None);
        let others = |it: &mut StallDetector, _| it.acknowledged(Instant::now(), Instant::now());
        assert_eq!(seconds(&learned, Duration::MAX, others).await, Some(60));
    }
}
