//! The stored offset, from which a connector resumes after a restart.
//!
//! This module owns the offset stores. It never touches Kafka's data topics or the slot.
//!
//! `value` lists what an offset contains, and `codec` has its stored form. `state` is what a running
//! connector will store next, `carry_over` initializes it from the last offset, and `backend` reads and writes.

mod backend;
mod backlog;
mod carry_over;
mod codec;
mod draft;
mod existing_rows;
mod file;
#[cfg(test)]
pub(crate) mod fixture;
mod gap;
mod hidden_names;
mod horizon;
mod kafka;
mod kept;
mod lineage;
mod mode;
mod next_step;
mod operator;
mod others;
mod ownership;
mod possible_loss;
mod publication_names;
mod renamed_database;
mod slot_facts;
mod snapshots;
mod source_time;
mod split;
mod state;
mod table_wait;
mod transaction;
mod value;
mod wal_evidence;
mod write_requests;

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backend::Backend;
pub(crate) use backlog::Backlog;
pub(crate) use carry_over::Adoption;
pub(crate) use codec::row_keys;
use draft::Draft;
pub(crate) use existing_rows::ExistingRowsLoss;
use file::FileStore;
pub(crate) use gap::{ForeignPart, Gap, invalidating_setting, with_repair_of_deletes};
use hidden_names::CurrentNames;
pub(crate) use hidden_names::{
    ColumnName, Doubt, ExcludedTable, HiddenNames, RowFilter, TableNames, Treatment, UNKNOWN_OID,
};
pub(crate) use horizon::{
    ChangeCounts, Checkpoint, ComparedEvents, DeleteStatistics, DeliveredEvents, EventBatch,
    FollowedTopic, Horizon, HorizonTracker, LateJoin, LogHistory, MissingEvents, NewestRow,
    OutboxLoss, OutboxLossKind, ROWS_DELETED, ReadPartition, RecoveryMark, RowChecksum, RowScope,
    SkippedRows, StoredRouting, TableBaseline, UnverifiedPeriod, VerifiedPosition, VerifiedRouting,
    Witness, XidRanges, XminSample, event_key,
};
use kafka::KafkaStore;
use kept::KeptRecord;
pub(crate) use lineage::{Lineage, LoadedOffsets, Location};
pub(crate) use mode::{Mode, ModeMismatch, stored_mode};
pub(crate) use next_step::NextStep;
pub(crate) use others::OtherOffset;
use others::ReadScope;
pub(crate) use ownership::is_complete;
pub(crate) use ownership::{Own, OwnTables, Ownership};
pub(crate) use possible_loss::{Ending, PossibleLoss, PossibleLosses, StoredLosses};
pub(crate) use publication_names::PublicationNames;
pub(crate) use slot_facts::SlotFacts;
pub(crate) use snapshots::{SnapshotLog, SnapshotMembers};
use source_time::SourceTime;
pub(crate) use split::TablesReceipt;
#[cfg(feature = "fuzzing")]
pub(crate) use split::check_tables_record;
use state::OffsetState;
pub(crate) use table_wait::{EarlySlot, TableWait};
use value::Metadata;
pub(crate) use value::Offset;
pub(crate) use value::{OffsetIdentity, Partial, Release, SnapshotState, StoredOffset};
pub(crate) use wal_evidence::{
    CommitStamp, DecodingOptions, EvidenceLog, SeenCommits, WalEvidence,
};
use write_requests::WriteRequests;

use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::{OffsetStorage, SourceConnector, Worker};
use crate::kafka::TopicLedger;
use crate::producer::{Committed, Delivered};

/// Proof that an offset is durable. Only this module creates one: after writing a
/// [`crate::producer::Delivered`] or the same offset again, or from the [`crate::producer::Committed`]
/// transaction that contained the offset.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stored(ResumePoint);

impl Stored {
    /// The durable offset.
    pub(crate) fn resume_point(&self) -> ResumePoint {
        self.0
    }

    /// The offset that was committed together with its events; `None` if the Kafka transaction had
    /// no resume point, as during a snapshot.
    pub(crate) fn with(committed: &Committed) -> Option<Self> {
        committed.resume_point().map(Stored)
    }
}

/// The offset store of one connector: a Kafka topic or a file.
pub(crate) struct OffsetStore {
    connector: String,
    /// `slot.name`.
    slot: String,
    state: OffsetState,
    /// The offset that [`OffsetStore::load`] has read.
    loaded: Option<Arc<Offset>>,
    /// The loaded offset lacks its tables record; see [`OffsetStore::load_to_replace`].
    lacks_tables: bool,
    /// What is stored instead of the mark of an unfinished snapshot, once a recovery has begun.
    recovery_offset: OnceLock<Draft>,
    /// The offsets that were loaded for other connector names or values of `topic.prefix`.
    others: Vec<OtherOffset>,
    /// What the last reset has kept. It counts only without an offset.
    kept: KeptRecord,
    /// See [`OffsetStore::locate`].
    location: Option<Location>,
    backend: Backend,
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

