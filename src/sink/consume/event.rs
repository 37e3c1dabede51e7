//! Decodes a Kafka record into an event, reversing the converters that wrote it.
//!
//! The key is compared through the separate column `key_hash`, because digests never change. A
//! `:type` from the record's name, and a payload that is JSON's `null`, are digested only with `delta`,
//! where events wait. Otherwise such a payload has the digest of a tombstone, as in every release.
//!
//! A record without an id header has the id `topic-partition-offset`, followed by `@` and the topic id if the topic
//! was replaced, and by `#` and the leader epoch if the log was truncated.
//!
//! The digest includes the type, so after a change of `apply.type.header` a duplicate can seem to reuse its id, and
//! is then poison.

use std::borrow::Cow;

use rdkafka::Message;
use rdkafka::message::Headers as _;
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use super::needs;
use super::original::Original;
use super::resent::AvroValue;
use crate::avro::Side;
use crate::common::error::Failure;
use crate::common::event_id::{
    EventId, InvalidJson, Wrapping, parse_json_string, strip_envelope, unwrap_scalar,
};
use crate::common::record::REPLACED_VALUE_HEADER;
use crate::config::{Converter, Converters, EventHeaders, JsonConverter, SinkConnector, Versions};
use crate::registry::Reader;
use crate::sink::apply::jsonb;
use crate::sink::position::history::IdSuffix;

/// Marks a dead-letter record that holds the inbox's text, not the original bytes.
pub(in crate::sink) const DECODED: &str = "__walpost.errors.decoded";
/// The value of [`DECODED`] if the record has its original headers and value.
pub(in crate::sink) const ONLY_KEY: &str = "key";

pub(in crate::sink) const JSON_NULL: &str = "null";

/// The converter that describes Avro after it is decoded to JSON.
const PLAIN_JSON: Converter = Converter::Json(JsonConverter {
    schemas: false,
    decimal_numeric: true,
    null_to_default: false,
});

/// A decoded event. It borrows from its record where possible.
#[derive(Debug, Clone)]
pub(in crate::sink) struct Event<'r> {
    /// The id header, the CloudEvents source and id, or the record's coordinates.
    pub(in crate::sink) id: Cow<'r, str>,
    /// Whether the id comes from the record's headers.
    pub(in crate::sink) has_own_id: bool,
    /// The id that older versions gave this record, if it differs.
    pub(in crate::sink) legacy_id: Option<String>,
    /// The record's key, if the sink uses it: the aggregate.
    pub(in crate::sink) key: Option<Cow<'r, str>>,
    /// Distinguishes events that share an id and a payload.
    pub(in crate::sink) key_hash: Option<i32>,
    /// The type header.
    pub(in crate::sink) event_type: Option<Cow<'r, str>>,
    /// Without that header, the name of the record in a top-level Avro union.
    pub(in crate::sink) record_name: Option<String>,
    /// The version header, a whole number.
    pub(in crate::sink) version: Option<Cow<'r, str>>,
    /// The JSON text to digest; `None` for a tombstone, with `value_digest`, and for a `null` that is not digested.
    pub(in crate::sink) payload: Option<Cow<'r, str>>,
    /// Whether the payload is JSON's `null`, which is a value and no tombstone.
    pub(in crate::sink) is_json_null: bool,
    /// Whether it passes the inbox without `apply.statement`; see [`needs::skips_replaced`].
    pub(in crate::sink) is_skipped: bool,
    /// The SHA-256 of a value that `jsonb` cannot hold, in hexadecimal. It replaces the payload in the inbox.
    pub(in crate::sink) value_digest: Option<String>,
    /// Only if the sink uses it.
    pub(in crate::sink) original: Option<Box<Original>>,
    pub(in crate::sink) avro: Option<AvroValue>,
    pub(in crate::sink) topic: Cow<'r, str>,
}

/// Names an event in a message.
pub(in crate::sink) fn event_label(id: &str, event_type: Option<&str>) -> String {
    match event_type {
        Some(event_type) => format!("event {id:?} of type {event_type:?}"),
        None => format!("event {id:?}"),
    }
}

/// Why a part of a record cannot be decoded. Never contains the value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
struct DecodeError(Cow<'static, str>);

impl From<InvalidJson> for DecodeError {
    fn from(_: InvalidJson) -> Self {
        Self("the record is not valid JSON".into())
    }
}

/// A record that cannot be decoded: its event id and the reason.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(in crate::sink) struct UndecodableRecord {
    pub(in crate::sink) id: String,
    reason: DecodeError,
}

