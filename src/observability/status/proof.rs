//! What background verification has proven, and the possible losses that it has not cleared.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::common::diagnostic::Diagnostic;
use crate::common::record::wall_clock_ms;
use crate::common::redact::redact;
use crate::observability::clock::{Now, seconds};

/// The maximum number of possible losses that `/status` lists for a connector.
const LISTED_CAUSES: usize = 10;

/// The results of background verification, after a run or from the stored offset. Its times are
/// from the clock of Postgres.
#[derive(Debug, Clone, Default)]
pub(crate) struct VerificationReport {
    pub(crate) events: u64,
    /// How many of `events` were dead-lettered or dropped.
    pub(crate) unpublished_events: u64,
    /// The Unix time at which the verified period begins. It is set only if an earlier unverified
    /// period is no longer listed.
    pub(crate) from_ms: Option<i64>,
    pub(crate) through_ms: Option<i64>,
    pub(crate) missing: u64,
    pub(crate) missing_ids: Vec<String>,
    pub(crate) unverified: Vec<UnverifiedReport>,
    /// Topics on which verification lacks the `Read` ACL.
    pub(crate) unreadable_topics: Vec<String>,
    /// The unmet requirement that turns the default verification off.
    pub(crate) off_reason: Option<String>,
    /// The time until the next verification run, if that exceeds the configured interval.
    pub(crate) pause: Duration,
}

/// Outbox rows, or a period of time, that background verification could not compare with Kafka.
#[derive(Debug, Clone)]
pub(crate) struct UnverifiedReport {
    /// An identifier of the reason why rows are unverified, which becomes a metric label.
    pub(crate) reason: String,
    pub(crate) explanation: String,
    pub(crate) rows: Option<u64>,
    pub(crate) from_ms: Option<i64>,
    pub(crate) until_ms: i64,
}

/// An incident that may have lost events, such as a table that was missing from the publication.
#[derive(Debug, Clone)]
pub(crate) struct PossibleLossReport {
    pub(crate) message: Diagnostic,
    pub(crate) noticed: Instant,
    /// Whether the possible loss still persists, in which case it is also reported as an
    /// obstacle.
    pub(crate) is_current: bool,
    /// Whether a comparison with Kafka can clear this possible loss. If not, it stays until it is dismissed.
    pub(crate) is_clearable: bool,
    /// Why no comparison with Kafka has cleared this possible loss.
    pub(crate) why_not: Option<String>,
    /// Whether the cause concerns the rows from before the stream began. If it is not clearable, Kafka has
    /// those that still exist.
    pub(crate) existing_rows: bool,
    /// The existing rows are in doubt because an operator has set the offset past events.
    pub(crate) is_offset_set: bool,
}

impl PossibleLossReport {
    /// A possible loss that the offset has had since the Unix time `since_ms`, and that a comparison can clear.
    pub(crate) fn stored(cause: &str, since_ms: i64) -> Self {
        let age_ms = u64::try_from(wall_clock_ms().saturating_sub(since_ms)).unwrap_or(0);
        let now = Instant::now();
        Self {
            message: cause.into(),
            noticed: now
                .checked_sub(Duration::from_millis(age_ms))
                .unwrap_or(now),
            is_current: false,
            is_clearable: true,
            why_not: None,
            existing_rows: false,
            is_offset_set: false,
        }
    }

    pub(crate) fn unknown(since_ms: i64) -> Self {
        let cause = "the stored offset has a warning that events may be missing";
        Self {
            is_clearable: false,
            why_not: Some("this release cannot read its cause".to_owned()),
            ..Self::stored(cause, since_ms)
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UnverifiedStatus {
    #[serde(default)]
    pub(crate) reason: String,
    pub(crate) explanation: String,
    pub(crate) rows: Option<u64>,
    #[serde(skip_deserializing)]
    from_timestamp_seconds: Option<f64>,
    #[serde(skip_deserializing)]
    until_timestamp_seconds: f64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PossibleLossStatus {
    pub(crate) cause: String,
    /// The parts of that cause, if it has more than a summary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause_parts: Option<Diagnostic>,
    pub(crate) seconds: f64,
    pub(crate) is_current: bool,
    /// Whether a comparison of the outbox with Kafka can show if this cause has lost events.
    pub(crate) clearable: bool,
    /// Why no comparison can clear this possible loss, or why the last one has failed.
    pub(crate) why_not: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) existing_rows: bool,
    /// The existing rows are in doubt because an operator has set the offset past events.
    #[serde(skip)]
    pub(crate) is_offset_set: bool,
}

pub(in crate::observability) fn timestamp(ms: i64) -> f64 {
    seconds(ms.saturating_mul(1_000))
}

impl UnverifiedReport {
    pub(in crate::observability) fn status(&self) -> UnverifiedStatus {
        UnverifiedStatus {
            reason: self.reason.clone(),
            explanation: self.explanation.clone(),
            rows: self.rows,
            from_timestamp_seconds: self.from_ms.map(timestamp),
            until_timestamp_seconds: timestamp(self.until_ms),
        }
    }
}

pub(super) fn list_possible_losses(
    causes: &[PossibleLossReport],
    now: Now,
) -> Vec<PossibleLossStatus> {
    let status = |cause: &PossibleLossReport| PossibleLossStatus {
        cause: redact(&cause.message.to_string()).into_owned(),
        cause_parts: Some(cause.message.clone().redacted()).filter(Diagnostic::has_parts),
        seconds: now.since(cause.noticed).as_secs_f64(),
        is_current: cause.is_current,
        clearable: cause.is_clearable,
        existing_rows: cause.existing_rows,
        is_offset_set: cause.is_offset_set,
        why_not: cause.why_not.as_ref().map(|text| redact(text).into_owned()),
    };
    causes.iter().take(LISTED_CAUSES).map(status).collect()
}
