//! From Postgres' text to a Connect value.

use std::borrow::Cow;
use std::sync::Arc;

use super::calendar::Moment;
use super::literal::Element;
use super::{
    Codec, Numeric, Precision, Unconvertible, ValueSource, binary, calendar, literal, pgvector,
    postgis,
};
use crate::common::json_string::write_java_string;
use crate::config::{DecimalMode, HstoreMode, IntervalMode, TimeMode};
use crate::records::java;
use crate::records::java::Decimal;
use crate::records::schema::{Kind, Schema};
use crate::records::value::{Struct, Value};

/// Average days of a month, as Debezium counts an interval.
const DAYS_PER_MONTH: f64 = 365.25 / 12.0;
const MILLIS_PER_DAY: i64 = 86_400_000;
const END_OF_DAY: &str = "24:00:00Z";

/// A value, and whether a part of it was lost on the way and reads as NULL.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::records) struct Decoded<'a> {
    pub(in crate::records) value: Value<'a>,
    pub(in crate::records) lost: bool,
}

impl Codec {
    /// Reads the text of a value that is not NULL; a struct gets the schema given.
    pub(in crate::records) fn decode<'a>(
        &self,
        schema: &Arc<Schema>,
        text: &'a str,
        origin: ValueSource,
    ) -> Result<Decoded<'a>, Unconvertible> {
        let value = match self {
            Codec::Array(item) if origin == ValueSource::Exact => {
                return decode_array(item, schema, text, origin);
            }
            Codec::Array(item) => return decode_array(item, schema, text, ValueSource::Element),
            codec if origin == ValueSource::Exact && codec.alters(text) => {
                return Err(Unconvertible);
            }
            codec => codec.scalar(schema, text, origin).ok_or(Unconvertible)?,
        };
        Ok(Decoded { value, lost: false })
    }

    /// Whether this value is published as another one, because its Connect type lacks it.
    fn alters(&self, text: &str) -> bool {
        let is_infinite = text.ends_with("infinity");
        match self {
            Codec::Date(_) | Codec::Interval(_) => is_infinite,
            Codec::Timestamp(..) => {
                let overflows = |at: Moment| at.seconds >= i64::MAX / 1_000_000;
                is_infinite || calendar::parse_timestamp(text).is_some_and(overflows)
            }
            Codec::Time(..) | Codec::TimeZoned => text.starts_with("24"),
            Codec::Money {
                mode: DecimalMode::Precise,
                digits,
            } => literal::parse_money(text).is_some_and(|it| it.with_scale(*digits).is_none()),
            _ => false,
        }
    }

    fn scalar<'a>(
        &self,
        schema: &Arc<Schema>,
        text: &'a str,
        origin: ValueSource,
    ) -> Option<Value<'a>> {
        Some(match self {
            Codec::Text => Value::String(Cow::Borrowed(text)),
            Codec::Boolean => Value::Boolean(text.eq_ignore_ascii_case("t")),
            Codec::Int16 => Value::Int16(text.parse().ok()?),
            Codec::Int32 => Value::Int32(text.parse().ok()?),
            Codec::Int64 => Value::Int64(text.parse().ok()?),
            Codec::Float32 => match text {
                "NaN" => Value::Float32(f32::NAN),
                "Infinity" => Value::Float32(f32::INFINITY),
                "-Infinity" => Value::Float32(f32::NEG_INFINITY),
                _ => Value::Float32(text.parse().ok()?),
            },
            Codec::Float64 => Value::Float64(literal::parse_f64(text)?),
            // Inside an array the driver takes what is no number for a mistake.
            Codec::Numeric(_) if origin == ValueSource::Element && text.ends_with(['N', 'y']) => {
                return None;
            }
            Codec::Numeric(numeric) => numeric.decode(schema, text)?,
            Codec::Money { mode, digits } => money(*mode, *digits, &literal::parse_money(text)?),
            Codec::Bytea(mode) => binary::present(*mode, Cow::Owned(binary::parse_bytea(text)?)),
            Codec::Opaque(mode) => binary::present(*mode, Cow::Borrowed(text.as_bytes())),
            Codec::OpaqueShape(mode) => {
                binary::present(*mode, Cow::Owned(literal::java_shape(text)?.into_bytes()))
            }
            Codec::Bit if text.is_empty() => return None,
            Codec::Bit => Value::Boolean(!binary::parse_bits(text)?.is_empty()),
            Codec::Bits => Value::Bytes(binary::parse_bits(text)?),
            Codec::Date(mode) => date(*mode, calendar::parse_days(text)?),
            Codec::Time(mode, precision) => time(*mode, *precision, calendar::parse_time(text)?)?,
            Codec::Timestamp(mode, precision) => {
                timestamp(*mode, *precision, calendar::parse_timestamp(text)?)?
            }
            // In another zone, 24:00 is an ordinary time of the UTC day.
            Codec::TimeZoned if text == "24:00:00+00" => Value::String(END_OF_DAY.into()),
            Codec::TimeZoned => {
                Value::String(calendar::iso_time(calendar::parse_zoned_time(text)?).into())
            }
            Codec::TimestampZoned { digits } => zoned(text, *digits)?,
            Codec::Interval(IntervalMode::Numeric) if origin == ValueSource::Exact => {
                Value::Int64(interval_micros(literal::parse_interval(text)?)?)
            }
            Codec::Interval(mode) => interval(*mode, literal::parse_interval(text)?),
            Codec::Hstore(mode) => hstore(*mode, literal::parse_hstore(text)?),
            Codec::Point => {
                let (x, y) = literal::parse_point(text)?;
                point(schema, x, y)
            }
            Codec::Geometry => postgis::decode(schema, text)?,
            Codec::Vector => pgvector::decode_dense(text, Value::Float64)?,
            Codec::HalfVector => pgvector::decode_dense(text, Value::Float32)?,
            Codec::SparseVector => pgvector::decode_sparse(schema, text)?,
            Codec::IntegerVector(item) => {
                let words = text.split_ascii_whitespace();
                let items = words.map(|word| item.scalar(schema, word, origin));
                Value::List(items.collect::<Option<_>>()?)
            }
            Codec::Array(_) => return None,
        })
    }

    /// What separates the elements in the `text` of an array of this type.
    fn delimiter(&self, text: &str) -> char {
        match self {
            Codec::Geometry => ':',
            // Only `box` needs no quotes, because its commas separate nothing.
            Codec::OpaqueShape(_) if text.contains('(') && !text.contains('"') => ';',
            _ => ',',
        }
    }
}

