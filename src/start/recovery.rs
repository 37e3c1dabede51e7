//! Decides whether a start begins with a recovery, and of which kind. No I/O.
//!
//! The default recovery only replaces a stop, so that it cannot stop a connector that would stream. If an automatic
//! recovery is refused because the outbox may lack rows, and the slot can still deliver its events, the next attempt
//! streams without a recovery.
//!
//! With `snapshot.mode=always`, a start takes its snapshot instead of a recovery. On a replica that lacks the slot, a
//! start waits for the promotion, so a recovery on a server that stays a replica needs a slot that was created there.

use super::clones::reject_clone;
use super::decision::{Decision, SlotFate};
use super::plan::{NoPlan, Request};
use super::probes::Answers;
use super::{GapRequest, SlotContent, SlotStart, StartupFacts, WalHistory, rows_before_slot};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{Gap, Horizon, Mode, NextStep, Partial, RecoveryMark, RowScope};

/// The options of `walpost recover`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecoverOptions {
    pub(crate) since_ms: Option<i64>,
    pub(crate) force: bool,
}

/// Why a recovery compares the outbox with Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecoveryCause {
    /// An operator has asked for a recovery although the slot is intact.
    NoGap,
    NoOffset,
    LateTable,
    SlotMissing,
    SlotInvalidated,
    SlotAhead,
    PublicationMissing,
    TimelineFork,
    Restore,
    OtherCluster,
}

impl RecoveryCause {
    /// The name of the cause in logs, metrics and reports.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NoGap => "none",
            Self::NoOffset => "no_offset",
            Self::LateTable => "late_table",
            Self::SlotMissing => "slot_missing",
            Self::SlotInvalidated => "slot_invalidated",
            Self::SlotAhead => "slot_ahead",
            Self::PublicationMissing => "publication_missing",
            Self::TimelineFork => "timeline_fork",
            Self::Restore => "restore",
            Self::OtherCluster => "other_cluster",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Recovery {
    pub(crate) cause: RecoveryCause,
    pub(crate) reason: String,
    pub(crate) request: GapRequest,
    pub(crate) slot: SlotFate,
    /// The slot that the offset has named so far, if it remains without a reader.
    pub(crate) previous_slot: Option<String>,
    /// Where streaming resumes after the recovery if the slot delivers its own events. With `None`, it starts at
    /// the position of the recovery's snapshot.
    pub(crate) resume: Option<(ResumePoint, Option<Partial>)>,
    /// The stop at the gap, which remains if the default recovery lacks a requirement.
    stop: Option<(LogCode, Diagnostic)>,
    mark: Option<RecoveryMark>,
    /// The recovery publishes the remaining rows of an unfinished snapshot.
    completes_snapshot: bool,
}

impl Recovery {
    /// Plans a recovery of events from the outbox tables, if one must replace the startup
    /// `decision`.
    pub(super) fn plan(
        facts: &StartupFacts,
        request: &Request<'_>,
        decision: &Decision,
        answers: &Answers,
    ) -> Result<Option<Self>, NoPlan> {
        let mut recovery = Self::choose(facts, request, decision, answers)?;
        if let Some(recovery) = &mut recovery {
            recovery.request.if_rows_are_gone = recovery.step_if_rows_are_gone(decision);
            recovery.request.is_automatic = request.command.is_none();
            if let Decision::Stop(stop) = decision
                && request.command.is_none()
                && !request.connector.recovery.requires_recovery()
            {
                recovery.stop = Some((stop.code(), stop.diagnostic()));
            }
            if request.command.is_none() && recovery.mark.is_some() && facts.offset().is_some() {
                reject_clone(facts, &recovery.request, &recovery.reason, request, answers)?;
            }
        }
        Ok(recovery)
    }

