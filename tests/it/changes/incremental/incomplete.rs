//! A snapshot that cannot publish all rows says so, and does not stop the stream.

use std::process::Command;

use serde_json::json;

use super::super::{scene, summary, tail, topic};
use super::tables::{create_topics, settle};
use super::{
    assert_fold_is_table, connector, post, request, start, wait_cause, wait_completed, without_rows,
};
use crate::support::command::binary;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

const CHUNK: &str = "incremental.snapshot.chunk.size";

/// Row 3 has 32 kB, which compress to no less than half.
const WITH_LARGE_ROW: &str = "insert into orders select id, 'a' from generate_series(1, 5) id;
    update orders set note = (select string_agg(md5(n::text), '') from generate_series(1, 1000) n) where id = 3";

fn verdict(walpost: &mut Walpost) -> String {
    walpost.get("/status").json()["verdict"].to_string()
}

fn wait_record(scene: &Scene, table: &str, record: &str) {
    let mut tail = tail(scene, table);
    wait::until("the stream goes on", wait::SOON, || {
        summary(tail.now()).split(' ').any(|it| it == record)
    });
}

fn reject_a_row(exactly_once: bool, compression: &str) {
    let mut scene = scene("rejected");
    let orders = topic(&scene, "orders");
    (scene.kafka).set_topic(&orders, &[("max.message.bytes", "10000")]);
    create_topics(&scene, &["small"]);
    scene.sql(WITH_LARGE_ROW);
    scene.sql(
        "create table small (id int primary key); insert into small values (1);
         create table signals (id text primary key, type text, data text)",
    );
    let connector = without_rows(&scene)
        .set("table.include.list", "public.orders,public.small")
        .set("signal.data.collection", "public.signals")
        .set("producer.override.compression.type", compression);
    let worker = scene.worker_for(exactly_once);
    let mut walpost = Walpost::start(&worker, &[&connector])
        .allowing_codes(&["incremental_snapshot_failed", "poison_event"]);
    walpost.wait_streaming();
    scene.sql(
        r#"insert into signals values ('1', 'execute-snapshot', '{"data-collections": ["public.*"]}')"#,
    );
    let failed = ("failed", "max.message.bytes");
    wait_cause(&scene, &mut walpost, "orders", failed);
    wait_completed(&scene, &mut walpost, "small");
    scene.sql("insert into orders values (6, 'a')");
    wait_record(&scene, "orders", "c6");
    walpost.stop();

    let mut walpost = walpost.again();
    wait_cause(&scene, &mut walpost, "orders", failed);
    assert!(verdict(&mut walpost).contains("The snapshot of public.orders has failed"));
    scene.sql("update orders set note = 'b' where id = 3");
    wait_record(&scene, "orders", "u3");
    request(&scene, &mut walpost, "orders");
    wait_completed(&scene, &mut walpost, "orders");
    assert_fold_is_table(&mut scene, "orders");
    walpost.stop();
}

#[test]
fn a_row_that_the_broker_rejects_fails_only_its_snapshot() {
    reject_a_row(false, "gzip");
    reject_a_row(true, "none");
}

#[test]
fn a_row_that_the_broker_rejects_fails_only_its_snapshot_in_the_other_modes() {
    reject_a_row(false, "none");
    reject_a_row(true, "gzip");
}

#[test]
fn a_snapshot_with_a_tolerated_row_publishes_the_others_and_fails() {
    let mut scene = scene("tolerated");
    scene.sql("insert into orders values (1, 'a'), (2, repeat('x', 2000000)), (3, 'c')");
    let connector = (without_rows(&scene).set("errors.tolerance", "all")).set(CHUNK, "2");
    let mut walpost =
        start(&scene, &connector).allowing_codes(&["event_dropped", "incremental_snapshot_failed"]);
    request(&scene, &mut walpost, "orders");
    wait_cause(&scene, &mut walpost, "orders", ("failed", "1 of its rows"));
    assert_eq!(summary(tail(&scene, "orders").complete()), "r1 r3");
    walpost.stop();
}

#[test]
fn a_snapshot_without_its_topic_lets_the_stream_go_on_and_can_be_stopped() {
    let mut scene = scene("no_topic");
    scene.sql("create table lost (id int primary key); insert into lost values (1)");
    let connector = without_rows(&scene)
        .set("table.include.list", "public.*")
        .set("producer.override.allow.auto.create.topics", "false");
    let mut walpost = start(&scene, &connector).allowing_codes(&["topic_missing"]);
    request(&scene, &mut walpost, "lost");
    let cause = topic(&scene, "lost");
    wait_cause(&scene, &mut walpost, "lost", ("waiting", &cause));
    wait::until("the status links to the causes", wait::SOON, || {
        verdict(&mut walpost).contains("docs/incremental-snapshots.md#progress")
    });
    scene.sql("insert into orders values (1)");
    wait_record(&scene, "orders", "c1");
    let stopped = post(&scene, &mut walpost, "/stop", &json!({}));
    assert_eq!(stopped.json()["tables"], json!(["public.lost"]));
    walpost.stop();
}

