//! The session that runs `mark.sent.statement`.
//!
//! The statement runs only for transactions that the session sees, so a missing row is gone for
//! good and needs no retry. It is the user's statement and cannot skip locked rows; a short lock
//! timeout and bisection isolate them instead. A row count does not prove that rows are marked, so
//! the unsent condition is evaluated again if the count is unexpected, and periodically.
//!
//! A unique index does not cover other partitions, children or tables. The session looks there for rows with the
//! same id before each batch, and leaves the batch unsent if it finds any. That check misses a row that is
//! committed during the batch and, if the outbox is a single partition, the rows of other partitions.

use std::time::{Duration, Instant};

use super::Ids;
use super::insert_guard::InsertGuard;
use super::row_security::verify_policies;
use super::tables::{
    checked_tables, find_partition_key_in, may_share_ids, verify_distinct_ids,
    verify_locked_by_statement, verify_unique_indexes,
};
use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::config::{SourceConnector, Statement};
use crate::postgres::{LockTimeout, LockWait, Prepared, Session, WRITE, is_lock_conflict};
use crate::source::{ComparedTable, Server, Visibility};

const ATTEMPT: &str = "run mark.sent.statement";

pub(super) const LEFT_UNSENT: &str = "rows still meet mark.unsent.condition after mark.sent.statement ran for \
    them; check both properties and the table's triggers";

/// A plan that was cached for an empty table would stay a sequential scan, and an outbox's statistics
/// are often stale. A `timestamp` marker needs the time zone in which the application writes.
const SETTINGS: &str = "SET default_transaction_isolation = 'read committed'; \
    SET plan_cache_mode = force_custom_plan; SET enable_seqscan = off; SET jit = off; \
    SET TimeZone = DEFAULT";

/// Far below `deadlock_timeout`, so that marking gives way and the application never loses a deadlock.
const ROW_LOCK_TIMEOUT: &str = "SET lock_timeout = '10ms'";

/// How long a new session retries while a migration has locked the outbox.
const TABLE_LOCK_WAIT: Duration = Duration::from_secs(5);

/// How often to verify that rows which the statement has changed no longer count as unsent.
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

/// A snapshot is not used longer, because 32-bit transaction ids wrap around.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(10);

pub(super) struct MarkSession {
    session: Session,
    statement: Prepared,
    guard: InsertGuard,
    tables: Vec<ComparedTable>,
    /// No index rules out that two rows have the same id.
    may_share_ids: bool,
    /// The statement's SQL if policies apply to it. They allowed everything when the session was opened.
    under_policies: Option<String>,
    pub(super) server_start_ms: i64,
    pub(super) opened: Instant,
    snapshot: Option<(Instant, Visibility)>,
    verified: Option<Instant>,
}

