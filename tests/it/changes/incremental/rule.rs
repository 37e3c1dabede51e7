//! The folded topic equals the table, whatever happens during a snapshot.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use serde_json::json;

use super::super::{ORDERS, json, scene, summary, tail, topic};
use super::{
    assert_fold_is_table, post, request, start, wait_cause, wait_completed, wait_for, without_rows,
};
use crate::support::pause::Pauses;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait, weight};

const CHUNK: &str = "incremental.snapshot.chunk.size";

fn add_toasted_rows(scene: &mut Scene, rows: u32) {
    scene.sql(&format!(
        "alter table orders add n int not null default 0, alter note set storage external;
         insert into orders select id, repeat(md5(id::text), 70) from generate_series(1, {rows}) id"
    ));
}

/// Requests a snapshot that stops before the row `id`, for as long as advisory lock 1 is held.
fn request_with_gate(scene: &mut Scene, walpost: &mut Walpost, id: u32) {
    scene.sql(
        "create or replace function gate(is_closed bool) returns bool stable language plpgsql as
         $$ begin if is_closed then perform pg_advisory_xact_lock_shared(1); end if; return true; end $$;
         select pg_advisory_lock(1); analyze orders",
    );
    let body = json!({ "tables": ["public.orders"], "condition": format!("gate(id = {id})") });
    assert_eq!(post(scene, walpost, "", &body).status, 202);
    wait_for(scene, walpost, "orders", |it| {
        it["state"] == "waiting" && it["rows"] != 0
    });
}

/// With the index, a chunk evaluates the gate only for its own rows.
fn gated(scene: &Scene) -> crate::support::Connector {
    let statements = "set enable_seqscan = off; set enable_bitmapscan = off";
    (without_rows(scene).set(CHUNK, "10")).set("database.initial.statements", statements)
}

/// Takes a snapshot while the server repeats `update`. That pauses only while the stream is far behind, as on
/// a loaded machine, where each chunk would wait longer than the last.
fn complete_during(scene: &Scene, walpost: &mut Walpost, update: &str) -> serde_json::Value {
    let repeat = format!(
        "do $$ begin for i in 1..20 loop
             if (select pg_current_wal_lsn() - confirmed_flush_lsn < 100000 from pg_replication_slots
                 where database = current_database()) then {update}; else perform pg_sleep(0.005); end if;
             commit;
         end loop; end $$"
    );
    let (is_done, mut writer, began) = (AtomicBool::new(false), scene.connect(), Instant::now());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) && began.elapsed() < 2 * wait::SOON {
                writer.batch_execute(&repeat).unwrap();
            }
        });
        request(scene, walpost, "orders");
        let completed = wait_completed(scene, walpost, "orders");
        is_done.store(true, Relaxed);
        completed
    })
}

#[test]
fn hot_rows_with_toast_placeholders_complete_with_their_values() {
    weight::heavy();
    let mut scene = scene("hot");
    add_toasted_rows(&mut scene, 200);
    let mut walpost = start(&scene, &without_rows(&scene).set(CHUNK, "20"));
    let update = "update orders set n = n + 1 where id % 20 = 1";
    assert_eq!(complete_during(&scene, &mut walpost, update)["rows"], 200);
    let mut counters = [0; 201];
    for record in assert_fold_is_table(&mut scene, "orders") {
        let after = json(&record.value)["after"].take();
        let (id, n) = (
            after["id"].as_u64().unwrap() as usize,
            after["n"].as_u64().unwrap(),
        );
        assert!(
            std::mem::replace(&mut counters[id], n) <= n,
            "row {id} goes back to {n}"
        );
    }
    walpost.stop();
}

#[test]
fn chunks_of_several_batches_publish_each_row_once() {
    const ROWS: usize = 6_000;
    for exactly_once in [false, true] {
        let mut scene = scene("batches");
        scene.sql(&format!(
            "insert into orders select generate_series(1, {ROWS}), 'old'"
        ));
        let connector = without_rows(&scene).set(CHUNK, "2048");
        let mut walpost = Walpost::start(&scene.worker_for(exactly_once), &[&connector]);
        walpost.wait_streaming();
        request(&scene, &mut walpost, "orders");
        assert_eq!(wait_completed(&scene, &mut walpost, "orders")["rows"], ROWS);
        assert_eq!(assert_fold_is_table(&mut scene, "orders").len(), ROWS);
        walpost.stop();
    }
}

