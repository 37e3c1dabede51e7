//! The JSON document of `/status`, with the members that all kinds of connector share.
//!
//! The same types read the `/status` of other workers, which may run the previous release, so a new
//! member needs a default. Members that only this directory can access are written but not read.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::actions::ACTION_KIND;
use super::board::Board;
use super::change_events::ChangeEventStatus;
use super::concerns::Concern;
use super::health::Health;
use super::history::{POINT, Point};
use super::problems::views::{self, Obstacle};
use super::problems::{self, Problem};
use super::recent::RecentActivity;
use super::reconciliation::ReconciliationStatus;
use super::role::{SlotRole, state_label};
use super::run::RunStatus;
use super::servers::Servers;
use super::sink::SinkStatus;
use super::source::SourceStatus;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Class;
use crate::common::log::{CodedMessage, LogCode};
use crate::common::redact::redact;
use crate::observability::clock::{Now, seconds};
use crate::observability::process::Observability;
use crate::observability::reports::{Direction, State};
use crate::observability::telemetry::Reporter;

/// The version, health and connectors of this process, as `/status` shows them.
#[derive(Debug, Serialize)]
pub(crate) struct ProcessStatus {
    version: &'static str,
    uptime_seconds: f64,
    live: bool,
    ready: bool,
    pub(crate) connectors: Vec<ConnectorStatus>,
}

/// One connector in `/status`, as this process reports it or as it was read from another worker.
/// The parts for other kinds of connector are empty.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ConnectorStatus {
    pub(crate) name: String,
    pub(crate) direction: Direction,
    #[serde(default)]
    pub(crate) database: String,
    pub(crate) role: String,
    pub(crate) state: String,
    #[serde(skip_deserializing)]
    state_seconds: f64,
    #[serde(flatten)]
    pub(crate) detail: StateDetail,
    #[serde(skip_deserializing)]
    ready: bool,
    /// The reasons why the connector fails the readiness check.
    pub(crate) reasons: Vec<String>,
    pub(crate) obstacles: Vec<Obstacle>,
    pub(crate) events_per_second: f64,
    pub(crate) last_delivered_seconds_ago: Option<f64>,
    /// The average delivery latency in the minute up to the last event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recent_delivery_seconds: Option<f64>,
    #[serde(flatten, skip_serializing_if = "SourceStatus::is_absent")]
    pub(crate) source: SourceStatus,
    #[serde(flatten, skip_serializing_if = "SinkStatus::is_absent")]
    pub(crate) sink: SinkStatus,
    pub(crate) offsets: String,
    pub(crate) topics: BTreeMap<String, TopicStatus>,
    #[serde(flatten)]
    pub(crate) change_events: ChangeEventStatus,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) concerns: Vec<Concern>,
    #[serde(flatten, skip_deserializing)]
    counters: Counters,
    pub(crate) dead_letters: DeadLetterStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reconciliation: Option<ReconciliationStatus>,
    #[serde(default)]
    pub(crate) skipped_events: u64,
    #[serde(skip_deserializing)]
    last_error: Option<ErrorStatus>,
    #[serde(default)]
    pub(crate) recent: Vec<RecentActivity>,
    pub(crate) history: HistoryStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) servers: Option<Servers>,
    /// The run in this process and, after a merge, those in other workers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) runs: Vec<RunStatus>,
    /// The list of which `reasons`, `obstacles`, `concerns` and `warnings` are views.
    /// The verdict adds the problems that follow from the figures, after merging those across workers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reported_problems: Vec<Problem>,
}

/// A connector's counts of errors, retries, dropped events and replaced values in `/status`.
#[derive(Debug, Clone, Default, Serialize)]
struct Counters {
    errors: BTreeMap<&'static str, u64>,
    retries: u64,
    reconnects: u64,
    dropped: BTreeMap<&'static str, u64>,
    replaced: BTreeMap<&'static str, u64>,
}

