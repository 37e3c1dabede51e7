//! What was done with dead letters: one record an action, in the audit topic.
//!
//! The members of an audit record are `action` (`replayed`, `discarded`, `hold` or `released`), `letter` (the id of
//! the dead-letter record), `event_id`, `table`, `lsn`, `aggregate`, `outcome` (the topic), `published_bytes`, `by` and
//! `time_ms`.

use std::borrow::Cow;

use serde_json::{Value, json};
use smallvec::SmallVec;

use super::json::{Unreadable, bytes, unbytes};
use super::letter::{Letter, LetterId};
use crate::common::record::Record;

/// What was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// The letter was published: it waits no longer.
    Replayed,
    /// The letter was given up: it waits no longer.
    Discarded,
    /// Somebody replays the aggregate and asks the running connector to read no further until it is
    /// released.
    Hold,
    /// The running connector publishes the aggregate's events again.
    Released,
}

impl Action {
    /// The word in the document.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Action::Replayed => "replayed",
            Action::Discarded => "discarded",
            Action::Hold => "hold",
            Action::Released => "released",
        }
    }

    /// Whether the letter waits no longer.
    pub(crate) fn settles(self) -> bool {
        matches!(self, Action::Replayed | Action::Discarded)
    }
}

/// The records that one request has discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiscardedLetters {
    pub(crate) count: usize,
    /// The first few event ids. The audit topic has all.
    pub(crate) event_ids: Vec<String>,
}

impl DiscardedLetters {
    pub(crate) fn of(audits: &[Audit]) -> Self {
        let ids = audits.iter().filter_map(|audit| audit.event_id.clone());
        Self {
            count: audits.len(),
            event_ids: ids.take(3).collect(),
        }
    }
}

/// One audit record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Audit {
    /// The connector whose letter it is.
    pub(crate) connector: String,
    /// What was done.
    pub(crate) action: Action,
    /// The letter, where it was one.
    pub(crate) letter: Option<LetterId>,
    /// Its event id.
    pub(crate) event_id: Option<String>,
    /// Its table.
    pub(crate) table: Option<String>,
    /// The position of its event, as `X/Y`.
    pub(crate) lsn: Option<String>,
    /// The aggregate.
    pub(crate) aggregate: Option<Vec<u8>>,
    /// What came of it, for people: the topic it was published to.
    pub(crate) outcome: Option<String>,
    /// The size of the record that a source's replay has published, if it has published one.
    pub(crate) published_bytes: Option<u64>,
    /// Who did it: a user of the operating system, or the connector itself.
    pub(crate) by: String,
    /// When, milliseconds since the Unix epoch.
    pub(crate) time_ms: i64,
}

impl Audit {
    /// That `action` was done with `letter`.
    pub(crate) fn of(letter: &Letter, action: Action, by: &str, time_ms: i64) -> Self {
        Self {
            connector: letter.connector.clone(),
            action,
            letter: Some(letter.id()),
            event_id: letter.event_id.clone(),
            table: letter.table(),
            lsn: Some(letter.lsn.to_string()),
            aggregate: letter.aggregate.clone(),
            outcome: None,
            published_bytes: None,
            by: by.to_owned(),
            time_ms,
        }
    }

    /// An action on an aggregate as a whole.
    pub(crate) fn on(
        connector: &str,
        aggregate: &[u8],
        action: Action,
        by: &str,
        time_ms: i64,
    ) -> Self {
        Self {
            connector: connector.to_owned(),
            action,
            letter: None,
            event_id: None,
            table: None,
            lsn: None,
            aggregate: Some(aggregate.to_vec()),
            outcome: None,
            published_bytes: None,
            by: by.to_owned(),
            time_ms,
        }
    }

    /// The record for the audit topic.
    pub(crate) fn record(&self, topic: &str) -> Record<'static> {
        Record {
            topic: Cow::Owned(topic.to_owned()),
            partition: None,
            key: self.aggregate.clone().map(Cow::Owned),
            value: Some(Cow::Owned(self.encode())),
            headers: SmallVec::new(),
            timestamp_ms: Some(self.time_ms.max(0)),
        }
    }

    fn encode(&self) -> Vec<u8> {
        json!({
            "version": 1,
            "action": self.action.label(),
            "connector": self.connector,
            "letter": self.letter.map(|letter| letter.to_string()),
            "event_id": self.event_id,
            "table": self.table,
            "lsn": self.lsn,
            "aggregate": bytes(self.aggregate.as_deref()),
            "outcome": self.outcome,
            "published_bytes": self.published_bytes,
            "by": self.by,
            "time_ms": self.time_ms,
        })
        .to_string()
        .into_bytes()
    }

    /// Reads a record's value.
    ///
    /// # Errors
    /// It is not one of ours.
    pub(crate) fn decode(value: &[u8]) -> Result<Self, Unreadable> {
        let document: Value = serde_json::from_slice(value).map_err(|_| Unreadable("version"))?;
        if document["version"] != 1 {
            return Err(Unreadable("version"));
        }
        let text = |name: &str| document[name].as_str().map(str::to_owned);
        let action = match document["action"].as_str() {
            Some("replayed") => Action::Replayed,
            Some("discarded") => Action::Discarded,
            Some("hold") => Action::Hold,
            Some("released") => Action::Released,
            _ => return Err(Unreadable("action")),
        };
        let letter = match &document["letter"] {
            Value::Null if !action.settles() => None,
            Value::String(id) => Some(id.parse().map_err(|_| Unreadable("letter"))?),
            _ => return Err(Unreadable("letter")),
        };
        Ok(Self {
            connector: text("connector").ok_or(Unreadable("connector"))?,
            action,
            letter,
            event_id: text("event_id"),
            table: text("table"),
            lsn: text("lsn"),
            aggregate: unbytes(&document["aggregate"], "aggregate")?,
            outcome: text("outcome"),
            published_bytes: document["published_bytes"].as_u64(),
            by: text("by").unwrap_or_default(),
            time_ms: document["time_ms"].as_i64().unwrap_or_default(),
        })
    }
}