type DecodedText<'r> = Result<Option<Cow<'r, str>>, DecodeError>;

/// Decodes the records of one sink. A key or version that the sink does not use may be anything.
pub(in crate::sink) struct Decoder {
    converters: Converters,
    avro_key: Option<Reader>,
    avro_value: Option<Reader>,
    headers: EventHeaders,
    needs_payload: bool,
    uses_original: bool,
    uses_key: bool,
    uses_version: bool,
    /// An event that waits for an earlier version keeps only what is part of its digest.
    digests_record_name: bool,
    digests_json_null: bool,
    skips_replaced: bool,
}

impl Decoder {
    pub(in crate::sink) fn new(sink: &SinkConnector) -> Self {
        let versioned = sink.versions != Versions::None;
        Self {
            converters: sink.converters.clone(),
            avro_key: sink
                .converters
                .key
                .avro()
                .map(|options| Reader::new(Side::Key, options)),
            avro_value: sink
                .converters
                .value
                .avro()
                .map(|options| Reader::new(Side::Value, options)),
            headers: sink.headers.clone(),
            needs_payload: sink.needs_payload(),
            uses_original: sink.uses_original(),
            uses_key: versioned || sink.uses("key"),
            uses_version: versioned || sink.uses("version"),
            digests_record_name: sink.versions == Versions::Delta && sink.uses("type"),
            digests_json_null: sink.versions == Versions::Delta,
            skips_replaced: needs::skips_replaced(sink),
        }
    }

    /// Whether [`Decoder::fetch_schemas`] must run before the record is read.
    pub(super) fn lacks_schema(&self, record: &impl Message) -> bool {
        self.avro_key
            .iter()
            .chain(&self.avro_value)
            .any(|reader| reader.missing(record).is_some())
    }

    /// Fetches the record's Avro schemas, with the current registry credentials of `sink`.
    pub(in crate::sink) async fn fetch_schemas(
        &mut self,
        sink: &SinkConnector,
        record: &impl Message,
    ) -> Result<(), Failure> {
        if self.converters != sink.converters {
            *self = Self::new(sink);
        }
        for reader in self.avro_key.iter_mut().chain(&mut self.avro_value) {
            reader.fetch(record).await?;
        }
        Ok(())
    }

    /// The event's version, if the sink uses it. Needs no schema.
    pub(in crate::sink) fn version(&self, record: &impl Message) -> Option<i64> {
        let version = self.version_header(record).ok()??;
        version.parse().ok().filter(|_| self.uses_version)
    }

