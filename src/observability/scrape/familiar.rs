//! Metrics under the names that Debezium's and Strimzi's rules for the JMX exporter produce, so
//! that existing dashboards and alerts keep working.

use std::sync::atomic::Ordering::Relaxed;

use crate::common::state::ConnectorState;
use crate::observability::clock::{Now, seconds};
use crate::observability::metrics::exposition::{Families, Labels, MetricValue, Sample};
use crate::observability::reports::State;
use crate::observability::status::role::SlotRole;
use crate::observability::status::source_board::Stage;
use crate::observability::telemetry::Reporter;

/// The Kafka Connect states of a connector and its tasks, as far as this process reports them in
/// metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConnectStates {
    pub(crate) connector: String,
    /// The connector's state in Kafka Connect; `None` if another worker reports that state.
    pub(crate) state: Option<ConnectorState>,
    /// The id and the state of each of the connector's tasks that run in this process.
    pub(crate) tasks: Vec<(u32, ConnectorState)>,
}

/// Adds a connector's `kafka_connect_*` metrics in Strimzi's format, in which the state is a label
/// and only the current state has a series.
pub(super) fn connect(families: &mut Families, states: &ConnectStates) {
    let mut add = |name, help, labels: &[(&'static str, &str)], value: u64| {
        let mut all: Labels = vec![("connector", states.connector.clone())];
        all.extend(
            labels
                .iter()
                .map(|(label, text)| (*label, (*text).to_owned())),
        );
        families.add(name, help, all, Sample::Gauge(value.into()));
    };
    if let Some(state) = states.state {
        add(
            "kafka_connect_connector_status",
            "The connector's state in Connect's terms; always 1",
            &[("status", state.label())],
            1,
        );
    }
    for (task, state) in &states.tasks {
        add(
            "kafka_connect_connector_task_status",
            "The task's state in Connect's terms; always 1. Errors are reported on the task",
            &[("task", &task.to_string()), ("status", state.label())],
            1,
        );
    }
    if !states.tasks.is_empty() {
        let failed = states
            .tasks
            .iter()
            .filter(|(_, state)| *state == ConnectorState::Failed);
        add(
            "kafka_connect_worker_connector_failed_task_count",
            "Tasks of the connector that failed in this process",
            &[],
            failed.count() as u64,
        );
    }
}

/// Adds a source connector's `debezium_metrics_*`. A standby or a cleanly stopped connector has
/// none, so that it does not look disconnected.
pub(super) fn debezium(families: &mut Families, reporter: &Reporter, now: Now) {
    let Some(prefix) = &reporter.about.topic_prefix else {
        return;
    };
    let board = reporter.board.lock();
    let state = board.current_state();
    if matches!(
        state,
        State::Standby { .. } | State::PausedWithoutSlot | State::Stopped { class: None, .. }
    ) {
        return;
    }
    let mut add = |name, help, context: &str, value: Option<MetricValue>| {
        let labels = vec![
            ("plugin", "postgres".to_owned()),
            ("name", prefix.clone()),
            ("context", context.to_owned()),
        ];
        if let Some(value) = value {
            families.add(name, help, labels, Sample::Untyped(value));
        }
    };
    add(
        "debezium_metrics_Connected",
        "Whether the connector has its slot",
        "streaming",
        Some(u64::from(SlotRole::of(state) == SlotRole::Active).into()),
    );
    add(
        "debezium_metrics_MilliSecondsBehindSource",
        "Age of the oldest commit that Kafka has not acknowledged; 0 when there is none",
        "streaming",
        board.source.lag(Stage::Delivered, now).seconds.map(millis),
    );
    let since = |last_us| millis(seconds(now.unix_us - last_us));
    add(
        "debezium_metrics_MilliSecondsSinceLastEvent",
        "Time since Kafka last acknowledged an event",
        "streaming",
        reporter.last_delivered_us().map(since),
    );
    let all = &reporter.delivered;
    let of_snapshots = &reporter.source.snapshotted;
    let of_snapshots = of_snapshots.load(Relaxed);
    let streamed = all.load(Relaxed).saturating_sub(of_snapshots);
    for (context, events) in [("streaming", streamed), ("snapshot", of_snapshots)] {
        add(
            "debezium_metrics_TotalNumberOfEventsSeen",
            "Events that Kafka acknowledged since the start",
            context,
            Some(events.into()),
        );
    }
    for (operation, name) in [
        ("create", "debezium_metrics_TotalNumberOfCreateEventsSeen"),
        ("update", "debezium_metrics_TotalNumberOfUpdateEventsSeen"),
        ("delete", "debezium_metrics_TotalNumberOfDeleteEventsSeen"),
    ] {
        let help = "Change events of this operation that Kafka acknowledged since the start";
        let count = reporter
            .change_events
            .lock()
            .operations
            .get(operation)
            .copied();
        add(name, help, "streaming", count.map(MetricValue::from));
    }
    let running =
        board.source.snapshot_now().is_some() || reporter.change_events.lock().is_loading();
    let completed = !running && reporter.source.snapshot_completed.load(Relaxed);
    add(
        "debezium_metrics_SnapshotRunning",
        "Whether a snapshot is running",
        "snapshot",
        Some(u64::from(running).into()),
    );
    add(
        "debezium_metrics_SnapshotCompleted",
        "Whether a snapshot has completed since startup",
        "snapshot",
        Some(u64::from(completed).into()),
    );
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a cast of a float saturates"
)]
fn millis(seconds: f64) -> MetricValue {
    MetricValue::Whole((seconds * 1e3) as u64)
}

#[cfg(test)]
#[path = "familiar_tests.rs"]
mod tests;
