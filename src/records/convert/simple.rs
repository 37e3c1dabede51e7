//! SimpleHeaderConverter: text without schema, something like JSON inside lists and structs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::records::java;
use crate::records::java::put;
use crate::records::types::calendar;
use crate::records::value::Value;

/// The header text of a value that is not NULL.
pub(super) fn text(value: &Value<'_>) -> String {
    let mut out = String::new();
    write(&mut out, value, false);
    out
}
fn write(out: &mut String, value: &Value<'_>, embedded: bool) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Document(document) => out.push_str(document.text.as_deref().unwrap_or_default()),
        Value::Boolean(value) => out.push_str(if *value { "true" } else { "false" }),
        Value::Int8(value) => put(out, value),
        Value::Int16(value) => put(out, value),
        Value::Int32(value) => put(out, value),
        Value::Int64(value) => put(out, value),
        Value::Float32(value) => java::write_float(out, *value),
        Value::Float64(value) => java::write_float(out, *value),
        Value::Decimal(value) => put(out, value),
        Value::Date(millis) => out.push_str(&calendar::header_date(*millis)),
        Value::String(text) if embedded => write_quoted(out, text),
        Value::String(text) | Value::Json(text) => out.push_str(text),
        Value::Buffer(bytes) => write_base64(out, bytes, embedded),
        Value::Bytes(bytes) => write_base64(out, bytes, embedded),
        Value::List(items) => {
            out.push('[');
            for (at, item) in items.iter().enumerate() {
                out.push_str(if at == 0 { "" } else { "," });
                write(out, item, true);
            }
            out.push(']');
        }
        Value::Map(entries) => write_map(out, entries, write_quoted),
        Value::Struct(members) => {
            out.push('{');
            for (at, (name, schema, value)) in members.members().enumerate() {
                out.push_str(if at == 0 { "" } else { "," });
                write_quoted(out, name);
                out.push(':');
                match (value, &schema.default) {
                    (Value::Null, Some(default)) => write(out, default, true),
                    (Value::Map(entries), _) if schema.has_number_keys() => {
                        write_map(out, entries, String::push_str);
                    }
                    _ => write(out, value, true),
                }
            }
            out.push('}');
        }
    }
}

fn write_map(out: &mut String, entries: &[(String, Value<'_>)], write_key: fn(&mut String, &str)) {
    out.push('{');
    for (at, (key, value)) in entries.iter().enumerate() {
        out.push_str(if at == 0 { "" } else { "," });
        write_key(out, key);
        out.push(':');
        write(out, value, true);
    }
    out.push('}');
}

/// Escapes quotes and backslashes and nothing else.
fn write_quoted(out: &mut String, text: &str) {
    out.push('"');
    for character in text.chars() {
        if matches!(character, '"' | '\\') {
            out.push('\\');
        }
        out.push(character);
    }
    out.push('"');
}

fn write_base64(out: &mut String, bytes: &[u8], embedded: bool) {
    let quote = if embedded { "\"" } else { "" };
    out.push_str(quote);
    BASE64.encode_string(bytes, out);
    out.push_str(quote);
}
