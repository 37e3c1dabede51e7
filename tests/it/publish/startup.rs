//! Each row of the start-up table, against real servers.

use crate::reconcile::{reconcile, reconciliation};
use crate::support::command::run_files;
use crate::support::pause::Pauses;
use crate::support::postgres::Shutdown;
use crate::support::{Kafka, Postgres, Scene, Walpost, postgres, wait};

/// Delivers `from..=to`, stops cleanly; the offset is stored.
fn deliver(scene: &mut Scene, from: i64, to: i64) {
    let mut walpost = scene.start();
    for n in from..=to {
        scene.event("k", n);
    }
    scene.tail("order").at_least(usize::try_from(to).unwrap());
    walpost.stop();
}

fn numbers(scene: &Scene) -> Vec<i64> {
    let records = scene.records("order");
    records
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect()
}

#[test]
fn nothing_there_makes_publication_slot_and_a_snapshot() {
    let mut scene = Scene::new("startup");
    scene.event("k", 1);
    let _walpost = scene.start();
    scene.event("k", 2);
    let mut tail = scene.tail("order");
    tail.exactly(2);
    assert_eq!(
        numbers(&scene),
        [1, 2],
        "the row before the slot, then the one after it"
    );
    let name = scene.name.clone();
    let made = format!(
        "select count(*) from pg_replication_slots s join pg_publication p on p.pubname = s.slot_name
         where s.slot_name = '{name}'"
    );
    assert_eq!(scene.number(&made), Some(1));
    assert_eq!(
        scene.number("select count(*) from pg_publication_tables where tablename <> 'outbox'"),
        Some(0),
        "only the outbox is published"
    );
}

#[test]
fn a_slot_without_stored_position_is_adopted_from_where_it_is() {
    let mut scene = Scene::new("startup");
    scene.event("k", 1);
    scene.create_slot();
    scene.event("k", 2);
    let mut walpost = scene.start();
    scene.event("k", 3);
    scene.tail("order").exactly(2);
    assert_eq!(numbers(&scene), [2, 3], "no snapshot over an existing slot");
    walpost.wait_log("no stored offset");
}

#[test]
fn a_stored_position_at_or_past_the_slot_is_where_streaming_goes_on() {
    let mut scene = Scene::new("startup");
    deliver(&mut scene, 1, 3);
    for n in 4..=5 {
        scene.event("k", n);
    }
    let _walpost = scene.start();
    scene.tail("order").exactly(5);
    assert_eq!(numbers(&scene), [1, 2, 3, 4, 5]);
}

/// Its rows would come at PREPARE, in messages of their own, and may still be rolled back.
#[test]
fn a_slot_for_two_phase_commits_is_refused() {
    let mut scene = Scene::since(14, "startup");
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for table outbox"));
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput', false, true)"
    ));
    let copy = format!("SELECT pg_copy_logical_replication_slot('{name}', '{name}_copy')");
    scene
        .spawn()
        .expect_exit(2, &["two_phase", &copy.to_lowercase()]);
    scene.drop_slot();
}

fn spawn_stopping(scene: &Scene) -> Walpost {
    Walpost::start(&scene.worker(), &[&scene.connector().stopping_at_gaps()])
}

/// A slot that is gone, dropped or left behind by a failover, is not made anew.
#[test]
fn a_stored_position_without_slot_is_a_gap() {
    let mut scene = Scene::new("startup");
    deliver(&mut scene, 1, 1);
    scene.drop_slot();
    scene.event("k", 2);
    let mut walpost = spawn_stopping(&scene);
    walpost.expect_exit(3, &[&scene.name.clone(), "walpost recover"]);
    walpost.wait_code("slot_missing");
    let name = scene.name.clone();
    assert_eq!(
        scene.number(&format!(
            "select count(*) from pg_replication_slots where slot_name = '{name}'"
        )),
        Some(0),
        "no new slot behind the operator's back"
    );
    assert_eq!(numbers(&scene), [1]);
}

/// Postgres would move the start forward to the new slot without a word.
#[test]
fn a_slot_made_anew_behind_our_back_is_a_gap_until_it_is_trusted() {
    let mut scene = Scene::new("startup");
    deliver(&mut scene, 1, 1);
    scene.drop_slot();
    for n in 2..=4 {
        scene.event("k", n);
    }
    let name = scene.name.clone();
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    let mut walpost = spawn_stopping(&scene);
    walpost.expect_exit(3, &["walpost recover"]);
    walpost.wait_code("slot_ahead");
    let lsn = |text: &str| text.matches('/').count();
    assert!(
        lsn(&walpost.complaints().join("")) >= 2,
        "both positions: {}",
        walpost.log()
    );
    scene.event("k", 5);
    let trusting = scene
        .connector()
        .set("offset.mismatch.strategy", "trust_slot");
    let mut walpost = Walpost::start(&scene.worker(), &[&trusting]).allowing("slot");
    walpost.wait_ready();
    scene.tail("order").exactly(2);
    assert_eq!(numbers(&scene), [1, 5]);
}

