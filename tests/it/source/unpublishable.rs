//! An outbox table that Postgres cannot send counts like one that the publication lacks.

use crate::http::verdict::status_with;
use crate::source::tenants::{expect_keys, insert};
use crate::support::command::{run, run_files};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost};

const MISSING: &str = "whose events are therefore missing";

const PARTITIONED: &str = "
    create table parts (like outbox including defaults) partition by list (type);
    create table parts_t partition of parts for values in ('T');
    create foreign data wrapper nowhere; create server nowhere foreign data wrapper nowhere";

fn connector(scene: &Scene) -> Connector {
    (scene.connector())
        .set("table.include.list", "public.(outbox|parts|second|scratch)")
        .set("publication.autocreate.mode", "all_tables")
}

#[test]
fn check_and_a_first_start_reject_each_kind_under_any_publication() {
    let mut scene = Scene::since(14, "unpublishable");
    scene.sql(PARTITIONED);
    // Without the router's columns, it is no outbox.
    scene.sql("create unlogged table scratch (id int)");
    let (name, worker, connector) = (scene.name.clone(), scene.worker(), connector(&scene));
    let check = |connector: &Connector| run_files(&["check"], &worker, &[connector]);
    let columns = "id uuid, aggregatetype text, aggregateid text, type text, payload jsonb";
    let kinds = [
        ("unlogged table", "second", "(like outbox)".to_owned()),
        (
            "unlogged table",
            "u",
            "partition of parts default".to_owned(),
        ),
        ("unlogged table", "c", "() inherits (outbox)".to_owned()),
        (
            "foreign table",
            "second",
            format!("({columns}) server nowhere"),
        ),
        (
            "foreign table",
            "f",
            "partition of parts default server nowhere".to_owned(),
        ),
    ];
    for publication in [
        None,
        Some("all tables"),
        Some("table only outbox, parts with (publish_via_partition_root, publish = 'insert')"),
    ] {
        scene.sql(&format!("drop publication if exists {name}"));
        if let Some(content) = publication {
            scene.sql(&format!("create publication {name} for {content}"));
        }
        check(&connector)
            .expect(0)
            .warns(&["no publication can send"]);
        for (kind, table, definition) in &kinds {
            scene.sql(&format!("create {kind} {table} {definition}"));
            let (adjective, _) = kind.split_once(' ').unwrap();
            let texts = [&format!("public.{table}, {MISSING}"), adjective];
            let report = check(&connector).expect(2).says(&texts).text();
            assert!(!report.contains("ADD TABLE"), "{report}");
            scene.sql(&format!("drop {} {table}", kind.replace("unlogged", "")));
        }
    }

    scene.sql("create unlogged table second (like outbox)");
    let remedy = r#"ALTER TABLE "public"."second" SET LOGGED"#;
    Walpost::start(&worker, &[&connector]).expect_exit(2, &["public.second", "SET LOGGED"]);
    let tolerant = connector
        .clone()
        .set("publication.mismatch.strategy", "warn");
    check(&tolerant).expect(0).says(&[remedy]);
    // Without a list, the publication chooses the tables.
    let unlisted = (connector.clone().without("table.include.list"))
        .set("transforms", "decode,outbox")
        .set(
            "transforms.decode.type",
            "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent",
        );
    check(&unlisted).expect(0).says(&[remedy]);
    scene.sql(remedy);
    check(&connector).expect(0);
}

/// `change` keeps Postgres from sending `parts` until `undo`, while `outbox` is delivered.
fn is_reported_while_running(mut scene: Scene, change: &str, undo: &str, remedy: &str) {
    const TABLE: &str = "public.parts_t";
    scene.sql(PARTITIONED);
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector(&scene)]).allowing(MISSING);
    walpost.wait_streaming();
    scene.sql(&change.replace("{publication}", &name));
    insert(&mut scene, "parts", "lost");
    walpost.wait_complaint(&[TABLE, MISSING, remedy]);
    walpost.wait_readiness(503);
    run(&["status", &format!("127.0.0.1:{}", walpost.port())])
        .expect(3)
        .says(&[TABLE, remedy]);
    walpost.stop();

    let mut walpost = walpost.again().allowing("missing");
    insert(&mut scene, "outbox", "k");
    expect_keys(&mut scene.tail("order"), &["k"]);
    walpost.wait_complaint(&[TABLE, MISSING]);
    walpost.wait_readiness(503);

    // The remedy does not bring back the event, and the verdict says so.
    scene.sql(&undo.replace("{publication}", &name));
    status_with(&format!("127.0.0.1:{}", walpost.port()), "1 event missing").expect(3);
}

#[test]
fn a_partition_that_becomes_unlogged_fails_readiness_and_stops_no_other_table() {
    let change = "alter table parts_t set unlogged";
    let undo = "alter table parts_t set logged";
    is_reported_while_running(Scene::new("unpublishable"), change, undo, "SET LOGGED");
}

#[test]
fn so_does_a_table_in_the_except_clause() {
    let postgres = Postgres::at_least(19, &[]);
    let scene = Scene::on("unpublishable", postgres, Kafka::shared());
    let change = "alter publication {publication} set all tables except (table parts, other)";
    let undo = "alter publication {publication} set all tables except (table other)";
    is_reported_while_running(scene, change, undo, "EXCEPT clause");
}
