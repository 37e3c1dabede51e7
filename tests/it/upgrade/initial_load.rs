//! An unfinished load of `snapshot.method=incremental`, in an offset that is large enough for a tables record.
//!
//! The release has loaded `done` and a part of `orders`, and an operator has stopped the load of `stopped`. Only the
//! backlog in the tables record has the snapshots of the other tables.

use std::path::Path;

use serde_json::{Value, json};

use super::change_events::offset;
use super::fixtures::{Stored, embedded};
use super::replay::{self, post, step};
use crate::changes;
use crate::support::outbox::Outbox;
use crate::support::verification::wait_for;
use crate::support::{Scene, wait};

pub(super) const FILE: &str = "initial-load.json";

const EMPTY_TABLES: usize = 30;

const DOUBT: &str = "the initial load of a table has failed";

fn create_tables(scene: &mut Scene) {
    let mut sql = format!("create publication {} for all tables;", scene.name);
    let named = ["stopped", "done", "orders", "queued"].map(str::to_owned);
    let empty = (0..EMPTY_TABLES).map(|number| format!("empty_{number}"));
    for table in named.into_iter().chain(empty) {
        sql.push_str(&format!("create table {table} (id int primary key);"));
    }
    step(scene, 1, &sql);
    fill(scene, "done", 1);
    fill(scene, "queued", 1);
}

fn fill(scene: &mut Scene, table: &str, rows: u64) {
    scene.sql(&format!(
        "insert into {table} select generate_series(1, {rows})"
    ));
}

fn deployment(scene: Scene) -> Outbox {
    let topics = ["stopped", "done", "orders", "queued"].map(|it| (changes::topic(&scene, it), 1));
    scene.kafka.create_topics(&topics, &[]);
    let in_order = "public.stopped,public.done,public.orders,public.empty_.*,public.queued";
    let connector = changes::connector(&scene)
        .set("table.include.list", in_order)
        .set("publication.autocreate.mode", "disabled")
        .set("snapshot.method", "incremental");
    Outbox::with(connector, scene).with_faults()
}

/// How many rows of `orders` an offset covers, if that table is being read.
fn loaded_orders(offset: &Value) -> Option<u64> {
    let queue = embedded(offset, "walpost_snapshots");
    let job = &queue["jobs"][0];
    job["scan"]["rows"]
        .as_u64()
        .filter(|_| job["table"] == "public.orders")
}

pub(super) fn record(release: &Path) {
    // A release has no pause points, so small chunks of large tables leave the time to interrupt it.
    let mut it = deployment(replay::begin()).set("incremental.snapshot.chunk.size", "1");
    create_tables(&mut it.scene);
    fill(&mut it.scene, "stopped", 20_000);
    fill(&mut it.scene, "orders", 20_000);
    let mut walpost = it.start();
    let body = json!({ "tables": ["public.stopped"] });
    post(&it.scene, &mut walpost, "snapshots/stop", &body, 200);
    wait::until("a chunk of orders is stored", wait::SOON, || {
        loaded_orders(&offset(&it.scene)) > Some(0)
    });
    walpost.stop();
    let last = offset(&it.scene);
    assert!(loaded_orders(&last).is_some(), "{last}");
    assert!(
        last["walpost_snapshots_cursor"].as_u64() > Some(0),
        "{last}"
    );
    Stored::collect(&mut it.scene, &[], false).write(&release.join(FILE));
}

#[test]
fn the_initial_load_of_every_release_is_resumed() {
    for file in replay::recordings(FILE) {
        let recorded = Stored::read(&file).offsets().pop().unwrap();
        let orders = loaded_orders(&recorded).unwrap() + 1;
        let it = deployment(replay::restore(&file, |scene| {
            create_tables(scene);
            fill(scene, "stopped", 1);
            fill(scene, "orders", orders);
        }));
        // The restored topics have other ids, which would otherwise give every table a further snapshot.
        let it = it.set("migration.strategy", "report");
        let mut walpost = it.start();
        let status = wait_for(&mut walpost, |it| it["initial_load"]["state"] == "failed");
        let counts = ["tables", "tables_done", "tables_failed", "rows"];
        assert_eq!(
            json!(counts.map(|name| &status["initial_load"][name])),
            json!([EMPTY_TABLES + 4, EMPTY_TABLES + 3, 1, orders + 2])
        );
        assert!(status.to_string().contains(DOUBT), "{status}");

        // Only the offset knows which table the load lacks, and that the load has raised the doubt.
        let body = json!({ "tables": ["public.stopped"] });
        post(&it.scene, &mut walpost, "snapshots", &body, 202);
        wait_for(&mut walpost, |it| {
            it["initial_load"]["state"] == "completed" && !it.to_string().contains(DOUBT)
        });
        walpost.stop();
        // The releases that name themselves in the offset also store the ids.
        let has_topic_ids = recorded["walpost_release"].is_string();
        let is_recreated = walpost.log().contains("was deleted and created again");
        assert_eq!(is_recreated, has_topic_ids);

        assert!(it.scene.records("public.done").is_empty());
        for (table, id) in [("orders", orders), ("queued", 1), ("stopped", 1)] {
            let records = it.scene.records(&format!("public.{table}"));
            assert_eq!(changes::summary(&records), format!("r{id}"), "{table}");
            let time = records[0].json()["source"]["ts_us"].as_i64().unwrap();
            assert_eq!(recorded["walpost_source_time_us"], time, "{table}");
        }
    }
}
