//! A deployment that a release left with unfinished work: missing events, an incremental snapshot, and a blocked
//! key in a sink. Each is recorded by one function, and resumed by the next.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

use super::fixtures::{Stored, confirm_commits};
use super::releases;
use super::scenario::{self, RECORDED_LSN, request, wait_body};
use crate::changes;
use crate::sink::{VIEW, Writer, expect_effects};
use crate::support::command::run_files;
use crate::support::outbox::Outbox;
use crate::support::{Connector, Postgres, Scene, Walpost, consumer, random, verification, wait};

pub(super) const FILE: &str = "unfinished.json";

pub(super) fn record(release: &Path) {
    let mut scene = database(Postgres::private(&[]), &random::name("release"), release);
    scenario::advance_wal(&mut scene, RECORDED_LSN);
    record_snapshots(&mut scene);
    record_blocks(&mut scene);
    let mut scene = record_verification(scene);
    Stored::collect(&mut scene, &["inbox", "effect"], true).write(&release.join(FILE));
}

#[test]
fn unfinished_work_of_every_release_is_resumed() {
    let mut releases = releases();
    releases.retain(|release| release.join(FILE).exists());
    assert!(!releases.is_empty());
    for release in releases {
        let stored = Stored::read(&release.join(FILE));
        let mut scene = stored.restore(|postgres, name| {
            let mut scene = database(postgres, name, &release);
            // Their transaction ids must precede the recorded position.
            insert_events(&mut scene, 3..=5, "30 days");
            scene
        });
        for slot in [scene.name.clone(), change_source(&scene).name] {
            scene.sql(&format!(
                "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
            ));
        }
        // The slot holds this change, but the stored offset is past it.
        scene.sql("update orders set note = 'delivered' where id = 1");
        assert!(scene.position() < RECORDED_LSN);
        scenario::advance_wal(&mut scene, RECORDED_LSN + 0x100_0000);
        confirm_commits(&mut scene, &stored.offsets());
        resume_snapshots(&mut scene);
        resume_blocks(&mut scene);
        resume_verification(&scene, &stored);
        rewrite_verification(scene, &stored);
    }
}

/// A snapshot's cursor and its failure hold only for the same OIDs, so their objects come first. The primary key
/// follows them, because its NOT NULL takes an OID from Postgres 18 on.
fn database(postgres: Arc<Postgres>, name: &str, release: &Path) -> Scene {
    let mut scene = scenario::empty_database(postgres, name);
    scene.sql(&format!(
        "create table orders (id int, note text);
         create unique index orders_pkey on orders (id);
         create publication {name}_changes for table orders"
    ));
    let keyless = format!(
        "create table keyless (note text);
         alter table keyless replica identity full;
         alter publication {name}_changes add table keyless"
    );
    let primary_key = "alter table orders add primary key using index orders_pkey";
    // These releases were recorded in the other order, and identify a failure only by its table's name.
    if release.ends_with("4f747ce4") || release.ends_with("5d2015c1") {
        scene.sql(&format!("{primary_key}; {keyless}"));
    } else {
        scene.sql(&format!("{keyless}; {primary_key}"));
    }
    scene.sql(
        "insert into orders select generate_series(1, 6);
         create function gate(is_closed bool) returns bool stable language plpgsql as
         $$ begin if is_closed then perform pg_advisory_xact_lock_shared(1); end if; return true; end $$",
    );
    scenario::install(&mut scene, release, "outbox.sql");
    scene.sql(VIEW);
    scene.sql(&format!("create publication {name} for table outbox"));
    scene
}

fn change_source(scene: &Scene) -> Connector {
    let name = format!("{}_changes", scene.name);
    // With the index, a chunk evaluates the gate only for its own rows.
    let statements = "set enable_seqscan = off; set enable_bitmapscan = off";
    changes::connector(scene)
        .named(&name)
        .set("slot.name", &name)
        .set("publication.name", &name)
        .set("table.include.list", "public.(orders|keyless|added)")
        .set("snapshot.include.collection.list", "public.added")
        .set("incremental.snapshot.chunk.size", "2")
        .set("database.initial.statements", statements)
}

fn snapshots_path(scene: &Scene) -> String {
    format!("/connectors/{}/snapshots", change_source(scene).name)
}

