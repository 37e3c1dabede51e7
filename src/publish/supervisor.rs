//! Runs a connector as a series of attempts, until a shutdown is requested or an error needs an
//! operator.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::attempt::Attempt;
use super::forced_commits::{Aborted, ForcedCommits};
use super::outage;
use super::publication::TableLog;
use super::slot_monitor::{DropOutcome, MonitorHandle, SlotMonitor};
use super::startup::classify_access_failure;
use super::verifier::VerifierState;
use super::{RecoverOptions, Recovered};
use crate::background::SessionFactory;
use crate::backoff::Backoff;
use crate::config::{Definition, OffsetStorage, RecoveryOptions, SourceConnector, Worker};
use crate::control::{Control, SlotPermits};
use crate::credentials::{CredentialSource, Credentials};
use crate::error::{Class, Failure, Restart};
use crate::lsn::Lsn;
use crate::mark::{MarkQueue, Marker, MarkerOptions};
use crate::observability::{About, Direction, Observability, State, Telemetry};
use crate::offset::{HorizonTracker, Ownership};
use crate::postgres::{is_missing_publication, is_refusal};
use crate::producer::BatchSize;
use crate::source::Streaming;

/// The backoff is reset after an attempt that stored a newer offset or, for idle servers, ran this
/// long.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// Identifies an event that Kafka rejected, by LSN and event id. Neither is enough alone: the rows
/// of one COPY record share an LSN, and all rows of a snapshot have the slot's.
pub(super) type RejectedEvent = (Lsn, Option<String>);

/// The state of one connector that is shared by all its attempts.
pub(crate) struct Context {
    pub(super) worker: Arc<Worker>,
    /// The connector as configured.
    pub(super) configured: Arc<SourceConnector>,
    /// The connector, pinned to the server that this attempt has connected to.
    pub(crate) connector: Arc<SourceConnector>,
    pub(crate) credential_source: Arc<CredentialSource>,
    /// The credentials that this attempt uses.
    pub(super) credentials_in_use: Credentials,
    pub(super) telemetry: Telemetry,
    pub(super) monitor: MonitorHandle,
    /// Shutdown and pause requests.
    pub(super) control: Control,
    /// See [`Context::shutdown_deadline`].
    pub(super) shutdown_deadline: OnceLock<Instant>,
    /// A run id for Debezium's context headers.
    pub(super) run_id: String,
    /// The connector has streamed, so an authentication failure is no longer a configuration error.
    pub(super) has_streamed: bool,
    /// Kafka has accepted the producer's credentials, possibly hours before streaming begins.
    pub(super) kafka_authenticated: Cell<bool>,
    /// Events that Kafka rejected, each with the reason.
    pub(super) rejected_events: HashMap<RejectedEvent, String>,
    /// The largest batch that the brokers accept, learned from rejections.
    pub(super) batch_size: BatchSize,
    /// Kafka has rejected a record, so records are checked against their topic's settings before
    /// they are sent.
    pub(super) precheck_records: bool,
    /// The connector's outbox tables.
    pub(crate) ownership: Ownership,
    pub(super) table_log: TableLog,
    pub(super) streaming: Streaming,
    /// What the last stream aborted when it failed.
    pub(super) aborted: Cell<Option<Aborted>>,
    /// The newest stored offset.
    pub(super) stored: Cell<Option<Lsn>>,
    pub(super) forced_commits: ForcedCommits,
    pub(crate) options: RecoveryOptions,
    pub(crate) horizon: HorizonTracker,
    /// The offset at which the server last reported a gap.
    server_gap_at: Option<Option<Lsn>>,
    /// The last stream has failed at a change from a time without the publication.
    pub(super) lacked_publication: bool,
    pub(super) verifier: Arc<tokio::sync::Mutex<VerifierState>>,
    /// Set for `walpost recover`, which does not stream.
    pub(super) recover_once: Option<RecoverOnce>,
    marker: Option<Marker>,
    has_unmarked_rows: bool,
}

