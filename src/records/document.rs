//! A JSON payload for a registered Avro schema. It stays JSON until it is encoded, because inferring
//! a Connect schema loses values.

use std::borrow::Cow;
use std::sync::Arc;

use super::draft::Part;
use super::expand::Inference;
use super::json::{self, Members, Node};
use super::names;
use super::schema::{Field, Kind, Schema};
use super::value::{Struct, Value};
use crate::config::{EmptyMembers, NameAdjustment};

/// The parameter that holds the name of a JSON object's place, which is also its schema's name
/// unless a transform sets another.
const PATH: &str = "json.path";
/// The parameter that holds the `field.name.adjustment.mode` of a split object. Its keys stay as
/// they are, because the schema may be a map.
const ADJUSTMENT: &str = "json.adjustment";

/// A JSON value.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Document<'a> {
    /// `None` for a member of another document.
    pub(super) text: Option<Cow<'a, str>>,
    /// The error says why the text cannot be read without loss.
    pub(super) node: Result<Node<'a>, &'static str>,
    /// The router's options.
    pub(super) inference: Inference,
}

impl Document<'_> {
    pub(super) fn into_owned(self) -> Document<'static> {
        Document {
            text: self.text.map(|text| Cow::Owned(text.into_owned())),
            node: self.node.map(Node::into_owned),
            inference: self.inference,
        }
    }
}

/// The schema of the documents at `path`: a name, and no fields.
pub(super) fn schema(path: &str) -> Schema {
    let mut schema = Schema::optional(Kind::Struct(Vec::new())).with(PATH, path);
    schema.name = Some(path.to_owned().into());
    schema
}

/// Whether this is the schema of a JSON object that no transform has named.
pub(super) fn has_implied_name(schema: &Schema) -> bool {
    let is_name = |path: &str| Some(path) == schema.name.as_deref();
    let mut parameters = schema.parameters.iter();
    parameters.any(|(parameter, path)| parameter == PATH && is_name(path))
}

/// The adjustment that gives the members of a split object their second names.
pub(super) fn adjustment(schema: &Schema) -> NameAdjustment {
    let mut parameters = schema.parameters.iter();
    match parameters.find(|(parameter, _)| parameter == ADJUSTMENT) {
        None => NameAdjustment::None,
        Some((_, mode)) if mode == "avro" => NameAdjustment::Avro,
        Some(_) => NameAdjustment::AvroUnicode,
    }
}

/// A number with all its digits.
pub(super) fn number(text: &str) -> Value<'static> {
    // The parser's limit on digits is meant for payloads.
    let node = parse(text).unwrap_or(Node::Double(text.into()));
    Value::Document(Box::new(Document {
        text: None,
        node: Ok(node.into_owned()),
        inference: Inference::of_messages(EmptyMembers::Unset),
    }))
}

/// Reads a payload column. A value that does not look like JSON stays as it is.
pub(super) fn read<'a>(inference: Inference, schema: &Arc<Schema>, payload: Part<'a>) -> Part<'a> {
    let Value::String(text) = payload.value else {
        return payload;
    };
    let node = match &text {
        Cow::Borrowed(text) => parse(text),
        Cow::Owned(text) => parse(text).map(Node::into_owned),
    };
    if node.is_err() && !text.trim_start().starts_with(['{', '[']) {
        let value = Value::String(text);
        return Part { value, ..payload };
    }
    let text = Some(text);
    Part {
        schema: Some(Arc::clone(schema)),
        value: Value::Document(Box::new(Document {
            text,
            node,
            inference,
        })),
    }
}

fn parse(text: &str) -> Result<Node<'_>, &'static str> {
    match json::parse_checked(text) {
        Ok((node, None)) => Ok(node),
        Ok((_, Some(loss))) => Err(loss),
        Err(json::InvalidJson) => {
            Err("the payload is not valid JSON, or exceeds 1000 levels or 1000 digits in a number")
        }
    }
}

