//! Runs a connector: attempts one after the other, until a stop is asked for or an error says that
//! only an operator can help.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use super::attempt::Attempt;
use super::outage;
use super::slot_monitor::{DropOutcome, MonitorHandle, SlotMonitor};
use super::startup::first_time_only;
use crate::backoff::Backoff;
use crate::config::{Definition, OffsetStorage, SourceConnector, Worker};
use crate::control::Control;
use crate::credentials::{CredentialSource, Credentials};
use crate::error::{Class, Failure};
use crate::lsn::Lsn;
use crate::observability::{About, Direction, State, Telemetry};
use crate::offset::Ownership;
use crate::producer::BatchSize;

/// An attempt counts as success, so that the next failure starts with short waits, once it has stored
/// a newer position. On a server where nothing is written it has to last this long.
const SETTLED: Duration = Duration::from_secs(60);

/// An event that Kafka refused: the LSN of its change and its id. The rows of one COPY record share
/// an LSN, and those of a snapshot all have the slot's, so neither alone is enough.
pub(super) type Refused = (Lsn, Option<String>);

/// What an attempt needs from its surroundings, kept over all attempts of one connector.
pub(super) struct Context {
    pub(super) worker: Arc<Worker>,
    /// As the file says it.
    pub(super) configured: Arc<SourceConnector>,
    /// The same, led to the one server that this attempt has chosen.
    pub(super) connector: Arc<SourceConnector>,
    pub(super) access: Arc<CredentialSource>,
    /// The logins that this attempt takes.
    pub(super) logins: Credentials,
    pub(super) telemetry: Telemetry,
    /// Where attempts report to the monitor.
    pub(super) monitor: MonitorHandle,
    /// Whether it is asked to stop, or to wait.
    pub(super) control: Control,
    /// See [`Context::stop_by`].
    pub(super) stop_by: OnceLock<Instant>,
    /// A run id for Debezium's context headers.
    pub(super) run_id: String,
    /// The connector has streamed: a refused login is no longer a mistake in the file.
    pub(super) has_worked: bool,
    /// Kafka has accepted the producer's credentials, possibly hours before streaming begins.
    pub(super) kafka_authenticated: Cell<bool>,
    /// Events that Kafka refused and the policy tolerates, each with the reason.
    pub(super) refused: HashMap<Refused, String>,
    /// The largest batch that the brokers take, learned from refusals.
    pub(super) batch_size: BatchSize,
    /// Kafka has refused something: topics are asked beforehand what they refuse.
    pub(super) wary: bool,
    /// Which tables are ours.
    pub(super) ownership: Ownership,
    /// How far the last stream had read when it failed.
    pub(super) received: Cell<Option<Lsn>>,
    /// The newest position that was delivered and stored.
    pub(super) stored: Cell<Option<Lsn>>,
    /// With exactly-once delivery: up to here each Postgres transaction is committed by itself, so
    /// that an event that stops the connector does not hold back those before it.
    pub(super) apart: Option<Apart>,
}

/// See [`Context::apart`].
pub(super) struct Apart {
    /// Position of the event that stops the connector, where it has one.
    event: Option<Lsn>,
    /// How far the stream had read then.
    pub(super) until: Lsn,
}

impl Context {
    /// When a stop that was asked for must be done: one deadline for all that is still to do,
    /// running from the first question.
    pub(super) fn stop_by(&self) -> Instant {
        *self
            .stop_by
            .get_or_init(|| Instant::now() + self.worker.shutdown_timeout)
    }

    /// Takes the logins that are configured by now.
    pub(super) fn renew_access(&mut self) {
        self.logins = self.access.now();
        self.logins
            .apply_to_source(&mut self.worker, &mut self.configured);
    }
}

/// What is known of `connector` before it runs.
pub(crate) fn about(worker: &Worker, connector: &SourceConnector) -> About {
    let letters = connector.errors.letters_in_use();
    About {
        name: connector.name.clone(),
        direction: Direction::Source,
        slot: Some(connector.slot.name.clone()),
        topic_prefix: Some(connector.topic_prefix.clone()),
        database: connector.database.dbname.clone(),
        offsets: offsets(worker, connector),
        dead_letters: letters.map(|letters| letters.topic.clone()),
    }
}

