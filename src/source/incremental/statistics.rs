//! Waits until the server's statistics have every update of a publication that a listing has shown.
//!
//! A session reports only between transactions: at once if its last report is a second old, and otherwise after ten idle
//! seconds. So no time alone is enough. But a session that is outside a transaction after both periods has reported.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::info;

use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::source::SessionFactory;
use crate::source::catalog::{Catalog, PublicationRows, UpdateCount};
use crate::source::tables::StatisticsWait;

/// Both periods, and a margin for a busy server.
const REPORT_DELAY: Duration = Duration::from_secs(13);

/// How long open transactions can delay the warning, which may be due.
const LONGEST_WAIT: Duration = Duration::from_secs(45);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Call this after a listing has shown the `rows`.
pub(crate) async fn await_statistics(
    sessions: Arc<SessionFactory>,
    connector: Arc<SourceConnector>,
    rows: PublicationRows,
) -> StatisticsWait {
    match complete_count(&sessions, &connector).await {
        Ok(Some(count)) => StatisticsWait::Complete(count, rows),
        Ok(None) => StatisticsWait::Failed,
        Err(failure) => {
            info!("the statistics cannot show how often the publication was altered: {failure}");
            StatisticsWait::Failed
        }
    }
}

async fn complete_count(
    sessions: &SessionFactory,
    connector: &Arc<SourceConnector>,
) -> Result<Option<UpdateCount>, Failure> {
    let deadline = Instant::now() + LONGEST_WAIT;
    sleep(REPORT_DELAY).await;
    let (session, _) = sessions.open(connector, "publication").await?;
    let catalog = Catalog::new(&session);
    let mut unreported = catalog.busy_sessions().await?;
    loop {
        // Also after the last look, because a session reports just after it has released its locks.
        sleep(POLL_INTERVAL).await;
        if unreported.is_empty() {
            return catalog.update_count().await;
        }
        if Instant::now() >= deadline {
            info!(
                pids = ?unreported,
                "the statistics cannot show how often the publication was altered, because sessions stay in a transaction"
            );
            return Ok(None);
        }
        let busy = catalog.busy_sessions().await?;
        unreported.retain(|pid| busy.contains(pid));
    }
}
