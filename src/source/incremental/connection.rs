//! Reads chunks, each in a short read-only transaction.
//!
//! If the key of an unread row with TOAST values has changed, the last chunk's transaction waits up to 30 s for
//! the stream, unless it blocks another session. A row whose key keeps changing delays completion while the
//! stream lags by more than that, or by more than 16 MB of the table's changes.
//!
//! More than about 64 kB of such keys at once restart the snapshot.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::plan::Plan;
use super::wal_end::{WAL_END, WalEnd};
use super::{Chunk, Extent, Key, LatestKeys, Range, key_of};
use crate::common::error::{Class, Failure};
use crate::common::lsn::Lsn;
use crate::common::xid::Xid;
use crate::postgres::protocol::parse_data_row;
use crate::postgres::row::{OwnedTuple, Span, Tuple};
use crate::postgres::{
    Connection, Doing, QueryResult, condition_failure, is_unknown_table, sqlstate,
};
use crate::source::server::visibility::{Visibility, XidVisibility};

/// A chunk ends with the row that reaches this size.
const CHUNK_BYTES: usize = 4 << 20;

/// The size of a table's first chunk, after which the size of its rows is known.
const FIRST_ROWS: usize = 16;

/// A few rows say little about the size of the others, so a chunk has at most this many times the rows of the last.
const MAX_GROWTH: usize = 64;

/// A backend caches the definition of each table that it has read, until it ends.
const TABLES_PER_CONNECTION: usize = 500;

/// How long one command waits for a transaction to become visible.
const VISIBILITY_WAIT: Duration = Duration::from_secs(1);

/// How long a transaction waits for the stream to show where moved rows are: as long as a statement may take.
const LATEST_KEYS_WAIT: Duration = Duration::from_secs(30);

/// How often that wait checks whether it blocks another session. The query also resets the idle timeout.
const BLOCKING_CHECK_INTERVAL: Duration = Duration::from_millis(250);

const IS_BLOCKING: &str = "SELECT EXISTS (SELECT FROM pg_locks \
    WHERE CASE WHEN NOT granted THEN pg_backend_pid() = ANY (pg_blocking_pids(pid)) END)";

/// Whether a command may succeed later without another request: the connection, a lock, a timeout or a
/// privilege was in its way.
pub(crate) fn is_transient(failure: &Failure) -> bool {
    const CODES: [&str; 9] = [
        "08", "25P03", "28", "40", "42501", "53", "55P03", "57", "58",
    ];
    match sqlstate(failure) {
        Some(code) => CODES.iter().any(|prefix| code.starts_with(prefix)),
        None => failure.class() == Class::Retriable || failure.is_about_access(),
    }
}

pub(crate) struct ChunkConnection {
    connection: Option<Connection>,
    /// The [`Plan::settings`] of the connection.
    settings: String,
    /// How many tables have been begun.
    tables: usize,
    /// The most rows of the next chunk, by the size of the last one's rows.
    limit: usize,
    wal_end: WalEnd,
}

impl ChunkConnection {
    /// Connects with the first chunk.
    pub(crate) fn new() -> Self {
        Self {
            connection: None,
            settings: String::new(),
            tables: 0,
            limit: FIRST_ROWS,
            wal_end: WalEnd::default(),
        }
    }

    /// The size of the next chunk's rows is unknown. The connection is kept if it suits the plan.
    pub(super) async fn begin_table(&mut self, plan: &Plan) {
        self.tables += 1;
        if self.settings != plan.settings || self.tables.is_multiple_of(TABLES_PER_CONNECTION) {
            self.disconnect().await;
        }
        self.limit = FIRST_ROWS;
    }

