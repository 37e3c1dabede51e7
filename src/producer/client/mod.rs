//! One librdkafka handle and its transport, with the settings that the delivery guarantees depend on.
//!
//! librdkafka queues records, sends them in order per partition, retries by itself, and gives
//! exactly one delivery report per record when polled. A rejected record fails its batch and the
//! producer, so that no record overtakes it. The next attempt reads it again.
//!
//! Java's `batch.size=16384` is not applied, because it would cost most of the throughput.

pub(super) mod choice;
mod rejection;
pub(super) mod reports;
mod spans;
pub(super) mod transport;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, PurgeConfig};

use super::Anomalies;
use super::ack::{Acks, LAST};
use super::batch_size::BatchSize;
use super::batching::{Batching, FoundTopic};
use super::dispatcher::queued::{NO_OFFSET, QueuedRecord};
use super::transaction::PositionRecord;
use crate::common::error::{Failure, Restart};
use crate::common::foreign::TopicHandle;
use crate::common::log::{CodedMessage, LogCode};
use crate::common::record::{Origin, Record};
use crate::kafka::{self, CachedClusterId, ClientErrors, KafkaTools, PolledProducer, Settings};
use rejection::Rejection;
use reports::Reports;
use spans::Spans;
use transport::{Transport, batching_settings, lookup_settings};

/// How long a batch may wait to fill. At 1,000 records/s this adds less than a millisecond to the
/// median latency and halves the tail. Under load, batches fill while earlier ones are in flight,
/// so a longer wait gains nothing.
const LINGER_MS: &str = "1";

/// Requests in flight per connection: the most with which an idempotent producer keeps order.
const MAX_IN_FLIGHT: &str = "5";

/// A batch that was rejected as too large is retried with the batch size divided by this.
const SHRINK_FACTOR: usize = 8;

