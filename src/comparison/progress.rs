//! What an operator sees of a comparison: its progress, and which rows it has covered.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument as _, info};

use super::Comparison;
use crate::source::{Selection, TableSummary};

/// A run that is shorter than this logs no progress.
const FIRST_LINE_AFTER: Duration = Duration::from_secs(2);
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Calls `log` with the elapsed seconds from time to time, until the result is dropped.
pub(crate) fn log_progress(log: impl Fn(u64) + Send + 'static) -> DropGuard {
    let began = Instant::now();
    let done = CancellationToken::new();
    let logging = done.clone().run_until_cancelled_owned(async move {
        sleep(FIRST_LINE_AFTER).await;
        loop {
            log(began.elapsed().as_secs());
            sleep(LINE_INTERVAL).await;
        }
    });
    tokio::spawn(logging.in_current_span());
    done.drop_guard()
}

impl Comparison {
    /// Logs how much has been read, until the result is dropped. A row or record counts each time.
    pub(crate) fn log_progress(&self) -> DropGuard {
        let [rows, records] = [&self.router.progress, &self.topics.progress].map(Arc::clone);
        log_progress(move |seconds| {
            let rows_read = rows.load(Relaxed);
            let records_read = records.load(Relaxed);
            info!(rows_read, records_read, seconds, "comparison in progress");
        })
    }

    /// The rows and columns of the last comparison.
    pub(crate) fn summary(&self) -> Vec<TableSummary> {
        self.selections.iter().map(Selection::summary).collect()
    }
}
