//! Debezium's Outbox Event Router: which columns make topic, key, value, headers, partition and timestamp.
//!
//! The order of the steps is Debezium's, so that of two mistakes the same one is reported.

mod envelope;
mod event_time;
mod exact;
mod id_header;
pub(super) mod json_headers;
mod null_payload;
pub(super) mod plain;
mod trace;

use std::borrow::Cow;
use std::sync::Arc;

use super::columns::{Row, Table};
use super::computed::{self, Templates};
use super::convert::avro::AvroWriters;
use super::draft::{Draft, DraftHeader, Part};
use super::expand::{Expansion, Forms, Inference, LastSchema, TooLarge};
use super::problem::RowProblem;
use super::schema::{Kind, Schema};
use super::topic::TopicCache;
use super::value::{Struct, Value};
use super::{Dropped, Replaced, document, expand};
use crate::avro::Side;
use crate::common::diagnostic::Step;
use crate::config::{InvalidOp, Place, Router};
use envelope::{Envelopes, Members};
pub(crate) use id_header::id_header;
use json_headers::JsonHeaders;
pub(super) use null_payload::NullPayload;

/// What a router looks up: columns of a table or members of a decoded message.
#[derive(Debug, Clone, Copy)]
pub(super) enum Content<'r, 'a> {
    /// A row, and the router's computed columns for it.
    Row(&'a Table, &'r Row<'a>, &'r [Part<'static>]),
    /// The members, and the text that they were decoded from.
    Document(&'r Struct<'static>, &'a str),
}

impl<'r, 'a> Content<'r, 'a> {
    fn computed(self, at: usize) -> Option<&'r Part<'static>> {
        match self {
            Content::Row(_, _, parts) => parts.get(computed::index_of(at)?),
            Content::Document(..) => None,
        }
    }

    /// Position of a column.
    pub(super) fn position(self, name: &str) -> Option<usize> {
        match self {
            Content::Row(table, ..) => table.position(name),
            Content::Document(members, _) => members.schema.position(name),
        }
    }

    pub(super) fn schema(self, at: usize) -> Option<Arc<Schema>> {
        match self {
            Content::Row(table, ..) => table
                .columns
                .get(at)
                .map(|column| Arc::clone(&column.schema))
                .or_else(|| self.computed(at)?.schema.clone()),
            Content::Document(members, _) => members
                .schema
                .fields()
                .get(at)
                .map(|field| Arc::clone(&field.schema)),
        }
    }

    /// A column with its default in place of NULL.
    fn get(self, at: usize) -> Result<Part<'a>, RowProblem> {
        let value = match self {
            Content::Row(table, row, _) => match table.columns.get(at) {
                Some(column) => column.get(row)?,
                None => self.stored(at)?,
            },
            Content::Document(members, _) => members.values.get(at).cloned().unwrap_or(Value::Null),
        };
        Ok(Part {
            schema: self.schema(at),
            value,
        })
    }

    /// A column for the value or a header.
    fn published(self, at: usize, options: &Router) -> Result<Part<'a>, RowProblem> {
        if options.null_to_default {
            return self.get(at);
        }
        Ok(Part {
            schema: self.schema(at),
            value: self.stored(at)?,
        })
    }

    /// A column of one type, NULL as it is.
    pub(super) fn read(self, at: usize, name: &str, kind: &Kind) -> Result<Value<'a>, RowProblem> {
        let found = self.schema(at);
        if found.is_none_or(|schema| schema.kind != *kind) {
            return Err(RowProblem::column(
                name,
                format!("the column is not of type {}", kind.label()),
            ));
        }
        self.stored(at)
    }

