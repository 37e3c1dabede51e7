//! The Avro converters. A key or value whose schema id is not cached stays [`Pending`]; the caller
//! asks the registry, so that no I/O happens here. So does one that the cached latest schema cannot
//! hold completely, in case there is a newer version.
//!
//! With a registered schema, null members and empty arrays need no field, and neither does a change event's metadata. A
//! `string` schema gets the column's text of a payload that is no object or array.

mod cache;
mod datum;
mod names;
mod schema;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use cache::{Cache, Cause, Key};
use datum::Source;

use super::json;
use crate::avro::{EncodeLosses, EncodeOptions, Mismatch, Registered, Side, Subject, frame};
use crate::common::error::Failure;
use crate::common::lsn::CommitInfo;
use crate::common::record::Record;
use crate::config::{
    AvroConverter, Converter, FailureMode, RegistryApi, SchemaSelection, SourceConnector,
};
use crate::records::draft::Part;
use crate::records::expand::half_expanded;
use crate::records::losses::Losses;
use crate::records::schema::Schema;
use crate::records::value::Value;
use crate::records::{Poison, PoisonCause};

/// Spares the registry a request per event in a run of rejected ones.
const REJECTION_TTL_MS: u128 = 1000;

/// Why a key or value cannot be written as Avro.
#[derive(Debug, Clone)]
pub(crate) struct WriteError {
    pub(crate) cause: PoisonCause,
    pub(crate) reason: String,
}

impl WriteError {
    /// Adds to the reason whether it is about the key or the value.
    pub(in crate::records) fn of_side(mut self, side: Side) -> Self {
        self.reason = super::unwritable(side, &self.reason);
        self
    }
}

impl From<String> for WriteError {
    fn from(reason: String) -> Self {
        Self {
            cause: PoisonCause::Unpublishable,
            reason,
        }
    }
}

impl From<&str> for WriteError {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

/// The parts of a record that wait for a schema id. The record must not be sent without them.
#[derive(Default)]
pub(crate) struct Pending {
    parts: VecDeque<(Side, Arc<Schema>, Value<'static>)>,
    /// The event, still without a reason; `None` for the connector's own records.
    pub(in crate::records) event: Option<Poison>,
    /// JSON expansion has dropped or altered a value.
    pub(in crate::records) is_altered: bool,
    pub(in crate::records) fallback: Option<Fallback>,
}

/// The other form of an expanded value, in case the pending one cannot be written.
pub(in crate::records) struct Fallback {
    schema: Arc<Schema>,
    value: Value<'static>,
    is_altered: bool,
    /// A larger record also counts as one that cannot be written.
    max_bytes: usize,
}

impl Fallback {
    pub(in crate::records) fn new(
        part: Part<'_>,
        is_altered: bool,
        max_bytes: usize,
    ) -> Option<Self> {
        let schema = part.schema?;
        half_expanded(&schema, &part.value).is_none().then(|| Self {
            schema,
            value: part.value.into_owned(),
            is_altered,
            max_bytes,
        })
    }
}

impl Pending {
    /// Blames the event. A record that is no event, such as a heartbeat, would always fail.
    pub(crate) fn verdict(&self, topic: &str, error: WriteError) -> Result<Poison, Failure> {
        let WriteError { cause, reason } = error;
        match self.event.clone() {
            Some(event) => Ok(Poison {
                cause,
                reason,
                ..event
            }),
            None => Err(Failure::config(format!(
                "write a record for topic {topic:?}: {reason}"
            ))),
        }
    }
}

/// What to ask the registry.
pub(crate) struct SchemaRequest {
    pub(crate) side: Side,
    pub(crate) subject: Subject,
    /// The Avro schema derived from the event; empty for a latest or fixed schema.
    pub(crate) text: String,
    /// Names in it that the subject may spell differently.
    pub(crate) scrubbed: Vec<String>,
    schema: Arc<Schema>,
}

/// The Avro converters of a connector, with their schema caches.
pub(crate) struct AvroWriters {
    key: Option<Writer>,
    value: Option<Writer>,
    /// The commit time of the last event; 0 in a snapshot.
    committed_ms: i64,
    configured_failure: FailureMode,
    /// What becomes of the current event if its schema cannot hold a value.
    pub(in crate::records) failure: FailureMode,
    pub(in crate::records) omitted: Losses,
    /// An event counts once its record is complete, because the registry may decide its form.
    pub(in crate::records) altered: Losses,
    /// See [`AvroWriters::defer_rejections`].
    defers_rejections: bool,
}

struct Writer {
    side: Side,
    options: Box<AvroConverter>,
    /// It is the delegate of `BinaryDataConverter`, which keeps bytes for itself.
    delegate: bool,
    cache: Cache,
    /// Why the last part had to wait for the registry.
    cause: Cause,
}

impl AvroWriters {
    pub(in crate::records) fn new(connector: &SourceConnector) -> Self {
        let converters = &connector.routing.converters;
        let failure = connector.routing.values.converting_failure;
        let writer = |side, converter: &Converter| {
            converter.avro().map(|options| Writer {
                side,
                options: Box::new(options.clone()),
                delegate: matches!(converter, Converter::BinaryData(_)),
                cache: Cache::default(),
                cause: Cause::Omission,
            })
        };
        Self {
            key: writer(Side::Key, &converters.key),
            value: writer(Side::Value, &converters.value),
            committed_ms: 0,
            configured_failure: failure,
            failure,
            omitted: Losses::omitted_fields(),
            altered: Losses::json_expansion(),
            defers_rejections: false,
        }
    }

