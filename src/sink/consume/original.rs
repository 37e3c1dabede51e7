//! A record's headers and undecoded value, for the parameters `:headers` and `:value`.
//!
//! They are not part of an event's digest: a duplicate may have another trace header, or other white space.
//!
//! An event that began to wait before the statement used `:headers` or `:value` is poison, and `check` warns of it.
//! Its replay has only normalized JSON and the id, type and version headers.
//!
//! A header's name is cut off at its first NUL byte.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rdkafka::Message;
use rdkafka::message::Headers as _;
use serde::Deserialize;
use serde_json::json;

use crate::common::event_id::{EventId, Wrapping};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::sink) struct Original {
    pub(in crate::sink) headers: Vec<(String, Option<Vec<u8>>)>,
    pub(in crate::sink) value: Option<Vec<u8>>,
    /// Of `header.converter`.
    wrapping: Wrapping,
}

impl Original {
    pub(super) fn of(record: &impl Message, wrapping: Wrapping) -> Self {
        let headers = record.headers().into_iter();
        let headers = headers
            .flat_map(|all| (0..all.count()).map(move |index| all.get(index)))
            .map(|header| (header.key.to_owned(), header.value.map(<[u8]>::to_vec)));
        Self {
            headers: headers.collect(),
            value: record.payload().map(<[u8]>::to_vec),
            wrapping,
        }
    }

    /// About the size of both parameters, in which a byte can take two digits.
    pub(in crate::sink) fn size(&self) -> usize {
        let digits = |bytes: &Option<Vec<u8>>| 2 * bytes.as_ref().map_or(0, Vec::len);
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + digits(value));
        digits(&self.value) + headers.sum::<usize>()
    }

    /// The text of `:value`.
    pub(super) fn value_parameter(&self) -> Option<String> {
        self.value.as_deref().map(bytea)
    }

    /// The text of `:headers`. As in Connect, the last header of a name counts.
    pub(super) fn headers_parameter(&self) -> String {
        let mut members = BTreeMap::new();
        for (name, value) in &self.headers {
            members.insert(name, value.as_deref().and_then(|it| self.header_text(it)));
        }
        json!(members).to_string()
    }

    fn header_text<'b>(&self, bytes: &'b [u8]) -> Option<Cow<'b, str>> {
        Some(match EventId::decode(bytes, self.wrapping)? {
            EventId::Text(text) => text,
            EventId::Binary(_) => bytea(bytes).into(),
        })
    }

    /// The stored form: `{"headers": [[name, bytes]], "value": bytes}`, with bytes in Base64 or null.
    pub(in crate::sink) fn encode(&self) -> String {
        let text = |bytes: &Option<Vec<u8>>| bytes.as_ref().map(|it| STANDARD.encode(it));
        let headers = self.headers.iter().map(|(name, value)| (name, text(value)));
        json!({"headers": Vec::from_iter(headers), "value": text(&self.value)}).to_string()
    }

    /// Reverses [`Original::encode`].
    pub(in crate::sink) fn decode(stored: &[u8], wrapping: Wrapping) -> Option<Self> {
        #[derive(Deserialize)]
        struct Stored {
            headers: Vec<(String, Option<String>)>,
            value: Option<String>,
        }
        let stored: Stored = serde_json::from_slice(stored).ok()?;
        let bytes = |text: Option<String>| text.map(|it| STANDARD.decode(it)).transpose().ok();
        let headers = stored.headers.into_iter();
        let headers = headers.map(|(name, value)| Some((name, bytes(value)?)));
        Some(Self {
            headers: headers.collect::<Option<_>>()?,
            value: bytes(stored.value)?,
            wrapping,
        })
    }
}

fn bytea(bytes: &[u8]) -> String {
    format!("\\x{}", faster_hex::hex_string(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = r#"{"headers":[["a","MQ=="],["a","IjIi"],["b","/w=="],["c",null],["d",""],["e","YQA="]],"value":"AP8="}"#;

    #[test]
    fn every_kind_of_header_has_a_member() {
        let headers = |wrapping| {
            Original::decode(STORED.as_bytes(), wrapping)
                .unwrap()
                .headers_parameter()
        };
        assert_eq!(
            headers(Wrapping::Json),
            r#"{"a":"2","b":"\\xff","c":null,"d":"","e":"\\x6100"}"#
        );
        assert!(headers(Wrapping::None).starts_with(r#"{"a":"\"2\"","#));
    }

    #[test]
    fn the_stored_form_keeps_every_byte() {
        for (stored, value) in [
            (STORED, Some(r"\x00ff")),
            (r#"{"headers":[],"value":""}"#, Some(r"\x")),
            (r#"{"headers":[],"value":null}"#, None),
        ] {
            let original = Original::decode(stored.as_bytes(), Wrapping::None).unwrap();
            assert_eq!(original.encode(), stored);
            assert_eq!(original.value_parameter().as_deref(), value);
        }
        let damaged = br#"{"headers":[],"value":"?"}"#;
        assert_eq!(Original::decode(damaged, Wrapping::None), None);
    }
}
