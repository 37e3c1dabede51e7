//! `table.field.event.headers`, and tables without a key column.

use serde_json::{Value, json};

use crate::support::command::{PAYLOAD_MARKER, run_files};
use crate::support::manual::snippet;
use crate::support::outbox::{Outbox, counts};
use crate::support::{Connector, Record, Scene, Walpost};

const OPTION: &str = "table.field.event.headers";
const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// In the order in which `jsonb` keeps members.
const OBJECT: &str = r#"{"a": "é \"q\"\n", "b": 1.10, "c": 123456789012345678901234567890, "d": true, "e": null, "f": {"g": [1, "h"]}, "i": ""}"#;
const HEADERS: [(&str, Option<&str>); 7] = [
    ("a", Some("é \"q\"\n")),
    ("b", Some("1.10")),
    ("c", Some("123456789012345678901234567890")),
    ("d", Some("true")),
    ("e", None),
    ("f", Some(r#"{"g": [1, "h"]}"#)),
    ("i", Some("")),
];

/// A scene whose outbox has the column `headers`, and whose topic keeps all records in order.
fn scene(column_type: &str) -> (Scene, Connector) {
    let mut scene = Scene::since(14, "headers");
    scene.sql(&format!("alter table outbox add headers {column_type}"));
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let sample = snippet("docs/routing.md", &format!("transforms.outbox.{OPTION}="));
    let connector = scene.connector().set_lines(&sample);
    (scene, connector)
}

fn insert(scene: &mut Scene, headers: &str) {
    scene.sql(&format!(
        "insert into outbox (aggregatetype, payload, headers) values ('order', '1', $${headers}$$)"
    ));
}

/// The headers after `id`.
#[track_caller]
fn members(record: &Record) -> Vec<(&str, Option<&str>)> {
    assert_eq!(record.headers[0].0, "id");
    let others = record.headers[1..].iter();
    let text = |bytes| str::from_utf8(bytes).unwrap();
    others
        .map(|(name, value)| (name.as_str(), value.as_deref().map(text)))
        .collect()
}

#[test]
fn members_become_headers_in_snapshot_stream_and_preview_without_a_key_column() {
    for (column_type, converter) in [
        ("jsonb", None),
        ("json", Some(JSON_CONVERTER)),
        ("text", None),
    ] {
        let (mut scene, connector) = scene(column_type);
        scene.sql("alter table outbox drop aggregateid");
        let mut connector = connector.router("table.field.event.key", "");
        if let Some(converter) = converter {
            connector =
                (connector.set("header.converter", converter)).set("key.converter", converter);
        }
        insert(&mut scene, OBJECT);
        let preview = run_files(
            &["preview", "--format", "json"],
            &scene.worker(),
            &[&connector],
        );
        let preview: Value = serde_json::from_str(&preview.expect(0).stdout).unwrap();
        let expected = HEADERS.map(|(name, value)| json!({"name": name, "value": value}));
        assert_eq!(preview["headers"].as_array().unwrap()[1..], expected);

        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        walpost.wait_streaming();
        for headers in [OBJECT, r#"{"z": 1, "y": 2, "z": 3}"#, "{}", "null"] {
            insert(&mut scene, headers);
        }
        scene.sql("insert into outbox (aggregatetype) values ('order')");
        let records = scene.tail("order").at_least(6).to_vec();
        walpost.stop();
        assert_eq!(members(&records[0]), HEADERS);
        assert_eq!(members(&records[1]), HEADERS);
        assert_eq!(members(&records[2]), [("y", Some("2")), ("z", Some("3"))]);
        assert!(records[3..].iter().all(|record| members(record).is_empty()));
        assert!(records.iter().all(|record| record.key.is_none()));
        let verify = ["verify", "--all", "--format", "json"];
        let verified = run_files(&verify, &scene.worker(), &[&connector]).expect(0);
        assert_eq!(
            counts(&serde_json::from_str(&verified.stdout).unwrap()),
            "published 6"
        );
    }
}

#[test]
fn an_invalid_object_is_poison_and_its_dead_letter_keeps_the_column() {
    let (mut scene, connector) = scene("text");
    let invalid = [
        format!(r#"["{PAYLOAD_MARKER}"]"#),
        format!(r#""{PAYLOAD_MARKER}""#),
        format!(r#"{{"a": {PAYLOAD_MARKER}}}"#),
        format!(r#"{{}} {PAYLOAD_MARKER}"#),
        format!(r#"{{"id\u0000{PAYLOAD_MARKER}": 1}}"#),
        format!(r#"{{"a": "\ud800{PAYLOAD_MARKER}"}}"#),
    ];
    let connector = connector.on_existing_slot();
    scene.create_slot();
    insert(&mut scene, " ");
    invalid.iter().for_each(|text| insert(&mut scene, text));
    Walpost::start(&scene.worker(), &[&connector])
        .allowing("route event")
        .expect_exit(4, &["headers", "not a JSON object"]);

    let tolerant = (connector.set("errors.tolerance", "all"))
        .set("errors.deadletterqueue.topic.name", &scene.topic("dead"));
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload, headers)
         values ('no topic', 'k', '1', $${OBJECT}$$)"
    ));
    let mut walpost = Walpost::start(&scene.worker(), &[&tolerant]).allowing("dead-letter topic");
    scene.tail("dead").at_least(invalid.len() + 1);
    walpost.stop();
    assert!(!walpost.log().contains(PAYLOAD_MARKER));
    let fixed = tolerant.router("route.topic.replacement", &scene.topic("order"));
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&fixed]).expect(4);
    let records = scene.records("order");
    assert_eq!(
        Vec::from_iter(records.iter().map(members)),
        [&[][..], &HEADERS]
    );
}

#[test]
fn a_member_never_replaces_a_header_so_recovery_and_verify_find_the_event() {
    let mut outbox = Outbox::new("headers").with_faults();
    outbox.connector = (outbox.connector.router(OPTION, "meta")).router(
        "table.fields.additional.placement",
        "type:header,version:header",
    );
    outbox.scene.sql(&format!(
        r#"alter table outbox add meta jsonb
           default '{{"id": "{PAYLOAD_MARKER}", "type": "T", "version": 1, "tenant": "t"}}'"#
    ));
    outbox.deliver(1..=1);
    outbox.scene.drop_slot();
    outbox.insert([4, 7]);
    let mut walpost = outbox.start();
    outbox.scene.tail("order").at_least(3);
    walpost.stop();
    let mut warnings = walpost.complaints();
    warnings.retain(|line| line.contains("member of the headers column"));
    let warns_of = |name: &str| {
        warnings
            .iter()
            .any(|line| line.contains(&format!(r#""header":"{name}""#)))
    };
    assert_eq!(
        ["id", "type", "version"].map(warns_of),
        [true, false, true],
        "{}",
        walpost.log()
    );
    assert!(!walpost.log().contains(PAYLOAD_MARKER));
    for (record, version) in outbox.scene.records("order").iter().zip(["1", "4", "7"]) {
        let expected = [("type", "T"), ("version", version), ("tenant", "t")];
        assert_eq!(
            members(record),
            expected.map(|(name, value)| (name, Some(value)))
        );
    }
    assert_eq!(counts(&outbox.json(&["verify", "--all"], 0)), "published 3");
}

#[test]
fn a_logical_message_may_have_the_member() {
    let (mut scene, connector) = scene("jsonb");
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let connector =
        (connector.set("transforms", "decode,outbox")).set("transforms.decode.type", decode);
    scene.create_slot();
    let object = r#"{"b": 1.10, "e": null, "s": "t"}"#;
    for member in [
        format!(r#", "headers": {object}"#),
        format!(r#", "headers": {}"#, json!(object)),
        String::new(),
        r#", "headers": 5"#.to_owned(),
    ] {
        scene.sql(&format!(
            r#"select pg_logical_emit_message(true, 'outbox',
               $${{"id": "1", "aggregatetype": "order", "aggregateid": "k", "payload": "p"{member}}}$$)"#
        ));
    }
    Walpost::start(&scene.worker(), &[&connector])
        .allowing("route an event")
        .expect_exit(4, &["not a JSON object"]);
    let expected = [("b", Some("1.10")), ("e", None), ("s", Some("t"))];
    let records = scene.records("order");
    assert_eq!(
        Vec::from_iter(records.iter().map(members)),
        [&expected[..], &expected, &[]]
    );
}

#[test]
fn check_requires_a_column_that_can_hold_json() {
    let (scene, connector) = scene("bytea");
    for (column, problem) in [
        ("headers", "is not json, jsonb or text"),
        ("header", "does not exist"),
    ] {
        let connector = connector.clone().router(OPTION, column);
        run_files(&["check"], &scene.worker(), &[&connector])
            .expect(2)
            .says(&[OPTION, problem]);
    }
}