/// Applies the producer's mandatory settings and defaults to the user's settings.
pub(super) fn apply_settings(
    settings: &mut Settings,
    create_topics_ourselves: bool,
    batch_size: &BatchSize,
) {
    for (name, value) in [
        ("enable.idempotence", "true"),
        ("acks", "all"),
        // A timed-out record would be a gap, so retry forever and report the error.
        ("message.timeout.ms", "0"),
        // Send nothing after a rejected batch. This keeps the order of first deliveries, and with
        // it the ordering by aggregate of dead letters.
        ("enable.gapless.guarantee", "true"),
        // The producer's own limits bound memory, so librdkafka's must never be reached first.
        ("queue.buffering.max.messages", "0"),
        ("queue.buffering.max.kbytes", "2147483647"),
    ] {
        settings.force(name, value);
    }
    for (name, value) in [
        // librdkafka partitions only offset records, which Connect expects where Java puts them.
        ("partitioner", "murmur2_random"),
        ("batch.num.messages", "100000"),
        ("linger.ms", LINGER_MS),
        ("max.in.flight", MAX_IN_FLIGHT),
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
    pub(super) transport: Transport,
    polled: PolledProducer<Reports>,
    cluster_id: CachedClusterId,
    /// `batch.size`: librdkafka splits more than this into several requests.
    pub(super) batch_bytes: usize,
    batch_size: BatchSize,
    pub(super) tools: KafkaTools,
}

impl Client {
    /// Creates the client and starts its thread; connects in the background.
    pub(super) fn start(
        settings: &Settings,
        acks: Arc<Acks>,
        batch_size: BatchSize,
    ) -> Result<Self, Failure> {
        let spans = Spans::new(settings.get("client.id").unwrap_or_default());
        let reports = Reports::new(acks, spans.map(Arc::new));
        let (transport, polled) = match batching_settings(settings)? {
            None => (
                Transport::Librdkafka,
                PolledProducer::start(settings, reports)?,
            ),
            Some(batching) => {
                let polled = PolledProducer::start(&lookup_settings(settings), reports)?;
                let reports = Arc::clone(polled.client().client().context());
                (
                    Transport::Batching(Batching::start(batching, reports)?),
                    polled,
                )
            }
        };
        Ok(Self {
            transport,
            polled,
            cluster_id: CachedClusterId::default(),
            batch_bytes: settings.number("batch.size").unwrap_or(kafka::BATCH_BYTES),
            batch_size,
            tools: KafkaTools::of(settings),
        })
    }

    /// Starts another librdkafka client that shares this one's acknowledgement tracker and spans.
    pub(super) fn start_sibling(&self, settings: &Settings) -> Result<Self, Failure> {
        let Reports { acks, spans, .. } = self.reports();
        Ok(Self {
            transport: Transport::Librdkafka,
            polled: PolledProducer::start(settings, Reports::new(Arc::clone(acks), spans.clone()))?,
            cluster_id: CachedClusterId::default(),
            batch_bytes: self.batch_bytes,
            batch_size: self.batch_size.clone(),
            tools: KafkaTools::of(settings),
        })
    }

    /// Starts a record's trace span, which its delivery report ends.
    pub(super) fn begin_span(&self, record: &Record<'_>, origin: Origin, opaque: usize) {
        if let Some(spans) = &self.reports().spans {
            spans.begin(record, origin, opaque);
        }
    }

    /// A function that passes a record to librdkafka, given whether it is the last of its batch. It never
    /// blocks, and returns `false` if the record was rejected, which fails the client.
    pub(super) fn sender(
        &self,
        topic: &str,
        partition: i32,
    ) -> impl Fn(&QueuedRecord, bool) -> bool {
        let handle = TopicHandle::new(self.client(), topic);
        move |record, is_last| {
            let opaque = record.tracking.opaque | if is_last { LAST } else { 0 };
            let produced = handle.produce(partition, record.content(), opaque);
            if let Err(code) = produced {
                let message = record.to_message(topic, partition, NO_OFFSET);
                self.reports().record_rejection(code, &message, opaque);
            }
            produced.is_ok()
        }
    }

    /// Passes the result of the librdkafka handle's lookup of a topic to the transport; never blocks.
    pub(super) fn add_topic(&self, name: &str, leaders: &[i32]) {
        if let Transport::Batching(batching) = &self.transport {
            batching.driver.add_topic(FoundTopic {
                cluster_id: self.cluster_id.get(self.client().client()),
                name: name.into(),
                leaders: leaders.to_vec(),
            });
        }
    }

    /// Passes a change of leader, which the librdkafka handle has seen, to the transport; never blocks.
    pub(super) fn move_leader(&self, topic: &Arc<str>, partition: i32, broker: i32) {
        if let Transport::Batching(batching) = &self.transport {
            batching.driver.move_leader(topic, partition, broker);
        }
    }

    /// How many established connections it has lost.
    pub(super) fn disconnects(&self) -> u64 {
        match &self.transport {
            Transport::Librdkafka => self.reports().disconnects.load(Ordering::Relaxed),
            Transport::Batching(batching) => batching.driver.disconnects(),
        }
    }

    /// Passes an offset record to the transport; never blocks.
    pub(super) fn send_position(&self, record: &PositionRecord, opaque: usize) -> Result<(), Code> {
        if let Transport::Batching(batching) = &self.transport {
            // The commit of a failed client reports the cause.
            if !self.has_failed() {
                batching.send_position(record, opaque);
            }
            return Ok(());
        }
        let ours = BaseRecord::<[u8], [u8], usize>::with_opaque_to(&record.topic, opaque)
            .key(&record.key)
            .payload(&record.value);
        match self.client().send(ours) {
            Ok(()) => Ok(()),
            Err((error, _)) => Err(kafka::code_of(&error)),
        }
    }

    /// The librdkafka client, for metadata, and for transactions if it is the transport.
    pub(super) fn client(&self) -> &Arc<BaseProducer<Reports>> {
        self.polled.client()
    }

    fn reports(&self) -> &Reports {
        self.client().client().context()
    }

    /// The errors that librdkafka has reported for this client.
    pub(super) fn errors(&self) -> &ClientErrors {
        &self.reports().errors
    }

    /// The error that is being retried, and its age. A broker's response explains a stall better than
    /// a failed connection to another broker.
    pub(super) fn retried_error(&self) -> Option<(CodedMessage, Duration)> {
        let from_broker = match &self.transport {
            Transport::Librdkafka => None,
            Transport::Batching(batching) => batching.driver.retried_error(),
        };
        from_broker.or_else(|| self.errors().current())
    }

    /// Whether a record was rejected or the client has failed for another reason.
    pub(super) fn has_failed(&self) -> bool {
        self.reports().has_failed()
    }

    /// Marks the client as failed, which ends the producer.
    pub(super) fn fail(&self) {
        self.reports().fail();
    }

    /// Whether a record was rejected for its own error, and not as a consequence of another.
    pub(super) fn has_causal_rejection(&self) -> bool {
        self.first_rejection()
            .is_some_and(|rejection| !rejection.is_consequence())
    }

    /// The topic of the first rejected record, if it was rejected for its timestamp.
    pub(super) fn topic_of_invalid_timestamp(&self) -> Option<String> {
        let rejection = self.first_rejection()?;
        (rejection.code == Code::InvalidTimestamp).then_some(rejection.topic)
    }

    /// The client's fatal error and the transport's message for it.
    pub(super) fn fatal(&self) -> Option<(Code, String)> {
        match &self.transport {
            Transport::Librdkafka => self.client().client().fatal_error(),
            Transport::Batching(batching) => batching.driver.fatal(),
        }
    }

    /// Discards all records that are queued or in flight.
    pub(super) fn purge(&self) {
        match &self.transport {
            Transport::Librdkafka => {
                let all = PurgeConfig::default().queue().inflight();
                self.client().purge(all);
            }
            Transport::Batching(batching) => batching.driver.purge(),
        }
    }

    /// The number of records whose delivery report has not been handled yet.
    pub(super) fn pending_reports(&self) -> usize {
        match &self.transport {
            Transport::Librdkafka => self.client().in_flight_count().max(0) as usize,
            Transport::Batching(batching) => batching.driver.pending(),
        }
    }

    /// Moves this client's anomalies into `all`. Returns the topics whose order is in doubt.
    pub(super) fn take_anomalies(&self, all: &mut Anomalies) -> BTreeSet<String> {
        // A sequence error that only follows a rejection is not fatal, and reorders nothing.
        let lost_sequence = matches!(self.fatal(), Some((Code::OutOfOrderSequenceNumber, _)));
        let mut rejections = self.reports().rejections.lock();
        let mut doubtful = BTreeSet::new();
        for (topic, records) in std::mem::take(&mut rejections.unconfirmed) {
            match self.transport {
                Transport::Librdkafka => doubtful.insert(topic.clone()),
                // It has seen a later batch succeed, and does not pass that batch's offset on.
                Transport::Batching(_) => all.reordered.insert(topic.clone()),
            };
            *all.unconfirmed.entry(topic).or_default() += records;
        }
        if lost_sequence {
            doubtful.append(&mut rejections.out_of_sequence);
        }
        doubtful
    }

    fn first_rejection(&self) -> Option<Rejection> {
        self.reports().rejections.lock().first.clone()
    }

    /// Orders failed clients: the earliest rejected record, then a client's own error, then purges.
    pub(super) fn failure_rank(&self) -> (u8, u64) {
        match self.first_rejection().map(|rejection| rejection.rank()) {
            Some((false, batch)) => (0, batch),
            _ if self.fatal().is_some() || self.errors().config_error().is_some() => (1, 0),
            Some((true, batch)) => (2, batch),
            None => (3, u64::from(!self.has_failed())),
        }
    }

    /// The error to report for a failed client: the first rejection, a fatal error, or the end of
    /// the poll thread.
    pub(super) fn failure(&self) -> Failure {
        let reports = self.reports();
        let first = self.first_rejection();
        let fatal = self.fatal();
        if let Some(rejection) = first.filter(|first| fatal.is_none() || !first.is_consequence()) {
            return self
                .retry_in_smaller_batches(&rejection)
                .unwrap_or_else(|| rejection.into_failure(&self.tools));
        }
        // A new producer starts without the lost sequence state.
        let reported = fatal.or_else(|| reports.errors.config_error());
        if let Some((code, text)) = reported {
            let failure = kafka::failed_with(&format!("produce to Kafka: {text}"), code);
            return match code {
                Code::ClusterAuthorizationFailed => failure.about_denied_producer_id(),
                _ => failure,
            };
        }
        if reports.ended.load(Ordering::Acquire) {
            return Failure::retriable("the delivery report thread has ended");
        }
        let aside = reports.errors.message_suffix();
        Failure::retriable(format!("produce to Kafka: the producer has ended{aside}"))
            .coded(LogCode::KafkaError)
    }

    /// If a batch was rejected as a whole, makes the next producer send smaller batches or single
    /// records, and returns a retriable failure. `None` if the rejected record itself is the cause.
    fn retry_in_smaller_batches(&self, rejection: &Rejection) -> Option<Failure> {
        let rejections = self.reports().rejections.lock();
        match (rejection.code, rejections.suspects(rejection)) {
            (Code::MessageSizeTooLarge | Code::MessageBatchTooLarge, Some(_))
                if self.batch_bytes > rejection.bytes.max(1) =>
            {
                let bytes = (self.batch_bytes / SHRINK_FACTOR).max(1);
                self.batch_size.set_max_bytes(bytes);
                let failure = Failure::retriable(format!(
                    "batches of up to {} bytes are larger than max.message.bytes of topic {:?}; they \
                     hold up to {bytes} bytes from now on",
                    self.batch_bytes, rejection.topic
                ));
                Some(failure.restarting(Restart::SmallerBatches))
            }
            (Code::InvalidRecord | Code::InvalidTimestamp, Some(suspects)) => {
                self.batch_size.suspect(suspects);
                let failure = Failure::retriable(format!(
                    "produce {} records to topic {:?}: {}; the broker does not name the invalid one",
                    suspects.len(),
                    rejection.topic,
                    kafka::describe(rejection.code)
                ));
                Some(failure.restarting(Restart::SmallerBatches))
            }
            _ => {
                self.batch_size.clear_suspects();
                None
            }
        }
    }
}
