//! Column defaults as the connector's schemas carry them, read from the catalog's expression.
//!
//! No expression is evaluated. The first literal is taken, whatever surrounds it. The
//! call of a function leaves a placeholder, and anything else leaves nothing.

use std::borrow::Cow;
use std::sync::Arc;

use super::java::Decimal;
use super::schema::{Kind, Schema};
use super::types::{Codec, ValueSource};
use super::value::{Value, fits};
use crate::source::row::{PgType, PgTypeKind};

/// The default of a column of exactly this type (a domain has none), as a value of its schema.
pub(super) fn evaluate(
    pg_type: &PgType,
    codec: &Codec,
    schema: &Arc<Schema>,
    expression: &str,
) -> Option<Value<'static>> {
    let value = match &pg_type.kind {
        PgTypeKind::Enum(_) => Value::String(enum_label(&pg_type.name, expression)?.into()),
        PgTypeKind::Base if pg_type.schema == "pg_catalog" => {
            built_in(&pg_type.name, codec, schema, expression)?
        }
        _ => return None,
    };
    fits(schema, &value).then_some(value)
}

fn built_in(
    name: &str,
    codec: &Codec,
    schema: &Arc<Schema>,
    expression: &str,
) -> Option<Value<'static>> {
    let placeholder = match name {
        "bit" => "00",
        "varbit" | "int2" | "int4" | "int8" => "0",
        "bool" => "false",
        "bpchar" | "varchar" | "text" | "xml" => "",
        "numeric" | "float4" | "float8" => "0.0",
        "json" | "jsonb" => "{}",
        "uuid" => "00000000-0000-0000-0000-000000000000",
        "date" => "1970-01-01",
        "time" => "00:00:00",
        "timestamp" => "1970-01-01 00:00:00",
        "timestamptz" => "1970-01-01 00:00:00+00",
        "interval" => "00:00:00",
        _ => return None,
    };
    let text = literal(expression.trim(), placeholder)?;
    let text = &*text;
    let decoded = |text: &str| {
        let decoded = codec.decode(schema, text, ValueSource::Stream).ok()?;
        Some(decoded.value.into_owned())
    };
    match name {
        "bool" => Some(Value::Boolean(text.eq_ignore_ascii_case("true"))),
        // Only finite numbers are read here.
        "numeric" if Decimal::parse(text).is_none() => None,
        // A struct cannot be a default.
        "numeric" if matches!(schema.kind, Kind::Struct(_)) => None,
        "uuid" => Some(Value::String(text.to_lowercase().into())),
        "time" => codec.at_javas_limit(text).unwrap_or_else(|| decoded(text)),
        "date" | "timestamp" | "timestamptz" => codec
            .at_javas_limit(text)
            .unwrap_or_else(|| decoded(&cast_to(name, text))),
        _ => decoded(text),
    }
}

/// The literal of a date or a timestamp as one of the type `name`, which may be another. The session's time
/// zone is UTC.
fn cast_to(name: &str, literal: &str) -> String {
    let without_era = literal.trim_end_matches(" BC");
    let era = &literal[without_era.len()..];
    let (date, clock) = without_era
        .split_once(' ')
        .unwrap_or((without_era, "00:00:00"));
    let (time, zone) = clock.split_at(clock.find(['+', '-']).unwrap_or(clock.len()));
    match (name, zone) {
        ("date", _) => format!("{date}{era}"),
        ("timestamp", _) => format!("{date} {time}{era}"),
        (_, "") => format!("{date} {time}+00{era}"),
        _ => literal.to_owned(),
    }
}

/// The literal in `expression`, or `placeholder` where a function is called.
fn literal<'e>(expression: &'e str, placeholder: &'e str) -> Option<Cow<'e, str>> {
    if calls_function(expression) || is_current_time(expression) {
        return Some(placeholder.into());
    }
    match expression.split_once('\'') {
        None => (!expression.starts_with("NULL::")).then_some(expression.into()),
        Some((_, quoted)) => {
            let text = unquote(quoted)?;
            (!text.contains('\n')).then_some(text.into())
        }
    }
}