/// The members of `/status` that only a standby or a retrying connector has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StateDetail {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) holder: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    next_attempt: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    next_attempt_in_seconds: Option<f64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TopicStatus {
    pub(crate) events: u64,
    pub(crate) bytes: u64,
}

/// The counts of written and pending dead-letter records in `/status`. Aggregate ids are user data,
/// so they are not listed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DeadLetterStatus {
    pub(crate) topic: Option<String>,
    #[serde(skip_deserializing)]
    written: BTreeMap<&'static str, u64>,
    pub(crate) blocked_aggregates: Option<u64>,
    pub(crate) blocking_letters: Option<u64>,
    pub(crate) pending: Option<u64>,
    /// Set while counts fail, if the last one before has found any records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_pending: Option<u64>,
    pub(crate) pending_error: Option<String>,
    /// The parts of `pending_error`, if it has more than a summary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pending_error_parts: Option<Diagnostic>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pending_error_code: Option<LogCode>,
    #[serde(default)]
    pub(crate) counting: bool,
    #[serde(default)]
    pub(crate) lost: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replay_may_reorder: bool,
}

#[derive(Debug, Clone, Serialize)]
struct ErrorStatus {
    class: Option<&'static str>,
    error: Option<String>,
    seconds_ago: f64,
    code: Option<LogCode>,
}

/// A connector's throughput and lag over the last hour in `/status`, oldest first. Unknown values
/// are `null`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HistoryStatus {
    pub(crate) seconds_per_value: u64,
    pub(crate) events: Vec<Option<u64>>,
    pub(crate) lag_seconds: Vec<Option<f64>>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    lag_bytes: Option<Vec<Option<u64>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag_records: Option<Vec<Option<u64>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retained_bytes: Option<Vec<Option<u64>>>,
}

impl ProcessStatus {
    pub(crate) fn new(observability: &Observability) -> Self {
        let now = Now::read();
        let reporters = observability.connectors();
        let connectors: Vec<_> = reporters
            .iter()
            .map(|reporter| {
                let mut status = ConnectorStatus::new(reporter, now);
                status.add_actions(&observability.actions().list(&status.name));
                status
            })
            .collect();
        Self {
            version: env!("CARGO_PKG_VERSION"),
            uptime_seconds: now.since(observability.process.started).as_secs_f64(),
            live: Health::live(observability).is_good(),
            ready: Health::ready(observability).is_good(),
            connectors,
        }
    }
}

impl ConnectorStatus {
    pub(super) fn new(reporter: &Reporter, now: Now) -> Self {
        let recent = reporter.recent.lock().list(now);
        let board = reporter.board.lock();
        let problems = problems::current(reporter, &board, now);
        let reasons = views::reasons(&problems);
        let state = board.current_state();
        let delivered = reporter.delivered.load(Relaxed);
        let source = match &reporter.about.slot {
            Some(slot) => SourceStatus::new(
                slot,
                &board.source,
                &board.source_figures,
                &reporter.source.comparisons.lock(),
                state,
                now,
            ),
            None => SourceStatus::default(),
        };
        let sink = match &reporter.about.slot {
            Some(_) => SinkStatus::default(),
            None => SinkStatus::new(&board.sink, &problems, now),
        };
        let change_events = ChangeEventStatus::new(&reporter.change_events.lock(), state);
        Self {
            name: reporter.about.name.clone(),
            direction: reporter.about.direction,
            database: redact(&reporter.about.database).into_owned(),
            role: SlotRole::of(state).label().to_owned(),
            state: state_label(state).to_owned(),
            state_seconds: board.state_age(now).as_secs_f64(),
            detail: StateDetail::new(state, board.state_age(now)),
            ready: reasons.is_empty(),
            reasons,
            obstacles: views::obstacles(&problems),
            events_per_second: rounded(board.history.rate(delivered, now)),
            last_delivered_seconds_ago: reporter
                .last_delivered_us()
                .map(|at_us| seconds(now.unix_us - at_us)),
            recent_delivery_seconds: board
                .recent_latency
                .average_seconds(reporter.delays.totals()),
            source,
            sink,
            offsets: redact(&reporter.about.offsets).into_owned(),
            topics: topics(reporter),
            change_events,
            concerns: views::concerns(&problems),
            counters: Counters::new(reporter, &board),
            dead_letters: DeadLetterStatus::new(reporter, &board, now),
            reconciliation: board.reconciled.as_ref().map(|last| last.status(now)),
            last_error: board.last_error().map(|last| ErrorStatus {
                class: last.class.map(Class::label),
                error: last.text.clone(),
                seconds_ago: now.since(last.at).as_secs_f64(),
                code: board.last_message().map(|it| it.code),
            }),
            skipped_events: board.losses.skipped_events,
            recent,
            history: HistoryStatus::new(reporter.about.direction, &board, now),
            servers: board.servers.clone(),
            runs: Vec::from_iter(board.run.map(|started| {
                let state_seconds = board.state_age(now).as_secs_f64();
                RunStatus::new(started, state_label(state), state_seconds, now)
            })),
            reported_problems: problems,
        }
    }

