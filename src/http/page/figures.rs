//! What `/status` says of a connector, as far as the page shows it: of this process, or of another one that
//! has the connector.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::observability::{Direction, Observability, Status};

#[derive(Debug, Deserialize)]
struct Answer {
    connectors: Vec<Figures>,
}

/// One connector. See `observability::status`, which writes it.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Figures {
    pub(super) name: String,
    pub(super) direction: Direction,
    pub(super) role: String,
    pub(super) holder: Option<String>,
    pub(super) state: String,
    pub(super) obstacles: Vec<Obstacle>,
    pub(super) events_per_second: f64,
    pub(super) last_delivered_seconds_ago: Option<f64>,
    pub(super) lag: Option<BTreeMap<String, Lag>>,
    pub(super) slot: Option<Slot>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) lag_records: Option<BTreeMap<String, u64>>,
    pub(super) waiting_events: Option<u64>,
    pub(super) oldest_waiting_seconds: Option<f64>,
    pub(super) dead_letters: DeadLetters,
    pub(super) reconciliation: Option<Reconciliation>,
    pub(super) recoveries: Option<Recoveries>,
    pub(super) verification: Option<Verification>,
    pub(super) marking: Option<Marking>,
    pub(super) history: History,
    pub(super) offsets: String,
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) last_error: Option<LastError>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Topic {
    pub(super) events: u64,
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct LastError {
    pub(super) error: Option<String>,
    pub(super) seconds_ago: f64,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Marking {
    pub(super) lag_seconds: f64,
    pub(super) error: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Recoveries {
    pub(super) causes: BTreeMap<String, u64>,
    pub(super) published_rows: u64,
    pub(super) removed_rows: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Verification {
    pub(super) missing_events: Option<u64>,
    pub(super) error: Option<String>,
    pub(super) last_success_seconds_ago: Option<f64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Obstacle {
    pub(super) what: String,
    pub(super) seconds: Option<f64>,
    pub(super) cause: Option<String>,
    pub(super) remedy: String,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub(super) struct Lag {
    pub(super) bytes: Option<u64>,
    pub(super) seconds: Option<f64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Slot {
    pub(super) wal_status: Option<String>,
    pub(super) retained_bytes: Option<u64>,
    pub(super) limit_bytes: Option<u64>,
    pub(super) seconds_to_limit: Option<f64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Snapshot {
    pub(super) rows: u64,
    pub(super) estimated_rows: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct DeadLetters {
    pub(super) topic: Option<String>,
    pub(super) pending: Option<u64>,
    pub(super) written: BTreeMap<String, u64>,
    pub(super) blocked_aggregates: Option<u64>,
    pub(super) blocking_letters: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Reconciliation {
    pub(super) findings: BTreeMap<String, u64>,
    pub(super) seconds_ago: f64,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct History {
    pub(super) seconds_per_value: f64,
    pub(super) events: Vec<Option<f64>>,
    pub(super) retained_bytes: Option<Vec<Option<f64>>>,
    pub(super) lag_seconds: Vec<Option<f64>>,
    pub(super) lag_records: Option<Vec<Option<f64>>>,
}

impl Figures {
    /// How far the connector is behind, where that is measured in time.
    pub(super) fn delivered(&self) -> Lag {
        let lag = self.lag.as_ref().and_then(|lag| lag.get("delivered"));
        lag.copied().unwrap_or_default()
    }

    /// Differences that the last comparison is sure of.
    pub(super) fn differences(&self) -> u64 {
        let findings = self.reconciliation.iter().flat_map(|last| &last.findings);
        findings
            .filter(|(class, _)| *class != "IN_FLIGHT")
            .map(|(_, count)| count)
            .sum()
    }
}

/// Of all connectors of this process.
pub(super) fn own(observability: &Observability) -> Vec<Figures> {
    let said = serde_json::to_value(Status::new(observability));
    let read = said.and_then(serde_json::from_value::<Answer>);
    // What is written beside this file can be read here; a test sees to it.
    read.map(|answer| answer.connectors).unwrap_or_default()
}

/// The connectors in another worker's `/status`.
pub(super) fn parse(status: &[u8]) -> Option<Vec<Figures>> {
    Some(serde_json::from_slice::<Answer>(status).ok()?.connectors)
}
