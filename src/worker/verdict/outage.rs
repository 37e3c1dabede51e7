//! What the status says while Kafka is unreachable: who does not answer, and how much WAL waits.

use super::words::bytes;
use super::{NOTICEABLE, ObservedConnector, ProblemNote};
use crate::common::diagnostic::Diagnostic;
use crate::common::log::LogCode;
use crate::kafka::plain_error;
use crate::observability::{ConnectorStatus, Problem, Severity};
use crate::worker::herder::KafkaOutage;

/// Returns the note for an outage that a probe of the worker's brokers has found, unless it is short.
pub(super) fn note(outage: KafkaOutage, connectors: &[ObservedConnector]) -> Option<ProblemNote> {
    let seconds = outage.since.elapsed().as_secs_f64();
    if seconds < NOTICEABLE {
        return None;
    }
    let mut affected = super::figures(connectors);
    affected.retain(|figures| {
        let servers = figures.servers.as_ref();
        servers.is_none_or(|servers| servers.own_kafka.is_none()) && !has_dropped_slot(figures)
    });
    let cause = outage.cause.map(|text| with_wal(text.into(), &affected));
    let problem = Problem::new("No response", "", outage.code)
        .at(Severity::of_wait(seconds))
        .since(Some(seconds))
        .caused_by(cause);
    Some(problem.into())
}

/// Whether the connector has dropped its slot, so that its events no longer wait in the WAL.
pub(super) fn has_dropped_slot(figures: &ConnectorStatus) -> bool {
    figures
        .reported_problems
        .iter()
        .any(|problem| problem.cause_code == Some(LogCode::SlotDropped))
}

/// Rewrites the cause of a connector's problem, if that is an unreachable broker.
pub(super) fn explained(problem: Problem, seen: &ObservedConnector) -> Problem {
    let (LogCode::KafkaUnreachable, Some(text)) = (problem.code, &problem.cause) else {
        return problem;
    };
    let mut cause = problem.cause_parts.clone().unwrap_or_else(|| text.into());
    cause.summary = plain_error(&cause.summary);
    let figures = Vec::from_iter(&seen.figures);
    problem.caused_by(Some(with_wal(cause, &figures)))
}

/// Connectors on one server wait for the same WAL, so their amounts are not added.
fn with_wal(cause: Diagnostic, connectors: &[&ConnectorStatus]) -> Diagnostic {
    let amounts = Vec::from_iter(connectors.iter().filter_map(|figures| {
        let retained = figures.source.slot.as_ref()?.retained_bytes;
        figures.source.delivered_lag().bytes.or(retained)
    }));
    let Some(&most) = amounts.iter().max() else {
        return cause;
    };
    let amount = bytes(most);
    cause.detail(match amounts.len() {
        1 => format!("{amount} of WAL waits in Postgres."),
        _ => format!("Up to {amount} of WAL waits in Postgres for each source."),
    })
}
