//! The compacted offsets topic, in Connect's format, shared with Connect workers if need be.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rdkafka::Message as _;
use serde_json::{Map, Value};

use super::value;
use super::value::KeyMatch;
use crate::config::{KafkaProperties, OffsetStorage, SourceConnector, StorageTopic, Worker};
use crate::error::Failure;
use crate::kafka::{
    Admin, ClientLog, ClientTrouble, IfMissing, PolledProducer, ReadEnd, Role, Settings, Storage,
    position_refused, read_topic_to, writer,
};
use crate::lsn::ResumePoint;
use crate::producer::PositionRecord;

const POSITIONS: Storage = Storage {
    what: "offsets topic",
    content: "positions",
    stem: "offset",
};

/// A topic on a cluster.
struct Place {
    topic: String,
    properties: KafkaProperties,
}

/// The store.
pub(super) struct KafkaStore {
    connector: String,
    topic_prefix: String,
    key: Vec<u8>,
    home: Place,
    /// The connector's own topic has not been created; only the fallback exists.
    home_is_missing: bool,
    /// The worker's topic, when the connector has its own: read where the own one has nothing.
    fallback: Option<Place>,
    pub(super) read_end: ReadEnd,
    producer: PolledProducer<ClientLog>,
    trouble: Arc<ClientTrouble>,
}

impl KafkaStore {
    /// Finds or creates the topic.
    pub(super) async fn open(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let (home, plan, fallback) = places(worker, connector)?;
        let admin = Admin::start(&home.properties, &client_id(&connector.name))?;
        POSITIONS.ensure(&admin, &plan).await?;
        Self::connect(home, fallback, &connector.name, &connector.topic_prefix)
    }

