//! Dates, times and timestamps: their units, and exact conversions to them.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use serde_json::Value;

const NANO: i64 = 1;
const MICRO: i64 = 1000;
const MILLI: i64 = 1_000_000;
const SECOND: i64 = 1_000_000_000;
const DAY: i64 = 86_400 * SECOND;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// What an integer counts, and in which unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeUnit {
    kind: Kind,
    nanos: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Date,
    Time,
    Duration,
    Timestamp,
    LocalTimestamp,
}

impl TimeUnit {
    /// The unit of an `int` or `long` type. Avro ignores a logical type on the wrong base type.
    pub(crate) fn of_type(base: &str, json: &Value) -> Option<Self> {
        let (kind, nanos) = match (base, json["logicalType"].as_str().unwrap_or_default()) {
            ("int", "date") => (Kind::Date, DAY),
            ("int", "time-millis") => (Kind::Time, MILLI),
            ("long", "time-micros") => (Kind::Time, MICRO),
            ("long", "timestamp-millis") => (Kind::Timestamp, MILLI),
            ("long", "timestamp-micros") => (Kind::Timestamp, MICRO),
            ("long", "timestamp-nanos") => (Kind::Timestamp, NANO),
            ("long", "local-timestamp-millis") => (Kind::LocalTimestamp, MILLI),
            ("long", "local-timestamp-micros") => (Kind::LocalTimestamp, MICRO),
            ("long", "local-timestamp-nanos") => (Kind::LocalTimestamp, NANO),
            _ => return Self::of_connect_name(json["connect.name"].as_str()?),
        };
        Some(Self { kind, nanos })
    }

    /// The unit of one of Connect's or Debezium's integer types.
    pub(crate) fn of_connect_name(name: &str) -> Option<Self> {
        let name = name
            .strip_prefix("io.debezium.time.")
            .or_else(|| name.strip_prefix("org.apache.kafka.connect.data."))?;
        let (kind, nanos) = match name {
            "Date" => (Kind::Date, DAY),
            "Time" => (Kind::Time, MILLI),
            "MicroTime" => (Kind::Time, MICRO),
            "NanoTime" => (Kind::Time, NANO),
            "MicroDuration" => (Kind::Duration, MICRO),
            "Timestamp" => (Kind::Timestamp, MILLI),
            "MicroTimestamp" => (Kind::Timestamp, MICRO),
            "NanoTimestamp" => (Kind::Timestamp, NANO),
            _ => return None,
        };
        Some(Self { kind, nanos })
    }

    /// Takes a number without a unit as a count of this one.
    pub(super) fn count(self, count: i64) -> Result<i64, &'static str> {
        self.count_of_nanos(i128::from(count) * i128::from(self.nanos))
    }

    /// Converts a count of `unit`. A `timestamp` column is in UTC, so it fills both timestamp kinds.
    pub(super) fn convert(self, unit: Self, count: i64) -> Result<i64, &'static str> {
        if self == unit {
            return Ok(count);
        }
        let compatible = unit.kind == self.kind
            || matches!(
                (unit.kind, self.kind),
                (Kind::Timestamp, Kind::LocalTimestamp) | (Kind::Duration, Kind::Time)
            );
        if !compatible {
            return Err("the column and the schema have different kinds of date or time");
        }
        self.count_of_nanos(i128::from(count) * i128::from(unit.nanos))
    }

    /// Converts ISO 8601 text.
    pub(crate) fn parse(self, text: &str) -> Result<i64, &'static str> {
        // Debezium ends its dates and times with `Z`.
        let unzoned = text.strip_suffix('Z').unwrap_or(text);
        let nanos = match self.kind {
            Kind::Date => date(unzoned).ok_or("expected an ISO 8601 date without a time"),
            Kind::Time => time(unzoned).ok_or("expected an ISO 8601 time without an offset"),
            Kind::Duration => Err("expected a number"),
            Kind::Timestamp => {
                timestamp(text, true).ok_or("expected an ISO 8601 timestamp with Z or an offset")
            }
            Kind::LocalTimestamp => timestamp(text, false)
                .ok_or("expected an ISO 8601 timestamp without Z or an offset"),
        };
        self.count_of_nanos(nanos?)
    }

    fn count_of_nanos(self, nanos: i128) -> Result<i64, &'static str> {
        if self.kind == Kind::Time && !(0..DAY.into()).contains(&nanos) {
            return Err("the time of day is out of range");
        }
        if nanos % i128::from(self.nanos) != 0 {
            return Err("the time has more fractional digits than the schema's unit");
        }
        i64::try_from(nanos / i128::from(self.nanos))
            .map_err(|_| "the time is out of range for the schema's unit")
    }
}

fn date(text: &str) -> Option<i128> {
    let pieces = Pieces::parse(text).ok()?;
    let is_date = pieces.time().is_none() && pieces.time_zone_annotation().is_none();
    is_date.then(|| since_epoch(pieces.date(), Time::midnight()))
}

fn time(text: &str) -> Option<i128> {
    // The parser would ignore a date or an offset.
    let is_time = text.contains(':') && text.bytes().all(|byte| b"0123456789:.".contains(&byte));
    let time: Time = is_time.then(|| text.parse().ok())??;
    (!is_leap_second(text, time)).then(|| since_epoch(EPOCH.date(), time))
}

fn timestamp(text: &str, zoned: bool) -> Option<i128> {
    let pieces = Pieces::parse(text).ok()?;
    let time = pieces.time().filter(|time| !is_leap_second(text, *time))?;
    let offset = match (pieces.to_numeric_offset(), zoned) {
        (Some(offset), true) => offset.seconds(),
        (None, false) if pieces.time_zone_annotation().is_none() => 0,
        _ => return None,
    };
    Some(since_epoch(pieces.date(), time) - i128::from(offset) * i128::from(SECOND))
}

/// The parser reads second 60 as 59.
fn is_leap_second(text: &str, time: Time) -> bool {
    let clock = text.split_once(['T', 't', ' ']);
    let clock = clock.map_or(text, |(_, clock)| clock).bytes();
    time.second() == 59 && clock.filter(u8::is_ascii_digit).nth(4) == Some(b'6')
}

fn since_epoch(date: Date, time: Time) -> i128 {
    date.to_datetime(time).duration_since(EPOCH).as_nanos()
}
