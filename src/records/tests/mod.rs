//! The module's interface: what is borrowed, what is dropped, what an error says.

mod avro;
mod forms;
mod large_documents;

use std::borrow::Cow;
use std::sync::Arc;

use super::{Dropped, Item, Notices, Outcome, RecordBuilder};
use crate::common::error::{Class, Failure};
use crate::common::lsn::{CommitInfo, Lsn};
use crate::common::table::{Oid, TableName};
use crate::config::{self, InvalidOp, source_from_pairs};
use crate::postgres::row::{Column, Span, Tuple};
use crate::source::row::{
    Change, ColumnFacts, LogicalMessage, Operation, PgType, PgTypeKind, Relation, TableFacts,
};

const COLUMNS: [(&str, &str); 6] = [
    ("id", "uuid"),
    ("aggregatetype", "varchar"),
    ("aggregateid", "varchar"),
    ("payload", "jsonb"),
    ("p", "int4"),
    ("n", "numeric"),
];

fn builder(more: &[(&str, &str)]) -> RecordBuilder {
    let base = [
        ("name", "orders"),
        (
            "connector.class",
            "io.debezium.connector.postgresql.PostgresConnector",
        ),
        ("plugin.name", "pgoutput"),
        ("database.hostname", "localhost"),
        ("database.dbname", "orders"),
        ("database.user", "orders"),
        ("database.password", "secret"),
        ("table.include.list", "public.outbox"),
        (
            "key.converter",
            "org.apache.kafka.connect.storage.StringConverter",
        ),
        (
            "value.converter",
            "org.apache.kafka.connect.storage.StringConverter",
        ),
        ("transforms", "outbox"),
        (
            "transforms.outbox.type",
            "io.debezium.transforms.outbox.EventRouter",
        ),
    ];
    let pairs = base
        .iter()
        .chain(more)
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    let worker = config::WorkerPairs(vec![(
        "bootstrap.servers".to_owned(),
        "localhost:9092".to_owned(),
    )]);
    let connector = source_from_pairs("test", pairs, &worker).unwrap();
    RecordBuilder::new(&connector, "run")
}

fn relation() -> Arc<Relation> {
    Arc::new(Relation {
        oid: Oid(7),
        name: TableName::new("public", "outbox"),
        replica_identity: b'd',
        columns: COLUMNS
            .iter()
            .map(|(name, _)| Column {
                name: (*name).to_owned(),
                key: *name == "id",
                type_oid: Oid(0),
                type_modifier: -1,
            })
            .collect(),
    })
}

fn facts() -> TableFacts {
    TableFacts {
        columns: COLUMNS
            .iter()
            .map(|(name, pg_type)| ColumnFacts {
                pg_type: Arc::new(PgType {
                    oid: Oid(0),
                    schema: "pg_catalog".to_owned(),
                    name: (*pg_type).to_owned(),
                    kind: PgTypeKind::Base,
                }),
                not_null: *name == "id",
                key: (*name == "id").then_some(0),
                default: None,
            })
            .collect(),
    }
}

/// A row of the table; NULL for what is not given.
fn row(cells: &[&str]) -> (Vec<u8>, Vec<Span>) {
    let mut bytes = Vec::new();
    let mut spans = Vec::new();
    for cell in cells {
        let start = u32::try_from(bytes.len()).unwrap();
        bytes.extend(cell.as_bytes());
        let end = u32::try_from(bytes.len()).unwrap();
        spans.push(Span::Text { start, end });
    }
    spans.resize(COLUMNS.len(), Span::Null);
    (bytes, spans)
}

fn change<'a>(relation: &'a Arc<Relation>, operation: Operation<'a>) -> Change<'a> {
    Change {
        relation,
        operation,
        lsn: Lsn::new(0x10).unwrap(),
        commit: Some(CommitInfo {
            xid: 1,
            time_us: 1_700_000_000_123_456,
        }),
    }
}

const ROW: [&str; 4] = ["id-1", "Order", "key-1", "{\"n\": 1}"];

#[test]
fn a_plain_record_is_slices_of_the_row() {
    let mut builder = builder(&[(
        "transforms.outbox.table.fields.additional.placement",
        "aggregatetype:header:t",
    )]);
    let relation = relation();
    builder.bind(&relation, &facts()).unwrap();
    let (bytes, spans) = row(&ROW);
    let new = Tuple::new(&bytes, &spans);
    let change = change(&relation, Operation::Insert { new });
    let Ok(Outcome::Record(record)) = builder.route(&change, 5) else {
        panic!("a record was expected")
    };
    assert!(matches!(record.topic, Cow::Borrowed("outbox.event.Order")));
    assert!(matches!(record.key, Some(Cow::Borrowed(b"key-1"))));
    assert!(matches!(record.value, Some(Cow::Borrowed(b"{\"n\": 1}"))));
    assert!(!record.headers.spilled());
    assert!(record.headers.iter().all(|header| {
        matches!(
            (&header.name, &header.value),
            (Cow::Borrowed(_), Some(Cow::Borrowed(_)))
        )
    }));
    assert_eq!(record.timestamp_ms, Some(1_700_000_000_123));
}

