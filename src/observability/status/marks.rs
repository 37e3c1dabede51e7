//! Marked tables, whose topics of change events may differ from their rows, and the last comparison
//! of both.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::common::diagnostic::Step;

/// Why a table is marked as possibly differing from its topic. Offsets store the discriminants, so
/// they must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MarkCause {
    ColumnAdded = 0,
    ColumnRenamed = 1,
    /// Also a rewrite by `ALTER COLUMN … TYPE … USING` that keeps the type, and an added or dropped attribute of a
    /// composite type.
    ColumnRetyped = 2,
    ColumnReplaced = 3,
    LabelRenamed = 4,
    RowsDiffer = 5,
    Truncated = 6,
    Recreated = 7,
    PartitionRemoved = 8,
    Returned = 9,
    OrphansFound = 10,
    KeyChanged = 11,
    OldKeysDeleted = 12,
    SecondSnapshotDue = 13,
    RowsUnsent = 14,
    /// Only earlier releases have raised it.
    KeyInvented = 16,
    ChangesUnpublished = 17,
    /// An update has omitted a large value, which could not be read from the table.
    ValueUnread = 18,
    /// The key's constraint was replaced, and may have been deferrable in between.
    KeyReplaced = 19,
    /// Stands for the causes of a later release, and is not in [`MarkCause::ALL`].
    Unknown = 63,
}

/// The way in which a topic may differ from its table, which determines what clears the table's
/// mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkKind {
    StaleValues,
    LeftoverRows,
    OldKeys,
    /// After a change of the table's key, a consumer may have applied the tombstone of an old key
    /// to a live row. Comparing the topic with the table cannot detect that.
    DeletedRows,
    /// Only a dismissal ends it.
    Unknown,
}

impl MarkCause {
    pub(crate) const ALL: [Self; 19] = [
        Self::ColumnAdded,
        Self::ColumnRenamed,
        Self::ColumnRetyped,
        Self::ColumnReplaced,
        Self::LabelRenamed,
        Self::RowsDiffer,
        Self::Truncated,
        Self::Recreated,
        Self::PartitionRemoved,
        Self::Returned,
        Self::OrphansFound,
        Self::KeyChanged,
        Self::OldKeysDeleted,
        Self::SecondSnapshotDue,
        Self::RowsUnsent,
        Self::KeyInvented,
        Self::ChangesUnpublished,
        Self::ValueUnread,
        Self::KeyReplaced,
    ];

    pub(crate) fn kind(self) -> MarkKind {
        match self {
            Self::ColumnAdded
            | Self::ColumnRenamed
            | Self::ColumnRetyped
            | Self::ColumnReplaced
            | Self::LabelRenamed
            | Self::RowsDiffer
            | Self::ValueUnread
            | Self::KeyReplaced
            | Self::RowsUnsent => MarkKind::StaleValues,
            Self::Truncated
            | Self::Recreated
            | Self::PartitionRemoved
            | Self::Returned
            | Self::KeyInvented
            | Self::ChangesUnpublished
            | Self::OrphansFound => MarkKind::LeftoverRows,
            Self::KeyChanged => MarkKind::OldKeys,
            Self::OldKeysDeleted | Self::SecondSnapshotDue => MarkKind::DeletedRows,
            Self::Unknown => MarkKind::Unknown,
        }
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::ColumnAdded => "a column was added with a default",
            Self::ColumnRenamed => "a column was renamed",
            Self::ColumnRetyped => {
                "a column's type or values were changed by ALTER COLUMN or ALTER TYPE"
            }
            Self::ColumnReplaced => "a column was replaced or newly published",
            Self::LabelRenamed => "an enum's label was renamed",
            Self::RowsDiffer => "a comparison has found missing or stale rows",
            Self::RowsUnsent => "some of its rows may never have been sent to its topic",
            Self::ValueUnread => "a large value that an update has omitted could not be read",
            Self::KeyReplaced => {
                "its key's constraint was replaced, and may have been deferrable in between"
            }
            Self::KeyInvented => {
                "a delete lacked key columns that were outside the replica identity"
            }
            Self::ChangesUnpublished => {
                "an altered publication, skipped.operations or a transform may have left out some of its changes"
            }
            Self::Truncated => "it was truncated without an event",
            Self::Recreated => "it was dropped or renamed, and created again",
            Self::PartitionRemoved => "a partition was dropped or detached",
            Self::Returned => {
                "it has returned to the publication, to the lists or to an earlier topic"
            }
            Self::OrphansFound => "a comparison has found orphaned keys",
            Self::Unknown => "the stored offset has a cause that this release cannot read",
            Self::KeyChanged => "its key has changed",
            Self::OldKeysDeleted => "the deletion of its old keys awaits a whole snapshot",
            Self::SecondSnapshotDue => {
                "its changed key needs a second snapshot once consumers have caught up"
            }
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MarkedTable {
    pub(crate) table: String,
    pub(crate) causes: Vec<MarkCause>,
    /// Why `migration.strategy=snapshot` takes no snapshot to replace the stale values in the
    /// table's topic.
    pub(crate) no_snapshot: Option<String>,
    /// Whether a snapshot that replaces the stale values in the table's topic is due or running.
    pub(crate) awaits_snapshot: bool,
    /// Whether the connector is yet to compare the table with its topic, which may clear the mark.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_comparison: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) no_repair: Option<RepairObstacle>,
    /// Whether the table has the cause [`MarkCause::Returned`], and a column list in the publication.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_column_list: bool,
    /// Whether the topic does not mirror the table and lacks no event, so that a dismissal is the usual remedy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_event_log: bool,
}

/// The instruction of the dismissal for a topic that may be a log of events.
pub(crate) const KEEP_EVENTS: &str = "To keep the earlier events as they were published";

/// The caution against a snapshot of such a topic.
pub(crate) const REPEATS_EVENTS: &str = "A snapshot sends every row again, in the order of the table's key. Consumers \
    would process old events again, and could end in an older state.";

/// Explains why a table with a column list seems to have left the publication for a time.
pub(crate) const CHANGED_COLUMN_LIST: &str = "the likely cause is a changed column list, which loses no \
    event, but which Postgres records like dropping the table from the publication and adding it again";

/// Why a table cannot be compared with its topic, or repaired, until an operator changes the table
/// or the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RepairObstacle {
    NoKey,
    LostRule,
}

impl MarkedTable {
    pub(crate) fn new(table: String, causes: Vec<MarkCause>) -> Self {
        Self {
            table,
            causes,
            no_snapshot: None,
            awaits_snapshot: false,
            awaits_comparison: false,
            no_repair: None,
            has_column_list: false,
            is_event_log: false,
        }
    }

