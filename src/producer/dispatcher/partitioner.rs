//! The partition of a record, by its key or else sticky.

use std::time::{Duration, Instant};

use crate::common::record::Record;
use crate::kafka::{KeyPartitioner, Settings};

/// What decides a record's partition, once the number of partitions is known.
#[derive(Clone, Copy)]
pub(super) enum Placement {
    Explicit(u32),
    Hash(u32),
    Any,
}

/// The partitioner of one topic.
#[derive(Clone)]
pub(super) struct Partitioner {
    /// `None` if keys are ignored.
    by_key: Option<KeyPartitioner>,
    /// How long records without a key stay on one partition, so that they share a batch.
    sticky_for: Duration,
    sticky_since: Instant,
    sticky: usize,
}

impl Partitioner {
    pub(super) fn new(settings: &Settings) -> Self {
        let sticky_ms = settings.number("sticky.partitioning.linger.ms");
        let ignores_keys = settings.get("partitioner") == Some("random");
        Self {
            by_key: (!ignores_keys).then_some(settings.key_partitioner()),
            sticky_for: Duration::from_millis(sticky_ms.unwrap_or(10)),
            sticky_since: Instant::now(),
            sticky: usize::from(uuid::Uuid::new_v4().as_bytes()[0]),
        }
    }

    pub(super) fn placement(&self, record: &Record<'_>) -> Placement {
        if let Some(partition) = record.partition {
            return Placement::Explicit(partition.unsigned_abs());
        }
        let hash = || self.by_key?.hash(record.key.as_deref()?);
        hash().map_or(Placement::Any, Placement::Hash)
    }

    /// One of `count` partitions. An explicit partition has been validated by the caller.
    pub(super) fn partition(&mut self, placement: Placement, count: usize) -> usize {
        match placement {
            Placement::Explicit(partition) => partition as usize,
            Placement::Hash(hash) => hash as usize % count,
            Placement::Any => {
                if self.sticky_since.elapsed() >= self.sticky_for {
                    self.sticky_since = Instant::now();
                    self.sticky += 1;
                }
                self.sticky % count
            }
        }
    }
}