    /// A column, NULL as it is.
    fn stored(self, at: usize) -> Result<Value<'a>, RowProblem> {
        match self {
            Content::Row(table, row, _) => match table.columns.get(at) {
                Some(column) => column.read(row),
                None => Ok(self
                    .computed(at)
                    .map_or(Value::Null, |part| part.value.clone())),
            },
            Content::Document(members, _) => {
                Ok(members.values.get(at).cloned().unwrap_or(Value::Null))
            }
        }
    }

    /// The same for a registered Avro schema, which must not get a rounded value.
    fn exact(self, at: usize) -> Result<Value<'a>, RowProblem> {
        match self {
            Content::Row(table, row, _) => match table.columns.get(at) {
                Some(column) => exact::read(column, row),
                None => self.stored(at),
            },
            Content::Document(..) => self.stored(at),
        }
    }

    /// [`Self::get`], or [`Self::exact`] if the column is written with a `registered` Avro schema.
    fn part(self, at: usize, registered: bool) -> Result<Part<'a>, RowProblem> {
        if !registered {
            return self.get(at);
        }
        Ok(Part {
            schema: self.schema(at),
            value: self.exact(at)?,
        })
    }

    /// The moment in a `timestamptz` or `date` column, in milliseconds; inside, `None` for NULL.
    pub(super) fn instant(self, at: usize) -> Option<Option<i64>> {
        match self {
            Content::Row(table, row, _) => table.columns.get(at)?.instant(row),
            Content::Document(..) => None,
        }
    }

    /// Remembers that the record goes out with another time than the column's.
    pub(super) fn replace_time(self, at: usize) {
        if let Content::Row(table, row, _) = self
            && let Some(column) = table.columns.get(at)
        {
            row.replaced(Replaced::Time, &column.name);
        }
    }

    fn row_schema_name(self) -> Option<&'a str> {
        match self {
            Content::Row(table, ..) => Some(&table.schema_name),
            Content::Document(..) => None,
        }
    }
}

/// Where the columns that a router wants are.
#[derive(Debug)]
pub(super) struct Roles {
    pub(super) payload: Option<usize>,
    pub(super) id: Option<usize>,
    pub(super) key: Option<usize>,
    pub(super) key_fallback: Option<usize>,
    pub(super) route_by: Option<usize>,
    pub(super) timestamp: Option<usize>,
    version: Option<usize>,
    pub(super) tracing: Option<usize>,
    pub(super) headers: Option<usize>,
    pub(super) placements: Vec<Option<usize>>,
    pub(super) computed: Option<Templates>,
}

impl Roles {
    /// A computed column hides a stored one, so a migration that adds its name changes no record.
    pub(super) fn of_table(options: &Router, table: &Table) -> Self {
        let computed = Templates::bind(options, table);
        let roles = Self::resolve(options, |name| {
            let position = computed.as_ref().and_then(|it| it.position(name));
            position.or_else(|| table.position(name))
        });
        Self { computed, ..roles }
    }

    /// Looks every column up once.
    pub(super) fn resolve(options: &Router, position: impl Fn(&str) -> Option<usize>) -> Self {
        let optional = |name: &Option<String>| name.as_deref().and_then(&position);
        Self {
            payload: position(&options.payload),
            id: position(&options.id),
            key: options.key_column().and_then(&position),
            key_fallback: optional(&options.key_fallback)
                .filter(|at| Some(*at) != position(&options.key)),
            route_by: position(&options.route_by),
            timestamp: optional(&options.timestamp),
            version: optional(&options.schema_version),
            tracing: optional(&options.tracing),
            headers: options.headers_column.as_deref().and_then(&position),
            placements: options
                .placements
                .iter()
                .map(|placement| position(&placement.column))
                .collect(),
            computed: None,
        }
    }
}

/// What a router remembers from row to row.
#[derive(Debug)]
pub(super) struct RouterState {
    pub(super) topics: TopicCache,
    envelopes: Envelopes,
    expanded: LastSchema,
    json_headers: JsonHeaders,
    /// The schema of JSON payloads, if values are written with a registered Avro schema.
    documents: Option<Arc<Schema>>,
    /// Keys are written with a registered Avro schema.
    registered_key: bool,
}

impl RouterState {
    /// Nothing remembered yet.
    pub(super) fn new(options: &Router, avro: &AvroWriters) -> Self {
        let registered = avro.has_registered_schema(Side::Value);
        Self {
            topics: TopicCache::new(options.topic.clone()),
            envelopes: Envelopes::default(),
            expanded: LastSchema::default(),
            json_headers: JsonHeaders::default(),
            documents: registered.then(|| Arc::new(document::schema(&options.payload))),
            registered_key: avro.has_registered_schema(Side::Key),
        }
    }
}