#[track_caller]
fn wait_snapshot(scene: &Scene, walpost: &mut Walpost, table: &str, state: &str) -> Value {
    wait::value(&format!("{table} is {state}"), wait::SOON, || {
        let body = walpost.get(&snapshots_path(scene)).json();
        let mut snapshots = body["snapshots"].as_array()?.iter();
        let found = snapshots.find(|it| it["table"] == table && it["state"] == state);
        found.cloned()
    })
}

/// The snapshot of `keyless` has failed. That of `orders` has published rows 1 and 2, and excludes row 5.
fn record_snapshots(scene: &mut Scene) {
    let source = change_source(scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&source]).allowing_any_warning();
    walpost.wait_streaming();
    scene.sql("select pg_advisory_lock(1)");
    let keyless = json!({ "tables": ["public.keyless"] });
    let orders = json!({ "tables": ["public.orders"], "condition": "gate(id = 4) and id <> 5" });
    for (body, status) in [(keyless, 400), (orders, 202)] {
        let answer = request(
            &mut walpost,
            "POST",
            &snapshots_path(scene),
            &body.to_string(),
        );
        assert_eq!(answer.status, status, "{answer:?}");
    }
    wait_snapshot(scene, &mut walpost, "public.keyless", "failed");
    changes::tail(scene, "orders").exactly(2);
    scene.sql("update orders set note = 'delivered' where id = 1");
    let position = scene.position();
    wait::until("the offset is stored", wait::SOON, || {
        let confirmed = "select (confirmed_flush_lsn - '0/0')::bigint from pg_replication_slots";
        scene.number(confirmed) >= Some(position)
    });
    walpost.stop();
    scene.sql("select pg_advisory_unlock(1)");
}

/// Only the stored list of tables reveals that `added` is new.
fn resume_snapshots(scene: &mut Scene) {
    scene.sql("create table added (id int primary key); insert into added values (7)");
    let topics = ["orders", "added"].map(|table| (changes::topic(scene, table), 1));
    scene.kafka.create_topics(&topics, &[]);
    let source = change_source(scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&source]).allowing_any_warning();
    walpost.wait_streaming();
    let orders = wait_snapshot(scene, &mut walpost, "public.orders", "completed");
    assert_eq!(orders["rows"], 5, "{orders}");
    wait_snapshot(scene, &mut walpost, "public.added", "completed");
    wait_snapshot(scene, &mut walpost, "public.keyless", "failed");
    scene.sql("update orders set note = 'new' where id = 2");
    for (table, count, expected) in [("orders", 4, "r3 r4 r6 u2"), ("added", 1, "r7")] {
        let mut tail = changes::tail(scene, table);
        assert_eq!(changes::summary(tail.exactly(count)), expected);
    }
    walpost.stop();
}

fn ordered_sink(scene: &Scene) -> Connector {
    scenario::sink(scene)
        .without("apply.versions")
        .set("errors.deadletterqueue.order", "aggregate")
}

/// An id is its key and its version.
fn send(writer: &Writer, events: &[(&str, &str)]) {
    for (id, status) in events {
        let value = json!({ "status": status }).to_string();
        writer.send(id, &id[..1], id[1..].parse().unwrap(), &value);
    }
    writer.flush();
}

/// B1 is in the DLQ, and B2 is blocked behind it.
fn record_blocks(scene: &mut Scene) {
    scene.sql("alter table effect add check (status <> 'LOST')");
    send(
        &Writer::new(scene, 1),
        &[("B1", "LOST"), ("B2", "OK"), ("A1", "OK")],
    );
    let sink = ordered_sink(scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink]).allowing("dead-letter");
    expect_effects(scene, 1);
    wait_body(
        &mut walpost,
        &format!("/connectors/{}/dead-letters", sink.name),
        "B2",
    );
    walpost.stop();
    let blocks = "select count(*) from inbox where consumer ~ '^__walpost.blocks'";
    assert_eq!(scene.number(blocks), Some(2));
}

fn resume_blocks(scene: &mut Scene) {
    scene.sql("select setval('effect_place_seq', max(place)) from effect");
    send(&Writer::to(scene, "loan"), &[("B3", "OK"), ("A2", "OK")]);
    let sink = ordered_sink(scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink]).allowing("dead-letter");
    expect_effects(scene, 2);
    walpost.stop();
    assert_eq!(effects(scene), "A1 A2");
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&sink]).expect(0);
    assert_eq!(effects(scene), "A1 A2 B1 B2 B3");
}

