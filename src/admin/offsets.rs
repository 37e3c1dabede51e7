//! Reading, setting and deleting a connector's offsets.

use rdkafka::Offset;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tracing::info;

use super::skipped::SkipCheck;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::Worker;
use crate::config::internal::{Connector, SourceConnector};
use crate::offset::{
    Doubt, DriftCause, Mode, OffsetStore, OtherOffset, Ownership, SnapshotState, StoredOffset,
};
use crate::postgres::{ServerIdentity, Session};
use crate::producer::{BatchSize, Producer};
use crate::publish::producer_options;
use crate::sink;
use crate::source::{ReplicationSlot, Server, SlotState, may_have_rows};
use crate::start::{Inheritance, identity, slot_owner};

const KAFKA_TOPIC: &str = "kafka_topic";
const KAFKA_PARTITION: &str = "kafka_partition";
const KAFKA_OFFSET: &str = "kafka_offset";

/// An offset in Kafka Connect's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionOffset {
    /// `{"server": topic.prefix}` for a source, a topic partition for a sink.
    pub partition: Map<String, Value>,
    /// For a source, the value in the offsets topic. `None` deletes the offset.
    pub offset: Option<Map<String, Value>>,
}

/// A source's stored LSN.
pub(crate) struct StoredLsn {
    /// The topic or file that holds it.
    pub(crate) store: String,
    pub(crate) lsn: Option<Lsn>,
    /// `None` unless walpost has stored it.
    pub(crate) mode: Option<Mode>,
}

/// A source's stored LSN beside its slot and server.
pub(crate) struct SourceProgress {
    pub(crate) stored: StoredLsn,
    pub(crate) slot: Option<SlotState>,
    pub(crate) server: ServerIdentity,
}

/// The connector's offsets. Creates no topic.
pub(crate) async fn list(
    worker: &Worker,
    connector: &Connector,
) -> Result<Vec<PartitionOffset>, Failure> {
    match connector {
        Connector::Source(source) => {
            let Some(store) = OffsetStore::open_if_exists(worker, source).await? else {
                return Ok(Vec::new());
            };
            let offset = store.written().await?.map(|offset| PartitionOffset {
                partition: partition(source),
                offset: Some(offset),
            });
            Ok(Vec::from_iter(offset))
        }
        Connector::Sink(sink) => {
            let partitions = sink::partition_lags(sink).await?.into_iter();
            Ok(partitions.filter_map(PartitionOffset::of).collect())
        }
        Connector::Reconciliation(_) => Ok(Vec::new()),
    }
}

/// Sets offsets of a connector that is not running.
pub(crate) async fn alter(
    worker: &Worker,
    connector: &Connector,
    offsets: Vec<PartitionOffset>,
) -> Result<(), Failure> {
    match connector {
        Connector::Source(source) => alter_source(worker, source, offsets).await,
        Connector::Sink(sink) => {
            let places = offsets.iter().map(PartitionOffset::place);
            let places = places.collect::<Option<_>>().ok_or_else(|| {
                Failure::config(format!(
                    "a sink's partition is {{\"{KAFKA_TOPIC}\": \"…\", \"{KAFKA_PARTITION}\": 0}}, its \
                     offset {{\"{KAFKA_OFFSET}\": 0}} or null"
                ))
            })?;
            sink::set_offsets(sink, places).await.map(drop)
        }
        Connector::Reconciliation(_) => Err(no_offsets(connector)),
    }
}

async fn alter_source(
    worker: &Worker,
    source: &SourceConnector,
    mut offsets: Vec<PartitionOffset>,
) -> Result<(), Failure> {
    let own = partition(source);
    if offsets.iter().any(|offset| offset.partition != own) {
        return Err(Failure::config(format!(
            "the partition of connector {} is {}; it has no other",
            source.name,
            Value::Object(own)
        )));
    }
    // The last one wins, as in the offsets topic.
    match offsets.pop().map(|last| last.offset) {
        Some(Some(offset)) => {
            // `put` rejects an invalid offset.
            let snapshot =
                StoredOffset::decode(&offset).map_or(SnapshotState::None, |it| it.snapshot);
            let (mut store, check, _) = store_to_overwrite(worker, source, snapshot).await?;
            store.put(offset).await?;
            check.warn(source, &mut store).await;
            Ok(())
        }
        Some(None) => reset_source(worker, source, false).await,
        None => Ok(()),
    }
}

