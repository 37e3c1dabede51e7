//! A publication that was dropped for a while, and tables that enter it.

use std::sync::Arc;

use crate::support::command::run_files;
use crate::support::outbox::{Outbox, insert};
use crate::support::{Postgres, Walpost, wait};

const GAP: &str = "while the publication did not exist";
const RECOVERED: &str = "\"message\":\"recovered\"";

/// Event 2 precedes the drop, and event 3 is written without a publication.
fn recreate_publication(outbox: &mut Outbox, members: &str) {
    let name = outbox.scene.name.clone();
    outbox.insert([2]);
    outbox.scene.sql(&format!("drop publication {name}"));
    outbox.insert([3]);
    (outbox.scene).sql(&format!("create publication {name} for {members}"));
    outbox.insert([4]);
}

fn published(postgres: Arc<Postgres>, members: &str, strategy: &str) -> Outbox {
    let mut outbox = Outbox::on("publication", postgres, "outbox.sql")
        .set("publication.autocreate.mode", "disabled")
        .set("offset.gap.strategy", strategy);
    let name = outbox.scene.name.clone();
    (outbox.scene).sql(&format!("create publication {name} for {members}"));
    outbox.deliver(1..=1);
    outbox
}

/// Postgres 18 skips the rows with a warning, and earlier versions fail.
fn servers() -> [Arc<Postgres>; 2] {
    [Postgres::shared(), Postgres::at_least(18, &[])]
}

#[test]
fn one_recovery_passes_a_recreated_publication() {
    for (postgres, members) in servers().into_iter().zip(["table outbox", "all tables"]) {
        let mut outbox = published(postgres, members, "stop").with_faults();
        recreate_publication(&mut outbox, members);
        outbox.run(&["verify"]).expect(3).says(&[GAP]);
        for words in [&["recover", "--dry-run"][..], &["recover"]] {
            let result = outbox.json(words, 0);
            assert_eq!(result["cause"], "publication_missing");
            assert_eq!(result["missing"], 3);
        }
        assert_eq!(outbox.json(&["recover"], 0)["cause"], "none");
        outbox.deliver(5..=5);
        outbox.assert_exactly(1..=5);
    }
}

#[test]
fn the_stream_stops_at_a_dropped_publication_with_advice_that_works() {
    for postgres in servers() {
        let mut outbox = published(postgres, "table outbox", "stop").with_faults();
        recreate_publication(&mut outbox, "table outbox");
        outbox.run(&["check"]).expect(3).says(&[GAP]);
        let recovering = outbox
            .connector
            .clone()
            .set("offset.gap.strategy", "recover");
        run_files(&["check"], &outbox.worker, &[&recovering])
            .expect(0)
            .warns(&[GAP, "would recover 3 rows"]);
        outbox.spawn().expect_exit(3, &[GAP, "walpost recover"]);
        outbox.assert_exactly(1..=2);
        outbox = outbox.plain();
        outbox.deliver(5..=5);
        outbox.assert_exactly(1..=5);
    }
}

#[test]
fn a_publication_that_is_recreated_under_the_stream_is_recovered_automatically() {
    for (members, exactly_once) in [("table outbox", true), ("all tables", false)] {
        let mut outbox = published(Postgres::shared(), members, "recover").with_faults();
        outbox.worker = outbox.scene.worker_for(exactly_once);
        let mut walpost = outbox.start();
        // The next attempt must find the new publication.
        walpost.signal(rustix::process::Signal::STOP);
        recreate_publication(&mut outbox, members);
        walpost.signal(rustix::process::Signal::CONT);
        assert!(walpost.wait_log(RECOVERED).contains("publication_missing"));
        outbox.insert([5]);
        outbox.catch_up();
        walpost.stop();
        outbox.assert_exactly(1..=5);
    }
}

#[test]
fn a_needed_snapshot_passes_a_recreated_publication() {
    let mut outbox = published(Postgres::shared(), "table outbox", "stop")
        .with_faults()
        .set("snapshot.mode", "when_needed");
    recreate_publication(&mut outbox, "table outbox");
    outbox
        .run(&["check"])
        .expect(0)
        .says(&["would start the snapshot again", "4 to deliver"]);
    let mut walpost = outbox.spawn();
    walpost.wait_complaint(&[GAP, "taking a new snapshot"]);
    outbox.catch_up();
    walpost.stop();
    outbox.assert_exactly([1, 2, 1, 2, 3, 4]);
}

#[test]
fn a_publication_that_one_transaction_replaces_leaves_no_gap() {
    let mut outbox = published(Postgres::shared(), "all tables", "stop");
    let name = outbox.scene.name.clone();
    outbox.insert([2]);
    outbox.scene.sql(&format!(
        "delete from outbox where version = 2;
         drop publication {name}; create publication {name} for all tables"
    ));
    assert_eq!(outbox.json(&["recover"], 0)["cause"], "none");
    outbox.deliver(3..=3);
    outbox.assert_exactly(1..=3);
}

