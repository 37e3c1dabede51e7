//! Reads selected rows of the outbox tables under one snapshot, as often as needed, and presents them
//! as the stream would: with its columns, its table names and the publication's row filters.
//!
//! Postgres sorts the rows, so memory does not grow with a gap. A short list of rows is fetched by
//! `ctid`, so that only those are sorted.

mod cleanup;
mod cleanup_parts;
mod columns;
mod event_types;
mod key_numbers;
mod place;
mod query;
mod summary;
mod survey;
mod table;

use std::collections::hash_map::Entry;
use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, Xid};
use crate::config::Database;
use crate::postgres::Session;
use crate::postgres::row::{Cell, Tuple};
use crate::source::SnapshotProgress;
use crate::source::row::{Change, Event, Operation, Relation, TableFacts};
use crate::source::snapshot::{FIRST_UNSEEN_XID, SnapshotReader, Step};
pub(crate) use cleanup::CleanupSigns;
#[cfg(test)]
pub(crate) use cleanup::{CleanupRun, has_cutoff};
pub(crate) use cleanup_parts::{CLEANUP_AGE_DAYS, CleanupPart, CleanupParts};
pub(crate) use columns::RowColumns;
pub(crate) use key_numbers::KeyNumbers;
use place::Tid;
pub(crate) use place::{BlockRange, RowPlace};
use query::{CONTRADICTED, EXTRA_COLUMNS, Extra, TIED, Tids};
pub(crate) use query::{Condition, OrderedRead, UNKNOWN_COMMAND};
pub(crate) use summary::TableSummary;
pub(crate) use survey::{TableSurvey, counted_changes, estimated_bytes};
pub(crate) use table::{ComparedTable, FoundRow, RowFilters, TableActivity, VersionSample};

/// The values of [`Extra::Doubt`], each with its cause and remedy.
const ORDER_DOUBTS: [(&str, &str); 2] = [
    (
        TIED,
        "one statement has inserted several events of a key without distinct versions; set \
         outbox.version.column or outbox.sequence.column",
    ),
    (
        CONTRADICTED,
        "their transactions contradict the version column, as when an aggregate was recreated or the column has \
         a schema version; enable track_commit_timestamp, and set outbox.version.column only to a column that \
         orders the events of a key",
    ),
];

/// Identifies a row within one snapshot: its table's number, and the block and item of its `ctid`.
pub(crate) type RowId = u64;

/// The bits of a [`RowId`] for the item number of a `ctid`; enough for the largest pages that Postgres
/// supports.
const ITEM_BITS: u32 = 14;
const TID_BITS: u32 = u32::BITS + ITEM_BITS;

/// Up to this many rows are fetched by `ctid`. In a partitioned table, the work for a longer list can
/// grow with its square.
const FETCHED_BY_TID: usize = 20_000;

/// The rows of one table that meet any of the conditions.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    pub(crate) table: Arc<ComparedTable>,
    pub(crate) conditions: Vec<Condition>,
}

/// What Postgres knows about a row, besides its published columns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowDetails<'a> {
    /// The index of the [`Selection`] that has returned the row.
    pub(crate) selection: usize,
    pub(crate) id: RowId,
    /// The transaction that wrote this version of the row: its `xmin` with the epoch.
    pub(crate) xid: FullXid,
    pub(crate) place: RowPlace,
    pub(crate) time: Option<&'a [u8]>,
    pub(crate) commit_time: Option<&'a [u8]>,
    pub(crate) version: Option<i64>,
    pub(crate) sequence: Option<i64>,
    /// The row does not meet `mark.unsent.condition`.
    pub(crate) is_sent: bool,
    /// A read that consults versions has neither moved the row nor doubted its place.
    pub(crate) is_in_insert_order: bool,
}

#[expect(
    clippy::large_enum_variant,
    reason = "a box would be an allocation per row"
)]
pub(crate) enum RowEvent<'a> {
    Relation(Arc<Relation>),
    Row(Change<'a>, RowDetails<'a>),
}

/// The statement whose rows an [`OutboxReader`] is receiving.
struct CurrentStatement {
    /// The position of the statement among those that were queued together.
    index: usize,
    table: Arc<ComparedTable>,
    description: Arc<Relation>,
}

