//! Encodes the defaults of fields. They are in Avro's JSON form, which differs from a payload's.

use serde_json::Value as Json;

use super::scalar::MAX_PADDED_BYTES;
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
            (kind @ Type::Bytes { size, .. }, Json::String(text)) => {
                let latin1: Result<Vec<_>, _> = text.chars().map(u8::try_from).collect();
                let mut bytes = latin1.map_err(|_| INVALID)?;
                // Java pads or cuts the default of a `fixed`.
                bytes.resize(
                    size.filter(|size| *size <= MAX_PADDED_BYTES)
                        .unwrap_or(bytes.len()),
                    0,
                );
                match kind.decimal_scale() {
                    // Java does not hold a default to the precision.
                    Some(_) if !bytes.is_empty() => self.bytes(*size, &bytes),
                    _ => self.scalar(kind, &Shape::Bytes(&bytes)),
                }
            }
            (kind, _) => self.scalar_default(kind, json),
        }
    }

    /// Java's parser accepts `""` for a UUID and `-1` for a time, but its reader does not. A default
    /// is therefore checked like a value.
    fn scalar_default(&mut self, kind: &Type, json: &Json) -> Encoded {
        let shape = match (kind, json) {
            (_, Json::Null) => Some(Shape::Null),
            (_, Json::Bool(value)) => Some(Shape::Boolean(*value)),
            (Type::Float, _) => double(json).map(|wide| Shape::Float(wide as f32)),
            (Type::Double, _) => double(json).map(Shape::Double),
            (_, Json::String(text)) => Some(Shape::Text(text)),
            _ => json.as_i64().map(Shape::Long),
        };
        self.scalar(kind, &shape.ok_or(INVALID)?)
    }
}

/// Java also accepts a string, such as `"NaN"`, `"-Infinity"` or `"1.5f"`.
fn double(json: &Json) -> Option<f64> {
    let parse = |text: &str| {
        text.trim()
            .trim_end_matches(['f', 'F', 'd', 'D'])
            .parse()
            .ok()
    };
    json.as_str().map_or(json.as_f64(), parse)
}

fn is_form_of(kind: &Type, json: &Json) -> bool {
    match kind {
        Type::Null => json.is_null(),
        Type::Boolean => json.is_boolean(),
        Type::Int(_) => json.as_i64().is_some_and(|it| i32::try_from(it).is_ok()),
        Type::Long(_) => json.is_i64(),
        Type::Float | Type::Double => json.is_number(),
        Type::String | Type::Uuid | Type::Bytes { .. } => json.is_string(),
        Type::Enum(symbols) => symbols.iter().any(|symbol| json == symbol),
        Type::Array(_) => json.is_array(),
        Type::Map(_) => json.is_object(),
        Type::Record(record) => json.as_object().is_some_and(|members| {
            record
                .fields
                .iter()
                .all(|field| field.default.is_some() || members.contains_key(&field.name))
        }),
        Type::Union(_) => false,
    }
}
