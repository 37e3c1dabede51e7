//! Rows with any text in columns of every type, through the router and both converters: a record,
//! or a verdict, never a panic.
#![no_main]

use std::sync::{LazyLock, Mutex};

use libfuzzer_sys::fuzz_target;
use walpost::testing::{OutboxColumn, OutboxRouter};

/// Name, type and its oid; those after the payload go into the envelope.
const COLUMNS: [(&str, &str, u32); 27] = [
    ("id", "text", 25),
    ("aggregatetype", "text", 25),
    ("aggregateid", "text", 25),
    ("type", "text", 25),
    ("payload", "json", 114),
    ("c1", "numeric", 1700),
    ("c2", "timestamptz", 1184),
    ("c3", "timestamp", 1114),
    ("c4", "date", 1082),
    ("c5", "time", 1083),
    ("c6", "timetz", 1266),
    ("c7", "interval", 1186),
    ("c8", "bytea", 17),
    ("c9", "int8", 20),
    ("c10", "float8", 701),
    ("c11", "bool", 16),
    ("c12", "uuid", 2950),
    ("c13", "point", 600),
    ("c14", "bit", 1560),
    ("c15", "money", 790),
    ("c16", "int4", 23),
    ("c17", "jsonb", 3802),
    ("c18", "geometry", EXTENSION),
    ("c19", "vector", EXTENSION),
    ("c20", "halfvec", EXTENSION),
    ("c21", "sparsevec", EXTENSION),
    ("c22", "geography", EXTENSION),
];

/// Stands for the OID of an extension's type.
const EXTENSION: u32 = 16_384;

/// One router for each way to write a value.
static ROUTERS: LazyLock<Mutex<[OutboxRouter; 2]>> =
    LazyLock::new(|| Mutex::new(["true", "false"].map(router)));

fn router(schemas: &str) -> OutboxRouter {
    let placement: Vec<String> = COLUMNS[5..]
        .iter()
        .map(|(name, _, _)| format!("{name}:envelope"))
        .collect();
    let placement = placement.join(",");
    let pairs = [
        ("name", "fuzz"),
        ("database.hostname", "localhost"),
        ("database.user", "fuzz"),
        ("database.password", "fuzz"),
        ("database.dbname", "fuzz"),
        ("table.include.list", "public.outbox"),
        ("transforms", "outbox"),
        (
            "transforms.outbox.type",
            "io.debezium.transforms.outbox.EventRouter",
        ),
        ("transforms.outbox.table.expand.json.payload", "true"),
        ("transforms.outbox.table.field.event.headers", "c17"),
        (
            "transforms.outbox.table.fields.additional.placement",
            &placement,
        ),
        (
            "value.converter",
            "org.apache.kafka.connect.json.JsonConverter",
        ),
        ("value.converter.schemas.enable", schemas),
    ];
    let columns = COLUMNS.map(|(name, type_name, type_oid)| OutboxColumn {
        name,
        type_name,
        type_oid,
        type_modifier: -1,
        not_null: false,
    });
    OutboxRouter::new(&pairs, &columns)
}

// The input is the columns' texts, one after the other, with a zero byte between them; a column
// that holds one byte 0xff is NULL, and so are those that are missing.
fuzz_target!(|bytes: &[u8]| {
    // pgoutput's Insert message.
    let mut message = vec![b'I', 0, 0, 0x40, 0, b'N', 0, COLUMNS.len() as u8];
    let mut texts = bytes.split(|byte| *byte == 0);
    for _ in COLUMNS {
        match texts.next() {
            None | Some([0xff]) => message.push(b'n'),
            Some(text) => {
                message.push(b't');
                message.extend((text.len() as u32).to_be_bytes());
                message.extend(text);
            }
        }
    }
    for router in ROUTERS.lock().expect("no earlier panic").iter_mut() {
        router.route(&message);
    }
});
