//! Reads an event's id from the bytes of its header, reversing the converter that wrote them.
//!
//! A sink passes its converter, because the ids in its inbox must never change. Other readers infer
//! JsonConverter's quotes and envelope from the bytes, since another connector may have written
//! them.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

/// What a converter writes around a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wrapping {
    None,
    /// JsonConverter without `schemas.enable`.
    Json,
    /// JsonConverter with `schemas.enable`. A value without the envelope is accepted too.
    JsonWithSchema,
}

impl Wrapping {
    /// The wrapping of a header whose converter is unknown. Numbers look alike in all of them.
    fn guess(bytes: &[u8]) -> Self {
        match bytes.first() {
            Some(b'"' | b'{') => Self::JsonWithSchema,
            _ => Self::None,
        }
    }
}

/// An event id. Sinks store this text, so it must never change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EventId<'a> {
    Text(Cow<'a, str>),
    /// The text form of bytes that Postgres cannot store as text: 16 bytes as a UUID, any other
    /// length as Postgres prints a bytea.
    Binary(String),
}

impl<'a> EventId<'a> {
    /// Decodes a header value. `None` is a JSON null.
    pub(crate) fn decode(bytes: &'a [u8], wrapping: Wrapping) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok();
        match text.map(|text| unwrap_scalar(text, wrapping)) {
            Some(Ok(None)) => None,
            Some(Ok(Some(text))) if !text.contains('\0') => Some(Self::Text(text)),
            _ => Some(Self::Binary(binary_id(bytes))),
        }
    }

    pub(crate) fn into_text(self) -> Cow<'a, str> {
        match self {
            Self::Text(text) => text,
            Self::Binary(text) => Cow::Owned(text),
        }
    }
}

/// The text of an `id` header whose converter is unknown. An id gives the same text whether it was
/// written plain, as JSON, or as JSON in a schema envelope. Allocates only for binary ids and JSON
/// escapes.
pub(crate) fn decode_event_id(header_value: &[u8]) -> Cow<'_, str> {
    EventId::decode(header_value, Wrapping::guess(header_value))
        .map_or(Cow::Borrowed("null"), EventId::into_text)
}

fn binary_id(bytes: &[u8]) -> String {
    match uuid::Uuid::from_slice(bytes) {
        Ok(uuid) => uuid.to_string(),
        Err(_) => format!("\\x{}", faster_hex::hex_string(bytes)),
    }
}

#[derive(Debug)]
pub(crate) struct InvalidJson;

/// The text of a key or header without JsonConverter's quotes and envelope. `None` is a JSON null.
pub(crate) fn unwrap_scalar(
    text: &str,
    wrapping: Wrapping,
) -> Result<Option<Cow<'_, str>>, InvalidJson> {
    let value = match wrapping {
        Wrapping::None => None,
        _ => strip_envelope(text, wrapping == Wrapping::JsonWithSchema).ok(),
    };
    // A republished dead-letter record may have plain text here.
    let Some(value) = value else {
        return Ok(Some(Cow::Borrowed(text)));
    };
    match value.as_bytes().first() {
        Some(b'"') => parse_json_string(value).map(Some),
        _ if value == "null" => Ok(None),
        _ => Ok(Some(Cow::Borrowed(value))),
    }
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

/// Validates `text` as JSON. If `enveloped`, removes JsonConverter's schema envelope where there is
/// one.
pub(crate) fn strip_envelope(text: &str, enveloped: bool) -> Result<&str, InvalidJson> {
    // Serde would also read an array of two values as the struct.
    let may_be_envelope = enveloped && text.trim_start().starts_with('{');
    if may_be_envelope && let Ok(envelope) = serde_json::from_str::<Envelope<'_>>(text) {
        return Ok(envelope.payload.get());
    }
    serde_json::from_str::<&RawValue>(text)
        .map(RawValue::get)
        .map_err(|_| InvalidJson)
}

pub(crate) fn parse_json_string(json: &str) -> Result<Cow<'_, str>, InvalidJson> {
    /// Borrows where nothing is escaped, which `Cow` alone does not.
    #[derive(Deserialize)]
    struct Borrowing<'t>(#[serde(borrow)] Cow<'t, str>);
    serde_json::from_str::<Borrowing<'_>>(json)
        .map(|text| text.0)
        .map_err(|_| InvalidJson)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_id_has_the_same_text_with_every_converter() {
        let uuid = "0b1f6c1e-7a52-4f0e-9d3c-2f6f1d5b8a41";
        let texts = [
            uuid,
            "",
            "null",
            " 7",
            "a\"b\\c",
            "é\n",
            "{x",
            "\"open",
            "{\"a\":1}",
        ];
        let ids = texts.map(|text| (text, json!(text)));
        for (text, id) in ids.into_iter().chain([("4711", json!(4711))]) {
            let envelope = json!({"schema": {"type": "string"}, "payload": id});
            for written in [text.to_owned(), id.to_string(), envelope.to_string()] {
                assert_eq!(decode_event_id(written.as_bytes()), text, "{written}");
            }
        }
    }

    #[test]
    fn an_array_is_no_envelope() {
        assert_eq!(strip_envelope("[1,2]", true).ok(), Some("[1,2]"));
    }

    #[test]
    fn binary_ids_have_a_text_form() {
        assert_eq!(
            decode_event_id(&[0xff; 16]),
            "ffffffff-ffff-ffff-ffff-ffffffffffff"
        );
        assert_eq!(decode_event_id(&7_i32.to_be_bytes()), r"\x00000007");
    }

    #[test]
    fn a_known_converter_removes_only_its_own_wrapping() {
        let text = |bytes, wrapping| EventId::decode(bytes, wrapping).map(EventId::into_text);
        let envelope = r#"{"schema":null,"payload":"7"}"#;
        assert_eq!(text(b"\"7\"", Wrapping::None).unwrap(), "\"7\"");
        assert_eq!(text(envelope.as_bytes(), Wrapping::Json).unwrap(), envelope);
        assert_eq!(text(b"null", Wrapping::Json), None);
    }
}
