//! Topics as a consumer sees them.

mod ends;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Headers as _, Message as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::kafka::{client_config, hold};
use super::sentinel::Origin;
use super::wait;

/// One record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) kafka_offset: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(String, Option<Vec<u8>>)>,
    pub(crate) timestamp: Option<i64>,
}

impl Record {
    fn of(message: &BorrowedMessage<'_>) -> Self {
        let headers = message
            .headers()
            .into_iter()
            .flat_map(|headers| headers.iter());
        Self {
            topic: message.topic().to_owned(),
            partition: message.partition(),
            kafka_offset: message.offset(),
            key: message.key().map(<[u8]>::to_vec),
            value: message.payload().map(<[u8]>::to_vec),
            headers: headers
                .map(|header| (header.key.to_owned(), header.value.map(<[u8]>::to_vec)))
                .collect(),
            timestamp: message.timestamp().to_millis(),
        }
    }

    /// The key as text; empty for a null key.
    pub(crate) fn key_text(&self) -> &str {
        text(self.key.as_deref())
    }

    /// The value as text; empty for a tombstone.
    pub(crate) fn value_text(&self) -> &str {
        text(self.value.as_deref())
    }

    /// The value as JSON.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(self.value.as_deref().unwrap_or_default())
            .unwrap_or_else(|error| panic!("{error}: {:?}", self.value_text()))
    }

    /// The first header called `name`, as text.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(found, _)| found == name)?;
        Some(text(value.as_deref()))
    }
}

/// The payloads' `n`.
pub(crate) fn numbers(records: &[Record]) -> Vec<i64> {
    let number = |record: &Record| record.json()["n"].as_i64().unwrap();
    records.iter().map(number).collect()
}

fn text(bytes: Option<&[u8]>) -> &str {
    std::str::from_utf8(bytes.unwrap_or_default()).expect("UTF-8")
}

/// Which records count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    Committed,
    Uncommitted,
}

/// The end of a partition shows after `fetch_wait_ms`; an idle consumer sends a request that often.
fn consumer(bootstrap: &str, isolation: Isolation, fetch_wait_ms: u32) -> BaseConsumer {
    reader_config(bootstrap, isolation)
        .set("group.id", "walpost-tests")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("fetch.wait.max.ms", fetch_wait_ms.to_string())
        .set("fetch.error.backoff.ms", "50")
        .create()
        .unwrap()
}

fn reader_config(bootstrap: &str, isolation: Isolation) -> ClientConfig {
    let level = match isolation {
        Isolation::Committed => "read_committed",
        Isolation::Uncommitted => "read_uncommitted",
    };
    let mut config = client_config(bootstrap);
    config.set("isolation.level", level);
    config
}

/// Every record now in `topics`, by topic, partition and position. A topic that does not exist
/// has none.
pub(crate) fn read(bootstrap: &str, topics: &[&str]) -> Vec<Record> {
    read_as(bootstrap, topics, Isolation::Committed)
}

/// As [`read`], with the given isolation.
pub(crate) fn read_as(bootstrap: &str, topics: &[&str], isolation: Isolation) -> Vec<Record> {
    let consumer = consumer(bootstrap, isolation, 20);
    let counts = partition_counts(&consumer, bootstrap, topics);
    let mut open: usize = counts.values().sum();
    let mut list = TopicPartitionList::new();
    for (topic, count) in &counts {
        for partition in 0..i32::try_from(*count).unwrap() {
            list.add_partition_offset(topic, partition, Offset::Beginning)
                .unwrap();
        }
    }
    if open == 0 {
        return Vec::new();
    }
    consumer.assign(&list).unwrap();
    let mut records = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(120);
    while open > 0 {
        assert!(Instant::now() < deadline, "read {topics:?} to their end");
        match consumer.poll(Duration::from_millis(200)) {
            Some(Ok(message)) => records.push(Record::of(&message)),
            Some(Err(KafkaError::PartitionEOF(_))) => open -= 1,
            Some(Err(_)) | None => hold(consumer.client(), bootstrap),
        }
    }
    records.sort_by(|a, b| {
        (&a.topic, a.partition, a.kafka_offset).cmp(&(&b.topic, b.partition, b.kafka_offset))
    });
    records
}

