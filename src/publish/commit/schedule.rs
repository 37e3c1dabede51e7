//! With exactly-once delivery: when to commit the Kafka transaction.
//!
//! Nothing is read during a commit. While events are waiting, a transaction therefore stays open for a multiple of the
//! last commit's duration, so that commits take a small share of the time, whatever the events' size or the cluster's
//! speed.
//!
//! A transaction also stays open between the chunks of an initial load.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::{Boundary, ExactlyOnce};

/// The minimum time between commits while rows arrive, so that they share the cost of a commit.
/// After an idle period the first row is committed at once.
const MIN_COMMIT_INTERVAL: Duration = Duration::from_millis(20);

/// With a backlog, a transaction stays open this many times as long as the last commit took.
const OPEN_TIME_PER_COMMIT_TIME: u32 = 10;

/// A backlog may use a quarter of the time after which a Postgres transaction is split. The rest is for the Postgres
/// transaction that is then being read.
const BACKLOG_SHARE: u32 = 4;

/// What is waiting to be read, in order of how long it may delay a commit.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::publish) enum Backlog {
    #[default]
    None,
    /// Further chunks of an incremental snapshot. The changes between them are recent.
    Chunks,
    /// The replication stream is behind, so its events are late anyway.
    Stream,
}

impl Backlog {
    /// Without this limit, a commit that has waited out an outage would hold back the next one for long.
    fn max_delay(self) -> Duration {
        match self {
            Self::None => Duration::ZERO,
            Self::Chunks => Duration::from_millis(500),
            Self::Stream => Duration::from_secs(2),
        }
    }
}

/// Decides when to commit. The producer tracks the content of the open transaction.
pub(super) struct CommitSchedule {
    boundary: Boundary,
    /// Half of `transaction.timeout.ms`.
    max_duration: Duration,
    /// When the open Kafka transaction got its first record.
    began: Option<Instant>,
    /// The least backlog since then. Once the stream has caught up, later arrivals do not postpone the commit.
    backlog: Backlog,
    /// When the last commit started.
    last_commit: Option<Instant>,
    /// How long the last commit took, including the wait for its records.
    commit_time: Duration,
}

impl CommitSchedule {
    pub(super) fn new(options: &ExactlyOnce) -> Self {
        Self {
            boundary: options.boundary,
            max_duration: options.timeout / 2,
            began: None,
            backlog: Backlog::None,
            last_commit: None,
            commit_time: Duration::ZERO,
        }
    }

    /// Follows each batch once the open transaction has records.
    pub(super) fn on_batch(&mut self, backlog: Backlog) {
        if self.began.is_none() {
            self.began = Some(Instant::now());
            self.backlog = backlog;
        }
        self.backlog = self.backlog.min(backlog);
    }

    pub(super) fn has_records(&self) -> bool {
        self.began.is_some()
    }

    /// When to commit at a Postgres transaction boundary. `has_unstored`: the newest offset is not
    /// stored.
    pub(super) fn due_at(&self, has_unstored: bool) -> Option<Instant> {
        let earliest = |pace| self.last_commit.map(|last_commit| last_commit + pace);
        let Some(began) = self.began else {
            return has_unstored
                .then(|| earliest(super::IDLE_INTERVAL).unwrap_or_else(Instant::now));
        };
        let due = match self.boundary {
            Boundary::Connector => began,
            Boundary::Poll => {
                let paced = earliest(MIN_COMMIT_INTERVAL).unwrap_or(began);
                paced.max(began + self.backlog_delay())
            }
            Boundary::Interval(interval) => began + interval,
        };
        Some(due.min(began + self.max_duration))
    }

    fn backlog_delay(&self) -> Duration {
        (self.commit_time * OPEN_TIME_PER_COMMIT_TIME)
            .min(self.backlog.max_delay())
            .min(self.max_duration / BACKLOG_SHARE)
    }

    /// When to commit even inside a Postgres transaction, to stay within `transaction.timeout.ms`.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.began.map(|began| began + self.max_duration)
    }

    /// Whether reading must stop at the next Postgres commit, so that the Kafka transaction can end
    /// there.
    pub(super) fn must_stop_at_commit(&self) -> bool {
        let is_due = self.due_at(false).is_some_and(|due| due <= Instant::now());
        self.boundary == Boundary::Connector || is_due
    }

    /// Whether no commit has begun yet.
    pub(super) fn is_first(&self) -> bool {
        self.last_commit.is_none()
    }

    pub(super) fn on_commit_started(&mut self) {
        self.last_commit = Some(Instant::now());
    }

    pub(super) fn on_commit_finished(&mut self) {
        self.began = None;
        self.commit_time = self.last_commit.map_or(Duration::ZERO, |at| at.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    async fn after_commit(boundary: Boundary, timeout_ms: u32, commit_ms: u32) -> CommitSchedule {
        let mut schedule = CommitSchedule::new(&ExactlyOnce {
            transactional_id: String::new(),
            boundary,
            timeout: timeout_ms * MS,
            max_records: 1_000,
        });
        schedule.on_commit_started();
        tokio::time::advance(commit_ms * MS).await;
        schedule.on_commit_finished();
        schedule
    }

    fn delay(schedule: &CommitSchedule) -> Duration {
        schedule.due_at(true).unwrap() - Instant::now()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_backlog_keeps_a_transaction_open() {
        for (boundary, backlog, timeout_ms, commit_ms, open_ms) in [
            (Boundary::Poll, Backlog::None, 60_000, 5, 15),
            (Boundary::Poll, Backlog::None, 60_000, 80, 0),
            (Boundary::Poll, Backlog::Stream, 60_000, 1, 19),
            (Boundary::Poll, Backlog::Stream, 60_000, 80, 800),
            (Boundary::Poll, Backlog::Stream, 60_000, 40_000, 2_000),
            (Boundary::Poll, Backlog::Stream, 2_000, 80, 250),
            (Boundary::Poll, Backlog::Chunks, 60_000, 80, 500),
            (Boundary::Connector, Backlog::Stream, 60_000, 80, 0),
            (Boundary::Interval(70 * MS), Backlog::Stream, 60_000, 80, 70),
        ] {
            let mut schedule = after_commit(boundary, timeout_ms, commit_ms).await;
            schedule.on_batch(backlog);
            assert_eq!(
                delay(&schedule),
                open_ms * MS,
                "{backlog:?}, {commit_ms} ms"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn catching_up_ends_only_the_open_transaction() {
        let mut schedule = after_commit(Boundary::Poll, 60_000, 80).await;
        schedule.on_batch(Backlog::Stream);
        assert!(!schedule.must_stop_at_commit());
        schedule.on_batch(Backlog::None);
        schedule.on_batch(Backlog::Stream);
        assert!(schedule.must_stop_at_commit());

        schedule.on_commit_started();
        tokio::time::advance(30 * MS).await;
        schedule.on_commit_finished();
        schedule.on_batch(Backlog::Stream);
        assert_eq!(delay(&schedule), 300 * MS);
    }
}
