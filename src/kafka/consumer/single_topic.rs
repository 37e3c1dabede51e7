//! Reads one topic that holds state, such as offsets or dead letters: all of it, or back from its end.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use rdkafka::Offset;
use rdkafka::message::BorrowedMessage;
use tokio_util::sync::CancellationToken;

use super::READ_UNCOMMITTED;
use super::scan::{OnRecord, Scan};
use crate::common::error::Failure;
use crate::config::KafkaProperties;
use crate::kafka::{Inspector, KeyPartitioner, Offsets, Role, Settings, TopicPartition};

/// How many offsets a search reads first. Each may be a record of a megabyte.
const FIRST_WINDOW: i64 = 32;
/// Each window needs a new client, so the windows grow quickly.
const WINDOW_GROWTH: i64 = 8;
/// Several readers may run in one process. librdkafka counts only values, and a dead letter's headers can be larger.
pub(super) const PREFETCH: (&str, &str) = ("queued.max.messages.kbytes", "2048");

/// Receives a record, and returns whether it is one that the search is for.
type IsMatch<'a> = dyn FnMut(&BorrowedMessage<'_>) -> bool + 'a;

/// The next offset of each partition.
pub(crate) type EndOffsets = BTreeMap<i32, i64>;

/// How to treat a topic that the broker does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    /// Treat the topic as empty: it may never have been created.
    Empty,
    /// Fail: the topic is known to have existed, so the broker's metadata is stale or the topic was
    /// deleted.
    Fail,
}

/// How far a topic is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadEnd {
    /// Waits for open transactions, since a zombie may be about to commit.
    HighWatermark,
    /// Stops at the first open transaction, so the result may be stale.
    LastStableOffset,
    /// Neither waits nor stops early, but includes the records of open and aborted transactions.
    Uncommitted,
}

/// Reads the committed records that a topic had when the reader was opened. Its methods block.
pub(crate) struct StateReader {
    topic: String,
    group: String,
    attempt: String,
    read_end: ReadEnd,
    settings: Settings,
    inspector: Inspector,
    starts: Offsets,
    /// Where the unread part of each partition ends.
    ends: Offsets,
}

impl StateReader {
    /// Lists the topic's offsets. `what` describes the topic in error messages. `group` also names the
    /// client, and is never joined.
    pub(crate) fn open(
        end: ReadEnd,
        java: &KafkaProperties,
        group: &str,
        (what, topic): (&str, &str),
        if_missing: IfMissing,
    ) -> Result<Self, Failure> {
        let attempt = format!("read {what} {topic:?}");
        let inspector = match end {
            ReadEnd::HighWatermark | ReadEnd::Uncommitted => Inspector::open(java)?,
            ReadEnd::LastStableOffset => {
                Inspector::open_with(java, &[("isolation.level", "read_committed")])?
            }
        };
        let missing_timeout = match if_missing {
            IfMissing::Empty => Duration::ZERO,
            IfMissing::Fail => Duration::MAX,
        };
        let partitions = inspector.partitions(topic, missing_timeout);
        let partitions = partitions.map_err(|error| error.read_failure(&attempt))?;
        let list = |at| {
            let offsets = inspector.list_offsets(&partitions, at);
            offsets.map_err(|error| error.read_failure(&attempt))
        };
        Ok(Self {
            starts: list(Offset::Beginning)?,
            ends: list(Offset::End)?,
            topic: topic.to_owned(),
            group: group.to_owned(),
            settings: Settings::translate(java, Role::Consumer, group)?,
            attempt,
            read_end: end,
            inspector,
        })
    }

    /// Where the unread part of each partition ends.
    pub(crate) fn end_offsets(&self) -> EndOffsets {
        self.ends.iter().map(|((_, id), end)| (*id, *end)).collect()
    }

    /// The partition to which Java's producer sends `key`.
    pub(crate) fn partition_of(&self, key: &[u8]) -> i32 {
        let hash = KeyPartitioner::Murmur2.hash(key).unwrap_or_default();
        (hash as usize % self.ends.len().max(1)) as i32
    }

    fn topic_partition_of(&self, key: &[u8]) -> TopicPartition {
        (self.topic.clone(), self.partition_of(key))
    }

    /// Treats all other partitions than that of `key` as read.
    pub(crate) fn limit_to_partition_of(&mut self, key: &[u8]) {
        let mut others = self.starts.clone();
        others.remove(&self.topic_partition_of(key));
        self.ends.extend(others);
    }

    /// Treats all records as read that are outside the span of offsets that their partition has in `spans`.
    pub(crate) fn limit_to(&mut self, spans: &BTreeMap<i32, Range<i64>>) {
        for (partition, start) in &mut self.starts {
            let span = spans.get(&partition.1).cloned().unwrap_or_default();
            *start = span.start.max(*start);
            if let Some(end) = self.ends.get_mut(partition) {
                *end = span.end.min(*end);
            }
        }
    }

    /// Reads the partition of `key` from its end in growing windows, until a window has a match.
    /// Without any, reads the other partitions too. Only the records of one window are in order.
    pub(crate) fn search(&mut self, key: &[u8], is_match: &mut IsMatch<'_>) -> Result<(), Failure> {
        let partition = self.topic_partition_of(key);
        let mut window = FIRST_WINDOW;
        while self.starts.get(&partition) < self.ends.get(&partition) {
            let from = self.starts[&partition].max(self.ends[&partition] - window);
            let starts = Offsets::from([(partition.clone(), from)]);
            let mut is_found = false;
            self.read_from(&starts, &mut |record| {
                is_found |= is_match(record);
                ControlFlow::Continue(())
            })?;
            self.ends.extend(starts);
            if is_found {
                return Ok(());
            }
            window = window.saturating_mul(WINDOW_GROWTH);
        }
        self.read_rest(&mut |record| {
            is_match(record);
        })
    }

    /// Reads the partition of `key` from a timestamp up to the first match, and returns whether there
    /// is one. Those records still count as unread.
    pub(crate) fn search_since(
        &self,
        key: &[u8],
        timestamp_ms: i64,
        is_match: &mut IsMatch<'_>,
    ) -> Result<bool, Failure> {
        let partition = self.topic_partition_of(key);
        // Negative timestamps have special meanings in ListOffsets.
        let time = Offset::Offset(timestamp_ms.max(0));
        let starts = self.inspector.list_offsets([&partition], time);
        let starts = starts.map_err(|error| error.read_failure(&self.attempt))?;
        let mut is_found = false;
        self.read_from(&starts, &mut |record| {
            is_found = is_match(record);
            if is_found {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(is_found)
    }

    /// Reads all unread records, in order per partition.
    pub(crate) fn read_rest(
        &mut self,
        on_record: &mut dyn FnMut(&BorrowedMessage<'_>),
    ) -> Result<(), Failure> {
        self.read_from(&self.starts, &mut |record| {
            on_record(record);
            ControlFlow::Continue(())
        })?;
        self.ends.clone_from(&self.starts);
        Ok(())
    }

    fn read_from(&self, starts: &Offsets, on_record: &mut OnRecord<'_>) -> Result<(), Failure> {
        let never = CancellationToken::new();
        let mut overrides = vec![("group.id", self.group.as_str()), PREFETCH];
        if self.read_end == ReadEnd::Uncommitted {
            overrides.push(READ_UNCOMMITTED);
        }
        Scan::new(&self.settings, &overrides, &self.attempt, &never)
            .read(starts, &self.ends, on_record)
    }
}
