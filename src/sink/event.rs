//! A record as the event that it carries: what the converters of its writer did is undone.

use std::borrow::Cow;

use rdkafka::Message;
use rdkafka::message::Headers as _;
use serde::Deserialize;
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use super::position::TopicId;
use crate::avro::Side;
use crate::config::{Converter, Converters, JsonConverter, SinkConnector, Versions};
use crate::error::Failure;
use crate::registry::Reader;

/// Marks a dead-letter record that holds the inbox's text, not the original bytes.
pub(super) const DECODED: &str = "__walpost.errors.decoded";

/// What decoded Avro looks like.
const PLAIN_JSON: Converter = Converter::Json(JsonConverter {
    schemas: false,
    decimal_numeric: true,
    null_to_default: false,
});

/// An event, borrowed from its record where nothing had to be undone.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Event<'r> {
    /// Header `id`, the CloudEvents source and id, or the record's coordinates.
    pub(super) id: Cow<'r, str>,
    /// The id that older versions gave this record, if it differs.
    pub(super) legacy_id: Option<String>,
    /// The record's key, if the sink uses it: the aggregate.
    pub(super) key: Option<Cow<'r, str>>,
    /// Distinguishes events that share an id and a payload.
    pub(super) key_hash: Option<i32>,
    /// Header `eventType`.
    pub(super) event_type: Option<Cow<'r, str>>,
    /// Header `version`, a whole number.
    pub(super) version: Option<Cow<'r, str>>,
    /// JSON text; `None` for a tombstone.
    pub(super) payload: Option<Cow<'r, str>>,
    pub(super) topic: Cow<'r, str>,
}

/// Why a part of a record cannot be decoded; never with its value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
struct Invalid(Cow<'static, str>);

/// A record that carries no event.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct Unreadable {
    pub(super) id: String,
    reason: Invalid,
}

type Text<'r> = Result<Option<Cow<'r, str>>, Invalid>;

/// Decodes the records of one sink. A key or version that the sink does not use may be anything.
pub(super) struct Decoder {
    converters: Converters,
    avro_key: Option<Reader>,
    avro_value: Option<Reader>,
    uses_key: bool,
    uses_version: bool,
}

