//! A checkpoint of dead letters, with the records that it covers: two pending ones, a replayed one and a hundred
//! discarded ones.

use std::path::Path;

use crate::support::Walpost;
use crate::support::command::run_files;
use crate::upgrade::fixtures::Stored;
use crate::upgrade::lineage::create_outbox;
use crate::upgrade::{replay, scenario};

pub(crate) const FILE: &str = "dead-letters.json";

pub(crate) fn record(release: &Path) {
    let mut scene = replay::begin();
    create_outbox(&mut scene, release);
    let source = scenario::source(&scene);
    let misrouted = source.clone().router("route.by.field", "type");
    let mut walpost = Walpost::start(&scene.worker(), &[&misrouted]).allowing_any_warning();
    walpost.wait_streaming();
    // No topic can have "?" in its name. A checkpoint is due after a hundred audit records.
    for (key, count) in [("first", 1), ("replayed", 1), ("bulk", 100), ("last", 1)] {
        scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload)
             select 'order', '{key}', '?', '{{}}' from generate_series(1, {count})"
        ));
    }
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    for (command, key) in [("replay", "replayed"), ("discard", "bulk")] {
        let words = ["dlq", command, "--key", key];
        run_files(&words, &scene.worker(), &[&source]).expect(0);
    }
    Stored::collect(&mut scene, &[], false).write(&release.join(FILE));
}
