//! Compares the consumer group's offsets with the database. They differ for long only if a commit was
//! rejected, or if a member of the group applies its partitions somewhere else.
//!
//! A copy of a database has all its rows, and a moved database has a new identity, so no identity
//! can reveal a second database. The evidence is a group offset that stays ahead of the database in
//! another member's partition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::progress::TaskReport;
use crate::common::log::{CodedMessage, LogCode};
use crate::observability::SinkStall;
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{Commit, PartitionLog, Position, TopicPartition};

/// A member of the same database notices a restore within two seconds, and commits within another.
const CONFIRM_AFTER: Duration = Duration::from_secs(6);

#[derive(Default)]
pub(super) struct GroupMonitor {
    /// Our partitions whose stored position the group lacked at the last measurement.
    uncommitted: BTreeMap<TopicPartition, Position>,
    /// Other members' partitions in which the group is ahead: the database's offset, and since when.
    ahead: BTreeMap<TopicPartition, (i64, Instant)>,
}

impl GroupMonitor {
    /// The partitions whose position has not reached the group in a whole measuring interval.
    /// librdkafka does not report the result of an asynchronous commit.
    pub(super) fn lost_commits(
        &mut self,
        tasks: &[TaskReport],
        logs: &BTreeMap<TopicPartition, PartitionLog>,
    ) -> BTreeSet<TopicPartition> {
        let before = std::mem::take(&mut self.uncommitted);
        for (topic_partition, partition) in tasks.iter().flat_map(|task| &task.partitions) {
            if let Some((position, log)) = partition.position.zip(logs.get(topic_partition))
                && position.topic_id.matches(log.topic_id)
                && !matches!(&log.commit, Some(Commit::Checkpointed(mark)) if mark.position == position)
            {
                self.uncommitted.insert(topic_partition.clone(), position);
            }
        }
        // On a busy partition the position moves on, and every second brings a new commit.
        let lost = self
            .uncommitted
            .iter()
            .filter(|(topic_partition, position)| before.get(*topic_partition) == Some(position));
        lost.map(|(topic_partition, _)| topic_partition.clone())
            .collect()
    }

    /// The partitions that the group has consumed and the database lacks, with their lag. `logs` are
    /// those of other members, and `stored` was read at `read_at`.
    pub(super) fn diverted<'l>(
        &mut self,
        group: &str,
        logs: impl Iterator<Item = (&'l TopicPartition, &'l PartitionLog)>,
        (read_at, stored): (Instant, &StoredOffsets),
    ) -> Vec<(SinkStall, u64)> {
        let before = std::mem::take(&mut self.ahead);
        let mut diverted = Vec::new();
        for (topic_partition, log) in logs {
            // Only these kinds of commit say which offsets the database should have.
            let (Ok(row), Some(commit @ (Commit::Checkpointed(_) | Commit::Moved(..)))) =
                (stored.get(topic_partition), &log.commit)
            else {
                continue;
            };
            let next = match (row.map(|row| row.position), commit) {
                (Some(position), _) if position.topic_id.matches(log.topic_id) => position.next,
                (None, Commit::Checkpointed(mark)) => mark.start.offset,
                _ => log.first,
            };
            if commit.offset() <= next {
                continue;
            }
            let unmoved = before.get(topic_partition).filter(|(was, _)| *was == next);
            let since = unmoved.map_or_else(Instant::now, |(_, since)| *since);
            self.ahead.insert(topic_partition.clone(), (next, since));
            if read_at >= since + CONFIRM_AFTER {
                let cause = format!(
                    "another member of consumer group {group:?} has consumed records that this database \
                     lacks; each database needs its own group (consumer.override.group.id)"
                );
                let cause = CodedMessage::new(LogCode::ConsumerGroupConflict, cause);
                let stall = SinkStall {
                    is_certain: true,
                    ..SinkStall::of_partition(topic_partition, since, cause)
                };
                diverted.push((stall, (log.end - next).max(0).unsigned_abs()));
            }
        }
        diverted
    }
}
