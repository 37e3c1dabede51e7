//! The property table as Kafka Connect's clients read it: they build forms from it, fill them in, and have
//! them checked.

use serde::Serialize;

use super::check::{Scope, connector_scope};
use super::connector::{is_reconciliation, is_sink};
use super::loading::written::{HIDDEN, Properties, conceals, is_masked};
use super::problem::{Problem, printable};
use super::properties::{
    CONNECTOR, DATABASE, FRAMEWORK, Family, Kind, OWN, Property, RECONCILE, SINK, Status,
};
use super::settings::Settings;

/// A property as a form shows it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Field {
    name: String,
    #[serde(rename = "type")]
    kind: &'static str,
    required: bool,
    default_value: Option<&'static str>,
    importance: &'static str,
    documentation: String,
    group: &'static str,
    order_in_group: usize,
    width: &'static str,
    display_name: String,
    dependents: [&'static str; 0],
}

/// What a property is set to, and what is wrong with that.
#[derive(Debug, Clone, Serialize)]
struct Given {
    name: String,
    value: Option<String>,
    recommended_values: Vec<&'static str>,
    errors: Vec<String>,
    visible: bool,
}

#[derive(Debug, Clone, Serialize)]
struct Checked {
    definition: Field,
    value: Given,
}

/// A configuration, property by property.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Validation {
    name: String,
    error_count: usize,
    groups: Vec<&'static str>,
    configs: Vec<Checked>,
}

/// What a connector of each kind may say, as far as its names are fixed.
pub(super) static SOURCES: &[&Family] = &[&FRAMEWORK, &DATABASE, &CONNECTOR, &OWN];
pub(super) static SINKS: &[&Family] = &[&FRAMEWORK, &SINK];
pub(super) static RECONCILIATIONS: &[&Family] = &[&FRAMEWORK, &RECONCILE, &DATABASE, &SINK];

/// The properties of these families.
pub(super) fn form(families: impl Iterator<Item = &'static Family>) -> Vec<Field> {
    known(families).map(|(field, _)| field).collect()
}

fn known(
    families: impl Iterator<Item = &'static Family>,
) -> impl Iterator<Item = (Field, &'static Property)> {
    families.flat_map(|family| {
        let properties = family.properties.iter().enumerate();
        properties
            .filter(|(_, property)| {
                !property.name.contains('<') && !matches!(property.status, Status::Refused(_))
            })
            .map(|(order, property)| {
                let field = Field::new(property.name, property, family, order);
                (field, property)
            })
    })
}

impl Validation {
    /// `config` with the `problems` that were found in it.
    pub(crate) fn new(config: &Properties, problems: &[Problem]) -> Self {
        let settings = config.as_settings();
        let families = match (is_reconciliation(&settings), is_sink(&settings)) {
            (true, _) => RECONCILIATIONS,
            (false, true) => SINKS,
            (false, false) => SOURCES,
        };
        let mut configs: Vec<Checked> = known(families.iter().copied())
            .map(|(field, property)| Checked::new(field, Some(property), config))
            .collect();
        let named = problems
            .iter()
            .filter_map(|problem| problem.property.as_ref());
        for name in config.0.keys().chain(named) {
            if configs
                .iter()
                .all(|checked| checked.definition.name != *name)
            {
                configs.push(Checked::of(name, &settings, config));
            }
        }
        for problem in problems {
            // What concerns no property in particular is shown where everybody looks.
            let name = problem.property.as_deref().unwrap_or("name");
            let checked = configs
                .iter_mut()
                .find(|checked| checked.definition.name == name);
            if let Some(checked) = checked {
                checked
                    .value
                    .errors
                    .push(format!("{}: {}", printable(name), problem.message()));
            }
        }
        let mut groups = Vec::new();
        for checked in &configs {
            if !groups.contains(&checked.definition.group) {
                groups.push(checked.definition.group);
            }
        }
        Self {
            name: config.class().to_owned(),
            error_count: configs
                .iter()
                .map(|checked| checked.value.errors.len())
                .sum(),
            groups,
            configs,
        }
    }
}

impl Checked {
    fn new(definition: Field, property: Option<&Property>, config: &Properties) -> Self {
        let name = definition.name.clone();
        let given = config.0.get(&name).cloned();
        let value = match given {
            Some(value) if is_masked(&name, &value) => Some(HIDDEN.to_owned()),
            Some(value) => Some(value),
            None => definition.default_value.map(str::to_owned),
        };
        let recommended_values = match property.map(|property| property.kind) {
            Some(Kind::Choice(words)) => words.to_vec(),
            _ => Vec::new(),
        };
        Self {
            definition,
            value: Given {
                name,
                value,
                recommended_values,
                errors: Vec::new(),
                visible: true,
            },
        }
    }

    /// A property whose name the user has a part in, or that nobody knows.
    fn of(name: &str, settings: &Settings, config: &Properties) -> Self {
        let found = match connector_scope(settings, name) {
            Scope::Families(prefix, families) => {
                let rest = &name[prefix.len()..];
                let mut found = families
                    .into_iter()
                    .filter_map(|family| Some((family, family.find(rest)?)));
                found.next()
            }
            Scope::Nothing | Scope::Undeclared(_) => None,
        };
        match found {
            Some((family, property)) => Self::new(
                Field::new(name, property, family, 0),
                Some(property),
                config,
            ),
            None => Self::new(Field::unknown(name), None, config),
        }
    }
}

impl Field {
    fn new(name: &str, property: &Property, family: &Family, order: usize) -> Self {
        let required = matches!(name, "name" | "connector.class")
            || (property.name == "type" && property.default.is_empty());
        let mut documentation = property.doc.to_owned();
        if let Status::NoEffect(because) = property.status {
            documentation.push_str(&format!(" No effect: {because}."));
        }
        Self {
            name: name.to_owned(),
            kind: match name {
                "connector.class" | "database.hostname" => "STRING",
                _ => type_of(property.kind),
            },
            required,
            default_value: Some(property.default)
                .filter(|default| !required && !default.is_empty()),
            importance: match property.status {
                Status::Works if required || family.title == DATABASE.title => "HIGH",
                Status::Works => "MEDIUM",
                _ => "LOW",
            },
            documentation,
            group: family.title,
            order_in_group: order + 1,
            width: "MEDIUM",
            display_name: name.to_owned(),
            dependents: [],
        }
    }

    fn unknown(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind: if conceals(name) { "PASSWORD" } else { "STRING" },
            required: false,
            default_value: None,
            importance: "LOW",
            documentation: "Unknown property.".to_owned(),
            group: "Others",
            order_in_group: 1,
            width: "MEDIUM",
            display_name: name.to_owned(),
            dependents: [],
        }
    }
}

/// Connect's name of the type.
fn type_of(kind: Kind) -> &'static str {
    match kind {
        Kind::Secret => "PASSWORD",
        Kind::Flag => "BOOLEAN",
        Kind::Number(_, max) if max > i64::from(i32::MAX) => "LONG",
        Kind::Number(..) | Kind::Ports => "INT",
        Kind::Millis(_) => "LONG",
        Kind::List | Kind::Choices(_) | Kind::Regexes | Kind::Listeners => "LIST",
        Kind::Class => "CLASS",
        _ => "STRING",
    }
}