/// The text up to the quote that ends a literal; two quotes stand for one.
fn unquote(mut rest: &str) -> Option<String> {
    let mut text = String::new();
    loop {
        let (part, after) = rest.split_once('\'')?;
        text.push_str(part);
        let Some(after) = after.strip_prefix('\'') else {
            return Some(text);
        };
        text.push('\'');
        rest = after;
    }
}

/// `name(...)`, perhaps in parentheses.
fn calls_function(expression: &str) -> bool {
    let expression = expression.strip_prefix('(').unwrap_or(expression);
    let name = expression
        .find(|character: char| {
            !(character.is_ascii_alphanumeric() || matches!(character, '_' | '.'))
        })
        .unwrap_or(expression.len());
    let (name, rest) = expression.split_at(name);
    let call = rest.lines().next().unwrap_or_default();
    !name.is_empty() && call.starts_with('(') && call.contains(')')
}

fn is_current_time(expression: &str) -> bool {
    [
        "current_timestamp",
        "current_time",
        "current_date",
        "localtime",
        "localtimestamp",
    ]
    .iter()
    .any(|name| expression.eq_ignore_ascii_case(name))
}

/// `'label'::schema.type`, of this type and no other.
fn enum_label(type_name: &str, expression: &str) -> Option<String> {
    let (value, cast) = expression.rsplit_once("::")?;
    let cast = cast.rsplit_once('.').map_or(cast, |(_, name)| name);
    if cast.trim_matches('"') != type_name {
        return None;
    }
    let label = value.strip_prefix('\'')?.strip_suffix('\'')?;
    Some(label.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_and_calls_are_told_apart() {
        let read = |expression| literal(expression, "?");
        assert_eq!(read("'{}'::jsonb").as_deref(), Some("{}"));
        assert_eq!(read("'it''s'::text").as_deref(), Some("it's"));
        assert_eq!(read("''''::text").as_deref(), Some("'"));
        assert_eq!(read("(''::text || 'a'::text)").as_deref(), Some(""));
        assert_eq!(read("1.50").as_deref(), Some("1.50"));
        assert_eq!(read("'-1'::integer").as_deref(), Some("-1"));
        assert_eq!(read("NULL::character varying").as_deref(), None);
        assert_eq!(read("now()").as_deref(), Some("?"));
        assert_eq!(read("nextval('s'::regclass)").as_deref(), Some("?"));
        assert_eq!(read("timezone('utc'::text, now())").as_deref(), Some("?"));
        assert_eq!(read("CURRENT_TIMESTAMP").as_deref(), Some("?"));
        assert_eq!(read("(1 + 1)").as_deref(), Some("(1 + 1)"));
    }

    #[test]
    fn a_date_or_timestamp_is_cast_to_the_columns_type() {
        for (name, literal, expected) in [
            ("timestamp", "2020-01-01", "2020-01-01 00:00:00"),
            ("timestamp", "2020-01-01 08:00:00+00", "2020-01-01 08:00:00"),
            ("timestamptz", "0044-03-15 BC", "0044-03-15 00:00:00+00 BC"),
            (
                "timestamptz",
                "2020-01-01 08:00:00-02",
                "2020-01-01 08:00:00-02",
            ),
            ("date", "2020-01-01 10:00:00.5", "2020-01-01"),
        ] {
            assert_eq!(cast_to(name, literal), expected);
        }
    }

    #[test]
    fn an_enum_default_must_be_of_the_columns_type() {
        assert_eq!(enum_label("mood", "'sad'::mood").unwrap(), "sad");
        assert_eq!(enum_label("mood", "'sad'::s1.mood").unwrap(), "sad");
        assert_eq!(enum_label("Mood", "'sad'::\"Mood\"").unwrap(), "sad");
        assert_eq!(enum_label("mood", "'sad'::other"), None);
        assert_eq!(enum_label("mood", "lower('SAD')"), None);
    }
}