#[test]
fn a_row_whose_key_changes_all_the_time_is_found() {
    weight::heavy();
    let mut scene = scene("mover");
    add_toasted_rows(&mut scene, 40);
    let mut walpost = start(&scene, &without_rows(&scene).set(CHUNK, "5"));
    scene.sql("update orders set id = 0 where id = 40");
    complete_during(
        &scene,
        &mut walpost,
        "update orders set id = id - 1 where id < 1",
    );
    assert_fold_is_table(&mut scene, "orders");
    walpost.stop();
}

/// Takes a snapshot whose last chunk waits for a lagging stream to show the key of a moving row.
fn find_moving_row(is_migrated: bool) {
    const MOVE: &str = "update orders set id = least(id, 1) - 1 where id not between 1 and 7";
    let mut scene = scene("mover");
    add_toasted_rows(&mut scene, 8);
    let pauses = Pauses::new();
    let chunk = pauses.at("chunk_read");
    let waiting = pauses.at("chunk_waits_for_stream");
    let mut walpost = pauses.start(&scene.worker(), &[&without_rows(&scene).set(CHUNK, "5")]);
    walpost.wait_streaming();
    request(&scene, &mut walpost, "orders");
    chunk.step();

    // Before the second chunk, the unread row 8 moves behind the cursor.
    chunk.wait();
    scene.sql(MOVE);
    let position = scene.position();
    scene.wait_confirmed(position);
    chunk.step();

    // The third chunk asks for that key, but the row moves on before and after its transaction begins.
    chunk.wait();
    let stream = pauses.at("stream_read");
    scene.sql(MOVE);
    stream.wait();
    chunk.step();
    waiting.step();
    waiting.release();
    scene.sql(MOVE);
    if is_migrated {
        // The chunk would wait for 30 s.
        scene.sql("begin; set local lock_timeout = '8s'; lock table orders; commit");
        stream.release();
        chunk.release();
    } else {
        // A fourth chunk would stay paused, so the third must find the row.
        stream.release();
    }
    assert_eq!(wait_completed(&scene, &mut walpost, "orders")["rows"], 8);
    assert_fold_is_table(&mut scene, "orders");
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_moving_row_is_found_while_the_stream_lags() {
    find_moving_row(false);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_chunk_that_waits_for_the_stream_yields_to_a_migration() {
    find_moving_row(true);
}

#[test]
fn it_resumes_after_a_kill_and_reads_rows_that_moved_behind_the_cursor() {
    for exactly_once in [false, true] {
        let mut scene = scene("resumes");
        add_toasted_rows(&mut scene, 60);
        let mut walpost = Walpost::start(&scene.worker_for(exactly_once), &[&gated(&scene)]);
        walpost.wait_streaming();
        request_with_gate(&mut scene, &mut walpost, 35);
        scene.sql("update orders set id = -id where id > 55; alter table orders add extra text");
        let position = scene.position();
        scene.wait_confirmed(position);
        walpost.kill();

        scene.sql("select pg_advisory_unlock(1); update orders set id = -id where id = 50");
        let mut walpost = walpost.again();
        wait_completed(&scene, &mut walpost, "orders");
        let records = tail(&scene, "orders").complete().to_vec();
        let reads = summary(&records);
        let mut reads = Vec::from_iter(reads.split(' ').filter(|it| it.starts_with('r')));
        reads.sort_unstable();
        // The moved rows may have been in flight at the kill.
        reads.dedup_by(|a, b| a == b && a.starts_with("r-") && !exactly_once);
        assert!(
            reads.len() == 60 && reads.is_sorted_by(|a, b| a < b),
            "{reads:?}"
        );
        // Only the rows after the schema change have the column.
        scene.sql("update orders set n = 1");
        assert_fold_is_table(&mut scene, "orders");
        walpost.stop();
    }
}

#[test]
fn a_queued_snapshot_does_not_read_a_table_that_has_lost_a_rule_since_the_last_listing() {
    let mut scene = scene("queued");
    add_toasted_rows(&mut scene, 30);
    scene.sql(
        "create table item (id int primary key, ssn text); insert into item values (1, 'marker')",
    );
    super::tables::create_topics(&scene, &["item"]);
    let connector = gated(&scene)
        .set("table.include.list", "public.(orders|item)")
        .set("column.exclude.list", "public.item.ssn")
        .set("column.rule.mismatch.strategy", "warn");
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "incremental_snapshot_failed",
        "name_unmatched",
        "rows_changed_without_events",
        "table_withheld",
    ]);
    request_with_gate(&mut scene, &mut walpost, 25);
    request(&scene, &mut walpost, "item");
    scene.sql("alter table item rename ssn to tax; select pg_advisory_unlock(1)");
    wait_cause(
        &scene,
        &mut walpost,
        "item",
        ("failed", "was hidden as ssn"),
    );
    assert!(tail(&scene, "item").complete().is_empty());
    walpost.stop();
}

