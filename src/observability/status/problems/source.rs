//! The problems of a source: its waits, and what it reports about its slot, its publication and
//! its Kafka client.

use std::time::Duration;

use super::current::earlier_error;
use super::{NOTICEABLE, Problem, ProblemKind, STALL_MAX};
use crate::common::log::LogCode;
use crate::observability::clock::Now;
use crate::observability::reports::{State, Trouble};
use crate::observability::status::board::Board;
use crate::observability::status::remedies::{KAFKA_REMEDY, OFFSETS_REMEDY, POSTGRES_REMEDY};
use crate::observability::status::unresolved::SETTLED;
use crate::observability::telemetry::Reporter;

const REGISTRY_REMEDY: &str = "check the schema registry and the network; events stay in postgres, and \
    delivery resumes automatically";
const STANDBY_REMEDY: &str = "start the standby, or remove its slot from synchronized_standby_slots and \
    reload the server; delivery then resumes automatically";
const LOCK_REMEDY: &str = "wait for that session's transaction, or end it; changes stay in postgres, and \
    delivery resumes automatically";
const SETUP_REMEDY: &str = "wait, and the connector continues; a new slot \
    captures no change from before its creation has finished";
const REPLAY_REMEDY: &str =
    "wait; streaming starts automatically, and a restart repeats the replay";
const LOOKUP_REMEDY: &str = "if the topic does not exist, create it or set topic.creation.*; otherwise \
    check the brokers in bootstrap.servers";
const TABLES_REMEDY: &str = "correct the publication, or the tables in the connector's file";
const TABLES_CAVEAT: &str = "The stream continues meanwhile, but changes may be missing. The connector notices \
    a fix in the database within 10 s, and an edited file only when the process starts.";

/// The title of the only obstacle that does not block delivery.
const UNCOVERED_TABLES: &str = "the publication does not cover the selected tables";

/// Returns the problems of a source that streams or takes its initial snapshot.
pub(super) fn while_running(reporter: &Reporter, board: &Board, now: Now) -> Vec<Problem> {
    let mut problems = waits(reporter, board, now);
    let troubles = troubles(board);
    let is_unready = |it: &Problem| !it.readiness_reasons.is_empty();
    if !problems.iter().chain(&troubles).any(is_unready) {
        problems.extend(growing_lag(board, now));
    }
    problems.extend(earlier_error(reporter, board, now).map(|problem| {
        let cause = problem.cause.as_deref();
        let reason = cause.map(|cause| format!("no progress since: {cause}"));
        problem.failing_readiness(reason)
    }));
    problems.extend(lost_slot(board, now));
    problems.extend(troubles);
    problems
}

/// Returns the problems of a source that is starting or paused.
pub(super) fn while_not_reading(board: &Board, now: Now) -> Vec<Problem> {
    let mut problems = Vec::from_iter(lost_slot(board, now).map(without_readiness));
    problems.extend(registry_wait(board, now).map(|it| it.shown_if(false)));
    problems.extend(troubles(board));
    problems
}

/// Returns the further problems of a source whose state is its only reason for being unready.
pub(super) fn while_not_running(board: &Board, now: Now) -> Vec<Problem> {
    let problems = while_not_reading(board, now).into_iter();
    problems.map(without_readiness).collect()
}

fn without_readiness(mut problem: Problem) -> Problem {
    problem.readiness_reasons.clear();
    problem
}

/// Returns what a running source waits for: the schema registry, Kafka, the offset store and
/// Postgres. Only the first noticeable wait is an obstacle, because it causes the later ones.
fn waits(reporter: &Reporter, board: &Board, now: Now) -> Vec<Problem> {
    let delivery = registry_wait(board, now).unwrap_or_else(|| delivery_wait(reporter, board, now));
    let offset = offset_wait(reporter, board, now);
    let mut stream = stream_wait(board, now);
    // While records wait for Kafka, backpressure may be the reason why nothing is read.
    let is_delivery_stalled =
        delivery.kind == ProblemKind::Delivery && !delivery.readiness_reasons.is_empty();
    if board.waits_for_kafka() || is_delivery_stalled || !offset.readiness_reasons.is_empty() {
        stream = without_readiness(stream);
    }
    // Without an error of its own, a young attempt most likely waits for what ended the last one.
    let mut is_explained = delivery.kind == ProblemKind::Delivery
        && board.source.trouble_with(Trouble::Kafka).is_none()
        && board.unresolved.is_some()
        && board.state_age(now) <= SETTLED;
    let mut waits = vec![delivery, offset, stream];
    for wait in &mut waits {
        wait.is_obstacle &= !is_explained;
        is_explained |= wait.is_obstacle;
    }
    waits
}