#[test]
fn a_snapshot_waits_while_a_policy_is_narrowed() {
    let mut scene = scene("narrowed");
    let name = scene.name.clone();
    // The snapshot stays at row 20 for as long as advisory lock 1 is held. No query fails, so its plan is kept.
    scene.sql(&format!(
        "insert into orders select generate_series(1, 60); create publication {name} for table orders;
         create role {name} login replication password 'secret-{name}'; grant select on orders to {name};
         create role {name}_all role {name}; alter table orders enable row level security;
         create policy everything on orders to {name}_all using (true);
         create policy even on orders using (id % 2 = 0);
         create function gate(id int) returns bool stable language plpgsql as
         $$ begin while id = 20 and not pg_try_advisory_xact_lock_shared(1) loop perform pg_sleep(0.01); end loop;
         return true; end $$"
    ));
    let connector = (without_rows(&scene).set("database.user", &name))
        .set("database.password", &format!("secret-{name}"))
        .set("publication.autocreate.mode", "disabled")
        .set(CHUNK, "10");
    let mut walpost = start(&scene, &connector).allowing("row-level security");
    scene.sql("select pg_advisory_lock(1)");
    let body = json!({ "tables": ["public.orders"], "condition": "gate(id)" });
    assert_eq!(post(&scene, &mut walpost, "", &body).status, 202);
    let at_gate = "select count(*) from pg_stat_activity
                   where datname = current_database() and wait_event = 'PgSleep'";
    wait::until("the snapshot is at the gate", wait::SOON, || {
        scene.number(at_gate) == Some(1)
    });
    scene.sql(&format!("revoke {name}_all from {name}"));
    scene.sql("select pg_advisory_unlock(1)");
    let hidden = (
        "waiting",
        "row-level security may hide rows of public.orders",
    );
    wait_cause(&scene, &mut walpost, "orders", hidden);
    let url = format!("127.0.0.1:{}", walpost.port());
    let mut command = Command::new(binary());
    command
        .env_clear()
        .args(["snapshot", &name, "--wait", "--url", &url]);
    command.args(["--log-format", "json"]);
    let mut script = Walpost::watch(command);
    script.wait_log(hidden.1);
    scene.sql("alter policy even on orders using (true)");
    script.expect_exit(0, &[]);
    assert_eq!(wait_completed(&scene, &mut walpost, "orders")["rows"], 60);
    assert_fold_is_table(&mut scene, "orders");
    walpost.stop();
}

#[test]
fn keys_are_compared_as_their_index_compares_them() {
    let mut scene = scene("index_order");
    let tables = [
        ("collated", "text collate any_case", r#"collate "C""#),
        ("classed", "word", "text_ops"),
        ("patterns", "varchar(9)", "varchar_pattern_ops"),
        ("images", "amount", "record_image_ops"),
    ];
    scene.sql(
        "create collation any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
         create extension citext; create domain word as citext; create type amount as (value numeric)",
    );
    for (table, kind, order) in tables {
        scene.sql(&format!(
            "create table {table} (n int not null default 1, code {kind} not null, note text);
             create unique index {table}_key on {table} (n, code {order}) include (note);
             alter table {table} replica identity full"
        ));
    }
    let readable = ["collated", "classed", "patterns"];
    for table in readable {
        scene.sql(&format!(
            "insert into {table} (code) values ('a'), ('A'), ('b'), ('B')"
        ));
    }
    create_topics(&scene, &readable);
    let connector = (without_rows(&scene).set("table.include.list", "public.*"))
        .set("include.unknown.datatypes", "true")
        .set(CHUNK, "1");
    let mut walpost = start(&scene, &connector).allowing("public.images");
    request(&scene, &mut walpost, ".*");
    for table in readable {
        assert_eq!(wait_completed(&scene, &mut walpost, table)["rows"], 4);
        assert_eq!(assert_fold_is_table(&mut scene, table).len(), 4);
    }
    wait_cause(&scene, &mut walpost, "images", ("failed", "operator class"));
    walpost.stop();
}

#[test]
fn an_attached_partition_needs_attention_on_postgres_14_until_a_restart() {
    for via_root in [false, true] {
        let mut scene = Scene::bare("attached", Postgres::at_most(14, &[]), Kafka::shared());
        let table = if via_root { "parts" } else { "filled" };
        create_topics(&scene, &[table]);
        scene.sql(
            "create table parts (id int primary key, note text) partition by list (id);
             create table first partition of parts for values in (0)",
        );
        let connector = (connector(&scene).set("table.include.list", "public.parts"))
            .set("publish.via.partition.root", &via_root.to_string());
        let mut walpost = start(&scene, &connector).allowing("public.filled was attached");
        scene.sql(
            "create table created partition of parts for values in (1);
             create table unused (like parts); alter table parts attach partition unused for values in (2)",
        );
        settle(&scene, &mut walpost);
        assert!(!verdict(&mut walpost).contains("was attached"));

        scene.sql("create table filled (like parts); insert into filled values (3)");
        scene.sql("alter table parts attach partition filled for values in (3, 4)");
        settle(&scene, &mut walpost);
        let asked = verdict(&mut walpost);
        assert!(asked.contains("public.filled was attached"), "{asked}");
        assert!(asked.contains(r#""level":"attention""#), "{asked}");
        scene.sql("update parts set note = 'unsent'");
        let position = scene.position();
        scene.wait_confirmed(position);
        assert_eq!(summary(tail(&scene, table).so_far()), "r3");
        walpost.stop();

        let mut walpost = walpost.again();
        walpost.wait_streaming();
        settle(&scene, &mut walpost);
        let remaining = verdict(&mut walpost);
        assert!(!remaining.contains("was attached"), "{remaining}");
        assert!(remaining.contains("deletes may be missing"), "{remaining}");
        scene.sql("insert into parts values (4)");
        let records = assert_fold_is_table(&mut scene, table);
        assert_eq!(summary(&records), "r3 r3 c4");
        walpost.stop();
    }
}