    /// Makes only [`AvroWriters::advance`] report a rejection, so that the caller has the rest of the
    /// record whether or not the registry's response was cached.
    pub(crate) fn defer_rejections(&mut self) {
        self.defers_rejections = true;
    }

    /// Whether values are written with a latest or fixed schema, and need no inferred one.
    pub(in crate::records) fn has_registered_schema(&self, side: Side) -> bool {
        let writer = side.pick(&self.key, &self.value).as_ref();
        writer.is_some_and(|writer| writer.options.uses_registered_schema())
    }

    pub(in crate::records) fn begin_event(&mut self, commit: Option<CommitInfo>) {
        self.committed_ms = commit.map_or(0, |commit| commit.time_us / 1000);
        self.failure = self.configured_failure;
    }

    /// Counts an event of which JSON expansion has dropped or altered a value.
    pub(in crate::records) fn count_altered(&mut self, topic: &str, is_altered: bool) {
        if self.failure == FailureMode::Warn {
            self.altered.add(topic, is_altered.into());
        }
    }

    /// Whether `part` needs a schema id. NULL never does.
    pub(in crate::records) fn handles(&self, side: Side, part: &Part<'_>) -> bool {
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
    pub(in crate::records) fn write(
        &mut self,
        side: Side,
        part: Part<'_>,
        record: &mut Record<'_>,
        pending: &mut Option<Box<Pending>>,
        now_ms: i64,
    ) -> Result<(), WriteError> {
        let schema = part
            .schema
            .ok_or("an empty JSON array has no Avro schema; put it into an object")?;
        if let Some(reason) = half_expanded(&schema, &part.value) {
            return Err(reason.into());
        }
        // The value waits behind the key, which keeps Apicurio's headers in order.
        let is_written = pending.is_none()
            && match self.write_cached(side, &schema, &part.value, record, now_ms) {
                Err(_) if self.defers_rejections => false,
                written => written?,
            };
        if !is_written {
            pending.get_or_insert_default().parts.push_back((
                side,
                schema,
                part.value.into_owned(),
            ));
        }
        Ok(())
    }

    /// `false`: the registry must be asked first.
    fn write_cached(
        &mut self,
        side: Side,
        schema: &Arc<Schema>,
        value: &Value<'_>,
        record: &mut Record<'_>,
        now_ms: i64,
    ) -> Result<bool, WriteError> {
        let committed_ms = self.committed_ms;
        let failure = self.failure;
        let writer = self.writer(side)?;
        let lost = writer.write(schema, value, record, failure, committed_ms, now_ms)?;
        if failure == FailureMode::Warn {
            self.omitted.add(&record.topic, lost.unwrap_or(0));
        }
        Ok(lost.is_some())
    }

    /// Writes pending parts until one needs the registry. `None`: the record is complete.
    pub(crate) fn advance(
        &mut self,
        record: &mut Record<'_>,
        pending: &mut Pending,
        now_ms: i64,
    ) -> Result<Option<SchemaRequest>, WriteError> {
        while let Some((side, schema, value)) = pending.parts.front() {
            let side = *side;
            let headers = record.headers.len();
            let request = self.write_or_request(side, schema, value, record, now_ms);
            let has_failed = |fallback: &mut Fallback| {
                side == Side::Value && (request.is_err() || record.size() > fallback.max_bytes)
            };
            if let Some(fallback) = pending.fallback.take_if(has_failed) {
                record.headers.truncate(headers);
                record.value = None;
                pending.is_altered = fallback.is_altered;
                pending.parts[0] = (side, fallback.schema, fallback.value);
                continue;
            }
            if let Some(request) = request.map_err(|error| error.of_side(side))? {
                return Ok(Some(request));
            }
            pending.parts.pop_front();
        }
        // The caller may keep `pending` while the record waits for Kafka.
        pending.fallback = None;
        let is_altered = std::mem::take(&mut pending.is_altered);
        self.count_altered(&record.topic, is_altered);
        Ok(None)
    }

    /// Writes a part, or returns what the registry must be asked first.
    fn write_or_request(
        &mut self,
        side: Side,
        schema: &Arc<Schema>,
        value: &Value<'_>,
        record: &mut Record<'_>,
        now_ms: i64,
    ) -> Result<Option<SchemaRequest>, WriteError> {
        if self.write_cached(side, schema, value, record, now_ms)? {
            return Ok(None);
        }
        Ok(Some(self.writer(side)?.request(&record.topic, schema)?))
    }

    /// Caches the registry's response: a schema, or the reason for its rejection.
    pub(crate) fn resolved(
        &mut self,
        topic: &str,
        request: &SchemaRequest,
        response: Result<Registered, WriteError>,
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
        let key = if writer.options.uses_registered_schema() {
            Key::Subject(&request.subject)
        } else {
            Key::Derived(topic, &request.schema)
        };
        writer
            .cache
            .insert(&key, writer.cause, response, now_ms, ttl_ms);
    }
}

/// Whether the registry may return another schema later.
fn follows_latest(options: &AvroConverter) -> bool {
    match &options.selection {
        SchemaSelection::Latest { .. } => true,
        // Apicurio also accepts `latest` and `branch=...`.
        SchemaSelection::Version(version) => version == "latest" || version.starts_with("branch="),
        _ => false,
    }
}

fn reject_lost_values(losses: EncodeLosses) -> Result<EncodeLosses, Mismatch> {
    if losses.omitted_values > 0 {
        return Err("the schema lacks a field for one of its values; register a version with that field, or \
            set event.converting.failure.handling.mode=warn to publish the event without the value".into());
    }
    if losses.altered_numbers > 0 {
        return Err("a number has more digits than its float or double keeps; register a version with a wider \
            type, or set event.converting.failure.handling.mode=warn to publish the rounded number".into());
    }
    Ok(losses)
}

impl Writer {
    /// Returns the number of omitted or rounded values, or `None` if the registry must be asked first.
    fn write(
        &mut self,
        schema: &Arc<Schema>,
        value: &Value<'_>,
        record: &mut Record<'_>,
        failure: FailureMode,
        committed_ms: i64,
        now_ms: i64,
    ) -> Result<Option<u64>, WriteError> {
        let options = &*self.options;
        let side = self.side;
        let subject = options
            .uses_registered_schema()
            .then(|| names::subject(options, side, &record.topic, schema))
            .transpose()?;
        let key = subject
            .as_ref()
            .map_or(Key::Derived(&record.topic, schema), Key::Subject);
        let Some(entry) = self.cache.get(&key, now_ms) else {
            self.cause = Cause::Omission;
            return Ok(None);
        };
        let Registered { id, schema: target } =
            entry.response.as_ref().map_err(WriteError::clone)?;
        let mut bytes = Vec::with_capacity(1 + options.framing.id_bytes + json::size(value));
        let headers = record.headers.len();
        frame::write(options.framing, side, *id, &mut bytes, &mut record.headers);
        let encoding = EncodeOptions {
            strict_names: options.strict,
            unsized_bytes: options.api == RegistryApi::Confluent,
            is_derived: !options.uses_registered_schema(),
        };
        let mut losses = target.encode(Source::new(options, schema, value), encoding, &mut bytes);
        if failure == FailureMode::Fail {
            losses = losses.and_then(reject_lost_values);
        }
        self.cause = match losses {
            Ok(_) => Cause::Omission,
            Err(_) => Cause::Rejection,
        };
        if !losses.as_ref().is_ok_and(|losses| losses.omitted == 0)
            && follows_latest(options)
            && entry.may_refresh(self.cause, committed_ms, now_ms)
        {
            record.headers.truncate(headers);
            return Ok(None);
        }
        let losses = losses.map_err(|mismatch| {
            format!("the event is incompatible with schema id {id}: {mismatch}")
        })?;
        *side.pick(&mut record.key, &mut record.value) = Some(Cow::Owned(bytes));
        Ok(Some(losses.omitted_values + losses.altered_numbers))
    }

    fn request(&self, topic: &str, schema: &Arc<Schema>) -> Result<SchemaRequest, String> {
        let text = if self.options.uses_registered_schema() {
            String::new()
        } else {
            schema::derive(&self.options, schema)?
        };
        Ok(SchemaRequest {
            side: self.side,
            text,
            scrubbed: names::with_older_spelling(&self.options, schema),
            subject: names::subject(&self.options, self.side, topic, schema)?,
            schema: Arc::clone(schema),
        })
    }
}
