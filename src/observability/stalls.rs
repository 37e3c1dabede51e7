//! Partitions and tasks of a sink that make no progress.

use std::time::Instant;

use serde::Serialize;

use super::clock::Now;

/// Stalls that readiness and the web UI list one by one.
pub(super) const SHOWN: usize = 10;

/// A partition whose records are not being applied, or a task outside its consumer group.
#[derive(Debug, Clone)]
pub(crate) struct Stall {
    /// Topic and partition; `None` for a task.
    pub(crate) partition: Option<(String, i32)>,
    pub(crate) since: Instant,
    pub(crate) cause: String,
    /// Waiting will not end it, so readiness fails at once.
    pub(crate) is_certain: bool,
}

/// A stall in `/status`.
#[derive(Debug, Serialize)]
pub(super) struct StallStatus {
    topic: Option<String>,
    partition: Option<i32>,
    seconds: u64,
    cause: String,
}

impl Stall {
    pub(super) fn subject(&self) -> String {
        match &self.partition {
            Some((topic, partition)) => format!("topic {topic}, partition {partition} is stalled"),
            None => "a task has not joined the consumer group".to_owned(),
        }
    }

    pub(super) fn status(&self, now: Now) -> StallStatus {
        let (topic, partition) = self.partition.clone().unzip();
        StallStatus {
            topic,
            partition,
            seconds: now.since(self.since).as_secs(),
            cause: self.cause.clone(),
        }
    }
}
