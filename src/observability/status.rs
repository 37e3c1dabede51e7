//! `/status`: all that is known, as JSON for people and scripts.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::Serialize;

use super::board::{Board, Stage};
use super::clock::{Now, seconds};
use super::comparisons::{Recoveries, VerificationStatus};
use super::health::Health;
use super::history::{POINT, Point};
use super::marking::MarkingStatus;
use super::obstacles::{Obstacle, obstacles, stuck};
use super::proof::{LossCauseStatus, list_causes};
use super::reports::{Direction, SnapshotView, State};
use super::telemetry::Reporter;
use super::{Observability, health};
use crate::common::error::Class;
use crate::common::lsn::Lsn;
use crate::common::redact::redact;

/// Whether a connector has the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// It has the slot.
    Active,
    /// Another process has it; this one waits.
    Standby,
    /// Neither: starting, between two attempts, or stopped.
    None,
}

impl Role {
    pub(crate) fn of(state: &State) -> Self {
        match state {
            State::Snapshotting | State::Streaming | State::Paused | State::Stopping => {
                Role::Active
            }
            State::Standby { .. } => Role::Standby,
            State::Starting
            | State::Reconciling
            | State::Retrying { .. }
            | State::Stopped { .. } => Role::None,
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Role::Active => "active",
            Role::Standby => "standby",
            Role::None => "none",
        }
    }
}

pub(crate) fn state_label(state: &State) -> &'static str {
    match state {
        State::Starting => "starting",
        State::Standby { .. } => "standby",
        State::Snapshotting => "snapshotting",
        State::Streaming => "streaming",
        State::Paused => "paused",
        State::Reconciling => "reconciling",
        State::Retrying { .. } => "retrying",
        State::Stopping => "stopping",
        State::Stopped { .. } => "stopped",
    }
}

/// The whole page.
#[derive(Debug, Serialize)]
pub(crate) struct Status {
    version: &'static str,
    uptime_seconds: f64,
    live: bool,
    ready: bool,
    connectors: Vec<ConnectorStatus>,
}

#[derive(Debug, Serialize)]
struct ConnectorStatus {
    name: String,
    direction: Direction,
    database: String,
    role: Role,
    state: &'static str,
    state_seconds: f64,
    #[serde(flatten)]
    detail: Detail,
    ready: bool,
    reasons: Vec<String>,
    obstacles: Vec<Obstacle>,
    events_per_second: f64,
    last_delivered_seconds_ago: Option<f64>,
    #[serde(flatten)]
    way: Way,
    offsets: String,
    topics: BTreeMap<String, TopicStatus>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    operations: BTreeMap<&'static str, u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    incremental_snapshots: Vec<super::TableSnapshot>,
    #[serde(flatten)]
    marks: super::MarkStatus,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    concerns: Vec<super::Concern>,
    errors: BTreeMap<&'static str, u64>,
    retries: u64,
    reconnects: u64,
    dropped: BTreeMap<&'static str, u64>,
    replaced: BTreeMap<&'static str, u64>,
    dead_letters: DeadLetterStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    reconciliation: Option<ReconciliationStatus>,
    skipped_events: u64,
    last_error: Option<ErrorStatus>,
    recent: Vec<super::Activity>,
    history: HistoryStatus,
}

/// What only one of the two directions has.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Way {
    Source {
        positions: BTreeMap<&'static str, Option<Position>>,
        lag: BTreeMap<&'static str, LagStatus>,
        slot: Box<SlotStatus>,
        queue: QueueStatus,
        snapshot: Option<SnapshotStatus>,
        renamed_tables: usize,
        recoveries: Box<Recoveries>,
        verification: Option<Box<VerificationStatus>>,
        loss_causes: Vec<LossCauseStatus>,
        marking: Option<Box<MarkingStatus>>,
    },
    Sink {
        lag_records: Option<BTreeMap<String, u64>>,
        waiting_events: Option<u64>,
        oldest_waiting_seconds: Option<u64>,
        duplicate_events: u64,
        stalls: Vec<super::stalls::StallStatus>,
        warnings: Vec<String>,
    },
}

