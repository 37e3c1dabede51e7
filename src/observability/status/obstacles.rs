//! The conditions that hold up a connector, for `/status` and the web UI. They appear within
//! seconds, whereas the readiness check, which can page an operator, waits longer.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::board::Board;
use super::remedies::{self, SINK_TOPIC_REMEDY};
use super::source_board::REGISTRY_WAIT;
use super::unresolved::SETTLED;
use crate::common::log::{CodedMessage, LogCode};
use crate::observability::clock::Now;
use crate::observability::reports::{Awaited, State, Trouble};
use crate::observability::telemetry::Reporter;

/// The shortest wait that the status shows as an obstacle. Shorter waits are normal.
const NOTICEABLE: Duration = Duration::from_secs(3);

/// The remedy that the status shows while a source waits for Kafka.
const KAFKA_REMEDY: &str = "events stay in postgres, and delivery resumes automatically; check the \
                        brokers in bootstrap.servers and the network";
const REGISTRY_REMEDY: &str = "events stay in postgres, and delivery resumes automatically; check the \
                           schema registry and the network";
const POSTGRES_REMEDY: &str = "resumes automatically; check the database server and the network";
const STANDBY_REMEDY: &str = "start the standby, or remove its slot from synchronized_standby_slots and \
                          reload the server; delivery then resumes automatically";
const OFFSETS_REMEDY: &str = "resumes once the offset can be stored; until then a restart causes \
                          duplicates";
const SINK_REMEDY: &str = "nothing is lost: records stay in kafka, and are applied once the database \
                       is available";
const ANSWERS_REMEDY: &str = "nothing is lost: records stay in kafka; check the brokers in \
                          bootstrap.servers, the database and the network";
const ATTEMPT_REMEDY: &str =
    "nothing is lost: the connector retries until the reported problem is fixed";
const SETUP_REMEDY: &str = "the connector continues once the reported problem is fixed; a new slot \
                        captures no change from before its creation has finished";

const REPLAY_REMEDY: &str =
    "wait; streaming starts automatically, and a restart repeats the replay";

const LOOKUP_REMEDY: &str = "if the topic does not exist, create it or set topic.creation.*; otherwise \
                         check the brokers in bootstrap.servers";

/// The title of the only obstacle that does not block delivery. The text must not change, because
/// it also identifies the obstacle in the status of a worker that runs another release.
const UNCOVERED_TABLES: &str = "the publication does not cover the selected tables";
const TABLES_REMEDY: &str = "this does not stop the stream, but changes may be missing until you apply the \
                         remedy that the warning names; a fix in the database is noticed within 10 s, \
                         and a changed connector file needs a restart of the process";

/// A condition that keeps a connector from delivering events, or soon will, as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Obstacle {
    /// The title of the obstacle, such as "waiting for kafka".
    pub(crate) what: String,
    /// How long the obstacle has lasted, if that is known.
    pub(crate) seconds: Option<f64>,
    /// The error or warning behind the obstacle, as it was logged.
    pub(crate) cause: Option<String>,
    /// What an operator can do about the obstacle.
    pub(crate) remedy: String,
    /// The log code of the cause. Workers before 0.7.0 send none.
    pub(crate) code: Option<LogCode>,
}

impl Obstacle {
    fn new(what: &str, code: LogCode, remedy: &str) -> Self {
        Self {
            what: what.to_owned(),
            seconds: None,
            cause: None,
            remedy: remedy.to_owned(),
            code: Some(code),
        }
    }

    fn lasting(self, lasted: Duration) -> Self {
        let seconds = Some(lasted.as_secs_f64());
        Self { seconds, ..self }
    }

    fn caused_by(self, cause: &str) -> Self {
        let cause = Some(cause.to_owned());
        Self { cause, ..self }
    }

    /// Explains a wait by the `error` that the connector retries, if there is one. The error's code
    /// replaces that of the wait, and so does its remedy if the code has one.
    fn retrying(mut self, error: Option<&CodedMessage>, reporter: &Reporter) -> Self {
        let Some(error) = error else {
            return self;
        };
        self.code = Some(error.code);
        if let Some(remedy) = remedies::while_retrying(error.code, reporter.about.direction) {
            self.remedy = remedy;
        }
        self.caused_by(&error.text)
    }

    pub(crate) fn blocks_delivery(&self) -> bool {
        self.what != UNCOVERED_TABLES
    }
}

/// Creates the obstacle for an unresponsive connector thread. `silence` is the message of the
/// liveness check.
pub(super) fn stuck(silence: String) -> Obstacle {
    let remedy = "restart the process; nothing is lost";
    Obstacle::new(&silence, LogCode::ConnectorUnresponsive, remedy)
}

