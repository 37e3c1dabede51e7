//! Everything that only a sink connector reports, with its members in `/status` and its metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::clock::Now;
use super::metrics::Series;
use super::reports::Backlog;
use super::stalls::{SinkStall, StallStatus};
use super::telemetry::{Reporter, Telemetry};
use crate::common::redact::redact;

/// The counters of a sink connector, which its tasks update without a lock.
#[derive(Debug, Default)]
pub(super) struct SinkReports {
    /// The number of duplicate or outdated events that the sink has skipped.
    repeated: AtomicU64,
}

/// The latest values that a sink connector has reported about its consumer lag and its problems.
#[derive(Debug, Default)]
pub(super) struct SinkBoard {
    /// The records and events that the sink has yet to apply; `None` while they are unknown.
    backlog: Option<Backlog>,
    /// When a sink last reported its backlog, known or not.
    pub(super) backlog_at: Option<Instant>,
    /// The sink's stalled partitions and tasks, the longest stall first.
    pub(super) stalls: Vec<SinkStall>,
    /// A message about the topics that the sink subscribes to but that do not exist.
    pub(super) missing_topics: Option<String>,
    /// The reasons why the sink's read model may be wrong, although its events are applied without
    /// errors.
    warnings: Vec<String>,
}

/// The members of a sink connector in `/status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SinkStatus {
    pub(crate) lag_records: Option<BTreeMap<String, u64>>,
    pub(crate) waiting_events: Option<u64>,
    pub(crate) oldest_waiting_seconds: Option<u64>,
    pub(crate) duplicate_events: Option<u64>,
    #[serde(skip_deserializing)]
    stalls: Vec<StallStatus>,
    /// The reasons why the sink's read model may be wrong, although its events are applied without
    /// errors.
    pub(crate) warnings: Vec<String>,
}

impl Telemetry {
    /// Reports the records and events that a sink has yet to apply, or `None` if they cannot be
    /// measured.
    pub fn backlog(&self, backlog: Option<Backlog>) {
        let applied = self.reporter.delivered.load(Ordering::Relaxed);
        let repeated = self.reporter.sink.repeated.load(Ordering::Relaxed);
        let skipped: u64 = self.reporter.dropped().values().sum();
        let dead_lettered: u64 = self.reporter.dead_letters().values().sum();
        let done = applied + repeated + skipped + dead_lettered;
        self.reporter.board().backlog(backlog, done, Now::read());
    }

    /// Replaces the list of a sink's stalled partitions and tasks.
    pub(crate) fn stalls(&self, mut stalls: Vec<SinkStall>) {
        stalls.sort_by_key(|stall| stall.since);
        self.reporter.board().sink.stalls = stalls;
    }

    /// Replaces the reasons why a sink's read model may be wrong, although its events are applied
    /// without errors.
    pub(crate) fn warnings(&self, warnings: Vec<String>) {
        self.reporter.board().sink.warnings = warnings;
    }

    pub(crate) fn missing_topics(&self, cause: Option<String>) {
        self.reporter.board().sink.missing_topics = cause;
    }

    /// Counts `n` duplicate or outdated events that a sink has skipped.
    pub fn repeated(&self, n: u64) {
        self.reporter.sink.repeated.fetch_add(n, Ordering::Relaxed);
    }
}

impl SinkBoard {
    pub(super) fn backlog(&mut self, backlog: Option<Backlog>, now: Now) {
        self.backlog = backlog;
        self.backlog_at = Some(now.monotonic);
    }

    pub(super) fn backlog_now(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    /// Discards the measurements that a stopped sink no longer updates. Its warnings stay.
    pub(super) fn stop(&mut self) {
        self.backlog = None;
        self.backlog_at = None;
        self.stalls.clear();
        self.missing_topics = None;
    }
}

impl SinkStatus {
    pub(super) fn new(reporter: &Reporter, board: &SinkBoard, now: Now) -> Self {
        if reporter.about.slot.is_some() {
            return Self::default();
        }
        let backlog = board.backlog_now();
        let warnings = board.warnings.iter();
        Self {
            lag_records: backlog.map(|backlog| backlog.records.clone()),
            waiting_events: backlog.map(|backlog| backlog.events),
            oldest_waiting_seconds: backlog.map(|backlog| backlog.oldest.as_secs()),
            duplicate_events: Some(reporter.sink.repeated.load(Ordering::Relaxed)),
            stalls: board.stalls.iter().map(|stall| stall.status(now)).collect(),
            warnings: warnings.map(|it| redact(it).into_owned()).collect(),
        }
    }

    /// Whether `/status` omits the members of a sink, because the connector is of another kind.
    pub(super) fn is_absent(&self) -> bool {
        self.duplicate_events.is_none()
    }

    /// Adds the consumer lag of the partitions that the sink consumes on another worker.
    pub(super) fn merge(&mut self, other: &Self) {
        for (topic, lag) in other.lag_records.iter().flatten() {
            let lags = self.lag_records.get_or_insert_default();
            *lags.entry(topic.clone()).or_default() += lag;
        }
    }
}

impl Series<'_> {
    pub(super) fn sink(&mut self, reporter: &Reporter, board: &SinkBoard, now: Now) {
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
            reporter.sink.repeated.load(Ordering::Relaxed),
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
}
