//! Rows that existed before the slot, read under the slot's exported snapshot.
//!
//! Each table is one plain SELECT over our own connection, read as it arrives: the socket is the
//! only cursor, so memory does not depend on the table's size, and rows have the stream's layout
//! without being copied. The server sorts the rows of an outbox first.

pub(super) mod existing_rows;
pub(super) mod locks;
mod order;
mod projection;
pub(super) mod slot_rows;
mod sorted_reads;

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::RouteTable;
use super::catalog::changes::rewritten;
use super::catalog::{Catalog, Publication, Table};
use super::row::{Change, Event, Operation, Relation};
use super::row_access::without_children;
use crate::common::diagnostic;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::table::Oid;
use crate::config::{Database, Pattern, SourceConnector};
use crate::postgres::protocol::{parse_data_row, parse_described_columns};
use crate::postgres::row::{Cell, Span, Tuple};
use crate::postgres::{
    BACKEND, BlockingWatch, Connection, Doing, LockTimeout, Purpose, QueryResult, Session,
    identifier, literal, sqlstate, unexpected_tag,
};
use locks::{
    LockOutcome, RELEASE_LOCKS, SAVEPOINT, SnapshotLocks, lock_for_override, lock_with_children,
};
use order::PART_COLUMN;
use projection::Projection;
use slot_rows::SlotRows;
use sorted_reads::SortedRead;

/// SQL for the id from which on the current snapshot sees no transaction.
///
/// That is `xmax`, except in the snapshot that a new slot exports. Its `xmax` ignores the transactions that were open
/// when the slot's creation began, including the savepoints that they set later, which have newer ids. Its `xmin` is
/// the oldest id that was open at the end, so it can exceed `xmax`, and the rows of those savepoints lie in between.
pub(super) const FIRST_UNSEEN_XID: &str = "greatest(txid_snapshot_xmin(txid_current_snapshot()), \
    txid_snapshot_xmax(txid_current_snapshot()))";

/// How many tables and partitions one search for rows locks at most.
const TABLES_PER_SEARCH: usize = 100;

/// The rows of all outbox tables at one moment.
pub(crate) struct SnapshotReader {
    connection: Connection,
    at: ResumePoint,
    /// The statements to read, each with its table.
    waiting: VecDeque<(Table, String)>,
    /// The statements that replace some of those, by the OID of their first table.
    sorted_reads: HashMap<Oid, SortedRead>,
    current: RunningRead,
    state: State,
    spans: Vec<Span>,
    /// The OIDs of the tables with a statement of the operator's.
    overridden: HashSet<Oid>,
    /// The OIDs of the tables whose rows need a projection, each with the generated columns that its stream lacks.
    projected: HashMap<Oid, Vec<String>>,
    /// That of the table being read.
    projection: Option<Projection>,
    progress: SnapshotProgress,
    /// The OIDs of the tables that were read last, until they have been checked for a rewrite.
    unchecked: Vec<Oid>,
    /// See [`SnapshotReader::yield_to_locks`].
    releases_locks: bool,
    /// Set for a sample, which may miss the rows of a table that is rewritten meanwhile, and for a table
    /// that was checked beforehand.
    pub(crate) ignores_rewrites: bool,
    /// Set for a sample, whose reader would look up every announced table in the catalog.
    pub(crate) omits_empty_tables: bool,
    /// No search for rows begins before so many tables are done.
    next_search: usize,
    /// Each table is locked before its statement runs, and released after its rows.
    locks_each_table: bool,
    locks: SnapshotLocks,
    blocking_watch: BlockingWatch,
    /// The rows to skip, because the stream will deliver them.
    slot_rows: Option<SlotRows>,
}

/// The statement that was sent last.
#[derive(Default)]
struct RunningRead {
    /// The tables that it reads, each with its unsorted statement.
    tables: Vec<(Table, String)>,
    /// It is a [`SortedRead`] that has returned no row yet.
    is_sorting: bool,
    /// The description of each of the tables.
    relations: Vec<Arc<Relation>>,
    /// How many of the descriptions have been handed out.
    announced: usize,
    /// The number of leading columns that only serve the order.
    order_columns: usize,
}

