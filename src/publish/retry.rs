//! Decides what follows a failed attempt, without I/O, a log or a clock.

use std::collections::HashMap;

use super::commit::forced_commits::{Aborted, ForcedCommits};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure, Restart};
use crate::common::lsn::Lsn;
use crate::postgres::is_refusal;

/// Identifies an event that Kafka rejected, by LSN and event id. Neither is enough alone: the rows
/// of one COPY record share an LSN, and all rows of a snapshot have the slot's.
pub(super) type RejectedEvent = (Lsn, Option<String>);

/// Why an attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reason {
    /// The next attempt avoids the failure.
    Restart(Restart),
    /// It passes by itself.
    Transient,
    /// One known event cannot be published.
    Poison(PoisonEvent),
    /// An operator must act, but the events before the failure can be delivered.
    NeedsOperator,
    /// The server has reported a gap while this offset was the newest.
    ServerGap(Option<Lsn>),
    /// Any other gap, or a broken invariant.
    Fatal,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PoisonEvent {
    event: RejectedEvent,
    /// The topic that rejected it, if it came as far as Kafka.
    topic: Option<String>,
    error: Box<EventRejection>,
}

/// What later attempts know of the failure of a poison event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EventRejection {
    pub(super) message: Diagnostic,
    is_about_missing_key: bool,
}

impl EventRejection {
    pub(super) fn failure(&self) -> Failure {
        let failure = Failure::of(Class::Poison, self.message.clone());
        if self.is_about_missing_key {
            failure.about_missing_key()
        } else {
            failure
        }
    }
}

impl Reason {
    pub(super) fn of(failure: &Failure, offset: Option<Lsn>) -> Self {
        if let Some(restart) = failure.restart() {
            return Self::Restart(restart);
        }
        match (failure.class(), failure.origin()) {
            (Class::Retriable, _) => Self::Transient,
            (Class::Poison, Some(origin)) => Self::Poison(PoisonEvent {
                event: (origin.lsn, failure.event().map(str::to_owned)),
                topic: failure.topic().map(str::to_owned),
                error: Box::new(EventRejection {
                    message: failure.diagnostic(),
                    is_about_missing_key: failure.is_about_missing_key(),
                }),
            }),
            (Class::Poison | Class::Config, _) => Self::NeedsOperator,
            (Class::Gap, _) if is_refusal(failure) => Self::ServerGap(offset),
            (Class::Gap | Class::Internal, _) => Self::Fatal,
        }
    }
}

/// What the decision depends on besides the reason.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Situation<'a> {
    /// `errors.tolerance=all`.
    pub(super) tolerates: bool,
    pub(super) dead_letter_topic: Option<&'a str>,
    /// The connector tries a recovery before it stops at a gap.
    pub(super) recovers_gaps: bool,
    /// A shutdown was requested.
    pub(super) is_stopping: bool,
    /// The complete transactions that the attempt aborted.
    pub(super) aborted: Option<Aborted>,
    /// The newest stored offset.
    pub(super) stored: Option<Lsn>,
}

/// What the next attempt does differently because of earlier failures.
#[derive(Debug, Default)]
pub(super) struct RetryPlan {
    /// Events that Kafka rejected, each with the error.
    pub(super) rejected_events: HashMap<RejectedEvent, EventRejection>,
    /// Records are checked against their topic's settings before they are sent.
    pub(super) precheck_records: bool,
    pub(super) forced_commits: ForcedCommits,
    /// Only the next attempt behaves as with `offset.gap.strategy=stop`, so that a later gap is recovered.
    pub(super) skips_recovery: bool,
    /// The offset at which the server last reported a gap.
    server_gap_at: Option<Option<Lsn>>,
}

/// What follows a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Another attempt at once, which does not count as a retry.
    Restart(Remedy),
    /// Another attempt after a backoff.
    Retry(Option<Remedy>),
    /// A clean stop: the next start redelivers everything that was not confirmed.
    Stop,
    /// The connector fails.
    Fail,
}

/// How the next attempt gets further than the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    WaitForSlot,
    SmallerBatches,
    Reread,
    StreamWithoutRecovery,
    /// It stops right before the rejected event, and stores its offset there.
    StopBeforeEvent,
    /// It commits complete transactions that the failure aborted.
    CommitEarlier,
    DeadLetter,
    Skip,
}

