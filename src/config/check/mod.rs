//! Each property on its own: is it known here, is its value of the right type, does it ask for
//! something that is refused. What properties mean together is checked where they are read.
//!
//! The submodules have the other rules that reject a property or warn of it.

pub(super) mod differences;
pub(super) mod limits;
pub(super) mod outbox_only;
pub(super) mod overrides;
pub(super) mod pitfalls;
pub(super) mod suggestion;
#[cfg(test)]
mod suggestion_tests;
pub(super) mod unenforceable;
pub(super) mod unknown;
pub(super) mod unused;

use super::connector::{is_reconciliation, is_sink};
use super::loading::legacy;
use super::loading::written::CLIENT_PREFIXES;
use super::placeholder::disclosure;
use super::problem::Findings;
use super::properties::{
    APICURIO_AVRO, CONFLUENT_AVRO, CONNECTOR, CONSUMER, DATABASE, FRAMEWORK, Family, KAFKA,
    LIBRDKAFKA, OWN, PREDICATE, Property, RECONCILE, SINK, Status, TOPIC_GROUP, TRANSFORM, WORKER,
};
use super::settings::{Setting, Settings};
use super::transforms::Offered;
use super::{converters, transforms, value};
use crate::common::diagnostic::Step;
use unknown::Unknown;

/// What a reconciliation has in common with connectors and sinks.
const OF_BOTH_ENDS: [&str; 9] = [
    "name",
    "unknown.properties",
    "database.target.session.attrs",
    "slot.name",
    "topics",
    "topics.regex",
    "connection.url",
    "connection.username",
    "connection.password",
];

/// Where a name belongs.
pub(super) enum Scope {
    /// To the first of these families that knows the rest of it.
    Families(String, Vec<&'static Family>),
    /// To something that is refused as a whole, or not read at all; say no more about it.
    Nothing,
    /// To an alias that nobody declared.
    Undeclared(String),
}

impl Scope {
    fn find(&self, name: &str) -> Option<&'static Property> {
        let Scope::Families(prefix, families) = self else {
            return None;
        };
        let rest = &name[prefix.len()..];
        families.iter().find_map(|family| family.find(rest))
    }
}

type ScopeOf = fn(&Settings, &str) -> Scope;

/// Whether a property of a connector's file belongs to the worker.
pub(super) fn belongs_to_worker(name: &str) -> bool {
    if name.starts_with("producer.override.") || name.starts_with("consumer.override.") {
        return false;
    }
    let connector: [&Family; 5] = [&DATABASE, &CONNECTOR, &FRAMEWORK, &OWN, &SINK];
    name.starts_with("producer.")
        || name.starts_with("consumer.")
        || (connector.iter().all(|family| family.find(name).is_none())
            && [&WORKER, &KAFKA, &LIBRDKAFKA]
                .iter()
                .any(|family| family.find(name).is_some()))
}

/// Checks a connector's file.
pub(super) fn connector(settings: &Settings, unknown: Unknown, findings: &mut Findings) {
    for setting in settings.iter() {
        judge(settings, setting, connector_scope, unknown, findings);
    }
}

/// Checks worker properties from a worker file or the environment.
pub(super) fn worker(settings: &Settings, unknown: Unknown, findings: &mut Findings) {
    for setting in settings.iter() {
        judge(settings, setting, worker_scope, unknown, findings);
    }
}

/// The entry of the property table for `name`, in a worker or connector file.
pub(super) fn property(settings: &Settings, name: &str) -> Option<&'static Property> {
    // A worker's converter class and its options may be in different layers.
    let of_registry = || {
        let (_, option) = name.split_once(".converter.")?;
        let option = option.trim_start_matches("delegate.converter.type.");
        CONFLUENT_AVRO.find(option).or(APICURIO_AVRO.find(option))
    };
    connector_scope(settings, name)
        .find(name)
        .or_else(of_registry)
}

