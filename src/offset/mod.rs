//! The stored offset, from which a connector resumes after a restart.
//!
//! This module owns the offset stores and the startup decision. It never touches Kafka's data
//! topics or the slot.

mod backlog;
mod doubt;
mod draft;
mod drift;
mod file;
mod gap;
mod horizon;
mod kafka;
mod lineage;
mod mode;
mod operator;
mod others;
mod ownership;
mod publication_names;
mod snapshots;
mod source_time;
mod split;
mod startup;
mod table_wait;
mod takeover;
mod transaction;
mod value;
mod wal_evidence;
mod write_requests;

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::{Map, Value};

pub(crate) use backlog::Backlog;
pub(crate) use doubt::{Doubt, ExistingRows};
use draft::Draft;
pub(crate) use drift::{Drift, DriftCause, DriftMark};
use file::FileStore;
pub(crate) use gap::{Gap, MUST_VERIFY, invalidating_setting};
pub(crate) use horizon::{
    CauseOfLoss, ChangeCounts, Checkpoint, ComparedEvents, DeleteStatistics, DeliveredEvents,
    EventBatch, FollowedTopic, Horizon, HorizonTracker, LateJoin, LogAnchor, LogHistory,
    MissingEvents, NewestRow, OpenCause, ReadPartition, RecoveryMark, RowChecksum, RowScope,
    StoredRouting, TableBaseline, UnverifiedPeriod, VerifiedPosition, VerifiedRouting, Witness,
    XidRanges, XminSample, event_key,
};
use kafka::KafkaStore;
use lineage::StartStamp;
pub(crate) use mode::{Mode, ModeMismatch, stored_mode};
pub(crate) use others::OtherOffset;
use others::ReadScope;
pub(crate) use ownership::is_complete;
pub use ownership::{Own, OwnTables, Ownership};
pub(crate) use publication_names::PublicationNames;
pub(crate) use snapshots::{SnapshotLog, SnapshotMembers};
use source_time::SourceTime;
pub(crate) use split::TablesReceipt;
#[cfg(feature = "fuzzing")]
pub use split::check_tables_record;
pub use startup::{Decision, Policy, ServerFacts, SlotFacts, SlotFate, decide};
pub(crate) use startup::{
    decide_in_mode, decide_with_other_wal, decide_without_publication, find_gap,
};
pub(crate) use table_wait::TableWait;
pub(crate) use takeover::verify_takeover;
use value::OffsetMetadata;
pub use value::{OffsetIdentity, Partial, SnapshotState, StoredOffset};
pub(crate) use wal_evidence::{
    CommitStamp, DecodingOptions, EvidenceLog, SeenCommits, WalEvidence,
};
use write_requests::WriteRequests;

use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::losses::REPLACE_OFFSET;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::internal::SourceConnector;
use crate::config::{OffsetStorage, Worker};
use crate::producer::{Committed, Delivered};

/// Proof that an offset is durable. Only this module creates one: after writing a
/// [`crate::producer::Delivered`], or from the [`crate::producer::Committed`] transaction that
/// contained the offset.
#[derive(Debug, PartialEq, Eq)]
pub struct Stored(ResumePoint);

impl Stored {
    /// The durable offset.
    pub fn resume_point(&self) -> ResumePoint {
        self.0
    }
}

impl Stored {
    /// The offset that was committed together with its events; `None` if the Kafka transaction had
    /// no resume point, as during a snapshot.
    pub fn with(committed: &Committed) -> Option<Self> {
        committed.resume_point().map(Stored)
    }
}

/// The offset store of one connector: a Kafka topic or a file.
pub struct OffsetStore {
    connector: String,
    /// `slot.name`.
    slot: String,
    metadata: OffsetMetadata,
    /// The offset that [`OffsetStore::load`] has read.
    loaded: Option<Map<String, Value>>,
    /// The loaded offset lacks its tables record; see [`OffsetStore::load_to_replace`].
    lacks_tables: bool,
    /// What is stored instead of the mark of an unfinished snapshot, once a recovery has begun.
    recovery_offset: OnceLock<Map<String, Value>>,
    /// The offsets that were loaded for other connector names or values of `topic.prefix`.
    others: Vec<OtherOffset>,
    backend: Backend,
}

enum Backend {
    Kafka(Box<KafkaStore>),
    File(FileStore),
}

impl OffsetStore {
    /// Opens the configured store, and creates the offsets topic if it is missing.
    ///
    /// # Errors
    /// `Config` if the store cannot be used as configured, `Gap` if the file is damaged,
    /// `Retriable` on a broker timeout.
    pub(crate) async fn open_or_create(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let backend = match offset_file(worker, connector) {
            Some(path) => Backend::File(FileStore::open(path, connector).await?),
            None => Backend::Kafka(Box::new(KafkaStore::open(worker, connector).await?)),
        };
        Ok(Self::new(connector, backend))
    }

