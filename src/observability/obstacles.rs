//! The conditions that hold up a connector, for `/status` and the web UI. They appear within
//! seconds, whereas the readiness check, which can page an operator, waits longer.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::board::Board;
use super::clock::Now;
use super::reports::{Awaited, State, Trouble};
use super::source_board::REGISTRY_WAIT;
use super::telemetry::Reporter;
use super::unresolved::SETTLED;
use crate::common::error::Class;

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

const TOPIC_REMEDY: &str = "create the topic, and delivery resumes automatically; or set \
                        topic.creation.default.partitions and topic.creation.default.replication.factor, \
                        and restart the process if they are in a file";
const LOOKUP_REMEDY: &str = "if the topic does not exist, create it or set topic.creation.*; otherwise \
                         check the brokers in bootstrap.servers";
const SINK_TOPIC_REMEDY: &str = "create the topic, or correct its name in topics or topics.regex; a source may also create it with its first event";

/// The title of the only obstacle that does not block delivery. The text must not change, because
/// it also identifies the obstacle in the status of a worker that runs another release.
const UNCOVERED_TABLES: &str = "the publication does not cover the selected tables";
const TABLES_REMEDY: &str = "this does not stop the stream, but changes may be missing until you apply the \
                         remedy that the warning names; a fix in the database is noticed within 10 s, \
                         and a changed connector file needs a restart of the process";

/// Pairs of a phrase and a remedy. If an obstacle's cause contains the phrase, that remedy replaces
/// the general one.
const SPECIFIC: [(&str, &str); 3] = [
    ("create the topic, set topic.creation", TOPIC_REMEDY),
    (
        "; grant ",
        "grant the permission that the error names; delivery then resumes automatically",
    ),
    (
        "advertised.listeners",
        "start the broker if it is down; otherwise set its advertised.listeners to an address that \
         this host can reach, or check the network and bootstrap.servers",
    ),
];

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
}

impl Obstacle {
    fn new(what: &str, lasted: Duration, cause: Option<&str>, remedy: &'static str) -> Self {
        Self {
            what: what.to_owned(),
            seconds: Some(lasted.as_secs_f64()),
            cause: cause.map(str::to_owned),
            remedy: remedy.to_owned(),
        }
    }

    pub(crate) fn blocks_delivery(&self) -> bool {
        self.what != UNCOVERED_TABLES
    }

    /// Creates an obstacle that the connector retries automatically. It gets the `general` remedy
    /// unless [`SPECIFIC`] has one for `cause`.
    fn retried(what: &str, lasted: Duration, cause: Option<&str>, general: &'static str) -> Self {
        let mut specific = SPECIFIC.iter();
        let specific = specific.find(|(phrase, _)| cause.is_some_and(|it| it.contains(phrase)));
        Self::new(what, lasted, cause, specific.map_or(general, |it| it.1))
    }
}

/// Creates the obstacle for an unresponsive connector thread. `silence` is the message of the
/// liveness check.
pub(super) fn stuck(silence: String) -> Obstacle {
    Obstacle {
        what: silence,
        seconds: None,
        cause: None,
        remedy: "restart the process; nothing is lost".to_owned(),
    }
}

/// Returns the conditions that currently hold up a connector, the most severe first.
pub(super) fn obstacles(reporter: &Reporter, board: &Board, now: Now) -> Vec<Obstacle> {
    let mut found = Vec::new();
    match board.current_state() {
        State::Stopped {
            class,
            error: Some(error),
        } => {
            let lasted = board.state_age(now);
            found.push(Obstacle::new(
                "stopped",
                lasted,
                Some(error),
                remedy_after_failure(*class),
            ));
        }
        State::Stopped { .. } | State::Standby { .. } | State::Stopping | State::Reconciling => {
            return found;
        }
        State::Retrying { error, .. } => {
            let lasted = board.interrupted_for(now).max(board.undelivered_for(now));
            let unresolved = board.unresolved.as_ref().map(|it| it.age(now));
            found.push(interrupted(
                lasted.max(unresolved.unwrap_or_default()),
                error,
            ));
        }
        State::Starting if board.source.waits_for_table() => {}
        State::Starting => {
            let is_new = board.unresolved.is_none() || board.state_age(now) > SETTLED;
            found.extend(starting(reporter, board, now).filter(|_| is_new));
            found.extend(unresolved(board, now));
        }
        State::Snapshotting | State::Streaming if reporter.about.slot.is_none() => {
            found.extend(unapplied(board, now).or_else(|| unresolved(board, now)));
            found.extend(board.sink.missing_topics.iter().map(|cause| Obstacle {
                what: "a topic is missing".to_owned(),
                seconds: None,
                cause: Some(cause.clone()),
                remedy: SINK_TOPIC_REMEDY.to_owned(),
            }));
            let stalls = board.sink.stalls.iter().take(super::stalls::SHOWN);
            found.extend(stalls.map(|stall| {
                Obstacle::new(
                    &stall.subject(),
                    now.since(stall.since),
                    Some(&stall.cause),
                    ATTEMPT_REMEDY,
                )
            }));
        }
        State::Snapshotting | State::Streaming => {
            found.extend(waits(reporter, board, now));
            found.extend(unresolved(board, now));
        }
        State::Paused => {}
    }
    found.extend(troubles(board, now));
    found
}

