//! Change events in Avro, beside real Debezium with Apicurio's converter. Both read the same WAL, so
//! their records differ only in the version, the previous commit and the processing time.

use std::time::Duration;

use serde_json::{Value, json};

use super::decoded;
use crate::changes;
use crate::support::connect::{self, Connect};
use crate::support::registry::{APICURIO_API, CONFLUENT_API, Registry, installed};
use crate::support::services::DEBEZIUM_VERSION;
use crate::support::{Connector, Kafka, Postgres, Record, Scene, Walpost, consumer, http, wait};

const LONG: Duration = Duration::from_secs(240);

const TABLES: &str = "
    create type mood as enum ('sad', 'glad');
    create table orders (
        id serial primary key, state text not null default 'new', mood mood not null, small int2,
        total numeric(9,2) not null default 1.5, rate numeric, share numeric, day date,
        created timestamptz not null default now(), due timestamp, token uuid not null,
        tags text[], body bytea, doc jsonb);
    create table log (line text);
    alter table log replica identity full;
    create publication changes for table orders, log";

const CHANGES: &str = r#"
    insert into orders values (1, 'paid', 'sad', 2, 12.34, 0.50, null, '2020-01-02', '2020-01-02Z',
        '2020-01-02 03:04:05.678901', gen_random_uuid(), '{a,NULL}', 'bytes', '{"n": 1}');
    update orders set small = null;
    update orders set id = 2;
    delete from orders;
    truncate orders;
    insert into log values ('a'); update log set line = null; delete from log"#;

/// Each topic, with its number of records.
const TOPICS: [(&str, usize); 4] = [
    ("public.orders", 8),
    ("public.log", 4),
    ("message", 1),
    ("transaction", 4),
];

/// The schema and the Avro data of a key or a value.
type Part = Option<(String, Vec<u8>)>;

#[test]
fn change_events_have_debeziums_schemas_and_bytes() {
    let registry = Registry::shared();
    let mut scene = Scene::bare(
        "avro_changes",
        Postgres::shared_at_least(14),
        Kafka::shared(),
    );
    scene.sql(TABLES);
    let debezium = connector(&mut scene, "debezium").apicurio_avro(registry.port);
    let ours = connector(&mut scene, "apicurio").apicurio_avro(registry.port);
    let confluent = connector(&mut scene, "confluent").confluent_avro(registry.port);
    let latest = (connector(&mut scene, "latest").confluent_avro(registry.port))
        .converters("auto.register.schemas", "false")
        .converters("use.latest.version", "true");
    scene.sql(CHANGES);
    scene.sql("select pg_logical_emit_message(true, 'prefix', 'content')");

    let worker = connect::worker(&scene);
    let converter = installed("apicurio-converter-2.6.13.Final");
    let plugins = format!("{},{}", worker.get("plugin.path"), converter.display());
    let mut connect = Connect::start(&worker.set("plugin.path", &plugins));
    connect.create(&debezium);
    let expected = TOPICS.map(|topic| records(&scene, "debezium", topic));
    connect.kill();
    for ((topic, _), records) in TOPICS.iter().zip(&expected) {
        for (side, part) in ["key", "value"].iter().zip(parts(&records[0])) {
            let Some((schema, _)) = part else { continue };
            let subject = format!("{}.{topic}.latest-{side}", scene.name);
            registry.register(&subject, &serde_json::from_str(&schema).unwrap());
        }
    }

    let mut walpost = Walpost::start(&scene.worker(), &[&ours, &confluent, &latest]);
    for writer in ["apicurio", "confluent", "latest"] {
        for (topic, expected) in TOPICS.into_iter().zip(&expected) {
            // Debezium's END record of the message has the address of a Java object.
            let count = topic.1 - usize::from(topic.0 == "transaction");
            for (found, expected) in records(&scene, writer, topic)
                .iter()
                .zip(&expected[..count])
            {
                let place = format!("{} at {}", found.topic, found.kafka_offset);
                assert_eq!(
                    comparable(found, writer),
                    comparable(expected, writer),
                    "{place}"
                );
            }
        }
    }

    let read = decoded(&records(&scene, "confluent", TOPICS[0]));
    let summary = |it: &Value| json!([it[0]["id"], it[1]["op"], it[1]["before"]["state"]]);
    assert_eq!(
        json!(
            read.as_array()
                .unwrap()
                .iter()
                .map(summary)
                .collect::<Vec<_>>()
        ),
        json!([
            [1, "c", null],
            [1, "u", null],
            [1, "d", "new"],
            [1, null, null],
            [2, "c", null],
            [2, "d", "new"],
            [2, null, null],
            [null, "t", null]
        ])
    );

    // A row of an incremental snapshot has the schemas and the values of the streamed one.
    scene.sql(CHANGES.split(';').next().unwrap());
    let (path, headers) = (
        format!("/connectors/{}/snapshots", confluent.name),
        [("content-type", "application/json")],
    );
    let body = r#"{"tables": ["public.orders"]}"#;
    http::send(walpost.port(), "POST", &path, &headers, body).unwrap();
    let both = records(&scene, "confluent", ("public.orders", 10)).split_off(8);
    let schemas = |record| parts(record).map(|part| part.unwrap().0);
    assert_eq!(schemas(&both[1]), schemas(&both[0]));
    let read = decoded(&both);
    assert_eq!(read[1][1]["source"]["snapshot"], "incremental");
    assert_eq!(read[1][1]["after"], read[0][1]["after"]);
}