pub(super) struct RecoverOnce {
    pub(crate) options: RecoverOptions,
    pub(super) result: Cell<Option<Recovered>>,
}

impl Context {
    /// The one deadline for all remaining shutdown work. The timeout starts at the first call.
    pub(super) fn shutdown_deadline(&self) -> Instant {
        *self
            .shutdown_deadline
            .get_or_init(|| Instant::now() + self.worker.shutdown_timeout)
    }

    pub(super) fn mark_queue(&self) -> Option<&MarkQueue> {
        self.marker.as_ref().map(|marker| &marker.queue)
    }

    pub(super) fn session_factory(&self) -> SessionFactory {
        SessionFactory {
            worker: Arc::clone(&self.worker),
            credentials: Arc::clone(&self.credential_source),
            ownership: self.ownership.clone(),
        }
    }

    /// Starts the marking thread, if `mark.sent.statement` is set. It outlasts the attempts.
    fn start_marking(&mut self) -> Result<(), Failure> {
        if self.options.mark_statement.is_some() {
            self.marker = Some(Marker::start(MarkerOptions {
                sessions: self.session_factory(),
                options: self.options.clone(),
                horizon: self.horizon.clone(),
                telemetry: self.telemetry.clone(),
            })?);
        }
        Ok(())
    }

    async fn finish_marking(&mut self) {
        if let Some(marker) = self.marker.take() {
            self.has_unmarked_rows = !marker.finish(self.worker.shutdown_timeout).await;
        }
    }

    /// Waits until the delivered rows are marked as sent, and then sets the status to stopped.
    async fn report_stopped(&mut self) {
        self.finish_marking().await;
        self.telemetry.state(State::Stopped {
            class: None,
            error: None,
        });
    }

    /// Applies the currently configured credentials to the worker and connector configuration.
    pub(super) fn refresh_credentials(&mut self) {
        self.credentials_in_use = self.credential_source.now();
        self.credentials_in_use
            .apply_to_source(&mut self.worker, &mut self.configured);
    }
}

/// The static description of `connector` for status reports and metrics.
pub(crate) fn about(worker: &Worker, connector: &SourceConnector) -> About {
    let letters = connector.errors.letters_in_use();
    About {
        name: connector.name.clone(),
        direction: Direction::Source,
        slot: Some(connector.slot.name.clone()),
        topic_prefix: Some(connector.topic_prefix.clone()),
        database: connector.database.dbname.clone(),
        offsets: describe_offset_store(worker, connector),
        dead_letters: letters.map(|letters| letters.topic.clone()),
    }
}

/// Runs `connector` until a shutdown is requested or an error needs an operator. `definition` is
/// the configuration as the operator wrote it.
pub(crate) async fn run(
    worker: Arc<Worker>,
    connector: Arc<SourceConnector>,
    definition: Definition,
    telemetry: Telemetry,
    control: Control,
) -> Result<(), Failure> {
    let (mut context, monitor) = new_context(worker, connector, definition, telemetry, control);
    context.start_marking()?;
    let outcome = supervise(&mut context, monitor).await;
    context.finish_marking().await;
    outcome
}

/// Recovers once, without retries after an outage, and leaves the connector stopped.
pub(crate) async fn recover(
    worker: &Worker,
    connector: &SourceConnector,
    definition: &Definition,
    options: RecoverOptions,
) -> Result<Recovered, Failure> {
    let mut connector = connector.clone();
    connector.errors.max_retries = Some(0);
    let telemetry = Observability::new().connector(about(worker, &connector));
    let control = Control::new(
        CancellationToken::new(),
        watch::channel(false).1,
        SlotPermits::default(),
    );
    let (worker, connector) = (Arc::new(worker.clone()), Arc::new(connector));
    let (mut context, _) = new_context(worker, connector, definition.clone(), telemetry, control);
    let result = Cell::new(None);
    context.recover_once = Some(RecoverOnce { options, result });
    context.start_marking()?;
    let outcome = run_attempts(&mut context).await;
    context.finish_marking().await;
    outcome?;
    if context.has_unmarked_rows {
        return Err(Failure::retriable(
            "the recovery is complete, but not all delivered rows are marked as sent; see the log, and \
             run the command again",
        ));
    }
    let recovered = context.recover_once.and_then(|once| once.result.take());
    recovered.ok_or_else(|| Failure::internal("the recovery ended without a result"))
}