impl Decoder {
    pub(super) fn new(sink: &SinkConnector) -> Self {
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
            uses_key: versioned || sink.uses("key"),
            uses_version: versioned || sink.uses("version"),
        }
    }

    /// Whether [`Decoder::fetch_schemas`] must run before the record is read.
    pub(super) fn lacks_schema(&self, record: &impl Message) -> bool {
        self.avro_key
            .iter()
            .chain(&self.avro_value)
            .any(|reader| reader.missing(record).is_some())
    }

    /// Fetches the record's Avro schemas, with the credentials that `sink` has by now.
    pub(super) async fn fetch_schemas(
        &mut self,
        sink: &SinkConnector,
        record: &impl Message,
    ) -> Result<(), Failure> {
        if self.converters != sink.converters {
            *self = Self::new(sink);
        }
        for reader in [&mut self.avro_key, &mut self.avro_value] {
            if let Some(reader) = reader
                && let Some(id) = reader.missing(record)
            {
                reader.fetch(id).await?;
            }
        }
        Ok(())
    }

    /// The event's version, if the sink uses it. Needs no schema.
    pub(super) fn version(&self, record: &impl Message) -> Option<i64> {
        let version = header(record, "version", &self.converters.header).ok()??;
        version.parse().ok().filter(|_| self.uses_version)
    }

    /// The key or value, as `interpret` reads it.
    fn part<'r>(
        &self,
        side: Side,
        record: &'r impl Message,
        interpret: impl for<'b> Fn(&'b [u8], &Converter) -> Text<'b>,
    ) -> Text<'r> {
        let avro = side.pick(&self.avro_key, &self.avro_value).as_ref();
        let Some(reader) = avro.filter(|_| raw_header(record, DECODED).is_none()) else {
            let converter = side.pick(&self.converters.key, &self.converters.value);
            return side
                .pick(record.key(), record.payload())
                .map_or(Ok(None), |bytes| interpret(bytes, converter));
        };
        let Some(decoded) = reader
            .decode(record)
            .map_err(|reason| Invalid(reason.into()))?
        else {
            return Ok(None);
        };
        Ok(interpret(decoded.as_bytes(), &PLAIN_JSON)?.map(|text| text.into_owned().into()))
    }

    /// `recreated` is the id of the record's topic, if an earlier topic has used its name and offsets.
    pub(super) fn read<'r>(
        &self,
        record: &'r impl Message,
        recreated: Option<TopicId>,
    ) -> Result<Event<'r>, Unreadable> {
        self.decode(record, recreated).map_err(|reason| Unreadable {
            id: self.identify(record, recreated).0.into_owned(),
            reason,
        })
    }

    fn decode<'r>(
        &self,
        record: &'r impl Message,
        recreated: Option<TopicId>,
    ) -> Result<Event<'r>, Invalid> {
        let converters = &self.converters;
        let version = match self.uses_version {
            true => header(record, "version", &converters.header)?,
            false => None,
        };
        if version
            .as_ref()
            .is_some_and(|version| version.parse::<i64>().is_err())
        {
            return Err(Invalid("header version is not an integer".into()));
        }
        let key = self.part(Side::Key, record, scalar);
        let hashed = key
            .as_ref()
            .map_or(record.key(), |key| key.as_deref().map(str::as_bytes));
        let key_hash = hashed
            .map(Sha256::digest)
            .map(|it| i32::from_be_bytes([it[0], it[1], it[2], it[3]]));
        let (id, legacy_id) = self.identify(record, recreated);
        Ok(Event {
            id,
            legacy_id,
            key: if self.uses_key { key? } else { None },
            key_hash,
            event_type: header(record, "eventType", &converters.header)?,
            version,
            payload: self.part(Side::Value, record, json)?,
            topic: Cow::Borrowed(record.topic()),
        })
    }

    /// The event's id and its legacy id.
    fn identify<'r>(
        &self,
        record: &'r impl Message,
        recreated: Option<TopicId>,
    ) -> (Cow<'r, str>, Option<String>) {
        // `Err` is the text form of a binary value. Postgres cannot store NUL.
        let read = |name| {
            let bytes = raw_header(record, name)?;
            match scalar(bytes, &self.converters.header).transpose()? {
                Ok(text) if !text.contains('\0') => Some(Ok(text)),
                _ => Some(Err(binary_id(bytes))),
            }
        };
        let id = match read("id") {
            Some(Ok(id)) => return (id, None),
            Some(Err(binary)) => Some(binary),
            None => {
                let text = |name| read(name).map(|value| value.unwrap_or_else(Cow::Owned));
                // A source is a URI reference, and so has no space.
                text("ce_source")
                    .zip(text("ce_id"))
                    .map(|(source, id)| format!("{source} {id}"))
            }
        };
        let coordinates = format!(
            "{}-{}-{}",
            record.topic(),
            record.partition(),
            record.offset()
        );
        match (id, recreated) {
            (Some(id), _) => (id.into(), recreated.is_none().then_some(coordinates)),
            (None, Some(topic_id)) => (format!("{coordinates}@{topic_id}").into(), None),
            (None, None) => (coordinates.into(), None),
        }
    }
}

/// 16 bytes as a UUID, and others as Postgres prints a bytea.
fn binary_id(bytes: &[u8]) -> String {
    match uuid::Uuid::from_slice(bytes) {
        Ok(uuid) => uuid.to_string(),
        Err(_) => bytes
            .iter()
            .fold(r"\x".to_owned(), |text, byte| text + &format!("{byte:02x}")),
    }
}

impl Event<'_> {
    /// The same event, independent of its record.
    pub(super) fn into_owned(self) -> Event<'static> {
        let owned = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        Event {
            id: owned(self.id),
            legacy_id: self.legacy_id,
            key: self.key.map(owned),
            key_hash: self.key_hash,
            event_type: self.event_type.map(owned),
            version: self.version.map(owned),
            payload: self.payload.map(owned),
            topic: owned(self.topic),
        }
    }

    /// What `apply.statement` means by this name.
    pub(super) fn get(&self, parameter: &str) -> Option<&str> {
        match parameter {
            "id" => Some(&self.id),
            "key" => self.key.as_deref(),
            "type" => self.event_type.as_deref(),
            "version" => self.version.as_deref(),
            "payload" => self.payload.as_deref(),
            "topic" => Some(&self.topic),
            _ => None,
        }
    }
}

