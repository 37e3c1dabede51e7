//! One line of a file of cases; `tests/golden/README.md` explains the members.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::placeholders::Placeholders;
use crate::support::Record;

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) setup: Vec<String>,
    pub(super) slot: bool,
    #[serde(default)]
    pub(super) before: Vec<Statement>,
    pub(super) partitions: i32,
    pub(super) topics: Vec<String>,
    pub(super) topics_regex: Option<String>,
    pub(super) config: BTreeMap<String, String>,
    pub(super) records_before_steps: Option<usize>,
    pub(super) steps: Vec<Step>,
    pub(super) outcome: Outcome,
    pub(super) records: Vec<Expected>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Ok,
    Failed,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Step {
    pub(super) sql: Vec<Statement>,
    pub(super) records_after: Option<usize>,
}

/// SQL on the case's own connection, or on a named one, or a COPY with its data.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub(super) enum Statement {
    Plain(String),
    Elsewhere {
        #[serde(default)]
        session: String,
        sql: String,
        copy: Option<String>,
    },
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Expected {
    topic: String,
    partition: i32,
    key: Option<Bytes>,
    value: Option<Bytes>,
    headers: Vec<(String, Option<Bytes>)>,
    timestamp: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Bytes {
    Utf8(String),
    Base64(String),
}

impl Bytes {
    fn of(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => Bytes::Utf8(text.to_owned()),
            _ => {
                use base64::Engine as _;
                Bytes::Base64(base64::engine::general_purpose::STANDARD.encode(bytes))
            }
        }
    }
}

impl Expected {
    /// The first difference, in words.
    pub(super) fn difference(&self, found: &Record, run: &mut Placeholders) -> Option<String> {
        let place = (found.topic.as_str(), found.partition);
        if place != (self.topic.as_str(), self.partition) {
            return Some(format!(
                "topic, partition: {place:?}, not {:?}",
                (&self.topic, self.partition)
            ));
        }
        let mut masked = |found: &Option<Vec<u8>>, expected: &Option<Bytes>| match (
            found.as_deref().map(Bytes::of),
            expected,
        ) {
            (Some(Bytes::Utf8(found)), Some(Bytes::Utf8(expected))) => {
                Some(Bytes::Utf8(run.mask(expected, &found)))
            }
            (found, _) => found,
        };
        for (part, found, expected) in [
            ("key", &found.key, &self.key),
            ("value", &found.value, &self.value),
        ] {
            let found = masked(found, expected);
            if found != *expected {
                return Some(format!("{part}: {found:?}, not {expected:?}"));
            }
        }
        let expected = self.headers.iter().map(|(_, value)| value);
        let headers: Vec<_> = (found.headers.iter())
            .zip(expected.chain(std::iter::repeat(&None)))
            .map(|((name, value), expected)| (name.clone(), masked(value, expected)))
            .collect();
        if headers != self.headers {
            return Some(format!("headers: {headers:?}, not {:?}", self.headers));
        }
        if self.timestamp.is_some() && found.timestamp != self.timestamp {
            return Some(format!(
                "timestamp: {:?}, not {:?}",
                found.timestamp, self.timestamp
            ));
        }
        None
    }
}
