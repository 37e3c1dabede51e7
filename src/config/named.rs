//! The entries of a connector's properties that name schemas, tables or columns.

use std::sync::Arc;

use super::properties::naming::{self, Object, Syntax};
use super::settings::Settings;
use super::{ChangeEvents, value};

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
        let (texts, matching) = split(&setting.value, naming.syntax, change_events);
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
