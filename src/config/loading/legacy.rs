//! Rewrites the properties of Debezium 1.x and 2.x to their current names.
//!
//! Debezium 2.0 made `topic.prefix` mandatory and stopped reading the 1.x names. In a file with
//! `topic.prefix` they are therefore leftovers, and honoring them would change the records. Ignoring one that may hide
//! values would publish those, so that is an error.
//!
//! These names apply in a file without `topic.prefix`:
//!
//! | Old | Read as |
//! |---|---|
//! | `database.server.name` | `topic.prefix`; `schema.name.adjustment.mode` then defaults to `avro` |
//! | `*.whitelist`, `*.blacklist` | `*.include.list`, `*.exclude.list` |
//! | `heartbeat.topics.prefix` | `topic.heartbeat.prefix` |
//! | `toasted.value.placeholder` | `unavailable.value.placeholder` |
//! | `sanitize.field.names=true` | `field.name.adjustment.mode=avro` |
//! | `debezium.op.invalid.behavior` | `table.op.invalid.behavior` |
//!
//! In a file with `topic.prefix`, the old lists of tables and schemas still apply if no other list selects the tables.
//! An ignored list is no error with `unknown.properties=warn`, or if the file repeats the value under the current name.

use crate::config::check::unknown::may_hide_values;
use crate::config::connector::{is_reconciliation, is_sink};
use crate::config::problem::Findings;
use crate::config::settings::{Setting, Settings};
use crate::config::value;

pub(super) const SERVER_NAME: &str = "database.server.name";

const TABLE_LISTS: [(&str, &str); 4] = [
    ("table.whitelist", "table.include.list"),
    ("table.blacklist", "table.exclude.list"),
    ("schema.whitelist", "schema.include.list"),
    ("schema.blacklist", "schema.exclude.list"),
];

const RENAMED_IN_2: [(&str, &str); 4] = [
    (SERVER_NAME, "topic.prefix"),
    ("column.whitelist", "column.include.list"),
    ("column.blacklist", "column.exclude.list"),
    ("toasted.value.placeholder", "unavailable.value.placeholder"),
];

/// The words of Debezium's MySQL connector for `database.ssl.mode`, with those of libpq.
const SSL_MODES: [(&str, &str); 5] = [
    ("disabled", "disable"),
    ("preferred", "prefer"),
    ("required", "require"),
    ("verify_ca", "verify-ca"),
    ("verify_identity", "verify-full"),
];

/// The old names of connector properties.
pub(in crate::config) fn names() -> impl Iterator<Item = &'static str> {
    TABLE_LISTS.iter().chain(&RENAMED_IN_2).map(|(old, _)| *old)
}

/// Rewrites a connector in place. `worker` holds the worker's layers, the weakest first.
pub(super) fn upgrade(
    settings: &mut Settings,
    worker: &[Settings],
    clustered: bool,
    findings: &mut Findings,
) {
    if is_sink(settings) || is_reconciliation(settings) {
        return;
    }
    let selects_tables = TABLE_LISTS
        .iter()
        .any(|(_, new)| settings.get(new).is_some());
    let policy = worker
        .iter()
        .chain([&*settings])
        .rev()
        .find_map(|layer| layer.get("unknown.properties"));
    let ignores_unknown = policy.is_some_and(|policy| policy.trim().eq_ignore_ascii_case("warn"));
    let ignored = if settings.get("topic.prefix").is_some() {
        Some("topic.prefix marks a file for Debezium 2.0 or later, which does not read this name")
    } else if ignores_unknown && selects_tables && !clustered {
        // Earlier releases ran such a file without the old names, and stored its offset accordingly.
        Some("unknown.properties=warn also covers the names of Debezium 1.x")
    } else {
        None
    };
    let version_1 = ignored.is_none() && settings.get(SERVER_NAME).is_some();
    let mut file = Upgrade {
        settings,
        findings,
        ignores_unknown,
    };
    file.read_ssl_mode();
    for (old, new) in TABLE_LISTS {
        file.rename(old, new, ignored.filter(|_| selects_tables));
    }
    for (old, new) in RENAMED_IN_2 {
        file.rename(old, new, ignored);
    }
    file.rename_flag(
        "sanitize.field.names",
        "field.name.adjustment.mode",
        ["none", "avro"],
        ignored,
    );
    if version_1 {
        file.rename("heartbeat.topics.prefix", "topic.heartbeat.prefix", None);
        file.set_default("schema.name.adjustment.mode", "avro");
        file.drop_locking_mode();
    } else if let Some(reason) = ignored {
        file.rename("transaction.topic", "topic.transaction", Some(reason));
    }
    for alias in value::list(file.settings.get("transforms").unwrap_or_default()) {
        file.transform(&alias, version_1, ignored);
    }
}

struct Upgrade<'a> {
    settings: &'a mut Settings,
    findings: &'a mut Findings,
    ignores_unknown: bool,
}

