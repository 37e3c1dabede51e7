//! The part of the startup decision that says whether Kafka may lack the rows that exist already.
//!
//! A missing offset does not show that nothing is owed: the slot may have been created by hand, or the offset
//! deleted during a snapshot, or lost with all topics.

use serde::{Deserialize, Serialize};

use super::{Decision, SnapshotState};
use crate::config::SnapshotMode;
use crate::config::internal::SourceConnector;

/// Why nothing shows that Kafka has the rows that precede the stream. The names are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Doubt {
    NoOffset,
    /// As `NoOffset`, for a file that hides values. Only the offset knew which tables had lost a rule.
    UnknownRules,
    AbandonedSnapshot,
    /// The inherited offset is that of a connector that has left out the existing rows.
    SkippedSnapshot,
    /// The inherited offset is that of a connector that may have had other topics.
    OtherTransforms,
    /// An operator has set the offset while a snapshot was unfinished or due.
    OffsetSet,
    /// The snapshot of a table in the initial load has failed or was stopped.
    IncompleteLoad,
}

impl Doubt {
    /// The remedy that needs no comparison.
    pub(crate) const SNAPSHOT: &str = "start once with snapshot.mode=always: that snapshot publishes every \
        row, so consumers get duplicates";

    pub(crate) fn cause(self) -> &'static str {
        match self {
            Self::NoOffset => {
                "the slot had no offset, so nothing shows that Kafka has the rows from before its position"
            }
            Self::UnknownRules => {
                "the slot had no offset, so nothing shows that Kafka has the rows from before its position, \
                 or which values were hidden; before any repair or snapshot, check that the exclude lists, \
                 column rules and transforms match the current names of tables and columns"
            }
            Self::AbandonedSnapshot => {
                "snapshot.mode=no_data has abandoned a snapshot, so Kafka may lack its remaining rows"
            }
            Self::OffsetSet => {
                "the offset was set while a snapshot was unfinished or due, so Kafka may lack its rows"
            }
            Self::IncompleteLoad => {
                "the initial load of a table has failed or was stopped, so Kafka may lack its rows"
            }
            Self::SkippedSnapshot => {
                "the connector has inherited an offset instead of taking a snapshot, and its predecessor \
                 had skipped the existing rows (snapshot.mode=no_data)"
            }
            Self::OtherTransforms => {
                "the connector has inherited an offset instead of taking a snapshot, and its predecessor \
                 had other transforms, so the existing rows may be in other topics"
            }
        }
    }

    /// The cause and its remedies, for the log and `check`.
    pub(crate) fn warning(self) -> String {
        format!(
            "{}; once the connector streams, run \"walpost verify --all --repair\", or {}",
            self.cause(),
            Self::SNAPSHOT
        )
    }
}

/// What a connector's file says about the rows that exist already.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExistingRows {
    /// It asks for a snapshot or for verification.
    are_wanted: bool,
    /// It sets `snapshot.existing.slot`, so the operator expects a slot without an offset.
    expects_slot: bool,
    /// It hides values of change events by name.
    has_hiding_rules: bool,
}

impl ExistingRows {
    pub(crate) fn of(connector: &SourceConnector) -> Self {
        Self {
            are_wanted: connector.snapshot.mode != SnapshotMode::NoData
                || connector.recovery.verify_interval.is_some(),
            expects_slot: connector.expects_existing_slot,
            has_hiding_rules: connector.hides_by_name(),
        }
    }
}

impl Decision {
    /// The doubt that this start raises if the tables have rows. `stored` is `None` without an offset.
    pub(crate) fn doubt(&self, stored: Option<SnapshotState>, rows: ExistingRows) -> Option<Doubt> {
        match (self, stored) {
            (Decision::Adopt { .. }, None) if rows.are_wanted && !rows.expects_slot => {
                if rows.has_hiding_rules {
                    Some(Doubt::UnknownRules)
                } else {
                    Some(Doubt::NoOffset)
                }
            }
            (
                Decision::Adopt { .. } | Decision::Create { snapshot: false },
                Some(SnapshotState::Unfinished),
            ) => Some(Doubt::AbandonedSnapshot),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::lsn::{Lsn, ResumePoint};

    #[test]
    fn only_a_start_that_leaves_out_wanted_rows_raises_a_doubt() {
        let adopt = Decision::Adopt {
            at: ResumePoint::slot_start(Lsn::MIN),
        };
        let create = Decision::Create { snapshot: false };
        let snapshot = Decision::Create { snapshot: true };
        let unfinished = Some(SnapshotState::Unfinished);
        let abandoned = Some(Doubt::AbandonedSnapshot);
        for (decision, stored, are_wanted, expects_slot, expected) in [
            (&adopt, None, true, false, Some(Doubt::NoOffset)),
            (&adopt, None, true, true, None),
            (&adopt, None, false, false, None),
            (&create, None, true, false, None),
            (&adopt, unfinished, false, true, abandoned),
            (&create, unfinished, false, false, abandoned),
            (&snapshot, unfinished, true, false, None),
        ] {
            let rows = ExistingRows {
                are_wanted,
                expects_slot,
                has_hiding_rules: false,
            };
            let doubt = decision.doubt(stored, rows);
            assert_eq!(doubt, expected, "{decision:?} {stored:?} {rows:?}");
        }
    }
}
