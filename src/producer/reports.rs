//! The callbacks of one client: delivery reports, errors and log lines.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Headers, Message};
use rdkafka::producer::{DeliveryResult, ProducerContext};

use super::ack::{Acks, LAST};
use super::refusal::{Refusal, Refusals};
use super::spans::Spans;
use crate::kafka::{self, ClientTrouble, Rebootstrap, Rebootstraps};

/// What is heard of the records.
pub(super) struct Reports {
    pub(super) acks: Arc<Acks>,
    pub(super) trouble: ClientTrouble,
    failed: AtomicBool,
    refusals: Mutex<Refusals>,
    /// Established connections that were lost.
    pub(super) disconnects: AtomicU64,
    /// Nobody takes reports any more.
    pub(super) ended: AtomicBool,
    rebootstrap: Rebootstrap,
    /// `None`: traces are off.
    pub(super) spans: Option<Arc<Spans>>,
}

impl Rebootstraps for Reports {
    fn rebootstrap(&self) -> &Rebootstrap {
        &self.rebootstrap
    }

    fn abandoned(&self) {
        self.ended.store(true, Ordering::Release);
        self.fail();
    }
}

impl Reports {
    pub(super) fn new(acks: Arc<Acks>, spans: Option<Arc<Spans>>) -> Self {
        Self {
            acks,
            trouble: ClientTrouble::default(),
            failed: AtomicBool::new(false),
            refusals: Mutex::default(),
            disconnects: AtomicU64::new(0),
            ended: AtomicBool::new(false),
            rebootstrap: Rebootstrap::default(),
            spans,
        }
    }

    pub(super) fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The broker's message is left out: `rd_kafka_message_produce_errstr` points into a response that
    /// librdkafka 2.16 has freed by now.
    pub(super) fn refuse(&self, code: Code, message: &impl Message, mark: usize) {
        let headers = message.headers();
        let event_id = headers.and_then(|headers| {
            let id = headers.iter().find(|header| header.key == "id")?;
            Some(String::from_utf8_lossy(id.value?).into_owned())
        });
        let header_bytes = headers.map_or(0, |headers| {
            headers
                .iter()
                .map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len))
                .sum()
        });
        let refusal = Refusal {
            code,
            place: self.acks.place(mark),
            topic: message.topic().to_owned(),
            partition: message.partition(),
            event_id,
            bytes: message.key().map_or(0, <[u8]>::len)
                + message.payload().map_or(0, <[u8]>::len)
                + header_bytes,
        };
        self.refusals().add(refusal, message.key());
        self.fail();
    }

    /// Whether anything was refused or the producer died.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    pub(super) fn fail(&self) {
        self.failed.store(true, Ordering::Release);
        self.acks.changed.notify_one();
    }
}

impl ClientContext for Reports {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        if matches!(level, RDKafkaLogLevel::Debug) {
            if facility == "FAIL"
                && message.contains("in state UP")
                && message.contains("(_TRANSPORT)")
            {
                self.disconnects.fetch_add(1, Ordering::Relaxed);
                self.acks.changed.notify_one();
            }
        } else {
            self.trouble.remark(level, facility, message);
        }
        kafka::log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = kafka::code_of(&error);
        self.rebootstrap.hear(code);
        // The second is a broker's refusal, which the report of the record tells better.
        if !matches!(code, Code::Fatal | Code::GaplessGuarantee) {
            kafka::hear(&self.trouble, &error, reason);
        }
        // The second is the answer to the request for a producer id, which librdkafka repeats for
        // ever while the records wait in silence.
        if matches!(code, Code::Fatal | Code::ClusterAuthorizationFailed) {
            self.fail();
        }
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, mark: usize) {
        if let Some(spans) = &self.spans {
            spans.end(result, mark & !LAST);
        }
        match result {
            Ok(message) => {
                self.trouble.clear();
                self.acks.acknowledge(mark);
                if mark & LAST != 0 {
                    self.acks
                        .acknowledge_batch(message.topic(), message.partition());
                }
            }
            Err((error, message)) => {
                self.refuse(kafka::code_of(error), message, mark);
            }
        }
    }
}
