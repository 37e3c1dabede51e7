//! When in doubt, the connector compares a table with its topic by itself. `automatic` has the usual migrations.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Site;
use super::automatic::{by_default, wait_compared};
use super::marks::{marks, post, wait_snapshots};
use crate::changes::incremental::assert_fold_is_table;
use crate::changes::{ORDERS, connector, scene, summary, tail, topic};
use crate::support::advice::{Step, paste};
use crate::support::connector::write_files;
use crate::support::kafka::{Options, Secure};
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Scene, Walpost, consumer, wait};

const VOLATILE: &str = "add token text default md5(random()::text)";
const TAKEOVER: &str = "the former process has not stopped cleanly";

/// Fills a new column of `table`, and leaves no trace of that but a new data file.
fn fill_column(table: &str) -> String {
    format!("alter table {table} {VOLATILE}; alter table {table} alter token drop default;")
}

fn records(site: &Site, table: &str) -> String {
    summary(tail(&site.scene, table).complete())
}

#[test]
fn kept_rows_and_expired_records_raise_no_alarm_after_maintenance() {
    let create = "insert into orders values (1, 'a'), (2, 'b');
        create table aged (id int primary key); insert into aged values (1), (2);
        create table emptied (id int primary key); insert into emptied values (1);
        create table pruned (id int primary key) partition by list (id);
        create table pruned_1 partition of pruned for values in (1);
        create table pruned_2 partition of pruned default; insert into pruned values (1), (2);
        create table parts (id int primary key) partition by list (id);
        create table parts_1 partition of parts for values in (1);
        create table parts_2 partition of parts default; insert into parts values (1), (2);
        create publication everything for all tables with (publish_via_partition_root)";
    let mut site = Site::new("kept", create, |connector| {
        by_default(connector)
            .set("skipped.operations", "none")
            .set("migration.pruned.tables", "public.pruned")
            .set("publish.via.partition.root", "true")
            .set("publication.name", "everything")
            .set("publication.autocreate.mode", "disabled")
    })
    .allowing_codes(&["rows_changed_without_events"]);
    marks(&mut site);
    site.scene.kafka.delete_records(&site.topic("aged"), 0, 1);
    site.deliver(&format!(
        "truncate emptied, pruned_1, parts_1; {}",
        fill_column("aged")
    ));
    assert_eq!(wait_compared(&mut site), ["parts orphans_found"]);
    site.verify(&["--dismiss", "--table", "public.parts"])
        .expect(0);

    site.restart();
    site.scene
        .sql("vacuum full orders, aged, emptied, pruned, parts");
    assert!(wait_compared(&mut site).is_empty());
    assert!(site.walpost.log().contains("the comparison has ended"));
    assert_eq!(site.walpost.complaints(), Vec::<String>::new());
    for (table, expected) in [("orders", "r1 r2"), ("aged", "r2 r2"), ("parts", "r1 r2")] {
        assert_eq!(records(&site, table), expected, "{table}");
    }
}

#[test]
fn a_pending_comparison_outlasts_a_crash_and_obeys_the_strategy_and_the_limits() {
    let create = "insert into orders values (1, 'a');
        create table big (id int primary key); insert into big select generate_series(1, 3); analyze big;
        create table busy (id int primary key, n int); insert into busy values (1, 0);
        create table hiding (id int primary key, ssn text); insert into hiding values (1, 'marker');
        create table reported (id int primary key); insert into reported values (1)";
    let mut site = Site::new("limited", create, |connector| {
        by_default(connector)
            .set("migration.snapshot.max.rows", "2")
            .set("column.exclude.list", "public.hiding.ssn")
            .set("column.rule.mismatch.accept.list", "public[.]hiding[.].*")
    })
    .allowing_codes(&["rows_changed_without_events"]);
    site.deliver(&"update busy set n = n + 1;".repeat(20));
    site.scene
        .sql(&["orders", "big", "busy"].map(fill_column).concat());
    site.scene
        .sql("alter table hiding add copy text; alter table hiding alter copy type text using ssn");
    assert!(marks(&mut site).is_empty());
    site.walpost.kill();
    site.walpost = site.walpost.again().allowing_any_warning();
    site.walpost.wait_streaming();
    assert_eq!(wait_compared(&mut site), ["hiding rows_differ"]);
    assert_fold_is_table(&mut site.scene, "orders");
    site.walpost.wait_log("over ten times as many records");
    site.walpost
        .wait_log("not compared with its topic: it has more rows");
    assert_eq!(records(&site, "big"), "r1 r2 r3");
    assert_eq!(records(&site, "hiding"), "r1");

    site.connector = site.connector.set("migration.strategy", "report");
    site.restart();
    site.scene.sql(&fill_column("reported"));
    assert_eq!(
        wait_compared(&mut site),
        ["hiding rows_differ", "reported rows_differ"]
    );
    assert_eq!(records(&site, "reported"), "r1");
}

