//! Compares the stored offset with the slot and the server. No I/O.
//!
//! A slot that is ahead of the offset is a gap, because Postgres would silently skip to the slot's position.
//! `offset.mismatch.strategy` can accept that gap. A missing or invalidated slot is a gap too, and so is a server that
//! lacks the offset's WAL.
//!
//! A recovery or a configured snapshot replaces the stop, unless the offset is from elsewhere, the slot is another
//! connector's, or a new `publication.name` would lose changes. No start passes a gap on a server that may be a clone,
//! because it would write to the original's topics and offset.

use super::decision::{Decision, Policy, SlotFate};
use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::{OffsetMismatch, SnapshotMode};
use crate::offset::{
    ForeignPart, Gap, Mode, NextStep, Partial, SlotFacts, SnapshotState, StoredOffset,
};
use crate::postgres::{ServerIdentity, literal};

/// Decides whether a connector for an outbox or for change events creates the slot, takes a
/// snapshot, resumes, waits or stops.
pub(crate) fn decide(
    stored: Option<&StoredOffset>,
    slot: Option<&SlotFacts>,
    server: &ServerIdentity,
    policy: &Policy,
    mode: Mode,
) -> Decision {
    let case = StartupState {
        stored,
        slot,
        server,
        past_timelines: &[],
        policy,
        mode,
        is_comparable: true,
        previous_slot: None,
        decoded_gap: None,
        has_unfinished_load: false,
        has_waited: false,
        slot_has_all_rows: false,
    };
    case.decide().unwrap_or_else(Decision::Stop)
}

#[derive(Clone, Copy)]
pub(super) struct StartupState<'a> {
    pub(super) stored: Option<&'a StoredOffset>,
    pub(super) slot: Option<&'a SlotFacts>,
    /// Read after the stored offset.
    pub(super) server: &'a ServerIdentity,
    /// From the timeline history: each earlier timeline and where it ended. May be empty.
    pub(super) past_timelines: &'a [(u32, Lsn)],
    pub(super) policy: &'a Policy,
    pub(super) mode: Mode,
    /// The connector's rows can be compared with Kafka.
    pub(super) is_comparable: bool,
    /// Another slot that the offset names, if it exists.
    pub(super) previous_slot: Option<&'a str>,
    /// A gap that only decoding the slot has shown.
    pub(super) decoded_gap: Option<&'a Gap>,
    /// The initial load is unfinished, and `snapshot.mode=initial_only` has no stream that could continue it.
    pub(super) has_unfinished_load: bool,
    /// The connector has waited for its tables. All their rows are newer than the connector, so it skips none.
    pub(super) has_waited: bool,
    /// The slot precedes those tables, so they need no snapshot.
    pub(super) slot_has_all_rows: bool,
}

