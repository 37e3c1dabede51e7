//! What the metrics, `/status` and the web UI show of change events.

use std::thread::{self, JoinHandle};

use serde_json::json;

use super::{connector, scene, tail};
use crate::support::command::{Finished, run};
use crate::support::pause::Pauses;
use crate::support::{Kafka, Postgres, Relay, Scene, Walpost, wait};

#[test]
fn records_are_counted_by_operation_and_nothing_claims_or_offers_proof() {
    let mut scene = scene("status");
    scene.sql("insert into orders values (1, 'old'), (2, 'old')");
    let connector = connector(&scene).set("skipped.operations", "none");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql(
        "insert into orders values (3, 'new'); update orders set note = 'x';
         update orders set id = 4 where id = 3; truncate orders",
    );
    tail(&scene, "orders").at_least(10);
    let expected = json!({
        "read": 2, "create": 2, "update": 3, "delete": 1, "tombstone": 1, "truncate": 1, "message": 0
    });
    wait::until("all are counted", wait::SOON, || {
        walpost.get("/status").json()["connectors"][0]["operations"] == expected
    });
    let metrics = walpost.metrics();
    let updates = metrics.sum("walpost_change_events_total", &[("operation", "update")]);
    assert_eq!(updates, 3.0);
    for (operation, count) in [("Create", 2.0), ("Update", 3.0), ("Delete", 1.0)] {
        let name = format!("debezium_metrics_TotalNumberOf{operation}EventsSeen");
        assert_eq!(metrics.sum(&name, &[("context", "streaming")]), count);
    }

    let address = format!("127.0.0.1:{}", walpost.port());
    let status = wait::value("all is well", wait::SOON, || {
        Some(run(&["status", &address])).filter(|status| status.code == Some(0))
    });
    let status = status.says(&["compared on request"]);
    assert!(!status.stdout.contains("verify.interval.ms"), "{status:?}");
    let page = walpost
        .get(&format!("/page/connectors/{}", scene.name))
        .body;
    assert!(page.contains("<dt>update</dt><dd>3 records</dd>"), "{page}");
    for hidden in ["Find an event", "Missing events", "Repair", "Dead letters"] {
        assert!(!page.contains(hidden), "{hidden}: {page}");
    }
}

