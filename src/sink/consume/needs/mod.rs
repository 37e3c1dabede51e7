//! What a sink needs of each record's format. A record that lacks it is poison.
//!
//! Such a record never reaches the inbox, so it can be applied once the sink's configuration fits it. A duplicate of
//! an applied event is left to the inbox, which skips it. Tasks, replays and `walpost check` share this rule.
//!
//! The rule has no count and no threshold, because the first wrong record already does harm. A converter in the sink's
//! own configuration is a decision on that part of the record. The worker's converter is not, since it serves all
//! connectors.

mod placeholder;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use super::event::{Event, wrapping_of};
use super::resent;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::event_id::{Wrapping, strip_envelope};
use crate::config::{Converter, SinkConnector, Versions};
use crate::postgres::{Transactional, literal};
use crate::sink::apply::inbox;

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// The types with which JsonConverter describes a value in its envelope.
const SCHEMA_TYPES: [&str; 12] = [
    "boolean", "int8", "int16", "int32", "int64", "float", "double", "bytes", "string", "array",
    "map", "struct",
];

/// An event of a batch that lacks what the sink needs.
pub(in crate::sink) struct UnfitEvent {
    pub(in crate::sink) index: usize,
    pub(in crate::sink) failure: Failure,
}

/// The first of `events` that lacks what the sink needs, and is no duplicate of an applied event. Queries the
/// inbox only if an event lacks something. Call it outside a transaction.
pub(in crate::sink) async fn first_unfit(
    db: &Transactional,
    sink: &SinkConnector,
    events: &[&Event<'_>],
) -> Result<Option<UnfitEvent>, Failure> {
    let mut unfit = Vec::new();
    let mut ids = BTreeSet::new();
    for (index, event) in events.iter().enumerate() {
        if let Err(failure) = require(sink, event) {
            unfit.push(UnfitEvent { index, failure });
            ids.insert(&*event.id);
            ids.extend(event.legacy_id.as_deref());
        }
    }
    if unfit.is_empty() {
        return Ok(None);
    }
    let mut applied = inbox::received(db, sink, ids).await?;
    applied.retain(|_, is_waiting| !*is_waiting);
    let mut known = Vec::new();
    for candidate in &unfit {
        let event = events[candidate.index];
        let legacy_id = event.legacy_id.as_deref();
        let is_applied = applied.contains_key(&*event.id)
            || legacy_id.is_some_and(|id| applied.contains_key(id));
        if !is_applied {
            break;
        }
        known.push(event);
    }
    // An applied event that is resent in a new format would be an id collision, whose message has no remedy.
    let collision = resent::first_collision(db, sink, &known).await?;
    Ok(unfit.into_iter().nth(collision.unwrap_or(known.len())))
}

/// Fails with the remedy if `event` lacks what the sink needs.
pub(in crate::sink) fn require(sink: &SinkConnector, event: &Event<'_>) -> Result<(), Failure> {
    let problem = wrapped_parts(sink, event)
        .or_else(|| missing_key(sink, event))
        .or_else(|| missing_type(sink, event))
        .or_else(|| unhandled_placeholder(sink, event));
    match problem {
        Some(problem) => Err(Failure::of(Class::Poison, problem)),
        None => Ok(()),
    }
}

/// Whether the statement reads the key, or the inbox orders the event by it.
fn needs_key(sink: &SinkConnector, event: &Event<'_>) -> bool {
    sink.uses("key") || (sink.versions != Versions::None && event.version.is_some())
}

/// What JsonConverter has put around a part of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wrapper {
    Quotes,
    Envelope,
}

/// The wrapper that `text` still has after `converter` has decoded it.
fn remaining_wrapper(text: &str, converter: &Converter) -> Option<Wrapper> {
    let removed = wrapping_of(converter);
    if converter.avro().is_some() || removed == Wrapping::JsonWithSchema {
        None
    } else if is_envelope(text) {
        Some(Wrapper::Envelope)
    } else if removed == Wrapping::None && is_json_string(text) {
        Some(Wrapper::Quotes)
    } else {
        None
    }
}

/// A sink that names a converter itself has said how to read that part, so it gets whatever the converter leaves.
fn wrapped_parts(sink: &SinkConnector, event: &Event<'_>) -> Option<Diagnostic> {
    let converters = &sink.converters;
    let explicit = sink.explicit_converters;
    let wrapper_of = |parameter, converter| remaining_wrapper(event.get(parameter)?, converter);
    let mut parts = Vec::new();
    if !explicit.key
        && needs_key(sink, event)
        && let Some(wrapper) = wrapper_of("key", &converters.key)
    {
        parts.push(("key", "key.converter", wrapper));
    }
    // A payload is JSON, and so may be a string.
    if !explicit.value
        && sink.uses("payload")
        && wrapper_of("payload", &converters.value) == Some(Wrapper::Envelope)
    {
        parts.push(("value", "value.converter", Wrapper::Envelope));
    }
    if !explicit.header
        && sink.uses("type")
        && let Some(wrapper) = wrapper_of("type", &converters.header)
    {
        parts.push(("type header", "header.converter", wrapper));
    }
    if parts.is_empty() {
        return None;
    }

    let mut findings = Vec::new();
    let mut properties = Vec::new();
    let mut steps = Vec::new();
    let mut instruction = "Read such records with JsonConverter";
    for (part, property, wrapper) in parts {
        properties.push(property);
        steps.push(Step::setting(instruction, property, JSON_CONVERTER));
        instruction = "";
        match wrapper {
            Wrapper::Quotes => findings.push(format!("the {part} has JsonConverter's quotes")),
            Wrapper::Envelope => {
                findings.push(format!("the {part} has JsonConverter's envelope"));
                let option = format!("{property}.schemas.enable");
                steps.push(Step::setting("", &option, "true"));
            }
        }
    }
    let mut problem = Diagnostic::new(findings.join(", and ")).detail(format!(
        "Set {} in the sink's configuration: JsonConverter unwraps such a record, and StringConverter \
         passes it on unchanged.",
        properties.join(" and ")
    ));
    if !explicit.value && !properties.contains(&"value.converter") {
        problem = problem.detail(
            "If the source also writes values with JsonConverter, set value.converter likewise, so that its \
             null is a tombstone.",
        );
    }
    Some(problem.steps(steps))
}

