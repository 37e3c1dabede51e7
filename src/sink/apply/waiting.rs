//! Keeps the headers and value of events that wait for an earlier version.
//!
//! `inbox_waiting` holds only what is digested. The rest is a row of `inbox` under a reserved consumer name,
//! which needs neither a migration nor another privilege. Its `event_id` is `version:aggregate`, and its
//! `digest` is [`Original::encode`]. The row commits with the waiting event. Rows are deleted periodically,
//! because `inbox_repair` also ends a wait.
//!
//! With `delta`, a statement that uses `:headers` or `:value` makes the sink slower. If a sink has run without
//! versions, the inbox has none for its keys, so their first versioned events wait until `inbox_repair` sets one.

use serde_json::json;

use super::inbox::{ATTEMPT, with_json_parameter};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::config::{SinkConnector, Versions};
use crate::postgres::{Transactional, literal};
use crate::sink::consume::event::{Event, wrapping_of};
use crate::sink::consume::needs;
use crate::sink::consume::original::Original;

const NOT_KEPT: &str = "began to wait for an earlier version before apply.statement used :headers or \
    :value, so the inbox lacks both; use the previous statement until inbox_waiting has no such event";

/// The `event_id` for the row `w` of `inbox_waiting`.
const KEY: &str = "w.version || ':' || w.aggregate";

pub(in crate::sink) fn keeps_originals(sink: &SinkConnector) -> bool {
    sink.versions == Versions::Delta && sink.uses_original()
}

/// The consumer name of the rows, as an SQL literal.
pub(in crate::sink) fn consumer(sink: &SinkConnector) -> String {
    literal(&format!("__walpost.waiting:{}", sink.name))
}

/// The condition that the row `w` of `inbox_waiting` has no original.
fn lacks_original(sink: &SinkConnector) -> String {
    format!(
        "NOT EXISTS (SELECT FROM inbox WHERE consumer = {} AND event_id = {KEY} OFFSET 0)",
        consumer(sink)
    )
}

/// Stores the originals of those `events` that wait, in the transaction that has passed them to the inbox.
/// A duplicate does not replace the first record.
pub(in crate::sink) async fn store(
    db: &Transactional,
    sink: &SinkConnector,
    events: &[&Event<'_>],
) -> Result<(), Failure> {
    if events.is_empty() {
        return Ok(());
    }
    let mut items = Vec::new();
    for event in events {
        if let Some(original) = &event.original {
            items.push((&event.key, &event.version, &event.id, original.encode()));
        }
    }
    let statement = with_json_parameter(format!(
        "INSERT INTO inbox (consumer, event_id, digest, applied_at) \
         SELECT DISTINCT ON (key) {}, key, convert_to(item ->> 3, 'UTF8'), timestamptz '9999-01-01' \
         FROM jsonb_array_elements($1) WITH ORDINALITY AS batch (item, place), \
         LATERAL (SELECT {KEY} AS key FROM inbox_waiting w WHERE w.consumer = {} \
         AND w.aggregate = item ->> 0 AND w.version = (item ->> 1)::bigint AND w.event_id = item ->> 2 \
         AND (w.since = now() OR {}) OFFSET 0) AS waits ORDER BY key, place \
         ON CONFLICT (consumer, event_id) DO UPDATE SET digest = excluded.digest",
        consumer(sink),
        literal(&sink.name),
        lacks_original(sink)
    ));
    let items = json!(items).to_string();
    let query = db.unnamed(ATTEMPT, statement);
    query.rows(&[Some(&items)]).await.map(drop)
}

/// Gives events from `inbox_waiting` their stored originals. Call it inside a transaction.
pub(super) async fn restore(
    db: &Transactional,
    sink: &SinkConnector,
    mut events: Vec<&mut Event<'_>>,
) -> Result<(), Failure> {
    // The dead letter of a value that is not JSON needs the original, whatever the statement uses now.
    events.retain(|event| sink.uses_original() || event.value_digest.is_some());
    if events.is_empty() {
        return Ok(());
    }
    let keys = Vec::from_iter(events.iter().map(|event| (&event.version, &event.key)));
    let keys = json!(keys).to_string();
    let statement = with_json_parameter(format!(
        "SELECT (SELECT digest FROM inbox WHERE consumer = {} \
         AND event_id = (item ->> 0) || ':' || (item ->> 1)) \
         FROM jsonb_array_elements($1) WITH ORDINALITY AS batch (item, place) ORDER BY place",
        consumer(sink)
    ));
    let rows = db.unnamed(ATTEMPT, statement).rows(&[Some(&keys)]).await?;
    let wrapping = wrapping_of(&sink.converters.header);
    for (event, row) in events.into_iter().zip(rows) {
        let stored: Option<&[u8]> = row.get(0);
        event.original = stored
            .and_then(|it| Original::decode(it, wrapping))
            .map(Box::new);
    }
    Ok(())
}

/// Deletes the originals of events that no longer wait.
pub(in crate::sink) async fn delete_released(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<(), Failure> {
    let sql = format!(
        "SET LOCAL enable_seqscan = off; DELETE FROM inbox i WHERE consumer = {} AND NOT EXISTS \
         (SELECT FROM inbox_waiting w WHERE w.consumer = {} \
         AND w.aggregate = substr(i.event_id, strpos(i.event_id, ':') + 1) \
         AND w.version = split_part(i.event_id, ':', 1)::bigint OFFSET 0)",
        consumer(sink),
        literal(&sink.name)
    );
    db.query(ATTEMPT, &sql).await.map(drop)
}

/// Fails if `event` was stored for another statement, and lacks what the current one needs. A NULL in its
/// place would look like a tombstone.
pub(super) fn require_parameters(sink: &SinkConnector, event: &Event<'_>) -> Result<(), Failure> {
    // Not poison, because its dead-letter record would be a tombstone.
    if event.original.is_none() && event.value_digest.is_some() {
        return Err(lost_value(sink, &event.id));
    }
    if event.original.is_none() && sink.uses_original() {
        return Err(Failure::poison(format!("the event {NOT_KEPT}")));
    }
    if event.value_digest.is_some() && sink.needs_payload() {
        return Err(Failure::poison("the record is not valid JSON"));
    }
    needs::require(sink, event)
}

/// Only `delta` keeps the key's later events waiting for the resent one. `sink` does not show whether it is set, because
/// the events that are left from `delta` are applied with that setting too.
fn lost_value(sink: &SinkConnector, event_id: &str) -> Failure {
    let delete = Step::sql(
        "Delete its row, with the sink's search_path, and then start the sink and resend the event",
        format!(
            "DELETE FROM inbox_waiting WHERE consumer = {} AND event_id = {}",
            literal(&sink.name),
            literal(event_id)
        ),
    );
    Failure::config(format!(
        "the inbox has lost the value of waiting event {event_id:?}"
    ))
    .detail(
        "The sink must run with apply.versions=delta until it has applied the resent event. With another \
         setting, that event would overwrite the later ones of its key.",
    )
    .step(delete.manual())
}

/// The warning of `walpost check` about waiting events without an original.
pub(in crate::sink) async fn warning(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<Option<String>, Failure> {
    if !keeps_originals(sink) {
        return Ok(None);
    }
    let sql = format!(
        "SELECT event_id FROM inbox_waiting w WHERE consumer = {} AND {} LIMIT 1",
        literal(&sink.name),
        lacks_original(sink)
    );
    let id: Option<String> = db.query(ATTEMPT, &sql).await?.optional_row()?;
    Ok(id.map(|id| format!("event {id:?} will be poison: it {NOT_KEPT}")))
}
