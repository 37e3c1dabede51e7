//! A producer that sends all partitions of a broker in one request.
//!
//! `wire` encodes the messages, `machine` decides what to send, `link` has the connections, and
//! `driver` runs them on a thread. This file adapts the driver to the records and delivery reports
//! of the producer.
//!
//! A frozen broker closes no connection. So the transport follows the leaders that `watch` finds, polls the
//! metadata while a broker is silent, and disconnects from one that is no longer listed.

mod driver;
mod link;
mod machine;
mod settings;
#[cfg(test)]
mod simulation;
mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::time::Instant;

pub(super) use driver::TransactionError;
use driver::{Driver, Reporter};
pub(super) use link::probe;
pub(super) use machine::FoundTopic;
pub(super) use settings::TransportSettings;
#[cfg(feature = "fuzzing")]
pub(crate) use wire::fuzzing::check_responses;
pub(super) use wire::{BatchBuilder, Compression, Compressor, Record as WireRecord};

use super::ack::LAST;
use super::client::reports::Reports;
use super::dispatcher::queued::{NO_OFFSET, QueuedRecord, RecordArena, Tracking};
use super::transaction::PositionRecord;
use crate::common::error::Failure;
use crate::common::record::Record;
use crate::kafka::{ClientErrors, KeyPartitioner};

/// The batching transport of one client.
pub(super) struct Batching {
    pub(super) driver: Driver<QueuedRecord>,
    /// Whether records were handed over since the last flush.
    has_unflushed: AtomicBool,
}

impl Batching {
    /// Starts the thread, which connects in the background.
    pub(super) fn start(
        settings: TransportSettings,
        reports: Arc<Reports>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            driver: Driver::start(settings, reports)?,
            has_unflushed: AtomicBool::new(false),
        })
    }

    /// Hands over consecutive records of a partition. The dispatcher is notified when the last one
    /// is acknowledged.
    pub(super) fn send(&self, topic: &Arc<str>, partition: i32, mut records: Vec<QueuedRecord>) {
        if let Some(last) = records.last_mut() {
            last.tracking.opaque |= LAST;
        }
        self.driver.send(topic, partition, records);
        self.has_unflushed.store(true, Ordering::Relaxed);
    }

    /// Hands over an offset record, for the partition in which Connect expects it.
    pub(super) fn send_position(&self, position: &PositionRecord, opaque: usize) {
        let record = Record {
            topic: position.topic.as_str().into(),
            partition: None,
            key: Some(position.key.as_slice().into()),
            value: Some(position.value.as_slice().into()),
            headers: Default::default(),
            timestamp_ms: None,
        };
        let tracking = Tracking {
            queued_at: Instant::now(),
            size: record.size(),
            opaque,
            alone: false,
        };
        let copy = RecordArena::default().copy(&record, tracking);
        let topic = Arc::from(position.topic.as_str());
        let hash = KeyPartitioner::Murmur2.hash(&position.key);
        self.driver
            .send_by_hash(&topic, hash.unwrap_or_default(), copy);
        self.has_unflushed.store(true, Ordering::Relaxed);
    }

    /// Sends the records that wait for `linger.ms` or for their transaction's commit.
    pub(super) fn flush(&self) {
        if self.has_unflushed.swap(false, Ordering::Relaxed) {
            self.driver.flush();
        }
    }
}

impl machine::Record for QueuedRecord {
    fn content(
        &self,
        now_ms: i64,
    ) -> wire::Record<'_, impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)>> {
        let content = QueuedRecord::content(self);
        wire::Record {
            key: content.key,
            value: content.value,
            headers: content.headers,
            // librdkafka also replaces 0, and the transport must not change a record.
            timestamp_ms: content.timestamp_ms.filter(|ms| *ms != 0).unwrap_or(now_ms),
        }
    }

    fn size(&self) -> usize {
        self.tracking.size
    }

    fn is_alone(&self) -> bool {
        self.tracking.alone
    }
}

impl Reporter<QueuedRecord> for Reports {
    fn delivered(&self, topic: &str, partition: i32, base_offset: i64, records: &[QueuedRecord]) {
        self.errors.clear();
        for (record, offset) in records.iter().zip(base_offset..) {
            let opaque = record.tracking.opaque;
            if let Some(spans) = &self.spans {
                let message = record.to_message(topic, partition, offset);
                spans.end(&message, Ok(()), opaque & !LAST);
            }
            self.acks.acknowledge(opaque);
            if opaque & LAST != 0 {
                self.acks.acknowledge_batch(topic, partition, offset);
            }
        }
    }

    fn rejected(&self, topic: &str, partition: i32, code: Code, record: &QueuedRecord) {
        let opaque = record.tracking.opaque;
        let message = record.to_message(topic, partition, NO_OFFSET);
        if let Some(spans) = &self.spans {
            spans.end(&message, Err(code), opaque & !LAST);
        }
        self.record_rejection(code, &message, opaque);
    }

    fn errors(&self) -> &ClientErrors {
        &self.errors
    }

    fn disconnected(&self) {
        self.acks.changed.notify_one();
    }

    fn failed(&self) {
        self.fail();
    }
}
