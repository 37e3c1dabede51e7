//! The messages of in-progress transactions, until they commit or abort. No I/O.
//!
//! A transaction in which a logical message shares its LSN with a row is always read with version
//! 1, because the order of the two depends on how the transaction was decoded.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{CommitCheck, Fallback};
use crate::record::FastMap;
use crate::source::pgoutput::streamed::{StreamCommit, Streamed};

/// The limit for all in-progress transactions together.
pub(super) const MAX_BYTES: usize = 8 << 20;

/// Counted for each transaction and message, to cover the structures that track it.
const OVERHEAD: usize = 64;

/// The transactions that the server has begun to stream. Their blocks interleave.
#[derive(Debug, Default)]
pub(crate) struct InProgress {
    transactions: FastMap<u32, Transaction>,
    /// The transaction whose block is being received.
    block: Option<u32>,
    /// The sum of the transactions' sizes.
    bytes: usize,
}

#[derive(Debug, Default)]
struct Transaction {
    /// Changes and Relation messages of outbox tables.
    messages: Messages,
    /// The index and table OID of each Relation message among them.
    relations: Vec<(usize, u32)>,
    /// The index of the first message of each transaction id.
    first_message: FastMap<u32, usize>,
    /// The last Relation message of each other table. Their rows are only counted.
    other_tables: BTreeMap<u32, Vec<u8>>,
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
    xid: u32,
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

    pub(crate) fn start_block(&mut self, xid: u32, is_first: bool) -> Result<(), Fallback> {
        if is_first == self.transactions.contains_key(&xid) {
            return Err(Fallback::UnexpectedMessage);
        }
        if is_first {
            self.reserve(OVERHEAD)?;
            self.transactions.insert(xid, Transaction::default());
        }
        self.block = Some(xid);
        Ok(())
    }

    pub(crate) fn stop_block(&mut self) {
        self.block = None;
    }

    /// Whether the block's transaction buffers this table's rows; `None` if it has not described
    /// the table.
    pub(crate) fn buffers_table(&self, oid: u32) -> Option<bool> {
        let transaction = self.transactions.get(&self.block?)?;
        match transaction.other_tables.contains_key(&oid) {
            true => Some(false),
            false => transaction.tables().any(|it| it == oid).then_some(true),
        }
    }

    /// Adds the Relation message of a table whose rows must be buffered.
    pub(crate) fn add_outbox_table(
        &mut self,
        oid: u32,
        message: Streamed<'_>,
    ) -> Result<(), Fallback> {
        if self.buffers_table(oid) == Some(false) {
            return Err(Fallback::NewOutboxTable);
        }
        self.push(0, message)?;
        let transaction = self.current()?;
        let index = transaction.messages.entries.len() - 1;
        transaction.relations.push((index, oid));
        Ok(())
    }

