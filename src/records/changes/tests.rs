//! The template against the envelope, on random rows.

use std::sync::Arc;

use crate::common::lsn::{CommitInfo, Lsn};
use crate::common::record::Record;
use crate::common::table::{Oid, TableName};
use crate::common::xid::FullXid;
use crate::config::{WorkerPairs, source_from_pairs};
use crate::postgres::row::{Column, Span, Tuple};
use crate::records::{Item, RecordBuilder};
use crate::source::row::{
    Change, ColumnFacts, Details, Event, Operation, PgType, PgTypeKind, Relation,
    ReplicationOrigin, SnapshotPlace, SnapshotRow, TableFacts,
};

/// Name, type, default and values. The last value of `amount` cannot be converted.
const COLUMNS: [(&str, &str, Option<&str>, &[&str]); 8] = [
    ("id", "int8", None, &["1", "-9223372036854775808"]),
    ("a \"b\"", "text", None, &["", "é\n\"\\😀\u{1f}"]),
    ("count", "int4", Some("7"), &["0", "-12"]),
    ("note", "varchar", Some("'x'::text"), &["a longer note"]),
    ("at", "timestamptz", None, &["2020-01-02 03:04:05.6+00"]),
    ("raw", "bytea", None, &["\\x00ff"]),
    ("tags", "jsonb", None, &["{\"a\": [1]}"]),
    ("amount", "numeric", None, &["1.50", "2", "3", "NaN"]),
];

const OPTIONS: [(&str, &str); 13] = [
    ("key.converter.schemas.enable", "false"),
    ("value.converter.schemas.enable", "false"),
    ("value.converter.replace.null.with.default", "false"),
    ("value.converter.decimal.format", "NUMERIC"),
    ("extended.headers.enabled", "true"),
    ("provide.transaction.metadata", "true"),
    ("tombstones.on.delete", "false"),
    ("skipped.operations", "none"),
    ("column.exclude.list", "public.t.id"),
    ("column.truncate.to.3.chars", "public.t.note"),
    ("column.mask.with.2.chars", "public.t.a.*"),
    ("message.key.columns", "public.t:note,count"),
    ("event.converting.failure.handling.mode", "warn"),
];

/// A transform that changes nothing, but needs the envelope.
const NO_TEMPLATE: [(&str, &str); 3] = [
    ("transforms", "none"),
    ("transforms.none.type", "DropHeaders"),
    ("transforms.none.headers", "none"),
];

fn builder(options: &[(&str, &str)], relation: &Arc<Relation>) -> RecordBuilder {
    let json = "org.apache.kafka.connect.json.JsonConverter";
    let base = [
        ("name", "shop"),
        ("change.events", "true"),
        ("database.hostname", "localhost"),
        ("database.dbname", "a \"shop\""),
        ("database.user", "shop"),
        ("key.converter", json),
        ("value.converter", json),
    ];
    let pairs = base
        .iter()
        .chain(options)
        .map(|it| (it.0.to_owned(), it.1.to_owned()));
    let worker = WorkerPairs(vec![("bootstrap.servers".into(), "localhost:9092".into())]);
    let connector = source_from_pairs("test", pairs.collect(), &worker).unwrap();
    let columns = COLUMNS.map(|(name, pg_type, default, _)| ColumnFacts {
        pg_type: Arc::new(PgType {
            oid: Oid(0),
            schema: "pg_catalog".to_owned(),
            name: pg_type.to_owned(),
            kind: PgTypeKind::Base,
        }),
        not_null: name == "note",
        key: None,
        default: default.map(str::to_owned),
    });
    let mut builder = RecordBuilder::new(&connector, "run");
    let columns = columns.into();
    builder.bind(relation, &TableFacts { columns }).unwrap();
    builder
}

