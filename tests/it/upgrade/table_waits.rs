//! With `table.wait.enabled`, a release stores which tables are newer than a connector. Only those get a snapshot
//! with `snapshot.mode=no_data`.

use std::path::Path;

use serde_json::Value;

use super::change_events::wait_stored;
use super::fixtures::Stored;
use super::replay::{self, step};
use super::scenario::request;
use crate::changes;
use crate::support::{Connector, Scene, Walpost, Worker, connect};

pub(super) const FILE: &str = "table-waits.json";

fn create_tables(scene: &mut Scene) {
    let name = &scene.name;
    let sql = format!(
        "create table older (id int primary key);
         insert into older values (1);
         create publication {name} for table older"
    );
    step(scene, 1, &sql);
}

/// A connector that streams `older` already.
fn streaming(scene: &Scene) -> Connector {
    changes::connector(scene)
        .set("snapshot.mode", "no_data")
        .set("table.include.list", "public.older,public.newer")
}

/// A connector that was registered while `older` existed, and has never started.
fn registered(scene: &Scene) -> Connector {
    another(scene, "registered")
}

/// A connector that waits for its only table.
fn waiting(scene: &Scene) -> Connector {
    another(scene, "waiting").set("table.include.list", "public.newer")
}

fn another(scene: &Scene, suffix: &str) -> Connector {
    let name = format!("{}_{suffix}", scene.name);
    streaming(scene)
        .named(&name)
        .set("topic.prefix", &name)
        .set("slot.name", &name)
        .set("publication.name", &name)
}

fn spawn(worker: Worker, connectors: &[&Connector]) -> Walpost {
    let worker = worker.set("table.wait.enabled", "true");
    Walpost::start(&worker, connectors).allowing_any_warning()
}

pub(super) fn record(release: &Path) {
    let mut scene = replay::begin();
    create_tables(&mut scene);

    let mut walpost = spawn(scene.worker(), &[&waiting(&scene)]);
    wait_stored(&scene, "walpost_table_wait");
    walpost.stop();

    let mut walpost = spawn(connect::worker_topics(&scene), &[]);
    walpost.wait_ready();
    let mut body: Value = serde_json::from_str(&registered(&scene).json()).unwrap();
    body["initial_state"] = "STOPPED".into();
    let answer = request(&mut walpost, "POST", "/connectors", &body.to_string());
    assert_eq!(answer.status, 201, "{answer:?}");
    wait_stored(&scene, "had_tables");
    walpost.stop();

    let mut walpost = spawn(scene.worker(), &[&streaming(&scene)]);
    walpost.wait_streaming();
    wait_stored(&scene, "newest_oid_at_start");
    walpost.stop();
    Stored::collect(&mut scene, &[], false).write(&release.join(FILE));
}

#[test]
fn a_table_that_any_release_has_waited_for_gets_its_snapshot() {
    for file in replay::recordings(FILE) {
        let mut scene = replay::restore(&file, create_tables);
        scene.sql("create table newer (id int primary key); insert into newer values (7)");
        let connectors = [streaming(&scene), registered(&scene), waiting(&scene)];
        for table in ["older", "newer"] {
            let topics = connectors.each_ref().map(|it| (topic(it, table), 1));
            scene.kafka.create_topics(&topics, &[]);
        }
        let mut walpost = spawn(scene.worker(), &connectors.each_ref());
        for connector in &connectors {
            expect_first(&scene, &topic(connector, "newer"), "r7");
        }
        scene.sql("insert into older values (2)");
        for connector in [streaming(&scene), registered(&scene)] {
            expect_first(&scene, &topic(&connector, "older"), "c2");
        }
        walpost.stop();
    }
}

fn topic(connector: &Connector, table: &str) -> String {
    format!("{}.public.{table}", connector.get("topic.prefix"))
}

#[track_caller]
fn expect_first(scene: &Scene, topic: &str, expected: &str) {
    let mut tail = scene.follow(&[topic]);
    assert_eq!(changes::summary(tail.at_least(1)), expected, "{topic}");
}
