//! The entries of a connector's properties that name schemas, tables or columns.

use std::sync::Arc;

use crate::config::properties::naming::{self, Object, Syntax};
use crate::config::settings::Settings;
use crate::config::{ChangeEvents, value};

/// How an entry is compared with a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Matching {
    Expression,
    Exact,
    IgnoringCase,
}

#[derive(Debug)]
pub(crate) struct NamedEntry {
    pub(crate) property: String,
    pub(crate) text: String,
    pub(crate) object: Object,
    pub(crate) matching: Matching,
    /// Users are told to keep such an entry after a rename.
    pub(crate) may_be_old: bool,
}

pub(crate) type NamedEntries = Arc<Vec<NamedEntry>>;

pub(super) fn read(settings: &Settings, change_events: Option<&ChangeEvents>) -> NamedEntries {
    let mut entries = Vec::new();
    for setting in settings.iter() {
        let Some(naming) = naming::of(&setting.name) else {
            continue;
        };
        let (mut texts, matching) = split(&setting.value, naming.syntax, change_events);
        if naming.object == Object::Field {
            let has_columns = change_events.is_some() && keeps_column_names(settings);
            texts.retain(|text| has_columns && !is_added_by_connector(text));
        }
        let texts = texts.into_iter().filter(|text| !text.trim().is_empty());
        entries.extend(texts.map(|text| NamedEntry {
            property: setting.name.clone(),
            text,
            object: naming.object,
            matching,
            may_be_old: naming.keeps_old_names,
        }));
    }
    Arc::new(entries)
}

/// Whether the fields of every record have their columns' names throughout the transforms.
fn keeps_column_names(settings: &Settings) -> bool {
    const KEEPING: [&str; 8] = [
        "ExtractNewRecordState",
        "MaskField",
        "ReplaceField",
        "ValueToKey",
        "HeaderFrom",
        "RegexRouter",
        "Filter",
        "Cast",
    ];
    const RENAMING: [&str; 3] = [
        ".renames",
        ".add.fields.prefix",
        "field.name.adjustment.mode",
    ];
    settings.iter().all(|setting| {
        let name = &setting.name;
        if name.starts_with("transforms.") && name.ends_with(".type") {
            KEEPING.iter().any(|class| setting.value.contains(class))
        } else {
            !RENAMING.iter().any(|option| name.ends_with(option))
        }
    })
}

/// Whether `field` is a member of the envelope, or has the prefix of the fields that unwrapping adds.
fn is_added_by_connector(field: &str) -> bool {
    const ENVELOPE: [&str; 8] = [
        "before",
        "after",
        "source",
        "op",
        "ts_ms",
        "ts_us",
        "ts_ns",
        "transaction",
    ];
    ENVELOPE.contains(&field) || field.starts_with("__")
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