/// One event on its way through a router.
pub(super) struct RouterInput<'r, 'a> {
    pub(super) content: Content<'r, 'a>,
    /// The name of the row's schema, if an earlier transform may have changed it.
    pub(super) schema_name: Option<&'r str>,
    /// Headers that the record had before the router.
    pub(super) headers: Vec<DraftHeader<'a>>,
    /// The timestamp when no column gives one.
    pub(super) time_ms: i64,
    pub(super) null_payload: NullPayload,
}

/// What a router does with an UPDATE.
pub(super) fn drop_update(level: InvalidOp) -> Result<Dropped, RowProblem> {
    match level {
        InvalidOp::Fatal => Err(RowProblem::new(
            "an UPDATE of an outbox row is not an event, and table.op.invalid.behavior=fatal \
             stops at it",
        )),
        level => Ok(Dropped::Update(level)),
    }
}

pub(super) fn truncate_problem() -> RowProblem {
    RowProblem::new(
        "a TRUNCATE of an outbox table cannot be published; keep t in skipped.operations",
    )
}

/// Routes one event.
pub(super) fn route<'a>(
    options: &'a Router,
    roles: &Roles,
    state: &mut RouterState,
    forms: &mut Forms,
    event: RouterInput<'_, 'a>,
) -> Result<Draft<'a>, RowProblem> {
    let RouterInput {
        content,
        schema_name,
        mut headers,
        time_ms,
        null_payload,
    } = event;
    let payload_at = require(roles.payload, &options.payload, "payload column")?;
    let timestamp_ms = event_time::of(options, roles, content, time_ms)?;
    let id_at = require(roles.id, &options.id, "event id column")?;
    let id = content.get(id_at)?;
    let payload = if state.documents.is_some() {
        content.part(payload_at, true)?
    } else {
        content.published(payload_at, options)?
    };
    if let (Some(name), Some(at)) = (&options.tracing, roles.tracing) {
        trace::carry_on(&content.read(at, name, &Kind::String)?, &mut headers);
    }
    headers.push((Cow::Borrowed("id"), id));
    if matches!(payload.value, Value::Null) {
        null_payload.verify(options)?;
    }
    let mut altered = false;
    let payload = expanded(options, state, payload, forms, &mut altered)?;
    let empty = payload.value.is_blank();

    let mut value = envelope(options, roles, state, content, schema_name, payload, forms)?;
    let partition = place(options, roles, content, &mut headers)?;
    if let Some(column) = options.headers_column.as_deref() {
        let object = match content {
            Content::Row(..) => {
                let at = require(roles.headers, column, "headers column")?;
                content.read(at, column, &Kind::String)?
            }
            Content::Document(_, text) => json_headers::of_message(text, column)?,
        };
        state.json_headers.add(column, &object, &mut headers)?;
    }
    if empty && options.tombstone_on_empty {
        value = Part {
            schema: None,
            value: Value::Null,
        };
    }
    let key = key(options, roles, content, state.registered_key)?;
    let topic = match routing_value(options, roles, content)? {
        Value::String(text) => state.topics.any(text.as_bytes()),
        _ => Err(RowProblem::column(
            &options.route_by,
            "the routing value is NULL, so the event has no topic",
        )),
    }?;
    Ok(Draft {
        topic: topic.to_owned(),
        partition,
        key,
        value,
        headers,
        timestamp_ms,
        altered,
    })
}

fn key<'a>(
    options: &Router,
    roles: &Roles,
    content: Content<'_, 'a>,
    registered: bool,
) -> Result<Part<'a>, RowProblem> {
    let Some(column) = options.key_column() else {
        return Ok(Part {
            schema: None,
            value: Value::Null,
        });
    };
    let mut key = content.part(require(roles.key, column, "event key column")?, registered)?;
    if let (Value::Null, Some(at)) = (&key.value, roles.key_fallback) {
        key.value = content.part(at, registered)?.value;
    }
    Ok(key)
}

pub(super) fn require(at: Option<usize>, name: &str, what: &str) -> Result<usize, RowProblem> {
    at.ok_or_else(|| {
        RowProblem::column(
            name,
            format!(
                "the event has no such column, which is its {what}; the event may be older than the \
                 column, and then needs the router's earlier options; otherwise check those options, the \
                 column's type and the publication's column list"
            ),
        )
    })
}

