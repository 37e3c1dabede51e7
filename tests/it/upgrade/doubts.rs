//! Each reason that a release stores for the warning that Kafka may lack the existing rows of an outbox.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;

use super::change_events::wait_stored;
use super::fixtures::Stored;
use super::lineage::create_outbox;
use super::replay;
use super::scenario::{other_source, wait_body};
use crate::support::outbox::Outbox;
use crate::support::{Connector, Scene, Walpost, consumer};

pub(super) const FILE: &str = "doubts.json";

/// The stored name of each doubt, which also names its connector, and its text in the status.
const DOUBTS: [(&str, &str); 7] = [
    ("no_offset", "the slot had no offset"),
    ("abandoned_snapshot", "has abandoned a snapshot"),
    ("offset_set", "the offset was set"),
    ("skipped_snapshot", "had skipped the existing rows"),
    ("other_transforms", "had other transforms"),
    ("renamed", "the rows that its predecessor has published"),
    (
        "other_host",
        "stored with another database.hostname or port",
    ),
];

/// Only 0.9.0 and earlier raise these.
const RETIRED: [&str; 4] = [
    "skipped_snapshot",
    "other_transforms",
    "renamed",
    "other_host",
];

/// The beginning of the doubt's member, as it appears in the JSON text of an offset.
fn member(doubt: &str) -> String {
    format!(r#"\"doubt\":\"{doubt}"#)
}

pub(super) fn create_slot(scene: &mut Scene, connector: &Connector) {
    let slot = connector.get("slot.name");
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
    ));
}

/// Leaves the slot and the offset of an interrupted snapshot, because a release has no pause points.
fn interrupt_a_snapshot(it: &mut Outbox) {
    create_slot(&mut it.scene, &it.connector);
    let scene = &it.scene;
    let key = json!([it.connector.name, { "server": scene.name }]).to_string();
    let offset =
        r#"{"last_snapshot_record":false,"snapshot":"INITIAL","snapshot_completed":false}"#;
    consumer::write(
        &scene.kafka.bootstrap(),
        &scene.offset_topic(),
        &key,
        offset,
    );
}

pub(super) fn record(release: &Path) {
    let mut scene = replay::begin();
    create_outbox(&mut scene, release);
    for (doubt, _) in DOUBTS {
        if RETIRED.contains(&doubt) {
            continue;
        }
        let mut it = Outbox::with(other_source(&scene, doubt), scene).with_faults();
        match doubt {
            "no_offset" => {
                create_slot(&mut it.scene, &it.connector);
                it = it
                    .set("snapshot.mode", "no_data")
                    .set("verify.interval.ms", "60000");
            }
            "abandoned_snapshot" => {
                interrupt_a_snapshot(&mut it);
                it = it.set("snapshot.mode", "no_data");
            }
            "offset_set" => {
                it.start().stop();
                it.lose(2..=2);
            }
            _ => panic!("nothing raises {doubt}"),
        }
        it.start().stop();
        scene = it.scene;
        wait_stored(&scene, &member(doubt));
    }
    Stored::collect(&mut scene, &[], false).write(&release.join(FILE));
}

#[test]
fn each_doubt_of_every_release_is_still_reported() {
    let mut tested = BTreeSet::new();
    for file in replay::recordings(FILE) {
        let offsets = json!(Stored::read(&file).offsets()).to_string();
        let mut doubts = DOUBTS.to_vec();
        doubts.retain(|(doubt, _)| offsets.contains(&member(doubt)));
        let mut connectors = Vec::new();
        let scene = replay::restore(&file, |scene| {
            create_outbox(scene, file.parent().unwrap());
            for (doubt, _) in &doubts {
                // With this property, an offset that is not found raises no doubt of its own.
                let connector = other_source(scene, doubt).set("snapshot.existing.slot", "stream");
                create_slot(scene, &connector);
                connectors.push(connector);
            }
        });
        let files = Vec::from_iter(&connectors);
        let mut walpost = Walpost::start(&scene.worker(), &files).allowing_any_warning();
        for (doubt, text) in doubts {
            wait_body(&mut walpost, "/status", text);
            tested.insert(doubt);
        }
        walpost.stop();
    }
    assert_eq!(tested.len(), DOUBTS.len(), "{tested:?}");
}
