//! Everything that only a source of change events reports, with its members in `/status` and its
//! metrics: counts by operation, incremental snapshots, and tables that may differ from their
//! topics.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize};

use super::marks::MarkStatus;
use super::role::SlotRole;
use crate::common::diagnostic::Diagnostic;
use crate::common::log::LogCode;
use crate::observability::metrics::exposition::Sample;
use crate::observability::metrics::series::Series;
use crate::observability::reports::{SnapshotView, State};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SnapshotPhase {
    Queued,
    Running,
    /// The incremental snapshot is held up, and continues automatically once the cause is gone.
    Waiting,
    /// Kafka has all rows of the incremental snapshot, and the stored offset records that.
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

/// The progress of a table's current or last incremental snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TableSnapshot {
    pub(crate) table: String,
    pub(crate) state: SnapshotPhase,
    pub(crate) rows: u64,
    /// The number of deletes that the snapshot has published for requested keys that have no row.
    #[serde(default)]
    pub(crate) deletes: u64,
    pub(crate) estimated_rows: Option<u64>,
    /// Why the incremental snapshot is waiting or has failed.
    pub(crate) cause: Option<String>,
    /// The parts of that cause. The offset does not store them.
    #[serde(skip)]
    pub(crate) cause_parts: Option<Diagnostic>,
    /// The code of the error for which the incremental snapshot is waiting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause_code: Option<LogCode>,
    /// How long the queries of the incremental snapshot have been failing.
    pub(crate) waiting_seconds: Option<f64>,
}

/// The progress of the tables that `snapshot.method=incremental` reads while streaming.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct InitialLoad {
    /// `Failed` once the load has ended with `tables_failed` above 0.
    pub(crate) state: SnapshotPhase,
    pub(crate) tables: usize,
    pub(crate) tables_done: usize,
    /// The number of tables whose snapshots have failed or were stopped.
    pub(crate) tables_failed: usize,
    pub(crate) rows: u64,
    pub(crate) estimated_rows: Option<u64>,
}

impl InitialLoad {
    /// Returns an unfinished initial load in the form of a transactional snapshot, so that both
    /// have the same metrics and words. The rate is not measured, and neither has it.
    pub(crate) fn progress(&self) -> Option<SnapshotView> {
        (!self.state.has_ended()).then_some(SnapshotView {
            rows: self.rows,
            estimated_rows: self.estimated_rows,
            tables_done: self.tables_done,
            tables: self.tables,
            rows_per_second: 0.0,
        })
    }
}

#[derive(Debug, Default)]
pub(in crate::observability) struct ChangeEventReports {
    /// The number of acknowledged records by operation, such as `create`. The map is empty unless
    /// the connector publishes change events.
    pub(in crate::observability) operations: BTreeMap<&'static str, u64>,
    pub(in crate::observability) tables: Vec<TableSnapshot>,
    pub(in crate::observability) load: Option<InitialLoad>,
    pub(in crate::observability) is_listing_tables: bool,
    pub(in crate::observability) marks: MarkStatus,
    /// A reference to the [`StreamingGuard`], which is alive while the connector streams.
    stream: Weak<()>,
}

/// Tells the status that a stream of change events is running. Once the guard is dropped,
/// unfinished incremental snapshots are shown as waiting.
#[derive(Debug, Default)]
pub(crate) struct StreamingGuard(Arc<()>);

/// The members in `/status` that only a source of change events has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ChangeEventStatus {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) operations: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) incremental_snapshots: Vec<TableSnapshot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) initial_load: Option<InitialLoad>,
    /// Whether the stream has yet to list its tables for the first time, which may queue further snapshots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_listing_tables: bool,
    #[serde(flatten)]
    pub(crate) marks: MarkStatus,
}

