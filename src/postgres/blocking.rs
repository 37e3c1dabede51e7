//! Notices when a long read blocks another session, and warns or ends the read. The application's
//! statements queue behind that session's lock request, and nothing in its log points to walpost.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, debug};

use super::{Session, literal};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::config::Database;

/// Selects the reader for [`BlockingWatch::start`]. The time guards against a reused pid.
pub(crate) const BACKEND: &str = "SELECT pg_backend_pid() || ' ' || extract(epoch FROM now())";

/// First version with `pg_locks.waitstart`. On older ones, a wait counts once two queries in a row have seen it.
const WAIT_START_SINCE: u32 = 14;

/// Receives a warning for each blocked session whenever those change, and logs the new ones.
type Listener = Arc<dyn Fn(Vec<Diagnostic>) + Send + Sync>;

tokio::task_local! {
    static LISTENER: Listener;
}

/// Runs `work`. Every [`BlockingWatch`] that it starts passes its warnings to `listener` instead of the log.
pub(crate) fn report_blocked_sessions<F: Future>(
    listener: impl Fn(Vec<Diagnostic>) + Send + Sync + 'static,
    work: F,
) -> impl Future<Output = F::Output> {
    let listener: Listener = Arc::new(listener);
    LISTENER.scope(listener, Box::pin(work))
}

/// An SQL array of a reader's `pid` and that of the WAL sender that has exported its snapshot. `CREATE INDEX
/// CONCURRENTLY` waits for both, but for one at a time.
pub(crate) fn snapshot_holders(pid: &str) -> String {
    format!(
        "{pid} || ARRAY(SELECT s.pid FROM pg_stat_activity r JOIN pg_stat_activity s \
         USING (datid, usesysid, backend_xmin) WHERE r.pid = {pid} AND s.backend_type = 'walsender')"
    )
}

/// The warnings about the sessions that are blocked now. Dropping it withdraws them.
struct Warnings {
    listener: Option<Listener>,
    current: Vec<Diagnostic>,
}

impl Warnings {
    fn replace(&mut self, warnings: Vec<Diagnostic>) {
        if warnings == self.current {
            return;
        }
        if let Some(listener) = &self.listener {
            listener(warnings.clone());
        } else {
            for warning in warnings
                .iter()
                .filter(|warning| !self.current.contains(warning))
            {
                warn!(LogCode::SessionBlocked, message = warning.as_field());
            }
        }
        self.current = warnings;
    }
}

impl Drop for Warnings {
    fn drop(&mut self) {
        self.replace(Vec::new());
    }
}

/// Dropping it ends the watch.
pub(crate) struct BlockingWatch {
    backend: String,
    has_yielded: Arc<AtomicBool>,
    _task: AbortOnDropHandle<()>,
}

enum Reaction {
    /// Logs each blocked session once per wait, through a session that a short read never opens.
    Warn(Box<Database>),
    /// Terminates the reader, through a session of the same role.
    Yield(Session),
}

impl BlockingWatch {
    /// Warns about the sessions that a [`BACKEND`] blocks.
    pub(crate) fn start(database: &Database, backend: &str) -> Self {
        Self::spawn(Reaction::Warn(Box::new(database.clone())), backend)
    }

    /// From now on, ends the reader's transaction instead of warning.
    pub(crate) fn yield_through(&mut self, session: Session) {
        *self = Self::spawn(Reaction::Yield(session), &self.backend);
    }

    /// The reader's failure, or its reason if the watch has caused it.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        if self.has_yielded.load(Relaxed) {
            Failure::retriable(
                "stopped reading the outbox, because another session was waiting for a lock, for \
                 example in a migration; try again afterwards",
            )
            .coded(LogCode::SessionBlocked)
        } else {
            failure
        }
    }

    fn spawn(reaction: Reaction, backend: &str) -> Self {
        let has_yielded = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_yielded);
        let reader = backend.to_owned();
        let mut reported = Warnings {
            listener: LISTENER.try_with(Arc::clone).ok(),
            current: Vec::new(),
        };
        let task = async move {
            while let Err(error) = reaction.watch(&reader, &mut reported, &flag).await {
                if error.class() != Class::Retriable {
                    warn!(
                        LogCode::CheckNotRun,
                        %error,
                        "cannot tell whether walpost blocks other sessions"
                    );
                    return;
                }
                debug!(%error, "cannot look for blocked sessions");
            }
        };
        Self {
            backend: backend.to_owned(),
            has_yielded,
            _task: AbortOnDropHandle::new(tokio::spawn(task.in_current_span())),
        }
    }
}

impl Reaction {
    /// Returns after it has yielded.
    async fn watch(
        &self,
        backend: &str,
        reported: &mut Warnings,
        has_yielded: &AtomicBool,
    ) -> Result<(), Failure> {
        let (pid, alive_at) = backend.split_once(' ').unwrap_or_default();
        // How often to look, and how long a request may wait, so that a short read can finish.
        let interval = match self {
            Self::Warn(_) => Duration::from_secs(1),
            Self::Yield(_) => Duration::from_millis(250),
        };
        tokio::time::sleep(interval).await;
        let session = match self {
            Self::Warn(database) => &Session::open(database, "lock monitor").await?,
            Self::Yield(session) => session,
        };
        let has_wait_start = session.version().await? / 10_000 >= WAIT_START_SINCE;
        let waits = if has_wait_start {
            format!("waitstart < now() - interval '{} ms'", interval.as_millis())
        } else {
            "NOT granted".to_owned()
        };
        // Unlike pg_stat_activity, pg_locks shows other roles' waits to every role. CREATE INDEX
        // CONCURRENTLY waits for a transaction, so its table is the one that it has locked.
        let sql = format!(
            "WITH locks AS (SELECT * FROM pg_locks) SELECT w.pid, coalesce(w.relation, (\
             SELECT min(relation) FROM locks WHERE pid = w.pid AND mode = 'ShareUpdateExclusiveLock'\
             ))::regclass FROM locks w WHERE CASE WHEN {waits} \
             THEN ({}) && pg_blocking_pids(w.pid) END",
            snapshot_holders(&format!("{}::int", literal(pid)))
        );
        let mut seen = HashSet::new();
        loop {
            let mut waiting = Vec::new();
            let seen_before = std::mem::take(&mut seen);
            let rows: Vec<(i32, Option<String>)> =
                session.rows("look for blocked sessions", &sql).await?;
            for (blocked, table) in rows {
                seen.insert(blocked);
                if !has_wait_start && !seen_before.contains(&blocked) {
                    continue;
                }
                if let Self::Yield(_) = self {
                    has_yielded.store(true, Relaxed);
                    let sql = format!(
                        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                         WHERE pid = {} AND extract(epoch FROM backend_start) <= {}",
                        literal(pid),
                        literal(alive_at)
                    );
                    return session.run("yield to a lock request", &sql).await;
                }
                let warning = Diagnostic::new(format!(
                    "a read by walpost (pid {pid}) blocks the session with pid {blocked}, which waits \
                     for a lock{}",
                    table.map(|name| format!(" on {name}")).unwrap_or_default()
                ))
                .detail(
                    "The application's statements may queue behind it. If that session must not be \
                     cancelled, stop walpost until it has finished.",
                )
                .step(Step::sql(
                    "Cancel its statement, and repeat the statement after the read",
                    format!("SELECT pg_cancel_backend({blocked})"),
                ));
                if !waiting.contains(&warning) {
                    waiting.push(warning);
                }
            }
            reported.replace(waiting);
            tokio::time::sleep(interval).await;
        }
    }
}