/// What only some states have.
#[derive(Debug, Default, Serialize)]
struct Detail {
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_attempt: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_attempt_in_seconds: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Position {
    lsn: String,
    bytes: u64,
}

#[derive(Debug, Serialize)]
struct LagStatus {
    bytes: Option<u64>,
    seconds: Option<f64>,
}

#[derive(Debug, Serialize)]
struct SlotStatus {
    name: String,
    wal_status: Option<String>,
    retained_bytes: Option<u64>,
    safe_wal_bytes: Option<i64>,
    limit_bytes: Option<u64>,
    seconds_to_limit: Option<u64>,
    inactive_seconds: Option<u64>,
    invalidation_reason: Option<String>,
}

#[derive(Debug, Serialize)]
struct QueueStatus {
    records: usize,
    bytes: usize,
    fill_ratio: f64,
}

#[derive(Debug, Serialize)]
struct TopicStatus {
    events: u64,
    bytes: u64,
}

#[derive(Debug, Serialize)]
struct SnapshotStatus {
    rows: u64,
    estimated_rows: Option<u64>,
    tables_done: usize,
    tables: usize,
    rows_per_second: f64,
}

/// What went to the dead-letter topic, and what waits there; aggregates are data and not named.
#[derive(Debug, Serialize)]
struct DeadLetterStatus {
    topic: Option<String>,
    written: BTreeMap<&'static str, u64>,
    blocked_aggregates: Option<usize>,
    blocking_letters: Option<usize>,
    pending: Option<u64>,
    pending_error: Option<String>,
    counting: bool,
    lost: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    replay_may_reorder: bool,
}

/// The last comparison.
#[derive(Debug, Serialize)]
struct ReconciliationStatus {
    findings: BTreeMap<&'static str, u64>,
    seconds_ago: f64,
}

#[derive(Debug, Serialize)]
struct ErrorStatus {
    class: Option<&'static str>,
    error: Option<String>,
    seconds_ago: f64,
}

/// The last hour, the newest last; `null` where nothing is known.
#[derive(Debug, Serialize)]
struct HistoryStatus {
    seconds_per_value: u64,
    events: Vec<Option<u64>>,
    lag_seconds: Vec<Option<f64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_bytes: Option<Vec<Option<u64>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_records: Option<Vec<Option<u64>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retained_bytes: Option<Vec<Option<u64>>>,
}

impl Status {
    pub(crate) fn new(observability: &Observability) -> Self {
        let now = Now::read();
        let reporters = observability.connectors();
        let connectors: Vec<_> = reporters
            .iter()
            .map(|reporter| ConnectorStatus::new(reporter, now))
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
    fn new(reporter: &Reporter, now: Now) -> Self {
        // Takes the board's lock itself, so before ours.
        let reasons = health::not_ready(reporter, now);
        let silence = health::not_live(reporter, now).into_iter().map(stuck);
        let recent = reporter.comparisons().recent.list(now);
        let board = reporter.board();
        let state = board.current_state();
        let delivered = reporter.delivered.load(Relaxed);
        Self {
            name: reporter.about.name.clone(),
            direction: reporter.about.direction,
            database: redact(&reporter.about.database).into_owned(),
            role: Role::of(state),
            state: state_label(state),
            state_seconds: board.state_age(now).as_secs_f64(),
            detail: Detail::new(state, board.state_age(now)),
            ready: reasons.is_empty(),
            reasons,
            obstacles: silence.chain(obstacles(reporter, &board, now)).collect(),
            events_per_second: rounded(board.history.rate(delivered, now)),
            last_delivered_seconds_ago: reporter
                .last_delivered_us()
                .map(|at_us| seconds(now.unix_us - at_us)),
            way: Way::new(reporter, &board, now),
            offsets: redact(&reporter.about.offsets).into_owned(),
            topics: topics(reporter),
            operations: reporter.operations().clone(),
            incremental_snapshots: reporter.table_snapshots(&board),
            marks: reporter.marks(&board),
            concerns: board.concerns.listed(),
            errors: Class::ALL
                .into_iter()
                .map(Class::label)
                .zip(reporter.errors.iter().map(|count| count.load(Relaxed)))
                .collect(),
            retries: reporter.retries.load(Relaxed),
            reconnects: reporter.reconnects.load(Relaxed),
            dropped: reporter.dropped().clone(),
            replaced: reporter.replaced().clone(),
            dead_letters: DeadLetterStatus {
                topic: reporter.about.dead_letters.clone(),
                written: reporter.dead_letters().clone(),
                blocked_aggregates: board.blocked_now().map(|blocked| blocked.aggregates),
                blocking_letters: board.blocked_now().map(|blocked| blocked.letters),
                pending: board.dead_letter_count.pending,
                pending_error: board.dead_letter_count.error.clone(),
                counting: reporter.about.dead_letters.is_some()
                    && board.dead_letter_count.is_outdated(now),
                lost: board.dead_letter_count.lost,
                replay_may_reorder: board.dead_letter_count.replay_may_reorder,
            },
            reconciliation: board.reconciled.as_ref().map(|last| ReconciliationStatus {
                findings: last.findings.iter().copied().collect(),
                seconds_ago: seconds(now.unix_us - last.at_us),
            }),
            last_error: board.last_error().map(|last| ErrorStatus {
                class: last.class.map(Class::label),
                error: last.text.clone(),
                seconds_ago: now.since(last.at).as_secs_f64(),
            }),
            skipped_events: reporter.skipped.load(Relaxed),
            recent,
            history: HistoryStatus::new(reporter.about.direction, &board, now),
        }
    }
}

impl Way {
    fn new(reporter: &Reporter, board: &Board, now: Now) -> Self {
        let Some(slot) = &reporter.about.slot else {
            let backlog = board.backlog_now();
            return Way::Sink {
                lag_records: backlog.map(|backlog| backlog.records.clone()),
                waiting_events: backlog.map(|backlog| backlog.events),
                oldest_waiting_seconds: backlog.map(|backlog| backlog.oldest.as_secs()),
                duplicate_events: reporter.repeated.load(Relaxed),
                stalls: board.stalls.iter().map(|stall| stall.status(now)).collect(),
                warnings: board
                    .warnings
                    .iter()
                    .map(|it| redact(it).into_owned())
                    .collect(),
            };
        };
        let comparisons = reporter.comparisons();
        Way::Source {
            positions: positions(board, now),
            lag: lag(board, now),
            slot: Box::new(SlotStatus::new(slot, board, now)),
            queue: QueueStatus::new(board),
            snapshot: board.snapshot_now().map(SnapshotStatus::from),
            renamed_tables: board.renamed_tables,
            recoveries: Box::new(comparisons.recoveries.clone()),
            verification: comparisons
                .verification(board.current_state(), now)
                .map(Box::new),
            loss_causes: list_causes(&comparisons.all_loss_causes(), now),
            marking: comparisons
                .marking
                .as_ref()
                .map(|marking| Box::new(marking.status(now))),
        }
    }
}

impl Detail {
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

impl SlotStatus {
    fn new(name: &str, board: &Board, now: Now) -> Self {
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
    fn new(board: &Board) -> Self {
        let queue = board.queue_now();
        Self {
            records: queue.records,
            bytes: queue.bytes,
            fill_ratio: queue.fill_ratio,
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

/// To the millisecond, or a thousandth of an event: the rest is noise.
fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

fn positions(board: &Board, now: Now) -> BTreeMap<&'static str, Option<Position>> {
    let server = ("server", board.server_position(now).map(Position::from));
    let stages = Stage::ALL.into_iter().map(|stage| {
        (
            stage.label(),
            stage.position(board.positions()).map(Position::from),
        )
    });
    stages.chain([server]).collect()
}

fn lag(board: &Board, now: Now) -> BTreeMap<&'static str, LagStatus> {
    Stage::ALL
        .into_iter()
        .map(|stage| {
            let lag = board.lag(stage, now);
            (
                stage.label(),
                LagStatus {
                    bytes: lag.bytes,
                    seconds: lag.seconds,
                },
            )
        })
        .collect()
}

fn topics(reporter: &Reporter) -> BTreeMap<String, TopicStatus> {
    reporter
        .topics()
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
