//! Scans many topics from their start or a time, to compare them with an outbox table.
//!
//! Log start offsets are looked up after the scan, so that retention cannot overtake it unnoticed.
//! The `Read` ACL is taken from a topic's authorized operations, because a failed fetch names no
//! topic and an empty range needs none.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message as _, Offset};
use tokio_util::sync::CancellationToken;

use super::scan::{Scan, check_cancelled};
use super::single_topic::PREFETCH;
use super::{READ_UNCOMMITTED, read_failure};
use crate::common::error::Failure;
use crate::common::foreign::TopicDescription;
use crate::common::text::and_more;
use crate::config::KafkaProperties;
use crate::kafka::{Inspector, Offsets, Role, Settings, TopicPartition, numbered};

/// librdkafka fetches only with a group id. The group is never joined.
const GROUP: (&str, &str) = ("group.id", "walpost-reader");
/// How many topics an error message names.
const NAMED_TOPICS: usize = 5;

/// Where a scan starts in each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScanStart {
    Earliest,
    /// At the first record with this timestamp or a later one, in milliseconds since the epoch.
    Time(i64),
    /// At these offsets. Other partitions are read from their start.
    Offsets(Offsets),
}

/// What a scan has covered of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScannedPartition {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// The log start offset after the scan. If it is above `from`, retention may have removed
    /// records before they were read.
    pub(crate) log_start: i64,
    /// The offset that the [`ScanStart`] stands for; at most `end`.
    pub(crate) from: i64,
    /// The high watermark when the scan began.
    pub(crate) end: i64,
}

/// Reads topics without a consumer group, and never creates one. Its methods block.
pub(crate) struct TopicReader {
    settings: Settings,
    pub(crate) inspector: Inspector,
    scan_overrides: &'static [(&'static str, &'static str)],
}

impl TopicReader {
    /// Connects in the background. Producer properties in `java` are ignored.
    pub(crate) fn open(java: &KafkaProperties, client_id: &str) -> Result<Self, Failure> {
        Ok(Self {
            settings: Settings::translate(java, Role::Consumer, client_id)?,
            inspector: Inspector::open(java)?,
            scan_overrides: &[GROUP],
        })
    }

    /// Prefetches as little as a [`StateReader`](super::StateReader).
    pub(crate) fn with_short_queue(mut self) -> Self {
        self.scan_overrides = &[GROUP, PREFETCH];
        self
    }

