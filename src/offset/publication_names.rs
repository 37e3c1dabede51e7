//! The publications that a connector has read. A slot does not record them.

use serde_json::{Map, Value};

const CURRENT: &str = "walpost_publication";
const PREVIOUS: &str = "walpost_previous_publication";

/// The current and the previous publication that an offset names. Debezium's offsets, and those of
/// earlier releases, name neither.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PublicationNames {
    /// The publication from which the connector was streaming when it stored the offset.
    pub(crate) current: Option<String>,
    /// The publication before the last change of `publication.name`. A transaction that was open
    /// during the change may still need it.
    pub(crate) previous: Option<String>,
}

impl PublicationNames {
    pub(super) fn recalled(members: Option<&Map<String, Value>>) -> Self {
        let text = |name: &str| Some(members?.get(name)?.as_str()?.to_owned());
        Self {
            current: text(CURRENT),
            previous: text(PREVIOUS),
        }
    }

    pub(super) fn switch_to(&mut self, name: &str) {
        if self.current.as_deref() != Some(name) {
            self.previous = self.current.replace(name.to_owned());
        }
    }

    pub(super) fn add_to_offset(&self, members: &mut Map<String, Value>) {
        for (member, name) in [(CURRENT, &self.current), (PREVIOUS, &self.previous)] {
            if let Some(name) = name {
                members.insert(member.to_owned(), name.as_str().into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_previous_name_outlasts_restarts() {
        let mut members = Map::new();
        for name in ["first", "second", "second"] {
            let mut names = PublicationNames::recalled(Some(&members));
            names.switch_to(name);
            names.add_to_offset(&mut members);
        }
        assert_eq!(
            Value::Object(members),
            json!({"walpost_publication": "second", "walpost_previous_publication": "first"})
        );
    }
}
