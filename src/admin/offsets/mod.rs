//! Reading, setting, adopting and deleting a connector's offsets.

mod adopt;
mod change;
mod skipped;
mod start_over;

use rdkafka::Offset;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::lsn::Lsn;
use crate::config::{Connector, SourceConnector, Worker};
use crate::offset::{Mode, OffsetStore, OtherOffset, SnapshotState, StoredOffset};
use crate::postgres::{ServerIdentity, Session};
use crate::sink;
use crate::source::{ReplicationSlot, Server, SlotState};
pub(crate) use adopt::{Adopted, adopt_slot};
use change::OffsetChange;
pub(crate) use start_over::{has_offset, start_over, verify_start_over};

const KAFKA_TOPIC: &str = "kafka_topic";
const KAFKA_PARTITION: &str = "kafka_partition";
const KAFKA_OFFSET: &str = "kafka_offset";

/// An offset in Kafka Connect's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionOffset {
    /// `{"server": topic.prefix}` for a source, a topic partition for a sink.
    pub(crate) partition: Map<String, Value>,
    /// For a source, the value in the offsets topic. `None` deletes the offset.
    pub(crate) offset: Option<Map<String, Value>>,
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

/// Sets offsets of a connector that is not running. Returns a note if the effect differs from that in Kafka Connect.
pub(crate) async fn alter(
    worker: &Worker,
    connector: &Connector,
    offsets: Vec<PartitionOffset>,
) -> Result<Option<String>, Failure> {
    match connector {
        Connector::Source(source) => alter_source(worker, source, offsets).await.map(|()| None),
        Connector::Sink(sink) => {
            let places = offsets.iter().map(PartitionOffset::place);
            let places = places.collect::<Option<_>>().ok_or_else(|| {
                Failure::config(format!(
                    "a sink's partition is {{\"{KAFKA_TOPIC}\": \"…\", \"{KAFKA_PARTITION}\": 0}}, its \
                     offset {{\"{KAFKA_OFFSET}\": 0}} or null"
                ))
            })?;
            let set = sink::set_offsets(sink, places).await?;
            Ok(set.has_moved_back.then(|| {
                format!(
                    "{}. To apply every event again, first run walpost offsets reset --dry-run. Only if that \
                     gives no warning, empty the read model, and send DELETE to this path or run walpost \
                     offsets reset.",
                    sink::MOVED_BACK
                )
            }))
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
            let new = StoredOffset::decode(&offset).ok();
            let snapshot = new.as_ref().map_or(SnapshotState::None, |new| new.snapshot);
            let lsn = new.and_then(|new| new.position).map(|at| at.lsn());
            let (mut change, _) =
                OffsetChange::begin_overwrite(worker, source, lsn, snapshot).await?;
            change.store.put(offset).await?;
            change.finish(source).await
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
    let mut change = OffsetChange::begin(worker, source, "reset").await?;
    reset_store(worker, source, &mut change.store, all_prefixes).await?;
    change.finish(source).await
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
    let (mut change, previous) =
        OffsetChange::begin_overwrite(worker, source, Some(lsn), SnapshotState::None).await?;
    change.store.set(lsn).await?;
    let previous = StoredLsn::new(&change.store, previous);
    change.finish(source).await?;
    Ok(previous)
}

/// Deletes the stored LSN and returns it.
pub(crate) async fn delete_lsn(
    worker: &Worker,
    source: &SourceConnector,
) -> Result<StoredLsn, Failure> {
    let mut change = OffsetChange::begin(worker, source, "reset").await?;
    let previous = change.store.load_even_if_invalid().await?;
    reset_store(worker, source, &mut change.store, false).await?;
    let previous = StoredLsn::new(&change.store, previous);
    change.finish(source).await?;
    Ok(previous)
}

async fn reset_store(
    worker: &Worker,
    source: &SourceConnector,
    store: &mut OffsetStore,
    all_prefixes: bool,
) -> Result<(), Failure> {
    delete_superseded(worker, source, store).await?;
    store.reset(all_prefixes).await
}

/// Loads `store`, and deletes the unfinished snapshots that its offset has superseded. That precedes a reset, because
/// only the connector's offset shows that they are superseded.
async fn delete_superseded(
    worker: &Worker,
    source: &SourceConnector,
    store: &mut OffsetStore,
) -> Result<(), Failure> {
    for superseded in store.superseded_snapshots().await? {
        delete_other(worker, source, superseded).await?;
        note!(
            name = superseded.connector,
            "also deleted the offset of an earlier name, which would have owned the slot again"
        );
    }
    Ok(())
}

async fn delete_other(
    worker: &Worker,
    source: &SourceConnector,
    other: &OtherOffset,
) -> Result<(), Failure> {
    let mut store = OffsetStore::open_or_create(worker, &renamed(source, other)).await?;
    store.reset(false).await
}

/// `source` under the name and `topic.prefix` of `other`.
fn renamed(source: &SourceConnector, other: &OtherOffset) -> SourceConnector {
    SourceConnector {
        name: other.connector.clone(),
        topic_prefix: other.topic_prefix.clone(),
        ..source.clone()
    }
}

pub(crate) fn no_offsets(connector: &Connector) -> Failure {
    Failure::config(format!("{} has no offsets", connector.name()))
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
