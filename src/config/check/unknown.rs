//! Whether a property that walpost does not know is an error or a warning.

use crate::common::diagnostic::Step;
use crate::config::connector::is_debezium;
use crate::config::converters::{APICURIO, CONFLUENT, CONVERTERS, has_delegate, options_of};
use crate::config::database::restrictions;
use crate::config::loading::environment::ENVIRONMENT;
use crate::config::loading::legacy;
use crate::config::problem::{Findings, NoticeKind};
use crate::config::properties::{
    APICURIO_AVRO, CONFLUENT_AVRO, CONNECTOR, DATABASE, FRAMEWORK, Family, KAFKA, OWN, PREDICATE,
    TOPIC_GROUP, TRANSFORM, WORKER,
};
use crate::config::settings::{Setting, Settings};
use crate::config::transforms::Offered;
use crate::config::value;

/// A name this close to a known one is a typo.
const MAX_EDITS: usize = 2;

/// Debezium passes unknown `database.*` properties to the JDBC driver. These decide where and how
/// securely it connects, so ignoring them is not safe.
const DRIVER_SETTINGS: [&str; 7] = [
    "sslhostnameverifier",
    "sslpasswordcallback",
    "socketFactory",
    "authenticationPluginClassName",
    "gssEncMode",
    "kerberosServerName",
    "currentSchema",
];

/// Under these, Debezium's source and JDBC sink connectors take settings for the driver.
const DRIVER_PREFIXES: [&str; 5] = [
    "hibernate.hikari.dataSource.",
    "database.",
    "driver.",
    "connection.",
    "hibernate.connection.",
];

/// Converter options that often stay behind when a registry's converter is replaced.
const REGISTRY_OPTIONS: [&str; 4] = [
    "schema.registry.",
    "apicurio.registry.",
    "basic.auth.",
    "bearer.auth.",
];

/// Only Debezium's other connectors read the names that begin with these. Files are often copied from theirs.
const OTHER_CONNECTORS: [&str; 7] = [
    "schema.history.",
    "database.history",
    "database.server.id",
    "database.include.list",
    "database.whitelist",
    "include.schema.changes",
    "include.query",
];

/// `unknown.properties`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::config) enum Unknown {
    Refuse,
    /// The default for files written for Debezium, which ignores unknown properties.
    RefuseTypos,
    Warn,
}

impl Unknown {
    /// The policy of the first of `settings` that sets one.
    pub(in crate::config) fn of(settings: &[&Settings], for_debezium: bool) -> Self {
        match settings
            .iter()
            .find_map(|settings| settings.get("unknown.properties"))
        {
            Some(word) if word.trim().eq_ignore_ascii_case("warn") => Unknown::Warn,
            None if for_debezium => Unknown::RefuseTypos,
            _ => Unknown::Refuse,
        }
    }

    /// Reports an unknown `setting` of `file`. The value is never quoted: it may be a password.
    pub(super) fn report(
        self,
        file: &Settings,
        setting: &Setting,
        text: &str,
        steps: Vec<Step>,
        findings: &mut Findings,
    ) {
        let origin = &setting.origin;
        let name = &setting.name;
        let of_driver = DRIVER_PREFIXES
            .iter()
            .find_map(|prefix| name.strip_prefix(prefix));
        let restriction = of_driver.and_then(|name| match name {
            // It may set a role.
            "options" => Some(
                "is not supported; use database.initial.statements, or a sink's URL".to_owned(),
            ),
            _ if is_lenient(setting) => None,
            _ => restrictions::of_ignored(name, &setting.value),
        });
        if let Some(restriction) = restriction {
            return findings.problem_of_name(origin, name, restriction);
        }
        if self == Unknown::RefuseTypos && is_driver_setting(name) {
            let text = "this JDBC driver setting is not supported; see the database.* properties";
            return findings.problem_of_name(origin, name, text);
        }
        let is_refused = match self {
            Unknown::Warn => false,
            Unknown::Refuse => !is_registry_option(name),
            Unknown::RefuseTypos => {
                is_typo(file, name) || (may_hide_values(file, name) && !is_of_other_connector(name))
            }
        };
        if is_refused {
            findings.add_problem(origin, name, text.to_owned(), steps);
        } else if secures_database(setting)
            || secures_registry(file, setting)
            || restricts_apicurio(file, setting)
        {
            findings.add_problem(origin, name, format!("cannot be enforced: {text}"), steps);
        } else if origin != ENVIRONMENT && is_of_other_connector(name) {
            findings.leftover(origin, name);
        } else {
            let kind = match origin.as_str() {
                ENVIRONMENT => NoticeKind::Info,
                _ => NoticeKind::Warning,
            };
            findings.add(kind, origin, name, format!("ignored: {text}"), steps);
        }
    }
}

/// Whether the property `name` may be meant to keep values out of Kafka, so that ignoring it would publish them. The
/// options of a `MaskField` or a `ReplaceField` count even if `transforms` does not list it.
pub(in crate::config) fn may_hide_values(file: &Settings, name: &str) -> bool {
    const STARTS: [&str; 3] = ["column.", "table.", "schema."];
    const CLASSES: [&str; 2] = ["MaskField", "ReplaceField"];
    let mut transforms = file
        .iter()
        .filter(|setting| CLASSES.iter().any(|class| setting.value.contains(class)))
        .filter_map(|setting| setting.name.strip_suffix("type"))
        .filter(|prefix| prefix.ends_with('.'));
    STARTS.iter().any(|start| name.starts_with(start))
        || transforms.any(|prefix| name.starts_with(prefix))
}

