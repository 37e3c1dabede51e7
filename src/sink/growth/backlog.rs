//! Looks up and reads what a sink has yet to apply of a topic that is merged.

use std::hash::BuildHasher as _;
use std::ops::ControlFlow;

use foldhash::quality::FixedState;
use rdkafka::Message as _;
use rdkafka::topic_partition_list::Offset;
use tokio_util::sync::CancellationToken;

use super::GrownTopic;
use super::window::{ScannedPartition, ScannedRecord, Window};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SinkConnector;
use crate::kafka::{KeyPartitioner, Offsets, scan_ranges};
use crate::sink::consume::event::key_text;
use crate::sink::consume::group::settings;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::TopicPartition;
use crate::sink::position::store::StoredOffsets;

/// The partitions share these limits of a window, but each has at least one record read.
const WINDOW_RECORDS: usize = 250_000;
const WINDOW_BYTES: usize = 128 << 20;

/// More offsets than a sink that keeps up accumulates during a rebalance.
const LARGE_BACKLOG: i64 = 250_000;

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

impl TopicBacklog {
    /// Blocks. Fails while a partition has no leader, since it may hold the earlier records of any key.
    pub(in crate::sink) fn look_up(
        client: &OffsetClient,
        stored: &StoredOffsets,
        topic: &GrownTopic,
    ) -> Result<Self, Failure> {
        let all: Vec<TopicPartition> = (0..)
            .take(topic.partitions)
            .map(|number| (topic.name.clone(), number))
            .collect();
        let logs = client.logs(all.clone())?;
        let online: Vec<TopicPartition> = logs.keys().cloned().collect();
        let later_ends = client.offsets(&online, Offset::End)?;
        let mut partitions = Vec::new();
        for topic_partition in &all {
            let log = logs
                .get(topic_partition)
                .filter(|log| log.topic_id.matches(topic.id));
            let (Some(log), Some(&later_end)) = (log, later_ends.get(topic_partition)) else {
                return Err(Failure::retriable(format!(
                    "topic {:?}, partition {} has no leader",
                    topic.name, topic_partition.1
                ))
                .coded(LogCode::KafkaPartitionUnavailable));
            };
            let row = stored.get(topic_partition)?;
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
        Ok(Self {
            topic: topic.clone(),
            partitions,
        })
    }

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

    pub(in crate::sink) fn is_large(&self) -> bool {
        let offsets: i64 = self
            .partitions
            .iter()
            .map(|partition| partition.end - partition.next)
            .sum();
        offsets > LARGE_BACKLOG
    }

    /// Whether an added partition has records, of which none is applied yet.
    pub(in crate::sink) fn has_unread_added_partition(&self) -> bool {
        self.partitions
            .iter()
            .skip(self.topic.old_partitions)
            .any(|partition| partition.next == partition.first && partition.end > partition.first)
    }

    /// Reads the keys and timestamps at the beginning of the backlog. Blocks, also for an open transaction.
    pub(in crate::sink) fn read(
        &self,
        sink: &SinkConnector,
        cancel: &CancellationToken,
    ) -> Result<Window, Failure> {
        let mut starts = Offsets::new();
        let mut ends = Offsets::new();
        let mut scanned = Vec::new();
        for (number, partition) in (0..).zip(&self.partitions) {
            starts.insert((self.topic.name.clone(), number), partition.next);
            ends.insert((self.topic.name.clone(), number), partition.later_end);
            scanned.push(ScannedPartition {
                start: partition.next,
                end: partition.end,
                records: Vec::new(),
                has_more: false,
            });
        }
        let count = scanned.len();
        let mut bytes = vec![0_usize; count];
        // How many of a partition's records there are up to the last one that hashes to another partition.
        let mut misplaced_ends = vec![0_usize; count];
        scan_ranges(
            &settings(sink, "search")?,
            (&starts, &ends),
            "read the backlog of a topic to merge its partitions",
            cancel,
            |record| {
                let number = record.partition() as usize;
                let partition = &mut scanned[number];
                if partition.records.len() * count >= WINDOW_RECORDS
                    || bytes[number] * count >= WINDOW_BYTES
                {
                    partition.has_more = true;
                    return ControlFlow::Break(());
                }
                bytes[number] += record.key_len() + record.payload_len();
                let written = record.key();
                let text = written.and_then(|key| key_text(key, &sink.converters.key));
                let key = text.as_deref().map(str::as_bytes).or(written);
                // Without a growth, it is the quotes or the envelope that have moved a key.
                let is_reformatted = !self.topic.has_grown() && !self.topic.is_first_backlog;
                let old_key = if is_reformatted { key } else { written };
                let old_partition = old_key.and_then(|key| {
                    KeyPartitioner::Murmur2.partition(key, self.topic.old_partitions as u32)
                });
                let is_misplaced = old_partition.is_some_and(|old| old as usize != number);
                partition.records.push(ScannedRecord {
                    offset: record.offset(),
                    time_ms: record.timestamp().to_millis().unwrap_or(0),
                    key_hash: key.map(|key| FixedState::default().hash_one(key)),
                    seems_moved: is_misplaced,
                });
                if is_misplaced {
                    misplaced_ends[number] = partition.records.len();
                }
                ControlFlow::Continue(())
            },
        )?;
        if self.topic.is_first_backlog {
            // Only the current count is known, so it is the misplaced records that precede a growth.
            for (partition, end) in scanned.iter_mut().zip(misplaced_ends) {
                partition.set_growth_at(end);
            }
        }
        Ok(Window::new(&scanned))
    }
}
