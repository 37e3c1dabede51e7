//! The metrics, gathered anew at each scrape. A family without a known value is left out whole:
//! unknown is absent, never 0.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use super::Observability;
use super::board::{Board, Stage};
use super::clock::Now;
use super::comparisons::{Comparisons, VerificationStatus};
use super::exposition::{Families, Format, MetricValue, Sample};
use super::familiar::{self, Standing};
use super::marking::MarkingStatus;
use super::proof::ProofStatus;
use super::status::{Role, state_label};
use super::telemetry::Reporter;
use crate::common::error::Class;
use crate::common::lsn::Lsn;
use crate::outbound::traces;

/// Every value of `walpost_state`'s label.
const STATES: [&str; 9] = [
    "starting",
    "standby",
    "snapshotting",
    "streaming",
    "paused",
    "reconciling",
    "retrying",
    "stopping",
    "stopped",
];

/// Every value that Postgres gives `wal_status`.
const WAL_STATUSES: [&str; 4] = ["reserved", "extended", "unreserved", "lost"];

/// All metrics as text. With `standings`, those of Connect's connectors in this process, also under the
/// names that [`familiar`] has.
pub(crate) fn render(
    observability: &Observability,
    format: Format,
    standings: Option<&[Standing]>,
) -> Result<String, fmt::Error> {
    let now = Now::read();
    let mut families = Families::default();
    process(&mut families, observability);
    for reporter in observability.connectors() {
        connector(&mut families, &reporter, now);
        if standings.is_some() {
            familiar::debezium(&mut families, &reporter, now);
        }
    }
    for standing in standings.unwrap_or_default() {
        familiar::connect(&mut families, standing);
    }
    families.render(format)
}

fn process(families: &mut Families, observability: &Observability) {
    families.add(
        "walpost_build_info",
        "Build information; always 1",
        vec![("version", env!("CARGO_PKG_VERSION").to_owned())],
        Sample::Gauge(1_u64.into()),
    );
    families.add(
        "process_start_time_seconds",
        "When the process started, seconds since the Unix epoch",
        Vec::new(),
        Sample::Gauge(seconds(observability.process.started_unix_us)),
    );
    families.add(
        "walpost_dropped_log_lines",
        "Log lines dropped because stderr was blocked or failed",
        Vec::new(),
        Sample::Counter(super::log_queue::dropped_lines()),
    );
    if let Some(spans) = traces::counts() {
        for (outcome, number) in [("exported", spans.exported), ("dropped", spans.dropped)] {
            families.add(
                "walpost_spans",
                "OpenTelemetry spans exported or dropped",
                vec![("outcome", outcome.to_owned())],
                Sample::Counter(number),
            );
        }
    }
}

fn connector(families: &mut Families, reporter: &Reporter, now: Now) {
    let mut series = Series {
        families,
        connector: &reporter.about.name,
    };
    series.counters(reporter);
    if reporter.about.moves_events() {
        series.delays(reporter);
    }
    let board = reporter.board();
    series.state(&board);
    series.dead_letters(&board);
    if reporter.about.slot.is_none() {
        return series.sink(reporter, &board, now);
    }
    series.operations(reporter);
    series.incremental_snapshots(reporter, &board);
    series.marks(reporter, &board);
    series.positions(&board, now);
    series.slot(&board, now);
    series.work(&board);
    series.comparisons(&reporter.comparisons(), &board, now);
}

/// Adds samples of one connector.
struct Series<'a> {
    families: &'a mut Families,
    connector: &'a str,
}