    fn version_header<'r>(&self, record: &'r impl Message) -> DecodedText<'r> {
        self.header(record, &self.headers.version, EventHeaders::DEFAULT_VERSION)
    }

    /// The text of the header `name`. A dead-letter record that was rebuilt from the inbox before that
    /// name was configured has the `default` one.
    fn header<'r>(&self, record: &'r impl Message, name: &str, default: &str) -> DecodedText<'r> {
        let mut value = raw_header(record, name);
        if value.is_none() && name != default && is_decoded(record, Side::Value) {
            value = raw_header(record, default);
        }
        value.map_or(Ok(None), |it| decode_scalar(it, &self.converters.header))
    }

    /// Decodes the record's key or value with `interpret`, converting Avro to JSON first.
    fn decode_part<'r>(
        &self,
        side: Side,
        record: &'r impl Message,
        interpret: impl for<'b> Fn(&'b [u8], &Converter) -> DecodedText<'b>,
    ) -> Result<(Option<Cow<'r, str>>, Option<AvroValue>), DecodeError> {
        let avro = side.pick(&self.avro_key, &self.avro_value).as_ref();
        let Some(reader) = avro.filter(|_| !is_decoded(record, side)) else {
            let converter = side.pick(&self.converters.key, &self.converters.value);
            return side
                .pick(record.key(), record.payload())
                .map_or(Ok(None), |bytes| interpret(bytes, converter))
                .map(|text| (text, None));
        };
        let Some(decoded) = reader
            .decode(record)
            .map_err(|reason| DecodeError(reason.into()))?
        else {
            return Ok((None, None));
        };
        let text = interpret(decoded.json.as_bytes(), &PLAIN_JSON)?;
        let avro = (side == Side::Value).then(|| AvroValue {
            schema: decoded.schema,
            datum: decoded.datum.to_vec(),
        });
        Ok((text.map(|text| text.into_owned().into()), avro))
    }

    /// Decodes a record into an event. `suffix` ends the id of a record that has none of its own.
    pub(in crate::sink) fn read<'r>(
        &self,
        record: &'r impl Message,
        suffix: IdSuffix,
    ) -> Result<Event<'r>, UndecodableRecord> {
        self.decode(record, suffix)
            .map_err(|reason| UndecodableRecord {
                id: self.event_ids(record, suffix).0.into_owned(),
                reason,
            })
    }

    fn decode<'r>(
        &self,
        record: &'r impl Message,
        suffix: IdSuffix,
    ) -> Result<Event<'r>, DecodeError> {
        let converter = &self.converters.header;
        let version = if self.uses_version {
            self.version_header(record)?
        } else {
            None
        };
        if version
            .as_ref()
            .is_some_and(|version| version.parse::<i64>().is_err())
        {
            let reason = format!("header {} is not an integer", self.headers.version);
            return Err(DecodeError(reason.into()));
        }
        let key = self
            .decode_part(Side::Key, record, decode_scalar)
            .map(|(text, _)| text);
        let hashed = key
            .as_ref()
            .map_or(record.key(), |key| key.as_deref().map(str::as_bytes));
        let key_hash = hashed.map(hash_key);
        let own_id = id_from_headers(record, &self.headers.id, converter);
        let has_own_id = own_id.is_some();
        let (id, legacy_id) = inbox_ids(own_id, record, suffix);
        let key = if self.uses_key { key? } else { None };
        let event_type =
            self.header(record, &self.headers.event_type, EventHeaders::DEFAULT_TYPE)?;
        let decoded = self.decode_part(Side::Value, record, decode_json);
        // JSON is digested as JSON whatever the statement uses, so that a new statement knows old events.
        let has_payload = self.needs_payload
            || decoded
                .as_ref()
                .is_ok_and(|(json, _)| json.as_deref().is_none_or(jsonb::accepts));
        let (mut payload, avro) = if has_payload { decoded? } else { (None, None) };
        let is_json_null = payload.as_deref() == Some(JSON_NULL);
        if is_json_null && !self.digests_json_null {
            payload = None;
        }
        let opaque_value = record.payload().filter(|_| !has_payload);
        let record_name = avro
            .as_ref()
            .filter(|_| event_type.is_none())
            .and_then(|avro| avro.schema.union_record_name(&avro.datum));
        let digested_name = record_name.filter(|_| self.digests_record_name);
        Ok(Event {
            id,
            has_own_id,
            legacy_id,
            key,
            key_hash,
            event_type: event_type.or(digested_name.map(|name| name.to_owned().into())),
            record_name: record_name.map(str::to_owned),
            version,
            payload,
            is_json_null,
            is_skipped: self.skips_replaced && raw_header(record, REPLACED_VALUE_HEADER).is_some(),
            value_digest: opaque_value.map(|value| faster_hex::hex_string(&Sha256::digest(value))),
            original: self
                .uses_original
                .then(|| Box::new(Original::of(record, wrapping_of(converter)))),
            avro,
            topic: Cow::Borrowed(record.topic()),
        })
    }

    /// The event's id and its legacy id.
    pub(in crate::sink) fn event_ids<'r>(
        &self,
        record: &'r impl Message,
        suffix: IdSuffix,
    ) -> (Cow<'r, str>, Option<String>) {
        let own_id = id_from_headers(record, &self.headers.id, &self.converters.header);
        inbox_ids(own_id, record, suffix)
    }
}

/// The id and the legacy id of a record that carries `own_id`.
pub(in crate::sink) fn inbox_ids<'r>(
    own_id: Option<EventId<'r>>,
    record: &impl Message,
    suffix: IdSuffix,
) -> (Cow<'r, str>, Option<String>) {
    let id = match own_id {
        Some(EventId::Text(id)) => return (id, None),
        Some(EventId::Binary(id)) => Some(id),
        None => None,
    };
    let coordinates = format!(
        "{}-{}-{}",
        record.topic(),
        record.partition(),
        record.offset()
    );
    match id {
        Some(id) => (
            id.into(),
            (suffix == IdSuffix::default()).then_some(coordinates),
        ),
        None => (format!("{coordinates}{suffix}").into(), None),
    }
}

