//! Checks how far another application's consumer group has read, without joining the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::Message;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::KafkaError;
use rdkafka::metadata::Metadata;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::consumer::{READ_UNCOMMITTED, REQUEST_TIMEOUT, RETRY_INTERVAL};
use super::{
    Consumer, Role, Settings, TopicPartition, failed, failed_with, ignore_if_retried, list_offsets,
    partition_list, rebootstrap_if_lost,
};
use crate::config::{KafkaProperties, Topics};
use crate::error::Failure;

/// Minimum time to poll for unread records, even if the deadline is sooner.
const MIN_POLL_TIME: Duration = Duration::from_secs(1);
/// Maximum time to poll before the group's offsets are fetched again.
const MAX_POLL_TIME: Duration = Duration::from_secs(5);

/// A consumer group and the topics that it reads.
pub(crate) struct ConsumerGroup {
    attempt: String,
    topics: Topics,
    /// A consumer with the group's isolation level.
    reader: Arc<Consumer>,
    /// A `read_uncommitted` consumer, whose end offsets include open transactions.
    end_reader: Arc<Consumer>,
    /// Per partition, the offset of a record that the group had not consumed when it was fetched.
    /// Until the group passes it, no further fetch is needed.
    known_unread: Mutex<BTreeMap<TopicPartition, i64>>,
}

/// Per partition, the next offset to read and the end offset.
type UnreadRanges = BTreeMap<TopicPartition, (i64, i64)>;

impl ConsumerGroup {
    /// The group of a consumer with these properties. Connects in the background.
    pub(crate) fn new(java: &KafkaProperties, topics: &Topics) -> Result<Self, Failure> {
        let settings = Settings::translate(java, Role::Consumer, "walpost-reconcile")?;
        let isolation = java.get("isolation.level").unwrap_or("read_committed");
        // The first record of a partition tells enough.
        let reader = settings
            .create_reader([("isolation.level", isolation), ("queued.min.messages", "1")])?;
        Ok(Self {
            attempt: format!(
                "follow consumer group {:?}",
                java.get("group.id").unwrap_or_default()
            ),
            topics: topics.clone(),
            reader,
            end_reader: settings.create_reader([READ_UNCOMMITTED])?,
            known_unread: Mutex::default(),
        })
    }

    /// Describes how many partitions the group has read to their end. Blocks.
    pub(crate) fn describe_progress(&self) -> Result<String, Failure> {
        let ends = self.watermarks()?;
        let unread = self.unread_ranges(&ends)?;
        Ok(format!(
            "{} of {} partitions read to their ends",
            ends.len() - unread.len(),
            ends.len()
        ))
    }

