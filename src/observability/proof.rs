//! What background verification has proven, and the causes of a possible loss that it has not cleared.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::clock::{Now, seconds};
use crate::common::redact::redact;

/// The maximum number of causes of a possible loss that `/status` lists for a connector.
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

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UnprovenStatus {
    #[serde(skip_deserializing)]
    pub(super) reason: String,
    pub(crate) explanation: String,
    pub(crate) rows: Option<u64>,
    #[serde(skip_deserializing)]
    from_timestamp_seconds: Option<f64>,
    #[serde(skip_deserializing)]
    until_timestamp_seconds: f64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LossCauseStatus {
    pub(crate) cause: String,
    pub(crate) seconds: f64,
    pub(crate) is_current: bool,
    /// Whether a comparison of the outbox with Kafka can show if this cause has lost events.
    pub(crate) clearable: bool,
    /// Why no comparison can clear this cause of a possible loss, or why the last one has failed.
    pub(crate) why_not: Option<String>,
}

pub(super) fn timestamp(ms: i64) -> f64 {
    seconds(ms.saturating_mul(1_000))
}

impl Unproven {
    pub(super) fn status(&self) -> UnprovenStatus {
        UnprovenStatus {
            reason: self.reason.clone(),
            explanation: self.explanation.clone(),
            rows: self.rows,
            from_timestamp_seconds: self.from_ms.map(timestamp),
            until_timestamp_seconds: timestamp(self.until_ms),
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
