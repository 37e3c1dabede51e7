//! Avro schemas, the binary encoding, and the framing that links a record to a schema registry. No I/O.
//!
//! The codec is our own: schema texts must equal Java's to get the same ids, and values are encoded
//! without a second value tree. Java's reader with its logical type conversions decides what may be
//! published, defaults included.

mod decode;
mod encode;
mod evolution;
pub(crate) mod frame;
pub(crate) mod number;
mod schema;
mod time;

pub(crate) use encode::{Datum, EncodeLosses, EncodeOptions, Mismatch, Shape};
pub(crate) use number::Digits;
pub(crate) use schema::Schema;
pub(crate) use schema::parse_json;
pub(crate) use schema::{Logical, Record, Type, TypeId};
pub(crate) use time::TimeUnit;

/// Levels of records, arrays, maps and unions in a datum.
const MAX_DEPTH: usize = 256;

/// An invalid schema or datum. Never quotes either, since field names can come from payloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Error(pub(crate) &'static str);

/// The part of a record that a converter handles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Key,
    Value,
}

impl Side {
    pub(crate) fn name(self) -> &'static str {
        self.pick("key", "value")
    }

    pub(crate) fn pick<T>(self, key: T, value: T) -> T {
        match self {
            Side::Key => key,
            Side::Value => value,
        }
    }
}

/// A Confluent subject, or an Apicurio artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subject {
    pub(crate) group: Option<String>,
    pub(crate) name: String,
}

/// A schema and its id in the registry.
#[derive(Debug)]
pub(crate) struct Registered {
    pub(crate) id: u64,
    pub(crate) schema: Schema,
}

#[cfg(test)]
mod tests;