fn is_of_other_connector(name: &str) -> bool {
    OTHER_CONNECTORS.iter().any(|start| name.starts_with(start))
}

fn is_lenient(setting: &Setting) -> bool {
    const LENIENT: [&str; 6] = ["", "false", "disable", "disabled", "prefer", "preferred"];
    value::choice(&setting.value, &LENIENT).is_ok()
}

/// Whether `setting` asks for TLS to the database by the name that another connector uses.
fn secures_database(setting: &Setting) -> bool {
    !is_lenient(setting)
        && ["database.ssl.", "connection.ssl"]
            .iter()
            .any(|start| setting.name.starts_with(start))
}

/// Whether `setting` names CA certificates for a registry. Ignoring it would trust the system's instead.
fn secures_registry(file: &Settings, setting: &Setting) -> bool {
    const ENDINGS: [&str; 3] = [
        "truststore.location",
        "truststore.certificates",
        "tls.certificates",
    ];
    let Some((side, _)) = setting.name.split_once(".converter.") else {
        return false;
    };
    let of_side = || file.iter().filter(|it| it.name.starts_with(side));
    let is_store =
        |it: &Setting| ENDINGS.iter().any(|end| it.name.ends_with(end)) && !is_lenient(it);
    let is_https = |it: &Setting| {
        it.name.ends_with("registry.url") && it.value.to_ascii_lowercase().contains("https://")
    };
    let lacks_store = |class: &Setting| {
        let outer = class.name.strip_suffix(".delegate.converter.type");
        let outer = outer.and_then(|name| file.get(name));
        if outer.is_some_and(|outer| !has_delegate(outer)) {
            return false;
        }
        let known = match class.value.trim() {
            CONFLUENT => &CONFLUENT_AVRO,
            APICURIO => &APICURIO_AVRO,
            _ => return false,
        };
        let prefix = format!("{}.", class.name);
        !file
            .below(&prefix)
            .any(|(name, it)| is_store(it) && known.find(name).is_some())
    };
    is_store(setting) && of_side().any(is_https) && of_side().any(lacks_store)
}

/// Whether `setting` is a TLS or proxy option of an Apicurio converter that the file uses.
fn restricts_apicurio(file: &Settings, setting: &Setting) -> bool {
    let Some((converter, option)) = setting.name.split_once(".apicurio.registry.") else {
        return false;
    };
    let is_used = file
        .get(converter)
        .is_some_and(|class| class.trim() == APICURIO);
    is_used && !is_lenient(setting) && (option.starts_with("tls.") || option.starts_with("proxy."))
}

/// Old worker properties that look like Debezium's `internal.*` switches.
pub(super) fn is_worker_leftover(file: &Settings, name: &str) -> bool {
    is_debezium(file) && name.starts_with("internal.") && WORKER.find(name).is_some()
}

pub(in crate::config) fn is_registry_option(name: &str) -> bool {
    name.split_once(".converter.").is_some_and(|(_, option)| {
        REGISTRY_OPTIONS
            .iter()
            .any(|prefix| option.starts_with(prefix))
    })
}

fn is_driver_setting(name: &str) -> bool {
    name.strip_prefix("database.")
        .is_some_and(|setting| DRIVER_SETTINGS.contains(&setting))
}

fn is_typo(file: &Settings, name: &str) -> bool {
    let length = name.chars().count();
    let scopes = scopes(file, is_debezium(file));
    let current = scopes.iter().flat_map(|(prefix, family)| {
        let properties = family.properties.iter();
        properties.map(move |property| format!("{prefix}{}", property.name))
    });
    let known = current.chain(legacy::names().map(str::to_owned));
    let similar = known.filter(|known| known.len().abs_diff(length) <= MAX_EDITS);
    similar
        .map(|known| strsim::osa_distance(name, &known))
        .min()
        .is_some_and(|edits| (1..=MAX_EDITS).contains(&edits))
}

/// The prefixes and families that a worker, and a source if `with_source`, can set. With them, a typo in a
/// prefix is found too.
pub(super) fn scopes(file: &Settings, with_source: bool) -> Vec<(String, &'static Family)> {
    let mut scopes: Vec<(String, &'static Family)> = Vec::new();
    let mut add = |prefix: &str, families: &[&'static Family]| {
        scopes.extend(families.iter().map(|family| (prefix.to_owned(), *family)));
    };
    if with_source {
        add("", &[&DATABASE, &CONNECTOR, &FRAMEWORK]);
        add("producer.override.", &[&KAFKA]);
        add("topic.creation.default.", &[&TOPIC_GROUP]);
    }
    add("", &[&OWN, &WORKER, &KAFKA]);
    add("producer.", &[&KAFKA]);
    for converter in CONVERTERS {
        for name in [
            converter.to_owned(),
            format!("{converter}.delegate.converter.type"),
        ] {
            add(
                &format!("{name}."),
                &options_of(file.get(&name)).unwrap_or_default(),
            );
        }
    }
    for alias in value::list(file.get("predicates").unwrap_or_default()) {
        add(&format!("predicates.{alias}."), &[&PREDICATE]);
    }
    for alias in value::list(file.get("transforms").unwrap_or_default()) {
        let prefix = format!("transforms.{alias}.");
        if let Ok(offered) = Offered::of(file.get(&format!("{prefix}type")).unwrap_or_default()) {
            add(&prefix, &[&TRANSFORM, offered.family]);
        }
    }
    scopes
}
