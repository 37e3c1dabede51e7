//! [`TopicReader`] against a real broker.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Message as _};
use tokio_util::sync::CancellationToken;

use super::scan::Scan;
use super::{IfMissing, ReadEnd, ScanStart, ScannedPartition, StateReader, TopicReader};
use crate::common::error::{Class, Failure};
use crate::common::record::wall_clock_ms;
use crate::config::KafkaProperties;
use crate::kafka::{Role, Settings, TopicPartition};
use crate::test_support::gateway::{Action, Gateway, METADATA};
use crate::test_support::kafka::{Kafka, Options, PASSWORD, Secure, USER};
use crate::test_support::tls::Authority;
use crate::test_support::{random, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The plain listener may do anything. The secure one needs ACLs.
static KAFKA: LazyLock<Arc<Kafka>> = LazyLock::new(|| {
    Kafka::start(&Options {
        secure: Some(Secure {
            protocol: "SASL_PLAINTEXT",
            authority: &Authority::new(),
            client_certificates: false,
        }),
        acls: true,
        properties: &[("auto.create.topics.enable", "true")],
        ..Options::default()
    })
});

/// Record `n` has this timestamp plus `n`.
static EPOCH: LazyLock<i64> = LazyLock::new(|| wall_clock_ms() - 60_000);

fn reader_with(properties: &[(&str, &str)]) -> TopicReader {
    let mut java = KafkaProperties::default();
    for (name, value) in properties {
        java.0.insert((*name).into(), (*value).into());
    }
    TopicReader::open(&java, "test").unwrap()
}

fn reader() -> TopicReader {
    reader_with(&[
        ("bootstrap.servers", &KAFKA.bootstrap()),
        ("max.request.size", "50000000"),
        ("compression.type", "lz4"),
    ])
}

fn reader_as_user(password: &str) -> TopicReader {
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let login = format!(r#"{module} required username="{USER}" password="{password}";"#);
    reader_with(&[
        ("bootstrap.servers", &KAFKA.secure_bootstrap()),
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.jaas.config", &login),
    ])
}

fn create_topics(count: usize, partitions: i32) -> Vec<String> {
    let prefix = random::name("scan");
    let topics = (0..count).map(|n| (format!("{prefix}.{n:02}"), partitions));
    let topics: Vec<_> = topics.collect();
    KAFKA.create_topics(&topics, &[]);
    topics.into_iter().map(|(name, _)| name).collect()
}

/// A producer that has begun a transaction.
fn transaction() -> BaseProducer {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", KAFKA.bootstrap())
        .set("transactional.id", random::name("scan"))
        .create()
        .unwrap();
    producer.init_transactions(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    producer
}

fn plain_producer() -> BaseProducer {
    let mut config = ClientConfig::new();
    config.set("enable.idempotence", "true");
    config
        .set("bootstrap.servers", KAFKA.bootstrap())
        .create()
        .unwrap()
}

fn produce(
    producer: &BaseProducer,
    topics: &[String],
    partitions: Range<i32>,
    numbers: Range<i64>,
) {
    for topic in topics {
        for (partition, n) in partitions
            .clone()
            .flat_map(|p| numbers.clone().map(move |n| (p, n)))
        {
            let value = n.to_string();
            let record = BaseRecord::<(), _>::to(topic).payload(&value);
            producer
                .send(record.partition(partition).timestamp(*EPOCH + n))
                .unwrap();
        }
    }
    producer.flush(TIMEOUT).unwrap();
}

/// The numbers that were read from each partition.
type Numbers = BTreeMap<TopicPartition, Vec<i64>>;

fn scan(
    reader: &TopicReader,
    topics: &[String],
    start: &ScanStart,
) -> Result<(Numbers, Vec<ScannedPartition>), Failure> {
    let mut numbers = Numbers::new();
    let scanned = reader.scan(topics, start, &CancellationToken::new(), |record| {
        let n = record
            .payload_view::<str>()
            .unwrap()
            .unwrap()
            .parse()
            .unwrap();
        let partition = (record.topic().to_owned(), record.partition());
        numbers.entry(partition).or_default().push(n);
    })?;
    Ok((numbers, scanned))
}

/// The log start, first offset and end of each partition.
fn bounds(scanned: &[ScannedPartition]) -> Vec<(i64, i64, i64)> {
    scanned
        .iter()
        .map(|it| (it.log_start, it.from, it.end))
        .collect()
}

#[test]
fn many_topics_are_read_in_order_past_markers_and_aborted_records() {
    let topics = create_topics(10, 3);
    let producer = transaction();
    produce(&producer, &topics, 0..2, 0..50);
    producer.commit_transaction(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    produce(&producer, &topics, 1..3, 50..60);
    producer.abort_transaction(TIMEOUT).unwrap();

    let reader = reader();
    let absent = random::name("absent");
    let asked = [
        &topics[..],
        &[absent.clone(), topics[0].clone(), "no topic!".into()],
    ]
    .concat();
    let committed = topics
        .iter()
        .flat_map(|topic| [(topic.clone(), 0), (topic.clone(), 1)]);
    let expected: Numbers = committed.map(|it| (it, (0..50).collect())).collect();
    // A reader keeps no position from one scan to the next.
    for _ in 0..2 {
        let (numbers, scanned) = scan(&reader, &asked, &ScanStart::Earliest).unwrap();
        assert_eq!(numbers, expected);
        assert_eq!(scanned.len(), 30);
    }
    let names = reader.topic_names().unwrap();
    assert!(topics.iter().all(|topic| names.contains(topic)) && !names.contains(&absent));
}

#[test]
fn a_scan_starts_at_a_time() {
    let topics = create_topics(1, 3);
    let producer = plain_producer();
    let reader = reader();
    let at = |partition| (topics[0].clone(), partition);
    produce(&producer, &topics, 0..1, 0..10);
    produce(&producer, &topics, 1..2, 0..5);

    let (numbers, scanned) = scan(&reader, &topics, &ScanStart::Time(*EPOCH + 7)).unwrap();
    assert_eq!(numbers, [(at(0), vec![7, 8, 9])].into());
    assert_eq!(bounds(&scanned), [(0, 7, 10), (0, 5, 5), (0, 0, 0)]);

    let (_, scanned) = scan(&reader, &topics, &ScanStart::Time(-1)).unwrap();
    assert_eq!(bounds(&scanned), [(0, 0, 10), (0, 0, 5), (0, 0, 0)]);
}

#[test]
fn a_topic_that_a_metadata_response_omits_is_looked_up_again() {
    let topics = create_topics(3, 1);
    let gateway = Gateway::to(&KAFKA);
    produce(&plain_producer(), &topics, 0..1, 0..2);
    // librdkafka returns a shorter list without the last topic, and a null entry for any other.
    for omitted in topics.iter().rev() {
        let mut once = Some(omitted.clone());
        gateway.set(move |request| {
            once.take_if(|topic| request.api() == METADATA && request.contains(topic))
                .map_or(Action::Forward, Action::OmitTopic)
        });
        let reader = reader_with(&[("bootstrap.servers", &gateway.bootstrap())]);
        let (_, scanned) = scan(&reader, &topics, &ScanStart::Earliest).unwrap();
        assert_eq!(bounds(&scanned), [(0, 0, 2); 3], "without {omitted}");
    }
}

#[test]
fn deleted_records_show_in_the_log_start_and_the_first_timestamp() {
    let topics = create_topics(3, 1);
    let reader = reader();
    let partitions: Vec<_> = topics.iter().map(|topic| (topic.clone(), 0)).collect();
    produce(&plain_producer(), &topics, 0..1, 0..10);
    for (topic, offset) in topics.iter().zip([10, 8, 10]) {
        KAFKA.delete_records(topic, 0, offset);
    }

    let (numbers, scanned) = scan(&reader, &topics, &ScanStart::Earliest).unwrap();
    assert_eq!(numbers, [(partitions[1].clone(), vec![8, 9])].into());
    assert_eq!(bounds(&scanned), [(10, 10, 10), (8, 8, 10), (10, 10, 10)]);

    // Retention has passed the start of a scan. Only EOF events then show the ends of two partitions,
    // which have the same number.
    let mut java = KafkaProperties::default();
    java.0.insert(
        "bootstrap.servers".into(),
        KAFKA.bootstrap().as_str().into(),
    );
    let settings = Settings::translate(&java, Role::Consumer, "test").unwrap();
    let at = |offset| partitions.iter().map(|it| (it.clone(), offset)).collect();
    let cancel = CancellationToken::new();
    let mut offsets = Vec::new();
    let late = Scan::new(&settings, &[("group.id", "test")], "read", &cancel);
    late.read_all(&at(2), &at(10), |record| offsets.push(record.offset()))
        .unwrap();
    assert_eq!(offsets, [8, 9]);

    let asked = [&partitions[..], &[(random::name("absent"), 0)]].concat();
    let first = reader.first_timestamps(&asked).unwrap();
    assert_eq!(first, [(partitions[1].clone(), *EPOCH + 8)].into());
}

#[test]
fn another_producers_open_transaction_is_awaited_unless_the_scan_is_cancelled() {
    let topics = create_topics(1, 1);
    let open = transaction();
    let partition = (topics[0].clone(), 0);
    produce(&open, &topics, 0..1, 0..2);
    produce(&plain_producer(), &topics, 0..1, 2..4);
    let first = reader().first_timestamps(std::slice::from_ref(&partition));
    assert_eq!(first.unwrap()[&partition], *EPOCH);

    let cancel = CancellationToken::new();
    thread::scope(|scope| {
        let waiting = scope.spawn(|| scan(&reader(), &topics, &ScanStart::Time(*EPOCH + 1)));
        let cancelled =
            scope.spawn(|| reader().scan(&topics, &ScanStart::Earliest, &cancel, |_| {}));
        wait::throughout("both scans wait", Duration::from_millis(1500), || {
            !waiting.is_finished() && !cancelled.is_finished()
        });
        cancel.cancel();
        let failure = cancelled.join().unwrap().unwrap_err();
        assert_eq!(failure.class(), Class::Retriable);
        assert!(failure.to_string().ends_with("cancelled"), "{failure}");

        open.abort_transaction(TIMEOUT).unwrap();
        let (numbers, _) = waiting.join().unwrap().unwrap();
        assert_eq!(numbers, [(partition.clone(), vec![2, 3])].into());
    });
}

#[test]
fn a_scan_is_cancelled_between_records() {
    let topics = create_topics(1, 1);
    let cancel = CancellationToken::new();
    produce(&plain_producer(), &topics, 0..1, 0..10);
    let mut count = 0;
    let scanned = reader().scan(&topics, &ScanStart::Earliest, &cancel, |_| {
        count += 1;
        cancel.cancel();
    });
    assert_eq!((count, scanned.unwrap_err().class()), (1, Class::Retriable));
}

#[test]
fn a_scan_needs_only_the_read_acl_and_names_the_topic_that_lacks_it() {
    let topics = create_topics(3, 1);
    produce(&plain_producer(), &topics, 0..1, 0..3);
    KAFKA.allow(&["--operation", "Write", "--topic", &topics[1]]);
    KAFKA.allow(&["--operation", "Read", "--topic", &topics[0]]);
    let reader = reader_as_user(PASSWORD);
    let (numbers, _) = wait::value("the ACLs apply", wait::SOON, || {
        scan(&reader, &topics[..1], &ScanStart::Earliest).ok()
    });
    assert_eq!(numbers, [((topics[0].clone(), 0), vec![0, 1, 2])].into());
    assert_eq!(reader.topic_names().unwrap(), topics[..2]);

    for denied in &topics[1..] {
        let asked = [topics[0].clone(), denied.clone()];
        // Nothing is fetched from this time on.
        let failure = scan(&reader, &asked, &ScanStart::Time(i64::MAX)).unwrap_err();
        let text = failure.to_string();
        assert!(failure.is_about_rights(), "{text}");
        assert!(
            text.contains(denied) && !text.contains(&topics[0]),
            "{text}"
        );
    }
}

#[test]
fn rejected_credentials_are_a_configuration_error() {
    let topics = ["orders".to_owned()];
    let failure = scan(&reader_as_user("wrong"), &topics, &ScanStart::Earliest).unwrap_err();
    assert!(
        failure.is_about_access() && failure.class() == Class::Config,
        "{failure}"
    );
}

#[test]
fn a_search_reads_back_only_as_far_as_its_match_and_skips_aborted_records() {
    let topics = create_topics(1, 25);
    let mut java = KafkaProperties::default();
    java.0.insert("bootstrap.servers".into(), KAFKA.bootstrap());
    let open = || {
        let label = ("topic", topics[0].as_str());
        StateReader::open(
            ReadEnd::HighWatermark,
            &java,
            "test",
            label,
            IfMissing::Fail,
        )
        .unwrap()
    };
    let partition = open().partition_of(b"key");
    let producer = transaction();
    produce(&producer, &topics, 0..25, 0..1);
    produce(&producer, &topics, partition..partition + 1, 1..3_000);
    producer.commit_transaction(TIMEOUT).unwrap();
    // The first window begins inside this transaction, and has no other record.
    producer.begin_transaction().unwrap();
    produce(&producer, &topics, partition..partition + 1, 3_000..3_100);
    producer.abort_transaction(TIMEOUT).unwrap();

    let search = |wanted: i64, since: Option<i64>| {
        let mut numbers = Vec::new();
        let mut is_match = |record: &rdkafka::message::BorrowedMessage<'_>| {
            let n = record.timestamp().to_millis().unwrap() - *EPOCH;
            numbers.push(n);
            n == wanted
        };
        match since {
            Some(n) => assert!(
                open()
                    .search_since(b"key", *EPOCH + n, &mut is_match)
                    .unwrap()
            ),
            None => open().search(b"key", &mut is_match).unwrap(),
        }
        numbers.sort_unstable();
        numbers
    };
    let recent = search(2_999, None);
    assert!(
        recent.len() < 300 && recent.last() == Some(&2_999),
        "{recent:?}"
    );
    assert_eq!(search(1, None), Vec::from_iter(0..3_000));
    assert_eq!(search(3_099, None).len(), 3_000 + 24);
    assert_eq!(search(12, Some(10)), [10, 11, 12]);
}