/// Returns the conditions that currently hold up a connector, the most severe first.
pub(super) fn obstacles(reporter: &Reporter, board: &Board, now: Now) -> Vec<Obstacle> {
    let mut found = Vec::new();
    match board.current_state() {
        State::Stopped {
            class,
            error: Some(error),
        } => {
            let remedy = remedies::after_failure(board.error_code, *class);
            let stopped = Obstacle::new("stopped", board.error_code, &remedy);
            found.push(stopped.lasting(board.state_age(now)).caused_by(error));
        }
        State::Stopped { .. } | State::Standby { .. } | State::Stopping | State::Reconciling => {
            return found;
        }
        State::Retrying { error, .. } => {
            let lasted = board.interrupted_for(now).max(board.undelivered_for(now));
            let unresolved = board.unresolved.as_ref().map(|it| it.age(now));
            let lasted = lasted.max(unresolved.unwrap_or_default());
            let error = CodedMessage::new(board.error_code, error);
            found.push(interrupted(reporter, lasted, &error));
        }
        State::Starting if board.source.waits_for_table() => {}
        State::Starting => {
            let is_new = board.unresolved.is_none() || board.state_age(now) > SETTLED;
            found.extend(starting(reporter, board, now).filter(|_| is_new));
            found.extend(unresolved(reporter, board, now));
        }
        State::Snapshotting | State::Streaming if reporter.about.slot.is_none() => {
            found.extend(
                unapplied(reporter, board, now).or_else(|| unresolved(reporter, board, now)),
            );
            found.extend(board.sink.missing_topics.iter().map(|cause| {
                Obstacle::new(
                    "a topic is missing",
                    LogCode::TopicMissing,
                    SINK_TOPIC_REMEDY,
                )
                .caused_by(cause)
            }));
            let stalls = board.sink.stalls.iter().take(super::stalls::SHOWN);
            found.extend(stalls.map(|stall| {
                Obstacle::new(&stall.subject(), LogCode::SinkStalled, ATTEMPT_REMEDY)
                    .lasting(now.since(stall.since))
                    .retrying(Some(&stall.cause), reporter)
            }));
        }
        State::Snapshotting | State::Streaming => {
            found.extend(waits(reporter, board, now));
            found.extend(unresolved(reporter, board, now));
        }
        State::Paused => {}
    }
    found.extend(troubles(board, now));
    found
}

fn interrupted(reporter: &Reporter, lasted: Duration, error: &CodedMessage) -> Obstacle {
    Obstacle::new("interrupted", error.code, ATTEMPT_REMEDY)
        .lasting(lasted)
        .retrying(Some(error), reporter)
}

fn unresolved(reporter: &Reporter, board: &Board, now: Now) -> Option<Obstacle> {
    let unresolved = board.unresolved.as_ref()?;
    Some(interrupted(
        reporter,
        unresolved.age(now),
        &unresolved.error,
    ))
}

fn kafka_wait(what: &str) -> Obstacle {
    Obstacle::new(what, LogCode::KafkaAwaited, KAFKA_REMEDY)
}

fn postgres_wait(what: &str) -> Obstacle {
    Obstacle::new(what, LogCode::PostgresAwaited, POSTGRES_REMEDY)
}

fn offset_wait(what: &str) -> Obstacle {
    Obstacle::new(what, LogCode::OffsetAwaited, OFFSETS_REMEDY)
}

fn starting(reporter: &Reporter, board: &Board, now: Now) -> Option<Obstacle> {
    let setup = board.source.trouble_with(Trouble::SetUp);
    if setup.is_some_and(|cause| cause.code == LogCode::OffsetCheckSlow) {
        return None;
    }
    let lasted = board.interrupted_for(now);
    let wait = match board.source.awaited() {
        Awaited::Postgres => postgres_wait("starting, waiting for postgres"),
        Awaited::Kafka => kafka_wait("starting, waiting for kafka"),
        Awaited::Offsets if reporter.about.has_offsets_topic() => {
            kafka_wait("starting, waiting for kafka to return the stored offset")
        }
        Awaited::Offsets => offset_wait("starting, waiting for the stored offset"),
    };
    let wait = wait.retrying(board.last_message().as_ref(), reporter);
    (lasted >= NOTICEABLE).then(|| wait.lasting(lasted))
}

