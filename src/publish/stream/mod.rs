//! The loop of a running stream: read, deliver, store, confirm.

mod drain;
pub(super) mod slot_reader;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::info;

use super::commit::forced_commits::Aborted;
use super::context::Context;
use super::incremental::IncrementalSnapshots;
use super::observers::ObserverTasks;
use super::pipeline::{OffsetProgress, Pipeline};
use super::tasks::{AttemptTasks, transport_advice};
use super::timer::Timer;
use crate::common::control::SlotPermit;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::observability::State;
use crate::outbound::credentials;
use crate::postgres::Session;
use slot_reader::SlotReader;

/// The shortest time between two updates of the metrics for acknowledgements that advance no offset.
const METRICS_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct RunningStream<'c> {
    pub(super) context: &'c Context,
    pub(super) reader: SlotReader<'c>,
    pub(super) pipeline: Pipeline,
    pub(super) session: Session,
    pub(super) tasks: AttemptTasks,
    pub(super) observers: ObserverTasks,
    /// `None` without `change.events`.
    pub(super) snapshots: Option<Box<IncrementalSnapshots>>,
    /// Held while the slot is in use.
    pub(super) _permit: Option<SlotPermit>,
    /// An error to stop with once the stream has reached this LSN.
    pub(super) outdated: Option<(Lsn, Failure)>,
    /// See [`METRICS_INTERVAL`].
    pub(super) metrics_due: Instant,
}

