//! The chain of transforms, each behind its predicate.

mod cache;
mod fields;
mod flatten;
mod hash;
mod logical_table;
mod lookup;
mod mask;
mod message;
mod partition;
mod probe;
mod record;
mod structs;
#[cfg(test)]
mod tests;
mod timestamp;
mod unwrap;
mod value_to_key;

use std::borrow::Cow;

use cache::{ByTopic, SchemaCache};
use logical_table::Route;
pub(super) use lookup::{
    ChainStep, final_topic, first_router, possible_steps, possible_transforms, router_for, routers,
    sole_router,
};
pub(super) use message::subject;
pub(crate) use probe::found_fields;
pub(super) use probe::{hidden_columns, key_columns, missed_columns};
use record::ChainRecord;
pub(super) use record::{Raw, RawContent};
use structs::Layout;

use super::changes::Op;
use super::convert::avro::AvroWriters;
use super::draft::{Draft, DraftHeader, Part};
use super::event_router::{Content, Roles, RouterInput, RouterState};
use super::expand::{Form, Forms, Target};
use super::guess::literal;
use super::problem::RowProblem;
use super::{Dropped, event_router, topic};
use crate::config::{
    ChangeTransform, DatePattern, Predicate, PredicateTest, Router, SourceConnector, Transform,
    TransformKind,
};

/// What a chain remembers from record to record.
#[derive(Debug)]
pub(super) struct ChainState {
    /// One for each router.
    pub(super) routers: Vec<RouterState>,
    /// One for each transform.
    caches: Vec<Caches>,
    /// In Debezium, a tombstone shares the header list of its delete. ExtractNewRecordState adds to
    /// that list, unless an earlier transform has copied the delete.
    shared_headers: Vec<DraftHeader<'static>>,
    /// Of the current event.
    pub(super) forms: Forms,
    /// Replaces the choice between the forms of the current event, and tolerates what the form loses.
    pub(super) forced_form: Option<Form>,
}

/// Each kind of transform uses one of these.
#[derive(Debug, Default)]
struct Caches {
    topics: ByTopic<Option<String>>,
    routes: ByTopic<Option<Route>>,
    layouts: SchemaCache<Layout>,
    unwrap: unwrap::Caches,
}

impl ChainState {
    pub(super) fn new(chain: &[Transform], avro: &AvroWriters) -> Self {
        let routers = routers(chain).map(|options| RouterState::new(options, avro));
        Self {
            routers: routers.collect(),
            caches: chain.iter().map(|_| Caches::default()).collect(),
            shared_headers: Vec::new(),
            forms: Forms::new(Target::Lossy),
            forced_form: None,
        }
    }
}

/// What comes out of the chain: a record, or why there is none.
pub(super) type Routed<'a> = Result<Draft<'a>, Dropped>;

/// What a transform has done with a record.
enum Effect {
    Skipped,
    Applied,
    Dropped(Dropped),
}

/// Runs a change through the chain. A tombstone must follow its delete.
pub(super) fn run<'a>(
    connector: &'a SourceConnector,
    state: &mut ChainState,
    mut raw: Raw<'_, 'a>,
) -> Result<Routed<'a>, RowProblem> {
    match raw.envelope.map(|envelope| envelope.op) {
        Some(Op::Delete) => state.shared_headers.clear(),
        Some(Op::Tombstone) => {
            let shared: Vec<DraftHeader<'a>> = std::mem::take(&mut state.shared_headers);
            raw.headers.extend(shared);
        }
        _ => {}
    }
    let change = Some(raw);
    let draft = None;
    run_record(connector, state, ChainRecord { change, draft })
}

/// Runs a record that is not a change through the chain. Routers leave it as it is.
pub(super) fn run_draft<'a>(
    connector: &'a SourceConnector,
    state: &mut ChainState,
    draft: Draft<'a>,
) -> Result<Routed<'a>, RowProblem> {
    let change = None;
    let draft = Some(draft);
    run_record(connector, state, ChainRecord { change, draft })
}

