//! Debezium's change events: the records of a row, a truncate or a logical message.
//!
//! A record stays a row until a transform or a converter needs its envelope, so that a router in the
//! chain reads only its own columns.

mod destination;
mod envelope;
mod identity;
mod key;
mod key_rule;
mod layout;
mod message;
mod shape;
mod template;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
mod unavailable;
mod unknown_types;

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use smallvec::SmallVec;

pub(crate) use envelope::VERSION as SOURCE_VERSION;
pub(super) use envelope::{Blocks, Body, Envelope, Metadata, SOURCE_SCHEMA, TableSchemas};
pub(crate) use identity::{KeyOverlap, delete_refusal, row_refusal, shares_keys};
pub(super) use key::with_record_key;
pub(crate) use key::{may_supply_keys, replaces_keys};
pub(crate) use key_rule::{KeyFlaw, RecordKey};
pub(crate) use layout::{KeyPart, ValueLayout};
pub(crate) use shape::{hides_any_column, record_shape};
use template::Template;
pub(super) use unavailable::ToastGaps;
pub(crate) use unknown_types::unknown_columns;

use super::bound::BoundTable;
use super::columns::{BoundColumn, Row, Table};
use super::draft::{DraftHeader, Part};
use super::forms::Output;
use super::omitted::key_problem;
use super::problem::RowProblem;
use super::transform::{self, Raw, RawContent};
use super::types::ValueSource;
use super::value::Value;
use super::{
    Conversion, Dropped, Item, Notice, Pending, Poison, RecordBuilder, context_header, described,
    undescribed,
};
use crate::common::record::{NEWER_VALUE_HEADER, REPLACED_VALUE_HEADER, Record};
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::postgres::row::Tuple;
use crate::source::ResolvedTable;
use crate::source::row::{Change, Details, Operation, Relation};

/// What a record reports: its `op`, or the tombstone after a delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    Create,
    Read,
    Update,
    Delete,
    Tombstone,
    Truncate,
    Message,
}

impl Op {
    pub(super) fn code(self) -> &'static str {
        match self {
            Op::Create => "c",
            Op::Read => "r",
            Op::Update => "u",
            Op::Delete | Op::Tombstone => "d",
            Op::Truncate => "t",
            Op::Message => "m",
        }
    }
}

/// A record that may still wait for schema ids.
pub(crate) struct ChangeRecord<'a> {
    pub(crate) op: Op,
    pub(crate) record: Record<'a>,
    pub(crate) pending: Option<Box<Pending>>,
}

/// The records of one row or message, which must be published together or not at all.
#[derive(Default)]
pub(crate) struct ChangeRecords<'a> {
    pub(crate) records: SmallVec<ChangeRecord<'a>, 1>,
    /// Why the first record that is missing was dropped.
    pub(crate) dropped: Option<Dropped>,
}

impl<'a> ChangeRecords<'a> {
    /// The same records with bytes of their own, to outlive the row.
    pub(crate) fn into_owned(self) -> ChangeRecords<'static> {
        let records = self.records.into_iter().map(|change| ChangeRecord {
            op: change.op,
            record: change.record.into_owned(),
            pending: change.pending,
        });
        ChangeRecords {
            records: records.collect(),
            dropped: self.dropped,
        }
    }

    fn add(&mut self, op: Op, conversion: Conversion<'a>) {
        match conversion {
            Conversion::Record(record, pending) => self.records.push(ChangeRecord {
                op,
                record,
                pending,
            }),
            Conversion::Dropped(dropped) => self.dropped = self.dropped.or(Some(dropped)),
        }
    }
}

/// What the change events of a table need besides its columns.
#[derive(Debug)]
pub(super) struct ChangeTable {
    schemas: TableSchemas,
    template: Option<Template>,
    /// It is only read for its signals.
    pub(super) is_hidden: bool,
    /// Why its key lacks a column.
    key_problem: Option<RowProblem>,
}

impl ChangeTable {
    pub(super) fn new(
        relation: &Relation,
        resolved: &ResolvedTable,
        table: &Table,
        builder: &RecordBuilder,
    ) -> Self {
        let schemas = TableSchemas::new(table, &builder.connector, &builder.blocks);
        let connector = &builder.connector;
        Self {
            is_hidden: connector.reads_only_signals(&relation.name),
            key_problem: key_problem(connector, relation, resolved),
            template: Template::new(relation, table, &schemas, builder),
            schemas,
        }
    }
}

