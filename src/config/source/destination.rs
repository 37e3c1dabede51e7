//! The values of the properties that shape the key, the partition or the topic of change events, as the property table
//! [declares them](record_effects). `records` selects those that apply to a table, and hashes them.

use std::collections::BTreeMap;

use super::values;
use crate::config::properties::record_effects::{self, Effect, Hashing};
use crate::config::properties::{CONNECTOR, Family, Kind};
use crate::config::settings::{Settings, View};
use crate::config::transforms::Offered;
use crate::config::validated::ValueOptions;
use crate::config::value;

#[derive(Debug, Clone)]
pub(crate) struct DestinationSettings {
    pub(crate) column_modes: Vec<ColumnMode>,
    /// By alias.
    pub(crate) transforms: BTreeMap<String, TransformSettings>,
}

/// A property that changes the names or the types of fields, and that does not have its default.
#[derive(Debug, Clone)]
pub(crate) struct ColumnMode {
    /// `name=value`.
    pub(crate) text: String,
    /// The connector's options if this one had its default.
    pub(crate) without: ValueOptions,
}

#[derive(Debug, Clone)]
pub(crate) struct TransformSettings {
    /// Its class, without the package and without `$Key` or `$Value`.
    pub(crate) class: &'static str,
    pub(crate) options: Vec<DeclaredSetting>,
    /// The `pattern` of its predicate, as the file has it.
    pub(crate) topic_pattern: Option<String>,
}

/// A property that does not have its default.
#[derive(Debug, Clone)]
pub(crate) struct DeclaredSetting {
    name: &'static str,
    /// `name=value`, in one spelling for each value.
    pub(crate) text: String,
    pub(crate) effects: &'static [Effect],
    pub(crate) hashing: Hashing,
}

impl DestinationSettings {
    pub(super) fn read(settings: &Settings) -> Self {
        let mut column_modes = Vec::new();
        for mode in declared(settings, "", &CONNECTOR) {
            let mut others = settings.clone();
            others.take(|name| name == mode.name);
            column_modes.push(ColumnMode {
                text: mode.text,
                without: values::read(&others.view("", &CONNECTOR)),
            });
        }
        let mut transforms = BTreeMap::new();
        for alias in value::list(settings.get("transforms").unwrap_or_default()) {
            let prefix = format!("transforms.{alias}.");
            let class = settings.get(&format!("{prefix}type")).unwrap_or_default();
            // An unknown class is reported where the transforms are read.
            if let Ok(offered) = Offered::of(class) {
                let topic_pattern = settings
                    .get(&format!("{prefix}predicate"))
                    .and_then(|name| settings.get(&format!("predicates.{}.pattern", name.trim())))
                    .map(str::to_owned);
                let transform = TransformSettings {
                    class: offered.name(),
                    options: declared(settings, &prefix, offered.family),
                    topic_pattern,
                };
                transforms.insert(alias, transform);
            }
        }
        Self {
            column_modes,
            transforms,
        }
    }
}

/// Defaults are left out, so that a property of a later release changes no hash.
fn declared(settings: &Settings, prefix: &str, family: &'static Family) -> Vec<DeclaredSetting> {
    let view = settings.view(prefix, family);
    let unset = Settings::default();
    let defaults = unset.view(prefix, family);
    let mut declared = Vec::new();
    for row in record_effects::rows_of(family) {
        if matches!(row.hashing, Hashing::Outcome | Hashing::Unhashed) {
            continue;
        }
        for &name in row.names {
            let value = spelled(&view, family, name);
            let is_declared = match row.hashing {
                // For a key it is true if unset, whatever its default for values.
                Hashing::ForNullDefaults => !view.flag_or(name, true),
                _ => value != spelled(&defaults, family, name),
            };
            if is_declared {
                declared.push(DeclaredSetting {
                    name,
                    text: format!("{name}={value}"),
                    effects: row.effects,
                    hashing: row.hashing,
                });
            }
        }
    }
    declared
}

fn spelled(view: &View<'_>, family: &Family, name: &str) -> String {
    match family.find(name).map(|property| property.kind) {
        Some(Kind::Flag) => view.flag(name).to_string(),
        Some(Kind::Choice(_)) => view.choice(name).to_owned(),
        Some(Kind::List) => view.list(name).join(","),
        _ => view.text(name).trim().to_owned(),
    }
}
