//! What the plan of a start is based on. [`StartupFacts::new`] derives it from the [`Readings`], without I/O.

use super::decision::{Decision, Policy, SlotFate};
use super::position;
use super::rules::StartupState;
use super::slot_owner::OwnerWarning;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{
    ExistingRowsLoss, Gap, Horizon, Lineage, LoadedOffsets, Location, Mode, NextStep, Offset,
    OffsetIdentity, Ownership, PublicationNames, SlotFacts, SnapshotMembers, SnapshotState,
    StoredLosses, StoredOffset, WalEvidence,
};
use crate::postgres::ServerIdentity;
use crate::source::{Replayed, SlotState};

/// What was read from the offset store and the server, before any conclusion.
pub(super) struct Readings {
    pub(super) offsets: LoadedOffsets,
    pub(super) slot: Option<SlotState>,
    /// Read after the offset, which a running connector moves ahead of any earlier WAL position.
    pub(super) server: ServerIdentity,
    pub(super) found: Findings,
}

/// The results of the queries that depend on the offset. A check that a purpose omits finds nothing.
#[derive(Default)]
pub(super) struct Findings {
    // These have the same meaning in `StartupFacts`.
    pub(super) previous_slot: Option<String>,
    pub(super) past_timelines: Vec<(u32, Lsn)>,
    pub(super) has_waited: bool,
    pub(super) slot_has_all_rows: bool,
    pub(super) owner_warnings: Vec<OwnerWarning>,
    /// The server has the offset's last commit, although that follows a fork.
    pub(super) has_commit_after_fork: bool,
    pub(super) is_wal_checked: bool,
    /// What the slot has before the offset, if the check of the WAL could replay that.
    pub(super) replayed: Option<Replayed>,
    /// The slot has changes after the offset from a time when the publication did not exist.
    pub(super) lacks_publication: bool,
    /// The checksum of the tables in a new `publication.name`, if they must not look newly added.
    pub(super) publication_members: Option<u64>,
}

/// The offset that applies, and the state of the slot and the server.
#[derive(Clone)]
pub(crate) struct StartupFacts {
    pub(super) mode: Mode,
    /// The configuration lets a recovery compare rows with Kafka.
    pub(super) is_comparable: bool,
    pub(crate) lineage: Lineage,

    // From that offset, as `position` has corrected it.
    pub(crate) stored: Option<StoredOffset>,
    pub(crate) horizon: Horizon,
    pub(super) wal_evidence: Option<WalEvidence>,
    pub(crate) snapshots: SnapshotMembers,
    pub(crate) possible_losses: Option<StoredLosses>,
    /// The routing checksum of the start that has stored the offset.
    pub(crate) routing: Option<u32>,
    pub(super) publications: PublicationNames,
    /// The names that earlier change events have in `source.db`.
    pub(crate) former_databases: Vec<String>,

    // From the server.
    pub(crate) slot: Option<SlotState>,
    /// The slot that the offset names instead of `slot.name`, if the connector could resume from it.
    pub(crate) previous_slot: Option<String>,
    pub(crate) server: ServerIdentity,
    /// Each earlier timeline and its end, if the server was promoted since the offset was stored.
    pub(super) past_timelines: Vec<(u32, Lsn)>,
    pub(crate) owner_warnings: Vec<OwnerWarning>,
    /// A gap that only decoding the slot has shown.
    pub(super) decoded_gap: Option<Gap>,
    /// The connector had to wait for its configured tables to be created, and has not delivered
    /// their existing rows yet.
    pub(crate) has_waited: bool,
    /// The connector has created its slot before those tables, so the stream has all their rows.
    pub(super) slot_has_all_rows: bool,
}

