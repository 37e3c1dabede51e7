//! What stands in a connector's way, from the first seconds on: for people who look. Readiness, which wakes
//! them, is more patient.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::board::Board;
use super::clock::Now;
use super::reports::{Awaited, State, Trouble};
use super::source_board::REGISTRY_WAIT;
use super::telemetry::Reporter;
use super::unresolved::SETTLED;
use crate::common::error::Class;

/// Shorter waits are part of the work.
const NOTICEABLE: Duration = Duration::from_secs(3);

/// Without it nothing is lost, and nobody has to start anything again.
const OF_KAFKA: &str = "events stay in postgres, and delivery resumes automatically; check the \
                        brokers in bootstrap.servers and the network";
const OF_REGISTRY: &str = "events stay in postgres, and delivery resumes automatically; check the \
                           schema registry and the network";
const OF_POSTGRES: &str = "resumes automatically; check the database server and the network";
const OF_STANDBY: &str = "start the standby, or remove its slot from synchronized_standby_slots and \
                          reload the server; delivery then resumes automatically";
const OF_OFFSETS: &str = "resumes once the offset can be stored; until then a restart causes \
                          duplicates";
const OF_SINK: &str = "nothing is lost: records stay in kafka, and are applied once the database \
                       is available";
const OF_ANSWERS: &str = "nothing is lost: records stay in kafka; check the brokers in \
                          bootstrap.servers, the database and the network";
const OF_ATTEMPT: &str =
    "nothing is lost: the connector retries until the reported problem is fixed";

const OF_TOPIC: &str = "create the topic, and delivery resumes automatically; or set \
                        topic.creation.default.partitions and topic.creation.default.replication.factor, \
                        and restart the process if they are in a file";
const OF_LOOKUP: &str = "if the topic does not exist, create it or set topic.creation.*; otherwise \
                         check the brokers in bootstrap.servers";
const OF_SINK_TOPIC: &str = "create the topic, or correct its name in topics or topics.regex; a source may also create it with its first event";

/// The one obstacle that concerns only some changes, while the stream continues. Every release reports it with
/// these words, so they also identify it in the status of another worker.
const UNCOVERED_TABLES: &str = "the publication does not cover the selected tables";
const OF_TABLES: &str = "this does not stop the stream, but changes may be missing until you apply the \
                         remedy that the warning names; a fix in the database is noticed within 10 s, \
                         and a changed connector file needs a restart of the process";

/// Remedies that replace the general one, by a phrase of the cause.
const SPECIFIC: [(&str, &str); 3] = [
    ("create the topic, set topic.creation", OF_TOPIC),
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

/// Something without which a connector does not go on, or soon will not.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Obstacle {
    /// What does not move.
    pub(crate) what: String,
    /// For how long.
    pub(crate) seconds: Option<f64>,
    /// Why, in the words of the log.
    pub(crate) cause: Option<String>,
    /// What helps.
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

    /// For an obstacle that the connector retries by itself.
    fn retried(what: &str, lasted: Duration, cause: Option<&str>, general: &'static str) -> Self {
        let mut specific = SPECIFIC.iter();
        let specific = specific.find(|(phrase, _)| cause.is_some_and(|it| it.contains(phrase)));
        Self::new(what, lasted, cause, specific.map_or(general, |it| it.1))
    }
}

/// The connector's own thread is stuck, as `silence` says.
pub(super) fn stuck(silence: String) -> Obstacle {
    Obstacle {
        what: silence,
        seconds: None,
        cause: None,
        remedy: "restart the process; nothing is lost".to_owned(),
    }
}

/// All that stands in the way now, the worst first.
pub(super) fn obstacles(reporter: &Reporter, board: &Board, now: Now) -> Vec<Obstacle> {
    let mut found = Vec::new();
    match board.current_state() {
        State::Stopped {
            class,
            error: Some(error),
        } => {
            let lasted = board.state_age(now);
            found.push(Obstacle::new("stopped", lasted, Some(error), after(*class)));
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
                remedy: OF_SINK_TOPIC.to_owned(),
            }));
            let stalls = board.sink.stalls.iter().take(super::stalls::SHOWN);
            found.extend(stalls.map(|stall| {
                Obstacle::new(
                    &stall.subject(),
                    now.since(stall.since),
                    Some(&stall.cause),
                    OF_ATTEMPT,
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
    Obstacle::retried("interrupted", lasted, Some(error), OF_ATTEMPT)
}

fn unresolved(board: &Board, now: Now) -> Option<Obstacle> {
    let unresolved = board.unresolved.as_ref()?;
    Some(interrupted(unresolved.age(now), &unresolved.error))
}

/// What helps one that an error has stopped.
fn after(class: Option<Class>) -> &'static str {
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
        Awaited::Postgres => ("starting, waiting for postgres", OF_POSTGRES),
        Awaited::Kafka => ("starting, waiting for kafka", OF_KAFKA),
        Awaited::Offsets if reporter.about.offsets.starts_with("topic") => (
            "starting, waiting for kafka to return the stored offset",
            OF_KAFKA,
        ),
        Awaited::Offsets => ("starting, waiting for the stored offset", OF_OFFSETS),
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
        Some(_) => ("records are pending, and none is being applied", OF_SINK),
        None => (
            "consumer lag is unknown, and no record is being applied",
            OF_ANSWERS,
        ),
    };
    (lasted >= NOTICEABLE).then(|| Obstacle::retried(what, lasted, cause, remedy))
}

/// The first thing that a source waits for; the others follow from it.
fn waits(reporter: &Reporter, board: &Board, now: Now) -> Option<Obstacle> {
    if board.source.waits_for_registry {
        return Some(Obstacle::new(
            REGISTRY_WAIT,
            board.undelivered_for(now),
            None,
            OF_REGISTRY,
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
        (None, Some(lookup)) => ("waiting for kafka", Some(lookup), OF_LOOKUP),
        _ => ("waiting for kafka", kafka, OF_KAFKA),
    };
    let stored = if reporter.about.offsets.starts_with("topic") {
        ("waiting for kafka to store the offset", kafka, OF_KAFKA)
    } else {
        ("waiting for the offset to be stored", None, OF_OFFSETS)
    };
    let starved = match board.source.standby_wait.as_deref() {
        Some(cause) => ("postgres waits for a standby", Some(cause), OF_STANDBY),
        None => (
            "postgres is ahead, and nothing arrives from it",
            None,
            OF_POSTGRES,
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

/// It says for how long, too, which is shown already.
fn without_time(text: &str) -> &str {
    text.rsplit_once(" (for ").map_or(text, |(text, _)| text)
}

/// What was told of slot and publication.
fn troubles(board: &Board, now: Now) -> Vec<Obstacle> {
    let known = [
        (Trouble::Publication, UNCOVERED_TABLES, OF_TABLES),
        (
            Trouble::Slot,
            "the slot retains too much wal",
            "restore delivery, or raise the retention limit before it is reached",
        ),
        (Trouble::SetUp, "the slot cannot be set up yet", OF_ATTEMPT),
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