/// Tests both properties without changing a row, and describes the result.
pub(crate) async fn check(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Outcome, Failure> {
    let Some(statement) = &connector.recovery.mark_statement else {
        checked_tables(session, connector, &LockWait::within_query_timeout(session)).await?;
        let text = "without mark.sent.statement, delivered rows stay unsent";
        return Ok(Outcome::warning(text.to_owned()));
    };
    let session = Session::open(&connector.database, "check").await?;
    let marking = MarkSession::open(session, connector).await?;
    let tables = &marking.tables;
    let condition = connector
        .recovery
        .unsent_condition
        .as_deref()
        .unwrap_or_default();
    let properties = format!("{} {condition}", statement.sql);
    if let Some((table, column)) = find_partition_key_in(tables, &properties) {
        return Ok(Outcome::warning(format!(
            "table {table} is partitioned by {column}; a row that marking would move to \
             another published partition stays unsent; see docs/outbox-reference.md#partitioned-tables"
        )));
    }
    Ok(match connector.recovery.unsent_condition {
        Some(_) => Outcome::Passed("mark.sent.statement and mark.unsent.condition work".to_owned()),
        None => Outcome::warning(
            "mark.sent.statement works, but without mark.unsent.condition a snapshot also publishes \
             sent rows, and a restart can mark rows again"
                .to_owned(),
        ),
    })
}

impl MarkSession {
    /// Changes the settings of `session`.
    pub(super) async fn open(
        session: Session,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let statement = connector.recovery.mark_statement.as_ref();
        let statement =
            statement.ok_or_else(|| Failure::internal("mark rows without a statement"))?;
        let settings = format!("{WRITE}; {SETTINGS}; {}", LockTimeout::Long.for_session());
        session.run("configure the session", &settings).await?;
        let mut wait = LockWait::new(Some(TABLE_LOCK_WAIT));
        let tables = checked_tables(&session, connector, &wait).await?;
        verify_distinct_ids(&tables)?;
        let has_policies = verify_policies(&session, &tables, &statement.sql).await?;
        verify_unique_indexes(&session, &tables).await?;
        let guard = InsertGuard::new(&session, &tables).await?;
        let may_share_ids = may_share_ids(&tables);
        let row_security = format!("SET row_security = {has_policies}");
        session.run("configure the session", &row_security).await?;
        let under_policies = has_policies.then(|| statement.sql.clone());
        let statement = loop {
            match prepare_and_try(&session, statement, &tables).await {
                Ok(prepared) => break prepared,
                Err(failure) => wait.retry_after(failure).await?,
            }
            session.run(ATTEMPT, "ROLLBACK").await?;
        };
        session
            .run("configure the session", ROW_LOCK_TIMEOUT)
            .await?;
        Ok(Self {
            server_start_ms: Server::new(&session).start_ms().await?,
            session,
            statement,
            guard,
            tables,
            may_share_ids,
            under_policies,
            opened: Instant::now(),
            snapshot: None,
            verified: None,
        })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.session.is_closed()
    }

    /// Removes and returns the ids of rows that this session cannot see yet. Postgres streams a commit
    /// before it is visible, for as long as the commit waits for a synchronous standby.
    pub(super) async fn take_invisible(&mut self, ids: &mut Ids) -> Result<Ids, Failure> {
        let sees = |snapshot: &Visibility, xid| xid == Ids::VISIBLE || !snapshot.hides(xid);
        if let Some((taken, snapshot)) = &self.snapshot
            && taken.elapsed() < SNAPSHOT_LIFETIME
            && ids.iter().all(|(xid, _)| sees(snapshot, xid))
        {
            return Ok(Ids::default());
        }
        let snapshot = Visibility::read(&self.session).await?;
        let invisible;
        (*ids, invisible) = ids.iter().partition(|(xid, _)| sees(&snapshot, *xid));
        self.snapshot = Some((Instant::now(), snapshot));
        Ok(invisible)
    }

    /// Runs the statement, and returns the number of rows that it has changed.
    pub(super) async fn mark(&self, ids: &Ids) -> Result<u64, Failure> {
        let ids = ids.to_array();
        if self.may_share_ids
            && ComparedTable::has_shared_id(&self.session, &self.tables, &ids).await?
        {
            return Err(Failure::config(
                "several outbox rows have the same id, so mark.sent.statement could mark an undelivered \
                 one; set table.field.event.id to a unique column, and use that in the statement",
            ));
        }
        self.guard.run(&self.statement, &ids).await
    }

    /// Whether the statement has left any of `ids` unsent. If it has changed as many rows as expected,
    /// this is only verified now and then, and not while the table is locked.
    pub(super) async fn has_left_unsent(
        &mut self,
        ids: &Ids,
        changed: u64,
    ) -> Result<bool, Failure> {
        let is_recent = |at: Instant| at.elapsed() < VERIFY_INTERVAL;
        let has_changed_all = changed == ids.len() as u64;
        if has_changed_all && self.verified.is_some_and(is_recent) {
            return Ok(false);
        }
        self.verified = None;
        // A narrower policy would hide the rows from the count below too.
        if let Some(statement) = &self.under_policies {
            verify_policies(&self.session, &self.tables, statement).await?;
        }
        for table in &self.tables {
            match table.count_unsent(&self.session, &ids.to_array()).await {
                Ok(0) => {}
                Ok(_) => return Ok(true),
                // The statement has committed, so an error would run it again. The next batch is verified instead.
                Err(failure) if has_changed_all && is_lock_conflict(&failure) => return Ok(false),
                Err(failure) => return Err(failure),
            }
        }
        self.verified = Some(Instant::now());
        Ok(false)
    }
}

/// Prepares the statement, and runs it for no ids in a transaction that is rolled back. Unlike `EXPLAIN`, this
/// also reveals a read-only server and a missing replica identity. An error of the server leaves the transaction open.
async fn prepare_and_try(
    session: &Session,
    statement: &Statement,
    tables: &[ComparedTable],
) -> Result<Prepared, Failure> {
    session.run(ATTEMPT, "BEGIN").await?;
    let statement = session.prepare_untyped(ATTEMPT, statement).await?;
    let rows = statement.run(&[Some("{}")]).await?;
    verify_locked_by_statement(session, tables).await?;
    // A statement that calls a function returns a row without changing any.
    let sql = "SELECT pg_current_xact_id_if_assigned() IS NOT NULL; ROLLBACK";
    if session.row::<bool>(ATTEMPT, sql).await? && rows > 0 {
        return Err(Failure::config(
            "mark.sent.statement changes rows whose ids are not in :ids; correct its WHERE clause",
        ));
    }
    Ok(statement)
}
