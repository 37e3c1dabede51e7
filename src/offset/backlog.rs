//! Keeps the waiting snapshots out of the part of the offset that changes with each chunk. No I/O.
//!
//! In a [split offset](super::split), the table state has their text in `walpost_snapshots_backlog`. The offset
//! record has the rest of `walpost_snapshots`, and two byte positions that join the texts. Any other offset has the
//! joined text.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::codec::names::{BACKLOG, CURSOR, INSERT_AT, WORK};

/// A part of the snapshot queue's text that many offsets share.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Backlog {
    pub(crate) text: Arc<str>,
    /// How many bytes at the start of `text` no longer belong to the queue.
    pub(crate) cursor: usize,
    /// The byte position in the rest of the queue's text at which the remainder belongs.
    pub(crate) insert_at: usize,
}

impl Backlog {
    /// Returns the queue's whole text. Invalid positions give an empty text, which its reader reports as invalid.
    pub(super) fn joined_with(&self, rest: &str) -> String {
        let parts = rest.split_at_checked(self.insert_at);
        match parts.zip(self.text.get(self.cursor..)) {
            Some(((before, after), remainder)) => [before, remainder, after].concat(),
            None => String::new(),
        }
    }

    pub(super) fn add_positions(&self, members: &mut Map<String, Value>) {
        members.insert(CURSOR.to_owned(), self.cursor.into());
        members.insert(INSERT_AT.to_owned(), self.insert_at.into());
    }

    pub(super) fn insert_into(&self, members: &mut Map<String, Value>) {
        if let Some(Value::String(work)) = members.get_mut(WORK) {
            *work = self.joined_with(work);
        }
    }

    /// Removes the backlog and its positions from the members of both records of a split offset.
    pub(super) fn take_from(members: &mut Map<String, Value>) -> Option<Self> {
        let text = Arc::from(members.shift_remove(BACKLOG)?.as_str()?);
        let [cursor, insert_at] = [CURSOR, INSERT_AT].map(|name| {
            let position = members.shift_remove(name).and_then(|it| it.as_u64());
            position
                .and_then(|it| usize::try_from(it).ok())
                .unwrap_or(usize::MAX)
        });
        Some(Self {
            text,
            cursor,
            insert_at,
        })
    }
}