/// The last header of this name, as Connect takes it.
fn raw_header<'r>(record: &'r impl Message, name: &str) -> Option<&'r [u8]> {
    let headers = record.headers()?;
    let mut all = (0..headers.count()).rev().map(|index| headers.get(index));
    all.find(|header| header.key == name)?.value
}

fn header<'r>(record: &'r impl Message, name: &str, converter: &Converter) -> Text<'r> {
    raw_header(record, name).map_or(Ok(None), |value| scalar(value, converter))
}

/// The text of a key or a header.
fn scalar<'r>(bytes: &'r [u8], converter: &Converter) -> Text<'r> {
    let text = utf8(bytes)?;
    let value = match converter {
        Converter::Json(json) => unwrapped(text, json.schemas).ok(),
        _ => None,
    };
    // Whoever writes a dead letter again may have put plain text there.
    let Some(value) = value else {
        return Ok(Some(Cow::Borrowed(text)));
    };
    match value.as_bytes().first() {
        Some(b'"') => string(value).map(Some),
        _ if value == "null" => Ok(None),
        _ => Ok(Some(Cow::Borrowed(value))),
    }
}

/// The JSON of a value. A text that holds an object or an array is taken for what it holds: so arrives
/// a payload that was text already when JsonConverter wrote it.
fn json<'r>(bytes: &'r [u8], converter: &Converter) -> Text<'r> {
    let enveloped = matches!(converter, Converter::Json(json) if json.schemas);
    let value = unwrapped(utf8(bytes)?, enveloped)?;
    if value == "null" {
        return Ok(None);
    }
    if value.starts_with('"') {
        let inside = string(value)?;
        let document = inside.trim_start().starts_with(['{', '[']);
        if document && serde_json::from_str::<&RawValue>(&inside).is_ok() {
            return Ok(Some(inside));
        }
    }
    Ok(Some(Cow::Borrowed(value)))
}

fn utf8(bytes: &[u8]) -> Result<&str, Invalid> {
    std::str::from_utf8(bytes).map_err(|_| Invalid("the record is not valid UTF-8".into()))
}

/// What JsonConverter writes around a value with `schemas.enable`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'t> {
    #[serde(borrow, rename = "schema")]
    _schema: &'t RawValue,
    #[serde(borrow)]
    payload: &'t RawValue,
}

/// The JSON value in `text`, out of its envelope if it may have one.
fn unwrapped(text: &str, enveloped: bool) -> Result<&str, Invalid> {
    if enveloped && let Ok(envelope) = serde_json::from_str::<Envelope<'_>>(text) {
        return Ok(envelope.payload.get());
    }
    serde_json::from_str::<&RawValue>(text)
        .map(RawValue::get)
        .map_err(|_| Invalid("the record is not valid JSON".into()))
}

fn string(json: &str) -> Result<Cow<'_, str>, Invalid> {
    /// Borrows where nothing is escaped, which `Cow` alone does not.
    #[derive(Deserialize)]
    struct Borrowing<'t>(#[serde(borrow)] Cow<'t, str>);
    serde_json::from_str::<Borrowing<'_>>(json)
        .map(|text| text.0)
        .map_err(|_| Invalid("the record is not valid JSON".into()))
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

    fn read(text: &str, converter: &Converter) -> Result<Option<String>, Invalid> {
        json(text.as_bytes(), converter).map(|json| json.map(Cow::into_owned))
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
        assert_eq!(read("null", &Converter::String), Ok(None));
        assert!(read("shipped", &Converter::String).is_err());
        assert!(read("", &Converter::String).is_err());
    }

    #[test]
    fn keys_and_headers_are_texts() {
        let text = |bytes: &str, converter| {
            scalar(bytes.as_bytes(), &converter).map(|text| text.map(Cow::into_owned))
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
}