/// Where a name of a connector's file belongs.
pub(super) fn connector_scope(settings: &Settings, name: &str) -> Scope {
    for kind in ["transforms", "predicates"] {
        if let Some(rest) = name.strip_prefix(&format!("{kind}.")) {
            return alias_scope(settings, kind, rest);
        }
    }
    if let Some(rest) = name.strip_prefix("topic.creation.")
        && !matches!(rest, "groups" | "enable")
    {
        return topic_group_scope(settings, rest);
    }
    if let Some(scope) = converter_scope(settings, name) {
        return scope;
    }
    let sink = is_sink(settings);
    let reconciliation = is_reconciliation(settings);
    // A source has no consumer, and says so.
    if (sink || reconciliation || !name.starts_with("consumer.override."))
        && let Some(scope) = client_scope(name, &CLIENT_PREFIXES)
    {
        return scope;
    }
    if reconciliation {
        let mut families: Vec<&'static Family> =
            vec![&RECONCILE, &DATABASE, &WORKER, &KAFKA, &LIBRDKAFKA];
        if OF_BOTH_ENDS.contains(&name) {
            families.extend([&CONNECTOR, &SINK, &FRAMEWORK, &OWN]);
        }
        return Scope::Families(String::new(), families);
    }
    if sink {
        let families = vec![&SINK, &FRAMEWORK, &WORKER, &KAFKA, &LIBRDKAFKA];
        return Scope::Families(String::new(), families);
    }
    Scope::Families(
        String::new(),
        vec![
            &DATABASE,
            &CONNECTOR,
            &FRAMEWORK,
            &OWN,
            &WORKER,
            &KAFKA,
            &LIBRDKAFKA,
        ],
    )
}

fn worker_scope(settings: &Settings, name: &str) -> Scope {
    if let Some(scope) = converter_scope(settings, name) {
        return scope;
    }
    if let Some(scope) = client_scope(name, &["producer.", "consumer."]) {
        return scope;
    }
    Scope::Families(String::new(), vec![&WORKER, &KAFKA, &LIBRDKAFKA, &OWN])
}

/// Settings of producers and consumers, below the first of `prefixes` that fits.
fn client_scope(name: &str, prefixes: &[&str]) -> Option<Scope> {
    let prefix = prefixes.iter().find(|prefix| name.starts_with(**prefix))?;
    let families: Vec<&'static Family> = if prefix.starts_with("consumer.") {
        vec![&CONSUMER, &KAFKA, &LIBRDKAFKA]
    } else {
        vec![&KAFKA, &LIBRDKAFKA]
    };
    Some(Scope::Families((*prefix).to_owned(), families))
}

/// `transforms.<alias>.…` and `predicates.<alias>.…`.
fn alias_scope(settings: &Settings, kind: &str, rest: &str) -> Scope {
    let aliases = value::list(settings.get(kind).unwrap_or_default());
    let alias = aliases
        .iter()
        .filter(|alias| rest.starts_with(&format!("{alias}.")))
        .max_by_key(|alias| alias.len());
    let Some(alias) = alias else {
        return Scope::Undeclared(format!(
            "its alias is not listed in {kind}, which lists {}",
            if aliases.is_empty() {
                "nothing".to_owned()
            } else {
                aliases.join(", ")
            }
        ));
    };
    let prefix = format!("{kind}.{alias}.");
    let class = settings.get(&format!("{prefix}type")).unwrap_or_default();
    if kind == "predicates" {
        return match transforms::predicate_class(class) {
            Ok(_) => Scope::Families(prefix, vec![&PREDICATE]),
            Err(_) => Scope::Nothing,
        };
    }
    match Offered::of(class) {
        Ok(offered) => Scope::Families(prefix, vec![&TRANSFORM, offered.family]),
        Err(_) => Scope::Nothing,
    }
}

fn topic_group_scope(settings: &Settings, rest: &str) -> Scope {
    let mut groups = value::list(settings.get("topic.creation.groups").unwrap_or_default());
    groups.push("default".to_owned());
    let group = groups
        .iter()
        .find(|group| rest.starts_with(&format!("{group}.")));
    match group {
        Some(group) => Scope::Families(format!("topic.creation.{group}."), vec![&TOPIC_GROUP]),
        None => Scope::Undeclared(format!(
            "its group is not listed in topic.creation.groups; known groups are {}",
            groups.join(", ")
        )),
    }
}