#[test]
fn a_dismissed_difference_is_published_only_by_a_requested_snapshot() {
    let mut site = Site::new(
        "dismissed",
        "insert into orders values (1, 'a')",
        by_default,
    )
    .allowing_codes(&["key_changed", "rows_changed_without_events"]);
    site.scene
        .sql("alter table orders drop constraint orders_pkey, add primary key (id, note)");
    assert!(wait_compared(&mut site)[0].contains("key_changed"));
    site.verify(&["--dismiss", "--table", "public.orders"])
        .expect(0);
    site.scene.sql("vacuum full orders");
    assert!(wait_compared(&mut site).is_empty());
    assert_eq!(tail(&site.scene, "orders").complete().len(), 1);

    let tables = serde_json::json!({ "tables": ["public.orders"] });
    assert_eq!(post(&mut site, "snapshots", &tables), 202);
    wait_snapshots(&mut site);
    site.scene.sql(&fill_column("orders"));
    assert!(wait_compared(&mut site).is_empty());
    assert_eq!(tail(&site.scene, "orders").complete().len(), 3);
}

#[test]
fn the_advice_for_a_log_of_events_is_to_keep_it() {
    let mut site = Site::new("log", "insert into orders values (1, 'a')", |connector| {
        by_default(connector).set("skipped.operations", "u,d,t")
    })
    .allowing_codes(&["rows_changed_without_events"]);
    site.scene
        .sql("alter table orders add created_at timestamptz default now()");
    assert_eq!(wait_compared(&mut site), ["orders column_added"]);
    let repair = site
        .verify(&["--repair"])
        .expect(2)
        .says(&["A snapshot sends every row again"]);
    let printed = Step::printed_in(&repair.stdout);
    assert!(printed[0].text.contains("--dismiss"), "{printed:?}");
    site.walpost
        .wait_log("not compared with its topic: its updates are not published");

    let status = site.walpost.get("/status").json();
    let steps = Step::listed_in(&status["verdict"]["connectors"][0]["problems"][0]);
    assert!(steps[0].text.contains("--dismiss"), "{steps:?}");
    paste(&steps[0].text, site.walpost.port()).expect(0);
    assert!(marks(&mut site).is_empty());
    assert_eq!(records(&site, "orders"), "r1");
}

#[test]
fn a_connector_that_drops_deletes_gets_its_rows_repaired_and_keeps_its_deleted_keys() {
    let unwrapping = [
        ("transforms", "unwrap"),
        ("transforms.unwrap.type", "ExtractNewRecordState"),
        ("transforms.unwrap.delete.tombstone.handling.mode", "drop"),
    ];
    for settings in [&[("skipped.operations", "d,t")][..], &unwrapping] {
        let create = "insert into orders values (1, 'a'), (2, 'b')";
        let mut site = Site::new("undeleted", create, |mut connector| {
            for (name, value) in settings {
                connector = connector.set(name, value);
            }
            by_default(connector)
        })
        .allowing_codes(&["rows_changed_without_events"]);
        marks(&mut site);
        site.deliver(&format!(
            "delete from orders where id = 2; {}",
            fill_column("orders")
        ));
        assert!(wait_compared(&mut site).is_empty());
        let records = tail(&site.scene, "orders").complete().to_vec();
        assert_eq!(records.len(), 3, "{settings:?}");
        assert!(records[2].value_text().contains("token"));
    }
}

#[test]
fn an_unpublished_truncate_is_reported_and_a_restart_asks_for_no_repair() {
    let create = "insert into orders values (1, 'a');
        create publication partial for all tables with (publish = 'insert, update, delete')";
    let mut site = Site::new("unpublished", create, |connector| {
        by_default(connector)
            .set("publication.name", "partial")
            .set("publication.autocreate.mode", "disabled")
    })
    .allowing_codes(&["publication_mismatch", "rows_changed_without_events"]);
    site.scene.sql("alter table orders add n int default 1");
    assert_eq!(marks(&mut site), ["orders column_added"]);
    site.walpost.stop();
    site.walpost = site.walpost.again();
    wait::until("the snapshot is complete", wait::SOON, || {
        let status = site.walpost.get("/status").body;
        assert!(!status.contains("--repair"), "{status}");
        site.walpost
            .log()
            .contains("incremental snapshot completed")
    });

    site.scene.sql("truncate orders");
    assert_eq!(wait_compared(&mut site), ["orders orphans_found"]);
    site.walpost.wait_code("rows_changed_without_events");
}

