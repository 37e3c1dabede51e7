//! The messages of in-progress transactions, until they commit or abort. No I/O.
//!
//! A transaction in which a logical message shares its LSN with a row is always read with version
//! 1, because the order of the two depends on how the transaction was decoded.
//!
//! So is one that continues after a reported rollback to a savepoint, so the buffer never has to undo
//! a message. [`CommitCheck`] covers the rollbacks that the server does not report.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;

use foldhash::fast::RandomState;

use super::{CommitCheck, Fallback};
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::source::pgoutput::streamed::{StreamCommit, Streamed};

/// The limit for all in-progress transactions together.
pub(super) const MAX_BYTES: usize = 8 << 20;

/// Counted for each transaction and message, to cover the structures that track it.
const OVERHEAD: usize = 64;

/// The transactions that the server has begun to stream. Their blocks interleave.
#[derive(Debug, Default)]
pub(crate) struct InProgress {
    transactions: FastMap<Xid, Transaction>,
    /// The transaction whose block is being received.
    block: Option<Xid>,
    /// The sum of the transactions' sizes.
    bytes: usize,
}

#[derive(Debug, Default)]
struct Transaction {
    /// Changes and Relation messages of outbox tables.
    messages: Messages,
    /// The OIDs of the tables that they describe.
    tables: BTreeSet<Oid>,
    /// The transaction ids that wrote them, or the first row of another table.
    writers: HashSet<Xid, RandomState>,
    /// The last Relation message of each other table. Their rows are only counted.
    other_tables: BTreeMap<Oid, Vec<u8>>,
    other_tables_bytes: usize,
    other_rows: u64,
    /// The LSN of its first change, which a Begin message would carry.
    first_lsn: Option<u64>,
    /// The LSN of its last logical message, which was discarded.
    discarded_message_lsn: Option<u64>,
    /// The LSN of its last buffered change.
    last_change_lsn: Option<u64>,
    has_rollback: bool,
}

/// Messages in the format of protocol version 1, in one allocation.
#[derive(Debug, Default)]
struct Messages {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    lsn: u64,
    range: Range<usize>,
}

/// A committed transaction, as the messages that protocol version 1 would have sent.
#[derive(Debug)]
pub(crate) struct Replay {
    messages: Messages,
    next: usize,
    /// How many rows of other tables were discarded.
    pub(crate) other_rows: u64,
}

impl InProgress {
    pub(crate) fn is_empty(&self) -> bool {
        self.transactions.is_empty()
    }

    pub(crate) fn in_block(&self) -> bool {
        self.block.is_some()
    }

    pub(crate) fn start_block(&mut self, xid: Xid, is_first: bool) -> Result<(), Fallback> {
        if is_first == self.transactions.contains_key(&xid) {
            return Err(Fallback::UnexpectedMessage);
        }
        if is_first {
            self.reserve(OVERHEAD)?;
            self.transactions.insert(xid, Transaction::default());
        }
        self.block = Some(xid);
        self.current()?.require_no_rollback()
    }

    pub(crate) fn stop_block(&mut self) {
        self.block = None;
    }

    /// Whether the block's transaction buffers this table's rows; `None` if it has not described
    /// the table.
    pub(crate) fn buffers_table(&self, oid: Oid) -> Option<bool> {
        let transaction = self.transactions.get(&self.block?)?;
        if transaction.other_tables.contains_key(&oid) {
            Some(false)
        } else {
            transaction.tables.contains(&oid).then_some(true)
        }
    }

    /// Adds the Relation message of a table whose rows must be buffered.
    pub(crate) fn add_outbox_table(
        &mut self,
        oid: Oid,
        message: Streamed<'_>,
    ) -> Result<(), Fallback> {
        if self.buffers_table(oid) == Some(false) {
            return Err(Fallback::NewOutboxTable);
        }
        self.push(0, message)?;
        self.current()?.tables.insert(oid);
        Ok(())
    }

    /// Adds the Relation message of a table whose rows are discarded.
    pub(crate) fn add_other_table(
        &mut self,
        oid: Oid,
        message: Streamed<'_>,
    ) -> Result<(), Fallback> {
        let transaction = self.current()?;
        if transaction
            .other_tables
            .insert(oid, message.to_version_1())
            .is_some()
        {
            return Ok(());
        }
        let size = OVERHEAD + message.body.len();
        transaction.other_tables_bytes += size;
        self.reserve(size)
    }

    /// Adds a row of the table `relation`, or a TRUNCATE.
    pub(crate) fn add_change(
        &mut self,
        lsn: u64,
        relation: Option<Oid>,
        message: Streamed<'_>,
    ) -> Result<(), Fallback> {
        let transaction = self.current()?;
        transaction.first_lsn.get_or_insert(lsn);
        if relation.is_some_and(|oid| transaction.other_tables.contains_key(&oid)) {
            // The offset records that the transaction has rows, so one of them must be confirmed.
            if transaction.other_rows == 0 {
                transaction.writers.insert(message.xid);
            }
            transaction.other_rows += 1;
            return Ok(());
        }
        if transaction.discarded_message_lsn == Some(lsn) {
            return Err(Fallback::SharedLsn);
        }
        transaction.last_change_lsn = Some(lsn);
        self.push(lsn, message)
    }

