//! Reads the rows of incomplete updates, on a connection with the stream's text formats.
//!
//! Postgres streams a commit before queries see it, for as long as it waits for a synchronous standby, so a read
//! waits too. If walpost may itself be that standby, it waits neither for a commit nor for a lock.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::debug;

use super::later::RowVersion;
use super::statement::{Preparation, ValueStatement};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::{Database, SourceConnector};
use crate::postgres::protocol::parse_data_row;
use crate::postgres::row::{Cell, OwnedTuple, Tuple};
use crate::postgres::{
    self, Connection, Doing, LockTimeout, LockWait, Session, exclusive_locks, is_lock_conflict,
    is_unknown_table, sqlstate,
};
use crate::source::Visibility;
use crate::source::incremental::{WalEnd, is_transient};
use crate::source::row::Relation;
use crate::source::row_access::{self, Key};

const ATTEMPT: &str = "read the large values that an update omits";

/// No lock outlasts the timeout. Statistics may be missing, and a sequential scan would compare each row with
/// each key. The walsender prints money in the default locale.
const SETTINGS: &str = "SET statement_timeout = '30s'; SET jit = off; SET enable_seqscan = off; \
    SET row_security = on; SET default_transaction_isolation = 'read committed'; RESET lc_monetary";

/// A query for several rows is abandoned at this size, and aims at half of it.
const MAX_BYTES: usize = 8 << 20;

/// The size of the answers that may wait for the updates of other tables.
const MAX_WAITING_BYTES: usize = 2 * MAX_BYTES;

/// The rows of a table's first query, and the factor by which the next may have more.
const FIRST_ROWS: usize = 8;

/// A backend caches the definition of each table that it has read, until it ends.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(600);

const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// After this time, the wait for a commit is logged.
const LONG_WAIT: Duration = Duration::from_secs(10);

const INSUFFICIENT_PRIVILEGE: &str = "42501";

pub(super) struct IncompleteUpdate {
    pub(super) lsn: u64,
    pub(super) xid: Xid,
    pub(super) row: OwnedTuple,
    /// The positions of the columns to read.
    pub(super) lacking: Vec<usize>,
}

pub(super) enum Answer {
    Row(RowValues),
    /// The row as it may have been before the update's transaction.
    RowBeforeCommit(RowValues),
    /// The table has no published row with the key.
    Gone,
    Unreadable,
}

pub(super) struct RowValues {
    row: Arc<OwnedTuple>,
    /// For each column that may be used, its position in the relation and in `row`.
    positions: Vec<(usize, usize)>,
}

impl Answer {
    /// The transaction or subtransaction that has written the row, if that is known.
    fn writer(&self) -> Option<Xid> {
        let (Self::Row(values) | Self::RowBeforeCommit(values)) = self else {
            return None;
        };
        let Cell::Text(text) = values.row.as_tuple().cell(0) else {
            return None;
        };
        str::from_utf8(text).ok()?.parse().ok().map(Xid::new)
    }
}

impl RowValues {
    /// [`Cell::Unchanged`] if that column of the relation was not read.
    pub(super) fn cell(&self, column: usize) -> Cell<'_> {
        match self.positions.iter().find(|(known, _)| *known == column) {
            Some((_, position)) => self.row.as_tuple().cell(*position),
            None => Cell::Unchanged,
        }
    }
}

/// The answers to the first update that was asked for, and to some that follow it.
pub(super) struct Answers {
    pub(super) by_lsn: HashMap<u64, Answer>,
    pub(super) bytes: usize,
    /// The positions of the columns by which the rows were found; empty without a query.
    pub(super) key: Vec<usize>,
    /// See [`RowVersion::read_at`].
    read_at: Option<u64>,
}

pub(super) enum ReadOutcome {
    Answers(Answers),
    /// The read must be repeated, because another session has locked the table.
    Locked(Diagnostic),
}

impl Answers {
    /// The version of the row that answers the update at `lsn`. `None` if there is no answer, or it is unreadable.
    pub(super) fn version(&self, lsn: u64) -> Option<RowVersion> {
        match self.by_lsn.get(&lsn)? {
            Answer::Unreadable => None,
            answer => Some(RowVersion {
                writer: answer.writer(),
                read_at: self.read_at,
            }),
        }
    }

    fn without_rows(updates: &[IncompleteUpdate], answer: fn() -> Answer) -> Self {
        Self {
            by_lsn: updates
                .iter()
                .map(|update| (update.lsn, answer()))
                .collect(),
            bytes: 0,
            key: Vec::new(),
            read_at: None,
        }
    }
}

