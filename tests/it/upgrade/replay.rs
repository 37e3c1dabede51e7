//! Deployments whose restored catalog has exactly the recorded OIDs and transaction ids. With any others, a
//! connector would take its tables for replaced or renamed ones.
//!
//! The recorder and the test therefore run the same statements. Once a release is recorded, they must not change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};

use super::fixtures::{Stored, confirm_commits};
use super::releases;
use super::scenario::{self, RECORDED_LSN, request};
use crate::support::{Postgres, Scene, Walpost, random, wait};

/// How many OIDs a statement takes depends on the major version.
const MAJOR: u32 = 17;

const XIDS_PER_STEP: i64 = 1_000;

fn server() -> Arc<Postgres> {
    // Autovacuum takes transaction ids, and OIDs for large statistics.
    let settings = [("autovacuum", "off")];
    let server = Postgres::at_least(MAJOR, &settings);
    if server.major() == MAJOR {
        server
    } else {
        Postgres::at_most(MAJOR, &settings)
    }
}

/// Runs `sql` in a transaction whose id depends only on `number`, which counts from 1. No connector may be running.
pub(super) fn step(scene: &mut Scene, number: i64, sql: &str) {
    let xid = number * XIDS_PER_STEP;
    scene.sql(&format!(
        "do $$ begin while txid_current() < {xid} - 1 loop commit; end loop; end $$"
    ));
    assert_eq!(scene.number("select txid_current()"), Some(xid));
    scene.sql(sql);
}

/// An empty database to record in.
pub(super) fn begin() -> Scene {
    let mut scene = scenario::empty_database(server(), &random::name("release"));
    scenario::advance_wal(&mut scene, RECORDED_LSN);
    scene
}

/// The fixture of this name, of each release that has it.
pub(super) fn recordings(name: &str) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(releases().iter().map(|release| release.join(name)));
    files.retain(|file| file.exists());
    assert!(!files.is_empty(), "no release has {name}");
    files
}

/// Restores a fixture and the scene's slot. `replay` repeats the recorder's statements.
pub(super) fn restore(file: &Path, replay: impl FnOnce(&mut Scene)) -> Scene {
    let stored = Stored::read(file);
    let mut scene = stored.restore_on(server(), |server, name| {
        let mut scene = scenario::empty_database(server, name);
        replay(&mut scene);
        scene
    });
    scene.sql("select pg_create_logical_replication_slot(current_database(), 'pgoutput')");
    assert!(scene.position() < RECORDED_LSN);
    scenario::advance_wal(&mut scene, RECORDED_LSN + 0x100_0000);
    confirm_commits(&mut scene, &stored.offsets());
    scene
}

/// As [`Scene::wait_confirmed`], for the slot of a further connector.
#[track_caller]
pub(super) fn wait_confirmed(scene: &mut Scene, slot: &str, position: i64) {
    let query = format!(
        "select (confirmed_flush_lsn - '0/0')::bigint from pg_replication_slots where slot_name = '{slot}'"
    );
    wait::until("the slot has confirmed the position", wait::SOON, || {
        scene.number(&query) >= Some(position)
    });
}

/// Posts to a route of the scene's connector.
#[track_caller]
pub(super) fn post(scene: &Scene, walpost: &mut Walpost, route: &str, body: &Value, status: u16) {
    let path = format!("/connectors/{}/{route}", scene.name);
    let answer = request(walpost, "POST", &path, &body.to_string());
    assert_eq!(answer.status, status, "{answer:?}");
}

/// Makes the connector list its tables and store the result, as any request about snapshots does.
#[track_caller]
pub(super) fn list_tables(scene: &Scene, walpost: &mut Walpost) {
    let body = json!({ "tables": ["none"] });
    post(scene, walpost, "snapshots/stop", &body, 200);
}

/// A member of the only connector in `/status`.
pub(super) fn status(walpost: &mut Walpost, member: &str) -> Value {
    walpost.get("/status").json()["connectors"][0][member].clone()
}

/// The entry for `table` in a list of [`status`]; `Null` if there is none.
pub(super) fn entry(walpost: &mut Walpost, list: &str, table: &str) -> Value {
    let list = status(walpost, list);
    let mut entries = list.as_array().into_iter().flatten();
    let found = entries.find(|entry| entry["table"] == table);
    found.cloned().unwrap_or_default()
}
