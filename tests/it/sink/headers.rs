//! Records of other producers: their header names, `:headers` and `:value`.

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::BaseRecord;
use serde_json::{Value, json};

use super::first_start::steps_after_exit;
use super::restores::released;
use super::{UNTYPED_EFFECT, Writer, expect_effects, scene, sink};
use crate::support::command::run_files;
use crate::support::postgres::PASSWORD;
use crate::support::{Connector, Scene, Walpost, wait};

const COLUMNS: &str = "alter table effect add headers jsonb, add value bytea";
const RAW_EFFECT: &str = "insert into effect (event_id, type, version, headers, value)
    values (:id, :type, :version, :headers, :value)";
const WAITING: &str = "select count(*) from inbox_waiting";
const KEPT: &str = "select count(*) from inbox where consumer ~ '^__walpost.waiting'";

/// The value of each version, from 1.
const VALUES: [Option<&[u8]>; 7] = [
    Some(b"{\"b\":1.10,  \"a\":1}"),
    Some(b"\xff\0"),
    Some(b"[1,  2]"),
    None,
    Some(b""),
    Some(br#"{"a":"\u0000"}"#),
    Some(b"null"),
];

fn foreign(scene: &Scene, statement: &str) -> Connector {
    sink(scene, statement)
        .set("apply.id.header", "event-id")
        .set("apply.type.header", "kind")
        .set("apply.version.header", "seq")
}

fn send(writer: &Writer, versions: &[usize], trace: &str) {
    for version in versions {
        let (id, seq) = (format!("E{version}"), version.to_string());
        let headers: [(&str, Option<&[u8]>); 9] = [
            ("event-id", Some(b"replaced")),
            ("event-id", Some(id.as_bytes())),
            ("kind", Some(b"Placed")),
            ("seq", Some(seq.as_bytes())),
            ("version", Some(b"1.0")),
            ("trace", Some(trace.as_bytes())),
            ("binary", Some(b"a\0")),
            ("none", None),
            ("__connect.errors.topic", Some(b"earlier")),
        ];
        let add = |all: OwnedHeaders, (key, value)| all.insert(Header::<&[u8]> { key, value });
        let mut record = BaseRecord::<str, [u8]>::to(&writer.topic)
            .key("L:1")
            .headers(headers.into_iter().fold(OwnedHeaders::new(), add));
        record.payload = VALUES[version - 1];
        writer.producer.send(record).unwrap();
    }
    writer.flush();
}

/// Each of these versions has taken effect once, in order, with the first of its records.
#[track_caller]
fn expect_originals(scene: &mut Scene, versions: &[usize]) {
    expect_effects(scene, versions.len() as i64);
    let sql = "select concat_ws(' ', event_id, type, version), headers::text, value from effect order by place";
    let rows = scene.client().query(sql, &[]).unwrap();
    for (row, version) in rows.iter().zip(versions) {
        assert_eq!(
            row.get::<_, &str>(0),
            format!("E{version} Placed {version}")
        );
        let expected = json!({
            "event-id": format!("E{version}"), "kind": "Placed", "seq": version.to_string(),
            "version": "1.0", "trace": "first", "binary": "\\x6100", "none": null,
            "__connect.errors.topic": "earlier",
        });
        assert_eq!(serde_json::from_str::<Value>(row.get(1)).unwrap(), expected);
        assert_eq!(row.get::<_, Option<&[u8]>>(2), VALUES[version - 1]);
    }
}

#[track_caller]
fn wait_count(scene: &mut Scene, sql: &str, count: i64) {
    wait::until(sql, wait::SOON, || scene.number(sql) == Some(count));
}

#[test]
fn any_value_takes_effect_once_under_the_configured_headers() {
    let mut scene = scene("raw");
    scene.sql(COLUMNS);
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let connector = foreign(&scene, RAW_EFFECT);
    send(&writer, &[1, 2], "first");
    let misspelt = connector.clone().set("apply.id.header", "eventid");
    run_files(&["check"], &worker, &[&misspelt])
        .expect(0)
        .warns(&["have no header eventid"]);
    run_files(&["check"], &worker, &[&misspelt.set("apply.id.header", "")])
        .expect(2)
        .says(&["must be the name of a header"]);
    let mut walpost = Walpost::start(&worker, &[&connector]);
    expect_effects(&mut scene, 2);
    send(&writer, &[1, 2], "second");
    send(&writer, &[3, 4, 5, 6, 7], "first");
    expect_originals(&mut scene, &[1, 2, 3, 4, 5, 6, 7]);
    let headers: [(&str, &[u8]); 2] = [("event-id", b"E2"), ("kind", b"Placed")];
    writer.raw(&headers, |record| record.key("L:1").payload("other bytes"));
    walpost.expect_exit(4, &["id collision"]);
}

#[test]
fn waiting_and_replayed_events_keep_headers_and_value_in_a_released_inbox() {
    let mut scene = released("kept");
    let role = format!("{}_sink", scene.name);
    scene.sql(&format!(
        "{COLUMNS}, add constraint closed check (version <> 5);
         create role {role} login password '{PASSWORD}';
         grant select, insert, update, delete on all tables in schema public to {role};
         grant usage on all sequences in schema public to {role}"
    ));
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let connector = foreign(&scene, RAW_EFFECT)
        .set("connection.username", &role)
        .set("apply.versions", "delta")
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.context.headers.enable", "true")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"))
        .set("errors.deadletterqueue.order", "none");
    send(&writer, &[2, 1, 4, 5, 6], "first");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("dead-letter");
    wait_count(&mut scene, WAITING, 3);
    send(&writer, &[4, 6], "second");
    send(&writer, &[7], "first");
    wait_count(&mut scene, KEPT, 4);
    scene.sql(&format!(
        "select inbox_repair('{}', 'L:1', 2, 3)",
        connector.name
    ));
    expect_originals(&mut scene, &[1, 2, 4]);
    scene.sql("alter table effect drop constraint closed");
    run_files(&["dlq", "replay", "--all"], &worker, &[&connector]).expect(0);
    expect_originals(&mut scene, &[1, 2, 4, 5, 6, 7]);
    wait_count(&mut scene, KEPT, 0);
    walpost.stop();
}

