//! Monitors the server and the slot while the connector runs, also between attempts: lag, retained
//! WAL and the `slot.retained.wal.*` thresholds. It never advances an offset. Its only change to
//! the slot is to drop it at `slot.retained.wal.drop.bytes`.
//!
//! WAL accumulates between attempts. The monitor shares the catalog session while streaming, and
//! has its own during setup, which can block on locks. Of several connectors with one server, only one
//! keeps that session between samples.

mod after_failure;
mod retained_wal;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, OngoingError, warn};
use crate::config::SourceConnector;
use crate::observability::{SAMPLE_INTERVAL, ServerHealth, Telemetry, Trouble};
use crate::offset::{Mode, NextStep};
use crate::outbound::credentials::CredentialSource;
use crate::postgres::{Session, SessionPermit, SessionPermits};
use crate::source::{ReplicationSlot, SYNCHRONOUS_STANDBY, Server, ServerSample, SlotState};
pub(crate) use after_failure::monitor_failed_source;
use retained_wal::{Assessment, RetainedWal};

/// How long a walsender may take to release the slot after we disconnect.
const SLOT_RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before trying again to drop the slot, because each try cancels the running attempt.
const DROP_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The state of the current attempt, as reported to the monitor.
#[derive(Debug, Clone, Default)]
pub(super) struct AttemptState {
    /// The connector, pinned to the attempt's server; `None` before the first connection.
    connector: Option<Arc<SourceConnector>>,
    /// Another process holds the slot and monitors it.
    standby: bool,
    /// The pid of our walsender.
    walsender_pid: Option<i32>,
}

/// Lets attempts report their state to the monitor, and learn of a server shutdown.
pub(in crate::publish) struct MonitorHandle {
    attempt: watch::Sender<AttemptState>,
    shared: Arc<SharedState>,
}

/// What the monitor shares with its handle.
#[derive(Default)]
struct SharedState {
    /// The attempt's SQL session, until the monitor takes it.
    session: Mutex<Option<Session>>,
    stopping: Notify,
    /// walpost counted as a synchronous standby at the last sample.
    is_synchronous: AtomicBool,
    has_waiting_command: AtomicBool,
    /// Notified when commits or a command begin to wait for the slot.
    wait_began: Notify,
}

impl MonitorHandle {
    /// Sets the server that the attempt has connected to, and clears the standby flag.
    pub(in crate::publish) fn set_server(&self, connector: &Arc<SourceConnector>) {
        self.attempt.send_modify(|attempt| {
            attempt.connector = Some(Arc::clone(connector));
            attempt.standby = false;
        });
    }

    /// Sets whether another process holds the slot.
    pub(in crate::publish) fn set_standby(&self, standby: bool) {
        self.attempt
            .send_modify(|attempt| attempt.standby = standby);
    }

    /// Reports that a stream has started, with its walsender's pid, or has ended (`None`). The
    /// monitor then shares the attempt's session, which runs no more long queries.
    pub(in crate::publish) fn set_stream(&self, begun: Option<(i32, &Session)>) {
        if let Some((_, session)) = begun {
            *self.shared.session.lock() = Some(session.clone());
        }
        let backend_pid = begun.map(|(backend_pid, _)| backend_pid);
        self.attempt
            .send_modify(|attempt| attempt.walsender_pid = backend_pid);
    }

    /// Whether walpost counted as a synchronous standby at the last sample.
    pub(in crate::publish) fn is_synchronous(&self) -> bool {
        self.shared.is_synchronous.load(Ordering::Relaxed)
    }

    /// Whether a command waited for the slot at the last sample.
    pub(in crate::publish) fn has_waiting_command(&self) -> bool {
        self.shared.has_waiting_command.load(Ordering::Relaxed)
    }

    /// Resolves when commits or a command have begun to wait for the slot.
    pub(in crate::publish) async fn offset_awaited(&self) {
        self.shared.wait_began.notified().await;
    }

    /// Resolves when the server may be shutting down, for which it waits until the stream is closed.
    pub(in crate::publish) async fn server_stopping(&self) {
        self.shared.stopping.notified().await;
    }
}

