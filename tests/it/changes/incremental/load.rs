//! `snapshot.method=incremental`.

use serde_json::{Value, json};

use super::super::{ORDERS, connector, json, scene, summary, tail};
use super::tables::create_topics;
use super::{assert_fold_is_table, post, request, start};
use crate::support::command::run_files;
use crate::support::pause::{Pause, Pauses};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, cleanup, wait};

const ROWS: &str = "insert into orders select n, 'a' from generate_series(1, 20) n";

fn loading(scene: &Scene, tables: &str) -> Connector {
    connector(scene)
        .set("table.include.list", tables)
        .set("snapshot.method", "incremental")
        .set("incremental.snapshot.chunk.size", "2")
}

fn status(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["connectors"][0].clone()
}

fn wait_load(walpost: &mut Walpost, state: &str) -> Value {
    wait::value(&format!("the load is {state}"), wait::SOON, || {
        let load = status(walpost)["initial_load"].clone();
        (load["state"] == state).then_some(load)
    })
}

fn has_doubt(walpost: &mut Walpost) -> bool {
    walpost
        .get("/status")
        .body
        .contains("the initial load of a table has failed")
}

/// Releases one chunk at a time, until the load has published at least `rows`.
fn advance_to(walpost: &mut Walpost, chunk: &Pause, rows: u64) {
    wait::until("the load advances", wait::SOON, || {
        chunk.step();
        chunk.wait();
        status(walpost)["initial_load"]["rows"].as_u64() >= Some(rows)
    });
}

fn wait_caught_up(scene: &mut Scene) {
    let position = scene.position();
    scene.sql("update small set n = n + 1");
    scene.wait_confirmed(position + 1);
}

