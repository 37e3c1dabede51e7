//! `walpost preview`.

use serde_json::{Value, json};

use crate::postgres::managed::unprivileged;
use crate::support::command::run_files;
use crate::support::dry_run::DryRun;
use crate::support::manual::{run_sample, snippet};
use crate::support::{Connector, Scene, ports};

fn preview(scene: &Scene, connector: &Connector, options: &[&str]) -> String {
    let no_kafka = scene
        .worker()
        .set("bootstrap.servers", &format!("127.0.0.1:{}", ports::free()));
    run_files(&[&["preview"], options].concat(), &no_kafka, &[connector])
        .expect(0)
        .stdout
}

fn objects(output: &str) -> Vec<Value> {
    output
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn it_prints_what_run_publishes_with_only_the_select_privilege() {
    let mut scene = Scene::new("preview");
    let reader = unprivileged(&mut scene);
    scene.sql(&format!(
        "alter role {0} noreplication; drop publication {0}",
        scene.name
    ));
    assert_eq!(preview(&scene, &reader, &[]), "");
    scene.events("order", "k", 1, 12);
    let rows = objects(&preview(&scene, &reader, &["--format", "json"]));
    assert_eq!(rows.len(), 10);
    assert_eq!(
        preview(&scene, &reader, &["--rows", "99"])
            .matches("topic ")
            .count(),
        12
    );
    let sample = snippet("docs/cli.md", "walpost preview -w");
    let first_rows = run_sample(&sample, &scene.worker(), &reader).expect(0);
    assert_eq!(first_rows.stdout.matches("topic ").count(), 3);
    let _walpost = scene.start();
    for (row, record) in rows.iter().zip(scene.tail("order").at_least(12)) {
        assert_eq!(row["topic"], scene.topic("order"));
        assert_eq!(row["key"], record.key_text());
        assert_eq!(row["value"], record.value_text());
        assert_eq!(
            row["headers"],
            json!([{ "name": "id", "value": record.header("id") }])
        );
        assert!(row["timestamp"].is_i64());
    }

    scene.sql("alter table outbox enable row level security");
    run_files(&["preview"], &scene.worker(), &[&reader])
        .expect(2)
        .says(&["row-level security"]);
    let no_table = reader.set("table.include.list", "public.none");
    run_files(&["preview"], &scene.worker(), &[&no_table])
        .expect(2)
        .says(&["table.include.list"]);
}

#[test]
fn binary_values_control_characters_and_poison_are_shown_safely() {
    let mut scene = Scene::new("preview");
    scene.sql(
        r"alter table outbox alter payload type bytea using null, alter aggregatetype drop not null;
          insert into outbox (aggregatetype, aggregateid, payload)
          values (null, 'k', ''), ('order', E'\x1b[2J\u009b\x7f\r', '\xff00')",
    );
    let connector = scene.connector().set(
        "value.converter",
        "io.debezium.converters.BinaryDataConverter",
    );
    let [text, json] =
        ["text", "json"].map(|format| preview(&scene, &connector, &["--format", format]));
    for output in [&text, &json] {
        assert!(
            !output.contains(|c: char| c.is_control() && c != '\n'),
            "{output:?}"
        );
    }
    assert!(text.contains("(base64) /wA="), "{text}");
    let rows = objects(&json);
    assert!(
        rows[0]["poison"]
            .as_str()
            .unwrap()
            .contains("aggregatetype")
    );
    assert_eq!(rows[1]["key"], "\x1b[2J\u{9b}\x7f\r");
    assert_eq!(rows[1]["value"], json!({ "base64": "/wA=" }));
}

#[test]
fn follow_prints_rows_that_are_deleted_at_once() {
    let mut scene = Scene::new("preview");
    run_files(
        &["preview", "--follow"],
        &scene.worker(),
        &[&scene.connector()],
    )
    .expect(2)
    .says(&["publication", "does not exist"]);
    let connector = unprivileged(&mut scene);
    scene.event("old", 1);
    let follow = DryRun::start(
        "preview --follow --rows 1 --format json",
        &scene.worker(),
        &connector,
    );
    scene.sql(
        "delete from outbox;
         insert into outbox (aggregatetype, aggregateid) values ('order', 'new');
         delete from outbox",
    );
    assert_eq!(follow.report(0)["key"], "new");
}

#[test]
fn it_warns_when_its_slot_spills_a_transaction_of_another_table() {
    let mut scene = Scene::since(14, "preview");
    scene.sql(&format!(
        "create publication {0} for table outbox; create table backfill (n int);
         alter database {0} set logical_decoding_work_mem = '64kB'",
        scene.name
    ));
    let mut follow = DryRun::start("preview --follow", &scene.worker(), &scene.connector());
    scene.sql("insert into backfill select generate_series(1, 5000)");
    follow.wait_log("spills a large transaction");
}
