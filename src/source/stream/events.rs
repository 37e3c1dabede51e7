//! From received bytes to events. Finding an event changes the source, and an event borrows from
//! it, so the two are apart: `step` finds, `event` puts together.

use std::ops::Range;
use std::sync::Arc;

use tokio::time::Instant;

use super::Source;
use crate::error::Failure;
use crate::lsn::{CommitInfo, Lsn, ResumePoint};
use crate::postgres::protocol::{ReplicationFrame, parse_frame, unix_time_us};
use crate::postgres::row::Tuple;
use crate::postgres::{Doing, unexpected_tag};
use crate::source::MARKER_PREFIX;
use crate::source::pgoutput;
use crate::source::pgoutput::{Message, ParseError};
use crate::source::relation::Described;
use crate::source::replication::Foreign;
use crate::source::row::{Boundary, Change, Event, LogicalMessage, Operation, Relation};
use crate::source::transaction::ChangeAction;

/// An event of which the parts still lie in buffers; see [`Source::event`].
pub(super) enum EventParts {
    Relation(Arc<Relation>),
    Insert(ChangeAt),
    Update(ChangeAt, Option<Range<usize>>),
    Delete(ChangeAt),
    Truncate(ChangeAt),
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

/// A change: its table, transaction, message in the buffer, and the spans of its new row.
pub(super) struct ChangeAt {
    relation: u32,
    commit: CommitInfo,
    message: Range<usize>,
    row: Range<usize>,
}

/// What the parser's caller does next.
enum Handled {
    Event(EventParts),
    /// An event that precedes the message, which is then handled again.
    Before(EventParts),
    Nothing,
    /// The message stays where it is until the catalog has answered.
    Waiting,
}

impl Source {
    pub(super) fn step(&mut self) -> Result<Option<EventParts>, Failure> {
        if let Some(step) = self.next_truncated()? {
            return Ok(Some(step));
        }
        while let Some(frame) = self.connection.peek()? {
            let handled = match frame.tag {
                b'd' => self.copy_data(frame.body.clone())?,
                b'E' => {
                    let error = self.connection.error(&frame)?;
                    let attempt = match error.is_about_a_row() {
                        true => self.way_past(),
                        false => self.attempt.clone(),
                    };
                    return Err(error.into_failure(&attempt, Doing::Streaming));
                }
                b'c' | b'C' | b'Z' => {
                    return Err(Failure::retriable(format!(
                        "{}: the server has ended the stream; it is probably shutting down",
                        self.attempt
                    )));
                }
                b'N' => {
                    let notice = self.connection.notice(&frame)?;
                    if notice.skips(&self.publication) {
                        return Err(notice.of_missing_publication(&self.attempt));
                    }
                    Handled::Nothing
                }
                b'S' => Handled::Nothing,
                tag => return Err(unexpected_tag(&self.attempt, tag)),
            };
            match handled {
                Handled::Before(step) => return Ok(Some(step)),
                Handled::Waiting => return Ok(None),
                Handled::Nothing => self.connection.buffer.consume(&frame),
                Handled::Event(step) => {
                    self.connection.buffer.consume(&frame);
                    return Ok(Some(step));
                }
            }
        }
        Ok(None)
    }

    fn copy_data(&mut self, body: Range<usize>) -> Result<Handled, Failure> {
        let parsed = parse_frame(self.connection.buffer.bytes(body.clone()));
        let frame = parsed.map_err(|error| {
            Failure::internal(format!("{} at {}", self.attempt, self.position.received))
                .caused_by(error)
        })?;
        match frame {
            ReplicationFrame::Keepalive {
                wal_end,
                reply_requested,
            } => {
                if reply_requested {
                    self.status.due = Instant::now();
                }
                Ok(self.keepalive(wal_end))
            }
            ReplicationFrame::XLogData {
                start,
                end,
                payload,
            } => {
                self.receive(end);
                self.message(start, body.start + payload..body.end)
            }
        }
    }

    fn receive(&mut self, position: u64) {
        if let Some(position) = Lsn::new(position) {
            self.position.received = self.position.received.max(position);
        }
    }

    fn keepalive(&mut self, wal_end: u64) -> Handled {
        self.receive(wal_end);
        match Lsn::new(wal_end) {
            Some(wal_end) if !self.in_transaction() && wal_end > self.position.resumable => {
                self.position.resumable = wal_end;
                Handled::Event(EventParts::Idle(ResumePoint::idle(wal_end)))
            }
            _ => Handled::Nothing,
        }
    }

