//! Detects a source whose lag only grows although Kafka acknowledges records, or although its stall timers are
//! still young. Only progress of the oldest undelivered transaction reduces the lag.

use std::time::{Duration, Instant};

use crate::common::lsn::Lsn;
use crate::observability::clock::Now;
use crate::observability::reports::{Lag, Progress, Queue};

/// How long the oldest undelivered transaction may wait for its first acknowledgement before it can
/// count as stalled, however old its commit is.
const FIRST_ACK: Duration = Duration::from_secs(3);

/// Both the lag above which its growth is tracked, and the minimum interval between two samples of
/// that lag.
const LAG_PERIOD: Duration = Duration::from_secs(30);

/// The oldest undelivered transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OldestTransaction {
    delivered: Option<Lsn>,
    commit_us: i64,
    /// Whether all records of the transaction have been handed to the producer.
    is_complete: bool,
}

/// A series of a source's retries, each of which had records acknowledged by Kafka and then failed
/// without advancing the delivered LSN.
#[derive(Debug, Clone, Copy)]
struct RepeatedAttempts {
    attempts: u32,
    since: Instant,
    longest: Duration,
}

/// The replication lag just after a transaction was delivered. Between deliveries, the lag always
/// grows.
#[derive(Debug, Clone, Copy)]
struct LagSample {
    at: Instant,
    bytes: u64,
    seconds: f64,
    /// The time since which each sample of the lag has been higher than the one before.
    growing_since: Instant,
}

#[derive(Debug, Default)]
pub(in crate::observability) struct DeliveryProgress {
    /// The oldest undelivered transaction, and when it began to wait in the connector's current
    /// state.
    oldest: Option<(OldestTransaction, Instant)>,
    /// An upper bound on the unacknowledged records of the oldest undelivered transaction, known
    /// once all of them are queued. Acknowledgements beyond this number belong to later
    /// transactions.
    outstanding: Option<u64>,
    /// When Kafka last acknowledged a record that may belong to the oldest undelivered transaction.
    acknowledged_at: Option<Instant>,
    /// The total of acknowledged records and the length of the producer queue, at the last report.
    counts: (u64, u64),
    /// Whether Kafka has acknowledged records of the source's current attempt since the delivered
    /// LSN last advanced.
    has_unfinished_work: bool,
    repeats: Option<RepeatedAttempts>,
    lag: Option<LagSample>,
}

impl DeliveryProgress {
    /// Tracks the oldest undelivered transaction in `progress`. `advanced` means that the delivered
    /// LSN is higher than ever, and `is_reading` that the source reads from Postgres while nothing
    /// waits for Kafka.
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
        let oldest = commit_us.map(|commit_us| OldestTransaction {
            delivered: progress.delivered,
            commit_us,
            is_complete: progress.undelivered_since_us.is_some(),
        });
        if is_reading || oldest != self.oldest.map(|(oldest, _)| oldest) {
            self.oldest = oldest.map(|oldest| (oldest, now.monotonic));
            self.outstanding = None;
        }
    }

    /// Samples the lag after a delivery. It counts as growing only if both its seconds and its
    /// bytes grow: the seconds also grow while a burst is caught up with, and the bytes with the
    /// WAL of other tables.
    pub(in crate::observability) fn delivered(&mut self, lag: Lag, now: Now) {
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

    /// Whether the lag is still growing after everything that was pending when the growth began has
    /// been delivered. Until then, the source may merely be catching up with a burst.
    pub(super) fn is_falling_behind(&self) -> bool {
        self.lag
            .is_some_and(|lag| (lag.at - lag.growing_since).as_secs_f64() > lag.seconds)
    }

    /// Derives new acknowledgements from the producer queue and the total of `acknowledged`
    /// records. A shrinking queue counts too, because with exactly-once delivery the total rises
    /// only at a commit.
    pub(in crate::observability) fn queue(&mut self, queue: Queue, acknowledged: u64, now: Now) {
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

    /// Resets the tracking of the oldest transaction when the connector changes its state.
    /// `failed_after` is the duration of the attempt, if it has failed with undelivered events.
    pub(super) fn interrupted(&mut self, failed_after: Option<Duration>, now: Now) {
        self.oldest = None;
        self.outstanding = None;
        self.lag = None;
        // The queue may have been purged, which is no acknowledgement.
        self.counts.1 = 0;
        let had_work = std::mem::take(&mut self.has_unfinished_work);
        if let Some(lasted) = failed_after.filter(|_| had_work) {
            let repeats = self.repeats.get_or_insert(RepeatedAttempts {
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

    /// Returns how many attempts have sent records and failed without advancing the offset, if that
    /// has gone on for longer than `limit`. Returns `None` once the current attempt has clearly
    /// outlasted all failed ones.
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
