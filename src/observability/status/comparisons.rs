//! The results of a source's recoveries and background verifications, and its progress in marking
//! outbox rows as sent.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::marking::MarkProgress;
use super::proof::{
    PossibleLossReport, UnverifiedReport, UnverifiedStatus, VerificationReport, timestamp,
};
use super::role::SlotRole;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::{CodedMessage, LogCode};
use crate::observability::clock::{Now, seconds};
use crate::observability::metrics::series::{self, Series};
use crate::observability::reports::State;

/// A verification that has no result this long after it was due counts as failing.
const OVERDUE_AFTER: Duration = Duration::from_secs(15 * 60);

/// The maximum number of ids of missing events that `/status` lists for a connector.
const LISTED_IDS: usize = 100;

#[derive(Debug, Default)]
pub(in crate::observability) struct Comparisons {
    pub(super) recoveries: Recoveries,
    /// The state of background verification; `None` unless this process verifies the connector.
    verification: Option<Verification>,
    pub(in crate::observability) loss_causes: Vec<PossibleLossReport>,
    /// A copy of the possible losses that the offset stores.
    pub(in crate::observability) stored_losses: Vec<PossibleLossReport>,
    pub(in crate::observability) dead_letters: DeadLetterOutcomes,
    /// The progress of marking outbox rows as sent; `None` until this process has begun to mark
    /// rows.
    pub(in crate::observability) marking: Option<MarkProgress>,
}

/// What has become of the events in a source's dead-letter topic.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeadLetterOutcomes {
    pub(crate) replayed: u64,
    /// Pending or discarded.
    pub(crate) unpublished: u64,
}

impl DeadLetterOutcomes {
    /// Verification counts each row once, so `counted` includes the events that were replayed afterwards. Those that
    /// were replayed earlier are not in it, and must not offset other dead letters.
    fn still_unpublished(self, counted: u64) -> u64 {
        counted
            .saturating_sub(self.replayed)
            .max(self.unpublished.min(counted))
    }
}

/// The totals of a connector's recoveries from its outbox table since this process began to run it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Recoveries {
    pub(crate) causes: BTreeMap<String, u64>,
    pub(crate) published_rows: u64,
    /// Events in Kafka whose rows a failover or restore has removed.
    pub(crate) removed_rows: u64,
    pub(crate) last: Option<LastRecovery>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LastRecovery {
    pub(crate) cause: String,
    pub(crate) published_rows: u64,
    pub(crate) removed_rows: u64,
    pub(crate) timestamp_seconds: f64,
}

#[derive(Debug)]
struct Verification {
    /// The interval of background verification; `None` if it runs only after a possible loss.
    interval: Option<Duration>,
    proof: VerificationReport,
    /// When the last verification run ended or, before the first run, when verification was
    /// started.
    since: Instant,
    /// When the last successful verification run ended, in microseconds since the Unix epoch.
    success_us: Option<i64>,
    /// The error of the last verification run, if that run has failed.
    error: Option<CodedMessage>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VerificationStatus {
    /// The number of outbox events that Kafka lacks. Zero is reported only while verification is up
    /// to date, whereas a loss stays until a run no longer finds it.
    pub(crate) missing_events: Option<u64>,
    /// Why verification is failing.
    pub(crate) error: Option<String>,
    /// The parts of `error`, if it has more than a summary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error_parts: Option<Diagnostic>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error_code: Option<LogCode>,
    pub(crate) last_success_seconds_ago: Option<f64>,
    /// The interval of background verification; `None` if it runs only after a possible loss.
    pub(crate) interval_seconds: Option<f64>,
    /// The number of verified events.
    pub(crate) verified_events: u64,
    /// How many of the verified events were dropped, or dead-lettered and not replayed.
    pub(crate) unpublished_events: u64,
    pub(crate) verified_from_timestamp_seconds: Option<f64>,
    pub(crate) verified_through_timestamp_seconds: Option<f64>,
    /// The ids of some of the events that are missing from Kafka.
    pub(crate) missing_ids: Vec<String>,
    pub(crate) unverified: Vec<UnverifiedStatus>,
    /// The topics on which background verification lacks the `Read` ACL.
    pub(crate) unreadable_topics: Vec<String>,
    #[serde(skip)]
    pub(super) last_success_us: Option<i64>,
}

impl VerificationStatus {
    /// How many of the verified events were found in Kafka.
    pub(crate) fn published_events(&self) -> u64 {
        self.verified_events.saturating_sub(self.unpublished_events)
    }
}

impl Comparisons {
    pub(in crate::observability) fn recovered(
        &mut self,
        cause: &'static str,
        published_rows: u64,
        removed_rows: u64,
    ) {
        let recoveries = &mut self.recoveries;
        *recoveries.causes.entry(cause.to_owned()).or_default() += 1;
        recoveries.published_rows += published_rows;
        recoveries.removed_rows += removed_rows;
        recoveries.last = Some(LastRecovery {
            cause: cause.to_owned(),
            published_rows,
            removed_rows,
            timestamp_seconds: seconds(Now::read().unix_us),
        });
    }

