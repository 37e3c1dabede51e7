//! `replica.identity.autoset.values`.

use crate::config::problem::Findings;
use crate::config::settings::View;
use crate::config::validated::Pattern;
use crate::config::value;

const NAME: &str = "replica.identity.autoset.values";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplicaIdentity {
    Default,
    Full,
    Nothing,
    Index(String),
}

impl ReplicaIdentity {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let keyword = words.next()?.to_ascii_uppercase();
        match (keyword.as_str(), words.next(), words.next()) {
            ("DEFAULT", None, _) => Some(Self::Default),
            ("FULL", None, _) => Some(Self::Full),
            ("NOTHING", None, _) => Some(Self::Nothing),
            ("INDEX", Some(name), None) => Some(Self::Index(name.to_owned())),
            _ => None,
        }
    }
}

/// The identities to set, each with its expression for `schema.table`.
pub(super) fn read(view: &View<'_>, findings: &mut Findings) -> Vec<(Pattern, ReplicaIdentity)> {
    let mut identities = Vec::new();
    for entry in value::expressions(&view.text(NAME)) {
        let parts = entry.rsplit_once(':');
        let parts = parts.and_then(|(table, it)| Some((table.trim(), ReplicaIdentity::parse(it)?)));
        let Some((table, identity)) = parts.filter(|(table, _)| !table.is_empty()) else {
            let text = format!(
                "{entry:?} is not of the form schema.table:IDENTITY, with DEFAULT, FULL, NOTHING or \
                 INDEX name as the identity"
            );
            view.problem(NAME, text, findings);
            continue;
        };
        match Pattern::new(table) {
            Ok(pattern) => identities.push((pattern, identity)),
            Err(error) => {
                let text = format!("{entry:?} is not a Java regular expression: {error}");
                view.problem(NAME, text, findings);
            }
        }
    }
    identities
}

/// Rejects the property for a connector without change events.
pub(super) fn reject(view: &View<'_>, findings: &mut Findings) {
    if view.optional(NAME).is_some() {
        let text = "is not supported without change.events=true: an outbox needs no particular replica identity";
        view.problem(NAME, text, findings);
    }
}
