//! Against librdkafka's mock brokers, which can answer with any error code.

use std::borrow::Cow;

use rdkafka::ClientConfig;
use rdkafka::Message;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};
use smallvec::SmallVec;

use super::*;
use crate::common::error::Class;
use crate::common::lsn::Lsn;
use crate::common::record::{Header, TableIndex};
use crate::config::Limits;

pub(super) type Mock = MockCluster<'static, DefaultProducerContext>;

pub(super) const TOPIC: &str = "outbox.event.order";
pub(super) const PATIENCE: Duration = Duration::from_secs(20);

pub(super) fn cluster(partitions: i32) -> Mock {
    let mock = MockCluster::new(1).unwrap();
    mock.create_topic(TOPIC, partitions, 1).unwrap();
    mock
}

pub(super) fn options(mock: &Mock, properties: &[(&str, &str)]) -> ProducerOptions {
    let mut producer = KafkaProperties::default();
    let servers = mock.bootstrap_servers();
    producer.0.insert("bootstrap.servers".into(), servers);
    for (name, value) in properties {
        producer.0.insert((*name).into(), (*value).into());
    }
    ProducerOptions {
        admin: producer.clone(),
        delivery: Delivery {
            producer,
            topic_creation: None,
            limits: Limits {
                in_flight_bytes: 1 << 20,
                in_flight_records: 1000,
            },
            exactly_once: None,
        },
        client_id: "test".to_owned(),
        batch_size: BatchSize::default(),
    }
}

async fn prepared(mock: &Mock, properties: &[(&str, &str)]) -> Producer {
    let mut producer = Producer::open(&options(mock, properties)).unwrap();
    producer.prepare(TOPIC).await.unwrap();
    producer
}

pub(super) fn record<'a>(key: &'a str, id: &'a str, value: &'a [u8]) -> Record<'a> {
    Record {
        topic: Cow::Borrowed(TOPIC),
        partition: None,
        key: Some(Cow::Borrowed(key.as_bytes())),
        value: Some(Cow::Borrowed(value)),
        headers: SmallVec::from([Header {
            name: Cow::Borrowed("id"),
            value: Some(Cow::Borrowed(id.as_bytes())),
        }]),
        timestamp_ms: Some(1_700_000_000_000),
    }
}

pub(super) fn origin(raw: u64) -> Origin {
    Origin {
        lsn: Lsn::new(raw).unwrap(),
        table: TableIndex(3),
        committed_us: None,
    }
}

fn end(raw: u64) -> ResumePoint {
    ResumePoint::idle(Lsn::new(raw).unwrap())
}

async fn next(producer: &mut Producer) -> Result<ResumePoint, Failure> {
    tokio::time::timeout(PATIENCE, delivered(producer))
        .await
        .expect("nothing was said in time")
        .map(|delivered| delivered.resume_point())
}

async fn delivered(producer: &mut Producer) -> Result<Delivered, Failure> {
    loop {
        if let Moved::Delivered(delivered) = producer.progressed().await? {
            return Ok(delivered);
        }
    }
}

#[tokio::test]
async fn a_sealed_batch_is_delivered() {
    let mock = cluster(3);
    let mut producer = prepared(&mock, &[]).await;
    assert!(
        producer.topics.partitions(TOPIC).is_some()
            && producer.topics.partitions("other").is_none()
    );
    for n in 0..100 {
        let key = n.to_string();
        producer
            .enqueue(&record(&key, "1", b"{}"), origin(10 + n))
            .unwrap();
    }
    producer.seal(Some(end(200)));
    assert_eq!(next(&mut producer).await.unwrap(), end(200));
    assert_eq!(producer.in_flight().records, 0);
    producer.seal(Some(end(300)));
    assert_eq!(next(&mut producer).await.unwrap(), end(300));
}

