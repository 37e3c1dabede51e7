//! Holds new records of all partitions under one timer, so that they share requests.

use std::time::{Duration, Instant};

use super::effects::Effects;
use super::partitions::PartitionIndex;
use super::{Config, Now};

/// Just above the shortest commit interval, so that a small transaction is sent by its commit, in
/// one round of requests.
const TRANSACTION_LINGER: Duration = Duration::from_millis(25);

pub(super) struct Linger {
    duration: Duration,
    max_bytes: usize,
    partitions: Vec<PartitionIndex>,
    bytes: usize,
    since: Option<Instant>,
    is_flushed: bool,
}

impl Linger {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            duration: match config.transactions {
                Some(_) => config.linger.max(TRANSACTION_LINGER),
                None => config.linger,
            },
            max_bytes: config.request_bytes.min(config.batch_bytes),
            partitions: Vec::new(),
            bytes: 0,
            since: None,
            is_flushed: false,
        }
    }

    pub(super) fn hold(&mut self, partition: PartitionIndex, now: Now) {
        self.partitions.push(partition);
        self.since.get_or_insert(now.instant);
    }

    pub(super) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(super) fn flush(&mut self) {
        self.is_flushed = self.since.is_some();
    }

    /// Releases the partitions once they are due.
    pub(super) fn poll<R>(&mut self, effects: &mut Effects<R>, now: Now) -> Vec<PartitionIndex> {
        let is_due = self.is_flushed
            || self.bytes >= self.max_bytes
            || self
                .since
                .is_some_and(|since| effects.poll_timer(since + self.duration, now));
        if !is_due {
            return Vec::new();
        }
        self.bytes = 0;
        self.since = None;
        self.is_flushed = false;
        std::mem::take(&mut self.partitions)
    }
}
