//! The position that survives a restart.
//!
//! Owns: the offset stores and the start-up decision. Never: Kafka's data topics, the slot.

mod file;
mod gap;
mod kafka;
mod ownership;
mod startup;
mod takeover;
mod value;

use std::path::Path;

use serde_json::{Map, Value};

use file::FileStore;
use kafka::KafkaStore;
pub use ownership::{Own, OwnTables, Ownership};
pub use startup::{Decision, Policy, ServerFacts, SlotFacts, SlotFate, decide};
pub(crate) use takeover::verify_takeover;
use value::Signature;
pub use value::{OffsetIdentity, Partial, SnapshotState, StoredOffset};

use crate::config::{OffsetStorage, SourceConnector, Worker};
use crate::error::Failure;
use crate::lsn::{Lsn, ResumePoint};
use crate::producer::{Committed, Delivered, PositionRecord};

/// Proof that a position is durable. Only this module makes one, from a [`crate::producer::Delivered`]
/// that was written, or from a [`crate::producer::Committed`], which it was written with.
#[derive(Debug, PartialEq, Eq)]
pub struct Stored(ResumePoint);

impl Stored {
    /// The durable position.
    pub fn resume_point(&self) -> ResumePoint {
        self.0
    }
}

impl Stored {
    /// The position that was committed with the events before it; `None` when the transaction said
    /// none, as those inside a snapshot.
    pub fn with(committed: &Committed) -> Option<Self> {
        committed.resume_point().map(Stored)
    }
}

/// Where one connector's position is kept.
pub struct OffsetStore {
    connector: String,
    signature: Signature,
    stopped_behind: Option<Partial>,
    backend: Backend,
}

enum Backend {
    Kafka(Box<KafkaStore>),
    File(FileStore),
}

impl OffsetStore {
    /// Opens the store that worker and connector name; an offsets topic is created when missing.
    ///
    /// # Errors
    /// `Config` when it cannot be used as configured, `Gap` when a file is damaged, `Retriable`
    /// when no broker answers in time.
    pub async fn open(worker: &Worker, connector: &SourceConnector) -> Result<Self, Failure> {
        let backend = match file_of(worker, connector) {
            Some(path) => Backend::File(FileStore::open(path, connector).await?),
            None => Backend::Kafka(Box::new(KafkaStore::open(worker, connector).await?)),
        };
        Ok(Self::new(connector, backend))
    }

