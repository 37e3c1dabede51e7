//! Tables that are renamed, moved or detached: their rows stay ours, whatever the file still says.

use crate::support::cleanup::Signal;
use crate::support::command::run_files;
use crate::support::consumer::numbers;
use crate::support::relay::Weather;
use crate::support::{Relay, Scene, Walpost, cleanup, wait};

const RENAMED: &str = "was renamed";

fn insert(scene: &mut Scene, table: &str, n: i32) {
    scene.sql(&format!(
        "insert into {table} (aggregatetype, aggregateid, payload)
         values ('order', 'k', '{{\"n\": {n}}}')"
    ));
}

fn renamed_tables(walpost: &mut Walpost) -> f64 {
    walpost.metrics().sum("walpost_renamed_tables", &[])
}

/// A new session went by names only: the first start passed over the rows and exited, the second
/// was behind them.
#[test]
fn a_table_renamed_while_stopped_is_followed_until_the_file_names_it() {
    let folder = cleanup::folder("ownership");
    for (store, change, now) in [
        ("topic", "rename to outbox_v2", "public.outbox_v2"),
        ("transactions", "set schema moved", "moved.outbox"),
        ("file", "rename to outbox_v2", "public.outbox_v2"),
    ] {
        let mut scene = Scene::new("ownership");
        let worker = match store {
            "file" => scene.worker().positions_in(&folder.join("offsets")),
            _ => scene.worker_for(store == "transactions"),
        };
        let old = scene.connector();
        // It never saw a row, and has stored all the same whose they are.
        let mut walpost = Walpost::start(&worker, &[&old]);
        walpost.wait_streaming();
        walpost.stop();
        scene.sql(&format!("create schema moved; alter table outbox {change}"));
        insert(&mut scene, now, 1);
        run_files(&["check"], &worker, &[&old])
            .expect(0)
            .says(&[&format!("public.outbox is now {now}")]);

        let mut walpost = Walpost::start(&worker, &[&old]).allowing(RENAMED);
        walpost.wait_streaming();
        let mut tail = scene.tail("order");
        assert_eq!(numbers(tail.exactly(1)), [1], "{store}");
        assert_eq!(renamed_tables(&mut walpost), 1.0);
        insert(&mut scene, now, 2);
        assert_eq!(numbers(tail.exactly(2)), [1, 2], "{store}");
        walpost.stop();
        assert_eq!(walpost.complaints().len(), 1, "{}", walpost.log());

        insert(&mut scene, now, 3);
        let new = old.set("table.include.list", now);
        let mut walpost = Walpost::start(&worker, &[&new]);
        walpost.wait_streaming();
        assert_eq!(numbers(tail.exactly(3)), [1, 2, 3], "{store}");
        assert_eq!(renamed_tables(&mut walpost), 0.0);
        walpost.stop();
    }
}

/// Nothing seemed to be missing, so its rows were skipped for as long as walpost ran; and a
/// publication that is kept in step with the file lost it altogether.
#[test]
fn one_of_two_tables_is_followed_and_stays_published() {
    let mut scene = Scene::new("ownership");
    scene.sql("create table second (like outbox including all)");
    let both = scene
        .connector()
        .set("table.include.list", "public.outbox,public.second");
    let mut walpost = Walpost::start(&scene.worker(), &[&both]);
    walpost.wait_streaming();
    walpost.stop();
    scene.sql("alter table second rename to third");
    insert(&mut scene, "third", 1);
    let mut walpost = walpost.again().allowing(RENAMED);
    walpost.wait_streaming();
    insert(&mut scene, "outbox", 2);
    insert(&mut scene, "third", 3);
    let mut tail = scene.tail("order");
    assert_eq!(numbers(tail.exactly(3)), [1, 2, 3]);
    walpost.stop();

    // Left out of the file under the name it has there: somebody else's from now on.
    let first = scene
        .connector()
        .set("publication.autocreate.mode", "disabled");
    scene.sql("alter table third rename to second");
    insert(&mut scene, "second", 4);
    let mut walpost = Walpost::start(&scene.worker(), &[&first]);
    walpost.wait_streaming();
    insert(&mut scene, "outbox", 5);
    assert_eq!(numbers(tail.exactly(4)), [1, 2, 3, 5]);
    walpost.stop();
}

