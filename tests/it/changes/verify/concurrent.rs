//! Nothing that happens during a comparison raises a false alarm. The torture test has random loads.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{Site, counts, every_table};
use crate::changes::{ORDERS, scene, tail, topic};
use crate::support::cleanup::Signal;
use crate::support::command::{Finished, run, run_files};
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

/// Runs `verify` beside `meanwhile`.
fn verify_while(site: &mut Site, meanwhile: impl FnOnce(&mut Site)) -> Finished {
    let (worker, connector) = (site.worker.clone(), site.connector.clone());
    let verifying = thread::spawn(move || run_files(&["verify"], &worker, &[&connector]));
    meanwhile(site);
    verifying.join().unwrap()
}

/// Waits until `verify` polls for the end of open transactions.
fn wait_until_transactions_are_polled(scene: &mut Scene) {
    let sql = "select count(*) from pg_stat_activity where datname = current_database()
               and query like '%transactionid = ANY%' and application_name like '%verify%'
               and query_start > backend_start + interval '300 ms'";
    wait::until("verify waits", wait::SOON, || scene.number(sql) > Some(0));
}

/// Waits until a session of `verify` keeps polling the slot. Earlier steps also query it, but not repeatedly.
fn wait_until_all_is_read(scene: &mut Scene) {
    let sql =
        "select pid, query_start::text from pg_stat_activity where datname = current_database()
               and query like '%pg_replication_slots%' and application_name like '%verify%'";
    let mut queries = BTreeSet::<(i32, String)>::new();
    wait::until("verify waits for the connector", wait::SOON, || {
        let rows = scene.client().query(sql, &[]).unwrap();
        queries.extend(rows.iter().map(|row| (row.get(0), row.get(1))));
        let count = |pid| queries.iter().filter(|(other, _)| *other == pid).count();
        rows.iter().any(|row| count(row.get::<_, i32>(0)) >= 6)
    });
}

#[test]
fn changes_in_flight_are_waited_for() {
    let mut site = Site::new(
        "in_flight",
        "insert into orders select generate_series(1, 4)",
        |it| it,
    );
    site.walpost.signal(Signal::STOP);
    site.scene
        .sql("delete from orders where id = 1; update orders set id = 5 where id = 2");
    let mut open = site.scene.connect();
    open.batch_execute("begin; update orders set note = 'open' where id = 3")
        .unwrap();
    let finished = verify_while(&mut site, |site| {
        wait_until_transactions_are_polled(&mut site.scene);
        wait_until_all_is_read(&mut site.scene);
        site.walpost.signal(Signal::CONT);
    });
    finished
        .expect(0)
        .says(&["changed        3", "verdict: verified"]);
}

#[test]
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
    let finished = verify_while(&mut site, |site| {
        wait_until_transactions_are_polled(&mut site.scene);
        site.scene.sql(
            "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'",
        );
    });
    writing.join().unwrap().unwrap();
    finished
        .expect(0)
        .says(&["equal          1", "verdict: verified"]);
}

#[test]
fn a_migration_repeats_the_comparison_and_a_snapshot_postpones_it() {
    let mut site = Site::new("migrated", "insert into orders values (1), (2)", |it| it);
    let mut migration = site.scene.connect();
    migration.batch_execute("begin; lock orders").unwrap();
    let finished = verify_while(&mut site, |site| {
        site.scene.wait_blocked(1);
        // The lock request has timed out, and is repeated.
        site.scene.wait_blocked(0);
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
fn a_table_that_is_truncated_during_every_try_is_refused() {
    let site = Site::new("unsteady", "insert into orders values (1)", |it| it);
    let is_over = AtomicBool::new(false);
    let finished = thread::scope(|scope| {
        // With two sessions, one is always waiting for the lock.
        for mut session in [site.scene.connect(), site.scene.connect()] {
            let is_over = &is_over;
            scope.spawn(move || {
                let sql = "begin; truncate orders; select pg_sleep(0.1); commit";
                while !is_over.load(Ordering::Relaxed) {
                    session.batch_execute(sql).unwrap();
                }
            });
        }
        let verifying = scope.spawn(|| run_files(&["verify"], &site.worker, &[&site.connector]));
        let finished = verifying.join();
        is_over.store(true, Ordering::Relaxed);
        finished.unwrap()
    });
    finished
        .expect(2)
        .says(&["public.orders: it was altered, rewritten or truncated during each try"]);
}

#[test]
fn an_initial_snapshot_postpones_the_comparison() {
    let mut scene = scene("initial");
    scene.sql("insert into orders values (1); select pg_advisory_lock(1)");
    let blocked = "select * from public.orders where pg_advisory_lock_shared(1) is not null";
    let connector = every_table(&scene)
        .set("snapshot.select.statement.overrides", "public.orders")
        .set("snapshot.select.statement.overrides.public.orders", blocked);
    let worker = scene.worker();
    let _walpost = Walpost::start(&worker, &[&connector]);
    let waiting = "select count(*) from pg_stat_activity
         where datname = current_database() and wait_event = 'advisory'";
    wait::until("the snapshot has begun", wait::SOON, || {
        scene.number(waiting) == Some(1)
    });
    run_files(&["verify"], &worker, &[&connector])
        .expect(5)
        .says(&["has not completed its snapshot"]);
}

#[test]
fn records_or_partitions_that_vanish_during_a_comparison_prove_nothing() {
    let create = "create table parts (id int primary key) partition by list (id);
                  create table parts_1 partition of parts for values in (1);
                  create table parts_2 partition of parts for values in (2);
                  insert into parts values (1), (2); insert into orders values (1), (2)";
    let mut site = Site::new("vanished", create, |it| {
        it.set("publish.via.partition.root", "true")
    });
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
        verify_while(&mut site, |site| {
            wait_until_all_is_read(&mut site.scene);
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
