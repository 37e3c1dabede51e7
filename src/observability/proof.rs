//! What background verification has proven, and the causes of a possible loss that it has not cleared.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::clock::{Now, seconds};
use crate::common::redact::redact;

/// The most entries of a list in the status.
const LISTED_IDS: usize = 100;
const LISTED_CAUSES: usize = 10;

/// The state of verification after a run, or as the stored offset has it. Times are the server's.
#[derive(Debug, Clone, Default)]
pub(crate) struct Proof {
    pub(crate) events: u64,
    /// `None` unless an earlier period without proof is no longer listed.
    pub(crate) from_ms: Option<i64>,
    pub(crate) through_ms: Option<i64>,
    pub(crate) missing: u64,
    pub(crate) missing_ids: Vec<String>,
    pub(crate) unverified: Vec<Unproven>,
    /// Topics on which verification lacks the `Read` ACL.
    pub(crate) unreadable_topics: Vec<String>,
    /// The time until the next run, if that exceeds the interval.
    pub(crate) pause: Duration,
}

/// Rows or a period without proof.
#[derive(Debug, Clone)]
pub(crate) struct Unproven {
    /// A fixed word.
    pub(crate) reason: String,
    pub(crate) explanation: String,
    pub(crate) rows: Option<u64>,
    pub(crate) from_ms: Option<i64>,
    pub(crate) until_ms: i64,
}

/// Something that may have lost events.
#[derive(Debug, Clone)]
pub(crate) struct LossCause {
    pub(crate) text: String,
    pub(crate) noticed: Instant,
    /// It is still going on, and is also reported as an obstacle.
    pub(crate) is_current: bool,
    /// Otherwise it stays until a restart.
    pub(crate) is_clearable: bool,
    /// Why no comparison has cleared it.
    pub(crate) why_not: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct ProofStatus {
    pub(super) verified_events: u64,
    verified_from_timestamp_seconds: Option<f64>,
    pub(super) verified_through_timestamp_seconds: Option<f64>,
    missing_ids: Vec<String>,
    pub(super) unverified: Vec<UnprovenStatus>,
    unreadable_topics: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct UnprovenStatus {
    pub(super) reason: String,
    explanation: String,
    pub(super) rows: Option<u64>,
    from_timestamp_seconds: Option<f64>,
    until_timestamp_seconds: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct LossCauseStatus {
    cause: String,
    seconds: f64,
    is_current: bool,
    clearable: bool,
    why_not: Option<String>,
}

fn timestamp(ms: i64) -> f64 {
    seconds(ms.saturating_mul(1_000))
}

impl Proof {
    pub(super) fn status(&self) -> ProofStatus {
        let unproven = |one: &Unproven| UnprovenStatus {
            reason: one.reason.clone(),
            explanation: one.explanation.clone(),
            rows: one.rows,
            from_timestamp_seconds: one.from_ms.map(timestamp),
            until_timestamp_seconds: timestamp(one.until_ms),
        };
        ProofStatus {
            verified_events: self.events,
            verified_from_timestamp_seconds: self.from_ms.map(timestamp),
            verified_through_timestamp_seconds: self.through_ms.map(timestamp),
            missing_ids: self.missing_ids.iter().take(LISTED_IDS).cloned().collect(),
            unverified: self.unverified.iter().map(unproven).collect(),
            unreadable_topics: self.unreadable_topics.clone(),
        }
    }
}

pub(super) fn list_causes(causes: &[LossCause], now: Now) -> Vec<LossCauseStatus> {
    let status = |cause: &LossCause| LossCauseStatus {
        cause: redact(&cause.text).into_owned(),
        seconds: now.since(cause.noticed).as_secs_f64(),
        is_current: cause.is_current,
        clearable: cause.is_clearable,
        why_not: cause.why_not.as_ref().map(|text| redact(text).into_owned()),
    };
    causes.iter().take(LISTED_CAUSES).map(status).collect()
}