fn new_context(
    worker: Arc<Worker>,
    connector: Arc<SourceConnector>,
    definition: Definition,
    telemetry: Telemetry,
    control: Control,
) -> (Context, SlotMonitor) {
    let options = definition.recovery_options(&connector);
    let streaming = Streaming::new(definition.streams_in_progress(&connector));
    let credentials_in_use = Credentials::of_source(&worker, &connector);
    let credential_source = CredentialSource::new(definition, credentials_in_use.clone());
    let (monitor, handle) = SlotMonitor::new(
        &connector,
        Arc::clone(&credential_source),
        telemetry.clone(),
        control.stop.clone(),
    );
    let context = Context {
        worker,
        credentials_in_use,
        credential_source,
        configured: Arc::clone(&connector),
        connector,
        telemetry,
        monitor: handle,
        control,
        shutdown_deadline: OnceLock::new(),
        run_id: uuid::Uuid::new_v4().to_string(),
        has_streamed: false,
        kafka_authenticated: Cell::new(false),
        rejected_events: HashMap::new(),
        batch_size: BatchSize::default(),
        precheck_records: false,
        ownership: Ownership::default(),
        table_log: TableLog::new(&options),
        streaming,
        aborted: Cell::new(None),
        stored: Cell::new(None),
        forced_commits: ForcedCommits::default(),
        options,
        horizon: HorizonTracker::default(),
        server_gap_at: None,
        lacked_publication: false,
        verifier: Arc::default(),
        recover_once: None,
        marker: None,
        has_unmarked_rows: false,
    };
    (context, monitor)
}

fn describe_offset_store(worker: &Worker, connector: &SourceConnector) -> String {
    match (&connector.own_offset_topic, &worker.offsets) {
        (Some(topic), _) => format!("topic {topic}"),
        (None, OffsetStorage::Topic(topic)) => format!("topic {}", topic.name),
        (None, OffsetStorage::File(path)) => format!("file {}", path.display()),
    }
}

/// Runs the attempts alongside the slot monitor, and cancels them if the monitor has to drop the
/// slot.
async fn supervise(context: &mut Context, mut monitor: SlotMonitor) -> Result<(), Failure> {
    loop {
        let reason = tokio::select! {
            outcome = run_attempts(context) => return outcome,
            reason = monitor.watch() => reason,
        };
        // Cancelling the attempt has closed its replication connection.
        match monitor.drop_slot(&context.configured, &reason).await {
            DropOutcome::Dropped(failure) => {
                context.telemetry.error(failure.class());
                return give_up(context, failure);
            }
            DropOutcome::Kept(why) => {
                error!(
                    slot = context.connector.slot.name,
                    "{reason}; did not drop it: {why}"
                );
            }
        }
    }
}