impl Series<'_> {
    fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: Option<(&'static str, &str)>,
        value: u64,
    ) {
        self.sample(name, help, label, Sample::Counter(value));
    }

    fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: Option<(&'static str, &str)>,
        value: Option<impl Into<MetricValue>>,
    ) {
        if let Some(value) = value {
            self.sample(name, help, label, Sample::Gauge(value.into()));
        }
    }

    fn sample(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: Option<(&'static str, &str)>,
        sample: Sample,
    ) {
        let mut labels = vec![("connector", self.connector.to_owned())];
        labels.extend(label.map(|(name, value)| (name, value.to_owned())));
        self.families.add(name, help, labels, sample);
    }

    fn one_hot<'v>(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = &'v str>,
        current: &str,
    ) {
        for value in values {
            let on = u64::from(value == current);
            self.gauge(name, help, Some((label, value)), Some(on));
        }
    }

    fn counters(&mut self, reporter: &Reporter) {
        for (topic, totals) in reporter.topics().iter() {
            self.counter(
                "walpost_events",
                "Events that Kafka acknowledged, or that a sink applied",
                Some(("topic", topic)),
                totals.events.load(Relaxed),
            );
            self.counter(
                "walpost_event_bytes",
                "Bytes of events that Kafka acknowledged: key, value and headers",
                Some(("topic", topic)),
                totals.bytes.load(Relaxed),
            );
            self.counter(
                "walpost_unkeyed_events",
                "Events without key and partition that Kafka acknowledged: they are spread over the \
                 topic's partitions, in no order",
                Some(("topic", topic)),
                totals.unkeyed.load(Relaxed),
            );
        }
        for (class, count) in Class::ALL.into_iter().zip(&reporter.errors) {
            self.counter(
                "walpost_errors",
                "Errors by class",
                Some(("class", class.label())),
                count.load(Relaxed),
            );
        }
        for (reason, count) in reporter.dropped().iter() {
            self.counter(
                "walpost_dropped_events",
                "Events skipped deliberately, by reason",
                Some(("reason", reason)),
                *count,
            );
        }
        self.counter(
            "walpost_ignored_rows",
            "Rows that were read but are not events, by reason",
            Some(("reason", "other_table")),
            reporter.other_table_rows.load(Relaxed),
        );
        self.counter(
            "walpost_late_tables",
            "Tables whose earlier events were not streamed, so that they need a recovery or, with \
             change events, an incremental snapshot",
            None,
            reporter.late_tables.load(Relaxed),
        );
        for (what, count) in reporter.replaced().iter() {
            self.counter(
                "walpost_replaced_values",
                "Timestamps and values that were replaced, and fields that were omitted",
                Some(("what", what)),
                *count,
            );
        }
        for (cause, count) in reporter.dead_letters().iter() {
            self.counter(
                "walpost_dead_letters",
                "Dead-letter records by cause: poison, or order for events of a blocked \
                 aggregate",
                Some(("cause", cause)),
                *count,
            );
        }
        self.counter(
            "walpost_retries",
            "Retries after a transient error",
            None,
            reporter.retries.load(Relaxed),
        );
        self.counter(
            "walpost_unconfirmed_records",
            "Records that Kafka acknowledged without an offset, and that were therefore sent again",
            None,
            reporter.unconfirmed.load(Relaxed),
        );
        self.counter(
            "walpost_possible_reorderings",
            "Incidents in which a record may have overtaken an earlier one of its partition",
            None,
            reporter.reorderings.load(Relaxed),
        );
        self.counter(
            "walpost_reconnects",
            "Reconnections to Postgres",
            None,
            reporter.reconnects.load(Relaxed),
        );
        self.gauge(
            "walpost_last_delivered_timestamp_seconds",
            "When Kafka last acknowledged an event, seconds since the Unix epoch",
            None,
            reporter.last_delivered_us().map(seconds),
        );
    }

    fn operations(&mut self, reporter: &Reporter) {
        for (operation, count) in reporter.operations().iter() {
            self.counter(
                "walpost_change_events",
                "Records of change events that Kafka acknowledged, by operation",
                Some(("operation", operation)),
                *count,
            );
        }
    }

    fn marks(&mut self, reporter: &Reporter, board: &Board) {
        self.gauge(
            "walpost_marked_tables",
            "Tables whose change events may differ from their rows after a migration or a truncate",
            None,
            Some(reporter.marks(board).marked_tables.len() as u64),
        );
    }

    fn incremental_snapshots(&mut self, reporter: &Reporter, board: &Board) {
        for snapshot in reporter.table_snapshots(board) {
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

    fn delays(&mut self, reporter: &Reporter) {
        self.sample(
            "walpost_delivery_seconds",
            "Delivery latency. Source: from commit to Kafka's acknowledgement of the whole \
             transaction, excluding snapshots. Sink: from record timestamp to database commit, \
             excluding events that waited for an earlier version",
            None,
            Sample::Histogram(reporter.delays.distribution()),
        );
    }

    fn positions(&mut self, board: &Board, now: Now) {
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

    fn slot(&mut self, board: &Board, now: Now) {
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

    fn state(&mut self, board: &Board) {
        let state = board.current_state();
        self.one_hot(
            "walpost_state",
            "Connector state; 1 for the current state",
            "state",
            STATES,
            state_label(state),
        );
        let role = Role::of(state);
        self.one_hot(
            "walpost_role",
            "Connector role, active or standby; 0 for both if it is neither",
            "role",
            [Role::Active.label(), Role::Standby.label()],
            role.label(),
        );
    }

    fn sink(&mut self, reporter: &Reporter, board: &Board, now: Now) {
        self.gauge(
            "walpost_stalled_seconds",
            "Duration of the longest stall of a partition or task; /status lists each with its cause",
            None,
            Some(board.stalls.first().map_or(0, |stall| now.since(stall.since).as_secs())),
        );
        self.counter(
            "walpost_duplicate_events",
            "Duplicate or outdated events that the sink skipped",
            None,
            reporter.repeated.load(Relaxed),
        );
        let Some(backlog) = board.backlog_now() else {
            return;
        };
        for (topic, records) in &backlog.records {
            self.gauge(
                "walpost_lag_records",
                "Records of this process's partitions that are not applied yet",
                Some(("topic", topic)),
                Some(*records),
            );
        }
        self.gauge(
            "walpost_waiting_events",
            "Events that wait for an earlier version of their aggregate",
            None,
            Some(backlog.events),
        );
        self.gauge(
            "walpost_oldest_waiting_seconds",
            "Longest current wait for an earlier version; 0 if no event is waiting",
            None,
            Some(backlog.oldest.as_secs()),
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
            self.proof(&verification.proof);
        }
    }

    fn proof(&mut self, proof: &ProofStatus) {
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
            Some(proof.verified_events),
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
            verification.last_success_us.map(seconds),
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

    fn dead_letters(&mut self, board: &Board) {
        let count = &board.dead_letter_count;
        self.gauge(
            "walpost_pending_dead_letters",
            "Dead-letter records that are neither replayed nor discarded; absent while unknown",
            None,
            count.pending,
        );
        self.gauge(
            "walpost_lost_dead_letters",
            "Pending dead-letter records that Kafka has deleted since the connector was restarted",
            None,
            (count.pending.is_some() || count.lost > 0).then_some(count.lost),
        );
        let blocked = board.blocked_now();
        self.gauge(
            "walpost_blocked_aggregates",
            "Aggregates whose events go to the dead-letter topic until they are released",
            None,
            blocked.map(|blocked| blocked.aggregates),
        );
        self.gauge(
            "walpost_blocking_dead_letters",
            "Pending dead-letter records that block an aggregate",
            None,
            blocked.map(|blocked| blocked.letters),
        );
    }

    fn work(&mut self, board: &Board) {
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
        if let Some(reconciled) = &board.reconciled {
            for (class, count) in &reconciled.findings {
                self.gauge(
                    "walpost_reconcile_findings",
                    "Keys that the last comparison found to differ, by class",
                    Some(("class", class)),
                    Some(*count),
                );
            }
            self.gauge(
                "walpost_reconcile_last_run_timestamp_seconds",
                "When the last comparison was finished, seconds since the Unix epoch",
                None,
                Some(seconds(reconciled.at_us)),
            );
        }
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
}

#[allow(clippy::cast_precision_loss, reason = "times since 1970 in seconds")]
fn seconds(us: i64) -> MetricValue {
    MetricValue::Real(us as f64 / 1e6)
}

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
