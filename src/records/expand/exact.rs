//! The exact form of a document, for a converter that writes no schema. Each object has only its own fields, and
//! the items of an array need not be alike, so every document has this form.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use super::{Inference, is_rounded};
use crate::config::EmptyMembers;
use crate::records::json::{Members, Node};
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::{Struct, Value};

const UNTYPED_NAME: &str = "walpost.Untyped";

static UNTYPED: LazyLock<Arc<Schema>> =
    LazyLock::new(|| Arc::new(Schema::logical(Kind::String, UNTYPED_NAME).or_null()));
static STRING: LazyLock<Arc<Schema>> = LazyLock::new(|| optional(Kind::String));
static BOOLEAN: LazyLock<Arc<Schema>> = LazyLock::new(|| optional(Kind::Boolean));
static INT32: LazyLock<Arc<Schema>> = LazyLock::new(|| optional(Kind::Int32));
static INT64: LazyLock<Arc<Schema>> = LazyLock::new(|| optional(Kind::Int64));
static FLOAT64: LazyLock<Arc<Schema>> = LazyLock::new(|| optional(Kind::Float64));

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
        Node::Null => (&UNTYPED, Value::Null),
        Node::String(text) => (&STRING, Value::String(text)),
        Node::Boolean(value) => (&BOOLEAN, Value::Boolean(value)),
        Node::Int(number) => (&INT32, Value::Int32(number)),
        Node::Long(number) => (&INT64, Value::Int64(number)),
        Node::BigInteger(text) => (&FLOAT64, Value::Json(text)),
        Node::Double(text) => (&FLOAT64, fraction(text)),
    };
    Typed {
        schema: Arc::clone(schema),
        value,
    }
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
    let mut shared: Option<Arc<Schema>> = None;
    let mut values = Vec::with_capacity(items.len());
    for node in items {
        let Typed { schema, value } = expand(inference, node);
        if !matches!(value, Value::Null) {
            shared = Some(match shared {
                Some(earlier) if earlier != schema => Arc::clone(&UNTYPED),
                _ => schema,
            });
        }
        values.push(value);
    }
    let item = shared.unwrap_or_else(|| Arc::clone(&UNTYPED));
    Typed {
        schema: optional(Kind::Array(item)),
        value: Value::List(values),
    }
}

fn optional(kind: Kind) -> Arc<Schema> {
    Arc::new(Schema::optional(kind))
}