/// The records of a change, in order.
pub(super) fn operations(
    connector: &SourceConnector,
    table: &Table,
    operation: &Operation<'_>,
) -> impl Iterator<Item = Op> + Clone + use<> {
    let all: &[Op] = match *operation {
        Operation::Insert { .. } => &[Op::Create],
        Operation::Read { .. } => &[Op::Read],
        Operation::Update {
            old: Some(old),
            new,
        } => {
            let skips = connector
                .change_events
                .as_ref()
                .is_some_and(|it| it.skips_unchanged);
            if differs(connector, &table.key, old, new) {
                &[Op::Delete, Op::Tombstone, Op::Create]
            } else if skips && !differs(connector, &table.columns, old, new) {
                &[]
            } else {
                &[Op::Update]
            }
        }
        Operation::Update { .. } => &[Op::Update],
        Operation::Delete => &[Op::Delete, Op::Tombstone],
        Operation::Truncate => &[Op::Truncate],
    };
    let routing = &connector.routing;
    let inserts = routing.insert_events;
    let updates = routing.update_events;
    let deletes = routing.delete_events;
    let truncates = routing.truncate_events;
    let tombstones = connector
        .change_events
        .as_ref()
        .is_some_and(|it| it.tombstones);
    all.iter().copied().filter(move |op| match op {
        Op::Create => inserts,
        Op::Update => updates,
        Op::Delete => deletes,
        Op::Tombstone => deletes && tombstones,
        Op::Truncate => truncates,
        Op::Read | Op::Message => true,
    })
}

/// Whether an update changes what is published of these columns. Different texts may be one value, such
/// as the numbers 1.0 and 1.00, or anything behind a mask.
fn differs<'a>(
    connector: &'a SourceConnector,
    columns: &'a [BoundColumn],
    old: Tuple<'a>,
    new: Tuple<'a>,
) -> bool {
    let before = image(connector, old, None, ValueSource::Stream);
    let after = image(connector, new, Some(old), ValueSource::Stream);
    let mut edited = columns
        .iter()
        .filter(|it| old.cell(it.index) != new.cell(it.index));
    edited.any(|column| match (column.read(&before), column.read(&after)) {
        // 0 equals -0, but is written differently.
        (Ok(Value::Float32(old)), Ok(Value::Float32(new))) => old.to_bits() != new.to_bits(),
        (Ok(Value::Float64(old)), Ok(Value::Float64(new))) => old.to_bits() != new.to_bits(),
        (Ok(before), Ok(after)) => before != after,
        _ => true,
    })
}

fn image<'a>(
    connector: &'a SourceConnector,
    new: Tuple<'a>,
    old: Option<Tuple<'a>>,
    origin: ValueSource,
) -> Row<'a> {
    Row {
        new,
        old,
        origin,
        placeholder: &connector.routing.values.unavailable_placeholder,
        failure: connector.routing.values.converting_failure,
        replaced: RefCell::default(),
    }
}

/// The row before and after a change, as far as the server has sent them.
pub(super) struct Images<'a> {
    before: Option<Row<'a>>,
    after: Option<Row<'a>>,
}

impl<'a> Images<'a> {
    fn new(connector: &'a SourceConnector, change: &Change<'a>, details: &Details<'a>) -> Self {
        let (before, after, origin) = match change.operation {
            Operation::Insert { new } | Operation::Read { new } => {
                (None, Some(new), ValueSource::Stream)
            }
            Operation::Update { old, new } => (old, Some(new), ValueSource::Stream),
            Operation::Delete => (details.deleted, None, ValueSource::Stream),
            Operation::Truncate => (None, None, ValueSource::Stream),
        };
        Self {
            before: before.map(|old| image(connector, old, None, origin)),
            after: after.map(|new| image(connector, new, before, origin)),
        }
    }

    /// The `before` and `after` of a record.
    fn of(&self, op: Op) -> (Option<&Row<'a>>, Option<&Row<'a>>) {
        match op {
            Op::Create => (None, self.after.as_ref()),
            Op::Delete | Op::Tombstone => (self.before.as_ref(), None),
            _ => (self.before.as_ref(), self.after.as_ref()),
        }
    }

    /// The header with the other key, for both halves of a key change.
    fn key_header(&self, table: &'a Table, op: Op) -> Result<Option<DraftHeader<'a>>, RowProblem> {
        let (name, row) = match (op, &self.before, &self.after) {
            (Op::Create, Some(before), Some(_)) => ("__debezium.oldkey", before),
            (Op::Delete | Op::Tombstone, Some(_), Some(after)) => ("__debezium.newkey", after),
            _ => return Ok(None),
        };
        Ok(Some((Cow::Borrowed(name), key_part(table, Some(row))?)))
    }
}

/// A table without a key, and a truncate, have Kafka's null key.
fn key_part<'a>(table: &'a Table, row: Option<&Row<'a>>) -> Result<Part<'a>, RowProblem> {
    let Some(row) = row.filter(|_| table.is_keyed) else {
        return Ok(Part::NULL);
    };
    let values = table.key.iter().map(|column| column.read_change(row));
    let values = values.collect::<Result<_, RowProblem>>()?;
    Ok(Part::of_struct(&table.key_schema, values))
}

impl RecordBuilder {
    /// The names of the key columns in the change events of a table that has been bound.
    pub(crate) fn change_key(&self, oid: Oid) -> Option<Vec<Arc<str>>> {
        let bound = described(&self.tables, &self.by_oid, oid).filter(|it| it.changes.is_some())?;
        Some(bound.table.key.iter().map(|it| it.name.clone()).collect())
    }