    /// Waits until the group has consumed every record that exists now; returns false at
    /// `deadline`. The committed offsets need not reach the end offsets, because transaction
    /// markers may follow the last record. Blocks.
    pub(crate) fn wait_until_caught_up(&self, deadline: Instant) -> Result<bool, Failure> {
        let ends = self.watermarks()?;
        loop {
            let unread = self.unread_ranges(&ends)?;
            if !self.has_known_unread_record(&unread) && self.has_no_records(&unread, deadline)? {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// The start and end offset of each partition.
    fn watermarks(&self) -> Result<UnreadRanges, Failure> {
        let partitions = self.fetch_partitions()?;
        let list = |at| {
            list_offsets(&self.end_reader, &partitions, at, REQUEST_TIMEOUT)
                .map_err(|code| failed_with(&self.attempt, code))
        };
        let (starts, ends) = (list(Offset::Beginning)?, list(Offset::End)?);
        let range = |(partition, end)| {
            let start = starts[&partition];
            (partition, (start, end))
        };
        Ok(ends.into_iter().map(range).collect())
    }

    fn fetch_partitions(&self) -> Result<Vec<TopicPartition>, Failure> {
        rebootstrap_if_lost(self.end_reader.client());
        let all = |topic: Option<&str>| {
            let metadata = self.end_reader.fetch_metadata(topic, REQUEST_TIMEOUT);
            metadata.map_err(|error| failed(&self.attempt, &error))
        };
        let mut partitions_found = Vec::new();
        match &self.topics {
            Topics::Named(names) => {
                // The client can ask for one topic or for all.
                let only = names.first().filter(|_| names.len() == 1);
                let metadata = all(only.map(String::as_str))?;
                for name in names {
                    let before = partitions_found.len();
                    add_partitions(&mut partitions_found, &metadata, &|found| found == name);
                    if partitions_found.len() == before {
                        // The topic may be created with its first event.
                        return Err(Failure::retriable(format!(
                            "{}: topic {name:?} does not exist; check topics",
                            self.attempt
                        )));
                    }
                }
            }
            Topics::Matching(expression) => {
                add_partitions(&mut partitions_found, &all(None)?, &|found| {
                    expression.is_match(found).unwrap_or(false)
                });
            }
        }
        Ok(partitions_found)
    }

    /// The range from the committed offset to the end, for each partition where it is not empty.
    fn unread_ranges(&self, ends: &UnreadRanges) -> Result<UnreadRanges, Failure> {
        let failed = |error: KafkaError| failed(&self.attempt, &error);
        let request = partition_list(ends.keys(), Offset::Invalid);
        rebootstrap_if_lost(self.reader.client());
        let stored = self
            .reader
            .committed_offsets(request, REQUEST_TIMEOUT)
            .map_err(failed)?;
        let unread = ends
            .iter()
            .filter_map(|((topic, partition), (first, end))| {
                let at = match stored.find_partition(topic, *partition)?.offset() {
                    Offset::Offset(at) => at.max(*first),
                    _ => *first,
                };
                (at < *end).then(|| ((topic.clone(), *partition), (at, *end)))
            });
        Ok(unread.collect())
    }

    /// Whether the group has yet to consume a record that an earlier check fetched.
    fn has_known_unread_record(&self, unread: &UnreadRanges) -> bool {
        let known_unread = self
            .known_unread
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut unread = unread.iter();
        unread.any(|(topic_partition, (at, _))| {
            known_unread
                .get(topic_partition)
                .is_some_and(|known_unread| known_unread >= at)
        })
    }

    /// Whether the `unread` ranges contain no record that the group would receive.
    fn has_no_records(&self, unread: &UnreadRanges, deadline: Instant) -> Result<bool, Failure> {
        if unread.is_empty() {
            return Ok(true);
        }
        let failed = |error: KafkaError| failed(&self.attempt, &error);
        let mut assignment = TopicPartitionList::new();
        for ((topic, partition), (at, _)) in unread {
            assignment
                .add_partition_offset(topic, *partition, Offset::Offset(*at))
                .map_err(failed)?;
        }
        self.reader.assign(&assignment).map_err(failed)?;
        let until = deadline.clamp(
            Instant::now() + MIN_POLL_TIME,
            Instant::now() + MAX_POLL_TIME,
        );
        let nothing = self.reaches_ends_without_records(unread, until);
        self.reader.unassign().map_err(failed)?;
        nothing
    }

    /// Polls the assigned ranges. Returns true if it reaches all their ends before `until` without
    /// receiving a record.
    fn reaches_ends_without_records(
        &self,
        unread: &UnreadRanges,
        until: Instant,
    ) -> Result<bool, Failure> {
        let mut left: BTreeSet<&TopicPartition> = unread.keys().collect();
        while !left.is_empty() {
            match self.reader.poll(Duration::from_millis(50)) {
                Some(Ok(message)) => {
                    let topic_partition = (message.topic().to_owned(), message.partition());
                    match unread.get(&topic_partition) {
                        Some((_, end)) if message.offset() < *end => {
                            let mut known_unread = self
                                .known_unread
                                .lock()
                                .unwrap_or_else(PoisonError::into_inner);
                            known_unread.insert(topic_partition, message.offset());
                            return Ok(false);
                        }
                        _ => left.remove(&topic_partition),
                    };
                }
                // The position also advances past records that are never delivered.
                None | Some(Err(KafkaError::PartitionEOF(_))) => {
                    let positions = self.reader.position();
                    let positions = positions.map_err(|error| failed(&self.attempt, &error))?;
                    for at in positions.elements() {
                        let topic_partition = (at.topic().to_owned(), at.partition());
                        let end = unread.get(&topic_partition).map(|(_, end)| *end);
                        if matches!((at.offset(), end), (Offset::Offset(at), Some(end)) if at >= end)
                        {
                            left.remove(&topic_partition);
                        }
                    }
                }
                Some(Err(error)) => {
                    ignore_if_retried(self.reader.context(), &self.attempt, &error)?
                }
            }
            // An open transaction may hide the remaining records.
            if Instant::now() > until {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Adds the partitions of the topics whose names `matches` accepts.
fn add_partitions(
    partitions_found: &mut Vec<TopicPartition>,
    metadata: &Metadata,
    matches: &dyn Fn(&str) -> bool,
) {
    for topic in metadata
        .topics()
        .iter()
        .filter(|topic| matches(topic.name()))
    {
        let partitions = topic.partitions().iter();
        partitions_found.extend(partitions.map(|found| (topic.name().to_owned(), found.id())));
    }
}
