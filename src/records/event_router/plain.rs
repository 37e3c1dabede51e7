//! The short way: where topic, key, value and headers are the very text that Postgres sent, a
//! record is slices of the row. Nothing is formatted, and nothing allocated but a first sight of a
//! routing value. A computed column is rendered beforehand, and sliced like a stored one.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::event_time::KAFKA_TIMES;
use super::json_headers;
use super::{Roles, RouterState};
use crate::common::record::{Header, Record};
use crate::config::{self, ComputedKind, Converter, Place, Router, SourceConnector};
use crate::postgres::row::Cell;
use crate::records::columns::{BoundColumn, Table};
use crate::records::computed;
use crate::records::convert::text_bytes;
use crate::records::draft;
use crate::records::problem::RowProblem;
use crate::records::schema::Kind;
use crate::records::types::Codec;
use crate::records::value::{Value, is_blank};

/// Where the parts of a record stand in a row.
#[derive(Debug)]
pub(in crate::records) struct Plain {
    key: Option<PlainColumn>,
    payload: PlainColumn,
    id: PlainColumn,
    /// Position in the row, since the column has no default for this purpose.
    route_by: Option<usize>,
    timestamp: Option<(usize, Codec)>,
    timestamp_strict: bool,
    partition: Option<usize>,
    headers: Vec<(String, PlainColumn)>,
    /// Position of `table.field.event.headers` in the row.
    json_headers: Option<usize>,
    tombstone_on_empty: bool,
}

/// A column that is taken as it stands.
#[derive(Debug)]
struct PlainColumn {
    index: usize,
    nullable: bool,
    /// What stands in for NULL.
    default: Option<Box<[u8]>>,
}

/// The row needs the long way.
struct NotPlain;

impl Plain {
    /// For a table and the only transform that its changes pass; `None` when a part of the record
    /// is more than a slice.
    pub(in crate::records) fn new(
        table: &Table,
        options: &Router,
        roles: &Roles,
        connector: &SourceConnector,
    ) -> Option<Self> {
        let converters = &connector.routing.converters;
        let plain_converters = converters.key == Converter::String
            && converters.value == Converter::String
            && matches!(
                converters.header,
                Converter::String | Converter::SimpleHeader
            );
        let in_order = !connector.routing.context_headers && options.expand.is_none();
        if !plain_converters || !in_order || roles.tracing.is_some() || roles.key_fallback.is_some()
        {
            return None;
        }
        let column = |at: Option<usize>| at.and_then(|at| table.columns.get(at));
        let computed = |at: Option<usize>| at.filter(|at| computed::index_of(*at).is_some());
        let sliced = |at| match computed(at) {
            Some(position) => Some(PlainColumn::computed(position)),
            None => PlainColumn::new(column(at)?),
        };
        let published = |at| {
            let mut column: PlainColumn = sliced(at)?;
            // A column that has become NOT NULL since the row was written has its default in any case.
            if column.nullable && !options.null_to_default {
                column.default = None;
            }
            Some(column)
        };
        let mut headers = Vec::new();
        let mut partition = None;
        for (placement, at) in options.placements.iter().zip(&roles.placements) {
            if at.is_none() && options.ignore_missing && placement.place != Place::Envelope {
                continue;
            }
            let kind = options.computed_column(&placement.column).map(|it| it.kind);
            match placement.place {
                // The header converter decides how bytes are written.
                Place::Header if kind == Some(ComputedKind::Base64) => return None,
                Place::Header => headers.push((placement.alias.clone(), published(*at)?)),
                Place::Partition if kind.is_some() || column(*at)?.codec == Codec::Int32 => {
                    partition = Some(sliced(*at)?.index);
                }
                Place::Partition | Place::Envelope => return None,
            }
        }
        let text_column = |at| {
            let stored = column(at).filter(|it| it.is_plain() && it.schema.kind == Kind::String);
            stored.map(|column| column.index).or(computed(at))
        };
        let route_by = if options.route_by.is_empty() {
            None
        } else {
            Some(text_column(roles.route_by)?)
        };
        let json_headers = match options.headers_column.as_deref() {
            Some(_) => Some(text_column(roles.headers)?),
            None => None,
        };
        let key = match options.key_column() {
            Some(_) => Some(sliced(roles.key)?),
            None => None,
        };
        let timestamp = match &options.timestamp {
            None => None,
            Some(_) => {
                let column = column(roles.timestamp)?;
                let fits = match column.codec {
                    Codec::Timestamp(config::TimeMode::Adaptive, _) => true,
                    Codec::TimestampZoned { .. } | Codec::Date(_) => !options.timestamp_strict,
                    _ => false,
                };
                if !fits {
                    return None;
                }
                Some((column.index, column.codec.clone()))
            }
        };
        Some(Self {
            key,
            payload: published(roles.payload)?,
            id: PlainColumn::new(column(roles.id)?)?,
            route_by,
            timestamp,
            timestamp_strict: options.timestamp_strict,
            partition,
            headers,
            json_headers,
            tombstone_on_empty: options.tombstone_on_empty,
        })
    }

