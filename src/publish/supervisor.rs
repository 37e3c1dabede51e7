//! Runs a connector as a series of attempts, until a shutdown is requested or an error needs an
//! operator.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::Recovered;
use super::attempt::{self, AttemptEnd};
use super::context::{Context, Learned, SourceMemory};
use super::observers::Observers;
use super::outage;
use super::requests::SourceRequests;
use super::retry::{Next, Reason, Remedy, Situation, decide};
use super::startup::table_wait::DroppedTables;
use super::tasks::slot_monitor::{DropOutcome, SlotMonitor};
use crate::common::control::{Control, SlotPermits};
use crate::common::error::{Failure, Restart};
use crate::common::log::{LogCode, error, warn};
use crate::config::{Definition, OffsetStorage, SourceConnector, Worker, poison_advice};
use crate::kafka::MISSING_KEY_ADVICE;
use crate::observability::{About, Direction, Observability, State, Telemetry, Trouble};
use crate::outbound::backoff::Backoff;
use crate::postgres::report_blocked_sessions;
use crate::start::{RecoverOptions, slot_owner};

/// The backoff is reset after an attempt that stored a newer offset or, for idle servers, ran this
/// long.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// Without this, the status would show an ordinary outage, and say that the events stay in Postgres.
const AWAITING_RECOVERY: &str =
    "the slot was dropped at slot.retained.wal.drop.bytes, and its recovery has to wait";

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
    requests: SourceRequests,
    memory: SourceMemory,
) -> Result<(), Failure> {
    let (mut context, mut learned, monitor) = Context::new(
        worker, connector, definition, telemetry, control, requests, memory,
    );
    Observers::start(&mut context)?;
    let outcome = supervise(&mut context, &mut learned, monitor).await;
    #[cfg(debug_assertions)]
    crate::common::pause::at("source_has_ended").await;
    Observers::finish(&mut context).await;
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
    let memory = SourceMemory::new(&telemetry);
    let control = Control {
        stop: CancellationToken::new(),
        paused: watch::channel(false).1,
        slot_permits: SlotPermits::default(),
        keeps_running: false,
    };
    let worker = Arc::new(worker.clone());
    let connector = Arc::new(connector);
    let (mut context, mut learned, _) = Context::new(
        worker,
        connector,
        definition.clone(),
        telemetry,
        control,
        SourceRequests::default(),
        memory,
    );
    context.recover_once = Some(options);
    context.table_log.note_manual_recovery();
    Observers::start(&mut context)?;
    let outcome = run_attempts(&mut context, &mut learned).await;
    Observers::finish(&mut context).await;
    let recovered = outcome?;
    if context.observers.has_unmarked_rows {
        return Err(Failure::retriable(
            "the recovery is complete, but not all delivered rows are marked as sent; see the log, and \
             run the command again",
        )
        .coded(LogCode::MarkingIncomplete));
    }
    recovered.ok_or_else(|| Failure::internal("the recovery ended without a result"))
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
async fn supervise(
    context: &mut Context,
    learned: &mut Learned,
    mut monitor: SlotMonitor,
) -> Result<(), Failure> {
    loop {
        let worker = Arc::clone(&context.worker);
        let connector = Arc::clone(&context.configured);
        // The attempt continues during the check, so that no standby takes the slot before the drop.
        let drop_is_due = async {
            let reason = monitor.watch().await;
            slot_owner::verify_before_drop(&worker, &connector).await?;
            Ok::<_, Failure>(reason)
        };
        let checked = tokio::select! {
            outcome = run_attempts(context, learned) => return outcome.map(drop),
            checked = drop_is_due => checked,
        };
        let reason = match checked {
            Ok(reason) => reason,
            Err(failure) => {
                context.telemetry.error(failure.class());
                return Err(give_up(context, failure));
            }
        };
        // Cancelling the attempt has closed its replication connection.
        match monitor.drop_slot(&context.configured, &reason).await {
            DropOutcome::Dropped(failure) => {
                context.telemetry.error(failure.class());
                if !(context.control.keeps_running && context.configured.recovery.recovers_gaps()) {
                    return Err(give_up(context, failure));
                }
                let mut message = failure.diagnostic().detail(
                    "The connector recovers these events from the outbox as soon as it can deliver again.",
                );
                message.steps.clear();
                error!(failure.code(), message = message.as_field());
                context.monitor.set_stream(None);
                // The next attempt may wait for Kafka for a long time before it reports anything.
                let waiting = Failure::retriable(AWAITING_RECOVERY).coded(LogCode::SlotDropped);
                context.telemetry.retrying(&waiting, 1, Duration::ZERO);
                learned.dropped_slot = Some(failure);
            }
            DropOutcome::Kept(why) => {
                error!(
                    LogCode::SlotDropFailed,
                    slot = context.connector.slot.name,
                    "{reason}; did not drop it: {why}"
                );
            }
        }
    }
}

/// Runs attempts until one ends cleanly or the connector fails. `Some` is the result of `walpost recover`.
async fn run_attempts(
    context: &mut Context,
    learned: &mut Learned,
) -> Result<Option<Recovered>, Failure> {
    let mut backoff = Backoff::new(context.connector.errors.clone());
    loop {
        context.telemetry.state(State::Starting);
        let began = Instant::now();
        let stored = learned.stored;
        let blocked = context.telemetry.blocked_sessions_listener();
        let end = report_blocked_sessions(blocked, attempt::run(context, learned)).await;
        context.monitor.set_stream(None);
        let (reason, failure, aborted) = match end {
            AttemptEnd::Failed {
                reason,
                failure,
                aborted,
            } => (reason, failure, aborted),
            AttemptEnd::Paused => {
                let stop = &context.control.stop;
                if stop
                    .run_until_cancelled(wait_for_resume(context))
                    .await
                    .is_some()
                {
                    continue;
                }
                report_stopped(context).await;
                info!("stopped while paused");
                return Ok(None);
            }
            AttemptEnd::Finished(recovered) => {
                report_stopped(context).await;
                info!("stopped");
                return Ok(recovered.map(|recovered| *recovered));
            }
        };
        let errors = &context.connector.errors;
        let situation = Situation {
            // A change event has no id by which the next attempt could skip it.
            tolerates: errors.tolerate && context.connector.change_events.is_none(),
            dead_letter_topic: errors.letters_in_use().map(|letters| &*letters.topic),
            recovers_gaps: context.configured.recovery.recovers_gaps(),
            is_stopping: context.control.stop.is_cancelled(),
            aborted,
            stored: learned.stored,
        };
        if reason != Reason::Restart(Restart::SlotTaken) {
            context.telemetry.error(failure.class());
            if learned.stored > stored || began.elapsed() > BACKOFF_RESET_AFTER {
                backoff.reset();
            }
        }
        match decide(reason, &situation, &mut learned.plan) {
            Next::Restart(remedy) => report_remedy(context, remedy, &failure),
            Next::Retry(remedy) => {
                if let Some(remedy) = remedy {
                    report_remedy(context, remedy, &failure);
                }
                let failure = match learned.dropped_slot {
                    Some(_) => Failure::retriable(AWAITING_RECOVERY)
                        .caused_by(failure)
                        .coded(LogCode::SlotDropped),
                    None => failure,
                };
                wait_to_retry(context, &mut backoff, failure).await?;
                if context.control.stop.is_cancelled() {
                    report_stopped(context).await;
                    info!("stopped while waiting to retry");
                    return Ok(None);
                }
            }
            Next::Stop => {
                warn!(
                    LogCode::ShutdownIncomplete,
                    error = %failure,
                    "stopped without confirming the final LSN; the events since the stored \
                    offset will be redelivered"
                );
                report_stopped(context).await;
                return Ok(None);
            }
            Next::Fail if learned.dropped_tables.waits_after(&failure) => {
                info!(%failure, "keeping the slot until a table can be published");
                learned.dropped_tables = DroppedTables::Awaited;
            }
            Next::Fail => return Err(give_up(context, failure)),
        }
    }
}

async fn wait_for_resume(context: &Context) {
    info!("paused without the slot, which another process may take");
    // The pause may have interrupted a wait for another instance's setup.
    context.telemetry.trouble(Trouble::SetUp, None);
    context.telemetry.state(State::PausedWithoutSlot);
    // No process may be left to measure the retained WAL, and a failover can happen during the pause.
    context.monitor.set_server(&context.configured);
    let mut control = context.control.clone();
    while control.is_paused() {
        control.pause_changed().await;
    }
}

fn report_remedy(context: &Context, remedy: Remedy, failure: &Failure) {
    match remedy {
        Remedy::WaitForSlot => info!(%failure, "another process took the slot first"),
        Remedy::SmallerBatches => {
            info!(error = %failure, "reading again from the stored offset, in smaller batches");
        }
        Remedy::Reread => info!(error = %failure, "reading again from the stored offset"),
        Remedy::StreamWithoutRecovery => {
            let warning = failure.diagnostic().detail(
                "A recovery would skip the events that are still in the slot, so the connector delivers them, \
                 as with offset.gap.strategy=stop.",
            );
            warn!(failure.code(), message = warning.as_field());
        }
        Remedy::StopBeforeEvent => {
            info!(error = %failure, "kafka rejects an event, rereading to deliver the earlier events before stopping");
        }
        Remedy::CommitEarlier => {
            info!("an event stops the connector; delivering the earlier events first");
        }
        Remedy::DeadLetter => {
            info!(error = %failure, "kafka rejects an event, rereading to dead-letter it");
        }
        Remedy::Skip => {
            error!(
                LogCode::EventDropped,
                error = %failure,
                "kafka rejects an event, skipping it (errors.tolerance=all)"
            );
            context.losses.add_skipped_events("poison", 1);
        }
    }
}

/// Waits for the backoff, a shutdown request, new credentials or the end of an outage. Fails if no retry
/// is left.
async fn wait_to_retry(
    context: &Context,
    backoff: &mut Backoff,
    failure: Failure,
) -> Result<(), Failure> {
    let Some(wait) = backoff.next() else {
        return Err(give_up(context, failure));
    };
    let attempt = backoff.attempts();
    let next_in_ms = wait.as_millis() as u64;
    if backoff.is_news(&failure) {
        warn!(
            failure.code(),
            error = %failure,
            attempt,
            next_in_ms,
            "interrupted, will start again from the stored offset"
        );
    } else {
        debug!(error = %failure, attempt, next_in_ms, "interrupted again");
    }
    context.telemetry.retry();
    context.telemetry.retrying(&failure, attempt, wait);
    tokio::select! {
        () = context.control.stop.cancelled() => {}
        () = tokio::time::sleep(wait) => {}
        () = context.credential_source.change(&context.credentials_in_use) => {}
        () = outage::wait_for_recovery(&context.configured), if attempt > 1 => {}
    }
    Ok(())
}

/// Lets the observers finish, and then sets the status to stopped.
async fn report_stopped(context: &mut Context) {
    Observers::finish(context).await;
    context.telemetry.state(State::Stopped {
        class: None,
        error: None,
    });
}

/// Reports the connector as failed and returns `failure`.
fn give_up(context: &Context, failure: Failure) -> Failure {
    let mut text = poison_advice::explain_for_source(&context.connector, &failure);
    if context.connector.change_events.is_some() && failure.is_about_missing_key() {
        text.summary += MISSING_KEY_ADVICE;
    }
    context
        .telemetry
        .failed(failure.code(), failure.class(), text);
    failure
}