pub(super) struct ValueReader {
    database: Database,
    connector: Arc<SourceConnector>,
    connection: Option<Connection>,
    renewed: Instant,
    /// By OID.
    statements: HashMap<Oid, Box<ValueStatement>>,
    /// By OID, the most rows of a table's next query.
    limits: HashMap<Oid, usize>,
    wal_end: WalEnd,
    /// Since the last answers.
    lock_wait: Option<LockWait>,
}

/// The keys and columns that answer the first updates of a list.
struct Batch {
    /// For each of those updates, its key if it can be read.
    keys: Vec<Option<Key>>,
    columns: Vec<usize>,
    /// `None` if there is nothing to read.
    sql: Option<String>,
    key_count: usize,
}

enum Fetched {
    Rows(Vec<OwnedTuple>, usize),
    /// The table has changed since its statement was prepared.
    Outdated,
    TooLarge,
}

impl ValueReader {
    /// Connects with the first read.
    pub(super) fn new(database: Database, connector: Arc<SourceConnector>) -> Self {
        Self {
            database,
            connector,
            connection: None,
            renewed: Instant::now(),
            statements: HashMap::new(),
            limits: HashMap::new(),
            wal_end: WalEnd::default(),
            lock_wait: None,
        }
    }

    /// Waits for as long as the first update's commit is invisible. Other tables' answers of `waiting_bytes` are in
    /// memory.
    pub(super) async fn read(
        &mut self,
        relation: &Arc<Relation>,
        mut updates: &[IncompleteUpdate],
        waiting_bytes: usize,
    ) -> Result<ReadOutcome, Failure> {
        if let Some(lock_wait) = &mut self.lock_wait {
            sleep(lock_wait.next_pause()).await;
        }
        let room = MAX_WAITING_BYTES.saturating_sub(waiting_bytes);
        if room == 0 {
            updates = &updates[..updates.len().min(1)];
        }
        if self.renewed.elapsed() > CONNECTION_LIFETIME {
            self.connection = None;
            self.statements.clear();
            self.limits.clear();
            self.renewed = Instant::now();
        }
        let commits = self.wait_for_commit(updates).await?;
        let mut readable = updates;
        if !commits.may_await_walpost
            && let Some(end) = updates.iter().position(|update| commits.hides(update.xid))
        {
            readable = &updates[..end];
        }
        let mut answers = loop {
            match self.try_read(relation, readable, &commits, room).await {
                Ok(Some(answers)) => break answers,
                Ok(None) => sleep(MIN_PAUSE).await,
                Err(failure) if !is_lock_conflict(&failure) => return Err(failure),
                Err(_) if commits.may_await_walpost => {
                    break Answers::without_rows(readable, || Answer::Unreadable);
                }
                Err(_) => {
                    self.lock_wait.get_or_insert_with(|| LockWait::new(None));
                    return self.describe_lock(relation).await.map(ReadOutcome::Locked);
                }
            }
        };
        self.lock_wait = None;
        let has_other_writer = readable.iter().any(|update| {
            answers
                .version(update.lsn)
                .is_some_and(|version| version.writer != Some(update.xid))
        });
        if has_other_writer {
            let mut wal_end = std::mem::take(&mut self.wal_end);
            let connection = self.connect().await?;
            answers.read_at = Some(wal_end.read(connection).await?);
            wal_end.request_flush(connection).await?;
            self.wal_end = wal_end;
        }
        Ok(ReadOutcome::Answers(answers))
    }

    async fn describe_lock(&mut self, relation: &Relation) -> Result<Diagnostic, Failure> {
        let sql = format!(
            "{} ORDER BY granted DESC, pid LIMIT 1",
            exclusive_locks([relation.oid].into_iter())
        );
        let connection = self.connect().await?;
        let result = connection.query(ATTEMPT, Doing::Anything, &sql).await?;
        // A prepared transaction has no pid.
        let session = match result.optional_row::<Option<i32>>()?.flatten() {
            Some(pid) => format!("the session with pid {pid}"),
            None => "another session".to_owned(),
        };
        Ok(Diagnostic::new(format!(
            "an update of {} omits a large value, and {session} holds or awaits an exclusive lock on that \
             table, for example in a migration",
            relation.name
        )))
    }

