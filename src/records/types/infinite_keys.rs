//! What infinity is in the key of a change event: the dates that it overflows to in Debezium 3.6. The time 24:00
//! likewise overflows to 00:00 in an ISO text.
//!
//! A key only identifies its row. With other bytes, the row's next record would not replace its last one.

use super::Codec;
use crate::config::TimeMode;
use crate::records::value::Value;

const MILLIS_PER_DAY: i64 = 86_400_000;

/// An infinite date, the date that stands for it, and that date as days since 1970.
const DATES: [(&str, &str, &str); 2] = [
    ("infinity", "5877612-06-21 BC", "-2147472692"),
    ("-infinity", "5877612-06-22 BC", "-2147472691"),
];

/// The infinite date that a key's number of `days` stands for.
pub(super) fn of_days(days: &str) -> Option<&'static str> {
    let (infinite, ..) = DATES.into_iter().find(|(.., number)| *number == days)?;
    Some(infinite)
}

impl Codec {
    /// The text to decode for a key column's `text`.
    pub(in crate::records) fn key_text<'a>(&self, text: &'a str) -> &'a str {
        if matches!(self, Codec::Time(TimeMode::IsoString, _)) && text == "24:00:00" {
            return "00:00:00";
        }
        if !matches!(self, Codec::Date(_)) {
            return text;
        }
        match DATES.into_iter().find(|(infinite, ..)| *infinite == text) {
            Some((_, date, _)) => date,
            None => text,
        }
    }

    /// The `default` that a column's `expression` has in the key's schema, which can be a part of every key.
    pub(in crate::records) fn key_default(
        &self,
        expression: &str,
        default: Value<'static>,
    ) -> Value<'static> {
        let is_last = expression.starts_with("'infinity'");
        if !is_last && !expression.starts_with("'-infinity'") {
            return default;
        }
        // The lower 32 bits of Java's last and first day.
        let day: i32 = if is_last { 169_560_311 } else { -170_999_002 };
        match (self, default) {
            (Codec::Date(TimeMode::Connect), _) => Value::Date(i64::from(day) * MILLIS_PER_DAY),
            (Codec::Date(_), Value::Int32(_)) => Value::Int32(day),
            (Codec::Timestamp(..), Value::Int64(i64::MAX)) => {
                Value::Int64(i64::MAX.wrapping_add(999_999))
            }
            (_, default) => default,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{calendar, decode, literal};
    use super::*;
    use crate::config::IntervalMode;

    #[test]
    fn the_end_of_the_day_is_kept_except_in_an_iso_key() {
        let precision = super::super::Precision::Micros;
        for (mode, expected, in_key) in [
            (
                TimeMode::IsoString,
                Value::String("24:00:00Z".into()),
                "00:00:00",
            ),
            (TimeMode::Adaptive, Value::Int64(86_400_000_000), "24:00:00"),
            (
                TimeMode::Nanoseconds,
                Value::Int64(86_400_000_000_000),
                "24:00:00",
            ),
            (TimeMode::Connect, Value::Date(MILLIS_PER_DAY), "24:00:00"),
        ] {
            let micros = calendar::parse_time("24:00:00").unwrap();
            assert_eq!(decode::time(mode, precision, micros), Some(expected));
            assert_eq!(Codec::Time(mode, precision).key_text("24:00:00"), in_key);
        }
    }

    #[test]
    fn infinity_is_the_end_of_the_range_except_in_a_key() {
        for (text, end, iso, in_key) in [
            ("infinity", i32::MAX, "+999999999-12-31Z", -2_147_472_692),
            ("-infinity", i32::MIN, "-999999999-01-01Z", -2_147_472_691),
        ] {
            let date = |mode, text| decode::date(mode, calendar::parse_days(text).unwrap());
            assert_eq!(date(TimeMode::Adaptive, text), Value::Int32(end));
            assert_eq!(
                date(TimeMode::Connect, text),
                Value::Date(i64::from(end) * MILLIS_PER_DAY)
            );
            assert_eq!(date(TimeMode::IsoString, text), Value::String(iso.into()));
            let key = Codec::Date(TimeMode::Adaptive).key_text(text);
            assert_eq!(date(TimeMode::Adaptive, key), Value::Int32(in_key));
            assert_eq!(of_days(&in_key.to_string()), Some(text));
            let interval = literal::parse_interval(text).unwrap();
            assert_eq!(
                decode::interval(IntervalMode::Numeric, interval),
                Value::Int64(if end > 0 { i64::MAX } else { i64::MIN })
            );
        }
    }
}
