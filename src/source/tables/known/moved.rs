//! Carries outdated topics over a move to another cluster or database, where only the names of their tables hold.
//!
//! The topics that a table has had before are forgotten, and a migration during the move goes unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use super::KnownTables;
use super::all_types::AllTypes;
use super::published::Parent;
use crate::common::table::Oid;
use crate::observability::MarkCause;
use crate::source::tables::listing::CapturedTables;

impl KnownTables {
    /// Returns what remains of this state in another database.
    pub(crate) fn in_other_database(&self) -> Self {
        let mut labels: BTreeMap<Oid, String> = self
            .published
            .all()
            .map(|table| (table.oid, table.name.to_string()))
            .collect();
        labels.extend(self.published.labels());
        let mut moved = self.moved.clone();
        for (oid, label) in labels {
            if self.is_marked(oid) {
                moved.entry(label).or_default().extend(self.causes(oid));
            }
        }
        Self {
            moved,
            all_types: self.all_types.as_ref().map(|_| AllTypes::default()),
            ..Self::default()
        }
    }

    /// Gives the outdated topics from another database to the `captured` tables that have their names.
    pub(crate) fn assign_moved_topics(&mut self, captured: &CapturedTables) {
        for table in &captured.tables {
            if table.has_change_events
                && let Some(causes) = self.moved.remove(&table.label)
            {
                self.raise_moved(table.origin.oid, causes);
            }
        }
        for root in &captured.partitioned {
            if let Some(causes) = self.moved.remove(&root.label) {
                self.raise_moved(root.oid, causes);
                // The names of its former partitions are gone, so no comparison may vouch for their topics.
                let parent = Parent::Root(root.oid, root.label.clone());
                self.published.forgotten.insert(parent);
            }
        }
    }

    fn raise_moved(&mut self, oid: Oid, causes: BTreeSet<MarkCause>) {
        for cause in causes {
            self.raise(oid, cause, 0);
        }
        // Whether the table hid a column before its migration is unknown here, so no automatic snapshot may follow.
        self.note_queued_snapshot(oid);
        self.doubts.end(oid);
    }
}
