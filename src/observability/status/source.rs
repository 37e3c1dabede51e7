//! The figures of a source connector, with its members in `/status` and its metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::comparisons::{Comparisons, Recoveries, VerificationStatus};
use super::marking::MarkingStatus;
use super::proof::{PossibleLossStatus, list_possible_losses};
use super::source_board::{SourceBoard, Stage};
use crate::common::lsn::Lsn;
use crate::observability::clock::Now;
use crate::observability::metrics::series::Series;
use crate::observability::reports::{Lag, Queue, SnapshotView, State};

/// Every value that Postgres gives `wal_status`.
const WAL_STATUSES: [&str; 4] = ["reserved", "extended", "unreserved", "lost"];

/// The counters and gauges that a source connector sets directly. Each field is a member of
/// `/status` unless serde skips it. For a metric, add the field to [`Series::source`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceFigures {
    /// The number of outbox tables that `table.include.list` names under a former name.
    pub(crate) renamed_tables: usize,
    /// `None` until the connector has started a producer.
    pub(crate) transport: Option<TransportStatus>,
    /// How librdkafka has been the limit, if `transport=auto` would help.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transport_limit: Option<String>,
    /// Whether the slot is invalidated or dropped at its `limit_bytes`, which may otherwise be a
    /// threshold that only warns. `None` before the first sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) has_wal_limit: Option<bool>,
    /// Whether `synchronous_standby_names` matches the replication connection.
    #[serde(skip)]
    pub(crate) synchronous_standby: bool,
    /// The number of records that Kafka has acknowledged without an offset.
    #[serde(skip)]
    pub(crate) unconfirmed: u64,
    /// The number of incidents in which a record may have overtaken an earlier one of its partition.
    #[serde(skip)]
    pub(crate) reorderings: u64,
    /// The number of changes of published tables that are not outbox tables. Such changes are not
    /// events, so alerts on dropped events must not fire for them.
    #[serde(skip)]
    pub(crate) other_table_rows: u64,
    /// The number of tables that were published late, so that their earlier changes were not streamed.
    #[serde(skip)]
    pub(crate) late_tables: u64,
    /// The number of values that were replaced or omitted in published records, by kind. `/status`
    /// lists them among the counters that every connector has.
    #[serde(skip)]
    pub(crate) replaced: BTreeMap<&'static str, u64>,
}

/// The transport of a source's latest producer, and why it was chosen.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TransportStatus {
    pub(crate) name: String,
    pub(crate) reason: String,
    /// Whether `transport=auto` would choose the other transport.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) auto_differs: bool,
}

/// The state of a source's initial snapshot, and the results of its recoveries and verifications.
#[derive(Debug, Default)]
pub(in crate::observability) struct SourceReports {
    pub(in crate::observability) comparisons: Mutex<Comparisons>,
    /// The number of records that Kafka has acknowledged during initial snapshots.
    pub(in crate::observability) snapshotted: AtomicU64,
    pub(in crate::observability) in_snapshot: AtomicBool,
    pub(in crate::observability) snapshot_completed: AtomicBool,
}

/// The members of a source connector in `/status`. A reconciliation has them too, mostly empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceStatus {
    #[serde(skip_deserializing)]
    positions: BTreeMap<&'static str, Option<Position>>,
    pub(crate) lag: BTreeMap<String, Lag>,
    pub(crate) slot: Option<SlotStatus>,
    pub(crate) queue: Queue,
    pub(crate) snapshot: Option<SnapshotView>,
    #[serde(flatten)]
    pub(crate) figures: SourceFigures,
    pub(crate) recoveries: Option<Recoveries>,
    pub(crate) verification: Option<VerificationStatus>,
    /// The unmet requirement that turns the default verification off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) verification_off_reason: Option<String>,
    pub(crate) loss_causes: Vec<PossibleLossStatus>,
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
    /// How long there has been such a forecast.
    pub(crate) growing_seconds: Option<u64>,
    #[serde(skip_deserializing)]
    inactive_seconds: Option<u64>,
    #[serde(skip_deserializing)]
    invalidation_reason: Option<String>,
}

