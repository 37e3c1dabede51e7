//! From a key's value in a record back to a text that Postgres reads. The caller must check the result by
//! encoding it again.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use jiff::Timestamp;
use num_bigint::BigInt;

use super::{Codec, Precision, infinite_keys};
use crate::config::{BinaryMode, DecimalMode, TimeMode};
use crate::records::changes::KeyPart;

const NANOS_PER_DAY: i128 = 86_400_000_000_000;

impl Codec {
    pub(in crate::records) fn postgres_text(&self, part: &KeyPart) -> Option<String> {
        let text = part.text.as_str();
        let instant = |nanos_per_unit: i128| {
            let units: i64 = text.parse().ok()?;
            Timestamp::from_nanosecond(i128::from(units) * nanos_per_unit).ok()
        };
        Some(match self {
            Codec::Numeric(numeric) if numeric.mode == DecimalMode::Precise && part.is_string => {
                let unscaled = BigInt::from_signed_bytes_be(&STANDARD.decode(text).ok()?);
                format!("{unscaled}e{}", -numeric.scale)
            }
            Codec::Bytea(BinaryMode::Hex) => format!("\\x{text}"),
            Codec::Bytea(BinaryMode::Base64UrlSafe) => hex(&URL_SAFE.decode(text).ok()?),
            Codec::Bytea(_) => hex(&STANDARD.decode(text).ok()?),
            Codec::Date(TimeMode::IsoString)
            | Codec::Time(TimeMode::IsoString, _)
            | Codec::Timestamp(TimeMode::IsoString, _) => text.trim_end_matches('Z').to_owned(),
            Codec::Date(_) => match infinite_keys::of_days(text) {
                Some(infinite) => infinite.to_owned(),
                None => instant(NANOS_PER_DAY)?.strftime("%F").to_string(),
            },
            Codec::Time(mode, precision) => {
                let is_adaptive = *mode == TimeMode::Adaptive;
                let at = instant(unit(*mode, is_adaptive && *precision == Precision::Millis))?;
                if at.as_nanosecond() == NANOS_PER_DAY {
                    return Some("24:00:00".to_owned());
                }
                at.strftime("%T%.f").to_string()
            }
            Codec::Timestamp(mode, precision) => {
                let is_adaptive = *mode != TimeMode::Microseconds;
                let at = instant(unit(*mode, is_adaptive && *precision == Precision::Millis))?;
                at.strftime("%F %T%.f").to_string()
            }
            _ => text.to_owned(),
        })
    }
}

/// In nanoseconds.
fn unit(mode: TimeMode, is_millis: bool) -> i128 {
    match mode {
        TimeMode::Nanoseconds => 1,
        TimeMode::Connect => 1_000_000,
        _ if is_millis => 1_000_000,
        _ => 1_000,
    }
}

fn hex(bytes: &[u8]) -> String {
    format!("\\x{}", faster_hex::hex_string(bytes))
}

#[cfg(test)]
mod tests {
    use super::super::Numeric;
    use super::*;

    #[test]
    fn each_unit_and_encoding_is_read_back() {
        let decimal = Codec::Numeric(Numeric {
            mode: DecimalMode::Precise,
            variable: false,
            scale: 2,
        });
        let time = |mode| Codec::Time(mode, Precision::Millis);
        let timestamp = |mode| Codec::Timestamp(mode, Precision::Millis);
        let adaptive = TimeMode::AdaptiveTimeMicroseconds;
        for (codec, json, expected) in [
            (decimal.clone(), "\"/2o=\"", Some("-150e-2")),
            (decimal.clone(), "1.50", Some("1.50")),
            (decimal, "\"?\"", None),
            (Codec::Bytea(BinaryMode::Bytes), "\"+/8=\"", Some("\\xfbff")),
            (
                Codec::Bytea(BinaryMode::Base64UrlSafe),
                "\"-_8=\"",
                Some("\\xfbff"),
            ),
            (Codec::Bytea(BinaryMode::Hex), "\"fbff\"", Some("\\xfbff")),
            (Codec::Date(adaptive), "-1", Some("1969-12-31")),
            (Codec::Date(adaptive), "2147483647", None),
            (Codec::Date(adaptive), "-2147472692", Some("infinity")),
            (
                Codec::Date(TimeMode::IsoString),
                "\"2020-01-02Z\"",
                Some("2020-01-02"),
            ),
            (time(TimeMode::Adaptive), "1500", Some("00:00:01.5")),
            (time(adaptive), "86400000000", Some("24:00:00")),
            (time(adaptive), "1500000", Some("00:00:01.5")),
            (timestamp(adaptive), "1500", Some("1970-01-01 00:00:01.5")),
            (
                timestamp(TimeMode::Microseconds),
                "1000000",
                Some("1970-01-01 00:00:01"),
            ),
            (
                timestamp(TimeMode::Nanoseconds),
                "1000",
                Some("1970-01-01 00:00:00.000001"),
            ),
        ] {
            let part = KeyPart {
                text: json.trim_matches('"').to_owned(),
                is_string: json.starts_with('"'),
            };
            assert_eq!(
                codec.postgres_text(&part).as_deref(),
                expected,
                "{codec:?} {json}"
            );
        }
    }
}