impl StartupFacts {
    /// Decodes the offset, and corrects its position. Nothing else assembles facts.
    pub(super) fn new(connector: &SourceConnector, readings: &Readings) -> Self {
        let found = &readings.found;
        let lineage = readings.offsets.lineage(connector);
        let offset = lineage.offset.as_deref();
        let metadata = offset.map(|offset| offset.metadata.clone());
        let routing = metadata.as_ref().map(|metadata| metadata.stamp.routing);
        let metadata = metadata.unwrap_or_default();
        // An interrupted recovery can leave a horizon in the record of a wait for a table.
        let mut horizon = lineage
            .stored
            .as_ref()
            .and(offset)
            .map(Offset::horizon)
            .unwrap_or_default();
        horizon.members = found.publication_members.unwrap_or(horizon.members);
        let uncorrected = Self {
            mode: Mode::of(connector),
            is_comparable: crate::records::id_header(connector).is_ok(),
            stored: lineage.stored.clone(),
            horizon,
            wal_evidence: offset.and_then(Offset::wal_evidence),
            snapshots: metadata.snapshots,
            possible_losses: metadata.possible_losses,
            routing,
            publications: metadata.publications,
            former_databases: metadata.former_databases,
            slot: readings.slot.clone(),
            previous_slot: found.previous_slot.clone(),
            server: readings.server.clone(),
            past_timelines: found.past_timelines.clone(),
            owner_warnings: found.owner_warnings.clone(),
            decoded_gap: None,
            has_waited: found.has_waited,
            slot_has_all_rows: found.slot_has_all_rows,
            lineage,
        };
        position::correct(uncorrected, connector, found)
    }

    /// The facts once an operator has replaced the offset. The slot was decoded for the previous one.
    pub(crate) fn with_offset(self, stored: Option<StoredOffset>) -> Self {
        Self {
            stored,
            decoded_gap: None,
            has_waited: false,
            slot_has_all_rows: false,
            ..self
        }
    }

    /// Whether a start streams, takes a snapshot, waits or stops, unless it recovers.
    pub(crate) fn decide(&self, policy: &Policy) -> Decision {
        self.with_state(policy, |state| state.decide())
            .unwrap_or_else(Decision::Stop)
    }

    /// Why resuming could skip events, whatever the operator has chosen to accept, and what a recovery has
    /// to do with the slot.
    pub(crate) fn gap(&self, policy: &Policy) -> Result<(Option<Gap>, SlotFate), Failure> {
        self.with_state(policy, |state| {
            state.verify_slot_kind()?;
            Ok((state.gap(), state.slot_fate()))
        })
    }

    /// The error for a stop at `gap`, with its remedy.
    pub(crate) fn gap_failure(&self, policy: &Policy, gap: &Gap) -> Failure {
        let at = self.stored.as_ref().and_then(|stored| stored.position);
        self.with_state(policy, |state| state.gap_failure(gap, at))
    }

    pub(super) fn step_to_this_server(&self, policy: &Policy) -> NextStep {
        self.with_state(policy, |state| state.step_to_this_server())
    }

