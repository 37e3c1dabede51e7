//! Finds out whether a value that was read from the table is its update's own, from the changes that follow that
//! update. They stay in the buffers, so nothing is handled out of order.
//!
//! The stream is searched up to the commit of the transaction that has written the row. For a row that nobody has
//! written since, that is the update's own commit. The stream does not name subtransactions, and a deleted row has
//! no writer, so the search also ends where the WAL ended after the read. A commit that is lost in a crash is never
//! shown, so its value is not published.
//!
//! One search serves all updates that it has passed. It reaches at most [`MAX_BYTES`] ahead.

use std::collections::{BTreeSet, HashMap};

use super::replacing::Replacing;
use super::{StreamedTable, sent_cell};
use crate::common::error::Failure;
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::postgres::protocol::{ReplicationFrame, parse_frame};
use crate::postgres::row::{Cell, Span, Tuple};
use crate::postgres::{Connection, Doing};
use crate::source::pgoutput::streamed::{self, StreamMessage};
use crate::source::pgoutput::{self, Message};
use crate::source::stream::Source;

const MAX_BYTES: usize = 8 << 20;

/// Which version of a row a query has found.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowVersion {
    /// Its `xmin`, if there is a row and the role may read that column.
    pub(super) writer: Option<Xid>,
    /// The end of the WAL after the query. `None` only if the writer is the update's transaction.
    pub(super) read_at: Option<u64>,
}

/// What the stream shows about one omitted value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// No change has written it before the read.
    Unchanged,
    /// A later record of the key has another value, or deletes the row.
    Replaced,
    /// A change has written it, but has no such record.
    Overwritten,
    Unknown,
}

/// The order of changes in the stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangePosition {
    pub(super) commit: u64,
    pub(super) lsn: u64,
}

/// An update or insert that lacks values.
pub(super) struct Question {
    pub(super) oid: Oid,
    pub(super) position: ChangePosition,
    /// See [`key_bytes`].
    pub(super) key: Vec<u8>,
    pub(super) version: RowVersion,
}

#[derive(Default)]
pub(super) struct LaterChanges {
    /// The walsender, the commit LSN and the connection's consumed bytes when the search began.
    walsender: i32,
    first_commit: u64,
    first_byte: u64,
    /// Where the search continues, among all bytes of the connection.
    next_byte: u64,
    /// What follows cannot be searched.
    is_blocked: bool,
    is_in_block: bool,
    xid: Xid,
    position: ChangePosition,
    /// Every commit before this LSN has been searched.
    passed: u64,
    /// The LSNs of the searched commits.
    commits: FastMap<Xid, u64>,
    /// By OID.
    tables: FastMap<Oid, TableChanges>,
    spans: Vec<Span>,
}

#[derive(Default)]
struct TableChanges {
    /// The columns that an update has omitted. Only their writes matter.
    omitted: BTreeSet<usize>,
    /// By key and column, in order. A delete writes all columns.
    writes: HashMap<(Vec<u8>, usize), Vec<ValueWrite>>,
    /// Its later rows have other columns.
    is_redefined: bool,
    /// The LSNs of the changes that may have written any value. Those of a transaction in progress are among them,
    /// because only its replay can rule out a rollback to a savepoint.
    unknown: BTreeSet<u64>,
}

struct ValueWrite {
    position: ChangePosition,
    is_replacing: bool,
}

/// The cells of the `key` columns, each followed by a zero, which no text has.
pub(super) fn key_bytes(key: &[usize], old: Option<Tuple<'_>>, new: Tuple<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for &column in key {
        if let Cell::Text(text) = sent_cell(old, new, column) {
            bytes.extend_from_slice(text);
        }
        bytes.push(0);
    }
    bytes
}

impl TableChanges {
    fn add_row(
        &mut self,
        table: &StreamedTable,
        position: ChangePosition,
        is_insert: bool,
        old: Option<Tuple<'_>>,
        new: Option<Tuple<'_>>,
    ) {
        if self.is_redefined || table.key.is_empty() {
            self.unknown.insert(position.commit);
            return;
        }
        let Replacing {
            inserts,
            updates,
            deletes,
        } = table.replacing;
        let new_key = new.map(|new| key_bytes(&table.key, old, new));
        let left_key = old
            .map(|old| key_bytes(&table.key, None, old))
            .filter(|old_key| Some(old_key) != new_key.as_ref());
        if let Some(key) = &left_key {
            self.add_writes(key, position, deletes, None);
        }
        let Some((new, key)) = new.zip(new_key) else {
            return;
        };
        if is_insert || left_key.is_some() {
            self.add_writes(&key, position, inserts, None);
        } else {
            self.add_writes(&key, position, updates, Some(new));
        }
        self.omitted
            .extend((0..new.len()).filter(|&column| new.cell(column) == Cell::Unchanged));
    }