impl SourceStatus {
    pub(in crate::observability) fn new(
        slot: &str,
        source: &SourceBoard,
        figures: &SourceFigures,
        comparisons: &Comparisons,
        state: &State,
        now: Now,
    ) -> Self {
        let lag = Stage::ALL.map(|stage| (stage.label().to_owned(), source.lag(stage, now)));
        Self {
            positions: positions(source, now),
            lag: BTreeMap::from(lag),
            slot: Some(SlotStatus::new(slot, source, now)),
            queue: source.queue_now(),
            snapshot: source.snapshot_now(),
            figures: figures.clone(),
            recoveries: Some(comparisons.recoveries.clone()),
            verification: comparisons.verification(state, now),
            verification_off_reason: comparisons.verification_off_reason(),
            loss_causes: list_possible_losses(&comparisons.possible_losses(), now),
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

    /// The most WAL that the slot can retain; `None` if only the disk limits it.
    pub(crate) fn wal_limit_bytes(&self) -> Option<u64> {
        if self.figures.has_wal_limit == Some(false) {
            return None;
        }
        self.slot.as_ref()?.limit_bytes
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
            growing_seconds: sample
                .and(board.slot_growing_since)
                .map(|since| now.since(since).as_secs()),
            inactive_seconds: sample.and_then(|sample| sample.inactive_seconds),
            invalidation_reason: sample.and_then(|sample| sample.invalidation_reason.clone()),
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

impl Series<'_> {
    /// Adds the metrics of a source or a reconciliation, which both name a replication slot.
    pub(in crate::observability) fn source(
        &mut self,
        board: &SourceBoard,
        figures: &SourceFigures,
        now: Now,
    ) {
        self.positions(board, now);
        self.slot(board, figures, now);
        self.queue(board);
        self.gauge(
            "walpost_renamed_tables",
            "Outbox tables that table.include.list names under a former name",
            None,
            Some(figures.renamed_tables),
        );
    }

    /// Adds a source's counters of ignored rows, late tables and replaced values.
    pub(in crate::observability) fn row_counters(&mut self, figures: &SourceFigures) {
        self.counter(
            "walpost_ignored_rows",
            "Rows that were read but are not events, by reason",
            Some(("reason", "other_table")),
            figures.other_table_rows,
        );
        self.counter(
            "walpost_late_tables",
            "Tables whose earlier events were not streamed, so that they need a recovery or, with \
             change events, an incremental snapshot",
            None,
            figures.late_tables,
        );
        for (what, count) in &figures.replaced {
            self.counter(
                "walpost_replaced_values",
                "Timestamps and values that were replaced, and fields that were omitted",
                Some(("what", what)),
                *count,
            );
        }
    }

    /// Adds a source's counters of records that were sent again or may be out of order.
    pub(in crate::observability) fn producer_counters(&mut self, figures: &SourceFigures) {
        self.counter(
            "walpost_unconfirmed_records",
            "Records that Kafka acknowledged without an offset, and that were therefore sent again",
            None,
            figures.unconfirmed,
        );
        self.counter(
            "walpost_possible_reorderings",
            "Incidents in which a record may have overtaken an earlier one of its partition",
            None,
            figures.reorderings,
        );
    }

    fn positions(&mut self, board: &SourceBoard, now: Now) {
        for stage in Stage::ALL {
            let lag = board.lag(stage, now);
            let label = Some(("stage", stage.label()));
            self.gauge(
                "walpost_lag_bytes",
                "WAL between the server's current position and this stage's",
                label,
                lag.bytes,
            );
            self.gauge(
                "walpost_lag_seconds",
                "Age of the oldest commit that is not past this stage; 0 when there is none",
                label,
                lag.seconds,
            );
            self.gauge(
                "walpost_position_bytes",
                "Position of this stage in the WAL, as a number of bytes",
                label,
                stage.position(board.positions()).map(Lsn::as_u64),
            );
        }
        self.gauge(
            "walpost_server_position_bytes",
            "The server's current position in the WAL, as a number of bytes",
            None,
            board.server_position(now).map(Lsn::as_u64),
        );
    }

    fn slot(&mut self, board: &SourceBoard, figures: &SourceFigures, now: Now) {
        let Some(sample) = board.fresh_sample(now) else {
            return;
        };
        self.gauge(
            "walpost_synchronous_standby",
            "Whether synchronous_standby_names matches the replication connection",
            None,
            Some(u64::from(figures.synchronous_standby)),
        );
        self.gauge(
            "walpost_slot_retained_bytes",
            "WAL retained by the replication slot",
            None,
            sample.retained_bytes,
        );
        self.gauge(
            "walpost_slot_safe_wal_bytes",
            "WAL that may still be written before the slot is at risk; absent without a limit",
            None,
            sample.safe_wal_size,
        );
        self.gauge(
            "walpost_slot_limit_bytes",
            "Retained WAL at which the slot reaches its nearest limit; absent without a limit",
            None,
            sample.limit_bytes,
        );
        self.gauge(
            "walpost_slot_seconds_to_limit",
            "Seconds until the slot reaches its WAL retention limit at the current rate",
            None,
            sample.seconds_to_limit,
        );
        self.gauge(
            "walpost_slot_inactive_seconds",
            "Time the replication slot has been inactive; absent while it is active",
            None,
            sample.inactive_seconds,
        );
        if let Some(status) = &sample.wal_status {
            self.gauge(
                "walpost_slot_invalidated",
                "Whether the replication slot is invalidated",
                None,
                Some(u64::from(sample.is_slot_lost())),
            );
            self.one_hot(
                "walpost_slot_wal_status",
                "The slot's wal_status; 1 for the current status",
                "status",
                WAL_STATUSES,
                status,
            );
        }
    }

    fn queue(&mut self, board: &SourceBoard) {
        let queue = board.queue_now();
        self.gauge(
            "walpost_queue_records",
            "Records handed to Kafka and not acknowledged",
            None,
            Some(queue.records),
        );
        self.gauge(
            "walpost_queue_bytes",
            "Bytes handed to Kafka and not acknowledged",
            None,
            Some(queue.bytes),
        );
        self.gauge(
            "walpost_queue_fill_ratio",
            "Fill ratio of the producer queue, 0 to 1; reading from Postgres pauses at 1",
            None,
            Some(queue.fill_ratio),
        );
    }

    pub(in crate::observability) fn snapshot(&mut self, snapshot: Option<SnapshotView>) {
        let Some(snapshot) = snapshot else {
            return;
        };
        let mut gauge = |name, help, value: Option<u64>| self.gauge(name, help, None, value);
        gauge(
            "walpost_snapshot_rows",
            "Rows read by the snapshot that is running",
            Some(snapshot.rows),
        );
        gauge(
            "walpost_snapshot_estimated_rows",
            "Rows that the snapshot will read, by the server's statistics",
            snapshot.estimated_rows,
        );
        gauge(
            "walpost_snapshot_tables_done",
            "Tables that the snapshot has finished",
            Some(snapshot.tables_done as u64),
        );
        gauge(
            "walpost_snapshot_tables",
            "Tables that the snapshot reads",
            Some(snapshot.tables as u64),
        );
    }
}
