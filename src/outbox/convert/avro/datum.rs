//! Encodes a Connect value with an Avro schema: its own, or one from the registry.
//!
//! Fields are matched by name and numbers are widened, as in Avro's schema resolution.

use serde_json::Value as Json;

use super::names;
use crate::avro::{self, Type, TypeId};
use crate::config::{AvroConverter, RegistryApi};
use crate::outbox::convert::json::{DATE, MILLIS_PER_DAY};
use crate::outbox::schema::{Kind, Schema};
use crate::outbox::value::{Struct, Value};

const WRONG_TYPE: &str = "a value does not have the schema's type";
/// A recursive record's default can refer to itself.
const MAX_DEFAULT_DEPTH: usize = 32;

type Encoded = Result<(), &'static str>;

pub(super) struct Written {
    pub(super) omits_fields: bool,
}

pub(super) fn write(
    options: &AvroConverter,
    target: &avro::Schema,
    schema: &Schema,
    value: &Value<'_>,
    out: &mut Vec<u8>,
) -> Result<Written, &'static str> {
    let unsized_bytes =
        options.api == RegistryApi::Confluent && matches!(target.root(), Type::Bytes { .. });
    let mut encoder = Encoder {
        options,
        target,
        out,
        unsized_bytes,
        omits_fields: false,
    };
    encoder.value(target.root(), schema, value)?;
    Ok(Written {
        omits_fields: encoder.omits_fields,
    })
}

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

struct Encoder<'e> {
    options: &'e AvroConverter,
    target: &'e avro::Schema,
    out: &'e mut Vec<u8>,
    /// Confluent's serializers omit the length of top-level bytes.
    unsized_bytes: bool,
    omits_fields: bool,
}

