//! Sends fewer and fuller requests to a broker whose acknowledgements slow down.
//!
//! librdkafka sends one request per partition, so with many partitions nearly every record is a request.
//! Once the broker or this host is saturated, further requests only queue. The partitions of such a broker
//! therefore wait for a shared tick, which lets their records accumulate and wakes each thread once.
//!
//! Only latency depends on this module, not order or delivery.

use std::time::Duration;

use tokio::time::Instant;

/// The delay that the scheduler alone explains.
const TOLERATED_DELAY: Duration = Duration::from_millis(2);

/// Ticks are this many queueing delays apart. A tick's own burst queues for less than half an interval on
/// average, so with a larger factor the ticks could sustain themselves.
const INTERVAL_PER_DELAY: u32 = 2;
const LONGEST_INTERVAL: Duration = Duration::from_millis(40);

/// The default pool's connections hold a request for each of this many partitions. Until they are full, a
/// delay may only be the jitter of the network or of replication, and waiting would add to it.
const FEW_PARTITIONS: u32 = 40;
const INTERVAL_PER_PARTITION: Duration = Duration::from_millis(2);

/// The queueing delay is a moving average of about this many acknowledgements.
const AVERAGED_ACKS: u32 = 64;

/// The fastest acknowledgement counts for one to two such periods, because a route can become longer.
const PERIOD: Duration = Duration::from_secs(10);

/// The tick of one broker.
#[derive(Default)]
pub(super) struct Pacing {
    fastest: Option<FastestAck>,
    /// By how much acknowledgements are slower than the fastest.
    queueing_delay: Duration,
    last_tick: Option<Instant>,
}

impl Pacing {
    /// Counts the acknowledgement of a batch that was sent at `sent_at`.
    pub(super) fn on_acknowledged(&mut self, sent_at: Instant, now: Instant) {
        let took = now - sent_at;
        let fastest = self.fastest.get_or_insert(FastestAck {
            previous: took,
            current: took,
            period_began: now,
        });
        // Limited, or an outage would dominate the average long after its end.
        let delay = (took - fastest.update(took, now)).min(LONGEST_INTERVAL);
        self.queueing_delay = (self.queueing_delay * (AVERAGED_ACKS - 1) + delay) / AVERAGED_ACKS;
    }

    /// When a partition whose records have waited `since` may be sent, while the broker has `busy`
    /// partitions. Starts a tick if one is due, so the first record after a pause never waits.
    pub(super) fn due_at(&mut self, since: Instant, busy: u32, now: Instant) -> Instant {
        if let Some(last_tick) = self.last_tick {
            if since <= last_tick {
                return now;
            }
            let next_tick = last_tick + self.interval(busy);
            if next_tick > now {
                return next_tick;
            }
        }
        self.last_tick = Some(now);
        now
    }

    fn interval(&self, busy: u32) -> Duration {
        let by_delay = self.queueing_delay.saturating_sub(TOLERATED_DELAY) * INTERVAL_PER_DELAY;
        let by_partitions = INTERVAL_PER_PARTITION * busy.saturating_sub(FEW_PARTITIONS);
        by_delay.min(by_partitions).min(LONGEST_INTERVAL)
    }
}

/// The time of an acknowledgement without queueing.
struct FastestAck {
    previous: Duration,
    current: Duration,
    period_began: Instant,
}

impl FastestAck {
    /// Adds an acknowledgement, and returns the fastest of this period and the previous one.
    fn update(&mut self, took: Duration, now: Instant) -> Duration {
        if now - self.period_began >= PERIOD {
            self.previous = std::mem::replace(&mut self.current, took);
            self.period_began = now;
        }
        self.current = self.current.min(took);
        self.current.min(self.previous)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Acknowledges `count` batches, one per millisecond, of which each took `ms`.
    async fn acknowledge(pacing: &mut Pacing, count: u32, ms: u32) {
        for _ in 0..count {
            advance(MS).await;
            let now = Instant::now();
            pacing.on_acknowledged(now - ms * MS, now);
        }
    }

    fn interval_ms(pacing: &Pacing, busy: u32) -> f64 {
        (pacing.interval(busy).as_secs_f64() * 1e3).round()
    }

    #[tokio::test(start_paused = true)]
    async fn only_many_partitions_with_slower_acknowledgements_wait() {
        for (case, fastest_ms, later_ms, busy, expected_ms) in [
            ("a distant broker", 100, 100, 96, 0.0),
            ("a little jitter", 5, 7, 96, 0.0),
            ("much jitter, with room on the connections", 5, 15, 30, 0.0),
            ("queueing", 5, 15, 96, 16.0),
            ("queueing at a distant broker", 100, 110, 96, 16.0),
            ("saturation", 5, 500, 96, 40.0),
            ("a slow broker with some partitions", 5, 500, 43, 6.0),
            ("a slow broker with few partitions", 5, 500, 40, 0.0),
        ] {
            let mut pacing = Pacing::default();
            acknowledge(&mut pacing, 1, fastest_ms).await;
            acknowledge(&mut pacing, 1000, later_ms).await;
            assert_eq!(interval_ms(&pacing, busy), expected_ms, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_ticks_end_soon_after_an_outage() {
        let mut pacing = Pacing::default();
        acknowledge(&mut pacing, 1, 5).await;
        acknowledge(&mut pacing, 96, 5_000).await;
        assert_eq!(interval_ms(&pacing, 96), 40.0);
        acknowledge(&mut pacing, 200, 5).await;
        assert_eq!(interval_ms(&pacing, 96), 0.0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_longer_route_stops_counting_as_queueing() {
        let mut pacing = Pacing::default();
        acknowledge(&mut pacing, 1, 1).await;
        acknowledge(&mut pacing, 19_000, 30).await;
        assert_eq!(interval_ms(&pacing, 96), 40.0);
        acknowledge(&mut pacing, 2_000, 30).await;
        assert_eq!(interval_ms(&pacing, 96), 0.0);
    }

    #[tokio::test(start_paused = true)]
    async fn partitions_share_a_tick() {
        let mut pacing = Pacing::default();
        acknowledge(&mut pacing, 1, 5).await;
        acknowledge(&mut pacing, 1000, 500).await;
        let start = Instant::now();
        for (case, since_ms, now_ms, due_ms) in [
            ("the first record", 0, 0, 0),
            ("an early record", 1, 1, 40),
            ("a late record", 39, 39, 40),
            ("the tick", 1, 40, 40),
            ("a connection has room only later", 39, 45, 45),
            ("a record after the tick", 41, 45, 80),
            ("the first record after a pause", 500, 500, 500),
        ] {
            let due = pacing.due_at(start + since_ms * MS, 96, start + now_ms * MS);
            assert_eq!(due - start, due_ms * MS, "{case}");
        }
    }

    /// The broker takes 1 ms for each request, one at a time, and gets a request every 1.25 ms.
    #[tokio::test(start_paused = true)]
    async fn ticks_do_not_sustain_themselves_by_their_bursts() {
        let mut pacing = Pacing::default();
        acknowledge(&mut pacing, 1, 1).await;
        acknowledge(&mut pacing, 1000, 500).await;
        for _ in 0..500 {
            let interval = pacing.interval(96).max(MS * 5 / 4);
            let sent_at = Instant::now();
            for position in 1..=interval.div_duration_f64(MS * 5 / 4) as u32 {
                pacing.on_acknowledged(sent_at, sent_at + position * MS);
            }
            advance(interval).await;
        }
        assert_eq!(interval_ms(&pacing, 96), 0.0);
    }
}
