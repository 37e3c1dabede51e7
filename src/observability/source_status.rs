//! The members of `/status` that describe a source connector.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::board::Board;
use super::clock::Now;
use super::comparisons::{Recoveries, VerificationStatus};
use super::marking::MarkingStatus;
use super::proof::{LossCauseStatus, list_causes};
use super::reports::SnapshotView;
use super::source_board::{Lag, SourceBoard, Stage};
use super::telemetry::Reporter;
use crate::common::lsn::Lsn;

/// The members of a source connector in `/status`. A reconciliation has them too, mostly empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceStatus {
    #[serde(skip_deserializing)]
    positions: BTreeMap<&'static str, Option<Position>>,
    pub(crate) lag: BTreeMap<String, Lag>,
    pub(crate) slot: Option<SlotStatus>,
    #[serde(skip_deserializing)]
    queue: QueueStatus,
    pub(crate) snapshot: Option<SnapshotStatus>,
    #[serde(skip_deserializing)]
    renamed_tables: usize,
    pub(crate) recoveries: Option<Recoveries>,
    pub(crate) verification: Option<VerificationStatus>,
    pub(crate) loss_causes: Vec<LossCauseStatus>,
    pub(crate) marking: Option<MarkingStatus>,
}

#[derive(Debug, Clone, Serialize)]
struct Position {
    lsn: String,
    bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SlotStatus {
    #[serde(skip_deserializing)]
    name: String,
    pub(crate) wal_status: Option<String>,
    pub(crate) retained_bytes: Option<u64>,
    #[serde(skip_deserializing)]
    safe_wal_bytes: Option<i64>,
    pub(crate) limit_bytes: Option<u64>,
    pub(crate) seconds_to_limit: Option<u64>,
    #[serde(skip_deserializing)]
    inactive_seconds: Option<u64>,
    #[serde(skip_deserializing)]
    invalidation_reason: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize)]
struct QueueStatus {
    records: usize,
    bytes: usize,
    fill_ratio: f64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SnapshotStatus {
    pub(crate) rows: u64,
    pub(crate) estimated_rows: Option<u64>,
    #[serde(skip_deserializing)]
    tables_done: usize,
    #[serde(skip_deserializing)]
    tables: usize,
    #[serde(skip_deserializing)]
    rows_per_second: f64,
}

impl SourceStatus {
    pub(super) fn new(reporter: &Reporter, board: &Board, now: Now) -> Self {
        let Some(slot) = &reporter.about.slot else {
            return Self::default();
        };
        let source = &board.source;
        let comparisons = reporter.source.comparisons();
        let lag = Stage::ALL.map(|stage| (stage.label().to_owned(), source.lag(stage, now)));
        Self {
            positions: positions(source, now),
            lag: BTreeMap::from(lag),
            slot: Some(SlotStatus::new(slot, source, now)),
            queue: QueueStatus::new(source),
            snapshot: source.snapshot_now().map(SnapshotStatus::from),
            renamed_tables: source.renamed_tables,
            recoveries: Some(comparisons.recoveries.clone()),
            verification: comparisons.verification(board.current_state(), now),
            loss_causes: list_causes(&comparisons.all_loss_causes(), now),
            marking: comparisons.marking.as_ref().map(|it| it.status(now)),
        }
    }

    /// Whether `/status` omits the members of a source, because the connector is a sink.
    pub(super) fn is_absent(&self) -> bool {
        self.slot.is_none()
    }

    /// The number of missing events and some of their ids, if any is known to be missing.
    pub(crate) fn missing(&self) -> Option<(u64, &[String])> {
        let verification = self.verification.as_ref()?;
        let events = verification.missing_events.filter(|events| *events > 0)?;
        Some((events, &verification.missing_ids))
    }

    /// Returns how far Kafka's acknowledgements are behind the WAL of Postgres.
    pub(crate) fn delivered_lag(&self) -> Lag {
        let lag = self.lag.get(Stage::Delivered.label());
        lag.copied().unwrap_or_default()
    }
}

impl SlotStatus {
    fn new(name: &str, board: &SourceBoard, now: Now) -> Self {
        let sample = board.fresh_sample(now);
        Self {
            name: name.to_owned(),
            wal_status: sample.and_then(|sample| sample.wal_status.clone()),
            retained_bytes: sample.and_then(|sample| sample.retained_bytes),
            safe_wal_bytes: sample.and_then(|sample| sample.safe_wal_size),
            limit_bytes: sample.and_then(|sample| sample.limit_bytes),
            seconds_to_limit: sample.and_then(|sample| sample.seconds_to_limit),
            inactive_seconds: sample.and_then(|sample| sample.inactive_seconds),
            invalidation_reason: sample.and_then(|sample| sample.invalidation_reason.clone()),
        }
    }
}

impl QueueStatus {
    fn new(board: &SourceBoard) -> Self {
        let queue = board.queue_now();
        Self {
            records: queue.records,
            bytes: queue.bytes,
            fill_ratio: queue.fill_ratio,
        }
    }
}

impl From<SnapshotView> for SnapshotStatus {
    fn from(view: SnapshotView) -> Self {
        Self {
            rows: view.rows,
            estimated_rows: view.estimated_rows,
            tables_done: view.tables_done,
            tables: view.tables,
            rows_per_second: view.rows_per_second,
        }
    }
}

impl From<Lsn> for Position {
    fn from(lsn: Lsn) -> Self {
        Self {
            lsn: lsn.to_string(),
            bytes: lsn.as_u64(),
        }
    }
}

fn positions(board: &SourceBoard, now: Now) -> BTreeMap<&'static str, Option<Position>> {
    let server = ("server", board.server_position(now).map(Position::from));
    let stages = Stage::ALL.into_iter().map(|stage| {
        (
            stage.label(),
            stage.position(board.positions()).map(Position::from),
        )
    });
    stages.chain([server]).collect()
}