    /// Notes a logical message that the connector does not publish.
    ///
    /// A message has the LSN of the next WAL record, and an offset inside a transaction counts the
    /// changes at one LSN. Their order depends on the protocol, so only version 1 may count them.
    pub(crate) fn discard_message(&mut self, lsn: u64) -> Result<(), Fallback> {
        let transaction = self.current()?;
        transaction.discarded_message_lsn = Some(lsn);
        if transaction.last_change_lsn == Some(lsn) {
            Err(Fallback::SharedLsn)
        } else {
            Ok(())
        }
    }

    /// Whether the transaction has logical messages and no other change. Protocol version 1 may then
    /// send nothing of it, because a rollback of those messages cannot be ruled out.
    pub(crate) fn has_only_messages(&self, xid: Xid) -> bool {
        self.transactions
            .get(&xid)
            .is_some_and(|it| it.discarded_message_lsn.is_some() && it.first_lsn.is_none())
    }

    /// Discards a transaction, or notes the abort of its subtransaction. That needs no fallback yet,
    /// since the transaction's own abort may follow. The server also reports some that it never sent.
    pub(crate) fn abort(&mut self, xid: Xid, subxid: Xid) {
        if subxid == xid {
            self.remove(xid);
        } else if let Some(transaction) = self.transactions.get_mut(&xid) {
            transaction.has_rollback = true;
        }
    }

    /// Ends a transaction. The replay is `None` if the server has sent nothing of it.
    pub(crate) fn commit(
        &mut self,
        commit: StreamCommit,
    ) -> Result<(CommitCheck, Option<Replay>), Fallback> {
        let transaction = self.remove(commit.xid).ok_or(Fallback::UnexpectedMessage)?;
        transaction.require_no_rollback()?;
        let is_empty =
            transaction.messages.entries.is_empty() && transaction.other_tables.is_empty();
        let xids = transaction.writers.iter().copied();
        let check = CommitCheck {
            xid: commit.xid,
            subxids: xids.filter(|xid| *xid != commit.xid).collect(),
            tables: transaction.tables.iter().copied().collect(),
            other_tables: transaction.other_tables.keys().copied().collect(),
        };
        Ok((check, (!is_empty).then(|| transaction.into_replay(commit))))
    }

    fn current(&mut self) -> Result<&mut Transaction, Fallback> {
        let transaction = self.block.and_then(|xid| self.transactions.get_mut(&xid));
        transaction.ok_or(Fallback::UnexpectedMessage)
    }

    fn remove(&mut self, xid: Xid) -> Option<Transaction> {
        let transaction = self.transactions.remove(&xid)?;
        self.bytes -= transaction.size();
        Some(transaction)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Fallback> {
        self.bytes += bytes;
        if self.bytes <= MAX_BYTES {
            Ok(())
        } else {
            Err(Fallback::BufferFull)
        }
    }

    fn push(&mut self, lsn: u64, message: Streamed<'_>) -> Result<(), Fallback> {
        self.reserve(OVERHEAD + 1 + message.body.len())?;
        let transaction = self.current()?;
        transaction.writers.insert(message.xid);
        transaction
            .messages
            .push(lsn, &[&[message.tag], message.body]);
        Ok(())
    }
}

impl Transaction {
    fn size(&self) -> usize {
        let Messages { bytes, entries } = &self.messages;
        OVERHEAD * (1 + entries.len()) + bytes.len() + self.other_tables_bytes
    }

    fn require_no_rollback(&self) -> Result<(), Fallback> {
        if self.has_rollback {
            Err(Fallback::SavepointRollback)
        } else {
            Ok(())
        }
    }

    /// The other tables are described before Begin, so that a fallback is still possible if one
    /// of them turns out to be an outbox table.
    fn into_replay(self, commit: StreamCommit) -> Replay {
        let mut messages = self.messages;
        let changes = std::mem::take(&mut messages.entries);
        for relation in self.other_tables.values() {
            messages.push(0, &[relation]);
        }
        let begin_lsn = self.first_lsn.unwrap_or(commit.commit_lsn);
        messages.push(begin_lsn, &[&commit.begin_message()]);
        messages.entries.extend(changes);
        messages.push(commit.end_lsn, &[&commit.commit_message()]);
        Replay {
            messages,
            next: 0,
            other_rows: self.other_rows,
        }
    }
}

impl Messages {
    fn push(&mut self, lsn: u64, parts: &[&[u8]]) {
        let start = self.bytes.len();
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        let range = start..self.bytes.len();
        self.entries.push(Entry { lsn, range });
    }
}

impl Replay {
    /// The LSN and range of the next message, which stays the next until it is consumed.
    pub(crate) fn peek(&self) -> Option<(u64, Range<usize>)> {
        self.peek_at(0)
    }

    /// The same of the message that follows `distance` others.
    pub(crate) fn peek_at(&self, distance: usize) -> Option<(u64, Range<usize>)> {
        let entry = self.messages.entries.get(self.next + distance)?;
        Some((entry.lsn, entry.range.clone()))
    }

    pub(crate) fn consume(&mut self) {
        self.next += 1;
    }

    pub(crate) fn bytes(&self, range: Range<usize>) -> &[u8] {
        self.messages.bytes.get(range).unwrap_or_default()
    }
}
