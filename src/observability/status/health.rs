//! The liveness and readiness checks. Each returns its reasons for failing, and passes if it has
//! none.
//!
//! A connector is *live* while its thread responds. An outage of Postgres or Kafka does not count,
//! because a restart would not end it. A connector is *ready* if it has started or is a standby,
//! and no pending work is stalled.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Serialize;

use super::board::Board;
use super::role::state_label;
use crate::observability::clock::{Now, micros};
use crate::observability::process::Observability;
use crate::observability::reports::{Awaited, State};
use crate::observability::telemetry::Reporter;

/// A connector's thread fails the liveness check after this long without a heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A connector fails the readiness check once pending work has made no progress for this long.
const STALL_MAX: Duration = Duration::from_secs(30);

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
            .entry(state_label(reporter.board().current_state()))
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
pub(super) fn not_live(reporter: &Reporter, now: Now) -> Vec<String> {
    let allowed = match reporter.board().current_state() {
        State::Stopped { .. } => return Vec::new(),
        State::Retrying { next_in, .. } => SILENCE_MAX.saturating_add(*next_in),
        _ => SILENCE_MAX,
    };
    let silence = reporter.silent_for(now);
    if silence > allowed {
        vec![format!(
            "the connector thread has been unresponsive for {} s",
            silence.as_secs()
        )]
    } else {
        Vec::new()
    }
}

/// Returns the reasons why a connector fails the readiness check, or none if it is ready.
pub(crate) fn not_ready(reporter: &Reporter, now: Now) -> Vec<String> {
    let mut reasons = not_live(reporter, now);
    let board = reporter.board();
    match board.current_state() {
        State::Streaming | State::Retrying { .. } if reporter.about.slot.is_none() => {
            unapplied(&board, now, &mut reasons);
            reasons.extend(unmeasured(reporter, &board, now));
        }
        State::Standby { .. } => {}
        State::Reconciling => {}
        State::Paused => reasons.extend(board.source.known_troubles()),
        State::Snapshotting | State::Streaming => {
            stalls(&board, now, &mut reasons);
            let unresolved = board.unresolved.as_ref();
            reasons.extend(unresolved.map(|it| format!("no progress since: {}", it.error.text)));
        }
        State::Starting if board.source.waits_for_table() => {
            reasons.push("waiting for a table that can be published".to_owned());
        }
        State::Starting => {
            reasons.push(starting(reporter, &board));
            reasons.extend(board.source.known_troubles());
        }
        State::Retrying { error, attempt, .. } => {
            reasons.push(format!("waiting for attempt {attempt} after: {error}"));
        }
        State::Stopping => reasons.push("stopping".to_owned()),
        State::Stopped { error, .. } => reasons.push(match error {
            Some(error) => format!("stopped: {error}"),
            None => "stopped".to_owned(),
        }),
    }
    reasons
}

/// Describes which system a starting connector waits for, and the error of its previous attempt.
fn starting(reporter: &Reporter, board: &Board) -> String {
    let awaited = match board.source.awaited() {
        Awaited::Postgres => "postgres",
        Awaited::Offsets => &format!("the stored offset ({})", reporter.about.offsets),
        Awaited::Kafka => "kafka",
    };
    let before = board.last_error().and_then(|last| last.text.as_deref());
    let before = before.map_or(String::new(), |text| format!("; the last attempt: {text}"));
    format!("starting, waiting for {awaited}{before}")
}

/// Whether the connector has stopped without an error, in which case it does not affect the
/// readiness of the process.
fn finished(reporter: &Reporter) -> bool {
    matches!(
        reporter.board().current_state(),
        State::Stopped {
            class: None,
            error: None
        }
    )
}

