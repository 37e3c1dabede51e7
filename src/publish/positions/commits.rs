//! With exactly-once delivery: when a Kafka transaction ends.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::{Boundary, ExactlyOnce};
use crate::lsn::Lsn;
use crate::offset::Stored;

/// Shortest time from one commit to the next while rows come: what a commit costs is shared by the
/// rows of this time. After a pause the first row is committed at once.
const PACE: Duration = Duration::from_millis(20);

/// How long a transaction stays open while so many rows come that throughput counts, not latency.
const BUSY_PACE: Duration = Duration::from_millis(100);

/// And while they pour in: a commit waits for all that is on its way to Kafka, and all behind it
/// waits for the commit.
const POURING_PACE: Duration = Duration::from_millis(200);

/// Records in a transaction from which on it is a busy one.
const BUSY: u64 = 1_000;

/// Records from which on they pour in: some 50,000 a second.
const POURING: u64 = 5_000;

/// Knows when to commit; the producer knows what is in the open transaction.
pub(super) struct Commits {
    boundary: Boundary,
    /// Half of `transaction.timeout.ms`.
    longest: Duration,
    /// Until here each Postgres transaction has one of Kafka's, since one of them is known to fail.
    apart_until: Option<Lsn>,
    /// When the open Kafka transaction got its first record.
    began: Option<Instant>,
    /// Records in it.
    records: u64,
    /// When the last commit was begun.
    last: Option<Instant>,
    /// What the last one has stored, until it is taken.
    stored: Option<Stored>,
}

impl Commits {
    pub(super) fn new(options: &ExactlyOnce, apart_until: Option<Lsn>) -> Self {
        Self {
            boundary: options.boundary,
            longest: options.timeout / 2,
            apart_until,
            began: None,
            records: 0,
            last: None,
            stored: None,
        }
    }

    /// The open transaction has so many records now.
    pub(super) fn enqueued(&mut self, records: u64) {
        self.records = records;
        if records > 0 {
            self.began.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn has_records(&self) -> bool {
        self.began.is_some()
    }

    /// When to commit between two transactions of the source, everything up to `stored` being stored.
    /// `owes`: a newer position is not.
    pub(super) fn due(&self, owes: bool, stored: Option<Lsn>) -> Option<Instant> {
        let earliest = |pace| self.last.map(|last| last + pace);
        let Some(began) = self.began else {
            return owes.then(|| earliest(super::IDLE_INTERVAL).unwrap_or_else(Instant::now));
        };
        let due = match self.boundary {
            _ if self.keep_apart(stored) => began,
            Boundary::Connector => began,
            Boundary::Poll => match self.records {
                ..BUSY => earliest(PACE).map_or(began, |paced| paced.max(began)),
                // Not counted from the last commit: a slow one would leave no time to read a backlog.
                BUSY..POURING => began + BUSY_PACE,
                _ => began + POURING_PACE,
            },
            Boundary::Interval(interval) => began + interval,
        };
        Some(due.min(began + self.longest))
    }

    /// When to commit even inside a transaction of the source: the broker will not wait longer.
    pub(super) fn overdue(&self) -> Option<Instant> {
        self.began.map(|began| began + self.longest)
    }

    /// Whether the next burst has to stop at the first commit it meets.
    pub(super) fn want_boundary(&self, stored: Option<Lsn>) -> bool {
        let is_due = || {
            self.due(false, stored)
                .is_some_and(|due| due <= Instant::now())
        };
        self.boundary == Boundary::Connector
            || self.keep_apart(stored)
            || (self.began.is_some() && is_due())
    }

    fn keep_apart(&self, stored: Option<Lsn>) -> bool {
        self.apart_until.is_some_and(|until| stored < Some(until))
    }

    /// Whether no commit has begun yet.
    pub(super) fn is_first(&self) -> bool {
        self.last.is_none()
    }

    /// A commit has begun.
    pub(super) fn begun(&mut self) {
        self.last = Some(Instant::now());
    }

    /// It has happened, and with it `stored` is.
    pub(super) fn ended(&mut self, stored: Option<Stored>) {
        self.began = None;
        self.records = 0;
        self.stored = stored;
    }

    pub(super) fn has_stored(&self) -> bool {
        self.stored.is_some()
    }

    pub(super) fn take_stored(&mut self) -> Option<Stored> {
        self.stored.take()
    }
}
