//! The loop of a running stream: read, deliver, store, confirm.
//!
//! Read bursts end after 50 ms, because timers fire late under load.

use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout, timeout_at};
use tokio_util::sync::DropGuard;
use tracing::{info, warn};

use super::context::Context;
use super::forced_commits::Aborted;
use super::heartbeat::HeartbeatTask;
use super::slot_reader::SlotReader;
use super::transfer::{OffsetProgress, Transfer};
use crate::control::SlotPermit;
use crate::credentials;
use crate::error::{Class, Failure};
use crate::lsn::Lsn;
use crate::observability::State;
use crate::postgres::Session;
use crate::recovery::horizon::SamplerTask;

/// How long a clean stop reads on to reach a last sample of the horizon. By default, Postgres flushes
/// an asynchronous commit within 600 ms.
const LAST_SAMPLE_WAIT: Duration = Duration::from_millis(800);

/// It does not try if the sample is more than this many bytes of WAL ahead.
const LAST_SAMPLE_DISTANCE: u64 = 1 << 20;

/// The last sample that a clean stop waits for.
struct LastSample {
    /// `None` until it is taken.
    lsn: Option<Lsn>,
    deadline: Instant,
}

pub(super) struct RunningStream<'c> {
    pub(super) context: &'c Context,
    pub(super) reader: SlotReader<'c>,
    pub(super) transfer: Transfer,
    pub(super) session: Session,
    pub(super) heartbeat: HeartbeatTask,
    pub(super) sampler: SamplerTask,
    /// Background verification runs as long as the stream.
    pub(super) _verifier: Option<DropGuard>,
    /// Held while the slot is in use.
    pub(super) _permit: Option<SlotPermit>,
    /// An error to stop with once the stream has reached this LSN.
    pub(super) outdated: Option<(Lsn, Failure)>,
}