impl StartupState<'_> {
    pub(super) fn decide(&self) -> Result<Decision, Failure> {
        if let Some(gap) = self.foreign_offset() {
            let place = format!("connector {:?}", self.policy.connector);
            return Err(self.gap_failure(&gap, None).within(&place));
        }
        self.verify_slot_kind()?;
        if let Some(holder) = self.slot.and_then(|slot| slot.holder.clone()) {
            return Ok(Decision::Wait { holder });
        }
        let Some(stored) = self.stored else {
            return Ok(self.add_snapshot(self.decide_without_offset()?));
        };
        let decision = if self.decoded_gap == Some(&Gap::NoPublication) {
            // Not even a repeated snapshot can stream from such a slot.
            self.snapshot_or_fail(Gap::NoPublication, stored.position)?
        } else if stored.snapshot == SnapshotState::Unfinished || self.has_unfinished_load {
            self.decide_after_unfinished_snapshot(stored)?
        } else if let Some(at) = stored.position {
            self.decide_with_offset(stored, at)?
        } else {
            return Err(Failure::internal(
                "the stored offset is empty although no snapshot is in progress",
            ));
        };
        Ok(self.add_snapshot(decision))
    }

    /// Rejects a slot that is physical, uses another plugin or belongs to another database. Such a
    /// slot is never waited for, confirmed or dropped.
    pub(super) fn verify_slot_kind(&self) -> Result<(), Failure> {
        let Some(slot) = self.slot else { return Ok(()) };
        let name = &self.policy.slot;
        let problem = match (slot.plugin.as_deref(), &slot.database) {
            (Some("pgoutput"), Some(database)) if *database != self.server.database => format!(
                "slot {name:?} belongs to database {database:?}, not to {:?}; choose another \
                 slot.name or the right database.dbname",
                self.server.database
            ),
            (Some("pgoutput"), _) => return Ok(()),
            (Some(other), _) => format!(
                "slot {name:?} uses the plugin {other}, not pgoutput; choose another slot.name, \
                 as in docs/debezium-compatibility.md#decoderbufs-slots"
            ),
            (None, _) => format!("slot {name:?} is a physical slot; choose another slot.name"),
        };
        Err(Failure::config(problem).coded(LogCode::SlotUnsuitable))
    }

    /// The reason to stop if the stored offset belongs to another cluster, database or slot, or to
    /// a later timeline.
    fn foreign_offset(&self) -> Option<Gap> {
        let identity = self.stored?.identity.as_ref()?;
        let server = self.server;
        let timelines = (identity.timeline.to_string(), server.timeline.to_string());
        let (part, stored, here) = if identity.system_id != server.system_id {
            (ForeignPart::Cluster, &identity.system_id, &server.system_id)
        } else if identity.database != server.database {
            (ForeignPart::Database, &identity.database, &server.database)
        } else if identity.slot != self.policy.slot {
            (ForeignPart::Slot, &identity.slot, &self.policy.slot)
        } else if identity.timeline > server.timeline {
            (ForeignPart::Timeline, &timelines.0, &timelines.1)
        } else {
            return None;
        };
        Some(Gap::Foreign {
            part,
            stored: stored.clone(),
            here: here.clone(),
        })
    }

    /// Whether `snapshot.mode=always` applies: at the start of the process, not on a reconnect.
    fn always_snapshots(&self) -> bool {
        self.policy.snapshot == SnapshotMode::Always && self.policy.starting
    }

    /// Puts a snapshot before a stream that could begin without one, if the existing rows are owed.
    fn add_snapshot(&self, decision: Decision) -> Decision {
        let (at, reason) = match decision {
            Decision::Create { .. } if self.has_waited => {
                return Decision::Create { snapshot: true };
            }
            Decision::Adopt { at } | Decision::Resume { at, .. } if self.always_snapshots() => (
                at,
                "publishing the existing rows first (snapshot.mode=always)",
            ),
            Decision::Adopt { at } if self.has_waited && !self.slot_has_all_rows => (
                at,
                "the slot exists: first publishing the rows that were written during the wait for the table",
            ),
            decision => return decision,
        };
        Decision::SnapshotAgain {
            slot: SlotFate::Keep(at.lsn()),
            reason: reason.to_owned(),
        }
    }

    fn takes_snapshot(&self) -> bool {
        self.policy.snapshot != SnapshotMode::NoData
    }

    fn invalidation(&self) -> Option<String> {
        self.slot?.invalidation()
    }

    /// Whether a new snapshot creates, keeps or replaces the slot.
    pub(super) fn slot_fate(&self) -> SlotFate {
        match self.slot {
            None => SlotFate::Create,
            Some(slot) => match slot.confirmed {
                Some(confirmed) if self.invalidation().is_none() => SlotFate::Keep(confirmed),
                _ => SlotFate::Replace,
            },
        }
    }

    fn decide_without_offset(&self) -> Result<Decision, Failure> {
        let Some(slot) = self.slot else {
            return Ok(Decision::Create {
                snapshot: self.takes_snapshot(),
            });
        };
        if let Some(reason) = self.invalidation() {
            return self.snapshot_or_fail(Gap::Invalidated(reason), None);
        }
        if self.policy.snapshot == SnapshotMode::InitialOnly {
            return Err(Failure::config(format!(
                "snapshot.mode=initial_only needs to create slot {:?}, which exists",
                self.policy.slot
            ))
            .detail(
                "Choose another slot.name or snapshot.mode. Dropping the slot loses the \
                 events that it has not delivered.",
            )
            .step(
                Step::sql(
                    "Only if no connector needs the slot, drop it instead",
                    format!(
                        "SELECT pg_drop_replication_slot({})",
                        literal(&self.policy.slot)
                    ),
                )
                .manual(),
            )
            .coded(LogCode::SlotUnsuitable));
        }
        if self.policy.over_existing_slot && self.takes_snapshot() {
            // Earlier records may have rows whose deletes only the slot still has.
            if self.mode == Mode::ChangeEvents {
                return Ok(Decision::SnapshotAgain {
                    slot: SlotFate::Keep(self.confirmed_lsn(slot)?),
                    reason: "the slot exists and no offset is stored: publishing the existing rows first \
                             (snapshot.existing.slot)"
                        .to_owned(),
                });
            }
            return Ok(Decision::SnapshotAgain {
                slot: SlotFate::PassOver,
                reason: "the slot exists and no offset is stored: publishing the existing rows first \
                         (snapshot.existing.slot); rows that were deleted since the slot was created are not \
                         published"
                    .to_owned(),
            });
        }
        self.confirmed_lsn(slot).map(|at| Decision::Adopt {
            at: ResumePoint::slot_start(at),
        })
    }

    fn confirmed_lsn(&self, slot: &SlotFacts) -> Result<Lsn, Failure> {
        slot.confirmed.ok_or_else(|| {
            Failure::retriable(format!(
                "slot {:?} has no confirmed LSN yet; it is being created",
                self.policy.slot
            ))
        })
    }

    fn decide_after_unfinished_snapshot(&self, stored: &StoredOffset) -> Result<Decision, Failure> {
        if self.takes_snapshot() {
            let slot = self.slot_fate();
            // Only `offsets adopt` and Debezium store an LSN beside the mark, and Debezium stores no identity.
            let is_adopted = stored.snapshot == SnapshotState::Unfinished
                && stored.position.is_some()
                && stored.identity.is_some();
            let mut reason = if is_adopted {
                "the offset was adopted: publishing the existing rows first".to_owned()
            } else {
                "the last snapshot did not finish; it starts again".to_owned()
            };
            // A slot that is kept provides the deletes of rows that the first try has published.
            if self.mode == Mode::ChangeEvents && !matches!(slot, SlotFate::Keep(_)) {
                reason += " with a new slot, so the deletes of any rows that it had published are in a gap";
            }
            return Ok(Decision::SnapshotAgain { slot, reason });
        }
        // `snapshot.mode` has been changed to `no_data` since the snapshot began.
        match (self.slot, self.invalidation()) {
            (None, _) => Ok(Decision::Create { snapshot: false }),
            (_, Some(reason)) => self.snapshot_or_fail(Gap::Invalidated(reason), stored.position),
            (Some(slot), None) => self.confirmed_lsn(slot).map(|at| Decision::Adopt {
                at: ResumePoint::slot_start(at),
            }),
        }
    }

    /// Checks the stored offset against the server and the slot, and applies
    /// `offset.mismatch.strategy`.
    fn decide_with_offset(
        &self,
        stored: &StoredOffset,
        at: ResumePoint,
    ) -> Result<Decision, Failure> {
        if self.policy.snapshot == SnapshotMode::InitialOnly {
            return Ok(Decision::Done);
        }
        let slot = match (self.gap(), self.slot) {
            (None | Some(Gap::SlotAhead(_)), Some(slot)) => slot,
            (gap, _) => return self.snapshot_or_fail(gap.unwrap_or(Gap::NoSlot), Some(at)),
        };
        let confirmed = self.confirmed_lsn(slot)?;
        // If a promotion lost the partly delivered transaction, its id may now belong to another
        // one.
        let lost = |partial: &Partial| self.forked_before(stored, partial.lsn).is_some();
        let partial = stored.partial.filter(|partial| !lost(partial));
        let resume = |at, partial, advance_slot_to| {
            Ok(Decision::Resume {
                at,
                partial,
                advance_slot_to,
            })
        };
        use OffsetMismatch::{NoValidation, Stop, TrustGreaterLsn, TrustOffset, TrustSlot};
        match self.policy.mismatch {
            Stop | TrustOffset if confirmed > at.lsn() => {
                self.snapshot_or_fail(Gap::SlotAhead(confirmed), Some(at))
            }
            TrustSlot | TrustGreaterLsn if confirmed > at.lsn() => {
                resume(ResumePoint::slot_start(confirmed), None, None)
            }
            TrustOffset | TrustGreaterLsn if confirmed < at.lsn() => {
                resume(at, partial, Some(at.lsn()))
            }
            Stop | NoValidation | TrustOffset | TrustSlot | TrustGreaterLsn => {
                resume(at, partial, None)
            }
        }
    }

    /// Why resuming could skip events, whatever the operator has chosen to accept.
    pub(super) fn gap(&self) -> Option<Gap> {
        self.gap_in_positions()
            .or_else(|| self.decoded_gap.cloned())
    }

    /// A gap that shows without decoding the slot.
    fn gap_in_positions(&self) -> Option<Gap> {
        let stored = self.stored?;
        let at = stored.position?.lsn();
        // A running connector has confirmed the slot since its offset was read.
        let idle_slot = self.slot.filter(|slot| slot.holder.is_none());
        let ahead = idle_slot
            .and_then(|slot| slot.confirmed)
            .filter(|confirmed| *confirmed > at);
        self.foreign_offset()
            .or_else(|| self.gap_before_slot_position(stored, at))
            .or(ahead.map(Gap::SlotAhead))
    }

    /// A gap that does not depend on how far the slot is confirmed.
    fn gap_before_slot_position(&self, stored: &StoredOffset, at: Lsn) -> Option<Gap> {
        if let Some(fork) = self.forked_before(stored, at) {
            return Some(Gap::TimelineForked(fork));
        }
        if at > self.server.wal_position {
            return Some(Gap::OffsetPastWalEnd);
        }
        match self.slot {
            None => Some(Gap::NoSlot),
            Some(slot) => slot.invalidation().map(Gap::Invalidated),
        }
    }

    /// The LSN at which the stored offset's timeline ended, if that is before `at`. The server then
    /// continued from an older state, and may have new commits below the offset.
    fn forked_before(&self, stored: &StoredOffset, at: Lsn) -> Option<Lsn> {
        let timeline = stored.identity.as_ref()?.timeline;
        self.past_timelines
            .iter()
            .filter(|(past, _)| *past >= timeline)
            .map(|&(_, end)| end)
            .min()
            .filter(|&end| end < at)
    }

    fn can_recover(&self) -> bool {
        self.mode == Mode::Outbox
            && self.is_comparable
            && self.policy.snapshot != SnapshotMode::InitialOnly
            && self
                .stored
                .is_none_or(|it| it.snapshot != SnapshotState::Unfinished)
    }

    /// The step that loses least, among those that are not rejected in this state.
    fn next_step(&self, gap: &Gap) -> NextStep {
        match (gap, self.previous_slot) {
            (_, Some(slot)) => NextStep::UseSlot(slot.to_owned()),
            (Gap::Foreign { .. }, _) => self.step_to_this_server(),
            _ if self.can_recover() => NextStep::Recover,
            _ => NextStep::Snapshot,
        }
    }

    /// The step by which an operator confirms that this server continues the offset of another one. A reset would
    /// forget that the topics have records from elsewhere, whose deletes no snapshot has.
    pub(super) fn step_to_this_server(&self) -> NextStep {
        if self.can_recover() {
            return NextStep::Recover;
        }
        let mode = self.policy.snapshot;
        if mode == SnapshotMode::InitialOnly {
            return NextStep::ResetOffset;
        }
        if let SlotFate::Keep(confirmed) = self.slot_fate() {
            return NextStep::MoveOffset {
                to: confirmed,
                changes_snapshot_mode: false,
            };
        }
        // An outbox that has not got past its snapshot only has to repeat it.
        let is_in_snapshot = self
            .stored
            .is_some_and(|stored| stored.snapshot == SnapshotState::Unfinished);
        if self.mode == Mode::Outbox && is_in_snapshot && self.takes_snapshot() {
            return NextStep::ResetOffset;
        }
        NextStep::MoveOffset {
            to: self.server.wal_position,
            changes_snapshot_mode: !matches!(mode, SnapshotMode::WhenNeeded | SnapshotMode::Always),
        }
    }

    /// The error for a stop at `gap`, with its remedy.
    pub(super) fn gap_failure(&self, gap: &Gap, at: Option<ResumePoint>) -> Failure {
        let mut message = gap.describe(&self.policy.slot, self.server.wal_position, at);
        if gap.may_be_misconfiguration() && self.previous_slot.is_none() {
            message = message
                .detail("Continue only if the file names the intended server, database and slot.");
        }
        Failure::of(Class::Gap, self.next_step(gap).advise(message, self.mode)).coded(gap.code())
    }

    /// Fails because rows may be missing, unless `snapshot.mode` allows a new snapshot to fill the
    /// gap.
    fn snapshot_or_fail(&self, gap: Gap, at: Option<ResumePoint>) -> Result<Decision, Failure> {
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("overlook") && self.invalidation().is_none() {
            return self.decide_without_offset();
        }
        if self.policy.snapshot == SnapshotMode::WhenNeeded || self.always_snapshots() {
            let what = gap.explain(&self.policy.slot, self.server.wal_position, at);
            let reason = format!("{what}; taking a new snapshot (snapshot.mode)");
            let slot = match gap {
                // The slot is intact, but Postgres cannot decode its next changes.
                Gap::NoPublication => SlotFate::PassOver,
                _ => self.slot_fate(),
            };
            return Ok(Decision::SnapshotAgain { slot, reason });
        }
        Err(self.gap_failure(&gap, at))
    }
}

#[cfg(test)]
#[path = "rules_tests.rs"]
mod tests;