    /// The records of an item under `change.events`. [`RecordBuilder::count`] must have seen its event.
    /// `now_us` is the wall clock.
    ///
    /// # Errors
    /// One of its records cannot be written.
    pub(crate) fn convert_change_event<'a>(
        &'a mut self,
        item: &Item<'a>,
        details: &Details<'a>,
        now_us: i64,
    ) -> Result<ChangeRecords<'a>, Poison> {
        self.avro.begin_event(item.commit());
        let metadata = Metadata {
            lsn: item.lsn(),
            commit: item.commit(),
            details: *details,
            now_us,
            time_ms: self.record_time(item.commit(), now_us / 1000),
            order: None,
        };
        match item {
            Item::Change(change) => self.convert_row(change, metadata),
            Item::Message(message) => {
                let mut converted = ChangeRecords::default();
                let conversion = self.convert_message(message, Some(metadata), now_us / 1000)?;
                converted.add(Op::Message, conversion);
                Ok(converted)
            }
        }
    }

    fn convert_row<'a>(
        &'a mut self,
        change: &Change<'a>,
        mut metadata: Metadata<'a>,
    ) -> Result<ChangeRecords<'a>, Poison> {
        let connector: &'a SourceConnector = &self.connector;
        let tables: &'a [BoundTable] = &self.tables;
        let bound = described(tables, &self.by_oid, change.relation.oid);
        let Some((bound, changes)) = bound.and_then(|it| Some((it, it.changes.as_ref()?))) else {
            return Err(undescribed(change));
        };
        let table = &bound.table;
        let images = Images::new(connector, change, &metadata.details);
        let tuple = images.after.as_ref().map(|row| row.new);
        let poison = |problem| bound.poison(problem, tuple, change.lsn);
        let ops = operations(connector, table, &change.operation).filter(|_| !changes.is_hidden);
        // The transaction has counted all of them already.
        let mut later = ops.clone().filter(|op| *op != Op::Tombstone).count();
        let mut converted = ChangeRecords::default();
        if ops.clone().next().is_some() {
            self.toast_gaps.note(change, table, &images);
        }
        for op in ops {
            if let Some(problem) = changes.key_problem.as_ref().filter(|_| op != Op::Truncate) {
                return Err(poison(problem.clone()));
            }
            later -= usize::from(op != Op::Tombstone);
            let transaction = self.transaction.as_ref().zip(change.commit);
            metadata.order = transaction.map(|(counts, _)| counts.order(&table.name, later));
            let template = changes.template.as_ref();
            if let Some(record) = template.and_then(|it| it.write(table, op, &images, &metadata)) {
                converted.add(op, Conversion::Record(record, None));
                continue;
            }
            let mut headers = Vec::from_iter(images.key_header(table, op).map_err(poison)?);
            let context = self.context_headers.iter();
            headers
                .extend(context.map(|(name, it)| context_header(name, it, &self.context_schema)));
            let (before, after) = images.of(op);
            let marks = metadata.details.value_marks;
            for (name, is_set) in [
                (REPLACED_VALUE_HEADER, marks.is_replaced),
                (NEWER_VALUE_HEADER, marks.may_be_newer),
            ] {
                if is_set && after.is_some() {
                    headers.push(context_header(name, "true", &self.context_schema));
                }
            }
            let envelope = Envelope {
                op,
                body: Body::Row {
                    relation: change.relation,
                    table,
                    schemas: &changes.schemas,
                    before,
                    after,
                },
                metadata: &metadata,
                blocks: &self.blocks,
                connector,
            };
            let raw = || Raw {
                topic: Cow::Borrowed(&*table.topic),
                headers: headers.clone(),
                content: match after {
                    Some(row) => RawContent::Row(table, row, &bound.roles),
                    None => RawContent::Absent,
                },
                time_ms: metadata.time_ms,
                envelope: Some(&envelope),
                null_payload: bound.null_payload(connector, change.commit),
            };
            let output = Output {
                connector,
                avro: &mut self.avro,
                now_ms: metadata.now_us / 1000,
                poison,
            };
            let mut is_routed = false;
            let conversion = output.convert(&mut self.chain, |chain| {
                let routed = transform::run(connector, chain, raw());
                is_routed |= routed.is_ok();
                routed
            });
            let conversion = conversion.map_err(|poison| {
                if is_routed {
                    images.explain(table, poison)
                } else {
                    poison
                }
            });
            converted.add(op, conversion?);
        }
        if converted.records.is_empty() {
            converted.dropped.get_or_insert(Dropped::Skipped);
        }
        let rows = [images.before, images.after].into_iter().flatten();
        for (what, column) in rows.flat_map(|row| row.replaced.into_inner()) {
            self.notices.add(Notice {
                what,
                table: table.name.clone(),
                column,
                event_id: None,
                lsn: change.lsn,
            });
        }
        Ok(converted)
    }
}
