//! Derives a connector's problems from its state and its latest reports.

use std::time::Duration;

use super::{NOTICEABLE, Problem, ProblemKind, sink, source};
use crate::common::log::{CodedMessage, LogCode};
use crate::observability::clock::Now;
use crate::observability::reports::{Awaited, Direction, State, Trouble};
use crate::observability::status::board::Board;
use crate::observability::status::concerns::{Concern, ConcernKind};
use crate::observability::status::remedies::{
    self, ATTEMPT_REMEDY, KAFKA_REMEDY, OFFSETS_REMEDY, POSTGRES_REMEDY,
};
use crate::observability::status::unresolved::SETTLED;
use crate::observability::telemetry::Reporter;

/// A connector's thread fails the liveness check after this long without a heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Returns the problems that a connector reports, with the most severe obstacle first.
pub(in crate::observability) fn current(
    reporter: &Reporter,
    board: &Board,
    now: Now,
) -> Vec<Problem> {
    let mut problems = Vec::from_iter(silence(reporter, board, now).map(unresponsive));
    problems.extend(of_state(reporter, board, now));
    problems.retain(|it| it.is_obstacle || !it.readiness_reasons.is_empty());
    problems.extend(concerns(board));
    problems.extend(sink::warnings(board));
    let is_stopped = matches!(board.current_state(), State::Stopped { .. });
    let graded = problems.into_iter().map(|it| it.graded(is_stopped));
    match &board.files {
        Some(files) => graded.map(|problem| problem.for_connector(files)).collect(),
        None => graded.collect(),
    }
}

/// Returns why a connector fails the liveness check, or `None` if its thread responds.
pub(in crate::observability) fn silence(
    reporter: &Reporter,
    board: &Board,
    now: Now,
) -> Option<String> {
    let allowed = match board.current_state() {
        State::Stopped { .. } => return None,
        State::Retrying { next_in, .. } => SILENCE_MAX.saturating_add(*next_in),
        _ => SILENCE_MAX,
    };
    let silence = reporter.silent_for(now);
    (silence > allowed).then(|| {
        format!(
            "the connector thread has been unresponsive for {} s",
            silence.as_secs()
        )
    })
}

fn unresponsive(silence: String) -> Problem {
    let code = LogCode::ConnectorUnresponsive;
    let remedy = "restart the process; nothing is lost";
    Problem::obstacle(ProblemKind::Unresponsive, &silence, code, remedy)
        .failing_readiness(Some(silence))
}

fn of_state(reporter: &Reporter, board: &Board, now: Now) -> Vec<Problem> {
    let is_sink = reporter.about.slot.is_none();
    let state_only = |code, reason: &str| {
        let problem = Problem::not_ready(ProblemKind::State, code, reason.to_owned());
        vec![problem]
    };
    match board.current_state() {
        State::Standby { .. } | State::Reconciling => Vec::new(),
        State::Stopping => state_only(LogCode::ConnectorStopping, "stopping"),
        State::Stopped { error: None, .. } => state_only(LogCode::ConnectorPaused, "stopped"),
        State::Stopped {
            class,
            error: Some(error),
        } => {
            let remedy = remedies::after_failure(board.error_code, *class);
            let cause = board.error_message(error).diagnostic;
            let stopped =
                Problem::obstacle(ProblemKind::State, "stopped", board.error_code, &remedy)
                    .lasting(board.state_age(now))
                    .caused_by(Some(cause))
                    .failing_readiness(Some(format!("stopped: {error}")));
            [vec![stopped], source::while_not_running(board, now)].concat()
        }
        State::Retrying { error, attempt, .. } => {
            let lasted = board.interrupted_for(now).max(board.undelivered_for(now));
            let unresolved = board.unresolved.as_ref().map(|it| it.age(now));
            let lasted = lasted.max(unresolved.unwrap_or_default());
            let message = board.error_message(error);
            let retrying = interrupted(&message, lasted, reporter.about.direction);
            if is_sink {
                // Errors alone do not make a sink unready.
                return [vec![retrying], sink::while_retrying(reporter, board, now)].concat();
            }
            let reason = format!("waiting for attempt {attempt} after: {error}");
            let retrying = retrying.failing_readiness(Some(reason));
            [vec![retrying], source::while_not_running(board, now)].concat()
        }
        State::Starting if board.source.waits_for_table() => source::while_not_running(board, now),
        State::Starting => {
            let mut problems = vec![starting(reporter, board, now)];
            problems.extend(earlier_error(reporter, board, now));
            problems.extend(source::while_not_reading(board, now));
            problems
        }
        State::Paused | State::PausedWithoutSlot => source::while_not_reading(board, now),
        State::Snapshotting | State::Streaming if is_sink => {
            sink::while_running(reporter, board, now)
        }
        State::Snapshotting | State::Streaming => source::while_running(reporter, board, now),
    }
}

