//! One outbox over several slots: `sql/split_*.sql` and `connector-configs/split-*.json`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::sql::file;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

const KEYS: usize = 16;

/// The slot names are fixed, so each test has its own server.
fn scene(outbox: &str) -> Scene {
    let mut scene = Scene::bare("split", Postgres::shared_at_least(15), Kafka::shared());
    scene.sql(&file(outbox));
    scene
}

/// This version of every aggregate.
fn events(version: usize) -> String {
    format!(
        "insert into outbox (aggregatetype, aggregateid, type, payload)
         select 'order', key, 'T', '{version}' from generate_series(1, {KEYS}) key"
    )
}

/// Runs a sample file against the scene's servers.
fn start_shard(scene: &Scene, shard: u32) -> Walpost {
    let path = format!(
        "{}/connector-configs/split-{shard}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    let sample: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let mut connector = scene.connector().named(sample["name"].as_str().unwrap());
    for (property, value) in sample["config"].as_object().unwrap() {
        if !property.starts_with("database.") && property != "bootstrap.servers" {
            connector = connector.set(property, value.as_str().unwrap());
        }
    }
    let connector = connector
        .set("topic.prefix", &scene.name)
        .set("provide.transaction.metadata", "true");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    walpost
}

fn expect_each_once_in_order(scene: &Scene, versions: usize, shards: [Walpost; 2]) {
    let mut tail = scene.tail("order");
    let mut latest: HashMap<&str, usize> = HashMap::new();
    for record in tail.exactly(versions * KEYS) {
        let version = latest.entry(record.key_text()).or_default();
        *version += 1;
        assert_eq!(record.value_text(), version.to_string());
    }
    for mut shard in shards {
        wait::until("each shard has published", wait::SOON, || {
            shard.metrics().sum("walpost_events_total", &[]) > 0.0
        });
        shard.stop();
    }
}

/// The error of `split_slot.sql`, after a checkpoint has let the slot advance.
fn split_error(scene: &mut Scene) -> String {
    scene.sql("checkpoint");
    let error = scene
        .client()
        .batch_execute(&file("split_slot.sql"))
        .unwrap_err();
    error.as_db_error().unwrap().message().to_owned()
}

#[test]
fn one_slot_is_split_while_the_application_writes() {
    let mut scene = scene("outbox.sql");
    let mut old = Walpost::start(
        &scene.worker(),
        &[&scene
            .connector()
            .set("slot.name", "debezium")
            .stopping_at_gaps()],
    );
    old.wait_streaming();
    let mut older = scene.connect();
    older
        .batch_execute(&format!("begin; {}", events(1)))
        .unwrap();
    scene.sql(&file("split_publications.sql"));
    wait::throughout(
        "an older transaction prevents the split",
        Duration::from_secs(1),
        || split_error(&mut scene).contains("older than the publications"),
    );
    older.batch_execute("commit").unwrap();

    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let writer = std::thread::spawn(move || {
        let mut version = 1;
        while !stopped.load(Ordering::Relaxed) {
            version += 1;
            // A transaction is open at nearly every moment of the handover.
            older
                .batch_execute(&format!("{}; select pg_sleep(0.02)", events(version)))
                .unwrap();
        }
        version
    });
    wait::until("the slot is ready", wait::SOON, || {
        split_error(&mut scene).contains("ready to split")
    });
    old.stop();
    wait::until("the slot is split", wait::SOON, || {
        scene
            .client()
            .batch_execute(&file("split_slot.sql"))
            .is_ok()
    });
    let shards = [0, 1].map(|shard| start_shard(&scene, shard));
    old.again().expect_exit(3, &["debezium"]);
    for name in ["split_publications.sql", "split_slot.sql"] {
        scene.sql(&file(name));
    }
    stop.store(true, Ordering::Relaxed);
    expect_each_once_in_order(&scene, writer.join().unwrap(), shards);
}

#[test]
fn new_shards_snapshot_only_their_own_rows() {
    let mut scene = scene("outbox_partitioned.sql");
    scene.sql(&events(1));
    scene.sql(&file("split_publications.sql"));
    let shards = [0, 1].map(|shard| start_shard(&scene, shard));
    scene.sql(&events(2));
    scene.sql("delete from outbox");
    let mut boundaries = scene.tail("transaction");
    let ends: Vec<u64> = (boundaries.at_least(4).iter())
        .filter_map(|record| {
            let (_, rest) = record.value_text().split_once("event_count=")?;
            rest.split(',').next()?.parse().ok()
        })
        .collect();
    assert_eq!(ends.len(), 2, "each shard has its own END record");
    assert_eq!(ends.iter().sum::<u64>(), KEYS as u64);
    expect_each_once_in_order(&scene, 2, shards);
}

#[test]
fn a_slot_that_carries_another_table_is_not_split() {
    let mut scene = scene("outbox_partitioned.sql");
    scene.sql(
        "create table billing (id int primary key); create table unrelated (id int);
         create publication old for table outbox, billing;
         create publication elsewhere for table unrelated",
    );
    scene.sql(&file("split_publications.sql"));
    scene.sql("select pg_create_logical_replication_slot('debezium', 'pgoutput')");
    let refusal = split_error(&mut scene);
    assert!(refusal.contains("events of billing, which"), "{refusal}");
    let slots = "select count(*) from pg_replication_slots";
    assert_eq!(scene.number(slots), Some(1));

    // Its earlier events would still be in no shard.
    scene.sql("alter publication outbox_0 add table billing");
    assert!(split_error(&mut scene).contains("older than the publications"));

    scene.sql("alter publication outbox_0 drop table billing");
    let narrowed = file("split_slot.sql").replace("'.*'", "'public.outbox'");
    wait::until("the slot is split", wait::SOON, || {
        scene.sql(
            "checkpoint; select pg_replication_slot_advance('debezium', pg_current_wal_lsn())",
        );
        scene.client().batch_execute(&narrowed).is_ok()
    });
    assert_eq!(scene.number(slots), Some(2));
}

#[test]
fn a_row_filter_and_a_column_list_must_be_repeated() {
    let mut scene = scene("outbox.sql");
    scene.sql(
        "create publication old for table outbox (id, aggregatetype, aggregateid, payload)
         where (type <> 'internal') with (publish = 'insert')",
    );
    let mut recipe = file("split_publications.sql");
    for (refusal, constant, value) in [
        (
            "row filter",
            "row_filter  constant text := ",
            "'type <> ''internal'' '",
        ),
        (
            "column list",
            "column_list constant text := ",
            "'id, aggregatetype, aggregateid, payload'",
        ),
    ] {
        let error = scene.client().batch_execute(&recipe).unwrap_err();
        let message = error.as_db_error().unwrap().message();
        assert!(message.contains(refusal), "{message}");
        recipe = recipe.replace(&format!("{constant}NULL"), &format!("{constant}{value}"));
    }
    scene.sql(&recipe);
    let shards = "select count(*) from pg_publication_tables where pubname like 'outbox%'
                  and rowfilter like '%hashtext%AND%internal%' and cardinality(attnames) = 4";
    assert_eq!(scene.number(shards), Some(2));
}
