//! Decides how to start, from the stored offset, the slot and the server.
//!
//! The decision is pure: it uses no connection and no clock. Each row of the table in
//! docs/architecture.md has a test here.

use super::gap::{Gap, MUST_VERIFY};
use super::{Mode, Partial, SnapshotState, StoredOffset};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::losses;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::internal::SourceConnector;
use crate::config::{OffsetMismatch, SnapshotMode};

/// The slot as `pg_replication_slots` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotFacts {
    /// Output plugin; `None` for a physical slot.
    pub plugin: Option<String>,
    /// Database; `None` for a physical slot.
    pub database: Option<String>,
    /// The client that streams from the slot: pid, application and address, as far as known.
    pub holder: Option<String>,
    /// `confirmed_flush_lsn`.
    pub confirmed: Option<Lsn>,
    /// `wal_status`.
    pub wal_status: Option<String>,
    /// `invalidation_reason`.
    pub invalidation_reason: Option<String>,
}

impl SlotFacts {
    /// Whether the server has invalidated the slot, which is permanent.
    pub fn is_invalidated(&self) -> bool {
        self.invalidation().is_some()
    }

    fn invalidation(&self) -> Option<String> {
        if let Some(reason) = &self.invalidation_reason {
            return Some(reason.clone());
        }
        (self.wal_status.as_deref() == Some("lost")).then(|| "wal_status is lost".to_owned())
    }
}

/// The server's identity and WAL position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerFacts {
    /// System identifier.
    pub system_id: String,
    /// Timeline.
    pub timeline: u32,
    /// The database we are connected to.
    pub database: String,
    /// Current write position, read after the stored offset.
    pub wal_position: Lsn,
    /// From the timeline history: each earlier timeline and where it ended. May be empty.
    pub past_timelines: Vec<(u32, Lsn)>,
}

/// The connector's settings that decide whether a start resumes, takes a snapshot or stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Connector name, for the commands in messages.
    pub connector: String,
    /// `slot.name`.
    pub slot: String,
    /// `snapshot.mode`.
    pub snapshot: SnapshotMode,
    /// `snapshot.existing.slot` is `snapshot`.
    pub over_existing_slot: bool,
    /// `offset.mismatch.strategy`.
    pub mismatch: OffsetMismatch,
    /// The process has not streamed yet, so this is a start and not a reconnect.
    pub starting: bool,
}

impl Policy {
    /// The policy of `connector`.
    pub(crate) fn for_source(connector: &SourceConnector) -> Self {
        Self {
            connector: connector.name.clone(),
            slot: connector.slot.name.clone(),
            snapshot: connector.snapshot.mode,
            over_existing_slot: connector.snapshot.over_existing_slot,
            mismatch: connector.offset_mismatch,
            starting: true,
        }
    }
}

/// How the connector starts.
#[derive(Debug)]
pub enum Decision {
    /// Create the publication and the slot, and take a snapshot with the slot's exported snapshot
    /// if configured.
    Create {
        /// Whether to publish the existing rows first.
        snapshot: bool,
    },
    /// A snapshot has to be taken (again).
    SnapshotAgain {
        /// What to do with the slot.
        slot: SlotFate,
        /// Why the snapshot is taken, for the log.
        reason: String,
    },
    /// No offset is stored: stream from the slot's confirmed LSN. Rows older than the slot are not
    /// published.
    Adopt {
        /// The slot's confirmed position.
        at: ResumePoint,
    },
    /// Resume from the stored offset.
    Resume {
        /// The position to resume from.
        at: ResumePoint,
        /// The part of the first transaction that is already delivered.
        partial: Option<Partial>,
        /// Move the slot here first (`offset.mismatch.strategy`).
        advance_slot_to: Option<Lsn>,
    },
    /// `snapshot.mode=initial_only`, and the snapshot is done.
    Done,
    /// Another client streams from the slot: try again later.
    Wait {
        /// A description of the client that streams from the slot.
        holder: String,
    },
    /// Stop with this error.
    Stop(Failure),
}

