//! Reads the live connector's topics, without joining a consumer group.
//!
//! Topic names come from rows, so they are not known beforehand: the end offsets of all topics are
//! noted before the window opens, and a topic is read from there once an event names it. While no
//! event has turned up in such a topic, a second consumer searches the other topics for them.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Headers};
use rdkafka::{Message, Offset, TopicPartitionList};

use crate::config::SourceConnector;
use crate::error::Failure;
use crate::foreign::with_utf8_header_names;
use crate::kafka::{
    ClientLog, Role, Settings, code_of, failed, look, rebootstrap_if_lost, unless_retried,
};
use crate::record::{Header, Record};

const ATTEMPT: &str = "read the live connector's topics";
const TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const SEARCH_AFTER: Duration = Duration::from_secs(2);

/// Maximum age of metadata: normally, and while a topic or partition is being looked for.
const METADATA_AGE: Duration = Duration::from_secs(10);
const FRESH: Duration = Duration::from_secs(1);

const SETTINGS: [(&str, &str); 12] = [
    // librdkafka requires one; it is never joined.
    ("group.id", "walpost-shadow"),
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "earliest"),
    ("isolation.level", "read_committed"),
    ("allow.auto.create.topics", "false"),
    ("fetch.wait.max.ms", "100"),
    // A short queue that is refilled quickly.
    ("queued.max.messages.kbytes", "2048"),
    ("queued.min.messages", "5000"),
    ("fetch.queue.backoff.ms", "5"),
    ("fetch.max.bytes", "1048576"),
    ("message.max.bytes", "1000000"),
];

/// By topic and partition.
type Offsets = HashMap<(String, i32), i64>;

/// A consumer, and how many partitions of each topic it has been assigned.
struct Reader {
    consumer: Arc<BaseConsumer<ClientLog>>,
    assigned: HashMap<String, i32>,
}

pub(super) struct Topics {
    settings: Settings,
    main: Reader,
    search: Option<Reader>,
    starts: Offsets,
    /// The offsets at which the grace time ended.
    ends: Option<Offsets>,
    /// Every partition count that a topic has had.
    counts: HashMap<String, BTreeSet<i32>>,
    refreshed: Instant,
    /// The topics to read; with the time since which their first event has been expected in vain.
    wanted: HashMap<String, Option<Instant>>,
    dead_letters: Option<String>,
}

impl Reader {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        Ok(Self {
            consumer: settings.create(ClientLog::default())?,
            assigned: HashMap::new(),
        })
    }

    fn assign(&mut self, topic: &str, partitions: i32, starts: &Offsets) -> Result<(), KafkaError> {
        let assigned = self.assigned.get(topic).copied().unwrap_or(0);
        if assigned >= partitions {
            return Ok(());
        }
        let mut list = TopicPartitionList::new();
        for partition in assigned..partitions {
            let start = starts.get(&(topic.to_owned(), partition));
            list.add_partition_offset(
                topic,
                partition,
                start.map_or(Offset::Beginning, |at| Offset::Offset(*at)),
            )?;
        }
        self.assigned.insert(topic.to_owned(), partitions);
        self.consumer.incremental_assign(&list)
    }
}

impl Topics {
    /// Connects as the connector's producer would, and notes where all topics end. Blocks.
    pub(super) fn open(connector: &SourceConnector) -> Result<Self, Failure> {
        let mut settings = Settings::translate(
            &connector.delivery.producer,
            Role::Consumer,
            "walpost-shadow",
        )?;
        for (name, value) in SETTINGS {
            settings.force(name, value);
        }
        let mut topics = Self {
            main: Reader::new(&settings)?,
            settings,
            search: None,
            starts: Offsets::new(),
            ends: None,
            counts: HashMap::new(),
            refreshed: Instant::now(),
            wanted: HashMap::new(),
            dead_letters: connector
                .errors
                .dead_letters
                .as_ref()
                .map(|letters| letters.topic.clone()),
        };
        let began = Instant::now();
        topics.starts = loop {
            let error = match topics.end_offsets(false) {
                Ok(offsets) => break offsets,
                Err(error) => error,
            };
            // Polling delivers the reason, such as failed authentication.
            let consumer = &topics.main.consumer;
            while let Some(Err(reason)) = consumer.poll(Duration::from_millis(20)) {
                unless_retried(consumer.context(), "connect to Kafka", &reason)?;
            }
            if began.elapsed() > CONNECT_TIMEOUT {
                let aside = consumer.context().trouble().aside();
                return Err(failed(&format!("connect to Kafka{aside}"), &error));
            }
        };
        Ok(topics)
    }

