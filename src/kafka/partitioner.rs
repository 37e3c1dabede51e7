//! The hash functions with which Kafka clients choose a key's partition.
//!
//! The configured partitioner is never passed to librdkafka, which partitions the offset record of
//! a transaction and must do so as Java does.

use crate::common::hash::fnv1a;
use crate::config::KafkaProperties;

/// A value of the producer property `partitioner`. The names are librdkafka's.
///
/// The topics for offsets, configurations and statuses, and a sink's dead-letter queue, always use murmur2.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum KeyPartitioner {
    /// Java's.
    #[default]
    Murmur2,
    /// librdkafka's default, CRC-32.
    Consistent,
    /// Sarama's default, and kafka-go's `Hash`.
    Fnv1a,
}

impl KeyPartitioner {
    /// Offsets store indexes into this, so its order must not change.
    pub(crate) const ALL: [Self; 3] = [Self::Murmur2, Self::Consistent, Self::Fnv1a];

    /// The partitioner of a producer with these validated properties.
    pub(crate) fn of(producer: &KafkaProperties) -> Self {
        let name = producer.get("partitioner");
        name.and_then(Self::named).unwrap_or_default()
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2_random",
            Self::Consistent => "consistent_random",
            Self::Fnv1a => "fnv1a_random",
        }
    }

    /// The partition of `key` in a topic with `count` partitions. `None` means any partition.
    pub(crate) fn partition(self, key: &[u8], count: u32) -> Option<u32> {
        self.hash(key)?.checked_rem(count)
    }

    /// A key's partition is this number modulo the partition count. `None` means any partition.
    pub(crate) fn hash(self, key: &[u8]) -> Option<u32> {
        match self {
            Self::Murmur2 => Some(murmur2(key) & 0x7fff_ffff),
            Self::Consistent => (!key.is_empty()).then(|| crc32fast::hash(key)),
            // Sarama negates a negative remainder, whereas Java clears the sign bit.
            Self::Fnv1a => Some(fnv1a(key).cast_signed().unsigned_abs()),
        }
    }
}

pub(crate) fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c_u32 ^ data.len() as u32;
    let (words, rest) = data.as_chunks::<4>();
    for word in words {
        let k = u32::from_le_bytes(*word).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (k ^ (k >> 24)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (at, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * at);
        }
        hash = hash.wrapping_mul(M);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(M);
    hash ^ (hash >> 15)
}