/// Decides what follows, and updates the `plan` for the next attempt.
pub(super) fn decide(reason: Reason, situation: &Situation<'_>, plan: &mut RetryPlan) -> Next {
    if situation.is_stopping {
        // A failure that the connector would have survived still counts as a clean stop.
        return match reason {
            Reason::Restart(_) | Reason::Transient => Next::Stop,
            Reason::Poison(poison) if situation.tolerates && !situation.is_dead_letter(&poison) => {
                Next::Stop
            }
            _ => Next::Fail,
        };
    }
    match reason {
        Reason::Restart(Restart::SlotTaken) => Next::Restart(Remedy::WaitForSlot),
        // No backoff, because batches shrink a few times at most.
        Reason::Restart(Restart::SmallerBatches) => {
            plan.precheck_records = true;
            Next::Restart(Remedy::SmallerBatches)
        }
        Reason::Restart(Restart::Reread) => {
            plan.force_commits(situation);
            Next::Restart(Remedy::Reread)
        }
        Reason::Restart(Restart::WithoutRecovery) => {
            plan.skips_recovery = true;
            Next::Restart(Remedy::StreamWithoutRecovery)
        }
        Reason::Transient => {
            plan.force_commits(situation);
            Next::Retry(None)
        }
        Reason::Poison(poison) if situation.tolerates => plan.tolerate(poison, situation),
        Reason::Poison(poison) if poison.topic.is_some() && !plan.knows_id_of(&poison) => {
            plan.precheck_records = true;
            plan.rejected_events.insert(poison.event, *poison.error);
            Next::Restart(Remedy::StopBeforeEvent)
        }
        Reason::Poison(_) | Reason::NeedsOperator => plan.commit_earlier_or_fail(situation),
        // The next startup recovers the gap. If it sees none, the same error ends the connector.
        Reason::ServerGap(at) if situation.recovers_gaps && plan.server_gap_at != Some(at) => {
            plan.server_gap_at = Some(at);
            Next::Retry(None)
        }
        Reason::ServerGap(_) | Reason::Fatal => Next::Fail,
    }
}

impl Situation<'_> {
    /// Whether Kafka rejected the dead-letter record, so that the event cannot go anywhere.
    fn is_dead_letter(&self, poison: &PoisonEvent) -> bool {
        self.dead_letter_topic.is_some() && self.dead_letter_topic == poison.topic.as_deref()
    }
}

impl RetryPlan {
    /// Compares ids only, because a snapshot with a new slot has the same row at another LSN.
    fn knows_id_of(&self, poison: &PoisonEvent) -> bool {
        self.rejected_events
            .keys()
            .any(|(_, id)| *id == poison.event.1)
    }

    /// Returns whether another attempt can commit more of the aborted transactions.
    fn force_commits(&mut self, situation: &Situation<'_>) -> bool {
        situation
            .aborted
            .is_some_and(|aborted| self.forced_commits.plan(aborted, situation.stored))
    }

    fn commit_earlier_or_fail(&mut self, situation: &Situation<'_>) -> Next {
        if self.force_commits(situation) {
            Next::Restart(Remedy::CommitEarlier)
        } else {
            Next::Fail
        }
    }

    /// Records a tolerated event, so that the next attempt skips or dead-letters it.
    fn tolerate(&mut self, poison: PoisonEvent, situation: &Situation<'_>) -> Next {
        self.precheck_records = true;
        let was_rejected_before = self.knows_id_of(&poison);
        if situation.is_dead_letter(&poison)
            || self
                .rejected_events
                .insert(poison.event, *poison.error)
                .is_some()
        {
            return self.commit_earlier_or_fail(situation);
        }
        let remedy = match situation.dead_letter_topic {
            Some(_) => Remedy::DeadLetter,
            None => Remedy::Skip,
        };
        if was_rejected_before {
            Next::Retry(Some(remedy))
        } else {
            Next::Restart(remedy)
        }
    }
}

#[cfg(test)]
#[path = "retry_tests.rs"]
mod tests;
