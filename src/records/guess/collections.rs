//! The common element type of a list or map literal.

use std::sync::Arc;

use super::Malformed;
use crate::config::Converter;
use crate::records::convert;
use crate::records::schema::{Kind, Schema};
use crate::records::value::Value;

/// Stands for a list or map of values that have no type in common, which JSON cannot write.
pub(super) fn untyped() -> Schema {
    Schema::new(Kind::Struct(Vec::new()))
}

pub(super) fn finished_map(
    entries: Vec<(Value<'static>, Value<'static>)>,
    keys: Option<Schema>,
    values: Option<Schema>,
) -> Result<(Schema, Value<'static>), Malformed> {
    let of_text = |(key, value)| match key {
        Value::String(key) => Ok((key.into_owned(), value)),
        key => Err((key, value)),
    };
    let mut named = Vec::new();
    for entry in &entries {
        match of_text(entry.clone()) {
            Ok((key, value)) => named.push((
                key,
                match &values {
                    Some(schema) => aligned(schema, value)?,
                    None => value,
                },
            )),
            // Maps have text keys here; such a one is written at once.
            Err(_) => return Ok(written_map(&entries)),
        }
    }
    let schema = match (keys, values) {
        (Some(keys), Some(values)) => Schema::new(Kind::Map(Arc::new(keys), Arc::new(values))),
        _ => untyped(),
    };
    Ok((schema, Value::Map(named)))
}

fn written_map(entries: &[(Value<'static>, Value<'static>)]) -> (Schema, Value<'static>) {
    let embedded = |value: &Value<'static>| {
        let list = Value::List(vec![value.clone()]);
        let text = match convert::convert(&Converter::SimpleHeader, None, list) {
            Ok(Some(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
            _ => String::new(),
        };
        text.trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned()
    };
    let entries: Vec<String> = entries
        .iter()
        .map(|(key, value)| format!("{}:{}", embedded(key), embedded(value)))
        .collect();
    let text = format!("{{{}}}", entries.join(","));
    (Schema::new(Kind::String), Value::String(text.into()))
}

/// The wider of two numbers' types, the later of two schemas of one type, otherwise none.
pub(super) fn common_schema(previous: Option<Schema>, latest: Option<Schema>) -> Option<Schema> {
    let Some(latest) = latest else {
        return previous;
    };
    let Some(previous) = previous else {
        return Some(latest);
    };
    if std::mem::discriminant(&previous.kind) == std::mem::discriminant(&latest.kind) {
        return Some(latest);
    }
    match (width(&previous.kind)?, width(&latest.kind)?) {
        (one, other) if one > other => Some(previous),
        _ => Some(latest),
    }
}

fn width(kind: &Kind) -> Option<u8> {
    Some(match kind {
        Kind::Int8 => 0,
        Kind::Int16 => 1,
        Kind::Int32 => 2,
        Kind::Int64 => 3,
        Kind::Float32 => 4,
        Kind::Float64 => 5,
        _ => return None,
    })
}

/// A value in the type that its list or map settled on.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "the type is the widest of the list; floats lose what they lose in Java"
)]
pub(super) fn aligned(schema: &Schema, value: Value<'static>) -> Result<Value<'static>, Malformed> {
    let whole = match value {
        Value::Int8(value) => i64::from(value),
        Value::Int16(value) => i64::from(value),
        Value::Int32(value) => i64::from(value),
        Value::Int64(value) => value,
        Value::Float32(value) if schema.kind == Kind::Float64 => {
            return Ok(Value::Float64(value.into()));
        }
        value => {
            let fits = matches!(
                (&schema.kind, &value),
                (Kind::Boolean, Value::Boolean(_))
                    | (Kind::Float32, Value::Float32(_))
                    | (Kind::Float64, Value::Float64(_))
                    | (Kind::String, Value::String(_))
                    | (Kind::Bytes, Value::Decimal(_))
                    | (Kind::Int32 | Kind::Int64, Value::Date(_))
                    | (Kind::Array(_) | Kind::Struct(_), Value::List(_))
                    | (Kind::Map(..) | Kind::Struct(_), Value::Map(_))
            );
            return if fits { Ok(value) } else { Err(Malformed) };
        }
    };
    Ok(match schema.kind {
        Kind::Int8 => Value::Int8(whole as i8),
        Kind::Int16 => Value::Int16(whole as i16),
        Kind::Int32 => Value::Int32(whole as i32),
        Kind::Int64 => Value::Int64(whole),
        Kind::Float32 => Value::Float32(whole as f32),
        Kind::Float64 => Value::Float64(whole as f64),
        _ => return Err(Malformed),
    })
}