    async fn connect(&mut self) -> Result<&mut Connection, Failure> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                // The initial statements may change the text formats, but not the walsender's.
                let lock_timeout = LockTimeout::Long.for_session();
                let settings = format!("{}; {lock_timeout}; {SETTINGS}", postgres::SETTINGS);
                row_access::connect(&self.database, ATTEMPT, &settings).await?
            }
        };
        Ok(self.connection.insert(connection))
    }

    async fn wait_for_commit(
        &mut self,
        updates: &[IncompleteUpdate],
    ) -> Result<Visibility, Failure> {
        let sql = Visibility::query();
        let awaited = updates.first().map_or(Xid::INVALID, |update| update.xid);
        let began = Instant::now();
        let mut has_warned = false;
        loop {
            let was_connected = self.connection.is_some();
            let connection = self.connect().await?;
            let commits = match connection.query(ATTEMPT, Doing::Anything, &sql).await {
                Ok(result) => Visibility::from_result(&result)?,
                // An idle connection may have been closed long ago.
                Err(_) if was_connected => {
                    self.connection = None;
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            if commits.may_await_walpost || !commits.hides(awaited) {
                return Ok(commits);
            }
            if !has_warned && began.elapsed() > LONG_WAIT {
                has_warned = true;
                warn!(
                    LogCode::ReplicaAwaited,
                    xid = awaited.as_u32(),
                    "an update omits a large value that cannot be read yet, because its commit waits for a \
                     synchronous standby; the stream continues when that commit is visible"
                );
            }
            sleep((began.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        }
    }

    /// `None` if it must be tried again, with another statement or with fewer rows.
    async fn try_read(
        &mut self,
        relation: &Arc<Relation>,
        updates: &[IncompleteUpdate],
        commits: &Visibility,
        room: usize,
    ) -> Result<Option<Answers>, Failure> {
        let oid = relation.oid;
        let known = self.statements.remove(&oid);
        let is_known = known
            .as_ref()
            .is_some_and(|statement| statement.relation == *relation);
        let statement = match known {
            Some(statement) if is_known => statement,
            _ => {
                let session = Session::open(&self.database, "values").await?;
                match ValueStatement::prepare(&session, &self.connector, relation).await? {
                    Preparation::Statement(statement) => statement,
                    Preparation::Outdated => return Ok(None),
                    // The catalog does not show a table that an invisible transaction has created.
                    Preparation::NoTable
                        if !commits.may_await_walpost
                            || !updates.iter().any(|update| commits.hides(update.xid)) =>
                    {
                        return Ok(Some(Answers::without_rows(updates, || Answer::Gone)));
                    }
                    Preparation::NoTable | Preparation::Unreadable => {
                        return Ok(Some(Answers::without_rows(updates, || Answer::Unreadable)));
                    }
                }
            }
        };
        let limit = self.limits.get(&oid).copied().unwrap_or(FIRST_ROWS);
        // A query takes a share of the free memory, so that no answer has to be dropped.
        let share = (limit * room / MAX_WAITING_BYTES).max(1);
        let batch = Batch::new(&statement, updates, share);
        let updates = &updates[..batch.keys.len()];
        let Some(sql) = &batch.sql else {
            // The statement is not kept, because no query has shown that it still applies.
            if is_known {
                return Ok(None);
            }
            return Ok(Some(Answers::without_rows(updates, || Answer::Unreadable)));
        };
        match self.fetch(sql, batch.key_count > 1).await {
            Ok(Fetched::Rows(rows, bytes)) => {
                let fitting = (rows.len() * (MAX_BYTES / 2)).checked_div(bytes);
                let most = (batch.key_count * FIRST_ROWS).max(limit);
                self.limits
                    .insert(oid, fitting.unwrap_or(most).clamp(1, most));
                let by_lsn = batch.answers(&statement, updates, rows, commits);
                let key = statement.key_positions();
                self.statements.insert(oid, statement);
                Ok(Some(Answers {
                    by_lsn,
                    bytes,
                    key,
                    read_at: None,
                }))
            }
            Ok(Fetched::TooLarge) => {
                self.limits.insert(oid, batch.key_count.div_ceil(4));
                self.statements.insert(oid, statement);
                Ok(None)
            }
            Ok(Fetched::Outdated) => Ok(None),
            Err(failure) if is_unknown_table(&failure) => Ok(None),
            Err(failure) if sqlstate(&failure) == Some(INSUFFICIENT_PRIVILEGE) => {
                if is_known {
                    return Ok(None);
                }
                Err(statement.missing_privilege(&self.database.user))
            }
            Err(failure) if is_lock_conflict(&failure) => {
                self.statements.insert(oid, statement);
                Err(failure)
            }
            Err(failure) if is_transient(&failure) || sqlstate(&failure).is_none() => Err(failure),
            // The key's collation or type may have been renamed, which leaves the table's version as it is.
            Err(_) if is_known => Ok(None),
            // For example, a key has an enum's former label. The server's message would quote it.
            Err(failure) => {
                debug!(sqlstate = sqlstate(&failure), "cannot {ATTEMPT}");
                Ok(Some(Answers::without_rows(updates, || Answer::Unreadable)))
            }
        }
    }

    /// Runs a [`ValueStatement::select`]. `may_abandon`: it could be repeated with fewer keys.
    async fn fetch(&mut self, sql: &str, may_abandon: bool) -> Result<Fetched, Failure> {
        let connection = self.connect().await?;
        connection.send_query(sql).await?;
        let mut is_current = None;
        let mut refusal = None;
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut spans = Vec::new();
        loop {
            let frame = connection.frame().await?;
            match frame.tag {
                b'D' => {
                    let body = connection.buffer.bytes(frame.body);
                    spans.clear();
                    parse_data_row(body, &mut spans)
                        .map_err(|error| Failure::internal(ATTEMPT).caused_by(error))?;
                    let row = Tuple::new(body, &spans);
                    if is_current.is_none() {
                        is_current = Some(row.cell(0).is_true());
                        continue;
                    }
                    bytes += body.len();
                    if may_abandon && bytes > MAX_BYTES {
                        break;
                    }
                    let mut owned = OwnedTuple::default();
                    owned.copy_from(row);
                    rows.push(owned);
                }
                b'E' => refusal = Some(connection.error(&frame)?),
                b'Z' if is_current == Some(false) => return Ok(Fetched::Outdated),
                b'Z' => {
                    return match refusal {
                        None => Ok(Fetched::Rows(rows, bytes)),
                        Some(error) => Err(Failure::retriable(ATTEMPT).caused_by(error)),
                    };
                }
                _ => {}
            }
        }
        // The remaining rows may be gigabytes.
        self.connection = None;
        Ok(Fetched::TooLarge)
    }
}

impl Batch {
    /// Takes updates until they have `limit` different keys.
    fn new(statement: &ValueStatement, updates: &[IncompleteUpdate], limit: usize) -> Self {
        let mut keys = Vec::new();
        let mut distinct = BTreeSet::new();
        let mut columns = BTreeSet::new();
        for update in updates {
            let readable: Vec<usize> = update
                .lacking
                .iter()
                .copied()
                .filter(|&column| statement.has_column(column, update.xid))
                .collect();
            let key = if readable.is_empty() {
                None
            } else {
                statement.key_of(update.row.as_tuple(), update.xid)
            };
            if let Some(key) = &key {
                if distinct.len() == limit && !distinct.contains(key) {
                    break;
                }
                distinct.insert(key.clone());
                columns.extend(readable);
            }
            keys.push(key);
        }
        let columns: Vec<usize> = columns.into_iter().collect();
        let distinct: Vec<&Key> = distinct.iter().collect();
        Self {
            keys,
            sql: (!distinct.is_empty()).then(|| statement.select(&columns, &distinct)),
            columns,
            key_count: distinct.len(),
        }
    }

    /// Keys are compared as text. If a row's equal key has another text, a later update has written that.
    fn answers(
        &self,
        statement: &ValueStatement,
        updates: &[IncompleteUpdate],
        rows: Vec<OwnedTuple>,
        commits: &Visibility,
    ) -> HashMap<u64, Answer> {
        // `None` for a key that several partitions have.
        let mut by_key: HashMap<Key, Option<Arc<OwnedTuple>>> = HashMap::new();
        for row in rows {
            by_key
                .entry(statement.selected_key(row.as_tuple()))
                .and_modify(|known| *known = None)
                .or_insert(Some(Arc::new(row)));
        }
        let mut answers = HashMap::new();
        for (update, key) in updates.iter().zip(&self.keys) {
            let is_visible = !commits.hides(update.xid);
            let answer = match key.as_ref().map(|key| by_key.get(key)) {
                Some(Some(Some(row))) => {
                    let values = RowValues {
                        row: Arc::clone(row),
                        positions: self
                            .columns
                            .iter()
                            .copied()
                            .zip(1..)
                            .filter(|&(column, _)| statement.has_column(column, update.xid))
                            .collect(),
                    };
                    if is_visible {
                        Answer::Row(values)
                    } else {
                        Answer::RowBeforeCommit(values)
                    }
                }
                Some(None) if is_visible => Answer::Gone,
                _ => Answer::Unreadable,
            };
            answers.insert(update.lsn, answer);
        }
        answers
    }
}
