//! Finds the causes that connectors share, such as a stopped broker, so that the status shows each
//! once and without its consequences. Codes and servers decide; no message is interpreted.
//!
//! Problems are grouped by code and server, and each outage lists the codes of its consequences. Any other problem
//! stays visible, as does a failed connector. A background task's error counts by its own code, and is no evidence
//! of an outage, because it may be old.

use super::note::ProblemNote;
use super::words::sentence;
use super::{ConnectorVerdict, ObservedConnector, outage_summary};
use crate::common::log::LogCode;
use crate::observability::{Direction, Problem, Servers, Severity, corrective_action};
use crate::worker::herder::State;

/// What a connector shows while it cannot reach Kafka, besides the error itself.
const WITHOUT_KAFKA: &[LogCode] = &[
    LogCode::KafkaAwaited,
    LogCode::DeliveryStalled,
    LogCode::SinkStalled,
    LogCode::EventsLate,
];

/// What can have another cause, unless a probe has shown that no broker responds.
const WITHOUT_ANY_BROKER: &[LogCode] = &[
    LogCode::KafkaUnreachable,
    LogCode::KafkaError,
    LogCode::KafkaPartitionUnavailable,
    LogCode::TopicAwaited,
    LogCode::ConsumerRebalanceTimedOut,
];

/// What a connector shows while it cannot reach Postgres, besides the error itself.
const WITHOUT_POSTGRES: &[LogCode] = &[LogCode::SinkStalled, LogCode::EventsLate];

/// What the problems of several connectors have in common.
#[derive(Debug, Clone, PartialEq)]
enum Cause {
    /// A Kafka cluster is unreachable; `None` is that of the worker.
    Kafka(Option<String>),
    /// The Postgres server with these hosts is unreachable.
    Postgres(String),
    /// Any other error of a server. It may depend on the credentials, so only equal errors are one.
    Error(LogCode, Option<String>),
}

/// A connector's verdict, with what it was derived from.
pub(super) struct Member<'a> {
    pub(super) verdict: &'a mut ConnectorVerdict,
    pub(super) seen: &'a ObservedConnector,
}

