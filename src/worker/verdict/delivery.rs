//! The status summary of connectors without a problem: their lag, and how much of their delivery is
//! verified.

use std::collections::BTreeMap;

use super::ObservedConnector;
use super::marks::comparison_text;
use super::snapshot::InitialSnapshot;
use super::words::{duration, many, some_of, timestamp};
use crate::observability::{ConnectorStatus, Direction, VerificationStatus};

/// The maximum number of reasons for unverified delivery that the summary spells out. Further
/// reasons are only counted.
const SHOWN_REASONS: usize = 3;

/// Describes the lag and the verified delivery of healthy connectors. The text says that everything
/// is delivered only if each connector has verified that.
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
        sentences.extend(proof(&active, seen));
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
            _ if InitialSnapshot::of(figures).is_some() => {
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

/// Returns sentences about the events that the sources among `active` have verified in Kafka,
/// followed by the reasons why other events are not verified.
fn proof(active: &[&ConnectorStatus], all: &[ObservedConnector]) -> Vec<String> {
    let sources = active.iter().filter(|it| it.direction == Direction::Source);
    let sources: Vec<_> = sources
        .map(|it| (it.name.as_str(), VerifiedDelivery::of(it)))
        .collect();
    if sources.is_empty() {
        return vec!["Only sources verify delivery.".to_owned()];
    }
    let mut reasons: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, proof) in &sources {
        let seen = all.iter().find(|one| one.status.name == *name);
        for reason in &proof.reasons {
            let reason = seen.map_or_else(|| reason.clone(), |one| one.complete_commands(reason));
            reasons.entry(reason).or_default().push(name);
        }
    }
    let verified = sources.iter().filter_map(|(_, proof)| proof.verified);
    let verified = verified.reduce(|one, other| (one.0 + other.0, one.1.min(other.1)));
    // A standby knows nothing of its events, and nothing compares those of a sink.
    let is_complete = reasons.is_empty() && sources.len() == all.len();
    let verifications = active
        .iter()
        .filter_map(|it| it.source.verification.as_ref());
    let from = verifications.filter_map(|it| it.verified_from_timestamp_seconds);
    let compared = match from.reduce(f64::max) {
        Some(at) => format!(
            "Outbox rows are compared with Kafka since {}.",
            timestamp(at)
        ),
        None => "All outbox rows are compared with Kafka.".to_owned(),
    };
    let mut sentences = Vec::from_iter(verified.map(|(events, through)| {
        let number = many(events, "event");
        let through = timestamp(through);
        match (events, is_complete) {
            (0, _) => format!("There was no event to verify through {through}. {compared}"),
            (_, true) => {
                format!("Everything is delivered through {through}: {number} verified. {compared}")
            }
            (_, false) => format!("{number} verified in Kafka through {through}."),
        }
    }));
    for (reason, names) in reasons.iter().take(SHOWN_REASONS) {
        sentences.push(match all.len() {
            1 => format!("{reason}."),
            _ => format!("{reason} ({}).", some_of(names, names.len() as u64)),
        });
    }
    if let more @ 1.. = reasons.len().saturating_sub(SHOWN_REASONS) {
        sentences.push(format!("/status has {}.", many(more as u64, "more reason")));
    }
    sentences
}

/// How many events one source has verified in Kafka, and why others are not verified.
struct VerifiedDelivery {
    /// The number of events that were found in Kafka, and the Unix time through which outbox rows are compared with
    /// Kafka.
    verified: Option<(u64, f64)>,
    /// A sentence without its period for each reason why events are not verified, or for the last comparison
    /// of change events.
    reasons: Vec<String>,
}

impl VerifiedDelivery {
    fn of(figures: &ConnectorStatus) -> Self {
        const OFF: &str = "verification is off; set verify.interval.ms to turn it on";
        if let Some(last) = &figures.change_events.marks.last_comparison {
            return Self {
                verified: None,
                reasons: vec![comparison_text(last)],
            };
        }
        let why = match &figures.source.verification {
            _ if figures.has_change_events() => {
                "change events are compared with their tables by “walpost verify”"
            }
            None if figures.source.snapshot.is_some() => "the snapshot is not complete",
            None if figures.state == "stopped" => "the connector has stopped",
            None => OFF,
            Some(it) if it.verified_events.is_none() => "its worker runs a release before 0.4.0",
            Some(it) if it.interval_seconds.is_none() => OFF,
            Some(it) => match it.verified_through_timestamp_seconds {
                Some(through) if it.missing_events == Some(0) => return Self::through(it, through),
                _ => "the first comparison has not finished yet",
            },
        };
        Self {
            verified: None,
            reasons: vec![format!("Delivery is not verified: {why}")],
        }
    }

    fn through(verification: &VerificationStatus, through: f64) -> Self {
        let events = verification.published_events().unwrap_or_default();
        let reasons = verification.unverified.iter().map(|it| {
            let what = match (it.rows, events) {
                (Some(1), _) => "1 event is".to_owned(),
                (Some(rows), _) => format!("{} are", many(rows, "event")),
                (None, 0) => "Delivery is".to_owned(),
                (None, _) => "Some events are".to_owned(),
            };
            format!("{what} not verified: {}", it.explanation)
        });
        let mut reasons: Vec<String> = reasons.collect();
        reasons.extend(match verification.unpublished_events {
            0 => None,
            1 => Some("1 event was dead-lettered or dropped".to_owned()),
            more => Some(format!(
                "{} were dead-lettered or dropped",
                many(more, "event")
            )),
        });
        Self {
            verified: (events > 0 || reasons.is_empty()).then_some((events, through)),
            reasons,
        }
    }
}