impl RunningStream<'_> {
    /// Runs until a shutdown is requested (`Ok`) or an error occurs.
    pub(super) async fn run(mut self) -> Result<(), (Failure, Option<Aborted>)> {
        self.report_state();
        let drained = match self.stream().await {
            Ok(()) => self.drain().await,
            failed => failed,
        };
        match drained {
            Ok(()) => self.close().await.map_err(|failure| (failure, None)),
            Err(failure) => Err(self.flush_before_failure(failure).await),
        }
    }

    /// The main loop, which ends at a shutdown request. Its arms are in order of priority, and all are
    /// cancel-safe.
    async fn stream(&mut self) -> Result<(), Failure> {
        let context = self.context;
        let mut control = context.control.clone();
        let mut stop = pin!(context.control.stop.cancelled());
        let mut server_stopping = pin!(context.monitor.server_stopping());
        let mut offset_awaited = pin!(context.monitor.offset_awaited());
        let guard = Arc::clone(&self.pipeline.guards.hidden.guard);
        let mut undecided = pin!(guard.stopped());
        let mut status = Timer::new();
        let mut credential_checks = interval(credentials::POLL_INTERVAL);
        credential_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let has_snapshots = self.snapshots.is_some();
        let _advice = transport_advice::start(context, &self.pipeline.sender.producer);
        loop {
            let status_due = self.maintain_connection().await?;
            let reads = self.pipeline.has_room() && !control.is_paused();
            let holds = self.pipeline.is_holding_record();
            let waits = self.pipeline.waits_for_kafka();
            let beats = !holds && !self.pipeline.sender.producer.is_committing();
            let has_work = holds || self.has_snapshot_rows();
            let may_stop = !has_work && !self.reader.source.in_transaction();
            tokio::select! {
                biased;
                () = &mut stop => return Ok(()),
                () = control.pause_changed() => self.report_state(),
                progress = self.pipeline.next_progress() => self.apply_progress(progress?).await?,
                () = status.until(Some(status_due)) => {}
                changed = self.observers.changed() => changed?,
                _ = credential_checks.tick(), if waits => self.reconnect_if_credentials_changed(),
                admitted = self.tasks.admit_heartbeat(), if beats => admitted?,
                () = &mut server_stopping => {
                    let failure = Failure::retriable(
                        "Postgres has ended or refused an SQL session, as pg_terminate_backend or a restart does",
                    );
                    return Err(failure.coded(LogCode::PostgresUnreachable));
                }
                failure = &mut undecided, if may_stop => return Err(failure),
                () = &mut offset_awaited => offset_awaited.set(context.monitor.offset_awaited()),
                input = IncrementalSnapshots::next_input(&mut self.snapshots), if has_snapshots => {
                    if let (Some(snapshots), Some(at)) = (&mut self.snapshots, self.pipeline.resume_lsn()) {
                        snapshots.on_input(input, at)?;
                    }
                }
                filled = self.reader.fill_unless(has_work), if reads => {
                    filled?;
                    self.read(false).await?;
                }
            }
        }
    }

    /// Precedes each wait: sends a status update if one is due, and returns the time of the next.
    async fn maintain_connection(&mut self) -> Result<Instant, Failure> {
        self.reader.report_walsender(&self.session);
        let source = &mut self.reader.source;
        let is_awaited = self.context.monitor.is_synchronous() || source.is_reply_requested();
        self.pipeline.set_confirmation_awaited(is_awaited);
        source.set_read_hints(self.pipeline.read_hints());
        self.pipeline
            .set_waiting_command(self.context.monitor.has_waiting_command());
        let has_reached = |until: Lsn| !source.in_transaction() && source.received() >= until;
        if let Some((until, failure)) = self.outdated.take_if(|(until, _)| has_reached(*until)) {
            if failure.code() == LogCode::TableMissing {
                self.context.ownership.end_former_tables_at(until);
            }
            return Err(failure);
        }
        // Under sustained load the runtime may not fire timers for many batches.
        if Instant::now() >= source.status_due() {
            source.report().await?;
            self.update_metrics();
        }
        self.verify_slot().await?;
        Ok(self.reader.source.status_due())
    }

    async fn verify_slot(&mut self) -> Result<(), Failure> {
        self.pipeline
            .verify_slot(&mut self.reader, &self.session)
            .await
    }

    /// Passes the buffered events to the producer. `to_commit` stops at the first commit.
    async fn read(&mut self, to_commit: bool) -> Result<(), Failure> {
        #[cfg(debug_assertions)]
        crate::common::pause::at("stream_read").await;
        let pipeline = &mut self.pipeline;
        let reader = &mut self.reader;
        let session = &self.session;
        let outcome = match &mut self.snapshots {
            Some(snapshots) => snapshots.read(pipeline, reader, (session, to_commit)).await,
            None => pipeline.read(reader, session, to_commit).await,
        };
        self.update_metrics();
        outcome
    }

    fn has_snapshot_rows(&self) -> bool {
        self.snapshots
            .as_ref()
            .is_some_and(|it| it.has_rows(&self.reader.source))
    }

    /// Records a delivered LSN, or confirms a stored offset to the slot.
    async fn apply_progress(&mut self, progress: Option<OffsetProgress>) -> Result<(), Failure> {
        if let Some(snapshots) = &mut self.snapshots {
            let has_delivered = matches!(progress, Some(OffsetProgress::Delivered(_)));
            snapshots.on_acknowledged(&self.pipeline.sender.producer, has_delivered);
            snapshots.on_progress();
        }
        let has_more = self.pipeline.sender.producer.in_flight().records > 0;
        match progress {
            Some(OffsetProgress::Delivered(at)) => self.reader.delivered(at)?,
            Some(OffsetProgress::Stored(stored)) => self.reader.confirm(stored).await?,
            // The producer reports again while it has records in flight.
            None if has_more && Instant::now() < self.metrics_due => return Ok(()),
            None => self.metrics_due = Instant::now() + METRICS_INTERVAL,
        }
        self.update_metrics();
        Ok(())
    }

    fn report_state(&self) {
        self.context
            .telemetry
            .state(if self.context.control.is_paused() {
                State::Paused
            } else {
                State::Streaming
            });
    }

    fn update_metrics(&mut self) {
        self.reader.set_idle_lsn(self.pipeline.idle_lsn());
        self.reader.update_metrics();
        self.pipeline.update_metrics();
    }

    /// Fails the producer if its credentials are stale, so that the next attempt uses the new ones.
    fn reconnect_if_credentials_changed(&self) {
        if self.has_stale_credentials() {
            info!("kafka: the credentials have changed, reconnecting");
            self.pipeline.sender.producer.fail();
        }
    }

    /// Whether the Kafka client has errors and the configured credentials have changed. A client
    /// keeps the credentials that it was created with.
    fn has_stale_credentials(&self) -> bool {
        self.pipeline.kafka_error().is_some()
            && self.context.credential_source.now() != self.context.credentials_in_use
    }
}