#[test]
fn only_inserted_rows_are_events() {
    let mut builder = builder(&[("transforms.outbox.table.op.invalid.behavior", "error")]);
    let relation = relation();
    builder.bind(&relation, &facts()).unwrap();
    let (bytes, spans) = row(&ROW);
    let new = Tuple::new(&bytes, &spans);
    for (operation, expected) in [
        (
            Operation::Update { old: None, new },
            Dropped::Update(InvalidOp::Error),
        ),
        (Operation::Delete, Dropped::Delete),
        (Operation::Truncate, Dropped::Truncate),
    ] {
        match builder.route(&change(&relation, operation), 5) {
            Ok(Outcome::Dropped(dropped)) => assert_eq!(dropped, expected),
            other => panic!("{operation:?} became {other:?}"),
        }
    }
}

#[test]
fn an_update_of_the_key_is_a_new_event_that_names_the_old_key() {
    let mut builder = builder(&[]);
    let relation = relation();
    builder.bind(&relation, &facts()).unwrap();
    let (old_bytes, old_spans) = row(&["id-0"]);
    let (bytes, spans) = row(&ROW);
    let operation = Operation::Update {
        old: Some(Tuple::new(&old_bytes, &old_spans)),
        new: Tuple::new(&bytes, &spans),
    };
    let Ok(Outcome::Record(record)) = builder.route(&change(&relation, operation), 5) else {
        panic!("a record was expected")
    };
    let names: Vec<&str> = record.headers.iter().map(|header| &*header.name).collect();
    assert_eq!(names, ["__debezium.oldkey", "id"]);
    assert_eq!(
        record.headers[0].value.as_deref(),
        Some(&b"{\"id\":\"id-0\"}"[..])
    );
}

#[test]
fn poison_names_the_event_and_hides_its_content() {
    let mut builder = builder(&[(
        "transforms.outbox.table.fields.additional.placement",
        "p:partition",
    )]);
    let relation = relation();
    builder.bind(&relation, &facts()).unwrap();
    let cells = ["id-1", "Order", "secret-key", "secret-payload", "-7"];
    let (bytes, spans) = row(&cells);
    let new = Tuple::new(&bytes, &spans);
    let poison = builder
        .route(&change(&relation, Operation::Insert { new }), 5)
        .unwrap_err();
    let text = poison.to_string();
    assert!(text.starts_with("route event \"id-1\" of table public.outbox at 0/10: "));
    assert!(!text.contains("secret"), "{text}");
    assert_eq!(Failure::from(poison).class(), Class::Poison);
}

/// The reason why one event with this payload is refused, after others.
fn refused(builder: &mut RecordBuilder, payloads: &[&str]) -> String {
    let relation = relation();
    builder.bind(&relation, &facts()).unwrap();
    let mut route = |payload: &&str| {
        let (bytes, spans) = row(&["id-1", "Order", "key-1", payload, "1"]);
        let new = Tuple::new(&bytes, &spans);
        let routed = builder.route(&change(&relation, Operation::Insert { new }), 5);
        routed.err().map(|poison| poison.reason)
    };
    let (last, others) = payloads.split_last().unwrap();
    assert!(others.iter().all(|payload| route(payload).is_none()));
    route(last).expect("the last is refused")
}

#[test]
fn a_payload_that_cannot_be_expanded_is_said_to_be_an_array() {
    let expand = ("transforms.outbox.table.expand.json.payload", "true");
    let json = "org.apache.kafka.connect.json.JsonConverter";
    let placement = "transforms.outbox.table.fields.additional.placement";
    for place in ["p:header", "p:envelope"] {
        let properties = [expand, ("value.converter", json), (placement, place)];
        let reason = refused(&mut builder(&properties), &["[1, 2]"]);
        assert!(reason.contains("array at the top"), "{reason}");
    }
}

#[test]
fn a_payload_of_another_shape_than_its_version_s_first_is_told_of_the_version() {
    let mut builder = builder(&[
        ("transforms.outbox.table.expand.json.payload", "true"),
        (
            "transforms.outbox.table.fields.additional.placement",
            "id:envelope",
        ),
        ("transforms.outbox.table.field.event.schema.version", "p"),
    ]);
    let reason = refused(&mut builder, &["{\"n\": 1}", "{\"n\": \"one\"}"]);
    assert!(reason.contains("own version in column \"p\""), "{reason}");
}

