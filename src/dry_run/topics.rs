//! Reads the live connector's topics, without joining a consumer group.
//!
//! Topic names come from rows, so they are not known beforehand: the end offsets of all topics are
//! noted before the window opens, and a topic is read from there once an event names it. While no
//! event has turned up in such a topic, a second consumer searches the other topics for them. It
//! also searches them for events that walpost would not publish.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message, Offset, TopicPartitionList};

use crate::common::error::Failure;
use crate::common::foreign::with_utf8_header_names;
use crate::common::log::LogCode;
use crate::common::record::Record;
use crate::config::SourceConnector;
use crate::kafka::sample::record;
use crate::kafka::{
    Consumer, Inspector, Offsets, Role, Settings, code_of, failed, ignore_if_retried,
    partition_counts, rebootstrap_if_lost,
};

const ATTEMPT: &str = "read the live connector's topics";
const TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SEARCH_AFTER: Duration = Duration::from_secs(2);

/// Maximum age of metadata: normally, and while a topic or partition is being looked for.
const METADATA_AGE: Duration = Duration::from_secs(10);
const FRESH: Duration = Duration::from_secs(1);

const SETTINGS: [(&str, &str); 8] = [
    // librdkafka requires one; it is never joined.
    ("group.id", "walpost-shadow"),
    ("enable.partition.eof", "false"),
    ("fetch.wait.max.ms", "100"),
    // A short queue that is refilled quickly.
    ("queued.max.messages.kbytes", "2048"),
    ("queued.min.messages", "5000"),
    ("fetch.queue.backoff.ms", "5"),
    ("fetch.max.bytes", "1048576"),
    ("message.max.bytes", "1000000"),
];

/// A consumer, and how many partitions of each topic it has been assigned.
struct Reader {
    consumer: Arc<Consumer>,
    assigned: HashMap<String, i32>,
    paused: HashSet<(String, i32)>,
}

pub(super) struct Topics {
    settings: Settings,
    inspector: Inspector,
    main: Reader,
    search: Option<Reader>,
    /// The search needs event ids.
    may_search: bool,
    /// The search covers the whole window.
    searches_to_the_end: bool,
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
            consumer: settings.create_reader(SETTINGS)?,
            assigned: HashMap::new(),
            paused: HashSet::new(),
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

    /// Stops fetching the message's partition. That only saves work, so a failure does not matter.
    fn pause(&mut self, message: &BorrowedMessage<'_>) {
        let mut list = TopicPartitionList::new();
        list.add_partition(message.topic(), message.partition());
        let _ = self.consumer.pause(&list);
        self.paused
            .insert((message.topic().to_owned(), message.partition()));
    }
}