/// The id that a record carries. Older versions understood only [`EventId::Text`], so a CloudEvents id
/// counts as binary.
pub(in crate::sink) fn id_from_headers<'r>(
    record: &'r impl Message,
    id_header: &str,
    converter: &Converter,
) -> Option<EventId<'r>> {
    let read = |name: &str| EventId::decode(raw_header(record, name)?, wrapping_of(converter));
    read(id_header).or_else(|| {
        let text = |name| read(name).map(EventId::into_text);
        // A source is a URI reference, and so has no space.
        Some(EventId::Binary(format!(
            "{} {}",
            text("ce_source")?,
            text("ce_id")?
        )))
    })
}

impl Event<'_> {
    /// The same event, independent of its record.
    pub(in crate::sink) fn into_owned(self) -> Event<'static> {
        let owned = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        Event {
            id: owned(self.id),
            has_own_id: self.has_own_id,
            legacy_id: self.legacy_id,
            key: self.key.map(owned),
            key_hash: self.key_hash,
            event_type: self.event_type.map(owned),
            record_name: self.record_name,
            value_digest: self.value_digest,
            original: self.original,
            avro: self.avro,
            version: self.version.map(owned),
            payload: self.payload.map(owned),
            is_json_null: self.is_json_null,
            is_skipped: self.is_skipped,
            topic: owned(self.topic),
        }
    }

    /// The total size in bytes of the id, key, type, payload and original.
    pub(in crate::sink) fn size(&self) -> usize {
        let parts = [&self.key, &self.event_type, &self.payload].into_iter();
        let original = self.original.as_deref().map_or(0, Original::size);
        self.id.len() + original + parts.flatten().map(|text| text.len()).sum::<usize>()
    }

    pub(in crate::sink) fn is_tombstone(&self) -> bool {
        self.payload.is_none() && !self.is_json_null && self.value_digest.is_none()
    }

    /// The value of the `apply.statement` parameter with this name.
    pub(in crate::sink) fn parameter(&self, name: &str) -> Option<Cow<'_, str>> {
        match name {
            "headers" => Some(self.original.as_ref()?.headers_parameter().into()),
            "value" => self.original.as_ref()?.value_parameter().map(Cow::Owned),
            _ => self.get(name).map(Cow::Borrowed),
        }
    }

    /// As [`Event::parameter`], for the decoded parts.
    pub(in crate::sink) fn get(&self, parameter: &str) -> Option<&str> {
        match parameter {
            "id" => Some(&self.id),
            "key" => self.key.as_deref(),
            "type" => self.event_type.as_deref().or(self.record_name.as_deref()),
            "version" => self.version.as_deref(),
            "payload" if self.is_json_null => Some(JSON_NULL),
            "payload" => self.payload.as_deref(),
            "topic" => Some(&self.topic),
            _ => None,
        }
    }
}

/// The value of the last header with this name, which is the one Connect uses.
fn raw_header<'r>(record: &'r impl Message, name: &str) -> Option<&'r [u8]> {
    let headers = record.headers()?;
    let mut all = (0..headers.count()).rev().map(|index| headers.get(index));
    all.find(|header| header.key == name)?.value
}

/// Whether this side of a dead-letter record holds the inbox's text.
fn is_decoded(record: &impl Message, side: Side) -> bool {
    raw_header(record, DECODED)
        .is_some_and(|parts| side == Side::Key || parts != ONLY_KEY.as_bytes())
}

/// Decodes a key or header as text, removing JsonConverter's quotes and envelope.
fn decode_scalar<'r>(bytes: &'r [u8], converter: &Converter) -> DecodedText<'r> {
    Ok(unwrap_scalar(utf8(bytes)?, wrapping_of(converter))?)
}

/// A key without the quotes or envelope that `converter` removes; `None` if it is no text.
pub(in crate::sink) fn key_text<'r>(key: &'r [u8], converter: &Converter) -> Option<Cow<'r, str>> {
    decode_scalar(key, converter).ok().flatten()
}

pub(in crate::sink) fn wrapping_of(converter: &Converter) -> Wrapping {
    match converter {
        Converter::Json(json) if json.schemas => Wrapping::JsonWithSchema,
        Converter::Json(_) => Wrapping::Json,
        _ => Wrapping::None,
    }
}

