//! A change keeps its key and its columns, whatever has become of its table and types.

use std::thread::JoinHandle;

use serde_json::{Value, json};

use super::{connector, json, scene, summary, tail, topic};
use crate::support::command::run_files;
use crate::support::pause::Pauses;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

const PREMATURE: &str = "is not visible in the catalog yet";

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    walpost
}

/// The connector for these tables, in a publication of all tables.
fn selecting(scene: &mut Scene, tables: &[&str]) -> Connector {
    let topics = Vec::from_iter(tables.iter().map(|table| (topic(scene, table), 1)));
    scene.kafka.create_topics(&topics, &[]);
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
    let list = format!("public.({})", tables.join("|"));
    connector(scene)
        .set("table.include.list", &list)
        .set("migration.strategy", "report")
        .set("publication.autocreate.mode", "disabled")
}

/// The new rows of a table's first records.
fn rows(scene: &Scene, table: &str, count: usize) -> Vec<Value> {
    let mut tail = tail(scene, table);
    let records = tail.at_least(count)[..count].iter();
    records.map(|it| json(&it.value)["after"].take()).collect()
}

fn keys(scene: &Scene, table: &str, count: usize) -> Vec<Option<Vec<u8>>> {
    let mut tail = tail(scene, table);
    let records = tail.at_least(count)[..count].iter();
    records.map(|it| it.key.clone()).collect()
}

#[test]
fn the_columns_of_dropped_types_are_published_and_obey_their_rules() {
    let mut scene = scene("dropped_types");
    scene.sql(
        "create type mood as enum ('sad', 'glad', 'marker'); create type same as enum ('a', 'b');
         create type _odd as enum ('x'); create domain amount as numeric(5, 2);
         create domain count as int; create domain word as text;
         create table t (mood mood, moods mood[], same same, odd _odd, amount amount, count count,
           words word[], masked mood, masked_words word[], excluded mood, primary key (count, mood))",
    );
    let connector = selecting(&mut scene, &["t"])
        .set("column.mask.with.3.chars", "public.t.masked.*")
        .set("column.exclude.list", "public.t.excluded");
    start(&scene, &connector)
        .allowing_codes(&["column_exposed", "column_undecided"])
        .stop();
    scene.sql(
        "insert into t values ('sad', '{sad,NULL}', 'b', 'x', 1.5, 7, '{\"a b\"}', 'marker', '{marker}', 'marker')",
    );
    scene.sql(
        "update t set mood = 'glad', moods = null, same = 'a', masked = null, excluded = null;
         create type mood2 as enum ('glad'); create type _odd2 as enum ('x');
         alter type same rename to same_old; create type same as enum ('a');
         alter table t alter mood type mood2 using mood::text::mood2, drop moods,
           alter same type same using same::text::same, alter odd type _odd2 using odd::text::_odd2,
           alter amount type numeric(5, 2), alter count type int, alter words type text[],
           drop masked, drop masked_words, drop excluded;
         drop type mood, same_old, _odd; drop domain amount, count, word",
    );
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "column_exposed",
        "column_undecided",
        "key_changed",
        "name_unmatched",
        "rows_changed_without_events",
        "table_withheld",
    ]);
    let row = json!({
        "mood": "sad", "moods": ["sad", null], "same": "b", "odd": "x", "amount": "AJY=", "count": 7,
        "words": ["a b"], "masked": "***", "masked_words": "***",
    });
    assert_eq!(rows(&scene, "t", 1), [row]);
    let key = br#"{"count":7,"mood":"sad"}"#.to_vec();
    assert_eq!(keys(&scene, "t", 3), vec![Some(key); 3]);
    walpost.stop();
}

#[test]
fn an_outbox_outlives_the_types_of_its_waiting_events() {
    let mut scene = Scene::new("dropped_outbox_types");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    scene.sql(
        "create type kind as enum ('order', 'old'); create domain document as jsonb;
         alter table outbox alter aggregatetype type kind using 'order', alter payload type document",
    );
    scene.start().stop();
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload) values ('order', 'k', '{\"n\": 1}')",
    );
    scene.sql(
        "create type kind2 as enum ('order');
         alter table outbox alter aggregatetype type kind2 using 'order', alter payload type jsonb;
         drop type kind; drop domain document",
    );
    let mut walpost = scene.start();
    let mut tail = scene.tail("order");
    assert_eq!(json(&tail.exactly(1)[0].value), json!({ "n": 1 }));
    walpost.stop();
}

