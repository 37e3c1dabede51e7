//! An outbox's early slot, its vanished rows, and the rows that an operator has skipped, before and after a repair.

use std::path::Path;

use serde_json::json;

use crate::support::outbox::{Outbox, insert};
use crate::support::verification::through_now;
use crate::support::{Walpost, consumer, wait};
use crate::upgrade::change_events::{offset, wait_stored};
use crate::upgrade::fixtures::{Stored, embedded};
use crate::upgrade::replay;

pub(crate) const FILE: &str = "skips.json";

pub(crate) fn record(release: &Path) {
    let scene = replay::begin();
    let mut outbox =
        Outbox::with(scene.connector().set("verify.interval.ms", "100"), scene).with_faults();
    wait_for_the_table(&mut outbox, release);

    let mut walpost = outbox.start();
    outbox.insert(1..=2);
    through_now(&mut walpost);
    let vanishing = format!(
        "{}; delete from outbox where version = 3",
        insert("outbox", [3])
    );
    outbox.scene.sql(&vanishing);
    outbox.insert([4]);
    wait_stored(&outbox.scene, r#"\"vanished\""#);
    walpost.stop();

    outbox.lose(5..=5);
    let mut walpost = outbox.start();
    let url = format!("127.0.0.1:{}", walpost.port());
    outbox.run(&["verify", "--all", "--repair", "--url", &url]);
    wait_stored(&outbox.scene, "repaired");
    walpost.stop();

    abandon_a_snapshot(outbox, release);
}

fn wait_for_the_table(outbox: &mut Outbox, release: &Path) {
    let worker = outbox.worker.clone().set("table.wait.enabled", "true");
    let connector = outbox
        .connector
        .clone()
        .set("publication.autocreate.mode", "all_tables");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    wait::until("the early slot is stored", wait::SOON, || {
        let wait = embedded(&offset(&outbox.scene), "walpost_table_wait");
        wait["early_slot"]["lsn"].as_u64() > Some(0)
    });
    let sql = std::fs::read_to_string(release.join("sql/outbox.sql")).unwrap();
    outbox.scene.sql(&sql);
    walpost.wait_streaming();
    walpost.stop();
}

/// Its warning displaces that of the skip. The test marks the snapshot, because a release has no pause points.
fn abandon_a_snapshot(outbox: Outbox, release: &Path) {
    let scene = &outbox.scene;
    let key = json!([scene.name, { "server": scene.name }]).to_string();
    let unfinished = json!({
        "last_snapshot_record": false,
        "snapshot": "INITIAL",
        "snapshot_completed": false,
        "walpost_drift": offset(scene)["walpost_drift"],
    });
    consumer::write(
        &scene.kafka.bootstrap(),
        &scene.offset_topic(),
        &key,
        &*unfinished.to_string(),
    );
    let mut outbox = outbox.set("snapshot.mode", "no_data");
    outbox.start().stop();
    Stored::collect(&mut outbox.scene, &[], false).write(&release.join(FILE));
}