    /// A store with the state that a start would take from `lineage`. It writes nothing, so a command can run the
    /// start's own functions on it.
    pub(crate) fn detached(
        connector: &SourceConnector,
        lineage: &Lineage,
        ownership: Ownership,
    ) -> Self {
        let mut store = Self::new(connector, Backend::Detached);
        store.loaded.clone_from(&lineage.offset);
        store.kept.clone_from(&lineage.kept);
        store.continue_from(lineage, ownership);
        store
    }

    fn new(connector: &SourceConnector, backend: Backend) -> Self {
        Self {
            connector: connector.name.clone(),
            slot: connector.slot.name.clone(),
            state: OffsetState::new(connector),
            loaded: None,
            lacks_tables: false,
            recovery_offset: OnceLock::new(),
            others: Vec::new(),
            kept: KeptRecord::default(),
            location: None,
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
    pub(crate) fn identify(&mut self, identity: OffsetIdentity) {
        self.state.identity = Some(identity);
    }

    /// Stores a later timeline of the identified server, also if the stream is idle.
    pub(crate) fn follow_timeline(&self, timeline: u32) {
        self.state.later_timeline.store(timeline, Relaxed);
        self.state.write_requests.add();
    }

    /// Initializes `ownership` with the outbox tables listed in `stored`, and stores its tables
    /// with each later offset. Tables of another cluster or database are ignored, because their
    /// OIDs do not apply. Call this after [`OffsetStore::identify`].
    pub(crate) fn recall(&mut self, ownership: Ownership, stored: Option<&StoredOffset>) {
        let metadata = stored.and(self.loaded()).map(|it| it.metadata.clone());
        self.state
            .recall(ownership, stored, metadata.unwrap_or_default());
        if stored.is_none() {
            let names = self.kept.hidden_names(self.state.identity.as_ref());
            self.state.hidden_names = CurrentNames::recalled(names);
            if let Some(text) = &self.kept.topics {
                self.state.topics = TopicLedger::after_reset(Arc::clone(text));
            }
        }
        self.state.stamp = self.next_stamp();
    }

    /// The offset that [`OffsetStore::load`] has read.
    pub(crate) fn loaded(&self) -> Option<&Offset> {
        self.loaded.as_deref()
    }

    /// What later offsets record about the WAL before them.
    pub(crate) fn wal_evidence(&self) -> &EvidenceLog {
        &self.state.wal_evidence
    }

    /// The greatest published source time, from [`OffsetStore::recall`] on.
    pub(crate) fn source_time(&self) -> &SourceTime {
        &self.state.source_time
    }

    /// Whether topics may differ from their tables, from [`OffsetStore::recall`] on.
    pub(crate) fn possible_losses(&self) -> &PossibleLosses {
        &self.state.possible_losses
    }

    /// The state of incremental snapshots, from [`OffsetStore::recall`] on.
    pub(crate) fn snapshots(&self) -> &SnapshotLog {
        &self.state.snapshots
    }

    /// How the keys of the topics of change events were placed, from [`OffsetStore::recall`] on.
    pub(crate) fn topics(&self) -> &TopicLedger {
        &self.state.topics
    }

    /// The state of incremental snapshots; `None` if the connector publishes an outbox.
    pub(crate) fn snapshots_if_any(&self) -> Option<&SnapshotLog> {
        (self.state.mode == Mode::ChangeEvents).then_some(&self.state.snapshots)
    }

    /// The tables whose incremental snapshots Debezium had not finished at the loaded offset.
    pub(crate) fn debezium_snapshots(&self) -> Option<&str> {
        self.loaded()?.members.debezium_snapshots()
    }

    /// Whether the state that is kept with the offset, such as the outbox tables and their delivery
    /// history, has changes that are not stored yet.
    pub(crate) fn has_unstored_metadata(&self) -> bool {
        self.state.has_unstored_changes()
    }

    /// Whether an offset at `at` would store more than routine progress, which the next start can do without.
    pub(crate) fn has_urgent_metadata(&self, at: Lsn) -> bool {
        self.state.has_urgent_changes(at)
    }

    /// Whether an offset at `at` would store a request, or the result of one, that a client waits for.
    pub(crate) fn has_waiting_client_at(&self, at: Lsn) -> bool {
        self.snapshots_if_any()
            .is_some_and(|snapshots| snapshots.has_waiting_client_at(at))
    }

    /// The shortest time between two writes, if an initial load would otherwise rewrite a large file too often.
    pub(crate) fn load_interval(&self) -> Option<Duration> {
        let Backend::File(store) = &self.backend else {
            return None;
        };
        let may_delay = self.state.snapshots.may_delay() && !self.state.write_requests.is_due();
        may_delay.then(|| store.load_interval())
    }

    pub(crate) fn write_requests(&self) -> &WriteRequests {
        &self.state.write_requests
    }

    /// Records that the offset that was encoded last is durable.
    pub(crate) fn on_stored(&self) {
        self.state.snapshots.on_stored();
        self.state.write_requests.on_stored();
        self.state.possible_losses.on_stored();
    }

    /// Makes [`OffsetStore::begin_snapshot`] and [`OffsetStore::snapshot_records`] keep the loaded offset,
    /// so that an interrupted recovery is repeated. Without one, the first LSN stands in for it.
    pub(crate) fn prepare_recovery(&self, horizon: &Horizon) {
        let horizon = Some(horizon.encode());
        let draft = match self.loaded() {
            Some(loaded) => {
                let changes = Metadata {
                    horizon,
                    table_wait: loaded.table_wait(),
                    ..Metadata::default()
                };
                codec::encode_again(loaded, changes)
            }
            None => {
                let at = ResumePoint::restored(Lsn::MIN, None);
                let metadata = Metadata {
                    horizon,
                    ..self.state.for_stream(at, None)
                };
                codec::encode(at, None, metadata)
            }
        };
        self.recovery_offset.get_or_init(|| draft);
    }

    /// Stores the loaded offset again, for a recovery that has published nothing.
    pub(crate) async fn cancel_recovery(&self) -> Result<(), Failure> {
        let unchanged = |loaded| codec::encode_again(loaded, Metadata::default());
        let draft = self.loaded().map(unchanged);
        self.backend.write(draft).await
    }

    fn unfinished_offset(&self) -> Draft {
        if let Some(recovery) = self.recovery_offset.get() {
            return recovery.clone();
        }
        codec::encode_unfinished_snapshot(Metadata {
            table_wait: self.loaded().and_then(Offset::table_wait),
            ..self.state.for_unfinished_snapshot()
        })
    }

    /// Reads the offset that an earlier run stored.
    ///
    /// # Errors
    /// `Gap` if the stored offset is invalid, `Config` if it was stored with another `change.events`.
    pub(crate) async fn load(&mut self) -> Result<Option<StoredOffset>, Failure> {
        let stored = self.load_in_any_mode().await?;
        self.verify_loaded_mode()?;
        if self
            .loaded()
            .is_some_and(Offset::has_unreadable_hidden_names)
        {
            return Err(self.unreadable_names_failure(stored.as_ref()));
        }
        Ok(self
            .loaded()
            .and_then(|own| own.position_in(self.state.mode)))
    }

    /// Fails if the loaded offset was stored with another `change.events`.
    pub(crate) fn verify_loaded_mode(&self) -> Result<(), Failure> {
        let stored = self.loaded().and_then(|it| it.metadata.mode);
        self.state.mode.verify(stored, &self.connector)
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
        self.loaded = found.map(|found| Arc::new(codec::decode(found.members)));
        self.follow_renamed_database();
        self.loaded_unless_table_wait()
            .map(|loaded| {
                loaded.stored.clone().map_err(|problem| {
                    Failure::gap(format!(
                        "the stored offset of {:?} in {} is invalid: {problem}",
                        self.connector,
                        self.describe()
                    ))
                    .detail(operator::REPLACEMENT_LOSSES)
                    .steps(operator::replacement_steps())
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
    pub(crate) fn stopped_behind(&self) -> Option<Partial> {
        self.loaded()?.metadata.stopped_behind
    }

    /// Stores a delivered offset, and the delivered part of the next transaction.
    ///
    /// # Errors
    /// The offset may not be stored, and must not be confirmed to the slot.
    pub(crate) async fn store(
        &self,
        delivered: Delivered,
        partial: Option<Partial>,
    ) -> Result<Stored, Failure> {
        let at = delivered.resume_point();
        #[cfg(debug_assertions)]
        crate::common::pause::at("offset_delivered").await;
        let written = self
            .backend
            .write(Some(self.state.encode(at, partial)))
            .await;
        #[cfg(feature = "sabotage")]
        let written = written.or_else(crate::common::sabotage::unstored);
        written.map(|()| Stored(at))
    }

    /// Stores the current metadata at an unchanged LSN: the last one stored, or the one at which the stream started.
    ///
    /// # Errors
    /// The metadata may not be stored.
    pub(crate) async fn store_again(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<Stored, Failure> {
        let draft = self.state.encode(at, partial);
        self.backend.write(Some(draft)).await?;
        Ok(Stored(at))
    }

    /// Marks a snapshot as in progress, so that a crash during it is detected. Call this before
    /// creating the slot. The next [`OffsetStore::store`] clears the mark.
    ///
    /// # Errors
    /// The snapshot must not begin.
    pub(crate) async fn begin_snapshot(&self) -> Result<(), Failure> {
        self.backend.write(Some(self.unfinished_offset())).await
    }

    /// Writes the last tables record again, if there is one, so that compaction keeps it.
    pub(crate) async fn repeat_tables_record(&self) -> Result<(), Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.repeat_tables_record().await,
            Backend::File(_) | Backend::Detached => Ok(()),
        }
    }

    /// The warning that the last tables record is close to the size limit, if it is.
    pub(crate) fn size_warning(&self) -> Option<String> {
        match &self.backend {
            Backend::Kafka(store) => store.size_warning(),
            Backend::File(_) | Backend::Detached => None,
        }
    }

    /// Names the topic or file, for messages.
    pub(crate) fn describe(&self) -> String {
        match &self.backend {
            Backend::Kafka(store) => store.describe(),
            Backend::File(store) => store.describe(),
            Backend::Detached => "memory".to_owned(),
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
