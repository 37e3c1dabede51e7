//! How far the delivery of one source is verified.

use serde::{Deserialize, Serialize};

use super::marks::comparison_text;
use super::words::{many, timestamp};
use crate::common::diagnostic::{ConnectorFiles, Step};
use crate::observability::{ConnectorStatus, Direction, VerificationStatus};

/// The stored reason for rows whose topic verification could not read.
const TOPIC_UNREADABLE: &str = "topic_unreadable";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VerificationState {
    /// Outbox rows were found in Kafka, through a time.
    Verified,
    NotComparedYet,
    /// Change events are compared only by `walpost verify`.
    OnRequest,
    Off,
    /// A comparison has run, but events are missing or none could be compared.
    NotVerified,
    /// A state that only a later release knows.
    #[default]
    #[serde(other)]
    Unknown,
}

/// `walpost status` reads this type from workers of other releases, so every member has a default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Verification {
    pub(crate) state: VerificationState,
    /// The state in words, such as "not compared yet".
    pub(crate) text: String,
    /// The Unix time through which delivery is verified.
    pub(crate) through_timestamp_seconds: Option<f64>,
    /// Whole sentences about the events that `text` does not cover, or about the last comparison.
    pub(crate) remarks: Vec<String>,
    /// How to compare the rows that background verification has left out.
    pub(crate) steps: Vec<Step>,
}

impl Verification {
    fn new(state: VerificationState, text: &str) -> Self {
        Self {
            state,
            text: text.to_owned(),
            ..Self::default()
        }
    }

    /// Returns `None` unless the connector is a source, and this process knows about its verification.
    pub(crate) fn of(figures: &ConnectorStatus) -> Option<Self> {
        if figures.direction != Direction::Source || figures.is_standby() {
            return None;
        }
        let last = figures.change_events.marks.last_comparison.as_ref();
        if figures.has_change_events() || last.is_some() {
            let mut remarks = Vec::from_iter(last.map(|last| comparison_text(last) + "."));
            if let Some(tables) = figures.change_events.marks.pending_comparisons {
                let tables = many(tables.get(), "table");
                remarks.push(format!("An automatic comparison of {tables} is pending."));
            }
            return Some(Self {
                remarks,
                ..Self::new(VerificationState::OnRequest, "compared on request")
            });
        }
        match &figures.source.verification {
            Some(status) => Some(Self::of_outbox(status)),
            None if figures.source.snapshot.is_some() => Some(Self::not_compared_yet()),
            // A connector reports its verification only once it streams.
            None if figures.state != "streaming" => None,
            None => {
                let reason = figures.source.verification_off_reason.iter();
                Some(Self {
                    remarks: reason
                        .map(|reason| format!("Verification is off: {reason}."))
                        .collect(),
                    ..Self::off()
                })
            }
        }
    }

    fn of_outbox(status: &VerificationStatus) -> Self {
        let events = status.published_events();
        if let Some(missing @ 1..) = status.missing_events {
            let text = format!("{} missing", many(missing, "event"));
            return Self::new(VerificationState::NotVerified, &text);
        }
        if status.interval_seconds.is_none() {
            return Self::off();
        }
        // The time is stored with the offset, so it stays true after a restart.
        let Some(through) = status.verified_through_timestamp_seconds else {
            return Self::not_compared_yet();
        };
        let mut remarks = exceptions(status, events);
        let mut steps = Vec::new();
        if status
            .unverified
            .iter()
            .any(|rows| rows.reason == TOPIC_UNREADABLE)
        {
            let instruction = "Compare the rows of the topics that were unreadable";
            steps.push(Step::walpost(instruction, &["verify", "--all"]));
        }
        if events == 0 && !remarks.is_empty() {
            return Self {
                remarks,
                steps,
                ..Self::new(VerificationState::NotVerified, "no event verified")
            };
        }
        if let Some(from) = status.verified_from_timestamp_seconds {
            let from = timestamp(from);
            remarks.push(format!("Outbox rows are compared with Kafka since {from}."));
        }
        let number = many(events, "event");
        Self {
            state: VerificationState::Verified,
            text: format!("verified through {} ({number})", timestamp(through)),
            through_timestamp_seconds: Some(through),
            remarks,
            steps,
        }
    }

    pub(super) fn for_connector(mut self, files: &ConnectorFiles) -> Self {
        for step in &mut self.steps {
            step.complete(files);
        }
        self
    }

    fn not_compared_yet() -> Self {
        Self::new(VerificationState::NotComparedYet, "not compared yet")
    }

    fn off() -> Self {
        Self::new(VerificationState::Off, "verification off")
    }
}

/// Returns a sentence for each reason why events are not among the `verified` ones.
fn exceptions(status: &VerificationStatus, verified: u64) -> Vec<String> {
    let mut sentences = Vec::from_iter(status.unverified.iter().map(|unverified| {
        let subject = match (unverified.rows, verified) {
            (Some(rows), _) => many(rows, "event"),
            (None, 0) => "Events".to_owned(),
            (None, _) => "Some events".to_owned(),
        };
        format!(
            "{subject} could not be compared: {}.",
            unverified.explanation
        )
    }));
    sentences.extend(match status.unpublished_events {
        0 => None,
        1 => Some("1 event was dead-lettered or dropped.".to_owned()),
        more => Some(format!(
            "{} were dead-lettered or dropped.",
            many(more, "event")
        )),
    });
    sentences
}
