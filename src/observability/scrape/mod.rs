//! Collects the metrics at each scrape, and defines those that all kinds of connector share. An
//! unknown value is omitted, and never reported as 0.

pub(super) mod familiar;

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use crate::common::error::Class;
use crate::observability::clock::Now;
use crate::observability::metrics::exposition::{Families, MetricsFormat, Sample};
use crate::observability::metrics::series::{Series, timestamp};
use crate::observability::process::Observability;
use crate::observability::status::board::Board;
use crate::observability::status::role::{SlotRole, state_label};
use crate::observability::telemetry::Reporter;
use crate::outbound::traces;
use familiar::ConnectStates;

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

/// Every value of `walpost_status_level`'s label.
const LEVELS: [&str; 6] = [
    "failed",
    "stalled",
    "attention",
    "waiting",
    "paused",
    "well",
];

/// The level that the status shows for a connector.
#[derive(Debug)]
pub(crate) struct StatusLevel {
    pub(crate) connector: String,
    pub(crate) level: &'static str,
}

/// Returns the body of `/metrics`. With `connect_states`, it also has the metrics of Kafka Connect
/// and Debezium that [`familiar`] defines.
pub(crate) fn render(
    observability: &Observability,
    format: MetricsFormat,
    connect_states: Option<&[ConnectStates]>,
    levels: &[StatusLevel],
) -> Result<String, fmt::Error> {
    let now = Now::read();
    let mut families = Families::default();
    process(&mut families, observability);
    for reporter in observability.connectors() {
        connector(&mut families, &reporter, now);
        if connect_states.is_some() {
            familiar::debezium(&mut families, &reporter, now);
        }
    }
    for status in levels {
        let mut series = Series {
            families: &mut families,
            connector: &status.connector,
        };
        series.one_hot(
            "walpost_status_level",
            "Level of the connector's status; 1 for the current level",
            "level",
            LEVELS,
            status.level,
        );
    }
    for states in connect_states.unwrap_or_default() {
        familiar::connect(&mut families, states);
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
        Sample::Gauge(timestamp(observability.process.started_unix_us)),
    );
    families.add(
        "walpost_dropped_log_lines",
        "Log lines dropped because stderr was blocked or failed",
        Vec::new(),
        Sample::Counter(crate::observability::logs::queue::dropped_lines()),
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
    let board = reporter.board.lock();
    series.state(&board);
    series.dead_letters(&board);
    if reporter.about.slot.is_none() {
        series.sink(&board.sink, now);
    } else {
        let state = board.current_state();
        series.change_events(&reporter.change_events.lock(), state);
        series.source(&board.source, &board.source_figures, now);
        if let Some(reconciled) = &board.reconciled {
            series.reconciliation(reconciled);
        }
        let load = reporter.change_events.lock().load_progress(state);
        series.snapshot(board.source.snapshot_now().or(load));
        series.comparisons(&reporter.source.comparisons.lock(), state, now);
    }
}

impl Series<'_> {
    fn counters(&mut self, reporter: &Reporter) {
        let source = reporter.board.lock().source_figures.clone();
        for (topic, totals) in reporter.topics.lock().iter() {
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
        for (reason, count) in reporter.dropped.lock().iter() {
            self.counter(
                "walpost_dropped_events",
                "Events skipped deliberately, by reason",
                Some(("reason", reason)),
                *count,
            );
        }
        self.row_counters(&source);
        for (cause, count) in reporter.dead_letters.lock().iter() {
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
        self.producer_counters(&source);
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
            reporter.last_delivered_us().map(timestamp),
        );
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

    fn state(&mut self, board: &Board) {
        let state = board.current_state();
        self.one_hot(
            "walpost_state",
            "Connector state; 1 for the current state",
            "state",
            STATES,
            state_label(state),
        );
        let role = SlotRole::of(state);
        self.one_hot(
            "walpost_role",
            "Connector role, active or standby; 0 for both if it is neither",
            "role",
            [SlotRole::Active.label(), SlotRole::Standby.label()],
            role.label(),
        );
    }

    fn dead_letters(&mut self, board: &Board) {
        let count = &board.dead_letter_count;
        let lost = board.losses.lost_dead_letters;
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
            (count.pending.is_some() || lost > 0).then_some(lost),
        );
        self.gauge(
            "walpost_blocked_aggregates",
            "Aggregates whose events go to the dead-letter topic until they are released",
            None,
            board.blocked.map(|blocked| blocked.aggregates),
        );
        self.gauge(
            "walpost_blocking_dead_letters",
            "Pending dead-letter records that block an aggregate",
            None,
            board.blocked.map(|blocked| blocked.letters),
        );
    }
}

#[cfg(test)]
mod tests;
