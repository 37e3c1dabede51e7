//! `change.events`, and the options that only change events have.

use super::problem::Findings;
use super::properties::{CONNECTOR, OWN};
use super::settings::{Settings, View};
use super::validated::Pattern;
use super::value;

/// The options of a connector that publishes whatever no router takes as a change event.
#[derive(Debug, Clone)]
pub(crate) struct ChangeEvents {
    /// `message.key.columns`, as expressions for `schema.table.column` in the order of the key.
    pub(crate) key_columns: Vec<Pattern>,
    /// `tombstones.on.delete`.
    pub(crate) tombstones: bool,
    /// `skip.messages.without.change`.
    pub(crate) skips_unchanged: bool,
}

impl ChangeEvents {
    pub(super) fn is_enabled(settings: &Settings) -> bool {
        settings.view("", &OWN).flag("change.events")
    }

    pub(super) fn read(settings: &Settings, findings: &mut Findings) -> Option<Self> {
        let view = settings.view("", &CONNECTOR);
        Self::is_enabled(settings).then(|| Self {
            key_columns: key_columns(&view, findings),
            tombstones: view.flag("tombstones.on.delete"),
            skips_unchanged: view.flag("skip.messages.without.change"),
        })
    }
}

fn key_columns(view: &View<'_>, findings: &mut Findings) -> Vec<Pattern> {
    const NAME: &str = "message.key.columns";
    let mut patterns = Vec::new();
    let text = view.text(NAME);
    for entry in text.split(';').map(str::trim).filter(|it| !it.is_empty()) {
        let parts = entry.rsplit_once(':');
        let parts = parts.map(|(table, columns)| (table.trim(), value::list(columns)));
        let Some((table, columns)) = parts.filter(|it| !it.0.is_empty() && !it.1.is_empty()) else {
            let text = format!("{entry:?} is not of the form schema.table:column,column");
            view.problem(NAME, text, findings);
            continue;
        };
        for column in columns {
            match Pattern::new(&format!("{table}.{column}")) {
                Ok(pattern) => patterns.push(pattern),
                Err(error) => {
                    let text = format!("{entry:?} is not a Java regular expression: {error}");
                    view.problem(NAME, text, findings);
                }
            }
        }
    }
    patterns
}