    /// `--force` gives up the gap's deleted rows, so it is advised only if no other step leads to a stream.
    fn step_if_rows_are_gone(&self, decision: &Decision) -> NextStep {
        if let Some(slot) = &self.previous_slot {
            return NextStep::UseSlot(slot.clone());
        }
        if rows_before_slot::is_gap(decision) {
            return self.request.forced();
        }
        let SlotFate::Keep(confirmed) = self.slot else {
            return self.request.forced();
        };
        match (self.cause, &self.request.slot) {
            (_, SlotContent::Intact(_)) | (RecoveryCause::NoOffset, _) => NextStep::DeliverSlot,
            (_, SlotContent::UntilGap(_)) => NextStep::DeliverUntilGap,
            (RecoveryCause::PublicationMissing, SlotContent::Nothing) => self.request.forced(),
            (_, SlotContent::Nothing | SlotContent::AfterGap(_)) => NextStep::SetOffset(confirmed),
        }
    }

    fn choose(
        facts: &StartupFacts,
        request: &Request<'_>,
        decision: &Decision,
        answers: &Answers,
    ) -> Result<Option<Self>, NoPlan> {
        let connector = request.connector;
        let policy = &request.policy;
        let command = request.command;
        // The unsent rows are all that a snapshot would publish, so the command can complete one.
        let completes_snapshot = command.is_some() && connector.recovery.unsent_condition.is_some();
        let verify = || verify_recoverable(connector, facts, completes_snapshot);
        if command.is_some() {
            verify()?;
        }
        let snapshots_anyway = policy.snapshot == SnapshotMode::Always && policy.starting;
        let lacks_offset = rows_before_slot::is_gap(decision);
        let is_automatic = if lacks_offset {
            rows_before_slot::recovers_automatically(connector)
        } else {
            connector.recovery.recovers_gaps() && !snapshots_anyway && facts.offset().is_some()
        };
        let is_required = connector.recovery.requires_recovery();
        let would_stop = matches!(decision, Decision::Stop(stop) if stop.class() == Class::Gap);
        let applies = is_required || (would_stop && facts.is_comparable);
        if command.is_none() && !(is_automatic && applies && verify().is_ok()) {
            return Ok(None);
        }
        let (gap, slot) = facts.gap(policy)?;
        let mut recovery = Self::new(facts, slot, command.unwrap_or_default());
        if command.is_some_and(|options| options.since_ms.is_none()) {
            recovery.request.existing_rows_loss = facts.stored_existing_rows_loss();
        }
        if facts.has_unfinished_snapshot() {
            recovery.completes_snapshot = true;
            return Ok(Some(recovery));
        }
        let may_hide_restore = !matches!(
            gap,
            Some(
                Gap::Foreign { .. }
                    | Gap::TimelineForked(_)
                    | Gap::OffsetPastWalEnd
                    | Gap::WalDiffers
            )
        );
        if may_hide_restore && answers.was_restored(gap.is_none())? {
            recovery.reason =
                "the server lacks transactions that it once had: it was restored from a backup"
                    .to_owned();
            recovery.set_gap(&Gap::OffsetPastWalEnd, facts);
            return Ok(Some(recovery));
        }
        match (gap, &facts.stored) {
            (Some(gap), stored) => {
                let at = stored.as_ref().and_then(|stored| stored.position);
                recovery.reason = gap.explain(&policy.slot, facts.server.wal_position, at);
                recovery.set_gap(&gap, facts);
                // An interrupted recovery without an offset has stored the first LSN in its place.
                let is_repeated =
                    facts.offset() == Some(Lsn::MIN) && facts.horizon.recovering.is_some();
                let limit = match gap {
                    Gap::Foreign { .. } => "moves to another cluster, database or slot",
                    _ if facts.horizon.samples.is_empty() && !is_repeated => {
                        "accepts an offset that does not record the delivered rows"
                    }
                    _ => return Ok(Some(recovery)),
                };
                match (command, decision) {
                    (Some(_), _) => Ok(Some(recovery)),
                    (None, Decision::Stop(_)) if is_required && facts.previous_slot.is_none() => {
                        let message = gap
                            .describe(&policy.slot, facts.server.wal_position, at)
                            .detail(format!(
                                "Only a manual recovery {limit}, not offset.gap.strategy=recover."
                            ));
                        let message = NextStep::Recover.advise(message, Mode::Outbox);
                        Err(Failure::of(Class::Gap, message).coded(gap.code()).into())
                    }
                    (None, _) => Ok(None),
                }
            }
            (None, Some(stored)) => {
                let late_tables = answers.late_tables()?;
                if late_tables.is_postponed && command.is_none() {
                    return Ok(None);
                }
                recovery.add_late_tables(late_tables.horizon.clone());
                recovery.resume = stored.position.map(|at| match decision {
                    Decision::Resume { partial, .. } => (at, *partial),
                    _ => (at, None),
                });
                let request = &mut recovery.request;
                request.slot = slot_start(facts).map_or(SlotContent::Nothing, SlotContent::Intact);
                request.all_tables = command.is_some();
                (recovery.cause, recovery.reason) = match request.horizon.late.first() {
                    Some(late) => (
                        RecoveryCause::LateTable,
                        format!("table {} entered the publication late", late.table),
                    ),
                    None if command.is_some() => {
                        (RecoveryCause::NoGap, "the slot has no gap".to_owned())
                    }
                    None => return Ok(None),
                };
                Ok(Some(recovery))
            }
            (None, None) => {
                recovery.request.slot = recovery.slot_after_gap(facts);
                if lacks_offset {
                    recovery.mark = Some(RecoveryMark::default());
                    // The file asks for every row, so none counts as older than the connector.
                    if connector.has_unfiltered_snapshot() && recovery.request.since_ms.is_none() {
                        recovery.request.horizon.scope = RowScope::All;
                    }
                }
                Ok(Some(recovery))
            }
        }
    }