/// Shows `wait` within seconds. The readiness check, which can page an operator, waits longer.
fn timed(wait: Problem, lasted: Duration, reasons: Vec<String>) -> Problem {
    let wait = wait.lasting(lasted).shown_if(lasted >= NOTICEABLE);
    if lasted > STALL_MAX {
        wait.failing_readiness(reasons)
    } else {
        wait
    }
}

fn registry_wait(board: &Board, now: Now) -> Option<Problem> {
    const TITLE: &str = "waiting for the schema registry";
    board.source.waits_for_registry.then(|| {
        let code = LogCode::RegistryUnreachable;
        Problem::obstacle(ProblemKind::Registry, TITLE, code, REGISTRY_REMEDY)
            .lasting(board.undelivered_for(now))
            .failing_readiness(Some(TITLE.to_owned()))
    })
}

fn delivery_wait(reporter: &Reporter, board: &Board, now: Now) -> Problem {
    let error = board.source.trouble_with(Trouble::Kafka);
    let wait =
        |code, remedy| Problem::obstacle(ProblemKind::Delivery, "waiting for kafka", code, remedy);
    let wait = match (error, &board.source.awaited_topic) {
        (None, Some(topic)) => wait(LogCode::TopicAwaited, LOOKUP_REMEDY)
            .caused_by(Some(format!("topic {topic:?} has not been found yet"))),
        _ => wait(LogCode::KafkaAwaited, KAFKA_REMEDY).retrying(error, reporter.about.direction),
    };
    let lasted = board.undelivered_for(now);
    let reason = format!(
        "records have waited {} s without an acknowledgement from kafka",
        lasted.as_secs()
    );
    timed(wait, lasted, vec![reason])
}

fn offset_wait(reporter: &Reporter, board: &Board, now: Now) -> Problem {
    let kind = ProblemKind::OffsetStore;
    let wait = if reporter.about.has_offsets_topic() {
        let title = "waiting for kafka to store the offset";
        let error = board.source.trouble_with(Trouble::Kafka);
        Problem::obstacle(kind, title, LogCode::KafkaAwaited, KAFKA_REMEDY)
            .retrying(error, reporter.about.direction)
    } else {
        let title = "waiting for the offset to be stored";
        Problem::obstacle(kind, title, LogCode::OffsetAwaited, OFFSETS_REMEDY)
    };
    let lasted = board.source.unstored_for(now);
    let reason = format!("an offset has waited {} s to be stored", lasted.as_secs());
    timed(wait, lasted, vec![reason])
}

fn stream_wait(board: &Board, now: Now) -> Problem {
    if let Some((since, cause)) = &board.source.lock_wait {
        let title = "waiting for a locked table";
        let wait = Problem::obstacle(
            ProblemKind::Stream,
            title,
            LogCode::PostgresAwaited,
            LOCK_REMEDY,
        )
        .caused_by(Some(cause.clone()));
        return timed(wait, now.since(*since), vec![cause.to_string()]);
    }
    let standby = board.source.standby_wait.as_ref();
    let (title, code, remedy) = match standby {
        Some(_) => (
            "postgres waits for a standby",
            LogCode::ReplicaAwaited,
            STANDBY_REMEDY,
        ),
        None if matches!(board.current_state(), State::Snapshotting) => (
            "the snapshot waits for postgres",
            LogCode::PostgresAwaited,
            "look for a slow query or a lock in pg_stat_activity; the snapshot resumes automatically",
        ),
        None => (
            "postgres is ahead, and nothing arrives from it",
            LogCode::PostgresAwaited,
            POSTGRES_REMEDY,
        ),
    };
    let wait =
        Problem::obstacle(ProblemKind::Stream, title, code, remedy).caused_by(standby.cloned());
    let lasted = board.source.starved_for(now);
    let mut reasons = vec![format!(
        "the server is ahead, and nothing has arrived from it for {} s",
        lasted.as_secs()
    )];
    reasons.extend(standby.map(ToString::to_string));
    timed(wait, lasted, reasons)
}

