//! Reading and writing against librdkafka's mock broker, which knows nothing of topic settings;
//! and, where `WALPOST_TEST_KAFKA` names a real broker, the topic itself.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer};
use serde_json::json;

use super::*;
use crate::common::error::Class;

type Mock = MockCluster<'static, DefaultProducerContext>;

fn properties(servers: &str) -> KafkaProperties {
    let mut all = KafkaProperties::default();
    all.0.insert("bootstrap.servers".into(), servers.to_owned());
    all
}

fn place(mock: &Mock, topic: &str) -> TopicLocation {
    TopicLocation {
        topic: topic.to_owned(),
        properties: properties(&mock.bootstrap_servers()),
    }
}

fn mock(topics: &[&str]) -> Mock {
    let mock = MockCluster::new(1).unwrap();
    for topic in topics {
        mock.create_topic(topic, 3, 1).unwrap();
    }
    mock
}

fn members(lsn: u64) -> Map<String, Value> {
    json!({ "lsn": lsn }).as_object().unwrap().clone()
}

#[tokio::test]
async fn the_newest_value_of_the_connectors_own_key_is_read() {
    let mock = mock(&["offsets"]);
    let open = |name: &str| KafkaStore::new(place(&mock, "offsets"), None, name, "p");
    let ours = open("ours");
    let other = open("other");
    assert_eq!(ours.read().await.unwrap(), None);
    for lsn in 1..=5 {
        ours.write(Some(members(lsn))).await.unwrap();
        other.write(Some(members(lsn + 100))).await.unwrap();
    }
    assert_eq!(ours.read().await.unwrap(), Some(members(5)));
    ours.delete(false).await.unwrap();
    assert_eq!(ours.read().await.unwrap(), None);
    assert_eq!(other.read().await.unwrap(), Some(members(105)));
}

/// An offset that is left under an earlier `topic.prefix` would apply again if that prefix were
/// restored.
#[tokio::test]
async fn positions_of_former_prefixes_can_be_forgotten_too() {
    let mock = mock(&["offsets"]);
    let open = |name, prefix| KafkaStore::new(place(&mock, "offsets"), None, name, prefix);
    let former = open("ours", "a");
    let now = open("ours", "b");
    let other = open("other", "a");
    for store in [&former, &now, &other] {
        store.write(Some(members(1))).await.unwrap();
    }
    now.delete(false).await.unwrap();
    assert_eq!(now.read().await.unwrap(), None);
    assert_eq!(former.read().await.unwrap(), Some(members(1)));
    now.delete(true).await.unwrap();
    assert_eq!(former.read().await.unwrap(), None);
    assert_eq!(other.read().await.unwrap(), Some(members(1)));
}

#[tokio::test]
async fn what_is_not_connects_is_skipped() {
    let mock = mock(&["offsets"]);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", mock.bootstrap_servers())
        .create()
        .unwrap();
    for key in ["", "x", "[1]", "{}"] {
        producer
            .send(BaseRecord::to("offsets").key(key).payload("{}"))
            .unwrap();
    }
    producer.flush(Duration::from_secs(10)).unwrap();
    let store = KafkaStore::new(place(&mock, "offsets"), None, "c", "p");
    assert_eq!(store.read().await.unwrap(), None);
    store.write(Some(members(7))).await.unwrap();
    assert_eq!(store.read().await.unwrap(), Some(members(7)));
}

#[tokio::test]
async fn the_own_topic_comes_before_the_workers() {
    let mock = mock(&["own", "global"]);
    let global = KafkaStore::new(place(&mock, "global"), None, "c", "p");
    global.write(Some(members(1))).await.unwrap();
    let fallback = Some(place(&mock, "global"));
    let own = KafkaStore::new(place(&mock, "own"), fallback, "c", "p");
    assert_eq!(own.read().await.unwrap(), Some(members(1)));
    own.write(Some(members(2))).await.unwrap();
    assert_eq!(own.read().await.unwrap(), Some(members(2)));
    assert_eq!(global.read().await.unwrap(), Some(members(1)));
    own.delete(false).await.unwrap();
    assert_eq!(own.read().await.unwrap(), None, "the old one came back");
}

#[tokio::test]
async fn a_value_that_is_no_object_is_a_gap() {
    let mock = mock(&["offsets"]);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", mock.bootstrap_servers())
        .create()
        .unwrap();
    let key = value::key("c", "p");
    producer
        .send(BaseRecord::to("offsets").key(&key).payload("[1]"))
        .unwrap();
    producer.flush(Duration::from_secs(10)).unwrap();
    let store = KafkaStore::new(place(&mock, "offsets"), None, "c", "p");
    let failure = store.read().await.unwrap_err();
    assert_eq!(failure.class(), Class::Gap);
    assert!(failure.to_string().contains("offsets"), "{failure}");
}