/// Resending the later events too would not restore the order, because the inbox skips those that it has.
const AFTER_SKIP: &str = "That loses its event. Resend the event only if its aggregate has no later one, \
    because it would arrive last and overwrite the newer state.";

fn missing_key(sink: &SinkConnector, event: &Event<'_>) -> Option<Diagnostic> {
    if event.key.is_some() || !needs_key(sink, event) {
        return None;
    }
    if event.payload.as_deref().is_some_and(is_truncate) {
        return None;
    }
    let problem = if sink.uses("key") {
        Diagnostic::new("the record has no key, but apply.statement uses :key")
            .detail("Replace :key in apply.statement with a member of :payload.")
    } else {
        Diagnostic::new("the record has a version and no key, but apply.versions orders by key")
            .detail("Set apply.versions=none if the events need no order.")
    };
    Some(problem.detail(format!(
        "Or make the source send a key, as table.field.event.key does for an outbox, and skip this record. \
         {AFTER_SKIP}"
    )))
}

/// A tombstone may come from a producer that gives it no headers.
fn missing_type(sink: &SinkConnector, event: &Event<'_>) -> Option<Diagnostic> {
    if event.get("type").is_some() || !sink.uses("type") || event.is_tombstone() {
        return None;
    }
    let header = &sink.headers.event_type;
    let problem = Diagnostic::new(format!(
        "the record has no header {header}, but apply.statement uses :type"
    ))
    .detail(format!(
        "If the type is optional, replace :type in apply.statement with (:headers->>{}). If another header \
         has the type, set apply.type.header.",
        literal(header)
    ))
    .detail(format!(
        "Or add type:header:{header} to the source's table.fields.additional.placement, and skip this \
         record. {AFTER_SKIP}"
    ));
    Some(problem)
}

/// Whether the sink skips a change event whose placeholder a later record replaces. That also covers the null of a
/// type without a placeholder. A statement that mentions the placeholder is trusted to handle it.
pub(super) fn skips_replaced(sink: &SinkConnector) -> bool {
    reads_values(sink) && !placeholder::is_mentioned_in(&sink.statement.sql)
}

fn reads_values(sink: &SinkConnector) -> bool {
    sink.uses("payload") || sink.uses("value")
}

fn unhandled_placeholder(sink: &SinkConnector, event: &Event<'_>) -> Option<Diagnostic> {
    if event.is_skipped
        || !reads_values(sink)
        || !placeholder::is_in_json(event.payload.as_deref()?)
        || placeholder::is_mentioned_in(&sink.statement.sql)
    {
        return None;
    }
    let text = placeholder::TEXT;
    let problem = Diagnostic::new(format!(
        "the record has {text} instead of an unchanged large value, but apply.statement does not mention it"
    ))
    .detail(format!(
        "Make apply.statement keep the old value, as in CASE new_value WHEN '{text}' THEN old_value ELSE \
         new_value END. If the statement handles it in a function, or does not store that column, add the \
         comment /* {text} */ to the statement."
    ))
    .detail("With REPLICA IDENTITY FULL on the source's table, later records have the whole row.");
    Some(problem)
}

fn is_json_string(text: &str) -> bool {
    text.starts_with('"') && serde_json::from_str::<String>(text).is_ok()
}

/// Whether `json` has just the members `payload` and `schema`, the latter being null or one of Connect's schemas.
fn is_envelope(json: &str) -> bool {
    // This runs for every event, so the first member spares nearly all of them the parser.
    let first = json.strip_prefix('{').unwrap_or_default().trim_start();
    if !first.starts_with("\"schema\"") && !first.starts_with("\"payload\"") {
        return false;
    }
    let Ok(members) = serde_json::from_str::<BTreeMap<&str, &RawValue>>(json) else {
        return false;
    };
    members.len() == 2
        && members.contains_key("payload")
        && members
            .get("schema")
            .is_some_and(|schema| is_connect_schema(schema.get()))
}

fn is_connect_schema(json: &str) -> bool {
    serde_json::from_str::<Value>(json).is_ok_and(|schema| {
        let name = schema["type"].as_str().unwrap_or_default();
        schema.is_null() || SCHEMA_TYPES.contains(&name)
    })
}

/// Whether `json` is the change event of a truncate, which concerns all rows and so never has a key.
fn is_truncate(json: &str) -> bool {
    #[derive(Deserialize)]
    struct ChangeEvent {
        op: String,
        #[serde(rename = "source")]
        _source: IgnoredAny,
    }
    let content = strip_envelope(json, true).unwrap_or(json);
    serde_json::from_str::<ChangeEvent>(content).is_ok_and(|change| change.op == "t")
}