    /// Takes a change that writes all columns of a key, except those that its `update` omits.
    fn add_writes(
        &mut self,
        key: &[u8],
        position: ChangePosition,
        is_replacing: bool,
        update: Option<Tuple<'_>>,
    ) {
        for &column in &self.omitted {
            if update.is_none_or(|new| new.cell(column) != Cell::Unchanged) {
                let writes = self.writes.entry((key.to_vec(), column)).or_default();
                writes.push(ValueWrite {
                    position,
                    is_replacing,
                });
            }
        }
    }
}

impl LaterChanges {
    /// Takes a message of the connection, which may belong to a transaction in progress.
    fn add_received(&mut self, tables: &FastMap<Oid, StreamedTable>, lsn: u64, bytes: &[u8]) {
        match streamed::parse(bytes, self.is_in_block) {
            Ok(None) => self.add(tables, lsn, bytes),
            Ok(Some(StreamMessage::Start { .. })) => self.is_in_block = true,
            Ok(Some(StreamMessage::Stop)) => self.is_in_block = false,
            Ok(Some(StreamMessage::Relation(message))) => {
                self.add(tables, lsn, &message.to_version_1());
            }
            Ok(Some(StreamMessage::Row { relation, .. })) if tables.contains_key(&relation) => {
                self.tables.entry(relation).or_default().unknown.insert(lsn);
            }
            Ok(Some(StreamMessage::Commit(commit))) => {
                self.commits.insert(commit.xid, commit.commit_lsn);
                self.passed = self.passed.max(commit.end_lsn);
            }
            Ok(Some(_)) => {}
            Err(_) => self.is_blocked = true,
        }
    }

    /// Takes a message of protocol version 1. An invalid one is reported in its turn.
    fn add(&mut self, tables: &FastMap<Oid, StreamedTable>, lsn: u64, bytes: &[u8]) {
        if pgoutput::table_of(bytes).is_some_and(|oid| !tables.contains_key(&oid)) {
            return;
        }
        self.spans.clear();
        let Ok(message) = pgoutput::parse(bytes, &mut self.spans) else {
            self.is_blocked = true;
            return;
        };
        let (oid, old, new) = match message {
            Message::Begin { final_lsn, xid, .. } => {
                self.xid = Xid::new(xid);
                self.position = ChangePosition {
                    commit: final_lsn,
                    lsn: 0,
                };
                self.passed = self.passed.max(final_lsn);
                return;
            }
            Message::Commit { end_lsn, .. } => {
                self.commits.insert(self.xid, self.position.commit);
                self.passed = self.passed.max(end_lsn);
                return;
            }
            Message::Relation(relation) => {
                let known = tables.get(&relation.oid);
                self.tables.entry(relation.oid).or_default().is_redefined |=
                    known.is_some_and(|table| *table.relation != relation);
                return;
            }
            Message::Insert {
                relation,
                new_spans,
            } => (relation, None, Some(new_spans)),
            Message::Update {
                relation,
                old_spans,
                new_spans,
            } => (relation, old_spans, Some(new_spans)),
            Message::Delete { relation } => (relation, Some(0..self.spans.len()), None),
            _ => return,
        };
        let Some(table) = tables.get(&oid) else {
            return;
        };
        self.position.lsn = lsn;
        let [old, new] = [old, new].map(|row| Some(Tuple::new(bytes, self.spans.get(row?)?)));
        let is_insert = bytes.starts_with(b"I");
        let changes = self.tables.entry(oid).or_default();
        changes.add_row(table, self.position, is_insert, old, new);
    }

    /// The last commit that can have written the row's `version`, once the search has got there.
    fn horizon(&self, version: RowVersion) -> Option<u64> {
        let commit = version.writer.and_then(|xid| self.commits.get(&xid));
        commit
            .copied()
            .or(version.read_at.filter(|lsn| *lsn <= self.passed))
    }

