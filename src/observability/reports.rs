//! What a connector can say of itself.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::common::error::Class;
use crate::common::lsn::Lsn;

/// How often the server is asked for a [`ServerHealth`]. One that is three times older
/// counts as unknown.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// What a connector is there for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// Into Kafka.
    Source,
    /// Out of Kafka.
    Sink,
    /// It moves nothing, but compares.
    Reconciliation,
}

/// What does not change about a connector while it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct About {
    /// Connector name.
    pub name: String,
    /// What it is there for.
    pub direction: Direction,
    /// Name of the replication slot; a sink has none.
    pub slot: Option<String>,
    /// `topic.prefix` of a source.
    pub topic_prefix: Option<String>,
    /// Name of the database.
    pub database: String,
    /// Where positions are kept, for people: `topic connect-offsets`, `file /var/lib/…`.
    pub offsets: String,
    /// The dead-letter topic, if there is one.
    pub dead_letters: Option<String>,
}

impl About {
    /// Whether it is a source or a sink; a reconciliation only looks.
    pub(super) fn moves_events(&self) -> bool {
        self.direction != Direction::Reconciliation
    }
}

/// What a connector is doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// Connecting and deciding where to begin.
    Starting,
    /// Ready to take over; another process has the slot.
    Standby {
        /// Who has it, as far as the server says: a process id, an address.
        holder: String,
    },
    /// Reading the rows that existed before the slot.
    Snapshotting,
    /// Reading the slot.
    Streaming,
    /// Comparing the two ends from time to time.
    Reconciling,
    /// Told to wait; it keeps the slot.
    Paused,
    /// A retriable error ended the last attempt; waiting for the next.
    Retrying {
        /// What went wrong.
        error: String,
        /// Number of the attempt to come.
        attempt: u32,
        /// Wait before it.
        next_in: Duration,
    },
    /// Told to stop, finishing what is in flight.
    Stopping,
    /// Ended; nothing more will come from it.
    Stopped {
        /// Class of the error that ended it; `None` when it was told to stop or had finished.
        class: Option<Class>,
        /// Text of that error.
        error: Option<String>,
    },
}

/// Whose answer a connector that is [starting](State::Starting) needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// The database's.
    Postgres,
    /// That of whoever keeps the stored position.
    Offsets,
    /// Kafka's.
    Kafka,
}

/// What a known trouble is with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    /// The publication does not serve our tables.
    Publication,
    /// The Kafka client retries something by itself.
    Kafka,
    /// The slot holds back more WAL than it should.
    Slot,
    /// The slot cannot be set up yet.
    SetUp,
}

/// How far each stage has come. The four positions are four different things.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Up to here Postgres has sent everything to us.
    pub received: Option<Lsn>,
    /// Up to here Kafka has acknowledged everything.
    pub delivered: Option<Lsn>,
    /// Up to here a restart repeats nothing.
    pub stored: Option<Lsn>,
    /// Up to here Postgres was told that it may forget.
    pub confirmed: Option<Lsn>,
    /// Commit time of the newest transaction received. As every time here: microseconds since the
    /// Unix epoch, on the server's clock.
    pub received_commit_us: Option<i64>,
    /// Commit time of the transaction that is being read.
    pub receiving_since_us: Option<i64>,
    /// Commit time of the oldest transaction received and not delivered; `None` when there is none.
    pub undelivered_since_us: Option<i64>,
    /// Commit time of the oldest transaction received and not stored.
    pub unstored_since_us: Option<i64>,
    /// Commit time of the oldest transaction received and not confirmed.
    pub unconfirmed_since_us: Option<i64>,
}

/// What waits between us and Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Queue {
    /// Records handed over and not acknowledged.
    pub records: usize,
    /// Their bytes.
    pub bytes: usize,
    /// How full that makes the queue, 0 to 1.
    pub fill_ratio: f64,
    /// Something waits for Kafka: one of these records, or one whose topic is still looked up.
    pub waits_for_kafka: bool,
}

/// What the server said about itself and the slot, asked on a connection of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerHealth {
    /// Its current write position.
    pub wal_position: Lsn,
    /// Its clock, microseconds since the Unix epoch. With it lag does not depend on our own clock.
    pub clock_us: Option<i64>,
    /// `wal_status` of the slot: reserved, extended, unreserved, lost.
    pub wal_status: Option<String>,
    /// `safe_wal_size` of the slot: bytes that may still be written before it is at risk.
    pub safe_wal_size: Option<i64>,
    /// WAL that the slot holds back.
    pub retained_bytes: Option<u64>,
    /// Why the server gave the slot up, once it has.
    pub invalidation_reason: Option<String>,
    /// For how many seconds nobody has used the slot, by the server's clock.
    pub inactive_seconds: Option<u64>,
    /// Seconds until the slot holds back as much as it may, at the rate of the last minute; `None`
    /// without a limit, and while what it holds back does not grow.
    pub seconds_to_limit: Option<u64>,
    /// How much that is.
    pub limit_bytes: Option<u64>,
    /// When it was taken.
    pub at: Instant,
}

impl ServerHealth {
    /// Whether the server has given the slot up.
    pub(super) fn is_slot_lost(&self) -> bool {
        self.invalidation_reason.is_some() || self.wal_status.as_deref() == Some("lost")
    }
}

/// What a sink has before it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Backlog {
    /// Records not applied yet, by topic.
    pub records: BTreeMap<String, u64>,
    /// Events that wait for an earlier version.
    pub events: u64,
    /// For how long the oldest of them does.
    pub oldest: Duration,
}

/// How far the snapshot has come.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct SnapshotView {
    /// Rows read so far, all tables.
    pub rows: u64,
    /// Rows expected, from the server's statistics.
    pub estimated_rows: Option<u64>,
    /// Tables finished.
    pub tables_done: usize,
    /// Tables in all.
    pub tables: usize,
    /// Rows a second, over the whole snapshot.
    pub rows_per_second: f64,
}

/// The records of the dead-letter topic that need an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DeadLetterCount {
    /// `None` while it is unknown.
    pub(crate) pending: Option<u64>,
    /// Pending records that Kafka has deleted, until an operator restarts the connector.
    pub(crate) lost: u64,
    /// Why `pending` is unknown.
    pub(crate) error: Option<String>,
    /// When this process last dead-lettered an event.
    pub(crate) written_at: Option<Instant>,
    /// A sink applies the later events of a key while its dead letter is pending.
    pub(crate) replay_may_reorder: bool,
}

impl DeadLetterCount {
    /// Whether there is no result yet, or it may lack the latest record. Counts are up to 8 s apart.
    pub(super) fn is_outdated(&self, now: super::clock::Now) -> bool {
        let is_recent = |at| now.since(at) < Duration::from_secs(10);
        self.error.is_none() && (self.pending.is_none() || self.written_at.is_some_and(is_recent))
    }
}