pub(crate) struct OutboxReader {
    snapshot: SnapshotReader,
    lsn: Lsn,
    /// The reader's snapshot sees neither this transaction nor a later one.
    pub(crate) xmax: FullXid,
    /// When the snapshot was opened, by the server's clock.
    pub(crate) time_ms: i64,
    /// `track_commit_timestamp` is on.
    pub(crate) has_commit_times: bool,
    /// `shared_buffers`, in blocks.
    shared_buffers: u64,
    /// The server looks a value up in a long list by its hash, as Postgres 14 and later do.
    hashes_lists: bool,
    /// The index and the table of each queued statement whose results have not begun to arrive.
    waiting: VecDeque<(usize, Arc<ComparedTable>)>,
    current: Option<CurrentStatement>,
    /// The descriptions of the tables and partitions from which the current statement has returned rows, by
    /// OID.
    relations: FastMap<Oid, Arc<Relation>>,
    /// The buffered bytes of a row that is held back until the description of its table has been returned.
    deferred: Option<Range<usize>>,
    /// The rows to return from each of the statements that read the selections, if not all.
    wanted: Vec<Arc<HashSet<RowId>>>,
    /// The number that stands for each table or partition in a [`RowId`], by OID.
    table_numbers: FastMap<Oid, u64>,
    /// The rows being read have only the columns that identify and date their records.
    is_brief: bool,
    /// The doubts about the order of [`OutboxReader::select_in_order`] that have yet to be logged.
    unreported_doubts: Vec<(&'static str, &'static str)>,
}

impl OutboxReader {
    /// Imports `snapshot_name`, which ends at `at`, or takes a new snapshot.
    pub(crate) async fn open(
        db: &Database,
        snapshot_name: Option<&str>,
        at: ResumePoint,
    ) -> Result<Self, Failure> {
        const ATTEMPT: &str = "take a snapshot";
        let mut snapshot = SnapshotReader::begin(db, snapshot_name, at).await?;
        let sql = format!(
            "SET LOCAL jit = off; SELECT {FIRST_UNSEEN_XID} AS xmax, \
               floor(extract(epoch FROM now()) * 1000) AS time_ms, \
               current_setting('track_commit_timestamp') = 'on' AS has_commit_times, \
               pg_size_bytes(current_setting('shared_buffers')) / current_setting('block_size')::int \
                 AS shared_buffers, \
               current_setting('server_version_num')::int >= 140000 AS hashes_lists"
        );
        let (xmax, time_ms, has_commit_times, shared_buffers, hashes_lists) =
            snapshot.query(ATTEMPT, &sql).await?.row()?;
        Ok(Self {
            lsn: at.lsn(),
            xmax,
            time_ms,
            has_commit_times,
            shared_buffers,
            hashes_lists,
            snapshot,
            waiting: VecDeque::new(),
            current: None,
            relations: FastMap::default(),
            deferred: None,
            wanted: Vec::new(),
            table_numbers: FastMap::default(),
            is_brief: false,
            unreported_doubts: ORDER_DOUBTS.to_vec(),
        })
    }

    /// The 64-bit id of a visible transaction.
    pub(crate) fn widen_xid(&self, xid: Xid) -> FullXid {
        if xid.is_normal() {
            xid.widen_up_to(self.xmax)
        } else {
            FullXid::ZERO
        }
    }

    /// Whether `xmin` columns can still be compared with this transaction id.
    pub(crate) fn is_recent_xid(&self, xid: FullXid) -> bool {
        xid.is_recent_at(self.xmax)
    }

    /// Whether `xid` is beyond the snapshot's `xmax`, so that this server has not reached it yet.
    pub(crate) fn is_future_xid(&self, xid: FullXid) -> bool {
        xid > self.xmax
    }

    /// Makes the reader release its table locks early, and give up if it blocks another session's lock
    /// request.
    pub(crate) async fn yield_to_locks(&mut self, session: &Session) -> Result<(), Failure> {
        self.snapshot.yield_to_locks(session).await
    }