    /// All topics that the principal may describe, sorted.
    pub(crate) fn topic_names(&self) -> Result<Vec<String>, Failure> {
        let metadata = self.inspector.metadata(None);
        let metadata = metadata.map_err(|error| error.read_failure("list the topics"))?;
        let names = metadata.topics().iter();
        let names = names.map(|topic| topic.name().to_owned());
        Ok(names.collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// Passes each committed record from `start` up to the current high watermarks to `on_record`,
    /// in order per partition. Waits for transactions that are open below those. Topics that do not
    /// exist are absent from the result, which is sorted.
    ///
    /// # Errors
    /// A missing ACL is about rights, also if there is nothing to read. Cancellation is retriable;
    /// it takes effect between requests.
    pub(crate) fn scan(
        &self,
        topics: &[String],
        start: &ScanStart,
        cancel: &CancellationToken,
        on_record: impl FnMut(&BorrowedMessage<'_>),
    ) -> Result<Vec<ScannedPartition>, Failure> {
        let topics = topics.iter().map(String::as_str).collect();
        let attempt = describe_attempt(&topics);
        check_cancelled(cancel, &attempt)?;
        let partitions = self.readable_partitions(&topics, &attempt)?;
        self.scan_partitions(&partitions, start, cancel, on_record)
    }

    /// As [`TopicReader::scan`], for partitions that are known to exist and to be readable.
    pub(crate) fn scan_partitions(
        &self,
        partitions: &[TopicPartition],
        start: &ScanStart,
        cancel: &CancellationToken,
        on_record: impl FnMut(&BorrowedMessage<'_>),
    ) -> Result<Vec<ScannedPartition>, Failure> {
        let topics = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
        let attempt = describe_attempt(&topics);
        let list = |at| {
            check_cancelled(cancel, &attempt)?;
            self.list(partitions, at, &attempt)
        };
        let ends = list(Offset::End)?;
        let (mut starts, given) = match start {
            ScanStart::Earliest => (list(Offset::Beginning)?, &Offsets::new()),
            ScanStart::Offsets(offsets) => (list(Offset::Beginning)?, offsets),
            // Negative timestamps have special meanings in ListOffsets.
            ScanStart::Time(ms) => (ends.clone(), &list(Offset::Offset(*ms.max(&0)))?),
        };
        for (partition, from) in &mut starts {
            *from = (*given.get(partition).unwrap_or(from))
                .min(ends[partition])
                .max(0);
        }
        self.new_scan(&attempt, cancel)
            .read_all(&starts, &ends, on_record)?;
        let scanned = |(partition, log_start): (TopicPartition, i64)| ScannedPartition {
            log_start,
            from: starts[&partition],
            end: ends[&partition],
            topic: partition.0,
            partition: partition.1,
        };
        Ok(list(Offset::Beginning)?.into_iter().map(scanned).collect())
    }

    pub(super) fn new_scan<'a>(&self, attempt: &'a str, cancel: &'a CancellationToken) -> Scan<'a> {
        Scan::new(&self.settings, self.scan_overrides, attempt, cancel)
    }

    /// The high watermarks of those `topics` that exist.
    pub(crate) fn end_offsets(&self, topics: &[String]) -> Result<Offsets, Failure> {
        let topics = topics.iter().map(String::as_str).collect();
        let attempt = describe_attempt(&topics);
        let partitions = self.readable_partitions(&topics, &attempt)?;
        self.list(&partitions, Offset::End, &attempt)
    }

    /// Whether any of `topics` exists and has ever had a record. This needs only the Describe ACL.
    pub(crate) fn have_had_records(&self, topics: &[String]) -> Result<bool, Failure> {
        let topics = topics.iter().map(String::as_str).collect();
        let attempt = describe_attempt(&topics);
        let mut partitions = Vec::new();
        for topic in self.described_topics(&topics, &attempt)? {
            partitions.extend(numbered(&topic.name, topic.leaders.len()));
        }
        let ends = self.list(&partitions, Offset::End, &attempt)?;
        Ok(ends.values().any(|end| *end > 0))
    }

    /// The timestamp of the first retained record of each partition that has one. The record may
    /// belong to an open or aborted transaction, since it only shows how far back the log reaches.
    pub(crate) fn first_timestamps(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let topics = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
        let attempt = describe_attempt(&topics);
        let mut existing = self.readable_partitions(&topics, &attempt)?;
        let wanted: BTreeSet<_> = partitions.iter().collect();
        existing.retain(|partition| wanted.contains(partition));
        let list = |at| self.list(&existing, at, &attempt);
        let starts = list(Offset::Beginning)?;
        let ends = list(Offset::End)?;
        let mut timestamps = BTreeMap::new();
        let overrides = [
            GROUP,
            READ_UNCOMMITTED,
            ("max.partition.fetch.bytes", "65536"),
        ];
        let never = CancellationToken::new();
        let scan = Scan::new(&self.settings, &overrides, &attempt, &never);
        scan.read(&starts, &ends, &mut |record| {
            let partition = (record.topic().to_owned(), record.partition());
            timestamps.extend(record.timestamp().to_millis().map(|ms| (partition, ms)));
            ControlFlow::Break(())
        })?;
        Ok(timestamps)
    }

    /// The ids of those `topics` that exist; 0 if the brokers have no topic ids.
    pub(crate) fn topic_ids(&self, topics: &[String]) -> Result<BTreeMap<String, u128>, Failure> {
        let topics = topics.iter().map(String::as_str).collect();
        let described = self.readable_topics(&topics, &describe_attempt(&topics))?;
        Ok(described
            .into_iter()
            .map(|one| (one.name, one.id))
            .collect())
    }

    /// As [`TopicReader::topic_ids`], but a topic without the ACLs to read it has `None`, whether it exists or not.
    pub(crate) fn ids_of_readable_topics(
        &self,
        topics: &[String],
    ) -> Result<BTreeMap<String, Option<u128>>, Failure> {
        let topics = topics.iter().map(String::as_str).collect();
        let described = self.described_topics(&topics, &describe_attempt(&topics))?;
        let id =
            |topic: TopicDescription| (topic.name, (!topic.is_read_denied).then_some(topic.id));
        Ok(described.into_iter().map(id).collect())
    }

    /// The partition count of a topic, which is 0 if it does not exist. Fails without a `Read` ACL.
    pub(crate) fn readable_partition_count(&self, topic: &str) -> Result<usize, Failure> {
        let topics = BTreeSet::from([topic]);
        let partitions = self.readable_partitions(&topics, &describe_attempt(&topics))?;
        Ok(partitions.len())
    }

    /// Passes the records at the last `count` offsets of each partition to `on_record`. Includes
    /// those of open and aborted transactions, and so waits for none.
    pub(crate) fn read_latest(
        &self,
        counts: &BTreeMap<TopicPartition, i64>,
        cancel: &CancellationToken,
        on_record: impl FnMut(&BorrowedMessage<'_>),
    ) -> Result<(), Failure> {
        let attempt = describe_attempt(&counts.keys().map(|(topic, _)| topic.as_str()).collect());
        let partitions: Vec<_> = counts.keys().cloned().collect();
        let ends = self.list(&partitions, Offset::End, &attempt)?;
        let mut starts = self.list(&partitions, Offset::Beginning, &attempt)?;
        for (partition, start) in &mut starts {
            *start = (ends[partition] - counts[partition]).max(*start);
        }
        Scan::new(&self.settings, &[GROUP, READ_UNCOMMITTED], &attempt, cancel)
            .read_all(&starts, &ends, on_record)
    }

    /// The partitions of those `topics` that exist. Fails if an ACL is missing: a fetch would not
    /// name the topic, and an empty range is never fetched.
    fn readable_partitions(
        &self,
        topics: &BTreeSet<&str>,
        attempt: &str,
    ) -> Result<Vec<TopicPartition>, Failure> {
        let mut partitions = Vec::new();
        for topic in self.readable_topics(topics, attempt)? {
            partitions.extend(numbered(&topic.name, topic.leaders.len()));
        }
        Ok(partitions)
    }

    fn readable_topics(
        &self,
        topics: &BTreeSet<&str>,
        attempt: &str,
    ) -> Result<Vec<TopicDescription>, Failure> {
        let described = self.described_topics(topics, attempt)?;
        match described.iter().find(|topic| topic.is_read_denied) {
            Some(topic) => Err(topic_failure(topic, Code::TopicAuthorizationFailed)),
            None => Ok(described),
        }
    }

    /// Those of `topics` that exist, or that the principal may not even describe.
    pub(super) fn described_topics(
        &self,
        topics: &BTreeSet<&str>,
        attempt: &str,
    ) -> Result<Vec<TopicDescription>, Failure> {
        let described = self.inspector.describe_topics(topics, true);
        let described = described.map_err(|error| error.read_failure(attempt))?;
        let mut existing = Vec::new();
        for topic in described {
            match topic.error {
                Code::NoError => existing.push(topic),
                Code::TopicAuthorizationFailed => existing.push(TopicDescription {
                    is_read_denied: true,
                    ..topic
                }),
                Code::UnknownTopicOrPartition | Code::InvalidTopic => {}
                code => return Err(topic_failure(&topic, code)),
            }
        }
        Ok(existing)
    }

    pub(super) fn list(
        &self,
        partitions: &[TopicPartition],
        at: Offset,
        attempt: &str,
    ) -> Result<Offsets, Failure> {
        let offsets = self.inspector.list_offsets(partitions, at);
        offsets.map_err(|error| error.read_failure(attempt))
    }
}

/// Passes the records from `starts` up to `ends` to `on_record`, at the isolation level of `settings`.
/// A `Break` skips the rest of the record's partition. Blocks.
pub(crate) fn scan_ranges(
    settings: &Settings,
    (starts, ends): (&Offsets, &Offsets),
    attempt: &str,
    cancel: &CancellationToken,
    mut on_record: impl FnMut(&BorrowedMessage<'_>) -> ControlFlow<()>,
) -> Result<(), Failure> {
    let isolation = settings.get("isolation.level").unwrap_or("read_committed");
    let overrides = [GROUP, ("isolation.level", isolation)];
    Scan::new(settings, &overrides, attempt, cancel).read(starts, ends, &mut on_record)
}

pub(super) fn topic_failure(topic: &TopicDescription, code: Code) -> Failure {
    read_failure(&format!("read topic {:?}", topic.name), code)
}

pub(super) fn describe_attempt(topics: &BTreeSet<&str>) -> String {
    let named: Vec<_> = topics.iter().take(NAMED_TOPICS).collect();
    let more = and_more((topics.len() - named.len()) as u64);
    format!("read topics {named:?}{more}")
}
