//! What has happened to a table's columns, beyond their names and types.

use std::collections::BTreeSet;

use super::KnownTables;
use super::facts::StoredTable;
use super::key_history::KeyHistory;
use crate::common::table::Oid;
use crate::observability::MarkKind;
use crate::source::tables::listing::{CapturedTable, ColumnState, TableStamps};

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ColumnHistory {
    pub(crate) stamps: TableStamps,
    /// The numbers of the columns that have appeared beside a hidden one since the last snapshot that corrected the
    /// topic, and that no setting has by their exact names. Each may be a copy of hidden values.
    pub(crate) unreviewed: BTreeSet<u16>,
    /// `None` if no unique index has the columns of the record key.
    pub(crate) key: Option<KeyHistory>,
}

impl KnownTables {
    /// Stores the history of `table`, whose definition and marks are up to date. `earlier` is its previous definition.
    pub(crate) fn follow_columns(
        &mut self,
        table: &CapturedTable,
        earlier: Option<&StoredTable>,
        key: Option<KeyHistory>,
    ) {
        let oid = table.origin.oid;
        let definition = &table.definition;
        let hides_columns =
            definition.hides_columns || earlier.is_some_and(|stored| stored.hides_columns);
        let history = earlier.and_then(|stored| stored.history.as_ref());
        // Without a history, any column can be the one that has left the stale values.
        let is_any_new = history.is_none() && self.has_mark(oid, MarkKind::StaleValues);
        let mut unreviewed = BTreeSet::new();
        for column in definition.columns.iter().filter(|column| column.is_unnamed) {
            let number = column.number.unsigned_abs();
            let is_new = is_any_new || earlier.is_some_and(|stored| !was_sent(stored, column));
            if (hides_columns && is_new)
                || history.is_some_and(|history| history.unreviewed.contains(&number))
            {
                unreviewed.insert(number);
            }
        }
        self.entry(oid).definition.get_or_insert_default().history = Some(ColumnHistory {
            stamps: definition.stamps.clone(),
            unreviewed,
            key,
        });
    }

    /// See [`ColumnHistory::unreviewed`].
    pub(crate) fn unreviewed_columns(&self, oid: Oid) -> impl Iterator<Item = u16> {
        self.definition(oid)
            .and_then(|stored| stored.history.as_ref())
            .into_iter()
            .flat_map(|history| history.unreviewed.iter().copied())
    }

    /// Call this after a snapshot of the whole table, which has published all values of those columns.
    pub(super) fn forget_unreviewed_columns(&mut self, oid: Oid) {
        if let Some(stored) = &mut self.entry(oid).definition
            && let Some(history) = &mut stored.history
        {
            history.unreviewed.clear();
        }
    }
}

fn was_sent(stored: &StoredTable, column: &ColumnState) -> bool {
    let position = usize::from(column.number.unsigned_abs()) - 1;
    stored
        .columns
        .get(position)
        .is_some_and(|fact| fact.is_sent())
}