/// Returns a problem if a source's lag only grows: its attempts keep failing at one offset, it
/// cannot keep up, or its oldest transaction is not acknowledged.
pub(in crate::observability) fn growing_lag(board: &Board, now: Now) -> Option<Problem> {
    let problem = |code, reason| Some(Problem::not_ready(ProblemKind::GrowingLag, code, reason));
    let progress = &board.source.delivery_progress;
    if let Some(attempts) = progress.repeated_attempts(STALL_MAX, board.state_age(now), now) {
        let reason = format!(
            "{attempts} attempts have sent records and failed without advancing the offset"
        );
        return problem(LogCode::ConnectorNotReady, reason);
    }
    if progress.is_falling_behind() {
        let reason = "the lag keeps growing: events are written faster than they are delivered";
        return problem(LogCode::EventsLate, reason.to_owned());
    }
    let lag = progress.stalled_lag(STALL_MAX, board.source.server_clock_us(now), now);
    let lag = lag.filter(|_| board.waits_for_kafka())?;
    let reason = format!(
        "the oldest undelivered transaction is {} s old, and its records get no acknowledgement from kafka",
        lag.as_secs()
    );
    problem(LogCode::DeliveryStalled, reason)
}

fn lost_slot(board: &Board, now: Now) -> Option<Problem> {
    const TITLE: &str = "the replication slot is lost";
    let sample = board.source.fresh_sample(now);
    let sample = sample.filter(|sample| sample.is_slot_lost())?;
    let status = sample.wal_status.as_deref().unwrap_or("unknown");
    let reason = match &sample.invalidation_reason {
        Some(reason) => format!("{TITLE} ({reason})"),
        None => format!("{TITLE} (wal_status = {status})"),
    };
    let code = LogCode::SlotInvalidated;
    let remedy = "follow docs/troubleshooting.md#gaps-exit-code-3, because events may be missing";
    let problem = Problem::obstacle(ProblemKind::LostSlot, TITLE, code, remedy);
    let problem = problem.caused_by(sample.invalidation_reason.as_ref());
    Some(problem.failing_readiness(Some(reason)))
}

/// Returns a problem for each [`Trouble`] that the source has reported.
fn troubles(board: &Board) -> Vec<Problem> {
    let problems = board.source.troubles().map(|(trouble, error)| {
        let code = error.message.code;
        let (kind, title, remedy) = match trouble {
            // The error is shown as the cause of the wait that it leads to.
            Trouble::Kafka => {
                return Problem::not_ready(ProblemKind::KafkaClient, code, error.to_string());
            }
            Trouble::Publication => {
                return Problem::obstacle(
                    ProblemKind::Publication,
                    UNCOVERED_TABLES,
                    code,
                    TABLES_REMEDY,
                )
                .with_caveat(TABLES_CAVEAT)
                .relaying(error.message.diagnostic.clone())
                .failing_readiness(Some(error.to_string()));
            }
            Trouble::Slot => (
                ProblemKind::RetainedWal,
                "the slot retains too much wal",
                "restore delivery, or raise the retention limit before it is reached",
            ),
            Trouble::SetUp if code == LogCode::OffsetCheckSlow => (
                ProblemKind::SlotSetup,
                "replaying the slot's wal",
                REPLAY_REMEDY,
            ),
            Trouble::SetUp => (
                ProblemKind::SlotSetup,
                "the slot cannot be set up yet",
                SETUP_REMEDY,
            ),
        };
        Problem::obstacle(kind, title, code, remedy)
            .caused_by(Some(error.message.diagnostic.clone()))
            .failing_readiness(Some(error.to_string()))
    });
    problems.collect()
}