#[test]
fn a_replaced_table_keeps_its_key() {
    const KEY: &str = "primary key (tenant, id)";
    let mut scene = scene("replaced");
    let kept = ["copied", "again", "swapped", "widened", "whole", "parts_1"];
    for table in ["copied", "again", "swapped", "widened", "whole", "narrowed"] {
        scene.sql(&format!(
            "create table {table} (id serial, tenant int, n int, {KEY})"
        ));
    }
    scene.sql(&format!(
        "alter table whole replica identity full;
         create table parts (id serial, tenant int, n int, {KEY}) partition by list (id);
         create table parts_1 partition of parts default"
    ));
    let tables = [&kept[..], &["narrowed"]].concat();
    let connector = selecting(&mut scene, &[&tables[..], &["parts"]].concat())
        .set("key.converter.schemas.enable", "true");
    let mut walpost = start(&scene, &connector);
    for table in &tables {
        scene.sql(&format!("insert into {table} values (1, 2)"));
    }
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    for table in &tables {
        scene.sql(&format!("update {table} set n = null; delete from {table}"));
    }
    scene.sql(&format!(
        "create table copy (id serial, tenant int, n int not null default 5, {KEY});
         drop table copied; alter table copy rename to copied;
         drop table again, widened, whole, narrowed, parts_1;
         create table again (tenant int, id serial, {KEY});
         alter table swapped rename to old; alter table old drop constraint swapped_pkey;
         create table swapped (id serial, tenant int, {KEY});
         create table widened (id serial, tenant int, n int, primary key (tenant, n, id));
         create table whole (id serial, tenant int, {KEY});
         create table narrowed (id serial primary key, tenant int)"
    ));
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "incremental_snapshot_failed",
        "key_changed",
        "name_unmatched",
        "publication_mismatch",
        "rows_changed_without_events",
        "table_partition_unknown",
        "table_published_late",
        "table_renamed",
    ]);
    for table in kept {
        let keys = keys(&scene, table, 4);
        assert_eq!(keys, vec![keys[0].clone(); 4], "{table}");
        let row = json!({ "id": 1, "tenant": 2, "n": null });
        assert_eq!(rows(&scene, table, 2)[1], row, "{table}");
    }
    let key = json(&keys(&scene, "narrowed", 4)[3]);
    assert_eq!(key["payload"], json!({ "id": 1, "tenant": 2 }));
    walpost.wait_complaint(&["the key that public.narrowed had"]);
    assert_eq!(walpost.log().matches("the key that").count(), 1);
    walpost.stop();
}

#[test]
fn a_dropped_table_never_gets_a_part_of_another_key() {
    let mut scene = scene("other_key");
    scene.sql(
        "create table whole (id int primary key, tenant int); alter table whole replica identity full;
         create table indexed (id int not null, tenant int not null, constraint pair unique (id, tenant));
         alter table indexed replica identity using index pair",
    );
    let connector = selecting(&mut scene, &["whole", "indexed"]);
    start(&scene, &connector).stop();
    scene.sql(
        "insert into whole values (1, 2); insert into indexed values (1, 2); drop table whole, indexed;
         create table whole (uid int, tenant int, primary key (tenant, uid));
         create table indexed (id int primary key, tenant int)",
    );
    let mut walpost =
        start(&scene, &connector).allowing_codes(&["key_changed", "rows_changed_without_events"]);
    assert_eq!(keys(&scene, "whole", 1), [None]);
    let key = br#"{"id":1,"tenant":2}"#.to_vec();
    assert_eq!(keys(&scene, "indexed", 1), [Some(key)]);
    walpost.wait_complaint(&["the key that public.whole had"]);
    walpost.wait_complaint(&["the key that public.indexed had"]);
    walpost.stop();
}

/// A server on which only [`commit_synchronously`] waits for this standby.
fn with_standby(name: &str) -> Scene {
    let server = Postgres::private(&[
        ("synchronous_standby_names", name),
        ("synchronous_commit", "local"),
        ("wal_sender_timeout", "3s"),
    ]);
    let mut scene = Scene::bare("invisible", server, Kafka::shared());
    scene.sql("create table t (id int primary key, n int not null default 5)");
    scene
}

const MIGRATION: &str = "create type mood as enum ('sad');
    alter table t alter n drop not null, alter n drop default, add mood mood;
    insert into t values (1, null, 'sad')";

fn commit_synchronously(scene: &Scene, sql: &str) -> JoinHandle<()> {
    let mut client = scene.connect();
    let sql = format!("begin; {sql}; set local synchronous_commit = on; commit");
    std::thread::spawn(move || client.batch_execute(&sql).unwrap())
}