/// Returns a note for each shared cause, the most severe first, and marks the notes that it covers.
/// `probe` is the outage that a probe of the worker's Kafka cluster has found.
pub(super) fn find(
    members: &mut [Member<'_>],
    probe: Option<&mut ProblemNote>,
) -> Vec<ProblemNote> {
    let mut shared: Vec<ProblemNote> = Vec::new();
    if let Some(probe) = probe {
        shared.extend(cover(members, &Cause::Kafka(None), Some(probe)));
        probe.is_covered = true;
    }
    let mut causes: Vec<Cause> = Vec::new();
    for member in members.iter() {
        let notes = member.verdict.problems.iter();
        for cause in notes.filter_map(|note| member.cause_of(note)) {
            if !causes.contains(&cause) {
                causes.push(cause);
            }
        }
    }
    for cause in &causes {
        shared.extend(cover(members, cause, None));
    }
    shared.sort_by_key(|note| note.level);
    shared
}

/// Whether `note` reports an error that other connectors can have too.
pub(super) fn may_be_shared(note: &ProblemNote) -> bool {
    note.cause_code.and_then(title).is_some()
}

/// Marks the notes that `cause` explains, and returns the note that stands for them. The cause of a
/// single connector stays with that connector, and covers only its consequences.
fn cover(
    members: &mut [Member<'_>],
    cause: &Cause,
    probe: Option<&ProblemNote>,
) -> Option<ProblemNote> {
    let mut affected: Vec<String> = Vec::new();
    // The notes that report the cause itself, and all that it explains.
    let mut reports = Vec::from_iter(probe.cloned());
    let mut explained: Vec<&mut ProblemNote> = Vec::new();
    for member in members {
        let notes = member.verdict.problems.iter();
        let own = notes.filter(|note| member.cause_of(note).as_ref() == Some(cause));
        let own = Vec::from_iter(own.cloned());
        let is_probed = probe.is_some() && member.servers().is_none_or(|it| it.own_kafka.is_none());
        if own.is_empty() && !is_probed {
            continue;
        }
        reports.extend(own);
        let is_delivering = member.is_delivering();
        let ConnectorVerdict { name, problems, .. } = &mut *member.verdict;
        let before = explained.len();
        explained.extend(problems.iter_mut().filter(|it| cause.explains(it, probe)));
        if is_delivering || explained.len() > before {
            affected.push(name.clone());
        }
    }
    let code = reports.first()?.cause_code?;
    for note in &mut explained {
        note.is_covered = true;
    }
    if affected.len() == 1
        && let Some(own) = explained.iter_mut().find(|note| note.code == code)
    {
        own.is_covered = false;
        // Only the probe knows that no broker answers.
        if let Some(cause) = probe.and_then(ProblemNote::whole_cause)
            && code == LogCode::KafkaUnreachable
        {
            own.set_cause(cause);
        }
        return None;
    }
    let all = || explained.iter().map(|note| &**note).chain(&reports);
    let current = all().filter(|note| note.is_current).chain(probe);
    let seconds = current.filter_map(|note| note.seconds).reduce(f64::max);
    let problem = match probe {
        Some(_) => Problem::new("No response from Kafka", &outage_summary(code), code),
        None => Problem::new(title(code)?, &remedy(code), code),
    };
    let problem = problem
        .at(all().map(|note| note.level).min()?)
        .caused_by(reports.iter().find_map(ProblemNote::whole_cause))
        .since(seconds);
    affected.sort();
    Some(ProblemNote {
        fails_readiness: all().any(|note| note.fails_readiness),
        connectors: affected,
        ..problem.into()
    })
}

impl Cause {
    /// Whether `note` reports this cause or a consequence, given that its connector has the cause.
    fn explains(&self, note: &ProblemNote, probe: Option<&ProblemNote>) -> bool {
        let Some(code) = note.cause_code.filter(|_| is_coverable(note)) else {
            return false;
        };
        match self {
            Cause::Kafka(_) => {
                // A source stops reading from Postgres while it waits for a topic.
                let is_backpressure = note.code == LogCode::PostgresAwaited;
                let is_probed = |probe: &ProblemNote| {
                    probe.code == code || WITHOUT_ANY_BROKER.contains(&code) || is_backpressure
                };
                code == LogCode::KafkaUnreachable
                    || WITHOUT_KAFKA.contains(&code)
                    || probe.is_some_and(is_probed)
            }
            Cause::Postgres(_) => {
                code == LogCode::PostgresUnreachable || WITHOUT_POSTGRES.contains(&code)
            }
            Cause::Error(own_code, text) => code == *own_code && note.cause == *text,
        }
    }
}

impl Member<'_> {
    /// `None` if the connector's worker has not reported them.
    fn servers(&self) -> Option<&Servers> {
        self.seen.figures.as_ref().ok()?.servers.as_ref()
    }

    /// Returns the cause that `note` reports, if other connectors can have it too.
    fn cause_of(&self, note: &ProblemNote) -> Option<Cause> {
        if !note.is_current || !is_coverable(note) || !may_be_shared(note) {
            return None;
        }
        Some(match (note.cause_code?, self.servers()) {
            (LogCode::KafkaUnreachable, Some(servers)) => Cause::Kafka(servers.own_kafka.clone()),
            (LogCode::PostgresUnreachable, Some(servers)) => {
                Cause::Postgres(servers.postgres.clone())
            }
            (code, _) => Cause::Error(code, note.cause.clone()),
        })
    }

    /// Whether an outage affects the connector, even if it is idle and has not noticed.
    fn is_delivering(&self) -> bool {
        self.seen.status.connector.state == State::Running
            && self.seen.figures.as_ref().is_ok_and(|it| {
                !it.is_standby() && !it.is_stopped() && it.direction != Direction::Reconciliation
            })
    }
}

/// A failed connector needs a restart, whatever has caused its failure.
fn is_coverable(note: &ProblemNote) -> bool {
    !note.is_covered && note.level != Severity::Failed
}

/// Returns the title of a shared cause, or `None` if a problem with `code` is the connector's own.
fn title(code: LogCode) -> Option<&'static str> {
    Some(match code {
        LogCode::KafkaUnreachable => "A Kafka broker is unreachable",
        LogCode::KafkaAuthenticationFailed => "Kafka rejects the credentials",
        LogCode::KafkaTlsFailed => "The TLS handshake with Kafka has failed",
        LogCode::PostgresUnreachable => "Postgres is unreachable",
        LogCode::PostgresAuthenticationFailed => "Postgres rejects the credentials",
        LogCode::PostgresTlsFailed => "The TLS handshake with Postgres has failed",
        LogCode::PostgresTooManyConnections => "Postgres has no free connection",
        LogCode::RegistryUnreachable => "The schema registry is unreachable",
        LogCode::RegistryAccessDenied => "The schema registry denies access",
        _ => return None,
    })
}

fn remedy(code: LogCode) -> String {
    let action = corrective_action(code).unwrap_or("fix the reported problem");
    format!("{} Delivery then resumes automatically.", sentence(action))
}