fn row(random: &mut fastrand::Rng) -> (Vec<u8>, Vec<Span>) {
    let mut bytes = Vec::new();
    let spans = COLUMNS.map(|(_, pg_type, _, values)| match random.u8(..8) {
        0 => Span::Null,
        1 if matches!(pg_type, "text" | "bytea" | "jsonb") => Span::Unchanged,
        _ => {
            let start = u32::try_from(bytes.len()).unwrap();
            bytes.extend(random.choice(values).unwrap().as_bytes());
            let end = u32::try_from(bytes.len()).unwrap();
            Span::Text { start, end }
        }
    });
    (bytes, spans.into())
}

fn records(
    builder: &mut RecordBuilder,
    change: Change<'_>,
    details: &Details<'_>,
) -> Result<Vec<Record<'static>>, String> {
    builder.count(&Event::Change(change));
    let converted = builder.convert_change_event(&Item::Change(change), details, NOW_US);
    let converted = converted.map_err(|poison| poison.to_string())?.into_owned();
    Ok(Vec::from_iter(
        converted.records.into_iter().map(|it| it.record),
    ))
}

const NOW_US: i64 = 1_800_000_000_654_321;

#[test]
fn the_template_writes_what_the_envelope_writes() {
    let mut random = crate::test_support::random::generator("template");
    let mut written = 0;
    let mut rejected = 0;
    for _ in 0..60 {
        let has_key = random.u8(..4) > 0;
        let columns = COLUMNS.map(|(name, ..)| Column {
            name: name.to_owned(),
            key: has_key && name == "id",
            type_oid: Oid(0),
            type_modifier: -1,
        });
        let relation = Arc::new(Relation {
            oid: Oid(7),
            name: TableName::new("public", "t"),
            replica_identity: b'd',
            columns: columns.into(),
        });
        let options = Vec::from_iter(OPTIONS.into_iter().filter(|_| random.bool()));
        let mut fast = builder(&options, &relation);
        let mut general = builder(&[&options, &NO_TEMPLATE[..]].concat(), &relation);
        let has_template =
            |it: &RecordBuilder| it.tables[0].changes.as_ref().unwrap().template.is_some();
        assert!(has_template(&fast) && !has_template(&general));
        for _ in 0..60 {
            let old = row(&mut random);
            let new = row(&mut random);
            let old = Tuple::new(&old.0, &old.1);
            let new = Tuple::new(&new.0, &new.1);
            let operations = [
                Operation::Read { new },
                Operation::Insert { new },
                Operation::Update { old: None, new },
                Operation::Update {
                    old: Some(old),
                    new,
                },
                Operation::Delete,
                Operation::Truncate,
            ];
            let operation = random.choice(operations).unwrap();
            let is_read = matches!(operation, Operation::Read { .. });
            let change = Change {
                relation: &relation,
                operation,
                lsn: Lsn::new(random.u64(1..1 << 50)).unwrap(),
                commit: (!is_read).then(|| CommitInfo {
                    xid: random.u32(..),
                    time_us: random.choice([999, NOW_US - 1_234_567, NOW_US]).unwrap(),
                }),
            };
            let origin = ReplicationOrigin {
                name: "other".to_owned(),
                lsn: 5,
            };
            let details = Details {
                deleted: Some(old),
                stream: None,
                has_unread_value: false,
                has_vanished_value: false,
                value_marks: Default::default(),
                previous_commit: Lsn::new(random.u64(..3)),
                origin: (random.u8(..10) == 0).then_some(&origin),
                snapshot: is_read.then_some(SnapshotRow {
                    place: [SnapshotPlace::LastOfTable, SnapshotPlace::Incremental]
                        [random.usize(..2)],
                    xid: FullXid::new(1 << 33),
                    time_us: Some(NOW_US - 7_654_321),
                }),
            };
            let expected = records(&mut general, change, &details);
            assert_eq!(
                records(&mut fast, change, &details),
                expected,
                "{options:?}"
            );
            let replaced = |builder: &mut RecordBuilder| builder.take_notices().values > 0;
            assert_eq!(replaced(&mut fast), replaced(&mut general));
            written += expected.as_ref().map_or(0, Vec::len);
            rejected += usize::from(expected.is_err());
        }
    }
    assert!(written > 2000 && rejected > 50, "{written} {rejected}");
}