fn run_record<'a>(
    connector: &'a SourceConnector,
    state: &mut ChainState,
    mut record: ChainRecord<'_, 'a>,
) -> Result<Routed<'a>, RowProblem> {
    let mut routers = 0;
    let mut shares_headers = record.op() == Some(Op::Delete);
    for (transform, caches) in connector.routing.transforms.iter().zip(&mut state.caches) {
        let kind = &transform.kind;
        let number = routers;
        routers += usize::from(matches!(kind, TransformKind::EventRouter(_)));
        let topic = record.topic();
        let headers = record.headers();
        let has_header = |name: &str| headers.iter().any(|(header, _)| header == name);
        let predicate = transform.predicate.as_ref();
        if !holds(predicate, topic, has_header, record.is_tombstone()) {
            continue;
        }
        let earlier_headers = headers.len();
        let effect = match kind {
            TransformKind::EventRouter(options) => {
                let router = &mut state.routers[number];
                route(options, number, router, &mut state.forms, &mut record)?
            }
            kind => apply(connector, kind, caches, &mut state.forms, &mut record)?,
        };
        if shares_headers && matches!(kind, TransformKind::Change(ChangeTransform::Unwrap(_))) {
            let added = record.headers().iter().skip(earlier_headers);
            state.shared_headers = added.map(owned_header).collect();
        }
        match effect {
            Effect::Skipped => {}
            Effect::Applied => shares_headers = false,
            Effect::Dropped(dropped) => return Ok(Err(dropped)),
        }
    }
    record.build()?;
    Ok(record.draft.ok_or(Dropped::NotRouted))
}

fn owned_header((name, part): &DraftHeader<'_>) -> DraftHeader<'static> {
    let schema = part.schema.clone();
    let value = part.value.clone().into_owned();
    (Cow::Owned(name.to_string()), Part { schema, value })
}

fn holds(
    predicate: Option<&Predicate>,
    topic: &str,
    has_header: impl Fn(&str) -> bool,
    is_tombstone: bool,
) -> bool {
    predicate.is_none_or(|predicate| {
        let holds = match &predicate.test {
            PredicateTest::TopicNameMatches(regex) => regex.is_match(topic).unwrap_or(false),
            PredicateTest::HasHeaderKey(name) => has_header(name),
            PredicateTest::RecordIsTombstone => is_tombstone,
        };
        holds != predicate.negate
    })
}

/// What any transform but a router does.
fn apply<'a>(
    connector: &SourceConnector,
    kind: &'a TransformKind,
    caches: &mut Caches,
    forms: &mut Forms,
    record: &mut ChainRecord<'_, 'a>,
) -> Result<Effect, RowProblem> {
    match kind {
        TransformKind::EventRouter(_) => return Ok(Effect::Skipped),
        TransformKind::Filter => return Ok(Effect::Dropped(Dropped::Filtered)),
        TransformKind::Change(kind) => return apply_to_change(connector, kind, caches, record),
        TransformKind::DecodeMessage { nulls, binary } => {
            return message::decode(*nulls, *binary, forms, record);
        }
        TransformKind::RegexRouter(rewriter) => {
            let old = record.topic();
            match caches.topics.get(old, || topic::rewritten(rewriter, old))? {
                Some(new) => record.set_topic(new.clone()),
                None => return Ok(Effect::Skipped),
            }
        }
        TransformKind::InsertHeader { name, value } => {
            record.change_headers(|headers| headers.push((name.into(), literal(value))));
        }
        TransformKind::DropHeaders(names) => record.change_headers(|headers| {
            headers.retain(|(header, _)| !names.iter().any(|name| header == name));
        }),
        TransformKind::ExtractNewRecordState {
            drop_tombstones,
            operation_headers,
        } => {
            if record.is_tombstone() {
                if *drop_tombstones {
                    return Ok(Effect::Dropped(Dropped::Filtered));
                }
                record.change_headers(|headers| {
                    let names = operation_headers.iter();
                    headers.extend(names.map(|name| (name.into(), literal("d"))));
                });
            }
        }
        TransformKind::TimestampRouter {
            topic_format,
            timestamp_format,
        } => {
            let draft = built(record, "TimestampRouter")?;
            let time_ms = draft.timestamp_ms;
            draft.topic = dated(&draft.topic, topic_format, timestamp_format, time_ms);
        }
        TransformKind::Fields(transform) => {
            let draft = built(record, transform.label())?;
            let part = if transform.of_key {
                &mut draft.key
            } else {
                &mut draft.value
            };
            let change_events = connector.change_events.is_some();
            transform.apply(&mut caches.layouts, change_events, part, &mut draft.headers)?;
        }
    }
    Ok(Effect::Applied)
}

