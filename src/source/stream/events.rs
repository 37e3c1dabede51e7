//! Decodes received and replayed messages into the parts of events.

use std::ops::Range;

use tokio::time::Instant;

use super::Source;
use super::hold::Merging;
use super::omitted::Completion;
use super::partitions::Ancestors;
use super::parts::{ChangeParts, EventParts};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::{CommitInfo, Lsn, ResumePoint};
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::offset::CommitStamp;
use crate::postgres::protocol::{ReplicationFrame, parse_frame, send_time_us, unix_time_us};
use crate::postgres::{Doing, Frame, to_utf8, unexpected_tag};
use crate::source::MARKER_PREFIX;
use crate::source::pgoutput;
use crate::source::pgoutput::{Message, ParseError};
use crate::source::row::Relation;
use crate::source::slot::replication::Foreign;
use crate::source::stream::protocol_v2::{Fallback, Replay};
use crate::source::stream::relation::Described;
use crate::source::stream::transaction::ChangeAction;

/// The result of handling one protocol message.
pub(super) enum Handled {
    Event(EventParts),
    /// An event that precedes the message, which is then handled again.
    EventBeforeMessage(EventParts),
    Nothing,
    /// The message stays in the buffer until a query of the catalog has finished, or its omitted values are settled.
    WaitingForCatalog,
    /// The message stays in the buffer until more of its transaction has arrived.
    WaitingForCommit,
    /// The message stays in the buffer, from which the hold takes it.
    Held,
    /// A streamed transaction has committed.
    Replay(Box<Replay>),
    /// The connection must be replaced by one with protocol version 1.
    Fallback(Fallback),
}

impl Source {
    /// Consumes buffered messages until one yields an event. `None` if more data or a catalog query
    /// is needed.
    pub(super) fn decode_next(&mut self) -> Result<Option<EventParts>, Failure> {
        if let Some(parts) = self.next_truncated()? {
            return Ok(Some(parts));
        }
        loop {
            // Decoding a Relation message again would restart its catalog query.
            if self.partitions.is_asking()
                || self.omitted.is_reading()
                || self.is_waiting_for_task()
                || !self.advance_hold()?
            {
                return Ok(None);
            }
            self.replay.take_if(|replay| replay.peek().is_none());
            let buffered = self.hold.peek().or_else(|| self.replay.as_ref()?.peek());
            let (handled, frame) = match buffered {
                Some((lsn, range)) => (self.handle_message(lsn, range)?, None),
                None => match self.connection()?.peek()? {
                    Some(frame) => (self.handle_frame(&frame)?, Some(frame)),
                    None => return Ok(None),
                },
            };
            match handled {
                Handled::EventBeforeMessage(parts) => return Ok(Some(parts)),
                Handled::WaitingForCatalog | Handled::WaitingForCommit => return Ok(None),
                Handled::Held => {}
                Handled::Fallback(reason) => self.fall_back(reason),
                Handled::Nothing => self.consume(frame),
                Handled::Replay(replay) => {
                    self.consume(frame);
                    self.foreign_changes += replay.other_rows;
                    self.replay = Some(*replay);
                }
                Handled::Event(parts) => {
                    self.consume(frame);
                    return Ok(Some(parts));
                }
            }
        }
    }

    /// Moves past a frame of the connection or, for `None`, a message of the hold or the replay.
    pub(super) fn consume(&mut self, frame: Option<Frame>) {
        if self.hold.consume() {
            return;
        }
        match (frame, &mut self.connection, &mut self.replay) {
            (Some(frame), Some(connection), _) => connection.buffer.consume(&frame),
            (None, _, Some(replay)) => replay.consume(),
            _ => {}
        }
    }

    /// A range of the message being handled.
    pub(super) fn bytes(&self, range: Range<usize>) -> &[u8] {
        if let Some(bytes) = self.hold.bytes(range.clone()) {
            return bytes;
        }
        match (&self.replay, &self.connection) {
            (Some(replay), _) => replay.bytes(range),
            (None, Some(connection)) => connection.buffer.bytes(range),
            (None, None) => &[],
        }
    }

    pub(super) fn handle_frame(&mut self, frame: &Frame) -> Result<Handled, Failure> {
        match frame.tag {
            b'd' => self.handle_copy_data(frame.body.clone()),
            b'E' => self.handle_error(frame),
            b'c' | b'C' | b'Z' => Err(self.ended_by_server()),
            b'N' => {
                let notice = self.connection()?.notice(frame)?;
                if notice.skips(&self.publication) {
                    self.fail_or_fall_back(notice.of_missing_publication(&self.attempt))
                } else {
                    Ok(Handled::Nothing)
                }
            }
            b'S' => Ok(Handled::Nothing),
            tag => Err(unexpected_tag(&self.attempt, tag)),
        }
    }

