//! The rows of a transaction that were yielded before its end, because it exceeds the limit.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};

use foldhash::fast::RandomState;

use super::table::OutboxLayout;
use crate::postgres::row::{Cell, Tuple};

/// Bounds the memory, and the CPU time that a transaction without updates spends on keys.
const MAX_KEYS: usize = 250_000;

/// The hashes of their keys, which tell an update of such a row from an update of an older one.
#[derive(Debug, Default)]
pub(super) struct ReleasedRows {
    hasher: RandomState,
    /// Moved to `keys` only when an update arrives.
    recent: Vec<u64>,
    keys: HashSet<u64, RandomState>,
    /// Some keys are not known, so any update may concern a released row.
    is_incomplete: bool,
}

impl ReleasedRows {
    /// `old` has the values that an update leaves out of `new`.
    pub(super) fn add(&mut self, table: &OutboxLayout, new: Tuple<'_>, old: Option<Tuple<'_>>) {
        self.is_incomplete |= self.recent.len() + self.keys.len() >= MAX_KEYS;
        if !self.is_incomplete {
            self.recent.push(self.key_hash(table, new, old));
        }
    }

    /// An update may name its row by other columns from now on.
    pub(super) fn on_table_altered(&mut self) {
        self.is_incomplete = true;
    }

    pub(super) fn may_contain(&mut self, table: &OutboxLayout, row: Tuple<'_>) -> bool {
        self.keys.extend(self.recent.drain(..));
        self.is_incomplete || self.keys.contains(&self.key_hash(table, row, None))
    }

    fn key_hash(&self, table: &OutboxLayout, new: Tuple<'_>, old: Option<Tuple<'_>>) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        table.relation.oid.hash(&mut hasher);
        for position in &table.identity {
            match (new.cell(*position), old) {
                (Cell::Unchanged, Some(old)) => old.cell(*position).hash(&mut hasher),
                (cell, _) => cell.hash(&mut hasher),
            }
        }
        hasher.finish()
    }
}
