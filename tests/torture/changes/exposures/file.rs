//! The connector's file, as an operator edits it.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

pub(super) const EXCLUDE_LIST: &str = "column.exclude.list";
pub(super) const MASK_LIST: &str = "column.mask.with.3.chars";
pub(super) const ACCEPT_LIST: &str = "column.rule.mismatch.accept.list";

pub(super) struct ConnectorFile {
    pub(super) path: PathBuf,
}

impl ConnectorFile {
    pub(super) fn read(&self) -> Value {
        serde_json::from_slice(&fs::read(&self.path).unwrap()).unwrap()
    }

    pub(super) fn write(&self, connector: &Value) {
        fs::write(&self.path, connector.to_string()).unwrap();
    }

    pub(super) fn set(&self, property: &str, value: &str) {
        let mut connector = self.read();
        connector["config"][property] = value.into();
        self.write(&connector);
    }

    /// Hides the column with this `schema.table.column`, except for a typo. That replaces the column's entry, if
    /// the file has one.
    pub(super) fn misspell(&self, path: &str) {
        let typo = format!("{path}x");
        for property in [MASK_LIST, EXCLUDE_LIST] {
            let mut entries = self.entries(property);
            if let Some(entry) = entries.iter_mut().find(|entry| *entry == path) {
                entry.clone_from(&typo);
                return self.set(property, &entries.join(","));
            }
        }
        let mut entries = self.entries(EXCLUDE_LIST);
        entries.push(typo);
        self.set(EXCLUDE_LIST, &entries.join(","));
    }

    fn entries(&self, property: &str) -> Vec<String> {
        let connector = self.read();
        let Some(list) = connector["config"][property].as_str() else {
            return Vec::new();
        };
        list.split(',').map(str::to_owned).collect()
    }
}

/// The value that a `/status` offers for the accept list.
pub(super) fn offered_accept_list(status: &Value) -> Option<String> {
    let text = status["verdict"].to_string();
    let (_, rest) = text.split_once(&format!("{ACCEPT_LIST}="))?;
    let value = rest.split([' ', '"', '`']).next()?;
    Some(value.trim_end_matches('.').to_owned())
}
