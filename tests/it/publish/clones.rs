//! Two servers from one image have the same database and slot, and their connectors share an offsets topic.

use std::sync::Arc;

use super::inheritance::{adopt_as_advised, stop};
use crate::changes;
use crate::support::command::run_files;
use crate::support::consumer::numbers;
use crate::support::relay::Relay;
use crate::support::scene::OUTBOX;
use crate::support::verification::wait_for;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

fn start(scene: &Scene, file: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[file]);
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
fn the_offset_of_a_copy_of_the_server_does_not_own_the_slot() {
    let (mut scene, _running, clone) = original_and_clone();
    scene.event("k", 7);
    let position = scene.position();
    scene.wait_confirmed(position);
    let file = scene
        .connector()
        .named("b")
        .on_existing_slot()
        .set("database.port", &clone.port().to_string());
    let mut walpost = start(&scene, &file).allowing_codes(&["slot_shared"]);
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
fn the_last_commit_shows_the_owner_under_another_host() {
    let mut scene = Scene::on("clones", Postgres::private(&[]), Kafka::shared());
    let name = scene.name.clone();
    let walpost = start(&scene, &scene.connector());
    stop(&mut scene, walpost);
    scene.sql(&format!(
        "select pg_copy_logical_replication_slot('{name}', 'behind')"
    ));
    let walpost = start(&scene, &scene.connector());
    scene.event("k", 1);
    stop(&mut scene, walpost);
    // A restart of the server can leave the slot behind the offset too.
    scene.drop_slot();
    scene.sql(&format!(
        "select pg_copy_logical_replication_slot('behind', '{name}')"
    ));
    let second = scene
        .connector()
        .named("second")
        .set("database.hostname", "localhost");
    Walpost::start(&scene.worker(), &[&second]).expect_exit(2, &["belongs to connector"]);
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
    let walpost = start(&scene, &file).allowing_codes(&["name_unmatched"]);
    stop(&mut scene, walpost);
    scene.sql("alter table users rename to people");

    let relay = Relay::to(scene.postgres.port());
    let moved = file
        .named("moved")
        .set("database.port", &relay.port().to_string());
    let moved = moved.set("snapshot.existing.slot", "snapshot");
    adopt_as_advised(&scene.worker(), &moved);
    scene
        .kafka
        .create_topic(&scene.topic("public.people"), 1, &[]);
    let mut walpost = start(&scene, &moved).allowing_codes(&[
        "name_unmatched",
        "rows_changed_without_events",
        "snapshot_repeated",
        "table_withheld",
    ]);
    wait_for(&mut walpost, |it| it.to_string().contains("public.people"));
    stop(&mut scene, walpost);
    assert!(scene.records("public.people").is_empty());
}