/// Runs `connector` until a stop is asked for, or an error says that only an operator can help.
/// `definition` is what the operator wrote of it.
pub(crate) async fn run(
    worker: Arc<Worker>,
    connector: Arc<SourceConnector>,
    definition: Definition,
    telemetry: Telemetry,
    control: Control,
) -> Result<(), Failure> {
    let logins = Credentials::of_source(&worker, &connector);
    let access = CredentialSource::new(definition, logins.clone());
    let (monitor, handle) = SlotMonitor::new(
        &connector,
        Arc::clone(&access),
        telemetry.clone(),
        control.stop.clone(),
    );
    let context = Context {
        worker,
        logins,
        access,
        configured: Arc::clone(&connector),
        connector,
        telemetry,
        monitor: handle,
        control,
        stop_by: OnceLock::new(),
        run_id: uuid::Uuid::new_v4().to_string(),
        has_worked: false,
        kafka_authenticated: Cell::new(false),
        refused: HashMap::new(),
        batch_size: BatchSize::default(),
        wary: false,
        ownership: Ownership::default(),
        received: Cell::new(None),
        stored: Cell::new(None),
        apart: None,
    };
    supervise(context, monitor).await
}

fn offsets(worker: &Worker, connector: &SourceConnector) -> String {
    match (&connector.own_offset_topic, &worker.offsets) {
        (Some(topic), _) => format!("topic {topic}"),
        (None, OffsetStorage::Topic(topic)) => format!("topic {}", topic.name),
        (None, OffsetStorage::File(path)) => format!("file {}", path.display()),
    }
}

