//! An offset that is about to be written. It shares the texts that grow with the tables, so that a
//! commit need not copy them.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::backlog::Backlog;
use super::codec::names::{HIDDEN_NAMES, KNOWN, LOST_ROOTS, TABLES, TOPICS, WORK};

/// The name and the text of a member that grows with the tables.
pub(super) type SharedMember = (&'static str, Arc<str>);

#[derive(Debug, Clone, Default)]
pub(super) struct Draft {
    /// A shared member is null here, which keeps its place in the order.
    pub(super) members: Map<String, Value>,
    shared: Vec<SharedMember>,
    /// See [`SnapshotMembers::backlog`](super::SnapshotMembers::backlog).
    pub(super) backlog: Option<Backlog>,
}

impl Draft {
    /// Adds or replaces a member that grows with the tables.
    pub(super) fn share(&mut self, name: &'static str, text: Arc<str>) {
        self.members.insert(name.to_owned(), Value::Null);
        self.shared.retain(|(other, _)| *other != name);
        self.shared.push((name, text));
    }

    pub(super) fn shared(&self) -> &[SharedMember] {
        &self.shared
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.members.shift_remove(name);
        self.shared.retain(|(other, _)| *other != name);
    }

    pub(super) fn into_members(mut self) -> Map<String, Value> {
        for (name, text) in self.shared {
            self.members.insert(name.to_owned(), Value::from(&*text));
        }
        if let Some(backlog) = self.backlog {
            backlog.insert_into(&mut self.members);
        }
        self.members
    }

    /// The value of a record with the whole offset.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        Value::Object(self.into_members()).to_string().into_bytes()
    }
}

impl From<Map<String, Value>> for Draft {
    fn from(members: Map<String, Value>) -> Self {
        let mut draft = Self {
            members,
            shared: Vec::new(),
            backlog: None,
        };
        for name in [TABLES, LOST_ROOTS, WORK, KNOWN, HIDDEN_NAMES, TOPICS] {
            if let Some(Value::String(text)) = draft.members.get(name) {
                let text = Arc::from(text.as_str());
                draft.share(name, text);
            }
        }
        draft
    }
}
