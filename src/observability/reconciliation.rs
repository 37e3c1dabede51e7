//! The result that a reconciliation connector reports, with its member in `/status` and its metrics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::clock::{Now, seconds};
use super::series::{Series, timestamp};

/// The result of a reconciliation run. Each field is a member of `/status` unless serde skips it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReconciliationRun {
    /// The number of keys in each class of finding, such as `LOST`.
    pub(crate) findings: BTreeMap<String, u64>,
    pub(crate) seconds_ago: f64,
    /// The classes of finding in the order in which the metrics list them.
    #[serde(skip)]
    classes: Vec<&'static str>,
    /// When the reconciliation run ended, in microseconds since the Unix epoch.
    #[serde(skip)]
    at_us: i64,
}

impl ReconciliationRun {
    pub(super) fn new(findings: &[(&'static str, u64)], now: Now) -> Self {
        Self {
            findings: findings
                .iter()
                .map(|&(class, count)| (class.to_owned(), count))
                .collect(),
            seconds_ago: 0.0,
            classes: findings.iter().map(|&(class, _)| class).collect(),
            at_us: now.unix_us,
        }
    }

    /// Returns the result of the reconciliation run with its age at the time `now`.
    pub(super) fn status(&self, now: Now) -> Self {
        Self {
            seconds_ago: seconds(now.unix_us - self.at_us),
            ..self.clone()
        }
    }
}

impl Series<'_> {
    pub(super) fn reconciliation(&mut self, reconciled: &ReconciliationRun) {
        for &class in &reconciled.classes {
            self.gauge(
                "walpost_reconcile_findings",
                "Keys that the last comparison found to differ, by class",
                Some(("class", class)),
                reconciled.findings.get(class).copied(),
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
