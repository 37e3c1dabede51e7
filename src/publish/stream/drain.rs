//! Ends a stream: reads to a transaction boundary, and stores and confirms what Kafka has.

use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::info;

use super::RunningStream;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::observability::State;
use crate::publish::commit::forced_commits::Aborted;
use crate::source::ReplicationSlot;

impl RunningStream<'_> {
    /// After a shutdown request, reads to the end of the open transaction and as far as the observers
    /// ask, at most until the shutdown deadline.
    pub(super) async fn drain(&mut self) -> Result<(), Failure> {
        info!("shutdown requested");
        self.context.telemetry.state(State::Stopping);
        let deadline = self.context.shutdown_deadline();
        self.observers.on_shutdown(self.context);
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.on_shutdown();
        }
        loop {
            let status_due = self.maintain_connection().await?;
            let source = &self.reader.source;
            let wanted = self
                .observers
                .read_until(self.pipeline.resume_lsn(), source.received());
            let in_chunk = self.has_snapshot_rows();
            if Instant::now() >= deadline
                || (!source.in_transaction() && !in_chunk && wanted.is_none())
            {
                return Ok(());
            }
            let wake_at = wanted.unwrap_or(deadline).min(deadline).min(status_due);
            let reads = self.pipeline.has_room();
            let holds = self.pipeline.is_holding_record();
            tokio::select! {
                biased;
                progress = self.pipeline.next_progress() => self.apply_progress(progress?).await?,
                () = sleep_until(wake_at) => {}
                changed = self.observers.changed() => changed?,
                filled = self.reader.fill_unless(holds || in_chunk), if reads => {
                    filled?;
                    self.read(true).await?;
                }
            }
        }
    }

    /// Shuts down cleanly: flushes, stores and confirms the offset, and closes the stream.
    pub(super) async fn close(mut self) -> Result<(), Failure> {
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("hasty") {
            return self.reader.source.stop().await;
        }
        let deadline = self.context.shutdown_deadline();
        let flushed = self.flush(deadline).await;
        let left = self.pipeline.sender.undelivered();
        // A frozen former process may have replaced the tables record, or the topic may have lost it. The
        // offset is stored either way, so a failure does not make the shutdown unclean.
        if flushed.is_ok() && self.pipeline.is_flushed() {
            if left == 0
                && self.context.connector.delivery.exactly_once.is_none()
                && let (Some(snapshots), Some(at)) =
                    (&mut self.snapshots, self.pipeline.resume_lsn())
            {
                snapshots.record_clean_stop(at);
                drop(Box::pin(self.flush(deadline)).await);
            }
            let repeating = self.pipeline.repeat_tables_record();
            drop(timeout_at(deadline, repeating).await);
        }
        self.pipeline.sender.abort().await;
        flushed?;
        let slot = &self.context.connector.slot;
        let outcome = if slot.drop_on_stop {
            "are dropped with the slot"
        } else {
            "will be redelivered"
        };
        if self.reader.source.in_transaction() {
            warn!(
                LogCode::ShutdownIncomplete,
                "stopped inside a transaction, its events {outcome}"
            );
        } else if left > 0 {
            warn!(
                LogCode::ShutdownIncomplete,
                events = left,
                "stopped before kafka acknowledged all events; the rest {outcome}"
            );
        }
        self.reader.source.stop().await?;
        if slot.drop_on_stop {
            ReplicationSlot::new(&self.session, &slot.name)
                .drop()
                .await?;
            warn!(
                LogCode::SlotDropOnStop,
                slot = slot.name,
                "dropped the slot (slot.drop.on.stop); rows written from now on are not streamed"
            );
        }
        Ok(())
    }

    /// Stores and confirms what Kafka has acknowledged before the attempt ends with `failure`.
    /// Otherwise a poison event or a configuration error would cause the earlier events to be
    /// redelivered.
    pub(super) async fn flush_before_failure(
        mut self,
        failure: Failure,
    ) -> (Failure, Option<Aborted>) {
        let mut failure = self.pipeline.with_table_name(failure);
        self.pipeline.discard_after(&failure);
        // Stale credentials cannot store an offset either.
        if failure.class() == Class::Internal || self.has_stale_credentials() {
            self.pipeline.sender.abort().await;
            return (failure, None);
        }
        let deadline = if self.context.control.stop.is_cancelled() {
            self.context.shutdown_deadline()
        } else {
            Instant::now() + self.context.worker.shutdown_timeout
        };
        // This is only an optimization, so its error is not reported.
        if failure.class() == Class::Poison
            && let Ok(Err(second)) =
                timeout_at(deadline, self.pipeline.store_poison_position()).await
        {
            failure = failure.followed_by(second);
        }
        if let Err(second) = self.flush(deadline).await {
            tracing::debug!(error = %second, "could not store the last offset");
            failure = failure.followed_by(second);
        }
        let aborted = self.pipeline.uncommitted();
        self.pipeline.sender.abort().await;
        (failure, aborted)
    }

    /// Waits until everything possible is acknowledged, stored and confirmed, at most until `deadline`.
    async fn flush(&mut self, deadline: Instant) -> Result<(), Failure> {
        self.pipeline.close();
        let mut flushed: Result<(), Failure> = Ok(());
        while !self.pipeline.is_flushed() {
            match timeout_at(deadline, self.verify_slot()).await {
                // The offsets of acknowledged records can still be stored.
                Ok(verified) => flushed = flushed.and(verified),
                Err(_) => break,
            }
            let outcome = match timeout_at(deadline, self.pipeline.next_progress()).await {
                Ok(Ok(reached)) => self.apply_progress(reached).await,
                Ok(Err(failure)) => Err(failure),
                Err(_) => break,
            };
            // Continue after an error: other delivered offsets can still be stored.
            flushed = match (flushed, outcome) {
                (Err(first), Err(second)) => Err(first.followed_by(second)),
                (first, second) => first.and(second),
            };
        }
        flushed
    }
}