/// Runs attempts, with backoff, until one ends cleanly or with an error that is not retriable.
async fn run_attempts(context: &mut Context) -> Result<(), Failure> {
    let mut backoff = Backoff::new(context.connector.errors.clone());
    loop {
        context.telemetry.state(State::Starting);
        let (began, stored) = (Instant::now(), context.stored.get());
        let batch_size = context.batch_size.revision();
        context.aborted.set(None);
        let outcome = Attempt::new(context).run().await;
        context.monitor.set_stream(None);
        let failure = match outcome {
            Ok(()) => {
                context.report_stopped().await;
                info!("stopped");
                return Ok(());
            }
            // Another process took the slot between our check and the start of our stream.
            Err(failure)
                if failure.is_about_held_slot() && !context.control.stop.is_cancelled() =>
            {
                info!(%failure, "another process took the slot first");
                continue;
            }
            Err(failure) => with_kafka_user(context, classify_access_failure(context, failure)),
        };
        context.telemetry.error(failure.class());
        context.lacked_publication |= is_missing_publication(&failure);
        if context.stored.get() > stored || began.elapsed() > BACKOFF_RESET_AFTER {
            backoff.reset();
        }
        if context.control.stop.is_cancelled() {
            let is_batch_too_large = context.batch_size.revision() != batch_size;
            return handle_shutdown_error(context, failure, is_batch_too_large).await;
        }
        let step = if context.batch_size.revision() == batch_size {
            decide_retry(context, &failure)
        } else {
            context.precheck_records = true;
            // No backoff: only smaller batches are needed, and they shrink a few times at most.
            info!(error = %failure, "reading again from the stored offset, in smaller batches");
            RetryDecision::Immediately
        };
        match step {
            RetryDecision::Immediately => continue,
            RetryDecision::AfterBackoff => {}
            RetryDecision::GiveUp => return give_up(context, failure),
        }
        let Some(wait) = backoff.next() else {
            return give_up(context, failure);
        };
        let (attempt, next_in_ms) = (backoff.attempts(), wait.as_millis() as u64);
        if backoff.is_news(&failure) {
            warn!(
                error = %failure,
                attempt,
                next_in_ms,
                "interrupted, will start again from the stored offset"
            );
        } else {
            debug!(error = %failure, attempt, next_in_ms, "interrupted again");
        }
        context.telemetry.retry();
        context.telemetry.state(State::Retrying {
            error: failure.to_string(),
            attempt,
            next_in: wait,
        });
        tokio::select! {
            () = context.control.stop.cancelled() => {}
            () = tokio::time::sleep(wait) => {}
            () = context.credential_source.change(&context.credentials_in_use) => {}
            () = outage::wait_for_recovery(&context.configured), if attempt > 1 => {}
        }
        if context.control.stop.is_cancelled() {
            context.report_stopped().await;
            info!("stopped while waiting to retry");
            return Ok(());
        }
    }
}

/// Adds the Kafka user name to an authorization failure. With certificate authentication, only the
/// broker knows the name.
fn with_kafka_user(context: &Context, failure: Failure) -> Failure {
    if !failure.is_about_rights() {
        return failure;
    }
    match crate::kafka::sasl_user(&context.connector.delivery.producer) {
        Some(user) => failure.within(&format!("as kafka user {user:?}")),
        None => failure,
    }
}

enum RetryDecision {
    Immediately,
    AfterBackoff,
    GiveUp,
}

/// Decides by the failure's class whether and when to retry, and prepares `context` for the next
/// attempt.
fn decide_retry(context: &mut Context, failure: &Failure) -> RetryDecision {
    match failure.class() {
        Class::Retriable => {
            plan_forced_commits(context);
            if !failure.is_caused_by::<Restart>() {
                return RetryDecision::AfterBackoff;
            }
            info!(error = %failure, "reading again from the stored offset");
            RetryDecision::Immediately
        }
        Class::Poison => {
            let event = failure.event().map(str::to_owned);
            // A snapshot with a new slot has the same row at another LSN.
            let is_known = context.rejected_events.keys().any(|(_, id)| *id == event);
            match failure.origin() {
                Some(origin) if context.connector.errors.tolerate => {
                    tolerate_rejected_event(context, (origin.lsn, event), is_known, failure)
                }
                // The next attempt stops right before the event, and stores its offset there.
                Some(origin) if failure.topic().is_some() && !is_known => {
                    context.precheck_records = true;
                    context
                        .rejected_events
                        .insert((origin.lsn, event), failure.to_string());
                    info!(error = %failure, "kafka rejects an event, rereading to deliver the earlier \
                        events before stopping");
                    RetryDecision::Immediately
                }
                _ => commit_earlier_or_give_up(context),
            }
        }
        Class::Config => commit_earlier_or_give_up(context),
        Class::Gap if is_new_server_gap(context, failure) => RetryDecision::AfterBackoff,
        Class::Gap | Class::Internal => RetryDecision::GiveUp,
    }
}

