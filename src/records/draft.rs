//! A record whose key, value and headers are still Connect values, as transforms see it.

use std::borrow::Cow;
use std::sync::Arc;

use super::convert::ConversionError;
use super::convert::avro::{AvroWriters, Pending};
use super::event_router::json_headers;
use super::problem::RowProblem;
use super::schema::Schema;
use super::value::{Struct, Value};
use super::{convert, document, topic};
use crate::avro::Side;
use crate::common::record::{Header, Record};
use crate::config::{Converter, Converters};

/// A value and its schema. A tombstone has none.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Part<'a> {
    pub(super) schema: Option<Arc<Schema>>,
    pub(super) value: Value<'a>,
}

/// A header that is not yet bytes.
pub(super) type DraftHeader<'a> = (Cow<'a, str>, Part<'a>);

/// A routed record.
#[derive(Debug, Clone)]
pub(super) struct Draft<'a> {
    pub(super) topic: String,
    pub(super) partition: Option<i32>,
    pub(super) key: Part<'a>,
    pub(super) value: Part<'a>,
    pub(super) headers: Vec<DraftHeader<'a>>,
    pub(super) timestamp_ms: i64,
    /// JSON expansion dropped or altered a value.
    pub(super) altered: bool,
}

impl<'a> Draft<'a> {
    /// Expands the JSON documents that ended up in the key or in headers. A key with a registered
    /// Avro schema is encoded as it is.
    pub(super) fn expand_key_and_headers(&mut self, avro: &AvroWriters) -> Result<(), RowProblem> {
        let headers = self.headers.iter_mut().map(|(_, part)| part);
        let inferred = !avro.has_registered_schema(Side::Key);
        headers
            .chain(inferred.then_some(&mut self.key))
            .try_for_each(|part| document::infer(part, &mut self.altered))
            .map_err(RowProblem::new)
    }

    /// Writes the bytes and checks what Kafka or Connect would refuse.
    pub(super) fn finish(
        self,
        converters: &Converters,
        avro: &mut AvroWriters,
        now_ms: i64,
    ) -> Result<(Record<'a>, Option<Box<Pending>>), RowProblem> {
        let headers = self
            .headers
            .into_iter()
            .map(|(name, part)| {
                let converter = if json_headers::is_verbatim(&part) {
                    &Converter::String
                } else {
                    &converters.header
                };
                let value = part.write(converter).map_err(|ConversionError(reason)| {
                    RowProblem::new(format!("the header {name:?} cannot be written: {reason}"))
                })?;
                Ok(Header { name, value })
            })
            .collect::<Result<_, RowProblem>>()?;
        let mut record = Record {
            topic: Cow::Owned(self.topic),
            partition: None,
            key: None,
            value: None,
            headers,
            timestamp_ms: None,
        };
        let mut pending = None;
        let mut write = |side: Side, part: Part<'a>, converter| {
            if avro.handles(side, &part) {
                return avro
                    .write(side, part, &mut record, &mut pending, now_ms)
                    .map_err(|error| RowProblem::of_avro(error.of_side(side)));
            }
            *side.pick(&mut record.key, &mut record.value) = part
                .write(converter)
                .map_err(|error| RowProblem::new(convert::unwritable(side, &error.0)))?;
            Ok(())
        };
        write(Side::Key, self.key, &converters.key)?;
        write(Side::Value, self.value, &converters.value)?;
        topic::check(&record.topic)?;
        record.partition = legal_partition(self.partition)?;
        record.timestamp_ms = legal_timestamp(self.timestamp_ms)?;
        Ok((record, pending))
    }
}

impl<'a> Part<'a> {
    /// Kafka's null, under every converter.
    pub(super) const NULL: Self = Self {
        schema: None,
        value: Value::Null,
    };

    /// `values` are in the order of the schema's fields.
    pub(super) fn of_struct(schema: &Arc<Schema>, values: Vec<Value<'a>>) -> Self {
        Self {
            schema: Some(Arc::clone(schema)),
            value: Value::Struct(Struct {
                schema: Arc::clone(schema),
                values,
            }),
        }
    }

    fn write(self, converter: &Converter) -> Result<convert::Bytes<'a>, ConversionError> {
        convert::convert(converter, self.schema.as_deref(), self.value)
    }
}

/// A partition as the producer takes it.
pub(super) fn legal_partition(partition: Option<i32>) -> Result<Option<i32>, RowProblem> {
    match partition {
        Some(number) if number < 0 => Err(RowProblem::new(format!(
            "the partition {number} is negative; Kafka counts from 0"
        ))),
        partition => Ok(partition),
    }
}

/// A timestamp as the producer takes it: -1 means none.
pub(super) fn legal_timestamp(timestamp_ms: i64) -> Result<Option<i64>, RowProblem> {
    match timestamp_ms {
        -1 => Ok(None),
        negative if negative < 0 => Err(RowProblem::new(
            "the event timestamp is before 1970, which Kafka does not support",
        )),
        timestamp_ms => Ok(Some(timestamp_ms)),
    }
}
