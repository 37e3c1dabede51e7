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
    loss_of_decision(connector, decision, stored)
}

/// `stored` is `None` without an offset.
fn loss_of_decision(
    connector: &SourceConnector,
    decision: &Decision,
    stored: Option<SnapshotState>,
) -> Option<ExistingRowsLoss> {
    let wants_rows = connector.snapshot.mode != SnapshotMode::NoData
        || connector.recovery.requires_verification();
    // With `snapshot.existing.slot`, the operator expects a slot without an offset.
    let expects_slot = connector.snapshot.expects_existing_slot;
    match (decision, stored) {
        (Decision::Adopt { .. }, None) if wants_rows && !expects_slot => {
            if connector.hides_by_name() {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::lsn::{Lsn, ResumePoint};
    use crate::start::plan::tests::connector;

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
            let mode = if are_wanted { "initial" } else { "no_data" };
            let mut connector = connector(&[("snapshot.mode", mode)]);
            connector.snapshot.expects_existing_slot = expects_slot;
            let loss = loss_of_decision(&connector, decision, stored);
            assert_eq!(
                loss, expected,
                "{decision:?} {stored:?} {mode} {expects_slot}"
            );
        }
    }
}
