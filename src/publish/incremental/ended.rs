//! The result of each table's last snapshot, indexed so that a checkpoint visits only the new and the failed ones.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use crate::common::table::Oid;
use crate::observability::{SnapshotPhase, TableSnapshot};

/// The result of a table's last snapshot, combined with any earlier failure that the snapshot did not make up for.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct EndedSnapshot {
    pub(super) view: TableSnapshot,
    /// The OID of the snapshot's table. `None` if only the name identifies the table, as for a snapshot of named
    /// keys or in the offset of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) oid: Option<Oid>,
    /// Whether the snapshot has failed in a way that only a snapshot of the whole table makes up for.
    pub(super) needs_all_rows: bool,
    /// The number of the checkpoint that records the snapshot's end; `None` until that checkpoint is taken.
    #[serde(skip)]
    pub(super) recorded: Option<u64>,
    /// Whether the snapshot has published all rows of its table, and has ended in the present stream.
    #[serde(skip)]
    pub(super) is_whole: bool,
    /// Whether the status omits this result, because the initial load counts it.
    #[serde(skip)]
    pub(super) is_unlisted: bool,
}

impl EndedSnapshot {
    pub(super) fn has_failed(&self) -> bool {
        self.view.state == SnapshotPhase::Failed
    }
}

#[derive(Default)]
pub(super) struct EndedSnapshots {
    /// Ids ascend in the order in which the snapshots have ended.
    by_id: BTreeMap<u64, EndedSnapshot>,
    by_table: HashMap<String, u64>,
    failed: BTreeSet<u64>,
}

impl EndedSnapshots {
    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the results, oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &EndedSnapshot> {
        self.by_id.values()
    }

    pub(super) fn get(&self, table: &str) -> Option<&EndedSnapshot> {
        self.by_id.get(self.by_table.get(table)?)
    }

    /// Adds a result, unless its table has one.
    pub(super) fn push(&mut self, ended: EndedSnapshot) {
        if self.get(&ended.view.table).is_some() {
            return;
        }
        let id = self.by_id.last_key_value().map_or(0, |(id, _)| id + 1);
        if ended.has_failed() {
            self.failed.insert(id);
        }
        self.by_table.insert(ended.view.table.clone(), id);
        self.by_id.insert(id, ended);
    }

    pub(super) fn remove(&mut self, table: &str) -> Option<EndedSnapshot> {
        let id = self.by_table.remove(table)?;
        self.failed.remove(&id);
        self.by_id.remove(&id)
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut EndedSnapshot> {
        self.by_id.values_mut().next_back()
    }

    pub(super) fn newest_failures(&self, limit: usize) -> Vec<EndedSnapshot> {
        let ids = self.failed.iter().rev().take(limit);
        ids.map(|id| self.by_id[id].clone()).collect()
    }

    /// Calls `update` for each failed snapshot, whose state it may change.
    pub(super) fn update_failures(&mut self, mut update: impl FnMut(&mut EndedSnapshot)) {
        self.failed.retain(|id| {
            let Some(ended) = self.by_id.get_mut(id) else {
                return false;
            };
            update(ended);
            ended.has_failed()
        });
    }

    /// Notes that the checkpoint `number` records the results since the previous checkpoint.
    pub(super) fn on_checkpoint(&mut self, number: u64) {
        let newest_first = self.by_id.values_mut().rev();
        for ended in newest_first.take_while(|it| it.recorded.is_none()) {
            ended.recorded = Some(number);
        }
    }
}