    /// The parts of an inserted row, or `None` when this row needs the long way after all. `cell` is generic,
    /// so that a row without computed columns does not pay for their lookup.
    pub(in crate::records) fn slice<'a>(
        &'a self,
        cell: impl Fn(usize) -> Cell<'a> + Copy,
        time_ms: i64,
    ) -> Option<Slices<'a>> {
        self.parts(cell, time_ms).ok()
    }

    fn parts<'a>(
        &'a self,
        cell: impl Fn(usize) -> Cell<'a> + Copy,
        time_ms: i64,
    ) -> Result<Slices<'a>, NotPlain> {
        let payload = self.payload.bytes(cell)?;
        if payload.is_none() && !self.tombstone_on_empty {
            // The long way decides whether it is poison.
            return Err(NotPlain);
        }
        let empty = payload.is_none_or(is_blank);
        let mut headers = SmallVec::new();
        headers.push(Header {
            name: Cow::Borrowed("id"),
            value: self.id.bytes(cell)?.map(Cow::Borrowed),
        });
        for (name, slot) in &self.headers {
            headers.push(Header {
                name: Cow::Borrowed(name),
                value: slot.bytes(cell)?.map(Cow::Borrowed),
            });
        }
        self.add_json_headers(cell, &mut headers)?;
        let routing_value = match self.route_by.map(cell) {
            Some(Cell::Text(text)) => text,
            Some(_) => return Err(NotPlain),
            None => &[],
        };
        Ok(Slices {
            routing_value,
            key: self.key.as_ref().map_or(Ok(None), |key| key.bytes(cell))?,
            value: payload.filter(|_| !(empty && self.tombstone_on_empty)),
            headers,
            partition: self.partition_of(cell)?,
            timestamp_ms: self.timestamp_of(cell, time_ms)?,
        })
    }

    fn add_json_headers<'a>(
        &self,
        cell: impl Fn(usize) -> Cell<'a> + Copy,
        headers: &mut SmallVec<Header<'a>, 4>,
    ) -> Result<(), NotPlain> {
        let text = match self.json_headers.map(cell) {
            None | Some(Cell::Null) => return Ok(()),
            Some(Cell::Text(text)) => std::str::from_utf8(text).map_err(|_| NotPlain)?,
            Some(Cell::Unchanged) => return Err(NotPlain),
        };
        let configured = headers.len();
        for (name, value) in json_headers::members(text).map_err(|_| NotPlain)? {
            if headers[..configured].iter().any(|own| own.name == name) {
                return Err(NotPlain);
            }
            headers.push(Header {
                name: Cow::Owned(name),
                value: value.map(text_bytes),
            });
        }
        Ok(())
    }

    fn partition_of<'a>(&self, cell: impl Fn(usize) -> Cell<'a>) -> Result<Option<i32>, NotPlain> {
        let Some(index) = self.partition else {
            return Ok(None);
        };
        match cell(index) {
            Cell::Null => Ok(None),
            Cell::Text(text) => parse(text).map(Some),
            Cell::Unchanged => Err(NotPlain),
        }
    }

    fn timestamp_of<'a>(
        &self,
        cell: impl Fn(usize) -> Cell<'a>,
        time_ms: i64,
    ) -> Result<i64, NotPlain> {
        let Some((index, codec)) = &self.timestamp else {
            return Ok(time_ms);
        };
        match cell(*index) {
            Cell::Null => Ok(time_ms),
            Cell::Text(text) => std::str::from_utf8(text)
                .ok()
                .and_then(|text| codec.millis(text))
                .filter(|millis| self.timestamp_strict || KAFKA_TIMES.contains(millis))
                .ok_or(NotPlain),
            Cell::Unchanged => Err(NotPlain),
        }
    }
}

fn parse(text: &[u8]) -> Result<i32, NotPlain> {
    std::str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or(NotPlain)
}

/// A record but for its topic.
pub(in crate::records) struct Slices<'a> {
    routing_value: &'a [u8],
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: SmallVec<Header<'a>, 4>,
    partition: Option<i32>,
    timestamp_ms: i64,
}

impl<'a> Slices<'a> {
    /// The record, with the topic that the router gives it.
    pub(in crate::records) fn route(
        self,
        router: &'a mut RouterState,
    ) -> Result<Record<'a>, RowProblem> {
        let topic = router.topics.legal(self.routing_value)?;
        Ok(Record {
            topic: Cow::Borrowed(topic),
            partition: draft::legal_partition(self.partition)?,
            key: self.key.map(Cow::Borrowed),
            value: self.value.map(Cow::Borrowed),
            headers: self.headers,
            timestamp_ms: draft::legal_timestamp(self.timestamp_ms)?,
        })
    }
}

impl PlainColumn {
    fn computed(position: usize) -> Self {
        Self {
            index: position,
            nullable: true,
            default: None,
        }
    }

    fn new(column: &BoundColumn) -> Option<Self> {
        if !column.is_plain() {
            return None;
        }
        let default = match &column.schema.default {
            None => None,
            Some(Value::String(text)) => Some(text.as_bytes().into()),
            Some(Value::Int16(value)) => Some(value.to_string().into_bytes().into()),
            Some(Value::Int32(value)) => Some(value.to_string().into_bytes().into()),
            Some(Value::Int64(value)) => Some(value.to_string().into_bytes().into()),
            Some(_) => return None,
        };
        Some(Self {
            index: column.index,
            nullable: column.schema.optional,
            default,
        })
    }

    fn bytes<'a>(
        &'a self,
        cell: impl Fn(usize) -> Cell<'a> + Copy,
    ) -> Result<Option<&'a [u8]>, NotPlain> {
        match cell(self.index) {
            Cell::Text(text) => Ok(Some(text)),
            Cell::Null if self.default.is_some() => Ok(self.default.as_deref()),
            Cell::Null if self.nullable => Ok(None),
            Cell::Null | Cell::Unchanged => Err(NotPlain),
        }
    }
}
