//! Recognises a resent event that the inbox has digested in another form.
//!
//! An Avro event's JSON has more members once its schema has gained optional fields. Whether a payload of JSON's
//! `null` was digested depends on the release and on `apply.versions`. Digests never change, so after an id
//! collision the event's earlier forms are compared with the stored digest.
//!
//! Without a type header, two records of an Avro union with the same id and the same fields can count as one event.

use std::sync::Arc;

use super::event::{Event, JSON_NULL};
use crate::avro::Schema;
use crate::common::error::Failure;
use crate::config::SinkConnector;
use crate::postgres::Transactional;
use crate::sink::apply::inbox::{self, ATTEMPT};

/// Limits on the forms that are tried for one event. They cover any choice among 12 fields.
const MAX_FORMS: usize = 4096;
const MAX_BYTES: usize = 64 << 20;
/// The forms of one query. Each query has twice as many as the one before, up to these bytes.
const FIRST_QUERY_FORMS: usize = 8;
const MAX_QUERY_BYTES: usize = 1 << 20;

/// The Avro data that an event's payload was decoded from.
#[derive(Debug, Clone)]
pub(in crate::sink) struct AvroValue {
    pub(super) schema: Arc<Schema>,
    pub(super) datum: Vec<u8>,
}

/// Whether the inbox may have `event` with another digest.
pub(in crate::sink) fn has_earlier_forms(event: &Event<'_>) -> bool {
    event.avro.is_some() || event.is_json_null
}

/// The batch with each resent event in the form that the inbox has; `None` if there is no such event.
pub(in crate::sink) async fn as_first_received<'e>(
    db: &Transactional,
    sink: &SinkConnector,
    events: &[&Event<'e>],
) -> Result<Option<Vec<Event<'e>>>, Failure> {
    if !events.iter().any(|event| has_earlier_forms(event)) {
        return Ok(None);
    }
    let batch = inbox::encode_batch(sink, events)?;
    let query = db.unnamed(ATTEMPT, inbox::differing_digests(sink));
    let mut replaced: Option<Vec<Event<'e>>> = None;
    for row in db.transact(query.rows(&[Some(&batch)])).await? {
        let index = usize::try_from(row.get::<_, i64>(0) - 1).unwrap_or_default();
        if let Some(earlier) = find_form(db, sink, events[index], row.get(1)).await? {
            let copy = || events.iter().copied().cloned().collect();
            replaced.get_or_insert_with(copy)[index] = earlier;
        }
    }
    Ok(replaced)
}

/// The index of the first event whose id the inbox has with another key, or with content that is none of its forms.
pub(in crate::sink) async fn first_collision(
    db: &Transactional,
    sink: &SinkConnector,
    events: &[&Event<'_>],
) -> Result<Option<usize>, Failure> {
    if events.is_empty() {
        return Ok(None);
    }
    let batch = match as_first_received(db, sink, events).await? {
        Some(resent) => inbox::encode_batch(sink, &resent.iter().collect::<Vec<_>>())?,
        None => inbox::encode_batch(sink, events)?,
    };
    let mut indexes = Vec::new();
    for statement in [inbox::differing_digests(sink), inbox::differing_keys(sink)] {
        let query = db.unnamed(ATTEMPT, statement);
        for row in db.transact(query.rows(&[Some(&batch)])).await? {
            indexes.push(usize::try_from(row.get::<_, i64>(0) - 1).unwrap_or_default());
        }
    }
    Ok(indexes.into_iter().min())
}

/// The form of `event` that has `digest`.
async fn find_form<'e>(
    db: &Transactional,
    sink: &SinkConnector,
    event: &Event<'e>,
    digest: &str,
) -> Result<Option<Event<'e>>, Failure> {
    let query = db.unnamed(ATTEMPT, inbox::with_digest(digest));
    let mut forms = earlier_forms(event).take(MAX_FORMS);
    let mut count = FIRST_QUERY_FORMS;
    let mut bytes = 0;
    while bytes < MAX_BYTES {
        let fitting = (MAX_QUERY_BYTES / event.size().max(1)).clamp(1, count);
        let mut chunk: Vec<_> = forms.by_ref().take(fitting).collect();
        if chunk.is_empty() {
            break;
        }
        let batch = inbox::encode_batch(sink, &chunk.iter().collect::<Vec<_>>())?;
        if let Some(row) = db.transact(query.rows(&[Some(&batch)])).await?.first() {
            let index = usize::try_from(row.get::<_, i64>(0) - 1).unwrap_or_default();
            return Ok(Some(chunk.swap_remove(index)));
        }
        count = count.saturating_mul(2);
        bytes += batch.len();
    }
    Ok(None)
}

fn earlier_forms<'e>(event: &Event<'e>) -> impl Iterator<Item = Event<'e>> {
    // Whether the record's name is part of the digest depends on the sink's settings at the time.
    let types = match &event.record_name {
        Some(name) => vec![None, Some(name.clone().into())],
        None => vec![event.event_type.clone()],
    };
    let forms = event.avro.iter().flat_map(|avro| {
        let earlier = avro.schema.earlier_forms(&avro.datum);
        event
            .payload
            .clone()
            .into_iter()
            .chain(earlier.map(Into::into))
    });
    let avro_forms = forms.flat_map(move |payload| {
        types.clone().into_iter().map(move |event_type| Event {
            event_type,
            payload: Some(payload.clone()),
            avro: None,
            ..event.clone()
        })
    });
    avro_forms.chain(other_null_form(event))
}

/// For a payload of JSON's `null`, the event with that payload digested if it is not, and vice versa.
fn other_null_form<'e>(event: &Event<'e>) -> Option<Event<'e>> {
    event.is_json_null.then(|| Event {
        payload: event.payload.is_none().then(|| JSON_NULL.into()),
        ..event.clone()
    })
}
