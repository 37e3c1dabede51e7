//! The logs that a failed test leaves behind.

use std::{fs, thread};

use crate::support::{Scene, logs};

#[test]
fn a_failure_keeps_the_logs_of_walpost_and_both_servers() {
    let name = "fails_on_purpose";
    let failing = thread::Builder::new().name(name.to_owned()).spawn(|| {
        let mut scene = Scene::new("kept");
        let _walpost = scene.start();
        scene.sql("select no_such_column");
    });
    assert!(failing.unwrap().join().is_err());
    let directory = logs::directory_of(name);
    let files = fs::read_dir(&directory).unwrap();
    let bytes = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap());
    let kept = String::from_utf8_lossy(&Vec::from_iter(bytes)).into_owned();
    for text in ["listening", "no_such_column", "Pause Young"] {
        assert!(kept.contains(text), "{text} is not in {directory:?}");
    }
    fs::remove_dir_all(&directory).unwrap();
    // The parent stays if another test has failed.
    let _ = fs::remove_dir(directory.parent().unwrap());
}
