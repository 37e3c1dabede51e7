//! The result that a reconciliation connector reports, with its member in `/status` and its metrics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::clock::{Now, seconds};
use super::metrics::{Series, timestamp};
use super::telemetry::Telemetry;

/// The number of keys in each class of finding of a reconciliation run, and when the run ended.
#[derive(Debug, Clone)]
pub(super) struct ReconciliationRun {
    findings: Vec<(&'static str, u64)>,
    at_us: i64,
}

/// The findings and the age of the last reconciliation run, in `/status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReconciliationStatus {
    pub(crate) findings: BTreeMap<String, u64>,
    pub(crate) seconds_ago: f64,
}

impl Telemetry {
    /// Reports a finished reconciliation run, with the number of keys in each class of finding. The
    /// class becomes a metric label.
    pub fn reconciled(&self, findings: Vec<(&'static str, u64)>) {
        self.reporter.board().reconciled = Some(ReconciliationRun {
            findings,
            at_us: Now::read().unix_us,
        });
    }
}

impl ReconciliationRun {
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
    pub(super) fn reconciliation(&mut self, reconciled: &ReconciliationRun) {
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
