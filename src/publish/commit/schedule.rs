//! With exactly-once delivery: when to commit the Kafka transaction.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::{Boundary, ExactlyOnce};

/// The minimum time between commits while rows arrive, so that they share the cost of a commit.
/// After an idle period the first row is committed at once.
const MIN_COMMIT_INTERVAL: Duration = Duration::from_millis(20);

/// How long a transaction stays open under high load, when throughput matters more than latency.
const HIGH_LOAD_INTERVAL: Duration = Duration::from_millis(100);

/// The same under peak load. A commit waits for all in-flight records, and blocks all later ones.
const PEAK_LOAD_INTERVAL: Duration = Duration::from_millis(200);

/// The number of records in a transaction that counts as high load.
const HIGH_LOAD_RECORDS: u64 = 1_000;

/// The number that counts as peak load: about 50,000 records a second.
const PEAK_LOAD_RECORDS: u64 = 5_000;

/// Decides when to commit. The producer tracks the content of the open transaction.
pub(super) struct CommitSchedule {
    boundary: Boundary,
    /// Half of `transaction.timeout.ms`.
    max_duration: Duration,
    /// When the open Kafka transaction got its first record.
    began: Option<Instant>,
    /// Records in the open Kafka transaction.
    records: u64,
    /// When the last commit started.
    last_commit: Option<Instant>,
}

impl CommitSchedule {
    pub(super) fn new(options: &ExactlyOnce) -> Self {
        Self {
            boundary: options.boundary,
            max_duration: options.timeout / 2,
            began: None,
            records: 0,
            last_commit: None,
        }
    }

    /// Sets the number of records in the open transaction, and starts its timer at the first one.
    pub(super) fn set_record_count(&mut self, records: u64) {
        self.records = records;
        if records > 0 {
            self.began.get_or_insert_with(Instant::now);
        }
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
            Boundary::Poll => match self.records {
                ..HIGH_LOAD_RECORDS => {
                    earliest(MIN_COMMIT_INTERVAL).map_or(began, |paced| paced.max(began))
                }
                // Not measured from the last commit: a slow commit would leave no time to read a
                // backlog.
                HIGH_LOAD_RECORDS..PEAK_LOAD_RECORDS => began + HIGH_LOAD_INTERVAL,
                _ => began + PEAK_LOAD_INTERVAL,
            },
            Boundary::Interval(interval) => began + interval,
        };
        Some(due.min(began + self.max_duration))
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
        self.records = 0;
    }
}
