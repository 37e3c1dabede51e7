//! Finds the members of JSON objects, without building their values.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The names and texts of an object's members, in order.
#[derive(Debug, Default)]
pub(super) struct Members<'a>(pub(super) Vec<(Cow<'a, str>, &'a str)>);

impl<'a> Members<'a> {
    /// `None` unless `text` is an object.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// The object at the start of `text`, and what follows it.
    pub(super) fn parse_start(text: &'a str) -> Option<(Self, &'a str)> {
        let mut values = serde_json::Deserializer::from_str(text).into_iter();
        let members = values.next()?.ok()?;
        Some((members, &text[values.byte_offset()..]))
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|it| it.0 == name).map(|it| it.1)
    }

    /// [`Members::get`] for a member that is usually at this index.
    pub(super) fn get_near(&self, index: usize, name: &str) -> Option<&'a str> {
        match self.0.get(index) {
            Some((found, text)) if found == name => Some(text),
            _ => self.get(name),
        }
    }
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct MembersVisitor;

impl<'a> Visitor<'a> for MembersVisitor {
    type Value = Members<'a>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Members<'a>, M::Error> {
        let mut members = Vec::with_capacity(16);
        while let Some((Name(name), value)) = map.next_entry::<Name<'a>, &'a RawValue>()? {
            members.push((name, value.get()));
        }
        Ok(Members(members))
    }
}

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MembersVisitor)
    }
}

/// Removes JsonConverter's schema from texts that have one. `schemas.enable` may have changed since a record
/// was written.
#[derive(Default)]
pub(super) struct SchemaRemover {
    /// What preceded the last payload. A schema is often ten times as long, and seldom changes.
    prefix: String,
}

impl SchemaRemover {
    pub(super) fn payload<'a>(&mut self, text: &'a str) -> &'a str {
        if !text.starts_with(r#"{"schema":{"#) {
            return text;
        }
        if self.prefix.is_empty() || !text.starts_with(&self.prefix) {
            let members = Members::parse(text).unwrap_or_default();
            let ([_, _], Some(payload)) = (&members.0[..], members.get("payload")) else {
                return text;
            };
            self.prefix = text[..payload.as_ptr().addr() - text.as_ptr().addr()].to_owned();
        }
        text[self.prefix.len()..].strip_suffix('}').unwrap_or(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_schema_with_a_payload_is_removed() {
        let mut remover = SchemaRemover::default();
        for (text, payload) in [
            (r#"{"schema":{"type":"int32"},"payload":1}"#, Some("1")),
            (
                r#"{"schema":{"type":"int32"},"payload":null}"#,
                Some("null"),
            ),
            (
                r#"{"schema":{"type":"struct"},"payload":{"a":"}"}}"#,
                Some(r#"{"a":"}"}"#),
            ),
            (r#"{"schema":"a column","payload":1}"#, None),
            (r#"{"schema":{},"payload":1,"id":2}"#, None),
            (r#"{"schema":{"#, None),
        ] {
            assert_eq!(remover.payload(text), payload.unwrap_or(text));
        }
    }

    #[test]
    fn members_are_found_by_their_decoded_names() {
        let members = Members::parse(r#"{"a\"b": [1, 2], "c": "x"}"#).unwrap();
        assert_eq!(members.get_near(1, "a\"b"), Some("[1, 2]"));
        assert_eq!(members.get("c"), Some("\"x\""));
        assert!(Members::parse("[]").is_none());
    }
}
