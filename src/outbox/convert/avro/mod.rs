//! The Avro converters. A key or value whose schema id is not cached stays [`Pending`]; the caller
//! asks the registry, so that no I/O happens here.

mod cache;
mod datum;
mod names;
mod schema;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use cache::Cache;

use super::json;
use crate::avro::{Registered, Side, Subject, frame};
use crate::config::{AvroConverter, Converter, Converters, SchemaSelection};
use crate::error::Failure;
use crate::outbox::Poison;
use crate::outbox::draft::Part;
use crate::outbox::expand::half_expanded;
use crate::outbox::schema::Schema;
use crate::outbox::value::Value;
use crate::record::Record;

/// Spares the registry a request per event in a run of rejected ones.
const REJECTION_TTL_MS: u128 = 1000;

/// The parts of a record that wait for a schema id. The record must not be sent without them.
#[derive(Default)]
pub(crate) struct Pending {
    parts: VecDeque<(Side, Arc<Schema>, Value<'static>)>,
    /// The event, still without a reason; `None` for the connector's own records.
    pub(in crate::outbox) event: Option<Poison>,
    omits_fields: bool,
}

impl Pending {
    /// Blames the event. A record that is no event, such as a heartbeat, would always fail.
    pub(crate) fn verdict(&self, topic: &str, reason: String) -> Result<Poison, Failure> {
        match self.event.clone() {
            Some(event) => Ok(Poison { reason, ..event }),
            None => Err(Failure::config(format!(
                "write a record for topic {topic:?}: {reason}"
            ))),
        }
    }

    /// Whether the registered schema lacked a field of the event.
    pub(crate) fn omits_fields(&self) -> bool {
        self.omits_fields
    }
}

/// What to ask the registry.
pub(crate) struct SchemaRequest {
    pub(crate) side: Side,
    pub(crate) subject: Subject,
    /// The Avro schema derived from the event.
    pub(crate) text: String,
    schema: Arc<Schema>,
}

/// The Avro converters of a connector, with their schema caches.
pub(crate) struct AvroWriters {
    key: Option<Writer>,
    value: Option<Writer>,
}

struct Writer {
    side: Side,
    options: Box<AvroConverter>,
    /// It is the delegate of `BinaryDataConverter`, which keeps bytes for itself.
    delegate: bool,
    cache: Cache,
}

impl AvroWriters {
    pub(in crate::outbox) fn new(converters: &Converters) -> Self {
        let writer = |side, converter: &Converter| {
            converter.avro().map(|options| Writer {
                side,
                options: Box::new(options.clone()),
                delegate: matches!(converter, Converter::BinaryData(_)),
                cache: Cache::default(),
            })
        };
        Self {
            key: writer(Side::Key, &converters.key),
            value: writer(Side::Value, &converters.value),
        }
    }

    /// Whether `part` needs a schema id. NULL never does.
    pub(in crate::outbox) fn handles(&self, side: Side, part: &Part<'_>) -> bool {
        side.pick(&self.key, &self.value)
            .as_ref()
            .is_some_and(|writer| match part.value {
                Value::Null => false,
                Value::Buffer(_) | Value::Bytes(_) => !writer.delegate,
                _ => true,
            })
    }

    fn writer(&mut self, side: Side) -> Result<&mut Writer, &'static str> {
        side.pick(&mut self.key, &mut self.value)
            .as_mut()
            .ok_or("no Avro converter is configured")
    }

    /// Writes `part` into `record`, or adds it to `pending`.
    pub(in crate::outbox) fn write(
        &mut self,
        side: Side,
        part: Part<'_>,
        record: &mut Record<'_>,
        pending: &mut Option<Box<Pending>>,
        now_ms: i64,
    ) -> Result<(), String> {
        let schema = part
            .schema
            .ok_or("an empty JSON array has no Avro schema; put it into an object")?;
        if let Some(reason) = half_expanded(&schema, &part.value) {
            return Err(reason.to_owned());
        }
        // The value waits behind the key, which keeps Apicurio's headers in order.
        if pending.is_some()
            || self
                .writer(side)?
                .write(&schema, &part.value, record, now_ms)?
                .is_none()
        {
            pending.get_or_insert_default().parts.push_back((
                side,
                schema,
                part.value.into_owned(),
            ));
        }
        Ok(())
    }

    /// Writes pending parts until one needs the registry. `None`: the record is complete.
    pub(crate) fn advance(
        &mut self,
        record: &mut Record<'_>,
        pending: &mut Pending,
        now_ms: i64,
    ) -> Result<Option<SchemaRequest>, String> {
        while let Some((side, schema, value)) = pending.parts.front() {
            let explain = |reason: String| super::unwritable(*side, &reason);
            let writer = self.writer(*side)?;
            match writer
                .write(schema, value, record, now_ms)
                .map_err(explain)?
            {
                Some(written) => pending.omits_fields |= written.omits_fields,
                None => {
                    return writer
                        .request(&record.topic, schema)
                        .map(Some)
                        .map_err(explain);
                }
            }
            pending.parts.pop_front();
        }
        Ok(None)
    }

    /// Caches the registry's response: a schema, or the reason for its rejection.
    pub(crate) fn resolved(
        &mut self,
        topic: &str,
        request: &SchemaRequest,
        response: Result<Registered, String>,
        now_ms: i64,
    ) {
        let Ok(writer) = self.writer(request.side) else {
            return;
        };
        let ttl_ms = match (&response, &writer.options.selection) {
            (Err(_), _) => REJECTION_TTL_MS,
            (_, SchemaSelection::Latest { ttl: Some(ttl) }) => ttl.as_millis(),
            _ => u128::MAX,
        };
        let entry = cache::Entry {
            response,
            fetched_ms: now_ms,
            ttl_ms,
        };
        writer.cache.insert(topic, &request.schema, entry);
    }
}

impl Writer {
    /// `None`: the schema id is not cached.
    fn write(
        &mut self,
        schema: &Arc<Schema>,
        value: &Value<'_>,
        record: &mut Record<'_>,
        now_ms: i64,
    ) -> Result<Option<datum::Written>, String> {
        let Some(entry) = self.cache.get(&record.topic, schema, now_ms) else {
            return Ok(None);
        };
        let registered = entry.response.as_ref()?;
        let framing = self.options.framing;
        let mut bytes = Vec::with_capacity(1 + framing.id_bytes + json::size(value));
        frame::write(
            framing,
            self.side,
            registered.id,
            &mut bytes,
            &mut record.headers,
        );
        let written = datum::write(&self.options, &registered.schema, schema, value, &mut bytes)
            .map_err(|reason| {
                format!(
                    "the event is incompatible with schema id {}: {reason}",
                    registered.id
                )
            })?;
        *self.side.pick(&mut record.key, &mut record.value) = Some(Cow::Owned(bytes));
        Ok(Some(written))
    }

    fn request(&self, topic: &str, schema: &Arc<Schema>) -> Result<SchemaRequest, String> {
        Ok(SchemaRequest {
            side: self.side,
            text: schema::derive(&self.options, schema)?,
            subject: names::subject(&self.options, self.side, topic, schema)?,
            schema: Arc::clone(schema),
        })
    }
}
