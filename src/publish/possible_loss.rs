//! Raises, reports and clears the possible losses that concern a whole connector.

use std::time::{Duration, Instant};

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::lasting_losses::LastingLoss;
use crate::common::log::{LogCode, warn};
use crate::common::record::wall_clock_ms;
use crate::observability::{PossibleLossReport, Telemetry};
use crate::offset::{ExistingRowsLoss, OffsetStore, PossibleLoss};
use crate::publish::requests::SnapshotReceipt;

const GAP: &str =
    "deletes may be missing, because the connector has continued after a gap in its changes";
const SKIPPED_ROW: &str = "a row was skipped (errors.tolerance=all)";

/// Does nothing for an outbox.
pub(super) fn raise(store: &OffsetStore, telemetry: &Telemetry, loss: PossibleLoss) {
    if store.snapshots_if_any().is_some() {
        store.possible_losses().raise(loss);
        report(store, telemetry);
    }
}

pub(super) fn raise_existing_rows(
    store: &OffsetStore,
    telemetry: &Telemetry,
    loss: ExistingRowsLoss,
) {
    warn!(
        LogCode::ExistingRowsUnverified,
        message = loss.warning().as_field()
    );
    store
        .possible_losses()
        .raise(PossibleLoss::ExistingRows(loss));
    store.write_requests().add();
    report(store, telemetry);
}

/// The attempt continues as a first start would, and verification then takes all earlier rows for older than the
/// connector.
pub(super) fn raise_lost_offset(telemetry: &Telemetry) {
    telemetry.lasting_losses().on_offset_lost();
    telemetry.raise_lasting_loss(LastingLoss::LostOffset);
}

/// An initial snapshot begins. Only one of all rows clears the possible loss of existing rows.
pub(super) fn on_snapshot(store: &OffsetStore, telemetry: &Telemetry, is_whole: bool) {
    if is_whole {
        // A start that has just lost its offset may also have lost the slot, which no snapshot makes up for.
        telemetry
            .lasting_losses()
            .remove_if_stored(&LastingLoss::LostOffset);
        clear_existing_rows(store, telemetry);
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

/// For a snapshot of all rows that is complete, or that the next offset marks as unfinished.
pub(super) fn clear_existing_rows(store: &OffsetStore, telemetry: &Telemetry) {
    if store.possible_losses().may_lack_existing_rows() {
        store.possible_losses().clear_existing_rows();
        store.write_requests().add();
        telemetry
            .lasting_losses()
            .remove(|loss| *loss == LastingLoss::LostOffset);
        report(store, telemetry);
    }
}

/// Clears the possible losses with this `id` after a comparison, or all of them for a dismissal.
/// The caller must have the offset stored before it sends the receipt.
pub(super) fn clear(
    store: &OffsetStore,
    telemetry: &Telemetry,
    id: Option<&str>,
) -> SnapshotReceipt {
    let mut receipt = SnapshotReceipt::default();
    if store.possible_losses().clear(id) {
        telemetry.lasting_losses().remove(|loss| match loss {
            LastingLoss::LostOffset => true,
            // The comparison of an outbox does not look for skipped events.
            LastingLoss::SkippedEvents => id.is_none() || store.snapshots_if_any().is_some(),
            _ => id.is_none(),
        });
        report(store, telemetry);
    } else {
        let cause = "the connector has skipped changes since the comparison began; compare again";
        receipt.refused.push(cause.to_owned());
    }
    receipt
}

pub(super) fn report(store: &OffsetStore, telemetry: &Telemetry) {
    let stored = store.possible_losses().stored().unwrap_or_default();
    let age_ms = u64::try_from(wall_clock_ms() - stored.since_ms).unwrap_or(0);
    let now = Instant::now();
    let noticed = now.checked_sub(Duration::from_millis(age_ms));
    let cause = |text: &str, existing_rows| PossibleLossReport {
        message: text.into(),
        noticed: noticed.unwrap_or(now),
        is_current: false,
        is_clearable: true,
        why_not: None,
        existing_rows,
    };
    let causes = [
        stored.existing_rows.map(|loss| cause(loss.cause(), true)),
        stored.has_gap.then(|| cause(GAP, false)),
        stored.has_skipped_row.then(|| cause(SKIPPED_ROW, false)),
    ];
    telemetry.stored_losses(causes.into_iter().flatten().collect());
}

#[cfg(test)]
#[path = "possible_loss_tests.rs"]
mod tests;