    fn message(&mut self, start: u64, range: Range<usize>) -> Result<Handled, Failure> {
        self.spans.clear();
        let bytes = self.connection.buffer.bytes(range.clone());
        let message = pgoutput::parse(bytes, &mut self.spans).map_err(|error| match error {
            ParseError::Malformed(_) => {
                let at = Lsn::new(start).unwrap_or(self.position.received);
                Failure::internal(format!("{} at {at}", self.attempt)).caused_by(error)
            }
            ParseError::Unasked(..) | ParseError::Unknown(_) => Failure::config(format!(
                "{}; if a proxy sends this, name the server itself in database.hostname; if the server is \
                 newer than walpost, upgrade walpost",
                self.way_past()
            ))
            .caused_by(error),
        })?;
        let no_row = 0..0;
        match message {
            Message::Insert {
                relation,
                new_spans,
            } => self.change(relation, start, range, new_spans, EventParts::Insert),
            Message::Begin {
                final_lsn,
                time,
                xid,
            } => self.begin(
                start,
                final_lsn,
                CommitInfo {
                    xid,
                    time_us: unix_time_us(time),
                },
            ),
            Message::Commit {
                commit_lsn,
                end_lsn,
                ..
            } => self.commit(commit_lsn, end_lsn),
            Message::Relation(relation) => self.describe(relation),
            Message::Update {
                relation,
                old_spans,
                new_spans,
            } => self.change(relation, start, range, new_spans, |change| {
                EventParts::Update(change, old_spans)
            }),
            Message::Delete { relation } => {
                self.change(relation, start, range, no_row, EventParts::Delete)
            }
            Message::Truncate { relations } => self.truncate(start, relations),
            Message::Message {
                transactional,
                lsn,
                prefix,
                content,
            } => self.logical_message(
                transactional,
                lsn,
                shift(&range, &prefix),
                shift(&range, &content),
            ),
            Message::Origin | Message::Type | Message::Undone => Ok(Handled::Nothing),
        }
    }

    /// What cannot be read, and how an operator goes on behind it.
    fn way_past(&self) -> String {
        let Some((xid, commit, behind)) = self.transactions.way_past() else {
            return format!("{} after {}", self.attempt, self.position.received);
        };
        let table = self.relations.only().map_or(String::new(), |relation| {
            format!(" (table {}.{})", relation.schema, relation.table)
        });
        format!(
            "{}: transaction {xid}, committed at {commit}{table}, cannot be read to its end; to skip \
             its undelivered events, run \"walpost offsets set FILE {behind}\"",
            self.attempt
        )
    }

    fn begin(
        &mut self,
        start: u64,
        final_lsn: u64,
        commit: CommitInfo,
    ) -> Result<Handled, Failure> {
        self.transactions.begin(final_lsn, commit)?;
        #[cfg(feature = "sabotage")]
        if let Some(end) = crate::sabotage::part(final_lsn, commit) {
            return Ok(Handled::Event(EventParts::Commit(end)));
        }
        if self.metadata
            && let Some(boundary) = self.transactions.start_boundary(start)
        {
            return Ok(Handled::Event(EventParts::Boundary(boundary)));
        }
        Ok(Handled::Nothing)
    }

    fn commit(&mut self, commit_lsn: u64, end_lsn: u64) -> Result<Handled, Failure> {
        // The transaction stays open until its END record is enqueued, so no offset can pass that record.
        if self.metadata
            && let Some(boundary) = self.transactions.end_boundary(end_lsn)
        {
            return Ok(Handled::Before(EventParts::Boundary(boundary)));
        }
        let point = self.transactions.commit(commit_lsn, end_lsn)?;
        self.receive(end_lsn);
        self.position.resumable = point.lsn();
        Ok(Handled::Event(EventParts::Commit(point)))
    }

    /// An event that an earlier run delivered. The END record still counts it.
    fn skipped(&self, event: impl FnOnce(CommitInfo) -> EventParts) -> Handled {
        match self.transactions.current().filter(|_| self.metadata) {
            Some(commit) => Handled::Event(EventParts::Skipped(Box::new(event(commit)))),
            None => Handled::Nothing,
        }
    }