#[test]
fn what_is_published_as_null_is_noticed() {
    let mut builder = builder(&[
        (
            "transforms.outbox.table.fields.additional.placement",
            "n:header",
        ),
        ("event.converting.failure.handling.mode", "warn"),
    ]);
    let relation = relation();
    builder.bind(&relation, &facts()).unwrap();
    let (bytes, spans) = row(&["id-1", "Order", "key-1", "{}", "1", "NaN"]);
    let new = Tuple::new(&bytes, &spans);
    assert!(matches!(
        builder.route(&change(&relation, Operation::Insert { new }), 5),
        Ok(Outcome::Record(_))
    ));
    let notices = builder.take_notices();
    assert_eq!(notices.kept.len(), 1);
    assert_eq!(&*notices.kept[0].column, "n");
    assert_eq!(notices.kept[0].event_id.as_deref(), Some("id-1"));
    assert_eq!(builder.take_notices(), Notices::default());
}

#[test]
fn a_table_is_read_as_it_was_last_described() {
    let mut builder = builder(&[]);
    builder.bind(&relation(), &facts()).unwrap();
    let mut changed = (*relation()).clone();
    let mut facts = facts();
    changed.columns.swap(2, 3);
    facts.columns.swap(2, 3);
    let relation = Arc::new(changed);
    builder.bind(&relation, &facts).unwrap();
    let (bytes, spans) = row(&["id-1", "Order", "{}", "key-1"]);
    let new = Tuple::new(&bytes, &spans);
    let Ok(Outcome::Record(record)) =
        builder.route(&change(&relation, Operation::Insert { new }), 5)
    else {
        panic!("a record was expected")
    };
    assert_eq!(record.key.as_deref(), Some(&b"key-1"[..]));
}

#[test]
fn rows_and_facts_that_do_not_belong_together_are_refused() {
    let mut builder = builder(&[]);
    let relation = relation();
    let short = TableFacts {
        columns: Vec::new(),
    };
    assert_eq!(
        builder.bind(&relation, &short).unwrap_err().class(),
        Class::Internal
    );
    assert!(
        builder
            .route(&change(&relation, Operation::Delete), 5)
            .is_err()
    );
}

#[test]
fn an_emitted_payload_stays_text_unless_a_transform_needs_its_members() {
    const DECODE: &str =
        "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    const PAYLOAD: &str = r#"{"id": 4711, "state": "paid"}"#;
    let extract = "org.apache.kafka.connect.transforms.ExtractField$Value";
    let elsewhere = [
        ("predicates", "p"),
        (
            "predicates.p.type",
            "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        ),
        ("predicates.p.pattern", "legacy"),
        ("transforms.t.predicate", "p"),
    ];
    let extracting = |field| {
        vec![
            ("transforms", "d,outbox,t"),
            ("transforms.t.type", extract),
            ("transforms.t.field", field),
        ]
    };
    let envelope = [(
        "transforms.outbox.table.fields.additional.placement",
        "type:envelope",
    )];
    let other_router = [
        ("transforms", "d,t,outbox"),
        (
            "transforms.t.type",
            "io.debezium.transforms.outbox.EventRouter",
        ),
        ("transforms.t.table.field.event.payload", "data"),
    ];
    for (chain, expected) in [
        ([&extracting("payload")[..], &envelope].concat(), PAYLOAD),
        ([&extracting("state")[..], &elsewhere].concat(), PAYLOAD),
        ([&other_router[..], &elsewhere].concat(), PAYLOAD),
        (extracting("state"), "paid"),
    ] {
        let content = format!(
            r#"{{"id":"1","type":"T","aggregateid":"k","aggregatetype":"o","payload":{PAYLOAD},"walpost_tombstone":false}}"#
        );
        let message = Item::Message(LogicalMessage {
            transactional: true,
            prefix: "outbox",
            content: content.as_bytes(),
            lsn: Lsn::new(0x10).unwrap(),
            commit: None,
        });
        let mut builder = builder(&[&chain[..], &[("transforms.d.type", DECODE)]].concat());
        let Ok(Outcome::Record(record)) = builder.record_of(&message, 0) else {
            panic!("no record with {chain:?}")
        };
        assert_eq!(record.value.as_deref(), Some(expected.as_bytes()));
    }
}

#[test]
fn a_message_that_nobody_decodes_is_not_routed() {
    let mut builder = builder(&[("message.prefix.include.list", "outbox")]);
    let mut message = LogicalMessage {
        transactional: true,
        prefix: "other",
        content: b"{}",
        lsn: Lsn::new(1).unwrap(),
        commit: None,
    };
    for (prefix, expected) in [("other", Dropped::Prefix), ("outbox", Dropped::NotRouted)] {
        message.prefix = prefix;
        match builder.message(&message, 5) {
            Ok(Outcome::Dropped(dropped)) => assert_eq!(dropped, expected),
            other => panic!("{prefix} became {other:?}"),
        }
    }
}
