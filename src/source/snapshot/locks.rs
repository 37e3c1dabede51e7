//! The table locks of a snapshot's transaction.
//!
//! Rolling back to a savepoint releases the locks and keeps the snapshot. A table is locked by a statement of its
//! own, because a lock timeout in the middle of its rows could not be retried.

use tokio::time::{Instant, sleep_until};

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::postgres::{
    Connection, Doing, LockTimeout, LockWait, is_lock_conflict, literal, snapshot_holders, sqlstate,
};
use crate::source::catalog::Table;

pub(in crate::source) const SAVEPOINT: &str = "SAVEPOINT unlocked";
pub(super) const RELEASE_LOCKS: &str = "ROLLBACK TO unlocked";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::source) enum LockOutcome {
    Locked,
    /// Another session has a conflicting lock. Retry after [`SnapshotLocks::pause`].
    Busy,
    /// A column, the table or its schema was dropped or renamed.
    UnknownName,
    Denied,
}

#[derive(Default)]
pub(super) struct SnapshotLocks {
    /// Set while a table is busy, with the time of the next try.
    retry: Option<(LockWait, Instant)>,
}

impl SnapshotLocks {
    /// Releases all locks since the [`SAVEPOINT`], and then takes all those of `sql`, or none.
    pub(super) async fn try_lock(
        &mut self,
        connection: &mut Connection,
        attempt: &str,
        sql: &str,
    ) -> Result<LockOutcome, Failure> {
        let retry = self.retry.take();
        let sql = format!(
            "{RELEASE_LOCKS}; {}; SET LOCAL row_security = on; {sql}; SET LOCAL lock_timeout = 0",
            LockTimeout::Short.for_transaction()
        );
        let Err(failure) = connection.query(attempt, Doing::Anything, &sql).await else {
            return Ok(LockOutcome::Locked);
        };
        let outcome = match sqlstate(&failure) {
            Some("42703" | "42P01" | "3F000") => LockOutcome::UnknownName,
            Some("42501") => LockOutcome::Denied,
            _ if is_lock_conflict(&failure) => LockOutcome::Busy,
            _ => return Err(failure),
        };
        connection
            .query(attempt, Doing::Anything, RELEASE_LOCKS)
            .await?;
        if outcome == LockOutcome::Busy {
            verify_no_migration_waits(connection, attempt).await?;
            let mut wait = retry.map_or_else(|| LockWait::new(None), |(wait, _)| wait);
            let next_try = Instant::now() + wait.next_pause();
            self.retry = Some((wait, next_try));
        }
        Ok(outcome)
    }

    /// Waits until a busy table is due for another try. Cancel-safe.
    pub(super) async fn pause(&self) {
        if let Some((_, next_try)) = &self.retry {
            sleep_until(*next_try).await;
        }
    }
}

/// A migration can wait for a transaction without locks, behind `CREATE INDEX CONCURRENTLY`. Retries would hide
/// that deadlock from Postgres forever, so the transaction must end.
async fn verify_no_migration_waits(
    connection: &mut Connection,
    attempt: &str,
) -> Result<(), Failure> {
    let sql = format!(
        "WITH RECURSIVE awaited (pid) AS (\
         SELECT pid FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock' \
         UNION SELECT unnest(pg_blocking_pids(pid)) FROM awaited) \
         SELECT pid FROM awaited WHERE pid = ANY ({})",
        snapshot_holders("pg_backend_pid()")
    );
    let awaited = connection.query(attempt, Doing::Anything, &sql).await?;
    if awaited.is_empty() {
        return Ok(());
    }
    Err(Failure::retriable(format!(
        "{attempt}: the table is locked while a migration waits for the snapshot, so the snapshot ends to \
         avoid a deadlock"
    ))
    .coded(LogCode::SessionBlocked))
}

/// A query without rows that locks the table, its partitions and children, and their indexes.
pub(super) fn lock_with_children(table: &Table) -> String {
    format!("SELECT FROM {} LIMIT 0", table.sql)
}

/// The statements that lock what the operator's statement `sql` reads for `table`, without running it. They
/// ignore a mistake in `sql`, which is reported when it runs.
pub(super) fn lock_for_override(table: &Table, sql: &str) -> String {
    let lock = lock_with_children(table);
    // `EXPLAIN` would cover only the first of several statements, and the others would run.
    if sql.contains(';') {
        return lock;
    }
    let block = format!(
        "BEGIN EXECUTE {}; \
         EXCEPTION WHEN syntax_error_or_access_rule_violation OR invalid_schema_name THEN NULL; END",
        literal(&format!("EXPLAIN {sql}"))
    );
    format!("{lock}; DO {}", literal(&block))
}
