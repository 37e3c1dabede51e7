//! The advice after a move to another cluster or database ends with topics that match their tables.

use serde_json::Value;

use super::incremental::assert_fold_is_table;
use super::{ORDERS, connector, scene, summary};
use crate::support::advice::Follower;
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::{Connector, Postgres, Scene, Walpost, wait};

/// Publishes the rows 1 and 2 with `file`.
fn publish_two_rows(scene: &mut Scene, file: &Connector) {
    scene.sql("insert into orders values (1), (2)");
    let mut walpost = Walpost::start(&scene.worker(), &[file]);
    walpost.wait_streaming();
    walpost.stop();
}

/// Starts `file`, which stops at the offset of another database, and takes the steps until delivery resumes.
#[track_caller]
fn resume(scene: &mut Scene, file: &Connector) -> (Walpost, Follower, Value) {
    let files = write_files(&scene.worker(), &[file]);
    let mut follower = Follower::new(files.last().unwrap());
    let mut walpost = Walpost::start_files(files, &[]).allowing_any_warning();
    let status = follower.resume(&mut walpost, scene.client()).unwrap();
    assert!(
        follower.problems[0].contains("belongs to"),
        "{}",
        follower.transcript
    );
    assert!(follower.steps_to_resume <= 2, "{}", follower.transcript);
    (walpost, follower, status)
}

#[track_caller]
fn assert_repaired(scene: &mut Scene, mut walpost: Walpost, mut follower: Follower) {
    follower.follow(&mut walpost, scene.client()).unwrap();
    assert_fold_is_table(scene, "orders");
    wait::until("all is well", wait::SOON, || {
        walpost.get("/status").json()["verdict"]["level"] == "well"
    });
}

#[test]
fn a_row_that_was_deleted_in_the_new_cluster_is_reported_until_the_repair() {
    let mut scene = scene("moved");
    let file = connector(&scene);
    publish_two_rows(&mut scene, &file);
    scene.drop_slot();
    scene.postgres = Postgres::stranger();
    scene.postgres.create_database(&scene.name);
    scene.reconnect();
    scene.sql(&format!("{ORDERS}; insert into orders values (2), (3)"));

    let file = connector(&scene);
    let (walpost, follower, status) = resume(&mut scene, &file);
    assert!(
        status.to_string().contains("deletes may be missing"),
        "{status}"
    );
    assert_repaired(&mut scene, walpost, follower);
}

#[test]
fn old_keys_are_reported_in_the_new_cluster_until_they_are_deleted() {
    const WIDEN_KEY: &str = "alter table orders alter id type bigint";
    let with_schemas = |scene: &Scene| connector(scene).converters("schemas.enable", "true");
    let mut scene = scene("moved");
    let file = with_schemas(&scene);
    publish_two_rows(&mut scene, &file);
    scene.sql(WIDEN_KEY);
    let mut walpost = Walpost::start(&scene.worker(), &[&file])
        .allowing_codes(&["key_changed", "rows_changed_without_events"]);
    walpost.wait_streaming();
    wait::until("the key has changed", wait::SOON, || {
        walpost.get("/status").body.contains("its key has changed")
    });
    // The offset that passes this change has the warning.
    scene.sql("update orders set note = 'new' where id = 2");
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    scene.drop_slot();
    scene.postgres = Postgres::stranger();
    scene.postgres.create_database(&scene.name);
    scene.reconnect();
    scene.sql(&format!(
        "{ORDERS}; {WIDEN_KEY}; insert into orders values (1), (2)"
    ));

    let file = with_schemas(&scene);
    let (mut walpost, mut follower, _) = resume(&mut scene, &file);
    wait::until("the warning has survived", wait::SOON, || {
        walpost.get("/status").body.contains("its key has changed")
    });
    let status = follower.follow(&mut walpost, scene.client()).unwrap();
    let transcript = &follower.transcript;
    assert!(transcript.contains("--delete-old-keys"), "{transcript}");
    assert!(
        status["connectors"][0]["marked_tables"].is_null(),
        "{transcript}"
    );
}

#[test]
fn the_slot_of_another_database_is_kept_and_repaired() {
    let mut scene = scene("moved");
    let file = connector(&scene).set("column.exclude.list", "public.orders.secret");
    scene.sql("alter table orders add secret text");
    publish_two_rows(&mut scene, &file);
    scene.drop_slot();
    let name = scene.name.clone();
    let other = format!("{name}_new");
    scene.postgres.create_database(&other);
    scene.reconnect_to(&other);
    scene.sql(&format!(
        "{ORDERS}; alter table orders add secret text; insert into orders values (2), (3);
         create publication {name} for table orders"
    ));
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));

    let (mut walpost, mut follower, status) =
        resume(&mut scene, &file.set("database.dbname", &other));
    assert_eq!(follower.steps_to_resume, 1);
    assert!(
        status.to_string().contains("deletes may be missing"),
        "{status}"
    );
    let status = follower.follow(&mut walpost, scene.client()).unwrap();
    assert_eq!(
        status["verdict"]["level"], "well",
        "{}",
        follower.transcript
    );
    let records = scene.records("public.orders");
    assert!(summary(&records).contains("d1"), "{}", follower.transcript);
    walpost.stop();
    scene.drop_slot();
}

#[test]
fn an_outbox_that_cannot_be_compared_gets_a_snapshot_in_the_new_cluster() {
    let mut outbox = Outbox::new("moved")
        .with_faults()
        .set("transforms", "outbox,drop")
        .set(
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.DropHeaders",
        )
        .set("transforms.drop.headers", "id")
        .set("offset.gap.strategy", "stop")
        .set("snapshot.mode", "no_data");
    outbox.deliver(1..=1);
    outbox.scene.drop_slot();
    outbox.scene.postgres = Postgres::stranger();
    outbox.scene.postgres.create_database(&outbox.scene.name);
    outbox.scene.reconnect();
    outbox.scene.sql(&crate::support::scene::file("outbox.sql"));
    outbox.insert([2]);

    let port = outbox.scene.postgres.port().to_string();
    outbox = outbox.set("database.port", &port);
    resume(&mut outbox.scene, &outbox.connector);
    outbox.assert_exactly(1..=2);
}

#[test]
fn a_mask_that_matches_nothing_in_the_new_cluster_withholds_the_snapshot() {
    let mut scene = scene("moved");
    let masked = |scene: &Scene| {
        connector(scene)
            .set("column.mask.with.8.chars", "public.orders.secret")
            .set("column.rule.mismatch.strategy", "warn")
    };
    scene.sql("alter table orders add secret text");
    let file = masked(&scene);
    publish_two_rows(&mut scene, &file);
    scene.drop_slot();
    scene.postgres = Postgres::stranger();
    scene.postgres.create_database(&scene.name);
    scene.reconnect();
    scene.sql(&format!(
        "{ORDERS}; alter table orders add renamed text default 'marker'; insert into orders values (3)"
    ));

    let file = masked(&scene);
    let (mut walpost, ..) = resume(&mut scene, &file);
    walpost.wait_complaint(&["column public.orders.renamed may be the hidden column secret"]);
    let status = walpost.get("/status").body;
    assert!(status.contains("table_withheld"), "{status}");
    walpost.stop();
    assert_eq!(summary(&scene.records("public.orders")), "r1 r2");
}
