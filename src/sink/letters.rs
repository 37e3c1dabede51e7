//! Events that the read model's database refuses, kept as they came.

use rdkafka::message::{BorrowedHeaders, BorrowedMessage, Header, Message as _, OwnedHeaders};
use rdkafka::producer::BaseRecord;

use super::event::Event;
use crate::config::{DeadLetters, SinkConnector};
use crate::deadletter::{Audit, Log};
use crate::error::Failure;
use crate::kafka::{ClientLog, PolledProducer, RECORD_BYTES, Role, Settings, failed_with};
use crate::record::wall_clock_ms;

/// Writes dead letters.
pub(super) struct Letters {
    connector: String,
    topics: DeadLetters,
    producer: PolledProducer<ClientLog>,
}

/// An event that is set aside.
pub(super) struct Refused<'r> {
    pub(super) content: Content<'r>,
    /// The record that brought it, or released it.
    pub(super) origin: Origin<'r>,
    /// Its id.
    pub(super) id: &'r str,
    /// Why, without a value of it.
    pub(super) reason: &'r str,
}

/// What is kept of an event.
pub(super) enum Content<'r> {
    /// The record, as it came, and its decoded Avro key.
    Record(&'r BorrowedMessage<'r>, Option<&'r str>),
    /// What the inbox had of one that waited.
    Waited(&'r Event<'r>),
}

/// Where a record stands, and when it was written.
pub(super) struct Origin<'r> {
    pub(super) topic: &'r str,
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) time_ms: Option<i64>,
}

impl<'r> Origin<'r> {
    pub(super) fn of(record: &'r BorrowedMessage<'_>) -> Self {
        Self {
            topic: record.topic(),
            partition: record.partition(),
            offset: record.offset(),
            time_ms: record.timestamp().to_millis(),
        }
    }
}

impl Letters {
    /// Sees to it that the topics are there.
    pub(super) async fn open(sink: &SinkConnector, topics: &DeadLetters) -> Result<Self, Failure> {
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
            topics: topics.clone(),
            producer: PolledProducer::start(&settings, ClientLog::default())?,
        })
    }

    /// Writes a letter and waits until Kafka has it.
    pub(super) async fn write(&self, refused: &Refused<'_>) -> Result<(), Failure> {
        let headers = self.headers(refused);
        let (key, value) = match refused.content {
            Content::Record(record, _) => (record.key(), record.payload()),
            Content::Waited(event) => (
                event.key.as_deref().map(str::as_bytes),
                event.payload.as_deref().map(str::as_bytes),
            ),
        };
        let topic = &self.topics.topic;
        let sent = self.producer.deliver(|asked| {
            let mut letter =
                BaseRecord::<[u8], [u8], _>::with_opaque_to(topic, asked).headers(headers);
            letter.key = key;
            letter.payload = value;
            letter.timestamp = refused.origin.time_ms;
            letter
        });
        sent.await
            .map(drop)
            .map_err(|code| failed_with(&format!("write to dead-letter topic {topic:?}"), code))
    }

    /// Writes audit records, and waits once for all of them.
    pub(super) async fn note(&self, audits: &[Audit]) -> Result<(), Failure> {
        let topic = self.topics.audit_topic();
        let mut deliveries = Vec::new();
        for audit in audits {
            let record = audit.record(&topic);
            deliveries.push(self.producer.enqueue(|asked| {
                let mut note = BaseRecord::<[u8], [u8], _>::with_opaque_to(&topic, asked);
                note.key = record.key.as_deref();
                note.payload = record.value.as_deref();
                note
            }));
        }
        for delivery in deliveries {
            let delivered = delivery.wait().await;
            delivered
                .map_err(|code| failed_with(&format!("write to audit topic {topic:?}"), code))?;
        }
        Ok(())
    }

    /// The record's own, then what went wrong.
    fn headers(&self, refused: &Refused<'_>) -> OwnedHeaders {
        let mut headers = match refused.content {
            Content::Record(record, key) => {
                let own = record
                    .headers()
                    .map_or_else(OwnedHeaders::new, BorrowedHeaders::detach);
                key.map(|key| ("__walpost.errors.aggregate", key))
                    .into_iter()
                    .fold(own, with)
            }
            Content::Waited(event) => [("id", "id"), ("eventType", "type"), ("version", "version")]
                .into_iter()
                .filter_map(|(header, parameter)| Some((header, event.get(parameter)?)))
                .chain([(super::event::DECODED, "true")])
                .fold(OwnedHeaders::new(), with),
        };
        let origin = &refused.origin;
        let (partition, offset) = (origin.partition.to_string(), origin.offset.to_string());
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
                ("__connect.errors.exception.message", refused.reason),
                (
                    "__connect.errors.exception.stacktrace",
                    &format!("{exception}: {}", refused.reason),
                ),
            ]
            .into_iter()
            .fold(headers, with);
        }
        let now = wall_clock_ms().to_string();
        [
            ("__walpost.errors.cause", "poison"),
            ("__walpost.errors.time", &now),
            ("__walpost.errors.reason", refused.reason),
            ("__walpost.errors.connector", &self.connector),
            ("__walpost.errors.event.id", refused.id),
            ("__walpost.errors.topic", origin.topic),
            ("__walpost.errors.partition", &partition),
            ("__walpost.errors.offset", &offset),
        ]
        .into_iter()
        .fold(headers, with)
    }
}

fn with(headers: OwnedHeaders, (key, value): (&str, &str)) -> OwnedHeaders {
    let value = Some(value);
    headers.insert(Header { key, value })
}
