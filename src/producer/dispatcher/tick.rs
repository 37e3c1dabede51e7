//! Recognizes frequent commits, for which the reader and the producer share a short tick.
//!
//! Each commit would otherwise wake several threads and become a request of its own. The tick has no timer
//! here: the reader sleeps for it (`postgres/read_delay.rs`), and the records of each read are sent together.
//!
//! Only latency depends on this module, not order or delivery.
//!
//! The connector's thread handles no acknowledgement and no timer while it sleeps, so a record that stayed in the
//! dispatcher would wait for another tick. A broker that has acknowledged the previous tick therefore gets all records
//! of a read at once. librdkafka keeps its linger of 1 ms, because it would otherwise send a partition's first record
//! in a request of its own.

use std::time::Duration;

use tokio::time::Instant;

use crate::kafka::Settings;

/// The time between two reads. An event waits for half of it on average.
const INTERVAL: Duration = Duration::from_millis(4);

/// The tick runs while commits are on average closer together than this.
const COMMIT_GAP: Duration = Duration::from_micros(1500);

/// So many commits beyond that rate start the tick. A quiet stream's chance bursts have fewer.
const BURST_COMMITS: u32 = 32;

pub(in crate::producer) struct Tick {
    /// Postgres waits for this connector, so a delay could reach the application.
    pub(in crate::producer) is_suspended: bool,
    /// `linger.ms`. Zero turns the tick off.
    linger: Duration,
    /// The records of a Kafka transaction already wait for its commit.
    is_transactional: bool,
    last_commit_us: Option<i64>,
    /// Each commit adds [`COMMIT_GAP`] to this, so it runs ahead of the clock while commits are frequent.
    busy_until: Instant,
}

impl Tick {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            is_suspended: false,
            linger: Duration::from_millis(settings.number("linger.ms").unwrap_or(0)),
            is_transactional: settings.get("transactional.id").is_some(),
            last_commit_us: None,
            busy_until: Instant::now(),
        }
    }

    /// Counts a record's commit once, because the records of one transaction arrive together anyway.
    pub(in crate::producer) fn count(&mut self, committed_us: Option<i64>, now: Instant) {
        if committed_us.is_none() || committed_us == self.last_commit_us {
            return;
        }
        self.last_commit_us = committed_us;
        let limit = now + COMMIT_GAP * (2 * BURST_COMMITS);
        self.busy_until = (self.busy_until.max(now) + COMMIT_GAP).min(limit);
    }

    /// The time between two reads; `None` if the stream is to be read at once.
    pub(super) fn interval(&self, now: Instant) -> Option<Duration> {
        if self.is_suspended || self.is_transactional || self.linger.is_zero() {
            return None;
        }
        (self.busy_until > now + COMMIT_GAP * BURST_COMMITS).then_some(INTERVAL)
    }

    /// Whether records that have waited for a tick of `interval` need not linger any more.
    pub(super) fn covers_linger(&self, interval: Duration) -> bool {
        self.linger <= interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn with_linger(linger: Duration) -> Tick {
        Tick {
            is_suspended: false,
            linger,
            is_transactional: false,
            last_commit_us: None,
            busy_until: Instant::now(),
        }
    }

    /// Counts 1,000 commits of `records` each, and returns the time of the last.
    fn commit(tick: &mut Tick, per_second: u32, records: usize) -> Instant {
        let mut now = Instant::now();
        for committed_us in 0..1000 {
            now += Duration::from_secs(1) / per_second;
            for _ in 0..records {
                tick.count(Some(committed_us), now);
            }
        }
        now
    }

    #[test]
    fn only_frequent_commits_start_the_tick_and_a_pause_ends_it() {
        for (per_second, records, expected) in [
            (300, 1, None),
            (300, 100, None),
            (1_000, 1, Some(INTERVAL)),
            (10_000, 1, Some(INTERVAL)),
        ] {
            let mut tick = with_linger(MS);
            let now = commit(&mut tick, per_second, records);
            assert_eq!(tick.interval(now), expected, "{per_second} of {records}");
            assert_eq!(tick.interval(now + COMMIT_GAP * BURST_COMMITS), None);
        }
    }

    #[test]
    fn no_linger_transactions_and_a_waiting_server_turn_the_tick_off() {
        let transactional = Tick {
            is_transactional: true,
            ..with_linger(MS)
        };
        let suspended = Tick {
            is_suspended: true,
            ..with_linger(MS)
        };
        for mut tick in [with_linger(Duration::ZERO), transactional, suspended] {
            let now = commit(&mut tick, 10_000, 1);
            assert_eq!(tick.interval(now), None);
        }
    }

    #[test]
    fn a_linger_above_the_tick_still_applies() {
        assert!(with_linger(MS).covers_linger(INTERVAL));
        assert!(!with_linger(INTERVAL + MS).covers_linger(INTERVAL));
    }
}
