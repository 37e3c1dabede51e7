//! The outbox events that Kafka must have, or the status report, although their rows are deleted.
//!
//! An event stops counting only if the operator accepts its loss, or if nothing is left from which walpost could
//! learn of it.

use super::plan::Operation;
use crate::support::advice::Step;

/// What tells walpost that the event may be lost, from the least to the most lasting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trace {
    /// The publication has lacked the table, and the statistics count a delete. After a gap, this is the known limit
    /// of rows that are deleted early.
    Statistics,
    /// A cleanup has also deleted the row of the last delivered event.
    Cleanup,
    /// A judgement has found the warning, unless Kafka has the event.
    Warning,
    /// The warning of `offsets set`, which even a forced recovery does not end.
    OffsetSet,
}

#[derive(Default)]
pub(super) struct DeletedEvents {
    events: Vec<(String, Trace)>,
    /// The operations since the connector last streamed; `None` unless it has an offset to continue from.
    since_stream: Option<Vec<Operation>>,
}

impl DeletedEvents {
    pub(super) fn ids(&self) -> impl Iterator<Item = &String> {
        self.events.iter().map(|(id, _)| id)
    }

    /// Without an offset, the connector owes only the rows that exist.
    pub(super) fn are_owed(&self) -> bool {
        self.since_stream.is_some()
    }

    pub(super) fn add(&mut self, id: String, trace: Trace) {
        let Some(operations) = &self.since_stream else {
            return;
        };
        if operations
            .iter()
            .all(|operation| outlasts(trace, *operation))
        {
            self.events.push((id, trace));
        }
    }

    pub(super) fn note_stream(&mut self) {
        self.since_stream = Some(Vec::new());
    }

    pub(super) fn note_operation(&mut self, operation: Operation) {
        let Some(operations) = &mut self.since_stream else {
            return;
        };
        operations.push(operation);
        // A new name can adopt the offset only together with its slot.
        let is_orphaned =
            operations.contains(&Operation::Rename) && !operations.iter().copied().all(keeps_slot);
        let loses_offset = matches!(
            operation,
            Operation::Reset | Operation::WipeKafka | Operation::NewPrefix | Operation::Redeploy
        );
        if loses_offset || is_orphaned {
            *self = Self::default();
        }
        self.events.retain(|(_, trace)| outlasts(*trace, operation));
    }

    pub(super) fn note_step(&mut self, step: &Step) {
        if step.text.contains(" offsets set ") {
            self.note_offset_set();
        } else if step.text.contains(" recover ") && step.text.contains(" --force") {
            // The advice says that this gives up the events of deleted rows.
            self.events.retain(|(_, trace)| *trace == Trace::OffsetSet);
        }
    }

    /// The new offset skips the events that a cleanup has deleted from a gap.
    pub(super) fn note_offset_set(&mut self) {
        for (_, trace) in &mut self.events {
            if *trace == Trace::Cleanup {
                *trace = Trace::OffsetSet;
            }
        }
    }

    pub(super) fn note_judgement(&mut self) {
        for (_, trace) in &mut self.events {
            *trace = Trace::Warning.max(*trace);
        }
    }
}

fn outlasts(trace: Trace, operation: Operation) -> bool {
    match trace {
        Trace::Statistics => keeps_slot(operation) || operation == Operation::Crash,
        // These replace the table, and a restored disk may lack the event's commit.
        Trace::Cleanup => !operation.is_restore() && operation != Operation::DropSchema,
        Trace::Warning | Trace::OffsetSet => true,
    }
}

/// Whether the slot stays at the stored offset.
fn keeps_slot(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Kill
            | Operation::Rename
            | Operation::RenameDatabase
            | Operation::NewHost
            | Operation::Poison
            | Operation::SkipEvent
            | Operation::ExpireRecords
            | Operation::Unpublish
    )
}