#[test]
fn a_new_statement_gets_no_null_for_what_a_waiting_event_lacks() {
    const NOT_KEPT: &str = "before apply.statement used :headers or :value";
    let mut scene = scene("lacks");
    scene.sql(COLUMNS);
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let [plain, raw] =
        [UNTYPED_EFFECT, RAW_EFFECT].map(|sql| foreign(&scene, sql).set("apply.versions", "delta"));
    send(&writer, &[3], "first");
    let mut walpost = Walpost::start(&worker, &[&plain]);
    wait_count(&mut scene, WAITING, 1);
    walpost.stop();
    run_files(&["check"], &worker, &[&raw]).warns(&[NOT_KEPT]);
    send(&writer, &[2, 1], "first");
    Walpost::start(&worker, &[&raw]).expect_exit(4, &["E3", NOT_KEPT]);
    Walpost::start(&worker, &[&plain]).expect_exit(4, &["E2", "not valid JSON"]);
    scene.sql("delete from inbox where consumer ~ '^__walpost.waiting'");
    let mut walpost = Walpost::start(&worker, &[&raw]);
    let texts = ["E2", "has lost the value", "apply.versions=delta"];
    let steps = steps_after_exit(&mut walpost, 2, &texts);
    expect_effects(&mut scene, 0);
    scene.sql(&steps[0].text);
    // The duplicate of version 3 supplies what the inbox has not kept of it.
    send(&writer, &[3, 2], "first");
    let mut walpost = walpost.again();
    expect_originals(&mut scene, &[1, 2, 3]);
    walpost.stop();
}

#[test]
fn a_changed_id_header_warns_once_and_is_used_to_find_the_position() {
    const CHANGED: &str = "apply.id.header has changed";
    let mut scene = scene("changed");
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let began = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let write = |writer: &Writer, numbers: &[i64]| {
        for number in numbers {
            let id = format!("E{number}");
            writer.raw(&[("event-id", id.as_bytes())], |it| {
                it.timestamp(began + number)
            });
        }
    };
    write(&writer, &[1, 2]);
    let mut walpost = Walpost::start(&worker, &[&sink(&scene, UNTYPED_EFFECT)]);
    expect_effects(&mut scene, 2);
    walpost.stop();

    let connector = foreign(&scene, UNTYPED_EFFECT);
    run_files(&["check"], &worker, &[&connector])
        .expect(0)
        .warns(&[CHANGED]);
    write(&writer, &[3, 3, 4, 5, 6]);
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing(CHANGED);
    walpost.wait_code("sink_id_header_changed");
    expect_effects(&mut scene, 6);
    walpost.stop();

    // Without ids, a copy that repeats applied records would be ambiguous.
    scene.kafka.delete_topic(&scene.topic("loan"));
    write(&Writer::new(&scene, 1), &[2, 3, 4, 5, 6, 5, 6, 7]);
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing("replaced by a copy");
    wait_count(
        &mut scene,
        "select count(*) from effect where event_id = 'E7'",
        1,
    );
    expect_effects(&mut scene, 7);
    walpost.stop();
}
