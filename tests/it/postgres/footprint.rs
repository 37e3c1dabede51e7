//! What the administrator of a server sees of walpost: its sessions, its use of the cache, and its log lines.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use crate::support::outbox::Outbox;
use crate::support::pause::Pauses;
use crate::support::postgres::Shutdown;
use crate::support::tls::Authority;
use crate::support::verification::{summary, through_now};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, scene, wait, weight};

const OUTBOXES: usize = 20;

/// The number of connectors that have finished a verification run since `time`.
fn verified_since(walpost: &mut Walpost, time: Instant) -> usize {
    let seconds = time.elapsed().as_secs_f64();
    let status = walpost.get("/status").json();
    let connectors = status["connectors"].as_array().unwrap().iter();
    connectors
        .filter_map(|it| it["verification"]["last_success_seconds_ago"].as_f64())
        .filter(|ago| *ago < seconds)
        .count()
}

/// The most sessions that walpost has had at once, by a log of connections. WAL senders do not count.
fn peak_sessions(log: &str) -> usize {
    let mut open = BTreeSet::new();
    let mut peak = 0;
    for (pid, text) in log.lines().filter_map(|line| line.split_once(' ')) {
        if text.contains("application_name=walpost") && !text.contains("walpost stream") {
            open.insert(pid);
        } else if text.contains("disconnection:") {
            open.remove(pid);
        }
        peak = peak.max(open.len());
    }
    peak
}

/// Creates an outbox in the schema `sN`, and returns its connector.
fn own_outbox(scene: &mut Scene, n: usize) -> Connector {
    let name = format!("{}_{n}", scene.name);
    scene.sql(&format!("create schema s{n}; set search_path = s{n}"));
    scene.sql(scene::OUTBOX);
    scene
        .connector()
        .named(&name)
        .set("topic.prefix", &name)
        .set("slot.name", &name)
        .set("publication.name", &name)
        .set("table.include.list", &format!("s{n}.outbox"))
}

#[test]
fn a_snapshot_waits_for_the_others_before_its_slot_is_created() {
    const WAITING: &str = "waiting for other connectors";
    let mut scene = Scene::new("footprint");
    let mut connectors = Vec::new();
    for n in 0..4 {
        let table = format!("s{n}.outbox");
        let blocked =
            format!("select * from {table} where pg_advisory_xact_lock_shared(1) is not null");
        let connector = own_outbox(&mut scene, n)
            .set("snapshot.select.statement.overrides", &table)
            .set(
                &format!("snapshot.select.statement.overrides.{table}"),
                &blocked,
            );
        connectors.push(connector);
        scene.event(&table, 1);
    }
    scene.sql("select pg_advisory_lock(1)");
    let mut walpost = Walpost::start(&scene.worker(), &Vec::from_iter(&connectors));
    walpost.wait_log(WAITING);
    scene.sql("select pg_advisory_unlock(1)");
    scene.tail("order").at_least(connectors.len());
    walpost.wait_ready();

    let log = walpost.log();
    let (before, after) = log.split_once(WAITING).unwrap();
    let line = after.lines().next().unwrap();
    let mut names = (0..connectors.len()).map(|n| format!("{}_{n}", scene.name));
    let waited = names.find(|name| line.contains(name)).unwrap();
    let is_its_slot = |line: &str| line.contains("created the slot") && line.contains(&waited);
    assert!(!before.lines().any(is_its_slot), "{log}");
    assert!(after.lines().any(is_its_slot), "{log}");
}

#[test]
fn twenty_outboxes_share_ten_sessions_and_locked_ones_delay_no_other() {
    weight::heavy();
    let postgres = Postgres::private(&[
        ("log_connections", "on"),
        ("log_disconnections", "on"),
        ("log_line_prefix", "%p "),
    ]);
    let mut scene = Scene::bare("footprint", postgres, Kafka::shared());
    let connectors = Vec::from_iter(
        (0..OUTBOXES).map(|n| own_outbox(&mut scene, n).set("verify.interval.ms", "1000")),
    );
    let mut walpost = Walpost::start(&scene.worker(), &Vec::from_iter(&connectors));
    let started = walpost.started();
    wait::until("all have verified", wait::SOON * 2, || {
        verified_since(&mut walpost, started) == OUTBOXES
    });
    let peak = peak_sessions(&scene.postgres.log());
    assert!((OUTBOXES + 2..=30).contains(&peak), "{peak} sessions");

    let tables = Vec::from_iter((0..10).map(|n| format!("s{n}.outbox")));
    scene.sql(&format!("begin; lock table {}", tables.join(", ")));
    let locked = Instant::now();
    wait::until("the others have verified", wait::SOON, || {
        verified_since(&mut walpost, locked) >= OUTBOXES - tables.len()
    });
    let waiting = scene.number("select count(*) from pg_locks where not granted");
    assert!(waiting <= Some(3), "{waiting:?} sessions wait for a lock");
    scene.sql("commit");
    let unlocked = Instant::now();
    wait::until("all have verified again", wait::SOON, || {
        verified_since(&mut walpost, unlocked) == OUTBOXES
    });
}