    /// Opens the store without creating anything; `None` when there is none yet.
    ///
    /// # Errors
    /// As [`OffsetStore::open_or_create`].
    pub(crate) async fn open_if_exists(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Option<Self>, Failure> {
        match offset_file(worker, connector) {
            Some(path) if path.exists() => Self::open_or_create(worker, connector).await.map(Some),
            Some(_) => Ok(None),
            None => {
                let store = KafkaStore::open_existing(worker, connector).await?;
                Ok(store.map(|store| Self::new(connector, Backend::Kafka(Box::new(store)))))
            }
        }
    }

    fn new(connector: &SourceConnector, backend: Backend) -> Self {
        Self {
            connector: connector.name.clone(),
            slot: connector.slot.name.clone(),
            metadata: OffsetMetadata {
                mode: Mode::of(connector),
                stamp: StartStamp {
                    routing: connector.recovery.routing_checksum,
                    transforms: Some(connector.recovery.transforms_checksum),
                    ..StartStamp::default()
                },
                ..OffsetMetadata::default()
            },
            loaded: None,
            lacks_tables: false,
            recovery_offset: OnceLock::new(),
            others: Vec::new(),
            backend,
        }
    }

    /// Checks and describes where offsets would be stored. Creates nothing.
    ///
    /// # Errors
    /// As [`OffsetStore::open_or_create`].
    pub(crate) async fn check_location(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Outcome, Failure> {
        match offset_file(worker, connector) {
            Some(path) => file::check_location(path).map(Outcome::Passed),
            None => KafkaStore::check_location(worker, connector).await,
        }
    }

    /// Sets the server, database and slot that are stored with each offset and checked at the next
    /// start.
    pub fn identify(&mut self, identity: OffsetIdentity) {
        self.metadata.identity = Some(identity);
    }

    /// Initializes `ownership` with the outbox tables listed in `stored`, and stores its tables
    /// with each later offset. Tables of another cluster or database are ignored, because their
    /// OIDs do not apply. Call this after [`OffsetStore::identify`].
    pub fn recall(&mut self, ownership: Ownership, stored: Option<&StoredOffset>) {
        let place = |of: &OffsetIdentity| (of.system_id.clone(), of.database.clone());
        let here = self.metadata.identity.as_ref().map(place);
        let same = |stored: &&StoredOffset| stored.identity.as_ref().map(place) == here;
        let tables = stored.filter(same).map(|stored| stored.tables.clone());
        ownership.recall(tables.unwrap_or_default());
        let of_this_database = stored.filter(same).and(self.loaded.as_ref());
        let roots = of_this_database.and_then(value::decode_lost_roots);
        ownership.recall_roots(roots.unwrap_or_default());
        self.metadata.ownership = ownership;
        let members = stored.and(self.loaded.as_ref());
        self.metadata.snapshots = SnapshotLog::recalled(members);
        if stored.filter(same).is_none() {
            self.metadata.snapshots.forget_known();
        }
        self.metadata.drift = Drift::recalled(members);
        let position = stored.and_then(|stored| stored.position);
        self.metadata.source_time = SourceTime::recalled(members, position.map(ResumePoint::lsn));
        self.metadata.stamp = self.next_stamp();
        self.metadata.publications = PublicationNames::recalled(members);
    }

    /// Stores the name of the publication with each later offset. Call this after [`OffsetStore::recall`].
    pub(crate) fn set_publication(&mut self, name: &str) {
        self.metadata.publications.switch_to(name);
    }

    /// The publications in the offset that [`OffsetStore::load`] has read.
    pub(crate) fn loaded_publications(&self) -> PublicationNames {
        PublicationNames::recalled(self.loaded.as_ref())
    }

    /// What the offset that [`OffsetStore::load`] has read records about the WAL before it.
    pub(crate) fn loaded_wal_evidence(&self) -> Option<WalEvidence> {
        let members = self.loaded.as_ref()?;
        match StoredOffset::decode(members).ok()?.position {
            Some(at) => WalEvidence::recalled(members, at.lsn()),
            None => WalEvidence::decode(members),
        }
    }

    /// What later offsets record about the WAL before them.
    pub(crate) fn wal_evidence(&self) -> &EvidenceLog {
        &self.metadata.wal_evidence
    }

    /// The greatest published source time, from [`OffsetStore::recall`] on.
    pub(crate) fn source_time(&self) -> &SourceTime {
        &self.metadata.source_time
    }

    /// Whether topics may differ from their tables, from [`OffsetStore::recall`] on.
    pub(crate) fn drift(&self) -> &Drift {
        &self.metadata.drift
    }

    /// The warning that topics may differ from their tables, if the offset that
    /// [`OffsetStore::load`] has read has one.
    pub(crate) fn loaded_drift(&self) -> Option<DriftMark> {
        Drift::recalled(self.loaded.as_ref()).mark()
    }

    /// The state of incremental snapshots, from [`OffsetStore::recall`] on.
    pub(crate) fn snapshots(&self) -> &SnapshotLog {
        &self.metadata.snapshots
    }

    /// The state of incremental snapshots; `None` if the connector publishes an outbox.
    pub(crate) fn snapshots_if_any(&self) -> Option<&SnapshotLog> {
        (self.metadata.mode == Mode::ChangeEvents).then_some(&self.metadata.snapshots)
    }

    /// The state of incremental snapshots in the offset that [`OffsetStore::load`] has read.
    pub(crate) fn loaded_snapshots(&self) -> SnapshotMembers {
        SnapshotLog::recalled(self.loaded.as_ref()).current()
    }

    /// The tables whose incremental snapshots Debezium had not finished at the loaded offset.
    pub(crate) fn debezium_snapshots(&self) -> Option<&str> {
        self.loaded
            .as_ref()?
            .get("incremental_snapshot_collections")?
            .as_str()
    }

    /// The history of delivered and verified outbox rows in the offset that [`OffsetStore::load`]
    /// has read.
    pub(crate) fn loaded_horizon(&self) -> Horizon {
        self.loaded
            .as_ref()
            .map_or_else(Horizon::default, |members| {
                let at = StoredOffset::decode(members)
                    .ok()
                    .and_then(|stored| stored.position);
                value::decode_horizon(members, at.map(ResumePoint::lsn))
            })
    }

    /// Stores the tracker's history of delivered and verified outbox rows with each later offset.
    pub(crate) fn track_horizon(&mut self, tracker: HorizonTracker) {
        self.metadata.horizon = tracker;
    }

    /// Whether the state that is kept with the offset, such as the outbox tables and their delivery
    /// history, has changes that are not stored yet.
    pub(crate) fn has_unstored_metadata(&self) -> bool {
        self.metadata.ownership.is_owed()
            || self.metadata.write_requests.is_due()
            || self.metadata.horizon.has_unstored_changes()
            || self
                .snapshots_if_any()
                .is_some_and(SnapshotLog::has_unstored)
    }

    /// The shortest time between two writes, if an initial load would otherwise rewrite a large file too often.
    pub(crate) fn load_interval(&self) -> Option<Duration> {
        let Backend::File(store) = &self.backend else {
            return None;
        };
        let may_delay =
            self.metadata.snapshots.may_delay() && !self.metadata.write_requests.is_due();
        may_delay.then(|| store.load_interval())
    }

    pub(crate) fn write_requests(&self) -> &WriteRequests {
        &self.metadata.write_requests
    }

    /// Records that the offset that was encoded last is durable.
    pub(crate) fn on_stored(&self) {
        self.metadata.snapshots.on_stored();
        self.metadata.write_requests.on_stored();
    }

    /// Makes [`OffsetStore::begin_snapshot`] and [`OffsetStore::snapshot_record`] keep the loaded offset,
    /// so that an interrupted recovery is repeated. Without one, the first LSN stands in for it.
    pub(crate) fn prepare_recovery(&self, horizon: &Horizon) {
        let mut members = self.loaded.clone().unwrap_or_else(|| {
            value::encode(ResumePoint::restored(Lsn::MIN, None), None, &self.metadata)
                .into_members()
        });
        members.insert(value::HORIZON.to_owned(), horizon.encode().into());
        self.recovery_offset.get_or_init(|| members);
    }

    /// Stores the loaded offset again, for a recovery that has published nothing.
    pub(crate) async fn cancel_recovery(&self) -> Result<(), Failure> {
        self.write(self.loaded.clone().map(Draft::from)).await
    }

    fn unfinished_offset(&self) -> Draft {
        let recovery = self.recovery_offset.get().cloned().map(Draft::from);
        let mut draft =
            recovery.unwrap_or_else(|| value::encode_unfinished_snapshot(&self.metadata));
        if let Some(wait) = self.loaded_table_wait() {
            wait.add_to_offset(&mut draft.members);
        }
        draft
    }

    /// Reads the offset that an earlier run stored.
    ///
    /// # Errors
    /// `Gap` if the stored offset is invalid, `Config` if it was stored with another `change.events`.
    pub async fn load(&mut self) -> Result<Option<StoredOffset>, Failure> {
        let mut stored = self.load_in_any_mode().await?;
        self.verify_loaded_mode()?;
        let mode = self.metadata.mode;
        if let (Mode::ChangeEvents, Some(stored), Some(members)) = (mode, &mut stored, &self.loaded)
        {
            stored.partial = stored.partial.and_then(|it| value::whole_rows(it, members));
        }
        Ok(stored)
    }

    /// Fails if the loaded offset was stored with another `change.events`.
    pub(crate) fn verify_loaded_mode(&self) -> Result<(), Failure> {
        self.metadata
            .mode
            .verify(self.loaded_mode(), &self.connector)
    }

    /// Whether the loaded offset is for an outbox or for change events; `None` unless walpost has
    /// stored it.
    pub(crate) fn loaded_mode(&self) -> Option<Mode> {
        self.loaded.as_ref().and_then(Mode::of_offset)
    }

    /// Reads the stored offset without checking it against `change.events`, in order to show it.
    pub(crate) async fn load_in_any_mode(&mut self) -> Result<Option<StoredOffset>, Failure> {
        let stored = self.load_to_replace().await?;
        if self.lacks_tables {
            return Err(self.missing_tables_failure(stored.as_ref()));
        }
        Ok(stored)
    }

    /// Reads the stored offset in either mode, even if its tables record is missing. Nothing may
    /// resume from the result.
    pub(crate) async fn load_to_replace(&mut self) -> Result<Option<StoredOffset>, Failure> {
        let found = self.read_with_others(ReadScope::Start).await?;
        self.lacks_tables = found.as_ref().is_some_and(|found| found.lacks_tables);
        self.loaded = found.map(|found| found.members);
        self.loaded
            .as_ref()
            .filter(|members| !TableWait::is_all_of(members))
            .map(|members| {
                StoredOffset::decode(members).map_err(|problem| {
                    Failure::gap(format!(
                        "the stored offset of {:?} in {} is invalid: {problem}; {REPLACE_OFFSET}",
                        self.connector,
                        self.describe()
                    ))
                    .coded(LogCode::OffsetInvalid)
                })
            })
            .transpose()
    }

    /// Sets how far an offsets topic is read. To resume, always read to the default, the high
    /// watermark.
    pub(crate) fn read_to(&mut self, end: crate::kafka::ReadEnd) {
        if let Backend::Kafka(store) = &mut self.backend {
            store.read_end = end;
        }
    }

    /// If the loaded offset records a poison event that stopped the connector: the part of its
    /// transaction that precedes the event. That part has not been delivered.
    pub fn stopped_behind(&self) -> Option<Partial> {
        self.loaded.as_ref().and_then(value::decode_poison_position)
    }

    /// Stores a delivered offset, and the delivered part of the next transaction.
    ///
    /// # Errors
    /// The offset may not be stored, and must not be confirmed to the slot.
    pub async fn store(
        &self,
        delivered: Delivered,
        partial: Option<Partial>,
    ) -> Result<Stored, Failure> {
        let at = delivered.resume_point();
        let written = self
            .write(Some(value::encode(at, partial, &self.metadata)))
            .await;
        #[cfg(feature = "sabotage")]
        let written = written.or_else(crate::common::sabotage::unstored);
        written.map(|()| Stored(at))
    }

    /// Stores the current outbox tables with an unchanged offset: the last one stored, or the one
    /// at which the stream started. There is nothing new to confirm to the slot.
    ///
    /// # Errors
    /// The tables may not be stored.
    pub async fn store_tables(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<(), Failure> {
        self.write(Some(value::encode(at, partial, &self.metadata)))
            .await
    }

    /// Marks a snapshot as in progress, so that a crash during it is detected. Call this before
    /// creating the slot. The next [`OffsetStore::store`] clears the mark.
    ///
    /// # Errors
    /// The snapshot must not begin.
    pub async fn begin_snapshot(&self) -> Result<(), Failure> {
        self.write(Some(self.unfinished_offset())).await
    }

    /// Writes the last tables record again, if there is one, so that compaction keeps it.
    pub(crate) async fn repeat_tables_record(&self) -> Result<(), Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.repeat_tables_record().await,
            Backend::File(_) => Ok(()),
        }
    }

    /// The warning that the last tables record is close to the size limit, if it is.
    pub(crate) fn size_warning(&self) -> Option<String> {
        match &self.backend {
            Backend::Kafka(store) => store.size_warning(),
            Backend::File(_) => None,
        }
    }

    /// Names the topic or file, for messages.
    pub fn describe(&self) -> String {
        match &self.backend {
            Backend::Kafka(store) => store.describe(),
            Backend::File(store) => store.describe(),
        }
    }

    async fn write(&self, draft: Option<Draft>) -> Result<(), Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.write(draft).await,
            Backend::File(store) => store.write(draft.map(Draft::into_members)).await,
        }
    }
}

/// The connector's offset file; `None` if it uses a topic.
fn offset_file<'w>(worker: &'w Worker, connector: &SourceConnector) -> Option<&'w Path> {
    match &worker.offsets {
        OffsetStorage::File(path) if connector.own_offset_topic.is_none() => Some(path),
        _ => None,
    }
}
