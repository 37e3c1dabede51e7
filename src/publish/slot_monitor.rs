//! Keeps an eye on the server and the slot for as long as the connector runs, whether an attempt
//! streams or waits for Kafka: lag, the WAL that the slot holds back, the thresholds of
//! `slot.retained.wal.*`. It moves no position. The only thing it does to the slot is to drop it,
//! when the operator has asked for that.

mod retained_wal;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::config::SourceConnector;
use crate::credentials::CredentialSource;
use crate::error::{Class, Failure};
use crate::observability::{SAMPLE_INTERVAL, ServerHealth, Telemetry, Trouble};
use crate::postgres::Session;
use crate::source::{SYNCHRONOUS_STANDBY, ServerSample, SlotState};
use retained_wal::{Assessment, RetainedWal};

/// How long a walsender may take to notice that we have let go of the slot.
const RELEASE: Duration = Duration::from_secs(30);

/// A slot that could not be dropped is left alone for so long: each try costs the attempt.
const RESPITE: Duration = Duration::from_secs(60);

/// What the attempts let the monitor know.
#[derive(Debug, Clone, Default)]
pub(super) struct Watched {
    /// The connector led to the server of the attempt; `None` before the first connection.
    connector: Option<Arc<SourceConnector>>,
    /// Another process has the slot, and looks after it.
    standby: bool,
    /// The server's process that streams to us.
    stream: Option<i32>,
}

/// The attempts' side: says where they are, hears what concerns the stream.
pub(super) struct MonitorHandle {
    watched: watch::Sender<Watched>,
    spare: Spare,
    stopping: Arc<Notify>,
}

/// The session beside the stream, until the monitor takes it.
type Spare = Arc<Mutex<Option<Session>>>;

impl MonitorHandle {
    /// An attempt has chosen its server. Whether another process has the slot it does not know yet.
    pub(super) fn chosen(&self, connector: &Arc<SourceConnector>) {
        self.watched.send_modify(|watched| {
            watched.connector = Some(Arc::clone(connector));
            watched.standby = false;
        });
    }

    /// Another process has the slot, or no longer.
    pub(super) fn stands_by(&self, standby: bool) {
        self.watched
            .send_modify(|watched| watched.standby = standby);
    }

    /// A stream has begun, served by this process of the server; `None`: it has ended. With the stream
    /// comes a session for the monitor to share, since nothing takes long in it from now on.
    pub(super) fn streams(&self, begun: Option<(i32, &Session)>) {
        if let Some((_, session)) = begun {
            let mut spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner);
            *spare = Some(session.clone());
        }
        let backend_pid = begun.map(|(backend_pid, _)| backend_pid);
        self.watched
            .send_modify(|watched| watched.stream = backend_pid);
    }

    /// Resolves when the server is shutting down and waits for us: let go of the stream.
    pub(super) async fn server_stopping(&self) {
        self.stopping.notified().await;
    }
}

/// See the module.
pub(super) struct SlotMonitor {
    watched: watch::Receiver<Watched>,
    stopping: Arc<Notify>,
    access: Arc<CredentialSource>,
    telemetry: Telemetry,
    stop: CancellationToken,
    retained_wal: RetainedWal,
    spare: Spare,
    session: Option<Session>,
    /// Until then an assessment is not carried out.
    kept_until: Option<Instant>,
    /// The last thing warned about, so that a lasting condition is said once.
    told: Option<&'static str>,
    /// At the last sample we counted as a synchronous standby.
    synchronous: bool,
}

/// What comes of a slot that was to be dropped.
pub(super) enum DropOutcome {
    /// It is dropped; this is what to stop with.
    Dropped(Failure),
    /// It is not, for this reason.
    Kept(String),
}

impl SlotMonitor {
    /// A monitor for `connector`, and the handle at which attempts report to it.
    pub(super) fn new(
        connector: &SourceConnector,
        access: Arc<CredentialSource>,
        telemetry: Telemetry,
        stop: CancellationToken,
    ) -> (Self, MonitorHandle) {
        let (sender, watched) = watch::channel(Watched::default());
        let (spare, stopping) = (Spare::default(), Arc::new(Notify::new()));
        let monitor = Self {
            watched,
            spare: Arc::clone(&spare),
            stopping: Arc::clone(&stopping),
            access,
            telemetry,
            stop,
            retained_wal: RetainedWal::new(connector.slot.retained_wal.clone()),
            session: None,
            kept_until: None,
            told: None,
            synchronous: false,
        };
        let handle = MonitorHandle {
            watched: sender,
            spare,
            stopping,
        };
        (monitor, handle)
    }