    /// Finds the topic; `None` when neither it nor the worker's exists.
    pub(super) async fn open_existing(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<Option<Self>, Failure> {
        let (home, _, fallback) = places(worker, connector)?;
        for (index, place) in std::iter::once(&home).chain(&fallback).enumerate() {
            let admin = Admin::start(&place.properties, &client_id(&connector.name))?;
            if Storage::exists(&admin, &place.topic).await? {
                let (name, prefix) = (&connector.name, &connector.topic_prefix);
                let mut store = Self::connect(home, fallback, name, prefix)?;
                store.home_is_missing = index > 0;
                return Ok(Some(store));
            }
        }
        Ok(None)
    }

    /// What [`KafkaStore::open`] would find, with nothing created.
    pub(super) async fn survey(
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<String, Failure> {
        let (home, ..) = places(worker, connector)?;
        let (topic, admin) = (
            &home.topic,
            Admin::start(&home.properties, &client_id(&connector.name))?,
        );
        if !Storage::exists(&admin, topic).await? {
            return Ok(format!("would create topic {topic:?}"));
        }
        POSITIONS.keeps_newest(&admin, topic).await?;
        Ok(format!("topic {topic:?} exists"))
    }

    fn connect(
        home: Place,
        fallback: Option<Place>,
        connector: &str,
        topic_prefix: &str,
    ) -> Result<Self, Failure> {
        let trouble = Arc::default();
        Ok(Self {
            connector: connector.to_owned(),
            topic_prefix: topic_prefix.to_owned(),
            key: value::key(connector, topic_prefix),
            producer: writer(&home.properties, &client_id(connector), &trouble)?,
            trouble,
            home,
            home_is_missing: false,
            read_end: ReadEnd::HighWatermark,
            fallback,
        })
    }

    pub(super) fn describe(&self) -> String {
        format!("topic {:?}", self.home.topic)
    }

    /// The newest value, the connector's own topic first.
    pub(super) async fn read(&self) -> Result<Option<Map<String, Value>>, Failure> {
        if let Some(found) = self.read_from(&self.home).await? {
            return Ok(Some(found));
        }
        let Some(fallback) = &self.fallback else {
            return Ok(None);
        };
        let admin = Admin::start(&fallback.properties, &self.client_id())?;
        match Storage::exists(&admin, &fallback.topic).await? {
            true => self.read_from(fallback).await,
            false => Ok(None),
        }
    }

    fn client_id(&self) -> String {
        client_id(&self.connector)
    }

    async fn read_from(&self, place: &Place) -> Result<Option<Map<String, Value>>, Failure> {
        let Some(bytes) = self.found_in(place).await?.newest else {
            return Ok(None);
        };
        match serde_json::from_slice(&bytes) {
            Ok(Value::Object(members)) => Ok(Some(members)),
            _ => Err(Failure::gap(format!(
                "the offset of {:?} in topic {:?} is not a JSON object; set it with \"walpost \
                 offsets set\" or delete it with \"walpost offsets reset\"",
                self.connector, place.topic
            ))),
        }
    }

    async fn found_in(&self, place: &Place) -> Result<Found, Failure> {
        if self.home_is_missing && std::ptr::eq(place, &self.home) {
            return Ok(Found::default());
        }
        let settings = Settings::translate(&place.properties, Role::Consumer, &self.client_id())?;
        let (topic, end) = (place.topic.clone(), self.read_end);
        let (connector, prefix) = (self.connector.clone(), self.topic_prefix.clone());
        let read =
            tokio::task::spawn_blocking(move || find(end, settings, &topic, &connector, &prefix));
        read.await.map_err(|error| {
            Failure::internal(format!("read offsets topic {:?}", place.topic)).caused_by(error)
        })?
    }

    /// Writes a value, or a tombstone. Cancel-safe in effect: a write that goes on after its
    /// future was dropped is still followed by every later one.
    pub(super) async fn write(&self, members: Option<Map<String, Value>>) -> Result<(), Failure> {
        let (topic, value) = (&self.home.topic, members.map(to_bytes));
        let sent = self.producer.produce(topic, &self.key, value.as_deref());
        if let Err(code) = sent.await {
            let aside = self.trouble.aside();
            let attempt = format!("store the offset in topic {topic:?}{aside}");
            return Err(position_refused(&attempt, code));
        }
        self.trouble.clear();
        Ok(())
    }

    /// The record that says `members`, for somebody else to produce.
    pub(super) fn record(
        &self,
        members: Map<String, Value>,
        at: Option<ResumePoint>,
    ) -> PositionRecord {
        PositionRecord {
            topic: self.home.topic.clone(),
            key: self.key.clone(),
            value: to_bytes(members),
            at,
        }
    }

    /// Tombstones, the fallback first: the other way round a forgotten position could come back. `of_all`: for
    /// what the connector has stored under other prefixes, too.
    pub(super) async fn forget(&self, of_all: bool) -> Result<(), Failure> {
        if let Some(fallback) = &self.fallback {
            let admin = Admin::start(&fallback.properties, &self.client_id())?;
            if Storage::exists(&admin, &fallback.topic).await? {
                self.forget_in(fallback, of_all).await?;
            }
        }
        if of_all {
            self.forget_in(&self.home, true).await?;
        }
        self.write(None).await
    }

    async fn forget_in(&self, place: &Place, of_all: bool) -> Result<(), Failure> {
        let Found { newest, former } = self.found_in(place).await?;
        let own = newest.map(|_| self.key.clone());
        let former = former.into_iter().filter(|_| of_all);
        let keys: Vec<_> = former.chain(own).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let producer = writer(&place.properties, &self.client_id(), &Arc::default())?;
        for key in keys {
            let sent = producer.produce(&place.topic, &key, None).await;
            sent.map(drop).map_err(|code| {
                let attempt = format!("delete the offset in topic {:?}", place.topic);
                position_refused(&attempt, code)
            })?;
        }
        Ok(())
    }
}

fn to_bytes(members: Map<String, Value>) -> Vec<u8> {
    Value::Object(members).to_string().into_bytes()
}

/// What a topic has of the connector.
#[derive(Default)]
struct Found {
    /// The newest value under our key; `None` where there is none or a tombstone.
    newest: Option<Vec<u8>>,
    /// Keys of its other partitions that have a value.
    former: BTreeSet<Vec<u8>>,
}

fn find(
    end: ReadEnd,
    settings: Settings,
    topic: &str,
    connector: &str,
    prefix: &str,
) -> Result<Found, Failure> {
    let mut found = Found::default();
    let place = ("offsets topic", topic);
    read_topic_to(
        end,
        settings,
        "walpost-offsets",
        place,
        IfMissing::Fail,
        |message| match value::match_key(message.key(), connector, prefix) {
            KeyMatch::Ours => found.newest = message.payload().map(<[u8]>::to_vec),
            KeyMatch::Former => {
                let key = message.key().unwrap_or_default();
                match message.payload() {
                    Some(_) => found.former.insert(key.to_vec()),
                    None => found.former.remove(key),
                };
            }
            KeyMatch::Other => {}
            KeyMatch::IllFormed => tracing::warn!(
                topic,
                partition = message.partition(),
                kafka_offset = message.offset(),
                "skipped a record of the offsets topic whose key is not Connect's"
            ),
        },
    )?;
    Ok(found)
}

fn client_id(connector: &str) -> String {
    format!("walpost-offsets-{connector}")
}

/// Where the connector's position lives, how to create that, and where else to look.
fn places(
    worker: &Worker,
    connector: &SourceConnector,
) -> Result<(Place, StorageTopic, Option<Place>), Failure> {
    let worker_topic = match &worker.offsets {
        OffsetStorage::Topic(topic) => Some(topic),
        OffsetStorage::File(_) => None,
    };
    let global = worker_topic.map(|topic| Place {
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
            let home = Place {
                topic: own.clone(),
                properties: connector.delivery.producer.clone(),
            };
            let same = global
                .as_ref()
                .is_some_and(|global| global.topic == *own && global.properties == home.properties);
            Ok((home, plan, global.filter(|_| !same)))
        }
        // The producer's transaction reaches no other cluster than its own.
        (None, Some(topic), Some(global)) if !is_reached(worker, connector) => {
            let home = Place {
                topic: topic.name.clone(),
                properties: connector.delivery.producer.clone(),
            };
            Ok((home, topic.clone(), Some(global)))
        }
        (None, Some(topic), Some(global)) => Ok((global, topic.clone(), None)),
        (None, ..) => Err(Failure::internal("no offsets topic is configured")),
    }
}

/// Whether what the connector's producer writes can go to the worker's topic: without transactions
/// it need not.
fn is_reached(worker: &Worker, connector: &SourceConnector) -> bool {
    const BROKERS: &str = "bootstrap.servers";
    connector.delivery.exactly_once.is_none()
        || connector.delivery.producer.get(BROKERS) == worker.client.get(BROKERS)
}

#[cfg(test)]
#[path = "kafka_tests.rs"]
mod tests;
