//! Decides when an event that violates a foreign key has no parent, rather than a slow one.
//!
//! Blocked partitions announce themselves in the database, because other tasks and processes own the
//! partitions that may hold the parent.
//!
//! That announcement is a row, which changes with each attempt. A record is rejected only after
//! every other blocked partition has failed an attempt that began after the rest had caught up.
//!
//! Of several blocked events, only the one with the oldest timestamp becomes poison. If their timestamps are equal,
//! one of them can become poison before its parent is applied, and must then be replayed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::common::error::Failure;
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{PartitionLog, Position, TopicPartition};

/// A partition's announcement that its next record violates a foreign key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::sink) struct Violation {
    /// The record's timestamp.
    pub(in crate::sink) time_ms: i64,
    /// More records follow it, one of which may be another partition's parent.
    pub(in crate::sink) has_successors: bool,
    /// Changes whenever the partition has applied a record. A rejection creates no parent.
    pub(in crate::sink) progress: u64,
    /// Changes after each failed attempt.
    pub(in crate::sink) attempt: u64,
}

impl Violation {
    /// Of several blocked records, the least is rejected.
    fn rank<'p>(
        &self,
        topic_partition: &'p TopicPartition,
    ) -> (i64, Reverse<bool>, &'p TopicPartition) {
        (self.time_ms, Reverse(self.has_successors), topic_partition)
    }
}

/// The state of a record that violates a foreign key and waits for its parent row.
pub(in crate::sink) struct Blocked {
    pub(in crate::sink) since: Instant,
    pub(in crate::sink) retry_at: Instant,
    /// Records before this offset were fetched when the wait began, and have waited as long.
    pub(in crate::sink) end_offset: i64,
    pub(in crate::sink) cause: String,
    pub(in crate::sink) barrier: Barrier,
    /// The logs of all partitions, and when they were fetched.
    pub(in crate::sink) logs: Option<(Instant, BTreeMap<TopicPartition, PartitionLog>)>,
}

/// A value that differs from all earlier ones, also from those of other processes.
pub(in crate::sink) fn token() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().0
}

/// Follows the other partitions once `apply.foreign.key.timeout.ms` has expired.
pub(in crate::sink) struct Barrier {
    /// For our own [`Violation::progress`].
    pub(in crate::sink) progress: u64,
    /// The end of each other partition when the timeout expired. A parent is below one of them.
    ends: Option<BTreeMap<TopicPartition, Position>>,
    /// The blocked partitions, since all others have reached their ends.
    blocked: Option<BTreeMap<TopicPartition, Observed>>,
}

struct Observed {
    violation: Violation,
    /// How often `violation` has changed since it was first observed.
    attempts: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub(in crate::sink) enum Resolution {
    /// This partition has records to apply, which may include the parent.
    WaitFor(TopicPartition),
    /// No partition has; the blocked ones must now fail once more, or reject an older record.
    Retry,
    Reject,
}

impl Barrier {
    pub(in crate::sink) fn new() -> Self {
        Self {
            progress: token(),
            ends: None,
            blocked: None,
        }
    }

    /// Whether all partitions were found to be done or blocked at some time.
    pub(in crate::sink) fn is_confirming(&self) -> bool {
        self.blocked.is_some()
    }

    /// Forgets the blocked partitions, since a record that was just applied may release them.
    pub(in crate::sink) fn record_progress(&mut self) {
        self.progress = token();
        self.blocked = None;
    }

