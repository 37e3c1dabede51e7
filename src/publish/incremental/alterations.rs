//! Waits for the statistics that show whether an altered publication has kept its options all the time.

use std::sync::Arc;

use tokio::task::JoinSet;
use tracing::{Instrument, info};

use crate::config::SourceConnector;
use crate::source::SessionFactory;
use crate::source::incremental::await_statistics;
use crate::source::tables::{KnownTables, StatisticsWait};

pub(super) struct AlterationWatch {
    sessions: Arc<SessionFactory>,
    /// At most one.
    waits: JoinSet<StatisticsWait>,
    is_pending: bool,
}

impl AlterationWatch {
    pub(super) fn new(sessions: SessionFactory) -> Self {
        Self {
            sessions: Arc::new(sessions),
            waits: JoinSet::new(),
            is_pending: false,
        }
    }

    /// Starts or ends the wait, as the `known` tables of a new listing need it.
    pub(super) fn follow(&mut self, connector: &Arc<SourceConnector>, known: &KnownTables) {
        let Some(rows) = known.pending_rows() else {
            if std::mem::take(&mut self.is_pending) {
                info!("the check of the altered publication has ended");
                self.waits = JoinSet::new();
            }
            return;
        };
        if !std::mem::replace(&mut self.is_pending, true) {
            info!(
                "the publication was altered and has the same options; checking that it had no others in between"
            );
        }
        if self.waits.is_empty() {
            let sessions = Arc::clone(&self.sessions);
            let wait = await_statistics(sessions, Arc::clone(connector), rows.clone());
            self.waits.spawn(wait.in_current_span());
        }
    }

    /// Returns `None` at once if no wait is running. Cancel-safe.
    pub(super) async fn finished(&mut self) -> Option<StatisticsWait> {
        let result = self.waits.join_next().await?;
        Some(result.unwrap_or(StatisticsWait::Failed))
    }
}
