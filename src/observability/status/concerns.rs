//! Conditions of a source connector that need an operator although it has not failed, such as a
//! masked column that is published after all.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::problems::{Problem, ProblemKind};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::LogCode;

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
    /// Columns or a new table are left out until the file decides on them. Peers of 0.10.0 get a kind that they know.
    #[serde(rename(serialize = "guarded_column"))]
    Undecided,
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
    /// An event has become a tombstone, because it lacks the member that its payload is computed from. Only a worker
    /// of 0.10.0 reports this, and its status must be readable during a rolling upgrade.
    UnintendedTombstone,
    /// A key's last record may lack a large value that no longer exists.
    VanishedValue,
    /// An entry that is meant to hide something matches no name. That is common during a rolling upgrade, so peers
    /// get a kind that they know.
    #[serde(rename(serialize = "exposed_column"))]
    UnmatchedEntry,
}

impl ConcernKind {
    /// Whether whichever process streams checks this condition again. A standby does not report
    /// such a condition, because it would not notice the fix.
    pub(super) fn is_rechecked_by_stream(self) -> bool {
        matches!(
            self,
            Self::ExposedColumn
                | Self::UnmatchedEntry
                | Self::WithheldTable
                | Self::WithheldSnapshot
                | Self::GuardedColumn
                | Self::GuardedTable
                | Self::Undecided
                | Self::LargeOffset
                | Self::RejectedWrites
        )
    }

    pub(crate) fn code(self) -> LogCode {
        match self {
            Self::GuardedColumn | Self::GuardedTable => LogCode::ColumnRuleMismatch,
            Self::UnmatchedEntry => LogCode::NameUnmatched,
            Self::Undecided => LogCode::ColumnUndecided,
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
            Self::VanishedValue => LogCode::ToastValueOmitted,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Concern {
    pub(crate) kind: ConcernKind,
    /// The text of the logged warning, which includes the remedy.
    pub(crate) cause: String,
}

impl Concern {
    pub(super) fn problem(&self) -> Problem {
        let (title, remedy, caveat) = match self.kind {
            ConcernKind::UnmatchedEntry => (
                "A rule hides nothing, because it matches no name",
                "Correct the entry, or repeat it in column.rule.absent.list, and restart the connector.",
                "",
            ),
            ConcernKind::ExposedColumn => (
                "A hidden column's values are being published",
                "Correct the rule so that it hides the column, and restart walpost.",
                "Records that were published keep the values.",
            ),
            ConcernKind::GuardedColumn | ConcernKind::GuardedTable => (
                "A rule does not hide its column, so the table's next change stops the connector",
                "Correct the rule in the connector file, and restart walpost.",
                "",
            ),
            ConcernKind::Undecided => (
                "Values are left out until you decide on them",
                "Hide them, or name them in column.rule.mismatch.accept.list, and restart walpost.",
                "",
            ),
            ConcernKind::WithheldTable => (
                "A table is not published, because hidden values would be exposed",
                "Hide the values again, or leave the table out.",
                "To publish the values, add the table to the publication, and request a snapshot with its exact name.",
            ),
            ConcernKind::WithheldSnapshot => (
                "Hidden values are being published, and their table gets no snapshot",
                "Hide the values again, or leave the table out.",
                "To publish all rows, request a snapshot with its exact name.",
            ),
            ConcernKind::LargeOffset => (
                "The connector is close to its limit on tables",
                "Raise the limit and restart the connector, or divide the tables among connectors.",
                "",
            ),
            ConcernKind::UnsentPartition => (
                "Changes of an attached partition may be missing",
                "",
                "Rows that are deleted before the connector is restarted stay in Kafka.",
            ),
            ConcernKind::RejectedWrites => (
                "Postgres rejects the updates and deletes of a published table",
                "Give the table a replica identity.",
                "This then clears within 10 s.",
            ),
            ConcernKind::BlockedSession => (
                "Another database session is blocked",
                "Cancel that session's statement and repeat it after the read, or stop the connector meanwhile.",
                "",
            ),
            ConcernKind::AwaitedTable => (
                "Waiting for a table",
                "Run the application's migrations, or fix the reported problem.",
                "The connector starts by itself once it can publish a table.",
            ),
            ConcernKind::DeletedBeforePublication => (
                "Events may be missing",
                "If the application has deleted events before their table was published, write them again.",
                "",
            ),
            ConcernKind::LostOffset => (
                "The connector's offset was lost",
                "If Kafka has lost records too, start once with snapshot.mode=always to publish the remaining \
                 rows again.",
                "",
            ),
            ConcernKind::UnintendedTombstone => (
                "An event was published as a tombstone",
                "Correct the template or the application, and publish such events again.",
                "",
            ),
            ConcernKind::VanishedValue => (
                "The last record of a removed row may lack a large value",
                "If consumers need the value, take it from an earlier record of that key, or from a backup.",
                "No snapshot can restore the value.",
            ),
            ConcernKind::UnknownTable => (
                "Changes of an unknown table were skipped",
                "Find out whether it was a partition of a selected table.",
                "If it was, its changes are missing.",
            ),
        };
        let problem = Problem::new(title, remedy, self.kind.code())
            .of_kind(ProblemKind::Concern(self.kind))
            .with_caveat(caveat)
            .caused_by(Some(&self.cause));
        let dismiss = ["verify", "--dismiss"];
        match self.kind {
            ConcernKind::RejectedWrites => {
                problem.explained_in("change-events-tables.md#replica-identity")
            }
            ConcernKind::DeletedBeforePublication
            | ConcernKind::UnknownTable
            | ConcernKind::VanishedValue => {
                problem.step(Step::walpost("Then clear this warning", &dismiss).manual())
            }
            ConcernKind::LostOffset => problem.step(
                Step::walpost("If Kafka has lost no records, clear this warning", &dismiss)
                    .manual(),
            ),
            ConcernKind::UnsentPartition => problem.step(Step::walpost(
                "Restart the connector once it has caught up",
                &["restart"],
            )),
            ConcernKind::UnintendedTombstone => problem.step(
                Step::walpost("Then clear this by restarting the connector", &["restart"]).manual(),
            ),
            _ => problem,
        }
    }
}

/// A connector's warnings, each with its parts.
#[derive(Debug, Default)]
pub(in crate::observability) struct Concerns(BTreeMap<Concern, Diagnostic>);

impl Concerns {
    /// Adds a warning to a connector's status, and returns whether that warning is new.
    pub(in crate::observability) fn add(&mut self, kind: ConcernKind, parts: &Diagnostic) -> bool {
        let cause = parts.to_string();
        let concern = Concern { kind, cause };
        let is_new = !self.0.contains_key(&concern);
        if self.0.len() < KEPT {
            self.0.insert(concern, parts.clone());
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
            .retain(|concern, _| concern.kind != kind || causes.contains(&concern.cause));
    }

    pub(in crate::observability) fn has(&self, kind: ConcernKind) -> bool {
        self.0.keys().any(|concern| concern.kind == kind)
    }

    /// Returns a problem for each warning that the status lists.
    pub(super) fn listed(&self) -> Vec<Problem> {
        let mut listed: Vec<Problem> = Vec::new();
        for (concern, parts) in &self.0 {
            let kind = ProblemKind::Concern(concern.kind);
            if listed.iter().filter(|problem| problem.kind == kind).count() < LISTED {
                listed.push(concern.problem().relaying(parts.clone().redacted()));
            }
        }
        listed
    }
}
