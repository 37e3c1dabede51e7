//! The whole plan of a start, as a pure function of the facts. It uses no connection and no clock.

use super::changes_before_slot::first_snapshot;
use super::clones::{CLONE_HARM, reject_clone, sign_of_clone};
use super::decision::{Decision, Policy, SlotFate};
use super::existing_rows::loss_if_rows_exist;
use super::probes::{Answers, Probe};
use super::rows_before_slot::{self, RowsBeforeSlot, slot_without_offset};
use super::{GapRequest, RecoverOptions, Recovery, StartupFacts};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{ExistingRowsLoss, Gap, Mode};

/// The start to plan.
pub(crate) struct Request<'c> {
    pub(crate) connector: &'c SourceConnector,
    pub(crate) policy: Policy,
    /// Set for `walpost recover`.
    pub(crate) command: Option<RecoverOptions>,
    /// The plan is only reported.
    pub(crate) is_dry_run: bool,
}

impl<'c> Request<'c> {
    pub(crate) fn dry_run(connector: &'c SourceConnector, command: Option<RecoverOptions>) -> Self {
        Self {
            connector,
            policy: Policy::of(connector),
            command,
            is_dry_run: true,
        }
    }
}

/// What a start does, and what it records in its offsets.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) start: Start,
    pub(crate) slot: SlotAction,
    /// The cause of the gap between the stored offset and the slot, if there is one.
    pub(crate) gap: Option<LogCode>,
    /// The start passes a gap in change events, so their topics may lack deletes.
    pub(crate) raises_gap_loss: bool,
    /// The gap of an outbox that the snapshot passes. The snapshot lacks the rows that were deleted from it.
    pub(crate) snapshot_gap: Option<Box<GapRequest>>,
    /// The snapshot is the first one of change events whose slot has no offset.
    pub(crate) fills_topics: bool,
    /// A new reason why Kafka may lack the existing rows.
    pub(crate) existing_rows_loss: Option<ExistingRowsLoss>,
}

/// How an attempt starts.
#[derive(Debug)]
pub(crate) enum Start {
    /// As the stored offset and the slot require.
    Decided(Decision),
    /// By publishing the rows that Kafka lacks.
    Recover(Box<Recovery>),
}

impl Start {
    /// Whether it streams from the existing slot at once. Otherwise it may publish existing rows first.
    pub(crate) fn streams(&self) -> bool {
        matches!(self, Start::Decided(decision) if decision.streams())
    }
}

/// What a start does with the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotAction {
    Leave,
    /// Moves it to the stored offset (`offset.mismatch.strategy`).
    Advance(Lsn),
    /// Creates it, after dropping an unusable one if it `replaces` that.
    Create {
        replaces: bool,
        is_temporary: bool,
    },
    /// Keeps it, and streams from this LSN after the snapshot. The rows in between are duplicated, but none is lost.
    StreamFrom(Lsn),
    /// As `StreamFrom`, but the snapshot leaves out the rows that the slot has.
    Supplement(Lsn),
    /// Keeps it, and takes the snapshot and its LSN from a temporary slot.
    AddTemporary,
    /// As `AddTemporary`, but first publishes the slot's changes from this LSN on.
    CatchUp(Lsn),
}

impl SlotAction {
    fn of(start: &Start, connector: &SourceConnector) -> Self {
        let fate = match start {
            Start::Recover(recovery) => recovery.slot,
            Start::Decided(Decision::Create { .. }) => SlotFate::Create,
            Start::Decided(Decision::SnapshotAgain { slot, .. }) => *slot,
            Start::Decided(Decision::Resume {
                advance_slot_to: Some(to),
                ..
            }) => return Self::Advance(*to),
            Start::Decided(_) => return Self::Leave,
        };
        match (fate, start) {
            (SlotFate::Create | SlotFate::Replace, _) => Self::Create {
                replaces: fate == SlotFate::Replace,
                is_temporary: connector.snapshot.mode == SnapshotMode::InitialOnly,
            },
            (SlotFate::PassOver, _) | (SlotFate::Keep(_), Start::Recover(_)) => Self::AddTemporary,
            (SlotFate::Keep(from), _) if connector.change_events.is_some() => Self::CatchUp(from),
            (SlotFate::Keep(from), _) => Self::StreamFrom(from),
        }
    }

    /// The slot excludes nobody until the stream runs. The lock keeps two instances from both taking a snapshot.
    pub(crate) fn needs_setup_lock(self) -> bool {
        !matches!(self, Self::Leave | Self::Advance(_))
    }
}

/// Why [`plan`] has no result.
#[derive(Debug)]
pub(crate) enum NoPlan {
    /// Call it again with the answer.
    Needs(Probe),
    /// The command or `offset.gap.strategy` asks for a recovery that is not possible.
    Rejected(Failure),
}

