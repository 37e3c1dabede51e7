//! An application's transactions do not slow a snapshot down.

use std::time::Duration;

use super::super::{ORDERS, connector, json, scene, tail};
use super::tables::create_topics;
use super::{assert_fold_is_table, request, start, wait_completed, without_rows};
use crate::support::cleanup::{self, Signal};
use crate::support::gateway::Gateway;
use crate::support::{Kafka, Postgres, Record, Scene, Walpost, wait};

fn is_read(record: &Record) -> bool {
    json(&record.value)["op"] == "r"
}

#[test]
fn chunks_of_a_load_share_kafka_transactions_and_a_kill_repeats_none() {
    const ROWS: usize = 120;
    let mut scene = scene("shared");
    scene.sql(&format!(
        "insert into orders select generate_series(1, {ROWS}), 'old'"
    ));
    let gateway = Gateway::to(&scene.kafka);
    gateway.front.set_round_trip(Duration::from_millis(20));
    let worker = scene
        .worker_for(true)
        .set("bootstrap.servers", &gateway.bootstrap());
    let connector = connector(&scene)
        .set("snapshot.method", "incremental")
        .set("incremental.snapshot.chunk.size", "1");
    let mut tail = tail(&scene, "orders");
    let mut update_until = |rows: usize| {
        wait::until("the load advances", 2 * wait::SOON, || {
            scene.sql("update orders set note = md5(note) where id = 1");
            tail.now().iter().filter(|it| is_read(it)).count() >= rows
        });
    };
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    update_until(ROWS / 3);
    walpost.kill();
    let mut walpost = walpost.again();
    walpost.wait_streaming();
    update_until(ROWS);

    let records = assert_fold_is_table(&mut scene, "orders");
    // A commit marker takes an offset.
    let transactions = records.chunk_by(|left, right| left.kafka_offset + 1 == right.kafka_offset);
    let chunks = Vec::from_iter(transactions.map(|it| it.iter().filter(|it| is_read(it)).count()));
    assert_eq!(chunks.iter().sum::<usize>(), ROWS);
    assert!(chunks.iter().any(|count| *count > 2), "{chunks:?}");
    walpost.stop();
}

#[test]
fn a_chunk_does_not_wait_for_the_unflushed_wal_of_an_open_transaction() {
    let postgres = Postgres::private(&[("autovacuum", "off")]);
    let mut scene = Scene::bare("unflushed", postgres, Kafka::shared());
    scene.sql(ORDERS);
    scene.sql("insert into orders select generate_series(1, 50), 'a'; create table jobs (id int)");
    create_topics(&scene, &["orders"]);
    let mut walpost = start(&scene, &without_rows(&scene));
    // The background writer would cause a flush every 15 s.
    let background_writer = scene.background_writer();
    cleanup::signal(background_writer, Signal::STOP);
    let mut worker = scene.connect();
    let mut take_job = || {
        worker
            .batch_execute("commit; begin; insert into jobs values (1)")
            .unwrap()
    };
    take_job();
    request(&scene, &mut walpost, "orders");
    wait_completed(&scene, &mut walpost, "orders");

    // If the server rejects the request for a flush, the chunk waits for the application's commit.
    scene.sql("alter function txid_current() rename to unavailable");
    take_job();
    request(&scene, &mut walpost, "orders");
    wait::until("the request is rejected", wait::SOON, || {
        scene
            .postgres
            .log()
            .contains("txid_current() does not exist")
    });
    cleanup::signal(background_writer, Signal::CONT);
    scene.sql("alter function unavailable() rename to txid_current");
    wait_completed(&scene, &mut walpost, "orders");
    assert_eq!(assert_fold_is_table(&mut scene, "orders").len(), 100);
    walpost.stop();
}
