//! StringConverter: whatever Java's `toString` says.

use super::ConversionError;
use crate::records::expand::is_untyped;
use crate::records::java;
use crate::records::java::put;
use crate::records::types::calendar;
use crate::records::value::Value;

/// The value's `toString`. Bytes have none: Java prints their length or address.
pub(super) fn java_text(value: &Value<'_>) -> Result<String, ConversionError> {
    let mut out = String::new();
    write(&mut out, value)?;
    Ok(out)
}
fn write(out: &mut String, value: &Value<'_>) -> Result<(), ConversionError> {
    match value {
        Value::Null => out.push_str("null"),
        Value::Document(_) => return Err(ConversionError::unexpanded()),
        Value::Boolean(value) => out.push_str(if *value { "true" } else { "false" }),
        Value::Int8(value) => put(out, value),
        Value::Int16(value) => put(out, value),
        Value::Int32(value) => put(out, value),
        Value::Int64(value) => put(out, value),
        Value::Float32(value) => java::write_float(out, *value),
        Value::Float64(value) => java::write_float(out, *value),
        Value::String(text) | Value::Json(text) => out.push_str(text),
        Value::Decimal(value) => put(out, value),
        Value::Date(millis) => out.push_str(&calendar::java_date(*millis)),
        Value::Buffer(_) | Value::Bytes(_) => {
            return Err(ConversionError(
                "StringConverter cannot write a bit string, a geometry, or bytes inside a struct or an array; \
                 choose another converter, or set binary.handling.mode=base64 for bytea and \
                 decimal.handling.mode=string for numeric"
                    .to_owned(),
            ));
        }
        Value::List(items) => {
            out.push('[');
            for (at, item) in items.iter().enumerate() {
                out.push_str(if at == 0 { "" } else { ", " });
                write(out, item)?;
            }
            out.push(']');
        }
        Value::Map(entries) => {
            out.push('{');
            for (at, (key, value)) in entries.iter().enumerate() {
                out.push_str(if at == 0 { "" } else { ", " });
                out.push_str(key);
                out.push('=');
                write(out, value)?;
            }
            out.push('}');
        }
        Value::Struct(members) => {
            out.push_str("Struct{");
            let mut first = true;
            for (name, schema, value) in members.members() {
                // A null in the exact form of a document is one of its values.
                if *value == Value::Null && !is_untyped(schema) {
                    continue;
                }
                out.push_str(if first { "" } else { "," });
                first = false;
                out.push_str(name);
                out.push('=');
                write(out, value)?;
            }
            out.push('}');
        }
    }
    Ok(())
}
