//! Conditions of a source connector that need an operator although it has not failed, such as a
//! masked column that is published after all.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::common::log::LogCode;
use crate::common::redact::redact;

/// The maximum number of warnings for an operator that a connector keeps in memory for its status.
/// Further warnings are only logged.
const KEPT: usize = 1_000;

/// How many warnings of each [`ConcernKind`] a connector's status lists.
const LISTED: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ConcernKind {
    /// A column's values are published although the configuration is meant to mask or exclude them.
    ExposedColumn,
    /// The changes of an unknown table were skipped, although it may have been a partition of a
    /// selected table.
    UnknownTable,
    /// A table is not added to the publication, because a mask, column list or row filter no longer
    /// applies to it.
    WithheldTable,
    /// A published table gets no snapshot, because a mask, column list or row filter no longer
    /// applies to it.
    WithheldSnapshot,
    /// A rule does not hide its column, so the next row of its table stops the connector.
    GuardedColumn,
    /// A table has lost a column rule, so it gets no snapshot, and its next change stops the connector.
    GuardedTable,
    /// The record with the tables is close to the size limit of the offsets topic.
    LargeOffset,
    /// Postgres 14 may not send the changes of an attached partition.
    UnsentPartition,
    /// Postgres rejects the updates and deletes of a published table, which has no replica identity.
    RejectedWrites,
    /// A long read, such as a snapshot, holds a lock that another session is waiting for.
    BlockedSession,
    /// A starting connector is waiting for a table that it can publish.
    AwaitedTable,
    /// Rows may have been deleted from a new outbox table before the waiting connector created its
    /// slot.
    DeletedBeforePublication,
    /// The offset store no longer has the offset that the running connector has read or stored.
    LostOffset,
    /// An event has become a tombstone, because it lacks the member that its payload is computed from.
    UnintendedTombstone,
}

impl ConcernKind {
    /// Whether whichever process streams checks this condition again. A standby does not report
    /// such a condition, because it would not notice the fix.
    pub(super) fn is_rechecked_by_stream(self) -> bool {
        matches!(
            self,
            Self::ExposedColumn
                | Self::WithheldTable
                | Self::WithheldSnapshot
                | Self::GuardedColumn
                | Self::GuardedTable
                | Self::LargeOffset
                | Self::RejectedWrites
        )
    }

    pub(crate) fn code(self) -> LogCode {
        match self {
            Self::GuardedColumn | Self::GuardedTable => LogCode::ColumnRuleMismatch,
            Self::ExposedColumn => LogCode::ColumnExposed,
            Self::UnknownTable => LogCode::TablePartitionUnknown,
            Self::WithheldTable | Self::WithheldSnapshot => LogCode::TableWithheld,
            Self::LargeOffset => LogCode::OffsetLarge,
            Self::UnsentPartition => LogCode::TablePartitionUnsent,
            Self::RejectedWrites => LogCode::PublicationMismatch,
            Self::BlockedSession => LogCode::SessionBlocked,
            Self::AwaitedTable => LogCode::TableMissing,
            Self::DeletedBeforePublication => LogCode::RowsDeletedBeforePublication,
            Self::LostOffset => LogCode::OffsetLost,
            Self::UnintendedTombstone => LogCode::PayloadMemberMissing,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Concern {
    pub(crate) kind: ConcernKind,
    /// The text of the logged warning, which includes the remedy.
    pub(crate) cause: String,
}

#[derive(Debug, Default)]
pub(in crate::observability) struct Concerns(BTreeSet<Concern>);

impl Concerns {
    /// Adds the warning `cause` to a connector's status, and returns whether that warning is new.
    pub(in crate::observability) fn add(&mut self, kind: ConcernKind, cause: &str) -> bool {
        let cause = cause.to_owned();
        let concern = Concern { kind, cause };
        let is_new = !self.0.contains(&concern);
        if self.0.len() < KEPT {
            self.0.insert(concern);
        }
        is_new
    }

    /// Removes from a connector's status the warnings of one `kind` whose texts are not among
    /// `causes`.
    pub(in crate::observability) fn retain(
        &mut self,
        kind: ConcernKind,
        causes: &BTreeSet<String>,
    ) {
        self.0
            .retain(|it| it.kind != kind || causes.contains(&it.cause));
    }

    pub(in crate::observability) fn has(&self, kind: ConcernKind) -> bool {
        self.0.iter().any(|it| it.kind == kind)
    }

    pub(super) fn listed(&self) -> Vec<Concern> {
        let mut listed: Vec<Concern> = Vec::new();
        for Concern { kind, cause } in &self.0 {
            if listed.iter().filter(|it| it.kind == *kind).count() < LISTED {
                listed.push(Concern {
                    kind: *kind,
                    cause: redact(cause).into_owned(),
                });
            }
        }
        listed
    }
}