    fn describe(&mut self, relation: Relation) -> Result<Handled, Failure> {
        let ancestors = self.partitions.take(relation.oid);
        let name = format!("{}.{}", relation.schema, relation.table);
        match self.relations.describe(relation, ancestors.as_deref()) {
            Described::Ours(relation) => Ok(Handled::Event(EventParts::Relation(relation))),
            Described::Foreign if self.foreign == Foreign::Stop => Err(Failure::config(format!(
                "table.include.list matches no existing table, and the slot has rows of {name}; \
                 add that table to the list if it is an outbox, otherwise remove it from the \
                 publication"
            ))),
            Described::Foreign => Ok(Handled::Nothing),
            Described::AskCatalog(relation) => {
                self.partitions.ask(relation);
                Ok(Handled::Waiting)
            }
        }
    }

    fn change(
        &mut self,
        relation: u32,
        start: u64,
        message: Range<usize>,
        row: Range<usize>,
        step: impl FnOnce(ChangeAt) -> EventParts,
    ) -> Result<Handled, Failure> {
        if self.relations.ours(relation)?.is_none() {
            return Ok(Handled::Nothing);
        }
        let lsn = self.position_of(start)?;
        self.position.change = lsn;
        let event = |commit| {
            step(ChangeAt {
                relation,
                commit,
                message,
                row,
            })
        };
        Ok(match self.transactions.change(lsn)? {
            ChangeAction::Skip => self.skipped(event),
            ChangeAction::Take(commit) => Handled::Event(event(commit)),
        })
    }

    fn position_of(&self, start: u64) -> Result<Lsn, Failure> {
        Lsn::new(start).ok_or_else(|| {
            Failure::internal(format!(
                "{}: a change after {} has no position",
                self.attempt, self.position.received
            ))
        })
    }

    fn truncate(&mut self, start: u64, relations: Vec<u32>) -> Result<Handled, Failure> {
        self.position.change = self.position_of(start)?;
        self.truncated = relations;
        self.truncated.reverse();
        Ok(self
            .next_truncated()?
            .map_or(Handled::Nothing, Handled::Event))
    }

    fn next_truncated(&mut self) -> Result<Option<EventParts>, Failure> {
        while let Some(relation) = self.truncated.pop() {
            let start = self.position.change.as_u64();
            let handled = self.change(relation, start, 0..0, 0..0, EventParts::Truncate)?;
            if let Handled::Event(step) = handled {
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    fn logical_message(
        &mut self,
        transactional: bool,
        lsn: u64,
        prefix: Range<usize>,
        content: Range<usize>,
    ) -> Result<Handled, Failure> {
        let lsn = self.position_of(lsn)?;
        let skip = transactional && self.transactions.change(lsn)? == ChangeAction::Skip;
        if self.connection.buffer.bytes(prefix.clone()) == MARKER_PREFIX.as_bytes() {
            return Ok(Handled::Nothing);
        }
        let event = EventParts::Message {
            transactional,
            lsn,
            prefix,
            content,
        };
        Ok(match skip {
            true => self.skipped(|_| event),
            false => Handled::Event(event),
        })
    }

    /// Puts an event together from what [`Source::step`] found. Apart, because an event borrows
    /// the buffers that finding it changes.
    pub(super) fn event(&self, step: EventParts) -> Result<Event<'_>, Failure> {
        Ok(match step {
            EventParts::Relation(relation) => Event::Relation(relation),
            EventParts::Insert(change) => {
                let new = self.tuple(&change.message, &change.row);
                self.change_event(&change, Operation::Insert { new })?
            }
            EventParts::Update(change, old) => {
                let new = self.tuple(&change.message, &change.row);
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
                prefix: std::str::from_utf8(self.connection.buffer.bytes(prefix))
                    .map_err(|error| Failure::internal(&*self.attempt).caused_by(error))?,
                content: self.connection.buffer.bytes(content),
                lsn,
                commit: self.transactions.current().filter(|_| transactional),
            }),
            EventParts::Commit(point) => Event::Commit(point),
            EventParts::Idle(point) => Event::Idle(point),
            EventParts::Boundary(boundary) => Event::Boundary(boundary),
            EventParts::Skipped(event) => Event::Skipped(Box::new(self.event(*event)?)),
        })
    }

    fn tuple(&self, message: &Range<usize>, row: &Range<usize>) -> Tuple<'_> {
        Tuple::new(
            self.connection.buffer.bytes(message.clone()),
            self.spans.get(row.clone()).unwrap_or_default(),
        )
    }

    fn change_event<'a>(
        &'a self,
        change: &ChangeAt,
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

fn shift(message: &Range<usize>, part: &Range<usize>) -> Range<usize> {
    message.start + part.start..message.start + part.end
}
