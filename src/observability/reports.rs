//! The types in which a connector reports its identity, state and progress.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::common::error::Class;
use crate::common::log::CodedMessage;
use crate::common::lsn::Lsn;

/// How often a source queries Postgres for a [`ServerHealth`] sample. A sample expires after three
/// intervals.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// The kind of a connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Direction {
    /// A connector that publishes from Postgres to Kafka.
    Source,
    /// A connector that applies events from Kafka to Postgres.
    Sink,
    /// A connector that compares business rows, events and a read model.
    Reconciliation,
}

/// The static description of a connector, for its status and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct About {
    /// Connector name.
    pub(crate) name: String,
    /// Whether the connector is a source, a sink or a reconciliation.
    pub(crate) direction: Direction,
    /// Name of the replication slot; a sink has none.
    pub(crate) slot: Option<String>,
    /// `topic.prefix` of a source.
    pub(crate) topic_prefix: Option<String>,
    /// Name of the database.
    pub(crate) database: String,
    /// A description of where the connector stores its offsets, such as `topic connect-offsets` or
    /// `file /var/lib/…`.
    pub(crate) offsets: String,
    /// The dead-letter topic, if there is one.
    pub(crate) dead_letters: Option<String>,
}

impl About {
    /// Whether the offsets are stored in Kafka. The first word of `offsets` is the kind of store.
    pub(super) fn has_offsets_topic(&self) -> bool {
        self.offsets.starts_with("topic")
    }

    /// Whether the connector delivers events, as sources and sinks do and reconciliations do not.
    pub(super) fn moves_events(&self) -> bool {
        self.direction != Direction::Reconciliation
    }

    /// The source `orders`, with its offsets in a topic.
    #[cfg(test)]
    pub(super) fn example() -> Self {
        Self {
            name: "orders".to_owned(),
            direction: Direction::Source,
            slot: Some("orders_slot".to_owned()),
            topic_prefix: Some("shop".to_owned()),
            database: "shop".to_owned(),
            offsets: "topic connect-offsets".to_owned(),
            dead_letters: None,
        }
    }
}

/// The phase of its lifecycle that a connector is in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    /// The connector is connecting, and deciding from which position to start.
    Starting,
    /// Another process holds the replication slot, and this connector is ready to take over.
    Standby {
        /// The client that holds the replication slot, as far as Postgres shows it: a process id
        /// and an address.
        holder: String,
    },
    /// The source is publishing its initial snapshot: the rows that existed before its slot.
    Snapshotting,
    /// A source is reading its replication slot, or a sink is consuming its topics.
    Streaming,
    /// The reconciliation connector is running its periodic comparisons.
    Reconciling,
    /// An operator has paused the connector. A paused source keeps its replication slot.
    Paused,
    /// An operator has paused a source that did not hold its slot, or has lost it since. Another process may take it.
    PausedWithoutSlot,
    /// A retriable error has ended the connector's last attempt, and it is waiting for the next.
    Retrying {
        /// The message of the error that has ended the last attempt.
        error: String,
        /// The number of the connector's next attempt.
        attempt: u32,
        /// The backoff delay before the connector's next attempt.
        next_in: Duration,
    },
    /// The connector was asked to stop, and is finishing the work in flight.
    Stopping,
    /// The connector has finished, failed or been stopped.
    Stopped {
        /// The class of the error that has stopped the connector; `None` if it has finished or was
        /// asked to stop.
        class: Option<Class>,
        /// The message of the error that has stopped the connector, if any.
        error: Option<String>,
    },
}

impl State {
    /// The error that has put the connector into this state.
    pub(super) fn error(&self) -> Option<&str> {
        match self {
            State::Retrying { error, .. } => Some(error),
            State::Stopped { error, .. } => error.as_deref(),
            _ => None,
        }
    }
}

/// The system that a [starting](State::Starting) connector is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The starting connector is waiting for Postgres.
    Postgres,
    /// The starting connector is waiting for its stored offset, from a topic or a file.
    Offsets,
    /// The starting connector is waiting for Kafka.
    Kafka,
}

/// The subject of a problem that makes a source unready without stopping it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    /// The publication does not cover the connector's tables.
    Publication,
    /// The Kafka client has reported an error that it retries internally.
    Kafka,
    /// The replication slot retains too much WAL.
    Slot,
    /// The replication slot cannot be set up yet.
    SetUp,
}

/// The LSNs that a source has received, delivered, stored and confirmed, and the commit times of
/// its pending transactions. Times are microseconds since the Unix epoch, on the clock of Postgres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    /// The LSN up to which the connector has received all changes from Postgres.
    pub(crate) received: Option<Lsn>,
    /// The LSN up to which Kafka has acknowledged all records.
    pub(crate) delivered: Option<Lsn>,
    /// The LSN of the stored offset, from which a restart resumes.
    pub(crate) stored: Option<Lsn>,
    /// The LSN that was confirmed to the replication slot, so that Postgres may release earlier
    /// WAL.
    pub(crate) confirmed: Option<Lsn>,
    /// The commit time of the newest received transaction, in microseconds since the Unix epoch on
    /// the clock of Postgres.
    pub(crate) received_commit_us: Option<i64>,
    /// Commit time of the transaction that is being read.
    pub(crate) receiving_since_us: Option<i64>,
    /// Commit time of the oldest transaction received and not delivered; `None` when there is none.
    pub(crate) undelivered_since_us: Option<i64>,
    /// Commit time of the oldest transaction received and not stored.
    pub(crate) unstored_since_us: Option<i64>,
    /// Commit time of the oldest transaction received and not confirmed.
    pub(crate) unconfirmed_since_us: Option<i64>,
}