/// Adds the reasons why a sink is not ready: stalled partitions, or pending records of which none
/// is applied. Errors alone do not make a sink unready.
fn unapplied(board: &Board, now: Now, reasons: &mut Vec<String>) {
    let lasting = board
        .sink
        .stalls
        .iter()
        .filter(|it| it.is_certain || now.since(it.since) > STALL_MAX);
    reasons.extend(lasting.take(super::stalls::SHOWN).map(|stall| {
        format!(
            "{} for {} s: {}",
            stall.subject(),
            now.since(stall.since).as_secs(),
            stall.cause.text
        )
    }));
    let waited = board.undelivered_for(now);
    if waited > STALL_MAX {
        let error = board.last_error().and_then(|last| last.text.as_deref());
        let error = error.map_or(String::new(), |text| format!(": {text}"));
        let what = match board.sink.backlog_now() {
            Some(_) => "records are pending",
            None => "consumer lag is unknown",
        };
        reasons.push(format!(
            "{what}, and nothing was committed for {} s{error}",
            waited.as_secs()
        ));
    }
}

/// Returns a reason for failing readiness if a sink has recently neither measured its consumer lag
/// nor applied an event.
fn unmeasured(reporter: &Reporter, board: &Board, now: Now) -> Option<String> {
    let age = now.since(board.sink.backlog_at?);
    let applied_us = reporter.last_delivered_us();
    let is_applying = applied_us.is_some_and(|us| now.unix_us - us < micros(STALL_MAX));
    (age > STALL_MAX && !is_applying).then(|| {
        format!(
            "consumer lag could not be measured for {} s, and nothing is being committed",
            age.as_secs()
        )
    })
}

/// Returns a reason for failing readiness if a source's lag only grows: its attempts keep failing
/// at one offset, it cannot keep up, or its oldest transaction is not acknowledged.
fn growing_lag(board: &Board, now: Now) -> Option<String> {
    let progress = &board.source.delivery_progress;
    if let Some(attempts) = progress.repeated_attempts(STALL_MAX, board.state_age(now), now) {
        return Some(format!(
            "{attempts} attempts have sent records and failed without advancing the offset"
        ));
    }
    if progress.is_falling_behind() {
        return Some(
            "the lag keeps growing: events are written faster than they are delivered".to_owned(),
        );
    }
    let lag = progress.stalled_lag(STALL_MAX, board.source.server_clock_us(now), now);
    let lag = lag.filter(|_| board.waits_for_kafka())?;
    Some(format!(
        "the oldest undelivered transaction is {} s old, and its records get no acknowledgement from kafka",
        lag.as_secs()
    ))
}

fn stalls(board: &Board, now: Now, reasons: &mut Vec<String>) {
    let waited = board.undelivered_for(now);
    if waited > STALL_MAX && !board.source.waits_for_registry {
        reasons.push(format!(
            "records have waited {} s without an acknowledgement from kafka",
            waited.as_secs()
        ));
    }
    let waited = board.source.unstored_for(now);
    if waited > STALL_MAX {
        reasons.push(format!(
            "an offset has waited {} s to be stored",
            waited.as_secs()
        ));
    }
    // While records wait for Kafka, backpressure may be the reason why nothing is read.
    let waited = board.source.starved_for(now);
    if waited > STALL_MAX && !board.waits_for_kafka() && reasons.is_empty() {
        reasons.push(format!(
            "the server is ahead, and nothing has arrived from it for {} s",
            waited.as_secs()
        ));
        reasons.extend(board.source.standby_wait.clone());
    }
    reasons.extend(board.source.known_troubles());
    if reasons.is_empty() {
        reasons.extend(growing_lag(board, now));
    }
    if let Some(sample) = board
        .source
        .fresh_sample(now)
        .filter(|sample| sample.is_slot_lost())
    {
        let status = sample.wal_status.as_deref().unwrap_or("unknown");
        reasons.push(match &sample.invalidation_reason {
            Some(reason) => format!("the replication slot is lost ({reason})"),
            None => format!("the replication slot is lost (wal_status = {status})"),
        });
    }
}

#[cfg(test)]
#[path = "health_tests.rs"]
mod tests;
