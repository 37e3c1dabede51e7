//! The rows of a snapshot, beside those that real Debezium publishes for the same signal.

use std::time::Duration;

use serde_json::{Value, json};

use super::super::json;
use super::without_rows;
use crate::support::connect::{self, Connect};
use crate::support::{Connector, Kafka, Postgres, Record, Scene, Walpost};

const JAVA: Duration = Duration::from_secs(180);

const TABLES: &str = r#"
    create type mood as enum ('sad', 'glad');
    create table orders (
        id int, region text, state text not null default 'new', mood mood, total numeric(9,2), rate float8,
        is_paid bool, day date, created timestamptz, due timestamp, token uuid, tags text[], body bytea,
        doc jsonb, primary key (region, id));
    insert into orders values (1, 'north', 'paid', 'sad', 12.34, 0.1, true, '2020-01-02', '2020-01-02Z',
        '2020-01-02 03:04:05.678901', gen_random_uuid(), '{a,NULL}', 'bytes', '{"n": 1}');
    insert into orders (id, region) values (2, 'east'), (3, 'east'), (4, 'west');
    create table signals (id varchar(42) primary key, type varchar(32) not null, data varchar(2048));
    create publication changes for table orders, signals"#;

const SIGNAL: &str = r#"insert into signals values ('1', 'execute-snapshot', '{"data-collections": ["public.orders"],
    "additional-conditions": [{"data-collection": "public.orders", "filter": "id < 4"}]}')"#;

/// A connector with its own slot, whose topics end in `writer`.
fn connector(scene: &mut Scene, writer: &str) -> Connector {
    let name = format!("{}_{writer}", scene.name);
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    for topic in ["public.orders", "public.signals", "transaction"] {
        (scene.kafka).create_topic(&format!("{}.{topic}.{writer}", scene.name), 1, &[]);
    }
    let router = "org.apache.kafka.connect.transforms.RegexRouter";
    let mut connector = without_rows(scene)
        .converters("schemas.enable", "true")
        .set("plugin.name", "pgoutput")
        .set("slot.name", &name)
        .set("publication.name", "changes")
        .set("publication.autocreate.mode", "disabled")
        .set("signal.data.collection", "public.signals")
        .set("incremental.snapshot.chunk.size", "2")
        .set("provide.transaction.metadata", "true")
        .set("extended.headers.enabled", "false")
        .set("transforms", "suffix")
        .set("transforms.suffix.type", router)
        .set("transforms.suffix.regex", "(.+)")
        .set("transforms.suffix.replacement", &format!("$1.{writer}"));
    connector.name = name;
    connector
}

/// Only the types remain of the version, the times and the position.
fn comparable(record: &Record) -> Value {
    let mut value = json(&record.value);
    let varying = ["ts_ms", "ts_us", "ts_ns", "version", "sequence"];
    for (parent, name) in ["/payload", "/payload/source"]
        .iter()
        .flat_map(|parent| varying.map(|name| (parent, name)))
    {
        if let Some(member) = value.pointer_mut(&format!("{parent}/{name}")) {
            *member = json!([member.is_number(), member.is_string()]);
        }
    }
    json!([record.key_text(), value.to_string(), record.headers])
}

#[test]
fn a_signal_gives_debeziums_records() {
    let mut scene = Scene::bare("same_signal", Postgres::shared(), Kafka::shared());
    scene.sql(TABLES);
    let [theirs, ours] = ["debezium", "walpost"].map(|writer| connector(&mut scene, writer));
    scene.sql(SIGNAL);
    let follow = |writer| scene.follow(&[&format!("{}.public.orders.{writer}", scene.name)]);
    let mut java = Connect::start(&connect::worker(&scene));
    java.create(&theirs);
    let expected = follow("debezium").within(3, JAVA).to_vec();
    java.kill();

    // Its slot has Debezium's watermarks too.
    let mut walpost = Walpost::start(&scene.worker(), &[&ours]);
    walpost.wait_log("incremental snapshot completed");
    let found = follow("walpost").complete().to_vec();
    walpost.stop();
    assert_eq!(
        Vec::from_iter(found.iter().map(comparable)),
        Vec::from_iter(expected.iter().map(comparable))
    );
}