    /// Adds the actions among `activities` to the recent activity, whose newest entry comes first.
    fn add_actions(&mut self, activities: &[RecentActivity]) {
        let actions = activities
            .iter()
            .filter(|activity| activity.kind == ACTION_KIND);
        self.recent.extend(actions.cloned());
        self.recent
            .sort_by(|one, other| one.seconds_ago.total_cmp(&other.seconds_ago));
    }

    /// Whether another worker has sent the views of some problems, but not their list. A connector
    /// without problems omits the list too, so its absence alone means nothing.
    pub(crate) fn lacks_problem_list(&self) -> bool {
        let shows_problems = !self.reasons.is_empty()
            || !self.obstacles.is_empty()
            || !self.concerns.is_empty()
            || !self.sink.warnings.is_empty();
        shows_problems && self.reported_problems.is_empty()
    }

    /// Adds the status that another worker reports for this connector. A sink runs in every worker,
    /// and a source may have skipped or lost events before it became a standby.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.runs.extend_from_slice(&other.runs);
        self.add_actions(&other.recent);
        self.skipped_events += other.skipped_events;
        self.source
            .loss_causes
            .extend_from_slice(&other.source.loss_causes);
        self.dead_letters.lost = self.dead_letters.lost.max(other.dead_letters.lost);
        if self.direction != Direction::Sink {
            return;
        }
        self.merge_deliveries(other);
        for problem in &other.reported_problems {
            let is_same = |own: &Problem| own.title == problem.title && own.cause == problem.cause;
            if problem.is_readiness_only() || !self.reported_problems.iter().any(is_same) {
                let problem = problem.clone().graded(self.is_stopped());
                self.reported_problems.push(problem);
            }
        }
        self.sink.merge(&other.sink);
    }

    /// The delivery time is weighted by the workers' event rates. If both are idle, it is that of
    /// the worker with the last event.
    fn merge_deliveries(&mut self, other: &Self) {
        let own_age = self.last_delivered_seconds_ago.unwrap_or(f64::INFINITY);
        let is_newer = other
            .last_delivered_seconds_ago
            .is_some_and(|age| age < own_age);
        if is_newer {
            self.last_delivered_seconds_ago = other.last_delivered_seconds_ago;
        }
        let rate = self.events_per_second + other.events_per_second;
        self.recent_delivery_seconds =
            match (self.recent_delivery_seconds, other.recent_delivery_seconds) {
                (Some(own), Some(theirs)) if rate > 0.0 => {
                    Some((own * self.events_per_second + theirs * other.events_per_second) / rate)
                }
                (own, theirs) if is_newer => theirs.or(own),
                (own, theirs) => own.or(theirs),
            };
        self.events_per_second = rate;
    }

    pub(crate) fn has_change_events(&self) -> bool {
        !self.change_events.operations.is_empty()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state == "stopped"
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.role == SlotRole::Standby.label()
    }

    /// Returns the number of differences that the last reconciliation run has found, without the
    /// events that were still in flight.
    pub(crate) fn differences(&self) -> u64 {
        let findings = self.reconciliation.iter().flat_map(|last| &last.findings);
        findings
            .filter(|(class, _)| *class != "IN_FLIGHT")
            .map(|(_, count)| count)
            .sum()
    }
}

