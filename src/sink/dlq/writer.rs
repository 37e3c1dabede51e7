//! Writes events that the read model's database rejects to the dead-letter topic.

use std::fmt;

use rdkafka::message::{
    BorrowedHeaders, BorrowedMessage, Header, Headers as _, Message as _, OwnedHeaders,
};
use rdkafka::producer::BaseRecord;

use super::blocks::{Aggregate, Block, LetterPosition};
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::config::{DeadLetters, EventHeaders, SinkConnector};
use crate::deadletter::{Audit, Cause, LetterId, Log};
use crate::kafka::{LoggingContext, PolledProducer, RECORD_BYTES, Role, Settings, failed_with};
use crate::sink::consume::event::{DECODED, Event, ONLY_KEY, event_label};

/// A producer for a sink's dead-letter topic and its audit topic.
pub(in crate::sink) struct DlqWriter {
    connector: String,
    header_names: EventHeaders,
    topics: DeadLetters,
    producer: PolledProducer<LoggingContext>,
}

/// A rejected event to write to the dead-letter topic.
pub(in crate::sink) struct RejectedEvent<'r> {
    pub(in crate::sink) content: LetterContent<'r>,
    /// The record that carried the event, or that released it from `inbox_waiting`.
    pub(in crate::sink) origin: Origin<'r>,
    /// The event id.
    pub(in crate::sink) id: &'r str,
    pub(in crate::sink) event_type: Option<&'r str>,
    pub(in crate::sink) cause: Cause,
    /// Why it was rejected. Contains no data from the event.
    pub(in crate::sink) reason: &'r str,
    /// What it blocks.
    pub(in crate::sink) aggregate: Option<Aggregate>,
}

impl RejectedEvent<'_> {
    /// The same id that `dlq::decode` derives from the record's headers.
    fn letter_id(&self) -> LetterId {
        let origin = &self.origin;
        let partition = origin.partition.to_string();
        let offset = origin.offset.to_string();
        LetterId::of(&[origin.topic, &partition, &offset, self.id])
    }
}

impl fmt::Display for RejectedEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin = &self.origin;
        write!(
            f,
            "{}, topic {:?}, partition {}, offset {}",
            event_label(self.id, self.event_type),
            origin.topic,
            origin.partition,
            origin.offset
        )
    }
}

/// The content of a dead-letter record.
pub(in crate::sink) enum LetterContent<'r> {
    /// The original record, and its decoded key if that is Avro.
    Record(&'r BorrowedMessage<'r>, Option<&'r str>),
    /// An event from `inbox_waiting`, whose original record is not available.
    WaitingEvent(&'r Event<'r>),
}

/// The topic, partition, offset and timestamp of a record.
pub(in crate::sink) struct Origin<'r> {
    pub(in crate::sink) topic: &'r str,
    pub(in crate::sink) partition: i32,
    pub(in crate::sink) offset: i64,
    pub(in crate::sink) time_ms: Option<i64>,
}

impl<'r> Origin<'r> {
    pub(in crate::sink) fn of(record: &'r BorrowedMessage<'_>) -> Self {
        Self {
            topic: record.topic(),
            partition: record.partition(),
            offset: record.offset(),
            time_ms: record.timestamp().to_millis(),
        }
    }
}

impl DlqWriter {
    /// Creates the dead-letter and audit topics if they are missing, and starts the producer.
    pub(in crate::sink) async fn open(
        sink: &SinkConnector,
        topics: &DeadLetters,
    ) -> Result<Self, Failure> {
        let log = Log::new(&sink.name, topics, &sink.producer);
        log.create(true).await?;
        let client_id = format!("walpost-dead-letters-{}", sink.name);
        let mut settings = Settings::translate(&sink.producer, Role::Producer, &client_id)?;
        for (name, value) in [
            ("enable.idempotence", "true"),
            ("acks", "all"),
            ("linger.ms", "0"),
            ("partitioner", "murmur2_random"),
            ("message.timeout.ms", "60000"),
        ] {
            settings.force(name, value);
        }
        settings.default("message.max.bytes", &RECORD_BYTES.to_string());
        Ok(Self {
            connector: sink.name.clone(),
            header_names: sink.headers.clone(),
            topics: topics.clone(),
            producer: PolledProducer::start(&settings, LoggingContext::default())?,
        })
    }

