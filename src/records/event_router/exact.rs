//! Key, payload and envelope columns for a registered Avro schema. `decimal.handling.mode=double` and
//! `time.precision.mode=connect` drop digits before the encoder could notice.
//!
//! With a registered schema, a `numeric` column is poison for `bytes` without a scale. An infinite `date`, `timestamp`
//! or `interval` is poison too, as are the time `24:00` and, with `decimal.handling.mode=precise`, `money` with more
//! digits than `money.fraction.digits`.

use crate::avro::Digits;
use crate::config::{DecimalMode, TimeMode};
use crate::postgres::row::Cell;
use crate::records::columns::{BoundColumn, Row};
use crate::records::document;
use crate::records::problem::RowProblem;
use crate::records::types::{Codec, Numeric, ValueSource};
use crate::records::value::Value;

/// Below this, a `double` holds every integer.
const EXACT_INTEGERS: f64 = (1_u64 << 53) as f64;

const TRUNCATED: &str = "the time has more fractional digits than time.precision.mode=connect \
                         keeps; use another mode, or declare the column with precision 3";

/// The column's value. A number keeps all its digits, and a truncated time is an error.
pub(super) fn read<'a>(column: &'a BoundColumn, row: &Row<'a>) -> Result<Value<'a>, RowProblem> {
    let mut value = column.read_as(row, ValueSource::Exact)?;
    if let Some(codec) = lossless(&column.codec)
        && let Cell::Text(bytes) = row.new.cell(column.index)
        && let Ok(text) = std::str::from_utf8(bytes)
        && let Ok(exact) = codec.decode(&column.schema, text, ValueSource::Exact)
    {
        restore(&mut value, &exact.value)
            .map_err(|reason| RowProblem::column(&column.name, reason))?;
    }
    Ok(value)
}

/// A codec that keeps every digit, if this one does not.
fn lossless(codec: &Codec) -> Option<Codec> {
    Some(match codec {
        Codec::Numeric(numeric) if numeric.mode == DecimalMode::Double => Codec::Numeric(Numeric {
            mode: DecimalMode::String,
            ..*numeric
        }),
        Codec::Money {
            mode: DecimalMode::Double,
            digits,
        } => Codec::Money {
            mode: DecimalMode::String,
            digits: *digits,
        },
        Codec::Time(TimeMode::Connect, unit) => Codec::Time(TimeMode::Microseconds, *unit),
        Codec::Timestamp(TimeMode::Connect, unit) => {
            Codec::Timestamp(TimeMode::Microseconds, *unit)
        }
        Codec::Array(item) => Codec::Array(Box::new(lossless(item)?)),
        _ => return None,
    })
}

fn restore(value: &mut Value<'_>, exact: &Value<'_>) -> Result<(), &'static str> {
    match (&mut *value, exact) {
        (Value::Float64(rounded), Value::String(text)) => {
            let may_differ = rounded.fract() != 0.0 || rounded.abs() >= EXACT_INTEGERS;
            let rounded = format!("{rounded:e}");
            if Digits::parse(text).is_some_and(|digits| may_differ || !digits.equals(&rounded)) {
                *value = document::number(text);
            }
            Ok(())
        }
        (Value::Date(_), Value::Int64(micros)) if micros % 1000 != 0 => Err(TRUNCATED),
        (Value::List(items), Value::List(exact)) => {
            let mut pairs = items.iter_mut().zip(exact);
            pairs.try_for_each(|(item, exact)| restore(item, exact))
        }
        _ => Ok(()),
    }
}