fn partition_counts(
    consumer: &BaseConsumer,
    bootstrap: &str,
    topics: &[&str],
) -> BTreeMap<String, usize> {
    let count = |topic| {
        wait::value("Kafka describes a topic", wait::SOON, || {
            partition_count(consumer, bootstrap, topic)
        })
    };
    topics
        .iter()
        .map(|topic| ((*topic).to_owned(), count(topic)))
        .collect()
}

/// 0 if the topic does not exist. The shared cluster has too many topics to list them each time.
fn partition_count(consumer: &BaseConsumer, bootstrap: &str, topic: &str) -> Option<usize> {
    let metadata = consumer.fetch_metadata(Some(topic), Duration::from_secs(2));
    if metadata.is_err() {
        hold(consumer.client(), bootstrap);
    }
    Some(metadata.ok()?.topics().first()?.partitions().len())
}

/// Follows topics, some of which may not exist yet, and keeps what it has seen in the order of
/// arrival: per partition the order of Kafka.
pub(crate) struct Tail {
    bootstrap: String,
    consumer: BaseConsumer,
    topics: Vec<String>,
    assigned: HashMap<String, usize>,
    looked: Option<Instant>,
    records: Vec<Record>,
    origin: Option<Origin>,
}

impl Tail {
    pub(crate) fn new(bootstrap: &str, topics: &[&str]) -> Self {
        Self {
            bootstrap: bootstrap.to_owned(),
            consumer: consumer(bootstrap, Isolation::Committed, 100),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
            assigned: HashMap::new(),
            looked: None,
            records: Vec::new(),
            origin: None,
        }
    }

    /// Also follows `topic`, from its beginning.
    pub(crate) fn add_topic(&mut self, topic: &str) {
        if !self.topics.iter().any(|known| known == topic) {
            self.topics.push(topic.to_owned());
        }
    }

    /// Also follows the partitions that `topic` has gained since it was last read. It now has `count`.
    pub(crate) fn add_partitions(&mut self, topic: &str, count: usize) {
        wait::until("Kafka shows the added partitions", wait::SOON, || {
            partition_count(&self.consumer, &self.bootstrap, topic) == Some(count)
        });
        let mut list = TopicPartitionList::new();
        for partition in (0..).take(count).skip(self.assigned[topic]) {
            list.add_partition_offset(topic, partition, Offset::Beginning)
                .unwrap();
        }
        self.consumer.incremental_assign(&list).unwrap();
        self.assigned.insert(topic.to_owned(), count);
    }

    /// Names the database whose events these topics receive, for [`Tail::exactly`].
    #[must_use]
    pub(crate) fn fed_by(mut self, origin: Origin) -> Self {
        self.origin = Some(origin);
        self
    }

    /// What was seen so far, after taking in what is there.
    pub(crate) fn now(&mut self) -> &[Record] {
        self.take(Duration::ZERO);
        &self.records
    }

    /// What has come since the last call, waiting for it at most so long; it is not kept.
    pub(crate) fn drain(&mut self, patience: Duration) -> Vec<Record> {
        self.take(patience);
        std::mem::take(&mut self.records)
    }

    /// Waits until at least `count` records were seen, and returns all seen.
    pub(crate) fn at_least(&mut self, count: usize) -> &[Record] {
        self.within(count, Duration::from_secs(60))
    }

    /// As [`Tail::at_least`], with a deadline of its own.
    pub(crate) fn within(&mut self, count: usize, limit: Duration) -> &[Record] {
        let deadline = Instant::now() + limit;
        while self.records.len() < count {
            assert!(Instant::now() < deadline, "{}", self.shortage(count, limit));
            self.take(wait::POLL);
        }
        &self.records
    }