    /// Locks `tables` for as long as the reader lives, once no migration has locked any of them.
    pub(crate) async fn keep_locked(&mut self, tables: &[ComparedTable]) -> Result<(), Failure> {
        let tables: Vec<_> = tables.iter().map(|table| &table.state).collect();
        self.snapshot.keep_locked(&tables).await
    }

    /// Starts reading `selections`, in no particular order. The previous ones must be read to their end.
    pub(crate) fn select(&mut self, selections: &[Selection]) {
        let has_commit_times = self.has_commit_times;
        self.start(selections, |one| query::select(one, has_commit_times));
    }

    /// Starts reading the last `limit` rows of `table` that meet an SQL condition, the newest first.
    pub(crate) fn select_latest(
        &mut self,
        table: &Arc<ComparedTable>,
        condition: &str,
        limit: usize,
    ) {
        let selection = Selection {
            table: Arc::clone(table),
            conditions: vec![Condition::All],
        };
        self.start(&[selection], |one| {
            query::select_latest(one, condition, limit)
        });
    }

    /// Starts reading `selections` with only the columns that identify a row's record, and the row's `xmin`
    /// and times.
    pub(crate) fn select_brief(&mut self, selections: &[Selection]) {
        let has_commit_times = self.has_commit_times;
        self.start(selections, |one| query::select_brief(one, has_commit_times));
        self.is_brief = true;
    }

    /// Makes the columns nullable that the rows being read lack, so that the router accepts them.
    pub(crate) fn allow_omitted_columns(&self, relation: &Relation, facts: &mut TableFacts) {
        let Some(current) = self.current.as_ref().filter(|_| self.is_brief) else {
            return;
        };
        for (column, facts) in relation.columns.iter().zip(&mut facts.columns) {
            if !current.table.identifies_records_by(&column.name) {
                facts.not_null = false;
                facts.key = None;
                facts.default = None;
            }
        }
    }

    /// Starts reading the `wanted` rows of `selections`, each key's in the order of its events. Rows that are
    /// also `deferred` follow all others, with the last set that has them. Commit timestamps do not order the
    /// tables with the OIDs `updated_tables`. `keys` must have the wanted rows of each table whose key or routing
    /// column is computed.
    pub(crate) fn select_in_order(
        &mut self,
        selections: &[Selection],
        mut wanted: HashSet<RowId>,
        deferred: &[HashSet<RowId>],
        updated_tables: &HashSet<Oid>,
        keys: &KeyNumbers,
        read: OrderedRead,
    ) {
        let mut passes = deferred.to_vec();
        for rows in passes.iter_mut().rev() {
            rows.retain(|id| wanted.remove(id));
        }
        passes.insert(0, wanted);
        let mut statements = Vec::new();
        let mut rows_of = Vec::new();
        for rows in passes.into_iter().map(Arc::new) {
            for one in selections.iter().filter(|_| !rows.is_empty()) {
                let is_computed = one.table.columns.computes_key_or_route();
                let key = is_computed.then(|| self.key_number(&one.table, &rows, keys));
                let has_commit_times =
                    self.has_commit_times && !updated_tables.contains(&one.table.oid());
                let sql =
                    query::select_in_order(&self.narrow(one, &rows), has_commit_times, key, read);
                statements.push((Arc::clone(&one.table), sql));
                rows_of.push(Arc::clone(&rows));
            }
        }
        self.queue(statements);
        self.wanted = rows_of;
    }

