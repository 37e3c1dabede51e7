//! Stores offsets in a compacted topic in Connect's format, which Connect workers may share.
//!
//! With exactly-once delivery, the lookup of renamed tables precedes fencing. It therefore tries the last
//! stable offset first, instead of waiting for an open transaction.

mod search;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use search::Search;

use super::codec;
use super::draft::Draft;
use super::others::{ReadScope, StoreContents};
use super::split::{Reference, Splitter};
use super::transaction::OffsetRecords;
use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::common::lsn::ResumePoint;
use crate::config::{KafkaProperties, OffsetStorage, SourceConnector, StorageTopic, Worker};
use crate::kafka::{
    BATCH_BYTES, ClientErrors, Creation, Inspector, LoggingContext, PolledProducer, ReadEnd,
    StorageKind, offset_write_failure, storage_producer,
};
use crate::producer::PositionRecord;

const OFFSETS_TOPIC: StorageKind = StorageKind {
    what: "offsets topic",
    content: "positions",
    stem: "offset",
};

/// A tables record that takes this share of its limit is worth a warning.
const WARNING_PERCENT: usize = 70;

/// A topic and the client properties for its cluster.
#[derive(PartialEq)]
struct TopicLocation {
    topic: String,
    properties: KafkaProperties,
}

pub(super) struct KafkaStore {
    connector: String,
    topic_prefix: String,
    key: Vec<u8>,
    tables_key: Vec<u8>,
    pub(super) splitter: Mutex<Splitter>,
    /// The size of the largest record that can be written, as far as it is known.
    record_limit: usize,
    primary: TopicLocation,
    /// The primary topic has not been created; only the fallback exists.
    primary_is_missing: bool,
    /// The worker's offsets topic, if the connector has its own. Read when the primary has no
    /// offset.
    fallback: Option<TopicLocation>,
    pub(super) read_end: ReadEnd,
    /// The producer for the offsets topic. It is created on first use, because most commands only
    /// read.
    producer: OnceLock<PolledProducer<LoggingContext>>,
    trouble: Arc<ClientErrors>,
}

impl KafkaStore {
    /// Opens the store, and creates the offsets topic if it is missing.
    pub(super) async fn open(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let (primary, plan, fallback) = topic_locations(worker, connector)?;
        let admin = Inspector::open(&primary.properties)?;
        let topic_limit = OFFSETS_TOPIC.ensure(&admin, &plan).await?;
        let mut store = Self::new(primary, fallback, &connector.name, &connector.topic_prefix);
        store.record_limit = record_limit(topic_limit, connector);
        // Connects now, so that the first write does not wait.
        store.producer()?;
        Ok(store)
    }