    /// Starts to show background verification, with the results in the `stored` offset. Results
    /// from an earlier attempt of this process take precedence.
    pub(in crate::observability) fn start_verifying(
        &mut self,
        interval: Option<Duration>,
        stored: VerificationReport,
        now: Now,
    ) {
        self.verification.get_or_insert(Verification {
            interval,
            since: now.monotonic,
            proof: stored,
            success_us: None,
            error: None,
        });
    }

    pub(in crate::observability) fn is_verifying(&self) -> bool {
        self.verification.is_some()
    }

    pub(super) fn possible_losses(&self) -> Vec<PossibleLossReport> {
        let mut losses = self.loss_causes.clone();
        losses.extend_from_slice(&self.stored_losses);
        losses
    }

    /// Discards the verification results when the connector stops or becomes a standby, because
    /// another process may verify from then on. A standby also discards the possible losses that await
    /// a comparison.
    pub(in crate::observability) fn enter(&mut self, state: &State) {
        if matches!(
            state,
            State::Standby { .. } | State::PausedWithoutSlot | State::Stopped { .. }
        ) {
            self.verification = None;
        }
        if matches!(state, State::Standby { .. }) {
            // The active process finds them in the offset.
            self.loss_causes.clear();
        }
    }

    pub(in crate::observability) fn verified(
        &mut self,
        proof: Result<VerificationReport, &Failure>,
        now: Now,
    ) {
        let Some(verification) = &mut self.verification else {
            return;
        };
        verification.since = now.monotonic;
        verification.error = proof
            .as_ref()
            .err()
            .map(|failure| CodedMessage::new(failure.code(), failure.diagnostic()));
        if let Ok(proof) = proof {
            verification.proof = proof;
            verification.success_us = Some(now.unix_us);
        }
    }

    /// Shows verification as off until the next result.
    pub(in crate::observability) fn turn_verification_off(&mut self, reason: String, now: Now) {
        if let Some(verification) = &mut self.verification {
            verification.since = now.monotonic;
            verification.error = None;
            verification.proof.off_reason = Some(reason);
        }
    }

    pub(super) fn verification_off_reason(&self) -> Option<String> {
        self.verification.as_ref()?.proof.off_reason.clone()
    }

    pub(super) fn verification(&self, state: &State, now: Now) -> Option<VerificationStatus> {
        let verification = self.verification.as_ref()?;
        let proof = &verification.proof;
        let interval = if proof.off_reason.is_some() {
            None
        } else {
            verification.interval
        };
        if interval.is_none() && proof.missing == 0 {
            return None;
        }
        let is_active = SlotRole::of(state) == SlotRole::Active;
        let silence = now.since(verification.since);
        let delay = interval.unwrap_or_default().max(proof.pause);
        let is_overdue = is_active && silence > delay.saturating_add(OVERDUE_AFTER);
        let overdue = || format!("no verification has finished for {} s", silence.as_secs());
        let error = verification
            .error
            .as_ref()
            .map(CodedMessage::text)
            .or_else(|| is_overdue.then(overdue));
        let last_success_us = verification.success_us;
        let is_current = is_active && error.is_none() && last_success_us.is_some();
        Some(VerificationStatus {
            missing_events: (proof.missing > 0 || is_current).then_some(proof.missing),
            interval_seconds: interval.map(|interval| interval.as_secs_f64()),
            verified_events: proof.events,
            unpublished_events: self
                .dead_letters
                .still_unpublished(proof.unpublished_events),
            verified_from_timestamp_seconds: proof.from_ms.map(timestamp),
            verified_through_timestamp_seconds: proof.through_ms.map(timestamp),
            missing_ids: proof.missing_ids.iter().take(LISTED_IDS).cloned().collect(),
            unverified: proof
                .unverified
                .iter()
                .map(UnverifiedReport::status)
                .collect(),
            unreadable_topics: proof.unreadable_topics.clone(),
            error,
            error_parts: verification.error.as_ref().and_then(CodedMessage::parts),
            error_code: verification.error.as_ref().map(|error| error.code),
            last_success_seconds_ago: last_success_us.map(|us| seconds(now.unix_us - us)),
            last_success_us,
        })
    }
}

impl Series<'_> {
    pub(in crate::observability) fn comparisons(
        &mut self,
        comparisons: &Comparisons,
        state: &State,
        now: Now,
    ) {
        let recoveries = &comparisons.recoveries;
        for (cause, count) in &recoveries.causes {
            self.counter(
                "walpost_recoveries",
                "Gaps that were recovered from the outbox table, by cause",
                Some(("cause", cause)),
                *count,
            );
        }
        self.counter(
            "walpost_recovered_rows",
            "Rows that recoveries have published",
            None,
            recoveries.published_rows,
        );
        self.counter(
            "walpost_recovery_removed_rows",
            "Events in Kafka whose rows a failover or restore has removed, as found by recoveries; an upper bound on a shared topic",
            None,
            recoveries.removed_rows,
        );
        if let Some(marking) = &comparisons.marking {
            self.marking(&marking.status(now));
        }
        self.gauge(
            "walpost_loss_causes",
            "Causes that may have lost events, and that no comparison has cleared",
            None,
            Some(comparisons.possible_losses().len() as u64),
        );
        if let Some(verification) = comparisons.verification(state, now) {
            self.verification(&verification);
            self.proof(&verification);
        }
    }

