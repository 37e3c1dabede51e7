//! What is left to read of a table.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize, Serializer};

use super::window::{RowChange, Window};
use super::{Extent, Key, Range};
use crate::postgres::row::OwnedTuple;

/// The keys to read again are stored in each offset. Beyond this size, the scan starts over instead.
const MAX_MOVED_BYTES: usize = 64 << 10;

/// The progress through a table, as of a position between two streamed transactions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Scan {
    /// The key columns; empty until the table has been looked at.
    pub(crate) key: Vec<String>,
    /// See [`Plan::order`](super::Plan::order).
    order: String,
    /// The last key that was read, and the table's last key at the start. Later rows are streamed.
    cursor: Option<(Key, Key)>,
    pub(crate) has_reached_end: bool,
    /// Keys that rows have moved to without their TOAST values. The cursor may have passed them.
    moved: BTreeSet<Key>,
    /// The last chunk was read by cursor, so that it is the turn of `moved`.
    was_by_cursor: bool,
    pub(crate) rows: u64,
    /// How many of those rows `errors.tolerance=all` has skipped.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) skipped: u64,
    /// For [`Wanted::Keys`](super::Wanted::Keys): the keys that are left. Such a scan has no cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    named: Option<BTreeSet<Key>>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) deletes: u64,
    /// A rule or a transform hides a column of `key`, so the progress must stay out of the offset.
    #[serde(skip)]
    pub(crate) is_key_hidden: bool,
    /// What the offset has instead of such progress: the id under which a process keeps it in memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) memory_id: Option<String>,
}

/// What a chunk publishes.
pub(crate) struct Publishable {
    pub(crate) rows: Vec<OwnedTuple>,
    /// Named keys without a row.
    pub(crate) deletes: Vec<Key>,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl Scan {
    pub(crate) fn of_keys(keys: BTreeSet<Key>) -> Self {
        Self {
            named: Some(keys),
            ..Self::default()
        }
    }

    /// Continues with the named keys of another partition, and keeps the counts.
    pub(crate) fn continue_with(&mut self, keys: BTreeSet<Key>) {
        self.named = Some(keys);
    }

    /// Whether this named key is still to be read.
    pub(crate) fn awaits(&self, key: &Key) -> bool {
        self.named.as_ref().is_some_and(|named| named.contains(key))
    }

    /// Starts over if the cursor belongs to another key or order. Returns whether it was kept.
    pub(crate) fn use_key(&mut self, key: &[String], order: &str) -> bool {
        let is_same = self.key == key && self.order == order;
        if !is_same {
            self.key = key.to_vec();
            self.order = order.to_owned();
            self.restart();
        }
        is_same
    }

    /// Starts over if the key has become hidden or visible. Returns whether the progress was kept.
    pub(crate) fn use_hiding(&mut self, is_key_hidden: bool) -> bool {
        let is_same = self.is_key_hidden == is_key_hidden;
        if !is_same {
            self.is_key_hidden = is_key_hidden;
            self.restart();
        }
        is_same
    }

    /// Writes what the offset may have. With a hidden key, that is a scan which has not begun.
    pub(crate) fn serialize_for_offset<S: Serializer>(
        &self,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if !self.is_key_hidden {
            return self.serialize(serializer);
        }
        let not_begun = Self {
            memory_id: self.memory_id.clone(),
            ..Self::default()
        };
        not_begun.serialize(serializer)
    }

    /// An open window must be spoiled, too. Named keys do not depend on each other, so they only go on.
    pub(crate) fn restart(&mut self) {
        if self.named.is_some() {
            return;
        }
        *self = Self {
            key: std::mem::take(&mut self.key),
            order: std::mem::take(&mut self.order),
            is_key_hidden: self.is_key_hidden,
            ..Self::default()
        };
    }

    /// Restarts, and follows no change until the table has been looked at again.
    pub(crate) fn suspend(&mut self) {
        self.restart();
        self.key.clear();
    }

    /// What to read next; `None` once the table is complete.
    pub(crate) fn next_range(&self) -> Option<Range> {
        if let Some(named) = &self.named {
            return (!named.is_empty()).then(|| Range::Keys(named.iter().cloned().collect()));
        }
        match self.cursor.clone() {
            _ if !self.moved.is_empty() && (self.was_by_cursor || self.has_reached_end) => {
                Some(Range::Keys(self.moved.iter().cloned().collect()))
            }
            _ if self.has_reached_end => None,
            Some((after, last)) => Some(Range::Between(after, last)),
            None => Some(Range::Start),
        }
    }

    fn has_unread_rows(&self) -> bool {
        !self.has_reached_end && self.named.is_none()
    }

    /// Whether [`Scan::on_change`] has anything to do.
    pub(crate) fn is_affected_by(&self, change: &RowChange) -> bool {
        change.left().is_some_and(|key| self.moved.contains(key))
            || (self.has_unread_rows() && change.incomplete_arrival().is_some())
    }

    /// Follows a row that may escape the cursor. After the end, all other rows are in Kafka, so nothing is
    /// added and the scan completes. Returns `false` if the scan must restart.
    #[must_use]
    pub(crate) fn on_change(&mut self, change: &RowChange) -> bool {
        let was_moved = change.left().is_some_and(|key| self.moved.remove(key));
        let is_unread = was_moved || self.has_unread_rows();
        let Some(key) = change.incomplete_arrival().filter(|_| is_unread) else {
            return true;
        };
        self.moved.insert(key.clone());
        let parts = self.moved.iter().flatten();
        self.moved.len() == 1 || parts.map(|part| part.len() + 16).sum::<usize>() <= MAX_MOVED_BYTES
    }

    /// Closes a window between two transactions, after the stream has passed its LSN. Returns what to
    /// publish before any further change; `None` if the chunk must be read again.
    pub(crate) fn advance(&mut self, window: Window) -> Option<Publishable> {
        let (mut chunk, key) = window.close()?;
        if !self.moved.is_empty() {
            chunk.build_index(&key);
            for key in chunk.settled_keys() {
                self.moved.remove(key);
            }
        }
        let mut deletes = Vec::new();
        if let Some(named) = &mut self.named {
            chunk.build_index(&key);
            deletes.extend(chunk.absent_keys().cloned());
            deletes.sort();
            for key in chunk.settled_keys() {
                named.remove(key);
            }
        }
        self.deletes += deletes.len() as u64;
        self.was_by_cursor = !matches!(chunk.extent, Extent::Keys(_));
        match chunk.extent {
            Extent::Until(after, last) => self.cursor = Some((after, last)),
            Extent::End => {
                self.cursor = None;
                self.has_reached_end = true;
            }
            Extent::Keys(_) => {}
        }
        let rows = Vec::from_iter(chunk.states.into_iter().filter_map(|state| state.row));
        self.rows += rows.len() as u64;
        Some(Publishable { rows, deletes })
    }
}