impl ChangeEventStatus {
    pub(in crate::observability) fn new(reports: &ChangeEventReports, state: &State) -> Self {
        let operations = reports.operations.clone();
        Self {
            operations: operations
                .into_iter()
                .map(|(operation, count)| (operation.to_owned(), count))
                .collect(),
            incremental_snapshots: reports.table_snapshots(state),
            initial_load: reports.initial_load(state),
            is_listing_tables: reports.is_listing_tables && matches!(state, State::Streaming),
            marks: reports.marks(state),
        }
    }
}

impl ChangeEventReports {
    pub(in crate::observability) fn start_stream(&mut self) -> StreamingGuard {
        let guard = StreamingGuard::default();
        self.stream = Arc::downgrade(&guard.0);
        guard
    }

    /// Returns the tables that may differ from their topics, and the last comparison. A standby
    /// reports neither, because the active process may have changed them.
    fn marks(&self, state: &State) -> MarkStatus {
        if matches!(SlotRole::of(state), SlotRole::Standby) {
            return MarkStatus::default();
        }
        self.marks.clone()
    }

    pub(in crate::observability) fn is_loading(&self) -> bool {
        self.load.as_ref().is_some_and(|it| !it.state.has_ended())
    }

    /// Returns the progress of the initial load. A standby reports none.
    fn initial_load(&self, state: &State) -> Option<InitialLoad> {
        if matches!(SlotRole::of(state), SlotRole::Standby) {
            return None;
        }
        let mut load = self.load.clone()?;
        if self.stream.strong_count() == 0 && !load.state.has_ended() {
            load.state = SnapshotPhase::Waiting;
        }
        Some(load)
    }

    pub(in crate::observability) fn load_progress(&self, state: &State) -> Option<SnapshotView> {
        self.initial_load(state)?.progress()
    }

    /// Returns the progress of each table's incremental snapshot. A standby reports none, because
    /// what it knew as the active process is outdated.
    fn table_snapshots(&self, state: &State) -> Vec<TableSnapshot> {
        if matches!(SlotRole::of(state), SlotRole::Standby) {
            return Vec::new();
        }
        let mut tables = self.tables.clone();
        if self.stream.strong_count() == 0 {
            for table in tables.iter_mut().filter(|it| !it.state.has_ended()) {
                table.state = SnapshotPhase::Waiting;
                table.cause = Some("the connector is not streaming".to_owned());
            }
        }
        tables
    }
}

impl Series<'_> {
    pub(in crate::observability) fn change_events(
        &mut self,
        reports: &ChangeEventReports,
        state: &State,
    ) {
        self.operations(reports);
        self.incremental_snapshots(reports, state);
        self.marks(reports, state);
    }

    fn operations(&mut self, reports: &ChangeEventReports) {
        for (operation, count) in &reports.operations {
            self.counter(
                "walpost_change_events",
                "Records of change events that Kafka acknowledged, by operation",
                Some(("operation", operation)),
                *count,
            );
        }
    }

    fn incremental_snapshots(&mut self, reports: &ChangeEventReports, state: &State) {
        for snapshot in reports.table_snapshots(state) {
            let table = Some(("table", snapshot.table.as_str()));
            self.gauge(
                "walpost_incremental_snapshot_rows",
                "Rows that the table's current or last incremental snapshot has published",
                table,
                Some(snapshot.rows),
            );
            self.gauge(
                "walpost_incremental_snapshot_estimated_rows",
                "Rows that the incremental snapshot will read, by the server's statistics",
                table,
                snapshot.estimated_rows,
            );
            let labels = vec![
                ("connector", self.connector.to_owned()),
                ("table", snapshot.table),
                ("state", snapshot.state.label().to_owned()),
            ];
            self.families.add(
                "walpost_incremental_snapshot_state",
                "1 for the state of the table's current or last incremental snapshot",
                labels,
                Sample::Gauge(1_u64.into()),
            );
        }
    }

    fn marks(&mut self, reports: &ChangeEventReports, state: &State) {
        self.gauge(
            "walpost_marked_tables",
            "Tables whose change events may differ from their rows after a migration or a truncate",
            None,
            Some(reports.marks(state).marked_tables.len() as u64),
        );
    }
}