    fn finding(&self, question: &Question, column: usize) -> Finding {
        let Some(table) = self.tables.get(&question.oid) else {
            return Finding::Unknown;
        };
        let horizon = self.horizon(question.version);
        let writes = table
            .writes
            .get(&(question.key.clone(), column))
            .map_or(&[][..], Vec::as_slice);
        let first = writes.partition_point(|write| write.position <= question.position);
        let mut finding = match horizon {
            Some(horizon) => match table.unknown.range(question.position.commit..).next() {
                Some(lsn) if *lsn <= horizon => Finding::Unknown,
                _ => Finding::Unchanged,
            },
            None => Finding::Unknown,
        };
        for write in &writes[first..] {
            if horizon.is_some_and(|horizon| write.position.commit > horizon) {
                break;
            }
            if write.is_replacing {
                return Finding::Replaced;
            }
            finding = Finding::Overwritten;
        }
        finding
    }

    /// Searches the messages that have arrived, up to the `version`'s horizon. Returns the distance of the next
    /// message if the search must wait for it.
    fn search(
        &mut self,
        source: &Source,
        connection: &Connection,
        version: RowVersion,
    ) -> Result<Option<usize>, Failure> {
        loop {
            let distance = (self.next_byte - connection.buffer.consumed()) as usize;
            if self.horizon(version).is_some() || self.is_blocked || distance > MAX_BYTES {
                return Ok(None);
            }
            let Some(frame) = connection.peek_at(distance)? else {
                return Ok(Some(distance));
            };
            self.next_byte += frame.size() as u64;
            let body = connection.buffer.bytes(frame.body.clone());
            match (frame.tag, parse_frame(body)) {
                (b'd', Ok(ReplicationFrame::XLogData { start, payload, .. })) => {
                    self.add_received(&source.omitted.tables, start, &body[payload..]);
                }
                (b'd', Ok(ReplicationFrame::Keepalive { wal_end, .. })) => {
                    self.passed = self.passed.max(wal_end);
                }
                (b'N' | b'S', _) => {}
                // The next stream can go further. Any other error may recur, so the changes before it are published.
                (b'E', _) => {
                    let error = connection.error(&frame)?;
                    let failure = error.into_failure(&source.attempt, Doing::Streaming);
                    if failure.is_server_stopping() {
                        return Err(failure);
                    }
                    self.is_blocked = true;
                }
                (b'c' | b'C' | b'Z', _) => return Err(source.ended_by_server()),
                _ => self.is_blocked = true,
            }
        }
    }
}

impl Source {
    /// The findings on the `columns` of the change being handled. `None` if more of the stream must arrive first.
    pub(super) fn search_later_changes(
        &mut self,
        question: &Question,
        xid: Xid,
        columns: &[usize],
    ) -> Result<Option<Vec<Finding>>, Failure> {
        let consumed = self.connection()?.buffer.consumed();
        let mut later = match self.omitted.later.take() {
            Some(later) if self.can_continue(&later, question.position, consumed) => later,
            _ => self.begin_search(question.position.commit, xid, consumed)?,
        };
        let awaited = match &self.connection {
            Some(connection) => later.search(self, connection, question.version)?,
            None => None,
        };
        let findings: Vec<Finding> = columns
            .iter()
            .map(|&column| later.finding(question, column))
            .collect();
        self.omitted.later = Some(later);
        match awaited {
            Some(distance) if findings.iter().any(|found| *found != Finding::Replaced) => {
                self.connection()?.buffer.wait_beyond(distance);
                self.omitted.awaits_stream = true;
                Ok(None)
            }
            _ => Ok(Some(findings)),
        }
    }

    /// Whether the search has passed the change at `position`. An old search is replaced, which frees its memory.
    fn can_continue(&self, later: &LaterChanges, position: ChangePosition, consumed: u64) -> bool {
        later.walsender == self.backend_pid
            && position <= later.position
            && (self.replay.is_none() || later.first_commit == position.commit)
            && consumed <= later.next_byte
            && consumed <= later.first_byte + MAX_BYTES as u64 / 2
    }

    /// Begins with the message being handled, and takes those that precede the connection's.
    fn begin_search(&self, commit: u64, xid: Xid, consumed: u64) -> Result<LaterChanges, Failure> {
        let tables = &self.omitted.tables;
        let mut later = LaterChanges {
            walsender: self.backend_pid,
            first_commit: commit,
            first_byte: consumed,
            next_byte: consumed,
            xid,
            position: ChangePosition { commit, lsn: 0 },
            ..LaterChanges::default()
        };
        let has_all = self
            .hold
            .visit_messages(MAX_BYTES, |lsn, bytes| later.add(tables, lsn, bytes))?;
        later.is_blocked |= !has_all;
        if has_all && let Some(replay) = &self.replay {
            for (lsn, range) in (0..).map_while(|distance| replay.peek_at(distance)) {
                later.add(tables, lsn, replay.bytes(range));
            }
        }
        Ok(later)
    }
}
