//! Two servers from one image have the same database and slot, and their connectors share an offsets topic.

use std::sync::Arc;

use super::inheritance::stop;
use crate::changes;
use crate::support::command::run_files;
use crate::support::consumer::{self, numbers};
use crate::support::relay::Relay;
use crate::support::scene::OUTBOX;
use crate::support::verification::{connector, wait_for};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

fn start(scene: &Scene, file: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[file]).allowing_any_warning();
    walpost.wait_streaming();
    walpost
}

/// A scene whose connector is running, and a clone whose slot has event 1, before any LSN that the scene's
/// connector has read. All servers of the tests come from one `initdb`.
fn original_and_clone() -> (Scene, Walpost, Arc<Postgres>) {
    let mut scene = Scene::on("clones", Postgres::private(&[]), Kafka::shared());
    let (clone, name) = (Postgres::private(&[]), scene.name.clone());
    clone.create_database(&name);
    let mut client = clone.connect(&name);
    for sql in [
        OUTBOX,
        &format!("create publication {name} for table outbox"),
        "select pg_create_logical_replication_slot(current_database(), 'pgoutput')",
        "insert into outbox (aggregatetype, aggregateid, payload) values ('clone', 'k', '{\"n\": 1}')",
    ] {
        client.batch_execute(sql).unwrap();
    }
    let position = scene.position();
    scene.postgres.write_wal_past(position + 1_000_000);
    let walpost = start(&scene, &scene.connector());
    let position = scene.position();
    scene.wait_confirmed(position);
    clone.write_wal_past(position + 1_000_000);
    (scene, walpost, clone)
}

#[test]
fn the_position_of_another_host_is_not_inherited() {
    let (mut scene, _running, clone) = original_and_clone();
    scene.event("k", 7);
    let position = scene.position();
    scene.wait_confirmed(position);
    let file = scene
        .connector()
        .named("b")
        .set("database.port", &clone.port().to_string());
    let mut walpost = start(&scene, &file);
    walpost.wait_log("stored with another database.hostname or port");
    assert_eq!(
        connector(&mut walpost)["loss_causes"][0]["existing_rows"],
        true
    );
    assert_eq!(first_events_of_clone(&scene), [1]);
    walpost.stop();

    let adopting = file.named("c");
    run_files(
        &["offsets", "adopt", "--from", "b"],
        &scene.worker(),
        &[&adopting],
    )
    .expect(0);
    let mut offsets = scene.follow(&[&scene.offset_topic()]);
    let deleted = offsets.so_far().iter().filter(|it| it.value.is_none());
    let keys = Vec::from_iter(deleted.map(|it| it.key_text()));
    assert!(
        !keys.is_empty() && keys.iter().all(|key| key.starts_with("[\"b\"")),
        "{keys:?}"
    );
}

#[test]
fn an_inherited_position_needs_its_commit_on_this_server() {
    let (mut scene, running, clone) = original_and_clone();
    stop(&mut scene, running);
    // Offsets of 0.7.0 record no host.
    let (bootstrap, topic) = (scene.kafka.bootstrap(), scene.offset_topic());
    let record = consumer::read(&bootstrap, &[&topic]).pop().unwrap();
    let mut offset = record.json();
    offset.as_object_mut().unwrap().remove("walpost_host");
    consumer::write(&bootstrap, &topic, record.key_text(), &*offset.to_string());

    let file = scene
        .connector()
        .named("b")
        .set("database.port", &clone.port().to_string());
    let mut walpost = start(&scene, &file);
    walpost.wait_log("inheriting the offset");
    assert_eq!(first_events_of_clone(&scene), [1]);
}

fn first_events_of_clone(scene: &Scene) -> Vec<i64> {
    wait::value("the clone's event arrives", wait::SOON, || {
        Some(numbers(&scene.records("clone"))).filter(|events| !events.is_empty())
    })
}

#[test]
fn lost_rules_and_the_owner_count_under_any_host() {
    let mut scene = changes::scene("clones");
    scene.sql("create table users (id int primary key, secret text); insert into users values (1, 'hidden')");
    let file = changes::connector(&scene)
        .set(
            "table.include.list",
            "public.orders,public.users,public.people",
        )
        .set("column.exclude.list", "public.users.secret")
        .set("column.rule.mismatch.strategy", "warn");
    let walpost = start(&scene, &file);
    stop(&mut scene, walpost);
    scene.sql("alter table users rename to people");

    let relay = Relay::to(scene.postgres.port());
    let moved = file
        .named("moved")
        .set("database.port", &relay.port().to_string());
    let narrower = moved.clone().set("table.include.list", "public.orders");
    run_files(&["check"], &scene.worker(), &[&narrower])
        .expect(2)
        .says(&["leaves out public.people"]);
    run_files(&["check"], &scene.worker(), &[&moved]).says(&["before any repair or snapshot"]);
    scene
        .kafka
        .create_topic(&scene.topic("public.people"), 1, &[]);
    let mut walpost = start(&scene, &moved.set("snapshot.existing.slot", "snapshot"));
    wait_for(&mut walpost, |it| it.to_string().contains("public.people"));
    stop(&mut scene, walpost);
    assert!(scene.records("public.people").is_empty());
}

#[test]
fn a_difference_from_another_hosts_tables_gets_no_snapshot() {
    let mut scene = changes::scene("clones");
    scene.sql("insert into orders values (1)");
    let file = changes::connector(&scene).set("migration.strategy", "snapshot");
    let walpost = start(&scene, &file);
    stop(&mut scene, walpost);
    scene.sql("alter table orders rename note to secret");
    let relay = Relay::to(scene.postgres.port());
    let moved = file
        .named("moved")
        .set("database.port", &relay.port().to_string());
    let mut walpost = start(&scene, &moved);
    assert_eq!(
        changes::summary(changes::tail(&scene, "orders").complete()),
        "r1"
    );
    let status = connector(&mut walpost);
    assert!(
        status["marked_tables"][0].is_null() && status["incremental_snapshots"][0].is_null(),
        "{status}"
    );
    assert_eq!(status["loss_causes"][0]["existing_rows"], true);
}