/// How far a snapshot has come.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SnapshotProgress {
    /// Tables to read.
    pub(crate) tables_total: usize,
    /// Tables read to their end.
    pub(crate) tables_done: usize,
    /// The table being read, `schema.table`.
    pub(crate) table: Option<String>,
    /// Rows handed out so far, of all tables.
    pub(crate) rows: u64,
    /// The planner's estimate of all rows, where it has one for every table.
    pub(crate) estimated_rows: Option<u64>,
}

#[derive(Debug)]
enum State {
    /// No statement is running.
    Between,
    /// A statement was sent; its columns are not described yet.
    Asked,
    /// Rows arrive.
    Reading(Arc<Relation>),
}

pub(super) enum Step {
    Relation(Arc<Relation>),
    Row(Range<usize>),
}

impl SnapshotReader {
    /// Opens a transaction under the exported snapshot and decides what to read.
    ///
    /// # Errors
    /// The server cannot be reached or refuses; the snapshot is gone because the connection that
    /// exported it is (both as their SQLSTATE says).
    pub(crate) async fn start(
        db: &Database,
        connector: &SourceConnector,
        snapshot_name: Option<&str>,
        at: ResumePoint,
    ) -> Result<SnapshotReader, Failure> {
        let mut reader = Self::begin(db, snapshot_name, at).await?;
        let session = Session::open(db, "snapshot catalog").await?;
        reader.queue_tables(&session, connector).await?;
        Ok(reader)
    }

    /// As [`SnapshotReader::start`], but reads the catalog through `session`.
    pub(crate) async fn start_with(
        session: &Session,
        connector: &SourceConnector,
        snapshot_name: Option<&str>,
        at: ResumePoint,
    ) -> Result<SnapshotReader, Failure> {
        let mut reader = Self::begin(&connector.database, snapshot_name, at).await?;
        reader.queue_tables(session, connector).await?;
        Ok(reader)
    }

    async fn queue_tables(
        &mut self,
        session: &Session,
        connector: &SourceConnector,
    ) -> Result<(), Failure> {
        let tables = statements(session, connector).await?;
        let estimated_rows = estimate(&tables);
        let overridden = tables
            .iter()
            .filter(|it| select_override(connector, &it.0).is_some());
        self.overridden = overridden.map(|(table, _)| table.oid).collect();
        if connector.change_events.is_some() && !self.overridden.is_empty() {
            let publication = Catalog::new(session).publication_of(connector).await?;
            for (table, _) in &tables {
                if self.overridden.contains(&table.oid) {
                    let unsent = publication.unsent_generated(table);
                    self.projected.insert(table.oid, unsent);
                }
            }
        }
        self.query("set a savepoint", SAVEPOINT).await?;
        self.locks_each_table = true;
        self.queue(tables);
        self.progress.estimated_rows = estimated_rows;
        Ok(())
    }

    /// Opens the transaction, with nothing to read yet.
    pub(super) async fn begin(
        db: &Database,
        snapshot_name: Option<&str>,
        at: ResumePoint,
    ) -> Result<SnapshotReader, Failure> {
        let mut connection = Connection::open(db, Purpose::Snapshot).await?;
        for statement in &db.initial_statements {
            let attempt = "run a statement of database.initial.statements";
            connection
                .query(attempt, Doing::Anything, statement)
                .await?;
        }
        let begin = [
            // Big tables would otherwise be read from wherever another scan is, out of order.
            "SET synchronize_seqscans = off",
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY",
        ];
        let attempt = "begin the snapshot";
        let backend = connection.query(attempt, Doing::Anything, BACKEND).await?;
        for statement in begin {
            connection
                .query(attempt, Doing::Anything, statement)
                .await?;
        }
        if let Some(name) = snapshot_name {
            let import = format!("SET TRANSACTION SNAPSHOT {}", literal(name));
            connection
                .query(attempt, Doing::ImportingSnapshot, &import)
                .await?;
        }
        Ok(Self {
            connection,
            at,
            waiting: VecDeque::new(),
            sorted_reads: HashMap::new(),
            current: RunningRead::default(),
            state: State::Between,
            spans: Vec::new(),
            overridden: HashSet::new(),
            projected: HashMap::new(),
            projection: None,
            progress: SnapshotProgress::default(),
            unchecked: Vec::new(),
            releases_locks: false,
            ignores_rewrites: false,
            omits_empty_tables: false,
            next_search: 1,
            locks_each_table: false,
            locks: SnapshotLocks::default(),
            blocking_watch: BlockingWatch::start(db, &backend.row::<String>()?),
            slot_rows: None,
        })
    }