/// The event lacks a `column` of `table.fields.additional.placement`.
#[cold]
fn missing_placement(options: &Router, column: &str) -> RowProblem {
    let mut problem = RowProblem::column(
        column,
        "the event has no such column, which is its additional column; the event may be older than the \
         column; otherwise check the router's options, the column's type and the publication's column list",
    );
    let step = Step::setting(
        "If the event is older than the column, deliver it in order, without that value",
        &options.missing_property,
        "ignore",
    );
    problem.remedy = Some(Box::new(step.manual()));
    problem
}

fn routing_value<'a>(
    options: &Router,
    roles: &Roles,
    content: Content<'_, 'a>,
) -> Result<Value<'a>, RowProblem> {
    if options.route_by.is_empty() {
        return Ok(Value::String(Cow::Borrowed("")));
    }
    let at = require(roles.route_by, &options.route_by, "routing column")?;
    content.read(at, &options.route_by, &Kind::String)
}

fn expanded<'a>(
    options: &Router,
    state: &mut RouterState,
    payload: Part<'a>,
    forms: &mut Forms,
    altered: &mut bool,
) -> Result<Part<'a>, TooLarge> {
    let Some(wanted) = &options.expand else {
        return Ok(payload);
    };
    if let Some(schema) = &state.documents {
        return Ok(document::read(Inference::of(wanted), schema, payload));
    }
    let column = &options.payload;
    let last = &mut state.expanded;
    let (expansion, text) = match payload.value {
        Value::String(Cow::Borrowed(text)) => {
            let expansion = expand::expand(wanted, column, last, text, forms, altered)?;
            (expansion, Cow::Borrowed(text))
        }
        Value::String(Cow::Owned(text)) => {
            let expansion =
                expand::expand(wanted, column, last, &text, forms, altered)?.into_owned();
            (expansion, Cow::Owned(text))
        }
        value => return Ok(Part { value, ..payload }),
    };
    let (schema, value) = match expansion {
        Expansion::Unchanged => {
            let value = expand::unexpanded(payload.schema.as_deref(), text, forms);
            (payload.schema, value)
        }
        Expansion::Expanded(schema, value) => (Some(schema), value),
        Expansion::SchemaOnly(schema) => (schema, Value::String(text)),
    };
    Ok(Part { schema, value })
}

/// The payload itself or, with envelope placements, a struct that holds it.
fn envelope<'a>(
    options: &Router,
    roles: &Roles,
    state: &mut RouterState,
    content: Content<'_, 'a>,
    schema_name: Option<&str>,
    payload: Part<'a>,
    forms: &Forms,
) -> Result<Part<'a>, RowProblem> {
    let members = || {
        options
            .placements
            .iter()
            .zip(&roles.placements)
            .filter(|(placement, _)| placement.place == Place::Envelope)
    };
    if members().next().is_none() {
        return Ok(payload);
    }
    let Some(payload_schema) = payload.schema else {
        return Err(RowProblem::column(
            &options.payload,
            "an empty JSON array cannot be expanded inside an envelope",
        ));
    };
    // Before its schema can define the envelope of later events.
    if let Some(reason) = expand::half_expanded(&payload_schema, &payload.value) {
        return Err(RowProblem::column(&options.payload, reason));
    }
    let version = version(options, roles, content)?;
    let fields = || -> Result<_, RowProblem> {
        let mut fields = Members::from([("payload", Arc::clone(&payload_schema))]);
        for (placement, at) in members() {
            match at.and_then(|at| content.schema(at)) {
                Some(schema) => fields.push((&placement.alias, schema)),
                None if options.ignore_missing => {}
                None => return Err(missing_placement(options, &placement.column)),
            }
        }
        Ok((fields, routing_value(options, roles, content)?))
    };
    let registered = state.documents.is_some();
    let schema_name = schema_name.or(content.row_schema_name());
    let layout = || -> Result<_, RowProblem> {
        let (fields, route) = fields()?;
        Ok((envelope_name(schema_name, &route), fields.into_vec()))
    };
    let schema = if registered {
        let (fields, route) = fields()?;
        let name = || envelope_name(schema_name, &route);
        state
            .envelopes
            .exact(route_text(&route), version.flatten(), fields, name)?
    } else if forms.is_reshaped {
        // Not remembered, because the events that fit the shallow form's envelope must keep it.
        envelope::build(layout()?, version.flatten())?
    } else {
        let remembered = state.envelopes.schema(&payload_schema, version, layout)?;
        // An event that is older than one of the columns must not define the envelope of later events.
        if options.ignore_missing
            && version.is_none()
            && members().any(|(placement, at)| {
                at.is_some() && remembered.position(&placement.alias).is_none()
            })
        {
            state.envelopes = Envelopes::default();
            state.envelopes.schema(&payload_schema, version, layout)?
        } else {
            remembered
        }
    };
    let mut envelope = Struct::new(Arc::clone(&schema));
    envelope
        .put("payload", payload.value)
        .map_err(|_| does_not_fit(options, &options.payload))?;
    for (placement, at) in members() {
        if let Some(at) = at {
            let member = if registered {
                content.exact(*at)?
            } else {
                content.published(*at, options)?.value
            };
            envelope
                .put(&placement.alias, member)
                .map_err(|_| does_not_fit(options, &placement.column))?;
        } else if !options.ignore_missing {
            return Err(missing_placement(options, &placement.column));
        }
    }
    Ok(Part {
        schema: Some(schema),
        value: Value::Struct(envelope),
    })
}

