//! Decides how change events start if their slot has no offset, and their file asks for the existing rows. No I/O.
//!
//! The slot may have been created by hand, or the offset may have been deleted, or lost with all topics.
//!
//! If the connector hides values by name, its rules cannot be checked if a topic has had records, a rule matches
//! nothing, a transform hides values, or `column.rule.mismatch.strategy` is `warn`. The start then warns instead of
//! taking a snapshot.

use super::StartupFacts;
use super::decision::{Decision, SlotFate};
use super::plan::NoPlan;
use super::probes::Answers;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::Mode;

/// What the topics and the catalog show of the time before the slot.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ChangesBeforeSlot {
    /// A topic may have had records. The slot may be newer than those, so the deletes in between may be missing.
    pub(crate) has_had_records: bool,
    /// A rename may have defeated a rule that hides values. Only the offset knew the earlier names.
    pub(crate) may_expose_values: bool,
}

/// The snapshot that precedes the stream.
pub(super) struct FirstSnapshot {
    pub(super) decision: Decision,
    pub(super) may_lack_deletes: bool,
}

/// Returns what replaces `decision`, if that would stream without the rows that the file asks for.
pub(super) fn first_snapshot(
    facts: &StartupFacts,
    connector: &SourceConnector,
    decision: &Decision,
    answers: &Answers,
) -> Result<Option<FirstSnapshot>, NoPlan> {
    let Decision::Adopt { at } = decision else {
        return Ok(None);
    };
    if facts.mode != Mode::ChangeEvents
        || facts.stored.is_some()
        || facts.slot_has_all_rows
        || connector.snapshot.mode == SnapshotMode::NoData
        || connector.snapshot.expects_existing_slot
        || !answers.has_rows()?
    {
        return Ok(None);
    }
    let before = answers.changes_before_slot()?;
    if before.may_expose_values {
        return Ok(None);
    }
    Ok(Some(FirstSnapshot {
        decision: Decision::SnapshotAgain {
            slot: SlotFate::Keep(at.lsn()),
            reason: "the slot exists and no offset is stored: publishing the existing rows first"
                .to_owned(),
        },
        may_lack_deletes: before.has_had_records,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::start::plan::tests::{connector, healthy};
    use crate::start::{Request, SlotAction, plan};

    #[test]
    fn only_a_snapshot_that_is_unwanted_or_could_expose_values_is_left_out() {
        let initial = ("snapshot.mode", "initial");
        let no_data = ("snapshot.mode", "no_data");
        let stream = ("snapshot.existing.slot", "stream");
        for (property, has_had_records, may_expose_values, expected) in [
            (initial, false, false, "snapshot"),
            (initial, true, false, "snapshot deletes"),
            (initial, true, true, "rows"),
            (no_data, true, false, ""),
            (stream, true, false, ""),
        ] {
            let connector = connector(&[("change.events", "true"), property]);
            let facts = healthy(&connector).with_offset(None);
            let answers = Answers {
                has_rows: Some(true),
                changes_before_slot: Some(ChangesBeforeSlot {
                    has_had_records,
                    may_expose_values,
                }),
                ..Answers::default()
            };
            let plan = plan(&facts, &Request::dry_run(&connector, None), &answers).unwrap();
            let found: Vec<&str> = [
                matches!(plan.slot, SlotAction::CatchUp(_)).then_some("snapshot"),
                plan.raises_gap_loss.then_some("deletes"),
                plan.existing_rows_loss.map(|_| "rows"),
            ]
            .into_iter()
            .flatten()
            .collect();
            assert_eq!(found.join(" "), expected, "{property:?}");
        }
    }
}
