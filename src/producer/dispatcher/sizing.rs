//! How many clients the pool should have.

use std::time::Duration;

use tokio::time::Instant;

/// Busy partitions of one broker that a client should serve on average. A connection holds five
/// requests, but the broker processes them one at a time, each including its replication.
const PARTITIONS_PER_CLIENT: f64 = 1.5;

/// How long unneeded clients are kept. It doubles whenever the pool has to grow again: each new
/// client is a producer id, which brokers remember for a day.
const FIRST_KEEP: Duration = Duration::from_secs(5);
const LONGEST_KEEP: Duration = Duration::from_secs(600);

pub(super) struct Sizing {
    max: usize,
    keep: Duration,
    has_shrunk: bool,
    /// The most clients that were needed since `since`.
    peak: usize,
    since: Instant,
}

impl Sizing {
    pub(super) fn new(max: usize, now: Instant) -> Self {
        Self {
            max,
            keep: FIRST_KEEP,
            has_shrunk: false,
            peak: 1,
            since: now,
        }
    }

    /// The size that a pool of `size` should have, with `busy` partitions on its busiest broker.
    pub(super) fn target(&mut self, size: usize, busy: f64, now: Instant) -> usize {
        let needed = ((busy / PARTITIONS_PER_CLIENT).ceil() as usize).clamp(1, self.max);
        if needed > size && std::mem::take(&mut self.has_shrunk) {
            self.keep = (self.keep * 2).min(LONGEST_KEEP);
        }
        self.peak = self.peak.max(needed);
        if needed < size && now - self.since < self.keep {
            return size;
        }
        self.has_shrunk |= self.peak < size;
        self.since = now;
        std::mem::replace(&mut self.peak, 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_grows_at_once_and_shrinks_later_after_each_burst() {
        let start = Instant::now();
        let mut sizing = Sizing::new(8, start);
        for (second, size, busy, expected) in [
            (0, 1, 1.0, 1),
            (1, 1, 96.0, 8),
            (2, 8, 4.0, 8),
            (6, 8, 0.0, 3),
            (11, 3, 0.0, 1),
            (12, 1, 3.0, 2),
            (21, 2, 0.0, 2),
            (22, 2, 0.0, 1),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(sizing.target(size, busy, now), expected, "at {second} s");
        }
    }
}