impl Decision {
    /// Whether the decision is to stream from the existing slot without a snapshot.
    pub fn streams(&self) -> bool {
        matches!(self, Decision::Adopt { .. } | Decision::Resume { .. })
    }

    /// The decision of a connector that has waited for its tables. All their rows are newer than the
    /// connector, so it skips none.
    pub(crate) fn with_existing_rows(self) -> Self {
        match self {
            Decision::Create { .. } => Decision::Create { snapshot: true },
            Decision::Adopt { at } => Decision::SnapshotAgain {
                slot: SlotFate::Keep(at.lsn()),
                reason: "the slot exists: first publishing the rows that were written during the wait for \
                         the table"
                    .to_owned(),
            },
            decision => decision,
        }
    }
}

/// What a new snapshot does with the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotFate {
    /// There is no slot: continue as with [`Decision::Create`].
    Create,
    /// The slot is unusable: drop it, then continue as with [`Decision::Create`].
    Replace,
    /// The slot is usable: read the existing rows in a separate snapshot, then stream from this
    /// LSN. Rows written in between are duplicated. Dropping the slot would lose the rows deleted
    /// since, and many outboxes delete rows at once.
    Keep(Lsn),
    /// The slot is usable, but the operator chose Debezium's behavior: read the existing rows, then
    /// stream only what commits after the snapshot.
    PassOver,
}

/// Decides whether to create the slot, take a snapshot, resume, wait or stop.
pub fn decide(
    stored: Option<&StoredOffset>,
    slot: Option<&SlotFacts>,
    server: &ServerFacts,
    policy: &Policy,
) -> Decision {
    decide_in_mode(stored, slot, server, policy, Mode::Outbox)
}

/// Decides whether a connector for an outbox or for change events creates the slot, takes a
/// snapshot, resumes, waits or stops.
pub(crate) fn decide_in_mode(
    stored: Option<&StoredOffset>,
    slot: Option<&SlotFacts>,
    server: &ServerFacts,
    policy: &Policy,
    mode: Mode,
) -> Decision {
    let case = StartupState {
        stored,
        slot,
        server,
        policy,
        mode,
    };
    case.decide().unwrap_or_else(Decision::Stop)
}

/// Why resuming from the stored offset could skip events, whatever the operator has chosen to accept,
/// and what a new snapshot has to do with the slot.
pub(crate) fn find_gap(
    stored: Option<&StoredOffset>,
    slot: Option<&SlotFacts>,
    server: &ServerFacts,
    policy: &Policy,
    mode: Mode,
) -> Result<(Option<Gap>, SlotFate), Failure> {
    let case = StartupState {
        stored,
        slot,
        server,
        policy,
        mode,
    };
    case.verify_slot_kind()?;
    let gap = stored.and_then(|stored| {
        let at = stored.position?.lsn();
        let confirmed = slot.and_then(|slot| slot.confirmed);
        let ahead = confirmed.filter(|confirmed| *confirmed > at);
        case.foreign_offset()
            .or_else(|| case.gap_before_slot_position(stored, at))
            .or(ahead.map(Gap::SlotAhead))
    });
    Ok((gap, case.slot_fate()))
}

/// The decision for [`Gap::NoPublication`]. The slot is intact, but can only continue after a snapshot.
pub(crate) fn decide_without_publication(
    stored: Option<&StoredOffset>,
    server: &ServerFacts,
    policy: &Policy,
    mode: Mode,
) -> Decision {
    let case = StartupState {
        stored,
        slot: None,
        server,
        policy,
        mode,
    };
    let at = stored.and_then(|stored| stored.position);
    match case.snapshot_or_fail(Gap::NoPublication, at) {
        Ok(Decision::SnapshotAgain { reason, .. }) => Decision::SnapshotAgain {
            slot: SlotFate::PassOver,
            reason,
        },
        decision => decision.unwrap_or_else(Decision::Stop),
    }
}