/// The server will never serve such a slot again: trying again is no remedy.
#[test]
fn an_invalidated_slot_is_a_gap_with_the_servers_reason() {
    let postgres = Postgres::private(&[
        ("max_slot_wal_keep_size", "1MB"),
        ("max_wal_size", "64MB"),
        ("min_wal_size", "32MB"),
    ]);
    let mut scene = Scene::on("startup", postgres, Kafka::shared());
    deliver(&mut scene, 1, 1);
    for _ in 0..4 {
        scene.sql(
            "insert into other (note) select repeat('x', 1000) from generate_series(1, 20000)",
        );
        scene.sql("select pg_switch_wal()");
    }
    scene.sql("checkpoint");
    let name = scene.name.clone();
    assert_eq!(
        scene.number(&format!(
            "select count(*) from pg_replication_slots where slot_name = '{name}' and wal_status = 'lost'"
        )),
        Some(1)
    );
    let said = ["max_slot_wal_keep_size", "stored offset"];
    let mut stopped = spawn_stopping(&scene);
    stopped.expect_exit(3, &said);
    stopped.wait_code("slot_invalidated");
    // A comparison that waits for events says so instead of waiting in vain.
    let url = format!("postgresql://127.0.0.1:{}/{name}", scene.postgres.port());
    let file = reconciliation(&scene, "SELECT 'k' AS key, 'S' AS state")
        .set("reconcile.read", "SELECT 'k' AS key, 'T' AS state")
        .set("slot.name", &name)
        .set("topics", &scene.topic("order"))
        .set("consumer.override.group.id", &name)
        .set("connection.url", &url)
        .set("connection.username", postgres::USER)
        .set("connection.password", postgres::PASSWORD);
    let standing = reconcile(&scene, &[], &file).expect(5);
    standing.says(&["was invalidated", "start its connector"]);
    // Without a stored position it is no better.
    let fresh = (scene.worker()).set("offset.storage.topic", &scene.topic("no_offsets"));
    Walpost::start(&fresh, &[&scene.connector()]).expect_exit(3, &["max_slot_wal_keep_size"]);
}

#[test]
fn a_restored_backup_is_a_gap() {
    let mut scene = Scene::on("startup", Postgres::private(&[]), Kafka::shared());
    scene.create_slot();
    scene.postgres.stop(Shutdown::Fast);
    let backup = scene.postgres.backup();
    scene.postgres.start();
    scene.reconnect();
    deliver(&mut scene, 1, 200);
    scene.postgres.stop(Shutdown::Fast);
    scene.postgres.restore(&backup);
    scene.postgres.start();
    spawn_stopping(&scene).expect_exit(3, &["restored from a backup"]);
}

/// A publication that can never deliver our rows is refused with the statement that mends it.
#[test]
fn a_publication_that_cannot_deliver_is_refused() {
    for (how, remedy) in [
        ("", "alter publication"),
        (" for table other", "alter publication"),
        (
            " for table outbox with (publish = 'update, delete')",
            "publish",
        ),
    ] {
        let mut scene = Scene::new("startup");
        let name = scene.name.clone();
        scene.sql(&format!("create publication {name}{how}"));
        let connector = scene
            .connector()
            .set("publication.autocreate.mode", "disabled");
        Walpost::start(&scene.worker(), &[&connector]).expect_exit(2, &[&name, remedy]);
        assert_eq!(
            scene.number(&format!(
                "select count(*) from pg_replication_slots where slot_name = '{name}'"
            )),
            Some(0),
            "refused before a slot exists"
        );
    }
}

#[test]
fn a_missing_table_or_table_list_is_refused() {
    let scene = Scene::new("startup");
    let missing = scene
        .connector()
        .set("table.include.list", "public.nowhere");
    Walpost::start(&scene.worker(), &[&missing])
        .expect_exit(2, &["table.include.list", "public.outbox"]);
    let without = scene.connector().without("table.include.list");
    Walpost::start(&scene.worker(), &[&without]).expect_exit(2, &["table.include.list"]);
}

#[test]
fn wal_level_replica_is_refused() {
    let postgres = Postgres::at_most(18, &[("wal_level", "replica")]);
    let scene = Scene::on("startup", postgres, Kafka::shared());
    scene.spawn().expect_exit(2, &["wal_level"]);
}

