//! Decides whether Kafka may lack the rows that exist already. No I/O.

use super::StartupFacts;
use super::decision::Decision;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{ExistingRowsLoss, SnapshotState};

/// The possible loss that a start with `decision` raises if the tables have rows.
pub(super) fn loss_if_rows_exist(
    facts: &StartupFacts,
    connector: &SourceConnector,
    decision: &Decision,
) -> Option<ExistingRowsLoss> {
    if facts.slot_has_all_rows {
        return None;
    }
    let stored = facts.stored.as_ref().map(|stored| stored.snapshot);
    // `snapshot.existing.slot` says that the slot has no offset. It does not say that a snapshot may stay unfinished.
    if facts.lineage.follows_unfinished_snapshot && decision.streams() {
        return Some(if connector.hides_by_name() {
            ExistingRowsLoss::UnknownRules
        } else {
            ExistingRowsLoss::AbandonedSnapshot
        });
    }
    ExistingRows::of(connector).loss(decision, stored)
}

/// What a connector's file says about the rows that exist already.
#[derive(Debug, Clone, Copy)]
struct ExistingRows {
    /// It asks for a snapshot or for verification.
    are_wanted: bool,
    /// It sets `snapshot.existing.slot`, so the operator expects a slot without an offset.
    expects_slot: bool,
    /// It hides values of change events by name.
    has_hiding_rules: bool,
}

impl ExistingRows {
    fn of(connector: &SourceConnector) -> Self {
        Self {
            are_wanted: connector.snapshot.mode != SnapshotMode::NoData
                || connector.recovery.requires_verification(),
            expects_slot: connector.snapshot.expects_existing_slot,
            has_hiding_rules: connector.hides_by_name(),
        }
    }

    /// `stored` is `None` without an offset.
    fn loss(self, decision: &Decision, stored: Option<SnapshotState>) -> Option<ExistingRowsLoss> {
        match (decision, stored) {
            (Decision::Adopt { .. }, None) if self.are_wanted && !self.expects_slot => {
                if self.has_hiding_rules {
                    Some(ExistingRowsLoss::UnknownRules)
                } else {
                    Some(ExistingRowsLoss::NoOffset)
                }
            }
            (
                Decision::Adopt { .. } | Decision::Create { snapshot: false },
                Some(SnapshotState::Unfinished),
            ) => Some(ExistingRowsLoss::AbandonedSnapshot),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::lsn::{Lsn, ResumePoint};

    #[test]
    fn only_a_start_that_leaves_out_wanted_rows_raises_a_possible_loss() {
        let adopt = Decision::Adopt {
            at: ResumePoint::slot_start(Lsn::MIN),
        };
        let create = Decision::Create { snapshot: false };
        let snapshot = Decision::Create { snapshot: true };
        let unfinished = Some(SnapshotState::Unfinished);
        let abandoned = Some(ExistingRowsLoss::AbandonedSnapshot);
        for (decision, stored, are_wanted, expects_slot, expected) in [
            (&adopt, None, true, false, Some(ExistingRowsLoss::NoOffset)),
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
            let loss = rows.loss(decision, stored);
            assert_eq!(loss, expected, "{decision:?} {stored:?} {rows:?}");
        }
    }
}