    /// What is known about the gap that a snapshot passes instead of a recovery.
    pub(super) fn gap_of_snapshot(facts: &StartupFacts, gap: Option<&Gap>) -> GapRequest {
        let mut recovery = Self::new(facts, SlotFate::Create, RecoverOptions::default());
        if let Some(gap) = gap {
            recovery.set_gap(gap, facts);
        }
        GapRequest {
            slot: SlotContent::Nothing,
            is_automatic: true,
            ..recovery.request
        }
    }

    /// Turns a requirement that the default recovery lacks into the stop at the gap.
    pub(crate) fn stop_if_unmet(&self, failure: Failure) -> Failure {
        match &self.stop {
            Some((code, stop)) if failure.class() == Class::Config => {
                Failure::of(Class::Gap, stop.clone())
                    .caused_by(failure.diagnostic())
                    .coded(*code)
            }
            _ => failure,
        }
    }

    pub(crate) fn log_warning(&self) {
        if self.completes_snapshot {
            warn!(
                LogCode::SnapshotRepeated,
                "the snapshot has not finished; its remaining rows are selected by mark.unsent.condition, \
                 whatever snapshot.select.statement.overrides says"
            );
        }
    }

    /// The plan for a recovery of a connector that has no stored offset.
    fn new(facts: &StartupFacts, slot: SlotFate, options: RecoverOptions) -> Self {
        Self {
            cause: RecoveryCause::NoOffset,
            reason: "no offset is stored".to_owned(),
            request: GapRequest {
                history: WalHistory::Same,
                horizon: facts.horizon.clone(),
                has_offset: facts.offset().is_some(),
                offset_is_newest: true,
                offset_time_ms: facts
                    .stored
                    .as_ref()
                    .and_then(|stored| Some(stored.position?.commit()?.time_us / 1_000)),
                slot: SlotContent::Nothing,
                all_tables: true,
                since_ms: options.since_ms,
                existing_rows_loss: None,
                force: options.force,
                if_rows_are_gone: NextStep::ForceRecovery { since: None },
                is_automatic: false,
            },
            slot,
            previous_slot: facts.previous_slot.clone(),
            resume: None,
            stop: None,
            mark: None,
            completes_snapshot: false,
        }
    }

