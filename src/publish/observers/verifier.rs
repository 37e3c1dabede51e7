//! Schedules background verification, on a thread of its own, and stores and reports its results.
//!
//! With `verify.interval.ms=0`, it runs only while a possible loss waits for a comparison, or
//! events are missing. Without the property, a run that fails for an unmet requirement turns verification off,
//! and the next run that succeeds turns it on again.
//!
//! A failed run is repeated within 5 s, and reported if it fails again. A result may be up to 20 s late if
//! Postgres may not have counted an update or a delete yet, and about a minute if a recovery is about to publish
//! the rows.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument as _, debug};

use super::OutboxLosses;
use super::run_queue::run_queued;
use crate::common::background;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, error, warn};
use crate::common::xid::FullXid;
use crate::config::SourceConnector;
use crate::observability::{Telemetry, UnverifiedReport, VerificationReport};
use crate::offset::{HorizonTracker, UnverifiedPeriod, VerifiedPosition};
use crate::postgres::{Session, SessionPermits, is_any_locked};
use crate::publish::context::Context;
use crate::publish::requests::SourceRequests;
use crate::source::SessionFactory;
use crate::verify::outbox::requirements::{
    background_interval, check_catalog, is_unmet_requirement, may_be_logged_by_server, off_reason,
};
use crate::verify::outbox::{
    FinishedRun, LOG_LOST, Verification, VerificationRequest, WaitTimer, explain_unverified,
};

/// The longest delay of the first run, so that restarts do not postpone it forever.
const FIRST_RUN_WITHIN: Duration = Duration::from_secs(60);

/// The interval during an incident, unless `verify.interval.ms` sets one, and the longest one after a first error.
const SHORT_INTERVAL: Duration = Duration::from_secs(5);

/// The default interval after a reported error, which the status shows until a run succeeds.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// While a server rejects the runs of the default verification, their delay doubles up to this limit.
const MAX_BACKOFF: Duration = Duration::from_secs(15 * 60);

/// How long runs may defer their result for the server's statistics. Postgres 15 and later report an update there
/// within 10 s.
const STATISTICS_AWAITED_FOR: Duration = Duration::from_secs(12);

/// How long runs may defer their result for a recovery. The wait normally ends with the next check of the
/// publication. This limit keeps a check that always fails from hiding missing events.
const RECOVERY_AWAITED_FOR: Duration = Duration::from_secs(60);

/// How often runs are repeated while they defer their result.
const DEFERRED_INTERVAL: Duration = Duration::from_secs(2);

/// What verification remembers across attempts.
#[derive(Default)]
pub(super) struct VerifierState {
    verification: Verification,
    due: Option<Instant>,
    /// Since when runs have deferred their result.
    deferred_since: Option<Instant>,
    /// The last run has failed.
    has_failed: bool,
    /// A requirement of the default verification is unmet.
    is_off: bool,
    backoff: Duration,
    /// The last outcome that was logged.
    logged: Option<Result<u64, String>>,
}

struct Verifier {
    connector: Arc<SourceConnector>,
    sessions: SessionFactory,
    /// The stream awaits this session, so it must not wait for a lock on a table.
    shared_session: Session,
    interval: Option<Duration>,
    horizon: HorizonTracker,
    causes: OutboxLosses,
    telemetry: Telemetry,
    requests: SourceRequests,
    state: Arc<Mutex<VerifierState>>,
    /// The attempt has ended, and the horizon may be the next one's.
    ended: CancellationToken,
    /// Wakes an idle stream, which then stores the horizon.
    has_run: Arc<Notify>,
}

/// Starts verifying, until the result is dropped.
pub(super) fn start(context: &Context, session: &Session, has_run: Arc<Notify>) -> DropGuard {
    let ended = CancellationToken::new();
    let verifier = Verifier {
        connector: Arc::clone(&context.connector),
        sessions: context.session_factory(),
        shared_session: session.clone(),
        interval: background_interval(&context.connector),
        horizon: context.observers.horizon.clone(),
        causes: context.observers.causes.clone(),
        telemetry: context.telemetry.clone(),
        requests: context.requests.clone(),
        state: Arc::clone(&context.observers.verifier),
        ended: ended.clone(),
        has_run,
    };
    // An operator has dismissed that loss, so the proof begins after its rows.
    if !verifier.causes.has_lost_log() {
        verifier.horizon.update(|horizon| {
            if let Some(position) = &mut horizon.verified {
                position.pass_unverified(LOG_LOST);
            }
        });
    }
    let (_, horizon) = verifier.horizon.current();
    let stored = verifier.proof(horizon.verified.as_ref());
    context.telemetry.verifies(verifier.interval, stored);
    verifier.causes.resume();
    let task = ended.clone().run_until_cancelled_owned(verifier.launch());
    tokio::spawn(task.in_current_span());
    ended.drop_guard()
}