#[tokio::test]
async fn a_record_that_the_client_rejects_at_once_fails_the_producer() {
    let mock = cluster(1);
    let long_name = "t".repeat(600);
    let large = vec![0; 6000];
    for (topic, value) in [("a\0b", &[][..]), (&long_name, &[]), (TOPIC, &large)] {
        let mut producer = prepared(&mock, &[("max.request.size", "5000")]).await;
        let record = record("k", "event-7", value);
        let tracking = Tracking {
            queued_at: Instant::now(),
            size: record.size(),
            opaque: producer.tracker.assign_opaque(origin(10)),
            alone: false,
        };
        let copy = dispatcher::queued::RecordArena::default().copy(&record, tracking);
        assert!(!producer.client.sender(topic, 0)(&copy, true));
        let failure = next(&mut producer).await.unwrap_err().to_string();
        assert!(failure.contains("event-7"), "{failure}");
    }
}

#[tokio::test]
async fn a_refused_record_is_named_after_the_positions_before_it() {
    for (answer, class, word) in [
        (
            Answer::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED,
            Class::Retriable,
            "WRITE",
        ),
        (
            Answer::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE,
            Class::Poison,
            "max.message.bytes",
        ),
        (
            Answer::RD_KAFKA_RESP_ERR_INVALID_RECORD,
            Class::Poison,
            "compacted",
        ),
        (
            Answer::RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP,
            Class::Poison,
            "message.timestamp",
        ),
        (
            Answer::RD_KAFKA_RESP_ERR_POLICY_VIOLATION,
            Class::Retriable,
            "throttling",
        ),
    ] {
        let mock = cluster(1);
        let mut producer = prepared(&mock, &[]).await;
        producer
            .enqueue(&record("k", "first", b"{}"), origin(10))
            .unwrap();
        producer.seal(Some(end(11)));
        assert_eq!(next(&mut producer).await.unwrap(), end(11));
        mock.request_errors(Api::Produce, &[answer]);
        producer
            .enqueue(&record("k", "second", b"secret"), origin(20))
            .unwrap();
        producer.seal(Some(end(21)));
        let failure = next(&mut producer).await.unwrap_err();
        let text = failure.to_string();
        assert_eq!(failure.class(), class, "{text}");
        for part in ["event second", "0/14", TOPIC, word] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
        assert!(!text.contains("secret"), "{text}");
        assert_eq!(failure.origin(), Some(origin(20)));
    }
}

#[tokio::test]
async fn a_batch_that_is_too_large_is_tried_again_in_smaller_ones() {
    let mock = cluster(1);
    let options = options(&mock, &[]);
    for learned in [125_000, 15_625] {
        // The mock rejects a request of any size, and a record that is rejected alone is a poison event.
        // So librdkafka must wait for all ten records. The dispatcher would prevent that: it shortens
        // `linger.ms`, though not its synonym, and sends a partition's first record alone.
        let mut settings = client_settings(&options).unwrap();
        settings.unset("linger.ms");
        settings.force("queue.buffering.max.ms", "60000");
        settings.force("batch.num.messages", "10");
        let mut producer = Producer::start(&options, settings).unwrap();
        producer.prepare(TOPIC).await.unwrap();
        mock.request_errors(
            Api::Produce,
            &[Answer::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE],
        );
        for n in 0..10 {
            let record = record("k", "1", b"{}");
            let tracking = Tracking {
                queued_at: Instant::now(),
                size: record.size(),
                opaque: producer.tracker.assign_opaque(origin(10 + n)),
                alone: false,
            };
            let copy = dispatcher::queued::RecordArena::default().copy(&record, tracking);
            assert!(producer.client.sender(TOPIC, 0)(&copy, n == 9));
            producer.tracker.count_enqueued(record.size());
        }
        producer.seal(Some(end(99)));
        let failure = next(&mut producer).await.unwrap_err();
        assert_eq!(failure.class(), Class::Retriable, "{failure}");
        assert_eq!(failure.origin(), None, "no row is to blame");
        assert_eq!(options.batch_size.learned(), Some(learned));
    }
}

