//! What an offset contains. The [`codec`](super::codec) has its stored form.

use std::fmt;
use std::sync::Arc;

use super::codec::Members;
use super::lineage::StartStamp;
use super::{
    Horizon, Mode, OwnTables, PublicationNames, SnapshotMembers, StoredLosses, TableWait,
    WalEvidence,
};
use crate::common::lasting_losses::LossEntry;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::kafka::TopicLedger;

/// An offset that a store has read, or that an operator has supplied.
#[derive(Debug)]
pub(crate) struct Offset {
    /// Where to resume, or a message that names the invalid member.
    pub(super) stored: Result<StoredOffset, String>,
    pub(crate) metadata: Metadata,
    pub(super) members: Members,
}

/// What walpost stores in addition to Debezium's members. Large members stay the texts that their owners
/// have encoded, so that a commit need not copy their contents.
///
/// A new field needs a row in the table of [`carry_over`](super::carry_over).
#[derive(Debug, Clone, Default)]
pub(crate) struct Metadata {
    /// `None` unless walpost has stored the offset.
    pub(crate) mode: Option<Mode>,
    pub(super) identity: Option<OffsetIdentity>,
    pub(super) wal_evidence: Option<WalEvidence>,
    pub(crate) publications: PublicationNames,
    /// The earlier names of the database, which older change events have in `source.db`. Only with change events.
    pub(crate) former_databases: Vec<String>,
    pub(crate) stamp: StartStamp,
    /// The connector's tables, by OID.
    pub(super) tables: Option<Arc<str>>,
    /// The roots that partitions had when the changes after the offset were written, and no longer have.
    pub(super) lost_roots: Option<Arc<str>>,
    /// The names that the connector has hidden and published; `None` if it hides nothing.
    pub(super) hidden_names: Option<Arc<str>>,
    /// Only with change events.
    pub(crate) snapshots: SnapshotMembers,
    /// The text of a [`TopicLedger`]. Only with change events, and not in offsets of 0.9.0 or earlier.
    pub(super) topics: Option<Arc<str>>,
    /// The greatest published source time, in microseconds since the Unix epoch by the primary's clock.
    /// Only with change events, and not in offsets of 0.6.0 or earlier.
    pub(super) source_time_us: Option<i64>,
    /// The warning that topics may differ from their tables.
    pub(crate) possible_losses: Option<StoredLosses>,
    pub(super) lasting_losses: Vec<LossEntry>,
    /// Only with an outbox.
    pub(super) horizon: Option<String>,
    /// The undelivered part of a transaction that precedes the poison event that stopped the connector.
    pub(super) stopped_behind: Option<Partial>,
    pub(super) table_wait: Option<TableWait>,
}

impl Metadata {
    /// The former names of the database once the connector continues in `database`.
    pub(super) fn databases_before(&self, database: &str) -> Vec<String> {
        let mut names = self.former_databases.clone();
        if let Some(identity) = &self.identity
            && self.mode == Some(Mode::ChangeEvents)
        {
            names.push(identity.database.clone());
        }
        names.retain(|name| name != database);
        names
    }
}

impl Offset {
    /// `None` if the offset is invalid, or is walpost's mark of an unfinished snapshot.
    pub(super) fn lsn(&self) -> Option<Lsn> {
        Some(self.stored.as_ref().ok()?.position?.lsn())
    }

    /// Where a connector in `mode` resumes. `None` if the offset is invalid, or only records a wait for a table.
    pub(super) fn position_in(&self, mode: Mode) -> Option<StoredOffset> {
        if self.members.is_only_table_wait() {
            return None;
        }
        let mut stored = self.stored.clone().ok()?;
        if mode == Mode::ChangeEvents {
            stored.partial = stored
                .partial
                .and_then(|partial| self.members.whole_rows(partial));
        }
        Some(stored)
    }

    /// What the offset records about the WAL before it, unless an operator has changed its LSN.
    pub(crate) fn wal_evidence(&self) -> Option<WalEvidence> {
        let position = self.stored.as_ref().ok()?.position;
        let evidence = self.metadata.wal_evidence.clone()?;
        let is_current = position.is_none_or(|at| at.lsn().as_u64() == evidence.at);
        is_current.then_some(evidence)
    }

    /// The history of delivered and verified outbox rows. An invalid history counts as empty, so that no
    /// recovery relies on it.
    pub(crate) fn horizon(&self) -> Horizon {
        let text = self.metadata.horizon.as_deref();
        let mut horizon = text.and_then(Horizon::decode).unwrap_or_default();
        // An operator may have rewound the offset.
        let at = self.lsn();
        horizon.samples.retain(|sample| Some(sample.lsn) <= at);
        for history in horizon.witnesses.values_mut() {
            history.retain(|witness| Some(witness.lsn) <= at);
        }
        horizon
    }

    /// How the keys of the connector's topics were placed.
    pub(crate) fn topics(&self) -> TopicLedger {
        TopicLedger::decode(self.metadata.topics.clone())
    }

    /// The record that the connector has waited for its tables to be created.
    pub(crate) fn table_wait(&self) -> Option<TableWait> {
        self.metadata.table_wait.clone()
    }
}

/// A release of walpost, without its patch number, because a patch changes no default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release {
    pub(crate) major: u32,
    pub(crate) minor: u32,
}

impl Release {
    pub(crate) fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split('.');
        Some(Self {
            major: numbers.next()?.parse().ok()?,
            minor: numbers.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The server, database and slot that an offset belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OffsetIdentity {
    /// System identifier of the cluster.
    pub(crate) system_id: String,
    /// The server's timeline when the offset was stored.
    pub(crate) timeline: u32,
    /// Replication slot.
    pub(crate) slot: String,
    /// Database.
    pub(crate) database: String,
}

impl OffsetIdentity {
    /// The timeline does not count, because a slot can survive a failover.
    pub(super) fn has_slot_of(&self, other: &Self) -> bool {
        self.system_id == other.system_id
            && self.database == other.database
            && self.slot == other.slot
    }
}

/// A position inside a transaction: the events up to `lsn` are delivered, the rest are not.
/// Debezium stores such offsets, and so does walpost when it commits a large transaction in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Partial {
    /// The transaction id, if Debezium recorded it.
    pub(crate) xid: Option<u32>,
    /// LSN of the last event that was delivered.
    pub(crate) lsn: Lsn,
    /// How many events at `lsn` are delivered; `None` means one. Events can share an LSN, because
    /// COPY writes many rows in one WAL record.
    pub(crate) events: Option<u64>,
    /// The transaction updates its own outbox rows, and the delivered rows have all those updates. Debezium and
    /// 0.10.0 can deliver a row before they have read its updates.
    pub(crate) is_merged: bool,
}

/// The snapshot state recorded in an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum SnapshotState {
    /// The offset was stored while streaming.
    #[default]
    None,
    /// A snapshot began and did not end.
    Unfinished,
    /// The snapshot's last record is delivered; the stream has not begun.
    LastRecord,
}

/// The decoded offset of an earlier run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredOffset {
    /// Where to resume. `None` only with [`SnapshotState::Unfinished`].
    pub(crate) position: Option<ResumePoint>,
    /// The part of the next transaction that is already delivered.
    pub(crate) partial: Option<Partial>,
    /// The server, database and slot of the offset; `None` if Debezium wrote it.
    pub(crate) identity: Option<OffsetIdentity>,
    /// Snapshot state.
    pub(crate) snapshot: SnapshotState,
    /// The connector's outbox tables; empty if Debezium wrote the offset.
    pub(crate) tables: OwnTables,
}
