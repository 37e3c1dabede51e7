//! What `tests/services/install.sh` installed.

use std::path::PathBuf;

/// The peer of the tests and benchmarks.
pub(crate) const DEBEZIUM_VERSION: &str = "3.8.0.Final";

/// Where it keeps its downloads.
pub(crate) fn cache() -> PathBuf {
    let from = |name: &str| std::env::var_os(name).map(PathBuf::from);
    from("WALPOST_CACHE").unwrap_or_else(|| {
        from("XDG_CACHE_HOME")
            .unwrap_or_else(|| std::env::home_dir().expect("a home").join(".cache"))
            .join("walpost")
    })
}

/// The folder that holds Debezium's jars, as `plugin.path` takes it.
pub(crate) fn debezium() -> PathBuf {
    debezium_of(DEBEZIUM_VERSION)
}

/// As [`debezium`], for another version.
pub(crate) fn debezium_of(version: &str) -> PathBuf {
    let plugins = cache().join(format!("debezium-{version}"));
    assert!(
        plugins.join("complete").exists(),
        "no Debezium in {}: run `DEBEZIUM_VERSION={version} tests/services/install.sh debezium`",
        plugins.display()
    );
    plugins
}

/// The root of a small Debian that `systemd-nspawn` can boot.
pub(crate) fn debian() -> PathBuf {
    let folder = cache().join("debian");
    assert!(
        folder.join("complete").exists(),
        "no Debian in {}: run `tests/services/install.sh debian`",
        folder.display()
    );
    folder.join("root")
}

/// The collector for spans.
pub(crate) fn collector() -> PathBuf {
    installed("collector").join("collector")
}

/// The application that uses Watermill.
pub(crate) fn watermill() -> PathBuf {
    installed("watermill").join("watermill")
}

/// The directory with the jars of MirrorMaker 2.
pub(crate) fn mirror_maker() -> PathBuf {
    installed(&format!("mirror-maker-{}", super::kafka::VERSION))
}

/// The directory with the jars of Spring Boot, Hibernate, Flyway and Spring Kafka.
pub(crate) fn spring_boot() -> PathBuf {
    installed("spring-boot-4.2.0")
}

/// The directory with the libraries of a language or tool.
pub(crate) fn drivers(name: &str) -> PathBuf {
    installed(&format!("drivers/{name}"))
}

pub(super) fn installed(path: &str) -> PathBuf {
    let folder = cache().join(path);
    assert!(
        folder.join("complete").exists(),
        "{} is not installed: run `make services`",
        folder.display()
    );
    folder
}
