//! Logs the progress of a long command.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument as _;

use crate::common::log::progress;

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

/// Logs how many rows and records a comparison has read, until the result is dropped.
pub(crate) fn log_reading(rows: Arc<AtomicU64>, records: Arc<AtomicU64>) -> DropGuard {
    log_progress(move |seconds| {
        let rows_read = rows.load(Relaxed);
        let records_read = records.load(Relaxed);
        progress!(rows_read, records_read, seconds, "comparison in progress");
    })
}
