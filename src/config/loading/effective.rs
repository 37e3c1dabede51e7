//! The properties that apply to one connector, for display. Placeholders stay unresolved.

use super::legacy;
use super::written::{MASK, is_masked};
use crate::config::check::{Scope, belongs_to_worker, connector_scope};
use crate::config::connector::{is_reconciliation, is_sink};
use crate::config::converters::CONVERTERS;
use crate::config::files::Pairs;
use crate::config::problem::{Findings, without_salt};
use crate::config::properties::{KAFKA, LIBRDKAFKA, Status, WORKER, families};
use crate::config::settings::{Setting, Settings};
use crate::config::validated::Transform;
use crate::config::{ChangeEvents, value};

/// The worker properties that a connector inherits begin with one of these.
const OF_EVERY_WORKER: [&str; 3] = ["bootstrap.servers", "security.protocol", "producer."];
const OF_A_SOURCES_WORKER: [&str; 3] = ["offset.", "exactly.once.source.", "topic.creation.enable"];

/// Names and values, with secrets masked.
#[derive(Debug, Default)]
pub(crate) struct EffectiveConfig {
    pub(crate) own: Pairs,
    pub(crate) inherited: Pairs,
    /// By the titles of the configuration reference.
    pub(crate) defaults: Vec<(&'static str, Pairs)>,
}

impl EffectiveConfig {
    /// `worker` holds the worker's layers, the weakest first.
    pub(super) fn new(worker: &[(String, Pairs)], connector: &Pairs, clustered: bool) -> Self {
        let worker = Settings::plain("", worker.iter().flat_map(|(_, pairs)| pairs.clone()));
        let mut own = Settings::plain("", connector.clone());
        let layers = std::slice::from_ref(&worker);
        legacy::upgrade(&mut own, layers, clustered, &mut Findings::default());
        own.take(|name| clustered && belongs_to_worker(name));
        // A converter's options come from wherever its class does.
        let unset = CONVERTERS.iter().filter(|name| own.get(name).is_none());
        let mut prefixes: Vec<&str> = unset.copied().collect();
        own.take(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        if is_reconciliation(&own) {
            prefixes.clear();
        }
        prefixes.extend(OF_EVERY_WORKER);
        if is_source(&own) {
            prefixes.extend(OF_A_SOURCES_WORKER);
        } else {
            prefixes.push("consumer.");
        }
        let inherits = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        let mut inherited = worker.clone();
        inherited.take(|name| !inherits(name) || own.get(name).is_some());
        let mut all = own.clone();
        inherited.iter().for_each(|one| all.put(one.clone()));
        Self {
            defaults: defaults(all, inherits),
            own: masked(&own),
            inherited: masked(&inherited),
        }
    }

    /// The value of a property that the connector itself sets.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let found = self.own.iter().find(|(own, _)| own == name);
        found.map(|(_, value)| value.as_str())
    }
}

fn is_source(settings: &Settings) -> bool {
    !is_sink(settings) && !is_reconciliation(settings)
}

fn masked(settings: &Settings) -> Pairs {
    let pair = |Setting { name, value, .. }: &Setting| {
        let shown = if is_masked(name, value) { MASK } else { value };
        (without_salt(name), shown.to_owned())
    };
    settings.iter().map(pair).collect()
}

/// The defaults of the properties that are unset, and that validation would look up for this connector.
fn defaults(mut set: Settings, inherits: impl Fn(&str) -> bool) -> Vec<(&'static str, Pairs)> {
    let mut aliases = value::list(set.get("transforms").unwrap_or_default());
    if aliases.is_empty() && is_source(&set) && !ChangeEvents::is_enabled(&set) {
        let alias = Transform::DEFAULT_ALIAS;
        let class = (format!("transforms.{alias}.type"), "EventRouter");
        for (name, value) in [("transforms".to_owned(), alias), class] {
            set.put(Setting::plain("", name, value.to_owned()));
        }
        aliases.push(alias.to_owned());
    }
    let mut prefixes = vec![String::new()];
    prefixes.extend(aliases.iter().map(|alias| format!("transforms.{alias}.")));
    let mut groups = Vec::new();
    for family in families() {
        let mut pairs = Pairs::new();
        let is_workers = [&WORKER, &KAFKA, &LIBRDKAFKA]
            .into_iter()
            .any(|it| std::ptr::eq(it, family));
        let working = family
            .properties
            .iter()
            .filter(|it| it.status == Status::Works && !it.default.is_empty())
            .filter(|it| !it.name.contains('<'))
            .filter(|it| it.name != "verify.interval.ms" || !ChangeEvents::is_enabled(&set));
        for property in working {
            for prefix in &prefixes {
                let name = format!("{prefix}{}", property.name);
                let Scope::Families(found, scope) = connector_scope(&set, &name) else {
                    continue;
                };
                let first = scope.iter().find(|it| it.find(property.name).is_some());
                let applies = found == *prefix
                    && first.is_some_and(|first| std::ptr::eq(*first, family))
                    && (!is_workers || inherits(&name));
                if applies && set.get(&name).is_none() {
                    pairs.push((name, property.default.to_owned()));
                }
            }
        }
        groups.extend((!pairs.is_empty()).then_some((family.title, pairs)));
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Pairs {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    #[test]
    fn each_kind_shows_its_own_defaults_and_what_it_inherits_and_no_secret() {
        let worker = "bootstrap.servers=k:9092 rest.write=all value.converter=Json \
                      value.converter.schemas.enable=false producer.sasl.jaas.config=hunter2";
        let worker = [(String::new(), pairs(worker))];
        for (connector, shown, absent) in [
            (
                "database.password=hunter2 slot.name=${env:SLOT} value.converter.schemas.enable=true",
                "database.password=****** slot.name=${env:SLOT} database.port=5432 bootstrap.servers=k:9092 \
                 transforms.outbox.table.field.event.id=id value.converter.schemas.enable=false \
                 offset.storage.topic=walpost-offsets producer.sasl.jaas.config=******",
                "rest.write listeners apply.versions",
            ),
            (
                "topics=a connection.url=postgres://u:hunter2@db/l value.converter=String",
                "connection.url=****** batch.size=4000 connector.class=walpost.Sink errors.tolerance=none",
                "slot.name offset.storage.topic value.converter.schemas.enable",
            ),
            (
                "reconcile.business=SELECT",
                "reconcile.business=SELECT database.port=5432",
                "snapshot.mode batch.size value.converter",
            ),
        ] {
            let config = EffectiveConfig::new(&worker, &pairs(connector), false);
            let defaults = config.defaults.into_iter().flat_map(|(_, pairs)| pairs);
            let all: Pairs = config
                .own
                .into_iter()
                .chain(config.inherited)
                .chain(defaults)
                .collect();
            let values = |name: &str| {
                Vec::from_iter(all.iter().filter(|it| it.0 == name).map(|it| it.1.clone()))
            };
            for (name, value) in pairs(shown) {
                assert_eq!(values(&name), [value], "{name} of {connector}");
            }
            for name in absent.split(' ') {
                assert_eq!(values(name), [""; 0], "{name} of {connector}");
            }
            assert!(!format!("{all:?}").contains("hunter2"));
        }
    }
}
