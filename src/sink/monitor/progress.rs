//! What the tasks report, and which partitions are stalled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::common::log::{CodedMessage, LogCode};
use crate::observability::SinkStall;
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{Commit, PartitionLog, Position, TopicPartition};

/// A partition counts as stalled after this long without progress.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub(in crate::sink) struct PartitionReport {
    /// `None` until it was read from the database.
    pub(in crate::sink) position: Option<Position>,
    /// Why its next record cannot be applied.
    pub(in crate::sink) blocked: Option<CodedMessage>,
}

impl PartitionReport {
    /// The next offset to apply, which is at least the log start offset.
    fn next_offset(&self, log: &PartitionLog) -> i64 {
        let next = match self.position {
            Some(position) => position
                .topic_id
                .matches(log.topic_id)
                .then_some(position.next),
            None => log.commit.as_ref().map(Commit::offset),
        };
        next.unwrap_or(0).max(log.first)
    }

    pub(super) fn lag(&self, log: &PartitionLog) -> u64 {
        (log.end - self.next_offset(log)).max(0).unsigned_abs()
    }
}

#[derive(Debug, Clone, Default)]
pub(in crate::sink) struct TaskReport {
    pub(in crate::sink) partitions: BTreeMap<TopicPartition, PartitionReport>,
    /// Since when it has not been a member of the consumer group.
    pub(in crate::sink) unjoined_since: Option<Instant>,
    /// The error that the task is retrying.
    pub(in crate::sink) error: Option<CodedMessage>,
    /// The recent error of its consumer.
    pub(in crate::sink) consumer_error: Option<CodedMessage>,
    /// Since when it has been waiting for the database.
    pub(in crate::sink) querying_since: Option<Instant>,
    /// When the task last committed a full batch. In a backlog, a partition may wait for others
    /// without being stalled.
    pub(in crate::sink) saturated_at: Option<Instant>,
    /// Asks the task to verify its topic ids, because a topic seems to be deleted or recreated.
    pub(in crate::sink) must_verify: bool,
    /// Asks the task to commit these partitions again, because the consumer group lacks their offsets.
    pub(in crate::sink) must_commit: BTreeSet<TopicPartition>,
    /// The offsets of all partitions in the database, and when the task began to read them.
    pub(in crate::sink) stored: Option<(Instant, Arc<StoredOffsets>)>,
}

/// A shared handle to one task's report.
#[derive(Debug, Clone, Default)]
pub(in crate::sink) struct Progress(Arc<Mutex<TaskReport>>);

impl Progress {
    pub(in crate::sink) fn get(&self) -> MutexGuard<'_, TaskReport> {
        self.0.lock()
    }
}

/// For each partition with a lag: its next offset, and since when it has been there.
#[derive(Default)]
pub(super) struct StallClocks(BTreeMap<TopicPartition, (Option<i64>, Instant)>);

impl StallClocks {
    /// Restarts the clock of each lagging partition that has advanced, and removes those without
    /// lag.
    pub(super) fn observe(
        &mut self,
        tasks: &[TaskReport],
        logs: &BTreeMap<TopicPartition, PartitionLog>,
    ) {
        let mut before = std::mem::take(&mut self.0);
        for task in tasks {
            for (topic_partition, partition) in &task.partitions {
                let log = logs.get(topic_partition);
                if log.is_some_and(|log| partition.lag(log) == 0) {
                    continue;
                }
                let next = log.map(|log| partition.next_offset(log));
                let unmoved = before
                    .remove(topic_partition)
                    .filter(|(was, _)| *was == next);
                let since = unmoved.map_or_else(Instant::now, |(_, since)| since);
                self.0.insert(topic_partition.clone(), (next, since));
            }
        }
    }

    /// Partitions that have a leader and have not advanced, with their next offsets.
    pub(super) fn stalled(&self) -> BTreeMap<TopicPartition, i64> {
        let stalled = self
            .0
            .iter()
            .filter(|(_, (_, since))| since.elapsed() >= STALL_THRESHOLD);
        stalled
            .filter_map(|(topic_partition, (next, _))| Some((topic_partition.clone(), (*next)?)))
            .collect()
    }

    /// The stalled partitions of a task. Those in `unstable` are read up to their last stable offset.
    pub(super) fn stalls(
        &self,
        task: &TaskReport,
        unstable: &BTreeSet<TopicPartition>,
    ) -> Vec<SinkStall> {
        let is_querying = task
            .querying_since
            .is_some_and(|since| since.elapsed() > STALL_THRESHOLD / 2);
        let stalls = task.partitions.iter().filter_map(|(topic_partition, partition)| {
            let &(next, since) = self.0.get(topic_partition)?;
            // A readable partition may only be waiting for its turn in a backlog.
            let is_blocked = partition.blocked.as_ref().is_some_and(|cause| cause.code != LogCode::SinkPartitionsAdded);
            let is_readable = next.is_some() && !is_blocked && !unstable.contains(topic_partition);
            let since = since.max(task.saturated_at.filter(|_| is_readable).unwrap_or(since));
            if since.elapsed() < STALL_THRESHOLD {
                return None;
            }
            let cause = match partition.blocked.as_ref().or(task.error.as_ref()) {
                _ if next.is_none() => CodedMessage::new(
                    LogCode::KafkaPartitionUnavailable,
                    "the partition has no leader, or its topic is deleted or not authorized",
                ),
                _ if unstable.contains(topic_partition) => CodedMessage::new(
                    LogCode::KafkaTransactionOpen,
                    "a producer's open transaction blocks the records after it (isolation.level=read_committed)",
                ),
                Some(error) => error.clone(),
                None if is_querying => CodedMessage::new(
                    LogCode::SinkStalled,
                    "waiting for the database; look for locks in pg_stat_activity",
                ),
                None => task.consumer_error.clone().unwrap_or_else(|| {
                    CodedMessage::new(LogCode::KafkaAwaited, "the broker returns no records")
                }),
            };
            Some(SinkStall::of_partition(topic_partition, since, cause))
        });
        stalls.collect()
    }
}

/// The stall of a task that is not in its consumer group. Without any topic there is nothing to join.
pub(super) fn unjoined_stall(task: &TaskReport, topics_exist: bool) -> Option<SinkStall> {
    let since = task.unjoined_since?;
    let error = task.consumer_error.as_ref().or(task.error.as_ref());
    let is_certain = error.is_some_and(|error| error.text().starts_with("JoinGroup failed"));
    let rebalance = CodedMessage::new(LogCode::SinkStalled, "waiting for the rebalance to finish");
    let cause = error.or(topics_exist.then_some(&rebalance))?;
    (is_certain || since.elapsed() >= STALL_THRESHOLD).then(|| SinkStall {
        topic: None,
        partition: None,
        since,
        cause: cause.clone(),
        is_certain,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_does_not_hide_a_partition_behind_an_open_transaction() {
        let topic_partition = ("orders".to_owned(), 0);
        let partition = PartitionReport {
            position: None,
            blocked: None,
        };
        let task = TaskReport {
            partitions: [(topic_partition.clone(), partition)].into(),
            saturated_at: Some(Instant::now()),
            ..TaskReport::default()
        };
        let clocks = StallClocks(
            [(
                topic_partition.clone(),
                (Some(7), Instant::now() - STALL_THRESHOLD),
            )]
            .into(),
        );
        assert!(clocks.stalls(&task, &BTreeSet::new()).is_empty());
        let stalls = clocks.stalls(&task, &[topic_partition].into());
        assert!(stalls[0].cause.text().contains("open transaction"));
        assert_eq!(stalls[0].cause.code, LogCode::KafkaTransactionOpen);
    }
}
