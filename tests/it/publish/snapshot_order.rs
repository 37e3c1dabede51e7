//! The snapshot of an outbox keeps the order of each key's events.

use crate::support::outbox::{Outbox, insert};
use crate::support::{Kafka, Postgres, Scene, wait};

const COLUMNS: &str = "id uuid primary key default gen_random_uuid(), aggregatetype text, aggregateid text, \
                       type text, payload jsonb, version bigint";

fn outbox(table: &str) -> Outbox {
    outbox_of(
        Scene::bare("sorted", Postgres::shared(), Kafka::shared()),
        table,
    )
}

fn outbox_of(mut scene: Scene, table: &str) -> Outbox {
    scene.sql(table);
    Outbox::with(scene.connector(), scene)
}

fn unversioned(table: &str, events: impl IntoIterator<Item = i64>) -> String {
    insert(table, events).replace("n), n", "n), null")
}

#[test]
fn events_in_the_space_of_deleted_rows_follow_the_older_ones() {
    for select in [
        None,
        Some("select * from outbox where aggregatetype = 'order'"),
    ] {
        let mut outbox = outbox(&format!("create table outbox ({COLUMNS})"));
        if let Some(select) = select {
            outbox = outbox
                .set("snapshot.select.statement.overrides", "public.outbox")
                .set("snapshot.select.statement.overrides.public.outbox", select);
        }
        outbox.scene.sql(&unversioned("outbox", 91..=93));
        outbox.scene.sql(&unversioned("outbox", 1..=3));
        outbox
            .scene
            .sql("delete from outbox where payload->'n' > '90'");
        outbox.scene.sql("vacuum outbox");
        outbox.scene.sql(&unversioned("outbox", 4..=6));
        let [first, second, third] = [9, 12, 15].map(|n| unversioned("outbox", [n]));
        outbox.scene.sql(&format!(
            "begin; {first}; savepoint s; {second}; release s; {third}; commit"
        ));
        outbox.start().stop();
        outbox.assert_exactly([1, 2, 3, 4, 5, 6, 9, 12, 15]);
    }
}

#[test]
fn the_children_of_an_outbox_are_sorted_together_with_it() {
    let mut outbox = outbox(&format!(
        "create table outbox ({COLUMNS}); create table child () inherits (outbox)"
    ));
    for (table, n) in [("child", 3), ("outbox", 6), ("child", 9)] {
        outbox.scene.sql(&unversioned(table, [n]));
    }
    outbox.start().stop();
    outbox.assert_exactly([3, 6, 9]);
}

#[test]
fn a_sort_that_postgres_rejects_does_not_stop_the_snapshot() {
    let mut outbox =
        outbox(&format!("create table outbox ({COLUMNS})")).allowing_codes(&["snapshot_unsorted"]);
    let database = outbox.scene.name.clone();
    for setting in ["work_mem = '64kB'", "temp_file_limit = '512kB'"] {
        outbox
            .scene
            .sql(&format!("alter database {database} set {setting}"));
    }
    outbox.scene.sql(&unversioned("outbox", 1..=15_000));
    let mut walpost = outbox.start();
    walpost.wait_code("snapshot_unsorted");
    walpost.stop();
    outbox.assert_exactly(1..=15_000);
}

#[test]
fn a_first_savepoint_or_an_update_of_another_key_does_not_reorder_a_key() {
    for (tracked, expected) in [("off", [3, 6, 4, 12, 9]), ("on", [3, 6, 4, 9, 12])] {
        let postgres = Postgres::private(&[("track_commit_timestamp", tracked)]);
        let scene = Scene::bare("sorted", postgres, Kafka::shared());
        let mut outbox = outbox_of(scene, &format!("create table outbox ({COLUMNS})"));
        let event = |n| unversioned("outbox", [n]);
        outbox.scene.sql(&format!(
            "begin; savepoint s; {}; release s; {}; commit",
            event(3),
            event(6)
        ));
        outbox.scene.sql(&format!(
            "begin; {}; update outbox set type = type where payload->>'n' = '4'; commit",
            event(4)
        ));
        let updates = "select pg_stat_get_tuples_updated('outbox'::regclass)";
        outbox.scene.reconnect();
        wait::until("the update is counted", wait::SOON, || {
            outbox.scene.number(updates) == Some(1)
        });
        let mut slow = outbox.scene.connect();
        slow.batch_execute(&format!("begin; {}", event(12)))
            .unwrap();
        outbox.scene.sql(&event(9));
        slow.batch_execute("commit").unwrap();
        outbox.start().stop();
        outbox.assert_exactly(expected);
    }
}