impl Verifier {
    /// Starts the thread once there is work for it.
    async fn launch(self) {
        if !self.connector.has_event_ids() {
            return;
        }
        let has_missing = |stored: VerifiedPosition| stored.missing.is_some();
        if self.interval.is_none() && !self.horizon.current().1.verified.is_some_and(has_missing) {
            self.horizon.update(|horizon| horizon.verified = None);
            while !self.causes.is_due() {
                self.requests.verification_requested().await;
            }
        }
        let causes = self.causes.clone();
        let telemetry = self.telemetry.clone();
        match background::spawn("verify", async move || self.run().await) {
            Ok(_thread) => std::future::pending().await,
            Err(failure) => {
                warn!(LogCode::VerificationFailed, error = %failure, "cannot verify delivery");
                telemetry.verified(Err(&failure));
                causes.failed(std::time::Instant::now(), &failure);
            }
        }
    }

    async fn run(self) {
        let state = &mut *self.state.lock().await;
        let (_, horizon) = self.horizon.current();
        state.verification.recall(horizon.verified);
        if self.is_optional(state) && (state.due.is_none() || state.is_off) {
            // The status need not wait for the first run. That run reports any other error.
            let checked = check_catalog(&self.shared_session, &self.connector).await;
            if let Err(failure) = checked
                && is_unmet_requirement(&failure)
            {
                self.turn_off(&failure, state);
            }
        }
        let first = self.interval.unwrap_or_default().min(FIRST_RUN_WITHIN);
        state.due.get_or_insert(Instant::now() + first);
        if self.causes.is_due() {
            state.due = Some(Instant::now());
        }
        loop {
            let due = state.due.unwrap_or_else(Instant::now);
            let is_requested = tokio::select! {
                biased;
                () = self.requests.verification_requested() => true,
                () = sleep_until(due), if self.has_work(state) => false,
            };
            if self.has_work(state) {
                let permits = SessionPermits::of(&self.connector.database);
                let is_locked = async || self.is_outbox_locked().await;
                let run = async |timer| {
                    let began = std::time::Instant::now();
                    (began, self.verify(state, is_requested, timer).await)
                };
                let (began, outcome) = run_queued(&permits, is_locked, run).await;
                if self.ended.is_cancelled() {
                    return;
                }
                let delay = self.finish(began, outcome, state);
                state.due = Some(Instant::now() + delay.max(state.verification.pause()));
            }
        }
    }

    fn has_work(&self, state: &VerifierState) -> bool {
        self.interval.is_some() || self.has_incident(state)
    }

    /// Whether a possible loss waits for a comparison, or events are missing.
    fn has_incident(&self, state: &VerifierState) -> bool {
        self.causes.is_due() || state.verification.missing_events() > 0
    }

    /// Whether only the default asks for a run.
    fn is_optional(&self, state: &VerifierState) -> bool {
        self.connector.recovery.verifies_by_default && !self.has_incident(state)
    }

    fn next_interval(&self, state: &VerifierState) -> Duration {
        if self.connector.recovery.verifies_by_default && self.has_incident(state) {
            return SHORT_INTERVAL;
        }
        self.interval.unwrap_or(SHORT_INTERVAL)
    }

    fn turn_off(&self, failure: &Failure, state: &mut VerifierState) {
        debug!(error = %failure, "verification is off");
        state.is_off = true;
        self.telemetry
            .verification_off(failure.diagnostic().summary);
    }

    /// A run reports an outage itself.
    async fn is_outbox_locked(&self) -> bool {
        let tables = self.sessions.ownership.all().into_keys();
        matches!(is_any_locked(&self.shared_session, tables).await, Ok(true))
    }

    async fn verify(
        &self,
        state: &mut VerifierState,
        is_requested: bool,
        wait_timer: WaitTimer,
    ) -> Result<Option<FinishedRun>, Failure> {
        let tables = self.causes.due_tables().filter(|_| self.interval.is_none());
        let deferred_since = state.deferred_since.unwrap_or_else(Instant::now);
        // Read before the catalog, so that the listing has the tables which that check has published.
        let has_checked_publication = self.causes.has_checked_since(deferred_since.into_std());
        let connecting = self.sessions.connect_and_list(&self.connector, "verify");
        let (session, connector, listing) = connecting.await?;
        let request = VerificationRequest {
            session: &session,
            connector: &connector,
            listing: &listing,
            horizon: &self.horizon,
            tables: tables.as_deref(),
            is_optional: self.is_optional(state),
            rechecks: is_requested,
            wait_timer,
            on_lost_log: &|topic| self.causes.add_lost_log(topic),
            may_await_statistics: deferred_since.elapsed() < STATISTICS_AWAITED_FOR,
            may_await_recovery: deferred_since.elapsed() < RECOVERY_AWAITED_FOR,
            has_checked_publication,
        };
        state.verification.run(&request).await
    }