/// The decision for [`Gap::WalDiffers`], which is that for any restore.
pub(crate) fn decide_with_other_wal(
    stored: Option<&StoredOffset>,
    slot: Option<&SlotFacts>,
    server: &ServerFacts,
    policy: &Policy,
    mode: Mode,
) -> Decision {
    let case = StartupState {
        stored,
        slot,
        server,
        policy,
        mode,
    };
    let at = stored.and_then(|stored| stored.position);
    case.snapshot_or_fail(Gap::WalDiffers, at)
        .unwrap_or_else(Decision::Stop)
}

struct StartupState<'a> {
    stored: Option<&'a StoredOffset>,
    slot: Option<&'a SlotFacts>,
    server: &'a ServerFacts,
    policy: &'a Policy,
    mode: Mode,
}

impl StartupState<'_> {
    fn decide(&self) -> Result<Decision, Failure> {
        if let Some(gap) = self.foreign_offset() {
            let what = gap.explain(&self.policy.slot, self.server.wal_position, None);
            let connector = &self.policy.connector;
            return Err(Failure::gap(format!(
                "connector {connector:?}: {what}; {}",
                gap.remedy(self.mode)
            ))
            .coded(gap.code()));
        }
        self.verify_slot_kind()?;
        if let Some(holder) = self.slot.and_then(|slot| slot.holder.clone()) {
            return Ok(Decision::Wait { holder });
        }
        match self.stored {
            None => self
                .decide_without_offset()
                .map(|decision| self.apply_snapshot_always(decision)),
            Some(stored) if stored.snapshot == SnapshotState::Unfinished => {
                self.decide_after_unfinished_snapshot(stored)
            }
            Some(stored) => match stored.position {
                Some(at) => {
                    let decision = self.decide_with_offset(stored, at)?;
                    Ok(self.apply_snapshot_always(decision))
                }
                None => Err(Failure::internal(
                    "the stored offset is empty although no snapshot is in progress",
                )),
            },
        }
    }

    /// Rejects a slot that is physical, uses another plugin or belongs to another database. Such a
    /// slot is never waited for, confirmed or dropped.
    fn verify_slot_kind(&self) -> Result<(), Failure> {
        let Some(slot) = self.slot else { return Ok(()) };
        let name = &self.policy.slot;
        match slot.plugin.as_deref() {
            Some("pgoutput") => {}
            Some(other) => {
                return Err(Failure::config(format!(
                    "slot {name:?} uses the plugin {other}, not pgoutput; choose another slot.name, \
                     as in docs/migrating-from-debezium.md#decoderbufs-slots"
                ))
                .coded(LogCode::SlotUnsuitable));
            }
            None => {
                return Err(Failure::config(format!(
                    "slot {name:?} is a physical slot; choose another slot.name"
                ))
                .coded(LogCode::SlotUnsuitable));
            }
        }
        match &slot.database {
            Some(database) if *database != self.server.database => Err(Failure::config(format!(
                "slot {name:?} belongs to database {database:?}, not to {:?}; choose another \
                 slot.name or the right database.dbname",
                self.server.database
            ))
            .coded(LogCode::SlotUnsuitable)),
            _ => Ok(()),
        }
    }

    /// The reason to stop if the stored offset belongs to another cluster, database or slot, or to
    /// a later timeline.
    fn foreign_offset(&self) -> Option<Gap> {
        let identity = self.stored?.identity.as_ref()?;
        let server = self.server;
        let timelines = (identity.timeline.to_string(), server.timeline.to_string());
        let (what, stored, here) = if identity.system_id != server.system_id {
            let what = "the database cluster with system identifier";
            (what, &identity.system_id, &server.system_id)
        } else if identity.database != server.database {
            ("database", &identity.database, &server.database)
        } else if identity.slot != self.policy.slot {
            ("slot", &identity.slot, &self.policy.slot)
        } else if identity.timeline > server.timeline {
            ("timeline", &timelines.0, &timelines.1)
        } else {
            return None;
        };
        Some(Gap::Foreign {
            what,
            stored: stored.clone(),
            here: here.clone(),
        })
    }

    /// Whether `snapshot.mode=always` applies: at the start of the process, not on a reconnect.
    fn always_snapshots(&self) -> bool {
        self.policy.snapshot == SnapshotMode::Always && self.policy.starting
    }

    /// With `snapshot.mode=always`, turns a decision to stream into a snapshot that keeps the slot.
    fn apply_snapshot_always(&self, decision: Decision) -> Decision {
        match decision {
            Decision::Adopt { at } | Decision::Resume { at, .. } if self.always_snapshots() => {
                Decision::SnapshotAgain {
                    slot: SlotFate::Keep(at.lsn()),
                    reason: "publishing the existing rows first (snapshot.mode=always)".to_owned(),
                }
            }
            decision => decision,
        }
    }

    fn takes_snapshot(&self) -> bool {
        self.policy.snapshot != SnapshotMode::NoData
    }

    fn invalidation(&self) -> Option<String> {
        self.slot?.invalidation()
    }

    /// Whether a new snapshot creates, keeps or replaces the slot.
    fn slot_fate(&self) -> SlotFate {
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
                "snapshot.mode=initial_only needs to create slot {0:?}, which exists; choose another \
                 slot.name or snapshot.mode, or drop it (select pg_drop_replication_slot('{0}')); {1}",
                self.policy.slot,
                losses::OF_DROPPED_SLOT
            ))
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
            let mut reason = "the last snapshot did not finish; it starts again".to_owned();
            // A slot that is kept provides the deletes of rows that the first try has published.
            if self.mode == Mode::ChangeEvents && !matches!(slot, SlotFate::Keep(_)) {
                reason += &format!(" with a new slot; if it had published rows, {MUST_VERIFY}");
            }
            return Ok(Decision::SnapshotAgain { slot, reason });
        }
        // `snapshot.mode` has been changed to `no_data` since the snapshot began.
        match self.slot {
            None => Ok(Decision::Create { snapshot: false }),
            Some(_) if self.invalidation().is_some() => {
                let reason = self.invalidation().unwrap_or_default();
                self.snapshot_or_fail(Gap::Invalidated(reason), stored.position)
            }
            Some(slot) => self.confirmed_lsn(slot).map(|at| Decision::Adopt {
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
        let slot = match (self.gap_before_slot_position(stored, at.lsn()), self.slot) {
            (None, Some(slot)) => slot,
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
        self.server
            .past_timelines
            .iter()
            .filter(|(past, _)| *past >= timeline)
            .map(|&(_, end)| end)
            .min()
            .filter(|&end| end < at)
    }

    /// Fails because rows may be missing, unless `snapshot.mode` allows a new snapshot to fill the
    /// gap.
    fn snapshot_or_fail(&self, gap: Gap, at: Option<ResumePoint>) -> Result<Decision, Failure> {
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("overlook") && self.invalidation().is_none() {
            return self.decide_without_offset();
        }
        let what = gap.explain(&self.policy.slot, self.server.wal_position, at);
        if self.policy.snapshot == SnapshotMode::WhenNeeded || self.always_snapshots() {
            let mut reason = format!("{what}; taking a new snapshot (snapshot.mode)");
            if self.mode == Mode::ChangeEvents {
                reason = format!("{reason}; {MUST_VERIFY}");
            }
            let slot = self.slot_fate();
            return Ok(Decision::SnapshotAgain { slot, reason });
        }
        Err(Failure::gap(format!("{what}; {}", gap.remedy(self.mode))).coded(gap.code()))
    }
}

#[cfg(test)]
#[path = "startup_tests.rs"]
mod tests;
