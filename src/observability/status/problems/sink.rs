//! The problems of a sink: records that it does not apply, missing topics, and warnings about its
//! read model.

use std::sync::atomic::Ordering::Relaxed;

use super::current::earlier_error;
use super::{NOTICEABLE, Problem, ProblemKind, STALL_MAX};
use crate::common::diagnostic::Diagnostic;
use crate::common::log::LogCode;
use crate::observability::clock::{Now, micros};
use crate::observability::reports::Direction;
use crate::observability::status::board::Board;
use crate::observability::status::remedies::{ATTEMPT_REMEDY, SINK_TOPIC_REMEDY};
use crate::observability::status::stalls::{SHOWN, SinkStall};
use crate::observability::telemetry::Reporter;

const PENDING_REMEDY: &str =
    "check the database; nothing is lost, because the records stay in kafka";
const UNKNOWN_LAG_REMEDY: &str = "check the brokers in bootstrap.servers, the database and the network; \
    nothing is lost, because the records stay in kafka";

/// Returns the problems of a sink that consumes its topics.
pub(super) fn while_running(reporter: &Reporter, board: &Board, now: Now) -> Vec<Problem> {
    let mut problems = vec![unapplied(board, now)];
    if !problems[0].is_obstacle {
        problems.extend(earlier_error(reporter, board, now));
    }
    problems.extend(board.sink.missing_topics.clone().map(missing_topic));
    problems.extend(stalls(board, now));
    problems.extend(unmeasured(reporter, board, now));
    problems
}

/// Returns the problems of a sink between two attempts. Its error is the only obstacle.
pub(super) fn while_retrying(reporter: &Reporter, board: &Board, now: Now) -> Vec<Problem> {
    let problems = while_running(reporter, board, now).into_iter();
    problems.map(|it| it.shown_if(false)).collect()
}

/// Returns the wait of a sink that has pending records, or an unknown lag, and applies nothing.
fn unapplied(board: &Board, now: Now) -> Problem {
    let (what, title, remedy) = match board.sink.backlog_now() {
        Some(_) => (
            "records are pending",
            "records are pending, and none is being applied",
            PENDING_REMEDY,
        ),
        None => (
            "consumer lag is unknown",
            "consumer lag is unknown, and no record is being applied",
            UNKNOWN_LAG_REMEDY,
        ),
    };
    let lasted = board.undelivered_for(now);
    let last = board.last_message();
    let reason = (lasted > STALL_MAX).then(|| {
        let error = last.as_ref().map(|it| format!(": {}", it.text()));
        format!(
            "{what}, and nothing was committed for {} s{}",
            lasted.as_secs(),
            error.unwrap_or_default()
        )
    });
    let is_recent = board
        .last_error()
        .is_some_and(|last| now.since(last.at) <= lasted);
    let unresolved = board.unresolved.as_ref().map(|it| &it.error);
    let error = last.as_ref().filter(|_| is_recent).or(unresolved);
    Problem::obstacle(
        ProblemKind::SinkBacklog,
        title,
        LogCode::SinkStalled,
        remedy,
    )
    .retrying(error, Direction::Sink)
    .lasting(lasted)
    .shown_if(lasted >= NOTICEABLE)
    .failing_readiness(reason)
}

fn missing_topic(cause: Diagnostic) -> Problem {
    let title = "a topic is missing";
    let code = LogCode::TopicMissing;
    Problem::obstacle(ProblemKind::Other, title, code, SINK_TOPIC_REMEDY).caused_by(Some(cause))
}

/// Returns the stalled partitions and tasks. The obstacles and the readiness check each list up to
/// [`SHOWN`] of them.
fn stalls(board: &Board, now: Now) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut reasons = 0;
    for (index, stall) in board.sink.stalls.iter().enumerate() {
        let lasted = now.since(stall.since);
        let is_unready = (stall.is_certain || lasted > STALL_MAX) && reasons < SHOWN;
        if index >= SHOWN && !is_unready {
            continue;
        }
        reasons += usize::from(is_unready);
        let title = stall.subject();
        let reason = format!("{title} for {} s: {}", lasted.as_secs(), stall.cause.text());
        let code = LogCode::SinkStalled;
        problems.push(
            Problem::obstacle(ProblemKind::SinkStall, &title, code, ATTEMPT_REMEDY)
                .retrying(Some(&stall.cause), Direction::Sink)
                .with_cause_code(awaited_server(stall))
                .lasting(lasted)
                .shown_if(index < SHOWN)
                .failing_readiness(is_unready.then_some(reason)),
        );
    }
    problems
}

/// A partition that is stalled without an error waits for its statement, so Kafka is not to blame.
fn awaited_server(stall: &SinkStall) -> Option<LogCode> {
    let is_querying = stall.partition.is_some() && stall.cause.code == LogCode::SinkStalled;
    is_querying.then_some(LogCode::PostgresAwaited)
}

/// Returns a problem if a sink has recently neither measured its consumer lag nor applied an event.
fn unmeasured(reporter: &Reporter, board: &Board, now: Now) -> Option<Problem> {
    let age = now.since(board.sink.backlog_at?);
    let committed_us = reporter.last_progress_us.load(Relaxed);
    let is_applying = now.unix_us - committed_us < micros(STALL_MAX);
    (age > STALL_MAX && !is_applying).then(|| {
        let reason = format!(
            "consumer lag could not be measured for {} s, and nothing is being committed",
            age.as_secs()
        );
        Problem::not_ready(ProblemKind::SinkBacklog, LogCode::SinkStalled, reason).lasting(age)
    })
}

pub(super) fn warnings(board: &Board) -> impl Iterator<Item = Problem> {
    let warnings = board.sink.warnings.iter();
    warnings.map(|message| warning(message.code, message.diagnostic.clone().redacted()))
}

fn warning(code: LogCode, cause: Diagnostic) -> Problem {
    let caveat = "Also check the rows written so far. A restart of the connector clears a warning about earlier records.";
    Problem::new("The read model may be wrong", "Fix the cause.", code)
        .of_kind(ProblemKind::ReadModel)
        .with_caveat(caveat)
        .relaying(cause)
}
