//! The two compatibility promises of `CHANGELOG.md`, tested against what the released binaries wrote into
//! `tests/releases`.

mod change_events;
mod fixtures;
mod marks;
mod replay;
mod scenario;
mod settings;
mod signatures;
mod snapshot_queue;
mod stored;
mod surface;
mod table_waits;
mod unfinished;
mod version;

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The directory of each release.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(root().join("tests/releases")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(releases.len() >= 8);
    releases
}

#[test]
#[ignore = "writes fixtures; see tests/releases/README.md"]
fn record_a_release() {
    let name = std::env::var("WALPOST_RELEASE").expect("WALPOST_RELEASE names the release");
    let release = root().join("tests/releases").join(name);
    // The deployments are independent, so the failure of one does not hide that of another.
    let recorders: [fn(&Path); 6] = [
        record_stores_and_surface,
        unfinished::record,
        change_events::record,
        marks::record,
        snapshot_queue::record,
        table_waits::record,
    ];
    let results = recorders.map(|record| std::panic::catch_unwind(|| record(&release)));
    assert!(results.iter().all(Result::is_ok), "a recording has failed");
}

fn record_stores_and_surface(release: &Path) {
    let mut deployment = scenario::Deployment::run(release);
    let mut lines = surface::declared(&mut deployment.scene);
    lines.extend(surface::observed(&mut deployment));
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    fs::write(release.join("surface.txt"), text).unwrap();
    deployment.walpost.stop();
    scenario::run_other_stores(&mut deployment.scene, release);
    scenario::interrupt_a_recovery(&mut deployment.scene, release);
    fixtures::save(&mut deployment.scene, release);
}