/// Periodically samples the slot, updates its metrics, and decides when to drop it.
pub(in crate::publish) struct SlotMonitor {
    attempt: watch::Receiver<AttemptState>,
    shared: Arc<SharedState>,
    credential_source: Arc<CredentialSource>,
    telemetry: Telemetry,
    stop: CancellationToken,
    retained_wal: RetainedWal,
    session: Option<Session>,
    /// Lets `session` stay open without a stream.
    session_permit: Option<OwnedSemaphorePermit>,
    /// The slot is not dropped before this time.
    kept_until: Option<Instant>,
    /// The kind of the last warning, so that a persistent condition is logged once.
    last_warning: Option<&'static str>,
    /// The walsender that was streaming when the last sample failed.
    failed_beside: Option<i32>,
    /// At the last sample, why the stream waited for a standby.
    standby_wait: Option<String>,
}

/// The result of trying to drop the slot.
pub(in crate::publish) enum DropOutcome {
    /// The slot was dropped; the connector stops with this failure.
    Dropped(Failure),
    /// The slot was not dropped, for this reason.
    Kept(String),
}

impl SlotMonitor {
    /// Creates a monitor for `connector`, and the handle through which attempts report to it.
    pub(in crate::publish) fn new(
        connector: &SourceConnector,
        credential_source: Arc<CredentialSource>,
        telemetry: Telemetry,
        stop: CancellationToken,
    ) -> (Self, MonitorHandle) {
        let (sender, attempt) = watch::channel(AttemptState::default());
        let monitor = Self {
            attempt,
            shared: Arc::default(),
            credential_source,
            telemetry,
            stop,
            retained_wal: RetainedWal::new(connector.slot.retained_wal.clone()),
            session: None,
            session_permit: None,
            kept_until: None,
            last_warning: None,
            failed_beside: None,
            standby_wait: None,
        };
        let handle = MonitorHandle {
            attempt: sender,
            shared: Arc::clone(&monitor.shared),
        };
        (monitor, handle)
    }