    /// Stores and reports the outcome of a run. Returns the delay of the next run.
    fn finish(
        &self,
        began: std::time::Instant,
        outcome: Result<Option<FinishedRun>, Failure>,
        state: &mut VerifierState,
    ) -> Duration {
        let had_failed = std::mem::replace(&mut state.has_failed, outcome.is_err());
        match outcome {
            Ok(None) => {
                state.deferred_since.get_or_insert_with(Instant::now);
                DEFERRED_INTERVAL
            }
            // A migration can end a run, which is no reason for an alarm.
            Err(failure) if !had_failed => {
                debug!(error = %failure, "verification was interrupted");
                self.next_interval(state).min(SHORT_INTERVAL)
            }
            Err(failure) => self.fail(began, &failure, state),
            Ok(Some(run)) => {
                state.deferred_since = None;
                state.is_off = false;
                state.backoff = Duration::ZERO;
                self.report(state);
                let settled = state
                    .verification
                    .position()
                    .map_or(FullXid::ZERO, |it| it.below);
                self.causes.compared(began, &run, settled);
                if !self.has_work(state) {
                    state.verification = Verification::default();
                }
                self.store(
                    state
                        .verification
                        .position()
                        .map(VerifiedPosition::to_store),
                    &run,
                );
                let interval = self.next_interval(state);
                self.causes
                    .wait_for_statistics(began)
                    .map_or(interval, |wait| interval.min(wait))
            }
        }
    }

    /// Reports a run that has failed again. Returns the delay of the next run.
    fn fail(
        &self,
        began: std::time::Instant,
        failure: &Failure,
        state: &mut VerifierState,
    ) -> Duration {
        let is_default = self.connector.recovery.verifies_by_default;
        let turns_off = is_default && is_unmet_requirement(failure);
        let is_silent = self.is_optional(state) && (turns_off || state.is_off);
        if turns_off {
            self.turn_off(failure, state);
        } else if !is_silent {
            self.telemetry.verified(Err(failure));
        }
        self.causes.failed(began, failure);
        let text = failure.to_string();
        if !is_silent && state.logged.replace(Err(text.clone())) != Some(Err(text)) {
            warn!(LogCode::VerificationFailed, error = %failure, "cannot verify delivery");
        }

        let interval = self.interval.unwrap_or(SHORT_INTERVAL);
        if turns_off && may_be_logged_by_server(failure) {
            state.backoff = (state.backoff * 2).max(interval).min(MAX_BACKOFF);
            state.backoff
        } else if is_default && !turns_off {
            self.next_interval(state).min(RETRY_INTERVAL)
        } else {
            interval
        }
    }

    fn store(&self, position: Option<VerifiedPosition>, run: &FinishedRun) {
        let compared = self.interval.map(|_| &run.compared);
        self.horizon
            .set_verified(position, compared, || !self.ended.is_cancelled());
        self.has_run.notify_one();
    }

    /// Reports the position, and logs its missing events if their number has changed.
    fn report(&self, state: &mut VerifierState) {
        let verification = &state.verification;
        let proof = VerificationReport {
            missing_ids: verification.missing_ids().to_vec(),
            pause: verification.pause(),
            ..self.proof(verification.position())
        };
        let missing = proof.missing;
        let events = proof.events;
        self.telemetry.verified(Ok(proof));
        if state.logged.replace(Ok(missing)) == Some(Ok(missing)) {
            return;
        }
        match verification.missing_ids().first() {
            Some(example) => {
                let message = Diagnostic::new("events are missing from Kafka").step(Step::walpost(
                    "Publish them",
                    &["verify", "--all", "--repair"],
                ));
                error!(
                    LogCode::EventsMissing,
                    missing,
                    example,
                    message = message.as_field()
                );
            }
            None => debug!(events, "verified delivery"),
        }
    }

    fn proof(&self, position: Option<&VerifiedPosition>) -> VerificationReport {
        let off_reason = off_reason(&self.connector, position);
        let Some(position) = position else {
            return VerificationReport {
                off_reason,
                ..VerificationReport::default()
            };
        };
        let time = |ms: i64| (ms > 0).then_some(ms);
        let unproven = |(reason, one): (&String, &UnverifiedPeriod)| UnverifiedReport {
            reason: reason.clone(),
            explanation: explain_unverified(reason, position),
            rows: one.rows,
            from_ms: time(one.from_ms),
            until_ms: one.until_ms.min(position.through_ms).max(one.from_ms),
        };
        VerificationReport {
            events: position.events,
            unpublished_events: position.unpublished_events.min(position.events),
            from_ms: time(position.from_ms),
            // A comparison for a cause covers only some tables.
            through_ms: time(position.through_ms).filter(|_| self.interval.is_some()),
            missing: position.missing.as_ref().map_or(0, |missing| missing.count),
            unverified: position.unverified.iter().map(unproven).collect(),
            unreadable_topics: position.unreadable_topics.clone(),
            off_reason,
            ..VerificationReport::default()
        }
    }
}
