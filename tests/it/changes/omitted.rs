//! Large values that an update omits are read from the table.

use std::time::Duration;

use serde_json::{Value, json};

use super::{ORDERS, connector, json, scene, scene_on, summary, tail, topic};
use crate::sink::sink;
use crate::support::cleanup::{self, Signal};
use crate::support::command::run_files;
use crate::support::scene::{REPORT_STATISTICS, file};
use crate::support::{Connector, Kafka, Postgres, Record, Scene, Walpost, wait};

const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// The `note` of row `id` is its digit, 5,000 times.
const LARGE_ROWS: &str =
    "alter table orders add n int, add weights float8[] not null, add secret text;
     alter table orders alter note set storage external, alter weights set storage external,
         alter secret set storage external;
     insert into orders select id, repeat(id::text, 5000), 0, array_fill(id, array[1000]), repeat('s', 5000)
         from generate_series(1, 3) id";

/// A connector whose slot has the changes from now on.
fn with_backlog(scene: &mut Scene) -> Connector {
    let name = scene.name.clone();
    scene.sql(LARGE_ROWS);
    scene.sql(&format!("create publication {name} for table orders"));
    create_slot(scene);
    connector(scene).set("snapshot.mode", "no_data")
}

fn create_slot(scene: &mut Scene) {
    let name = scene.name.clone();
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
}

fn after(record: &Record) -> Value {
    json(&record.value)["after"].take()
}

fn note(digit: &str) -> Value {
    digit.repeat(5000).into()
}

/// What each record with a row has of its `note`: the digit, or `-` for the placeholder. `>` marks it as replaced, and
/// `?` as possibly newer.
fn notes(records: &[Record]) -> String {
    let mut words = Vec::new();
    for record in records {
        let value = json(&record.value);
        let Some(note) = value.get("after").unwrap_or(&value)["note"].as_str() else {
            continue;
        };
        let mut word = if note == PLACEHOLDER { "-" } else { &note[..1] }.to_owned();
        word.extend(record.header("__walpost.value.replaced").map(|_| '>'));
        word.extend(record.header("__walpost.value.newer").map(|_| '?'));
        words.push(word);
    }
    words.join(" ")
}

/// An update that omits the `note`.
fn approve(id: u32) -> String {
    format!("update orders set n = n + 1 where id = {id};")
}

/// An update that writes the `note`, and omits the other large values.
fn edit(id: u32, digit: u32) -> String {
    format!("update orders set note = repeat('{digit}', 5000) where id = {id};")
}

#[test]
fn a_backlog_gets_its_own_values_unless_a_later_record_replaces_them() {
    const UPSERT: &str = "with removed as (
            delete from copy where id = (:key::jsonb->>'id')::int and :payload->>'after' is null)
        insert into copy select (:key::jsonb->>'id')::int, :payload->'after'->>'note'
        where :payload->>'after' is not null on conflict (id) do update set note = excluded.note";
    let mut scene = scene("omitted");
    scene.sql(&file("inbox.sql"));
    scene.sql("create table copy (id int primary key, note text check (length(note) = 5000))");
    let connector = with_backlog(&mut scene);
    scene.sql(&(approve(1) + &approve(2)));
    scene.sql("delete from orders where id = 2");
    scene.sql(&edit(1, 5));
    scene.sql(&(approve(1) + &edit(1, 6) + &approve(1)));
    scene.sql("update orders set id = 4 where id = 3");
    scene.sql(&format!(
        "begin; savepoint kept; {} savepoint undone; {} rollback to undone; commit",
        approve(4),
        edit(4, 7)
    ));
    let copy = sink(&scene, UPSERT).set("topics", &topic(&scene, "orders"));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector, &copy]);
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(12);
    assert_eq!(summary(records), "u1 u2 d2 -2 u1 u1 u1 u1 d3 -3 c4 u4");
    assert_eq!(notes(records), "-> -> 5 -> 6 6 3 3");
    assert_eq!(after(&records[0])["weights"][999], 1.0);
    assert_eq!(after(&records[10])["note"], note("3"));
    let equal = "select count(*) from copy full join orders using (id, note)
        having every(copy.id is not null and orders.id is not null)";
    wait::until("the copy equals the table", wait::SOON, || {
        scene.number(equal) == Some(2)
    });
    walpost.stop();
}

