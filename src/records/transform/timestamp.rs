//! TimestampConverter: between text, Unix time and Connect's date types, in UTC and milliseconds.

use std::sync::Arc;

use super::cache::SchemaCache;
use super::structs::{self, Layout};
use crate::config::{DatePattern, TimestampConversion, TimestampTarget};
use crate::records::draft::Part;
use crate::records::problem::RowProblem;
use crate::records::schema::{DATE, Kind, Schema, TIME, TIMESTAMP};
use crate::records::value::Value;

const MILLIS_PER_DAY: i64 = 86_400_000;

const UNSUPPORTED: &str = "TimestampConverter reads only text, a 64-bit number, or Connect's date \
    types; for a date or time column, set time.precision.mode=connect";

pub(super) fn apply(
    options: &TimestampConversion,
    layouts: &mut SchemaCache<Layout>,
    part: &mut Part<'_>,
) -> Result<(), RowProblem> {
    let Some(name) = &options.field else {
        return convert_whole(options, layouts, part);
    };
    if part.value == Value::Null {
        if let Some(schema) = &mut part.schema {
            let layout = layouts.get(schema, || Ok(layout(options, name, schema)))?;
            *schema = Arc::clone(&layout.schema);
        }
        return Ok(());
    }
    let members = structs::require("TimestampConverter", part)?;
    let derive = || Ok(layout(options, name, &members.schema));
    let layout = layouts.get(&members.schema, derive)?;
    if options.null_to_default {
        structs::fill_defaults(members);
    }
    structs::fill_defaults_of(members, &options.key_fields);
    for &at in &layout.positions {
        let schema = &members.schema.fields()[at].schema;
        members.values[at] = convert(options, Some(schema), &members.values[at])
            .map_err(|reason| RowProblem::column(name, reason))?;
    }
    *part = Part::of_struct(&layout.schema, std::mem::take(&mut members.values));
    Ok(())
}

fn convert_whole(
    options: &TimestampConversion,
    layouts: &mut SchemaCache<Layout>,
    part: &mut Part<'_>,
) -> Result<(), RowProblem> {
    part.value = convert(options, part.schema.as_deref(), &part.value).map_err(RowProblem::new)?;
    if let Some(schema) = &mut part.schema {
        let derive = || {
            let schema = target_schema(options.target, schema);
            let positions = Vec::new();
            Ok(Layout { schema, positions })
        };
        *schema = Arc::clone(&layouts.get(schema, derive)?.schema);
    }
    Ok(())
}

/// A struct without the field keeps its fields.
fn layout(options: &TimestampConversion, name: &str, old: &Schema) -> Layout {
    let positions = Vec::from_iter(old.position(name));
    let mut fields = old.fields().to_vec();
    for &at in &positions {
        fields[at].schema = target_schema(options.target, &fields[at].schema);
    }
    let mut schema = structs::with_fields(old, fields);
    schema.optional = old.optional;
    let schema = Arc::new(schema);
    Layout { schema, positions }
}

fn target_schema(target: TimestampTarget, old: &Schema) -> Arc<Schema> {
    let mut schema = match target {
        TimestampTarget::String => Schema::new(Kind::String),
        TimestampTarget::Unix => Schema::new(Kind::Int64),
        TimestampTarget::Date => Schema::logical(Kind::Int32, DATE),
        TimestampTarget::Time => Schema::logical(Kind::Int32, TIME),
        TimestampTarget::Timestamp => Schema::logical(Kind::Int64, TIMESTAMP),
    };
    schema.optional = old.optional;
    Arc::new(schema)
}

fn convert(
    options: &TimestampConversion,
    schema: Option<&Schema>,
    value: &Value<'_>,
) -> Result<Value<'static>, &'static str> {
    let is_readable = |schema: &Schema| {
        matches!(schema.kind, Kind::String | Kind::Int64)
            || matches!(schema.name.as_deref(), Some(DATE | TIME))
    };
    let millis = match value {
        _ if !schema.is_none_or(is_readable) => return Err(UNSUPPORTED),
        Value::Null => return Ok(Value::Null),
        Value::Date(millis) => *millis,
        Value::Int64(time) => rescale(*time, options.units_per_second, 1000),
        Value::String(text) => pattern(options)?.parse(text).ok_or(
            "the text does not match the format of TimestampConverter, or has a two-digit year or a \
             time zone name other than UTC and GMT",
        )?,
        _ => return Err(UNSUPPORTED),
    };
    let of_day = millis.rem_euclid(MILLIS_PER_DAY);
    Ok(match options.target {
        TimestampTarget::String => Value::String(pattern(options)?.format(millis).into()),
        TimestampTarget::Unix => Value::Int64(rescale(millis, 1000, options.units_per_second)),
        TimestampTarget::Date => Value::Date(millis.saturating_sub(of_day)),
        TimestampTarget::Time => Value::Date(of_day),
        TimestampTarget::Timestamp => Value::Date(millis),
    })
}

fn pattern(options: &TimestampConversion) -> Result<&DatePattern, &'static str> {
    options
        .format
        .as_ref()
        .ok_or("TimestampConverter needs the option format to read text")
}

/// Between two numbers of units per second. Java's `TimeUnit` rounds toward zero, and saturates.
fn rescale(time: i64, from: i64, to: i64) -> i64 {
    if to >= from {
        time.saturating_mul(to / from)
    } else {
        time / (from / to)
    }
}