#[test]
fn a_topic_that_may_not_be_read_raises_no_alarm() {
    const PASSWORD: &str = "planted-user-password";
    let authority = Authority::new();
    let kafka = Kafka::start(&Options {
        secure: Some(Secure {
            protocol: "SASL_SSL",
            authority: &authority,
            client_certificates: false,
        }),
        acls: true,
        users: &[("writer", PASSWORD)],
        ..Options::default()
    });
    for rights in [
        "--topic * --operation Write --operation Create --operation DescribeConfigs",
        "--topic offsets --operation Read",
    ] {
        kafka.allow_users(&["writer"], &Vec::from_iter(rights.split(' ')));
    }
    let mut scene = Scene::bare("unread", Postgres::shared(), kafka);
    scene.sql(&format!("{ORDERS}; insert into orders values (1, 'a')"));
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let worker = scene
        .worker()
        .over_tls("SASL_SSL", &scene.kafka.secure_bootstrap(), &authority)
        .sasl("PLAIN", "writer", PASSWORD)
        .set("offset.storage.topic", "offsets");
    let connector = connector(&scene);
    let mut site = Site::start(scene, worker, connector);
    marks(&mut site);
    site.scene.sql("vacuum full orders");
    assert!(wait_compared(&mut site).is_empty());
    site.walpost.wait_log("the table was not compared");
    assert_eq!(site.walpost.complaints(), Vec::<String>::new());
}

#[test]
fn a_repair_beside_writers_leaves_each_key_with_its_last_state() {
    for exactly_once in ["disabled", "enabled"] {
        let mut scene = scene("written");
        scene.sql("insert into orders select n, 'a' from generate_series(1, 2500) n");
        let worker = scene
            .worker()
            .set("exactly.once.source.support", exactly_once);
        let connector = connector(&scene);
        let mut site = Site::start(scene, worker, connector);
        marks(&mut site);
        site.scene.sql(&fill_column("orders"));
        let mut writer = site.scene.connect();
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for id in (1..1_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let statements = format!(
                        "update orders set note = 'b' where id = {id}; delete from orders where id = 2500 - {id};
                         select pg_sleep(0.04)"
                    );
                    writer.batch_execute(&statements).unwrap();
                }
            });
            let left = wait_compared(&mut site);
            is_done.store(true, Ordering::Relaxed);
            assert!(left.is_empty(), "{left:?}");
        });
        site.deliver("update orders set note = 'c' where id = 1");
        assert_fold_is_table(&mut site.scene, "orders");
        assert_eq!(site.walpost.complaints(), Vec::<String>::new());
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "shortens a wait")]
fn a_late_record_is_repaired_after_a_takeover_but_a_clean_stop_starts_no_comparison() {
    let mut scene = scene("late");
    scene.sql("insert into orders values (1, 'paid'), (2, 'paid')");
    let worker = scene.worker();
    let connector = connector(&scene);
    let start_standby = || {
        let files = write_files(&worker, &[&connector]);
        let mut standby = Walpost::start_files(files, &[("WALPOST_TAKEOVER_DELAY_MS", "5000")])
            .allowing_codes(&["standby_unfenced"]);
        standby.wait_log("waiting as standby");
        standby
    };
    let mut first = Walpost::start(&worker, &[&connector]);
    first.wait_streaming();
    let mut second = start_standby();
    first.stop();
    second.wait_streaming();
    assert!(!second.log().contains(TAKEOVER));

    scene.sql("update orders set note = 'cancelled' where id = 1");
    let position = scene.position();
    scene.wait_confirmed(position);
    let mut third = start_standby();
    second.kill();
    third.wait_log(TAKEOVER);
    let late = tail(&scene, "orders").complete()[0].clone();
    consumer::write(
        &scene.kafka.bootstrap(),
        &topic(&scene, "orders"),
        late.key_text(),
        late.value_text(),
    );
    third.wait_log("incremental snapshot completed");
    let records = assert_fold_is_table(&mut scene, "orders");
    assert_eq!(summary(&records), "r1 r2 u1 r1 r1");
    wait::until("the repair is confirmed", wait::SOON, || {
        let status = third.get("/status").json();
        status["connectors"][0]["pending_comparisons"].is_null()
            && status["verdict"]["level"] == "well"
    });
    third.stop();
}
