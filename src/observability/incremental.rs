//! Incremental snapshots: each table's progress, and the way of a request to the running connector.

use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize};

use super::board::Board;
use super::status::Role;
use super::telemetry::Reporter;
use super::{MarkStatus, Telemetry};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SnapshotPhase {
    Queued,
    Running,
    /// It goes on by itself once its cause is gone.
    Waiting,
    /// Kafka has all rows, and the offset says so.
    Completed,
    Stopped,
    Failed,
}

impl SnapshotPhase {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Completed => "completed",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
        }
    }

    pub(crate) fn has_ended(self) -> bool {
        matches!(self, Self::Completed | Self::Stopped | Self::Failed)
    }
}

/// The current or last snapshot of a table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TableSnapshot {
    pub(crate) table: String,
    pub(crate) state: SnapshotPhase,
    pub(crate) rows: u64,
    /// Of named keys without a row.
    #[serde(default)]
    pub(crate) deletes: u64,
    pub(crate) estimated_rows: Option<u64>,
    /// Why it waits or has failed.
    pub(crate) cause: Option<String>,
    /// For how long its queries have failed.
    pub(crate) waiting_seconds: Option<f64>,
}

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    tables: Vec<TableSnapshot>,
    marks: MarkStatus,
    /// A reference to the [`StreamingGuard`], which is alive while the connector streams.
    stream: Weak<()>,
}

/// Tells the status that a stream of change events is running. Once the guard is dropped,
/// unfinished incremental snapshots are shown as waiting.
#[derive(Debug, Default)]
pub(crate) struct StreamingGuard(Arc<()>);

impl Reporter {
    /// A standby has none, because the active process may have cleared them.
    pub(super) fn marks(&self, board: &Board) -> MarkStatus {
        if matches!(Role::of(board.current_state()), Role::Standby) {
            return MarkStatus::default();
        }
        self.snapshots().marks.clone()
    }

    /// A standby has none: what it knew as the active process is outdated.
    pub(super) fn table_snapshots(&self, board: &Board) -> Vec<TableSnapshot> {
        if matches!(Role::of(board.current_state()), Role::Standby) {
            return Vec::new();
        }
        let snapshots = self.snapshots();
        let mut tables = snapshots.tables.clone();
        if snapshots.stream.strong_count() == 0 {
            for table in tables.iter_mut().filter(|it| !it.state.has_ended()) {
                table.state = SnapshotPhase::Waiting;
                table.cause = Some("the connector is not streaming".to_owned());
            }
        }
        tables
    }
}

impl Telemetry {
    /// Reports that the connector streams change events, until the returned guard is dropped.
    pub(crate) fn streams_changes(&self) -> StreamingGuard {
        let guard = StreamingGuard::default();
        self.reporter.snapshots().stream = Arc::downgrade(&guard.0);
        guard
    }

    /// Returns the completed and stopped incremental snapshots that earlier streams have reported,
    /// so that a new stream can keep listing them. The stored offset has all other snapshots.
    pub(crate) fn ended_snapshots(&self) -> Vec<TableSnapshot> {
        let mut tables = self.reporter.snapshots().tables.clone();
        tables.retain(|it| matches!(it.state, SnapshotPhase::Completed | SnapshotPhase::Stopped));
        tables
    }

    pub(crate) fn marks(&self, marks: MarkStatus) {
        self.reporter.snapshots().marks = marks;
    }

    pub(crate) fn table_snapshots(&self, tables: Vec<TableSnapshot>) {
        self.reporter.snapshots().tables = tables;
    }
}
