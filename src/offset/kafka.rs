//! Stores offsets in a compacted topic in Connect's format, which Connect workers may share.
//!
//! With exactly-once delivery, the lookup of renamed tables precedes fencing. It therefore tries the last
//! stable offset first, instead of waiting for an open transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use rdkafka::Message as _;
use serde_json::{Map, Value};

use super::others::StoreContents;
use super::table_wait::TableWait;
use super::value;
use super::value::KeyMatch;
use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::losses::REPLACE_OFFSET;
use crate::common::lsn::ResumePoint;
use crate::config::internal::SourceConnector;
use crate::config::{KafkaProperties, OffsetStorage, StorageTopic, Worker};
use crate::kafka::{
    ClientErrors, Creation, IfMissing, Inspector, LoggingContext, PolledProducer, ReadEnd,
    StorageKind, offset_write_failure, read_topic_to, storage_producer,
};
use crate::producer::PositionRecord;

const OFFSETS_TOPIC: StorageKind = StorageKind {
    what: "offsets topic",
    content: "positions",
    stem: "offset",
};

/// A topic and the client properties for its cluster.
struct TopicLocation {
    topic: String,
    properties: KafkaProperties,
}

pub(super) struct KafkaStore {
    connector: String,
    topic_prefix: String,
    key: Vec<u8>,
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
        OFFSETS_TOPIC.ensure(&admin, &plan).await?;
        let store = Self::new(primary, fallback, &connector.name, &connector.topic_prefix);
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
            key: value::key(connector, topic_prefix),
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
    pub(super) async fn read(&self) -> Result<Option<Map<String, Value>>, Failure> {
        Ok(self.read_all().await?.own)
    }

    /// Reads the connector's newest offset, and the offsets of the other connectors in the store.
    pub(super) async fn read_all(&self) -> Result<StoreContents, Failure> {
        let primary = self.read_from(&self.primary).await?;
        let has_offset = primary
            .own
            .as_ref()
            .is_some_and(|own| !TableWait::is_all_of(own));
        let Some(fallback) = self.fallback.as_ref().filter(|_| !has_offset) else {
            return Ok(primary);
        };
        let admin = Inspector::open(&fallback.properties)?;
        if !StorageKind::exists(&admin, &fallback.topic).await? {
            return Ok(primary);
        }
        let StoreContents { own, mut others } = self.read_from(fallback).await?;
        others.extend(primary.others);
        Ok(StoreContents {
            own: primary.own.or(own),
            others,
        })
    }

    fn client_id(&self) -> String {
        format!("walpost-offsets-{}", self.connector)
    }

    /// Reads the newest offsets from one topic.
    async fn read_from(&self, location: &TopicLocation) -> Result<StoreContents, Failure> {
        let entries = self.read_entries(location).await?;
        let others = entries
            .others
            .into_iter()
            .filter_map(|(key, value)| Some((key, serde_json::from_str(&value).ok()?)))
            .collect();
        let Some(bytes) = entries.newest else {
            return Ok(StoreContents { own: None, others });
        };
        match serde_json::from_slice(&bytes) {
            Ok(Value::Object(members)) => Ok(StoreContents {
                own: Some(members),
                others,
            }),
            _ => Err(Failure::gap(format!(
                "the offset of {:?} in topic {:?} is not a JSON object; {REPLACE_OFFSET}",
                self.connector, location.topic
            ))
            .coded(LogCode::OffsetInvalid)),
        }
    }

    async fn read_entries(&self, location: &TopicLocation) -> Result<ConnectorEntries, Failure> {
        if self.primary_is_missing && std::ptr::eq(location, &self.primary) {
            return Ok(ConnectorEntries::default());
        }
        let java = location.properties.clone();
        let topic = location.topic.clone();
        let end = self.read_end;
        let connector = self.connector.clone();
        let prefix = self.topic_prefix.clone();
        let read = tokio::task::spawn_blocking(move || {
            scan_topic(end, &java, &topic, &connector, &prefix)
        });
        read.await.map_err(|error| {
            Failure::internal(format!("read offsets topic {:?}", location.topic)).caused_by(error)
        })?
    }

    /// Writes the offset, or a tombstone for `None`. Cancel-safe: a write that continues after its
    /// future was dropped is still ordered before every later write.
    pub(super) async fn write(&self, members: Option<Map<String, Value>>) -> Result<(), Failure> {
        let topic = &self.primary.topic;
        let value = members.map(to_bytes);
        let sent = self.producer()?.produce(topic, &self.key, value.as_deref());
        if let Err(code) = sent.await {
            let aside = self.trouble.message_suffix();
            let attempt = format!("store the offset in topic {topic:?}{aside}");
            return Err(offset_write_failure(&attempt, code));
        }
        self.trouble.clear();
        Ok(())
    }

    /// Builds the offset record that the connector's producer sends in its transaction.
    pub(super) fn record(
        &self,
        members: Map<String, Value>,
        at: Option<ResumePoint>,
    ) -> PositionRecord {
        PositionRecord {
            topic: self.primary.topic.clone(),
            key: self.key.clone(),
            value: to_bytes(members),
            at,
        }
    }

