//! Warns when a long read blocks another session. The application's statements queue behind that
//! session's lock request, and nothing in the application's log points to walpost.

use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, debug, warn};

use super::{Session, literal};
use crate::config::Database;
use crate::error::{Class, Failure};

/// How often to look, and how long a request may wait without a warning.
const INTERVAL: Duration = Duration::from_secs(1);

/// Selects the pid that [`BlockingWatch::start`] needs.
pub(crate) const BACKEND_PID: &str = "SELECT pg_backend_pid()";

/// Dropping it ends the watch.
pub(crate) struct BlockingWatch {
    _task: AbortOnDropHandle<()>,
}

impl BlockingWatch {
    /// Watches the backend `pid` through a session of its own, which a short read never opens.
    pub(crate) fn start(database: &Database, pid: &str) -> Self {
        let (database, pid) = (database.clone(), pid.to_owned());
        let task = async move {
            let mut reported = Vec::new();
            loop {
                tokio::time::sleep(INTERVAL).await;
                let Err(failure) = watch(&database, &pid, &mut reported).await;
                if failure.class() != Class::Retriable {
                    warn!(error = %failure, "cannot tell whether walpost blocks other sessions");
                    return;
                }
                debug!(error = %failure, "cannot look for blocked sessions");
            }
        };
        Self {
            _task: AbortOnDropHandle::new(tokio::spawn(task.in_current_span())),
        }
    }
}

/// Logs each blocked session once per wait.
async fn watch(
    database: &Database,
    pid: &str,
    reported: &mut Vec<String>,
) -> Result<std::convert::Infallible, Failure> {
    // Unlike pg_stat_activity, pg_locks shows other roles' waits to every role. CREATE INDEX
    // CONCURRENTLY waits for a transaction, so its table is the one that it has locked.
    let sql = format!(
        "WITH locks AS (SELECT * FROM pg_locks) SELECT w.pid, coalesce(w.relation, (\
         SELECT min(relation) FROM locks WHERE pid = w.pid AND mode = 'ShareUpdateExclusiveLock'\
         ))::regclass FROM locks w WHERE CASE WHEN waitstart < now() - interval '{} ms' \
         THEN {}::int = ANY (pg_blocking_pids(w.pid)) END",
        INTERVAL.as_millis(),
        literal(pid)
    );
    let session = Session::connect(database, "lock monitor").await?;
    loop {
        let mut waiting = Vec::new();
        for row in session.rows("look for blocked sessions", &sql).await? {
            let (blocked, table) = (row.get(0).unwrap_or_default(), row.get(1));
            if !reported.iter().any(|known| known == blocked) {
                warn!(
                    "a read by walpost (pid {pid}) blocks the session with pid {blocked}, which waits \
                     for a lock{}; the application's statements may queue behind it. Run SELECT \
                     pg_cancel_backend({blocked}) and repeat its statement after the read, or stop \
                     walpost until that session has finished",
                    table.map(|name| format!(" on {name}")).unwrap_or_default()
                );
            }
            waiting.push(blocked.to_owned());
        }
        *reported = waiting;
        tokio::time::sleep(INTERVAL).await;
    }
}
