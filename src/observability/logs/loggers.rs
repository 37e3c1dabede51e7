//! Changes log levels at runtime, under the logger names of Kafka Connect's `/admin/loggers`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::Mutex;
use serde::Serialize;
use tracing_subscriber::EnvFilter;

use crate::observability::clock::Now;

/// The log levels of the process, which are available once logging is initialized.
static LOGGERS: OnceLock<Loggers> = OnceLock::new();

/// A function that replaces the active log filter.
type Reload = Box<dyn Fn(EnvFilter) + Send + Sync>;

struct Loggers {
    /// The log filter with which the process was started.
    filter: String,
    reload: Reload,
    set: Mutex<BTreeMap<String, Logger>>,
}

/// The level of a logger.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Logger {
    level: String,
    /// When the logger's level was last changed, in milliseconds since the Unix epoch; `None` if it
    /// is unchanged since startup.
    last_modified: Option<i64>,
}

/// Enables changes of log levels at runtime. `filter` is the initial log filter, and `reload`
/// installs a new one.
pub(super) fn begin(filter: &EnvFilter, reload: Reload) {
    let level = filter.max_level_hint().map(|level| level.to_string());
    let root = Logger {
        level: level.unwrap_or_default().to_uppercase(),
        last_modified: None,
    };
    // Logging starts once.
    let _ = LOGGERS.set(Loggers {
        filter: filter.to_string(),
        reload,
        set: Mutex::new(BTreeMap::from([("root".to_owned(), root)])),
    });
}

/// The loggers whose level was set, by name.
pub(crate) fn loggers() -> BTreeMap<String, Logger> {
    LOGGERS
        .get()
        .map(|loggers| loggers.set.lock().clone())
        .unwrap_or_default()
}

/// Sets the level of the logger `name` and its descendants. Returns the names of the loggers that
/// have changed, or `None` if `level` is invalid.
pub(crate) fn set_logger(name: &str, level: &str) -> Option<Vec<String>> {
    let level = level.trim().to_uppercase();
    word(&level)?;
    let Some(loggers) = LOGGERS.get() else {
        return Some(Vec::new());
    };
    let mut set = loggers.set.lock();
    let changed = change(&mut set, name, &level, Now::read().unix_us / 1000);
    let filter = with(&loggers.filter, &set);
    // Each part was checked.
    if let Ok(filter) = EnvFilter::builder().parse(filter) {
        (loggers.reload)(filter);
    }
    Some(changed)
}

fn change(set: &mut BTreeMap<String, Logger>, name: &str, level: &str, now_ms: i64) -> Vec<String> {
    set.entry(name.to_owned()).or_default();
    let mut changed = Vec::new();
    for (known, logger) in set {
        if is_within(known, name) && logger.level != level {
            level.clone_into(&mut logger.level);
            logger.last_modified = Some(now_ms);
            changed.push(known.clone());
        }
    }
    changed
}

/// Whether `logger` is `name` or one of its descendants, as a Java package or as a Rust module
/// path.
fn is_within(logger: &str, name: &str) -> bool {
    let rest = logger.strip_prefix(name);
    name == "root" || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':']))
}

/// Extends the initial log `filter` with the levels that were `set` at runtime. The root logger
/// comes first, so that the others override it.
fn with(filter: &str, set: &BTreeMap<String, Logger>) -> String {
    let changed = |root: bool| {
        let changed = set.iter().filter(move |(name, logger)| {
            (*name == "root") == root && logger.last_modified.is_some()
        });
        changed.flat_map(|(name, logger)| {
            let level = word(&logger.level).unwrap_or("info");
            let targets = targets(name).into_iter();
            targets.map(move |target| format!(",{target}={level}"))
        })
    };
    let changes = changed(true).chain(changed(false));
    std::iter::once(filter.to_owned()).chain(changes).collect()
}

/// Maps the name of a logger of Kafka Connect, Debezium or the Kafka clients to walpost's log
/// targets.
fn targets(name: &str) -> Vec<String> {
    let is_own = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte));
    match name {
        "root" => vec!["walpost".to_owned(), "librdkafka".to_owned()],
        _ if name.starts_with("io.debezium") || name.starts_with("org.apache.kafka.connect") => {
            vec!["walpost".to_owned()]
        }
        _ if name.starts_with("org.apache.kafka") => vec!["librdkafka".to_owned()],
        _ if is_own && !name.is_empty() => vec![name.to_owned()],
        _ => Vec::new(),
    }
}

/// Translates a Java log level to its name in a `tracing` filter; `None` if the level is unknown.
fn word(level: &str) -> Option<&'static str> {
    Some(match level {
        "OFF" => "off",
        "FATAL" | "ERROR" => "error",
        "WARN" => "warn",
        "INFO" => "info",
        "DEBUG" => "debug",
        "TRACE" | "ALL" => "trace",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loggers_of_java_stand_for_ours() {
        let logger = |level: &str| Logger {
            level: level.to_owned(),
            last_modified: Some(1),
        };
        let set = BTreeMap::from([
            ("io.debezium.connector".to_owned(), logger("DEBUG")),
            ("org.apache.kafka.clients".to_owned(), logger("FATAL")),
            ("no, target=at all".to_owned(), logger("ALL")),
            ("root".to_owned(), logger("WARN")),
        ]);
        assert_eq!(
            with("info", &set),
            "info,walpost=warn,librdkafka=warn,walpost=debug,librdkafka=error"
        );
        let filter = EnvFilter::builder().parse(with("warn,walpost=info", &set));
        assert!(filter.unwrap().to_string().contains("walpost=debug"));
        assert_eq!(set_logger("root", "LOUD"), None);
    }

    #[test]
    fn a_logger_overrides_the_filter_of_the_start() {
        let mut set = BTreeMap::new();
        change(&mut set, "walpost::source", "DEBUG", 1);
        let filter = EnvFilter::builder().parse(with("walpost::source=off", &set));
        assert_eq!(filter.unwrap().to_string(), "walpost::source=debug");
    }

    #[test]
    fn a_level_holds_for_all_loggers_below() {
        let mut set = BTreeMap::new();
        let mut change = |name: &str, level: &str| change(&mut set, name, level, 1);
        assert_eq!(
            change("io.debezium.connector", "DEBUG"),
            ["io.debezium.connector"]
        );
        assert_eq!(change("io.debeziums", "DEBUG"), ["io.debeziums"]);
        let below = ["io.debezium", "io.debezium.connector"];
        assert_eq!(change("io.debezium", "WARN"), below);
        assert!(change("io.debezium", "WARN").is_empty(), "nothing changes");
        assert_eq!(change("root", "INFO").len(), 4);
    }
}
