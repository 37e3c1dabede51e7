//! Nothing that happens during a comparison raises a false alarm. The torture test has random loads.

use std::thread;

use super::{Site, counts, every_table};
use crate::changes::{ORDERS, scene, tail, topic};
use crate::support::cleanup::Signal;
use crate::support::command::{Finished, run, run_files};
use crate::support::pause::Pauses;
use crate::support::{Kafka, Postgres, Scene, wait};

/// Runs `verify`, and `meanwhile` when it first reaches the pause point.
fn verify_paused(
    site: &mut Site,
    point: &'static str,
    meanwhile: impl FnOnce(&mut Site),
) -> Finished {
    let pauses = Pauses::new();
    let pause = pauses.at(point);
    let verifying = pauses.run(&["verify"], &site.worker, &[&site.connector]);
    pause.wait();
    meanwhile(site);
    pause.release();
    verifying.join().unwrap()
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn changes_in_flight_are_waited_for() {
    let mut site = Site::new(
        "in_flight",
        "insert into orders select generate_series(1, 4)",
        |it| it,
    );
    site.walpost.allow_any_warning();
    site.walpost.signal(Signal::STOP);
    site.scene
        .sql("delete from orders where id = 1; update orders set id = 5 where id = 2");
    let mut open = site.scene.connect();
    open.batch_execute("begin; update orders set note = 'open' where id = 3")
        .unwrap();
    let pauses = Pauses::new();
    let for_writer = pauses.at("verify_waits_for_writer");
    let for_connector = pauses.at("verify_waits_for_connector");
    let verifying = pauses.run(&["verify"], &site.worker, &[&site.connector]);
    for_writer.release();
    // The second arrival shows that it keeps waiting.
    for_connector.step();
    for_connector.release();
    site.walpost.signal(Signal::CONT);
    let finished = verifying.join().unwrap();
    finished
        .expect(0)
        .says(&["changed        3", "verdict: verified"]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_commit_that_only_kafka_has_is_waited_for() {
    let settings = [
        ("synchronous_standby_names", "absent"),
        ("synchronous_commit", "local"),
    ];
    let mut scene = Scene::bare("invisible", Postgres::private(&settings), Kafka::shared());
    scene.sql(ORDERS);
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let (worker, connector) = (scene.worker(), every_table(&scene));
    let mut site = Site::start(scene, worker, connector);
    let mut writer = site.scene.connect();
    let writing = thread::spawn(move || {
        writer.batch_execute("set local synchronous_commit = on; insert into orders values (1)")
    });
    tail(&site.scene, "orders").at_least(1);
    let pauses = Pauses::new();
    let for_writer = pauses.at("verify_waits_for_writer");
    let verifying = pauses.run(&["verify"], &site.worker, &[&site.connector]);
    // The second arrival shows that it keeps waiting.
    for_writer.step();
    for_writer.release();
    site.scene
        .sql("select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'");
    let finished = verifying.join().unwrap();
    writing.join().unwrap().unwrap();
    finished
        .expect(0)
        .says(&["equal          1", "verdict: verified"]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_migration_repeats_the_comparison_and_a_snapshot_postpones_it() {
    let mut site = Site::new("migrated", "insert into orders values (1), (2)", |it| it);
    let mut migration = site.scene.connect();
    migration.batch_execute("begin; lock orders").unwrap();
    let finished = verify_paused(&mut site, "verify_lock_timed_out", |_| {
        migration
            .batch_execute("alter table orders add n int; update orders set n = 1; commit")
            .unwrap();
    });
    finished.expect(0).says(&["verdict: verified"]);

    migration.batch_execute("begin; lock orders").unwrap();
    let url = site.url();
    let snapshot = [
        "snapshot",
        &site.scene.name.clone(),
        "--url",
        &url,
        "--table",
        "public.orders",
    ];
    run(&snapshot).expect(0);
    site.verify(&[])
        .expect(5)
        .says(&["taking a snapshot of public.orders"]);
    migration.batch_execute("commit").unwrap();
    run(&[&snapshot[..], &["--wait"]].concat()).expect(0);
    assert_eq!(counts(&site.result(&[], "verified")), "2 equal");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_table_that_is_truncated_during_every_try_is_refused() {
    let mut site = Site::new("unsteady", "insert into orders values (1)", |it| it)
        .allowing_codes(&["rows_changed_without_events"]);
    let pauses = Pauses::new();
    let planned = pauses.at("verify_has_planned");
    let verifying = pauses.run(&["verify"], &site.worker, &[&site.connector]);
    for _ in 0..3 {
        planned.wait();
        site.scene.sql("truncate orders");
        planned.step();
    }
    let finished = verifying.join().unwrap();
    finished
        .expect(2)
        .says(&["public.orders: it was altered, rewritten or truncated during each try"]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn an_initial_snapshot_postpones_the_comparison() {
    let mut scene = scene("initial");
    scene.sql("insert into orders values (1)");
    let (worker, connector) = (scene.worker(), every_table(&scene));
    let pauses = Pauses::new();
    let batch = pauses.at("snapshot_batch");
    let _walpost = pauses.start(&worker, &[&connector]);
    batch.wait();
    run_files(&["verify"], &worker, &[&connector])
        .expect(5)
        .says(&["has not completed its snapshot"]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn records_or_partitions_that_vanish_during_a_comparison_prove_nothing() {
    let create = "create table parts (id int primary key) partition by list (id);
                  create table parts_1 partition of parts for values in (1);
                  create table parts_2 partition of parts for values in (2);
                  insert into parts values (1), (2); insert into orders values (1), (2)";
    let mut site = Site::new("vanished", create, |it| {
        it.set("publish.via.partition.root", "true")
    });
    site.walpost.allow_any_warning();
    site.hide("delete from orders where id = 1");
    // The control: before anything vanishes, the orphan is found.
    site.deliver("update parts set id = 2 where id = 2");
    site.verify(&[])
        .expect(3)
        .says(&["public.orders: orphaned: {\"id\":1}"]);
    let orders = site.topic("orders");
    let mut once_all_is_read = |meanwhile: &dyn Fn(&mut Scene)| {
        site.walpost.signal(Signal::STOP);
        site.scene.sql("update parts set id = 2 where id = 2");
        verify_paused(&mut site, "verify_waits_for_connector", |site| {
            meanwhile(&mut site.scene);
            site.walpost.signal(Signal::CONT);
        })
    };
    let expired = once_all_is_read(&|scene| {
        scene.kafka.delete_records(&orders, 0, 1);
        scene.sql("drop table parts_1");
    });
    let said = [
        "public.orders: the topic has lost its start",
        "public.parts: orphaned: {\"id\":1}",
        "in 1 key",
    ];
    expired.expect(3).says(&said);
    let deleted = once_all_is_read(&|scene| scene.kafka.delete_topic(&orders));
    deleted
        .expect(5)
        .says(&["has lost records during the comparison"]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_connector_that_stops_after_its_offset_was_read_has_no_gap() {
    let mut site = Site::new("stopping", "insert into orders values (1)", |it| it);
    let finished = verify_paused(&mut site, "command_has_read_offset", |site| {
        site.scene.sql("insert into orders values (2)");
        let position = site.scene.position();
        site.scene.wait_confirmed(position);
        site.walpost.stop();
        wait::until("the slot is free", wait::SOON, || {
            site.scene.walsender().is_none()
        });
    });
    finished.expect(5).says(&["does not stream"]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_repair_goes_on_for_a_row_that_has_moved_onto_an_orphaned_key() {
    let create = "alter table orders alter note set storage external;
                  insert into orders (id, note) select n, repeat(md5(n::text), 99) from generate_series(0, 3) n";
    let mut site = Site::new("moved_onto", create, crate::changes::with_placeholder);
    site.walpost.allow_any_warning();
    site.hide("delete from orders where id in (1, 2)");
    let pauses = Pauses::new();
    let planned = pauses.at("verify_has_planned");
    let waiting = pauses.at("verify_waits_for_connector");
    let url = site.url();
    let words = ["verify", "--repair", "--url", &url];
    let repairing = pauses.run(&words, &site.worker, &[&site.connector]);
    planned.wait();
    site.walpost.signal(Signal::STOP);
    site.scene.sql("insert into orders (id) values (4)");
    planned.release();
    waiting.wait();
    site.walpost.signal(Signal::CONT);
    // The record has a placeholder, for which a consumer keeps the orphan's value.
    site.deliver("update orders set id = 1 where id = 3");
    // Only the second comparison finds that this key has nothing but a placeholder.
    site.deliver("update orders set id = 5 where id = 0");
    waiting.release();
    let finished = repairing.join().unwrap();
    finished
        .expect(0)
        .says(&["incomplete     1", "the topics equal their tables"]);
}
