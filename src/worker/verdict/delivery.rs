//! The status summary of connectors without a problem.

use super::words::{duration, many};
use super::{ObservedConnector, snapshot};
use crate::observability::{ConnectorStatus, Direction};

/// Describes the lag of healthy connectors. Each connector's own verdict says how far its delivery is
/// verified.
pub(super) fn summary(seen: &[ObservedConnector]) -> String {
    let connectors = super::figures(seen);
    let (standbys, mut active): (Vec<&ConnectorStatus>, Vec<&ConnectorStatus>) =
        connectors.iter().partition(|it| it.is_standby());
    active.retain(|it| it.direction != Direction::Reconciliation);
    let mut sentences = Vec::new();
    if !standbys.is_empty() {
        sentences.push(
            "Another process has the slot, and only its status shows whether events are delivered."
                .to_owned(),
        );
    }
    if !active.is_empty() {
        let subject = match (active.len(), standbys.is_empty()) {
            (1, true) => "The connector has",
            (_, true) => "The connectors have",
            (1, false) => "The active connector has",
            (_, false) => "The active connectors have",
        };
        sentences.push(lag(&active, subject));
    }
    if sentences.is_empty() {
        "Nothing needs attention.".to_owned()
    } else {
        sentences.join(" ")
    }
}

fn lag(connectors: &[&ConnectorStatus], subject: &str) -> String {
    let mut seconds = 0.0_f64;
    let mut records = 0;
    for figures in connectors {
        match (
            figures.source.delivered_lag().seconds,
            &figures.sink.lag_records,
        ) {
            _ if snapshot::describe(figures).is_some() => {
                return "A snapshot is in progress.".to_owned();
            }
            (Some(lag), _) => seconds = seconds.max(lag),
            (_, Some(lags)) => records += lags.values().sum::<u64>(),
            (None, None) => return "Nothing needs attention.".to_owned(),
        }
    }
    match (seconds < 0.05, records) {
        (true, 0) => format!("{subject} caught up."),
        (true, _) => format!("The consumer lag is {}.", many(records, "record")),
        (false, _) => format!("The lag is {}.", duration(seconds)),
    }
}
