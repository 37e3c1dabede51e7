//! Messages are compared with bytes from Kafka's Java client, and batches with kafka-protocol.

mod batches;
mod requests;
mod responses;

use proptest::test_runner::{Config, RngSeed};

use super::read_back::ReadRecord;
use super::{BatchBuilder, BatchIdentity, ProducerId, Record, Topic};

const CORRELATION_ID: i32 = 7;
const PRODUCER: ProducerId = ProducerId { id: 5, epoch: 6 };
const IDENTITY: BatchIdentity = BatchIdentity {
    producer: PRODUCER,
    base_sequence: 9,
    transactional: true,
};

fn seeded(cases: u32) -> Config {
    Config {
        rng_seed: RngSeed::Fixed(1),
        cases,
        ..Config::default()
    }
}

fn orders<P>(partition: P) -> Vec<Topic<P>> {
    vec![Topic {
        name: "orders".into(),
        partitions: vec![partition],
    }]
}

fn record(key: Option<&str>, value: Option<&str>, timestamp_ms: i64) -> ReadRecord {
    ReadRecord {
        key: key.map(Vec::from),
        value: value.map(Vec::from),
        headers: Vec::new(),
        timestamp_ms,
    }
}

fn try_push(builder: &mut BatchBuilder, record: &ReadRecord, max_bytes: usize) -> bool {
    let headers = record.headers.iter();
    let record = Record {
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: headers.map(|(name, value)| (name.as_slice(), value.as_deref())),
        timestamp_ms: record.timestamp_ms,
    };
    builder.try_push(record, max_bytes)
}

fn build(records: &[ReadRecord]) -> BatchBuilder {
    let mut builder = BatchBuilder::with_capacity(0);
    for record in records {
        assert!(try_push(&mut builder, record, usize::MAX));
    }
    builder
}