impl Encoder<'_> {
    fn value(&mut self, kind: &Type, schema: &Schema, value: &Value<'_>) -> Encoded {
        let target = self.target;
        match (kind, value) {
            (Type::Union(branches), _) => {
                let index = self.branch(branches, schema, value).ok_or(WRONG_TYPE)?;
                self.length(index);
                self.value(target.get(branches[index]), schema, value)
            }
            (Type::Record(record), Value::Struct(members)) => self.record(record, members),
            (Type::Array(item), Value::List(items)) => self.block(items.iter(), |this, value| {
                this.value(target.get(*item), item_schema(schema), value)
            }),
            (Type::Map(item), Value::Map(entries)) => {
                self.block(entries.iter(), |this, (name, value)| {
                    this.bytes(None, name.as_bytes())?;
                    this.value(target.get(*item), item_schema(schema), value)
                })
            }
            (Type::Map(item), Value::Struct(members)) => {
                let entries = members.schema.fields().iter().zip(&members.values);
                self.block(entries, |this, (field, value)| {
                    this.bytes(None, field.name.as_bytes())?;
                    this.value(target.get(*item), &field.schema, value)
                })
            }
            _ => match integer(schema, value) {
                Some(number) => self.scalar(kind, &Value::Int64(number)),
                None => self.scalar(kind, value),
            },
        }
    }

    fn scalar(&mut self, kind: &Type, value: &Value<'_>) -> Encoded {
        match (kind, value) {
            (Type::Null, Value::Null) => {}
            (Type::Boolean, Value::Boolean(value)) => self.out.push(u8::from(*value)),
            (Type::Int, Value::Int64(number)) if i32::try_from(*number).is_ok() => {
                self.long(*number)
            }
            (Type::Long, Value::Int64(number)) => self.long(*number),
            (Type::Float, Value::Int64(number)) => self.out.extend((*number as f32).to_le_bytes()),
            (Type::Float, Value::Float32(number)) => self.out.extend(number.to_le_bytes()),
            (Type::Float, Value::Float64(number)) => {
                self.out.extend((*number as f32).to_le_bytes())
            }
            (Type::Double, Value::Int64(number)) => self.out.extend((*number as f64).to_le_bytes()),
            (Type::Double, Value::Float32(number)) => {
                self.out.extend(f64::from(*number).to_le_bytes())
            }
            (Type::Double, Value::Float64(number)) => self.out.extend(number.to_le_bytes()),
            (
                Type::String
                | Type::Bytes {
                    size: None,
                    scale: None,
                },
                Value::String(text),
            ) => self.bytes(None, text.as_bytes())?,
            (Type::Enum(symbols), Value::String(text)) => {
                let index = symbols.iter().position(|symbol| symbol == text);
                self.length(index.ok_or("a string is not a symbol of the schema's enum")?);
            }
            (Type::Bytes { size, .. }, Value::Buffer(bytes)) => self.bytes(*size, bytes)?,
            (Type::Bytes { size, .. }, Value::Bytes(bytes)) => self.bytes(*size, bytes)?,
            (Type::Bytes { size, scale }, Value::Decimal(number)) => {
                let scaled = number.with_scale(scale.map_or(number.scale(), i32::from));
                let bytes = scaled
                    .ok_or("a decimal has more digits than the schema's scale")?
                    .unscaled_bytes();
                let sign = if bytes.first().is_some_and(|first| *first >= 0x80) {
                    0xff
                } else {
                    0
                };
                let padding = vec![sign; size.unwrap_or(0).saturating_sub(bytes.len())];
                self.bytes(*size, &[padding, bytes].concat())?;
            }
            (_, Value::Null) => return Err("a required value is null"),
            _ => return Err(WRONG_TYPE),
        }
        Ok(())
    }

    /// The branch of the value's own type, or else the first that it can be converted to.
    fn branch(&self, branches: &[TypeId], schema: &Schema, value: &Value<'_>) -> Option<usize> {
        let find = |fits: &dyn Fn(&Type) -> bool| {
            branches.iter().position(|id| fits(self.target.get(*id)))
        };
        if matches!(value, Value::Null) {
            return find(&|kind| matches!(kind, Type::Null));
        }
        let exact = |kind: &Type| match (kind, &schema.kind) {
            (Type::Record(record), Kind::Struct(_)) => self.has_name(record, schema),
            (Type::Boolean, Kind::Boolean)
            | (Type::Int, Kind::Int8 | Kind::Int16 | Kind::Int32)
            | (Type::Long, Kind::Int64)
            | (Type::Float, Kind::Float32)
            | (Type::Double, Kind::Float64)
            | (Type::String, Kind::String)
            | (Type::Bytes { .. }, Kind::Bytes)
            | (Type::Array(_), Kind::Array(_))
            | (Type::Map(_), Kind::Map(..)) => true,
            _ => false,
        };
        let records = || {
            branches
                .iter()
                .filter(|id| matches!(self.target.get(**id), Type::Record(_)))
                .count()
        };
        let convertible = |kind: &Type| match (kind, value) {
            // Choosing among several would guess the event's type.
            (Type::Record(_), Value::Struct(_)) => records() == 1,
            (Type::Map(_), Value::Struct(_))
            | (Type::Enum(_) | Type::Bytes { .. }, Value::String(_))
            | (Type::Float | Type::Double, Value::Float32(_) | Value::Float64(_)) => true,
            (Type::Int | Type::Long | Type::Float | Type::Double, _) => {
                integer(schema, value).is_some()
            }
            _ => false,
        };
        find(&exact).or_else(|| find(&convertible))
    }

    fn has_name(&self, record: &avro::Record, schema: &Schema) -> bool {
        let (_, name) = names::split(schema.name.as_deref().unwrap_or(names::UNNAMED));
        let name = names::scrub(self.options, name);
        record.names.iter().any(|known| *known == name)
    }

    fn record(&mut self, record: &avro::Record, members: &Struct<'_>) -> Encoded {
        if self.options.strict && !self.has_name(record, &members.schema) {
            return Err(
                "a record has another name; set latest.compatibility.strict or \
                        id.compatibility.strict to false to match by fields alone",
            );
        }
        let (options, own) = (self.options, members.schema.fields());
        let mut matched = 0;
        for (position, field) in record.fields.iter().enumerate() {
            // With the event's own schema, the first candidate is the one.
            let find = |name: &String| {
                let mut candidates = (position..own.len()).chain(0..position.min(own.len()));
                candidates.find(|at| names::scrub(options, &own[*at].name) == **name)
            };
            let kind = self.target.get(field.kind);
            let Some(at) = find(&field.name).or_else(|| field.aliases.iter().find_map(find)) else {
                // Expansion leaves out JSON nulls, so a missing member can stand for one.
                let default = field.default.as_ref().unwrap_or(&Json::Null);
                self.default(kind, default, 0)
                    .map_err(|_| "a required field is missing")?;
                continue;
            };
            matched += 1;
            let schema = &own[at].schema;
            match (&members.values[at], &schema.default) {
                (Value::Null, Some(default)) if options.null_to_default || !schema.optional => {
                    self.value(kind, schema, default)?
                }
                (value, _) => self.value(kind, schema, value)?,
            }
        }
        self.omits_fields |= matched < own.len();
        Ok(())
    }

    /// Encodes a default from the schema's JSON.
    fn default(&mut self, kind: &Type, json: &Json, depth: usize) -> Encoded {
        let target = self.target;
        let nested = |this: &mut Self, id: TypeId, json: &Json| {
            this.default(target.get(id), json, depth + 1)
        };
        match (kind, json) {
            _ if depth > MAX_DEFAULT_DEPTH => Err(WRONG_TYPE),
            (Type::Union(branches), _) => {
                let fits = |id: &TypeId| matches!(target.get(*id), Type::Null) == json.is_null();
                let index = branches.iter().position(fits).ok_or(WRONG_TYPE)?;
                self.length(index);
                nested(self, branches[index], json)
            }
            (Type::Record(record), Json::Object(members)) => {
                record.fields.iter().try_for_each(|field| {
                    let value = members.get(&field.name).or(field.default.as_ref());
                    nested(self, field.kind, value.ok_or(WRONG_TYPE)?)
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
                self.bytes(*size, &latin1.map_err(|_| WRONG_TYPE)?)
            }
            (_, Json::Null) => self.scalar(kind, &Value::Null),
            (_, Json::Bool(value)) => self.scalar(kind, &Value::Boolean(*value)),
            (_, Json::String(text)) => self.scalar(kind, &Value::String(text.into())),
            _ => {
                let number = json
                    .as_i64()
                    .map(Value::Int64)
                    .or(json.as_f64().map(Value::Float64));
                self.scalar(kind, &number.ok_or(WRONG_TYPE)?)
            }
        }
    }

    fn block<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Encoded,
    ) -> Encoded {
        if items.len() > 0 {
            self.length(items.len());
        }
        items.try_for_each(|item| write(self, item))?;
        self.length(0);
        Ok(())
    }

    fn bytes(&mut self, fixed: Option<usize>, bytes: &[u8]) -> Encoded {
        match fixed {
            Some(size) if size != bytes.len() => {
                return Err("a value does not have the schema's fixed size");
            }
            None if !self.unsized_bytes => self.length(bytes.len()),
            _ => {}
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn length(&mut self, length: usize) {
        self.long(length as i64);
    }

    fn long(&mut self, number: i64) {
        let mut zigzag = ((number << 1) ^ (number >> 63)).cast_unsigned();
        while zigzag >= 0x80 {
            self.out.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.out.push(zigzag as u8);
    }
}
