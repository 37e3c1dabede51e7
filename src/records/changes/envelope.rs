//! The envelope of a change event as a Connect value, with its `source` and `transaction` blocks.

use std::borrow::Cow;
use std::sync::Arc;

use super::{Op, key_part, message};
use crate::common::lsn::{CommitInfo, Lsn};
use crate::config::SourceConnector;
use crate::records::columns::{Row, Table};
use crate::records::draft::Part;
use crate::records::names;
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::{Struct, Value};
use crate::source::row::{Details, LogicalMessage, Relation, SnapshotPlace};

/// `source.version`.
pub(crate) const VERSION: &str = concat!("walpost-", env!("CARGO_PKG_VERSION"));

/// The schema name of `source`.
pub(in crate::records) const SOURCE_SCHEMA: &str = "io.debezium.connector.postgresql.Source";

/// What a record says of its change besides the row.
#[derive(Debug, Clone, Copy)]
pub(in crate::records) struct Metadata<'a> {
    pub(super) lsn: Lsn,
    pub(super) commit: Option<CommitInfo>,
    pub(super) details: Details<'a>,
    pub(super) now_us: i64,
    /// The Kafka record's timestamp.
    pub(super) time_ms: i64,
    /// With transaction metadata: the event's number in its transaction, and among those of its table.
    pub(in crate::records) order: Option<(i64, i64)>,
}