impl RunningStream<'_> {
    /// Runs until a shutdown is requested (`Ok`) or an error occurs.
    pub(super) async fn run(mut self) -> Result<(), (Failure, Option<Aborted>)> {
        self.report_state();
        match self.run_until_shutdown().await {
            Ok(deadline) => (self.shut_down(deadline).await).map_err(|failure| (failure, None)),
            Err(failure) => Err(self.flush_before_failure(failure).await),
        }
    }

    /// The main loop. In order of priority it handles a shutdown request, acknowledgements and
    /// stored offsets, status updates, heartbeats, and new rows if the producer has room. After a
    /// shutdown request it reads to the end of the open transaction, and returns the shutdown
    /// deadline.
    async fn run_until_shutdown(&mut self) -> Result<Instant, Failure> {
        let mut control = self.context.control.clone();
        let stop = control.stop.clone();
        let mut shutdown_deadline = None;
        let mut last_sample: Option<LastSample> = None;
        let mut credential_checks = interval(credentials::POLL_INTERVAL);
        credential_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut walsender = self.reader.source.backend_pid();
        loop {
            // A change of protocol starts another walsender.
            if walsender != self.reader.source.backend_pid() {
                walsender = self.reader.source.backend_pid();
                self.context
                    .monitor
                    .set_stream(Some((walsender, &self.session)));
            }
            let inside = self.reader.source.in_transaction();
            let received = self.reader.source.received();
            if !inside
                && let Some((_, failure)) = self.outdated.take_if(|(until, _)| received >= *until)
            {
                return Err(failure);
            }
            last_sample.take_if(|sample| {
                let is_reached = sample.lsn.is_some() && sample.lsn <= self.transfer.resume_lsn();
                let is_far = sample
                    .lsn
                    .is_some_and(|lsn| lsn.bytes_since(received) > LAST_SAMPLE_DISTANCE);
                is_reached || is_far || Instant::now() >= sample.deadline
            });
            let reads_on = inside || last_sample.is_some();
            if let Some(deadline) =
                shutdown_deadline.filter(|by| !reads_on || Instant::now() >= *by)
            {
                return Ok(deadline);
            }
            // Under sustained load the runtime may not fire timers for many batches.
            if Instant::now() >= self.reader.source.status_due() {
                self.send_status().await?;
            }
            let runs = shutdown_deadline.is_none();
            let reads = self.transfer.has_room() && !(runs && control.is_paused());
            let holds = self.transfer.is_holding_record();
            let beats = runs && !self.transfer.is_committing();
            let status_due = self.reader.source.status_due();
            let stop_due = last_sample
                .as_ref()
                .map(|sample| sample.deadline)
                .or(shutdown_deadline);
            tokio::select! {
                biased;
                () = stop.cancelled(), if runs => {
                    info!("shutdown requested");
                    self.context.telemetry.state(State::Stopping);
                    shutdown_deadline = Some(self.context.shutdown_deadline());
                    last_sample = (!control.is_paused()).then(|| self.request_last_sample());
                }
                () = control.pause_changed(), if runs => self.report_state(),
                reached = self.transfer.next_progress() => self.apply_progress(reached?).await?,
                () = sleep_until(status_due) => self.send_status().await?,
                () = sleep_until(stop_due.unwrap_or(status_due)), if !runs => {}
                sampled = self.sampler.next() => match (sampled?, &mut last_sample) {
                    (Some(lsn), Some(sample)) => sample.lsn = Some(lsn),
                    _ if runs => self.sampler.restart_for_late_tables()?,
                    _ => last_sample = None,
                },
                _ = credential_checks.tick(), if runs && self.transfer.waits_for_kafka() => {
                    self.reconnect_if_credentials_changed();
                }
                due = self.heartbeat.due(), if beats => {
                    due?;
                    // Each heartbeat starts a commit. If that outlasts the interval, no row would be read.
                    if reads && let Ok(filled) = timeout(Duration::ZERO, self.reader.source.fill()).await {
                        filled?;
                        self.read(false).await?;
                    }
                    self.transfer.heartbeat(&mut self.reader).await?;
                }
                () = self.context.monitor.server_stopping(), if runs => {
                    return Err(Failure::retriable("the server is shutting down"));
                }
                () = std::future::ready(()), if reads && holds => self.read(!runs).await?,
                filled = self.reader.source.fill(), if reads => {
                    filled?;
                    self.read(!runs).await?;
                }
            }
        }
    }

    fn request_last_sample(&self) -> LastSample {
        self.sampler.sample_now();
        let wait = LAST_SAMPLE_WAIT.min(self.context.worker.shutdown_timeout / 5);
        LastSample {
            lsn: None,
            deadline: Instant::now() + wait,
        }
    }

    fn report_state(&self) {
        self.context
            .telemetry
            .state(match self.context.control.is_paused() {
                true => State::Paused,
                false => State::Streaming,
            });
    }

    /// Passes the buffered events to the producer. `to_commit` stops at the first commit.
    async fn read(&mut self, to_commit: bool) -> Result<(), Failure> {
        let read = self
            .transfer
            .read(&mut self.reader, &self.session, to_commit);
        let outcome = read.await;
        self.update_metrics();
        outcome
    }

    /// Records a delivered LSN, or confirms a stored offset to the slot.
    async fn apply_progress(&mut self, reached: Option<OffsetProgress>) -> Result<(), Failure> {
        match reached {
            Some(OffsetProgress::Delivered(at)) => self.reader.delivered(at)?,
            Some(OffsetProgress::Stored(stored)) => self.reader.confirm(stored).await?,
            None => {}
        }
        self.update_metrics();
        Ok(())
    }

    /// Sends a status update to the server and updates the metrics.
    async fn send_status(&mut self) -> Result<(), Failure> {
        self.reader.source.report().await?;
        self.update_metrics();
        Ok(())
    }

    fn update_metrics(&mut self) {
        self.reader.update_metrics();
        self.transfer.update_metrics();
    }

    /// Fails the producer if its credentials are stale, so that the next attempt uses the new ones.
    fn reconnect_if_credentials_changed(&self) {
        if self.has_stale_credentials() {
            info!("kafka: the credentials have changed, reconnecting");
            self.transfer.fail_producer();
        }
    }

    /// Whether the Kafka client has errors and the configured credentials have changed. A client
    /// keeps the credentials that it was created with.
    fn has_stale_credentials(&self) -> bool {
        self.transfer.kafka_error().is_some()
            && self.context.credential_source.now() != self.context.credentials_in_use
    }

    /// Shuts down cleanly: flushes, stores and confirms the offset, and closes the stream.
    async fn shut_down(mut self, deadline: Instant) -> Result<(), Failure> {
        #[cfg(feature = "sabotage")]
        if crate::sabotage::is("hasty") {
            return self.reader.source.stop().await;
        }
        let flushed = self.flush(deadline).await;
        let left = self.transfer.undelivered();
        self.transfer.abort().await;
        flushed?;
        if self.reader.source.in_transaction() {
            warn!("stopped inside a transaction, its events will be redelivered");
        } else if left > 0 {
            warn!(
                events = left,
                "stopped before kafka acknowledged all events; the rest will be redelivered"
            );
        }
        self.reader.source.stop().await?;
        if self.context.connector.slot.drop_on_stop {
            let slot = &self.context.connector.slot.name;
            self.session.drop_slot(slot).await?;
            warn!(
                slot,
                "dropped the slot (slot.drop.on.stop); rows written from now on are not streamed"
            );
        }
        Ok(())
    }

    /// Stores and confirms what Kafka has acknowledged before the attempt ends with `failure`.
    /// Otherwise a poison event or a configuration error would cause the earlier events to be
    /// redelivered.
    async fn flush_before_failure(mut self, failure: Failure) -> (Failure, Option<Aborted>) {
        let mut failure = self.transfer.with_table_name(failure);
        // Stale credentials cannot store an offset either.
        if failure.class() == Class::Internal || self.has_stale_credentials() {
            self.transfer.abort().await;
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
                timeout_at(deadline, self.transfer.store_poison_position()).await
        {
            failure = failure.followed_by(second);
        }
        if let Err(second) = self.flush(deadline).await {
            tracing::debug!(error = %second, "could not store the last offset");
            failure = failure.followed_by(second);
        }
        let aborted = self.transfer.aborted();
        self.transfer.abort().await;
        (failure, aborted)
    }

    /// Waits until everything possible is acknowledged, stored and confirmed, at most until `deadline`.
    async fn flush(&mut self, deadline: Instant) -> Result<(), Failure> {
        self.transfer.close();
        let mut flushed: Result<(), Failure> = Ok(());
        while !self.transfer.is_flushed() {
            let outcome = match timeout_at(deadline, self.transfer.next_progress()).await {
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