#[test]
fn rows_that_a_process_with_the_old_table_list_has_passed_are_reported_and_repaired() {
    for members in ["table outbox", "all tables"] {
        let mut outbox = published(Postgres::private(&[]), members, "stop")
            .allowing_codes(&["table_published_late"]);
        let name = outbox.scene.name.clone();
        let mut walpost = outbox.start();
        outbox.scene.sql(&create("outbox2"));
        outbox.scene.sql(&insert("outbox2", [2]));
        let is_late = members != "all tables";
        if is_late {
            let add = format!("alter publication {name} add table outbox2");
            outbox.scene.sql(&add);
        }
        outbox.scene.sql(&insert("outbox2", [3]));
        let added = outbox.scene.number("select txid_current()").unwrap();
        wait::until("the slot has forgotten the change", wait::SOON, || {
            outbox.scene.sql("select txid_current(); checkpoint");
            outbox.catch_up();
            let oldest = "select catalog_xmin::text::bigint from pg_replication_slots";
            outbox.scene.number(oldest) > Some(added)
        });
        walpost.stop();

        outbox = outbox.set("table.include.list", "public.outbox,public.outbox2");
        let mut walpost = outbox.start();
        if is_late {
            walpost.wait_complaint(&["public.outbox2", "walpost recover"]);
            let status = walpost.get("/status").body;
            assert!(status.contains("entered the publication late"), "{status}");
            walpost.stop();
            outbox.run(&["recover"]).expect(0);
        } else {
            outbox.run(&["verify", "--all", "--repair"]).expect(0);
            walpost.stop();
        }
        outbox.assert_exactly(1..=3);
    }
}

fn tenants() -> Outbox {
    Outbox::new("publication")
        .set("table.include.list", r"public\.outbox\d*")
        .set("publication.autocreate.mode", "no_tables")
}

fn create(table: &str) -> String {
    format!("create table {table} (like outbox including all);")
}

fn in_exception_block(statement: &str) -> String {
    format!("do $$ begin {statement} exception when duplicate_object then null; end $$;")
}

fn start_with_publication(outbox: &mut Outbox) -> (Walpost, impl Fn(&str) -> String + use<>) {
    let name = outbox.scene.name.clone();
    (outbox.scene).sql(&format!("create publication {name} for table outbox"));
    let add = move |table: &str| format!("alter publication {name} add table {table};");
    (outbox.start(), add)
}

#[test]
fn a_table_that_a_subtransaction_creates_or_publishes_is_not_late() {
    let mut outbox = tenants();
    let (mut walpost, add) = start_with_publication(&mut outbox);
    let transactions = [
        create("outbox1") + &in_exception_block(&add("outbox1")) + &insert("outbox1", [1]),
        in_exception_block(&create("outbox2")) + &add("outbox2"),
        in_exception_block(&create("outbox3")) + &in_exception_block(&add("outbox3")),
    ];
    outbox.scene.sql(&transactions[0]);
    outbox.scene.sql(&transactions[1]);
    outbox.scene.sql(&insert("outbox2", [2]));
    outbox.catch_up();
    walpost.stop();
    outbox.scene.sql(&transactions[2]);
    outbox.scene.sql(&insert("outbox3", [3]));
    let mut second = outbox.start();
    outbox.catch_up();
    second.stop();
    outbox.assert_exactly(1..=3);
    assert_eq!(
        [walpost.complaints(), second.complaints()].concat(),
        [""; 0]
    );
}

#[test]
fn a_table_with_rows_from_before_a_subtransaction_published_it_is_late() {
    let mut outbox = tenants().allowing_codes(&["recovery_completed", "table_published_late"]);
    let (mut walpost, add) = start_with_publication(&mut outbox);
    walpost.stop();
    let publish = |table| in_exception_block(&add(table));
    // More commands than a creation has.
    let migration = "create temp table if not exists t (n int);".to_owned()
        + &"insert into t values (1);".repeat(50);

    let own = create("outbox1") + &insert("outbox1", [1]) + ";" + &publish("outbox1");
    outbox.scene.sql(&own);

    outbox.scene.sql(&create("outbox2"));
    outbox.scene.sql(&insert("outbox2", [2]));
    outbox.scene.sql(&(migration + &publish("outbox2")));

    outbox.scene.sql(&create("outbox3"));
    let mut open = outbox.scene.connect();
    (open.batch_execute(&format!("begin; {}", publish("outbox3")))).unwrap();
    outbox.scene.sql(&insert("outbox3", [3]));
    open.batch_execute("commit").unwrap();

    let mut walpost = outbox.start();
    walpost.wait_log(RECOVERED);
    outbox.catch_up();
    walpost.stop();
    outbox.assert_exactly(1..=3);
}

#[test]
fn a_table_is_late_if_an_earlier_write_cannot_be_ruled_out() {
    let mut outbox = tenants()
        .allowing_codes(&["rows_deleted_before_publication", "table_published_late"])
        .set("offset.gap.strategy", "stop");
    let (mut walpost, add) = start_with_publication(&mut outbox);
    walpost.stop();
    outbox.scene.sql(&(create("outbox1") + &create("outbox2")));
    let mut writer = outbox.scene.connect();
    (writer.batch_execute(&format!("begin; {}", insert("outbox1", [1])))).unwrap();
    let migration = "create temp table t (n int);".to_owned()
        + &"insert into t values (1);".repeat(50)
        + &add("outbox1")
        + &add("outbox2");
    outbox
        .scene
        .sql(&(insert("outbox2", [2]) + "; truncate outbox2"));
    outbox.scene.sql(&migration);
    let mut walpost = outbox.start();
    for table in ["outbox1", "outbox2"] {
        walpost.wait_complaint(&[table, "earlier events are missing"]);
    }
    walpost.stop();
}
