//! A new timeline that has every published commit is no gap.

use std::sync::Arc;

use serde_json::Value;

use super::failover::wait_replayed;
use crate::support::command::run_files;
use crate::support::consumer::{self, numbers};
use crate::support::postgres::Shutdown;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

/// A scene and its replica, each with the scene's slot.
fn pair() -> (Scene, Arc<Postgres>) {
    let primary = Postgres::primary(17, &[]);
    let replica = primary.standby(&[]);
    let mut scene = Scene::on("timeline", primary, Kafka::shared());
    scene.create_slot();
    wait_replayed(&mut scene, &replica);
    let mut client = replica.connect(&scene.name);
    let sql = "select pg_create_logical_replication_slot(current_database(), 'pgoutput')";
    let creating = std::thread::spawn(move || client.batch_execute(sql).unwrap());
    wait::until("the replica has a slot", wait::SOON, || {
        scene.sql("select pg_log_standby_snapshot()");
        creating.is_finished()
    });
    creating.join().unwrap();
    (scene, replica)
}

fn promote(scene: &mut Scene, replica: Arc<Postgres>) {
    replica.promote();
    scene.postgres = replica;
    scene.reconnect();
}

fn start(scene: &Scene, file: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[file]).allowing_any_warning();
    walpost.wait_streaming();
    walpost
}

fn newest_offset(scene: &Scene) -> Option<(String, Value)> {
    let record = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]).pop()?;
    Some((record.key_text().to_owned(), record.json()))
}

#[test]
fn a_stream_from_a_replica_follows_its_timeline() {
    let (mut scene, replica) = pair();
    // The slot stays behind the offset, as after a crash.
    let file = (scene.connector())
        .set("database.port", &replica.port().to_string())
        .set("lsn.flush.mode", "manual")
        .stopping_at_gaps();
    let mut walpost = start(&scene, &file);
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    promote(&mut scene, replica);
    scene.event("k", 2);
    scene.tail("order").at_least(2);
    wait::until("the new timeline is stored", wait::SOON, || {
        newest_offset(&scene).is_some_and(|(_, offset)| offset["walpost_timeline"] == 2)
    });
    walpost.stop();

    // An offset from before the next poll has the old timeline, and only its own commit overrides that.
    let (key, mut offset) = newest_offset(&scene).unwrap();
    offset["walpost_timeline"] = 1.into();
    let (bootstrap, topic) = (scene.kafka.bootstrap(), scene.offset_topic());
    let of_lost_commit = offset.to_string().replace(r#"stamp\":1"#, r#"stamp\":2"#);
    consumer::write(&bootstrap, &topic, &key, &*of_lost_commit);
    run_files(&["check"], &scene.worker(), &[&file])
        .expect(3)
        .says(&["timeline forked"]);
    consumer::write(&bootstrap, &topic, &key, &*offset.to_string());
    let _walpost = start(&scene, &file.without("lsn.flush.mode"));
    scene.event("k", 3);
    assert_eq!(numbers(scene.tail("order").exactly(3)), [1, 2, 3]);
}

#[test]
fn a_promoted_replica_that_lacks_only_idle_wal_resumes_at_the_fork() {
    let (mut scene, replica) = pair();
    let mut walpost = start(&scene, &scene.connector());
    scene.event("k", 1);
    wait_replayed(&mut scene, &replica);
    replica.stop(Shutdown::Fast);
    scene.sql("insert into other (note) select 'x' from generate_series(1, 5000)");
    let offset = scene.position();
    scene.wait_confirmed(offset);
    walpost.stop();
    scene.postgres.stop(Shutdown::Immediate);
    replica.start();
    promote(&mut scene, replica);

    // Only the slot has this event, whose LSN is below the offset.
    scene.event("k", 2);
    scene.sql("delete from outbox where payload ->> 'n' = '2'");
    assert!(scene.position() < offset);
    let file = scene.connector().set("snapshot.mode", "when_needed");
    let mut walpost = start(&scene, &file);
    assert_eq!(numbers(scene.tail("order").exactly(2)), [1, 2]);
    walpost.stop();
    run_files(&["check"], &scene.worker(), &[&file]).says(&["would resume from"]);
}
