//! An outbox without a table: `walpost_emit` from `sql/message.sql`.

use crate::support::scene::{OUTBOX, file};
use crate::support::{Connector, Record, Scene, Walpost};

const RELEASED: &str = include_str!("../../releases/7c7bee3/sql/message.sql");

fn scene(encoding: &str) -> Scene {
    let mut scene = Scene::since(14, "messages");
    let database = format!("{}_encoded", scene.name);
    let create = scene.postgres.create_database_sql(&database);
    scene.sql(&format!(
        "{create} template template0 encoding '{encoding}' locale 'C'"
    ));
    scene.reconnect_to(&database);
    scene.name = database;
    scene.sql(OUTBOX);
    scene.create_slot();
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    scene
}

fn connector(scene: &Scene) -> Connector {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    scene
        .connector()
        .set("transforms", "decode,outbox")
        .set("transforms.decode.type", decode)
}

fn published(scene: &Scene, connector: &Connector, count: usize) -> Vec<Record> {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    let records = scene.tail("order").at_least(count).to_vec();
    walpost.stop();
    records
}

#[test]
fn a_message_becomes_the_same_record_as_a_row() {
    let documents = [
        r#"'{"id": 4711, "state": "payé", "none": null, "empty": [], "": {}}'"#,
        r#"'{"prices": [10, 10.5, 1.10, 123456789012345678901234567890]}'"#,
        r#"'[1, "a"]'"#,
        "'1.50'",
    ];
    let others = [r#"'"text"'"#, "'null'", "NULL"];
    for encoding in ["UTF8", "LATIN1"] {
        let mut scene = scene(encoding);
        let mut count = 0;
        for (function, payloads) in [
            (RELEASED.to_owned(), documents.to_vec()),
            (file("message.sql"), [&documents[..], &others].concat()),
        ] {
            scene.sql(&function);
            for payload in payloads {
                scene.sql(&format!(
                    "insert into outbox (id, aggregatetype, aggregateid, payload)
                     values (walpost_emit('order', 'Müller', 'T', {payload}), 'order', 'Müller', {payload})"
                ));
                count += 2;
            }
        }
        for pair in published(&scene, &connector(&scene), count).chunks(2) {
            let content = |it: &Record| (it.key.clone(), it.value.clone(), it.headers.clone());
            assert_eq!(
                content(&pair[0]),
                content(&pair[1]),
                "{encoding}: {}",
                pair[0].value_text()
            );
            assert_eq!(pair[0].key_text(), "Müller");
        }
    }
}

#[test]
fn a_message_that_cannot_be_converted_to_utf_8_is_poison() {
    let mut scene = scene("EUC_JP");
    for function in [&file("message.sql"), RELEASED] {
        scene.sql(function);
        scene.sql("select walpost_emit('order', '注文', 'T', '{}')");
    }
    Walpost::start(&scene.worker(), &[&connector(&scene)]).expect_exit(4, &["not valid UTF-8"]);
    let records = scene.records("order");
    assert_eq!(
        records.iter().map(Record::key_text).collect::<Vec<_>>(),
        ["注文"]
    );
}

#[test]
fn converters_and_transforms_that_need_a_struct_still_get_one() {
    let mut scene = scene("UTF8");
    let json = connector(&scene)
        .set(
            "value.converter",
            "org.apache.kafka.connect.json.JsonConverter",
        )
        .set("value.converter.schemas.enable", "false");
    let extracting = connector(&scene)
        .set("transforms", "decode,outbox,field")
        .set(
            "transforms.field.type",
            "org.apache.kafka.connect.transforms.ExtractField$Value",
        )
        .set("transforms.field.field", "state");
    let mut count = 0;
    for (connector, expected) in [(json, r#"{"state":"paid"}"#), (extracting, "paid")] {
        for function in [RELEASED, &file("message.sql")] {
            scene.sql(function);
            scene.sql(r#"select walpost_emit('order', '1', 'T', '{"state": "paid"}')"#);
        }
        count += 2;
        for record in &published(&scene, &connector, count)[count - 2..] {
            assert_eq!(record.value_text(), expected);
        }
    }
}

#[test]
fn an_error_about_a_message_names_no_table() {
    let mut scene = scene("UTF8");
    scene.sql(&file("message.sql"));
    scene.event("k", 1);
    scene.sql("select walpost_emit('order', 'k', 'T', jsonb_build_array(repeat('x', 5000)))");
    let connector = connector(&scene).set("producer.override.max.request.size", "3000");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.expect_exit(4, &[&scene.topic("order")]);
    let log = walpost.log();
    assert!(!log.contains("table public.outbox: "), "{log}");
}