/// `<key|value|header>.converter.…`, with any depth of delegates.
fn converter_scope(settings: &Settings, name: &str) -> Option<Scope> {
    let converter = converters::CONVERTERS
        .iter()
        .find(|converter| name.starts_with(&format!("{converter}.")))?;
    let mut prefix = format!("{converter}.");
    if FRAMEWORK.find(name).is_some() {
        return None;
    }
    let delegate = "delegate.converter.type.";
    while name[prefix.len()..].starts_with(delegate) {
        prefix.push_str(delegate);
    }
    let class = settings.get(prefix.trim_end_matches('.'));
    let families = converters::options_of(class);
    Some(families.map_or(Scope::Nothing, |families| Scope::Families(prefix, families)))
}

fn judge(
    settings: &Settings,
    setting: &Setting,
    scope_of: ScopeOf,
    unknown: Unknown,
    findings: &mut Findings,
) {
    let origin = setting.origin.as_str();
    let name = setting.name.as_str();
    match scope_of(settings, name) {
        Scope::Nothing => {}
        Scope::Undeclared(text) => unknown.report(settings, setting, &text, Vec::new(), findings),
        Scope::Families(prefix, families) => {
            let rest = &name[prefix.len()..];
            match families.iter().find_map(|family| family.find(rest)) {
                Some(_) if unknown::is_worker_leftover(settings, name) => {
                    findings.warn(
                        origin,
                        name,
                        "ignored: Connect does not read it from a connector",
                    );
                }
                Some(property) => judge_value(setting, property, origin, findings),
                None => {
                    let mut text = "no such property".to_owned();
                    let mut steps = Vec::new();
                    match suggest(settings, name, scope_of) {
                        Some(known) => text.push_str(&format!("; did you mean {known}?")),
                        None => {
                            steps.push(Step::walpost_exactly("List the properties", &["config"]))
                        }
                    }
                    unknown.report(settings, setting, &text, steps, findings);
                }
            }
        }
    }
}

/// The property that this file can set, and that the unknown `name` stands for.
fn suggest(settings: &Settings, name: &str, scope_of: ScopeOf) -> Option<String> {
    /// Bounds the time spent on a file that is not a configuration.
    const MAX_PROPERTIES: usize = 200;
    let Scope::Families(prefix, families) = scope_of(settings, name) else {
        return None;
    };
    if settings.iter().count() > MAX_PROPERTIES {
        return None;
    }
    let mut scopes = unknown::scopes(settings, true);
    scopes.push(("consumer.override.".to_owned(), &CONSUMER));
    scopes.extend(families.into_iter().map(|it| (prefix.clone(), it)));
    let mut known: Vec<_> = legacy::names().map(|it| (it.to_owned(), false)).collect();
    for (prefix, family) in scopes {
        let named = family.properties.iter().filter(|it| !it.name.contains('<'));
        known.extend(named.map(|it| (format!("{prefix}{}", it.name), it.status == Status::Works)));
    }
    // A template also matches names that the file cannot use, such as a source's consumer settings.
    let is_known = |name: &str| {
        let property = scope_of(settings, name).find(name);
        property.is_some_and(|it| !it.name.contains('<'))
    };
    // Only a source has the names of Debezium 1.x.
    let is_legacy =
        |name: &str| legacy::names().any(|it| it == name) && is_known("table.include.list");
    suggestion::property(name, &prefix, &known, |it| is_known(it) || is_legacy(it))
}

fn judge_value(setting: &Setting, property: &Property, origin: &str, findings: &mut Findings) {
    let name = &setting.name;
    let shown = setting.shown(property);
    if let Status::Refused(because) = property.status {
        if !property.is_harmless(&setting.value) {
            findings.problem_of_name(origin, name, format!("{shown} is not supported: {because}"));
        }
        return;
    }
    let checked = property.kind.check(&setting.value);
    if let Err(expected) = disclosure::check_not_pem(property, &setting.value).and(checked) {
        findings.problem(origin, name, format!("{shown} is not valid: {expected}"));
        return;
    }
    let refused = property
        .refused_values
        .iter()
        .find(|(value, _)| value.eq_ignore_ascii_case(setting.value.trim()));
    if let Some((_, because)) = refused {
        findings.problem(origin, name, format!("{shown} is not supported: {because}"));
    }
    if let Status::NoEffect(because) = property.status
        && !property.is_harmless(&setting.value)
    {
        findings.notice(origin, name, format!("has no effect: {because}"));
    }
}