impl Topics {
    /// Connects as the connector's producer would, and notes where all topics end. Blocks.
    pub(super) fn open(connector: &SourceConnector) -> Result<Self, Failure> {
        let java = &connector.delivery.producer;
        let settings = Settings::translate(java, Role::Consumer, "walpost-shadow")?;
        let inspector = Inspector::open_with(java, &[("isolation.level", "read_committed")])?;
        let mut topics = Self {
            inspector: inspector.within(CONNECT_TIMEOUT),
            main: Reader::new(&settings)?,
            settings,
            search: None,
            may_search: connector.change_events.is_none(),
            searches_to_the_end: false,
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
        topics.starts = topics.end_offsets("connect to Kafka")?;
        Ok(topics)
    }

    /// Updates the partition counts, and the main consumer's own metadata.
    fn refresh(&mut self) -> Result<(), KafkaError> {
        let counts = partition_counts(self.main.consumer.client(), TIMEOUT);
        self.refreshed = Instant::now();
        for (topic, count) in counts.map_err(KafkaError::MetadataFetch)? {
            if count > 0 {
                self.counts.entry(topic).or_default().insert(count);
            }
        }
        Ok(())
    }

    /// Another application's topic may be moved or deleted meanwhile. Blocks.
    fn end_offsets(&mut self, attempt: &str) -> Result<Offsets, Failure> {
        let includes = |topic: &str, is_online| {
            self.is_wanted(topic) || (is_online && !topic.starts_with("__"))
        };
        let ends = self.inspector.end_offsets(includes);
        let ends = ends.map_err(|error| error.failure(attempt))?;
        // A consumer that cannot connect would make every event look missing.
        let began = Instant::now();
        while let Err(error) = self.refresh() {
            if began.elapsed() > CONNECT_TIMEOUT {
                return Err(failed(attempt, &error));
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        // The consumer's broker may not know a new topic yet.
        for (topic, partition) in ends.keys().rev() {
            let counts = self.counts.entry(topic.clone()).or_default();
            if counts.last() <= Some(partition) {
                counts.insert(partition + 1);
            }
        }
        Ok(ends)
    }

    /// From now on, only what is in Kafka already is returned. Fails if Kafka is unreachable.
    pub(super) fn close_window(&mut self) -> Result<(), Failure> {
        self.ends = Some(self.end_offsets(ATTEMPT)?);
        self.maintain()?;
        // Metadata omits a topic that we may not describe, and its events would count as missing.
        for topic in self
            .wanted
            .keys()
            .filter(|topic| !self.counts.contains_key(*topic))
        {
            if self.lookup_error(topic) == Some(Code::TopicAuthorizationFailed) {
                return Err(self.unauthorized());
            }
        }
        Ok(())
    }

    fn lookup_error(&self, topic: &str) -> Option<Code> {
        let found = self
            .inspector
            .within(Duration::ZERO)
            .partitions(topic, Duration::ZERO);
        found.err().map(|error| error.code)
    }

    fn unauthorized(&self) -> Failure {
        let topics: BTreeSet<_> = self.wanted.keys().collect();
        Failure::config(format!(
            "{ATTEMPT}: topic authorization failed; grant the producer's principal a READ ACL on \
             {topics:?}, or give other credentials in producer.override.*"
        ))
        .coded(LogCode::KafkaAclMissing)
    }

    /// An event belongs in `topic`.
    pub(super) fn expect(&mut self, topic: &str) {
        if !self.wanted.contains_key(topic) {
            self.wanted.insert(topic.to_owned(), Some(Instant::now()));
        }
    }

    pub(super) fn is_wanted(&self, topic: &str) -> bool {
        self.wanted.contains_key(topic)
    }

    pub(super) fn exists(&self, topic: &str) -> bool {
        self.counts.contains_key(topic)
    }

    /// The topics of events that did not exist before the window.
    pub(super) fn created(&self) -> BTreeSet<&str> {
        let old: HashSet<&str> = self.starts.keys().map(|(topic, _)| &**topic).collect();
        let wanted = self.wanted.keys().map(String::as_str);
        wanted.filter(|topic| !old.contains(topic)).collect()
    }

    /// The partitions that have received records during the closed window, with their end offsets.
    fn written(&self) -> impl Iterator<Item = (&(String, i32), i64)> {
        let ends = self
            .ends
            .iter()
            .flatten()
            .map(|(partition, end)| (partition, *end));
        ends.filter(|(partition, end)| *end > self.starts.get(partition).copied().unwrap_or(0))
    }

    /// Whether `topic` has received records during the closed window; `None` without an ACL for it.
    pub(super) fn was_written(&self, topic: &str) -> Option<bool> {
        let is_visible = self.exists(topic) || self.lookup_error(topic).is_none();
        is_visible.then(|| self.written().any(|((name, _), _)| name == topic))
    }

    /// The topics that have received records during the closed window, and that no event names.
    pub(super) fn written_by_others(&self) -> BTreeSet<&str> {
        let topics = self.written().map(|((topic, _), _)| topic.as_str());
        topics.filter(|topic| !self.is_wanted(topic)).collect()
    }

    /// The topics in which the closed window has not been read to its end.
    pub(super) fn unread(&self) -> BTreeSet<String> {
        let mut unread = BTreeSet::new();
        let search = self.search.iter().filter(|_| self.searches_to_the_end);
        for reader in search.chain([&self.main]) {
            let positions = reader
                .consumer
                .position()
                .map(|list| list.to_topic_map())
                .unwrap_or_default();
            for (partition, end) in self.written() {
                let position = positions.get(partition).and_then(|at| at.to_raw());
                if reader.assigned.contains_key(&partition.0)
                    && !reader.paused.contains(partition)
                    && position < Some(end)
                {
                    unread.insert(partition.0.clone());
                }
            }
        }
        unread
    }

    /// From now on the other topics are searched, from the start of the window to its end.
    pub(super) fn search_to_the_end(&mut self) {
        if !std::mem::replace(&mut self.searches_to_the_end, true) {
            self.search = None;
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
            counts.any(|count| i64::from(hash) % i64::from(*count) == i64::from(partition))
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
            ignore_if_retried(self.main.consumer.context(), ATTEMPT, &error)?;
        }
        if !self.searches_to_the_end && silent.is_none_or(|time| time < SEARCH_AFTER) {
            self.search = None;
        } else if self.search.is_none() && self.may_search {
            self.search = Some(Reader::new(&self.settings)?);
        }
        for (topic, counts) in &self.counts {
            let reader = match &mut self.search {
                _ if self.wanted.contains_key(topic) => &mut self.main,
                Some(search)
                    if !topic.starts_with("__") && self.dead_letters.as_ref() != Some(topic) =>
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
        &mut self,
        read: impl FnOnce(&Record<'_>) -> T,
    ) -> Result<Option<T>, Failure> {
        let consumer = Arc::clone(&self.main.consumer);
        match consumer.poll(Duration::ZERO) {
            Some(Ok(message)) if is_late(self.ends.as_ref(), &message) => {
                self.main.pause(&message);
                Ok(None)
            }
            Some(Ok(message)) => Ok(Some(read(&record(&with_utf8_header_names(message))))),
            Some(Err(error)) if code_of(&error) == Code::TopicAuthorizationFailed => {
                Err(self.unauthorized())
            }
            Some(Err(error)) => {
                ignore_if_retried(self.main.consumer.context(), ATTEMPT, &error).map(|()| None)
            }
            None => Ok(None),
        }
    }

    /// Passes up to `limit` events of other topics to `is_ours`, and follows a topic that has one of ours.
    /// Returns whether there were records.
    pub(super) fn search(
        &mut self,
        limit: usize,
        mut is_ours: impl FnMut(&Record<'_>) -> bool,
    ) -> bool {
        let Some(search) = &mut self.search else {
            return false;
        };
        let consumer = Arc::clone(&search.consumer);
        let polled = std::iter::from_fn(|| consumer.poll(Duration::ZERO));
        let mut has_read = false;
        // Errors are expected: most of these topics are not ours to read.
        for message in polled.take(limit).flatten().map(with_utf8_header_names) {
            has_read = true;
            let record = record(&message);
            if is_late(self.ends.as_ref(), &message) || self.wanted.contains_key(message.topic()) {
                search.pause(&message);
            } else if is_ours(&record) {
                self.wanted.entry(message.topic().to_owned()).or_default();
                search.pause(&message);
            } else if record.event_id().is_none() && !self.searches_to_the_end {
                search.pause(&message);
            }
        }
        has_read
    }
}

fn is_late(ends: Option<&Offsets>, message: &BorrowedMessage<'_>) -> bool {
    ends.is_some_and(|ends| {
        let end = ends.get(&(message.topic().to_owned(), message.partition()));
        end.is_none_or(|end| message.offset() >= *end)
    })
}