fn apply_to_change<'a>(
    connector: &SourceConnector,
    kind: &'a ChangeTransform,
    caches: &mut Caches,
    record: &mut ChainRecord<'_, 'a>,
) -> Result<Effect, RowProblem> {
    let converters = &connector.routing.converters;
    match kind {
        ChangeTransform::Unwrap(options) => {
            let draft = built(record, "ExtractNewRecordState")?;
            if !unwrap::apply(options, &mut caches.unwrap, draft)? {
                return Ok(Effect::Dropped(Dropped::Filtered));
            }
        }
        ChangeTransform::LogicalTable(options) => {
            let old = record.topic();
            match caches.routes.get(old, || Route::new(options, old))? {
                Some(route) => route.apply(options, built(record, logical_table::NAME)?)?,
                None => return Ok(Effect::Skipped),
            }
        }
        ChangeTransform::ValueToKey(options) => {
            value_to_key::apply(options, &mut caches.layouts, built(record, "ValueToKey")?)?;
        }
        ChangeTransform::Mask(options) => {
            let draft = built(record, "MaskField")?;
            if options.of_key {
                mask::apply(options, &converters.key, &mut draft.key)?;
            } else {
                mask::apply(options, &converters.value, &mut draft.value)?;
            }
        }
        ChangeTransform::Timestamp(options) => {
            let draft = built(record, "TimestampConverter")?;
            let part = if options.of_key {
                &mut draft.key
            } else {
                &mut draft.value
            };
            timestamp::apply(options, &mut caches.layouts, part)?;
        }
        ChangeTransform::Flatten(options) => {
            let draft = built(record, "Flatten")?;
            let part = if options.of_key {
                &mut draft.key
            } else {
                &mut draft.value
            };
            flatten::apply(options, &mut caches.layouts, part)?;
        }
        ChangeTransform::Partition(options) => {
            if !partition::apply(options, built(record, "PartitionRouting")?)? {
                return Ok(Effect::Skipped);
            }
        }
    }
    Ok(Effect::Applied)
}

/// The record's key and value, which only a change event has before the router.
fn built<'c, 'a>(
    record: &'c mut ChainRecord<'_, 'a>,
    transform: &str,
) -> Result<&'c mut Draft<'a>, RowProblem> {
    record.build()?.ok_or_else(|| {
        RowProblem::new(format!(
            "{transform} is not supported before the router; move it after the router"
        ))
    })
}

/// TimestampRouter's topic.
fn dated(topic: &str, topic_format: &str, date_format: &DatePattern, time_ms: i64) -> String {
    topic_format
        .replace("${topic}", topic)
        .replace("${timestamp}", &date_format.format(time_ms))
}

/// The Event Router, which is the chain's router `number`. It drops null values, and leaves other
/// values that are no envelope as they are.
fn route<'a>(
    options: &'a Router,
    number: usize,
    state: &mut RouterState,
    forms: &mut Forms,
    record: &mut ChainRecord<'_, 'a>,
) -> Result<Effect, RowProblem> {
    if record.is_tombstone() {
        return Ok(Effect::Dropped(Dropped::Filtered));
    }
    let envelope = record.draft.as_ref().map(|draft| &draft.value);
    let Some(raw) = record
        .change
        .as_ref()
        .filter(|_| envelope.is_none_or(structs::is_envelope))
    else {
        return Ok(Effect::Skipped);
    };
    match record.op() {
        Some(Op::Update) => {
            return event_router::drop_update(options.invalid_op).map(Effect::Dropped);
        }
        Some(Op::Delete) => return Ok(Effect::Dropped(Dropped::Delete)),
        Some(Op::Truncate) => return Err(event_router::truncate_problem()),
        _ => {}
    }
    // No transform changes a value inside `after`, so the router reads the row, which is more exact.
    let schema = envelope.and_then(|envelope| envelope.schema.as_deref());
    let after = schema.map(|schema| {
        let after = schema.fields().iter().find(|field| &*field.name == "after");
        after.ok_or_else(|| structs::no_such_field("EventRouter", "after"))
    });
    let schema_name = after.transpose()?.and_then(|it| it.schema.name.as_deref());
    let mut computed = Vec::new();
    let event = |content| RouterInput {
        content,
        schema_name,
        headers: record.headers().to_vec(),
        time_ms: raw.time_ms,
        null_payload: raw.null_payload,
    };
    let draft = match &raw.content {
        RawContent::Message { .. } | RawContent::Absent => return Ok(Effect::Skipped),
        RawContent::Document(document, text, altered) => {
            let content = Content::Document(document, text);
            let roles = Roles::resolve(options, |name| content.position(name));
            let mut draft = event_router::route(options, &roles, state, forms, event(content))?;
            draft.altered |= altered;
            draft
        }
        RawContent::Row(table, row, roles) => {
            let Some(roles) = roles.get(number) else {
                return Ok(Effect::Skipped);
            };
            if let Some(templates) = &roles.computed {
                computed = templates.parts(table, row)?;
            }
            let content = Content::Row(table, row, &computed);
            event_router::route(options, roles, state, forms, event(content))?
        }
    };
    record.change = None;
    record.draft = Some(draft);
    Ok(Effect::Applied)
}