    /// Opens the store without creating a topic; `None` if neither the primary nor the fallback
    /// exists.
    pub(super) async fn open_existing(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Option<Self>, Failure> {
        let (primary, _, fallback) = topic_locations(worker, connector)?;
        for (index, location) in std::iter::once(&primary).chain(&fallback).enumerate() {
            let admin = Inspector::open(&location.properties)?;
            if StorageKind::exists(&admin, &location.topic).await? {
                let name = &connector.name;
                let prefix = &connector.topic_prefix;
                let mut store = Self::new(primary, fallback, name, prefix);
                store.primary_is_missing = index > 0;
                return Ok(Some(store));
            }
        }
        Ok(None)
    }

    /// Reports whether the offsets topic exists or would be created, and checks that an existing
    /// one retains the newest offset. Creates nothing.
    pub(super) async fn check_location(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Outcome, Failure> {
        let (primary, plan, _) = topic_locations(worker, connector)?;
        let topic = &primary.topic;
        let admin = Inspector::open(&primary.properties)?;
        if !StorageKind::exists(&admin, topic).await? {
            OFFSETS_TOPIC
                .create(&admin, &plan, Creation::ValidateOnly)
                .await?;
            return Ok(Outcome::Passed(format!("would create topic {topic:?}")));
        }
        OFFSETS_TOPIC.check_compacted(&admin, topic).await?;
        Ok(admin.describe_existing(topic).await)
    }

    fn new(
        primary: TopicLocation,
        fallback: Option<TopicLocation>,
        connector: &str,
        topic_prefix: &str,
    ) -> Self {
        Self {
            connector: connector.to_owned(),
            topic_prefix: topic_prefix.to_owned(),
            key: codec::key(connector, topic_prefix),
            tables_key: codec::tables_key(connector, topic_prefix),
            splitter: Mutex::new(Splitter::new()),
            record_limit: BATCH_BYTES,
            producer: OnceLock::new(),
            trouble: Arc::default(),
            primary,
            primary_is_missing: false,
            read_end: ReadEnd::HighWatermark,
            fallback,
        }
    }

    fn producer(&self) -> Result<&PolledProducer<LoggingContext>, Failure> {
        if let Some(producer) = self.producer.get() {
            return Ok(producer);
        }
        let created = storage_producer(&self.primary.properties, &self.client_id(), &self.trouble)?;
        Ok(self.producer.get_or_init(|| created))
    }

    pub(super) fn describe(&self) -> String {
        format!("topic {:?}", self.primary.topic)
    }

    /// Reads the newest offset from the primary topic, or from the fallback if the primary has
    /// none.
    pub(super) async fn read(&self, scope: ReadScope) -> Result<StoreContents, Failure> {
        let read = move |search: Search| search.read(scope);
        let primary = self.search(&self.primary, read).await?;
        let has_offset = primary
            .own
            .as_ref()
            .is_some_and(|own| !codec::is_only_table_wait(&own.members));
        let Some(fallback) = self.fallback.as_ref().filter(|_| !has_offset) else {
            return Ok(primary);
        };
        let admin = Inspector::open(&fallback.properties)?;
        if !StorageKind::exists(&admin, &fallback.topic).await? {
            return Ok(primary);
        }
        let mut contents = self.search(fallback, read).await?;
        contents.own = primary.own.or(contents.own);
        contents.others.extend(primary.others);
        if !primary.kept.is_empty() {
            contents.kept = primary.kept;
        }
        Ok(contents)
    }

    fn client_id(&self) -> String {
        format!("walpost-offsets-{}", self.connector)
    }

    /// Runs a search of one topic on a blocking thread.
    async fn search<T: Default + Send + 'static>(
        &self,
        location: &TopicLocation,
        run: impl FnOnce(Search) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        if self.primary_is_missing && std::ptr::eq(location, &self.primary) {
            return Ok(T::default());
        }
        let search = Search {
            properties: location.properties.clone(),
            topic: location.topic.clone(),
            connector: self.connector.clone(),
            topic_prefix: self.topic_prefix.clone(),
            end: self.read_end,
        };
        let read = tokio::task::spawn_blocking(move || run(search));
        read.await.map_err(|error| {
            Failure::internal(format!("read offsets topic {:?}", location.topic)).caused_by(error)
        })?
    }

    pub(super) fn size_warning(&self) -> Option<String> {
        let bytes = self.splitter.lock().stored_value()?.len();
        let limit = self.record_limit;
        (bytes > limit / 100 * WARNING_PERCENT).then(|| {
            format!(
                "the offset's list of tables in {} has more than {WARNING_PERCENT}% of the {limit} bytes at \
                 which the connector stops; raise the topic's max.message.bytes, and any \
                 producer.override.max.request.size",
                self.describe()
            )
        })
    }

    /// Writes the offset, or a tombstone for `None`. Cancel-safe: a write that continues after its
    /// future was dropped is still ordered before every later write of its key.
    pub(super) async fn write(&self, draft: Option<Draft>) -> Result<(), Failure> {
        let Some(draft) = draft else {
            return self.produce(&self.key, None).await;
        };
        let values = self.splitter.lock().split(draft)?;
        if let Some((tables, receipt)) = values.tables {
            self.produce(&self.tables_key, Some(&tables)).await?;
            self.splitter.lock().on_stored(receipt);
            #[cfg(debug_assertions)]
            crate::common::pause::at("tables_record_stored").await;
        }
        self.produce(&self.key, Some(&values.offset)).await
    }

    /// Stores what outlasts a reset, or a tombstone for `None`.
    pub(super) async fn write_kept(&self, value: Option<&[u8]>) -> Result<(), Failure> {
        self.produce(&self.tables_key, value).await
    }

    pub(super) fn last_tables_record(&self) -> Option<PositionRecord> {
        let value = self.splitter.lock().stored_value()?.to_vec();
        Some(PositionRecord {
            key: self.tables_key.clone(),
            ..self.record(value, None)
        })
    }

    pub(super) async fn repeat_tables_record(&self) -> Result<(), Failure> {
        match self.last_tables_record() {
            Some(record) => self.produce(&record.key, Some(&record.value)).await,
            None => Ok(()),
        }
    }

    async fn produce(&self, key: &[u8], value: Option<&[u8]>) -> Result<(), Failure> {
        let topic = &self.primary.topic;
        let sent = self.producer()?.produce(topic, key, value);
        if let Err(code) = sent.await {
            let aside = self.trouble.message_suffix();
            let attempt = format!("store the offset in topic {topic:?}{aside}");
            return Err(offset_write_failure(&attempt, code));
        }
        self.trouble.clear();
        Ok(())
    }

    /// Builds the offset record that the connector's producer sends in its transaction.
    pub(super) fn record(&self, value: Vec<u8>, at: Option<ResumePoint>) -> PositionRecord {
        PositionRecord {
            topic: self.primary.topic.clone(),
            key: self.key.clone(),
            value,
            at,
        }
    }

    /// Builds the offset record, and a tables record if one is due.
    pub(super) fn records(
        &self,
        draft: Draft,
        at: Option<ResumePoint>,
    ) -> Result<OffsetRecords, Failure> {
        let values = self.splitter.lock().split(draft)?;
        let (value, tables) = values.tables.unzip();
        let mut records = Vec::from_iter(value.map(|value| PositionRecord {
            key: self.tables_key.clone(),
            ..self.record(value, at)
        }));
        records.push(self.record(values.offset, at));
        Ok(OffsetRecords { records, tables })
    }

    /// Deletes the offset with tombstones, and stores what [outlasts a reset](super::kept). `all_prefixes` also
    /// deletes the connector's offsets under other values of `topic.prefix`.
    pub(super) async fn delete(
        &self,
        all_prefixes: bool,
        kept: Option<&[u8]>,
    ) -> Result<(), Failure> {
        *self.splitter.lock() = Splitter::new();
        let mut values = self
            .search(&self.primary, |search| search.values_of_connector())
            .await?;
        let needs_tables = values
            .remove(&self.key)
            .is_some_and(|value| Reference::is_in(&value));
        let writes_kept = values.remove(&self.tables_key).is_some() || kept.is_some();
        if writes_kept && !needs_tables {
            self.write_kept(kept).await?;
        }
        // The fallback comes first; otherwise a crash in between could revive its older offset.
        self.delete_from_fallback(all_prefixes, kept).await?;
        self.write(None).await?;
        if writes_kept && needs_tables {
            self.write_kept(kept).await?;
        }
        if all_prefixes {
            let keys = values.into_keys().collect();
            self.write_tombstones(&self.primary, keys).await?;
        }
        Ok(())
    }

    async fn delete_from_fallback(
        &self,
        all_prefixes: bool,
        kept: Option<&[u8]>,
    ) -> Result<(), Failure> {
        let Some(fallback) = &self.fallback else {
            return Ok(());
        };
        let admin = Inspector::open(&fallback.properties)?;
        if !StorageKind::exists(&admin, &fallback.topic).await? {
            return Ok(());
        }
        let mut values = self
            .search(fallback, |search| search.values_of_connector())
            .await?;
        values.retain(|key, _| all_prefixes || *key == self.key || *key == self.tables_key);
        // The fallback may be the primary topic under other client properties. If it is not, `kept` overrides its record.
        if kept.is_some() {
            values.remove(&self.tables_key);
        }
        self.write_tombstones(fallback, values.into_keys().collect())
            .await
    }

    async fn write_tombstones(
        &self,
        location: &TopicLocation,
        mut keys: Vec<Vec<u8>>,
    ) -> Result<(), Failure> {
        // Offset records go first, so that a crash leaves none without its tables record.
        keys.sort_by_key(|key| codec::decode_key(key).is_none());
        if keys.is_empty() {
            return Ok(());
        }
        let producer = storage_producer(&location.properties, &self.client_id(), &Arc::default())?;
        for key in keys {
            let sent = producer.produce(&location.topic, &key, None).await;
            sent.map(drop).map_err(|code| {
                let attempt = format!("delete the offset in topic {:?}", location.topic);
                offset_write_failure(&attempt, code)
            })?;
        }
        Ok(())
    }
}

/// The topic's limit on a record, or the producer's if that is lower and the producer sends the offsets.
fn record_limit(topic_limit: Option<usize>, connector: &SourceConnector) -> usize {
    let limit = topic_limit.unwrap_or(BATCH_BYTES);
    let delivery = &connector.delivery;
    match delivery.producer.get("max.request.size").map(str::parse) {
        Some(Ok(of_producer)) if delivery.exactly_once.is_some() => limit.min(of_producer),
        _ => limit,
    }
}

/// Returns the connector's primary offsets topic, the settings to create it with, and the fallback
/// topic, if any.
fn topic_locations(
    worker: &Worker,
    connector: &SourceConnector,
) -> Result<(TopicLocation, StorageTopic, Option<TopicLocation>), Failure> {
    let worker_topic = match &worker.offsets {
        OffsetStorage::Topic(topic) => Some(topic),
        OffsetStorage::File(_) => None,
    };
    let plan = match (&connector.own_offset_topic, worker_topic) {
        (Some(own), topic) => StorageTopic {
            name: own.clone(),
            partitions: topic.map_or(-1, |topic| topic.partitions),
            replication_factor: topic.and_then(|topic| topic.replication_factor),
            settings: topic.map_or_else(BTreeMap::new, |topic| topic.settings.clone()),
        },
        (None, Some(topic)) => topic.clone(),
        (None, None) => return Err(Failure::internal("no offsets topic is configured")),
    };
    // A Kafka transaction can only write to the producer's own cluster.
    let is_global = connector.own_offset_topic.is_none() && can_use_worker_topic(worker, connector);
    let primary = TopicLocation {
        topic: plan.name.clone(),
        properties: if is_global {
            worker.client.clone()
        } else {
            connector.delivery.producer.clone()
        },
    };
    let global = worker_topic.map(|topic| TopicLocation {
        topic: topic.name.clone(),
        properties: worker.client.clone(),
    });
    let fallback = global.filter(|global| *global != primary);
    Ok((primary, plan, fallback))
}

/// Whether offsets can go to the worker's topic. With exactly-once delivery, that topic must be on
/// the producer's cluster.
fn can_use_worker_topic(worker: &Worker, connector: &SourceConnector) -> bool {
    const BROKERS: &str = "bootstrap.servers";
    connector.delivery.exactly_once.is_none()
        || connector.delivery.producer.get(BROKERS) == worker.client.get(BROKERS)
}

#[cfg(test)]
mod tests;