#[tokio::test]
async fn errors_that_pass_are_not_seen() {
    let mock = cluster(1);
    let mut producer = prepared(&mock, &[("retry.backoff.ms", "10")]).await;
    mock.request_errors(
        Api::Produce,
        &[
            Answer::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION,
            Answer::RD_KAFKA_RESP_ERR__TRANSPORT,
            Answer::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
            Answer::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT,
        ],
    );
    producer
        .enqueue(&record("k", "1", b"{}"), origin(10))
        .unwrap();
    producer.seal(Some(end(11)));
    assert_eq!(next(&mut producer).await.unwrap(), end(11));
}

#[tokio::test]
async fn lost_sequence_state_asks_for_a_new_producer() {
    let mock = cluster(1);
    let mut producer = prepared(&mock, &[]).await;
    mock.request_errors(
        Api::Produce,
        &[Answer::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER],
    );
    producer
        .enqueue(&record("k", "1", b"{}"), origin(10))
        .unwrap();
    producer.seal(Some(end(11)));
    let failure = next(&mut producer).await.unwrap_err();
    assert_eq!(failure.class(), Class::Retriable, "{failure}");
    tokio::time::timeout(PATIENCE, room(&mut producer))
        .await
        .unwrap();
}

#[tokio::test]
async fn brokers_away_are_waited_for_and_shown() {
    let mock = cluster(1);
    let mut producer = prepared(&mock, &[("retry.backoff.ms", "10")]).await;
    mock.broker_down(1).unwrap();
    producer
        .enqueue(&record("k", "1", b"{}"), origin(10))
        .unwrap();
    producer.seal(Some(end(11)));
    let began = Instant::now();
    while producer.trouble().is_none() && began.elapsed() < PATIENCE {
        let early = tokio::time::timeout(Duration::from_millis(20), delivered(&mut producer)).await;
        assert!(early.is_err(), "delivered to nobody: {early:?}");
    }
    assert!(producer.trouble().is_some());
    mock.broker_up(1).unwrap();
    assert_eq!(next(&mut producer).await.unwrap(), end(11));
    assert_eq!(producer.trouble(), None);
}

#[tokio::test]
async fn a_record_that_cannot_be_sent_spares_the_others() {
    let mock = cluster(4);
    let mut producer = prepared(&mock, &[("max.request.size", "2000")]).await;
    let value = vec![b'x'; 3000];
    let mut beyond = record("k", "7", b"{}");
    beyond.partition = Some(4);
    let mut ancient = record("k", "8", b"{}");
    ancient.timestamp_ms = Some(-1);
    let large = record("k", "9", &value);
    for (record, word) in [
        (beyond, "partition 4"),
        (ancient, "before 1970"),
        (large, "max.request.size (2000"),
    ] {
        let failure = producer.enqueue(&record, origin(10)).unwrap_err();
        assert_eq!(failure.class(), Class::Poison, "{failure}");
        assert!(failure.to_string().contains(word), "{failure}");
        assert_eq!(failure.origin(), Some(origin(10)));
    }
    producer
        .enqueue(&record("k", "10", b"{}"), origin(20))
        .unwrap();
    producer.seal(Some(end(21)));
    assert_eq!(next(&mut producer).await.unwrap(), end(21));
}

/// By default a broker reads no larger request; it closes the connection, each time.
#[tokio::test]
async fn a_record_of_the_size_of_the_largest_request_is_not_sent() {
    let mock = cluster(1);
    let mut producer = prepared(&mock, &[]).await;
    let value = vec![b'x'; 104_857_600 - 1000];
    let failure = producer.enqueue(&record("k", "1", &value), origin(10));
    let failure = failure.unwrap_err();
    assert_eq!(failure.class(), Class::Poison, "{failure}");
    assert!(
        failure.to_string().contains("max.request.size"),
        "{failure}"
    );
}

