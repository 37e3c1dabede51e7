//! The two compatibility promises of `CHANGELOG.md`, tested against what the released binaries wrote into
//! `tests/releases`.

mod change_events;
mod fixtures;
mod scenario;
mod settings;
mod signatures;
mod stored;
mod surface;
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
    assert!(releases.len() >= 7);
    releases
}

#[test]
#[ignore = "writes fixtures; see tests/releases/README.md"]
fn record_a_release() {
    let name = std::env::var("WALPOST_RELEASE").expect("WALPOST_RELEASE names the release");
    let release = root().join("tests/releases").join(name);
    let mut deployment = scenario::Deployment::run(&release);
    let mut lines = surface::declared(&mut deployment.scene);
    lines.extend(surface::observed(&mut deployment));
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    fs::write(release.join("surface.txt"), text).unwrap();
    deployment.walpost.stop();
    scenario::run_other_stores(&mut deployment.scene, &release);
    scenario::interrupt_a_recovery(&mut deployment.scene, &release);
    fixtures::save(&mut deployment.scene, &release);
    unfinished::record(&release);
    change_events::record(&release);
}
