//! Presents Connect values and JSON documents to the Avro encoder.
//!
//! With a registered schema, `decimal.handling.mode=double` does not round a column: the encoder gets its exact
//! value. With `time.precision.mode=connect`, a time with digits below the millisecond is poison. A column that
//! `decimal.handling.mode` or `binary.handling.mode` turns into a string fills a `bytes` field with that
//! string's UTF-8.
//!
//! If a `json` column repeats a member, the last value counts, as in `jsonb`. Transforms find a member by its
//! key or its adjusted name, but the keys of a map are never adjusted.

use super::names;
use crate::avro::{Datum, Record, Shape, TimeUnit};
use crate::config::{AvroConverter, NameAdjustment};
use crate::records::changes::SOURCE_SCHEMA;
use crate::records::convert::json::{DATE, MILLIS_PER_DAY};
use crate::records::document;
use crate::records::java::Decimal;
use crate::records::json::Node;
use crate::records::names::adjusts_to;
use crate::records::schema::{Kind, Schema};
use crate::records::types::VARIABLE_SCALE_DECIMAL;
use crate::records::value::{Struct, Value};

const ENVELOPE_METADATA: [&str; 5] = ["source", "transaction", "ts_ms", "ts_us", "ts_ns"];

pub(super) fn integer(schema: &Schema, value: &Value<'_>) -> Option<i64> {
    match *value {
        Value::Int8(number) => Some(number.into()),
        Value::Int16(number) => Some(number.into()),
        Value::Int32(number) => Some(number.into()),
        Value::Date(millis) if schema.name.as_deref() == Some(DATE) => {
            Some(millis.div_euclid(MILLIS_PER_DAY))
        }
        Value::Int64(number) | Value::Date(number) => Some(number),
        _ => None,
    }
}

pub(super) fn item_schema(schema: &Schema) -> &Schema {
    match &schema.kind {
        Kind::Array(item) | Kind::Map(_, item) => item,
        _ => schema,
    }
}

/// A key or value, or a part of one.
#[derive(Clone, Copy)]
pub(super) struct Source<'d> {
    options: &'d AvroConverter,
    content: Content<'d>,
}

#[derive(Clone, Copy)]
enum Content<'d> {
    Connect(&'d Schema, &'d Value<'d>),
    Json(Json<'d>),
    /// An entry of a map with number keys, with the schema of its value, and such a key.
    Entry(&'d Schema, &'d (String, Value<'d>)),
    NumberKey(&'d str),
}

#[derive(Clone, Copy)]
struct Json<'d> {
    node: &'d Node<'d>,
    /// The column or member that holds it.
    name: &'d str,
    field_names: NameAdjustment,
}

impl<'d> Source<'d> {
    pub(super) fn new(
        options: &'d AvroConverter,
        schema: &'d Schema,
        value: &'d Value<'d>,
    ) -> Self {
        let content = Content::Connect(schema, value);
        Self { options, content }
    }

    /// The content, with a document replaced by its root.
    fn opened(self) -> Content<'d> {
        match self.content {
            Content::Connect(schema, Value::Document(document)) => match &document.node {
                Ok(node) => Content::Json(Json {
                    node,
                    name: schema.name.as_deref().unwrap_or_default(),
                    field_names: document.inference.field_names,
                }),
                Err(_) => self.content,
            },
            content => content,
        }
    }

    fn full_name(self) -> &'d str {
        match self.opened() {
            Content::Connect(schema, _) => schema.name.as_deref().unwrap_or(names::UNNAMED),
            Content::Json(json) => json.name,
            Content::Entry(..) | Content::NumberKey(_) => names::MAP_ENTRY,
        }
    }

    fn member(self, members: &'d Struct<'d>, index: usize) -> Content<'d> {
        let schema = &*members.schema.fields()[index].schema;
        // With a registered schema, a column's NULL stays null. `source.snapshot` is no column.
        let keeps_null = self.options.uses_registered_schema()
            && members.schema.name.as_deref() != Some(SOURCE_SCHEMA);
        let replaces_null = !schema.optional || (self.options.null_to_default && !keeps_null);
        match (&members.values[index], &schema.default) {
            (Value::Null, Some(default)) if replaces_null => Content::Connect(schema, default),
            (value, _) => Content::Connect(schema, value),
        }
    }
}