#[test]
fn new_rows_all_over_a_large_outbox_do_not_evict_a_cached_table() {
    weight::heavy();
    let postgres = Postgres::private(&[("shared_buffers", "8MB"), ("autovacuum", "off")]);
    let mut outbox = Outbox::on("footprint", postgres, "outbox.sql")
        .set("snapshot.mode", "no_data")
        .set("verify.interval.ms", "100");
    // Five rows fill a block.
    let insert = |key: &str, rows: u32| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload)
             select 'order', '{key}', 'T', to_jsonb(repeat('x', 1500)) from generate_series(1, {rows})"
        )
    };
    for sql in [
        "create extension pg_buffercache",
        "create table hot as select repeat('x', 1000) from generate_series(1, 700)",
        &insert("old", 17_000),
        "delete from outbox where ctid < '(2,0)' or ctid > '(3390,0)' and ctid < '(3392,0)'",
        "vacuum (index_cleanup on) outbox",
    ] {
        outbox.scene.sql(sql);
    }
    let mut walpost = outbox.start();
    through_now(&mut walpost);
    walpost.stop();
    // A new session looks for gaps, instead of continuing in its last block.
    outbox.scene.reconnect();
    outbox.scene.sql(&insert("new", 15));
    let span = "select ((max(ctid)::text::point)[0] - (min(ctid)::text::point)[0])::bigint
                from outbox where aggregateid <> 'old'";
    assert!(outbox.scene.number(span) > Some(3_000));

    let cached =
        "select count(*) from pg_buffercache where relfilenode = pg_relation_filenode('hot')";
    for _ in 0..5 {
        outbox.scene.sql("select count(*) from hot");
    }
    let before = outbox.scene.number(cached).unwrap();
    let mut walpost = outbox.start();
    assert_eq!(summary(&through_now(&mut walpost)), "verified 15");
    let after = outbox.scene.number(cached).unwrap();
    assert!(before >= 100 && after >= before / 2, "{after} of {before}");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn verification_commands_and_a_stop_leave_no_line_in_the_log_of_a_server_with_tls() {
    let postgres = Postgres::private(&[("log_line_prefix", "%a: ")]);
    let authority = Authority::new();
    postgres.encrypt(&authority, &authority.sign("localhost", "localhost"));
    postgres.restart(Shutdown::Fast);
    let mut outbox = Outbox::on("footprint", Arc::clone(&postgres), "outbox.sql")
        .set("database.sslmode", "require")
        .set("verify.interval.ms", "100");
    let pauses = Pauses::new();
    let mut walpost = outbox.spawn_with(&pauses);
    walpost.wait_streaming();
    outbox.insert(1..=3);
    assert_eq!(summary(&through_now(&mut walpost)), "verified 3");
    outbox.run(&["check"]).expect(0);
    outbox.run(&["verify", "--all"]).expect(0);
    // The stop finds a run in its transaction.
    let run = pauses.at("comparison_asks_kafka");
    run.wait();
    walpost.stop();
    let sessions = "select count(*) from pg_stat_activity where application_name like 'walpost%'";
    wait::until("all sessions have ended", wait::SOON, || {
        outbox.scene.number(sessions) == Some(0)
    });

    // Postgres logs the start of every logical decoding.
    let is_unexpected = |line: &&str| match line.strip_prefix("walpost stream: ") {
        Some(text) => ["ERROR", "EOF", "could not"]
            .iter()
            .any(|it| text.contains(it)),
        None => line.starts_with("walpost"),
    };
    let log = postgres.log();
    assert!(log.contains("walpost stream: "), "{log}");
    let lines = Vec::from_iter(log.lines().filter(is_unexpected));
    assert!(lines.is_empty(), "{lines:#?}");
}
