//! Waiting for a table's lock without making the application the victim of a deadlock.
//!
//! A session looks for a deadlock once, when it has waited for `deadlock_timeout`, and aborts its own
//! transaction if it finds one. So walpost takes its locks together, waits for a fraction of that time, releases
//! all of them, and retries. This applies to a single table too, because `CREATE INDEX CONCURRENTLY` waits for
//! the snapshot of a waiting statement.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::debug;

use super::{QueryResult, Session, array, is_refusal, literal, sqlstate};
use crate::common::error::Failure;
use crate::common::log::progress;
use crate::common::table::Oid;

const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// How long a sample may wait for its locks, and how long its query may take.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

const DEADLOCK_TIMEOUT_MS: &str =
    "extract(epoch FROM current_setting('deadlock_timeout')::interval) * 1000";

/// A `lock_timeout` that follows the server's `deadlock_timeout`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LockTimeout {
    /// At most 100 ms, because the waits for several tables add up.
    Short,
    /// At most 500 ms, where a retry is expensive or ordinary transactions must end first.
    Long,
    /// Long enough for Postgres to cancel autovacuum. It is safe only for a transaction's first lock: a session
    /// that waits for that transaction then looks for a deadlock after walpost has found it, or has timed out.
    Autovacuum,
}

impl LockTimeout {
    /// A query without rows that sets the timeout until the transaction ends.
    pub(crate) fn for_transaction(self) -> String {
        self.query(true)
    }

    /// A query without rows that sets the timeout for the session.
    pub(crate) fn for_session(self) -> String {
        self.query(false)
    }

    fn query(self, is_local: bool) -> String {
        let ms = match self {
            Self::Short => format!("least({DEADLOCK_TIMEOUT_MS} / 10, 100)"),
            Self::Long => format!("least({DEADLOCK_TIMEOUT_MS} / 2, 500)"),
            Self::Autovacuum => format!("{DEADLOCK_TIMEOUT_MS} * 1.5"),
        };
        format!("SELECT WHERE set_config('lock_timeout', ceil({ms})::text, {is_local}) IS NULL")
    }
}

/// Whether a statement has ended with a lock timeout, or as the victim of a deadlock.
pub(crate) fn is_lock_conflict(failure: &Failure) -> bool {
    matches!(sqlstate(failure), Some("55P03" | "40P01"))
}

/// Whether a statement names a table or a schema that does not exist, as after a migration that it has waited for.
pub(crate) fn is_unknown_table(failure: &Failure) -> bool {
    matches!(sqlstate(failure), Some("42P01" | "3F000"))
}

/// Whether reading one of these tables would wait for a lock.
pub(crate) async fn is_any_locked(
    session: &Session,
    tables: impl Iterator<Item = Oid>,
) -> Result<bool, Failure> {
    let sql = format!("{} LIMIT 1", exclusive_locks(tables));
    session.has_rows("look for locked tables", &sql).await
}

/// A query for the pids of the sessions that hold or await an exclusive lock on one of these tables, on a partition
/// or child, or on an index. The query itself takes none of those locks.
pub(crate) fn exclusive_locks(tables: impl Iterator<Item = Oid>) -> String {
    let oids: Vec<String> = tables.map(|oid| oid.to_string()).collect();
    format!(
        "WITH RECURSIVE tree (oid) AS (SELECT unnest('{{{}}}'::oid[]) \
         UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid) \
         SELECT pid FROM pg_locks l LEFT JOIN pg_index i ON i.indexrelid = l.relation \
         WHERE l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock' \
         AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
         AND coalesce(i.indrelid, l.relation) IN (TABLE tree)",
        oids.join(",")
    )
}

/// The statement that keeps migrations and vacuum off the quoted `tables`, but allows reads and writes.
pub(crate) fn lock_against_migrations(tables: &[String]) -> String {
    format!(
        "LOCK TABLE ONLY {} IN SHARE UPDATE EXCLUSIVE MODE",
        tables.join(", ONLY ")
    )
}

/// The retries of one transaction that needs table locks.
#[derive(Clone)]
pub(crate) struct LockWait {
    began: Instant,
    limit: Option<Duration>,
    has_logged: bool,
}

impl LockWait {
    /// Retries until `limit` has passed, or else forever.
    pub(crate) fn new(limit: Option<Duration>) -> Self {
        Self {
            began: Instant::now(),
            limit,
            has_logged: false,
        }
    }

    /// Retries for as long as a query of the session may take.
    pub(crate) fn within_query_timeout(session: &Session) -> Self {
        Self::new(session.query_timeout)
    }

    /// Retries for half a second, for a caller that has other work and comes back later.
    pub(crate) fn brief() -> Self {
        Self::new(Some(Duration::from_millis(500)))
    }

