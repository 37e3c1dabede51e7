//! A start compares its offset with the WAL, which tells a restore or a clone from a crash.

use std::path::Path;
use std::sync::Arc;

use crate::changes;
use crate::publish::inheritance::adopt_as_advised;
use crate::support::advice::Follower;
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::outbox::{Outbox, insert};
use crate::support::pause::Pauses;
use crate::support::postgres::Shutdown;
use crate::support::relay::Relay;
use crate::support::{Kafka, Postgres, Scene, Walpost, consumer, wait};

const MISMATCH: &[&str] = &["has other commits", "restored from a backup"];
const REPLAY: &str = "comparing the stored offset with the server's WAL";

/// An outbox that stops at a gap.
fn outbox(postgres: Arc<Postgres>) -> Outbox {
    Outbox::on("restore", postgres, "outbox.sql").set("offset.gap.strategy", "stop")
}

/// Restores the server, runs `sql`, and writes WAL past any stored offset.
fn restore(scene: &mut Scene, snapshot: &Path, sql: &str) {
    let end = scene.position();
    scene.postgres.restore_disk(snapshot);
    scene.reconnect();
    scene.sql(sql);
    scene.postgres.write_wal_past(end);
}

fn offset_records(scene: &Scene) -> usize {
    consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]).len()
}

#[test]
fn a_restore_stops_every_start_until_it_is_recovered() {
    let mut outbox = outbox(Postgres::private(&[("max_replication_slots", "2")])).with_faults();
    outbox.deliver(1..=3);
    let snapshot = outbox.scene.postgres.disk_snapshot();
    outbox.scene.reconnect();
    outbox.deliver(4..=6);
    restore(&mut outbox.scene, &snapshot, &insert("outbox", 7..=9));

    let before = (outbox.scene.confirmed(), offset_records(&outbox.scene));
    outbox.spawn().expect_exit(3, MISMATCH);
    let take_last_slot = "select pg_create_physical_replication_slot('last')";
    outbox.scene.sql(take_last_slot);
    outbox.spawn().expect_exit(3, MISMATCH);
    outbox.run(&["verify"]).expect(3).says(MISMATCH);
    outbox
        .run(&["check"])
        .says(&["whether the server was restored"]);
    outbox.scene.sql("select pg_drop_replication_slot('last')");
    let after = (outbox.scene.confirmed(), offset_records(&outbox.scene));
    assert_eq!(after, before);
    outbox.connector = outbox.connector.named("renamed");
    adopt_as_advised(&outbox.worker, &outbox.connector);
    outbox.spawn().expect_exit(3, MISMATCH);
    outbox.assert_exactly(1..=6);
    assert_eq!(outbox.json(&["recover"], 0)["cause"], "restore");

    // To the original of a clone, the offset of the clone's recovery is a restore too.
    restore(&mut outbox.scene, &snapshot, &insert("outbox", [10]));
    outbox.spawn().expect_exit(3, MISMATCH);
    outbox.run(&["recover"]).expect(0);
    outbox.deliver(11..=11);
    outbox.assert_exactly(1..=11);
}