    /// Reads the selected rows to their end, without a warning about their order.
    pub(crate) async fn preview(
        &mut self,
        mut visit: impl FnMut(&RowDetails<'_>),
    ) -> Result<(), Failure> {
        let doubts = std::mem::take(&mut self.unreported_doubts);
        while self.ask().await? {
            match self.next_row()? {
                Some(RowEvent::Row(_, details)) => visit(&details),
                Some(RowEvent::Relation(_)) => {}
                None => {
                    // Other tasks keep sessions alive, and must not starve.
                    tokio::task::yield_now().await;
                    self.fill().await?;
                }
            }
        }
        self.unreported_doubts = doubts;
        Ok(())
    }

    /// A selection of only these rows of `selection`, if they are few. Otherwise `selection` itself.
    pub(crate) fn narrow(&self, selection: &Selection, rows: &HashSet<RowId>) -> Selection {
        if rows.len() > FETCHED_BY_TID {
            return selection.clone();
        }
        let oids = self.oids_by_number(&selection.table);
        let mut tids = Tids::new();
        for id in rows {
            if let Some(oid) = oids.get(&(id >> TID_BITS)) {
                tids.entry(*oid).or_default().push(tid_of(*id));
            }
        }
        let mut condition = Condition::At(tids);
        // Postgres uses a buffer ring for a scan of this size, but never for fetches by `ctid`.
        let blocks: HashSet<u64> = rows.iter().map(|id| id >> ITEM_BITS).collect();
        if self.hashes_lists && blocks.len() as u64 > self.shared_buffers / 4 {
            condition = Condition::Sequential(Box::new(condition));
        }
        Selection {
            table: Arc::clone(&selection.table),
            conditions: vec![condition],
        }
    }

    /// An SQL expression for the number in `keys` of each of `rows`.
    fn key_number(
        &self,
        table: &ComparedTable,
        rows: &HashSet<RowId>,
        keys: &KeyNumbers,
    ) -> String {
        let oids = self.oids_by_number(table);
        let numbered = keys.iter().filter_map(|(id, number)| {
            let oid = oids.get(&(id >> TID_BITS))?;
            rows.contains(id).then(|| (*oid, tid_of(*id), *number))
        });
        key_numbers::expression(numbered)
    }

    /// The OIDs of the table, its partitions and children, by their numbers in a [`RowId`].
    fn oids_by_number(&self, table: &ComparedTable) -> FastMap<u64, Oid> {
        let numbered = |oid: Oid| Some((*self.table_numbers.get(&oid)?, oid));
        table.member_oids().filter_map(numbered).collect()
    }

    fn start(&mut self, selections: &[Selection], sql: impl Fn(&Selection) -> String) {
        let statements = selections
            .iter()
            .map(|one| (Arc::clone(&one.table), sql(one)));
        self.queue(statements.collect());
    }

    fn queue(&mut self, statements: Vec<(Arc<ComparedTable>, String)>) {
        let (tables, statements): (Vec<_>, Vec<_>) = statements.into_iter().unzip();
        let states = tables.iter().map(|table| table.state.clone());
        self.snapshot.queue(states.zip(statements).collect());
        self.waiting = tables.into_iter().enumerate().collect();
        self.wanted = Vec::new();
        self.is_brief = false;
    }

    /// Sends the next queued statement if none is running. Returns `false` once all statements have been
    /// read.
    pub(crate) async fn ask(&mut self) -> Result<bool, Failure> {
        self.snapshot.ask().await
    }

    /// Waits for more bytes from the server, unless a row is ready to be returned.
    pub(crate) async fn fill(&mut self) -> Result<(), Failure> {
        match self.deferred {
            Some(_) => Ok(()),
            None => self.snapshot.fill().await,
        }
    }

    pub(crate) fn progress(&self) -> SnapshotProgress {
        self.snapshot.progress()
    }

    /// The next received row or table description as an event of the stream; `None` asks for
    /// [`OutboxReader::fill`].
    pub(crate) fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure> {
        Ok(self.next_row()?.map(|event| match event {
            RowEvent::Relation(relation) => Event::Relation(relation),
            RowEvent::Row(change, _) => Event::Change(change),
        }))
    }

    /// The next row among the bytes received; `None` asks for [`OutboxReader::fill`].
    pub(crate) fn next_row(&mut self) -> Result<Option<RowEvent<'_>>, Failure> {
        let Some(range) = self.next_wanted()? else {
            return Ok(None);
        };
        let undescribed = || Failure::internal("read a row of an unexpected table");
        let current = self.current.as_ref().ok_or_else(undescribed)?;
        let (new, extras) = self.snapshot.tuple(range.clone()).split_last(EXTRA_COLUMNS);
        let tableoid = parse(extras, Extra::TableOid).ok_or_else(undescribed)?;
        if let Entry::Vacant(entry) = self.relations.entry(tableoid) {
            let relation = current
                .table
                .relation(tableoid, &current.description)
                .ok_or_else(undescribed)?;
            let relation = Arc::new(relation);
            entry.insert(Arc::clone(&relation));
            let next_number = self.table_numbers.len() as u64;
            self.table_numbers.entry(tableoid).or_insert(next_number);
            self.deferred = Some(range);
            return Ok(Some(RowEvent::Relation(relation)));
        }
        let place = place(extras).unwrap_or_default();
        let doubt = text(extras, Extra::Doubt);
        let details = RowDetails {
            selection: current.index,
            id: self.row_id(tableoid, place.tid).ok_or_else(undescribed)?,
            xid: self.widen_xid(parse(extras, Extra::Xmin).unwrap_or(Xid::INVALID)),
            place,
            time: text(extras, Extra::Time),
            commit_time: text(extras, Extra::CommitTime),
            version: parse(extras, Extra::Version),
            sequence: parse(extras, Extra::Sequence),
            is_sent: extras.cell(Extra::Sent as usize).is_true(),
            is_in_insert_order: doubt.is_none(),
        };
        // Before the row is published, so that an interrupted run has warned too.
        let is_raised = |(code, _): &mut (&str, _)| doubt == Some(code.as_bytes());
        for (_, cause) in self.unreported_doubts.extract_if(.., is_raised) {
            warn!(
                LogCode::RecoveryOrderUnknown,
                "the order of recovered events is not guaranteed: {cause}"
            );
        }
        let change = Change {
            relation: self.relations.get(&tableoid).ok_or_else(undescribed)?,
            operation: Operation::Read { new },
            lsn: self.lsn,
            commit: None,
        };
        Ok(Some(RowEvent::Row(change, details)))
    }