#[tokio::test]
async fn an_unprepared_topic_is_our_own_mistake() {
    let mock = cluster(1);
    let mut producer = Producer::open(&options(&mock, &[])).unwrap();
    let failure = producer
        .enqueue(&record("k", "1", b"{}"), origin(1))
        .unwrap_err();
    assert_eq!(failure.class(), Class::Internal);
}

#[tokio::test]
async fn a_topic_that_may_not_be_seen_names_the_right() {
    let mock = cluster(1);
    mock.topic_error(TOPIC, Answer::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED)
        .unwrap();
    let mut producer = Producer::open(&options(&mock, &[])).unwrap();
    let failure = producer.prepare(TOPIC).await.unwrap_err();
    assert_eq!(failure.class(), Class::Retriable);
    let text = failure.to_string();
    assert!(text.contains(TOPIC) && text.contains("DESCRIBE"), "{text}");
}

#[tokio::test]
async fn a_missing_topic_names_the_remedies() {
    let mock = cluster(1);
    mock.topic_error(TOPIC, Answer::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART)
        .unwrap();
    let mut producer = Producer::open(&options(&mock, &[])).unwrap();
    let failure = producer.prepare(TOPIC).await.unwrap_err();
    assert_eq!(failure.class(), Class::Retriable);
    let text = failure.to_string();
    for part in [
        TOPIC,
        "Create the topic: `kafka-topics.sh",
        "topic.creation",
    ] {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

#[tokio::test]
async fn room_comes_back_inside_an_endless_burst() {
    let mock = cluster(1);
    let mut producer = prepared(&mock, &[]).await;
    for n in 0..5000 {
        if !producer.has_room() {
            tokio::time::timeout(PATIENCE, room(&mut producer))
                .await
                .unwrap();
        }
        assert!(producer.in_flight().records <= 1000);
        producer
            .enqueue(&record("k", "1", b"{}"), origin(10 + n))
            .unwrap();
    }
    producer.seal(Some(end(9000)));
    assert!(!producer.is_idle());
    assert_eq!(next(&mut producer).await.unwrap(), end(9000));
    assert!(producer.is_idle());
}

/// Where each key of the list lands.
async fn placed(partitions: i32, keys: &[&str]) -> Vec<i32> {
    let mock = cluster(partitions);
    let mut producer = prepared(&mock, &[]).await;
    for (n, key) in keys.iter().enumerate() {
        producer
            .enqueue(&record(key, key, b"{}"), origin(10 + n as u64))
            .unwrap();
    }
    producer.seal(Some(end(99)));
    next(&mut producer).await.unwrap();
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", mock.bootstrap_servers())
        .set("group.id", "test")
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();
    let mut all = TopicPartitionList::new();
    for partition in 0..partitions {
        all.add_partition_offset(TOPIC, partition, Offset::Beginning)
            .unwrap();
    }
    consumer.assign(&all).unwrap();
    let mut found = vec![-1; keys.len()];
    let began = Instant::now();
    while found.contains(&-1) && began.elapsed() < PATIENCE {
        if let Some(Ok(message)) = consumer.poll(Duration::from_millis(100)) {
            let at = keys
                .iter()
                .position(|key| message.key() == Some(key.as_bytes()))
                .unwrap();
            found[at] = message.partition();
        }
    }
    found
}

#[tokio::test]
async fn keys_land_where_javas_producer_puts_them() {
    let ten = [
        "354afe16-939a-4ea8-8e17-8bb0840b6886",
        "f562ac3b-2224-4e25-a0ab-56094e10c239",
    ];
    assert_eq!(placed(10, &ten).await, [4, 5]);
    let many = "fd7af248-ce5c-46a5-93d7-1c0c9005b99d";
    assert_eq!(placed(32, &[many]).await, [26]);
    let twelve = [
        "order-1",
        "order-2",
        "order-3",
        "1",
        "клиент-7",
        "00000000-0000-0000-0000-000000000001",
        "",
    ];
    assert_eq!(placed(12, &twelve).await, [10, 3, 3, 3, 3, 2, 9]);
}

/// Delivers a first record, after which those of its partition are batched.
async fn warmed_up(options: &ProducerOptions) -> Producer {
    let mut producer = Producer::open(options).unwrap();
    producer.prepare(TOPIC).await.unwrap();
    producer
        .enqueue(&record("k", "0", b"{}"), origin(1))
        .unwrap();
    producer.seal(Some(end(2)));
    next(&mut producer).await.unwrap();
    producer
}

#[tokio::test]
async fn the_second_record_of_a_partition_waits_for_the_first() {
    let mock = cluster(1);
    let mut producer = prepared(&mock, &[]).await;
    mock.request_errors(Api::Produce, &[Answer::RD_KAFKA_RESP_ERR_INVALID_RECORD]);
    for n in 1..=3 {
        producer
            .enqueue(&record("k", "1", b"{}"), origin(n))
            .unwrap();
    }
    producer.seal(Some(end(9)));
    assert_eq!(
        next(&mut producer).await.unwrap_err().origin(),
        Some(origin(1))
    );
}

#[tokio::test]
async fn a_position_is_withheld_if_its_records_may_have_expired_in_flight() {
    // The mock reports no retention, so the limit is five minutes.
    for (waited_s, has_expired) in [(240, false), (360, true)] {
        let mock = cluster(1);
        let mut producer = warmed_up(&options(&mock, &[])).await;
        producer
            .enqueue(&record("k", "1", b"{}"), origin(3))
            .unwrap();
        producer.seal(Some(end(4)));
        let acknowledged = async {
            loop {
                while producer.client.pending_reports() > 0 {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                producer.acknowledged = producer.tracker.advance();
                if producer.acknowledged.is_some() {
                    break;
                }
                // After a pause, a record is sent only once its topic has been looked up again.
                producer.dispatcher.changed().await;
                producer.dispatch();
            }
        };
        tokio::time::timeout(PATIENCE, acknowledged).await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(waited_s)).await;
        tokio::time::resume();
        // As `progressed` does after its wait: the position is complete before the next dispatch.
        let outcome = producer.take_delivered().await;
        if has_expired {
            let failure = outcome.unwrap_err().to_string();
            assert!(failure.contains("may have expired"), "{failure}");
        } else {
            assert_eq!(outcome.unwrap().unwrap().resume_point(), end(4));
        }
    }
}

#[tokio::test]
async fn every_record_within_the_client_limit_is_delivered() {
    let mock = cluster(1);
    let mut producer = prepared(&mock, &[("max.request.size", "2000")]).await;
    let id = "i".repeat(64);
    let mut fits = |size| {
        producer
            .enqueue(&record("k", &id, &vec![b'x'; size]), origin(1))
            .is_ok()
    };
    assert_eq!((1880..2000).find(|size| !fits(*size)), Some(1895));
    producer.seal(Some(end(9)));
    assert_eq!(next(&mut producer).await.unwrap(), end(9));
}

#[test]
fn the_build_names_its_features() {
    let text = client_build();
    for feature in [
        "librdkafka 2.",
        "zstd",
        "ssl",
        "sasl_scram",
        "sasl_oauthbearer",
    ] {
        assert!(text.contains(feature), "{feature} is missing in: {text}");
    }
}

#[test]
fn its_futures_may_move_between_threads() {
    fn is_send<T: Send>(_: &T) {}
    let mock = cluster(1);
    let mut producer = Producer::open(&options(&mock, &[])).unwrap();
    is_send(&producer);
    is_send(&producer.prepare(TOPIC));
    is_send(&producer.progressed());
}

/// Waits until there is room. An open batch frees nothing, so it is sealed first.
async fn room(producer: &mut Producer) {
    producer.seal(None);
    while !producer.has_room() {
        producer.progressed().await.unwrap();
    }
}
