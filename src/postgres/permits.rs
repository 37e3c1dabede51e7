//! Limits the temporary sessions that the connectors of a process have on one server.
//!
//! Connectors start together, so their periodic work is due together. Each has one lasting session, and all
//! share nine more. Permits are granted in the order of the requests. Each expires while its work continues, so
//! that no wait and no large table starves another connector.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use crate::config::Database;

/// Snapshots, recoveries and verification runs, with two sessions each.
const READS: usize = 3;

/// How many of the [`READS`] may be verification runs that wait for Kafka or for their connector.
const SLOW_READS: usize = READS - 1;

/// Short queries, with one session each. They never wait for a read.
const QUERIES: usize = 2;

/// Sessions that stay open between their queries.
const KEPT_SESSIONS: usize = 1;

const QUERY_EXPIRY: Duration = Duration::from_secs(5);

/// Short, because a connector delivers nothing while it waits for its snapshot or recovery.
const SNAPSHOT_EXPIRY: Duration = Duration::from_secs(15);

const VERIFICATION_EXPIRY: Duration = Duration::from_secs(120);

/// The time for a backend to exit after its session was dropped.
const EXIT_TIME: Duration = Duration::from_millis(50);

/// The permits of one server.
#[derive(Clone)]
pub(crate) struct SessionPermits {
    reads: Arc<Semaphore>,
    slow_reads: Arc<Semaphore>,
    queries: Arc<Semaphore>,
    kept_sessions: Arc<Semaphore>,
}

/// Drop it after its sessions.
#[must_use]
pub(crate) struct SessionPermit {
    _held: oneshot::Sender<()>,
}

impl Default for SessionPermits {
    fn default() -> Self {
        Self {
            reads: Arc::new(Semaphore::new(READS)),
            slow_reads: Arc::new(Semaphore::new(SLOW_READS)),
            queries: Arc::new(Semaphore::new(QUERIES)),
            kept_sessions: Arc::new(Semaphore::new(KEPT_SESSIONS)),
        }
    }
}

impl SessionPermits {
    /// Those of the server that `database` is pinned to, so that an unresponsive server delays no other.
    pub(crate) fn of(database: &Database) -> Self {
        static SERVERS: Mutex<BTreeMap<String, SessionPermits>> = Mutex::new(BTreeMap::new());
        let server = database.hosts.first().map(|host| match host.address {
            Some(address) => address.to_string(),
            None => host.to_string(),
        });
        let mut servers = SERVERS.lock();
        servers
            .entry(server.unwrap_or_default())
            .or_default()
            .clone()
    }

    pub(crate) async fn query(&self) -> SessionPermit {
        acquire(&self.queries, QUERY_EXPIRY).await
    }

    /// For a snapshot or a recovery.
    pub(crate) async fn snapshot(&self) -> SessionPermit {
        acquire(&self.reads, SNAPSHOT_EXPIRY).await
    }

    pub(crate) async fn verification(&self) -> SessionPermit {
        acquire(&self.reads, VERIFICATION_EXPIRY).await
    }

    /// Lets the holder of [`SessionPermits::verification`] wait for long. To avoid a deadlock, acquire this first.
    pub(crate) async fn slow_verification(&self) -> SessionPermit {
        acquire(&self.slow_reads, VERIFICATION_EXPIRY).await
    }

    pub(crate) fn try_slow_verification(&self) -> Option<SessionPermit> {
        let permit = Arc::clone(&self.slow_reads).try_acquire_owned().ok()?;
        Some(expiring(Some(permit), VERIFICATION_EXPIRY))
    }

    /// This permit never expires, since no task waits for it.
    pub(crate) fn try_keep_session(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.kept_sessions).try_acquire_owned().ok()
    }
}

async fn acquire(semaphore: &Arc<Semaphore>, expiry: Duration) -> SessionPermit {
    // The semaphores are never closed.
    expiring(Arc::clone(semaphore).acquire_owned().await.ok(), expiry)
}

fn expiring(permit: Option<OwnedSemaphorePermit>, expiry: Duration) -> SessionPermit {
    let (held, dropped) = oneshot::channel();
    tokio::spawn(async move {
        if timeout(expiry, dropped).await.is_ok() {
            sleep(EXIT_TIME).await;
        }
        drop(permit);
    });
    SessionPermit { _held: held }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_permit_passes_on_when_it_is_dropped_or_expires() {
        let permits = SessionPermits::default();
        let began = Instant::now();
        let mut held = Vec::new();
        for _ in 0..READS {
            held.push(permits.snapshot().await);
        }
        let _query = permits.query().await;
        assert_eq!(began.elapsed(), Duration::ZERO);

        drop(held.pop());
        held.push(permits.verification().await);
        assert_eq!(began.elapsed(), EXIT_TIME);

        held.push(permits.verification().await);
        assert_eq!(began.elapsed(), SNAPSHOT_EXPIRY);
    }
}
