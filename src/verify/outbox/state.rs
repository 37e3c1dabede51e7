//! The state of a row, and why it may be unknown.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowState {
    Published,
    /// The connector has not reached the row yet.
    Pending,
    DeadLettered,
    /// A transform, `errors.tolerance` or `dlq discard` has dropped the row's event.
    Dropped,
    /// Kafka lacks the row's record, for an [`AbsenceReason`] that need not be a loss.
    Unknown,
    /// The row's record must be in Kafka, and is not.
    Missing,
}

impl RowState {
    pub(crate) const ALL: [Self; 6] = [
        Self::Published,
        Self::Pending,
        Self::DeadLettered,
        Self::Dropped,
        Self::Unknown,
        Self::Missing,
    ];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Published => "published",
            Self::Pending => "pending",
            Self::DeadLettered => "dead_lettered",
            Self::Dropped => "dropped",
            Self::Unknown => "unknown",
            Self::Missing => "missing",
        }
    }
}

/// Why Kafka may lack a row's record without a loss. The reasons that stop a recovery come first, the most
/// harmful at the top.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AbsenceReason {
    MayOverwrite,
    MayReorder,
    UnknownOrder,
    BeforeConnector,
    MayBeDiscarded,
    MayBeEdited,
    MayDuplicate,
    BeforeGap,
    Expired,
    RecordsDeleted,
    Compacted,
    Undated,
    RetentionUnreadable,
    OtherRelay,
    TooLarge,
    Rerouted,
}

impl AbsenceReason {
    pub(super) const ALL: [Self; 16] = [
        Self::MayOverwrite,
        Self::MayReorder,
        Self::UnknownOrder,
        Self::BeforeConnector,
        Self::MayBeDiscarded,
        Self::MayBeEdited,
        Self::MayDuplicate,
        Self::BeforeGap,
        Self::Expired,
        Self::RecordsDeleted,
        Self::Compacted,
        Self::Undated,
        Self::RetentionUnreadable,
        Self::OtherRelay,
        Self::TooLarge,
        Self::Rerouted,
    ];

    /// The name of the reason in JSON, metrics and the stored offset.
    pub(crate) fn label(self) -> &'static str {
        self.texts().0
    }

    /// The reason as a clause for operators, which continues the words "rows that".
    pub(crate) fn explanation(self) -> &'static str {
        self.texts().1
    }

    /// Describes `count` rows with this reason, such as "2 rows that are from before the gap".
    pub(crate) fn describe_rows(self, count: u64) -> String {
        let text = format!("{count} rows that {}", self.explanation());
        let singulars = [
            ("rows that are", "row that is"),
            ("rows that have", "row that has"),
            ("rows that share", "row that shares"),
            ("rows that", "row that"),
            (" their ", " its "),
            (" they ", " it "),
        ];
        let singulars = singulars.into_iter().filter(|_| count == 1);
        singulars.fold(text, |text, (many, one)| text.replace(many, one))
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::MayOverwrite => (
                "may_overwrite",
                "could overwrite a newer event of their key on a compacted topic",
            ),
            Self::MayReorder => ("may_reorder", "could follow a newer event of their key"),
            Self::UnknownOrder => (
                "unknown_order",
                "share their key, with nothing to show the order of their commits",
            ),
            Self::BeforeConnector => ("before_connector", "may be older than the connector"),
            Self::MayBeDiscarded => ("may_be_discarded", "have the id of a discarded dead letter"),
            Self::MayBeEdited => (
                "may_be_edited",
                "have the id and key of a record with another value",
            ),
            Self::MayDuplicate => ("may_duplicate", "may have been delivered and removed since"),
            Self::BeforeGap => ("before_gap", "are from before the gap"),
            Self::Expired => ("expired", "may be older than their topic's retention"),
            Self::RecordsDeleted => (
                "records_deleted",
                "may be among the records deleted from their partition",
            ),
            Self::Compacted => ("compacted", "compaction may have removed"),
            Self::Undated => ("undated", "have an unknown age, so they may have expired"),
            Self::RetentionUnreadable => (
                "retention_unreadable",
                "may have expired, which only the DescribeConfigs ACL would show",
            ),
            Self::OtherRelay => (
                "other_relay",
                "are marked as sent, perhaps by a relay that sets no id header",
            ),
            Self::TooLarge => (
                "too_large",
                "may have been dropped for exceeding max.message.bytes",
            ),
            Self::Rerouted => (
                "rerouted",
                "may have been published before a change of their topic, key or transforms",
            ),
        }
    }
}

/// The state of a row, and what a recovery or repair does with the row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RowDecision {
    pub(super) state: RowState,
    /// Why the row's record may be absent; set only if the row's state is unknown.
    pub(super) reason: Option<AbsenceReason>,
    /// The topic may have a later event of the row's key.
    pub(super) is_overtaken: bool,
    /// The row is later than its key's last record, but that record has a higher version.
    pub(super) has_lower_version: bool,
    /// Nothing shows the order of its key's absent rows.
    pub(super) is_unordered: bool,
    /// The row is not published, because it could overwrite a later event on a compacted topic, or because
    /// its order is unknown.
    pub(super) is_superseded: bool,
    /// The row stops a recovery unless the operator passes `--force`.
    pub(super) needs_force: bool,
    /// The stream has skipped the row, and the row seems impossible to publish. A recovery still
    /// passes it to the connector, whose error handling decides, logs and counts that.
    pub(super) is_retried: bool,
    /// The row was delivered before the events that `offsets set` has skipped.
    pub(super) precedes_skip: bool,
}

impl From<RowState> for RowDecision {
    fn from(state: RowState) -> Self {
        Self {
            state,
            reason: None,
            is_overtaken: false,
            has_lower_version: false,
            is_unordered: false,
            is_superseded: false,
            needs_force: false,
            is_retried: false,
            precedes_skip: false,
        }
    }
}

impl From<AbsenceReason> for RowDecision {
    fn from(reason: AbsenceReason) -> Self {
        Self {
            reason: Some(reason),
            ..RowState::Unknown.into()
        }
    }
}

impl RowDecision {
    pub(super) fn needing_force(reason: AbsenceReason) -> Self {
        Self {
            needs_force: true,
            ..reason.into()
        }
    }

    pub(super) fn is_to_be_published(self) -> bool {
        (self.state == RowState::Missing && !self.is_superseded) || self.is_retried
    }
}
