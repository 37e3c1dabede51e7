//! Transactions that a sweep cannot see, although an earlier run may have delivered their rows.
//!
//! Postgres streams a commit while it waits for a synchronous standby. Without a privilege, such a
//! transaction cannot be told from one that is still open.

use std::collections::HashSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::tables::with_descendants;
use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::verify::outbox::outbox_tables;

/// Ordinary transactions end within this time, and then need no second sweep.
const GRACE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct OpenWriters {
    session: Session,
    query: String,
    /// Their virtual transaction ids.
    transactions: HashSet<String>,
}

impl OpenWriters {
    /// The transactions that have written to an outbox table and do not end soon. `None` if there are
    /// none, or if the server has no synchronous standbys.
    pub(super) async fn find(
        session: &Session,
        connector: &SourceConnector,
    ) -> Result<Option<Self>, Failure> {
        let tables = with_descendants(&outbox_tables(session, connector).await?);
        let mut writers = Self {
            session: session.clone(),
            query: format!(
                "SELECT virtualtransaction FROM pg_locks JOIN pg_database d ON d.oid = database \
                 WHERE datname = current_database() AND mode = 'RowExclusiveLock' \
                 AND relation IN ({tables}) AND current_setting('synchronous_standby_names') <> ''"
            ),
            transactions: HashSet::new(),
        };
        writers.transactions = writers.current().await?;
        let deadline = Instant::now() + GRACE;
        while !writers.transactions.is_empty() {
            if Instant::now() > deadline {
                return Ok(Some(writers));
            }
            writers.remove_ended().await?;
        }
        Ok(None)
    }

    /// Also `true` after an error, since the next sweep looks for open writers again.
    pub(super) async fn have_ended(&mut self) -> bool {
        self.remove_ended().await.is_err() || self.transactions.is_empty()
    }

    async fn remove_ended(&mut self) -> Result<(), Failure> {
        sleep(POLL_INTERVAL).await;
        let current = self.current().await?;
        self.transactions.retain(|id| current.contains(id));
        Ok(())
    }

    async fn current(&self) -> Result<HashSet<String>, Failure> {
        let ids = self
            .session
            .rows("list the outbox's open writers", &self.query)
            .await?;
        Ok(ids.into_iter().collect())
    }
}