    /// What was seen, beside what a fresh look finds.
    fn shortage(&self, wanted: usize, limit: Duration) -> String {
        let topics: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        let fresh = read(&self.bootstrap, &topics);
        format!(
            "{} of {wanted} records of {topics:?} after {} s; a fresh look finds {}; partitions {:?}",
            self.records.len(),
            limit.as_secs(),
            fresh.len(),
            self.assigned
        )
    }

    /// Every record that the transactions committed so far will ever produce: waits until the running
    /// sources have passed a sentinel, and then reads to the end of the topics.
    #[track_caller]
    pub(crate) fn complete(&mut self) -> &[Record] {
        let origin = self.origin.as_ref().expect("a tail of Scene::follow");
        // A source's last Kafka transaction may be committed, but not yet visible.
        let ends = if origin.pass_sentinel() {
            Isolation::Uncommitted
        } else {
            Isolation::Committed
        };
        self.take_to_end(Isolation::Committed, ends);
        &self.records
    }

    /// Waits for `count` records, and proves that no more follow; see [`Tail::complete`].
    #[track_caller]
    pub(crate) fn exactly(&mut self, count: usize) -> &[Record] {
        self.at_least(count);
        let found = self.complete().len();
        assert_eq!(found, count, "records of {:?}", self.topics);
        &self.records
    }

    /// As [`Tail::exactly`] without the sentinel, when the test has proved that its source is stalled.
    #[track_caller]
    pub(crate) fn exactly_so_far(&mut self, count: usize) -> &[Record] {
        self.at_least(count);
        let found = self.so_far().len();
        assert_eq!(found, count, "records of {:?}", self.topics);
        &self.records
    }

    /// Every record that is visible now.
    pub(crate) fn so_far(&mut self) -> &[Record] {
        self.take_to_end(Isolation::Committed, Isolation::Committed);
        &self.records
    }

    fn take(&mut self, patience: Duration) {
        self.find_topics();
        hold(self.consumer.client(), &self.bootstrap);
        let mut patience = patience;
        while let Some(result) = self.consumer.poll(patience) {
            if let Ok(message) = result {
                self.records.push(Record::of(&message));
            }
            patience = Duration::ZERO;
        }
    }

    /// Topics are looked for again until all were found.
    fn find_topics(&mut self) {
        let recently = |at: Instant| at.elapsed() < Duration::from_millis(100);
        if self.assigned.len() == self.topics.len() || self.looked.is_some_and(recently) {
            return;
        }
        self.looked = Some(Instant::now());
        self.assign_new_topics();
    }

    /// `None` if Kafka did not respond.
    fn assign_new_topics(&mut self) -> Option<()> {
        hold(self.consumer.client(), &self.bootstrap);
        for name in &self.topics {
            if self.assigned.contains_key(name) {
                continue;
            }
            let count = partition_count(&self.consumer, &self.bootstrap, name)?;
            if count == 0 {
                continue;
            }
            let mut list = TopicPartitionList::new();
            for partition in (0..).take(count) {
                list.add_partition_offset(name, partition, Offset::Beginning)
                    .unwrap();
            }
            self.consumer.incremental_assign(&list).unwrap();
            self.assigned.insert(name.clone(), count);
        }
        Some(())
    }
}

/// Writes one record, or a tombstone, as another program would.
pub(crate) fn write<'a>(
    bootstrap: &str,
    topic: &str,
    key: &str,
    value: impl Into<Option<&'a str>>,
) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        // Java's, so that a key's records stay in one partition.
        .set("partitioner", "murmur2_random")
        .create()
        .unwrap();
    let mut record = BaseRecord::<str, str>::to(topic).key(key);
    record.payload = value.into();
    producer.send(record).map_err(|(error, _)| error).unwrap();
    producer.flush(wait::SOON).unwrap();
}