    /// Updates the partition counts; returns the partitions that have a leader.
    fn refresh(&mut self) -> Result<Vec<(String, i32)>, KafkaError> {
        let metadata = self.main.consumer.fetch_metadata(None, TIMEOUT);
        self.refreshed = Instant::now();
        let mut online = Vec::new();
        for topic in metadata?.topics() {
            let partitions = topic.partitions();
            if let Ok(count @ 1..) = i32::try_from(partitions.len()) {
                self.counts
                    .entry(topic.name().to_owned())
                    .or_default()
                    .insert(count);
            }
            let led = partitions
                .iter()
                .filter(|partition| partition.leader() >= 0);
            online.extend(led.map(|partition| (topic.name().to_owned(), partition.id())));
        }
        Ok(online)
    }

    fn end_offsets(&mut self, only_wanted: bool) -> Result<Offsets, KafkaError> {
        let mut list = TopicPartitionList::new();
        for (topic, partition) in self.refresh()? {
            if self.wanted.contains_key(&topic) || !(only_wanted || topic.starts_with("__")) {
                list.add_partition_offset(&topic, partition, Offset::End)?;
            }
        }
        if list.count() == 0 {
            return Ok(Offsets::new());
        }
        let found = self
            .main
            .consumer
            .offsets_for_times(list, TIMEOUT)?
            .to_topic_map();
        let known = found
            .into_iter()
            .filter_map(|(partition, offset)| match offset {
                Offset::Offset(at) => Some((partition, at)),
                _ => None,
            });
        Ok(known.collect())
    }

    /// From now on, only what is in Kafka already is returned. Fails if Kafka is unreachable.
    pub(super) fn close_window(&mut self) -> Result<(), Failure> {
        self.ends = Some(
            self.end_offsets(true)
                .map_err(|error| failed(ATTEMPT, &error))?,
        );
        // Metadata omits a topic that we may not describe, and its events would count as missing.
        for topic in self
            .wanted
            .keys()
            .filter(|topic| !self.counts.contains_key(*topic))
        {
            if let Err(Code::TopicAuthorizationFailed) = look(self.main.consumer.client(), topic) {
                return Err(self.unauthorized());
            }
        }
        Ok(())
    }

    fn unauthorized(&self) -> Failure {
        let topics: BTreeSet<_> = self.wanted.keys().collect();
        Failure::config(format!(
            "{ATTEMPT}: topic authorization failed; grant the producer's principal a READ ACL on \
             {topics:?}, or give other credentials in producer.override.*"
        ))
    }

    /// An event belongs in `topic`.
    pub(super) fn expect(&mut self, topic: &str) {
        if !self.wanted.contains_key(topic) {
            self.wanted.insert(topic.to_owned(), Some(Instant::now()));
        }
    }

    /// An event that belongs in `topic` has turned up, there or elsewhere.
    pub(super) fn found(&mut self, topic: &str) {
        if let Some(since) = self.wanted.get_mut(topic) {
            *since = None;
        }
    }

    /// Whether a key with this hash goes to `partition`, before or after the topic grew.
    pub(super) fn hashes_to(&mut self, topic: &str, hash: u32, partition: i32) -> bool {
        let fits = |topics: &Self| {
            let mut counts = topics.counts.get(topic).into_iter().flatten();
            counts.any(|count| hash.cast_signed() % count == partition)
        };
        fits(self) || (self.refreshed.elapsed() > FRESH && self.refresh().is_ok() && fits(self))
    }

