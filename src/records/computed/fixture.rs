//! Routes one row without a server, for the unit tests and the fuzz target.

use std::sync::{Arc, LazyLock};

use serde::de::IgnoredAny;

use crate::common::lsn::Lsn;
use crate::common::record::Record;
use crate::common::table::{Oid, TableName};
use crate::config::{
    ComputedColumn, SourceConnector, TransformKind, WorkerPairs, source_from_pairs,
};
use crate::postgres::row::{Cell, Column, OwnedTuple};
use crate::records::{Conversion, Item, Poison, RecordBuilder};
use crate::source::row::{
    Change, ColumnFacts, Operation, PgType, PgTypeKind, Relation, TableFacts,
};

/// A column's name, built-in type and value.
pub(super) type Given<'a> = (&'a str, &'a str, Cell<'a>);

/// A connector whose router has the alias `o`. By default it publishes the column `v` without a key.
pub(super) fn connector(properties: &[(&str, &str)]) -> SourceConnector {
    let defaults = [
        ("name", "orders"),
        ("table.include.list", "public.outbox"),
        ("transforms", "o"),
        ("transforms.o.type", "EventRouter"),
        ("transforms.o.table.field.event.key", ""),
        ("transforms.o.table.field.event.payload", "v"),
        ("transforms.o.route.by.field", ""),
    ];
    let pair = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
    let pairs = defaults.iter().chain(properties).map(pair).collect();
    let worker = WorkerPairs(vec![pair(&("bootstrap.servers", "unused"))]);
    source_from_pairs("fixture", pairs, &worker).expect("a valid connector")
}

/// The record and the aggregate of a row that has `columns` and an id. Panics unless the record is the same
/// when it is sliced and when it is converted.
pub(super) fn route(
    connector: &SourceConnector,
    columns: &[Given<'_>],
) -> (Result<Record<'static>, Poison>, Option<Vec<u8>>) {
    let mut columns = columns.to_vec();
    columns.push(("id", "text", Cell::Text(b"e-1")));
    let (relation, facts) = describe(&columns);
    let row = OwnedTuple::from_cells(columns.iter().map(|column| column.2));
    let change = Change {
        relation: &relation,
        operation: Operation::Insert {
            new: row.as_tuple(),
        },
        lsn: Lsn::MIN,
        commit: None,
    };
    let mut builder = RecordBuilder::new(connector, "");
    builder
        .bind(&relation, &facts)
        .expect("facts of each column");
    let sliced = record(&mut builder, &change);
    builder.tables[0].plain = None;
    assert_eq!(sliced, record(&mut builder, &change));
    (sliced, builder.subject(&Item::Change(change)).aggregate)
}

fn record(builder: &mut RecordBuilder, change: &Change<'_>) -> Result<Record<'static>, Poison> {
    match builder.convert(&Item::Change(*change), 1)? {
        Conversion::Record(record, _) => Ok(record.into_owned()),
        Conversion::Dropped(why) => panic!("the row was dropped: {why:?}"),
    }
}

fn describe(columns: &[Given<'_>]) -> (Arc<Relation>, TableFacts) {
    let described = columns.iter().map(|(name, ..)| Column {
        name: (*name).to_owned(),
        key: false,
        type_oid: Oid(0),
        type_modifier: -1,
    });
    let relation = Relation {
        oid: Oid(1),
        name: TableName::new("public", "outbox"),
        replica_identity: b'd',
        columns: described.collect(),
    };
    let facts = columns.iter().map(|(_, type_name, _)| ColumnFacts {
        pg_type: Arc::new(PgType {
            oid: Oid(0),
            schema: "pg_catalog".to_owned(),
            name: (*type_name).to_owned(),
            kind: PgTypeKind::Base,
        }),
        not_null: false,
        key: None,
        default: None,
    });
    let columns = facts.collect();
    (Arc::new(relation), TableFacts { columns })
}

/// Renders `template` in each kind, with `text` in the column `a` and NULL in `b`. Panics if a JSON template
/// gives anything but one JSON document.
pub(crate) fn check_template(template: &str, text: &str) {
    static CONNECTOR: LazyLock<SourceConnector> = LazyLock::new(|| connector(&[]));
    for option in ["text.v", "json.v", "base64.v"] {
        let Ok(column) = ComputedColumn::parse(option, template) else {
            continue;
        };
        let mut connector = SourceConnector::clone(&CONNECTOR);
        if let TransformKind::EventRouter(router) = &mut connector.routing.transforms[0].kind {
            router.computed.push(column);
        }
        let columns = [
            ("a", "text", Cell::Text(text.as_bytes())),
            ("b", "text", Cell::Null),
        ];
        let (record, _) = route(&connector, &columns);
        if let ("json.v", Some(value)) = (option, record.ok().and_then(|record| record.value)) {
            serde_json::from_slice::<IgnoredAny>(&value).expect("one JSON document");
        }
    }
}
