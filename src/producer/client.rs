//! One librdkafka producer, with the settings that make the guarantees.
//!
//! librdkafka queues what it is given, sends it in order per partition, retries by itself, and says
//! of each record exactly once what became of it, when polled. A record that is refused takes its
//! batch with it and ends the producer, so that nothing overtakes it; the next one reads it again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::{OwnedMessage, Timestamp};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, PurgeConfig};

use super::ack::{Acks, LAST};
use super::batch_size::BatchSize;
use super::queued::QueuedRecord;
use super::refusal::Refusal;
use super::reports::Reports;
use super::spans::Spans;
use super::transaction::PositionRecord;
use crate::error::Failure;
use crate::kafka::{self, ClientTrouble, PolledProducer, Settings};
use crate::record::{Origin, Record};

/// How long a batch may wait to fill. At 1,000 records/s this adds under a millisecond to the median
/// that no wait at all has, and takes half its tail away; under load batches fill while earlier ones
/// are in flight, and a longer wait gains nothing.
const LINGER_MS: &str = "1";

/// Requests in flight per connection: the most with which an idempotent producer keeps order.
const IN_FLIGHT: &str = "5";

/// Records refused for the size of their batch are tried again in batches this much smaller.
const SHRINK: usize = 8;

/// Settings of the producer over the user's.
pub(super) fn complete(
    settings: &mut Settings,
    create_topics_ourselves: bool,
    batch_size: &BatchSize,
) {
    for (name, value) in [
        ("enable.idempotence", "true"),
        ("acks", "all"),
        // A record given up on would be a gap; trouble is shown instead.
        ("message.timeout.ms", "0"),
        // After a batch that a broker refuses nothing behind it is sent: the order of first
        // deliveries is kept, and with it the order by aggregate of dead letters.
        ("enable.gapless.guarantee", "true"),
        // The producer's own limits bound memory, so these must not be met first.
        ("queue.buffering.max.messages", "0"),
        ("queue.buffering.max.kbytes", "2147483647"),
    ] {
        settings.force(name, value);
    }
    for (name, value) in [
        ("partitioner", "murmur2_random"),
        ("batch.num.messages", "100000"),
        ("linger.ms", LINGER_MS),
        ("max.in.flight", IN_FLIGHT),
    ] {
        settings.default(name, value);
    }
    settings.default("message.max.bytes", &kafka::RECORD_BYTES.to_string());
    settings.default("batch.size", &kafka::BATCH_BYTES.to_string());
    if let Some(learned) = batch_size.learned() {
        settings.force("batch.size", &learned.to_string());
    }
    settings.log_every_disconnect();
    if create_topics_ourselves {
        settings.force("allow.auto.create.topics", "false");
    }
}

/// One client of the pool.
pub(super) struct Client {
    polled: PolledProducer<Reports>,
    batch_bytes: usize,
    batch_size: BatchSize,
}

impl Client {
    /// Creates the client and starts its thread; connects in the background.
    pub(super) fn start(
        settings: &Settings,
        acks: Arc<Acks>,
        batch_size: BatchSize,
    ) -> Result<Self, Failure> {
        let spans = Spans::new(settings.get("client.id").unwrap_or_default());
        Ok(Self {
            polled: PolledProducer::start(settings, Reports::new(acks, spans.map(Arc::new)))?,
            batch_bytes: settings.number("batch.size").unwrap_or(kafka::BATCH_BYTES),
            batch_size,
        })
    }

    /// Another client for the same producer.
    pub(super) fn sibling(&self, settings: &Settings) -> Result<Self, Failure> {
        let Reports { acks, spans, .. } = self.reports();
        Ok(Self {
            polled: PolledProducer::start(settings, Reports::new(Arc::clone(acks), spans.clone()))?,
            batch_bytes: self.batch_bytes,
            batch_size: self.batch_size.clone(),
        })
    }

    /// Copies a record for this client or a sibling, and begins its span.
    pub(super) fn copy(&self, record: &Record<'_>, origin: Origin, mark: usize) -> QueuedRecord {
        if let Some(spans) = &self.reports().spans {
            spans.begin(record, origin, mark);
        }
        QueuedRecord::new(record, mark)
    }

    /// Hands one record over; never blocks. `false`: it was rejected, and the client has failed.
    pub(super) fn send(
        &self,
        (topic, partition): (&str, i32),
        record: &QueuedRecord,
        is_last: bool,
    ) -> bool {
        let mark = record.mark | if is_last { LAST } else { 0 };
        let mut ours = BaseRecord::<[u8], [u8], usize>::with_opaque_to(topic, mark);
        ours.partition = Some(partition);
        (ours.key, ours.payload, ours.headers) = record.parts();
        ours.timestamp = record.timestamp_ms;
        let Err((error, unsent)) = self.client().send(ours) else {
            return true;
        };
        let (value, key) = (unsent.payload.map(Vec::from), unsent.key.map(Vec::from));
        let (topic, time) = (topic.to_owned(), Timestamp::NotAvailable);
        let message = OwnedMessage::new(value, key, topic, time, partition, 0, unsent.headers);
        self.reports()
            .refuse(kafka::code_of(&error), &message, mark);
        false
    }