    pub(crate) async fn disconnect(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.terminate().await;
        }
    }

    async fn connect(&mut self, plan: &Plan) -> Result<&mut Connection, Failure> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                self.settings.clone_from(&plan.settings);
                plan.connect().await?
            }
        };
        Ok(self.connection.insert(connection))
    }

    async fn query(&mut self, plan: &Plan, sql: &str) -> Result<QueryResult, Failure> {
        let attempt = format!("read {}", plan.label);
        self.connect(plan)
            .await?
            .query(&attempt, Doing::Anything, sql)
            .await
    }

    /// Begins a transaction that sees `must_see`. Returns its snapshot and, on a primary, the end of the WAL;
    /// `None` if the plan is outdated.
    async fn begin(
        &mut self,
        plan: &Plan,
        must_see: &[Xid],
    ) -> Result<Option<(Visibility, Option<u64>)>, Failure> {
        let sql = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {}; SELECT txid_current_snapshot(), {WAL_END}, {}",
            plan.lock, plan.is_current
        );
        let began = Instant::now();
        loop {
            let result = match self.query(plan, &sql).await {
                // The table or its schema has been renamed or dropped.
                Err(failure) if is_unknown_table(&failure) => {
                    return Ok(None);
                }
                result => result?,
            };
            let (snapshot, end, is_current): (String, Option<u64>, Option<bool>) = result.row()?;
            if is_current != Some(true) || end.is_none() != plan.is_standby {
                return Ok(None);
            }
            let visibility = Visibility::parse(&snapshot, plan.is_standby, false)?;
            let Some(hidden) = must_see
                .iter()
                .find(|xid| visibility.of(**xid) != XidVisibility::Visible)
            else {
                let end = end.map(|end| self.wal_end.of_snapshot(&snapshot, end));
                return Ok(Some((visibility, end)));
            };
            self.query(plan, "COMMIT").await?;
            if began.elapsed() > VISIBILITY_WAIT {
                return Err(Failure::retriable(format!(
                    "transaction {hidden} must end first; it is open, or waits for a synchronous standby"
                )));
            }
            sleep(began.elapsed() / 4).await;
        }
    }

    /// Requests the WAL that the last chunk waits for.
    pub(super) async fn request_wal_flush(&mut self) -> Result<(), Failure> {
        match &mut self.connection {
            Some(connection) => self.wal_end.request_flush(connection).await,
            None => Ok(()),
        }
    }

    /// `None` if the plan is outdated.
    pub(super) async fn read(
        &mut self,
        plan: &Plan,
        (mut range, latest_keys): (Range, Option<watch::Receiver<LatestKeys>>),
        max_rows: usize,
        must_see: &[Xid],
    ) -> Result<Option<Chunk>, Failure> {
        #[cfg(feature = "sabotage")]
        let must_see = if crate::common::sabotage::is("trust-stream") {
            &[]
        } else {
            must_see
        };
        let Some((visibility, end)) = self.begin(plan, must_see).await? else {
            return Ok(None);
        };
        let limit = self.limit.min(max_rows);
        let last: Option<Key> = match &mut range {
            Range::Start => {
                let result = self.query(plan, &plan.select_last_key()).await?;
                let row = result.into_texts(0).next();
                row.and_then(|row| row.into_iter().collect())
            }
            Range::Between(_, last) => Some(last.clone()),
            Range::Keys(keys) => {
                // A delete and its tombstone are two records.
                keys.truncate(limit.min(max_rows.div_ceil(2)));
                if let Some(mut latest_keys) = latest_keys {
                    let lsn = self.chunk_lsn(plan, end).await?;
                    self.wait_for_stream(plan, &mut latest_keys, lsn).await?;
                    keys.extend(latest_keys.borrow().keys.iter().cloned());
                }
                self.reject_keys_of_siblings(plan, keys).await?;
                None
            }
        };
        let (rows, bytes) = self.fetch(plan, &plan.select(&range, limit)).await?;
        // The table's lock has kept the policies as they were, but not the roles that they apply to.
        if let Some(sql) = &plan.policy_check
            && !self.query(plan, sql).await?.is_true()?
        {
            return Ok(None);
        }
        let is_cut = bytes >= CHUNK_BYTES;
        // Half of the size, so that few chunks are cut.
        self.limit = (rows.len() * (CHUNK_BYTES / 2))
            .checked_div(bytes)
            .unwrap_or(usize::MAX);
        self.limit = self.limit.clamp(1, limit.saturating_mul(MAX_GROWTH));
        let after = rows
            .last()
            .and_then(|row| key_of(row.as_tuple(), &plan.key_positions));
        let extent = match (range, after.zip(last)) {
            (Range::Keys(keys), _) if !is_cut && (rows.len() < limit || keys.len() <= limit) => {
                Extent::Keys(keys)
            }
            // The other keys may have rows, too.
            (Range::Keys(_), _) => Extent::Keys(Vec::new()),
            _ if !is_cut && rows.len() < limit => Extent::End,
            (_, Some((after, last))) => Extent::Until(after, last),
            (_, None) => return Err(Failure::config("a row has no key")),
        };
        let lsn = self.chunk_lsn(plan, end).await?;
        Ok(Some(Chunk {
            rows,
            extent,
            visibility,
            lsn,
        }))
    }

    /// Named keys were assigned to this partition when they were requested, which may be long ago.
    async fn reject_keys_of_siblings(&mut self, plan: &Plan, keys: &[Key]) -> Result<(), Failure> {
        let Some(tree) = plan.tree.as_ref().filter(|_| !plan.ignores_siblings) else {
            return Ok(());
        };
        let connection = self.connect(plan).await?;
        let located = tree.locate(connection, plan, keys).await?;
        if located
            .iter()
            .any(|it| it.partition.is_some_and(|oid| oid != plan.oid))
        {
            return Err(Failure::config(
                "a key now belongs to another partition; name the keys again",
            ));
        }
        Ok(())
    }

    /// Waits until the stream has passed `lsn`, and so has shown the keys that moving rows have in this
    /// transaction. A new transaction would be just as far ahead of a lagging stream. The wait ends early for a
    /// blocked session, because the application's statements may queue behind that.
    async fn wait_for_stream(
        &mut self,
        plan: &Plan,
        latest_keys: &mut watch::Receiver<LatestKeys>,
        lsn: Lsn,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        while began.elapsed() < LATEST_KEYS_WAIT {
            // This also ends if the stream no longer wants the chunk.
            let passing = latest_keys.wait_for(|it| it.passed >= Some(lsn));
            let has_ended = timeout(BLOCKING_CHECK_INTERVAL, passing).await.is_ok();
            if has_ended || self.query(plan, IS_BLOCKING).await?.is_true()? {
                break;
            }
            #[cfg(debug_assertions)]
            crate::common::pause::at("chunk_waits_for_stream").await;
        }
        Ok(())
    }

    /// The end of the WAL on a primary, and else the replay LSN.
    async fn chunk_lsn(&mut self, plan: &Plan, end: Option<u64>) -> Result<Lsn, Failure> {
        if let Some(lsn) = end.and_then(Lsn::new) {
            return Ok(lsn);
        }
        let replayed = self.query(plan, "SELECT pg_last_wal_replay_lsn()").await?;
        replayed.row()
    }

    /// Runs one statement, and ends the transaction. Returns the rows up to [`CHUNK_BYTES`], and their size.
    async fn fetch(&mut self, plan: &Plan, sql: &str) -> Result<(Vec<OwnedTuple>, usize), Failure> {
        let attempt = format!("read {}", plan.label);
        let connection = self.connect(plan).await?;
        connection.send_one_statement(sql).await?;
        // Sent ahead, which saves a round trip.
        connection.send_query("COMMIT").await?;
        let mut has_all_rows = false;
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut spans = Vec::new();
        while bytes < CHUNK_BYTES {
            let frame = connection.frame().await?;
            match frame.tag {
                b'D' => {
                    let body = connection.buffer.bytes(frame.body);
                    let mut row = OwnedTuple::default();
                    spans.clear();
                    parse_data_row(body, &mut spans)
                        .map_err(|it| Failure::internal(&*attempt).caused_by(it))?;
                    row.copy_from(Tuple::new(body, &spans));
                    bytes += body.len() + spans.len() * size_of::<Span>() + size_of::<OwnedTuple>();
                    rows.push(row);
                }
                b'E' => {
                    // The usual advice would be wrong for an error of the condition.
                    let failure = Failure::config(attempt).caused_by(connection.error(&frame)?);
                    if plan.has_condition && !is_transient(&failure) {
                        return Err(condition_failure(&failure));
                    }
                    return Err(failure);
                }
                b'Z' if has_all_rows => return Ok((rows, bytes)),
                b'Z' => has_all_rows = true,
                _ => {}
            }
        }
        // The remaining rows may be gigabytes.
        self.connection = None;
        Ok((rows, bytes))
    }
}