/// What partition managers do: a detached partition is no longer the outbox's in any catalog.
#[test]
fn rows_of_a_partition_that_was_detached_while_stopped_arrive() {
    for all_tables in [false, true] {
        let mut scene = Scene::new("ownership");
        let name = scene.name.clone();
        let publishes = if all_tables {
            "all tables"
        } else {
            "table outbox"
        };
        scene.sql(&format!(
            "drop table outbox;
             create table outbox (id uuid default gen_random_uuid(), aggregatetype text,
               aggregateid text, payload jsonb, day int default 1) partition by range (day);
             create table leaf_0 partition of outbox for values from (0) to (1);
             create table leaf_1 partition of outbox for values from (1) to (2);
             create publication {name} for {publishes}"
        ));
        let connector = scene
            .connector()
            .set("publication.autocreate.mode", "disabled");
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        walpost.wait_streaming();
        walpost.stop();
        insert(&mut scene, "outbox", 1);
        scene.sql("alter table outbox detach partition leaf_1");
        let mut expected = vec![1];
        if !all_tables {
            // One that nobody could have remembered.
            scene.sql(
                "create table leaf_2 partition of outbox for values from (1) to (2);
                 insert into outbox (aggregatetype, aggregateid, payload)
                 values ('order', 'k', '{\"n\": 2}');
                 alter table outbox detach partition leaf_2",
            );
            expected.push(2);
        }
        let mut walpost = walpost.again();
        walpost.wait_streaming();
        let mut tail = scene.tail("order");
        let arrived = numbers(tail.exactly(expected.len()));
        assert_eq!(arrived, expected, "for {publishes}");
        walpost.stop();
    }
}

#[test]
fn a_live_rename_outlives_the_connection() {
    let mut scene = Scene::new("ownership");
    let mut walpost = scene.start().allowing(RENAMED).allowing("interrupted");
    scene.event("k", 1);
    scene.sql("alter table outbox rename to outbox_v2");
    insert(&mut scene, "outbox_v2", 2);
    let mut tail = scene.tail("order");
    assert_eq!(numbers(tail.exactly(2)), [1, 2]);
    let slot = scene.name.clone();
    scene.sql(&format!(
        "select pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = '{slot}'"
    ));
    insert(&mut scene, "outbox_v2", 3);
    wait::until("the third row arrives", wait::SOON, || {
        numbers(tail.now()).contains(&3)
    });
    walpost.wait_ready();
    walpost.stop();
}

/// Only the offset shows that the table was renamed, so the check must wait until Kafka is back.
#[test]
fn a_renamed_table_is_not_reported_as_missing_while_kafka_is_unreachable() {
    let mut scene = Scene::new("ownership");
    let relay = Relay::to(scene.kafka.port());
    let bootstrap = format!("127.0.0.1:{}", relay.port());
    let worker = scene.worker().set("bootstrap.servers", &bootstrap);
    let mut walpost = Walpost::start(&worker, &[&scene.connector().stopping_at_gaps()]);
    walpost.wait_streaming();
    scene.sql("alter table outbox rename to outbox_v2");
    insert(&mut scene, "outbox_v2", 1);
    let position = scene.position();
    scene.wait_confirmed(position);

    walpost.signal(Signal::STOP);
    relay.set(Weather::Down);
    let walsender = scene.walsender().unwrap();
    scene.sql(&format!("select pg_terminate_backend({walsender})"));
    scene.drop_slot();
    walpost.signal(Signal::CONT);
    walpost.wait_complaint(&["interrupted", "kafka_unreachable"]);
    relay.set(Weather::Fair);
    walpost.expect_exit(3, &["slot_missing"]);
}

/// The file was changed before the table, or what is stored says nothing of tables: the rows that
/// waited were confirmed, and gone when file and table agreed.
#[test]
fn a_file_that_names_no_table_yet_passes_over_nothing() {
    let mut scene = Scene::new("ownership");
    let mut walpost = scene.start();
    walpost.stop();
    scene.event("k", 1);
    let connector = scene
        .connector()
        .set("table.include.list", "public.outbox_v2");
    Walpost::start(&scene.worker(), &[&connector])
        .expect_exit(2, &["table.include.list", "public.outbox"]);
    scene.sql("alter table outbox rename to outbox_v2");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    let mut tail = scene.tail("order");
    assert_eq!(numbers(tail.exactly(1)), [1]);
    walpost.stop();
}
