//! Postgres types: which schema a column gets, and how its text becomes a value of that schema.
//!
//! [`describe`](fn@describe) decides once per relation; [`Codec::decode`] runs per value and knows no catalog.

mod binary;
pub(super) mod calendar;
mod decode;
mod describe;
mod infinite_keys;
mod inverse;
mod literal;
mod measure;
mod missing;
mod pgvector;
mod postgis;

pub(super) use binary::present as present_binary;
pub(super) use describe::{binary_schema, describe, describe_for_changes};
pub(super) use measure::{Measure, root};

use crate::config::{BinaryMode, DecimalMode, HstoreMode, IntervalMode, TimeMode};

/// The schema name of a `numeric` without precision.
pub(super) const VARIABLE_SCALE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";

/// How a type's text is read. Everything that options decide is decided.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Codec {
    /// The text itself.
    Text,
    Boolean,
    Int16,
    Int32,
    Int64,
    Float32,
    Float64,
    Numeric(Numeric),
    Money {
        mode: DecimalMode,
        digits: i32,
    },
    Bytea(BinaryMode),
    /// A type nobody knows, as the bytes of its text.
    Opaque(BinaryMode),
    /// A geometric type nobody knows, as the bytes of the text that Java prints for it.
    OpaqueShape(BinaryMode),
    /// A single bit.
    Bit,
    Bits,
    Date(TimeMode),
    Time(TimeMode, Precision),
    Timestamp(TimeMode, Precision),
    TimeZoned,
    TimestampZoned {
        digits: usize,
    },
    Interval(IntervalMode),
    Hstore(HstoreMode),
    Point,
    /// PostGIS's `geometry` or `geography`.
    Geometry,
    Vector,
    HalfVector,
    SparseVector,
    Array(Box<Codec>),
    /// An `int2vector` or `oidvector`: integers with spaces between them, and no braces.
    IntegerVector(Box<Codec>),
}

/// A numeric column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Numeric {
    pub(super) mode: DecimalMode,
    /// Declared without precision, so that each value carries its own scale.
    pub(super) variable: bool,
    pub(super) scale: i32,
}

/// Which unit holds a time or timestamp without loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    Millis,
    Micros,
}

/// Through which of Java's classes a value would have passed; some of them lose something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueSource {
    /// A value of the stream or of a snapshot.
    Stream,
    /// An element of an array.
    Element,
    /// None of them: a value for a registered Avro schema, which is exact or unconvertible.
    Exact,
}

/// The text is no value of the column's type that its schema could hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Unconvertible;

impl Codec {
    /// Whether different values of the column are known to stay different.
    pub(super) fn keeps_values_apart(&self) -> bool {
        match self {
            Codec::Numeric(numeric) => numeric.mode != DecimalMode::Double,
            Codec::Time(mode, precision) | Codec::Timestamp(mode, precision) => {
                (*mode, *precision) != (TimeMode::Connect, Precision::Micros)
            }
            Codec::Text
            | Codec::Boolean
            | Codec::Int16
            | Codec::Int32
            | Codec::Int64
            | Codec::Bytea(_)
            | Codec::Date(_)
            | Codec::TimestampZoned { .. } => true,
            _ => false,
        }
    }

    /// Whether every value of the column is known to have a Connect form.
    pub(super) fn converts_every_value(&self) -> bool {
        match self {
            // A decimal has no NaN.
            Codec::Numeric(numeric) => numeric.mode != DecimalMode::Precise,
            Codec::Timestamp(mode, _) => *mode != TimeMode::Nanoseconds,
            Codec::Text
            | Codec::Boolean
            | Codec::Int16
            | Codec::Int32
            | Codec::Int64
            | Codec::Float32
            | Codec::Float64
            | Codec::Bytea(_)
            | Codec::Opaque(_)
            | Codec::Date(_)
            | Codec::TimestampZoned { .. }
            | Codec::Interval(_)
            | Codec::Hstore(_) => true,
            _ => false,
        }
    }

    /// Whether a StringConverter would write the very text that Postgres sends.
    pub(super) fn is_plain(&self) -> bool {
        matches!(
            self,
            Codec::Text | Codec::Int16 | Codec::Int32 | Codec::Int64
        )
    }
}

#[cfg(test)]
mod tests;