/// Whether the server has reported a gap that the next startup can recover. If that startup sees
/// none, the same error ends the connector.
fn is_new_server_gap(context: &mut Context, failure: &Failure) -> bool {
    let offset = context.horizon.current().0;
    context.options.recovers_gaps
        && is_refusal(failure)
        && context.server_gap_at.replace(offset) != Some(offset)
}

/// Plans forced commits for the transactions that the last attempt aborted. Returns whether another
/// attempt can commit more of them.
fn plan_forced_commits(context: &mut Context) -> bool {
    let (aborted, stored) = (context.aborted.take(), context.stored.get());
    aborted.is_some_and(|aborted| context.forced_commits.plan(aborted, stored))
}

/// Retries if another attempt can commit complete transactions that the failure aborted; otherwise
/// stops the connector.
fn commit_earlier_or_give_up(context: &mut Context) -> RetryDecision {
    if !plan_forced_commits(context) {
        return RetryDecision::GiveUp;
    }
    info!("an event stops the connector; delivering the earlier events first");
    RetryDecision::Immediately
}

/// Records a tolerated event that Kafka rejected, so that the next attempt skips or dead-letters
/// it.
fn tolerate_rejected_event(
    context: &mut Context,
    rejected_events: RejectedEvent,
    rejected_before: bool,
    failure: &Failure,
) -> RetryDecision {
    context.precheck_records = true;
    let letters = context.connector.errors.letters_in_use();
    let letters = letters.map(|letters| letters.topic.clone());
    // Kafka rejected the dead-letter record too, so the event cannot go anywhere.
    if letters.is_some() && letters.as_deref() == failure.topic() {
        return commit_earlier_or_give_up(context);
    }
    let reason = failure.to_string();
    if context
        .rejected_events
        .insert(rejected_events, reason)
        .is_some()
    {
        return commit_earlier_or_give_up(context);
    }
    match letters {
        Some(_) => info!(error = %failure, "kafka rejects an event, rereading to dead-letter it"),
        None => {
            error!(error = %failure, "kafka rejects an event, skipping it (errors.tolerance=all)");
            context.telemetry.dropped("poison", 1);
        }
    }
    if rejected_before {
        RetryDecision::AfterBackoff
    } else {
        RetryDecision::Immediately
    }
}

/// Reports the connector as failed and returns `failure`.
fn give_up(context: &Context, failure: Failure) -> Result<(), Failure> {
    let text = context.connector.errors.explain(&failure);
    context.telemetry.failed(failure.class(), text);
    Err(failure)
}

/// Handles an error during shutdown. One that the connector would have survived still counts as a
/// clean stop, because the next start redelivers everything that was not confirmed.
async fn handle_shutdown_error(
    context: &mut Context,
    failure: Failure,
    is_batch_too_large: bool,
) -> Result<(), Failure> {
    let errors = &context.connector.errors;
    let is_dead_letter =
        (errors.letters_in_use()).is_some_and(|letters| failure.topic() == Some(&letters.topic));
    let is_tolerated = failure.class() == Class::Poison
        && failure.origin().is_some()
        && errors.tolerate
        && !is_dead_letter;
    if failure.class() != Class::Retriable && !is_tolerated && !is_batch_too_large {
        return give_up(context, failure);
    }
    warn!(error = %failure, "stopped without confirming the final LSN; the events since the stored \
        offset will be redelivered");
    context.report_stopped().await;
    Ok(())
}
