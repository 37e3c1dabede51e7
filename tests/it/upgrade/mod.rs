//! The two compatibility promises of `CHANGELOG.md`, tested against what the released binaries wrote into
//! `tests/releases`.

mod change_events;
mod destinations;
mod doubts;
mod fixtures;
mod guarded;
mod initial_load;
mod lineage;
mod losses;
mod marks;
mod raw_records;
mod replay;
mod samples;
mod scenario;
mod settings;
mod snapshot_queue;
pub(crate) mod stored;
mod surface;
mod table_waits;
mod takeover;
mod unfinished;
mod unpublished;
mod version;

use std::fs;
use std::path::{Path, PathBuf};

use samples::{dead_letters, hidden_names, lost_tables, moved, sink_rows, skips};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The directory of each release.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(root().join("tests/releases")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(releases.len() >= 12);
    releases
}

#[test]
#[ignore = "writes fixtures; see tests/releases/README.md"]
fn record_a_release() {
    let name = std::env::var("WALPOST_RELEASE").expect("WALPOST_RELEASE names the release");
    let release = root().join("tests/releases").join(name);
    // The deployments are independent, so the failure of one does not hide that of another.
    let record = |file: &str, recorder: fn(&Path)| {
        release.join(file).exists() || std::panic::catch_unwind(|| recorder(&release)).is_ok()
    };
    let results = [
        record(fixtures::STORED, record_stores_and_surface),
        record(unfinished::FILE, unfinished::record),
        record(change_events::FILE, change_events::record),
        record(marks::FILE, marks::record),
        record(snapshot_queue::FILE, snapshot_queue::record),
        record(table_waits::FILE, table_waits::record),
        record(initial_load::FILE, initial_load::record),
        record(guarded::FILE, guarded::record),
        record(lineage::FILE, lineage::record),
        record(doubts::FILE, doubts::record),
        record(raw_records::FILE, raw_records::record),
        record(unpublished::FILE, unpublished::record),
        record(losses::FILE, losses::record),
        record(destinations::FILE, destinations::record),
        record(dead_letters::FILE, dead_letters::record),
        record(hidden_names::FILE, hidden_names::record),
        record(lost_tables::FILE, lost_tables::record),
        record(moved::FILE, moved::record),
        record(sink_rows::FILE, sink_rows::record),
        record(skips::FILE, skips::record),
    ];
    assert!(!results.contains(&false), "a recording has failed");
}

fn record_stores_and_surface(release: &Path) {
    let mut deployment = scenario::Deployment::run(release);
    let mut lines = surface::declared(&mut deployment.scene);
    lines.extend(surface::observed(&mut deployment));
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    fs::write(release.join(surface::FILE), text).unwrap();
    deployment.walpost.stop();
    scenario::run_other_stores(&mut deployment.scene, release);
    scenario::interrupt_a_recovery(&mut deployment.scene, release);
    fixtures::save(&mut deployment.scene, release);
}
