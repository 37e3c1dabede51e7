//! Reading and writing against librdkafka's mock broker, which knows nothing of topic settings;
//! and, where `WALPOST_TEST_KAFKA` names a real broker, the topic itself.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer};
use serde_json::{Map, Value, json};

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

/// An offset that needs a tables record.
fn large(lsn: u64, tables: &str) -> Map<String, Value> {
    let mut members = members(lsn);
    members.insert(
        "walpost_snapshot_tables".to_owned(),
        tables.repeat(5_000).into(),
    );
    members
}

async fn read(store: &KafkaStore) -> Option<Map<String, Value>> {
    let own = store.read(ReadScope::Own).await.unwrap().own?;
    assert!(!own.lacks_tables);
    Some(own.members)
}

#[tokio::test]
async fn the_newest_value_of_the_connectors_own_key_is_read() {
    let mock = mock(&["offsets"]);
    let open = |name: &str| KafkaStore::new(place(&mock, "offsets"), None, name, "p");
    let ours = open("ours");
    let other = open("other");
    assert_eq!(read(&ours).await, None);
    for lsn in 1..=5 {
        ours.write(Some(members(lsn).into())).await.unwrap();
        other.write(Some(members(lsn + 100).into())).await.unwrap();
    }
    assert_eq!(read(&ours).await, Some(members(5)));
    ours.delete(false, None).await.unwrap();
    assert_eq!(read(&ours).await, None);
    assert_eq!(read(&other).await, Some(members(105)));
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
        store.write(Some(members(1).into())).await.unwrap();
    }
    now.delete(false, None).await.unwrap();
    assert_eq!(read(&now).await, None);
    assert_eq!(read(&former).await, Some(members(1)));
    now.delete(true, None).await.unwrap();
    assert_eq!(read(&former).await, None);
    assert_eq!(read(&other).await, Some(members(1)));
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
    assert_eq!(read(&store).await, None);
    store.write(Some(members(7).into())).await.unwrap();
    assert_eq!(read(&store).await, Some(members(7)));
}

#[tokio::test]
async fn the_own_topic_comes_before_the_workers() {
    let mock = mock(&["own", "global"]);
    let global = KafkaStore::new(place(&mock, "global"), None, "c", "p");
    global.write(Some(members(1).into())).await.unwrap();
    let fallback = Some(place(&mock, "global"));
    let own = KafkaStore::new(place(&mock, "own"), fallback, "c", "p");
    assert_eq!(read(&own).await, Some(members(1)));
    own.write(Some(members(2).into())).await.unwrap();
    assert_eq!(read(&own).await, Some(members(2)));
    assert_eq!(read(&global).await, Some(members(1)));
    own.delete(false, None).await.unwrap();
    assert_eq!(read(&own).await, None, "the old one came back");
}

#[tokio::test]
async fn what_a_reset_keeps_outlasts_the_deletion_from_the_fallback() {
    for fallback in ["global", "own"] {
        let mock = mock(&["own", "global"]);
        let earlier = KafkaStore::new(place(&mock, fallback), None, "c", "p");
        let mut offset = large(1, "t");
        offset.insert("walpost_topics".to_owned(), "old".into());
        earlier.write(Some(offset.into())).await.unwrap();
        let store = KafkaStore::new(place(&mock, "own"), Some(place(&mock, fallback)), "c", "p");
        let kept: &[u8] = br#"{"walpost_topics":"new"}"#;
        // The second reset finds no offset, and so stores the record first.
        for _ in 0..2 {
            store.delete(true, Some(kept)).await.unwrap();
            let contents = store.read(ReadScope::Start).await.unwrap();
            assert!(contents.own.is_none());
            assert_eq!(contents.kept.topics.as_deref(), Some("new"));
        }
    }
}

#[tokio::test]
async fn a_value_that_is_no_object_is_a_gap() {
    let mock = mock(&["offsets"]);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", mock.bootstrap_servers())
        .create()
        .unwrap();
    let key = codec::key("c", "p");
    producer
        .send(BaseRecord::to("offsets").key(&key).payload("[1]"))
        .unwrap();
    producer.flush(Duration::from_secs(10)).unwrap();
    let store = KafkaStore::new(place(&mock, "offsets"), None, "c", "p");
    let failure = store.read(ReadScope::Own).await.err().unwrap();
    assert_eq!(failure.class(), Class::Gap);
    assert!(failure.to_string().contains("offsets"), "{failure}");
}

#[tokio::test]
async fn the_next_commit_corrects_both_records_of_a_frozen_process() {
    let mock = mock(&["offsets"]);
    let open = || KafkaStore::new(place(&mock, "offsets"), None, "c", "p");
    let active = open();
    active.write(Some(large(2, "new").into())).await.unwrap();
    open().write(Some(large(1, "old").into())).await.unwrap();
    assert_eq!(read(&active).await, Some(large(1, "old")));
    active.write(Some(large(3, "new").into())).await.unwrap();
    assert_eq!(read(&active).await, Some(large(3, "new")));
}

/// Debezium and an offset that has shrunk leave the tables record behind.
#[tokio::test]
async fn a_tables_record_alone_is_no_offset_and_is_deleted_with_its_prefix() {
    let mock = mock(&["offsets"]);
    let open = |prefix| KafkaStore::new(place(&mock, "offsets"), None, "c", prefix);
    let store = open("p");
    open("former")
        .write(Some(large(1, "t").into()))
        .await
        .unwrap();
    store.write(Some(large(5, "t").into())).await.unwrap();
    store.write(Some(members(2).into())).await.unwrap();
    assert_eq!(read(&store).await, Some(members(2)));
    store.write(None).await.unwrap();
    let found = store.read(ReadScope::Start).await.unwrap();
    assert!(found.own.is_none());
    let others = Vec::from_iter(found.others.into_values().map(|it| it.members));
    assert_eq!(others, [large(1, "t")]);
    for (all_prefixes, left) in [(false, 2), (true, 0)] {
        store.delete(all_prefixes, None).await.unwrap();
        let keys = store.search(&store.primary, |it| it.values_of_connector());
        assert_eq!(keys.await.unwrap().len(), left);
    }
}

#[tokio::test]
async fn an_offset_in_a_former_partition_counts_until_the_present_one_has_a_record() {
    let mock = mock(&["offsets"]);
    let store = KafkaStore::new(place(&mock, "offsets"), None, "c", "p");
    let present = (crate::kafka::murmur2(&store.key) & 0x7fff_ffff) as i32 % 3;
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", mock.bootstrap_servers())
        .create()
        .unwrap();
    for n in [2, 1] {
        let value = json!({ "lsn": n }).to_string();
        let record = BaseRecord::to("offsets").key(&store.key).payload(&value);
        let record = record.partition((present + n) % 3).timestamp(n.into());
        producer.send(record).unwrap();
    }
    producer.flush(Duration::from_secs(10)).unwrap();
    assert_eq!(read(&store).await, Some(members(2)));
    assert!(
        store
            .read(ReadScope::OwnPartition)
            .await
            .unwrap()
            .own
            .is_none()
    );

    let wait = r#"{"system_id":"7","database":"d","lists":[[],[],[],[]],"newest_oid":1}"#;
    let wait = Map::from_iter([("walpost_table_wait".to_owned(), json!(wait))]);
    for expected in [members(2), wait.clone()] {
        store.write(Some(wait.clone().into())).await.unwrap();
        let own = store.read(ReadScope::Start).await.unwrap().own;
        assert_eq!(own.unwrap().members, expected);
        store.delete(false, None).await.unwrap();
        assert!(store.read(ReadScope::All).await.unwrap().own.is_none());
    }
}