/// The members of a logical message, if it is a JSON object.
pub(super) fn of_message(nulls: EmptyMembers, text: &str) -> Option<Struct<'static>> {
    let Node::Object(mut members) = parse(text).ok()?.into_owned() else {
        return None;
    };
    members.retain(|(_, node)| nulls == EmptyMembers::Kept || *node != Node::Null);
    Some(to_struct(Inference::of_messages(nulls), None, members))
}

/// Turns a document that is an object into a struct of its members, for transforms of fields.
pub(super) fn split(part: &mut Part<'_>) {
    if let (Value::Document(document), Some(schema)) = (&mut part.value, &part.schema)
        && let Ok(Node::Object(members)) = &mut document.node
    {
        let members = std::mem::take(members);
        let members = to_struct(document.inference, schema.name.as_deref(), members);
        part.schema = Some(Arc::clone(&members.schema));
        part.value = Value::Struct(members);
    }
}

/// Members become Connect values where that loses nothing, and documents otherwise.
fn to_struct<'a>(inference: Inference, path: Option<&str>, members: Members<'a>) -> Struct<'a> {
    let mut fields = Vec::new();
    let mut values = Vec::new();
    for (key, node) in members {
        let place = || {
            let name = names::field_name(inference.field_names, &key);
            path.map_or_else(|| name.clone(), |path| format!("{path}.{name}"))
        };
        let scalar = |kind, value| (Schema::optional(kind), value);
        let (schema, value) = match node {
            Node::Null => scalar(Kind::Bytes, Value::Null),
            Node::Boolean(value) => scalar(Kind::Boolean, Value::Boolean(value)),
            Node::Int(number) => scalar(Kind::Int32, Value::Int32(number)),
            Node::Long(number) => scalar(Kind::Int64, Value::Int64(number)),
            Node::String(text) => scalar(Kind::String, Value::String(text)),
            node => (
                schema(&place()),
                Value::Document(Box::new(Document {
                    text: None,
                    node: Ok(node),
                    inference,
                })),
            ),
        };
        fields.push(Field {
            name: Arc::from(&*key),
            schema: Arc::new(schema),
        });
        values.push(value);
    }
    let schema = schema(path.unwrap_or_default());
    let mut schema = match inference.field_names {
        NameAdjustment::None => schema,
        NameAdjustment::Avro => schema.with(ADJUSTMENT, "avro"),
        NameAdjustment::AvroUnicode => schema.with(ADJUSTMENT, "avro_unicode"),
    };
    schema.kind = Kind::Struct(fields);
    Struct {
        schema: Arc::new(schema),
        values,
    }
}

/// Replaces a document with its inferred Connect value, for a header or key. Sets `altered` if that
/// loses something.
pub(super) fn infer(part: &mut Part<'_>, altered: &mut bool) -> Result<(), &'static str> {
    if let Value::List(items) = &mut part.value {
        items.iter_mut().for_each(round_to_double);
    }
    let Value::Document(document) = &mut part.value else {
        return Ok(());
    };
    let path = part.schema.as_ref().and_then(|own| own.name.as_deref());
    let node = std::mem::replace(&mut document.node, Ok(Node::Null)).ok();
    let node = node.filter(|node| document.text.is_none() || matches!(node, Node::Object(_)));
    let inferred = node.and_then(|node| document.inference.part(path, node, altered));
    *part = match (inferred, document.text.take()) {
        (Some(inferred), _) => inferred,
        (None, Some(text)) => Part {
            schema: Some(Arc::new(Schema::optional(Kind::String))),
            value: Value::String(text),
        },
        (None, None) => return Err("a JSON member that fills a key or header cannot be expanded"),
    };
    Ok(())
}

/// Undoes [`number`] for an item of an array column, whose Connect type is a double.
fn round_to_double(item: &mut Value<'_>) {
    let Value::Document(document) = item else {
        return;
    };
    let rounded = match &document.node {
        Ok(Node::Int(number)) => Some(f64::from(*number)),
        Ok(Node::Long(number)) => Some(*number as f64),
        Ok(Node::BigInteger(text) | Node::Double(text)) => text.parse().ok(),
        _ => None,
    };
    if let Some(rounded) = rounded {
        *item = Value::Float64(rounded);
    }
}