    /// Opens the store without creating anything; `None` when there is none yet.
    ///
    /// # Errors
    /// As [`OffsetStore::open`].
    pub async fn open_existing(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Option<Self>, Failure> {
        match file_of(worker, connector) {
            Some(path) if path.exists() => Self::open(worker, connector).await.map(Some),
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
            signature: Signature::default(),
            stopped_behind: None,
            backend,
        }
    }

    /// Where positions would be stored, and whether that will do. Creates nothing.
    ///
    /// # Errors
    /// As [`OffsetStore::open`].
    pub async fn survey(worker: &Worker, connector: &SourceConnector) -> Result<String, Failure> {
        match file_of(worker, connector) {
            Some(path) => file::survey(path),
            None => KafkaStore::survey(worker, connector).await,
        }
    }

    /// Whose position is stored from now on: written beside it, checked at the next start.
    pub fn identify(&mut self, identity: OffsetIdentity) {
        self.signature.identity = Some(identity);
    }

    /// Whose rows are behind the positions from now on, beginning with what `stored` says of it. In
    /// another cluster or database its oids mean nothing. Call it after [`OffsetStore::identify`].
    pub fn recall(&mut self, ownership: Ownership, stored: Option<&StoredOffset>) {
        let place = |of: &OffsetIdentity| (of.system_id.clone(), of.database.clone());
        let here = self.signature.identity.as_ref().map(place);
        let same = |stored: &&StoredOffset| stored.identity.as_ref().map(place) == here;
        let tables = stored.filter(same).map(|stored| stored.tables.clone());
        ownership.recall(tables.unwrap_or_default());
        self.signature.ownership = ownership;
    }

    /// Whether something of [`OffsetStore::recall`]'s tables was learned that is not stored.
    pub fn owes_tables(&self) -> bool {
        self.signature.ownership.is_owed()
    }

    /// The position of an earlier run.
    ///
    /// # Errors
    /// `Gap` when there is one that cannot be understood.
    pub async fn load(&mut self) -> Result<Option<StoredOffset>, Failure> {
        let members = self.written().await?;
        self.stopped_behind = members.as_ref().and_then(value::stop);
        members
            .map(|members| {
                StoredOffset::decode(&members).map_err(|problem| {
                    Failure::gap(format!(
                        "the stored offset of {:?} in {} is invalid: {problem}; set it with \
                         \"walpost offsets set\" or delete it with \"walpost offsets reset\"",
                        self.connector,
                        self.describe()
                    ))
                })
            })
            .transpose()
    }

    /// Sets how far an offsets topic is read. Never resume from less than the default, the high watermark.
    pub(crate) fn read_to(&mut self, end: crate::kafka::ReadEnd) {
        if let Backend::Kafka(store) = &mut self.backend {
            store.read_end = end;
        }
    }

    /// What stands before the event that stopped the connector, in its transaction, if the position
    /// loaded says so. None of it is delivered.
    pub fn stopped_behind(&self) -> Option<Partial> {
        self.stopped_behind
    }

    /// Makes a delivered position durable, with what is delivered of the transaction after it.
    ///
    /// # Errors
    /// Nothing is known of the position then; the slot must not hear of it.
    pub async fn store(
        &self,
        delivered: Delivered,
        partial: Option<Partial>,
    ) -> Result<Stored, Failure> {
        let at = delivered.resume_point();
        let written = self
            .write(Some(value::encode(at, partial, &self.signature)))
            .await;
        #[cfg(feature = "sabotage")]
        let written = written.or_else(crate::sabotage::unstored);
        written.map(|()| Stored(at))
    }

    /// Writes the tables as they are known now, beside the position that was stored last or from
    /// which the stream began. It proves nothing new, so the slot is told nothing.
    ///
    /// # Errors
    /// They may not be stored.
    pub async fn store_tables(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<(), Failure> {
        self.write(Some(value::encode(at, partial, &self.signature)))
            .await
    }

    /// The record of a position, to be committed together with the events before it: `at`, and what
    /// of the transaction after it is among them.
    ///
    /// # Errors
    /// `Config` when positions are kept in a file.
    pub fn record(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<PositionRecord, Failure> {
        self.in_transaction(value::encode(at, partial, &self.signature), Some(at))
    }

    /// As [`OffsetStore::record`], when an event stops the connector: `behind` of its transaction stands
    /// before it.
    ///
    /// # Errors
    /// As [`OffsetStore::record`].
    pub fn stop_record(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
        behind: Partial,
    ) -> Result<PositionRecord, Failure> {
        let mut members = value::encode(at, partial, &self.signature);
        value::add_stop(&mut members, behind);
        self.in_transaction(members, Some(at))
    }

    /// The record that a snapshot has begun and not ended.
    ///
    /// # Errors
    /// As [`OffsetStore::record`].
    pub fn snapshot_record(&self) -> Result<PositionRecord, Failure> {
        self.in_transaction(value::encode_unfinished(&self.signature), None)
    }

    fn in_transaction(
        &self,
        members: Map<String, Value>,
        at: Option<ResumePoint>,
    ) -> Result<PositionRecord, Failure> {
        match &self.backend {
            Backend::Kafka(store) => Ok(store.record(members, at)),
            Backend::File(_) => Err(Failure::config(
                "exactly-once delivery needs an offsets topic, because a file cannot join a \
                 Kafka transaction; set offset.storage.topic",
            )),
        }
    }

    /// Notes that a snapshot begins, before its slot is created, so that a crash during it is seen.
    /// The first [`OffsetStore::store`] after it ends the note.
    ///
    /// # Errors
    /// The snapshot must not begin.
    pub async fn begin_snapshot(&self) -> Result<(), Failure> {
        self.write(Some(value::encode_unfinished(&self.signature)))
            .await
    }

    /// Forgets the position; `of_all`: those under former prefixes, too.
    ///
    /// # Errors
    /// It may still be there.
    pub async fn reset(&mut self, of_all: bool) -> Result<(), Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.forget(of_all).await,
            Backend::File(store) => store.write(None).await,
        }
    }

    /// Sets the position by an operator's hand.
    ///
    /// # Errors
    /// It may not be set.
    pub async fn set(&mut self, at: Lsn) -> Result<(), Failure> {
        let at = ResumePoint::restored(at, None);
        self.write(Some(value::encode(at, None, &self.signature)))
            .await
    }

    /// The position as it is written, in Debezium's form.
    ///
    /// # Errors
    /// It cannot be read.
    pub async fn written(&self) -> Result<Option<Map<String, Value>>, Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.read().await,
            Backend::File(store) => store.read().await,
        }
    }

    /// Sets the position by an operator's hand, in Debezium's form.
    ///
    /// # Errors
    /// `Config` when it is none. It may not be set.
    pub async fn put(&mut self, mut members: Map<String, Value>) -> Result<(), Failure> {
        let position = StoredOffset::decode(&members)
            .map_err(|problem| Failure::config(format!("invalid offset: {problem}")))?
            .position;
        value::sign(&mut members, &self.signature, position);
        self.write(Some(members)).await
    }

    /// Where it is kept, for messages: a topic or a file.
    pub fn describe(&self) -> String {
        match &self.backend {
            Backend::Kafka(store) => store.describe(),
            Backend::File(store) => store.describe(),
        }
    }

    async fn write(&self, members: Option<Map<String, Value>>) -> Result<(), Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.write(members).await,
            Backend::File(store) => store.write(members).await,
        }
    }
}

/// The file that keeps the connector's position, if it is not in a topic.
fn file_of<'w>(worker: &'w Worker, connector: &SourceConnector) -> Option<&'w Path> {
    match &worker.offsets {
        OffsetStorage::File(path) if connector.own_offset_topic.is_none() => Some(path),
        _ => None,
    }
}