/// Runs the attempts under the eyes of the monitor, which may end them.
async fn supervise(mut context: Context, mut monitor: SlotMonitor) -> Result<(), Failure> {
    loop {
        let reason = tokio::select! {
            outcome = attempts(&mut context) => return outcome,
            reason = monitor.watch() => reason,
        };
        // The attempt is gone, and with it our hold on the slot.
        match monitor.execute(&context.configured, &reason).await {
            DropOutcome::Dropped(failure) => {
                context.telemetry.error(failure.class());
                return give_up(&context, failure);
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

/// Attempts until one ends cleanly or with an error that is not to be retried.
async fn attempts(context: &mut Context) -> Result<(), Failure> {
    let mut backoff = Backoff::new(context.connector.errors.clone());
    loop {
        context.telemetry.state(State::Starting);
        let (began, stored) = (Instant::now(), context.stored.get());
        let batch_size = context.batch_size.revision();
        let outcome = Attempt::new(context).run().await;
        context.monitor.streams(None);
        let failure = match outcome {
            Ok(()) => {
                context.telemetry.state(State::Stopped {
                    class: None,
                    error: None,
                });
                info!("stopped");
                return Ok(());
            }
            // Between our look at the slot and our stream another process was quicker.
            Err(failure)
                if failure.is_about_held_slot() && !context.control.stop.is_cancelled() =>
            {
                info!(%failure, "another process took the slot first");
                continue;
            }
            Err(failure) => with_user(context, first_time_only(context, failure)),
        };
        context.telemetry.error(failure.class());
        if context.stored.get() > stored || began.elapsed() > SETTLED {
            backoff.reset();
        }
        if context.control.stop.is_cancelled() {
            return finish_stopping(context, failure);
        }
        let step = if context.batch_size.revision() == batch_size {
            next_step(context, &failure)
        } else {
            context.wary = true;
            // Nothing to wait for: smaller batches are all that was needed, a few times at most.
            info!(error = %failure, "reading again from the stored offset, in smaller batches");
            Step::Again
        };
        match step {
            Step::Again => continue,
            Step::AfterBackoff => {}
            Step::GiveUp => return give_up(context, failure),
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
            () = context.access.change(&context.logins) => {}
            () = outage::is_over(&context.configured), if attempt > 1 => {}
        }
        if context.control.stop.is_cancelled() {
            context.telemetry.state(State::Stopped {
                class: None,
                error: None,
            });
            info!("stopped while waiting to retry");
            return Ok(());
        }
    }
}

/// Adds the Kafka user's name to the want of a right: a certificate's is only known to the broker.
fn with_user(context: &Context, failure: Failure) -> Failure {
    if !failure.is_about_rights() {
        return failure;
    }
    match crate::kafka::user(&context.connector.delivery.producer) {
        Some(user) => failure.within(&format!("as kafka user {user:?}")),
        None => failure,
    }
}

enum Step {
    Again,
    AfterBackoff,
    GiveUp,
}

fn next_step(context: &mut Context, failure: &Failure) -> Step {
    match failure.class() {
        Class::Retriable => Step::AfterBackoff,
        Class::Poison => match failure.origin() {
            Some(origin) if context.connector.errors.tolerate => {
                let refused = (origin.lsn, failure.event().map(str::to_owned));
                refuse(context, refused, failure)
            }
            // Known beforehand, it stops the stream right there, with all before it delivered.
            _ if failure.topic().is_some() && !std::mem::replace(&mut context.wary, true) => {
                info!(error = %failure, "kafka rejects an event, rereading to deliver the earlier \
                    events before stopping");
                Step::Again
            }
            _ => stop_behind_the_rest(context, failure),
        },
        Class::Config | Class::Gap | Class::Internal => Step::GiveUp,
    }
}

/// An event stops the connector. With exactly-once delivery it has taken the events of its Kafka
/// transaction with it: those of earlier Postgres transactions are delivered first, each by itself.
fn stop_behind_the_rest(context: &mut Context, failure: &Failure) -> Step {
    let event = failure.origin().map(|origin| origin.lsn);
    let again = context
        .apart
        .as_ref()
        .is_some_and(|apart| apart.event == event);
    if context.connector.delivery.exactly_once.is_none() || again {
        return Step::GiveUp;
    }
    let Some(until) = context.received.take() else {
        return Step::GiveUp;
    };
    info!("an event stops the connector; delivering the earlier events first");
    context.apart = Some(Apart { event, until });
    Step::Again
}

/// Kafka refused a tolerated event: the next attempt leaves it out.
fn refuse(context: &mut Context, refused: Refused, failure: &Failure) -> Step {
    context.wary = true;
    let letters = context.connector.errors.letters_in_use();
    let letters = letters.map(|letters| letters.topic.clone());
    // Its dead letter is refused too: there is no other place for it.
    if letters.is_some() && letters.as_deref() == failure.topic() {
        return stop_behind_the_rest(context, failure);
    }
    // A snapshot under a new slot shows the same row at another position.
    let refused_before = context.refused.keys().any(|(_, id)| *id == refused.1);
    let reason = failure.to_string();
    if context.refused.insert(refused, reason).is_some() {
        return stop_behind_the_rest(context, failure);
    }
    match letters {
        Some(_) => info!(error = %failure, "kafka rejects an event, rereading to dead-letter it"),
        None => {
            error!(error = %failure, "kafka rejects an event, skipping it (errors.tolerance=all)");
            context.telemetry.dropped("poison", 1);
        }
    }
    if refused_before {
        Step::AfterBackoff
    } else {
        Step::Again
    }
}

fn give_up(context: &Context, failure: Failure) -> Result<(), Failure> {
    let text = context.connector.errors.explain(&failure);
    context.telemetry.failed(failure.class(), text);
    Err(failure)
}

/// An error while stopping: what passes by itself does not spoil the stop, since everything not
/// yet confirmed is delivered again at the next start.
fn finish_stopping(context: &Context, failure: Failure) -> Result<(), Failure> {
    if failure.class() != Class::Retriable {
        return give_up(context, failure);
    }
    warn!(error = %failure, "stopped without confirming the final LSN; the events since the stored \
        offset will be redelivered");
    context.telemetry.state(State::Stopped {
        class: None,
        error: None,
    });
    Ok(())
}
