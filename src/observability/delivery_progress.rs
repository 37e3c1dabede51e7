//! Detects a source whose lag only grows although Kafka acknowledges records, or although its stall timers are
//! still young. Only progress of the oldest undelivered transaction reduces the lag.

use std::time::{Duration, Instant};

use super::clock::Now;
use super::reports::{Progress, Queue};
use super::source_board::Lag;
use crate::common::lsn::Lsn;

/// The time that a transaction gets for its first acknowledgement, however old it is.
const FIRST_ACK: Duration = Duration::from_secs(3);

/// A lag above this is sampled at this interval.
const LAG_PERIOD: Duration = Duration::from_secs(30);

/// The oldest undelivered transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Oldest {
    delivered: Option<Lsn>,
    commit_us: i64,
    /// All its records are queued.
    is_complete: bool,
}

/// Consecutive attempts that had records acknowledged, and failed without advancing the delivered position.
#[derive(Debug, Clone, Copy)]
struct Repeats {
    attempts: u32,
    since: Instant,
    longest: Duration,
}

/// The lag just after a delivery. At other times it always grows.
#[derive(Debug, Clone, Copy)]
struct LagSample {
    at: Instant,
    bytes: u64,
    seconds: f64,
    /// The lag has grown from sample to sample since then.
    growing_since: Instant,
}

#[derive(Debug, Default)]
pub(super) struct DeliveryProgress {
    /// With the time since which it has been waiting in this state of the connector.
    oldest: Option<(Oldest, Instant)>,
    /// An upper bound on its unacknowledged records, once it is complete. Further acknowledgements are for
    /// other partitions.
    outstanding: Option<u64>,
    /// The last acknowledgement that may have been for the oldest transaction.
    acknowledged_at: Option<Instant>,
    /// Acknowledged and queued records at the last report.
    counts: (u64, u64),
    /// This attempt has had records acknowledged since the delivered position last advanced.
    has_unfinished_work: bool,
    repeats: Option<Repeats>,
    lag: Option<LagSample>,
}

impl DeliveryProgress {
    /// `advanced`: the delivered position is higher than ever. `is_reading`: the source is reading from Postgres,
    /// and nothing waits for Kafka.
    pub(super) fn positions(
        &mut self,
        progress: &Progress,
        advanced: bool,
        is_reading: bool,
        now: Now,
    ) {
        if advanced {
            self.has_unfinished_work = false;
            self.repeats = None;
        }
        let commit_us = progress
            .undelivered_since_us
            .or(progress.receiving_since_us);
        let oldest = commit_us.map(|commit_us| Oldest {
            delivered: progress.delivered,
            commit_us,
            is_complete: progress.undelivered_since_us.is_some(),
        });
        if is_reading || oldest != self.oldest.map(|(oldest, _)| oldest) {
            self.oldest = oldest.map(|oldest| (oldest, now.monotonic));
            self.outstanding = None;
        }
    }

    /// Takes the lag after a delivery. The lag in seconds alone also grows while a backlog that was written in a
    /// burst shrinks, and the lag in bytes alone also grows with the WAL of other tables.
    pub(super) fn delivered(&mut self, lag: Lag, now: Now) {
        let high = lag
            .seconds
            .filter(|seconds| *seconds > LAG_PERIOD.as_secs_f64());
        let Some((bytes, seconds)) = lag.bytes.zip(high) else {
            self.lag = None;
            return;
        };
        let growing_since = match self.lag {
            Some(last) if now.since(last.at) < LAG_PERIOD => return,
            Some(last) if bytes > last.bytes && seconds > last.seconds => last.growing_since,
            _ => now.monotonic,
        };
        self.lag = Some(LagSample {
            at: now.monotonic,
            bytes,
            seconds,
            growing_since,
        });
    }

    /// Whether the lag still grows although the backlog from the start of its growth is delivered. Until then it may
    /// be a burst that is being caught up with, beside the WAL of other tables.
    pub(super) fn is_falling_behind(&self) -> bool {
        self.lag
            .is_some_and(|lag| (lag.at - lag.growing_since).as_secs_f64() > lag.seconds)
    }

    /// With exactly-once delivery `acknowledged` rises only at a commit, so a shrinking queue counts too.
    pub(super) fn queue(&mut self, queue: Queue, acknowledged: u64, now: Now) {
        let queued = queue.records as u64;
        let (was_acknowledged, was_queued) =
            std::mem::replace(&mut self.counts, (acknowledged, queued));
        let acks = acknowledged
            .saturating_sub(was_acknowledged)
            .max(was_queued.saturating_sub(queued));
        if acks > 0 && self.outstanding != Some(0) {
            self.acknowledged_at = Some(now.monotonic);
            self.has_unfinished_work = true;
        }
        if self.oldest.is_some_and(|(oldest, _)| oldest.is_complete) {
            let left = self.outstanding.map(|records| records.saturating_sub(acks));
            self.outstanding = left.or(Some(queued));
        }
    }

    /// The connector has changed its state. `failed_after` is the duration of the attempt, if it has failed with
    /// undelivered events.
    pub(super) fn interrupted(&mut self, failed_after: Option<Duration>, now: Now) {
        self.oldest = None;
        self.outstanding = None;
        self.lag = None;
        // The queue may have been purged, which is no acknowledgement.
        self.counts.1 = 0;
        let had_work = std::mem::take(&mut self.has_unfinished_work);
        if let Some(lasted) = failed_after.filter(|_| had_work) {
            let repeats = self.repeats.get_or_insert(Repeats {
                attempts: 0,
                since: now.monotonic.checked_sub(lasted).unwrap_or(now.monotonic),
                longest: lasted,
            });
            repeats.attempts += 1;
            repeats.longest = repeats.longest.max(lasted);
        }
    }

    /// The age of the oldest undelivered transaction, if it has made no progress for `limit`.
    pub(super) fn stalled_lag(
        &self,
        limit: Duration,
        server_us: i64,
        now: Now,
    ) -> Option<Duration> {
        let (oldest, waiting_since) = self.oldest?;
        let age = u64::try_from(server_us.saturating_sub(oldest.commit_us)).ok()?;
        let age = Duration::from_micros(age);
        let is_stalled = age > limit
            && now.since(waiting_since) > FIRST_ACK
            && self.acknowledged_at.is_none_or(|at| now.since(at) > limit);
        is_stalled.then_some(age)
    }

    /// How many attempts have repeated the same records, if that has lasted for `limit`. An attempt that is
    /// clearly older than all of them has passed the point at which they failed.
    pub(super) fn repeated_attempts(
        &self,
        limit: Duration,
        attempt_age: Duration,
        now: Now,
    ) -> Option<u32> {
        let repeats = self.repeats?;
        let is_looping = repeats.attempts > 1
            && now.since(repeats.since) > limit
            && attempt_age <= repeats.longest * 3 / 2;
        is_looping.then_some(repeats.attempts)
    }
}