/// Decodes a record value as JSON text. A JSON string that contains an object or array is unquoted,
/// because that is how JsonConverter writes a payload that was already text.
///
/// JsonConverter writes a missing value as `null`, and so does Avro's JSON. Other converters write no bytes for
/// it, so their `null` is the payload itself.
fn decode_json<'r>(bytes: &'r [u8], converter: &Converter) -> DecodedText<'r> {
    let enveloped = wrapping_of(converter) == Wrapping::JsonWithSchema;
    let value = strip_envelope(utf8(bytes)?, enveloped)?;
    if value == JSON_NULL && matches!(converter, Converter::Json(_)) {
        return Ok(None);
    }
    if value.starts_with('"') {
        let inside = parse_json_string(value)?;
        let document = inside.trim_start().starts_with(['{', '[']);
        if document && serde_json::from_str::<&RawValue>(&inside).is_ok() {
            return Ok(Some(inside));
        }
    }
    Ok(Some(Cow::Borrowed(value)))
}

fn utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(bytes).map_err(|_| DecodeError("the record is not valid UTF-8".into()))
}

/// The value of the inbox's column `key_hash`.
pub(in crate::sink) fn hash_key(key: &[u8]) -> i32 {
    let digest = Sha256::digest(key);
    i32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converter(schemas: bool) -> Converter {
        Converter::Json(JsonConverter {
            schemas,
            decimal_numeric: false,
            null_to_default: true,
        })
    }

    fn read(text: &str, converter: &Converter) -> Result<Option<String>, DecodeError> {
        decode_json(text.as_bytes(), converter).map(|json| json.map(Cow::into_owned))
    }

    #[test]
    fn a_payload_is_found_whatever_was_put_around_it() {
        let payload = r#"{"a": 1.10, "b": 12345678901234567890123}"#;
        let text = serde_json::to_string(payload).unwrap();
        let envelope =
            |inside: &str| format!(r#"{{"schema":{{"type":"string"}},"payload":{inside}}}"#);
        for (written, converter) in [
            (payload.to_owned(), Converter::String),
            (text.clone(), Converter::String),
            (payload.to_owned(), converter(false)),
            (text.clone(), converter(false)),
            (envelope(payload), converter(true)),
            (envelope(&text), converter(true)),
        ] {
            assert_eq!(
                read(&written, &converter),
                Ok(Some(payload.to_owned())),
                "{written}"
            );
        }
        // An event of that form is no envelope.
        assert_eq!(
            read(&envelope("1"), &Converter::String),
            Ok(Some(envelope("1")))
        );
    }

    #[test]
    fn plain_values_stay_what_they_are() {
        for value in ["5", "\"5\"", "\"1e5\"", "\"{no json\"", "true", "[]"] {
            assert_eq!(
                read(value, &Converter::String),
                Ok(Some(value.to_owned())),
                "{value}"
            );
        }
        assert!(read("shipped", &Converter::String).is_err());
        assert!(read("", &Converter::String).is_err());
    }

    #[test]
    fn only_a_converters_own_null_is_a_tombstone() {
        let envelope = r#"{"schema":{"type":"string"},"payload":null}"#;
        for (written, converter, expected) in [
            ("null", Converter::String, Some("null")),
            (" null\n", Converter::String, Some("null")),
            ("null", Converter::ByteArray, Some("null")),
            ("null", converter(false), None),
            ("null", converter(true), None),
            (envelope, converter(true), None),
            ("null", PLAIN_JSON, None),
        ] {
            let payload = read(written, &converter).unwrap();
            assert_eq!(payload.as_deref(), expected, "{written}: {converter:?}");
        }
    }

    #[test]
    fn keys_and_headers_are_texts() {
        let text = |bytes: &str, converter| {
            decode_scalar(bytes.as_bytes(), &converter).map(|text| text.map(Cow::into_owned))
        };
        for (written, converter) in [
            ("4711", Converter::String),
            ("4711", converter(false)),
            ("\"4711\"", converter(false)),
            (
                r#"{"schema":{"type":"string"},"payload":"4711"}"#,
                converter(true),
            ),
        ] {
            assert_eq!(
                text(written, converter),
                Ok(Some("4711".to_owned())),
                "{written}"
            );
        }
        assert_eq!(text("null", converter(true)), Ok(None));
    }

    #[test]
    fn the_hash_of_a_key_has_its_released_value() {
        assert_eq!(hash_key(b"key"), 745_595_179);
    }
}