#[test]
fn a_value_that_no_record_replaces_is_kept_and_marked() {
    let mut scene = scene("omitted");
    let connector = with_backlog(&mut scene).set("skipped.operations", "u,t");
    // The publication has the updates, and a key change is published as an insert.
    scene.sql("update orders set id = id + 10 where id < 3");
    scene.sql(&edit(11, 5));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    assert_eq!(notes(tail(&scene, "orders").exactly(6)), "5? 2");
    walpost.stop();
}

#[test]
fn a_value_beyond_a_long_backlog_is_marked_and_a_deleted_one_is_replaced() {
    let mut scene = scene("omitted");
    scene.sql("create table filler (text text)");
    let connector = with_backlog(&mut scene);
    scene.sql(&format!(
        "alter publication {} add table filler",
        scene.name
    ));
    scene.sql(&(approve(1) + &approve(2) + &approve(3)));
    scene.sql("insert into filler select repeat('x', 1 << 20) from generate_series(1, 10)");
    scene.sql(&(edit(1, 5) + "delete from orders where id = 2"));
    let connector = connector.set("publication.autocreate.mode", "disabled");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    assert_eq!(notes(tail(&scene, "orders").exactly(6)), "5? -> 3 5");
    walpost.stop();
}

#[test]
fn a_streamed_transaction_finds_its_own_edit_and_a_streamed_edit_marks_the_value() {
    const FILL: &str = "insert into filler select generate_series(1, 5000);";
    let server = Postgres::at_least(17, &[("logical_decoding_work_mem", "64kB")]);
    let mut scene = scene_on("omitted", server);
    scene.sql("create table filler (n int)");
    let connector = with_backlog(&mut scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    walpost.signal(Signal::STOP);
    scene.sql(&(approve(1) + &approve(2) + FILL + &edit(1, 5)));
    scene.sql(&edit(2, 6));
    scene.sql(&approve(3));
    scene.sql(&(edit(3, 7) + FILL));
    walpost.signal(Signal::CONT);
    let mut tail = tail(&scene, "orders");
    assert_eq!(notes(tail.exactly(6)), "-> -> 5 6 7? 7");
    walpost.stop();
}

#[test]
fn unwrapped_rows_end_with_their_values_exactly_once_and_equal_the_table() {
    let mut scene = scene("omitted");
    let connector = with_backlog(&mut scene)
        .set("transforms", "unwrap")
        .set("transforms.unwrap.type", "ExtractNewRecordState");
    scene.sql("update orders set n = 1");
    scene.sql("update orders set id = 4 where id = 3");
    scene.sql(&(edit(1, 5) + &edit(4, 6)));
    let worker = scene.worker_for(true);
    let mut walpost = Walpost::start(&worker, &[&connector]);
    let position = scene.position();
    scene.wait_confirmed(position);
    assert_eq!(notes(tail(&scene, "orders").complete()), "-> 2 -> -> 5 6");
    let url = format!("127.0.0.1:{}", walpost.port());
    run_files(&["verify", "--url", &url], &worker, &[&connector]).expect(0);
    walpost.stop();
}

#[test]
fn the_value_of_a_commit_that_a_crash_loses_is_never_published() {
    let server = Postgres::private(&[("autovacuum", "off")]);
    let mut scene = scene_on("omitted", server);
    let connector = with_backlog(&mut scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
    walpost.wait_streaming();
    walpost.signal(Signal::STOP);
    scene.sql(&approve(2));
    scene.sql(&approve(1));
    let writer = "select pid::bigint from pg_stat_activity where backend_type = 'walwriter'";
    let writer = u32::try_from(scene.number(writer).unwrap()).unwrap();
    cleanup::signal(writer, Signal::STOP);
    scene.sql(&format!("set synchronous_commit = off; {}", edit(1, 5)));
    walpost.signal(Signal::CONT);
    // One query has read both rows, and the first does not wait.
    let mut tail = tail(&scene, "orders");
    tail.at_least(1);
    wait::throughout("the second is held", Duration::from_secs(2), || {
        notes(tail.now()) == "2"
    });
    cleanup::signal(writer, Signal::KILL);
    let is_lost = "select count(*) from orders where note like '1%'";
    wait::until("the server has recovered", wait::SOON, || {
        let client = scene.postgres.try_connect(&scene.name);
        let row = client.and_then(|mut client| client.query_one(is_lost, &[]));
        row.is_ok_and(|row| row.get::<_, i64>(0) == 1)
    });
    scene.reconnect();
    let found = notes(tail.complete());
    assert!(["2 1", "2 2 1"].contains(&found.as_str()), "{found}");
    walpost.stop();
}

#[test]
fn a_backlog_of_many_tables_reads_each_row_about_once() {
    const TABLES: usize = 8;
    const ROWS: usize = 300;
    let mut scene = scene("omitted");
    let name = scene.name.clone();
    let tables: Vec<String> = (0..TABLES).map(|number| format!("t{number}")).collect();
    for table in &tables {
        scene.sql(&format!(
            "create table {table} (id int primary key, n int, body text);
             insert into {table} select id, 0, (select string_agg(repeat(md5(part::text), 4), '')
                 from generate_series(1, 400) part) from generate_series(1, {ROWS}) id"
        ));
        scene.kafka.create_topic(&topic(&scene, table), 1, &[]);
    }
    scene.sql(&format!(
        "create publication {name} for table {}",
        tables.join(", ")
    ));
    create_slot(&mut scene);
    scene.sql(&format!(
        "do $$ begin for row in 1..{ROWS} loop for t in 0..{TABLES} - 1 loop
             execute format('update t%s set n = 1 where id = %s', t, row);
         end loop; commit; end loop; end $$"
    ));
    let connector = connector(&scene)
        .set("snapshot.mode", "no_data")
        .set("table.include.list", "public.t[0-9]");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    let position = scene.position();
    scene.wait_confirmed_within(Duration::from_secs(120), position);
    walpost.stop();
    // Each update has read its row too.
    let updates = (TABLES * ROWS) as i64;
    let fetched = "select sum(idx_tup_fetch + seq_tup_read)::bigint from pg_stat_user_tables";
    let reads = wait::value("the reads are counted", wait::SOON, || {
        scene.sql(REPORT_STATISTICS);
        scene.number(fetched).filter(|rows| *rows >= 2 * updates)
    });
    assert!(reads < 3 * updates, "{reads}");
}

#[test]
fn a_row_is_found_with_the_collation_and_the_operators_of_its_index() {
    const READ: &str = "select seq_tup_read + idx_tup_read from pg_stat_user_tables
        join pg_stat_user_indexes using (relid, relname) where relname = 'pages'";
    let mut scene = scene("omitted");
    let name = scene.name.clone();
    // Each column of the key alone matches 1,000 other rows.
    scene.sql(&format!(
        r#"create schema extensions; create extension citext schema extensions;
         create table pages (site text not null, path extensions.citext not null, n int, note text);
         create unique index pages_key on pages (site collate "C", path);
         alter table pages replica identity using index pages_key, alter note set storage external;
         insert into pages select 'a', n::text from generate_series(1, 1000) n;
         insert into pages select n::text, 'b' from generate_series(1, 1000) n;
         insert into pages values ('a', 'b', 0, repeat('7', 5000));
         create publication {name} for table pages"#
    ));
    scene.kafka.create_topic(&topic(&scene, "pages"), 1, &[]);
    create_slot(&mut scene);
    scene.sql(
        r#"update pages set n = 1 where site collate "C" = 'a' and path operator(extensions.=) 'b'"#,
    );
    let connector = connector(&scene)
        .set("snapshot.mode", "no_data")
        .set("table.include.list", "public.pages");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    assert_eq!(notes(tail(&scene, "pages").exactly(1)), "7");
    walpost.stop();
    // The update has read its row too.
    let read = wait::value("the reads are counted", wait::SOON, || {
        scene.sql(REPORT_STATISTICS);
        scene.number(READ).filter(|rows| *rows >= 2)
    });
    assert!(read < 100, "{read} rows were read");
}

#[test]
fn a_read_names_its_lock_and_ignores_the_time_zone_of_the_initial_statements() {
    let mut scene = scene("omitted");
    scene.sql(
        "alter table orders add at timestamptz default '2024-01-01 12:00Z',
             drop constraint orders_pkey, add primary key (id, at)",
    );
    scene.sql(&LARGE_ROWS.replace("into orders", "into orders (id, note, n, weights, secret)"));
    scene.sql(&format!(
        "create publication {} for table orders",
        scene.name
    ));
    create_slot(&mut scene);
    let connector = connector(&scene)
        .set("snapshot.mode", "no_data")
        .set("database.initial.statements", "SET TimeZone = 'Asia/Tokyo'");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql(&approve(1));
    let mut tail = tail(&scene, "orders");
    assert_eq!(notes(tail.exactly(1)), "1");

    let mut migration = scene.connect();
    let pid: i32 = migration
        .query_one("select pg_backend_pid()", &[])
        .unwrap()
        .get(0);
    walpost.signal(Signal::STOP);
    scene.sql(&approve(2));
    migration.batch_execute("begin; lock orders").unwrap();
    walpost.signal(Signal::CONT);
    let verdict = wait::value("the status names the session", wait::SOON, || {
        let verdict = walpost.get("/status").json()["verdict"].to_string();
        verdict.contains(&format!("pid {pid}")).then_some(verdict)
    });
    assert!(
        verdict.contains("public.orders") && !verdict.contains("network"),
        "{verdict}"
    );
    migration.batch_execute("commit").unwrap();
    assert_eq!(notes(tail.exactly(2)), "1 2");
    assert!(
        !walpost
            .get("/status")
            .json()
            .to_string()
            .contains("locked table")
    );
    walpost.stop();
}

#[test]
fn a_vanished_value_that_no_delete_follows_warns_until_it_is_dismissed() {
    let mut scene = scene("omitted");
    let connector = with_backlog(&mut scene).set("skipped.operations", "d,t");
    let worker = scene.worker();
    run_files(&["check"], &worker, &[&connector])
        .says(&["its last record lacks", "REPLICA IDENTITY FULL"]);
    scene.sql("update orders set n = 1 where id = 1; delete from orders where id = 1");
    let mut walpost =
        Walpost::start(&worker, &[&connector]).allowing_codes(&["toast_value_omitted"]);
    walpost.wait_complaint(&["toast_value_omitted", "public.orders"]);
    assert_eq!(notes(tail(&scene, "orders").exactly(1)), "-");
    walpost.stop();

    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    let verdict = walpost.get("/status").json()["verdict"].take();
    assert_eq!(verdict["level"], "attention", "{verdict}");
    assert!(
        verdict.to_string().contains("may lack a large value"),
        "{verdict}"
    );
    let url = format!("127.0.0.1:{}", walpost.port());
    run_files(
        &["verify", "--dismiss", "--url", &url],
        &worker,
        &[&connector],
    )
    .expect(0);
    let status = walpost.get("/status").json().to_string();
    assert!(!status.contains("may lack a large value"), "{status}");
    walpost.stop();
}

#[test]
fn a_row_that_enters_the_filter_gets_its_values_under_the_column_rules() {
    let mut scene = scene_on("omitted", Postgres::shared_at_least(15));
    let name = scene.name.clone();
    scene.sql(LARGE_ROWS);
    scene.sql(&format!(
        "create publication {name} for table orders where (id > 1)"
    ));
    create_slot(&mut scene);
    // Postgres sends the first as an insert, and the last as a delete.
    scene.sql("update orders set id = 4 where id = 1");
    scene.sql("update orders set n = 1 where id = 2; update orders set n = 1 where id = 3");
    scene.sql("update orders set id = 0 where id = 3");
    let connector = connector(&scene)
        .set("snapshot.mode", "no_data")
        .set("publication.autocreate.mode", "disabled")
        .set("column.exclude.list", "public.orders.weights")
        .set("column.mask.with.3.chars", "public.orders.secret");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(5);
    assert_eq!(summary(records), "c4 u2 u3 d3 -3");
    let expected = [
        json!({ "id": 4, "note": note("1"), "n": 0, "secret": "***" }),
        json!({ "id": 2, "note": note("2"), "n": 1, "secret": "***" }),
        json!({ "id": 3, "note": PLACEHOLDER, "n": 1, "secret": "***" }),
    ];
    assert_eq!(Vec::from_iter(records[..3].iter().map(after)), expected);
    walpost.stop();
}

#[test]
fn swapped_keys_of_a_partitioned_table_end_with_their_own_values_exactly_once() {
    let mut scene = Scene::bare("omitted", Postgres::shared_at_least(15), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "{ORDERS} partition by list (id);
         create table low partition of orders for values in (1, 2, 9);
         create table high partition of orders for values in (3, 4); {LARGE_ROWS}"
    ));
    scene.sql(&format!(
        "create publication {name} for table orders with (publish_via_partition_root = true)"
    ));
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    create_slot(&mut scene);
    scene.sql("update orders set n = 1 where id = 3");
    scene.sql(
        "update orders set id = 9 where id = 1; update orders set id = 1 where id = 2;
         update orders set id = 2 where id = 9",
    );
    let connector = connector(&scene)
        .set("snapshot.mode", "no_data")
        .set("publication.autocreate.mode", "disabled")
        .set("publish.via.partition.root", "true");
    let mut walpost = Walpost::start(&scene.worker_for(true), &[&connector]);
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(10);
    assert_eq!(summary(records), "u3 d1 -1 c9 d2 -2 c1 d9 -9 c2");
    assert_eq!(
        [0, 3, 6, 9].map(|index| after(&records[index])["note"].take()),
        [note("3"), PLACEHOLDER.into(), note("2"), note("1")]
    );
    walpost.stop();
}

#[test]
fn a_column_that_has_taken_the_name_is_not_read_and_a_snapshot_corrects_the_key() {
    let mut scene = scene("omitted");
    let connector = with_backlog(&mut scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    walpost.stop();
    // `no_data` would rule out the automatic snapshot.
    let connector = connector.without("snapshot.mode");
    scene.sql("update orders set n = 1 where id = 1");
    scene.sql("alter table orders drop note; alter table orders rename secret to note");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing_codes(&["rows_changed_without_events", "toast_value_omitted"]);
    walpost.wait_code("toast_value_omitted");
    let mut tail = tail(&scene, "orders");
    let records = tail.at_least(4);
    assert_eq!(summary(&records[..4]), "u1 r1 r2 r3");
    assert_eq!(after(&records[0])["note"], PLACEHOLDER);
    assert_eq!(after(&records[1])["note"], note("s"));
    walpost.stop();
}

#[test]
fn a_role_that_cannot_see_every_row_stops_with_the_grant() {
    let mut scene = Scene::bare("omitted", Postgres::private(&[]), Kafka::shared());
    scene.sql(ORDERS);
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let connector = with_backlog(&mut scene)
        .set("database.user", "reader")
        .set("database.password", "reader")
        .set("publication.autocreate.mode", "disabled");
    scene.sql("create role reader login replication password 'reader'");
    scene.sql("update orders set n = 1 where id = 1");
    let spawn = |scene: &Scene| Walpost::start(&scene.worker(), &[&connector]);
    spawn(&scene).expect_exit(2, &["GRANT SELECT ON", "lacks a large value"]);
    scene.sql("grant select on orders to reader; alter table orders enable row level security");
    spawn(&scene).expect_exit(2, &["BYPASSRLS", "walpost reads it from"]);
    scene.sql("alter role reader bypassrls");
    let mut walpost = spawn(&scene);
    assert_eq!(
        after(&tail(&scene, "orders").exactly(1)[0])["note"],
        note("1")
    );
    walpost.stop();
}

#[test]
fn a_read_waits_until_the_commit_is_visible() {
    let server = Postgres::private(&[
        ("synchronous_standby_names", "absent"),
        ("synchronous_commit", "local"),
    ]);
    let mut scene = Scene::bare("omitted", server, Kafka::shared());
    scene.sql(ORDERS);
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let connector = with_backlog(&mut scene);
    let mut walpost =
        Walpost::start(&scene.worker(), &[&connector]).allowing_codes(&["replica_awaited"]);
    walpost.wait_streaming();
    let mut client = scene.connect();
    let commit = "begin; update orders set note = repeat('9', 5000) where id = 1;
        update orders set n = 1 where id = 1; set local synchronous_commit = on; commit";
    let committing = std::thread::spawn(move || client.batch_execute(commit));
    walpost.wait_log("cannot be read yet");
    scene.sql("select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'");
    committing.join().unwrap().unwrap();
    assert_eq!(
        after(&tail(&scene, "orders").exactly(2)[1])["note"],
        note("9")
    );
    walpost.stop();
}