    fn set_gap(&mut self, gap: &Gap, facts: &StartupFacts) {
        let mut mark = facts.horizon.recovering.unwrap_or_default();
        (self.cause, self.request.history) = match gap {
            Gap::NoSlot => (RecoveryCause::SlotMissing, WalHistory::Same),
            Gap::Invalidated(_) => (RecoveryCause::SlotInvalidated, WalHistory::Same),
            Gap::NoPublication => (RecoveryCause::PublicationMissing, WalHistory::Same),
            Gap::SlotAhead(_) if mark.slot_lost => (RecoveryCause::SlotMissing, WalHistory::Same),
            Gap::SlotAhead(_) => (RecoveryCause::SlotAhead, WalHistory::Same),
            Gap::TimelineForked(fork) => (RecoveryCause::TimelineFork, WalHistory::Forked(*fork)),
            Gap::OffsetPastWalEnd | Gap::WalDiffers => {
                (RecoveryCause::Restore, WalHistory::Restored)
            }
            Gap::Foreign { .. } => (RecoveryCause::OtherCluster, WalHistory::OtherCluster),
        };
        if !matches!(gap, Gap::NoPublication) {
            self.request.slot = self.slot_after_gap(facts);
        } else if facts.horizon.recovering.is_none() {
            // A start stops at once while an interrupted recovery is unfinished.
            self.request.slot =
                slot_start(facts).map_or(SlotContent::Nothing, SlotContent::UntilGap);
        }
        mark.slot_lost |= matches!(gap, Gap::NoSlot | Gap::Invalidated(_));
        if self.cause == RecoveryCause::Restore {
            let before_offset = facts.offset().map_or(0, |at| at.as_u64() - 1);
            mark.wal_end = mark
                .wal_end
                .or(Some(before_offset.min(facts.server.wal_position.as_u64())));
        }
        self.request.offset_is_newest = mark.slot_lost || !matches!(gap, Gap::SlotAhead(_));
        self.mark = Some(mark);
    }

    fn slot_after_gap(&self, facts: &StartupFacts) -> SlotContent {
        let SlotFate::Keep(confirmed) = self.slot else {
            return SlotContent::Nothing;
        };
        let offset = match self.request.history {
            // The commits before the fork are delivered.
            WalHistory::Forked(fork) => confirmed.max(fork),
            _ => confirmed,
        };
        SlotContent::AfterGap(SlotStart {
            offset,
            tables: facts.stored_tables(),
        })
    }

    /// Adds to the recovery the tables that may have had rows before they were added to the
    /// publication, according to `current`. On another cluster it adds none, because every table
    /// looks newly added there.
    pub(crate) fn add_late_tables(&mut self, current: Horizon) {
        self.request.horizon.members = current.members;
        self.request.horizon.held = current.held;
        self.request.horizon.late = match self.request.history {
            WalHistory::OtherCluster => Vec::new(),
            _ => current.late,
        };
        // The tracker forgets the witnesses of a dropped table. With a gap they still count, because the
        // server may lack the drop, or the gap may have rows of a further table with that name.
        let horizon = &mut self.request.horizon;
        for late in &mut horizon.late {
            if current.witnesses.contains_key(&late.table) {
                continue;
            }
            if self.mark.is_none() {
                horizon.witnesses.remove(&late.table);
            } else if let Some(witnesses) = horizon.witnesses.get(&late.table) {
                late.witness = witnesses.last().cloned();
            }
        }
    }

    /// The delivery history to store with the offset while a recovery runs. It includes the
    /// original state of the slot and the WAL, so that an interrupted recovery can be repeated.
    pub(crate) fn interrupted_horizon(&self) -> Horizon {
        Horizon {
            recovering: self.mark,
            ..self.request.horizon.clone()
        }
    }
}

fn slot_start(facts: &StartupFacts) -> Option<SlotStart> {
    Some(SlotStart {
        offset: facts.offset()?,
        tables: facts.stored_tables(),
    })
}

fn verify_recoverable(
    connector: &SourceConnector,
    facts: &StartupFacts,
    completes_snapshot: bool,
) -> Result<(), Failure> {
    let slot = &connector.slot.name;
    let failure = if facts.is_slot_active() {
        Failure::config(format!("slot {slot:?} is in use"))
            .detail("To recover, stop the connector first.")
            .step(Step::walpost(
                "While the connector runs, publish the rows that Kafka lacks with a repair instead",
                &["verify", "--all", "--repair"],
            ))
    } else if connector.snapshot.mode == SnapshotMode::InitialOnly {
        Failure::config("snapshot.mode=initial_only has no stream")
    } else if facts.has_unfinished_snapshot() && !completes_snapshot {
        Failure::config("the snapshot has not finished").step(Step::walpost(
            "Start the connector, which takes the snapshot again",
            &["run"],
        ))
    } else {
        return Ok(());
    };
    Err(failure
        .within("cannot recover")
        .coded(LogCode::RecoveryRejected))
}
