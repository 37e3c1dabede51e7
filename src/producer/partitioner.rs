//! The partition of a record, chosen as Java's producer does.

use std::time::{Duration, Instant};

use crate::kafka::Settings;
use crate::record::Record;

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

    /// One of `count` partitions. An explicit partition has been validated by the caller.
    pub(super) fn partition(&mut self, record: &Record<'_>, count: usize) -> usize {
        match (record.partition, &record.key) {
            (Some(partition), _) => partition.unsigned_abs() as usize,
            (None, Some(key)) if !self.ignores_keys => {
                (murmur2(key) & 0x7fff_ffff) as usize % count
            }
            _ => {
                if self.sticky_since.elapsed() >= self.sticky_for {
                    self.sticky_since = Instant::now();
                    self.sticky += 1;
                }
                self.sticky % count
            }
        }
    }
}

/// The hash by which Java's producer, and ours, places a key.
pub(crate) fn murmur2(data: &[u8]) -> u32 {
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
