//! Looks up and reads what a sink has yet to apply of the topics that are merged.
//!
//! One scan reads all topics that are due, with one client. That client is not kept, because librdkafka's position can
//! outlast an assignment.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::ops::ControlFlow;

use foldhash::quality::FixedState;
use rdkafka::message::{BorrowedMessage, Message as _};
use rdkafka::topic_partition_list::Offset;
use tokio_util::sync::CancellationToken;

use super::window::{ScannedPartition, ScannedRecord, Window};
use super::{GrownTopic, MergeCause};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SinkConnector;
use crate::kafka::{KeyPartitioner, Offsets, scan_ranges};
use crate::sink::consume::event::key_text;
use crate::sink::consume::group::settings;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{PartitionLog, TopicPartition};

/// The partitions share these limits of a scan, but each has at least one record read.
pub(in crate::sink) const SCAN_RECORDS: usize = 250_000;
const SCAN_BYTES: usize = 128 << 20;

/// More offsets than a sink that keeps up accumulates during a rebalance.
const LARGE_BACKLOG: usize = 250_000;

struct PartitionBacklog {
    /// The log start offset.
    first: i64,
    /// The next offset to apply.
    next: i64,
    /// The high watermark.
    end: i64,
    /// The high watermark once every partition's `end` was known. Whatever was written before a record below any
    /// `end` is below this offset.
    later_end: i64,
}

/// The unapplied offsets of all partitions of a topic, whichever task owns them.
pub(in crate::sink) struct TopicBacklog {
    topic: GrownTopic,
    partitions: Vec<PartitionBacklog>,
}

/// One lookup of all partitions of several topics.
pub(in crate::sink) struct TopicLogs {
    logs: BTreeMap<TopicPartition, PartitionLog>,
    later_ends: Offsets,
}

impl TopicLogs {
    /// Blocks.
    pub(in crate::sink) fn look_up(
        client: &OffsetClient,
        topics: &[&GrownTopic],
    ) -> Result<Self, Failure> {
        let all = topics.iter().flat_map(|topic| topic.topic_partitions());
        let logs = client.logs(all.collect())?;
        let online: Vec<TopicPartition> = logs.keys().cloned().collect();
        let later_ends = client.offsets(&online, Offset::End)?;
        Ok(Self { logs, later_ends })
    }

    /// Fails while a partition has no leader, since it may hold the earlier records of any key.
    pub(in crate::sink) fn backlog(
        &self,
        stored: &StoredOffsets,
        topic: &GrownTopic,
    ) -> Result<TopicBacklog, Failure> {
        let mut partitions = Vec::new();
        for topic_partition in topic.topic_partitions() {
            let log = self
                .logs
                .get(&topic_partition)
                .filter(|log| log.topic_id.matches(topic.id));
            let (Some(log), Some(&later_end)) = (log, self.later_ends.get(&topic_partition)) else {
                return Err(Failure::retriable(format!(
                    "topic {:?}, partition {} has no leader",
                    topic.name, topic_partition.1
                ))
                .coded(LogCode::KafkaPartitionUnavailable));
            };
            let row = stored.get(&topic_partition)?;
            let next = match log.deliberate_offset(row.as_ref()) {
                Some(offset) => offset,
                None => topic.stored_offset(stored, topic_partition.1)?,
            };
            partitions.push(PartitionBacklog {
                first: log.first,
                next: next.max(log.first).min(log.end),
                end: log.end,
                later_end,
            });
        }
        Ok(TopicBacklog {
            topic: topic.clone(),
            partitions,
        })
    }
}

impl TopicBacklog {
    pub(super) fn ends(&self) -> Vec<i64> {
        self.partitions
            .iter()
            .map(|partition| partition.end)
            .collect()
    }

    /// Whether everything below `ends` is applied. A truncated log may never reach its old end.
    pub(super) fn has_reached(&self, ends: &[i64]) -> bool {
        self.partitions
            .iter()
            .zip(ends)
            .all(|(partition, end)| partition.next >= partition.end.min(*end))
    }

    /// The number of unapplied offsets.
    pub(in crate::sink) fn size(&self) -> usize {
        self.partitions
            .iter()
            .map(|partition| (partition.end - partition.next) as usize)
            .sum()
    }

    pub(in crate::sink) fn is_large(&self) -> bool {
        self.size() > LARGE_BACKLOG
    }

    /// Whether an added partition has records, of which none is applied yet.
    pub(in crate::sink) fn has_unread_added_partition(&self) -> bool {
        self.partitions
            .iter()
            .skip(self.topic.old_partitions)
            .any(|partition| partition.next == partition.first && partition.end > partition.first)
    }
}

