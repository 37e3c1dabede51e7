//! Detects a connection that has gone silent while a proxy keeps it open. A fixed timeout would also
//! end statements that may take any time, such as a slot's creation or a sorted snapshot.
//!
//! After a silent query timeout, a second session therefore asks whether the backend is still
//! working.

use std::sync::Arc;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::Session;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Database, Host};

#[derive(Debug)]
pub(super) struct Watchdog {
    database: Arc<Database>,
    backend_pid: i32,
    /// A task, because callers cancel their wait more often than a connection can be opened.
    task: Option<AbortOnDropHandle<Failure>>,
}

impl Watchdog {
    pub(super) fn new(db: &Database, host: &Host) -> Self {
        let mut database = db.clone();
        database.hosts = vec![host.clone()];
        Self {
            database: Arc::new(database),
            backend_pid: 0,
            task: None,
        }
    }

    pub(super) fn set_backend_pid(&mut self, pid: i32) {
        self.backend_pid = pid;
    }

    /// Records that a message has arrived.
    pub(super) fn reset(&mut self) {
        self.task = None;
    }

    /// Resolves once nothing has arrived for the query timeout and the backend is not working on a
    /// statement. Cancel-safe.
    pub(super) async fn expired(&mut self) -> Failure {
        if self.database.query_timeout.is_zero() {
            return std::future::pending().await;
        }
        let task = self.task.get_or_insert_with(|| {
            let watching = watch(Arc::clone(&self.database), self.backend_pid);
            AbortOnDropHandle::new(tokio::spawn(watching))
        });
        let outcome = task.await;
        self.task = None;
        outcome.unwrap_or_else(|error| Failure::internal("watch a connection").caused_by(error))
    }
}

async fn watch(database: Arc<Database>, pid: i32) -> Failure {
    let failure = Failure::retriable(format!(
        "no response for {} ms (database.query.timeout.ms), and the server is not working on one",
        database.query_timeout.as_millis()
    ))
    .coded(LogCode::PostgresUnreachable);
    loop {
        sleep(database.query_timeout).await;
        match is_working(&database, pid).await {
            Ok(true) => {}
            Ok(false) => return failure,
            Err(cause) => return failure.caused_by(cause),
        }
    }
}

async fn is_working(database: &Database, pid: i32) -> Result<bool, Failure> {
    let session = Session::open(database, "watchdog").await?;
    let sql = format!(
        "SELECT FROM pg_stat_activity WHERE pid = {pid} \
         AND coalesce(wait_event, '') NOT IN ('ClientRead', 'ClientWrite')"
    );
    session.has_rows("query a backend's state", &sql).await
}