/// The schema version, where a column for it is configured.
fn version(
    options: &Router,
    roles: &Roles,
    content: Content<'_, '_>,
) -> Result<Option<Option<i32>>, RowProblem> {
    let Some(name) = &options.schema_version else {
        return Ok(None);
    };
    let at = require(roles.version, name, "schema version column")?;
    Ok(Some(match content.read(at, name, &Kind::Int32)? {
        Value::Int32(version) => Some(version),
        _ => None,
    }))
}

/// The first event of its kind gives the envelope its schema, and this one is of another shape.
fn does_not_fit(options: &Router, column: &str) -> RowProblem {
    let reason = match &options.schema_version {
        Some(version) => format!(
            "its type or fields differ from the first event with this schema version, which \
             defined the envelope's schema; give each event structure its own version in column \
             {version:?}"
        ),
        None => {
            "its type differs from the first event with this payload schema, which defined the \
             envelope's schema; give each event structure its own version with \
             table.field.event.schema.version"
                .to_owned()
        }
    };
    RowProblem::column(column, reason)
}

fn route_text<'v>(routing_value: &'v Value<'_>) -> &'v str {
    match routing_value {
        Value::String(text) => text,
        _ => "null",
    }
}

/// The row's schema name with the routing value put before its last part.
fn envelope_name(schema_name: Option<&str>, routing_value: &Value<'_>) -> String {
    let route = route_text(routing_value);
    match schema_name {
        None => route.to_owned(),
        Some(name) => match name.rsplit_once('.') {
            Some((front, last)) => format!("{front}.{route}.{last}"),
            None => format!("{route}.{name}"),
        },
    }
}

/// Header and partition placements; the last partition wins, even when it is NULL.
fn place<'a>(
    options: &'a Router,
    roles: &Roles,
    content: Content<'_, 'a>,
    headers: &mut Vec<DraftHeader<'a>>,
) -> Result<Option<i32>, RowProblem> {
    let mut partition = None;
    for (placement, at) in options.placements.iter().zip(&roles.placements) {
        if at.is_none() && options.ignore_missing || placement.place == Place::Envelope {
            continue;
        }
        let at = at.ok_or_else(|| missing_placement(options, &placement.column))?;
        if placement.place == Place::Header {
            headers.push((
                Cow::Borrowed(&*placement.alias),
                content.published(at, options)?,
            ));
        } else if let Some(part) = content.computed(at) {
            partition = match &part.value {
                Value::String(text) => Some(text.parse::<i32>().map_err(|_| {
                    RowProblem::column(&placement.column, "the partition is not a 32-bit integer")
                })?),
                _ => None,
            };
        } else {
            partition = match content.read(at, &placement.column, &Kind::Int32)? {
                Value::Int32(number) => Some(number),
                _ => None,
            };
        }
    }
    Ok(partition)
}
