//! The members of a connector in `/status` that the verdict and the web UI use. They may come from another
//! worker, of an older version.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::observability::{
    Activity, Concern, Direction, LastComparison, MarkedTable, Observability, Status, TableSnapshot,
};

#[derive(Debug, Deserialize)]
struct Answer {
    connectors: Vec<Figures>,
}

/// One connector. See `observability::status`, which writes it.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Figures {
    pub(crate) name: String,
    pub(crate) direction: Direction,
    pub(crate) role: String,
    pub(crate) holder: Option<String>,
    pub(crate) state: String,
    pub(crate) obstacles: Vec<Obstacle>,
    pub(crate) events_per_second: f64,
    pub(crate) last_delivered_seconds_ago: Option<f64>,
    pub(crate) lag: Option<BTreeMap<String, Lag>>,
    pub(crate) slot: Option<Slot>,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) lag_records: Option<BTreeMap<String, u64>>,
    pub(crate) waiting_events: Option<u64>,
    pub(crate) oldest_waiting_seconds: Option<f64>,
    /// Why a sink's read model may be wrong although its events apply.
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
    pub(crate) dead_letters: DeadLetters,
    pub(crate) reconciliation: Option<Reconciliation>,
    pub(crate) recoveries: Option<Recoveries>,
    pub(crate) verification: Option<Verification>,
    #[serde(default)]
    pub(crate) loss_causes: Vec<LossCause>,
    pub(crate) marking: Option<Marking>,
    pub(crate) history: History,
    pub(crate) offsets: String,
    pub(crate) topics: BTreeMap<String, Topic>,
    #[serde(default)]
    pub(crate) operations: BTreeMap<String, u64>,
    #[serde(default)]
    pub(crate) incremental_snapshots: Vec<TableSnapshot>,
    #[serde(default)]
    pub(crate) marked_tables: Vec<MarkedTable>,
    pub(crate) last_comparison: Option<LastComparison>,
    #[serde(default)]
    pub(crate) concerns: Vec<Concern>,
    #[serde(default)]
    pub(crate) recent: Vec<Activity>,
    #[serde(default)]
    pub(crate) skipped_events: u64,
    /// Why it is not ready.
    pub(crate) reasons: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Topic {
    pub(crate) events: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Marking {
    pub(crate) lag_seconds: f64,
    pub(crate) error: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Recoveries {
    pub(crate) causes: BTreeMap<String, u64>,
    pub(crate) published_rows: u64,
    pub(crate) removed_rows: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Verification {
    pub(crate) missing_events: Option<u64>,
    pub(crate) error: Option<String>,
    pub(crate) last_success_seconds_ago: Option<f64>,
    /// `None` if the connector compares only to clear a cause.
    pub(crate) interval_seconds: Option<f64>,
    /// `None` from a worker before 0.4.0.
    pub(crate) verified_events: Option<u64>,
    pub(crate) verified_from_timestamp_seconds: Option<f64>,
    pub(crate) verified_through_timestamp_seconds: Option<f64>,
    /// Some of the missing events.
    pub(crate) missing_ids: Vec<String>,
    pub(crate) unverified: Vec<Unverified>,
    /// Topics on which it lacks the `Read` ACL.
    pub(crate) unreadable_topics: Vec<String>,
}

/// Rows before the verified time of which nothing is proven.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Unverified {
    pub(crate) explanation: String,
    /// `None` if the rows are gone.
    pub(crate) rows: Option<u64>,
}

/// Something that may have lost events.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LossCause {
    pub(crate) cause: String,
    pub(crate) seconds: Option<f64>,
    /// It is still an obstacle.
    pub(crate) is_current: bool,
    /// A comparison can show whether it has lost events.
    pub(crate) clearable: bool,
    /// Why it is not clearable, or why the last comparison has failed.
    pub(crate) why_not: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Obstacle {
    pub(crate) what: String,
    pub(crate) seconds: Option<f64>,
    pub(crate) cause: Option<String>,
    pub(crate) remedy: String,
}

impl Obstacle {
    pub(super) fn blocks_delivery(&self) -> bool {
        self.what != crate::observability::UNCOVERED_TABLES
    }
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub(crate) struct Lag {
    pub(crate) bytes: Option<u64>,
    pub(crate) seconds: Option<f64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Slot {
    pub(crate) wal_status: Option<String>,
    pub(crate) retained_bytes: Option<u64>,
    pub(crate) limit_bytes: Option<u64>,
    pub(crate) seconds_to_limit: Option<f64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) rows: u64,
    pub(crate) estimated_rows: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct DeadLetters {
    pub(crate) topic: Option<String>,
    pub(crate) pending: Option<u64>,
    pub(crate) pending_error: Option<String>,
    #[serde(default)]
    pub(crate) counting: bool,
    #[serde(default)]
    pub(crate) lost: u64,
    pub(crate) blocked_aggregates: Option<u64>,
    pub(crate) blocking_letters: Option<u64>,
    #[serde(default)]
    pub(crate) replay_may_reorder: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Reconciliation {
    pub(crate) findings: BTreeMap<String, u64>,
    pub(crate) seconds_ago: f64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct History {
    pub(crate) seconds_per_value: f64,
    pub(crate) events: Vec<Option<f64>>,
    pub(crate) retained_bytes: Option<Vec<Option<f64>>>,
    pub(crate) lag_seconds: Vec<Option<f64>>,
    pub(crate) lag_records: Option<Vec<Option<f64>>>,
}

impl Figures {
    /// Adds the same connector's figures from another worker. A sink runs in every worker, and a source
    /// may have skipped or lost events before it became a standby.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.skipped_events += other.skipped_events;
        self.loss_causes.extend_from_slice(&other.loss_causes);
        self.dead_letters.lost = self.dead_letters.lost.max(other.dead_letters.lost);
        if self.direction != Direction::Sink {
            return;
        }
        self.events_per_second += other.events_per_second;
        self.reasons.extend_from_slice(&other.reasons);
        for obstacle in &other.obstacles {
            let is_same = |own: &Obstacle| own.what == obstacle.what && own.cause == obstacle.cause;
            if !self.obstacles.iter().any(is_same) {
                self.obstacles.push(obstacle.clone());
            }
        }
        for (topic, lag) in other.lag_records.iter().flatten() {
            let lags = self.lag_records.get_or_insert_default();
            *lags.entry(topic.clone()).or_default() += lag;
        }
    }

    pub(crate) fn has_change_events(&self) -> bool {
        !self.operations.is_empty()
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.role == "standby"
    }

    /// The number of missing events and some of their ids, if any is known to be missing.
    pub(crate) fn missing(&self) -> Option<(u64, &[String])> {
        let verification = self.verification.as_ref()?;
        let events = verification.missing_events.filter(|events| *events > 0)?;
        Some((events, &verification.missing_ids))
    }

    /// How far the connector is behind, where that is measured in time.
    pub(crate) fn delivered(&self) -> Lag {
        let lag = self.lag.as_ref().and_then(|lag| lag.get("delivered"));
        lag.copied().unwrap_or_default()
    }

    /// Differences that the last comparison is sure of.
    pub(crate) fn differences(&self) -> u64 {
        let findings = self.reconciliation.iter().flat_map(|last| &last.findings);
        findings
            .filter(|(class, _)| *class != "IN_FLIGHT")
            .map(|(_, count)| count)
            .sum()
    }
}

/// Of all connectors of this process.
pub(crate) fn own(observability: &Observability) -> Vec<Figures> {
    let said = serde_json::to_value(Status::new(observability));
    let read = said.and_then(serde_json::from_value::<Answer>);
    // What is written beside this file can be read here; a test sees to it.
    read.map(|answer| answer.connectors).unwrap_or_default()
}

/// The connectors in another worker's `/status`.
pub(crate) fn parse(status: &[u8]) -> Option<Vec<Figures>> {
    Some(serde_json::from_slice::<Answer>(status).ok()?.connectors)
}