    pub(super) fn ended_by_server(&self) -> Failure {
        Failure::retriable(format!(
            "{}: the server has ended the stream; it is probably shutting down",
            self.attempt
        ))
        .coded(LogCode::PostgresUnreachable)
    }

    fn handle_error(&mut self, frame: &Frame) -> Result<Handled, Failure> {
        let error = self.connection()?.error(frame)?;
        let failure = if error.is_about_a_row() {
            error
                .into_failure(&self.unreadable_context(), Doing::Streaming)
                .steps(self.skip_step())
        } else {
            error.into_failure(&self.attempt, Doing::Streaming)
        };
        self.fail_or_fall_back(failure)
    }

    /// An in-progress transaction may still abort, and must not block those that commit first.
    fn fail_or_fall_back(&mut self, failure: Failure) -> Result<Handled, Failure> {
        let in_block = self.in_progress().is_some_and(|buffer| buffer.in_block());
        if in_block && !failure.is_server_stopping() {
            Ok(Handled::Fallback(Fallback::ServerError))
        } else {
            Err(failure)
        }
    }

    /// Handles a CopyData message, which holds a keepalive or WAL data.
    fn handle_copy_data(&mut self, body: Range<usize>) -> Result<Handled, Failure> {
        let parsed = parse_frame(self.bytes(body.clone()));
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
                    self.status.is_reply_requested = true;
                    self.status.due = Instant::now();
                }
                self.send_lag.on_keepalive();
                Ok(self.handle_keepalive(wal_end))
            }
            ReplicationFrame::XLogData {
                start,
                end,
                payload,
            } => {
                let range = body.start + payload..body.end;
                let sent_us = send_time_us(self.bytes(body.start..range.start));
                self.send_lag.on_message(sent_us);
                if let Some(handled) = self.handle_streamed(start, range.clone()) {
                    return Ok(handled);
                }
                self.advance_received(end);
                self.handle_message(start, range)
            }
        }
    }

    fn advance_received(&mut self, position: u64) {
        if let Some(position) = Lsn::new(position) {
            self.position.received = self.position.received.max(position);
        }
    }

    /// Advances the received LSN. Between transactions, yields a newer WAL end as an idle resume
    /// point. That also holds while in-progress transactions are buffered: they commit after the
    /// WAL end, so a stream that resumes there receives them again from their start.
    fn handle_keepalive(&mut self, wal_end: u64) -> Handled {
        self.advance_received(wal_end);
        match Lsn::new(wal_end) {
            Some(wal_end) if !self.in_transaction() && wal_end > self.position.resumable => {
                self.position.resumable = wal_end;
                self.last_commit.on_resume_point(wal_end);
                Handled::Event(EventParts::Idle(ResumePoint::idle(wal_end)))
            }
            _ => Handled::Nothing,
        }
    }

    /// Parses one pgoutput message and dispatches it by type.
    fn handle_message(&mut self, start: u64, range: Range<usize>) -> Result<Handled, Failure> {
        self.spans.clear();
        let mut spans = std::mem::take(&mut self.spans);
        let parsed = pgoutput::parse(self.bytes(range.clone()), &mut spans);
        self.spans = spans;
        let message = parsed.map_err(|error| match error {
            ParseError::Malformed(_) => {
                let at = Lsn::new(start).unwrap_or(self.position.received);
                Failure::internal(format!("{} at {at}", self.attempt)).caused_by(error)
            }
            ParseError::Unasked(..) | ParseError::Unknown(_) => Failure::config(self.unreadable_context())
                .detail(
                    "If a proxy sends this, name the server itself in database.hostname. If the server is \
                     newer than walpost, upgrade walpost.",
                )
                .steps(self.skip_step())
                .caused_by(error),
        })?;
        if !self.premature.is_empty()
            && let Some(handled) = self.describe_again(&message)?
        {
            return Ok(handled);
        }
        match message {
            Message::Insert {
                relation,
                new_spans,
            } => self.handle_insert(relation, start, range, new_spans),
            Message::Begin {
                final_lsn,
                time,
                xid,
            } => self.handle_begin(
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
            } => self.handle_commit(commit_lsn, end_lsn),
            Message::Relation(relation) => self.handle_relation(relation),
            Message::Update {
                relation,
                old_spans,
                new_spans,
            } => self.handle_update(relation, start, range, old_spans, new_spans),
            Message::Delete { relation } => {
                let old = 0..self.spans.len();
                self.handle_change(relation, start, range, old, EventParts::Delete)
            }
            Message::Truncate { relations } => self.handle_truncate(start, relations),
            Message::Logical {
                transactional,
                lsn,
                prefix,
                content,
            } => self.handle_logical_message(
                transactional,
                lsn,
                absolute_range(&range, &prefix),
                absolute_range(&range, &content),
            ),
            Message::Origin => {
                self.origin = pgoutput::parse_origin(self.bytes(range));
                Ok(Handled::Nothing)
            }
            Message::Type => {
                if let Some(name) = pgoutput::parse_type(self.bytes(range.start + 1..range.end)) {
                    self.facts.add_type(name);
                }
                Ok(Handled::Nothing)
            }
            Message::Undone => Ok(Handled::Nothing),
        }
    }

    /// Repeats the Relation message of a row's table, if the catalog was behind it. That transaction is
    /// visible by now, since its lock has kept other writers waiting.
    #[cold]
    fn describe_again(&mut self, message: &Message) -> Result<Option<Handled>, Failure> {
        let (Message::Insert { relation, .. }
        | Message::Update { relation, .. }
        | Message::Delete { relation }) = message
        else {
            return Ok(None);
        };
        let Some(relation) = self.premature.get(relation).cloned() else {
            return Ok(None);
        };
        Ok(match self.handle_relation(relation)? {
            Handled::Event(parts) => Some(Handled::EventBeforeMessage(parts)),
            Handled::Nothing => None,
            handled => Some(handled),
        })
    }

    /// An error context that names the unreadable transaction.
    fn unreadable_context(&self) -> String {
        let Some((xid, commit, _)) = self.transactions.open_commit_lsns() else {
            return format!("{} after {}", self.attempt, self.position.received);
        };
        let table = self.relations.only().map_or(String::new(), |relation| {
            format!(" (table {})", relation.name)
        });
        format!(
            "{}: transaction {xid}, committed at {commit}{table}, cannot be read to its end",
            self.attempt
        )
    }

    /// The command that skips the open transaction.
    fn skip_step(&self) -> Option<Step> {
        let (_, _, behind) = self.transactions.open_commit_lsns()?;
        Some(
            Step::walpost_with_operands(
                "If it stays unreadable, skip the transaction, which loses its undelivered events",
                &["offsets", "set"],
                &[&behind.to_string()],
            )
            .manual(),
        )
    }

    fn handle_begin(
        &mut self,
        start: u64,
        final_lsn: u64,
        commit: CommitInfo,
    ) -> Result<Handled, Failure> {
        self.transactions.begin(final_lsn, commit)?;
        self.send_lag.on_transaction(commit.time_us);
        if self.replay.as_ref().is_some_and(|it| it.other_rows > 0) {
            self.last_commit.on_change();
        }
        self.premature.extend(self.facts.take_premature());
        #[cfg(feature = "sabotage")]
        if let Some(end) = crate::common::sabotage::part(final_lsn, commit) {
            return Ok(Handled::Event(EventParts::Commit(end)));
        }
        if self.metadata
            && let Some(boundary) = self.transactions.start_boundary(start)
        {
            return Ok(Handled::Event(EventParts::Boundary(boundary)));
        }
        Ok(Handled::Nothing)
    }

    fn handle_commit(&mut self, commit_lsn: u64, end_lsn: u64) -> Result<Handled, Failure> {
        // The transaction stays open until its END record is enqueued, so no offset can pass that record.
        if self.metadata
            && let Some(boundary) = self.transactions.end_boundary(end_lsn)
        {
            return Ok(Handled::EventBeforeMessage(EventParts::Boundary(boundary)));
        }
        let open = self.transactions.open_commit();
        let point = self.transactions.commit(commit_lsn, end_lsn)?;
        if let Some((_, commit)) = open {
            self.last_commit.on_commit(commit, point.lsn());
        }
        self.advance_received(end_lsn);
        self.position.resumable = point.lsn();
        self.position.previous_commit = point.lsn();
        self.origin = None;
        self.hold.on_commit();
        Ok(Handled::Event(EventParts::Commit(point)))
    }

    /// Handles an event that an earlier run delivered. It is yielded as skipped if the END record
    /// has to count it, or an incremental snapshot has to see it.
    fn handle_already_delivered(&self, event: impl FnOnce(CommitInfo) -> EventParts) -> Handled {
        match self.transactions.current().filter(|_| self.yields_skipped) {
            Some(commit) => Handled::Event(EventParts::Skipped(Box::new(event(commit)))),
            None => Handled::Nothing,
        }
    }

    /// Handles a Relation message: yields it for an outbox table, and starts a catalog query if the
    /// table may be a partition of one.
    fn handle_relation(&mut self, relation: Relation) -> Result<Handled, Failure> {
        let ancestors = self.take_ancestors(relation.oid);
        let name = relation.name.to_string();
        // A replay begins with the tables whose rows were not buffered.
        let rows_were_discarded = self.replay.is_some() && !self.in_transaction();
        let oid = relation.oid;
        let described = self.relations.describe(relation, ancestors.as_ref());
        if !matches!(described, Described::AskCatalog(_)) {
            self.premature.remove(&oid);
        }
        match described {
            Described::Ours(_) if rows_were_discarded => {
                Ok(Handled::Fallback(Fallback::NewOutboxTable))
            }
            Described::Ours(relation) => {
                self.describe_for_hold(&relation);
                self.describe_for_omitted(&relation);
                Ok(Handled::Event(EventParts::Relation(relation)))
            }
            Described::Foreign if self.foreign == Foreign::Stop => Err(Failure::config(format!(
                "table.include.list matches no existing table, and the slot has rows of {name}; \
                 add that table to the list if it is wanted, otherwise remove it from the \
                 publication"
            ))
            .coded(LogCode::TableMissing)),
            Described::Foreign => {
                self.forget_for_omitted(oid);
                Ok(Handled::Nothing)
            }
            Described::AskCatalog(relation) => {
                self.partitions.ask(relation, self.facts.clone());
                Ok(Handled::WaitingForCatalog)
            }
        }
    }

    /// The catalog's answer, if this is the second time that the table's Relation message is handled.
    pub(super) fn take_ancestors(&mut self, oid: Oid) -> Option<Ancestors> {
        let ancestors = self.partitions.take(oid);
        if ancestors.is_none() {
            let xid = self
                .transactions
                .current()
                .map(|commit| Xid::new(commit.xid));
            self.facts.on_relation(oid, xid);
        }
        ancestors
    }

    fn handle_insert(
        &mut self,
        relation: Oid,
        start: u64,
        message: Range<usize>,
        new: Range<usize>,
    ) -> Result<Handled, Failure> {
        let completion = self.complete_change(relation, start, true, &message, None, &new)?;
        match completion {
            Completion::Unaffected => {}
            Completion::Waiting => return Ok(Handled::WaitingForCatalog),
            Completion::Completed | Completion::Unread | Completion::Gone => {
                return self.handle_change(relation, start, message, new, |change| {
                    EventParts::CompletedInsert(change, completion)
                });
            }
        }
        match self.hold_insert(relation, start, &message)? {
            Merging::Waiting => Ok(Handled::WaitingForCommit),
            Merging::Held => Ok(Handled::Held),
            Merging::Merged => {
                self.handle_change(relation, start, message, new, EventParts::MergedInsert)
            }
            Merging::Absorbed => {
                let handled =
                    self.handle_change(relation, start, message, new, EventParts::Insert)?;
                Ok(self.absorb(handled))
            }
            Merging::Unaffected => {
                self.handle_change(relation, start, message, new, EventParts::Insert)
            }
        }
    }

    fn handle_update(
        &mut self,
        relation: Oid,
        start: u64,
        message: Range<usize>,
        old: Option<Range<usize>>,
        new: Range<usize>,
    ) -> Result<Handled, Failure> {
        let completion =
            self.complete_change(relation, start, false, &message, old.as_ref(), &new)?;
        match completion {
            Completion::Unaffected => {}
            Completion::Waiting => return Ok(Handled::WaitingForCatalog),
            Completion::Completed | Completion::Unread | Completion::Gone => {
                return self.handle_change(relation, start, message, new, |change| {
                    EventParts::CompletedUpdate(change, old, completion)
                });
            }
        }
        let handled = self.handle_change(relation, start, message, new, |change| {
            EventParts::Update(change, old)
        })?;
        if self.hold.is_absorbed() {
            return Ok(self.absorb(handled));
        }
        Ok(handled)
    }

    /// A change that is part of an earlier insert counts as delivered with it.
    fn absorb(&self, handled: Handled) -> Handled {
        match handled {
            Handled::Event(parts @ (EventParts::Insert(_) | EventParts::Update(..))) => {
                self.handle_already_delivered(|_| parts)
            }
            other => other,
        }
    }

    /// Yields a row change, unless it belongs to another table or was already delivered.
    fn handle_change(
        &mut self,
        relation: Oid,
        start: u64,
        message: Range<usize>,
        row: Range<usize>,
        parts: impl FnOnce(ChangeParts) -> EventParts,
    ) -> Result<Handled, Failure> {
        self.last_commit.on_change();
        if self.relations.ours(relation)?.is_none() {
            self.skip_foreign_change(relation);
            return Ok(Handled::Nothing);
        }
        let lsn = self.change_lsn(start)?;
        self.position.change = lsn;
        let event = |commit| {
            parts(ChangeParts {
                relation,
                commit,
                message,
                row,
            })
        };
        Ok(match self.transactions.change(lsn)? {
            ChangeAction::Skip => self.handle_already_delivered(event),
            ChangeAction::Take(_) if self.is_recovered(relation) => {
                self.handle_already_delivered(event)
            }
            ChangeAction::Take(commit) => Handled::Event(event(commit)),
        })
    }

    pub(super) fn skip_foreign_change(&mut self, relation: Oid) {
        self.foreign_changes += 1;
        if let Some(loss) = self.relations.take_doubt(relation)
            && let Some(losses) = &self.losses
        {
            losses.raise_lasting(&loss);
        }
    }

    /// Whether a recovery has published this table's rows of the open transaction.
    fn is_recovered(&mut self, relation: Oid) -> bool {
        if self.recovered.is_empty() {
            return false;
        }
        if let Some((_, commit, _)) = self.transactions.open_commit_lsns() {
            self.recovered.retain(|(_, until)| commit.as_u64() < *until);
        }
        let label = self.relations.outbox_label(relation);
        self.recovered
            .iter()
            .any(|(table, _)| Some(table) == label.as_ref())
    }

    fn change_lsn(&self, start: u64) -> Result<Lsn, Failure> {
        Lsn::new(start).ok_or_else(|| {
            Failure::internal(format!(
                "{}: a change after {} has no position",
                self.attempt, self.position.received
            ))
        })
    }

    fn handle_truncate(&mut self, start: u64, relations: Vec<Oid>) -> Result<Handled, Failure> {
        self.position.change = self.change_lsn(start)?;
        self.truncated = relations;
        self.truncated.reverse();
        Ok(self
            .next_truncated()?
            .map_or(Handled::Nothing, Handled::Event))
    }

    /// Yields the event for the next outbox table of the current TRUNCATE message.
    fn next_truncated(&mut self) -> Result<Option<EventParts>, Failure> {
        while let Some(relation) = self.truncated.pop() {
            let start = self.position.change.as_u64();
            let handled = self.handle_change(relation, start, 0..0, 0..0, EventParts::Truncate)?;
            if let Handled::Event(parts) = handled {
                return Ok(Some(parts));
            }
        }
        Ok(None)
    }

    fn handle_logical_message(
        &mut self,
        transactional: bool,
        lsn: u64,
        prefix: Range<usize>,
        content: Range<usize>,
    ) -> Result<Handled, Failure> {
        let lsn = self.change_lsn(lsn)?;
        if transactional {
            self.last_commit.on_change();
        } else {
            let message = CommitStamp::of_message(lsn.as_u64(), self.bytes(content.clone()));
            self.last_commit.set(message);
            self.position.after_message = ResumePoint::after_message(lsn).lsn();
        }
        let skip = transactional && self.transactions.change(lsn)? == ChangeAction::Skip;
        if self.bytes(prefix.clone()) == MARKER_PREFIX.as_bytes() {
            return Ok(Handled::Nothing);
        }
        // The server treats the content as bytes, so text arrives in the database's encoding.
        let bytes = self.bytes(content.clone());
        self.converted_message = match std::str::from_utf8(bytes) {
            Ok(_) => None,
            Err(_) => to_utf8(&self.server_encoding, bytes),
        };
        let event = EventParts::Message {
            transactional,
            lsn,
            prefix,
            content,
        };
        Ok(if skip {
            self.handle_already_delivered(|_| event)
        } else {
            Handled::Event(event)
        })
    }
}

/// Converts a range within `message` to a range in the read buffer.
fn absolute_range(message: &Range<usize>, part: &Range<usize>) -> Range<usize> {
    message.start + part.start..message.start + part.end
}
