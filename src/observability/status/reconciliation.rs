//! The result that a reconciliation connector reports, with its member in `/status` and its metrics.

use std::collections::BTreeMap;
use std::time::Duration;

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
    /// The time from its end until the next run.
    pub(in crate::observability) interval: Duration,
    pub(in crate::observability) scope: ReconciliationScope,
}

/// What a command must know to find a run's differences again, and to repair them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReconciliationScope {
    /// Whether the run has compared the rows of any age.
    pub(crate) all_rows: bool,
    /// Whether `reconcile.repair.log` is set.
    pub(crate) repairs_log: bool,
    /// Whether `reconcile.repair.read` is set.
    pub(crate) repairs_read: bool,
}

/// The last reconciliation run, as `/status` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReconciliationStatus {
    /// The number of keys in each class of finding, such as `LOST`.
    pub(crate) findings: BTreeMap<String, u64>,
    pub(crate) seconds_ago: f64,
    /// 0 once the next run is due.
    pub(crate) next_run_in_seconds: Option<f64>,
    #[serde(flatten)]
    pub(crate) scope: ReconciliationScope,
}

impl ReconciliationRun {
    /// Returns the result of the reconciliation run with its age at the time `now`.
    pub(in crate::observability) fn status(&self, now: Now) -> ReconciliationStatus {
        let seconds_ago = seconds(now.unix_us - self.at_us);
        ReconciliationStatus {
            findings: self
                .findings
                .iter()
                .map(|&(class, count)| (class.to_owned(), count))
                .collect(),
            seconds_ago,
            next_run_in_seconds: Some((self.interval.as_secs_f64() - seconds_ago).max(0.0)),
            scope: self.scope.clone(),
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
