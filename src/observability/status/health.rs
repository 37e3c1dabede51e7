//! The liveness and readiness checks. Each returns its reasons for failing, and passes if it has
//! none.
//!
//! A connector is *live* while its thread responds. An outage of Postgres or Kafka does not count,
//! because a restart would not end it. A connector is *ready* if it has started or is a standby,
//! and no pending work is stalled.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;

use serde::Serialize;

use super::problems::{self, views};
use super::role::state_label;
use crate::observability::clock::Now;
use crate::observability::process::Observability;
use crate::observability::reports::State;
use crate::observability::telemetry::Reporter;

/// The result of a liveness or readiness check over all connectors of the process.
#[derive(Debug, Serialize)]
pub(crate) struct Health {
    status: &'static str,
    reasons: Vec<Reason>,
}

#[derive(Debug, Serialize)]
struct Reason {
    #[serde(skip_serializing_if = "Option::is_none")]
    connector: Option<String>,
    reason: String,
}

impl Health {
    /// Checks that the thread of every connector responds.
    pub(crate) fn live(observability: &Observability) -> Self {
        let now = Now::read();
        let mut reasons = Vec::new();
        for reporter in observability.connectors() {
            reasons.extend(Reason::all(&reporter, not_live(&reporter, now)));
        }
        Self::new(reasons)
    }

    /// Checks that every connector is ready, except those that have stopped without an error. A
    /// worker that has joined its cluster is always ready; see [`Observability::serves_cluster`].
    pub(crate) fn ready(observability: &Observability) -> Self {
        if observability.process.serves_cluster.load(Ordering::Relaxed) {
            return Self::new(Vec::new());
        }
        let now = Now::read();
        let reporters = observability.connectors();
        if reporters.is_empty() {
            return Self::new(vec![Reason {
                connector: None,
                reason: "no connector has started yet".to_owned(),
            }]);
        }
        let mut reasons = Vec::new();
        for reporter in &reporters {
            if !finished(reporter) {
                reasons.extend(Reason::all(reporter, not_ready(reporter, now)));
            }
        }
        Self::new(reasons)
    }

    fn new(reasons: Vec<Reason>) -> Self {
        Self {
            status: if reasons.is_empty() { "UP" } else { "DOWN" },
            reasons,
        }
    }

    pub(crate) fn is_good(&self) -> bool {
        self.reasons.is_empty()
    }
}

/// Describes the readiness of the process in one line: why it is not ready, or how many connectors
/// are in each state.
pub(crate) fn readiness_summary(observability: &Observability) -> String {
    let reasons = Health::ready(observability).reasons;
    if !reasons.is_empty() {
        let reasons: Vec<_> = reasons.iter().map(ToString::to_string).collect();
        return format!("not ready: {}", reasons.join("; "));
    }
    let mut states = BTreeMap::new();
    for reporter in observability.connectors() {
        *states
            .entry(state_label(reporter.board.lock().current_state()))
            .or_insert(0) += 1;
    }
    let states: Vec<_> = states
        .iter()
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    if states.is_empty() {
        "ready, without connectors".to_owned()
    } else {
        format!("ready: {}", states.join(", "))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(connector) = &self.connector {
            write!(f, "{connector}: ")?;
        }
        f.write_str(&self.reason)
    }
}

impl Reason {
    fn all(reporter: &Reporter, reasons: Vec<String>) -> impl Iterator<Item = Reason> {
        let connector = reporter.about.name.clone();
        reasons.into_iter().map(move |reason| Reason {
            connector: Some(connector.clone()),
            reason,
        })
    }
}

/// Returns the reasons why a connector fails the liveness check, or none if its thread responds.
fn not_live(reporter: &Reporter, now: Now) -> Vec<String> {
    Vec::from_iter(problems::silence(reporter, &reporter.board.lock(), now))
}

/// Returns the reasons why a connector fails the readiness check, or none if it is ready.
fn not_ready(reporter: &Reporter, now: Now) -> Vec<String> {
    views::reasons(&problems::current(reporter, &reporter.board.lock(), now))
}

/// Whether the connector has stopped without an error, in which case it does not affect the
/// readiness of the process.
fn finished(reporter: &Reporter) -> bool {
    matches!(
        reporter.board.lock().current_state(),
        State::Stopped {
            class: None,
            error: None
        }
    )
}

#[cfg(test)]
#[path = "health_tests.rs"]
mod tests;
