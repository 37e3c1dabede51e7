//! One attempt to run the connector: from startup to a clean stop or the first error.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use std::sync::atomic::AtomicBool;

use tracing::info;

use super::Recovered;
use super::commit::forced_commits::Aborted;
use super::context::{Context, Learned};
use super::retry::Reason;
use super::startup::{Started, start};
use crate::common::control::Control;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::observability::TransportStatus;
use crate::postgres::is_missing_publication;
use crate::producer::{Producer, producer_options};

/// How an attempt has ended.
pub(super) enum AttemptEnd {
    /// A shutdown was requested, or nothing is left to do. `Some` is the result of `walpost recover`.
    Finished(Option<Box<Recovered>>),
    /// An operator has paused the connector before it was active. The attempt has released all that it held.
    Paused,
    Failed {
        reason: Reason,
        failure: Failure,
        /// The complete transactions that were aborted with the Kafka transaction.
        aborted: Option<Aborted>,
    },
}

/// Runs to a clean stop, or to the first error.
pub(super) async fn run(context: &mut Context, learned: &mut Learned) -> AttemptEnd {
    let stop = context.control.stop.clone();
    let has_begun_setup = AtomicBool::new(false);
    let paused = paused_before_active(context.control.clone(), &has_begun_setup);
    // Nothing is confirmed before the stream runs, so a shutdown may cancel startup at any point.
    // Creating a slot can wait hours for an open transaction, and a request can take minutes.
    let started = tokio::select! {
        biased;
        () = paused => return AttemptEnd::Paused,
        started = start(context, learned, &has_begun_setup) => started,
        () = stop.cancelled() => {
            info!("shutdown requested before streaming started");
            return AttemptEnd::Finished(None);
        }
    };
    let (failure, aborted) = match started {
        Ok(Started::Streaming(stream)) => match stream.run().await {
            Ok(()) => return AttemptEnd::Finished(None),
            Err(failed) => failed,
        },
        Ok(Started::Finished(recovered)) => return AttemptEnd::Finished(recovered),
        Err(failure) => (failure, None),
    };
    let failure = restart_after_fallback(learned, failure);
    let failure = extend_sender_timeout(context, learned, failure);
    let failure = with_kafka_user(context, classify_access_failure(context, learned, failure));
    let failure = context.snapshot_handover.on_failure(failure);
    learned.lacked_publication |= is_missing_publication(&failure);
    AttemptEnd::Failed {
        reason: Reason::of(&failure, context.observers.horizon.current().0),
        failure,
        aborted,
    }
}

/// Resolves if the connector is paused before it is active. A paused process that went on to take the slot or the setup
/// lock, or to fence another producer, would keep every other process from delivering.
///
/// A setup is not cancelled. The server would still finish the slot, and the next start would find an interrupted snapshot.
async fn paused_before_active(mut control: Control, has_begun_setup: &AtomicBool) {
    while !control.is_paused() || has_begun_setup.load(Relaxed) {
        control.pause_changed().await;
    }
}

/// A conversion blocks the thread that sends status updates, so Postgres closes the connection during a long one. A
/// frozen process looks the same, but only a conversion recurs at the same offset. Later attempts then allow for it.
fn extend_sender_timeout(
    context: &mut Context,
    learned: &mut Learned,
    failure: Failure,
) -> Failure {
    let silence = Duration::from_millis(context.longest_silence_ms.swap(0, Relaxed));
    let was_allowed = context
        .configured
        .wal_sender_timeout
        .is_some_and(|timeout| timeout.is_zero() || timeout > silence);
    if silence.is_zero() || was_allowed || failure.class() != Class::Retriable {
        return failure;
    }
    let cause = format!(
        "converting an event, or a pause of the process, took {} ms, which exceeds slot.wal.sender.timeout.ms",
        silence.as_millis()
    );
    if learned.silent_at.replace(learned.stored) != Some(learned.stored) {
        let failure = failure.detail(format!("Before that, {cause}."));
        // Postgres has released the slot, whether or not a standby has taken it since.
        return match failure.code() {
            LogCode::SlotInUse => failure.coded(LogCode::SlotTimedOut),
            _ => failure,
        };
    }
    let timeout = silence.saturating_mul(3);
    Arc::make_mut(&mut context.configured).wal_sender_timeout = Some(timeout);
    Failure::retriable(cause)
        .detail(format!(
            "The connector uses {} ms until it is restarted, so a standby waits that long for the slot of a lost \
             host. Set the property to keep that value.",
            timeout.as_millis()
        ))
        .coded(LogCode::SlotTimedOut)
}

/// Turns the failure into a restart if the batching transport has met an incompatible broker. That can
/// surface in any call of the producer. An unrelated failure recurs, but a gap is never hidden.
fn restart_after_fallback(learned: &Learned, failure: Failure) -> Failure {
    if learned.transport_fallback.take_restart() && failure.class() != Class::Gap {
        Failure::reread(
            "falling back to librdkafka",
            "the batching transport has met an unsupported broker or a malformed response",
        )
    } else {
        failure
    }
}

/// Makes an authentication or permission failure retriable if the connector has worked before,
/// Kafka has accepted the credentials, or they may have changed since. A standby may have waited
/// for days. A denied producer id is retried like any missing topic ACL, whether it is noticed before
/// or after the stream starts. Any other such failure stays a configuration error.
fn classify_access_failure(context: &Context, learned: &Learned, failure: Failure) -> Failure {
    let was_accepted = learned.kafka_authenticated && failure.is_about_kafka_authentication();
    if learned.has_streamed
        || was_accepted
        || failure.is_about_denied_producer_id()
        || context
            .credential_source
            .may_differ_from(&context.credentials_in_use)
    {
        failure.once_worked()
    } else {
        failure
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

pub(super) fn open_producer(context: &Context, learned: &Learned) -> Result<Producer, Failure> {
    let options = producer_options(
        &context.worker,
        &context.connector,
        learned.batch_size.clone(),
    );
    let (producer, choice) = Producer::open_with_fallback(&options, &learned.transport_fallback)?;
    let status = TransportStatus {
        name: choice.kind.name().to_owned(),
        reason: choice.reason,
        auto_differs: choice.auto_differs,
    };
    context
        .telemetry
        .update_source(|figures| figures.transport = Some(status));
    Ok(producer)
}
