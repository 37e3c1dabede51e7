//! Ends a reading transaction when another session waits for one of its locks. The application's inserts
//! would queue behind that request for as long as the reader waits for Kafka.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, warn};

use crate::error::{Class, Failure};
use crate::postgres::{Session, literal};

/// Selects what [`LockWatch::start`] needs. The start time guards against a reused pid.
pub(super) const BACKEND: &str = "SELECT pid || ' ' || extract(epoch FROM backend_start) \
    FROM pg_stat_activity WHERE pid = pg_backend_pid()";

/// How often to look, and how long a request may wait, so that a short read can finish.
const INTERVAL: Duration = Duration::from_millis(250);

/// Dropping it ends the watch.
pub(super) struct LockWatch {
    has_yielded: Arc<AtomicBool>,
    _task: AbortOnDropHandle<()>,
}

impl LockWatch {
    /// Watches a [`BACKEND`] through `session`, which has the same role.
    pub(super) fn start(session: Session, backend: &str) -> Self {
        let has_yielded = Arc::new(AtomicBool::new(false));
        let (flag, backend) = (Arc::clone(&has_yielded), literal(backend));
        let task = async move {
            if let Err(failure) = watch(&session, &backend, &flag).await
                && failure.class() != Class::Retriable
            {
                warn!(error = %failure, "a migration may have to wait for this comparison with Kafka");
            }
        };
        Self {
            has_yielded,
            _task: AbortOnDropHandle::new(tokio::spawn(task.in_current_span())),
        }
    }

    /// The reader's failure, or its reason if the watch has caused it.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        match self.has_yielded.load(Relaxed) {
            true => Failure::retriable(
                "stopped reading the outbox, because another session was waiting for a lock, for \
                 example in a migration; try again afterwards",
            ),
            false => failure,
        }
    }
}

async fn watch(session: &Session, backend: &str, has_yielded: &AtomicBool) -> Result<(), Failure> {
    const ATTEMPT: &str = "yield to a lock request";
    let reader = format!(
        "FROM pg_stat_activity r WHERE pid || ' ' || extract(epoch FROM backend_start) = {backend}"
    );
    let blocks = format!(
        "SELECT {reader} AND EXISTS (SELECT FROM pg_locks w WHERE CASE WHEN \
         waitstart < now() - interval '{} ms' THEN r.pid = ANY (pg_blocking_pids(w.pid)) END)",
        INTERVAL.as_millis()
    );
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !session.rows(ATTEMPT, &blocks).await?.is_empty() {
            has_yielded.store(true, Relaxed);
            let sql = format!("SELECT pg_terminate_backend(pid) {reader}");
            return session.run(ATTEMPT, &sql).await;
        }
    }
}