    /// Samples the slot until it has to be dropped, and returns the reason. Cancel-safe.
    pub(in crate::publish) async fn watch(&mut self) -> String {
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                // Sample a new server or stream at once.
                changed = self.attempt.changed() => {
                    if changed.is_err() {
                        // The supervisor has ended, and is about to drop this future.
                        return std::future::pending().await;
                    }
                }
            }
            let attempt = self.attempt.borrow_and_update().clone();
            let Some(connector) = attempt.connector.clone().filter(|_| !attempt.standby) else {
                // A standby keeps only the session with which it waits.
                self.take_session();
                self.session_permit = None;
                continue;
            };
            let permit = self.wait_for_permit(&connector).await;
            let sampled = self.sample(&connector).await;
            if permit.is_some() && !self.has_stream() {
                self.session = None;
            }
            match sampled {
                Ok(sample) => {
                    self.failed_beside = None;
                    let assessment = self.assess(&connector, &attempt, sample);
                    let kept = self.kept_until.is_some_and(|end| Instant::now() < end);
                    if let Some(reason) = assessment.drop_reason
                        && !kept
                        && !self.stop.is_cancelled()
                    {
                        return reason;
                    }
                }
                Err(failure) => self.on_sample_error(&attempt, &failure),
            }
        }
    }

    fn has_stream(&self) -> bool {
        self.attempt.borrow().walsender_pid.is_some()
    }

    /// The permit for the session of one sample; `None` if the session may stay open.
    async fn wait_for_permit(&mut self, connector: &SourceConnector) -> Option<SessionPermit> {
        // Dropping the slot must not depend on a server that accepts new connections.
        if self.has_stream() || connector.slot.retained_wal.drop.is_some() {
            self.session_permit = None;
            return None;
        }
        let permits = SessionPermits::of(&connector.database);
        if self.session_permit.is_none() {
            self.session_permit = permits.try_keep_session();
        }
        match self.session_permit {
            Some(_) => None,
            None => Some(permits.query().await),
        }
    }

    /// Drops the slot, with retries while the walsender of the cancelled attempt still holds it.
    pub(in crate::publish) async fn drop_slot(
        &mut self,
        connector: &SourceConnector,
        reason: &str,
    ) -> DropOutcome {
        let attempt = self.attempt.borrow().clone();
        self.kept_until = Some(Instant::now() + DROP_RETRY_DELAY);
        let Some(pinned) = attempt.connector else {
            return DropOutcome::Kept("its server is not known yet".to_owned());
        };
        let deadline = Instant::now() + SLOT_RELEASE_TIMEOUT;
        loop {
            let outcome = self.try_to_drop(&pinned, attempt.walsender_pid).await;
            match outcome {
                Ok(last) => {
                    return DropOutcome::Dropped(slot_dropped_failure(connector, reason, &last));
                }
                Err(failure)
                    if failure.class() == Class::Retriable && Instant::now() < deadline => {}
                Err(failure) => return DropOutcome::Kept(failure.to_string()),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Drops the slot if it is inactive, and returns the last sample before that. Retriable while
    /// our own walsender holds the slot.
    async fn try_to_drop(
        &mut self,
        connector: &Arc<SourceConnector>,
        our_pid: Option<i32>,
    ) -> Result<ServerSample, Failure> {
        let name = &connector.slot.name;
        let session = self.session(connector).await?;
        let last = ReplicationSlot::new(session, name).sample().await?;
        let Some(slot) = &last.slot else {
            return Err(Failure::config(format!("slot {name:?} is gone already")));
        };
        match slot.active_pid {
            None => ReplicationSlot::new(session, name)
                .drop()
                .await
                .map(|()| last),
            pid if pid == our_pid => Err(Failure::retriable(format!(
                "slot {name:?} is still in use by this connector's stream"
            ))),
            Some(_) => Err(Failure::config(format!(
                "slot {name:?} is in use by another process"
            ))),
        }
    }

    fn take_session(&mut self) -> Option<Session> {
        self.shared.session.lock().take().or(self.session.take())
    }

    /// Returns a session with the connector's server: the attempt's session once a stream has
    /// provided it, otherwise a new one.
    async fn session(&mut self, connector: &SourceConnector) -> Result<&Session, Failure> {
        let session = self.take_session();
        let usable = |session: &Session| {
            !session.is_closed() && connector.database.hosts.contains(session.host())
        };
        let session = match session.filter(usable) {
            Some(session) => session,
            None => {
                let database = self.credential_source.database(&connector.database);
                Session::open(&database, "slot monitor").await?
            }
        };
        Ok(self.session.insert(session))
    }

    /// Queries the server and the slot, and warns if walpost has become a synchronous standby, or waits for one.
    async fn sample(&mut self, connector: &Arc<SourceConnector>) -> Result<ServerSample, Failure> {
        let session = self.session(connector).await?;
        let found = ReplicationSlot::of(session, connector)
            .monitor_sample()
            .await?;
        let sample = found.server;
        let synchronous = found.is_synchronous;
        let standby_wait = match sample.slot.as_ref().and_then(|slot| slot.failover) {
            Some(true) => Server::new(session).inactive_standby_slots().await?,
            _ => None,
        };
        if let Some(text) = standby_wait
            .as_ref()
            .filter(|_| standby_wait != self.standby_wait)
        {
            warn!(LogCode::ReplicaAwaited, "{text}");
        }
        self.standby_wait.clone_from(&standby_wait);
        self.telemetry.standby_wait(standby_wait);
        let shared = &self.shared;
        let had_command = shared
            .has_waiting_command
            .swap(found.has_waiting_command, Ordering::Relaxed);
        if found.has_waiting_command && !had_command {
            shared.wait_began.notify_one();
        }
        let was_synchronous = shared.is_synchronous.swap(synchronous, Ordering::Relaxed);
        if synchronous && !was_synchronous {
            shared.wait_began.notify_one();
            warn!(LogCode::SynchronousStandbyMatched, "{SYNCHRONOUS_STANDBY}");
        }
        self.telemetry
            .update_source(|figures| figures.synchronous_standby = synchronous);
        Ok(sample)
    }

    /// Evaluates a sample against the WAL limits, and updates metrics, readiness and warnings.
    fn assess(
        &mut self,
        connector: &SourceConnector,
        attempt: &AttemptState,
        sample: ServerSample,
    ) -> Assessment {
        let at = std::time::Instant::now();
        let slot = sample
            .slot
            .as_ref()
            .filter(|slot| matches_connector(slot, connector));
        let ours = slot.is_some_and(|slot| {
            slot.active_pid.is_none() || slot.active_pid == attempt.walsender_pid
        });
        let assessment = self.retained_wal.assess(slot, ours, at);
        self.telemetry
            .update_source(|figures| figures.has_wal_limit = Some(assessment.is_limit_enforced));
        self.telemetry.server(Some(ServerHealth {
            wal_position: sample.wal_position,
            clock_us: sample.clock_us,
            wal_status: slot.and_then(|slot| slot.wal_status.clone()),
            safe_wal_size: slot.and_then(|slot| slot.safe_wal_size),
            retained_bytes: slot.and_then(|slot| slot.retained_bytes),
            invalidation_reason: slot.and_then(|slot| slot.invalidation_reason.clone()),
            inactive_seconds: slot
                .filter(|slot| slot.active_pid.is_none())
                .and_then(|slot| slot.inactive_seconds),
            seconds_to_limit: assessment.seconds_to_limit,
            limit_bytes: assessment.limit,
            at,
        }));
        let code = match slot.and_then(|slot| slot.wal_status.as_deref()) {
            Some("lost") => LogCode::SlotInvalidated,
            Some("unreserved") => LogCode::SlotAtRisk,
            _ => LogCode::SlotRetainsWal,
        };
        let unready = assessment.unready.as_ref();
        let error = unready.map(|text| OngoingError::new(code, text));
        self.telemetry.coded_trouble(Trouble::Slot, error);
        match &assessment.warning {
            Some((kind, text)) => self.warn_if_new(code, kind, text),
            None => self.last_warning = None,
        }
        assessment
    }

    /// Handles a failed sample: clears the server metrics, signals a server shutdown, and logs the
    /// error.
    fn on_sample_error(&mut self, attempt: &AttemptState, failure: &Failure) {
        self.session = None;
        self.telemetry.server(None);
        if failure.is_server_stopping() {
            self.shared.stopping.notify_waiters();
        }
        // The attempt reports an outage itself, but may notice it later than the monitor. So the
        // monitor warns only if the same stream outlasts two failed samples.
        let stream = attempt.walsender_pid;
        let is_repeated = std::mem::replace(&mut self.failed_beside, stream) == stream;
        if stream.is_some() && is_repeated && !failure.is_server_stopping() {
            self.warn_if_new(failure.code(), "blind", &failure.to_string());
        } else {
            debug!(error = %failure, "cannot query the slot");
        }
    }

    fn warn_if_new(&mut self, code: LogCode, kind: &'static str, text: &str) {
        if self.last_warning != Some(kind) {
            warn!(code, "{text}");
            self.last_warning = Some(kind);
        }
    }
}

/// Whether the slot uses pgoutput in the connector's database. Other slots are not monitored.
fn matches_connector(slot: &SlotState, connector: &SourceConnector) -> bool {
    slot.plugin.as_deref() == Some("pgoutput")
        && slot.database.as_ref() == Some(&connector.database.dbname)
}

fn slot_dropped_failure(connector: &SourceConnector, reason: &str, last: &ServerSample) -> Failure {
    let name = &connector.slot.name;
    let mode = Mode::of(connector);
    let next_step = match mode {
        Mode::Outbox => NextStep::Recover,
        Mode::ChangeEvents => NextStep::Snapshot,
    };
    let confirmed = last.slot.as_ref().and_then(|slot| slot.confirmed);
    let missing = match confirmed {
        Some(confirmed) => format!(
            "It was confirmed up to {confirmed} and the server is at {}, so up to {} bytes of changes \
             will be missing.",
            last.wal_position,
            last.wal_position.bytes_since(confirmed)
        ),
        None => format!("The server is at {}.", last.wal_position),
    };
    let message = Diagnostic::new(format!(
        "dropped slot {name:?} at the limit slot.retained.wal.drop.bytes, so that the server does not run \
         out of disk: {reason}"
    ))
    .detail(missing);
    Failure::of(Class::Gap, next_step.advise(message, mode)).coded(LogCode::SlotDropped)
}
