//! What the transforms of fields have in common.

use std::sync::Arc;

use crate::records::document;
use crate::records::draft::Part;
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::{Struct, Value};

/// The schema that a transform derives from a struct's, and the positions of the fields that it reads.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) schema: Arc<Schema>,
    pub(super) positions: Vec<usize>,
}

impl Layout {
    /// The fields at `positions`, unchanged.
    pub(super) fn of_fields(schema: &Schema, positions: Vec<usize>) -> Self {
        let fields = positions.iter().map(|&at| schema.fields()[at].clone());
        let schema = Arc::new(with_fields(schema, fields.collect()));
        Self { schema, positions }
    }

    /// Moves the values at the positions into a struct of this schema.
    pub(super) fn take<'a>(&self, members: &mut Struct<'a>) -> Part<'a> {
        let values = self.positions.iter().map(|&at| take(members, at));
        Part::of_struct(&self.schema, values.collect())
    }
}

/// A required struct with other fields, and the name, version and parameters of `schema`.
pub(super) fn with_fields(schema: &Schema, fields: Vec<Field>) -> Schema {
    with_kind(schema, Kind::Struct(fields))
}

/// A required schema without a default, with the name, version and parameters of `schema`.
pub(super) fn with_kind(schema: &Schema, kind: Kind) -> Schema {
    let mut new = Schema::new(kind);
    new.name.clone_from(&schema.name);
    new.version = schema.version;
    new.doc = schema.doc;
    new.parameters.clone_from(&schema.parameters);
    new
}

pub(super) fn add_field(
    transform: &str,
    fields: &mut Vec<Field>,
    name: &str,
    schema: Arc<Schema>,
) -> Result<(), RowProblem> {
    if fields.iter().any(|field| *field.name == *name) {
        return Err(repeated_name(transform, name));
    }
    let name = name.into();
    fields.push(Field { name, schema });
    Ok(())
}

pub(super) fn take<'a>(members: &mut Struct<'a>, at: usize) -> Value<'a> {
    let slot = members.values.get_mut(at);
    slot.map_or(Value::Null, |slot| std::mem::replace(slot, Value::Null))
}

/// Replaces NULL with the field's default, as Java's `Struct.get` does.
pub(super) fn fill_defaults(members: &mut Struct<'_>) {
    for (field, value) in members.schema.fields().iter().zip(&mut members.values) {
        if let (Value::Null, Some(default)) = (&*value, &field.schema.default) {
            *value = default.clone();
        }
    }
}

/// [`fill_defaults`] for the fields of these names.
pub(super) fn fill_defaults_of(members: &mut Struct<'_>, names: &[String]) {
    for name in names {
        if let Some(at) = members.schema.position(name) {
            members.values[at] = copy(members, at, true).value;
        }
    }
}

/// A copy of a field, with its default in place of NULL if `null_to_default`.
pub(super) fn copy<'a>(members: &Struct<'a>, at: usize, null_to_default: bool) -> Part<'a> {
    let schema = &members.schema.fields()[at].schema;
    let value = match (&members.values[at], &schema.default) {
        (Value::Null, Some(default)) if null_to_default => default.clone(),
        (value, _) => value.clone(),
    };
    let schema = Some(Arc::clone(schema));
    Part { schema, value }
}

/// The struct of a key or value, for a transform that accepts nothing else.
pub(super) fn require<'p, 'a>(
    transform: &str,
    part: &'p mut Part<'a>,
) -> Result<&'p mut Struct<'a>, RowProblem> {
    document::split(part);
    match &mut part.value {
        Value::Struct(members) => Ok(members),
        other => Err(not_a_struct(transform, other)),
    }
}

pub(super) fn not_a_struct(transform: &str, value: &Value<'_>) -> RowProblem {
    RowProblem::new(match value {
        Value::Null => format!(
            "{transform} requires a struct, but found null, as in a tombstone or an unwrapped delete; \
             skip such records with a predicate, such as RecordIsTombstone with negate=true"
        ),
        _ => format!("{transform} requires a struct"),
    })
}

pub(super) fn repeated_name(transform: &str, name: &str) -> RowProblem {
    RowProblem::column(name, format!("{transform} gives this name to two fields"))
}

pub(super) fn no_such_field(transform: &str, name: &str) -> RowProblem {
    RowProblem::column(name, format!("{transform}: no such field"))
}

/// Whether Debezium's transforms take this for a change event, which depends only on the schema's name.
pub(super) fn is_envelope(part: &Part<'_>) -> bool {
    let name = part.schema.as_ref().and_then(|it| it.name.as_deref());
    name.is_some_and(is_envelope_name)
}

pub(super) fn is_envelope_name(name: &str) -> bool {
    name.ends_with(".Envelope")
}