/// An array whose items are lost one by one keeps its length; one that cannot be read is lost whole.
fn decode_array<'a>(
    item: &Codec,
    schema: &Arc<Schema>,
    text: &str,
    origin: ValueSource,
) -> Result<Decoded<'a>, Unconvertible> {
    let item_schema = match &schema.kind {
        Kind::Array(item_schema) => item_schema,
        _ => return Err(Unconvertible),
    };
    let Some(elements) = literal::parse_delimited(text, item.delimiter(text)) else {
        return Ok(Decoded {
            value: Value::List(Vec::new()),
            lost: true,
        });
    };
    let mut lost = false;
    let mut values = Vec::new();
    for element in elements {
        values.push(match element {
            Element::Null => Value::Null,
            // Java would print the address of the inner array, or give up.
            Element::Nested => {
                lost = true;
                Value::Null
            }
            Element::Text(text) => {
                match item.decode(item_schema, &text, origin) {
                    Ok(decoded) => {
                        lost |= decoded.lost;
                        decoded.value.into_owned()
                    }
                    // Debezium gives up on a single one only where nanoseconds overflow.
                    Err(Unconvertible)
                        if matches!(item, Codec::Timestamp(TimeMode::Nanoseconds, _)) =>
                    {
                        lost = true;
                        Value::Null
                    }
                    Err(unconvertible) => return Err(unconvertible),
                }
            }
        });
    }
    Ok(Decoded {
        value: Value::List(values),
        lost,
    })
}

impl Numeric {
    /// A value of the column, rescaled to its declaration.
    fn decode<'a>(self, schema: &Arc<Schema>, text: &str) -> Option<Value<'a>> {
        let special = match text {
            "NaN" => Some((f64::NAN, "NAN")),
            "Infinity" => Some((f64::INFINITY, "POSITIVE_INFINITY")),
            "-Infinity" => Some((f64::NEG_INFINITY, "NEGATIVE_INFINITY")),
            _ => None,
        };
        match (special, self.mode) {
            (Some(_), DecimalMode::Precise) => None,
            (Some((value, _)), DecimalMode::Double) => Some(Value::Float64(value)),
            (Some((_, name)), DecimalMode::String) => Some(Value::String(name.into())),
            (None, _) => self.present(schema, &Decimal::parse(text)?),
        }
    }