    pub(crate) fn has(&self, kind: MarkKind) -> bool {
        self.causes.iter().any(|cause| cause.kind() == kind)
    }

    /// Whether the topic may lack rows or deletes, and not only the new values of a migrated column.
    pub(crate) fn may_lack_records(&self) -> bool {
        self.causes.iter().any(|cause| {
            cause.kind() != MarkKind::StaleValues
                || matches!(
                    cause,
                    MarkCause::RowsDiffer | MarkCause::RowsUnsent | MarkCause::KeyReplaced
                )
        })
    }

    pub(crate) fn explanation(&self) -> String {
        let mut causes =
            Vec::from_iter(self.causes.iter().map(|cause| cause.text())).join(", and ");
        if self.has_column_list {
            causes = format!("{causes} ({CHANGED_COLUMN_LIST})");
        }
        match &self.no_snapshot {
            _ if self.awaits_snapshot => format!("{causes} (a snapshot follows by itself)"),
            _ if self.awaits_comparison && self.no_snapshot.is_none() => {
                format!("{causes} (a comparison follows by itself)")
            }
            Some(reason) if self.awaits_comparison => format!(
                "{causes} (no automatic snapshot: {reason}; a comparison follows by itself)"
            ),
            Some(reason) => format!("{causes} (no automatic snapshot: {reason})"),
            None => causes,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ComparisonVerdict {
    Different,
    PartlyVerified,
    Verified,
}

impl ComparisonVerdict {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Different => "different",
            Self::PartlyVerified => "partly verified",
            Self::Verified => "verified",
        }
    }
}

/// A summary of the last `walpost verify` that has reported its result to the connector. It is
/// stored with the offset.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LastComparison {
    pub(crate) timestamp_seconds: i64,
    pub(crate) verdict: ComparisonVerdict,
    pub(crate) tables: u64,
    /// Whether `walpost verify` has compared all tables, because it ran without `--table`.
    pub(crate) all_tables: bool,
}

/// The members of `/status` that list the tables that may differ from their topics, and the last
/// `walpost verify`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MarkStatus {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) marked_tables: Vec<MarkedTable>,
    /// How many tables the connector is yet to compare with their topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pending_comparisons: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_comparison: Option<LastComparison>,
    #[serde(skip_serializing_if = "UnusedPartitionsStatus::is_empty")]
    pub(crate) unused_partitions: UnusedPartitionsStatus,
}

/// The topics that have gained partitions which their keys do not use.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UnusedPartitionsStatus {
    pub(crate) topics: Vec<UnusedPartitions>,
    /// The settings that replace the first of them with new topics.
    pub(crate) steps: Vec<Step>,
}

impl UnusedPartitionsStatus {
    fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UnusedPartitions {
    pub(crate) topic: String,
    /// Keys go only to the partitions below this number.
    pub(crate) used: u32,
    pub(crate) partitions: u32,
}