fn unapplied(reporter: &Reporter, board: &Board, now: Now) -> Option<Obstacle> {
    let lasted = board.undelivered_for(now);
    let is_recent = board
        .last_error()
        .is_some_and(|last| now.since(last.at) <= lasted);
    let recent = board.last_message().filter(|_| is_recent);
    let unresolved = board.unresolved.as_ref().map(|it| &it.error);
    let error = recent.as_ref().or(unresolved);
    let (what, remedy) = match board.sink.backlog_now() {
        Some(_) => (
            "records are pending, and none is being applied",
            SINK_REMEDY,
        ),
        None => (
            "consumer lag is unknown, and no record is being applied",
            ANSWERS_REMEDY,
        ),
    };
    let wait = Obstacle::new(what, LogCode::SinkStalled, remedy).retrying(error, reporter);
    (lasted >= NOTICEABLE).then(|| wait.lasting(lasted))
}

/// Returns what a running source is waiting for: the schema registry, Kafka, the offset store or
/// Postgres. Only the first of these waits is reported, because it causes the later ones.
fn waits(reporter: &Reporter, board: &Board, now: Now) -> Option<Obstacle> {
    if board.source.waits_for_registry {
        let wait = Obstacle::new(REGISTRY_WAIT, LogCode::RegistryUnreachable, REGISTRY_REMEDY);
        return Some(wait.lasting(board.undelivered_for(now)));
    }
    let kafka = board.source.trouble_with(Trouble::Kafka);
    // Without an error of its own, a young attempt most likely waits for what ended the last one.
    if kafka.is_none() && board.unresolved.is_some() && board.state_age(now) <= SETTLED {
        return None;
    }
    let delivery = match (kafka, &board.source.awaited_topic) {
        (None, Some(topic)) => {
            Obstacle::new("waiting for kafka", LogCode::TopicAwaited, LOOKUP_REMEDY)
                .caused_by(&format!("topic {topic:?} has not been found yet"))
        }
        _ => kafka_wait("waiting for kafka").retrying(kafka, reporter),
    };
    let stored = if reporter.about.has_offsets_topic() {
        kafka_wait("waiting for kafka to store the offset").retrying(kafka, reporter)
    } else {
        offset_wait("waiting for the offset to be stored")
    };
    let starved = match &board.source.standby_wait {
        Some(cause) => {
            let what = "postgres waits for a standby";
            Obstacle::new(what, LogCode::ReplicaAwaited, STANDBY_REMEDY).caused_by(cause)
        }
        None if matches!(board.current_state(), State::Snapshotting) => Obstacle::new(
            "the snapshot waits for postgres",
            LogCode::PostgresAwaited,
            "resumes automatically; look for a slow query or a lock in pg_stat_activity",
        ),
        None => postgres_wait("postgres is ahead, and nothing arrives from it"),
    };
    let candidates = [
        (board.undelivered_for(now), delivery),
        (board.source.unstored_for(now), stored),
        (board.source.starved_for(now), starved),
    ];
    let mut lasting = candidates
        .into_iter()
        .filter(|(lasted, _)| *lasted >= NOTICEABLE);
    let (lasted, wait) = lasting.next()?;
    Some(wait.lasting(lasted))
}

/// Returns the obstacles that concern a source's replication slot or publication.
fn troubles(board: &Board, now: Now) -> Vec<Obstacle> {
    let known = [
        (Trouble::Publication, UNCOVERED_TABLES, TABLES_REMEDY),
        (
            Trouble::Slot,
            "the slot retains too much wal",
            "restore delivery, or raise the retention limit before it is reached",
        ),
        (
            Trouble::SetUp,
            "the slot cannot be set up yet",
            SETUP_REMEDY,
        ),
    ];
    let known = known.into_iter().filter_map(|(trouble, what, remedy)| {
        let cause = board.source.trouble_with(trouble)?;
        let (what, remedy) = match cause.code {
            LogCode::OffsetCheckSlow => ("replaying the slot's wal", REPLAY_REMEDY),
            _ => (what, remedy),
        };
        Some(Obstacle::new(what, cause.code, remedy).caused_by(&cause.text))
    });
    let sample = board.source.fresh_sample(now);
    let lost = sample
        .filter(|sample| sample.is_slot_lost())
        .map(|sample| Obstacle {
            what: "the replication slot is lost".to_owned(),
            seconds: None,
            cause: sample.invalidation_reason.clone(),
            remedy: "events may be missing; see docs/troubleshooting.md#gaps-exit-code-3"
                .to_owned(),
            code: Some(LogCode::SlotInvalidated),
        });
    lost.into_iter().chain(known).collect()
}