impl Metadata<'_> {
    /// The time of the commit or the snapshot. A non-transactional message has only the time of its conversion.
    pub(super) fn source_us(&self) -> i64 {
        let of_commit = self.commit.map(|commit| commit.time_us);
        let of_snapshot = self.details.snapshot.and_then(|row| row.time_us);
        of_commit.or(of_snapshot).unwrap_or(self.now_us)
    }

    /// Such a row has neither `source.txId` nor `source.lsn`.
    pub(super) fn is_incremental(&self) -> bool {
        self.details
            .snapshot
            .is_some_and(|row| row.place == SnapshotPlace::Incremental)
    }

    pub(super) fn xid(&self) -> Option<i64> {
        let of_snapshot = self
            .details
            .snapshot
            .map(|row| row.xid.as_u64().cast_signed());
        self.commit.map(|commit| commit.xid.into()).or(of_snapshot)
    }

    /// `source.snapshot`; `None` in the stream.
    pub(super) fn snapshot(&self) -> Option<&'static str> {
        Some(match self.details.snapshot?.place {
            SnapshotPlace::First => "first",
            SnapshotPlace::FirstOfTable => "first_in_data_collection",
            SnapshotPlace::Middle => "true",
            SnapshotPlace::LastOfTable => "last_in_data_collection",
            SnapshotPlace::Last => "last",
            SnapshotPlace::Incremental => "incremental",
        })
    }

    fn sequence(&self) -> String {
        let lsn = self.lsn.as_u64();
        match self.details.previous_commit {
            Some(previous) => format!(r#"["{}","{lsn}"]"#, previous.as_u64()),
            None => format!(r#"[null,"{lsn}"]"#),
        }
    }
}

/// The schemas that all tables of a connector share.
#[derive(Debug)]
pub(in crate::records) struct Blocks {
    pub(super) source: Arc<Schema>,
    pub(super) transaction: Arc<Schema>,
    pub(super) message: message::Schemas,
}

impl Blocks {
    pub(in crate::records) fn new(connector: &SourceConnector) -> Self {
        let text = || Schema::new(Kind::String);
        let number = || Schema::new(Kind::Int64);
        let places =
            "true,first,first_in_data_collection,last_in_data_collection,last,false,incremental";
        let snapshot = Schema::logical(Kind::String, "io.debezium.data.Enum")
            .with("allowed", places)
            .or_null()
            .defaulting_to(Value::String("false".into()));
        let source = [
            ("version", text()),
            ("connector", text()),
            ("name", text()),
            ("ts_ms", number()),
            ("snapshot", snapshot),
            ("db", text()),
            ("sequence", text().or_null()),
            ("ts_us", number().or_null()),
            ("ts_ns", number().or_null()),
            ("schema", text()),
            ("table", text()),
            ("txId", number().or_null()),
            ("lsn", number().or_null()),
            ("xmin", number().or_null()),
            ("origin", text().or_null()),
            ("origin_lsn", number().or_null()),
        ];
        let transaction = [
            ("id", text()),
            ("total_order", number()),
            ("data_collection_order", number()),
        ];
        let source = Arc::new(Schema::record(SOURCE_SCHEMA, source));
        let transaction = Arc::new(Schema::record("event.block", transaction).or_null());
        Self {
            message: message::Schemas::new(connector, &source, &transaction),
            source,
            transaction,
        }
    }

    /// The schema of the envelope around this row.
    pub(in crate::records) fn envelope(&self, row: &Arc<Schema>, name: &str) -> Arc<Schema> {
        let time = Arc::new(Schema::optional(Kind::Int64));
        let envelope = Schema::record(
            "",
            [
                ("before", Arc::clone(row)),
                ("after", Arc::clone(row)),
                ("source", Arc::clone(&self.source)),
                ("transaction", Arc::clone(&self.transaction)),
                ("op", Arc::new(Schema::new(Kind::String))),
                ("ts_ms", Arc::clone(&time)),
                ("ts_us", Arc::clone(&time)),
                ("ts_ns", time),
            ],
        );
        Arc::new(envelope.relabeled(Some(name), Some(2)))
    }
}

/// The schemas of a table's rows and envelopes.
#[derive(Debug)]
pub(in crate::records) struct TableSchemas {
    row: Arc<Schema>,
    pub(super) envelope: Arc<Schema>,
}

impl TableSchemas {
    pub(super) fn new(table: &Table, connector: &SourceConnector, blocks: &Blocks) -> Self {
        let fields = table.columns.iter().map(|column| Field {
            name: Arc::clone(&column.name),
            schema: Arc::clone(&column.schema),
        });
        let mut row = Schema::optional(Kind::Struct(fields.collect()));
        row.name = Some(table.schema_name.clone().into());
        let row = Arc::new(row);
        let mode = connector.routing.values.schema_names;
        let name = names::schema_name(mode, format!("{}.Envelope", table.topic));
        Self {
            envelope: blocks.envelope(&row, &name),
            row,
        }
    }
}

/// What a change event is about.
#[derive(Debug, Clone, Copy)]
pub(in crate::records) enum Body<'r, 'a> {
    Row {
        relation: &'a Relation,
        table: &'a Table,
        schemas: &'a TableSchemas,
        before: Option<&'r Row<'a>>,
        after: Option<&'r Row<'a>>,
    },
    Message(LogicalMessage<'a>),
}

/// A change event whose key and value have not been built.
#[derive(Debug)]
pub(in crate::records) struct Envelope<'r, 'a> {
    pub(in crate::records) op: Op,
    pub(in crate::records) body: Body<'r, 'a>,
    pub(in crate::records) metadata: &'r Metadata<'a>,
    pub(in crate::records) blocks: &'a Blocks,
    pub(in crate::records) connector: &'a SourceConnector,
}

impl<'a> Envelope<'_, 'a> {
    /// The key and the value. `decoded` has the members of a message that a transform has decoded.
    pub(in crate::records) fn build(
        &self,
        decoded: Option<Struct<'static>>,
    ) -> Result<(Part<'a>, Part<'a>), RowProblem> {
        let (relation, table, schemas, before, after) = match self.body {
            Body::Message(message) => return Ok(message::build(self, &message, decoded)),
            Body::Row {
                relation,
                table,
                schemas,
                before,
                after,
            } => (relation, table, schemas, before, after),
        };
        let key = key_part(table, after.or(before))?;
        if self.op == Op::Tombstone {
            return Ok((key, Part::NULL));
        }
        let image = |row: Option<&Row<'a>>| {
            let Some(row) = row else {
                return Ok(Value::Null);
            };
            let values = table.columns.iter().map(|column| column.read_change(row));
            let values = values.collect::<Result<_, RowProblem>>();
            values.map(|values| Part::of_struct(&schemas.row, values).value)
        };
        let now_us = self.metadata.now_us;
        let values = vec![
            image(before)?,
            image(after)?,
            self.source(&relation.name.schema, &relation.name.table),
            self.transaction(),
            text(self.op.code()),
            Value::Int64(now_us / 1000),
            Value::Int64(now_us),
            Value::Int64(now_us.saturating_mul(1000)),
        ];
        Ok((key, Part::of_struct(&schemas.envelope, values)))
    }

    pub(super) fn source(&self, schema: &'a str, table: &'a str) -> Value<'a> {
        let metadata = self.metadata;
        let time_us = metadata.source_us();
        let origin = metadata.details.origin;
        let position = |number: Option<i64>| {
            number
                .filter(|_| !metadata.is_incremental())
                .map_or(Value::Null, Value::Int64)
        };
        let values = vec![
            text(VERSION),
            text("postgresql"),
            text(&self.connector.topic_prefix),
            Value::Int64(time_us / 1000),
            metadata
                .snapshot()
                .or(self
                    .connector
                    .routing
                    .converters
                    .fills_snapshot_field
                    .then_some("false"))
                .map_or(Value::Null, text),
            text(&self.connector.database.dbname),
            Value::String(metadata.sequence().into()),
            Value::Int64(time_us),
            Value::Int64(time_us.saturating_mul(1000)),
            text(schema),
            text(table),
            position(metadata.xid()),
            position(Some(metadata.lsn.as_u64().cast_signed())),
            Value::Null,
            origin.map_or(Value::Null, |origin| text(&origin.name)),
            origin.map_or(Value::Null, |origin| Value::Int64(origin.lsn.cast_signed())),
        ];
        Part::of_struct(&self.blocks.source, values).value
    }

    pub(super) fn transaction(&self) -> Value<'a> {
        let metadata = self.metadata;
        let Some(((total, of_table), commit)) = metadata.order.zip(metadata.commit) else {
            return Value::Null;
        };
        let id = format!("{}:{}", commit.xid, metadata.lsn.as_u64());
        let values = vec![
            Value::String(id.into()),
            Value::Int64(total),
            Value::Int64(of_table),
        ];
        Part::of_struct(&self.blocks.transaction, values).value
    }
}

pub(super) fn text(text: &str) -> Value<'_> {
    Value::String(Cow::Borrowed(text))
}