/// How far a source's received, delivered, stored or confirmed LSN is behind the WAL of Postgres.
/// Unknown values are `None`.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Lag {
    pub(crate) bytes: Option<u64>,
    pub(crate) seconds: Option<f64>,
}

/// The state of a source's producer queue, whose records Kafka has not yet acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Queue {
    /// The number of records that were handed to the producer, and that Kafka has not acknowledged.
    pub(crate) records: usize,
    /// The total size of the unacknowledged records in the producer queue.
    pub(crate) bytes: usize,
    /// How full the producer queue is, from 0 to 1.
    pub(crate) fill_ratio: f64,
    /// Whether a record is waiting for Kafka, either for its acknowledgement or for the lookup of
    /// its topic.
    #[serde(skip)]
    pub(crate) waits_for_kafka: bool,
}

/// A sample of the WAL position of Postgres and the state of the replication slot, which is queried
/// on a separate connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerHealth {
    /// The current WAL position of the Postgres server.
    pub(crate) wal_position: Lsn,
    /// The time on the Postgres server, in microseconds since the Unix epoch. It makes the lag
    /// independent of the local clock.
    pub(crate) clock_us: Option<i64>,
    /// `wal_status` of the slot: reserved, extended, unreserved, lost.
    pub(crate) wal_status: Option<String>,
    /// `safe_wal_size` of the slot: bytes that may still be written before it is at risk.
    pub(crate) safe_wal_size: Option<i64>,
    /// The amount of WAL that the replication slot retains.
    pub(crate) retained_bytes: Option<u64>,
    /// Why Postgres has invalidated the replication slot, if it has.
    pub(crate) invalidation_reason: Option<String>,
    /// How long the replication slot has been inactive, by the clock of Postgres.
    pub(crate) inactive_seconds: Option<u64>,
    /// The time until the slot reaches its WAL retention limit, at the rate of the last minute;
    /// `None` without a limit, or while the retained WAL does not grow.
    pub(crate) seconds_to_limit: Option<u64>,
    /// The maximum amount of WAL that the replication slot may retain; `None` without a limit.
    pub(crate) limit_bytes: Option<u64>,
    /// When this sample of the server and its slot was taken.
    pub(crate) at: Instant,
}

impl ServerHealth {
    /// Whether Postgres has invalidated the replication slot.
    pub(super) fn is_slot_lost(&self) -> bool {
        self.invalidation_reason.is_some() || self.wal_status.as_deref() == Some("lost")
    }
}

/// The records and events that a sink has yet to apply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Backlog {
    /// The sink's consumer lag: the number of records that it has not yet applied, by topic.
    pub(crate) records: BTreeMap<String, u64>,
    /// The number of events that wait for an earlier version of their aggregate.
    pub(crate) events: u64,
    /// The longest current wait of an event for an earlier version of its aggregate.
    pub(crate) oldest: Duration,
}

/// The progress of a source's initial snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct SnapshotView {
    /// The number of rows that the snapshot has read so far, from all tables.
    pub(crate) rows: u64,
    /// The number of rows that the snapshot will read, according to the statistics of Postgres.
    pub(crate) estimated_rows: Option<u64>,
    /// The number of tables that the snapshot has finished.
    #[serde(default)]
    pub(crate) tables_done: usize,
    /// The total number of tables in the snapshot.
    #[serde(default)]
    pub(crate) tables: usize,
    /// The average read rate since the snapshot began.
    #[serde(skip_deserializing)]
    pub(crate) rows_per_second: f64,
}

/// The records of the dead-letter topic that need an operator.
#[derive(Debug, Default)]
pub(crate) struct DeadLetterCount {
    /// The number of dead-letter records that are neither replayed nor discarded; `None` while it
    /// is unknown.
    pub(crate) pending: Option<u64>,
    /// The result of the last count that has succeeded.
    pub(crate) last_pending: u64,
    /// Why the pending dead-letter records could not be counted.
    pub(crate) error: Option<CodedMessage>,
    /// When this process last dead-lettered an event.
    pub(crate) written_at: Option<Instant>,
    /// Whether replaying a dead-letter record can break the order of its key, because the sink
    /// applies later events meanwhile.
    pub(crate) replay_may_reorder: bool,
}

impl DeadLetterCount {
    /// Whether the count of pending dead-letter records is not yet available, or may lack the
    /// latest record. Counts are up to 8 s apart.
    pub(super) fn is_outdated(&self, now: super::clock::Now) -> bool {
        let is_recent = |at| now.since(at) < Duration::from_secs(10);
        self.error.is_none() && (self.pending.is_none() || self.written_at.is_some_and(is_recent))
    }
}
