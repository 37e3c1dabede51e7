//! By `source.ts_ms`, a row of a snapshot or a repair ranks neither below an earlier change nor above a later one.

use serde_json::json;

use super::{post, request, start};
use crate::changes::{ORDERS, connector, scene, summary, tail, topic};
use crate::postgres::failover::wait_replayed;
use crate::support::pause::Pauses;
use crate::support::{Kafka, Postgres, Record, Scene, Walpost, consumer, wait};

const ROW: &str = "insert into orders values (1, 'a')";

fn server_us(scene: &mut Scene) -> i64 {
    let sql = "select (extract(epoch from clock_timestamp()) * 1000000)::bigint";
    scene.number(sql).unwrap()
}

fn source_us(record: &Record) -> i64 {
    let source = record.json()["source"].take();
    let time_us = source["ts_us"].as_i64().unwrap();
    assert_eq!(source["ts_ms"], time_us / 1000);
    assert_eq!(source["ts_ns"], time_us * 1000);
    time_us
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_snapshot_precedes_concurrent_changes_and_a_repair_has_the_last_time_after_a_kill() {
    let mut scene = scene("source_time");
    scene.sql(ROW);
    let started_us = server_us(&mut scene);
    let pauses = Pauses::new();
    let batch = pauses.at("snapshot_batch");
    let mut walpost = pauses.start(&scene.worker(), &[&connector(&scene)]);
    batch.wait();
    scene.sql("update orders set note = 'b'");
    let position = scene.position();
    drop(batch);
    scene.wait_confirmed(position);
    walpost.kill();

    let mut walpost = walpost.again();
    walpost.wait_streaming();
    let keys = json!({ "tables": ["public.orders"], "keys": [{ "id": 1 }, { "id": 2 }] });
    let answer = post(&scene, &mut walpost, "", &keys);
    assert_eq!(answer.status, 202, "{}", answer.body);
    let records = tail(&scene, "orders").at_least(5).to_vec();
    assert_eq!(summary(&records), "r1 u1 r1 d2 -2");
    let updated_us = source_us(&records[1]);
    assert!((started_us..updated_us).contains(&source_us(&records[0])));
    assert!(records[0].json()["ts_us"].as_i64() > Some(updated_us));
    assert!(records[0].timestamp >= Some(updated_us / 1000));
    for repaired in &records[2..4] {
        assert_eq!(source_us(repaired), updated_us);
        assert!(repaired.json()["ts_us"].as_i64() > Some(updated_us));
        assert!(repaired.timestamp > Some(updated_us / 1000));
    }
    walpost.stop();
}

#[test]
fn an_offset_without_a_time_gets_the_time_of_the_start() {
    let mut scene = scene("older_time");
    scene.sql(ROW);
    let connector = connector(&scene);
    start(&scene, &connector).stop();
    let bootstrap = scene.kafka.bootstrap();
    let offsets = scene.offset_topic();
    let last = consumer::read(&bootstrap, &[&offsets]).pop().unwrap();
    let mut offset = last.json();
    let members = offset.as_object_mut().unwrap();
    members.remove("walpost_source_time_us").unwrap();
    consumer::write(&bootstrap, &offsets, last.key_text(), &*offset.to_string());

    let stopped_us = server_us(&mut scene);
    let mut walpost = start(&scene, &connector);
    let streaming_us = server_us(&mut scene);
    request(&scene, &mut walpost, "orders");
    let time_us = source_us(&tail(&scene, "orders").at_least(2)[1]);
    assert!((stopped_us..streaming_us).contains(&time_us));
    walpost.stop();
}

#[test]
fn an_initial_load_from_a_standby_has_the_time_of_the_last_replayed_commit() {
    // An automatic ANALYZE would be a later commit.
    let primary = Postgres::primary(17, &[("autovacuum", "off")]);
    let standby = primary.standby(&[]);
    let mut scene = Scene::bare("standby_time", primary, Kafka::shared());
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let publication = format!("create publication {} for table orders", scene.name);
    let before_us = server_us(&mut scene);
    scene.sql(&format!("{ORDERS}; {ROW}; {publication}"));
    wait_replayed(&mut scene, &standby);
    let after_us = server_us(&mut scene);

    let connector = connector(&scene)
        .set("database.port", &standby.port().to_string())
        .set("snapshot.method", "incremental");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    wait::until("the slot is created", wait::SOON, || {
        scene.sql("select pg_log_standby_snapshot()");
        walpost.log().contains("streaming has started")
    });
    let row = tail(&scene, "orders").at_least(1)[0].clone();
    assert_eq!(row.json()["source"]["snapshot"], "incremental");
    assert!((before_us..after_us).contains(&source_us(&row)));
    walpost.stop();
}