    /// Writes dead-letter records in order, and waits once for all of them. Returns the block of each.
    pub(in crate::sink) async fn write(
        &self,
        events: &[RejectedEvent<'_>],
        database_time_us: Option<i64>,
    ) -> Result<Vec<Option<Block>>, Failure> {
        let topic = &self.topics.topic;
        let deliveries = events.iter().map(|rejected| {
            let headers = self.headers(rejected, database_time_us);
            let (key, value) = match rejected.content {
                LetterContent::Record(record, _) => (record.key(), record.payload()),
                LetterContent::WaitingEvent(event) => (
                    event.key.as_deref().map(str::as_bytes),
                    match &event.original {
                        Some(original) => original.value.as_deref(),
                        None => event.payload.as_deref().map(str::as_bytes),
                    },
                ),
            };
            self.producer.enqueue(|sender| {
                let mut letter =
                    BaseRecord::<[u8], [u8], _>::with_opaque_to(topic, sender).headers(headers);
                letter.key = key;
                letter.payload = value;
                letter.timestamp = rejected.origin.time_ms;
                letter
            })
        });
        let deliveries = Vec::from_iter(deliveries);
        let mut blocks = Vec::new();
        for (rejected, delivery) in events.iter().zip(deliveries) {
            let written = delivery.wait().await.map_err(|code| {
                failed_with(
                    &format!("{rejected}: write to dead-letter topic {topic:?}"),
                    code,
                )
            })?;
            let position = LetterPosition {
                offset: written.offset,
                partition: written.partition,
            };
            let block = |it| Block::new(it, (rejected.letter_id(), position), rejected.id);
            blocks.push(rejected.aggregate.map(block));
        }
        Ok(blocks)
    }

    /// Writes audit records, and waits once for all of them.
    pub(super) async fn write_audits(&self, audits: &[Audit]) -> Result<(), Failure> {
        let topic = self.topics.audit_topic();
        let mut deliveries = Vec::new();
        for audit in audits {
            let record = audit.record(&topic);
            deliveries.push(self.producer.enqueue(|sender| {
                let mut message = BaseRecord::<[u8], [u8], _>::with_opaque_to(&topic, sender);
                message.key = record.key.as_deref();
                message.payload = record.value.as_deref();
                message
            }));
        }
        for delivery in deliveries {
            let delivered = delivery.wait().await;
            delivered
                .map_err(|code| failed_with(&format!("write to audit topic {topic:?}"), code))?;
        }
        Ok(())
    }

    /// The original record's headers, as far as they are known.
    fn own_headers(&self, content: &LetterContent<'_>) -> OwnedHeaders {
        let event = match content {
            LetterContent::Record(record, _) => {
                return record
                    .headers()
                    .map_or_else(OwnedHeaders::new, BorrowedHeaders::detach);
            }
            LetterContent::WaitingEvent(event) => event,
        };
        if let Some(original) = &event.original {
            let headers = original.headers.iter();
            return headers.fold(OwnedHeaders::new(), |all, (key, value)| {
                let value = value.as_deref();
                all.insert(Header { key, value })
            });
        }
        let names = &self.header_names;
        [
            (&names.id, "id"),
            (&names.event_type, "type"),
            (&names.version, "version"),
        ]
        .into_iter()
        .filter_map(|(header, parameter)| Some((header.as_str(), event.get(parameter)?)))
        .fold(OwnedHeaders::new(), add_header)
    }

    /// The original record's headers, followed by those that describe the error.
    fn headers(&self, rejected: &RejectedEvent<'_>, database_time_us: Option<i64>) -> OwnedHeaders {
        let mut headers = self.own_headers(&rejected.content);
        if headers.iter().any(|header| is_error_header(header.key)) {
            // A replay could not otherwise tell the record's own headers from those below.
            let count = headers.count().to_string();
            headers = add_header(headers, ("__walpost.errors.own.headers", &count));
        }
        let decoded = match rejected.content {
            LetterContent::Record(_, key) => key.map(|key| ("__walpost.errors.aggregate", key)),
            LetterContent::WaitingEvent(event) if event.original.is_some() => {
                Some((DECODED, ONLY_KEY))
            }
            LetterContent::WaitingEvent(_) => Some((DECODED, "true")),
        };
        headers = decoded.into_iter().fold(headers, add_header);
        let origin = &rejected.origin;
        let partition = origin.partition.to_string();
        let offset = origin.offset.to_string();
        if self.topics.context_headers {
            let exception = "org.apache.kafka.connect.errors.ConnectException";
            headers = [
                ("__connect.errors.topic", origin.topic),
                ("__connect.errors.partition", &partition),
                ("__connect.errors.offset", &offset),
                ("__connect.errors.connector.name", &self.connector),
                ("__connect.errors.task.id", "0"),
                ("__connect.errors.stage", "TASK_PUT"),
                (
                    "__connect.errors.class.name",
                    "org.apache.kafka.connect.sink.SinkTask",
                ),
                ("__connect.errors.exception.class.name", exception),
                ("__connect.errors.exception.message", rejected.reason),
                (
                    "__connect.errors.exception.stacktrace",
                    &format!("{exception}: {}", rejected.reason),
                ),
            ]
            .into_iter()
            .fold(headers, add_header);
        }
        if rejected.aggregate.is_some() {
            headers = add_header(headers, ("__walpost.errors.blocks", "true"));
        }
        if let Some(time) = database_time_us {
            let time = time.to_string();
            headers = add_header(headers, ("__walpost.errors.database.time.us", &time));
        }
        let now = wall_clock_ms().to_string();
        [
            ("__walpost.errors.cause", rejected.cause.label()),
            ("__walpost.errors.time", &now),
            ("__walpost.errors.reason", rejected.reason),
            ("__walpost.errors.connector", &self.connector),
            ("__walpost.errors.event.id", rejected.id),
            ("__walpost.errors.topic", origin.topic),
            ("__walpost.errors.partition", &partition),
            ("__walpost.errors.offset", &offset),
        ]
        .into_iter()
        .fold(headers, add_header)
    }
}

/// Whether a dead-letter record adds headers like this one.
pub(super) fn is_error_header(name: &str) -> bool {
    name.starts_with("__walpost.errors.") || name.starts_with("__connect.errors.")
}

fn add_header(headers: OwnedHeaders, (key, value): (&str, &str)) -> OwnedHeaders {
    let value = Some(value);
    headers.insert(Header { key, value })
}
