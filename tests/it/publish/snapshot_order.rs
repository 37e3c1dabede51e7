//! The snapshot of an outbox keeps the order of each key's events.

use crate::support::outbox::{Outbox, insert};
use crate::support::{Kafka, Postgres, Scene};

const COLUMNS: &str = "id uuid primary key default gen_random_uuid(), aggregatetype text, aggregateid text, \
                       type text, payload jsonb, version bigint";

fn outbox(table: &str) -> Outbox {
    let mut scene = Scene::bare("sorted", Postgres::shared(), Kafka::shared());
    scene.sql(table);
    Outbox {
        worker: scene.worker(),
        connector: scene.connector(),
        scene,
    }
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
    let mut outbox = outbox(&format!("create table outbox ({COLUMNS})"));
    let database = outbox.scene.name.clone();
    for setting in ["work_mem = '64kB'", "temp_file_limit = 0"] {
        outbox
            .scene
            .sql(&format!("alter database {database} set {setting}"));
    }
    outbox.scene.sql(&unversioned("outbox", 1..=3_000));
    let mut walpost = outbox.start();
    walpost.wait_code("snapshot_unsorted");
    walpost.stop();
    outbox.assert_exactly(1..=3_000);
}
