//! The results of incremental snapshots that the offset does not store.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::observability::{SnapshotPhase, TableSnapshot};

/// A connector's completed and stopped incremental snapshots, kept in memory so that the status still lists them
/// after the connector restarts. The offset stores the unfinished and the failed snapshots. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(crate) struct FinishedSnapshots(Arc<Mutex<Vec<TableSnapshot>>>);

impl FinishedSnapshots {
    /// Replaces the list of finished snapshots with the completed and stopped ones among `snapshots`.
    pub(super) fn update(&self, snapshots: &[TableSnapshot]) {
        let finished = snapshots
            .iter()
            .filter(|it| matches!(it.state, SnapshotPhase::Completed | SnapshotPhase::Stopped));
        *self.0.lock() = finished.cloned().collect();
    }

    pub(super) fn list(&self) -> Vec<TableSnapshot> {
        self.0.lock().clone()
    }
}
