//! The callbacks of one client: delivery reports, errors and log lines.
//!
//! When a request succeeds, librdkafka also reports the partition's earlier, rejected requests as
//! delivered, without offsets. Such a report fails the attempt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Headers, Message};
use rdkafka::producer::{DeliveryResult, ProducerContext};

use super::rejection::{Rejection, Rejections};
use super::spans::Spans;
use crate::common::event_id::decode_event_id;
use crate::kafka::{self, ClientErrors, Rebootstrap, RebootstrapContext};
use crate::producer::ack::{Acks, LAST};
use crate::producer::transaction::end_txn::EndTxnLog;

/// The librdkafka context of one client, which collects its delivery reports and errors.
pub(in crate::producer) struct Reports {
    pub(in crate::producer) acks: Arc<Acks>,
    pub(in crate::producer) errors: ClientErrors,
    failed: AtomicBool,
    pub(super) rejections: Mutex<Rejections>,
    /// Established connections that were lost.
    pub(in crate::producer) disconnects: AtomicU64,
    pub(in crate::producer) end_txn: EndTxnLog,
    /// The poll thread has stopped.
    pub(super) ended: AtomicBool,
    rebootstrap: Rebootstrap,
    /// `None` if tracing is disabled.
    pub(in crate::producer) spans: Option<Arc<Spans>>,
}

impl RebootstrapContext for Reports {
    fn rebootstrap(&self) -> &Rebootstrap {
        &self.rebootstrap
    }

    fn on_polling_stopped(&self) {
        self.ended.store(true, Ordering::Release);
        self.fail();
    }
}

impl Reports {
    pub(super) fn new(acks: Arc<Acks>, spans: Option<Arc<Spans>>) -> Self {
        Self {
            acks,
            errors: ClientErrors::default(),
            failed: AtomicBool::new(false),
            rejections: Mutex::default(),
            disconnects: AtomicU64::new(0),
            end_txn: EndTxnLog::default(),
            ended: AtomicBool::new(false),
            rebootstrap: Rebootstrap::default(),
            spans,
        }
    }

    /// Records a rejected record and fails the client. The broker's message is left out:
    /// `rd_kafka_message_produce_errstr` points into a response that librdkafka 2.16 has freed by
    /// now.
    pub(in crate::producer) fn record_rejection(
        &self,
        code: Code,
        message: &impl Message,
        opaque: usize,
    ) {
        let headers = message.headers();
        let event_id = headers.and_then(|headers| {
            let id = headers.iter().find(|header| header.key == "id")?;
            Some(decode_event_id(id.value?).into_owned())
        });
        let header_bytes = headers.map_or(0, |headers| {
            headers
                .iter()
                .map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len))
                .sum()
        });
        let rejection = Rejection {
            code,
            location: self.acks.locate(opaque),
            topic: message.topic().to_owned(),
            partition: message.partition(),
            event_id,
            bytes: message.key().map_or(0, <[u8]>::len)
                + message.payload().map_or(0, <[u8]>::len)
                + header_bytes,
        };
        self.rejections.lock().add(rejection, message.key());
        self.fail();
    }

    /// Whether a record was rejected or the client has failed for another reason.
    pub(in crate::producer) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    pub(in crate::producer) fn fail(&self) {
        self.failed.store(true, Ordering::Release);
        self.acks.changed.notify_one();
    }
}

impl ClientContext for Reports {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        if matches!(level, RDKafkaLogLevel::Debug) {
            self.end_txn.on_debug_line(facility, message);
            if facility == "FAIL"
                && message.contains("in state UP")
                && message.contains("(_TRANSPORT)")
            {
                self.disconnects.fetch_add(1, Ordering::Relaxed);
                self.acks.changed.notify_one();
            }
        } else {
            let text = self.rebootstrap.without_wrong_guess(message);
            self.errors.record_log_line(level, facility, &text);
        }
        kafka::log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = kafka::code_of(&error);
        self.rebootstrap.on_error(code);
        // `GaplessGuarantee` follows a broker's rejection, which the record's delivery report
        // describes better.
        if !matches!(code, Code::Fatal | Code::GaplessGuarantee) {
            kafka::record_client_error(&self.errors, &self.rebootstrap, &error, reason);
        }
        // `ClusterAuthorizationFailed` is the response to InitProducerId, which librdkafka would
        // retry forever without failing any record.
        if matches!(code, Code::Fatal | Code::ClusterAuthorizationFailed) {
            self.fail();
        }
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, opaque: usize) {
        let (message, outcome) = kafka::delivery_outcome(result);
        if let Some(spans) = &self.spans {
            spans.end(message, outcome, opaque & !LAST);
        }
        match outcome {
            Ok(()) => {
                self.errors.clear();
                self.acks.acknowledge(opaque);
            }
            // The partition's next offset shows whether the broker has stored it.
            Err(kafka::UNCONFIRMED) => self.record_rejection(kafka::UNCONFIRMED, message, opaque),
            Err(code) => return self.record_rejection(code, message, opaque),
        }
        if opaque & LAST != 0 {
            self.acks
                .acknowledge_batch(message.topic(), message.partition(), message.offset());
        }
    }
}