/// Deletes all offsets of a connector that is not running, also those under an earlier `topic.prefix`.
pub(crate) async fn reset(worker: &Worker, connector: &Connector) -> Result<(), Failure> {
    match connector {
        Connector::Source(source) => reset_source(worker, source, true).await,
        Connector::Sink(sink) => sink::reset_offsets(sink, false).await.map(drop),
        Connector::Reconciliation(_) => Err(no_offsets(connector)),
    }
}

async fn reset_source(
    worker: &Worker,
    source: &SourceConnector,
    all_prefixes: bool,
) -> Result<(), Failure> {
    let (mut store, check) = free_store(worker, source, "reset").await?;
    reset_store(worker, source, &mut store, all_prefixes).await?;
    check.warn(source, &mut store).await;
    Ok(())
}

pub(crate) async fn source_progress(
    worker: &Worker,
    source: &SourceConnector,
) -> Result<SourceProgress, Failure> {
    let mut store = OffsetStore::open_or_create(worker, source).await?;
    let stored = store.load_in_any_mode().await?;
    let session = Session::open(&source.database, "offsets").await?;
    Ok(SourceProgress {
        stored: StoredLsn::new(&store, stored),
        server: Server::new(&session).identify(&source.database).await?,
        slot: ReplicationSlot::new(&session, &source.slot.name)
            .state()
            .await?,
    })
}

/// Stores `lsn` and returns the previous one.
pub(crate) async fn set_lsn(
    worker: &Worker,
    source: &SourceConnector,
    lsn: Lsn,
) -> Result<StoredLsn, Failure> {
    let (mut store, check, previous) =
        store_to_overwrite(worker, source, SnapshotState::None).await?;
    store.set(lsn).await?;
    check.warn(source, &mut store).await;
    Ok(StoredLsn::new(&store, previous))
}

/// Deletes the stored LSN and returns it.
pub(crate) async fn delete_lsn(
    worker: &Worker,
    source: &SourceConnector,
) -> Result<StoredLsn, Failure> {
    let (mut store, check) = free_store(worker, source, "reset").await?;
    let previous = store.load_even_if_invalid().await?;
    reset_store(worker, source, &mut store, false).await?;
    check.warn(source, &mut store).await;
    Ok(StoredLsn::new(&store, previous))
}

/// Takes the slot from its retired owner `from`, by deleting every other offset that names the slot. Those of
/// earlier owners would otherwise count again. Returns the names of their connectors.
pub(crate) async fn adopt_slot(
    worker: &Worker,
    source: &SourceConnector,
    from: &str,
) -> Result<Vec<String>, Failure> {
    let (mut store, _) = free_store(worker, source, "adopt").await?;
    store.load_others().await?;
    let mut owners = store.others_of_slot();
    // A connector of another host may be running on a copy of this server.
    owners.retain(|it| it.connector == from || it.stamp.is_of_host(source.recovery.host_checksum));
    if owners.iter().all(|owner| owner.connector != from) {
        return Err(Failure::config(format!(
            "{} has no offset of another connector {from:?} that names slot {:?}",
            store.describe(),
            source.slot.name
        )));
    }
    // The named owner goes last, so that an interrupted command can be repeated.
    owners.sort_by_key(|owner| owner.connector == from);
    let mut names = Vec::new();
    for owner in owners {
        delete_other(worker, source, owner).await?;
        names.push(owner.connector.clone());
    }
    Ok(names)
}

async fn reset_store(
    worker: &Worker,
    source: &SourceConnector,
    store: &mut OffsetStore,
    all_prefixes: bool,
) -> Result<(), Failure> {
    // They go first, because only the connector's offset shows that they are superseded.
    for superseded in store.superseded_snapshots().await? {
        delete_other(worker, source, superseded).await?;
        info!(
            name = superseded.connector,
            "also deleted the offset of an earlier name, whose unfinished snapshot would have been repeated"
        );
    }
    store.reset(all_prefixes).await
}

async fn delete_other(
    worker: &Worker,
    source: &SourceConnector,
    other: &OtherOffset,
) -> Result<(), Failure> {
    let retired = SourceConnector {
        name: other.connector.clone(),
        topic_prefix: other.topic_prefix.clone(),
        ..source.clone()
    };
    let mut store = OffsetStore::open_or_create(worker, &retired).await?;
    store.reset(false).await
}

pub(crate) fn no_offsets(connector: &Connector) -> Failure {
    Failure::config(format!("{} has no offsets", connector.name()))
}