fn effects(scene: &mut Scene) -> String {
    let sql = "select string_agg(event_id, ' ' order by place) from effect";
    scene.client().query_one(sql, &[]).unwrap().get(0)
}

/// A row has the same record whenever it is inserted.
fn insert_events(scene: &mut Scene, events: RangeInclusive<i64>, age: &str) {
    let (first, last) = events.into_inner();
    scene.sql(&format!(
        "insert into outbox (id, aggregatetype, aggregateid, type, payload, created_at)
         select md5(n::text)::uuid, 'order', 'k' || n, 'T', jsonb_build_object('n', n), now() - interval '{age}'
         from generate_series({first}, {last}) n"
    ));
}

/// Events 1 to 3 are verified, and 4 and 5 are missing.
fn record_verification(scene: Scene) -> Scene {
    let mut outbox =
        Outbox::with(scene.connector().set("verify.interval.ms", "300"), scene).with_faults();
    let mut walpost = outbox.start();
    insert_events(&mut outbox.scene, 1..=3, "0");
    verification::through_now(&mut walpost);
    walpost.stop();
    insert_events(&mut outbox.scene, 4..=5, "0");
    outbox.skip_backlog();
    let mut walpost = outbox.start();
    let found = verification::through_now(&mut walpost);
    assert_eq!(verification::summary(&found), "verified 3, missing 2");
    // The next offset has the result.
    outbox.scene.sql("select txid_current()");
    outbox.catch_up();
    walpost.stop();
    outbox.scene
}

/// Cleanup has deleted rows 1 and 2, and the other rows are too old to be judged. So only the
/// offset knows how many events were verified, and that 4 and 5 are missing rather than unknown like 3.
fn resume_verification(scene: &Scene, stored: &Stored) {
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let source = scene.connector().set("verify.interval.ms", "3600000");
    let began = verification::unix_seconds();
    let mut walpost = Walpost::start(&scene.worker(), &[&source]).allowing_any_warning();
    walpost.wait_streaming();
    let status = verification::wait_for(&mut walpost, |it| it["verification"].is_object());
    let found = &status["verification"];
    assert_eq!(verification::summary(found), "verified 3, missing 2");
    assert!(
        verification::through(found).is_some_and(|it| it < began),
        "{found}"
    );
    walpost.stop();

    let words = ["verify", "--all", "--repair", "--format", "json"];
    let finished = run_files(&words, &scene.worker(), &[&source]);
    let records = scene.records("order");
    let repaired = records.iter().filter_map(|it| it.json()["n"].as_i64());
    // Since 0.9.0, `offsets set` stores a doubt. No row then counts as older than the connector, and the new topic lacks 3.
    let has_doubt = json!(stored.offsets()).to_string().contains("offset_set");
    let expected: &[i64] = if has_doubt { &[3, 4, 5] } else { &[4, 5] };
    assert_eq!(Vec::from_iter(repaired), expected, "{}", finished.text());
}

/// `offsets set` decodes the state of verification and encodes it again, which drops any member that this build
/// does not read.
fn rewrite_verification(scene: Scene, stored: &Stored) {
    let topic = scene.topic("offsets");
    stored.copy_offsets(&scene, &topic);
    let horizon = |scene: &Scene| -> Value {
        let offsets = consumer::read(&scene.kafka.bootstrap(), &[&topic]);
        let offset = offsets.last().unwrap().json();
        serde_json::from_str(offset["walpost_horizon"].as_str().unwrap()).unwrap()
    };
    let recorded = horizon(&scene);
    let mut outbox = Outbox::with(scene.connector(), scene);
    outbox.worker = outbox.worker.set("offset.storage.topic", &topic);
    outbox.skip_backlog();
    let rewritten = horizon(&outbox.scene);
    assert_ne!(rewritten, recorded);
    assert_eq!(rewritten["uncompared"], recorded["uncompared"]);
    if let Some(routing) = recorded.get("routing") {
        assert_eq!(&rewritten["routing"], routing);
    }
    let members = recorded["verified"].as_object().unwrap();
    // The state of 0.4.0 is converted instead.
    if !members.contains_key("began") {
        for (name, value) in members {
            assert_eq!(&rewritten["verified"][name], value, "{name}");
        }
    }
}