fn interrupted(error: &CodedMessage, lasted: Duration, direction: Direction) -> Problem {
    Problem::obstacle(
        ProblemKind::State,
        "interrupted",
        error.code,
        ATTEMPT_REMEDY,
    )
    .lasting(lasted)
    .retrying(Some(error), direction)
}

/// Returns the error that has ended an earlier attempt, until delivery works again.
pub(super) fn earlier_error(reporter: &Reporter, board: &Board, now: Now) -> Option<Problem> {
    let unresolved = board.unresolved.as_ref()?;
    let direction = reporter.about.direction;
    let problem = interrupted(&unresolved.error, unresolved.age(now), direction);
    Some(problem.of_kind(ProblemKind::EarlierError))
}

/// Returns what a starting connector waits for, with the error of its previous attempt.
fn starting(reporter: &Reporter, board: &Board, now: Now) -> Problem {
    let offsets = format!("the stored offset ({})", reporter.about.offsets);
    let (awaited, in_reason, code, remedy) = match board.source.awaited {
        Awaited::Postgres => (
            "postgres",
            "postgres",
            LogCode::PostgresAwaited,
            POSTGRES_REMEDY,
        ),
        Awaited::Kafka => ("kafka", "kafka", LogCode::KafkaAwaited, KAFKA_REMEDY),
        Awaited::Offsets if reporter.about.has_offsets_topic() => (
            "kafka to return the stored offset",
            offsets.as_str(),
            LogCode::KafkaAwaited,
            KAFKA_REMEDY,
        ),
        Awaited::Offsets => (
            "the stored offset",
            offsets.as_str(),
            LogCode::OffsetAwaited,
            OFFSETS_REMEDY,
        ),
    };
    let error = board.last_message();
    let mut reason = format!("starting, waiting for {in_reason}");
    if let Some(error) = &error {
        reason += &format!("; the last attempt: {}", error.text());
    }
    // The replay of WAL and the error of an earlier attempt are obstacles of their own.
    let setup = board.source.trouble_with(Trouble::SetUp);
    let is_replaying = setup.is_some_and(|cause| cause.code == LogCode::OffsetCheckSlow);
    let is_new = board.unresolved.is_none() || board.state_age(now) > SETTLED;
    let lasted = board.interrupted_for(now);
    let title = format!("starting, waiting for {awaited}");
    Problem::obstacle(ProblemKind::State, &title, code, remedy)
        .retrying(error.as_ref(), reporter.about.direction)
        .lasting(lasted)
        .shown_if(lasted >= NOTICEABLE && is_new && !is_replaying)
        .failing_readiness(Some(reason))
}

fn concerns(board: &Board) -> Vec<Problem> {
    let state = board.current_state();
    let mut problems = board.source.concerns.listed();
    problems.extend(board.losses.concerns.iter().map(Concern::problem));
    if matches!(state, State::Standby { .. }) {
        problems.retain(|problem| {
            !matches!(problem.kind, ProblemKind::Concern(kind) if kind.is_rechecked_by_stream())
        });
    }
    let awaited_table = ProblemKind::Concern(ConcernKind::AwaitedTable);
    let wait = problems.iter_mut().find(|it| it.kind == awaited_table);
    if let (Some(wait), State::Starting) = (wait, state) {
        let reason = "waiting for a table that can be published";
        wait.readiness_reasons.push(reason.to_owned());
    }
    problems
}