    /// How many established connections it has lost.
    pub(super) fn disconnects(&self) -> u64 {
        self.reports().disconnects.load(Ordering::Relaxed)
    }

    /// Hands over the record of a position; never blocks.
    pub(super) fn send_position(&self, record: &PositionRecord, mark: usize) -> Result<(), Code> {
        let ours = BaseRecord::<[u8], [u8], usize>::with_opaque_to(&record.topic, mark)
            .key(&record.key)
            .payload(&record.value);
        match self.client().send(ours) {
            Ok(()) => Ok(()),
            Err((error, _)) => Err(kafka::code_of(&error)),
        }
    }

    /// The librdkafka client, for metadata and transactions.
    pub(super) fn client(&self) -> &Arc<BaseProducer<Reports>> {
        self.polled.client()
    }

    fn reports(&self) -> &Reports {
        self.client().client().context()
    }

    /// What librdkafka is struggling with.
    pub(super) fn trouble(&self) -> &ClientTrouble {
        &self.reports().trouble
    }

    /// Whether anything was refused or the producer died.
    pub(super) fn has_failed(&self) -> bool {
        self.reports().has_failed()
    }

    /// Ends the producer.
    pub(super) fn fail(&self) {
        self.reports().fail();
    }

    /// Whether a record was refused that is itself to blame.
    pub(super) fn has_culprit(&self) -> bool {
        self.first_refusal()
            .is_some_and(|refusal| !refusal.is_consequence())
    }

    /// The error that ended the client, and librdkafka's words for it.
    pub(super) fn fatal(&self) -> Option<(Code, String)> {
        self.client().client().fatal_error()
    }

    /// Gives up everything that is queued or in flight.
    pub(super) fn purge(&self) {
        self.client()
            .purge(PurgeConfig::default().queue().inflight());
    }

    /// Records whose report has not been taken yet.
    pub(super) fn unreported(&self) -> i32 {
        self.client().in_flight_count()
    }

    fn first_refusal(&self) -> Option<Refusal> {
        self.reports().refusals().first.clone()
    }

    /// Orders failed clients: the earliest rejected record, then a client's own error, then purges.
    pub(super) fn failure_rank(&self) -> (u8, u64) {
        match self.first_refusal().map(|refusal| refusal.rank()) {
            Some((false, batch)) => (0, batch),
            _ if self.fatal().is_some() || self.trouble().hopeless().is_some() => (1, 0),
            Some((true, batch)) => (2, batch),
            None => (3, u64::from(!self.has_failed())),
        }
    }

    /// Why it failed: the first refusal in order, a fatal error, or the thread's end.
    pub(super) fn failure(&self) -> Failure {
        let reports = self.reports();
        let first = self.first_refusal();
        let fatal = self.fatal();
        if let Some(refusal) = first.filter(|first| fatal.is_none() || !first.is_consequence()) {
            return self
                .shrink(&refusal)
                .unwrap_or_else(|| refusal.into_failure());
        }
        // With the sequence state lost a fresh producer has none.
        let spoken = fatal.or_else(|| reports.trouble.hopeless());
        if let Some((code, text)) = spoken {
            return kafka::failed_with(&format!("produce to Kafka: {text}"), code);
        }
        if reports.ended.load(Ordering::Acquire) {
            return Failure::retriable("the delivery report thread has ended");
        }
        let aside = reports.trouble.aside();
        Failure::retriable(format!("produce to Kafka: the producer has ended{aside}"))
    }

    /// A batch was rejected as a whole: which record is to blame, if any, shows only in smaller
    /// batches. `None` when it is this one.
    fn shrink(&self, refusal: &Refusal) -> Option<Failure> {
        let refusals = self.reports().refusals();
        match (refusal.code, refusals.suspects(refusal)) {
            (Code::MessageSizeTooLarge | Code::MessageBatchTooLarge, Some(_))
                if self.batch_bytes > refusal.bytes.max(1) =>
            {
                Some(self.make_smaller(&refusal.topic, (self.batch_bytes / SHRINK).max(1)))
            }
            (Code::InvalidRecord | Code::InvalidTimestamp, Some(suspects)) => {
                self.batch_size.suspect(suspects);
                Some(Failure::retriable(format!(
                    "produce {} records to topic {:?}: {}; the broker does not name the invalid one",
                    suspects.len(),
                    refusal.topic,
                    kafka::describe(refusal.code)
                )))
            }
            _ => {
                self.batch_size.clear_suspects();
                None
            }
        }
    }

    /// Makes batches as small as `topic` wants them, which takes a new producer.
    pub(super) fn fit(&self, topic: &str, bytes: usize) -> Result<(), Failure> {
        match bytes < self.batch_bytes {
            true => Err(self.make_smaller(topic, bytes)),
            false => Ok(()),
        }
    }

    fn make_smaller(&self, topic: &str, bytes: usize) -> Failure {
        self.batch_size.limit(bytes);
        Failure::retriable(format!(
            "batches of up to {} bytes are larger than max.message.bytes of topic {topic:?}; they \
             hold up to {bytes} bytes from now on",
            self.batch_bytes
        ))
    }
}