    pub(super) fn present<'a>(self, schema: &Arc<Schema>, value: &Decimal) -> Option<Value<'a>> {
        let scaled = if self.variable {
            value.clone()
        } else {
            value.with_scale(self.scale)?
        };
        Some(match self.mode {
            DecimalMode::Double => Value::Float64(scaled.to_f64()),
            DecimalMode::String => Value::String(scaled.plain().into()),
            DecimalMode::Precise if self.variable => variable(schema, &scaled.stripped()),
            DecimalMode::Precise => Value::Decimal(scaled),
        })
    }
}

fn variable<'a>(schema: &Arc<Schema>, value: &Decimal) -> Value<'a> {
    Value::Struct(Struct {
        schema: Arc::clone(schema),
        values: vec![
            Value::Int32(value.scale()),
            Value::Bytes(value.unscaled_bytes()),
        ],
    })
}

pub(super) fn money<'a>(mode: DecimalMode, digits: i32, value: &Decimal) -> Value<'a> {
    match mode {
        DecimalMode::Double => Value::Float64(value.to_f64()),
        DecimalMode::String => Value::String(value.plain().into()),
        DecimalMode::Precise => Value::Decimal(value.rounded_half_up(digits)),
    }
}

/// Only an infinite date is beyond 32 bits, and becomes the greatest or the least number of days.
pub(super) fn date<'a>(mode: TimeMode, day: i64) -> Value<'a> {
    let number = i32::try_from(day).unwrap_or(if day < 0 { i32::MIN } else { i32::MAX });
    match mode {
        TimeMode::IsoString => Value::String(calendar::iso_date(day).into()),
        TimeMode::Connect => Value::Date(i64::from(number) * MILLIS_PER_DAY),
        TimeMode::Adaptive
        | TimeMode::AdaptiveTimeMicroseconds
        | TimeMode::Microseconds
        | TimeMode::Nanoseconds => Value::Int32(number),
    }
}

pub(super) fn time<'a>(mode: TimeMode, precision: Precision, micros: i64) -> Option<Value<'a>> {
    Some(match (mode, precision) {
        (TimeMode::Adaptive, Precision::Millis) => Value::Int32(i32::try_from(micros / 1000).ok()?),
        (TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds | TimeMode::Microseconds, _) => {
            Value::Int64(micros)
        }
        (TimeMode::Nanoseconds, _) => Value::Int64(micros * 1000),
        (TimeMode::IsoString, _) if micros == MILLIS_PER_DAY * 1000 => {
            Value::String(END_OF_DAY.into())
        }
        (TimeMode::IsoString, _) => Value::String(calendar::iso_time(micros).into()),
        (TimeMode::Connect, _) => Value::Date(micros / 1000),
    })
}

pub(super) fn timestamp<'a>(
    mode: TimeMode,
    precision: Precision,
    moment: Moment,
) -> Option<Value<'a>> {
    Some(match (mode, precision) {
        (TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds, Precision::Millis) => {
            Value::Int64(moment.epoch_millis())
        }
        (TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds | TimeMode::Microseconds, _) => {
            Value::Int64(moment.epoch_micros())
        }
        (TimeMode::Nanoseconds, _) => Value::Int64(moment.epoch_nanos()?),
        (TimeMode::IsoString, _) => Value::String(moment.iso(None).into()),
        (TimeMode::Connect, _) => Value::Date(moment.epoch_millis()),
    })
}