    fn with_state<T>(&self, policy: &Policy, apply: impl FnOnce(StartupState<'_>) -> T) -> T {
        // The restored server may have passed the offset since a recovery was interrupted.
        let wal_end = self
            .horizon
            .recovering
            .and_then(|mark| Lsn::new(mark.wal_end?));
        let mut server = self.server.clone();
        server.wal_position = wal_end.unwrap_or(server.wal_position);
        apply(StartupState {
            stored: self.stored.as_ref(),
            slot: self.slot.clone().map(slot_facts).as_ref(),
            server: &server,
            past_timelines: &self.past_timelines,
            policy,
            mode: self.mode,
            is_comparable: self.is_comparable,
            previous_slot: self.previous_slot.as_deref(),
            decoded_gap: self.decoded_gap.as_ref(),
            has_unfinished_load: policy.snapshot == SnapshotMode::InitialOnly
                && self.snapshots.has_unfinished_load(),
            has_waited: self.has_waited,
            slot_has_all_rows: self.slot_has_all_rows,
        })
    }

    pub(crate) fn has_unfinished_snapshot(&self) -> bool {
        self.stored.as_ref().map(|stored| stored.snapshot) == Some(SnapshotState::Unfinished)
    }

    /// `None` if the slot is unusable or has a gap, or if a recovery is unfinished.
    pub(super) fn usable_slot(&self, connector: &SourceConnector) -> Option<SlotFacts> {
        let slot = slot_facts(self.slot.clone()?);
        self.verify_standby_usable().ok()?;
        let (gap, _) = self.gap(&Policy::of(connector)).ok()?;
        if gap.is_some() || slot.is_invalidated() || self.horizon.recovering.is_some() {
            return None;
        }
        Some(slot)
    }

    pub(crate) fn stored_existing_rows_loss(&self) -> Option<ExistingRowsLoss> {
        self.possible_losses.as_ref()?.existing_rows_loss()
    }

    pub(crate) fn offset(&self) -> Option<Lsn> {
        Some(self.stored.as_ref()?.position?.lsn())
    }

    /// The outbox tables in the stored offset, unless their OIDs are those of another database.
    pub(crate) fn stored_tables(&self) -> Ownership {
        let ownership = Ownership::default();
        if let Some(stored) = self.stored_in_this_database() {
            ownership.recall(stored.tables.clone());
        }
        ownership
    }

    /// The stored offset's list of tables that need no automatic snapshot, unless their OIDs are
    /// those of another database.
    pub(crate) fn known_tables(&self) -> Option<&str> {
        self.stored_in_this_database()?;
        self.snapshots.known.as_deref()
    }

    pub(crate) fn stored_in_this_database(&self) -> Option<&StoredOffset> {
        let stored = self.stored.as_ref()?;
        let identity = stored.identity.as_ref()?;
        let server = &self.server;
        (identity.system_id == server.system_id && identity.database == server.database)
            .then_some(stored)
    }

    pub(super) fn has_other_database_name(&self) -> bool {
        let identity = self
            .stored
            .as_ref()
            .and_then(|stored| stored.identity.as_ref());
        identity.is_some_and(|identity| identity.database != self.server.database)
    }

    /// The slot's confirmed LSN.
    pub(crate) fn confirmed(&self) -> Option<Lsn> {
        self.slot.as_ref()?.confirmed
    }

    pub(crate) fn is_slot_active(&self) -> bool {
        self.slot
            .as_ref()
            .is_some_and(|slot| slot.active_pid.is_some())
    }

    /// Fails with a retriable error if this standby server lacks a usable slot or has not replayed the
    /// stored offset. During a switchover a host name can briefly lead to a standby, and that is no
    /// gap: the promotion or the primary resolves it. A standby with its own slot can be streamed from.
    pub(super) fn verify_standby_usable(&self) -> Result<(), Failure> {
        if !self.server.in_recovery {
            return Ok(());
        }
        let lacks = if self.slot.as_ref().is_some_and(|slot| slot.synced) {
            "its copy of the slot is not usable before promotion"
        } else if self.slot.is_none() && self.stored.is_some() {
            "it has no copy of the slot"
        } else if self.offset() > Some(self.server.wal_position) {
            "it has not replayed the stored offset"
        } else {
            return Ok(());
        };
        Err(Failure::retriable(format!(
            "the server is a standby at {}, and {lacks}; waiting until it is promoted or \
             database.hostname leads to the primary",
            self.server.wal_position
        ))
        .coded(LogCode::PostgresWrongServer))
    }
}

pub(crate) fn slot_facts(slot: SlotState) -> SlotFacts {
    SlotFacts {
        plugin: slot.plugin,
        database: slot.database,
        holder: slot.active_pid.map(|pid| match &slot.active_client {
            Some(client) => format!("{client}, server process {pid}"),
            None => format!("server process {pid}"),
        }),
        confirmed: slot.confirmed,
        wal_status: slot.wal_status,
        invalidation_reason: slot.invalidation_reason,
    }
}

/// The server, database and slot to store with the offset, so that an offset of another cluster is
/// detected.
pub(super) fn identity(connector: &SourceConnector, server: &ServerIdentity) -> OffsetIdentity {
    OffsetIdentity {
        system_id: server.system_id.clone(),
        timeline: server.timeline,
        slot: connector.slot.name.clone(),
        database: server.database.clone(),
    }
}

pub(crate) fn location(
    connector: &SourceConnector,
    slot: Option<&SlotState>,
    server: &ServerIdentity,
) -> Location {
    Location {
        identity: identity(connector, server),
        slot: slot.cloned().map(slot_facts),
        wal_position: server.wal_position,
    }
}