impl From<Failure> for NoPlan {
    fn from(failure: Failure) -> Self {
        Self::Rejected(failure)
    }
}

pub(crate) fn plan(
    facts: &StartupFacts,
    request: &Request<'_>,
    answers: &Answers,
) -> Result<Plan, NoPlan> {
    let policy = &request.policy;
    let mut decision = facts.decide(policy);
    let mut supplement = None;
    let mut accounts_for_rows = false;
    if let Some(confirmed) = slot_without_offset(facts, request.connector, policy) {
        let rows = answers.rows_before_slot(confirmed)?;
        accounts_for_rows = rows != RowsBeforeSlot::Undecodable;
        decision = rows_before_slot::decide(rows, confirmed, request.connector).unwrap_or(decision);
        supplement = Some(confirmed);
    }
    let first = first_snapshot(facts, request.connector, &decision, answers)?;
    let fills_topics = first.is_some();
    let mut may_lack_deletes = false;
    if let Some(first) = first {
        decision = first.decision;
        may_lack_deletes = first.may_lack_deletes;
    }
    let recovery = Recovery::plan(facts, request, &decision, answers)?;

    // A dry run of a recovery reports only the rows to publish.
    let needs_loss = !accounts_for_rows && (!request.is_dry_run || recovery.is_none());
    // Without a period, `walpost recover` compares all rows that no offset covers.
    let compares_all = request.command.is_some_and(|it| it.since_ms.is_none());
    let existing_rows_loss = match loss_if_rows_exist(facts, request.connector, &decision) {
        Some(loss) if needs_loss && answers.has_rows()? && !compares_all => Some(loss),
        _ => None,
    };

    let gap = facts.gap(policy).ok().and_then(|(gap, _)| gap);
    let passes_gap = passes_gap(facts, &decision, gap.is_some());
    if recovery.is_none()
        && (passes_gap || gap.is_some())
        && let Some(stored) = &facts.stored
    {
        let passed = Recovery::gap_of_snapshot(facts, gap.as_ref());
        if passes_gap {
            // An unfinished snapshot has no LSN, so its lost slot shows as no gap.
            let cause = gap.as_ref().unwrap_or(&Gap::NoSlot);
            let reason = cause.explain(&policy.slot, facts.server.wal_position, stored.position);
            reject_clone(facts, &passed, &reason, request, answers)?;
        } else if let Decision::Stop(stop) = &mut decision
            && !matches!(gap, Some(Gap::Foreign { .. }))
            && let Some(sign) = sign_of_clone(facts, &passed, request, answers)?
        {
            // The steps of this stop would pass the gap.
            let doubt = format!("The server may be a clone: {sign}. {CLONE_HARM}");
            *stop = Failure::of(stop.class(), stop.diagnostic().detail(doubt)).coded(stop.code());
        }
    }
    let raises_gap_loss = may_lack_deletes || (facts.mode == Mode::ChangeEvents && passes_gap);
    let takes_snapshot = recovery.is_none() && matches!(decision, Decision::SnapshotAgain { .. });
    let snapshot_gap = (facts.mode == Mode::Outbox && passes_gap && takes_snapshot)
        .then(|| Box::new(Recovery::gap_of_snapshot(facts, gap.as_ref())));
    let start = match recovery {
        Some(recovery) => Start::Recover(Box::new(recovery)),
        None => Start::Decided(decision),
    };
    let slot = match (SlotAction::of(&start, request.connector), supplement) {
        (SlotAction::StreamFrom(_), Some(confirmed)) => SlotAction::Supplement(confirmed),
        (action, _) => action,
    };
    Ok(Plan {
        raises_gap_loss,
        snapshot_gap,
        fills_topics,
        // An unfinished snapshot is repeated whatever has become of its slot.
        gap: gap
            .filter(|_| !facts.has_unfinished_snapshot())
            .map(|gap| gap.code()),
        existing_rows_loss,
        slot,
        start,
    })
}

/// Whether the stream continues after changes that the connector's topics have not received.
fn passes_gap(facts: &StartupFacts, decision: &Decision, has_gap: bool) -> bool {
    let was_in_snapshot = facts.has_unfinished_snapshot();
    let is_certain = facts.decoded_gap == Some(Gap::WalDiffers);
    match decision {
        Decision::Stop(_) | Decision::Wait { .. } | Decision::Done => false,
        // The slot has the deletes of the rows that an unfinished snapshot has published.
        Decision::SnapshotAgain {
            slot: SlotFate::Keep(_),
            ..
        } => is_certain || (has_gap && !was_in_snapshot),
        _ => is_certain || has_gap || was_in_snapshot,
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
pub(super) mod tests;