    /// Assigns new topics and partitions, and starts or ends the search.
    pub(super) fn maintain(&mut self) -> Result<(), Failure> {
        rebootstrap_if_lost(self.main.consumer.client());
        let silent = self.wanted.values().flatten().min().map(Instant::elapsed);
        if self.refreshed.elapsed() > silent.map_or(METADATA_AGE, |_| FRESH)
            && let Err(error) = self.refresh()
        {
            unless_retried(self.main.consumer.context(), ATTEMPT, &error)?;
        }
        if silent.is_none_or(|time| time < SEARCH_AFTER) {
            self.search = None;
        } else if self.search.is_none() {
            self.search = Some(Reader::new(&self.settings)?);
        }
        for (topic, counts) in &self.counts {
            let reader = match &mut self.search {
                _ if self.wanted.contains_key(topic) => &mut self.main,
                Some(search)
                    if !topic.starts_with('_') && self.dead_letters.as_ref() != Some(topic) =>
                {
                    search
                }
                _ => continue,
            };
            let partitions = counts.last().copied().unwrap_or(0);
            reader
                .assign(topic, partitions, &self.starts)
                .map_err(|error| failed(ATTEMPT, &error))?;
        }
        Ok(())
    }

    /// Passes the next record to `read`, if one is waiting.
    pub(super) fn poll<T>(
        &self,
        read: impl FnOnce(&Record<'_>) -> T,
    ) -> Result<Option<T>, Failure> {
        match self.main.consumer.poll(Duration::ZERO) {
            Some(Ok(message)) if self.is_late(&message) => {
                pause(&self.main, &message);
                Ok(None)
            }
            Some(Ok(message)) => Ok(Some(read(&record(&with_utf8_header_names(message))))),
            Some(Err(error)) if code_of(&error) == Code::TopicAuthorizationFailed => {
                Err(self.unauthorized())
            }
            Some(Err(error)) => {
                unless_retried(self.main.consumer.context(), ATTEMPT, &error).map(|()| None)
            }
            None => Ok(None),
        }
    }

    fn is_late(&self, message: &BorrowedMessage<'_>) -> bool {
        self.ends.as_ref().is_some_and(|ends| {
            let end = ends.get(&(message.topic().to_owned(), message.partition()));
            end.is_none_or(|end| message.offset() >= *end)
        })
    }

    /// Looks at up to `limit` records of other topics, and follows a topic that has one of ours.
    pub(super) fn search(&mut self, limit: usize, mut is_ours: impl FnMut(&Record<'_>) -> bool) {
        let Some(search) = &self.search else { return };
        let polled = std::iter::from_fn(|| search.consumer.poll(Duration::ZERO));
        // Errors are expected: most of these topics are not ours to read.
        for message in polled.take(limit).flatten().map(with_utf8_header_names) {
            let record = record(&message);
            if is_ours(&record) {
                self.wanted.entry(message.topic().to_owned()).or_default();
            } else if record.event_id().is_some() {
                continue;
            }
            pause(search, &message);
        }
    }
}

/// Stops fetching the message's partition. That only saves work, so a failure does not matter.
fn pause(reader: &Reader, message: &BorrowedMessage<'_>) {
    let mut list = TopicPartitionList::new();
    list.add_partition(message.topic(), message.partition());
    let _ = reader.consumer.pause(&list);
}

fn record<'a>(message: &'a BorrowedMessage<'_>) -> Record<'a> {
    let headers = message.headers().into_iter().flat_map(Headers::iter);
    Record {
        topic: Cow::Borrowed(message.topic()),
        partition: Some(message.partition()),
        key: message.key().map(Cow::Borrowed),
        value: message.payload().map(Cow::Borrowed),
        headers: headers
            .map(|header| Header {
                name: Cow::Borrowed(header.key),
                value: header.value.map(Cow::Borrowed),
            })
            .collect(),
        timestamp_ms: message.timestamp().to_millis(),
    }
}