#[test]
fn a_wrong_password_or_database_is_a_configuration_error() {
    let scene = Scene::new("startup");
    let wrong = scene
        .connector()
        .set("database.password", "planted-wrong-password");
    let mut stopped = Walpost::start(&scene.worker(), &[&wrong]);
    stopped.expect_exit(2, &["password"]);
    stopped.wait_code("postgres_authentication_failed");
    let absent = scene.connector().set("database.dbname", "absent");
    Walpost::start(&scene.worker(), &[&absent]).expect_exit(2, &["absent"]);
}

/// Positions could be deleted from it.
#[test]
fn an_offsets_topic_that_is_not_only_compacted_is_refused() {
    let scene = Scene::new("startup");
    let policy = [("cleanup.policy", "compact,delete")];
    scene.kafka.create_topic(&scene.offset_topic(), 1, &policy);
    let topic = scene.offset_topic();
    let texts = [topic.as_str(), "cleanup.policy=compact"];
    run_files(&["check"], &scene.worker(), &[&scene.connector()])
        .expect(2)
        .says(&texts);
    scene.spawn().expect_exit(2, &texts);
}

/// `check` changes nothing and finds the same faults.
#[test]
fn check_changes_nothing_and_says_what_run_would() {
    let mut scene = Scene::new("startup");
    run_files(&["check"], &scene.worker(), &[&scene.connector()]).expect(0);
    let name = scene.name.clone();
    assert_eq!(
        scene.number(&format!(
            "select (select count(*) from pg_replication_slots where slot_name = '{name}')
                  + (select count(*) from pg_publication)"
        )),
        Some(0)
    );
    // The broker learns of topics in the order of their creation.
    scene.kafka.create_topic(&scene.topic("sentinel"), 1, &[]);
    assert!(!scene.kafka.topics().contains_key(&scene.offset_topic()));
    let wrong = scene
        .connector()
        .set("database.password", "planted-wrong-password");
    run_files(&["check"], &scene.worker(), &[&wrong])
        .expect(2)
        .says(&["password"]);
}

/// The server looks a publication up as it was when a row was written. Up to 17 a missing one
/// is an error, from 18 on a remark beside rows that are left out.
#[test]
fn a_publication_younger_than_the_slot_is_never_passed_over() {
    for postgres in [Postgres::shared(), Postgres::at_least(18, &[])] {
        let mut scene = Scene::on("startup", postgres, Kafka::shared());
        let name = scene.name.clone();
        scene.sql(&format!(
            "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
        ));
        scene.event("k", 1);
        scene.sql(&format!("create publication {name} for table outbox"));
        scene.event("k", 2);
        let behind = scene.position();
        let mut walpost = scene
            .spawn()
            .allowing("publication was created")
            .allowing_codes(&["existing_rows_unverified"]);
        walpost.wait_log("publication was created");
        wait::until("it tries again", wait::SOON, || {
            let retries = walpost.metrics().get("walpost_retries_total", &[]);
            retries >= Some(2.0)
        });
        assert_eq!(walpost.get("/health/ready").status, 503);
        assert!(scene.confirmed() < Some(behind), "nothing is given up");
        assert_eq!(numbers(&scene), [0; 0], "row 2 must not overtake row 1");
        walpost.stop();
    }
}

/// A process takes three snapshots at once, so the fourth connector waits longer than the interval of the
/// publication's check.
#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn periodic_tasks_wait_for_the_publication_and_the_slot_but_not_for_the_snapshot() {
    let mut scenes = [(); 4].map(|()| Scene::new("tasks"));
    let connectors = scenes.each_mut().map(|scene| {
        scene.event("k", 1);
        let name = scene.name.clone();
        // The query records whether the slot exists.
        scene.sql("create table beats (slots bigint)");
        scene.connector().set("heartbeat.interval.ms", "60000").set(
            "heartbeat.action.query",
            &format!("insert into public.beats select count(*) from pg_replication_slots where slot_name = '{name}'"),
        )
    });
    let pauses = Pauses::new();
    let snapshots = pauses.at("snapshot_batch");
    let mut walpost = pauses.start(&scenes[0].worker(), &connectors.each_ref());
    walpost.wait_log("waiting for other connectors to finish their snapshots");
    for scene in &mut scenes {
        let slots = wait::value("the query runs during the snapshot", wait::SOON, || {
            scene.number("select min(slots) from beats")
        });
        assert_eq!(slots, 1);
    }
    snapshots.release();
    for scene in &scenes {
        scene.tail("order").at_least(1);
    }
    let status = walpost.get("/status").body;
    assert!(!status.contains("may be missing"), "{status}");
    walpost.stop();
}
