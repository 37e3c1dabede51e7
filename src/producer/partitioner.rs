//! The partition of a record, chosen as Java's producer does.

use std::time::{Duration, Instant};

use crate::kafka::Settings;
use crate::record::Record;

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
    ignores_keys: bool,
    /// How long records without a key stay on one partition, so that they share a batch.
    sticky_for: Duration,
    sticky_since: Instant,
    sticky: usize,
}

impl Partitioner {
    pub(super) fn new(settings: &Settings) -> Self {
        let sticky_ms = settings.number("sticky.partitioning.linger.ms");
        Self {
            ignores_keys: settings.get("partitioner") == Some("random"),
            sticky_for: Duration::from_millis(sticky_ms.unwrap_or(10)),
            sticky_since: Instant::now(),
            sticky: usize::from(uuid::Uuid::new_v4().as_bytes()[0]),
        }
    }

    pub(super) fn placement(&self, record: &Record<'_>) -> Placement {
        match (record.partition, &record.key) {
            (Some(partition), _) => Placement::Explicit(partition.unsigned_abs()),
            (None, Some(key)) if !self.ignores_keys => Placement::Hash(key_hash(key)),
            _ => Placement::Any,
        }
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

/// A key's partition is this number modulo the partition count, as with Java's producer.
pub(crate) fn key_hash(key: &[u8]) -> u32 {
    murmur2(key) & 0x7fff_ffff
}

pub(super) fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c_u32 ^ data.len() as u32;
    let mut chunks = data.chunks_exact(4);
    for chunk in &mut chunks {
        let word = chunk
            .iter()
            .rev()
            .fold(0, |word, byte| word << 8 | u32::from(*byte));
        let k = word.wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (k ^ (k >> 24)).wrapping_mul(M);
    }
    let rest = chunks.remainder();
    if !rest.is_empty() {
        for (at, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * at);
        }
        hash = hash.wrapping_mul(M);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(M);
    hash ^ (hash >> 15)
}