    fn next_wanted(&mut self) -> Result<Option<Range<usize>>, Failure> {
        if let Some(range) = self.deferred.take() {
            return Ok(Some(range));
        }
        while let Some(step) = self.snapshot.step()? {
            match step {
                Step::Relation(description) => {
                    let next = self.waiting.pop_front();
                    self.current = next.map(|(index, table)| CurrentStatement {
                        index,
                        table,
                        description,
                    });
                    self.relations.clear();
                }
                Step::Row(range) => {
                    let (_, extras) = self.snapshot.tuple(range.clone()).split_last(EXTRA_COLUMNS);
                    let id = || self.row_id(parse(extras, Extra::TableOid)?, place(extras)?.tid);
                    let is_among = |ids: &HashSet<RowId>| id().is_some_and(|id| ids.contains(&id));
                    let wanted = self
                        .current
                        .as_ref()
                        .and_then(|current| self.wanted.get(current.index));
                    if wanted.is_none_or(|ids| is_among(ids)) {
                        return Ok(Some(range));
                    }
                }
            }
        }
        Ok(None)
    }

    /// The id of the row with this `ctid` in the table `tableoid`; `None` if no row of that table has been
    /// read.
    fn row_id(&self, tableoid: Oid, Tid { block, item }: Tid) -> Option<RowId> {
        let table = self.table_numbers.get(&tableoid)?;
        Some(table << TID_BITS | u64::from(block) << ITEM_BITS | u64::from(item))
    }
}

fn tid_of(id: RowId) -> Tid {
    Tid {
        block: (id >> ITEM_BITS) as u32,
        item: (id % (1 << ITEM_BITS)) as u16,
    }
}

fn text(extras: Tuple<'_>, column: Extra) -> Option<&[u8]> {
    match extras.cell(column as usize) {
        Cell::Text(bytes) => Some(bytes),
        Cell::Null | Cell::Unchanged => None,
    }
}

fn parse<T: std::str::FromStr>(extras: Tuple<'_>, column: Extra) -> Option<T> {
    std::str::from_utf8(text(extras, column)?)
        .ok()?
        .parse()
        .ok()
}

fn place(extras: Tuple<'_>) -> Option<RowPlace> {
    let ctid = std::str::from_utf8(text(extras, Extra::Ctid)?).ok()?;
    let (block, item) = ctid.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    Some(RowPlace {
        command: parse(extras, Extra::Cmin)?,
        tid: Tid {
            block: block.parse().ok()?,
            item: item.parse().ok()?,
        },
    })
}