fn interrupted(lasted: Duration, error: &str) -> Obstacle {
    Obstacle::retried("interrupted", lasted, Some(error), ATTEMPT_REMEDY)
}

fn unresolved(board: &Board, now: Now) -> Option<Obstacle> {
    let unresolved = board.unresolved.as_ref()?;
    Some(interrupted(unresolved.age(now), &unresolved.error))
}

/// Returns the remedy for a connector that an error of `class` has stopped.
fn remedy_after_failure(class: Option<Class>) -> &'static str {
    match class {
        Some(Class::Retriable) => {
            "retries are exhausted: fix the reported problem, then restart the connector"
        }
        Some(Class::Poison) => {
            "a poison event blocks the connector: apply the remedy in the message, then restart the connector"
        }
        Some(Class::Gap) => {
            "events may be missing: choose a recovery from the message, then restart the \
             connector"
        }
        Some(Class::Internal) => {
            "restart the connector; if that does not help, report the message with the log around it"
        }
        Some(Class::Config) | None => "fix the reported problem, then restart the connector",
    }
}

fn starting(reporter: &Reporter, board: &Board, now: Now) -> Option<Obstacle> {
    let lasted = board.interrupted_for(now);
    let (what, remedy) = match board.source.awaited() {
        Awaited::Postgres => ("starting, waiting for postgres", POSTGRES_REMEDY),
        Awaited::Kafka => ("starting, waiting for kafka", KAFKA_REMEDY),
        Awaited::Offsets if reporter.about.offsets.starts_with("topic") => (
            "starting, waiting for kafka to return the stored offset",
            KAFKA_REMEDY,
        ),
        Awaited::Offsets => ("starting, waiting for the stored offset", OFFSETS_REMEDY),
    };
    let cause = board.last_error().and_then(|last| last.text.as_deref());
    (lasted >= NOTICEABLE).then(|| Obstacle::retried(what, lasted, cause, remedy))
}

fn unapplied(board: &Board, now: Now) -> Option<Obstacle> {
    let lasted = board.undelivered_for(now);
    let recent = board
        .last_error()
        .filter(|last| now.since(last.at) <= lasted);
    let unresolved = board.unresolved.as_ref().map(|it| it.error.as_str());
    let cause = recent.and_then(|last| last.text.as_deref()).or(unresolved);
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
    (lasted >= NOTICEABLE).then(|| Obstacle::retried(what, lasted, cause, remedy))
}

/// Returns what a running source is waiting for: the schema registry, Kafka, the offset store or
/// Postgres. Only the first of these waits is reported, because it causes the later ones.
fn waits(reporter: &Reporter, board: &Board, now: Now) -> Option<Obstacle> {
    if board.source.waits_for_registry {
        return Some(Obstacle::new(
            REGISTRY_WAIT,
            board.undelivered_for(now),
            None,
            REGISTRY_REMEDY,
        ));
    }
    let kafka = board.source.trouble_with(Trouble::Kafka).map(without_time);
    // Without an error of its own, a young attempt most likely waits for what ended the last one.
    if kafka.is_none() && board.unresolved.is_some() && board.state_age(now) <= SETTLED {
        return None;
    }
    let lookup = board
        .source
        .awaited_topic
        .as_ref()
        .map(|topic| format!("topic {topic:?} has not been found yet"));
    let delivery = match (kafka, lookup.as_deref()) {
        (None, Some(lookup)) => ("waiting for kafka", Some(lookup), LOOKUP_REMEDY),
        _ => ("waiting for kafka", kafka, KAFKA_REMEDY),
    };
    let stored = if reporter.about.offsets.starts_with("topic") {
        ("waiting for kafka to store the offset", kafka, KAFKA_REMEDY)
    } else {
        ("waiting for the offset to be stored", None, OFFSETS_REMEDY)
    };
    let starved = match board.source.standby_wait.as_deref() {
        Some(cause) => ("postgres waits for a standby", Some(cause), STANDBY_REMEDY),
        None if matches!(board.current_state(), State::Snapshotting) => (
            "the snapshot waits for postgres",
            None,
            "resumes automatically; look for a slow query or a lock in pg_stat_activity",
        ),
        None => (
            "postgres is ahead, and nothing arrives from it",
            None,
            POSTGRES_REMEDY,
        ),
    };
    let candidates = [
        (board.undelivered_for(now), delivery),
        (board.source.unstored_for(now), stored),
        (board.source.starved_for(now), starved),
    ];
    let mut lasting = candidates
        .into_iter()
        .filter(|(lasted, _)| *lasted >= NOTICEABLE);
    let (lasted, (what, cause, remedy)) = lasting.next()?;
    Some(Obstacle::retried(what, lasted, cause, remedy))
}

/// Removes the suffix " (for …)" from a Kafka error, because an obstacle shows its duration
/// separately.
fn without_time(text: &str) -> &str {
    text.rsplit_once(" (for ").map_or(text, |(text, _)| text)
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
        Some(Obstacle {
            what: what.to_owned(),
            seconds: None,
            cause: Some(board.source.trouble_with(trouble)?.to_owned()),
            remedy: remedy.to_owned(),
        })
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
        });
    lost.into_iter().chain(known).collect()
}