fn zoned<'a>(text: &'a str, digits: usize) -> Option<Value<'a>> {
    if matches!(text, "infinity" | "-infinity") {
        return Some(Value::String(Cow::Borrowed(text)));
    }
    let moment = calendar::parse_zoned(text)?;
    let width = (1..=9).contains(&digits).then_some(digits);
    Some(Value::String(moment.iso(width).into()))
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "Java's conversion from double saturates, as this one does"
)]
pub(super) fn interval<'a>(mode: IntervalMode, interval: literal::Interval) -> Value<'a> {
    let literal::Interval {
        years,
        months,
        days,
        hours,
        minutes,
        seconds,
    } = interval;
    match mode {
        IntervalMode::String => {
            let mut text = String::new();
            java::write_float(&mut text, seconds);
            let seconds = Decimal::parse(&text).map_or(text, nanosecond_digits);
            Value::String(format!("P{years}Y{months}M{days}DT{hours}H{minutes}M{seconds}S").into())
        }
        IntervalMode::Numeric => {
            let months = f64::from(years.wrapping_mul(12).wrapping_add(months));
            let days = months * DAYS_PER_MONTH + f64::from(days);
            let minutes = (days * 24.0 + f64::from(hours)) * 60.0 + f64::from(minutes);
            Value::Int64(((minutes * 60.0 + seconds) * 1e6) as i64)
        }
    }
}

/// Cuts off the digits beyond the ninth, as Debezium does. They are errors of floating-point arithmetic.
fn nanosecond_digits(seconds: Decimal) -> String {
    let text = seconds.stripped().plain();
    match text.split_once('.') {
        Some((whole, fraction)) if fraction.len() > 9 => {
            format!("{whole}.{}", fraction[..9].trim_end_matches('0'))
        }
        _ => text,
    }
}

/// [`IntervalMode::Numeric`] without the errors of floating-point arithmetic.
fn interval_micros(interval: literal::Interval) -> Option<i64> {
    let months = i64::from(interval.years) * 12 + i64::from(interval.months);
    let hours = i64::from(interval.days) * 24 + i64::from(interval.hours);
    let minutes = hours * 60 + i64::from(interval.minutes);
    let seconds = months * (DAYS_PER_MONTH * 86_400.0) as i64 + minutes * 60;
    let micros = (interval.seconds * 1e6).round() as i64;
    seconds.checked_mul(1_000_000)?.checked_add(micros)
}

pub(super) fn hstore<'a>(
    mode: HstoreMode,
    mut entries: Vec<(String, Option<String>)>,
) -> Value<'a> {
    java::sort_like_hash_map(&mut entries);
    match mode {
        HstoreMode::Map => Value::Map(
            entries
                .into_iter()
                .map(|(key, value)| {
                    (
                        key,
                        value.map_or(Value::Null, |text| Value::String(text.into())),
                    )
                })
                .collect(),
        ),
        HstoreMode::Json => {
            let mut out = String::from("{");
            for (at, (key, value)) in entries.iter().enumerate() {
                out.push_str(if at == 0 { "" } else { "," });
                write_java_string(&mut out, key);
                out.push(':');
                match value {
                    Some(value) => write_java_string(&mut out, value),
                    None => out.push_str("null"),
                }
            }
            out.push('}');
            Value::String(out.into())
        }
    }
}

pub(super) fn point<'a>(schema: &Arc<Schema>, x: f64, y: f64) -> Value<'a> {
    Value::Struct(Struct {
        schema: Arc::clone(schema),
        values: vec![
            Value::Float64(x),
            Value::Float64(y),
            Value::Bytes(binary::point_wkb(x, y)),
            Value::Null,
        ],
    })
}

impl Codec {
    /// The moment that the text of a column names, in milliseconds cut toward zero as the router
    /// cuts it; infinity is the end of the range. `None` for a type that names no moment.
    pub(in crate::records) fn millis(&self, text: &str) -> Option<i64> {
        match (self, text) {
            (Codec::TimestampZoned { .. } | Codec::Date(_), "infinity") => Some(i64::MAX),
            (Codec::TimestampZoned { .. } | Codec::Date(_), "-infinity") => Some(i64::MIN),
            (Codec::TimestampZoned { .. }, _) => Some(calendar::parse_zoned(text)?.epoch_millis()),
            (Codec::Date(_), _) => calendar::parse_days(text)?.checked_mul(86_400_000),
            (Codec::Timestamp(TimeMode::Adaptive, precision), _) => {
                let moment = calendar::parse_timestamp(text)?;
                Some(match precision {
                    Precision::Millis => moment.epoch_millis(),
                    Precision::Micros => moment.epoch_micros() / 1000,
                })
            }
            _ => None,
        }
    }
}
