//! The figures of a sink connector, with its members in `/status` and its metrics.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::problems::{Problem, views};
use super::stalls::{SinkStall, StallStatus};
use crate::common::diagnostic::Diagnostic;
use crate::common::log::CodedMessage;
use crate::observability::clock::Now;
use crate::observability::metrics::series::Series;
use crate::observability::reports::Backlog;

/// The counters and gauges that a sink connector sets directly. Each field is a member of `/status`
/// unless serde skips it. For a metric, add the field to [`Series::sink`].
///
/// A new field needs `#[serde(default)]`, because the previous release does not send it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SinkFigures {
    /// The number of duplicate or outdated events that the sink has skipped. The field has no
    /// default, because its absence from `/status` shows that a connector is not a sink.
    pub(crate) duplicate_events: u64,
}

/// The latest values that a sink connector has reported about its consumer lag and its problems.
#[derive(Debug, Default)]
pub(in crate::observability) struct SinkBoard {
    pub(in crate::observability) figures: SinkFigures,
    /// The records and events that the sink has yet to apply; `None` while they are unknown.
    backlog: Option<Backlog>,
    /// The lag of all partitions of a failed sink. It is no metric, because those are added up across processes.
    pub(in crate::observability) total_lag: Option<BTreeMap<String, u64>>,
    /// When a sink last reported its backlog, known or not.
    pub(super) backlog_at: Option<Instant>,
    /// The sink's stalled partitions and tasks, the longest stall first.
    pub(in crate::observability) stalls: Vec<SinkStall>,
    /// A message about the topics that the sink subscribes to but that do not exist.
    pub(in crate::observability) missing_topics: Option<Diagnostic>,
    /// The reasons why the sink's read model may be wrong, although its events are applied without
    /// errors.
    pub(in crate::observability) warnings: Vec<CodedMessage>,
}

/// The members of a sink connector in `/status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SinkStatus {
    pub(crate) lag_records: Option<BTreeMap<String, u64>>,
    /// Whether `lag_records` also covers the partitions of other processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_lag_total: bool,
    pub(crate) waiting_events: Option<u64>,
    pub(crate) oldest_waiting_seconds: Option<u64>,
    #[serde(flatten)]
    pub(crate) figures: Option<SinkFigures>,
    #[serde(skip_deserializing)]
    stalls: Vec<StallStatus>,
    /// The reasons why the sink's read model may be wrong, although its events are applied without
    /// errors.
    pub(crate) warnings: Vec<String>,
}

impl SinkBoard {
    pub(in crate::observability) fn backlog(&mut self, backlog: Option<Backlog>, now: Now) {
        self.backlog = backlog;
        self.backlog_at = Some(now.monotonic);
    }

    pub(super) fn backlog_now(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    pub(super) fn lag_records(&self) -> Option<&BTreeMap<String, u64>> {
        let own = self.backlog.as_ref().map(|backlog| &backlog.records);
        self.total_lag.as_ref().or(own)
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
    pub(in crate::observability) fn new(board: &SinkBoard, problems: &[Problem], now: Now) -> Self {
        let backlog = board.backlog_now();
        Self {
            lag_records: board.lag_records().cloned(),
            is_lag_total: board.total_lag.is_some(),
            waiting_events: backlog.map(|backlog| backlog.events),
            oldest_waiting_seconds: backlog.map(|backlog| backlog.oldest.as_secs()),
            figures: Some(board.figures.clone()),
            stalls: board.stalls.iter().map(|stall| stall.status(now)).collect(),
            warnings: views::warnings(problems),
        }
    }

    /// Whether `/status` omits the members of a sink, because the connector is of another kind.
    pub(super) fn is_absent(&self) -> bool {
        self.figures.is_none()
    }

    /// Adds the consumer lag of the partitions that the sink consumes on another worker.
    pub(super) fn merge(&mut self, other: &Self) {
        if self.is_lag_total {
            return;
        }
        if other.is_lag_total {
            self.is_lag_total = true;
            self.lag_records = None;
        }
        for (topic, lag) in other.lag_records.iter().flatten() {
            let lags = self.lag_records.get_or_insert_default();
            *lags.entry(topic.clone()).or_default() += lag;
        }
    }
}

impl Series<'_> {
    pub(in crate::observability) fn sink(&mut self, board: &SinkBoard, now: Now) {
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
            board.figures.duplicate_events,
        );
        let Some(backlog) = board.backlog_now() else {
            return;
        };
        // If a sink with another database has joined the consumer group, the partitions of that sink count too.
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
