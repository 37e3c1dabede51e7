//! A decoded event as ranges of its message. Decoding mutates the source while an event borrows from
//! it, so there are two phases: `decode_next` finds the parts, and `build_event` borrows them.

use std::ops::Range;
use std::sync::Arc;

use super::Source;
use super::omitted::Completion;
use crate::common::error::Failure;
use crate::common::lsn::{CommitInfo, Lsn, ResumePoint};
use crate::common::table::Oid;
use crate::postgres::row::Tuple;
use crate::source::row::{
    Boundary, Change, Details, Event, LogicalMessage, Operation, Relation, ValueMarks,
};

/// A decoded event as ranges in the buffers; see [`Source::build_event`].
pub(super) enum EventParts {
    Relation(Arc<Relation>),
    Insert(ChangeParts),
    /// An insert whose row has the later updates of its transaction.
    MergedInsert(ChangeParts),
    /// An update that a row filter has made an insert, with omitted values from the table.
    CompletedInsert(ChangeParts, Completion),
    Update(ChangeParts, Option<Range<usize>>),
    /// An update whose new row has omitted values from the table.
    CompletedUpdate(ChangeParts, Option<Range<usize>>, Completion),
    Delete(ChangeParts),
    Truncate(ChangeParts),
    Message {
        transactional: bool,
        lsn: Lsn,
        prefix: Range<usize>,
        content: Range<usize>,
    },
    Commit(ResumePoint),
    Idle(ResumePoint),
    Boundary(Boundary),
    Skipped(Box<EventParts>),
}

/// A row change: its table, its transaction, its message in the buffer, and the spans of its new or
/// deleted row.
pub(super) struct ChangeParts {
    pub(super) relation: Oid,
    pub(super) commit: CommitInfo,
    pub(super) message: Range<usize>,
    pub(super) row: Range<usize>,
}

impl Source {
    /// Builds the event from the parts that [`Source::decode_next`] found.
    pub(super) fn build_event(&self, parts: EventParts) -> Result<Event<'_>, Failure> {
        Ok(match parts {
            EventParts::Relation(relation) => Event::Relation(relation),
            EventParts::Insert(change) => {
                let new = self.tuple(&change.message, &change.row);
                self.change_event(&change, Operation::Insert { new })?
            }
            EventParts::MergedInsert(change) => {
                let new = self.hold.row();
                self.change_event(&change, Operation::Insert { new })?
            }
            EventParts::CompletedInsert(change, _) => {
                let new = self.omitted.row();
                self.change_event(&change, Operation::Insert { new })?
            }
            EventParts::Update(change, old) => {
                let new = self.tuple(&change.message, &change.row);
                let old = old.map(|spans| self.tuple(&change.message, &spans));
                self.change_event(&change, Operation::Update { old, new })?
            }
            EventParts::CompletedUpdate(change, old, _) => {
                let new = self.omitted.row();
                let old = old.map(|spans| self.tuple(&change.message, &spans));
                self.change_event(&change, Operation::Update { old, new })?
            }
            EventParts::Delete(change) => self.change_event(&change, Operation::Delete)?,
            EventParts::Truncate(change) => self.change_event(&change, Operation::Truncate)?,
            EventParts::Message {
                transactional,
                lsn,
                prefix,
                content,
            } => Event::Message(LogicalMessage {
                transactional,
                prefix: std::str::from_utf8(self.bytes(prefix))
                    .map_err(|error| Failure::internal(&*self.attempt).caused_by(error))?,
                content: match &self.converted_message {
                    Some(text) => text.as_bytes(),
                    None => self.bytes(content),
                },
                lsn,
                commit: self.transactions.current().filter(|_| transactional),
            }),
            EventParts::Commit(point) => Event::Commit(point),
            EventParts::Idle(point) => Event::Idle(point),
            EventParts::Boundary(boundary) => Event::Boundary(boundary),
            EventParts::Skipped(event) => Event::Skipped(Box::new(self.build_event(*event)?)),
        })
    }

    #[inline]
    pub(super) fn build_details(&self, mut parts: &EventParts) -> Details<'_> {
        while let EventParts::Skipped(event) = parts {
            parts = event;
        }
        Details {
            deleted: match parts {
                EventParts::Delete(change) => Some(self.tuple(&change.message, &change.row)),
                _ => None,
            },
            previous_commit: Some(self.position.previous_commit),
            origin: self.origin.as_ref(),
            snapshot: None,
            stream: Some(&self.facts),
            has_unread_value: matches!(
                parts,
                EventParts::CompletedInsert(_, Completion::Unread)
                    | EventParts::CompletedUpdate(_, _, Completion::Unread)
            ),
            value_marks: match parts {
                EventParts::CompletedInsert(..) | EventParts::CompletedUpdate(..) => {
                    self.omitted.marks()
                }
                _ => ValueMarks::default(),
            },
            has_vanished_value: matches!(
                parts,
                EventParts::CompletedInsert(_, Completion::Gone)
                    | EventParts::CompletedUpdate(_, _, Completion::Gone)
            ),
        }
    }

    pub(super) fn tuple(&self, message: &Range<usize>, row: &Range<usize>) -> Tuple<'_> {
        Tuple::new(
            self.bytes(message.clone()),
            self.spans.get(row.clone()).unwrap_or_default(),
        )
    }

    fn change_event<'a>(
        &'a self,
        change: &ChangeParts,
        operation: Operation<'a>,
    ) -> Result<Event<'a>, Failure> {
        let relation = self.relations.ours(change.relation)?.ok_or_else(|| {
            Failure::internal(format!("table {} is no longer known", change.relation))
        })?;
        Ok(Event::Change(Change {
            relation,
            operation,
            lsn: self.position.change,
            commit: Some(change.commit),
        }))
    }
}