#[test]
fn a_truncate_a_new_key_and_a_drop_give_a_correct_result_or_an_error() {
    let mut scene = scene("ddl");
    add_toasted_rows(&mut scene, 60);
    let mut walpost = start(&scene, &gated(&scene)).allowing_codes(&[
        "key_changed",
        "name_unmatched",
        "rows_changed_without_events",
        "session_blocked",
        "table_not_published",
        "table_published_late",
        "table_renamed",
    ]);
    for change in [
        "alter table orders alter id type text",
        "truncate orders; alter table orders alter id type int using id::int;
         insert into orders select generate_series(1, 50), 'new'",
        "alter table orders alter id type int using id - 100; insert into orders select generate_series(1, 40)",
    ] {
        // In the order of text, 35 is the 29th.
        let gate = "create or replace function text_is(text, int) returns bool immutable language sql as 'select $1 = $2::text';
            drop operator if exists public.= (text, int);
            create operator public.= (function = text_is, leftarg = text, rightarg = int)";
        scene.sql(gate);
        request_with_gate(&mut scene, &mut walpost, 35);
        scene.sql(&format!("{change}; select pg_advisory_unlock(1)"));
        let rows = scene.number("select count(*) from orders").unwrap();
        assert_eq!(wait_completed(&scene, &mut walpost, "orders")["rows"], rows);
    }
    for change in ["alter table orders rename to other", "drop table orders"] {
        scene.sql("alter table if exists other rename to orders");
        request_with_gate(&mut scene, &mut walpost, 35);
        scene.sql(&format!("{change}; select pg_advisory_unlock(1)"));
        wait_cause(
            &scene,
            &mut walpost,
            "orders",
            ("stopped", "was dropped or renamed"),
        );
    }
    walpost.stop();
}

#[test]
fn a_streamed_commit_that_queries_do_not_see_is_awaited_also_by_the_next_process() {
    let server = Postgres::private(&[
        ("synchronous_standby_names", "absent"),
        ("synchronous_commit", "local"),
    ]);
    let mut scene = Scene::bare("invisible", server, Kafka::shared());
    scene.sql(&format!(
        "{ORDERS}; insert into orders values (1, 'old'), (2, 'old')"
    ));
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let mut walpost = start(&scene, &without_rows(&scene));
    let mut client = scene.connect();
    let commit = "begin; savepoint s; update orders set note = 'new' where id = 1;
        set local synchronous_commit = on; commit";
    let committing = std::thread::spawn(move || client.batch_execute(commit));
    tail(&scene, "orders").at_least(1);
    let position = scene.position();
    scene.wait_confirmed(position);
    request(&scene, &mut walpost, "orders");
    wait_cause(
        &scene,
        &mut walpost,
        "orders",
        ("waiting", "must end first"),
    );
    walpost.kill();
    let mut walpost = walpost.again();
    wait_cause(
        &scene,
        &mut walpost,
        "orders",
        ("waiting", "must end first"),
    );
    wait::until("the commit ends", wait::SOON, || {
        scene.sql(
            "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'",
        );
        committing.is_finished()
    });
    wait_completed(&scene, &mut walpost, "orders");
    assert_eq!(
        summary(&assert_fold_is_table(&mut scene, "orders")),
        "u1 r1 r2"
    );
    walpost.stop();
}

