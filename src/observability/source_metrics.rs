//! The metrics of a source connector: its lag, slot, queue, snapshot and verification.

use super::board::Board;
use super::clock::Now;
use super::comparisons::{Comparisons, VerificationStatus};
use super::marking::MarkingStatus;
use super::metrics::{Series, timestamp};
use super::source_board::{SourceBoard, Stage};
use super::telemetry::Reporter;
use crate::common::lsn::Lsn;

/// Every value that Postgres gives `wal_status`.
const WAL_STATUSES: [&str; 4] = ["reserved", "extended", "unreserved", "lost"];

impl Series<'_> {
    /// Adds the metrics of a source or a reconciliation, which both name a replication slot.
    pub(super) fn source(&mut self, reporter: &Reporter, board: &Board, now: Now) {
        self.change_events(reporter, board);
        self.positions(&board.source, now);
        self.slot(&board.source, now);
        self.queue_and_tables(&board.source);
        if let Some(reconciled) = &board.reconciled {
            self.reconciliation(reconciled);
        }
        self.snapshot(&board.source);
        self.comparisons(&reporter.source.comparisons(), board, now);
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

    fn slot(&mut self, board: &SourceBoard, now: Now) {
        let Some(sample) = board.fresh_sample(now) else {
            return;
        };
        self.gauge(
            "walpost_synchronous_standby",
            "Whether synchronous_standby_names matches the replication connection",
            None,
            Some(u64::from(board.synchronous_standby)),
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

    fn queue_and_tables(&mut self, board: &SourceBoard) {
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
        self.gauge(
            "walpost_renamed_tables",
            "Outbox tables that table.include.list names under a former name",
            None,
            Some(board.renamed_tables),
        );
    }

    fn snapshot(&mut self, board: &SourceBoard) {
        let Some(snapshot) = board.snapshot_now() else {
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

    fn comparisons(&mut self, comparisons: &Comparisons, board: &Board, now: Now) {
        let recoveries = &comparisons.recoveries;
        for (cause, count) in &recoveries.causes {
            self.counter(
                "walpost_recoveries",
                "Gaps that were recovered from the outbox table, by cause",
                Some(("cause", cause)),
                *count,
            );
        }
        self.counter(
            "walpost_recovered_rows",
            "Rows that recoveries have published",
            None,
            recoveries.published_rows,
        );
        self.counter(
            "walpost_recovery_removed_rows",
            "Events in Kafka whose rows a failover or restore has removed, as found by recoveries; an upper bound on a shared topic",
            None,
            recoveries.removed_rows,
        );
        if let Some(marking) = &comparisons.marking {
            self.marking(&marking.status(now));
        }
        self.gauge(
            "walpost_loss_causes",
            "Causes that may have lost events, and that no comparison has cleared",
            None,
            Some(comparisons.all_loss_causes().len() as u64),
        );
        if let Some(verification) = comparisons.verification(board.current_state(), now) {
            self.verification(&verification);
            self.proof(&verification);
        }
    }

    fn verification(&mut self, verification: &VerificationStatus) {
        self.gauge(
            "walpost_missing_events",
            "Events that must be in Kafka and are not, according to background verification",
            None,
            verification.missing_events,
        );
        self.gauge(
            "walpost_verify_failing",
            "Whether the last background verification failed, or the next one is overdue",
            None,
            Some(u64::from(verification.error.is_some())),
        );
        self.gauge(
            "walpost_verify_last_success_timestamp_seconds",
            "When a background verification last succeeded, seconds since the Unix epoch",
            None,
            verification.last_success_us.map(timestamp),
        );
    }

    fn proof(&mut self, proof: &VerificationStatus) {
        self.gauge(
            "walpost_verified_through_timestamp_seconds",
            "Every row that was committed before this time has been compared with Kafka, seconds since the Unix epoch",
            None,
            proof.verified_through_timestamp_seconds,
        );
        self.gauge(
            "walpost_verified_events",
            "Events that background verification has found published, dead-lettered or dropped",
            None,
            proof.verified_events,
        );
        for one in &proof.unverified {
            self.gauge(
                "walpost_unverified_rows",
                "Rows that background verification could not verify, by reason; a reason stays for 24 hours",
                Some(("reason", &one.reason)),
                one.rows,
            );
        }
        let periods = proof.unverified.iter().filter(|one| one.rows.is_none());
        self.gauge(
            "walpost_unverified_periods",
            "Periods of the last 24 hours with events that background verification could not compare",
            None,
            Some(periods.count() as u64),
        );
    }

    fn marking(&mut self, marking: &MarkingStatus) {
        self.counter(
            "walpost_marked_rows",
            "Rows that mark.sent.statement has changed",
            None,
            marking.marked_rows,
        );
        self.gauge(
            "walpost_mark_lag_seconds",
            "How long the oldest delivered row has waited to be marked as sent",
            None,
            Some(marking.lag_seconds),
        );
        self.gauge(
            "walpost_mark_failing",
            "Whether an error keeps delivered rows from being marked as sent",
            None,
            Some(u64::from(marking.error.is_some())),
        );
    }
}
