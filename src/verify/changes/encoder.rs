//! Passes rows through the connector's chain, and gives their records as a reader of the topic decodes them.
//! It registers no schema.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::json::SchemaRemover;
use crate::avro::frame::{self, SchemaId};
use crate::avro::{Registered, Schema, Side};
use crate::common::error::{Class, Failure};
use crate::common::lsn::{CommitInfo, Lsn};
use crate::common::record::Record;
use crate::common::xid::FullXid;
use crate::config::{Converter, RegistryApi, SourceConnector};
use crate::postgres::row::{Cell, Tuple};
use crate::records::{Item, Pending, RecordBuilder, null_defaults};
use crate::registry::Resolver;
use crate::source::ResolvedTable;
use crate::source::incremental::Plan;
use crate::source::row::{Change, Details, Operation, Relation, SnapshotPlace, SnapshotRow};

/// A clock that stands still refreshes no schema. At 0, records would take the slow way to JSON.
const NOW_MS: i64 = 1_000_000_000_000;

/// A row, and what has happened to it.
#[derive(Clone, Copy)]
pub(super) enum Image<'a> {
    Read(Tuple<'a>),
    Inserted(Tuple<'a>),
    Updated(Tuple<'a>),
    Deleted(Tuple<'a>),
}

impl<'a> Image<'a> {
    /// Each operation has other metadata, so that a probe notices metadata among the columns.
    pub(super) fn event(self, relation: &'a Arc<Relation>) -> (Item<'a>, Details<'a>) {
        let mut details = Details::default();
        let (operation, xid) = match self {
            Image::Read(new) => {
                details.snapshot = Some(SnapshotRow {
                    place: SnapshotPlace::Incremental,
                    xid: FullXid::ZERO,
                    time_us: None,
                });
                (Operation::Read { new }, None)
            }
            Image::Inserted(new) => (Operation::Insert { new }, Some(1)),
            Image::Updated(new) => (Operation::Update { old: None, new }, Some(2)),
            Image::Deleted(old) => {
                details.deleted = Some(old);
                (Operation::Delete, Some(3))
            }
        };
        let change = Change {
            relation,
            operation,
            lsn: xid
                .and_then(|xid| Lsn::new(u64::from(xid)))
                .unwrap_or(Lsn::MIN),
            commit: xid.map(|xid| CommitInfo {
                xid,
                time_us: i64::from(xid) * 1_000_000,
            }),
        };
        (Item::Change(change), details)
    }
}

/// Why an image has no record.
pub(super) type Unpublished = String;

pub(super) const DROPPED: &str = "skipped.operations or a transform drops them";

pub(super) struct Encoder {
    pub(super) builder: RecordBuilder,
    relation: Arc<Relation>,
    /// Only for a latest or fixed Avro schema.
    resolver: Resolver,
    /// The Avro schemas, by the ids that this encoder has given them.
    schemas: Vec<Schema>,
    key_remover: SchemaRemover,
    value_remover: SchemaRemover,
    without_defaults: Option<Box<WithoutDefaults>>,
}

/// Encodes the table as if its nullable columns had no defaults, so that no converter or transform replaces NULL.
struct WithoutDefaults {
    /// The positions of the columns that do have one.
    columns: Vec<usize>,
    encoder: Encoder,
}

impl Encoder {
    pub(super) fn new(connector: &SourceConnector, plan: &Plan) -> Result<Self, Failure> {
        let mut resolved = plan.resolved.clone();
        let mut columns = Vec::new();
        for (at, column) in resolved.facts.columns.iter_mut().enumerate() {
            if !column.not_null && column.default.is_some() {
                column.default = None;
                columns.push(at);
            }
        }
        let mut published = Self::bind(connector, plan, &plan.resolved)?;
        if !columns.is_empty() && !null_defaults::remedies(connector).is_empty() {
            let encoder = Self::bind(connector, plan, &resolved)?;
            published.without_defaults = Some(Box::new(WithoutDefaults { columns, encoder }));
        }
        Ok(published)
    }

    fn bind(
        connector: &SourceConnector,
        plan: &Plan,
        resolved: &ResolvedTable,
    ) -> Result<Self, Failure> {
        let mut local = connector.clone();
        local.routing.transaction_topic = None;
        let converters = &mut local.routing.converters;
        for converter in [&mut converters.key, &mut converters.value] {
            if let Converter::Avro(options) = converter {
                // The shortest framing, so that no record seems larger than it is.
                options.framing.headers = false;
                options.framing.id_bytes = 4;
            }
        }
        let mut builder = RecordBuilder::new(&local, "");
        builder.bind_resolved(&plan.relation, resolved)?;
        Ok(Self {
            builder,
            relation: Arc::clone(&plan.relation),
            resolver: Resolver::read_only(&connector.routing.converters, Duration::ZERO),
            schemas: Vec::new(),
            key_remover: SchemaRemover::default(),
            value_remover: SchemaRemover::default(),
            without_defaults: None,
        })
    }

    /// The row's record with null for each NULL; `None` unless it has NULL in a column with a default.
    pub(super) async fn encode_keeping_nulls(
        &mut self,
        row: Tuple<'_>,
    ) -> Result<Option<Record<'static>>, Failure> {
        let Some(other) = &mut self.without_defaults else {
            return Ok(None);
        };
        if other.columns.iter().all(|at| row.cell(*at) != Cell::Null) {
            return Ok(None);
        }
        Ok(other.encoder.encode(Image::Read(row)).await?.ok())
    }

    /// The image's last record, [decoded](Self::decode).
    pub(super) async fn encode(
        &mut self,
        image: Image<'_>,
    ) -> Result<Result<Record<'static>, Unpublished>, Failure> {
        match self.convert(image).await? {
            Ok(record) => self.decode(record).map(Ok),
            Err(cause) => Ok(Err(cause)),
        }
    }

    /// The image's last record, as the producer would get it.
    pub(super) async fn convert(
        &mut self,
        image: Image<'_>,
    ) -> Result<Result<Record<'static>, Unpublished>, Failure> {
        let (item, details) = image.event(&self.relation);
        let last = match self
            .builder
            .convert_change_event(&item, &details, NOW_MS * 1_000)
        {
            Ok(mut converted) => converted.records.pop(),
            Err(poison) => return Ok(Err(poison.reason)),
        };
        let Some((mut record, pending)) = last.map(|it| (it.record.into_owned(), it.pending))
        else {
            return Ok(Err(DROPPED.to_owned()));
        };
        if let Some(pending) = pending {
            match Box::pin(self.complete(&mut record, pending)).await {
                Err(failure) if failure.class() == Class::Poison => {
                    return Ok(Err(failure.to_string()));
                }
                completed => completed?,
            }
        }
        // A topic's limits must not reject the made-up time.
        record.timestamp_ms = None;
        Ok(Ok(record))
    }

    async fn complete(
        &mut self,
        record: &mut Record<'static>,
        mut pending: Box<Pending>,
    ) -> Result<(), Failure> {
        loop {
            let advanced = self.builder.avro().advance(record, &mut pending, NOW_MS);
            let Some(request) = advanced.map_err(|error| Failure::poison(error.reason))? else {
                return Ok(());
            };
            let schema = match request.text.as_str() {
                "" => self.resolver.fetch(&request).await?.schema,
                text => Schema::parse(text, &[]).map_err(|it| Failure::poison(it.to_string()))?,
            };
            let id = self.schemas.len() as u64;
            self.schemas.push(schema.clone());
            let registered = Ok(Registered { id, schema });
            self.builder
                .avro()
                .resolved(&record.topic, &request, registered, NOW_MS);
        }
    }

    /// The Avro schema of a [converted](Self::convert) record's key.
    pub(super) fn key_schema(&self, record: &Record<'_>) -> Option<Schema> {
        let options = self.builder.connector().routing.converters.key.avro()?;
        match frame::read(options.framing, Side::Key, record.key.as_deref()?, |_| None) {
            Ok((SchemaId::Number(_, id), _)) => self.schemas.get(id as usize).cloned(),
            _ => None,
        }
    }

    /// Turns a JSON or Avro key and value into JSON without a schema.
    pub(super) fn decode(
        &mut self,
        mut record: Record<'static>,
    ) -> Result<Record<'static>, Failure> {
        let converters = &self.builder.connector().routing.converters;
        remove_schema(&converters.key, &mut self.key_remover, &mut record.key);
        remove_schema(
            &converters.value,
            &mut self.value_remover,
            &mut record.value,
        );
        self.decode_avro(Side::Key, &mut record.key)?;
        self.decode_avro(Side::Value, &mut record.value)?;
        Ok(record)
    }

    fn decode_avro(
        &self,
        side: Side,
        part: &mut Option<Cow<'static, [u8]>>,
    ) -> Result<(), Failure> {
        let converters = &self.builder.connector().routing.converters;
        let options = side.pick(&converters.key, &converters.value).avro();
        let (Some(options), Some(bytes)) = (options, &part) else {
            return Ok(());
        };
        let decode = || {
            let framed = frame::read(options.framing, side, bytes, |_| None);
            let Ok((SchemaId::Number(_, id), datum)) = framed else {
                return None;
            };
            let schema = self.schemas.get(id as usize)?;
            match options.api {
                RegistryApi::Confluent => schema.decode_confluent(datum).ok(),
                _ => schema.decode(datum).ok(),
            }
        };
        let json = decode().ok_or_else(|| Failure::internal("decode the Avro record of a row"))?;
        *part = Some(Cow::Owned(json.into_bytes()));
        Ok(())
    }
}

fn remove_schema(
    converter: &Converter,
    remover: &mut SchemaRemover,
    part: &mut Option<Cow<'static, [u8]>>,
) {
    if matches!(converter, Converter::Json(options) if options.schemas)
        && let Some(Ok(text)) = part.as_deref().map(std::str::from_utf8)
    {
        let payload = remover.payload(text).as_bytes().to_vec();
        *part = Some(Cow::Owned(payload));
    }
}

/// The JSON text of an encoded record's value; `null` for a tombstone.
pub(super) fn value_text<'r>(record: &'r Record<'_>) -> &'r str {
    let text = record.value.as_deref().map(std::str::from_utf8);
    text.and_then(Result::ok).unwrap_or("null")
}