fn create_small_table(scene: &mut Scene) {
    create_topics(scene, &["small"]);
    scene.sql("create table small (id int primary key, n int); insert into small values (1, 0)");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_killed_load_resumes_in_both_delivery_modes() {
    for exactly_once in [false, true] {
        let mut scene = scene("load_kill");
        scene.sql(ROWS);
        create_small_table(&mut scene);
        // Enough tables for a backlog in the tables record.
        for number in 0..20 {
            scene.sql(&format!("create table empty_{number} (id int primary key)"));
        }
        let connector = loading(&scene, "public.orders,public.empty_.*,public.small");
        let worker = scene.worker_for(exactly_once);
        let pauses = Pauses::new();
        let chunk = pauses.at("chunk_read");
        let mut walpost = pauses.start(&worker, &[&connector]);
        walpost.wait_streaming();
        advance_to(&mut walpost, &chunk, 6);
        wait_caught_up(&mut scene);
        run_files(&["verify"], &worker, &[&connector]).says(&["is taking a snapshot of"]);
        walpost.kill();
        drop(chunk);

        let mut walpost = walpost.again();
        walpost.wait_streaming();
        let load = wait_load(&mut walpost, "completed");
        assert_eq!(json!([load["tables_done"], load["rows"]]), json!([22, 21]));
        assert_eq!(assert_fold_is_table(&mut scene, "orders").len(), 20);
        assert_eq!(summary(tail(&scene, "small").complete()), "u1 r1");
        walpost.stop();
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_load_delays_neither_changes_nor_migrations_nor_the_slot() {
    let postgres = Postgres::at_least(13, &[("max_slot_wal_keep_size", "64MB")]);
    let mut scene = Scene::bare("load_wal", postgres, Kafka::shared());
    scene.sql(&format!("{ORDERS}; {ROWS}"));
    create_topics(&scene, &["orders"]);
    create_small_table(&mut scene);
    let connector = loading(&scene, "public.small,public.orders");
    let pauses = Pauses::new();
    let chunk = pauses.at("chunk_read");
    let file = cleanup::folder("load").join("offsets");
    let worker = scene
        .worker()
        .without("offset.storage.topic")
        .set("offset.storage.file.filename", file.to_str().unwrap());
    let mut walpost = pauses.start(&worker, &[&connector]);
    walpost.wait_streaming();
    advance_to(&mut walpost, &chunk, 3);

    scene.sql("set lock_timeout = '20s'; alter table small add note text");
    scene.sql("update small set note = 'b'");
    assert_eq!(summary(tail(&scene, "small").at_least(2)), "r1 u1");
    let end = scene.position() + (96 << 20);
    while scene.position() < end {
        scene.sql("select pg_switch_wal()");
        scene.sql("checkpoint");
        wait_caught_up(&mut scene);
    }
    assert_eq!(wait_load(&mut walpost, "running")["tables_done"], 1);
    drop(chunk);
    wait_load(&mut walpost, "completed");
    assert_eq!(assert_fold_is_table(&mut scene, "orders").len(), 20);
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn initial_only_repeats_an_unfinished_load() {
    let mut scene = scene("load_only");
    scene.sql(ROWS);
    let connector = loading(&scene, "public.orders");
    let worker = scene.worker();
    let pauses = Pauses::new();
    let chunk = pauses.at("chunk_read");
    let mut walpost = pauses.start(&worker, &[&connector]);
    chunk.wait();
    walpost.kill();

    let connector = connector.set("snapshot.mode", "initial_only");
    for text in ["the last snapshot did not finish", "already complete"] {
        run_files(&["run"], &worker, &[&connector])
            .expect(0)
            .says(&[text]);
        assert_eq!(tail(&scene, "orders").complete().len(), 20);
    }
}

#[test]
fn tables_that_chunks_cannot_serve_are_read_first() {
    let mut scene = scene("load_first");
    create_topics(&scene, &["keyless", "filtered", "derived", "people"]);
    scene.sql(
        "insert into orders values (1, 'hidden');
         alter table orders add loud text generated always as (upper(note)) stored;
         create table keyless (id int); alter table keyless replica identity full; insert into keyless values (1);
         create table filtered (id int primary key, twice int generated always as (id * 2) stored);
         insert into filtered values (1), (2);
         create table derived (id int primary key, twice int generated always as (id * 2) stored);
         create table people (email text primary key, id int); alter table people replica identity full;
         insert into people values ('hidden', 1);
         insert into derived values (1)",
    );
    let connector = loading(&scene, "public.*")
        .set(
            "column.exclude.list",
            "public.orders.note,public.orders.loud,public.people.email",
        )
        .set("message.key.columns", "public.people:id")
        .set("snapshot.select.statement.overrides", "public.filtered")
        .set(
            "snapshot.select.statement.overrides.public.filtered",
            "select * from filtered where id = 2",
        );
    let mut walpost = start(&scene, &connector);
    assert_eq!(wait_load(&mut walpost, "completed")["tables"], 2);
    for (table, row) in [
        ("orders", json!({ "id": 1 })),
        ("people", json!({ "id": 1 })),
        ("keyless", json!({ "id": 1 })),
        ("filtered", json!({ "id": 2 })),
        ("derived", json!({ "id": 1 })),
    ] {
        let value = json(&tail(&scene, table).exactly(1)[0].value);
        assert_eq!(value["after"], row);
        assert_ne!(value["source"]["snapshot"], "last");
        assert_eq!(
            value["source"]["snapshot"] == "incremental",
            matches!(table, "orders" | "derived")
        );
    }
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_table_that_the_load_gives_up_is_reported_until_its_snapshot() {
    let mut scene = scene("load_doubt");
    create_topics(&scene, &["renamed", "exposed", "filtered"]);
    for table in ["former", "dropped", "people", "filtered"] {
        scene.sql(&format!("create table {table} (id int primary key, ssn text); insert into {table} values (1, 'x')"));
    }
    scene.sql(ROWS);
    let connector = loading(&scene, "public.*")
        .set("column.exclude.list", "public.people.ssn")
        .set("column.rule.mismatch.strategy", "warn");
    let pauses = Pauses::new();
    let chunk = pauses.at("chunk_read");
    let mut walpost = pauses.start(&scene.worker(), &[&connector]);
    chunk.wait();
    walpost.kill();
    scene.sql("alter table former rename to renamed; alter table people rename to exposed; drop table dropped");

    // A snapshot waits for a writer that was open at the start.
    let mut writer = scene.connect();
    writer
        .batch_execute("begin; insert into orders values (21)")
        .unwrap();
    let connector = connector
        .set("snapshot.select.statement.overrides", "public.filtered")
        .set(
            "snapshot.select.statement.overrides.public.filtered",
            "select * from filtered where false",
        );
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "existing_rows_unverified",
        "table_published_late",
        "table_withheld",
    ]);
    post(
        &scene,
        &mut walpost,
        "/stop",
        &json!({ "tables": ["public.orders"] }),
    );
    writer.batch_execute("rollback").unwrap();
    assert_eq!(wait_load(&mut walpost, "failed")["tables_failed"], 3);
    assert_eq!(summary(tail(&scene, "renamed").complete()), "r1");
    walpost.stop();

    let mut walpost = walpost.again();
    walpost.wait_streaming();
    for table in ["orders", "exposed", "filtered"] {
        assert!(has_doubt(&mut walpost));
        assert!(tail(&scene, table).complete().is_empty(), "{table}");
        request(&scene, &mut walpost, table);
    }
    assert_eq!(wait_load(&mut walpost, "completed")["tables_done"], 4);
    assert!(!has_doubt(&mut walpost));
    walpost.stop();
}