    fn verification(&mut self, verification: &VerificationStatus) {
        self.gauge(
            "walpost_missing_events",
            "Events that must be in Kafka and are not, according to background verification",
            None,
            verification.missing_events,
        );
        self.gauge(
            "walpost_verify_failing",
            "Whether the last background verification failed, or the next one is overdue",
            None,
            Some(u64::from(verification.error.is_some())),
        );
        self.gauge(
            "walpost_verify_last_success_timestamp_seconds",
            "When a background verification last succeeded, seconds since the Unix epoch",
            None,
            verification.last_success_us.map(series::timestamp),
        );
    }

    fn proof(&mut self, proof: &VerificationStatus) {
        self.gauge(
            "walpost_verified_through_timestamp_seconds",
            "Every row that was committed before this time has been compared with Kafka, seconds since the Unix epoch",
            None,
            proof.verified_through_timestamp_seconds,
        );
        // The count is stored with the offset. It may leave out a row that was updated before it was compared.
        self.gauge(
            "walpost_verified_events",
            "Events that background verification has found published, dead-lettered or dropped",
            None,
            Some(proof.verified_events),
        );
        for one in &proof.unverified {
            self.gauge(
                "walpost_unverified_rows",
                "Rows that background verification could not verify, by reason; a reason stays for 24 hours",
                Some(("reason", &one.reason)),
                one.rows,
            );
        }
        let periods = proof.unverified.iter().filter(|one| one.rows.is_none());
        self.gauge(
            "walpost_unverified_periods",
            "Periods of the last 24 hours with events that background verification could not compare",
            None,
            Some(periods.count() as u64),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_ends_the_count_of_its_own_event_only() {
        for (counted, replayed, unpublished, expected) in [
            (1, 0, 1, 1),
            (1, 1, 0, 0),
            (1, 1, 1, 1),
            (3, 1, 0, 2),
            (0, 0, 1, 0),
        ] {
            let outcomes = DeadLetterOutcomes {
                replayed,
                unpublished,
            };
            assert_eq!(outcomes.still_unpublished(counted), expected);
        }
    }

    #[test]
    fn zero_missing_events_is_reported_only_while_it_is_current() {
        let mut comparisons = Comparisons::default();
        let start = Now::read();
        let missing = |missing| {
            Ok(VerificationReport {
                missing,
                ..VerificationReport::default()
            })
        };
        let shown = |comparisons: &Comparisons, state: State, minutes: u64| {
            let mut now = start;
            now.monotonic += Duration::from_secs(minutes * 60);
            let status = comparisons.verification(&state, now)?;
            Some((status.missing_events, status.error.is_some()))
        };
        assert_eq!(shown(&comparisons, State::Streaming, 0), None);
        comparisons.start_verifying(
            Some(Duration::from_secs(600)),
            VerificationReport::default(),
            start,
        );
        assert_eq!(
            shown(&comparisons, State::Streaming, 0),
            Some((None, false))
        );
        comparisons.verified(missing(0), start);
        assert_eq!(
            shown(&comparisons, State::Streaming, 24),
            Some((Some(0), false))
        );
        assert_eq!(
            shown(&comparisons, State::Streaming, 26),
            Some((None, true))
        );
        assert_eq!(shown(&comparisons, State::Starting, 1), Some((None, false)));
        comparisons.verified(Err(&Failure::config("denied")), start);
        assert_eq!(shown(&comparisons, State::Streaming, 0), Some((None, true)));

        comparisons.turn_verification_off("denied".to_owned(), start);
        assert_eq!(shown(&comparisons, State::Streaming, 60), None);
        assert!(comparisons.verification_off_reason().is_some());

        comparisons.verified(missing(2), start);
        assert_eq!(comparisons.verification_off_reason(), None);
        comparisons.verified(Err(&Failure::config("denied")), start);
        assert_eq!(
            shown(&comparisons, State::Starting, 0),
            Some((Some(2), true))
        );
        let holder = String::new();
        comparisons.enter(&State::Standby { holder });
        comparisons.verified(missing(0), start);
        assert_eq!(shown(&comparisons, State::Streaming, 0), None);
    }
}
