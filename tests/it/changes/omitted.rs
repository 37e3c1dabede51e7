//! Large values that an update omits are read from the table.

use serde_json::{Value, json};

use super::{ORDERS, connector, json, scene, scene_on, summary, tail, topic};
use crate::support::command::run_files;
use crate::support::{Connector, Kafka, Postgres, Record, Scene, Walpost};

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

#[test]
fn a_backlog_gets_its_values_unless_a_delete_follows() {
    let mut scene = scene("omitted");
    let connector = with_backlog(&mut scene);
    scene.sql("update orders set n = 1 where id = 1; update orders set n = 1 where id = 2");
    scene.sql("delete from orders where id = 2");
    scene.sql("update orders set id = 4 where id = 3");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(7);
    assert_eq!(summary(records), "u1 u2 d2 -2 d3 -3 c4");
    assert_eq!(after(&records[0])["note"], note("1"));
    assert_eq!(after(&records[0])["weights"][999], 1.0);
    assert_eq!(after(&records[1])["note"], PLACEHOLDER);
    assert_eq!(after(&records[6])["note"], note("3"));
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
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    walpost.wait_complaint(&["toast_value_omitted", "public.orders"]);
    assert_eq!(
        after(&tail(&scene, "orders").exactly(1)[0])["note"],
        PLACEHOLDER
    );
    walpost.stop();

    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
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
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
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
    let mut walpost = Walpost::start(&scene.worker_for(true), &[&connector]).allowing_any_warning();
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
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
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
    let spawn =
        |scene: &Scene| Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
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
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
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