impl Upgrade<'_> {
    fn transform(&mut self, alias: &str, version_1: bool, ignored: Option<&str>) {
        let option = |name: &str| format!("transforms.{alias}.{name}");
        let class = self
            .settings
            .get(&option("type"))
            .unwrap_or_default()
            .trim();
        if class.contains("ReplaceField$") {
            self.rename(&option("whitelist"), &option("include"), None);
            self.rename(&option("blacklist"), &option("exclude"), None);
        } else if class.ends_with("EventRouter") {
            self.rename(
                &option("debezium.op.invalid.behavior"),
                &option("table.op.invalid.behavior"),
                ignored,
            );
            // Read until Debezium 3.5.
            self.rename_flag(
                &option("table.fields.additional.error.on.missing"),
                &option("table.field.additional.missing"),
                ["ignore", "error"],
                None,
            );
            let fallback = option("table.field.event.payload.id");
            let key = option("table.field.event.key");
            if ignored.is_some() || self.settings.get(&key).is_none() {
                self.rename(&fallback, &key, ignored);
            } else if version_1 {
                self.set_default(&fallback, "aggregateid");
            }
        }
    }

    /// Debezium ignores the name that its other connectors have, but the file asks for that protection.
    fn read_ssl_mode(&mut self) {
        const OTHER: &str = "database.ssl.mode";
        const OWN: &str = "database.sslmode";
        let is_mode =
            |it: &&Setting| !it.value.trim().is_empty() && value::flag(&it.value) != Ok(false);
        let Some(setting) = self.settings.setting(OTHER).filter(is_mode).cloned() else {
            return;
        };
        self.settings.take(|name| name == OTHER);
        let word = setting.value.trim();
        let synonym = SSL_MODES.iter().find(|it| it.0.eq_ignore_ascii_case(word));
        let mode = synonym.map_or(word, |it| it.1).to_owned();
        for name in [OWN, "driver.sslmode"] {
            let given = self.settings.get(name).unwrap_or_default().trim();
            if !given.is_empty() && !given.eq_ignore_ascii_case(&mode) {
                let text = format!("contradicts {name}; remove one of them");
                return self.findings.problem(&setting.origin, OTHER, text);
            }
        }
        let text = format!("is read as {OWN}");
        self.findings.notice(&setting.origin, OTHER, text);
        if self.findings.is_deferred(&setting.origin, OTHER) {
            self.findings.skip_value(&setting.origin, OWN);
        }
        self.settings.put(Setting {
            name: OWN.to_owned(),
            value: mode,
            ..setting
        });
    }

    /// Only the other connectors of Debezium 1.x have this property.
    fn drop_locking_mode(&mut self) {
        const NAME: &str = "snapshot.locking.mode";
        let mode = self.settings.get(NAME).map(str::trim);
        if mode.is_some_and(|mode| !mode.eq_ignore_ascii_case("none")) {
            self.settings.take(|name| name == NAME);
            let text = "ignored, as in Debezium 1.x; a snapshot takes no additional locks";
            self.findings.warn(self.settings.origin(), NAME, text);
        }
    }

    /// Moves `old` to `new`, unless there is a reason to ignore it. Returns the moved setting.
    fn rename(&mut self, old: &str, new: &str, ignored: Option<&str>) -> Option<Setting> {
        let setting = Setting {
            name: new.to_owned(),
            ..self.settings.setting(old)?.clone()
        };
        self.settings.take(|name| name == old);
        let origin = &setting.origin;
        let reason = match (self.settings.get(new), ignored) {
            (Some(_), _) => format!("{new} replaces it"),
            (None, Some(reason)) => format!("{reason}; use {new}"),
            (None, None) => {
                self.findings
                    .notice(origin, old, format!("is read as {new}"));
                self.settings.put(setting.clone());
                return Some(setting);
            }
        };
        let is_repeated = self.settings.get(new) == Some(setting.value.as_str());
        if may_hide_values(self.settings, old) && !is_repeated && !self.ignores_unknown {
            let text = format!("would be ignored: {reason}");
            self.findings.problem_of_name(origin, old, text);
        } else {
            self.findings
                .warn(origin, old, format!("ignored: {reason}"));
        }
        None
    }

    /// Renames a boolean that became a choice; `words` replace `false` and `true`.
    fn rename_flag(&mut self, old: &str, new: &str, words: [&str; 2], ignored: Option<&str>) {
        if let Some(setting) = self.rename(old, new, ignored)
            && let Ok(flag) = value::flag(&setting.value)
        {
            self.settings.put(Setting {
                value: words[usize::from(flag)].to_owned(),
                ..setting
            });
        }
    }

    fn set_default(&mut self, name: &str, value: &str) {
        if self.settings.get(name).is_none() {
            self.settings.put(Setting::plain(
                self.settings.origin(),
                name.to_owned(),
                value.to_owned(),
            ));
        }
    }
}