#[test]
fn change_events_take_a_snapshot_if_only_the_restored_server_has_a_commit() {
    let mut scene = Scene::bare("restore", Postgres::private(&[]), Kafka::shared());
    scene.sql(changes::ORDERS);
    let (worker, connector) = (scene.worker_for(true), changes::connector(&scene));
    let spawn = |connector| Walpost::start(&worker, &[connector]).allowing_any_warning();
    let mut walpost = spawn(&connector);
    walpost.wait_streaming();
    let snapshot = scene.postgres.disk_snapshot();
    scene.reconnect();
    let idle = scene.position() + 100_000;
    scene.postgres.write_wal_past(idle);
    scene.wait_confirmed(idle);
    walpost.stop();
    restore(&mut scene, &snapshot, "insert into orders values (1)");

    spawn(&connector).expect_exit(3, MISMATCH);
    run_files(&["verify"], &worker, &[&connector])
        .expect(3)
        .says(MISMATCH);
    let when_needed = connector.clone().set("snapshot.mode", "when_needed");
    let mut walpost = spawn(&when_needed);
    walpost.wait_streaming();
    let mut tail = changes::tail(&scene, "orders");
    assert_eq!(changes::summary(tail.exactly(2)), "c1 r1");
    let status = walpost.get("/status").json().to_string();
    assert!(status.contains("deletes may be missing"), "{status}");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_restore_during_a_repeated_snapshot_is_reported() {
    let mut scene = Scene::bare("restore", Postgres::private(&[]), Kafka::shared());
    scene.sql(changes::ORDERS);
    let pauses = Pauses::new();
    let interrupt_snapshot = |scene: &Scene| {
        let pause = pauses.at("snapshot_batch");
        let mut walpost = pauses
            .start(&scene.worker(), &[&changes::connector(scene)])
            .allowing_any_warning();
        pause.wait();
        walpost.get("/status").body
    };
    interrupt_snapshot(&scene);
    let snapshot = scene.postgres.disk_snapshot();
    scene.reconnect();
    scene.sql("insert into orders select generate_series(1, 20)");
    interrupt_snapshot(&scene);
    let status = interrupt_snapshot(&scene);
    assert!(!status.contains("deletes may be missing"), "{status}");

    restore(&mut scene, &snapshot, "insert into orders values (21)");
    let status = interrupt_snapshot(&scene);
    assert!(status.contains("deletes may be missing"), "{status}");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_partly_delivered_transaction_is_not_mistaken_for_one_with_its_id() {
    let mut outbox = outbox(Postgres::private(&[])).with_faults();
    outbox = outbox.set("producer.override.max.request.size", "20000");
    outbox.deliver(1..=1);
    let snapshot = outbox.scene.postgres.disk_snapshot();
    outbox.scene.reconnect();
    outbox.scene.sql(&format!(
        "{}; insert into outbox (aggregatetype, aggregateid, type, payload)
         values ('order', 'k', 'T', to_jsonb(repeat('x', 30000)))",
        insert("outbox", 2..=3)
    ));
    outbox.spawn().expect_exit(4, &[]);
    // The replay waits for an instance that wins the race for the setup lock.
    let lock = format!("(hashtext('walpost'), hashtext('{}'))", outbox.scene.name);
    let pauses = Pauses::new();
    let pause = pauses.at("wal_check_needs_lock");
    let mut again = outbox.spawn_with(&pauses);
    pause.wait();
    outbox.scene.sql(&format!("select pg_advisory_lock{lock}"));
    pause.release();
    again.wait_log("another instance is about to read slot");
    assert!(!again.log().contains(REPLAY));
    outbox
        .scene
        .sql(&format!("select pg_advisory_unlock{lock}"));
    again.expect_exit(4, &[]);
    assert!(again.log().contains(REPLAY));
    restore(&mut outbox.scene, &snapshot, &insert("outbox", 4..=5));
    outbox.spawn().expect_exit(3, MISMATCH);
    outbox.assert_exactly(1..=3);

    // A recovery succeeds although it cannot replay the WAL that it passes over.
    outbox.scene.sql(
        "alter function pg_copy_logical_replication_slot(name, name, boolean) rename to no_copy",
    );
    outbox.run(&["recover"]).expect(0);
    let mut offsets = outbox.scene.follow(&[&outbox.scene.offset_topic()]);
    let offset = offsets.so_far().last().unwrap().json();
    assert!(offset.get("walpost_wal").is_none(), "{offset}");
    outbox.deliver(6..=6);
    outbox.assert_exactly(1..=6);
}

#[test]
fn a_restored_slot_that_lacks_its_publication_is_a_mismatch() {
    let mut outbox = outbox(Postgres::private(&[])).with_faults();
    outbox.deliver(1..=1);
    let snapshot = outbox.scene.postgres.disk_snapshot();
    outbox.scene.reconnect();
    outbox.deliver(2..=100);
    let drop = format!(
        "drop publication {}; {}",
        outbox.scene.name,
        insert("outbox", [101])
    );
    restore(&mut outbox.scene, &snapshot, &drop);
    outbox.spawn().expect_exit(3, MISMATCH);
}

#[test]
fn a_publication_that_is_dropped_after_the_offset_is_no_restore() {
    let mut outbox = Outbox::new("restore")
        .allowing_codes(&["config_warning"])
        .set("lsn.flush.mode", "manual");
    let mut walpost = outbox.spawn();
    walpost.wait_streaming();
    outbox.insert([1]);
    // No message of the replay then marks the offset.
    outbox.scene.sql("create table unpublished (n int)");
    let end = outbox.scene.position();
    let mut offsets = outbox.scene.follow(&[&outbox.scene.offset_topic()]);
    wait::until("the offset is stored", wait::SOON, || {
        let newest = offsets.now().last();
        newest.and_then(|it| it.json()["lsn"].as_i64()) >= Some(end)
    });
    walpost.stop();
    let name = outbox.scene.name.clone();
    outbox.scene.sql(&format!("drop publication {name}"));
    outbox.insert([2]);
    let create = format!("create publication {name} for table outbox");
    outbox.scene.sql(&create);
    let result = outbox.json(&["recover"], 0);
    assert_eq!(result["cause"], "publication_missing");
    outbox.assert_exactly(1..=2);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_replay_skips_earlier_commits_and_is_named_while_it_lasts() {
    let mut outbox = outbox(Postgres::shared())
        .allowing_codes(&["config_warning", "offset_check_slow"])
        .set("lsn.flush.mode", "manual");
    let relay = Relay::to(outbox.scene.postgres.port());
    outbox = outbox.set("database.port", &relay.port().to_string());
    let mut walpost = outbox.start();
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload)
         select 'large', 'k', 'T', to_jsonb(repeat('x', 100000)) from generate_series(1, 20)",
    );
    outbox.insert([1]);
    outbox.scene.tail("order").at_least(1);
    walpost.stop();
    let before = relay.carried();
    outbox.start().stop();
    assert!(relay.carried() - before < 1_000_000);

    let pauses = Pauses::new();
    let pause = pauses.at("wal_replay");
    let mut walpost = outbox.spawn_with(&pauses);
    pause.wait();
    wait::until("the status names the replay", wait::SOON, || {
        walpost.get("/status").body.contains("offset_check_slow")
    });
    pause.release();
    walpost.wait_streaming();
    assert!(!walpost.get("/status").body.contains("offset_check_slow"));
}

/// The slot is never confirmed, so each start replays the last commit.
#[test]
fn no_kind_of_last_commit_raises_a_false_alarm() {
    let postgres = Postgres::at_least(14, &[("logical_decoding_work_mem", "64kB")]);
    let mut scene = Scene::bare("restore", postgres, Kafka::shared());
    let name = scene.name.clone();
    scene.sql(changes::ORDERS);
    scene.sql(&format!(
        "create table other (n int); create table unpublished (n int);
         create publication {name} for table orders, other"
    ));
    let connector = changes::connector(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set("lsn.flush.mode", "manual");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
    walpost.wait_streaming();
    let bulk = |table| format!("insert into {table} select generate_series(2, 2000)");
    let message =
        |transactional| format!("select pg_logical_emit_message({transactional}, 'walpost', 'x')");
    for sql in [
        "insert into orders values (1)".to_owned(),
        bulk("other"),
        format!("{}; {}", bulk("unpublished"), message(true)),
        message(true),
        message(false),
        format!(
            "begin; savepoint s; {}; rollback to s; commit",
            bulk("orders")
        ),
        format!("truncate other; alter publication {name} drop table other"),
    ] {
        scene.sql(&sql);
        scene.sql("insert into unpublished values (1)");
        let end = scene.position();
        let mut offsets = scene.follow(&[&scene.offset_topic()]);
        wait::until("the offset is stored", wait::SOON, || {
            let newest = offsets.now().last();
            newest.and_then(|it| it.json()["lsn"].as_i64()) >= Some(end)
        });
        walpost.kill();
        scene.postgres.restart(Shutdown::Immediate);
        scene.reconnect();
        walpost = walpost.again().allowing_any_warning();
        walpost.wait_streaming();
        assert!(walpost.log().contains(REPLAY), "{sql}");
    }
    let mut tail = changes::tail(&scene, "orders");
    assert_eq!(changes::summary(tail.so_far()), "c1");
}

#[test]
fn change_events_pass_a_gap_under_another_host_only_by_the_advised_steps() {
    let mut scene = changes::scene("other_host");
    scene.sql("insert into orders values (1), (2)");
    let original = changes::connector(&scene).set("snapshot.mode", "when_needed");
    let mut walpost = Walpost::start(&scene.worker(), &[&original]);
    walpost.wait_streaming();
    let mut tail = changes::tail(&scene, "orders");
    tail.at_least(2);
    walpost.stop();
    scene.drop_slot();
    scene.sql("insert into orders values (3); delete from orders where id = 1");

    let moved = original.set("database.hostname", "localhost");
    let files = write_files(&scene.worker(), &[&moved]);
    let mut follower = Follower::new(files.last().unwrap());
    let mut walpost = Walpost::start_files(files, &[]).allowing_any_warning();
    let followed = follower.follow(&mut walpost, scene.client());
    let transcript = &follower.transcript;
    assert!(followed.is_ok(), "{followed:?}\n{transcript}");
    assert!(transcript.contains("offsets set"), "{transcript}");
    assert!(changes::summary(tail.complete()).starts_with("r1 r2 r2 r3 d1"));
    walpost.stop();
}