/// A new offset must keep the table oids of the one it replaces. It does not show that Kafka has the
/// existing rows, so a snapshot that was owed becomes a doubt.
async fn store_to_overwrite(
    worker: &Worker,
    source: &SourceConnector,
    new_state: SnapshotState,
) -> Result<(OffsetStore, SkipCheck, Option<StoredOffset>), Failure> {
    let (mut store, check) = free_store(worker, source, "set").await?;
    let mut previous = store.load_even_if_invalid().await?;
    store.verify_loaded_mode()?;
    let mut inheritance = Inheritance::default();
    // Once the connector has an offset, no start looks for the slot's owner.
    if previous.is_none() && !store.others_of_slot().is_empty() {
        let session = Session::open(&source.database, "offsets").await?;
        slot_owner::read_and_verify(worker, source, &session).await?;
        let server = Server::new(&session).identify(&source.database).await?;
        let slot = ReplicationSlot::of(&session, source).state().await?;
        let slot = slot.as_ref();
        inheritance =
            Inheritance::load(&session, source, &mut store, &mut previous, slot, &server).await?;
    }
    store.recall(Ownership::default(), previous.as_ref());
    let doubt = match (previous.as_ref().map(|it| it.snapshot), new_state) {
        // The new offset still owes the snapshot.
        (_, SnapshotState::Unfinished) => None,
        (Some(SnapshotState::Unfinished), _) => Some(Doubt::OffsetSet),
        _ => inheritance.doubt_if_replaced(source),
    };
    if let Some(doubt) = doubt {
        let session = Session::open(&source.database, "offsets").await?;
        if Box::pin(may_have_rows(&session, source)).await? {
            store.drift().raise(DriftCause::Doubt(doubt));
        }
    }
    Ok((store, check, previous))
}

/// The store of a connector that is not running: a running one would overwrite the change.
async fn free_store(
    worker: &Worker,
    connector: &SourceConnector,
    verb: &str,
) -> Result<(OffsetStore, SkipCheck), Failure> {
    let session = Session::open(&connector.database, "offsets").await?;
    let server = Server::new(&session).identify(&connector.database).await?;
    let slot = ReplicationSlot::of(&session, connector).state().await?;
    if let Some(pid) = slot.as_ref().and_then(|slot| slot.active_pid) {
        return Err(Failure::config(format!(
            "{verb} the stored offset of {:?}: slot {:?} is in use by server process {pid}; \
             stop the connector first",
            connector.name, connector.slot.name
        ))
        .coded(LogCode::SlotInUse));
    }
    let mut store = OffsetStore::open_or_create(worker, connector).await?;
    store.identify(identity(connector, &server));
    if connector.delivery.exactly_once.is_some() {
        // A frozen process could otherwise commit an older offset afterwards.
        let options = producer_options(worker, connector, BatchSize::default());
        Producer::open(&options)?.fence().await?;
    }
    let check = SkipCheck::before(&session, connector, &mut store, slot, server).await;
    Ok((store, check))
}

impl StoredLsn {
    fn new(store: &OffsetStore, stored: Option<StoredOffset>) -> Self {
        Self {
            store: store.describe(),
            mode: store.loaded().and_then(|it| it.metadata.mode),
            lsn: stored.and_then(|stored| stored.position).map(|at| at.lsn()),
        }
    }
}

impl PartitionOffset {
    /// What a sink's group has stored for a partition, if anything.
    fn of(at: sink::PartitionLag) -> Option<Self> {
        let offset = Map::from_iter([(KAFKA_OFFSET.to_owned(), at.next?.into())]);
        Some(Self {
            partition: Map::from_iter([
                (KAFKA_TOPIC.to_owned(), at.topic.into()),
                (KAFKA_PARTITION.to_owned(), at.partition.into()),
            ]),
            offset: Some(offset),
        })
    }

    /// The topic partition and offset, if this is a valid sink offset.
    fn place(&self) -> Option<sink::NewOffset> {
        let topic = self.partition.get(KAFKA_TOPIC)?.as_str()?.to_owned();
        let partition = number(self.partition.get(KAFKA_PARTITION)?)?;
        let offset = match &self.offset {
            Some(offset) => Offset::Offset(number(offset.get(KAFKA_OFFSET)?)?),
            None => Offset::Beginning,
        };
        let partition = Some(partition.try_into().ok()?);
        Some(sink::NewOffset {
            topic,
            partition,
            offset,
        })
    }
}

/// As in Connect, a number may be written as a text.
fn number(value: &Value) -> Option<i64> {
    let text = || value.as_str()?.trim().parse().ok();
    value.as_i64().or_else(text)
}

fn partition(source: &SourceConnector) -> Map<String, Value> {
    Map::from_iter([("server".to_owned(), source.topic_prefix.clone().into())])
}
