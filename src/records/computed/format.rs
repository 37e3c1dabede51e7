//! How a referenced value is written.
//!
//! Comparisons recognize a record by its bytes, so this spelling must stay the same in every release. For the
//! same reason, options such as `decimal.handling.mode` have no effect on it.

use std::sync::Arc;

use super::members::unescape;
use crate::common::json_string::{write_java_escaped, write_java_string};
use crate::config::computed::Context;
use crate::config::{BinaryMode, IntervalMode, TimeMode};
use crate::records::columns::BoundColumn;
use crate::records::schema::{Kind, Schema};
use crate::records::types::{Codec, ValueSource};
use crate::records::value::Value;

/// Why a reference has no value. It quotes nothing of the row.
pub(super) type Reason = &'static str;

#[derive(Debug, Clone)]
pub(super) enum Format {
    Text,
    /// A whole JSON document.
    Json,
    /// A member of a JSON document. As text, a string loses its quotes and escapes.
    Member,
    Number,
    Boolean,
    /// A time or bytes, which the codec converts to a string that needs no escapes.
    Converted(Codec, Arc<Schema>),
}

impl Format {
    pub(super) fn of(column: &BoundColumn) -> Result<Self, Reason> {
        // A truncation also shortens bytes, and any type that Connect has as a string.
        let is_shortened = column.is_truncated()
            && (column.schema.kind == Kind::String || matches!(column.codec, Codec::Bytea(_)));
        let is_json = column.schema.name.as_deref() == Some("io.debezium.data.Json");
        let converted = |codec| Self::Converted(codec, Arc::clone(&column.schema));
        Ok(match column.codec {
            Codec::Text if is_json => Self::Json,
            Codec::Text => Self::Text,
            _ if is_shortened => {
                return Err(
                    "a template supports column.truncate.to.<n>.chars only for text and JSON",
                );
            }
            Codec::Boolean => Self::Boolean,
            Codec::Int16
            | Codec::Int32
            | Codec::Int64
            | Codec::Float32
            | Codec::Float64
            | Codec::Numeric(_) => Self::Number,
            Codec::Date(_) => converted(Codec::Date(TimeMode::IsoString)),
            Codec::Time(_, unit) => converted(Codec::Time(TimeMode::IsoString, unit)),
            Codec::Timestamp(_, unit) => converted(Codec::Timestamp(TimeMode::IsoString, unit)),
            Codec::TimeZoned | Codec::TimestampZoned { .. } => converted(column.codec.clone()),
            Codec::Interval(_) => converted(Codec::Interval(IntervalMode::String)),
            Codec::Bytea(_) => converted(Codec::Bytea(BinaryMode::Base64)),
            _ => return Err("the column's type is not supported in a template"),
        })
    }

    /// Appends a value that is not NULL. `text` is Postgres' text of a column, or the JSON of a member.
    pub(super) fn write(
        &self,
        out: &mut String,
        text: &str,
        context: Context,
    ) -> Result<(), Reason> {
        match self {
            Self::Json | Self::Member if context == Context::JsonValue => out.push_str(text),
            Self::Member if text.starts_with('"') => {
                let content = unescape(text)
                    .ok_or("the member has an unpaired surrogate, which UTF-8 cannot represent")?;
                write_text(out, &content, context);
            }
            Self::Text | Self::Json | Self::Member => write_text(out, text, context),
            Self::Number if text.ends_with(|c: char| c.is_ascii_digit()) => out.push_str(text),
            Self::Number => return Err("the number is not finite"),
            Self::Boolean => out.push_str(if text == "t" { "true" } else { "false" }),
            Self::Converted(codec, schema) => {
                let quote = (context == Context::JsonValue).then_some('"');
                out.extend(quote);
                write_converted(out, text, codec, schema)?;
                out.extend(quote);
            }
        }
        Ok(())
    }
}

fn write_text(out: &mut String, text: &str, context: Context) {
    match context {
        Context::Text => out.push_str(text),
        Context::JsonString => write_java_escaped(out, text),
        Context::JsonValue => write_java_string(out, text),
    }
}

fn write_converted(
    out: &mut String,
    text: &str,
    codec: &Codec,
    schema: &Arc<Schema>,
) -> Result<(), Reason> {
    if let Some((date, clock, padding)) = split_usual_timestamp(text, codec) {
        out.extend([date, "T", clock, padding, "Z"]);
    } else if matches!(text, "infinity" | "-infinity") {
        // The codecs would make a finite date of it.
        out.push_str(text);
    } else {
        // A snapshot's row is read like the stream's, so that both give the same record.
        let decoded = codec.decode(schema, text, ValueSource::Stream);
        let Ok(Value::String(converted)) = decoded.map(|decoded| decoded.value) else {
            return Err("the value cannot be converted to ISO 8601 or base64");
        };
        out.push_str(&converted);
    }
    Ok(())
}

/// The date, the time of day and the missing zeros of a UTC timestamp in the years 1 to 9999. Nearly every
/// envelope has one, and the codec would cost more than all its other members.
fn split_usual_timestamp<'t>(text: &'t str, codec: &Codec) -> Option<(&'t str, &'t str, &'t str)> {
    let (text, digits) = match codec {
        Codec::Timestamp(..) if !text.ends_with("BC") => (text, 0),
        Codec::TimestampZoned { digits } => (text.strip_suffix("+00")?, *digits),
        _ => return None,
    };
    let (date, rest) = text.split_at_checked("yyyy-mm-dd".len())?;
    let clock = rest.strip_prefix(' ')?;
    let fraction = clock.get("hh:mm:ss".len()..)?;
    let padding = match digits {
        0 => "",
        _ => ".000000".get(..=digits)?.get(fraction.len()..)?,
    };
    Some((date, clock, padding))
}