impl Counters {
    fn new(reporter: &Reporter, board: &Board) -> Self {
        Self {
            errors: Class::ALL
                .into_iter()
                .map(Class::label)
                .zip(reporter.errors.iter().map(|count| count.load(Relaxed)))
                .collect(),
            retries: reporter.retries.load(Relaxed),
            reconnects: reporter.reconnects.load(Relaxed),
            dropped: reporter.dropped.lock().clone(),
            replaced: board.source_figures.replaced.clone(),
        }
    }
}

impl DeadLetterStatus {
    fn new(reporter: &Reporter, board: &Board, now: Now) -> Self {
        let count = &board.dead_letter_count;
        Self {
            topic: reporter.about.dead_letters.clone(),
            written: reporter.dead_letters.lock().clone(),
            blocked_aggregates: board.blocked.map(|blocked| blocked.aggregates as u64),
            blocking_letters: board.blocked.map(|blocked| blocked.letters as u64),
            pending: count.pending,
            last_pending: Some(count.last_pending)
                .filter(|last| *last > 0 && count.pending.is_none()),
            pending_error: count.error.as_ref().map(CodedMessage::text),
            pending_error_parts: count.error.as_ref().and_then(CodedMessage::parts),
            pending_error_code: count.error.as_ref().map(|error| error.code),
            counting: reporter.about.dead_letters.is_some() && count.is_outdated(now),
            lost: board.losses.lost_dead_letters,
            replay_may_reorder: count.replay_may_reorder,
        }
    }
}

impl StateDetail {
    fn new(state: &State, age: Duration) -> Self {
        match state {
            State::Standby { holder } => Self {
                holder: Some(holder.clone()),
                ..Self::default()
            },
            State::Retrying {
                attempt, next_in, ..
            } => Self {
                next_attempt: Some(*attempt),
                next_attempt_in_seconds: Some(next_in.saturating_sub(age).as_secs_f64()),
                ..Self::default()
            },
            _ => Self::default(),
        }
    }
}

impl HistoryStatus {
    fn new(direction: Direction, board: &Board, now: Now) -> Self {
        let points = board.history.points(now);
        let amounts = || {
            let amount = |point: &Point| point.behind.amount;
            points
                .iter()
                .map(|point| point.as_ref().and_then(amount))
                .collect()
        };
        Self {
            seconds_per_value: POINT.as_secs(),
            events: points
                .iter()
                .map(|point| point.map(|point| point.events))
                .collect(),
            lag_seconds: points
                .iter()
                .map(|point| point.and_then(|point| point.behind.seconds).map(rounded))
                .collect(),
            lag_bytes: (direction == Direction::Source).then(amounts),
            lag_records: (direction == Direction::Sink).then(amounts),
            retained_bytes: (direction == Direction::Source).then(|| {
                let retained = |point: &Option<Point>| point.as_ref()?.behind.retained_bytes;
                points.iter().map(retained).collect()
            }),
        }
    }
}

/// Rounds a lag or an event rate to three decimals, because further digits are noise.
fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

fn topics(reporter: &Reporter) -> BTreeMap<String, TopicStatus> {
    reporter
        .topics
        .lock()
        .iter()
        .map(|(topic, totals)| {
            (
                topic.clone(),
                TopicStatus {
                    events: totals.events.load(Relaxed),
                    bytes: totals.bytes.load(Relaxed),
                },
            )
        })
        .collect()
}