impl<'d> Datum<'d> for Source<'d> {
    fn shape(self) -> Shape<'d> {
        match self.opened() {
            Content::Connect(schema, value) => connect_shape(schema, value),
            Content::Entry(..) => Shape::Object(names::ENTRY_FIELDS.len()),
            Content::NumberKey(text) => text.parse().map_or(Shape::Text(text), Shape::Int),
            Content::Json(json) => match json.node {
                Node::Null => Shape::Null,
                Node::Boolean(value) => Shape::Boolean(*value),
                Node::Int(number) => Shape::Int(*number),
                Node::Long(number) => Shape::Long(*number),
                Node::BigInteger(text) | Node::Double(text) => Shape::Number(text),
                Node::String(text) => Shape::Text(text),
                Node::Array(items) => Shape::Array(items.len()),
                Node::Object(members) => Shape::Object(members.len()),
            },
        }
    }

    fn child(self, index: usize) -> Self {
        let content = match self.opened() {
            Content::Connect(schema, value) => match value {
                Value::List(items) => Content::Connect(item_schema(schema), &items[index]),
                Value::Map(entries) if schema.has_number_keys() => {
                    Content::Entry(item_schema(schema), &entries[index])
                }
                Value::Map(entries) => Content::Connect(item_schema(schema), &entries[index].1),
                Value::Struct(members) => self.member(members, index),
                _ => self.content,
            },
            Content::Json(json) => {
                let (name, node) = match json.node {
                    Node::Array(items) => (json.name, &items[index]),
                    Node::Object(members) => (&*members[index].0, &members[index].1),
                    node => (json.name, node),
                };
                Content::Json(Json { node, name, ..json })
            }
            Content::Entry(_, (key, _)) if index == 0 => Content::NumberKey(key),
            Content::Entry(schema, (_, value)) => Content::Connect(schema, value),
            Content::NumberKey(_) => self.content,
        };
        Self { content, ..self }
    }

    fn key(self, index: usize) -> &'d str {
        match self.opened() {
            Content::Json(Json {
                node: Node::Object(members),
                ..
            }) => &members[index].0,
            Content::Connect(_, Value::Struct(members)) => &members.schema.fields()[index].name,
            Content::Connect(_, Value::Map(entries)) => &entries[index].0,
            Content::Entry(..) => names::ENTRY_FIELDS[index],
            _ => "",
        }
    }

    fn adjusts_to(self, index: usize, field: &str) -> bool {
        let key = self.key(index);
        let mode = match self.opened() {
            Content::Json(json) => json.field_names,
            Content::Connect(_, Value::Struct(members)) => document::adjustment(&members.schema),
            _ => NameAdjustment::None,
        };
        adjusts_to(mode, key, field)
            || (self.options.scrub_names && names::matches(self.options, key, field))
    }

    fn has_value(self, index: usize) -> bool {
        if let Content::Connect(_, Value::Struct(members)) = self.content {
            // Debezium adds metadata from version to version, which an older schema lacks.
            let name = members.schema.name.as_deref().unwrap_or_default();
            let is_metadata = name == SOURCE_SCHEMA
                || (name.ends_with(".Envelope") && ENVELOPE_METADATA.contains(&self.key(index)));
            if is_metadata {
                return false;
            }
        }
        !matches!(self.child(index).shape(), Shape::Null | Shape::Array(0))
    }

    fn has_name(self, record: &Record) -> bool {
        let (_, name) = names::split(self.full_name());
        record
            .names
            .iter()
            .any(|known| names::matches(self.options, name, known))
    }

    fn has_full_name(self, name: &str) -> bool {
        let own = self.full_name().split('.');
        let other = name.split('.');
        own.clone().count() == other.clone().count()
            && own
                .zip(other)
                .all(|(own, other)| names::matches(self.options, own, other))
    }

    fn declares_name(self) -> bool {
        matches!(self.content, Content::Connect(schema, Value::Struct(_))
            if !document::has_implied_name(schema))
    }

    fn source_text(self) -> Option<&'d str> {
        match self.content {
            Content::Connect(_, Value::Document(document)) => document.text.as_deref(),
            _ => None,
        }
    }

    fn as_decimal(self) -> Option<Shape<'d>> {
        let Content::Connect(schema, Value::Struct(members)) = self.content else {
            return None;
        };
        match (schema.name.as_deref(), members.values.as_slice()) {
            (Some(VARIABLE_SCALE_DECIMAL), [Value::Int32(scale), Value::Bytes(unscaled)]) => Some(
                Shape::Decimal(Decimal::from_bytes(unscaled, *scale).plain()),
            ),
            _ => None,
        }
    }
}

fn connect_shape<'d>(schema: &Schema, value: &'d Value<'d>) -> Shape<'d> {
    let unit = schema.name.as_deref().and_then(TimeUnit::of_connect_name);
    if let Some((unit, count)) = unit.zip(integer(schema, value)) {
        return Shape::Time(unit, count);
    }
    match value {
        Value::Null => Shape::Null,
        Value::Boolean(value) => Shape::Boolean(*value),
        Value::Int8(number) => Shape::Int((*number).into()),
        Value::Int16(number) => Shape::Int((*number).into()),
        Value::Int32(number) => Shape::Int(*number),
        Value::Int64(number) | Value::Date(number) => Shape::Long(*number),
        Value::Float32(number) => Shape::Float(*number),
        Value::Float64(number) => Shape::Double(*number),
        Value::String(text) => Shape::Text(text),
        Value::Json(text) => Shape::Number(text),
        Value::Buffer(bytes) => Shape::Bytes(bytes),
        Value::Bytes(bytes) => Shape::Bytes(bytes),
        Value::Decimal(number) => Shape::Decimal(number.plain()),
        Value::List(items) => Shape::Array(items.len()),
        Value::Map(entries) if schema.has_number_keys() => Shape::Array(entries.len()),
        Value::Map(entries) => Shape::Object(entries.len()),
        Value::Struct(members) => Shape::Object(members.values.len()),
        Value::Document(document) => {
            Shape::Invalid(document.node.as_ref().err().copied().unwrap_or_default())
        }
    }
}
