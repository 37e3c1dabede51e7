//! Checks how far another application's consumer group has read, without joining the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::Message;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::KafkaError;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{
    CommittedOffset, Consumer, Inspector, RequestError, Role, Settings, TopicPartition, failed,
    ignore_if_retried, partitions_of, rebootstrap_if_lost,
};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{KafkaProperties, Topics};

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
    inspector: Inspector,
    /// Per partition, the offset of a record that the group had not consumed when it was fetched.
    /// Until the group passes it, no further fetch is needed.
    known_unread: Mutex<BTreeMap<TopicPartition, i64>>,
}

/// Per partition, the next offset to read and the end offset.
type UnreadRanges = BTreeMap<TopicPartition, (i64, i64)>;

#[derive(Debug, Clone, Copy)]
pub(crate) struct PartitionRange {
    /// 0 if the broker has no topic ids.
    pub(crate) topic_id: u128,
    /// The log start offset.
    pub(crate) first: i64,
    /// The high watermark.
    pub(crate) end: i64,
}

impl ConsumerGroup {
    /// The group of a consumer with these properties. Connects in the background.
    pub(crate) fn new(java: &KafkaProperties, topics: &Topics) -> Result<Self, Failure> {
        let settings = Settings::translate(java, Role::Consumer, "walpost-reconcile")?;
        let isolation = java.get("isolation.level").unwrap_or("read_committed");
        // The first record of a partition tells enough.
        let reader = settings
            .create_reader([("isolation.level", isolation), ("queued.min.messages", "1")])?;
        let group = java.get("group.id").unwrap_or_default().trim();
        Ok(Self {
            attempt: format!("follow consumer group {group:?}"),
            topics: topics.clone(),
            reader,
            inspector: Inspector::open_with(java, &[("group.id", group)])?,
            known_unread: Mutex::default(),
        })
    }

    /// The partitions of the topics as they are now. Blocks.
    pub(crate) fn partitions(&self) -> Result<BTreeMap<TopicPartition, PartitionRange>, Failure> {
        let failed = |error: RequestError| error.failure(&self.attempt);
        let partitions = self.fetch_partitions()?;
        let list = |at| self.inspector.list_offsets(&partitions, at).map_err(failed);
        let starts = list(Offset::Beginning)?;
        let ends = list(Offset::End)?;
        let names = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
        let topics = self
            .inspector
            .describe_topics(&names, false)
            .map_err(failed)?;
        let ids = BTreeMap::from_iter(topics.into_iter().map(|topic| (topic.name, topic.id)));
        let range = |(partition, end): (TopicPartition, i64)| {
            let topic_id = ids.get(&partition.0).copied().unwrap_or(0);
            let first = starts[&partition];
            (
                partition,
                PartitionRange {
                    topic_id,
                    first,
                    end,
                },
            )
        };
        Ok(ends.into_iter().map(range).collect())
    }

    /// The group's offsets in those of `partitions` that have one. Blocks.
    pub(crate) fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Failure> {
        let commits = self.inspector.committed_offsets(partitions);
        commits.map_err(|error| error.failure(&self.attempt))
    }

    /// Whether the `unread` ranges hold no record for the group. They need not be empty for that,
    /// because transaction markers may follow the last record. Blocks, until about `deadline`.
    pub(crate) fn is_caught_up(
        &self,
        unread: &UnreadRanges,
        deadline: Instant,
    ) -> Result<bool, Failure> {
        Ok(!self.has_known_unread_record(unread) && self.has_no_records(unread, deadline)?)
    }

    fn fetch_partitions(&self) -> Result<Vec<TopicPartition>, Failure> {
        let names = match &self.topics {
            Topics::Named(names) => &names[..],
            Topics::Matching(_) => &[],
        };
        // The client can ask for one topic or for all.
        let only = names.first().filter(|_| names.len() == 1);
        let metadata = self.inspector.metadata(only.map(String::as_str));
        let metadata = metadata.map_err(|error| error.failure(&self.attempt))?;
        let found = partitions_of(&metadata, |topic, _| self.topics.includes(topic));
        let is_missing = |name: &&String| !found.iter().any(|(topic, _)| topic == *name);
        match names.iter().find(is_missing) {
            // The topic may be created with its first event.
            Some(name) => Err(Failure::retriable(format!(
                "{}: topic {name:?} does not exist; check topics",
                self.attempt
            ))
            .coded(LogCode::TopicMissing)),
            None => Ok(found),
        }
    }

    /// Whether the group has yet to consume a record that an earlier check fetched.
    fn has_known_unread_record(&self, unread: &UnreadRanges) -> bool {
        let known_unread = self.known_unread.lock();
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
        rebootstrap_if_lost(self.reader.client());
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
                            let mut known_unread = self.known_unread.lock();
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
