//! The set-up of a slot: who may do it, whom it waits for, and what is left of one that was cut short.

use std::time::Duration;

use crate::support::postgres::Postgres;
use crate::support::relay::Weather;
use crate::support::{Kafka, Relay, Scene, Walpost, wait};

/// How soon the next host streams, however long the server would have believed in the last one.
const NEXT: Duration = Duration::from_secs(30);

/// A first start creates the slot, and the session that did it outlived its host: the next process
/// waited for hours for a slot that nobody read.
#[test]
fn a_host_that_vanishes_does_not_keep_the_next_one_out() {
    next_one_streams(false);
}

/// The same with exactly-once delivery.
#[test]
fn a_host_that_vanishes_does_not_keep_the_next_one_out_exactly_once() {
    next_one_streams(true);
}

fn next_one_streams(exactly_once: bool) {
    let mut scene = Scene::new("vanished");
    let relay = Relay::to(scene.postgres.port());
    let port = relay.port().to_string();
    let distant = scene.connector().set("database.port", &port);
    let worker = scene.worker_for(exactly_once);
    let mut first = Walpost::start(&worker, &[&distant]);
    first.wait_streaming();
    scene.event("k", 1);
    let mut tail = scene.tail("order");
    tail.at_least(1);
    // Whatever stands between the hosts goes on acknowledging for the dead one.
    relay.set(Weather::HalfOpen);
    first.kill();
    let _second = Walpost::start(&worker, &[&scene.connector()]);
    scene.event("k", 2);
    tail.within(2, NEXT);
}

/// Here nobody streams yet: the slot is free, and only the lock of its set-up keeps others out.
#[test]
fn a_host_that_vanishes_while_it_sets_up_the_slot_is_replaced() {
    let mut scene = Scene::on("vanished", Postgres::at_least(14, &[]), Kafka::shared());
    scene.event("k", 1);
    let relay = Relay::to(scene.postgres.port());
    let port = relay.port().to_string();
    let distant = scene.connector().set("database.port", &port);
    let (mut stranger, _) = stranger(&scene);
    let mut first = Walpost::start(&scene.worker(), &[&distant]);
    first.wait_log("is not created yet");
    relay.set(Weather::HalfOpen);
    first.kill();
    stranger.batch_execute("commit").unwrap();
    let mut second = Walpost::start(&scene.worker(), &[&scene.connector()])
        .allowing("snapshot")
        .allowing("slot");
    let behind = "another instance is setting up the slot";
    second.wait_log(behind);
    let health = second.get("/health/ready");
    assert!(
        health.status == 503 && health.body.contains(behind),
        "no standby: {health:?}"
    );
    scene.event("k", 2);
    scene.tail("order").within(2, NEXT);
    second.wait_ready();
}

#[test]
fn a_connection_that_goes_silent_during_startup_is_replaced() {
    let mut scene = Scene::on("silent", Postgres::private(&[]), Kafka::shared());
    scene.event("k", 1);
    let relay = Relay::to(scene.postgres.port());
    relay.go_silent_at(&[
        "pg_try_advisory_lock_shared",
        "client_connection_check_interval",
        "CREATE_REPLICATION_SLOT",
        "SET LOCAL row_security",
        "START_REPLICATION",
    ]);
    let connector = (scene.connector())
        .set("database.port", &relay.port().to_string())
        .set("database.query.timeout.ms", "1000")
        .set("errors.retry.delay.max.ms", "20");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
    walpost.wait_streaming();
    assert_eq!(relay.unseen_texts(), [""; 0]);
    scene.event("k", 2);
    scene.tail("order").within(2, NEXT);
}

#[test]
fn slot_creation_may_take_longer_than_the_query_timeout() {
    let scene = Scene::on("patient", Postgres::private(&[]), Kafka::shared());
    let (mut stranger, _) = stranger(&scene);
    let connector = scene.connector().set("database.query.timeout.ms", "1000");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_log("is not created yet");
    stranger
        .batch_execute("select pg_sleep(1.5); commit")
        .unwrap();
    walpost.wait_streaming();
    assert!(!walpost.log().contains("no response"));
    walpost.stop();

    // The slot's monitor learns why its session has ended only if that happens during a query.
    let mut walpost = scene.start().allowing("interrupted");
    stranger
        .batch_execute("begin; lock table pg_replication_slots")
        .unwrap();
    let end_monitor = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                       where wait_event_type = 'Lock' and query like '%WHERE application_name =%'";
    wait::until("the monitor waits", wait::SOON, || {
        // The lock covers pg_database, so only its holder can read the activity.
        stranger
            .batch_execute("select pg_stat_clear_snapshot()")
            .unwrap();
        stranger
            .query_one(end_monitor, &[])
            .unwrap()
            .get::<_, i64>(0)
            == 1
    });
    stranger.batch_execute("commit").unwrap();
    let line = walpost.wait_log("interrupted");
    assert!(
        line.contains("has ended or refused an SQL session"),
        "{line}"
    );
}

/// Somebody's forgotten transaction.
fn stranger(scene: &Scene) -> (postgres::Client, i32) {
    let mut client = scene.connect();
    client
        .batch_execute("begin; insert into other (note) values ('planted-query-text')")
        .unwrap();
    let pid = client.query_one("select pg_backend_pid()", &[]).unwrap();
    (client, pid.get(0))
}

/// The server went on by itself, and left a slot whose snapshot nobody had taken.
#[test]
fn a_slot_whose_creation_waits_says_for_whom_and_is_given_up_with_the_process() {
    let mut scene = Scene::on("waits", Postgres::at_least(14, &[]), Kafka::shared());
    scene.event("k", 1);
    let (_stranger, pid) = stranger(&scene);
    let mut walpost = scene.spawn();
    for killed in [false, true] {
        let line = walpost.wait_log(&format!("server process {pid}, user"));
        assert!(line.contains("open for"), "{line}");
        assert!(
            line.contains(&format!("pg_terminate_backend({pid});")),
            "{line}"
        );
        assert!(!walpost.log().contains("planted-query-text"));
        let health = walpost.get("/health/ready");
        assert!(
            health.status == 503 && health.body.contains(&pid.to_string()),
            "{health:?}"
        );
        if killed {
            walpost.kill();
        } else {
            walpost.stop();
        }
        wait::until("the server has given the slot up", wait::SOON, || {
            scene.number("select count(*) from pg_replication_slots") == Some(0)
        });
        walpost = walpost.again();
        walpost.allow("snapshot");
    }
    scene.sql(&format!("SELECT pg_terminate_backend({pid});"));
    walpost.wait_streaming();
    scene.tail("order").exactly(1);
}