fn release(scene: &mut Scene, committing: JoinHandle<()>) {
    wait::until("the commit ends", wait::SOON, || {
        scene.sql(
            "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'",
        );
        committing.is_finished()
    });
    committing.join().unwrap();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_migration_is_awaited_until_it_is_visible() {
    let mut scene = with_standby("absent");
    scene.sql("create table parts (id int primary key) partition by list (id)");
    scene.kafka.create_topic(&topic(&scene, "fresh"), 1, &[]);
    let connector = selecting(&mut scene, &["t", "parts"]);
    let pauses = Pauses::new();
    let mut walpost = pauses
        .start(&scene.worker(), &[&connector])
        .allowing_codes(&["rows_changed_without_events"]);
    walpost.wait_streaming();

    // A transaction that alters nothing is not awaited.
    let committing = commit_synchronously(&scene, "insert into t values (0)");
    tail(&scene, "t").exactly(1);
    release(&mut scene, committing);

    let waiting = pauses.at("stream_waits_for_catalog");
    let committing = commit_synchronously(&scene, MIGRATION);
    waiting.release();
    release(&mut scene, committing);
    let row = json!({ "id": 1, "n": null, "mood": "sad" });
    assert_eq!(rows(&scene, "t", 2)[1], row);

    let partition = "create table fresh partition of parts default; insert into parts values (3)";
    let waiting = pauses.at("stream_waits_for_catalog");
    let committing = commit_synchronously(&scene, partition);
    if scene.postgres.major() >= 14 {
        waiting.release();
    } else {
        drop(waiting);
        // The walsender itself waits, for its lock on the new index.
        scene.wait_blocked(1);
    }
    release(&mut scene, committing);
    assert_eq!(rows(&scene, "fresh", 1), [json!({ "id": 3 })]);
    assert!(!walpost.log().contains(PREMATURE), "{}", walpost.log());
    walpost.stop();
}

/// The migration is described from the WAL, and the next transaction from the catalog.
fn assert_described_twice(scene: &mut Scene, end_commit: fn(&mut Scene, JoinHandle<()>)) {
    let connector = selecting(scene, &["t"]).set("value.converter.schemas.enable", "true");
    let mut walpost = start(scene, &connector).allowing_codes(&[
        "replica_awaited",
        "rows_changed_without_events",
        "synchronous_standby_matched",
    ]);
    let walsender = scene.walsender();
    let committing = commit_synchronously(scene, MIGRATION);
    let mut tail = tail(scene, "t");
    let early = json(&tail.exactly(1)[0].value);
    let row = json!({ "id": 1, "n": null, "mood": "sad" });
    assert_eq!(early["payload"]["after"], row);
    walpost.wait_complaint(&["public.t", PREMATURE]);
    end_commit(scene, committing);
    scene.sql("insert into t values (2)");
    let later = json(&tail.exactly(2)[1].value);
    let mood = |value: &Value| value["schema"]["fields"][1]["fields"][2]["name"].clone();
    assert_eq!(mood(&early), Value::Null);
    assert_eq!(mood(&later), "io.debezium.data.Enum");
    assert_eq!(scene.walsender(), walsender);
    walpost.stop();
}

#[test]
fn a_migration_that_waits_for_walpost_is_described_from_the_wal() {
    assert_described_twice(&mut with_standby("*"), |_, committing| {
        committing.join().unwrap();
    });
}

#[test]
fn a_migration_that_stays_invisible_is_described_from_the_wal() {
    assert_described_twice(&mut with_standby("absent"), release);
}

#[test]
fn a_key_that_lacks_a_column_is_rejected_and_later_poison() {
    let mut scene = scene("lost_key");
    scene.sql(
        "create table typed (id int, at pg_lsn, primary key (id, at));
         create table computed (id int not null, n int, g int generated always as (n) stored, unique (id, g))",
    );
    let tables = ["typed", "computed"];
    let topics = Vec::from_iter(tables.map(|table| (topic(&scene, table), 1)));
    scene.kafka.create_topics(&topics, &[]);
    let connector = connector(&scene)
        .set("table.include.list", "public.(typed|computed)")
        .set("skipped.operations", "u,d,t")
        .set("include.unknown.datatypes", "false")
        .set("event.converting.failure.handling.mode", "skip");
    let problems = ["\"at\" of public.typed", "\"g\" of public.computed"];
    let check = |connector: &Connector| run_files(&["check"], &scene.worker(), &[connector]);
    check(&connector)
        .expect(2)
        .says(&problems)
        .says(&["columns of the replica identity"]);
    let mended = connector
        .clone()
        .set("include.unknown.datatypes", "true")
        .set("message.key.columns", "public.computed:id,n");
    check(&mended).expect(0);
    let spawn =
        |scene: &Scene, connector: &Connector| Walpost::start(&scene.worker(), &[connector]);
    spawn(&scene, &connector).expect_exit(2, &["public.typed", "public.computed"]);
    assert_eq!(scene.confirmed(), None);

    start(&scene, &mended).stop();
    scene.sql("insert into computed values (1, 1)");
    scene.sql("insert into typed values (2, '0/1')");
    spawn(&scene, &connector).expect_exit(4, &["public.computed", "would share a key"]);
    let half = mended.clone().set("include.unknown.datatypes", "false");
    spawn(&scene, &half).expect_exit(4, &["public.typed", "would share a key"]);
    let mut walpost = start(&scene, &mended);
    assert_eq!(summary(tail(&scene, "computed").exactly(1)), "c1");
    assert_eq!(summary(tail(&scene, "typed").exactly(1)), "c2");

    // A value is no more dispensable than a column.
    scene.sql("alter table computed alter id drop not null, alter id type numeric");
    scene.sql("insert into computed values ('NaN', 1)");
    walpost.expect_exit(4, &["public.computed", "the key's value"]);
}
