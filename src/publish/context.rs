//! What the attempts of a connector share: its setup, and what they have learned.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64};
use std::sync::{Arc, Once, OnceLock};

use tokio::time::Instant;

use super::catalog_change::CatalogChange;
use super::incremental::{FinishedSnapshots, SnapshotHandover};
use super::observers::Observers;
use super::requests::SourceRequests;
use super::retry::RetryPlan;
use super::startup::table_wait::DroppedTables;
use super::tasks::publication::TableLog;
use super::tasks::slot_monitor::{MonitorHandle, SlotMonitor};
use crate::common::control::Control;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::{Definition, SourceConnector, Worker};
use crate::kafka::Fallback;
use crate::observability::Telemetry;
use crate::offset::{Ownership, PossibleLosses, TableWait};
use crate::outbound::credentials::{CredentialSource, Credentials};
use crate::producer::BatchSize;
use crate::source::SessionFactory;
use crate::source::Streaming;
use crate::start::RecoverOptions;
use crate::verify::outbox::horizon::LateTables;

/// What a source keeps over its restarts, until its configuration changes. Clones share their state.
#[derive(Clone)]
pub(crate) struct SourceMemory {
    pub(crate) losses: PossibleLosses,
    finished_snapshots: FinishedSnapshots,
}

impl SourceMemory {
    pub(crate) fn new(telemetry: &Telemetry) -> Self {
        Self {
            losses: PossibleLosses::reporting_to(telemetry),
            finished_snapshots: FinishedSnapshots::default(),
        }
    }
}

/// A connector's configuration and handles. Only the startup of an attempt changes it.
pub(crate) struct Context {
    pub(super) worker: Arc<Worker>,
    /// The connector as configured.
    pub(super) configured: Arc<SourceConnector>,
    /// The connector, pinned to the server that this attempt has connected to.
    pub(super) connector: Arc<SourceConnector>,
    pub(super) credential_source: Arc<CredentialSource>,
    /// The credentials that this attempt uses.
    pub(super) credentials_in_use: Credentials,
    pub(super) telemetry: Telemetry,
    pub(super) losses: PossibleLosses,
    pub(super) monitor: MonitorHandle,
    /// Shutdown and pause requests.
    pub(super) control: Control,
    pub(super) requests: SourceRequests,
    shutdown_deadline: OnceLock<Instant>,
    /// The pid of the connector's latest walsender; 0 before the first stream.
    pub(super) walsender: AtomicI32,
    /// The longest time for which this attempt has missed `wal_sender_timeout`, or 0.
    pub(super) longest_silence_ms: Arc<AtomicU64>,
    pub(super) unfenced_standby_warning: Once,
    /// Another process has held the slot since this one last stored an offset.
    pub(super) has_stood_by: Arc<AtomicBool>,
    /// A run id for Debezium's context headers.
    pub(super) run_id: String,
    /// The connector's outbox tables.
    pub(super) ownership: Ownership,
    pub(super) table_log: TableLog,
    /// Notified when the selected or published tables may have changed.
    pub(super) catalog_change: Arc<CatalogChange>,
    pub(super) snapshot_handover: SnapshotHandover,
    pub(super) finished_snapshots: FinishedSnapshots,
    pub(super) observers: Observers,
    /// Set for `walpost recover`, which does not stream.
    pub(super) recover_once: Option<RecoverOptions>,
}

/// What earlier attempts have found out.
#[derive(Default)]
pub(super) struct Learned {
    /// The connector has streamed, so an authentication failure is no longer a configuration error.
    pub(super) has_streamed: bool,
    /// Kafka has accepted the producer's credentials, possibly hours before streaming begins.
    pub(super) kafka_authenticated: bool,
    /// The last stream has failed at a change from a time without the publication.
    pub(super) lacked_publication: bool,
    /// An attempt has found no table, and could not store that yet. The table may exist by now.
    pub(super) unstored_wait: Option<TableWait>,
    pub(super) dropped_tables: DroppedTables,
    /// The error with which the slot monitor has dropped the slot, until a stream has started again.
    pub(super) dropped_slot: Option<Failure>,
    /// An attempt has found an offset in the store.
    pub(super) has_loaded_offset: bool,
    /// An attempt has compared the file's entries with the catalog, so that no reconnect stops at one.
    pub(super) has_looked_up_names: bool,
    /// The newest stored offset.
    pub(super) stored: Option<Lsn>,
    /// An attempt has missed `wal_sender_timeout`, and has ended with this stored offset.
    pub(super) silent_at: Option<Option<Lsn>>,
    /// The largest batch that the brokers accept.
    pub(super) batch_size: BatchSize,
    pub(super) transport_fallback: Fallback,
    pub(super) streaming: Streaming,
    pub(super) plan: RetryPlan,
}

impl Context {
    pub(super) fn new(
        worker: Arc<Worker>,
        connector: Arc<SourceConnector>,
        definition: Definition,
        telemetry: Telemetry,
        control: Control,
        requests: SourceRequests,
        memory: SourceMemory,
    ) -> (Self, Learned, SlotMonitor) {
        let learned = Learned {
            streaming: Streaming::new(connector.slot.streaming),
            ..Learned::default()
        };
        let credentials_in_use = Credentials::of_source(&worker, &connector);
        let credential_source = CredentialSource::new(definition, credentials_in_use.clone());
        let (monitor, handle) = SlotMonitor::new(
            &connector,
            Arc::clone(&credential_source),
            telemetry.clone(),
            control.stop.clone(),
        );
        let observers = Observers::new(&telemetry, &memory.losses, &requests);
        let context = Self {
            worker,
            credentials_in_use,
            credential_source,
            configured: Arc::clone(&connector),
            table_log: TableLog::new(&connector, observers.causes.clone()),
            connector,
            telemetry,
            monitor: handle,
            control,
            requests,
            shutdown_deadline: OnceLock::new(),
            longest_silence_ms: Arc::default(),
            walsender: AtomicI32::new(0),
            unfenced_standby_warning: Once::new(),
            has_stood_by: Arc::default(),
            run_id: uuid::Uuid::new_v4().to_string(),
            ownership: Ownership::default(),
            catalog_change: Arc::default(),
            snapshot_handover: SnapshotHandover::default(),
            finished_snapshots: memory.finished_snapshots,
            losses: memory.losses,
            observers,
            recover_once: None,
        };
        (context, learned, monitor)
    }

    /// The one deadline for all remaining shutdown work. The timeout starts at the first call.
    pub(super) fn shutdown_deadline(&self) -> Instant {
        *self
            .shutdown_deadline
            .get_or_init(|| Instant::now() + self.worker.shutdown_timeout)
    }

    /// `version` is the server's `server_version_num`.
    pub(super) fn late_tables(&self, connector: &Arc<SourceConnector>, version: u32) -> LateTables {
        LateTables {
            connector: Arc::clone(connector),
            horizon: self.observers.horizon.clone(),
            ownership: self.ownership.clone(),
            version,
        }
    }

    pub(super) fn session_factory(&self) -> SessionFactory {
        SessionFactory {
            worker: Arc::clone(&self.worker),
            credentials: Arc::clone(&self.credential_source),
            ownership: self.ownership.clone(),
        }
    }

    /// Applies the currently configured credentials to the worker and connector configuration.
    pub(super) fn refresh_credentials(&mut self) {
        self.credentials_in_use = self.credential_source.now();
        self.credentials_in_use
            .apply_to_source(&mut self.worker, &mut self.configured);
    }
}