/// Reads the keys and timestamps at the beginning of each backlog, and returns their windows in the same order. Blocks.
///
/// The records from an open transaction on are read uncommitted, and only as predecessors. So only their keys wait
/// for that transaction.
pub(in crate::sink) fn read(
    backlogs: &[TopicBacklog],
    sink: &SinkConnector,
    cancel: &CancellationToken,
) -> Result<Vec<Window>, Failure> {
    let all: Vec<TopicPartition> = backlogs
        .iter()
        .flat_map(|backlog| backlog.topic.topic_partitions())
        .collect();
    let mut stable_ends = OffsetClient::with_isolation(sink)?.offsets(&all, Offset::End)?;
    let mut starts = Offsets::new();
    let mut ends = Offsets::new();
    let mut scans = BTreeMap::new();
    for TopicBacklog { topic, partitions } in backlogs {
        let mut scan = TopicScan::new(topic, sink, SCAN_BYTES / all.len());
        for (topic_partition, partition) in topic.topic_partitions().zip(partitions) {
            let stable_end = stable_ends.entry(topic_partition.clone()).or_default();
            *stable_end = partition.later_end.min(*stable_end).max(partition.next);
            starts.insert(topic_partition.clone(), partition.next);
            ends.insert(topic_partition, partition.later_end);
            scan.partitions.push(ScannedPartition {
                start: partition.next,
                end: partition.end.min(*stable_end),
                records: Vec::new(),
                has_more: false,
            });
        }
        scans.insert(topic.name.as_str(), scan);
    }
    let committed = settings(sink, "search")?;
    let mut uncommitted = committed.clone();
    uncommitted.force("isolation.level", "read_uncommitted");
    for (settings, ranges) in [
        (committed, (&starts, &stable_ends)),
        (uncommitted, (&stable_ends, &ends)),
    ] {
        let attempt = "read the backlog of a topic to merge its partitions";
        scan_ranges(&settings, ranges, attempt, cancel, |record| {
            scans
                .get_mut(record.topic())
                .map_or(ControlFlow::Break(()), |scan| scan.add(record))
        })?;
    }
    Ok(backlogs
        .iter()
        .filter_map(|backlog| scans.remove(backlog.topic.name.as_str()))
        .map(TopicScan::into_window)
        .collect())
}

/// What a scan has read of one topic.
struct TopicScan<'a> {
    topic: &'a GrownTopic,
    sink: &'a SinkConnector,
    partitions: Vec<ScannedPartition>,
    /// The limit for each partition.
    max_records: usize,
    /// How much more may be read of each partition.
    remaining_bytes: Vec<usize>,
}

impl<'a> TopicScan<'a> {
    fn new(topic: &'a GrownTopic, sink: &'a SinkConnector, max_bytes: usize) -> Self {
        // Most topics have never grown, so the tasks together read no more of a first backlog than one would.
        let readers = match topic.cause {
            MergeCause::FirstBacklog => sink.tasks,
            MergeCause::AddedPartitions | MergeCause::KeyFormat => 1,
        };
        Self {
            topic,
            sink,
            partitions: Vec::new(),
            max_records: SCAN_RECORDS.div_ceil(topic.partitions * readers),
            remaining_bytes: vec![max_bytes; topic.partitions],
        }
    }

    fn add(&mut self, record: &BorrowedMessage<'_>) -> ControlFlow<()> {
        let number = record.partition() as usize;
        let partition = &mut self.partitions[number];
        let bytes = &mut self.remaining_bytes[number];
        if partition.records.len() >= self.max_records || *bytes == 0 {
            partition.has_more = true;
            return ControlFlow::Break(());
        }
        *bytes = bytes.saturating_sub(record.key_len() + record.payload_len());
        let written = record.key();
        let text = written.and_then(|key| key_text(key, &self.sink.converters.key));
        let key = text.as_deref().map(str::as_bytes).or(written);
        let old_key = match self.topic.cause {
            MergeCause::AddedPartitions | MergeCause::FirstBacklog => written,
            MergeCause::KeyFormat => key,
        };
        let old_partition = old_key.and_then(|key| {
            KeyPartitioner::Murmur2.partition(key, self.topic.old_partitions as u32)
        });
        partition.records.push(ScannedRecord {
            offset: record.offset(),
            time_ms: record.timestamp().to_millis().unwrap_or(0),
            key_hash: key.map(|key| FixedState::default().hash_one(key)),
            seems_moved: old_partition.is_some_and(|old| old as usize != number),
        });
        ControlFlow::Continue(())
    }

    fn into_window(mut self) -> Window {
        if self.topic.cause == MergeCause::FirstBacklog {
            let mut has_grown = false;
            for partition in &mut self.partitions {
                has_grown |= partition.locate_growth();
            }
            // The oldest records show a growth. Each of several tasks would read all the others in vain.
            if !has_grown && self.sink.tasks > 1 {
                return Window::unlimited(self.topic.partitions);
            }
        }
        Window::new(&self.partitions)
    }
}
