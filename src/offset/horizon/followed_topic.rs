//! How far background verification has read each topic, and how much of that fits into an offset.

use std::collections::BTreeMap;

use super::log_history::LogHistory;
use crate::kafka::Anchor;

// The offset is written many times a second, so it has read positions for only so many topics and partitions.
pub(super) const TOPICS_STORED: usize = 32;
const PARTITIONS_STORED: usize = 128;

/// The most topics that the stored offset lists without the positions up to which verification has
/// read them.
const FURTHER_TOPICS_STORED: usize = 32;

/// What background verification knows about a topic to which outbox rows are routed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FollowedTopic {
    /// A short form of Kafka's topic id, which changes when the topic is recreated.
    pub(crate) id: u32,
    /// The read position in each partition. `None` if the topic has records, but the positions did not fit into
    /// the stored offset.
    pub(crate) partitions: Option<Vec<ReadPartition>>,
    pub(crate) history: LogHistory,
    /// Until when the topic was compacted: `i64::MAX` if it still is, `None` if it was never seen to be.
    pub(crate) compacted_until_ms: Option<i64>,
}

/// How far background verification has read a Kafka partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReadPartition {
    pub(crate) end: i64,
    /// Its digest has 32 bits.
    pub(crate) anchor: Option<Anchor>,
}

/// Removes the read positions, and then the topics, that do not fit into a stored offset.
pub(super) fn shrink_to_store(topics: &mut BTreeMap<String, FollowedTopic>) {
    let mut with_positions = 0;
    let mut partitions = 0;
    let mut further = 0;
    topics.retain(|_, topic| {
        topic.history.ends.clear();
        let Some(read) = &topic.partitions else {
            return true;
        };
        if with_positions < TOPICS_STORED && partitions + read.len() <= PARTITIONS_STORED {
            with_positions += 1;
            partitions += read.len();
            return true;
        }
        let ends: i64 = read.iter().map(|partition| partition.end).sum();
        let has_records = ends > topic.history.log_starts;
        topic.partitions = None;
        topic.history.forget_ends();
        further += usize::from(has_records);
        has_records && further <= FURTHER_TOPICS_STORED
    });
}
