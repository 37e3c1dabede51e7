//! What a release stores to notice a change of settings: where each table's records went, which operations were
//! published, and the former names of the database. Each case has a connector of its own.

use std::path::Path;

use serde_json::{Value, json};

use super::change_events::wait_stored;
use super::doubts::create_slot;
use super::fixtures::Stored;
use super::replay::{self, entry, step};
use super::scenario::request;
use crate::changes;
use crate::offset::renamed_database::rename;
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost};

pub(super) const FILE: &str = "destinations.json";

const CASES: [&str; 8] = [
    "renamed",
    "redirected",
    "invented",
    "rekeyed",
    "dropping",
    "keeping",
    "skipping",
    "unskipped",
];

const DELETE_MODE: &str = "transforms.unwrap.delete.tombstone.handling.mode";

fn create_table(scene: &mut Scene) {
    let sql = format!(
        "{}; insert into orders values (1, 'a'); create publication {} for table orders",
        changes::ORDERS,
        scene.name
    );
    step(scene, 1, &sql);
}

fn truncate(scene: &mut Scene) {
    step(scene, 2, "truncate orders");
}

fn plain(scene: &Scene, case: &str) -> Connector {
    let name = format!("{}_{case}", scene.name);
    changes::connector(scene)
        .named(&name)
        .set("slot.name", &name)
        .set("topic.prefix", &name)
        .set("migration.strategy", "report")
        .set("migration.snapshot.max.rows", "0")
        .set("publication.autocreate.mode", "disabled")
}

/// A topic with this prefix is part of the fixture.
fn renamed(scene: &Scene) -> Connector {
    plain(scene, "renamed").set("topic.prefix", &format!("{}-renamed", scene.name))
}

fn redirected(scene: &Scene) -> Connector {
    plain(scene, "redirected")
        .set("transforms", "route")
        .set(
            "transforms.route.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.route.regex", "(.+)")
        .set("transforms.route.replacement", "$1.other")
}

/// Its key has a column that deletes lack, which only earlier releases have accepted.
fn invented(scene: &Scene) -> Connector {
    plain(scene, "invented").set("message.key.columns", "public.orders:note,id")
}

fn dropping(scene: &Scene, case: &str) -> Connector {
    plain(scene, case)
        .set("transforms", "unwrap")
        .set(
            "transforms.unwrap.type",
            "io.debezium.transforms.ExtractNewRecordState",
        )
        .set(DELETE_MODE, "drop")
}

fn skipping(scene: &Scene, case: &str) -> Connector {
    plain(scene, case).set("skipped.operations", "d,t")
}

/// Returns once the connector has caught up and listed its tables.
fn start(scene: &mut Scene, connector: &Connector) -> Walpost {
    let position = scene.position();
    let mut walpost = Walpost::start(&scene.worker(), &[connector]).allowing_any_warning();
    walpost.wait_streaming();
    replay::wait_confirmed(scene, &connector.name, position);
    let path = format!("/connectors/{}/snapshots/stop", connector.name);
    let answer = request(&mut walpost, "POST", &path, r#"{"tables": ["none"]}"#);
    assert_eq!(answer.status, 200, "{answer:?}");
    walpost
}

/// Runs the connector, which must have marked its table with exactly these causes.
#[track_caller]
fn expect_causes(scene: &mut Scene, connector: &Connector, expected: &[&str]) {
    let mut walpost = start(scene, connector);
    let mark = entry(&mut walpost, "marked_tables", "public.orders");
    let causes: Vec<Value> = mark["causes"].as_array().cloned().unwrap_or_default();
    assert_eq!(json!(causes), json!(expected), "{}", connector.name);
    walpost.stop();
}

/// Leaves a record that has the database's former name, and whose row is gone.
fn record_a_rename(scene: &mut Scene) {
    let (name, connector) = (scene.name.clone(), renamed(scene));
    let topic = format!("{}.public.orders", connector.get("topic.prefix"));
    scene.kafka.create_topic(&topic, 1, &[]);
    rename(scene, &name, "former");
    let before = connector.clone().set("database.dbname", "former");
    expect_causes(scene, &before, &[]);
    rename(scene, "former", &name);
    truncate(scene);
    expect_causes(scene, &connector, &["truncated"]);
    wait_stored(scene, "walpost_former_databases");
}

pub(super) fn record(release: &Path) {
    let mut scene = replay::begin();
    create_table(&mut scene);
    record_a_rename(&mut scene);
    scene.sql("insert into orders values (2, 'b')");
    let first_runs = [
        plain(&scene, "redirected"),
        plain(&scene, "rekeyed"),
        dropping(&scene, "dropping"),
        dropping(&scene, "keeping"),
        skipping(&scene, "skipping"),
        skipping(&scene, "unskipped"),
    ];
    for connector in first_runs {
        expect_causes(&mut scene, &connector, &[]);
    }
    scene.sql("delete from orders");
    expect_recorded_marks(&mut scene);
    Stored::collect(&mut scene, &[], false).write(&release.join(FILE));
}

/// With the settings of the recorder's last runs, a checksum that is computed differently would add a cause.
fn expect_recorded_marks(scene: &mut Scene) {
    expect_causes(scene, &redirected(scene), &["rows_unsent"]);
    expect_causes(scene, &dropping(scene, "dropping"), &[]);
    expect_causes(scene, &plain(scene, "unskipped"), &["changes_unpublished"]);
}

/// Only the recorded offsets know the earlier topic, key, transform and operations.
fn expect_marks_of_other_settings(scene: &mut Scene) {
    let returned = plain(scene, "redirected");
    expect_causes(scene, &returned, &["returned", "rows_unsent"]);
    let rekeyed = plain(scene, "rekeyed").set("message.key.columns", "public.orders:note,id");
    expect_causes(scene, &rekeyed, &["key_changed"]);
    let keeping = dropping(scene, "keeping").set(DELETE_MODE, "tombstone");
    expect_causes(scene, &keeping, &["changes_unpublished"]);
    expect_causes(scene, &plain(scene, "skipping"), &["changes_unpublished"]);
}

/// A repair deletes only the connector's own records, and only the offset shows that this is one.
fn expect_repair_under_the_former_name(scene: &mut Scene) {
    let connector = renamed(scene);
    let mut walpost = start(scene, &connector);
    let url = format!("127.0.0.1:{}", walpost.port());
    let repair = ["verify", "--repair", "--url", &url];
    run_files(&repair, &scene.worker(), &[&connector])
        .expect(0)
        .says(&["1 delete"]);
    walpost.stop();
}

#[test]
fn the_settings_that_every_release_has_stored_are_compared_with_the_present_ones() {
    for file in replay::recordings(FILE) {
        let mut scene = replay::restore(&file, |scene| {
            create_table(scene);
            truncate(scene);
            for case in CASES {
                create_slot(scene, &plain(scene, case));
            }
        });
        expect_recorded_marks(&mut scene);
        // The keys with `note` need it.
        scene.sql("alter table orders replica identity full");
        if std::fs::read_to_string(&file)
            .unwrap()
            .contains("_invented")
        {
            let connector = invented(&scene);
            expect_causes(&mut scene, &connector, &["key_invented"]);
        }
        expect_marks_of_other_settings(&mut scene);
        expect_repair_under_the_former_name(&mut scene);
    }
}