#[test]
fn neither_an_open_writer_nor_a_lock_holds_up_what_it_need_not() {
    let mut scene = scene("open_writer");
    scene.sql("insert into orders values (1, 'old'), (2, 'old')");
    let mut walpost = start(&scene, &without_rows(&scene));
    let mut other = scene.connect();
    other.batch_execute("begin; lock orders").unwrap();
    request(&scene, &mut walpost, "orders");
    wait_cause(&scene, &mut walpost, "orders", ("waiting", "55P03"));
    let stopped = post(&scene, &mut walpost, "/stop", &json!({})).json();
    assert_eq!(stopped["tables"], json!(["public.orders"]));
    wait_for(&scene, &mut walpost, "orders", |it| {
        it["state"] == "stopped"
    });

    other
        .batch_execute("commit; begin; update orders set note = 'new' where id = 1")
        .unwrap();
    // Flushes the WAL.
    scene.sql("insert into orders values (3, 'new')");
    request(&scene, &mut walpost, "orders");
    wait_completed(&scene, &mut walpost, "orders");
    other.batch_execute("commit").unwrap();
    assert_eq!(
        summary(&assert_fold_is_table(&mut scene, "orders")),
        "c3 r1 r2 r3 u1"
    );
    walpost.stop();
}

#[test]
fn a_standby_server_is_read_while_the_primary_has_an_open_transaction() {
    let primary = Postgres::primary(17, &[]);
    let standby = primary.standby(&[]);
    let mut scene = Scene::bare("standby", primary, Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "{ORDERS}; create publication {name} for table orders"
    ));
    add_toasted_rows(&mut scene, 30);
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    wait::until("the standby has the rows", wait::SOON, || {
        let rows = standby
            .try_connect(&name)
            .and_then(|mut it| it.query("table orders", &[]));
        rows.is_ok_and(|rows| rows.len() == 30)
    });
    let connector = without_rows(&scene).set("database.port", &standby.port().to_string());
    let mut walpost = Walpost::start(&scene.worker(), &[&connector.set(CHUNK, "7")]);
    wait::until("the slot is created", wait::SOON, || {
        scene.sql("select pg_log_standby_snapshot()");
        walpost.log().contains("streaming has started")
    });
    // Its answer shows that the tables have been listed.
    post(&scene, &mut walpost, "/stop", &json!({}));
    let mut other = scene.connect();
    other
        .batch_execute("begin; update orders set n = 1 where id = 1")
        .unwrap();
    scene.sql("update orders set n = 2 where id = 2");
    request(&scene, &mut walpost, "orders");
    assert_eq!(wait_completed(&scene, &mut walpost, "orders")["rows"], 30);
    other.batch_execute("commit").unwrap();
    let records = tail(&scene, "orders").at_least(32).to_vec();
    assert!(
        super::fold(&records)
            .iter()
            .all(|row| !row.contains(super::PLACEHOLDER))
    );
    walpost.stop();
}

#[test]
fn a_locked_table_waits_behind_a_running_snapshot_until_its_lock_is_released() {
    let mut scene = scene("postponed");
    scene.sql(
        "create table slow (id int primary key); insert into slow select generate_series(1, 5000); analyze slow;
         create function slowly(id int) returns bool stable language plpgsql as
         $$ begin perform pg_sleep(0.05); return true; end $$",
    );
    super::tables::create_topics(&scene, &["slow"]);
    let mut walpost = start(&scene, &gated(&scene).set("table.include.list", "public.*"));
    let mut other = scene.connect();
    other.batch_execute("begin; lock orders").unwrap();
    // Flushes the WAL.
    scene.sql("insert into slow values (0)");
    request(&scene, &mut walpost, "orders");
    let body = json!({ "tables": ["public.slow"], "condition": "slowly(id)" });
    assert_eq!(post(&scene, &mut walpost, "", &body).status, 202);
    wait_for(&scene, &mut walpost, "slow", |it| it["rows"] != 0);
    let verdict = walpost.get("/status").json()["verdict"].to_string();
    assert!(
        verdict.contains("The snapshot of public.orders is waiting"),
        "{verdict}"
    );

    other.batch_execute("commit").unwrap();
    wait_for(&scene, &mut walpost, "orders", |it| it["state"] == "queued");
    let rows = wait_for(&scene, &mut walpost, "slow", |_| true)["rows"].as_u64();
    wait_for(&scene, &mut walpost, "slow", |it| {
        it["rows"].as_u64() > rows
    });
    walpost.stop();
}
