//! A dead-letter record as the CLI and the REST API present it.

use rdkafka::Message;
use serde_json::{Value, json};

use crate::common::error::Failure;
use crate::common::text::rfc3339_millis;
use crate::deadletter::{Action, FoundLetter, LetterId};
use crate::sink::SinkLetter;

/// One record of a dead-letter queue.
#[derive(Clone, Copy)]
pub(crate) enum Entry<'a> {
    Source(&'a FoundLetter),
    Sink(&'a FoundLetter<SinkLetter>),
}

impl<'a> Entry<'a> {
    /// Shared by all copies of an event.
    pub(super) fn id(self) -> LetterId {
        match self {
            Entry::Source(found) => found.id,
            Entry::Sink(found) => found.id,
        }
    }

    /// Identifies exactly this record. A recreated topic reuses offsets, so the id is a part of it.
    pub(super) fn record(self) -> String {
        let (partition, offset) = match self {
            Entry::Source(found) => (found.partition, found.offset),
            Entry::Sink(found) => (found.partition, found.offset),
        };
        format!("{partition}-{offset}-{}", self.id())
    }

    pub(super) fn event_id(self) -> Option<&'a str> {
        match self {
            Entry::Source(found) => found.letter.event_id.as_deref(),
            Entry::Sink(found) => found.letter.get("event.id"),
        }
    }

    pub(super) fn aggregate(self) -> Option<&'a [u8]> {
        match self {
            Entry::Source(found) => found.letter.aggregate.as_deref(),
            Entry::Sink(found) => found.letter.aggregate(),
        }
    }

    /// When the event was dead-lettered, in milliseconds since the Unix epoch.
    pub(super) fn time_ms(self) -> i64 {
        match self {
            Entry::Source(found) => found.time_ms.unwrap_or_default(),
            Entry::Sink(found) => found.letter.time_ms(),
        }
    }

    /// Everything but the payload.
    pub(crate) fn summary(self) -> Value {
        match self {
            Entry::Source(found @ FoundLetter { letter, .. }) => json!({
                "time": rfc3339_millis(self.time_ms()),
                "state": found.settled.map_or("waiting", Action::label),
                "cause": letter.cause.label(),
                "event_id": letter.event_id,
                "aggregate": letter.aggregate.as_deref().map(String::from_utf8_lossy),
                "table": letter.table(),
                "lsn": letter.lsn.to_string(),
                "reason": letter.reason,
                "letter": found.id.to_string(),
                "partition": found.partition,
                "offset": found.offset,
            }),
            Entry::Sink(found @ FoundLetter { letter, .. }) => json!({
                "time": rfc3339_millis(self.time_ms()),
                "state": found.settled.map_or("waiting", Action::label),
                "cause": letter.get("cause"),
                "event_id": letter.get("event.id"),
                "aggregate": letter.aggregate().map(String::from_utf8_lossy),
                "topic": letter.get("topic"),
                "partition": letter.get("partition"),
                "offset": letter.get("offset"),
                "reason": letter.get("reason"),
            }),
        }
    }

    /// The summary and the content, payload included.
    pub(crate) fn details(self) -> Result<Value, Failure> {
        Ok(match self {
            Entry::Source(found) => {
                let letter: Value = serde_json::from_slice(&found.letter.encode())
                    .map_err(|error| Failure::internal("show a dead letter").caused_by(error))?;
                json!({"found": self.summary(), "letter": letter})
            }
            Entry::Sink(found) => {
                let value = found.letter.record.payload().map(String::from_utf8_lossy);
                json!({"found": self.summary(), "value": value})
            }
        })
    }
}
