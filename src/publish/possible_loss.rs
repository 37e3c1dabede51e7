//! Raises and ends the possible losses that concern a whole connector, and has the offset stored with the result.

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::lasting_losses::LastingLoss;
use crate::common::log::{LogCode, warn};
use crate::offset::{Ending, ExistingRowsLoss, OffsetStore, PossibleLoss};
use crate::publish::requests::SnapshotReceipt;

/// Does nothing for an outbox.
pub(super) fn raise(store: &OffsetStore, loss: PossibleLoss) {
    if store.snapshots_if_any().is_some() {
        store.possible_losses().raise(loss);
    }
}

pub(super) fn raise_existing_rows(store: &OffsetStore, loss: ExistingRowsLoss) {
    warn!(
        LogCode::ExistingRowsUnverified,
        message = loss.warning().as_field()
    );
    store
        .possible_losses()
        .raise(PossibleLoss::ExistingRows(loss));
    store.write_requests().add();
}

/// An outbox continues after a gap, although it may lack events of that gap for this `reason`.
pub(super) fn raise_incomplete_gap(store: &OffsetStore, reason: &str) {
    warn!(
        LogCode::RecoveryMayBeIncomplete,
        "events may be lost: {reason}"
    );
    store
        .possible_losses()
        .raise_lasting(&LastingLoss::IncompleteGap);
}

pub(super) fn end(store: &OffsetStore, ending: Ending) {
    let losses = store.possible_losses();
    let before = losses.stored();
    losses.end(ending);
    if losses.stored() != before {
        store.write_requests().add();
    }
}

/// An initial snapshot begins.
pub(super) fn on_snapshot(store: &OffsetStore, is_whole: bool) {
    if is_whole {
        end(store, Ending::WholeSnapshot);
    } else if store.possible_losses().may_lack_existing_rows() {
        let warning = Diagnostic::new(
            "this snapshot leaves out rows or tables, so Kafka may still lack existing rows",
        )
        .detail("With mark.unsent.condition, mark the missing rows as unsent before a snapshot.")
        .step(
            Step::walpost(
                "Only if the consumers need no other rows, dismiss the warning",
                &["verify", "--dismiss"],
            )
            .manual(),
        );
        warn!(
            LogCode::ExistingRowsUnverified,
            message = warning.as_field()
        );
    }
}

/// Applies the proof of a comparison that began with the possible losses `id`, or else a dismissal.
/// The caller must have the offset stored before it sends the receipt.
pub(super) fn clear(store: &OffsetStore, id: Option<&str>) -> SnapshotReceipt {
    let losses = store.possible_losses();
    let mut receipt = SnapshotReceipt::default();
    let Some(id) = id else {
        losses.end(Ending::Dismissal);
        return receipt;
    };
    if losses.stored().is_some_and(|stored| stored.id != id) {
        let cause = "the connector has skipped changes since the comparison began; compare again";
        receipt.refused.push(cause.to_owned());
        return receipt;
    }
    losses.end(Ending::Proof);
    if losses
        .stored()
        .is_some_and(|stored| stored.has_unknown_loss())
    {
        let cause = "this release cannot read one of its causes, so only a dismissal ends it";
        receipt.refused.push(cause.to_owned());
    }
    receipt
}

#[cfg(test)]
#[path = "possible_loss_tests.rs"]
mod tests;
