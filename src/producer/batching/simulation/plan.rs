//! The settings of a run. Limits are small, so that a few records reach them.

use std::time::Duration;

use fastrand::Rng;

use super::super::machine::{BackoffRange, Config, TransactionConfig};
use super::super::wire::Compression;
use super::broker::Mode;
use super::model::LAST_EPOCH;
use crate::kafka::Address;

pub(super) const TOPICS: [&str; 2] = ["orders", "offsets"];
pub(super) const PARTITIONS_PER_TOPIC: usize = 2;
pub(super) const PARTITIONS: usize = TOPICS.len() * PARTITIONS_PER_TOPIC;
pub(super) const HOST: &str = "broker";

/// Identifies a broker, and is also its port. The first is 1.
pub(super) type Node = u16;

/// The model numbers the partitions of all topics consecutively.
pub(super) fn partition_index(topic: &str, partition: i32) -> usize {
    let topic = TOPICS.iter().position(|name| *name == topic).unwrap();
    topic * PARTITIONS_PER_TOPIC + usize::try_from(partition).unwrap()
}

pub(super) fn topic_of(index: usize) -> &'static str {
    TOPICS[index / PARTITIONS_PER_TOPIC]
}

pub(super) fn partition_of(index: usize) -> i32 {
    i32::try_from(index % PARTITIONS_PER_TOPIC).unwrap()
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, options: &[T]) -> T {
    options[rng.usize(..options.len())]
}

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) mode: Mode,
    pub(super) brokers: Node,
    /// How many partitions get records. The last one is reserved for offset records.
    pub(super) busy_partitions: usize,
    pub(super) old_timestamp_percent: u8,
    /// Of the first producer. A broker requires 0 from later epochs.
    pub(super) first_sequence: i32,
    pub(super) previous_epoch: i16,
    pub(super) config: Config,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let millis = Duration::from_millis;
        let mode = pick(rng, &[Mode::Idempotent, Mode::Transactional]);
        let brokers = rng.u16(1..=3);
        let backoff = BackoffRange {
            initial: millis(pick(rng, &[1, 20])),
            max: millis(200),
        };
        let address = |port| Address {
            host: HOST.to_owned(),
            port,
        };
        let config = Config {
            bootstrap: (1..=brokers.min(2)).map(address).collect(),
            client_id: "walpost".to_owned(),
            transactions: (mode == Mode::Transactional).then(|| TransactionConfig {
                id: "connector".to_owned(),
                timeout: millis(pick(rng, &[600, 600_000, 600_000])),
            }),
            compression: Compression::None,
            linger: millis(pick(rng, &[0, 5])),
            batch_bytes: pick(rng, &[250, 10_000]),
            batch_records: pick(rng, &[1, 2, 100]),
            request_bytes: pick(rng, &[400, 100_000]),
            max_in_flight: pick(rng, &[1, 5, 10, 10]),
            request_timeout: millis(30_000),
            retry_backoff: backoff,
            reconnect_backoff: backoff,
            metadata_max_age: millis(pick(rng, &[100, 900_000])),
            metadata_propagation: millis(600_000),
        };
        let near_overflow = i32::MAX - rng.i32(0..10);
        Self {
            mode,
            brokers,
            busy_partitions: pick(rng, &[1, PARTITIONS - 1]),
            old_timestamp_percent: pick(rng, &[0, 0, 30]),
            first_sequence: pick(rng, &[0, near_overflow]),
            previous_epoch: pick(rng, &[0, LAST_EPOCH - 1]),
            config,
        }
    }
}
