//! The result that a reconciliation connector reports, with its member in `/status` and its metrics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::clock::{Now, seconds};
use super::metrics::{Series, timestamp};
use super::telemetry::Telemetry;

/// What a comparison has found, and when by our clock.
#[derive(Debug, Clone)]
pub(super) struct Reconciled {
    findings: Vec<(&'static str, u64)>,
    at_us: i64,
}

/// The last comparison.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReconciliationStatus {
    pub(crate) findings: BTreeMap<String, u64>,
    pub(crate) seconds_ago: f64,
}

impl Telemetry {
    /// What a comparison has found, as many of each class (a fixed word, never data).
    pub fn reconciled(&self, findings: Vec<(&'static str, u64)>) {
        self.reporter.board().reconciled = Some(Reconciled {
            findings,
            at_us: Now::read().unix_us,
        });
    }
}

impl Reconciled {
    pub(super) fn status(&self, now: Now) -> ReconciliationStatus {
        let findings = self.findings.iter();
        ReconciliationStatus {
            findings: findings
                .map(|&(class, count)| (class.to_owned(), count))
                .collect(),
            seconds_ago: seconds(now.unix_us - self.at_us),
        }
    }
}

impl Series<'_> {
    pub(super) fn reconciliation(&mut self, reconciled: &Reconciled) {
        for (class, count) in &reconciled.findings {
            self.gauge(
                "walpost_reconcile_findings",
                "Keys that the last comparison found to differ, by class",
                Some(("class", class)),
                Some(*count),
            );
        }
        self.gauge(
            "walpost_reconcile_last_run_timestamp_seconds",
            "When the last comparison was finished, seconds since the Unix epoch",
            None,
            Some(timestamp(reconciled.at_us)),
        );
    }
}
