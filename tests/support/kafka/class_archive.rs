//! A class data sharing archive, which nearly halves the CPU time that a broker needs to start.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use super::{Kafka, Options, SHARED_HEAP, Service, broker_version, cleanup, installation, java_of};

/// A JVM ignores the archive if another Java version has written it.
pub(super) fn path(version: &str) -> PathBuf {
    installation(version).join("classes.jsa")
}

/// Starts a default cluster, and archives the classes that it has loaded in the background.
pub(super) fn start_and_archive() -> Arc<Kafka> {
    let directory = cleanup::folder("classes");
    let [loaded, listed] = ["loaded", "listed"].map(|name| directory.join(name));
    let list_classes = format!("-XX:DumpLoadedClassList={}", loaded.display());
    let kafka = Kafka::start_shared(&Options {
        java_options: &[&SHARED_HEAP[..], &[list_classes.as_str()]].concat(),
        ..Options::default()
    });
    kafka.create_topic("loads-log-classes", 1, &[]);
    // The broker is still writing the list.
    let classes = std::fs::read_to_string(loaded).unwrap();
    std::fs::write(&listed, &classes[..=classes.rfind('\n').unwrap()]).unwrap();
    std::thread::spawn(move || {
        let archive = path(broker_version());
        let partial = archive.with_extension(std::process::id().to_string());
        let mut dump = java_of(broker_version());
        dump.arg("-Xshare:dump")
            .arg(format!("-XX:SharedClassListFile={}", listed.display()))
            .arg(format!("-XX:SharedArchiveFile={}", partial.display()))
            .stdout(Stdio::null());
        let status =
            Service::start(&mut dump, "KILL").wait("the class archive", Duration::from_secs(600));
        if status.success() {
            std::fs::rename(partial, archive).unwrap();
        }
    });
    kafka
}
