//! Schedules background verification, on a thread of its own, and stores and reports its results.
//!
//! Without `verify.interval.ms`, it runs only while a possible loss waits for a comparison, or
//! events are missing.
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
use crate::verify::outbox::{
    FinishedRun, LOG_LOST, Verification, VerificationRequest, WaitTimer, explain_unverified,
};

/// The longest delay of the first run, so that restarts do not postpone it forever.
const FIRST_RUN_WITHIN: Duration = Duration::from_secs(60);

/// The interval without `verify.interval.ms`, and the longest one after a first error.
const SHORT_INTERVAL: Duration = Duration::from_secs(5);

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
        interval: context.connector.recovery.verify_interval,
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
        self.interval.is_some() || self.causes.is_due() || state.verification.missing_events() > 0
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
        let interval = self.interval.unwrap_or(SHORT_INTERVAL);
        let had_failed = std::mem::replace(&mut state.has_failed, outcome.is_err());
        match outcome {
            Ok(None) => {
                state.deferred_since.get_or_insert_with(Instant::now);
                return DEFERRED_INTERVAL;
            }
            // A migration can end a run, which is no reason for an alarm.
            Err(failure) if !had_failed => {
                debug!(error = %failure, "verification was interrupted");
                return interval.min(SHORT_INTERVAL);
            }
            Err(failure) => {
                let text = failure.to_string();
                self.telemetry.verified(Err(&failure));
                self.causes.failed(began, &failure);
                if state.logged.replace(Err(text.clone())) != Some(Err(text)) {
                    warn!(LogCode::VerificationFailed, error = %failure, "cannot verify delivery");
                }
            }
            Ok(Some(run)) => {
                state.deferred_since = None;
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
                if let Some(wait) = self.causes.wait_for_statistics(began) {
                    return interval.min(wait);
                }
            }
        }
        interval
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
        let Some(position) = position else {
            return VerificationReport::default();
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
            ..VerificationReport::default()
        }
    }
}
