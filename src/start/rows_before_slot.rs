//! Decides how an outbox starts if its slot has no offset, and its file asks for the existing rows. No I/O.
//!
//! The slot may have been created by hand, or the offset may have been deleted, or lost with all topics.

use super::StartupFacts;
use super::decision::{Decision, Policy, SlotFate};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::Mode;

/// What is known about the rows whose inserts the slot does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowsBeforeSlot {
    /// The slot has every row, as after a crash before the first offset.
    None,
    /// Their topics have never had a record, or `mark.unsent.condition` selects those to publish.
    Unpublished,
    MaybePublished,
    /// The slot has changes from a time without the publication. The stream reports that.
    Undecodable,
}

/// The slot's confirmed LSN, if the start depends on the rows before it.
pub(crate) fn slot_without_offset(
    facts: &StartupFacts,
    connector: &SourceConnector,
    policy: &Policy,
) -> Option<Lsn> {
    if facts.mode != Mode::Outbox
        || facts.stored.is_some()
        || facts.has_waited
        || policy.snapshot == SnapshotMode::NoData
        || connector.snapshot.expects_existing_slot
    {
        return None;
    }
    match facts.decide(policy) {
        Decision::Adopt { at } => Some(at.lsn()),
        _ => None,
    }
}

/// What replaces streaming from the slot's `confirmed` LSN, if anything does. A recovery may replace the stop.
pub(super) fn decide(
    rows: RowsBeforeSlot,
    confirmed: Lsn,
    connector: &SourceConnector,
) -> Option<Decision> {
    let snapshots_gaps =
        connector.snapshot.mode == SnapshotMode::WhenNeeded && !recovers_automatically(connector);
    match rows {
        RowsBeforeSlot::None | RowsBeforeSlot::Undecodable => None,
        RowsBeforeSlot::MaybePublished if !snapshots_gaps => Some(Decision::Stop(gap(connector))),
        RowsBeforeSlot::Unpublished | RowsBeforeSlot::MaybePublished => {
            Some(Decision::SnapshotAgain {
                slot: SlotFate::Keep(confirmed),
                reason: "the slot exists and no offset is stored: first publishing the rows that the slot lacks"
                    .to_owned(),
            })
        }
    }
}

/// Whether `decision` is the stop of [`decide`].
pub(super) fn is_gap(decision: &Decision) -> bool {
    matches!(decision, Decision::Stop(failure) if failure.code() == LogCode::OffsetMissing)
}

/// A recovery would also publish the rows that `snapshot.select.statement.overrides` leaves out.
pub(super) fn recovers_automatically(connector: &SourceConnector) -> bool {
    connector.recovery.recovers_gaps() && connector.snapshot.select_overrides.is_empty()
}

fn gap(connector: &SourceConnector) -> Failure {
    let can_recover = crate::records::id_header(connector).is_ok()
        && connector.snapshot.select_overrides.is_empty();
    let step = if can_recover {
        Step::walpost("Publish the rows that Kafka lacks", &["recover"])
    } else {
        Step::temporary_setting(
            "Publish the existing rows, even if that causes duplicates",
            "snapshot.mode",
            "always",
        )
    };
    let message = Diagnostic::new(format!(
        "slot {:?} has no stored offset, so Kafka may lack the rows from before the slot's position",
        connector.slot.name
    ))
    .detail("The outbox's topics have had records, so a snapshot could publish duplicates.")
    .caveat("If the slot's previous reader has published those rows, set snapshot.existing.slot=stream for one start instead.")
    .step(step)
    .see("docs/offsets-reference.md#a-slot-without-an-offset");
    Failure::of(Class::Gap, message).coded(LogCode::OffsetMissing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::start::plan::tests::{connector, healthy, lsn};

    #[test]
    fn only_rows_that_kafka_may_have_are_a_gap() {
        use RowsBeforeSlot::{MaybePublished, Undecodable, Unpublished};
        let when_needed = ("snapshot.mode", "when_needed");
        let recover = ("offset.gap.strategy", "recover");
        for (rows, properties, expected) in [
            (RowsBeforeSlot::None, &[][..], "stream"),
            (Undecodable, &[], "stream"),
            (Unpublished, &[], "snapshot"),
            (Unpublished, &[recover], "snapshot"),
            (MaybePublished, &[], "gap"),
            (MaybePublished, &[when_needed], "snapshot"),
            (MaybePublished, &[when_needed, recover], "gap"),
        ] {
            let found = match decide(rows, lsn(1), &connector(properties)) {
                None => "stream",
                Some(decision) if is_gap(&decision) => "gap",
                Some(_) => "snapshot",
            };
            assert_eq!(found, expected, "{rows:?} {properties:?}");
        }
    }

    #[test]
    fn a_setting_about_the_existing_rows_decides_by_itself() {
        for (property, value, applies) in [
            ("snapshot.mode", "initial", true),
            ("snapshot.mode", "no_data", false),
            ("snapshot.mode", "always", false),
            ("snapshot.existing.slot", "stream", false),
            ("snapshot.existing.slot", "snapshot", false),
            ("change.events", "true", false),
        ] {
            let connector = connector(&[(property, value)]);
            let facts = healthy(&connector).with_offset(None);
            let slot = slot_without_offset(&facts, &connector, &Policy::of(&connector));
            assert_eq!(slot.is_some(), applies, "{property}={value}");
        }
    }
}
