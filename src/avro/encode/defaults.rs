//! Encodes the defaults of fields. They are in Avro's JSON form, which differs from a payload's.

use serde_json::Value as Json;

use super::{Encoded, Encoder, Shape};
use crate::avro::schema::Field;
use crate::avro::{Type, TypeId};

const INVALID: &str = "the field is missing, and its default in the schema is invalid";
/// A recursive record's default can refer to itself.
const MAX_DEPTH: usize = 32;

impl Encoder<'_> {
    /// Encodes a field that the value lacks: as its default, or else as null.
    pub(super) fn missing(&mut self, field: &Field) -> Encoded {
        let (default, reason) = match &field.default {
            Some(default) => (default, INVALID),
            None => (&Json::Null, "a required field is missing"),
        };
        self.default(field.kind, default, 0)
            .map_err(|_| reason.into())
    }

    fn default(&mut self, kind: TypeId, json: &Json, depth: usize) -> Encoded {
        let nested = |this: &mut Self, kind, json: &Json| this.default(kind, json, depth + 1);
        let schema = self.schema;
        match (schema.get(kind), json) {
            _ if depth > MAX_DEPTH => Err(INVALID.into()),
            (Type::Union(branches), _) => {
                let fits = |id: &TypeId| is_form_of(schema.get(*id), json);
                let index = branches.iter().position(fits).ok_or(INVALID)?;
                self.length(index);
                nested(self, branches[index], json)
            }
            (Type::Record(record), Json::Object(members)) => {
                record.fields.iter().try_for_each(|field| {
                    let value = members.get(&field.name).or(field.default.as_ref());
                    nested(self, field.kind, value.ok_or(INVALID)?)
                })
            }
            (Type::Array(item), Json::Array(items)) => {
                self.block(items.iter(), |this, json| nested(this, *item, json))
            }
            (Type::Map(item), Json::Object(members)) => {
                self.block(members.iter(), |this, (name, json)| {
                    this.bytes(None, name.as_bytes())?;
                    nested(this, *item, json)
                })
            }
            (Type::Bytes { size, .. }, Json::String(text)) => {
                let latin1: Result<Vec<_>, _> = text.chars().map(u8::try_from).collect();
                self.bytes(*size, &latin1.map_err(|_| INVALID)?)
            }
            (kind, _) => self.scalar_default(kind, json),
        }
    }

    /// A default need only be of the base type: `""` serves a UUID, and `-1` a time.
    fn scalar_default(&mut self, kind: &Type, json: &Json) -> Encoded {
        let (kind, shape) = match (kind, json) {
            (_, Json::Null) => (kind, Some(Shape::Null)),
            (_, Json::Bool(value)) => (kind, Some(Shape::Boolean(*value))),
            (Type::Uuid, Json::String(text)) => (&Type::String, Some(Shape::Text(text))),
            (_, Json::String(text)) => (kind, Some(Shape::Text(text))),
            (Type::Int(_), _) => (&Type::Int(None), json.as_i64().map(Shape::Long)),
            (Type::Long(_), _) => (&Type::Long(None), json.as_i64().map(Shape::Long)),
            (Type::Float, _) => (kind, json.as_f64().map(|wide| Shape::Float(wide as f32))),
            _ => (kind, json.as_f64().map(Shape::Double)),
        };
        self.scalar(kind, &shape.ok_or(INVALID)?)
    }
}

fn is_form_of(kind: &Type, json: &Json) -> bool {
    match kind {
        Type::Null => json.is_null(),
        Type::Boolean => json.is_boolean(),
        Type::Int(_) | Type::Long(_) => json.is_i64(),
        Type::Float | Type::Double => json.is_number(),
        Type::String | Type::Uuid | Type::Bytes { .. } | Type::Enum(_) => json.is_string(),
        Type::Array(_) => json.is_array(),
        Type::Map(_) | Type::Record(_) => json.is_object(),
        Type::Union(_) => false,
    }
}
