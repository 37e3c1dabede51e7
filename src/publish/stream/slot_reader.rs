//! The Postgres side of the stream: reads events, sends status updates and confirms offsets.

use std::future::Future;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::sleep_until;

use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::observability::{self, Stage};
use crate::offset::{EvidenceLog, Stored};
use crate::postgres::Session;
use crate::publish::commit::Backlog;
use crate::publish::context::Context;
use crate::publish::pipeline::{BatchEnd, EventSource, Exclusion};
use crate::publish::progress::StageProgress;
use crate::source::row::{Details, Event};
use crate::source::{Source, Unfinished};

/// A slot being read, and the LSN of each later stage.
pub(in crate::publish) struct SlotReader<'c> {
    context: &'c Context,
    pub(in crate::publish) source: Source,
    progress: StageProgress,
    evidence: EvidenceLog,
    /// The connector's newest stored offset.
    stored: &'c mut Option<Lsn>,
    /// See [`SlotReader::set_idle_lsn`].
    idle_lsn: Option<Lsn>,
    /// The last reported [`Source::lock_wait`].
    lock_wait: Option<Diagnostic>,
}

impl<'c> SlotReader<'c> {
    pub(in crate::publish) fn new(
        context: &'c Context,
        mut source: Source,
        at: Lsn,
        evidence: EvidenceLog,
        stored: &'c mut Option<Lsn>,
    ) -> Self {
        source.provide_transaction_metadata(context.connector.routing.transaction_topic.is_some());
        if context.connector.change_events.is_some() {
            // The stored state of incremental snapshots does not include a part of a transaction.
            source.yield_skipped();
        }
        context.observers.horizon.set_stored(at);
        context.telemetry.lock_wait(None);
        context.walsender.store(source.backend_pid(), Relaxed);
        source.record_silence_in(context.longest_silence_ms.clone());
        Self {
            context,
            source,
            progress: StageProgress::starting_at(at),
            evidence,
            stored,
            idle_lsn: None,
            lock_wait: None,
        }
    }

    /// Waits until there is something to read, unless the pipeline `has_work` already. Cancel-safe.
    pub(super) async fn fill_unless(&mut self, has_work: bool) -> Result<(), Failure> {
        if has_work {
            Ok(())
        } else {
            self.source.fill().await
        }
    }

    /// Tells the slot monitor if a change of protocol has started another walsender.
    pub(super) fn report_walsender(&mut self, session: &Session) {
        let pid = self.source.backend_pid();
        if self.context.walsender.swap(pid, Relaxed) != pid {
            self.context.monitor.set_stream(Some((pid, session)));
        }
    }

    /// Records that Kafka has acknowledged everything up to `at`, and reports the delivery latency.
    pub(in crate::publish) fn delivered(&mut self, at: Lsn) -> Result<(), Failure> {
        self.progress.delivered(at)?;
        self.context
            .telemetry
            .arrived(self.progress.take_delivered());
        Ok(())
    }

    /// Records a stored offset and confirms it to the slot. This is the only place that confirms
    /// one.
    pub(in crate::publish) async fn confirm(&mut self, stored: Stored) -> Result<(), Failure> {
        let lsn = stored.resume_point().lsn();
        self.progress.stored(lsn)?;
        *self.stored = Some(lsn);
        self.context.observers.horizon.set_stored(lsn);
        if self.context.connector.confirm_to_slot {
            self.source.confirm(stored).await?;
        }
        // Advance even if confirming is disabled, so that the tracked batches are released.
        self.progress.confirmed(lsn)
    }

    /// Reports the LSN of an idle offset that is not due yet, so that its delay counts as no lag, and
    /// verification need not wait for it. Nothing is confirmed.
    pub(super) fn set_idle_lsn(&mut self, idle_lsn: Option<Lsn>) {
        if std::mem::replace(&mut self.idle_lsn, idle_lsn) == idle_lsn {
            return;
        }
        if let Some(lsn) = idle_lsn {
            self.progress.forget_commits(lsn);
            self.context.observers.horizon.set_stored(lsn);
        }
        self.context.telemetry.set_idle_lsn(idle_lsn);
    }

    pub(in crate::publish) fn update_metrics(&self) {
        // If confirming is disabled, there is no confirmation lag to report.
        let confirms = self.context.connector.confirm_to_slot;
        let at = |stage| Some(self.progress.at(stage));
        let pending = |stage| self.progress.oldest_pending_us(stage);
        self.context.telemetry.progress(&observability::Progress {
            received: at(Stage::Received),
            delivered: at(Stage::Delivered),
            stored: at(Stage::Stored),
            confirmed: at(Stage::Confirmed).filter(|_| confirms),
            received_commit_us: self.progress.newest_commit_us(),
            receiving_since_us: self.source.receiving_since_us(),
            undelivered_since_us: pending(Stage::Delivered),
            unstored_since_us: pending(Stage::Stored),
            unconfirmed_since_us: pending(Stage::Confirmed).filter(|_| confirms),
        });
    }
}

impl EventSource for SlotReader<'_> {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        self.source.next_with_details()
    }

    fn unfinished(&self) -> Unfinished {
        self.source.unfinished()
    }

    fn backlog(&self) -> Backlog {
        if self.source.is_behind() {
            Backlog::Stream
        } else {
            Backlog::None
        }
    }

    fn exclusion(&self) -> Exclusion {
        if self.source.is_reconnecting() {
            Exclusion::Reconnect
        } else {
            Exclusion::Walsender(self.source.backend_pid())
        }
    }

    fn on_batch_enqueued(&mut self, batch: BatchEnd) {
        if self.source.lock_wait() != self.lock_wait.as_ref() {
            self.lock_wait = self.source.lock_wait().cloned();
            self.context.telemetry.lock_wait(self.lock_wait.clone());
        }
        let foreign = self.source.take_foreign_changes();
        if foreign > 0 {
            self.context
                .telemetry
                .update_source(|figures| figures.other_table_rows += foreign);
        }
        self.progress.received(self.source.received());
        if let Some(end) = batch.last {
            self.progress.add_batch(end.lsn(), &batch.commits);
            if let Some(seen) = self.source.commits_before(end.lsn()) {
                self.evidence.add(end.lsn(), seen);
            }
        }
        if let Some((xid, commit)) = self.source.open_commit() {
            self.evidence.set_open_transaction(xid, commit);
        }
    }

    /// Keeps sending status updates while `work` runs. After a shutdown request, fails at the
    /// shutdown deadline.
    async fn with_keepalive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.progress.received(self.source.received());
        self.source.measure_silence();
        self.update_metrics();
        let mut work = std::pin::pin!(work);
        let context = self.context;
        let mut stopped = std::pin::pin!(async {
            context.control.stop.cancelled().await;
            sleep_until(context.shutdown_deadline()).await;
        });
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = &mut stopped => {
                    return Err(Failure::retriable(
                        "shutdown requested while waiting for kafka or postgres",
                    ));
                }
                () = sleep_until(self.source.status_due()) => self.source.report().await?,
            }
        }
    }
}