    /// Watches until the slot has to go; says why. Cancel-safe.
    pub(super) async fn watch(&mut self) -> String {
        let mut looks = interval(SAMPLE_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = looks.tick() => {}
                // A new server or a new stream is looked at at once.
                changed = self.watched.changed() => {
                    if changed.is_err() {
                        // The attempts are over, and whoever polls us with them.
                        return std::future::pending().await;
                    }
                }
            }
            let watched = self.watched.borrow_and_update().clone();
            let Some(connector) = watched.connector.clone().filter(|_| !watched.standby) else {
                continue;
            };
            match self.sample(&connector).await {
                Ok(sample) => {
                    let assessment = self.assess(&connector, &watched, sample);
                    let kept = self.kept_until.is_some_and(|end| Instant::now() < end);
                    if let Some(reason) = assessment.drop_because
                        && !kept
                        && !self.stop.is_cancelled()
                    {
                        return reason;
                    }
                }
                Err(failure) => self.cannot_sample(&watched, &failure),
            }
        }
    }

    /// Drops the slot. The attempt has been abandoned, but its walsender may still be there.
    pub(super) async fn execute(
        &mut self,
        connector: &SourceConnector,
        reason: &str,
    ) -> DropOutcome {
        let watched = self.watched.borrow().clone();
        let name = &connector.slot.name;
        self.kept_until = Some(Instant::now() + RESPITE);
        let Some(pinned) = watched.connector else {
            return DropOutcome::Kept("its server is not known yet".to_owned());
        };
        let deadline = Instant::now() + RELEASE;
        loop {
            let outcome = self.try_to_drop(&pinned, watched.stream).await;
            match outcome {
                Ok(last) => return DropOutcome::Dropped(dropped(name, reason, &last)),
                Err(failure)
                    if failure.class() == Class::Retriable && Instant::now() < deadline => {}
                Err(failure) => return DropOutcome::Kept(failure.to_string()),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn try_to_drop(
        &mut self,
        connector: &Arc<SourceConnector>,
        our_stream: Option<i32>,
    ) -> Result<ServerSample, Failure> {
        let name = &connector.slot.name;
        let session = self.session(connector).await?;
        let last = session.sample(name).await?;
        let Some(slot) = &last.slot else {
            return Err(Failure::config(format!("slot {name:?} is gone already")));
        };
        match slot.active_pid {
            None => session.drop_slot(name).await.map(|()| last),
            pid if pid == our_stream => Err(Failure::retriable(format!(
                "slot {name:?} is still in use by this connector's stream"
            ))),
            Some(_) => Err(Failure::config(format!(
                "slot {name:?} is in use by another process"
            ))),
        }
    }

    /// A session with the connector's server: the one beside the stream once there is one, before that
    /// one of its own.
    async fn session(&mut self, connector: &SourceConnector) -> Result<&Session, Failure> {
        let spare = || {
            let mut spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner);
            spare.take()
        };
        let session = spare().or_else(|| self.session.take());
        let usable = |session: &Session| {
            !session.is_closed() && connector.database.hosts.contains(session.host())
        };
        let session = match session.filter(usable) {
            Some(session) => session,
            None => {
                let database = self.access.database(&connector.database);
                Session::connect(&database, "slot monitor").await?
            }
        };
        Ok(self.session.insert(session))
    }

    async fn sample(&mut self, connector: &Arc<SourceConnector>) -> Result<ServerSample, Failure> {
        let session = self.session(connector).await?;
        let (sample, synchronous) = session.monitor_sample(&connector.slot.name).await?;
        if synchronous && !self.synchronous {
            warn!("{SYNCHRONOUS_STANDBY}");
        }
        self.synchronous = synchronous;
        self.telemetry.synchronous_standby(synchronous);
        Ok(sample)
    }

    fn assess(
        &mut self,
        connector: &SourceConnector,
        watched: &Watched,
        sample: ServerSample,
    ) -> Assessment {
        let at = std::time::Instant::now();
        let slot = sample.slot.as_ref().filter(|slot| is_ours(slot, connector));
        let ours =
            slot.is_some_and(|slot| slot.active_pid.is_none() || slot.active_pid == watched.stream);
        let assessment = self.retained_wal.look(slot, ours, at);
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
        self.telemetry
            .trouble(Trouble::Slot, assessment.unready.clone());
        match &assessment.warning {
            Some((kind, text)) => self.tell(kind, text),
            None => self.told = None,
        }
        assessment
    }

    /// The server cannot be asked.
    fn cannot_sample(&mut self, watched: &Watched, failure: &Failure) {
        self.session = None;
        self.telemetry.server(None);
        if failure.is_server_stopping() {
            self.stopping.notify_waiters();
        }
        // Without a stream the attempts say themselves what is wrong.
        match watched.stream {
            Some(_) => self.tell("blind", &failure.to_string()),
            None => debug!(error = %failure, "cannot query the slot"),
        }
    }

    fn tell(&mut self, kind: &'static str, text: &str) {
        if self.told != Some(kind) {
            warn!("{text}");
            self.told = Some(kind);
        }
    }
}

/// A slot of another kind or database is none of our business.
fn is_ours(slot: &SlotState, connector: &SourceConnector) -> bool {
    slot.plugin.as_deref() == Some("pgoutput")
        && slot.database.as_ref() == Some(&connector.database.dbname)
}

fn dropped(name: &str, reason: &str, last: &ServerSample) -> Failure {
    let confirmed = last.slot.as_ref().and_then(|slot| slot.confirmed);
    let missing = match confirmed {
        Some(confirmed) => format!(
            "it was confirmed up to {confirmed}, the server is at {}, up to {} bytes of changes \
             will be missing",
            last.wal_position,
            last.wal_position.bytes_since(confirmed)
        ),
        None => format!("the server is at {}", last.wal_position),
    };
    Failure::gap(format!(
        "dropped slot {name:?} at the limit slot.retained.wal.drop.bytes, so that the server does not run \
         out of disk: {reason}; {missing}; publish every row of the table again with \
         snapshot.mode=when_needed, or continue without these rows with \"walpost offsets reset\" and \
         snapshot.mode=no_data"
    ))
}
