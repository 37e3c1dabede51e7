//! The offsets of an outbox connector that was renamed; 0.9.0 and earlier kept that of the first name. The newest
//! names a commit that the slot has not confirmed, as after a crash, and a late table whose warning an operator has
//! dismissed.

use std::path::Path;

use serde_json::json;

use super::change_events::wait_stored;
use super::fixtures::{Stored, host_member};
use super::replay::{self, status, step};
use super::scenario::{RECORDED_LSN, advance_wal};
use crate::publish::inheritance::adopt_as_advised;
use crate::support::Scene;
use crate::support::consumer::numbers;
use crate::support::outbox::{Outbox, insert};
use crate::support::postgres::Shutdown;
use crate::support::verification::wait_for;

pub(super) const FILE: &str = "lineage.json";

const WAL_SEGMENT: i64 = 0x100_0000;

/// Creates the release's outbox with event 1, and its publication.
pub(super) fn create_outbox(scene: &mut Scene, release: &Path) {
    let outbox = std::fs::read_to_string(release.join("sql/outbox.sql")).unwrap();
    step(scene, 1, &outbox);
    scene.sql(&insert("outbox", [1]));
    scene.sql(&format!(
        "create publication {} for table outbox",
        scene.name
    ));
}

fn publish_a_table_late(scene: &mut Scene) {
    step(scene, 2, "create table outbox2 (like outbox including all)");
    scene.sql(&format!("{}; delete from outbox2", insert("outbox2", [9])));
    scene.sql(&format!(
        "alter publication {} add table outbox2",
        scene.name
    ));
}

/// Commits event 2 with the same LSN and time on every server. The commit is the first record of a WAL segment, and
/// takes its time from a replication origin.
fn commit_reproducibly(scene: &mut Scene) {
    advance_wal(scene, RECORDED_LSN + WAL_SEGMENT);
    // The background writer adds no WAL record in its first 15 seconds.
    scene.postgres.stop(Shutdown::Fast);
    scene.postgres.start();
    scene.reconnect();
    scene.sql("select pg_replication_origin_create('fixed')");
    scene.sql(&format!(
        "select pg_replication_origin_session_setup('fixed');
         select pg_replication_origin_xact_setup('0/1', '2026-01-01 00:00:00.123456+00');
         {}; select pg_switch_wal()",
        insert("outbox", [2])
    ));
    scene.reconnect();
}

fn deployment(scene: Scene) -> Outbox {
    let connector = scene
        .connector()
        .set("table.include.list", "public.outbox.*");
    Outbox::with(connector, scene).with_faults()
}

pub(super) fn record(release: &Path) {
    let mut it = deployment(replay::begin()).set("snapshot.mode", "no_data");
    create_outbox(&mut it.scene, release);
    it.start().stop();
    commit_reproducibly(&mut it.scene);
    publish_a_table_late(&mut it.scene);
    // Verification learns of the deleted row from the statistics, which an idle session reports only after 10 s.
    it.scene.sql("select pg_stat_force_next_flush()");

    it.connector = it.connector.named("renamed");
    adopt_as_advised(&it.worker, &it.connector);
    let mut walpost = it.start();
    it.catch_up();
    wait_for(&mut walpost, |it| {
        it["loss_causes"][0]["clearable"] == false
    });
    let url = format!("127.0.0.1:{}", walpost.port());
    it.run(&["verify", "--dismiss", "--url", &url]).expect(0);
    walpost.stop();
    for member in [
        "dismissed_late",
        "1767225600123456",
        &host_member(it.scene.postgres.port()),
    ] {
        wait_stored(&it.scene, member);
    }
    Stored::collect(&mut it.scene, &[], false).write(&release.join(FILE));
}

#[test]
fn a_connector_that_any_release_has_renamed_keeps_its_slot_and_matches_its_wal() {
    for file in replay::recordings(FILE) {
        // The slot advances to the end of this server's WAL, which lies between the two offsets.
        let mut scene = replay::restore(&file, |it| create_outbox(it, file.parent().unwrap()));
        commit_reproducibly(&mut scene);
        publish_a_table_late(&mut scene);
        advance_wal(&mut scene, RECORDED_LSN + 3 * WAL_SEGMENT);
        step(&mut scene, 3, &insert("outbox", [3]));

        let mut it = deployment(scene);
        it.spawn().expect_exit(2, &["belongs to connector"]);
        it.connector = it.connector.named("renamed");
        let mut walpost = it.start();
        walpost.wait_log("comparing the stored offset with the server's WAL");
        it.catch_up();
        // A forgotten dismissal would give a cause.
        let causes = status(&mut walpost, "loss_causes");
        assert_eq!(causes[0], json!(null), "{causes}");
        walpost.stop();
        assert_eq!(numbers(&it.scene.records("order")), [3]);
    }
}
