//! What the tasks report, and which partitions are stalled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::position::{Commit, Log, Place, Position};
use crate::observability::Stall;

/// Shorter waits are part of normal work.
const NOTICEABLE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub(super) struct PartitionReport {
    /// `None` until it was read from the database.
    pub(super) position: Option<Position>,
    /// Why its next record cannot be applied.
    pub(super) blocked: Option<String>,
}

impl PartitionReport {
    fn next(&self, log: &Log) -> i64 {
        let next = match self.position {
            Some(position) => position
                .topic_id
                .matches(log.topic_id)
                .then_some(position.next),
            None => log.commit.as_ref().map(Commit::offset),
        };
        next.unwrap_or(0).max(log.first)
    }

    pub(super) fn lag(&self, log: &Log) -> u64 {
        (log.end - self.next(log)).max(0).unsigned_abs()
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct TaskReport {
    pub(super) partitions: BTreeMap<Place, PartitionReport>,
    /// Since when it has not been a member of the consumer group.
    pub(super) unjoined_since: Option<Instant>,
    /// What it is retrying.
    pub(super) error: Option<String>,
    /// The recent error of its consumer.
    pub(super) consumer_error: Option<String>,
    /// Since when it has been waiting for the database.
    pub(super) querying_since: Option<Instant>,
    /// When it last committed a full batch. In a backlog, partitions take turns.
    pub(super) saturated_at: Option<Instant>,
    /// Set for the task: one of its topics seems to be deleted or recreated.
    pub(super) must_verify: bool,
}

/// The report of one task.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress(Arc<Mutex<TaskReport>>);

impl Progress {
    pub(super) fn get(&self) -> MutexGuard<'_, TaskReport> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// For each partition with a lag: its next offset, and since when it has been there.
#[derive(Default)]
pub(super) struct StallClocks(BTreeMap<Place, (Option<i64>, Instant)>);

impl StallClocks {
    pub(super) fn observe(&mut self, tasks: &[TaskReport], logs: &BTreeMap<Place, Log>) {
        let mut before = std::mem::take(&mut self.0);
        for task in tasks {
            for (place, partition) in &task.partitions {
                let log = logs.get(place);
                if log.is_some_and(|log| partition.lag(log) == 0) {
                    continue;
                }
                let next = log.map(|log| partition.next(log));
                let unmoved = before.remove(place).filter(|(was, _)| *was == next);
                let since = unmoved.map_or_else(Instant::now, |(_, since)| since);
                self.0.insert(place.clone(), (next, since));
            }
        }
    }

    /// Partitions that have a leader and have not advanced, with their next offsets.
    pub(super) fn stalled(&self) -> BTreeMap<Place, i64> {
        let stalled = self
            .0
            .iter()
            .filter(|(_, (_, since))| since.elapsed() >= NOTICEABLE);
        stalled
            .filter_map(|(place, (next, _))| Some((place.clone(), (*next)?)))
            .collect()
    }

    /// The stalled partitions of a task. Those in `unstable` are read up to their last stable offset.
    pub(super) fn stalls(&self, task: &TaskReport, unstable: &BTreeSet<Place>) -> Vec<Stall> {
        let is_querying = task
            .querying_since
            .is_some_and(|since| since.elapsed() > NOTICEABLE / 2);
        let stalls = task.partitions.iter().filter_map(|(place, partition)| {
            let &(next, since) = self.0.get(place)?;
            // A readable partition may only be waiting for its turn in a backlog.
            let is_readable = next.is_some() && partition.blocked.is_none() && !unstable.contains(place);
            let since = since.max(task.saturated_at.filter(|_| is_readable).unwrap_or(since));
            if since.elapsed() < NOTICEABLE {
                return None;
            }
            let cause = match partition.blocked.as_deref().or(task.error.as_deref()) {
                _ if next.is_none() => "the partition has no leader, or its topic is deleted or not authorized",
                _ if unstable.contains(place) => {
                    "a producer's open transaction blocks the records after it (isolation.level=read_committed)"
                }
                Some(error) => error,
                None if is_querying => "waiting for the database; look for locks in pg_stat_activity",
                None => task.consumer_error.as_deref().unwrap_or("the broker returns no records"),
            };
            Some(Stall { partition: Some(place.clone()), since, cause: cause.to_owned(), is_certain: false })
        });
        stalls.collect()
    }
}

/// The stall of a task that is not in its consumer group. Without any topic there is nothing to join.
pub(super) fn unjoined(task: &TaskReport, topics_exist: bool) -> Option<Stall> {
    let since = task.unjoined_since?;
    let error = task.consumer_error.as_deref().or(task.error.as_deref());
    let is_certain = error.is_some_and(|error| error.starts_with("JoinGroup failed"));
    let cause = error.or(topics_exist.then_some("waiting for the rebalance to finish"))?;
    (is_certain || since.elapsed() >= NOTICEABLE).then(|| Stall {
        partition: None,
        since,
        cause: cause.to_owned(),
        is_certain,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_does_not_hide_a_partition_behind_an_open_transaction() {
        let place = ("orders".to_owned(), 0);
        let partition = PartitionReport {
            position: None,
            blocked: None,
        };
        let task = TaskReport {
            partitions: [(place.clone(), partition)].into(),
            saturated_at: Some(Instant::now()),
            ..TaskReport::default()
        };
        let clocks = StallClocks([(place.clone(), (Some(7), Instant::now() - NOTICEABLE))].into());
        assert!(clocks.stalls(&task, &BTreeSet::new()).is_empty());
        let stalls = clocks.stalls(&task, &[place].into());
        assert!(stalls[0].cause.contains("open transaction"));
    }
}
