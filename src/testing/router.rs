//! Decodes and routes the inserts of one outbox table, without Postgres or Kafka.

use std::hint::black_box;
use std::sync::Arc;

use crate::common::lsn::{CommitInfo, Lsn};
use crate::common::table::{Oid, TableName};
use crate::config::{WorkerPairs, source_from_pairs};
use crate::postgres::row::{Column, Span, Tuple};
use crate::records::{Conversion, Item, RecordBuilder};
use crate::source::pgoutput::{self, Message};
use crate::source::row::{
    Change, ColumnFacts, Operation, PgType, PgTypeKind, Relation, TableFacts,
};

/// Postgres gives the objects of users and extensions OIDs from this one on.
const FIRST_NORMAL_OID: u32 = 16_384;

const COMMIT: CommitInfo = CommitInfo {
    xid: 1,
    time_us: 1_790_000_000_000_000,
};

/// A column of `public.outbox`. The one named `id` is the primary key.
pub struct OutboxColumn {
    pub name: &'static str,
    pub type_name: &'static str,
    pub type_oid: u32,
    pub type_modifier: i32,
    pub not_null: bool,
}

impl OutboxColumn {
    fn in_stream(&self) -> Column {
        Column {
            name: self.name.to_owned(),
            key: self.name == "id",
            type_oid: Oid(self.type_oid),
            type_modifier: self.type_modifier,
        }
    }

    fn in_catalog(&self) -> ColumnFacts {
        let schema = if self.type_oid < FIRST_NORMAL_OID {
            "pg_catalog"
        } else {
            "public"
        };
        ColumnFacts {
            pg_type: Arc::new(PgType {
                oid: Oid(self.type_oid),
                schema: schema.to_owned(),
                name: self.type_name.to_owned(),
                kind: PgTypeKind::Base,
            }),
            key: (self.name == "id").then_some(0),
            not_null: self.not_null,
            default: None,
        }
    }
}

pub struct OutboxRouter {
    builder: RecordBuilder,
    relation: Arc<Relation>,
    spans: Vec<Span>,
}

impl OutboxRouter {
    /// Panics if `properties` are not those of a valid source connector.
    pub fn new(properties: &[(&str, &str)], columns: &[OutboxColumn]) -> Self {
        let pairs = properties
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let brokers = ("bootstrap.servers".to_owned(), "localhost:9092".to_owned());
        let connector = source_from_pairs("test", pairs, &WorkerPairs(vec![brokers]))
            .expect("the properties are valid");
        let relation = Arc::new(Relation {
            oid: Oid(FIRST_NORMAL_OID),
            name: TableName::new("public", "outbox"),
            replica_identity: b'd',
            columns: columns.iter().map(OutboxColumn::in_stream).collect(),
        });
        let facts = TableFacts {
            columns: columns.iter().map(OutboxColumn::in_catalog).collect(),
        };
        let mut builder = RecordBuilder::new(&connector, "run");
        builder
            .bind(&relation, &facts)
            .expect("each column has its facts");
        Self {
            builder,
            relation,
            spans: Vec::new(),
        }
    }

    /// The size of the record for pgoutput's Insert `message`; `None` if it becomes no record.
    pub fn route(&mut self, message: &[u8]) -> Option<usize> {
        self.spans.clear();
        let Ok(Message::Insert { new_spans, .. }) = pgoutput::parse(message, &mut self.spans)
        else {
            return None;
        };
        let change = Change {
            relation: &self.relation,
            operation: Operation::Insert {
                new: Tuple::new(message, &self.spans[new_spans]),
            },
            lsn: Lsn::new(0x16_0000_0000)?,
            commit: Some(COMMIT),
        };
        match self.builder.convert(&Item::Change(change), 0) {
            Ok(Conversion::Record(record, _)) => Some(black_box(&record).size()),
            Ok(Conversion::Dropped(_)) | Err(_) => None,
        }
    }
}