/// A connector with its own slot, whose topics end in `writer`.
fn connector(scene: &mut Scene, writer: &str) -> Connector {
    let name = format!("{}_{writer}", scene.name);
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    for (topic, _) in TOPICS {
        (scene.kafka).create_topic(&format!("{}.{topic}.{writer}", scene.name), 1, &[]);
    }
    let mut connector = changes::connector(scene)
        .without("key.converter.schemas.enable")
        .without("value.converter.schemas.enable")
        .set("plugin.name", "pgoutput")
        .set("slot.name", &name)
        .set("publication.name", "changes")
        .set("publication.autocreate.mode", "disabled")
        .set("table.include.list", "public.orders,public.log")
        .set("snapshot.mode", "no_data")
        .set("skipped.operations", "none")
        .set("provide.transaction.metadata", "true")
        .set("extended.headers.enabled", "false")
        .set("transforms", "suffix")
        .set(
            "transforms.suffix.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.suffix.regex", "(.+)")
        .set("transforms.suffix.replacement", &format!("$1.{writer}"));
    connector.name = name;
    connector
}

fn records(scene: &Scene, writer: &str, (topic, count): (&str, usize)) -> Vec<Record> {
    let topic = format!("{}.{topic}.{writer}", scene.name);
    let mut tail = scene.follow(&[&topic]);
    wait::until(&topic, LONG, || tail.now().len() >= count);
    let records = consumer::read(&scene.kafka.bootstrap(), &[&topic]);
    assert_eq!(records.len(), count, "{topic}");
    records
}

/// The key and the value, in Apicurio's or Confluent's framing.
fn parts(record: &Record) -> [Part; 2] {
    let registry = Registry::shared();
    let number = |bytes: &[u8]| bytes.iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
    [("key", &record.key), ("value", &record.value)].map(|(side, bytes)| {
        let bytes = bytes.as_ref()?;
        let name = format!("apicurio.{side}.globalId");
        let Some((_, id)) = record.headers.iter().find(|(header, _)| *header == name) else {
            let found = registry.get(&format!(
                "{CONFLUENT_API}/schemas/ids/{}",
                number(&bytes[..5])
            ));
            return Some((
                found["schema"].as_str().unwrap().to_owned(),
                bytes[5..].to_vec(),
            ));
        };
        let path = format!(
            "{APICURIO_API}/ids/globalIds/{}",
            number(id.as_ref().unwrap())
        );
        Some((registry.call("GET", &path, ""), bytes.clone()))
    })
}

/// What must be equal in Debezium's record and that of `writer`.
fn comparable(record: &Record, writer: &str) -> Value {
    let parts = parts(record).map(|part| {
        part.map(|(schema, data)| {
            // Only Apicurio's API returns the text as it was registered.
            let schema = match writer {
                "apicurio" => json!(schema),
                _ => serde_json::from_str(&schema).unwrap(),
            };
            json!([schema, steady(&record.topic, &data)])
        })
    });
    let headers = (record.headers.iter())
        .filter(|(name, _)| writer == "apicurio" || !name.starts_with("apicurio."))
        .map(|(name, value)| json!([name, value.as_ref().filter(|_| !name.ends_with("globalId"))]));
    json!([parts, headers.collect::<Vec<_>>()])
}

/// The data, escaped, without what differs between two readers of one change.
fn steady(topic: &str, data: &[u8]) -> String {
    let find = |data: &[u8], text: &[u8]| data.windows(text.len()).position(|it| it == text);
    let version = find(data, b"walpost-").or_else(|| find(data, DEBEZIUM_VERSION.as_bytes()));
    let Some(version) = version else {
        return data.escape_ascii().to_string();
    };
    let after = |text: &[u8]| version + find(&data[version..], text).unwrap();
    let sequence = find(data, b"[null,").unwrap_or_else(|| after(b"[\""));
    // A message has one processing time after its operation, a row has three at its end. With their
    // union branches, they take 7, 9 and 10 bytes.
    let (start, end) = if topic.contains(".message.") {
        (&data[..2], data.len())
    } else {
        (&data[..version - 1], data.len() - 26)
    };
    let kept = [
        start,
        &data[after(b"postgresql")..sequence - 1],
        &data[after(b",\"")..end],
    ];
    kept.join(&b' ').escape_ascii().to_string()
}
