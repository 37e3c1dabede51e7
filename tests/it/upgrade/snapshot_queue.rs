//! A release's queue of incremental snapshots: named keys of several partitions, a key that is pinned to its
//! partition, a snapshot after a migration, a failure with its table's OID, and the truncate of a new table.

use std::path::Path;

use serde_json::{Value, json};

use super::change_events::wait_stored;
use super::fixtures::Stored;
use super::replay::{self, entry, list_tables, post, step};
use crate::changes;
use crate::support::outbox::Outbox;
use crate::support::{Scene, Walpost, wait};

pub(super) const FILE: &str = "snapshot-queue.json";

fn create_tables(scene: &mut Scene) {
    let name = &scene.name;
    let sql = format!(
        "create publication {name} for all tables;
         create table parts (id int primary key) partition by list (id);
         create table parts_1 partition of parts for values in (1, 3);
         create table parts_2 partition of parts for values in (2, 4);
         create table pinned (id int primary key) partition by list (id);
         create table pinned_1 partition of pinned for values in (1);
         create table pinned_2 partition of pinned for values in (2);
         create table migrated (id int primary key, n int);
         create table keyless (note text);
         alter table keyless replica identity full;
         insert into parts values (1), (2);
         insert into pinned values (2);
         insert into migrated values (1, 1)"
    );
    step(scene, 1, &sql);
}

fn migrate(scene: &mut Scene) {
    step(scene, 2, "alter table migrated rename n to m");
}

/// The table would get a snapshot, which fails without a key, if no truncate explained its new file.
fn refill_a_new_table(scene: &mut Scene) {
    scene.sql("create table refilled (note text); alter table refilled replica identity full");
    scene.sql("truncate refilled; insert into refilled values ('a')");
}

fn deployment(scene: Scene, strategy: &str) -> Outbox {
    let connector = changes::connector(&scene)
        .without("table.include.list")
        .set("publication.autocreate.mode", "disabled")
        .set("migration.strategy", strategy);
    Outbox::with(connector, scene).with_faults()
}

fn start(it: &Outbox) -> Walpost {
    let mut walpost = it.start();
    list_tables(&it.scene, &mut walpost);
    walpost
}

pub(super) fn record(release: &Path) {
    let mut it = deployment(replay::begin(), "snapshot");
    create_tables(&mut it.scene);
    start(&it).stop();
    migrate(&mut it.scene);

    // A snapshot waits for a writer that was open at the start.
    let mut writer = it.scene.connect();
    let writes = "begin; insert into parts values (3); insert into pinned values (1); insert into migrated values (2)";
    writer.batch_execute(writes).unwrap();
    let mut walpost = start(&it);
    let keyless = json!({ "tables": ["public.keyless"] });
    let parts = json!({ "tables": ["public.parts"], "keys": [1, 2, 4] });
    let pinned = json!({ "tables": ["public.pinned_1"], "keys": [2], "pin_to_partition": true });
    for (body, status) in [(keyless, 400), (parts, 202), (pinned, 202)] {
        post(&it.scene, &mut walpost, "snapshots", &body, status);
    }
    wait_stored(&it.scene, "follows_migration");
    walpost.stop();

    // A new start leaves ten seconds until the next listing, after which the truncate is no longer stored.
    let mut walpost = start(&it);
    refill_a_new_table(&mut it.scene);
    it.catch_up();
    walpost.stop();
    for member in [
        "later_keys",
        "is_by_partition",
        "ignores_siblings",
        "follows_migration",
        "rewrites",
    ] {
        wait_stored(&it.scene, member);
    }
    Stored::collect(&mut it.scene, &[], false).write(&release.join(FILE));
}

#[test]
fn the_snapshot_queue_of_every_release_is_resumed() {
    for file in replay::recordings(FILE) {
        let mut scene = replay::restore(&file, |scene| {
            create_tables(scene);
            migrate(scene);
            refill_a_new_table(scene);
        });
        scene.sql("alter table keyless rename to renamed");
        let mut it = deployment(scene, "report");
        resume(&mut it);

        // The mark records that it has had its one automatic snapshot.
        let it = deployment(it.scene, "snapshot");
        let mut walpost = start(&it);
        let mark = entry(&mut walpost, "marked_tables", "public.migrated");
        assert_eq!(mark["causes"], json!(["column_renamed"]), "{mark}");
        assert_eq!(mark["awaits_snapshot"], false, "{mark}");
        walpost.stop();
    }
}

#[track_caller]
fn wait_snapshot(walpost: &mut Walpost, table: &str, state: &str) -> Value {
    wait::value(&format!("{table} is {state}"), wait::SOON, || {
        let snapshot = entry(walpost, "incremental_snapshots", table);
        (snapshot["state"] == state).then_some(snapshot)
    })
}

fn resume(it: &mut Outbox) {
    let expected = [
        ("parts_1", 1, "r1"),
        ("parts_2", 3, "r2 d4 -4"),
        ("pinned_1", 2, "d2 -2"),
    ];
    let topics = expected.map(|(table, _, _)| (changes::topic(&it.scene, table), 1));
    it.scene.kafka.create_topics(&topics, &[]);
    let mut walpost = start(it);
    wait_snapshot(&mut walpost, "public.parts", "completed");
    wait_snapshot(&mut walpost, "public.pinned_1", "completed");
    for (table, count, records) in expected {
        let mut tail = changes::tail(&it.scene, table);
        assert_eq!(changes::summary(tail.exactly(count)), records);
    }
    // `migration.strategy=report` stops only a snapshot that is known to be automatic.
    wait_snapshot(&mut walpost, "public.migrated", "stopped");
    // Only the OID leads from the failure to the table's new name.
    let keyless = wait_snapshot(&mut walpost, "public.keyless", "stopped");
    let cause = keyless["cause"].to_string();
    assert!(cause.contains("public.renamed"), "{keyless}");

    it.catch_up();
    list_tables(&it.scene, &mut walpost);
    let refilled = entry(&mut walpost, "incremental_snapshots", "public.refilled");
    assert_eq!(refilled, Value::Null);
    walpost.stop();
}
