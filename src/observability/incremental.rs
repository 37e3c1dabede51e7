//! Incremental snapshots: each table's progress, and the way of a request to the running connector.

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::board::Board;
use super::status::Role;
use super::telemetry::Reporter;
use super::{ComparisonResult, MarkStatus, MarkedTable, Observability, TableVersion, Telemetry};
use crate::common::record::Record;
use crate::config::SnapshotRequest;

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

/// The tables that a request was applied to, once that is stored with the offset.
#[derive(Debug, Default, Serialize)]
pub(crate) struct SnapshotReceipt {
    pub(crate) tables: Vec<String>,
    /// The tables that are unknown or have no usable key, each as `table: cause`.
    pub(crate) refused: Vec<String>,
    /// After a comparison: the tables that are still marked.
    pub(crate) marked: Vec<MarkedTable>,
}

/// What a client asks of a stream of change events.
#[derive(Debug)]
pub(crate) enum StreamRequest {
    Snapshot(SnapshotRequest),
    /// Removes the warning that topics may differ from their tables; with an id, only if it still has that id.
    /// Without an id, it also dismisses all marks.
    ClearDrift(Option<String>),
    /// Clears the marks of the tables that match.
    DismissMarks(SnapshotRequest),
    Comparison(ComparisonResult),
    DeleteOldKeys(OldKeyDeletion),
}

/// The old keys of one topic, as a comparison in the connector's own process has found them.
#[derive(Debug)]
pub(crate) struct OldKeyDeletion {
    /// The table, or its merged partitions.
    pub(crate) tables: Vec<TableVersion>,
    pub(crate) has_several_partitions: bool,
    /// The snapshot starts once this channel is closed.
    pub(crate) tombstones: mpsc::Receiver<Record<'static>>,
}

pub(crate) type StreamCall = (StreamRequest, oneshot::Sender<SnapshotReceipt>);

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    tables: Vec<TableSnapshot>,
    marks: MarkStatus,
    /// Closed while the connector does not stream.
    calls: Option<mpsc::Sender<StreamCall>>,
}

impl Snapshots {
    fn open_calls(&self) -> Option<&mpsc::Sender<StreamCall>> {
        self.calls.as_ref().filter(|calls| !calls.is_closed())
    }
}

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
        if snapshots.open_calls().is_none() {
            for table in tables.iter_mut().filter(|it| !it.state.has_ended()) {
                table.state = SnapshotPhase::Waiting;
                table.cause = Some("the connector is not streaming".to_owned());
            }
        }
        tables
    }
}

impl Telemetry {
    /// The stream takes requests until it drops the receiver. Also returns the snapshots that have ended
    /// without a failure; the offset has the others.
    pub(crate) fn accept_snapshots(&self) -> (mpsc::Receiver<StreamCall>, Vec<TableSnapshot>) {
        let (sender, receiver) = mpsc::channel(16);
        let mut snapshots = self.reporter.snapshots();
        snapshots.calls = Some(sender);
        let ended = snapshots
            .tables
            .iter()
            .filter(|it| matches!(it.state, SnapshotPhase::Completed | SnapshotPhase::Stopped));
        (receiver, ended.cloned().collect())
    }

    pub(crate) fn marks(&self, marks: MarkStatus) {
        self.reporter.snapshots().marks = marks;
    }

    pub(crate) fn table_snapshots(&self, tables: Vec<TableSnapshot>) {
        self.reporter.snapshots().tables = tables;
    }
}

impl Observability {
    /// `None` unless this process streams the change events of connector `name`.
    pub(crate) fn snapshot_calls(&self, name: &str) -> Option<mpsc::Sender<StreamCall>> {
        let reporters = self.connectors();
        let mut own = reporters.iter().filter(|it| it.about.name == name);
        own.find_map(|reporter| reporter.snapshots().open_calls().cloned())
    }
}