#[test]
fn a_table_that_loses_its_key_needs_attention_until_the_advice_is_followed() {
    let mut scene = Scene::bare("lost_key", Postgres::at_least(15, &[]), Kafka::shared());
    let name = scene.name.clone();
    // As the identity, the index of `code` would lack the column of the row filter.
    scene.sql(&format!(
        "create table orders (id int primary key, code int not null unique);
         create publication {name} for table orders where (id > 0) with (publish = 'insert, update, delete')"
    ));
    let connector = connector(&scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing_codes(&["key_changed", "publication_mismatch"]);
    walpost.wait_streaming();
    walpost.wait_log("does not publish truncates");
    let rejection = |walpost: &mut Walpost| {
        let status = walpost.get("/status").json();
        let problems = status["verdict"]["connectors"][0]["problems"].as_array()?;
        let title = "Postgres rejects the updates and deletes of a published table";
        problems.iter().find(|it| it["title"] == title).cloned()
    };
    let wait_for_advice = |walpost: &mut Walpost, advice: &str| {
        wait::value(advice, wait::SOON, || {
            let verdict = walpost.get("/status").json()["verdict"].to_string();
            verdict.contains(advice).then_some(verdict)
        })
    };

    scene.sql("alter table orders drop constraint orders_pkey");
    walpost.check_catalog();
    let problem = wait::value("the status shows it", wait::SOON, || {
        rejection(&mut walpost)
    });
    assert_eq!(problem["level"], "attention");
    walpost.wait_ready();
    assert!(!wait_for_advice(&mut walpost, "Add a primary key").contains("--repair"));

    let cause = problem["cause"].as_str().unwrap();
    scene.sql(&crate::support::command::script_in(cause));
    scene.sql("update orders set code = 1");
    walpost.check_catalog();
    wait::until("it clears", wait::SOON, || {
        rejection(&mut walpost).is_none()
    });
    // The full identity makes the index of `code` a usable key.
    wait_for_advice(&mut walpost, "walpost verify --repair");

    scene.sql("alter table orders drop constraint orders_code_key");
    walpost.check_catalog();
    assert!(!wait_for_advice(&mut walpost, "Add a primary key").contains("--repair"));
    scene.sql("alter table orders add primary key (id)");
    walpost.check_catalog();
    wait_for_advice(&mut walpost, "walpost verify --repair");
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn an_incremental_initial_snapshot_shows_its_progress_and_a_script_waits_for_it() {
    let mut scene = scene("load_status");
    scene.sql(
        "create table items (id int primary key) with (autovacuum_enabled = off);
         insert into orders values (1, 'the stalling row'); analyze orders",
    );
    // Only live tuples estimate this table. A session reports them when it ends.
    scene
        .connect()
        .batch_execute("insert into items values (1), (2)")
        .unwrap();
    wait::until("the statistics have the rows", wait::SOON, || {
        scene.number("select pg_stat_get_live_tuples('items'::regclass)") == Some(2)
    });
    for table in ["items", "late"] {
        scene
            .kafka
            .create_topic(&super::topic(&scene, table), 1, &[]);
    }
    let relay = Relay::to(scene.postgres.port());
    relay.go_silent_at(&["the stalling row"]);
    let connector = connector(&scene)
        .set("database.port", &relay.port().to_string())
        .set("table.include.list", "public.items,public.orders")
        .set("snapshot.method", "incremental");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
    walpost.wait_streaming();
    let address = format!("127.0.0.1:{}", walpost.port());
    let script = spawn_snapshot_wait(&scene, &mut walpost);
    let progress = "of about 3, 1 of 2 tables done";
    let status = wait::value("the first table is done", wait::SOON, || {
        Some(run(&["status", &address]))
            .filter(|it| it.stdout.contains(progress) && relay.unseen_texts().is_empty())
    });
    assert!(!status.stdout.contains("caught up"), "{status:?}");
    status.says(&["snapshot: 2 rows"]);
    let page = walpost.get(&format!("/page/connectors/{}", scene.name));
    assert!(page.body.contains(progress), "{page:?}");
    assert!(!script.is_finished());
    let metrics = walpost.metrics();
    assert_eq!(metrics.sum("walpost_snapshot_rows", &[]), 2.0);
    assert_eq!(metrics.sum("walpost_snapshot_tables_done", &[]), 1.0);
    assert_eq!(
        metrics.sum("walpost_status_level", &[("level", "attention")]),
        0.0
    );

    relay.cut();
    script
        .join()
        .unwrap()
        .expect(0)
        .says(&["completed", "2 of 2 tables"]);
    assert!(!walpost.metrics().text().contains("walpost_snapshot_rows"));
    assert_eq!(super::summary(tail(&scene, "orders").complete()), "r1");
    walpost.stop();

    // Only the stream's first listing queues the snapshot of a table that is new at a start.
    scene.sql("create table late (id int primary key); insert into late values (1)");
    let pauses = Pauses::new();
    let startup = pauses.at("startup_before_stream");
    let connector = connector.set("table.include.list", "public.*");
    let mut walpost = pauses
        .start(&scene.worker(), &[&connector])
        .allowing_codes(&["rows_changed_without_events"]);
    startup.wait();
    let listing = pauses.at("listing_has_read_names");
    drop(startup);
    walpost.wait_streaming();
    let script = spawn_snapshot_wait(&scene, &mut walpost);
    let snapshots = walpost.get(&format!("/connectors/{}/snapshots", scene.name));
    assert_eq!(snapshots.json()["is_listing_tables"], true);
    assert!(!script.is_finished());
    listing.release();
    script.join().unwrap().expect(0);
    assert_eq!(super::summary(tail(&scene, "late").complete()), "r1");

    scene.sql("truncate late");
    wait::until("the status shows the truncate", wait::SOON, || {
        walpost.get("/status").body.contains("truncated")
    });
    let script = spawn_snapshot_wait(&scene, &mut walpost).join().unwrap();
    script.expect(3).says(&["may lack rows or deletes"]);
    walpost.stop();
}

/// Runs `walpost snapshot --wait` without a table.
pub(super) fn spawn_snapshot_wait(scene: &Scene, walpost: &mut Walpost) -> JoinHandle<Finished> {
    let name = scene.name.clone();
    let address = format!("127.0.0.1:{}", walpost.port());
    thread::spawn(move || run(&["snapshot", &name, "--wait", "--url", &address]))
}
