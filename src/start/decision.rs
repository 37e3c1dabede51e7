//! The inputs and the result of the [`rules`](super::rules) that compare the stored offset with the slot.

use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::{OffsetMismatch, SnapshotMode, SourceConnector};
use crate::offset::Partial;

/// The connector's settings that decide whether a start resumes, takes a snapshot or stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Policy {
    /// Connector name, for the commands in messages.
    pub(crate) connector: String,
    /// `slot.name`.
    pub(crate) slot: String,
    /// `snapshot.mode`.
    pub(crate) snapshot: SnapshotMode,
    /// `snapshot.existing.slot` is `snapshot`.
    pub(crate) over_existing_slot: bool,
    /// `offset.mismatch.strategy`.
    pub(crate) mismatch: OffsetMismatch,
    /// The process has not streamed yet, so this is a start and not a reconnect.
    pub(crate) starting: bool,
}

impl Policy {
    /// The policy of `connector`.
    pub(crate) fn of(connector: &SourceConnector) -> Self {
        Self {
            connector: connector.name.clone(),
            slot: connector.slot.name.clone(),
            snapshot: connector.snapshot.mode,
            over_existing_slot: connector.snapshot.over_existing_slot,
            mismatch: connector.offset_mismatch,
            starting: true,
        }
    }
}

/// How the connector starts.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Create the publication and the slot, and take a snapshot with the slot's exported snapshot
    /// if configured.
    Create {
        /// Whether to publish the existing rows first.
        snapshot: bool,
    },
    /// A snapshot has to be taken (again).
    SnapshotAgain {
        /// What to do with the slot.
        slot: SlotFate,
        /// Why the snapshot is taken, for the log.
        reason: String,
    },
    /// No offset is stored: stream from the slot's confirmed LSN. Rows older than the slot are not
    /// published.
    Adopt {
        /// The slot's confirmed position.
        at: ResumePoint,
    },
    /// Resume from the stored offset.
    Resume {
        /// The position to resume from.
        at: ResumePoint,
        /// The part of the first transaction that is already delivered.
        partial: Option<Partial>,
        /// Move the slot here first (`offset.mismatch.strategy`).
        advance_slot_to: Option<Lsn>,
    },
    /// `snapshot.mode=initial_only`, and the snapshot is done.
    Done,
    /// Another client streams from the slot: try again later.
    Wait {
        /// A description of the client that streams from the slot.
        holder: String,
    },
    /// Stop with this error.
    Stop(Failure),
}

impl Decision {
    /// Whether the decision is to stream from the existing slot without a snapshot.
    pub(crate) fn streams(&self) -> bool {
        matches!(self, Decision::Adopt { .. } | Decision::Resume { .. })
    }
}

/// What a new snapshot does with the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotFate {
    /// There is no slot: continue as with [`Decision::Create`].
    Create,
    /// The slot is unusable: drop it, then continue as with [`Decision::Create`].
    Replace,
    /// The slot is usable: read the existing rows in a separate snapshot, then stream from this
    /// LSN. Rows written in between are duplicated. Dropping the slot would lose the rows deleted
    /// since, and many outboxes delete rows at once.
    Keep(Lsn),
    /// The slot is usable, but the operator chose Debezium's behavior: read the existing rows, then
    /// stream only what commits after the snapshot.
    PassOver,
}
