//! The exact form of a document, for a converter that writes no schema. Each object has only its own fields, and
//! the items of an array need not be alike, so every document has this form.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use super::schemas::optional;
use super::{Inference, is_rounded};
use crate::config::EmptyMembers;
use crate::records::json::{Members, Node};
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::{Struct, Value};

const UNTYPED_NAME: &str = "walpost.Untyped";

static UNTYPED: LazyLock<Arc<Schema>> =
    LazyLock::new(|| Arc::new(Schema::logical(Kind::String, UNTYPED_NAME).or_null()));

pub(super) struct Typed<'t> {
    pub(super) schema: Arc<Schema>,
    pub(super) value: Value<'t>,
}

/// Whether the schema is that of a JSON null, or of array items that share no type.
pub(in crate::records) fn is_untyped(schema: &Schema) -> bool {
    schema.name.as_deref() == Some(UNTYPED_NAME)
}

/// JSON that has no parsed form, because it is nested too deeply or has an unpaired surrogate.
pub(super) fn verbatim(text: &str) -> Typed<'_> {
    Typed {
        schema: Arc::clone(&UNTYPED),
        value: Value::Json(Cow::Borrowed(text)),
    }
}

pub(super) fn expand(inference: Inference, node: Node<'_>) -> Typed<'_> {
    let (schema, value) = match node {
        Node::Object(members) => return object(inference, members),
        Node::Array(items) => return array(inference, items),
        Node::Null => (Arc::clone(&UNTYPED), Value::Null),
        Node::String(text) => (optional(Kind::String), Value::String(text)),
        Node::Boolean(value) => (optional(Kind::Boolean), Value::Boolean(value)),
        Node::Int(number) => (optional(Kind::Int32), Value::Int32(number)),
        Node::Long(number) => (optional(Kind::Int64), Value::Int64(number)),
        Node::BigInteger(text) => (optional(Kind::Float64), Value::Json(text)),
        Node::Double(text) => (optional(Kind::Float64), fraction(text)),
    };
    Typed { schema, value }
}

/// A number that a double holds is spelled as in the other forms.
fn fraction(text: Cow<'_, str>) -> Value<'_> {
    match text.parse::<f64>() {
        Ok(number) if !is_rounded(&text, number) => Value::Float64(number),
        _ => Value::Json(text),
    }
}

fn object(inference: Inference, members: Members<'_>) -> Typed<'_> {
    let mut fields = Vec::with_capacity(members.len());
    let mut values = Vec::with_capacity(members.len());
    for (name, node) in members {
        if is_dropped(inference, &node) {
            continue;
        }
        let Typed { schema, value } = expand(inference, node);
        let name = Arc::from(&*name);
        fields.push(Field { name, schema });
        values.push(value);
    }
    let schema = optional(Kind::Struct(fields));
    Typed {
        schema: Arc::clone(&schema),
        value: Value::Struct(Struct { schema, values }),
    }
}

fn is_dropped(inference: Inference, member: &Node<'_>) -> bool {
    match member {
        Node::Null => inference.nulls == EmptyMembers::Dropped,
        Node::Array(items) => items.is_empty() && inference.empty_arrays == EmptyMembers::Dropped,
        _ => false,
    }
}

/// Items that are alike keep their type, because a transform may move them to a header that has a schema.
fn array(inference: Inference, items: Vec<Node<'_>>) -> Typed<'_> {
    let mut previous: Option<Arc<Schema>> = None;
    let mut are_alike = true;
    let values = items.into_iter().map(|node| {
        let Typed { schema, mut value } = expand(inference, node);
        if let Some(previous) = &previous
            && *previous == schema
        {
            share_schema(&mut value, previous);
        } else if !matches!(value, Value::Null) {
            are_alike &= previous.is_none();
            previous = Some(schema);
        }
        value
    });
    // This reuses the memory of `items`.
    let values = values.collect();
    let item = match previous {
        Some(schema) if are_alike => schema,
        _ => Arc::clone(&UNTYPED),
    };
    Typed {
        schema: optional(Kind::Array(item)),
        value: Value::List(values),
    }
}

/// Replaces the schemas of an object with equal ones, which take several times the memory of its values.
fn share_schema(value: &mut Value<'_>, schema: &Arc<Schema>) {
    if let Value::Struct(members) = value {
        members.schema = Arc::clone(schema);
        for (member, field) in members.values.iter_mut().zip(schema.fields()) {
            share_schema(member, &field.schema);
        }
    }
}
