//! Recognises the records of an id or a key, and the topics that may have them.

use std::collections::HashSet;

use rdkafka::Message as _;
use rdkafka::message::{BorrowedMessage, Headers as _, OwnedMessage};
use tokio::runtime::Handle;
use uuid::Uuid;

use crate::avro::Side;
use crate::common::error::Failure;
use crate::common::event_id::decode_event_id;
use crate::config::{SourceConnector, TransformKind};
use crate::registry::Reader;
use crate::verify::outbox::fingerprints::Fingerprint;

/// A sink's dead-letter record copies the headers and key of its event, and adds headers with one of
/// these prefixes.
const DEAD_LETTER_HEADERS: [&str; 2] = ["__walpost.errors.", "__connect.errors."];

/// What `walpost locate` looks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// The event with this id.
    Id(String),
    /// All events whose key column or record key has this text.
    Key(String),
}

/// A text that is looked for among the ids of events, among their keys, or among both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EventQuery {
    pub(crate) text: String,
    pub(crate) by_id: bool,
    pub(crate) by_key: bool,
}

impl From<Target> for EventQuery {
    fn from(target: Target) -> Self {
        let by_id = matches!(target, Target::Id(_));
        let (Target::Id(text) | Target::Key(text)) = target;
        Self {
            text,
            by_id,
            by_key: !by_id,
        }
    }
}

impl EventQuery {
    pub(crate) fn id_or_key(text: String) -> Self {
        Self {
            text,
            by_id: true,
            by_key: true,
        }
    }

    /// The id that is looked for. A text that may be either loses the spaces that came with a paste,
    /// but only as an id, because they can be a part of a key.
    pub(super) fn id(&self) -> &str {
        if self.by_key {
            self.text.trim()
        } else {
            &self.text
        }
    }

    pub(super) fn id_spellings(&self) -> Vec<String> {
        let mut ids = spellings(self.id());
        if self.id() != self.text {
            ids.push(self.text.clone());
        }
        ids
    }

    pub(super) fn key_spellings(&self) -> Vec<String> {
        spellings(&self.text)
    }

    pub(super) fn matches_id(&self, id: &str) -> bool {
        self.by_id && (id == self.text || is_spelling(self.id(), id))
    }

    /// Whether a record's key, as plain text or as JSON, is the one that is looked for.
    pub(super) fn matches_key(&self, key: &[u8]) -> bool {
        self.by_key
            && (str::from_utf8(key).is_ok_and(|key| is_spelling(&self.text, key))
                || is_spelling(&self.text, &decode_event_id(key)))
    }
}

/// The forms of an id or key to search for: the text as given and, for a UUID, as Postgres prints it.
fn spellings(text: &str) -> Vec<String> {
    let uuid = Uuid::try_parse(text).ok().map(|uuid| uuid.to_string());
    std::iter::once(text.to_owned()).chain(uuid).collect()
}

fn is_spelling(text: &str, found: &str) -> bool {
    found == text || Uuid::try_parse(text).is_ok_and(|uuid| Uuid::try_parse(found) == Ok(uuid))
}

/// Whether the connector's routing can produce this topic name. May be true for others too.
pub(crate) fn may_publish_to(connector: &SourceConnector, topic: &str) -> bool {
    let is_dead_letter_topic = connector
        .errors
        .dead_letters
        .as_ref()
        .is_some_and(|topics| topic == topics.topic || topic == topics.audit_topic());
    let is_internal = topic.starts_with("__");
    let mut kinds = connector.routing.transforms.iter().map(|one| &one.kind);
    !is_dead_letter_topic
        && !is_internal
        && kinds.any(|kind| match kind {
            TransformKind::EventRouter(router) => contains_in_order(topic, router.topic.literals()),
            TransformKind::RegexRouter(rewriter) => contains_in_order(topic, rewriter.literals()),
            // The format usually includes the earlier name, which then matches above.
            TransformKind::TimestampRouter { topic_format, .. } => {
                !topic_format.contains("${topic}")
                    && contains_in_order(topic, topic_format.split("${timestamp}"))
            }
            _ => false,
        })
}

fn contains_in_order<'p>(text: &str, mut parts: impl Iterator<Item = &'p str>) -> bool {
    let rest = parts.try_fold(text, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some()
}

pub(super) struct FoundRecord {
    pub(super) id: String,
    pub(super) fingerprint: Fingerprint,
    pub(super) record: OwnedMessage,
}

/// Collects the Kafka records with the id or key that `walpost locate` looks for, on the thread
/// that scans the topics.
pub(super) struct RecordSearch {
    query: EventQuery,
    /// The fingerprints of the rows that were found, whose records may have another key than the one looked
    /// for.
    expected: HashSet<Fingerprint>,
    avro_key: Option<Reader>,
    runtime: Handle,
    found: Result<Vec<FoundRecord>, Failure>,
}

impl RecordSearch {
    pub(super) fn new(
        connector: &SourceConnector,
        query: &EventQuery,
        expected: HashSet<Fingerprint>,
    ) -> Self {
        let avro = connector.routing.converters.key.avro();
        Self {
            query: query.clone(),
            expected,
            avro_key: avro.map(|options| Reader::new(Side::Key, options)),
            runtime: Handle::current(),
            found: Ok(Vec::new()),
        }
    }

    pub(super) fn visit(
        &mut self,
        record: &BorrowedMessage<'_>,
        id: &str,
        fingerprint: Fingerprint,
    ) {
        let is_wanted = self.expected.contains(&fingerprint)
            || self.query.matches_id(id)
            || (self.query.by_key && self.has_key(record));
        if let Ok(found) = &mut self.found
            && is_wanted
            && !is_dead_letter(record)
        {
            found.push(FoundRecord {
                id: id.to_owned(),
                fingerprint,
                record: record.detach(),
            });
        }
    }

    /// Returns the records that were found. Fails if the schema of a key could not be fetched.
    pub(super) fn finish(self) -> Result<Vec<FoundRecord>, Failure> {
        self.found
    }

    fn has_key(&mut self, record: &BorrowedMessage<'_>) -> bool {
        let Some(reader) = &mut self.avro_key else {
            return record.key().is_some_and(|key| self.query.matches_key(key));
        };
        if self.found.is_ok()
            && reader.missing(record).is_some()
            && let Err(failure) = self.runtime.block_on(reader.fetch(record))
        {
            self.found = Err(failure);
        }
        let decoded = reader.decode(record).ok().flatten();
        decoded.is_some_and(|key| self.query.matches_key(key.json.as_bytes()))
    }
}

fn is_dead_letter(record: &BorrowedMessage<'_>) -> bool {
    let mut headers = record.headers().into_iter().flat_map(|all| all.iter());
    headers.any(|header| {
        DEAD_LETTER_HEADERS
            .iter()
            .any(|prefix| header.key.starts_with(prefix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_are_a_part_of_a_key_but_not_of_a_pasted_id() {
        let query = EventQuery::id_or_key("7 ".to_owned());
        assert!(query.matches_key(b"7 ") && query.matches_key(br#""7 ""#));
        assert!(!query.matches_key(b"7"));
        assert!(query.matches_id("7") && query.matches_id("7 "));
        assert_eq!(query.key_spellings(), ["7 "]);
        assert_eq!(query.id_spellings(), ["7", "7 "]);
        assert!(!EventQuery::from(Target::Id("7 ".to_owned())).matches_id("7"));
    }
}
