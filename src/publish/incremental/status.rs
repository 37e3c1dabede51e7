//! Reports snapshots and marks to the status.
//!
//! A report visits every table, and each chunk asks for one. With many tables, reports are therefore spaced so that
//! they take a constant share of the time.

use std::time::Duration;

use tokio::time::Instant;

use super::IncrementalSnapshots;
use crate::publish::timer::Timer;

/// Up to this many tables, every change is reported at once.
const FEW_TABLES: usize = 100;

/// What each further table adds to the time between two reports.
const MICROS_PER_TABLE: u64 = 100;

pub(super) struct ReportSchedule {
    not_before: Instant,
    is_pending: bool,
    timer: Timer,
}

impl ReportSchedule {
    pub(super) fn new() -> Self {
        Self {
            not_before: Instant::now(),
            is_pending: false,
            timer: Timer::new(),
        }
    }

    /// Waits until a delayed report is due. Cancel-safe.
    pub(super) async fn due(&mut self) {
        let deadline = self.is_pending.then_some(self.not_before);
        self.timer.until(deadline).await;
    }
}

impl IncrementalSnapshots {
    /// Updates the status, now or soon.
    pub(super) fn report(&mut self) {
        // A client that gets its reply expects the status to show its request.
        if self.checkpoints.has_replies() || Instant::now() >= self.reports.not_before {
            self.report_now();
        } else {
            self.reports.is_pending = true;
        }
    }

    pub(super) fn report_now(&mut self) {
        self.telemetry.marks(self.mark_status());
        let mut snapshots = self.queue.views(self.checkpoints.stored);
        self.waits.show_retry(&mut snapshots);
        self.finished.update(&snapshots);
        self.telemetry.table_snapshots(snapshots);
        let work = &self.queue.work;
        self.telemetry.initial_load(work.load.view(&work.jobs));
        // Last, so that the status already has the snapshots that the listing has queued.
        self.telemetry.listing_tables(self.catalog.listed.is_none());
        let further_tables = self.catalog.tables().len().saturating_sub(FEW_TABLES);
        let interval = Duration::from_micros(MICROS_PER_TABLE * further_tables as u64);
        self.reports.not_before = Instant::now() + interval;
        self.reports.is_pending = false;
    }

    /// Makes a delayed report at once, so that no result is lost with the stream.
    pub(super) fn flush_report(&mut self) {
        if self.reports.is_pending {
            self.report_now();
        }
    }
}