    /// Adds the Relation message of a table whose rows are discarded.
    pub(crate) fn add_other_table(
        &mut self,
        oid: u32,
        message: Streamed<'_>,
    ) -> Result<(), Fallback> {
        let transaction = self.current()?;
        if (transaction.other_tables.insert(oid, message.to_version_1())).is_some() {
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
        relation: Option<u32>,
        message: Streamed<'_>,
    ) -> Result<(), Fallback> {
        let transaction = self.current()?;
        transaction.first_lsn.get_or_insert(lsn);
        if relation.is_some_and(|oid| transaction.other_tables.contains_key(&oid)) {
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
        match transaction.last_change_lsn == Some(lsn) {
            true => Err(Fallback::SharedLsn),
            false => Ok(()),
        }
    }

    /// Discards a transaction or subtransaction. The server also reports some that it never sent.
    pub(crate) fn abort(&mut self, xid: u32, subxid: u32) {
        let Some(mut transaction) = self.remove(xid) else {
            return;
        };
        if subxid != xid {
            transaction.roll_back(subxid);
            self.bytes += transaction.size();
            self.transactions.insert(xid, transaction);
        }
    }

    /// Ends a transaction. The replay is `None` if the server has sent nothing of it.
    pub(crate) fn commit(
        &mut self,
        commit: StreamCommit,
    ) -> Result<(CommitCheck, Option<Replay>), Fallback> {
        let transaction = self.remove(commit.xid).ok_or(Fallback::UnexpectedMessage)?;
        let is_empty =
            transaction.messages.entries.is_empty() && transaction.other_tables.is_empty();
        let xids = transaction.first_message.keys().copied();
        let mut tables: BTreeSet<u32> = transaction.tables().collect();
        if transaction.has_rollback {
            // An outbox may have been described under an old name.
            tables.extend(transaction.other_tables.keys());
        }
        let check = CommitCheck {
            xid: commit.xid,
            subxids: xids.filter(|xid| *xid != commit.xid).collect(),
            tables: tables.into_iter().collect(),
            has_rollback: transaction.has_rollback,
        };
        Ok((check, (!is_empty).then(|| transaction.into_replay(commit))))
    }

    fn current(&mut self) -> Result<&mut Transaction, Fallback> {
        let transaction = self.block.and_then(|xid| self.transactions.get_mut(&xid));
        transaction.ok_or(Fallback::UnexpectedMessage)
    }

    fn remove(&mut self, xid: u32) -> Option<Transaction> {
        let transaction = self.transactions.remove(&xid)?;
        self.bytes -= transaction.size();
        Some(transaction)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Fallback> {
        self.bytes += bytes;
        match self.bytes <= MAX_BYTES {
            true => Ok(()),
            false => Err(Fallback::BufferFull),
        }
    }

    fn push(&mut self, lsn: u64, message: Streamed<'_>) -> Result<(), Fallback> {
        self.reserve(OVERHEAD + 1 + message.body.len())?;
        let transaction = self.current()?;
        let index = transaction.messages.entries.len();
        transaction
            .first_message
            .entry(message.xid)
            .or_insert(index);
        (transaction.messages).push(message.xid, lsn, &[&[message.tag], message.body]);
        Ok(())
    }
}

impl Transaction {
    fn size(&self) -> usize {
        let Messages { bytes, entries } = &self.messages;
        OVERHEAD * (1 + entries.len()) + bytes.len() + self.other_tables_bytes
    }

    fn tables(&self) -> impl Iterator<Item = u32> {
        self.relations.iter().map(|(_, oid)| *oid)
    }

    /// Everything from a subtransaction's first message to its abort lies within the savepoint that
    /// was rolled back. The server then describes each table again.
    fn roll_back(&mut self, subxid: u32) {
        self.has_rollback = true;
        let Some(&first) = self.first_message.get(&subxid) else {
            return;
        };
        let Messages { bytes, entries } = &mut self.messages;
        bytes.truncate(entries[first].range.start);
        for entry in entries.drain(first..) {
            if self.first_message.get(&entry.xid) >= Some(&first) {
                self.first_message.remove(&entry.xid);
            }
        }
        let kept = self.relations.partition_point(|(index, _)| *index < first);
        self.relations.truncate(kept);
        // Only the length counts toward the limit.
        bytes.shrink_to(2 * bytes.len());
        entries.shrink_to(2 * entries.len());
    }

    /// The other tables are described before Begin, so that a fallback is still possible if one
    /// of them turns out to be an outbox table.
    fn into_replay(self, commit: StreamCommit) -> Replay {
        let (xid, mut messages) = (commit.xid, self.messages);
        let changes = std::mem::take(&mut messages.entries);
        for relation in self.other_tables.values() {
            messages.push(xid, 0, &[relation]);
        }
        let begin_lsn = self.first_lsn.unwrap_or(commit.commit_lsn);
        messages.push(xid, begin_lsn, &[&commit.begin_message()]);
        messages.entries.extend(changes);
        messages.push(xid, commit.end_lsn, &[&commit.commit_message()]);
        Replay {
            messages,
            next: 0,
            other_rows: self.other_rows,
        }
    }
}

impl Messages {
    fn push(&mut self, xid: u32, lsn: u64, parts: &[&[u8]]) {
        let start = self.bytes.len();
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        let range = start..self.bytes.len();
        self.entries.push(Entry { xid, lsn, range });
    }
}

impl Replay {
    /// The LSN and range of the next message, which stays the next until it is consumed.
    pub(crate) fn peek(&self) -> Option<(u64, Range<usize>)> {
        let entry = self.messages.entries.get(self.next)?;
        Some((entry.lsn, entry.range.clone()))
    }

    pub(crate) fn consume(&mut self) {
        self.next += 1;
    }

    pub(crate) fn bytes(&self, range: Range<usize>) -> &[u8] {
        self.messages.bytes.get(range).unwrap_or_default()
    }
}
