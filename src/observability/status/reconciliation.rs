//! The result that a reconciliation connector reports, with its member in `/status` and its metrics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::observability::clock::{Now, seconds};
use crate::observability::metrics::series::{Series, timestamp};

/// The result of a reconciliation run.
#[derive(Debug, Clone)]
pub(in crate::observability) struct ReconciliationRun {
    /// The number of keys in each class of finding, such as `LOST`.
    pub(in crate::observability) findings: Vec<(&'static str, u64)>,
    /// When the reconciliation run ended, in microseconds since the Unix epoch.
    pub(in crate::observability) at_us: i64,
}

/// The last reconciliation run, as `/status` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReconciliationStatus {
    /// The number of keys in each class of finding, such as `LOST`.
    pub(crate) findings: BTreeMap<String, u64>,
    pub(crate) seconds_ago: f64,
}

impl ReconciliationRun {
    /// Returns the result of the reconciliation run with its age at the time `now`.
    pub(in crate::observability) fn status(&self, now: Now) -> ReconciliationStatus {
        ReconciliationStatus {
            findings: self
                .findings
                .iter()
                .map(|&(class, count)| (class.to_owned(), count))
                .collect(),
            seconds_ago: seconds(now.unix_us - self.at_us),
        }
    }
}

impl Series<'_> {
    pub(in crate::observability) fn reconciliation(&mut self, reconciled: &ReconciliationRun) {
        for &(class, count) in &reconciled.findings {
            self.gauge(
                "walpost_reconcile_findings",
                "Keys that the last comparison found to differ, by class",
                Some(("class", class)),
                Some(count),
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