    /// Deletes the offset with tombstones. The fallback comes first; otherwise a crash in between
    /// could revive its older offset. `all_prefixes` also deletes the connector's offsets under
    /// other values of `topic.prefix`.
    pub(super) async fn delete(&self, all_prefixes: bool) -> Result<(), Failure> {
        if let Some(fallback) = &self.fallback {
            let admin = Inspector::open(&fallback.properties)?;
            if StorageKind::exists(&admin, &fallback.topic).await? {
                self.delete_from(fallback, all_prefixes).await?;
            }
        }
        if all_prefixes {
            self.delete_from(&self.primary, all_prefixes).await?;
        }
        self.write(None).await
    }

    /// Writes a tombstone for each of the connector's keys that has a value in one topic.
    async fn delete_from(
        &self,
        location: &TopicLocation,
        all_prefixes: bool,
    ) -> Result<(), Failure> {
        let ConnectorEntries {
            newest, other_keys, ..
        } = self.read_entries(location).await?;
        let own = newest.map(|_| self.key.clone());
        let other_keys = other_keys.into_iter().filter(|_| all_prefixes);
        let keys: Vec<_> = other_keys.chain(own).collect();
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

fn to_bytes(members: Map<String, Value>) -> Vec<u8> {
    Value::Object(members).to_string().into_bytes()
}

/// One connector's entries in an offsets topic.
#[derive(Default)]
struct ConnectorEntries {
    /// The newest value under the connector's key; `None` if there is none or it is a tombstone.
    newest: Option<Vec<u8>>,
    /// Keys of the connector's other source partitions (other `topic.prefix`) that have a value.
    other_keys: BTreeSet<Vec<u8>>,
    /// The newest value under each other key, if walpost may have written it.
    others: BTreeMap<String, String>,
}

impl ConnectorEntries {
    /// Remembers another connector's offset if walpost may have written it. Connect's other
    /// connectors can have very many keys.
    fn note_other(&mut self, message: &impl rdkafka::Message) {
        let key = String::from_utf8_lossy(message.key().unwrap_or_default()).into_owned();
        let value = String::from_utf8_lossy(message.payload().unwrap_or_default());
        if value.contains("\"walpost_") {
            self.others.insert(key, value.into_owned());
        } else {
            self.others.remove(&key);
        }
    }
}

/// Reads an offsets topic up to `end` and collects the connector's entries. Blocks.
fn scan_topic(
    end: ReadEnd,
    java: &KafkaProperties,
    topic: &str,
    connector: &str,
    prefix: &str,
) -> Result<ConnectorEntries, Failure> {
    let mut found = ConnectorEntries::default();
    let label = ("offsets topic", topic);
    read_topic_to(
        end,
        java,
        "walpost-offsets",
        label,
        IfMissing::Fail,
        &mut |message| match value::match_key(message.key(), connector, prefix) {
            KeyMatch::Ours => found.newest = message.payload().map(<[u8]>::to_vec),
            KeyMatch::OtherPrefix => {
                found.note_other(message);
                let key = message.key().unwrap_or_default();
                match message.payload() {
                    Some(_) => found.other_keys.insert(key.to_vec()),
                    None => found.other_keys.remove(key),
                };
            }
            KeyMatch::Other => found.note_other(message),
            KeyMatch::Malformed => warn!(
                LogCode::StorageRecordInvalid,
                topic,
                partition = message.partition(),
                kafka_offset = message.offset(),
                "skipped a record of the offsets topic whose key is not Connect's"
            ),
        },
    )?;
    Ok(found)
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
    let global = worker_topic.map(|topic| TopicLocation {
        topic: topic.name.clone(),
        properties: worker.client.clone(),
    });
    match (&connector.own_offset_topic, worker_topic, global) {
        (Some(own), topic, global) => {
            let plan = StorageTopic {
                name: own.clone(),
                partitions: topic.map_or(-1, |topic| topic.partitions),
                replication_factor: topic.map_or(-1, |topic| topic.replication_factor),
                settings: topic.map_or_else(BTreeMap::new, |topic| topic.settings.clone()),
            };
            let primary = TopicLocation {
                topic: own.clone(),
                properties: connector.delivery.producer.clone(),
            };
            let same = global.as_ref().is_some_and(|global| {
                global.topic == *own && global.properties == primary.properties
            });
            Ok((primary, plan, global.filter(|_| !same)))
        }
        // A Kafka transaction can only write to the producer's own cluster.
        (None, Some(topic), Some(global)) if !can_use_worker_topic(worker, connector) => {
            let primary = TopicLocation {
                topic: topic.name.clone(),
                properties: connector.delivery.producer.clone(),
            };
            Ok((primary, topic.clone(), Some(global)))
        }
        (None, Some(topic), Some(global)) => Ok((global, topic.clone(), None)),
        (None, ..) => Err(Failure::internal("no offsets topic is configured")),
    }
}

/// Whether offsets can go to the worker's topic. With exactly-once delivery, that topic must be on
/// the producer's cluster.
fn can_use_worker_topic(worker: &Worker, connector: &SourceConnector) -> bool {
    const BROKERS: &str = "bootstrap.servers";
    connector.delivery.exactly_once.is_none()
        || connector.delivery.producer.get(BROKERS) == worker.client.get(BROKERS)
}

#[cfg(test)]
#[path = "kafka_tests.rs"]
mod tests;
