//! The entries of a connector's properties that name schemas, tables or columns.

use std::sync::Arc;

use crate::config::properties::naming::{self, Object, Syntax};
use crate::config::settings::Settings;
use crate::config::transforms::{Columns, ENVELOPE_FIELDS, Offered};
use crate::config::{ChangeEvents, SourceConnector, value};

/// How an entry is compared with a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Matching {
    Expression,
    Exact,
    IgnoringCase,
}

#[derive(Debug, Clone)]
pub(crate) struct NamedEntry {
    pub(crate) property: String,
    pub(crate) text: String,
    pub(crate) object: Object,
    pub(crate) matching: Matching,
    /// Users are told to keep such an entry after a rename.
    pub(crate) may_be_old: bool,
    /// What it matches stays out of Kafka.
    pub(crate) hides: bool,
}

pub(crate) type NamedEntries = Arc<Vec<NamedEntry>>;

/// Spells the escaped dots of an expression as plain ones, since advice changes their spelling.
pub(crate) fn with_plain_dots(expression: &str) -> String {
    expression.replace(r"\.", ".").replace("[.]", ".")
}

impl SourceConnector {
    /// The entries that keep a schema, a table, a column or a part of one out of Kafka. The transforms of an outbox
    /// name members of its payloads, which the catalog does not know.
    pub(crate) fn hiding_entries(&self) -> Vec<NamedEntry> {
        let mut entries: Vec<NamedEntry> = self
            .named
            .iter()
            .filter(|entry| entry.hides)
            .cloned()
            .collect();
        if self.change_events.is_none() {
            return entries;
        }
        for transform in &self.routing.transforms {
            let Some(listed) = transform.fields_to_hide() else {
                continue;
            };
            entries.extend(listed.fields.iter().map(|field| NamedEntry {
                property: listed.property.clone(),
                text: field.clone(),
                object: if listed.of_key {
                    Object::KeyField
                } else {
                    Object::Field
                },
                matching: Matching::Exact,
                may_be_old: true,
                hides: true,
            }));
        }
        entries.retain(|entry| !entry.text.trim().is_empty());
        entries
    }
}

pub(super) fn read(settings: &Settings, change_events: Option<&ChangeEvents>) -> NamedEntries {
    let mut entries = Vec::new();
    for setting in settings.iter() {
        let Some(naming) = naming::of(&setting.name) else {
            continue;
        };
        let (texts, matching) = split(&setting.value, naming.syntax, change_events);
        let texts = texts.into_iter().filter(|text| !text.trim().is_empty());
        entries.extend(texts.map(|text| NamedEntry {
            property: setting.name.clone(),
            text,
            object: naming.object,
            matching,
            may_be_old: naming.keeps_old_names,
            hides: naming.hides,
        }));
    }
    if change_events.is_some() && !has_renaming_option(settings) {
        entries.extend(fields_of_transforms(settings));
    }
    Arc::new(entries)
}

/// The columns that the transforms list. There are none if a transform may give fields other names.
fn fields_of_transforms(settings: &Settings) -> Vec<NamedEntry> {
    let mut entries = Vec::new();
    for alias in value::list(settings.get("transforms").unwrap_or_default()) {
        let class = settings.get(&format!("transforms.{alias}.type"));
        let Ok(Offered {
            columns: Columns::KeepNames { listed_in },
            ..
        }) = Offered::of(class.unwrap_or_default())
        else {
            return Vec::new();
        };
        for option in *listed_in {
            let property = format!("transforms.{alias}.{option}");
            for text in value::list(settings.get(&property).unwrap_or_default()) {
                if !text.trim().is_empty() && !is_added_by_connector(&text) {
                    entries.push(NamedEntry {
                        property: property.clone(),
                        text,
                        object: Object::Field,
                        matching: Matching::Exact,
                        may_be_old: true,
                        hides: false,
                    });
                }
            }
        }
    }
    entries
}

/// Whether an option gives fields other names than their columns have.
fn has_renaming_option(settings: &Settings) -> bool {
    const RENAMING: [&str; 3] = [
        ".renames",
        ".add.fields.prefix",
        "field.name.adjustment.mode",
    ];
    settings
        .iter()
        .any(|setting| RENAMING.iter().any(|option| setting.name.ends_with(option)))
}

/// Whether `field` is a member of the envelope, or has the prefix of the fields that unwrapping adds.
fn is_added_by_connector(field: &str) -> bool {
    ENVELOPE_FIELDS.contains(&field) || field.starts_with("__")
}

fn split(
    text: &str,
    syntax: Syntax,
    change_events: Option<&ChangeEvents>,
) -> (Vec<String>, Matching) {
    let options = change_events.into_iter();
    match syntax {
        Syntax::Expressions => (value::expressions(text), Matching::Expression),
        Syntax::KeyColumns => {
            let patterns = options.flat_map(|it| &it.key_columns);
            let texts = patterns.map(|pattern| pattern.as_str().to_owned());
            (texts.collect(), Matching::Expression)
        }
        Syntax::Identities => {
            let identities = options.flat_map(|it| &it.identities);
            let texts = identities.map(|(pattern, _)| pattern.as_str().to_owned());
            (texts.collect(), Matching::Expression)
        }
        Syntax::Names => (value::list(text), Matching::Exact),
        Syntax::Name => (vec![text.to_owned()], Matching::Exact),
        Syntax::QuotedName => (vec![text.replace('"', "")], Matching::IgnoringCase),
    }
}