    /// Call it after each failed attempt of the partition `own`. `logs` has all partitions of the sink.
    pub(in crate::sink) fn judge(
        &mut self,
        (own, violation): (&TopicPartition, &Violation),
        logs: &BTreeMap<TopicPartition, PartitionLog>,
        stored: &StoredOffsets,
    ) -> Result<Resolution, Failure> {
        let end_of = |log: &PartitionLog| Position {
            topic_id: log.topic_id,
            next: log.end,
        };
        let ends = self.ends.get_or_insert_with(|| {
            let others = logs
                .iter()
                .filter(|(topic_partition, _)| *topic_partition != own);
            others
                .map(|(topic_partition, log)| (topic_partition.clone(), end_of(log)))
                .collect()
        });
        let mut blocked = BTreeMap::new();
        for (topic_partition, end) in ends {
            let Some(log) = logs.get(topic_partition) else {
                continue;
            };
            // The old end of a recreated or truncated log may never be reached.
            if !end.topic_id.matches(log.topic_id) || log.end < end.next {
                *end = end_of(log);
            }
            let position = stored.get(topic_partition)?.map(|row| row.position);
            let position = position.filter(|position| position.topic_id.matches(log.topic_id));
            if position.map_or(log.first, |position| position.next.max(log.first)) >= end.next {
                continue;
            }
            let Some(violation) = position.and(stored.violation(topic_partition)) else {
                return Ok(Resolution::WaitFor(topic_partition.clone()));
            };
            blocked.insert(
                topic_partition.clone(),
                Observed {
                    violation,
                    attempts: 0,
                },
            );
        }
        let is_unchanged = |earlier: &BTreeMap<TopicPartition, Observed>| {
            earlier.keys().eq(blocked.keys())
                && earlier
                    .values()
                    .zip(blocked.values())
                    .all(|(then, now)| then.violation.progress == now.violation.progress)
        };
        let Some(earlier) = self.blocked.take().filter(is_unchanged) else {
            // Our own attempt may have preceded the parent's commit.
            self.blocked = Some(blocked);
            return Ok(Resolution::Retry);
        };
        for (then, now) in earlier.values().zip(blocked.values_mut()) {
            now.attempts = then.attempts + u32::from(then.violation != now.violation);
        }
        // Only a second attempt is certain to have begun after the others reached their ends.
        let is_oldest = blocked.iter().all(|(topic_partition, other)| {
            other.attempts >= 2 && violation.rank(own) < other.violation.rank(topic_partition)
        });
        self.blocked = Some(blocked);
        Ok(if is_oldest {
            Resolution::Reject
        } else {
            Resolution::Retry
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::position::TopicId;

    /// The end of partition 1, its stored offset, and the timestamp and attempt of its violation. The
    /// attempt's tens are its progress.
    type Step = (i64, i64, Option<(i64, u64)>);

    /// Partition 0 is blocked at timestamp 50.
    fn resolutions(steps: &[Step]) -> String {
        let mut barrier = Barrier::new();
        let partition = |number| ("t".to_owned(), number);
        let violation = |(time_ms, attempt)| Violation {
            time_ms,
            has_successors: false,
            progress: attempt / 10,
            attempt,
        };
        let resolutions = steps.iter().map(|&(end, next, blocked)| {
            let log = PartitionLog {
                topic_id: TopicId(1),
                partitions: 2,
                first: 0,
                end,
                commit: None,
            };
            let logs = [(partition(0), log.clone()), (partition(1), log)].into();
            let position = Position {
                topic_id: TopicId(1),
                next,
            };
            let mut rows = vec![
                ("t:1", position.to_string()),
                ("t:1:start", "0 false".to_owned()),
            ];
            rows.extend(blocked.map(|it| {
                (
                    "t:1:blocked",
                    format!("{position} {}", serde_json::json!(violation(it))),
                )
            }));
            let stored = rows
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value))
                .collect();
            match barrier
                .judge((&partition(0), &violation((50, 0))), &logs, &stored)
                .unwrap()
            {
                Resolution::WaitFor(_) => 'w',
                Resolution::Retry => 'r',
                Resolution::Reject => 'X',
            }
        });
        resolutions.collect()
    }

    #[test]
    fn a_record_is_rejected_only_after_all_others_are_done_or_blocked() {
        assert_eq!(
            resolutions(&[(9, 5, None), (9, 8, None), (20, 9, None), (30, 9, None)]),
            "wwrX"
        );
        assert_eq!(
            resolutions(&[(9, 5, None), (5, 5, None), (5, 5, None)]),
            "wrX",
            "truncated"
        );
        let blocked = |next, time_ms, attempt| (9, next, Some((time_ms, attempt)));
        let attempts = |time_ms| [1, 1, 2, 2, 3].map(|attempt| blocked(5, time_ms, attempt));
        assert_eq!(resolutions(&attempts(60)), "rrrrX");
        assert_eq!(
            resolutions(&attempts(40)),
            "rrrrr",
            "the other record is older"
        );
        let moving = [(5, 1), (5, 2), (6, 13), (6, 14), (6, 15)]
            .map(|(next, attempt)| blocked(next, 60, attempt));
        assert_eq!(resolutions(&moving), "rrrrX");
        let rejecting = [
            blocked(5, 40, 1),
            blocked(5, 40, 2),
            (9, 6, None),
            blocked(6, 60, 3),
        ];
        assert_eq!(resolutions(&rejecting), "rrwX");
    }
}