    /// Takes the transaction's snapshot now, instead of at the first table.
    pub(crate) async fn take_snapshot(&mut self) -> Result<(), Failure> {
        self.query("take the snapshot", "SELECT 1").await.map(drop)
    }

    /// The tables that are still to be read.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.waiting.iter().map(|(table, _)| table)
    }

    /// Before anything is read: removes the tables with these OIDs, and returns their names.
    pub(crate) fn leave_out(&mut self, oids: &[Oid]) -> Vec<String> {
        let oids: HashSet<Oid> = oids.iter().copied().collect();
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let (left_out, kept): (Vec<_>, _) = waiting.partition(|it| oids.contains(&it.0.oid));
        let estimated_rows = estimate(&kept);
        self.queue(kept);
        self.progress.estimated_rows = estimated_rows;
        left_out.iter().map(|(table, _)| table.label()).collect()
    }

    /// Makes the reader return the rows of each outbox in order. Call this after [`SnapshotReader::leave_out`], and
    /// before anything is read.
    pub(crate) async fn sort_outboxes(
        &mut self,
        session: &Session,
        connector: &SourceConnector,
        route_table: RouteTable,
    ) -> Result<(), Failure> {
        self.sorted_reads =
            sorted_reads::plan(session, connector, route_table, &mut self.waiting).await?;
        Ok(())
    }

    /// From now on, releases its table locks after each statement, and ends the transaction if another
    /// session waits for it nevertheless.
    pub(crate) async fn yield_to_locks(&mut self, session: &Session) -> Result<(), Failure> {
        self.query("set a savepoint", SAVEPOINT).await?;
        self.releases_locks = true;
        self.blocking_watch.yield_through(session.clone());
        Ok(())
    }

    /// Sets the statements to read next, each with its table.
    pub(super) fn queue(&mut self, statements: Vec<(Table, String)>) {
        self.progress = SnapshotProgress {
            tables_total: statements.len(),
            ..SnapshotProgress::default()
        };
        self.waiting = statements.into();
    }

    /// Adds a statement for a table that was [skipped](SnapshotReader::skip_table).
    pub(super) fn queue_again(&mut self, statement: (Table, String)) {
        self.progress.tables_done -= 1;
        self.waiting.push_back(statement);
    }

    pub(super) fn next_statement(&self) -> Option<&(Table, String)> {
        self.waiting.front()
    }

    pub(super) fn skip_table(&mut self) {
        if let Some((table, _)) = self.waiting.pop_front() {
            self.sorted_reads.remove(&table.oid);
        }
        self.progress.tables_done += 1;
    }

    /// Whether a statement is running.
    pub(super) fn is_busy(&self) -> bool {
        !matches!(self.state, State::Between)
    }

    /// Releases the previous table, and tries to lock the next one. `None` if there is none.
    pub(super) async fn lock_next_table(&mut self) -> Result<Option<LockOutcome>, Failure> {
        let Some((first, _)) = self.waiting.front() else {
            self.query("release the last table", RELEASE_LOCKS).await?;
            return Ok(None);
        };
        let sorted = self.sorted_reads.get(&first.oid);
        let locks: Vec<String> = self
            .waiting
            .iter()
            .take(sorted.map_or(1, |read| read.tables))
            .map(|(table, sql)| {
                if self.overridden.contains(&table.oid) {
                    lock_for_override(table, sql)
                } else {
                    format!("{sql} LIMIT 0")
                }
            })
            .collect();
        self.progress.table = Some(first.label());
        self.try_lock(&locks.join("; ")).await.map(Some)
    }

    /// Locks the tables together until the transaction ends, so that no later statement waits for one of them
    /// while it holds another. Those statements report a missing table or privilege.
    pub(super) async fn keep_locked(&mut self, tables: &[&Table]) -> Result<(), Failure> {
        let locks: Vec<String> = tables.iter().copied().map(lock_with_children).collect();
        let locks = locks.join("; ");
        self.query("set a savepoint", SAVEPOINT).await?;
        while self.try_lock(&locks).await? == LockOutcome::Busy {
            self.locks.pause().await;
        }
        Ok(())
    }

    async fn try_lock(&mut self, sql: &str) -> Result<LockOutcome, Failure> {
        let attempt = self.attempt();
        let outcome = self
            .locks
            .try_lock(&mut self.connection, &attempt, sql)
            .await;
        outcome.map_err(|failure| self.blocking_watch.explain(failure))
    }

    /// Runs a query with a small result under the snapshot, while no table is being read.
    pub(super) async fn query(&mut self, attempt: &str, sql: &str) -> Result<QueryResult, Failure> {
        let sql = self.with_lock_release(sql);
        let rows = self.connection.query(attempt, Doing::Anything, &sql).await;
        rows.map_err(|failure| self.blocking_watch.explain(failure))
    }

    fn with_lock_release(&self, sql: &str) -> String {
        if self.releases_locks {
            format!("{sql}; {RELEASE_LOCKS}")
        } else {
            sql.to_owned()
        }
    }

    /// The row that [`SnapshotReader::step`] has just returned.
    pub(super) fn tuple(&self, row: Range<usize>) -> Tuple<'_> {
        Tuple::new(self.connection.buffer.bytes(row), &self.spans)
    }

    /// The LSN of all rows.
    pub(super) fn lsn(&self) -> Lsn {
        self.at.lsn()
    }

    /// How far it has come.
    pub(crate) fn progress(&self) -> SnapshotProgress {
        self.progress.clone()
    }

    /// Waits until [`SnapshotReader::next_event`] has something to read. While no statement is running,
    /// it only waits until a locked table is due for another try. Cancel-safe.
    ///
    /// # Errors
    /// The connection broke.
    pub(crate) async fn fill(&mut self) -> Result<(), Failure> {
        if !self.is_busy() {
            self.locks.pause().await;
            return Ok(());
        }
        let filled = self.connection.fill_response().await;
        filled.map_err(|failure| self.blocking_watch.explain(failure))
    }

    /// Asks for the next table unless a statement is running; `false` when all rows of all tables
    /// were handed out. Not to be cancelled: a statement may be half sent.
    ///
    /// # Errors
    /// The connection broke.
    pub(crate) async fn ask(&mut self) -> Result<bool, Failure> {
        if self.is_busy() {
            return Ok(true);
        }
        self.check_last_table().await?;
        // A table that was not announced had no rows, and thousands more may follow.
        if self.omits_empty_tables && self.current.announced == 0 {
            self.skip_empty_tables().await?;
        }
        if self.locks_each_table && self.lock_next_table().await? == Some(LockOutcome::Busy) {
            return Ok(true);
        }
        self.read_next_table().await
    }

    /// Skips to the next table that has rows, or a statement of the operator's.
    async fn skip_empty_tables(&mut self) -> Result<(), Failure> {
        while self.progress.tables_done >= self.next_search {
            let mut cases = Vec::new();
            let mut locks = 0;
            for (table, sql) in &self.waiting {
                locks += table.with_partitions().count();
                if locks > TABLES_PER_SEARCH || self.overridden.contains(&table.oid) {
                    break;
                }
                cases.push(format!("WHEN EXISTS ({sql}) THEN {}", cases.len()));
            }
            if cases.is_empty() {
                break;
            }
            let timeout = LockTimeout::Short.for_transaction();
            let search = cases.join(" ");
            let sql = format!("{RELEASE_LOCKS}; {timeout}; SELECT CASE {search} END");
            let with_rows: Option<usize> = match self.query("search for rows", &sql).await {
                Ok(result) => result.row()?,
                Err(failure) if sqlstate(&failure).is_none() => return Err(failure),
                // A locked or unreadable table must only matter if the sample reaches it, so these are read one by one.
                Err(_) => {
                    self.next_search = self.progress.tables_done + cases.len();
                    break;
                }
            };
            for _ in 0..with_rows.unwrap_or(cases.len()) {
                self.skip_table();
            }
            if with_rows.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Sends the next table's statement; `false` if there is none.
    pub(super) async fn read_next_table(&mut self) -> Result<bool, Failure> {
        let Some((table, sql)) = self.waiting.front() else {
            self.progress.table = None;
            return Ok(false);
        };
        self.progress.table = Some(table.label());
        // With `off`, a policy that would filter the query is an error instead. That covers a policy
        // added since the check, and other tables that an overridden statement reads.
        let row_security = table.row_security;
        let sorted = self.sorted_reads.remove(&table.oid);
        let sql = sorted.as_ref().map_or(sql, |read| &read.sql);
        let sql = format!("SET LOCAL row_security = {row_security}; {sql}");
        let count = sorted.as_ref().map_or(1, |read| read.tables);
        self.current = RunningRead {
            tables: self.waiting.drain(..count).collect(),
            is_sorting: sorted.is_some(),
            ..RunningRead::default()
        };
        self.unchecked.clear();
        if !self.ignores_rewrites {
            self.unchecked
                .extend(self.current.tables.iter().map(|(table, _)| table.oid));
        }
        self.state = State::Asked;
        let sent = self.connection.send_query(&sql).await;
        sent.map(|()| true)
            .map_err(|failure| self.blocking_watch.explain(failure))
    }

    pub(super) async fn check_last_table(&mut self) -> Result<(), Failure> {
        while let Some(oid) = self.unchecked.pop() {
            self.verify_not_rewritten(oid).await?;
        }
        Ok(())
    }

    /// Those of the table, its partitions and children that have got a new file since the snapshot was taken.
    pub(super) async fn rewritten(&mut self, oid: Oid) -> Result<Vec<Oid>, Failure> {
        let attempt = self.attempt();
        self.query(&attempt, &rewritten(oid)).await?.rows()
    }

    /// Fails if the table, a partition or a child has got a new file since the snapshot was taken. After
    /// `ALTER TABLE` has rewritten a table, it looks empty to an older snapshot.
    pub(super) async fn verify_not_rewritten(&mut self, oid: Oid) -> Result<(), Failure> {
        let attempt = self.attempt();
        if self.rewritten(oid).await?.is_empty() {
            Ok(())
        } else {
            Err(Failure::retriable(format!(
                "{attempt}: the table was rewritten or truncated meanwhile, so rows may be hidden"
            ))
            .coded(LogCode::SnapshotTableChanged))
        }
    }

    /// The next event among the bytes received; `None` asks for [`SnapshotReader::fill`].
    ///
    /// # Errors
    /// The server reported an error, or what it sent cannot be understood.
    pub(crate) fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure> {
        let Some(step) = self.step()? else {
            return Ok(None);
        };
        Ok(Some(match step {
            Step::Relation(relation) => Event::Relation(relation),
            Step::Row(row) => Event::Change(Change {
                relation: self.reading()?,
                operation: Operation::Read {
                    new: self.tuple(row),
                },
                lsn: self.at.lsn(),
                commit: None,
            }),
        }))
    }

    /// Ends the transaction and the connection.
    pub(crate) async fn close(self) {
        self.connection.terminate().await;
    }

    fn reading(&self) -> Result<&Arc<Relation>, Failure> {
        match &self.state {
            State::Reading(relation) => Ok(relation),
            State::Between | State::Asked => {
                Err(Failure::internal("a snapshot row came before its columns"))
            }
        }
    }

    pub(super) fn step(&mut self) -> Result<Option<Step>, Failure> {
        // The first table is always announced, because a row's record says whether another table came before.
        let awaits_row = self.omits_empty_tables && self.progress.tables_done > 0;
        if !awaits_row && let Some(step) = self.announce_table() {
            return Ok(Some(step));
        }
        while let Some(frame) = self.connection.peek()? {
            if awaits_row
                && frame.tag == b'D'
                && let Some(step) = self.announce_table()
            {
                return Ok(Some(step));
            }
            self.connection.buffer.consume(&frame);
            match frame.tag {
                b'D' => {
                    self.row(frame.body.clone())?;
                    if let (Some(rows), State::Reading(relation)) =
                        (&mut self.slot_rows, &self.state)
                        && rows.take(
                            relation,
                            Tuple::new(
                                self.connection.buffer.bytes(frame.body.clone()),
                                &self.spans,
                            ),
                        )
                    {
                        self.progress.rows -= 1;
                        continue;
                    }
                    return Ok(Some(Step::Row(frame.body)));
                }
                b'T' => {
                    self.describe(frame.body)?;
                    if !awaits_row {
                        return Ok(self.announce_table());
                    }
                }
                b'E' => {
                    let error = self.connection.error(&frame)?;
                    let failure = error.into_failure(&self.attempt(), Doing::Anything);
                    if !self.current.is_sorting || !may_be_due_to_sort(&failure) {
                        return Err(self.blocking_watch.explain(failure));
                    }
                    self.read_unsorted(&failure);
                }
                b'Z' => {
                    self.state = State::Between;
                    self.progress.tables_done += self.current.tables.len();
                    return Ok(None);
                }
                b'C' | b'N' | b'S' => {}
                tag => return Err(unexpected_tag(&self.attempt(), tag)),
            }
        }
        Ok(None)
    }

    /// The next description of the running statement's tables. All of them precede its rows.
    fn announce_table(&mut self) -> Option<Step> {
        let relation = Arc::clone(self.current.relations.get(self.current.announced)?);
        self.current.announced += 1;
        Some(Step::Relation(relation))
    }

    /// Queues the tables of a failed sort again. Locking the first one rolls the failed statement back.
    fn read_unsorted(&mut self, failure: &Failure) {
        warn!(
            LogCode::SnapshotUnsorted,
            error = %failure,
            "Postgres cannot sort the outbox, so the snapshot may publish the events of a key out of order"
        );
        self.unchecked.clear();
        for statement in std::mem::take(&mut self.current).tables.into_iter().rev() {
            self.waiting.push_front(statement);
        }
    }

    pub(super) fn attempt(&self) -> String {
        let table = self.progress.table.as_deref().unwrap_or("the tables");
        format!("read {table} for the snapshot")
    }

    fn row(&mut self, body: Range<usize>) -> Result<(), Failure> {
        let described = self.reading()?.columns.len();
        let columns = self.projection.as_ref().map_or(described, |it| it.width);
        self.spans.clear();
        let bytes = self.connection.buffer.bytes(body);
        let parsed = parse_data_row(bytes, &mut self.spans);
        parsed.map_err(|error| Failure::internal(self.attempt()).caused_by(error))?;
        self.current.is_sorting = false;
        if self.current.order_columns > 0 {
            let part = Tuple::new(bytes, &self.spans).cell(self.current.order_columns - 1);
            let relation = self.current.relation_of(part).ok_or_else(|| {
                Failure::internal(format!("{}: a row of an unknown table", self.attempt()))
            })?;
            self.state = State::Reading(relation);
            self.spans.drain(..self.current.order_columns);
        }
        if self.spans.len() != columns {
            return Err(Failure::internal(format!(
                "{}: a row of {} columns where {columns} were described",
                self.attempt(),
                self.spans.len()
            )));
        }
        if let Some(projection) = &self.projection {
            projection.apply(&mut self.spans);
        }
        self.progress.rows += 1;
        Ok(())
    }

    fn describe(&mut self, body: Range<usize>) -> Result<(), Failure> {
        let bytes = self.connection.buffer.bytes(body);
        let mut described = parse_described_columns(bytes)
            .map_err(|error| Failure::internal(self.attempt()).caused_by(error))?;
        let (State::Asked, Some((table, _))) = (&self.state, self.current.tables.first()) else {
            return Err(Failure::internal(format!(
                "{}: columns were described twice",
                self.attempt()
            )));
        };
        self.current.order_columns = described
            .iter()
            .position(|(column, _)| column.name == PART_COLUMN)
            .map_or(0, |position| position + 1);
        described.drain(..self.current.order_columns);
        // The columns of a union have no origin.
        let is_union = self.current.tables.len() > 1;
        let mut columns = Vec::from_iter(described.into_iter().map(|(mut column, origin)| {
            // A query describes a domain by its base type, unlike the stream.
            if (is_union || origin == table.oid)
                && let Some(declared) = table.column(&column.name)
                && declared.is_domain
            {
                column.type_oid = declared.type_oid;
                column.type_modifier = declared.type_modifier;
            }
            column
        }));
        self.projection = None;
        if let Some(unsent) = self.projected.get(&table.oid) {
            let (projection, of_table) = Projection::new(table, &columns, unsent)?;
            self.projection = Some(projection);
            columns = of_table;
        }
        self.current.relations = self
            .current
            .tables
            .iter()
            .map(|(table, _)| Arc::new(table.relation(table.name.clone(), columns.clone())))
            .collect();
        self.state = State::Reading(Arc::clone(&self.current.relations[0]));
        Ok(())
    }
}

impl RunningRead {
    /// The table of a row with this value in [`PART_COLUMN`].
    fn relation_of(&self, part: Cell<'_>) -> Option<Arc<Relation>> {
        let Cell::Text(digits) = part else {
            return None;
        };
        let index: usize = std::str::from_utf8(digits).ok()?.parse().ok()?;
        self.relations.get(index).cloned()
    }
}

/// Whether the unsorted statements may succeed: the sort has lacked disk space or has exceeded a limit, or a column
/// cannot be read or compared. If the cause is another, they report it.
fn may_be_due_to_sort(failure: &Failure) -> bool {
    sqlstate(failure).is_some_and(|code| matches!(code.get(..2), Some("0A" | "42" | "53" | "54")))
}

/// Checks that a snapshot would see every row.
pub(crate) async fn check_snapshot(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    tables_to_read(session, connector).await.map(drop)
}

/// As [`check_snapshot`], and checks that the role may read the partitions that are published under their own names.
/// They do not inherit their root's privileges. The snapshot leaves out the OIDs in `detached`.
pub(crate) async fn check_snapshot_and_partitions(
    session: &Session,
    connector: &SourceConnector,
    detached: &BTreeSet<Oid>,
) -> Result<(), Failure> {
    let (mut tables, publication) = tables_to_read(session, connector).await?;
    tables.retain(|it| !it.may_select && !it.ancestors.is_empty() && !detached.contains(&it.oid));
    // Another statement or a column list may need fewer privileges.
    tables
        .retain(|it| select_override(connector, it).is_none() && !publication.has_column_list(it));
    if tables.is_empty() || connector.recovery.unsent_condition.is_some() {
        return Ok(());
    }
    let user = &connector.database.user;
    Err(
        Failure::config("permission denied: the snapshot reads each partition under its own name")
            .steps(tables.iter().flat_map(|table| table.grant_steps(user)))
            .coded(LogCode::PostgresPrivilegeMissing),
    )
}

/// A connector that `marks` rows also changes them, so only the step helps it.
pub(super) fn reject_row_security(
    tables: &[Table],
    user: &str,
    marks: bool,
) -> Result<(), Failure> {
    let labels: Vec<String> = tables
        .iter()
        .filter(|table| table.has_hidden_rows())
        .map(Table::label)
        .collect();
    if labels.is_empty() {
        return Ok(());
    }
    let user = identifier(user);
    let summary = format!(
        "row-level security may hide rows of {} from role {user}",
        labels.join(", ")
    );
    let bypass = format!("ALTER ROLE {user} BYPASSRLS");
    let mut failure = Failure::config(summary);
    if !marks {
        failure = failure.caveat(
            "If no restrictive policy applies, a policy that lets the role select every row is \
             enough. Streaming is not affected, so snapshot.mode=no_data needs no change, but \
             then the existing rows are not published. Change events also need every row once an \
             update omits a large value.",
        );
    }
    Err(failure
        .step(diagnostic::Step::sql("Let the role see every row", bypass))
        .coded(LogCode::RowSecurityHidesRows))
}

/// The tables under the names that the stream will use: of a partitioned table the root if the
/// publication publishes by root, else its leaves.
pub(super) async fn tables_to_read(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(Vec<Table>, Publication), Failure> {
    let catalog = Catalog::new(session);
    let publication = catalog.publication_of(connector).await?;
    let (_, mut tables) = catalog.own_tables(&connector.tables).await?;
    if let Some(options) = &connector.change_events {
        let position = |patterns: &[Pattern], table: &Table| {
            let label = table.configured_name(&connector.tables).to_string();
            patterns.iter().position(|pattern| pattern.matches(&label))
        };
        let wanted = &options.snapshot_tables;
        tables.retain(|table| !connector.reads_only_signals(&table.name));
        tables.retain(|table| wanted.is_empty() || position(wanted, table).is_some());
        // Consumers may rely on Debezium's order, for example to see parents before their children.
        tables.sort_by_cached_key(|table| position(&connector.tables.tables.include, table));
    }
    let by_leaves = |table: &Table| {
        table.partitioned && !publication.via_root && select_override(connector, table).is_none()
    };
    let leaves = |table: &Table| -> Vec<Oid> {
        let is_taken = |leaf: &&Table| connector.tables.takes_leaf(&leaf.name);
        table.leaves().filter(is_taken).map(|it| it.oid).collect()
    };
    let oids: Vec<Oid> = tables
        .iter()
        .filter(|table| by_leaves(table))
        .flat_map(leaves)
        .collect();
    let states = catalog.tables(&oids).await?.into_iter();
    let mut states: HashMap<Oid, Table> = states.map(|leaf| (leaf.oid, leaf)).collect();
    let mut found = Vec::new();
    for table in tables {
        if by_leaves(&table) {
            for mut leaf in leaves(&table).iter().filter_map(|oid| states.remove(oid)) {
                // One statement sorts the partitions of an outbox, and an attached one may have another column order.
                if connector.change_events.is_none() {
                    leaf.columns.sort_by_key(|column| {
                        table.columns.iter().position(|own| own.name == column.name)
                    });
                }
                found.push(leaf);
            }
        } else if !is_read_with_parent(connector, &table) {
            found.push(table);
        }
    }
    let marks = connector.recovery.mark_statement.is_some();
    reject_row_security(&found, &connector.database.user, marks)?;
    Ok((found, publication))
}

/// Each table to read under its configured name, with the statement that reads what the publication sends of it.
pub(super) async fn statements(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Vec<(Table, String)>, Failure> {
    let (tables, publication) = tables_to_read(session, connector).await?;
    let filters = Catalog::new(session)
        .row_filters(&publication, &tables)
        .await?;
    Ok(tables
        .into_iter()
        .map(|mut state| {
            let sql = match select_override(connector, &state) {
                Some(sql) => sql.trim().trim_end_matches(';').to_owned(),
                None => {
                    let all_rows = select(&state, &publication);
                    match filters.get(&state.oid) {
                        Some(filter) => format!("{all_rows} WHERE {filter}"),
                        None => all_rows,
                    }
                }
            };
            state.name = state.configured_name(&connector.tables);
            (state, sql)
        })
        .collect())
}

/// The statement of `snapshot.select.statement.overrides` for a table.
pub(super) fn select_override<'c>(
    connector: &'c SourceConnector,
    table: &Table,
) -> Option<&'c String> {
    let label = connector.tables.known_as(&table.name).to_string();
    connector.snapshot.select_overrides.get(&label)
}

/// Whether the statement that overrides its parent's snapshot returns this table's rows too.
pub(super) fn is_read_with_parent(connector: &SourceConnector, table: &Table) -> bool {
    let label = table.configured_name(&connector.tables).to_string();
    let overrides = &connector.snapshot.select_overrides;
    select_override(connector, table).is_none() && overrides.contains_key(&label)
}

/// The statement that reads the columns of the stream.
pub(super) fn select(table: &Table, publication: &Publication) -> String {
    let columns = publication.columns(table);
    let columns: Vec<String> = columns.iter().map(|it| identifier(&it.name)).collect();
    // Tables that inherit from it are read separately, with their own columns.
    format!(
        "SELECT {} FROM {}",
        columns.join(", "),
        without_children(table)
    )
}

fn estimate(tables: &[(Table, String)]) -> Option<u64> {
    let mut sum = 0.0;
    for (table, _) in tables {
        let rows: f64 = table.published_as(false).iter().map(|leaf| leaf.rows).sum();
        if rows < 0.0 {
            return None;
        }
        sum += rows;
    }
    // An estimate: whole rows, and far below 2^53.
    format!("{sum:.0}").parse().ok()
}
