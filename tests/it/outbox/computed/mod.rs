//! Computed columns.

mod operations;
mod oracle;

use serde_json::{Value, json};

use crate::support::command::{Finished, run_files};
use crate::support::outbox::counts;
use crate::support::{Kafka, Postgres, Scene, Walpost};

const PAYLOAD: &str = "table.field.event.payload";

#[track_caller]
fn json_lines(finished: Finished) -> Vec<Value> {
    let output = finished.expect(0).stdout;
    output
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn each_golden_case_holds_in_preview_snapshot_stream_and_verify() {
    for line in include_str!("../../../golden/computed.jsonl").lines() {
        play(&serde_json::from_str(line).unwrap());
    }
}

fn play(case: &Value) {
    let text = |pointer: &str| case.pointer(pointer).unwrap().as_str().unwrap();
    let mut scene = Scene::bare("computed", Postgres::shared(), Kafka::shared());
    scene.sql(text("/ddl"));
    scene.sql(text("/insert"));
    let table = format!("public.{}", text("/table"));
    let mut connector = scene.connector().set("table.include.list", &table);
    for (option, value) in case["router"].as_object().unwrap() {
        connector = connector.router(option, value.as_str().unwrap());
    }
    let topic = scene.topic(text("/router/route.topic.replacement"));
    let connector = connector.router("route.topic.replacement", &topic);
    let worker = scene.worker();
    let expected = &case["expected"];
    let preview = json_lines(run_files(
        &["preview", "--format", "json"],
        &worker,
        &[&connector],
    ));
    assert_eq!(preview[0]["value"], expected["value"], "{preview:?}");

    let mut walpost = Walpost::start(&worker, &[&connector]);
    if let Some(column) = expected["poison"].as_str() {
        walpost.allow("route event");
        walpost.expect_exit(4, &[column, text("/expected/id")]);
        return;
    }
    walpost.wait_streaming();
    scene.sql(&format!("delete from {table}; {}", text("/insert")));
    for record in scene.tail(text("/expected/topic")).at_least(2) {
        let headers = record
            .headers
            .iter()
            .map(|(name, _)| json!([name, record.header(name)]));
        let key = record.key.as_deref().map(String::from_utf8_lossy);
        assert_eq!(json!(key), expected["key"]);
        assert_eq!(record.value_text(), text("/expected/value"));
        assert_eq!(Value::Array(headers.collect()), expected["headers"]);
    }
    walpost.stop();
    let verified = run_files(
        &["verify", "--all", "--format", "json"],
        &worker,
        &[&connector],
    );
    let verified = serde_json::from_str(&verified.expect(0).stdout).unwrap();
    assert_eq!(counts(&verified), "published 1");
}

#[test]
fn a_start_rejects_the_columns_that_a_template_cannot_read() {
    let mut scene = Scene::new("computed");
    scene.sql("alter table outbox add card text, add tags text[], add n int, add v text");
    let connector = scene
        .connector()
        .set("column.exclude.list", "public.outbox.card")
        .router("computed.json.v", "[${paylod},${card},${tags},${n.member}]")
        .router(PAYLOAD, "v");
    run_files(&["run"], &scene.worker(), &[&connector])
        .expect(2)
        .says(&[
            "transforms.outbox.computed.json.v requires column",
            "does not exist (did you mean",
            "column.exclude.list leaves it out",
            "not supported in a template",
            "not json, jsonb or text",
            "rename the computed column",
        ]);
}

#[test]
fn a_payload_without_its_member_is_poison_until_the_file_asks_for_tombstones() {
    const MEANT: &str = "route.tombstone.on.empty.payload";
    let mut scene = Scene::bare("tombstone", Postgres::shared(), Kafka::shared());
    scene.sql(
        "create table outbox (id int primary key, aggregatetype text, aggregateid text, payload jsonb)",
    );
    let worker = scene.worker();
    let connector = scene
        .connector()
        .router("computed.json.v", "${payload.data}")
        .router(PAYLOAD, "v");
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    scene.sql(
        r#"insert into outbox values (1, 'order', 'k', '{"data":1}'), (2, 'order', 'k', '{}')"#,
    );
    walpost.expect_exit(
        4,
        &["absent or null", &format!("transforms.outbox.{MEANT}=true")],
    );
    assert_eq!(scene.records("order").len(), 1);

    let meant = connector.clone().router(MEANT, "true");
    let mut walpost = Walpost::start(&worker, &[&meant]);
    let mut tail = scene.tail("order");
    let values: Vec<_> = tail
        .exactly(2)
        .iter()
        .map(|record| record.value.as_deref())
        .collect();
    assert_eq!(values, [Some(&b"1"[..]), None]);
    walpost.stop();

    // A tombstone that was published is not missing, although its row would be poison now.
    let verify = ["verify", "--all", "--format", "json"];
    let verified = run_files(&verify, &worker, &[&connector]).expect(0).json();
    assert_eq!(counts(&verified), "published 2");
    run_files(&["resend", "--id", "2"], &worker, &[&connector]).says(&["poison"]);
    assert_eq!(scene.records("order").len(), 2);
}
