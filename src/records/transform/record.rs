//! A record in the chain. A change stays a row until a transform needs its envelope.

use std::borrow::Cow;
use std::mem::take;

use crate::records::changes::{Envelope, Op};
use crate::records::columns::{Row, Table};
use crate::records::draft::{Draft, DraftHeader};
use crate::records::event_router::{NullPayload, Roles};
use crate::records::problem::RowProblem;
use crate::records::value::{Struct, Value};

/// A change that no router has turned into a record yet.
#[derive(Debug)]
pub(in crate::records) struct Raw<'r, 'a> {
    pub(in crate::records) topic: Cow<'a, str>,
    pub(in crate::records) headers: Vec<DraftHeader<'a>>,
    pub(in crate::records) content: RawContent<'r, 'a>,
    /// The timestamp when no column gives one.
    pub(in crate::records) time_ms: i64,
    /// What the change becomes if no router takes it; `None` unless `change.events` is true.
    pub(in crate::records) envelope: Option<&'r Envelope<'r, 'a>>,
    pub(in crate::records) null_payload: NullPayload,
}

/// What the change holds.
#[derive(Debug)]
pub(in crate::records) enum RawContent<'r, 'a> {
    /// A row, and where each router finds its columns.
    Row(&'a Table, &'r Row<'a>, &'r [Roles]),
    /// A delete or a truncate.
    Absent,
    /// A logical message whose bytes nobody has looked at.
    Message {
        bytes: &'a [u8],
        /// See [`payload_form`](crate::records::emitted::payload_form).
        payload_as_text: bool,
        /// Values are written with a registered Avro schema, so nothing is inferred.
        registered: bool,
    },
    /// The members of a decoded message, its text, and whether decoding dropped or altered a value.
    Document(Struct<'static>, &'a str, bool),
}

/// At least one of the two is present.
pub(super) struct ChainRecord<'r, 'a> {
    /// Until a router takes it. Its topic and headers move to the draft.
    pub(super) change: Option<Raw<'r, 'a>>,
    /// The change event, or what a router has made.
    pub(super) draft: Option<Draft<'a>>,
}

impl<'a> ChainRecord<'_, 'a> {
    /// The key and value, which are built for a change event. `None` for a row without `change.events`.
    pub(super) fn build(&mut self) -> Result<Option<&mut Draft<'a>>, RowProblem> {
        if self.draft.is_none()
            && let Some(raw) = &mut self.change
            && let Some(envelope) = raw.envelope
        {
            let (decoded, altered) = match &raw.content {
                RawContent::Document(members, _, altered) => (Some(members.clone()), *altered),
                _ => (None, false),
            };
            let (key, value) = envelope.build(decoded)?;
            self.draft = Some(Draft {
                topic: take(&mut raw.topic).into_owned(),
                partition: None,
                key,
                value,
                headers: take(&mut raw.headers),
                timestamp_ms: raw.time_ms,
                altered,
            });
        }
        Ok(self.draft.as_mut())
    }

    /// The operation of a change event.
    pub(super) fn op(&self) -> Option<Op> {
        Some(self.change.as_ref()?.envelope?.op)
    }

    pub(super) fn topic(&self) -> &str {
        match (&self.draft, &self.change) {
            (Some(draft), _) => &draft.topic,
            (None, change) => change.as_ref().map_or("", |raw| &raw.topic),
        }
    }

    pub(super) fn set_topic(&mut self, topic: String) {
        match (&mut self.draft, &mut self.change) {
            (Some(draft), _) => draft.topic = topic,
            (None, Some(raw)) => raw.topic = Cow::Owned(topic),
            (None, None) => {}
        }
    }

    pub(super) fn headers(&self) -> &[DraftHeader<'a>] {
        match (&self.draft, &self.change) {
            (Some(draft), _) => &draft.headers,
            (None, Some(raw)) => &raw.headers,
            (None, None) => &[],
        }
    }

    pub(super) fn change_headers(&mut self, change: impl FnOnce(&mut Vec<DraftHeader<'a>>)) {
        match (&mut self.draft, &mut self.change) {
            (Some(draft), _) => change(&mut draft.headers),
            (None, Some(raw)) => change(&mut raw.headers),
            (None, None) => {}
        }
    }

    pub(super) fn is_tombstone(&self) -> bool {
        match &self.draft {
            Some(draft) => matches!(draft.value.value, Value::Null),
            None => self.op() == Some(Op::Tombstone),
        }
    }
}