    /// The time until the next try. It grows, because each timeout is an error in the server's log.
    pub(crate) fn next_pause(&mut self) -> Duration {
        let pause = (self.began.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE);
        if pause == MAX_PAUSE && !self.has_logged {
            self.has_logged = true;
            progress!(
                "waiting for a table that another session has locked, for example in a migration"
            );
        }
        pause
    }

    /// Sleeps until the next try, or returns the `failure` if there is none.
    pub(crate) async fn retry_after(&mut self, failure: Failure) -> Result<(), Failure> {
        let has_expired = self.limit.is_some_and(|it| self.began.elapsed() >= it);
        if has_expired || !is_lock_conflict(&failure) {
            return Err(failure);
        }
        sleep(self.next_pause()).await;
        Ok(())
    }

    /// Repeats `attempt` while it fails at a lock.
    pub(crate) async fn retry<T, F>(mut self, attempt: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        loop {
            match attempt().await {
                Err(failure) => self.retry_after(failure).await?,
                done => return done,
            }
        }
    }

    /// Runs a query on the application's tables. Even a query on one table can hold one lock while it waits for
    /// another, if the table has partitions. The session must not be in a transaction.
    pub(crate) async fn query(
        self,
        session: &Session,
        attempt: &str,
        sql: &str,
    ) -> Result<QueryResult, Failure> {
        let sql = format!("{}; {sql}", LockTimeout::Short.for_transaction());
        self.retry(|| session.query(attempt, &sql)).await
    }

    /// Runs `sql` as one transaction, which locks the quoted `tables` against migrations.
    pub(crate) async fn run(
        self,
        session: &Session,
        attempt: &str,
        sql: &str,
        tables: &[String],
    ) -> Result<(), Failure> {
        self.retry(|| try_with_locks(session, attempt, sql, tables))
            .await
    }

    /// Waits until no migration has locked the quoted `table`, and then runs `sql`, which locks it exclusively.
    /// `sql` gets only one try, because the application's statements queue behind its request.
    pub(crate) async fn run_exclusive(
        self,
        session: &Session,
        attempt: &str,
        sql: &str,
        table: &str,
    ) -> Result<(), Failure> {
        let tables = [table.to_owned()];
        let lock = lock_against_migrations(&tables);
        self.run(session, attempt, &lock, &tables).await?;
        let sql = format!("{lock}; {}; {sql}", LockTimeout::Long.for_transaction());
        try_with_locks(session, attempt, &sql, &[]).await
    }
}

/// [`LockWait::query`] for a query that may wait for a long migration.
pub(crate) async fn query_table(
    session: &Session,
    attempt: &str,
    sql: &str,
) -> Result<QueryResult, Failure> {
    let wait = LockWait::within_query_timeout(session);
    wait.query(session, attempt, sql).await
}

/// [`LockWait::query`] for a query that must end within a few seconds.
pub(crate) async fn query_sample(
    session: &Session,
    attempt: &str,
    sql: &str,
) -> Result<QueryResult, Failure> {
    let timeout = SAMPLE_TIMEOUT.as_millis();
    let sql = format!("SET LOCAL statement_timeout = {timeout}; {sql}");
    let wait = LockWait::new(Some(SAMPLE_TIMEOUT));
    wait.query(session, attempt, &sql).await
}

/// One try of [`LockWait::run`], for a caller that builds its statement again for each.
pub(crate) async fn try_with_locks(
    session: &Session,
    attempt: &str,
    sql: &str,
    tables: &[String],
) -> Result<(), Failure> {
    let sql = format!("{}; {sql}", LockTimeout::Short.for_transaction());
    let result = session.run(attempt, &sql).await;
    if result.as_ref().is_err_and(is_lock_conflict) {
        match cancel_autovacuum(session, tables).await {
            Ok(true) => return session.run(attempt, &sql).await,
            Ok(false) => {}
            Err(error) if is_refusal(&error) => debug!(%error, "autovacuum keeps its lock"),
            Err(error) => return Err(error),
        }
    }
    result
}

/// Returns whether autovacuum had locked one of the tables. It may run for hours, and ignores a short wait.
async fn cancel_autovacuum(session: &Session, tables: &[String]) -> Result<bool, Failure> {
    const ATTEMPT: &str = "wait for autovacuum";
    // Unlike the type of a backend, its lack of a role is visible to every role.
    let sql = format!(
        "SELECT name FROM unnest({}::text[]) name WHERE to_regclass(name)::oid IN (\
         SELECT relation FROM pg_locks JOIN pg_stat_activity USING (pid) \
         WHERE granted AND usesysid IS NULL AND datname = current_database())",
        literal(&array(tables.iter().map(String::as_str)))
    );
    let vacuumed: Vec<String> = session.rows(ATTEMPT, &sql).await?;
    for table in &vacuumed {
        let lock = lock_against_migrations(std::slice::from_ref(table));
        let sql = format!("{}; {lock}", LockTimeout::Autovacuum.for_transaction());
        session.run(ATTEMPT, &sql).await?;
    }
    Ok(!vacuumed.is_empty())
}
