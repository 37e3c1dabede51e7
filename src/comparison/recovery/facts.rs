//! What a startup decision is based on. `run`, `check`, `recover` and `verify` gather it here.
//!
//! Changes from a time without the publication are a gap. The catalog cannot show one, so a start decodes the
//! slot without confirming it: after a stream has failed that way, and before a recovery that would keep the
//! stored offset. `check` never occupies the slot.

use super::{Inheritance, RecoverOptions};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::common::xid::FullXid;
use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::offset::{
    Decision, Doubt, DriftMark, ExistingRows, Gap, Horizon, Mode, Offset, OffsetStore, OtherOffset,
    Ownership, Policy, PublicationNames, ServerFacts, SlotFacts, SlotFate, SnapshotMembers,
    SnapshotState, StoredOffset, WalEvidence, decide_in_mode, decide_with_other_wal,
    decide_without_publication, find_gap, verify_takeover,
};
use crate::postgres::{ServerIdentity, Session};
use crate::source::{
    Catalog, ProbedSlot, PublicationSwitch, Replication, ReplicationSlot, Server, SlotState,
    has_waited_for_tables, may_have_rows, slot_lacks_publication,
};

/// The stored offset and the state of the slot and the server, which decide whether a connector
/// can resume or needs a recovery.
pub(crate) struct StartupFacts {
    pub(crate) stored: Option<StoredOffset>,
    pub(crate) horizon: Horizon,
    /// The offsets of the other connectors in the store. [`StartupFacts::new`] leaves it empty.
    pub(crate) other_offsets: Vec<OtherOffset>,
    /// Whether `stored` was stored under another name. [`StartupFacts::new`] assumes that it was not.
    pub(crate) inheritance: Inheritance,
    pub(crate) slot: Option<SlotState>,
    pub(crate) server: ServerIdentity,
    /// Each earlier timeline and its end, if the server was promoted since the offset was stored.
    pub(super) past_timelines: Vec<(u32, Lsn)>,
    /// What the stored offset records about the WAL before it. [`StartupFacts::new`] leaves it empty.
    pub(crate) wal_evidence: Option<WalEvidence>,
    /// [`StartupFacts::check_wal`] has found that the server's WAL contradicts the stored offset.
    pub(crate) wal_differs: bool,
    /// A probe has found that the slot has changes from a time when the publication did not exist.
    pub(crate) lacks_publication: bool,
    /// The connector had to wait for its configured tables to be created, and has not delivered
    /// their existing rows yet.
    pub(crate) has_waited: bool,
    mode: Mode,
    /// The state of incremental snapshots in the stored offset. [`StartupFacts::new`] leaves it empty.
    pub(crate) snapshots: SnapshotMembers,
    /// The stored warning that topics may differ from their tables. Only [`StartupFacts::read`] sets this field.
    pub(crate) drift: Option<DriftMark>,
    /// The routing checksum of the start that has stored the offset. Only [`StartupFacts::read`] sets this field.
    pub(crate) routing: Option<u32>,
    /// The publication names in the stored offset. [`StartupFacts::new`] leaves them empty.
    pub(crate) publications: PublicationNames,
}

/// The occasion on which a changed `publication.name` is checked.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SwitchCheck {
    /// The connector is about to stream, so the check may occupy its slot.
    Start,
    /// The check only reports what a start would find, and decodes a temporary copy of the slot.
    Diagnosis,
    /// `walpost recover` is about to skip the changes in the slot.
    Recovery(RecoverOptions),
}

impl StartupFacts {
    /// Combines the stored offset with the state of the slot and the server. `server` must have been read
    /// after the offset, which a running connector moves ahead of any earlier WAL position.
    pub(crate) async fn new(
        connector: &SourceConnector,
        stored: Option<StoredOffset>,
        horizon: Horizon,
        slot: Option<SlotState>,
        server: ServerIdentity,
    ) -> Result<Self, Failure> {
        let before = stored.as_ref().and_then(|stored| stored.identity.as_ref());
        let mut past_timelines = Vec::new();
        if before.is_some_and(|before| before.timeline < server.timeline) {
            let mut replication = Replication::open(&connector.database).await?;
            past_timelines = replication.timeline_history(server.timeline).await?;
            replication.close().await;
        }
        Ok(Self {
            stored,
            horizon,
            other_offsets: Vec::new(),
            inheritance: Inheritance::default(),
            slot,
            server,
            past_timelines,
            wal_evidence: None,
            wal_differs: false,
            lacks_publication: false,
            has_waited: false,
            mode: Mode::of(connector),
            snapshots: SnapshotMembers::default(),
            drift: None,
            routing: None,
            publications: PublicationNames::default(),
        })
    }

    /// Reads the stored offset and the state of the slot and the server, for a command that runs
    /// outside the connector. Creates nothing.
    pub(crate) async fn read(
        worker: &Worker,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<Self, Failure> {
        let first = Self::read_once(worker, connector, session).await?;
        let confirmed = first.slot.as_ref().and_then(|slot| slot.confirmed);
        let is_slot_ahead = first.offset().is_some() && confirmed > first.offset();
        if !is_slot_ahead || first.is_slot_active() {
            return Ok(first);
        }
        // The connector may have advanced both and stopped, after its offset was read. Only an offset that
        // is read after the slot can prove a gap.
        Ok(Self {
            slot: first.slot,
            ..Self::read_once(worker, connector, session).await?
        })
    }

    async fn read_once(
        worker: &Worker,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<Self, Failure> {
        let mut store = OffsetStore::open_if_exists(worker, connector).await?;
        let mut stored = match &mut store {
            Some(store) => store.load().await?,
            None => None,
        };
        #[cfg(debug_assertions)]
        crate::common::pause::at("command_has_read_offset").await;
        let server = Server::new(session).identify(&connector.database).await?;
        let slot = ReplicationSlot::of(session, connector).state().await?;
        let mut inheritance = Inheritance::default();
        if let Some(store) = &mut store {
            let slot = slot.as_ref();
            inheritance =
                Inheritance::load(session, connector, store, &mut stored, slot, &server).await?;
        }
        let loaded = store.as_ref().and_then(OffsetStore::loaded);
        let horizon = loaded.map(Offset::horizon).unwrap_or_default();
        let wal_evidence = loaded.and_then(Offset::wal_evidence);
        let drift = loaded.and_then(|it| it.metadata.drift.clone());
        let routing = loaded.map(|it| it.metadata.stamp.routing);
        let wait = loaded.and_then(Offset::table_wait);
        let publications = loaded.map(|it| it.metadata.publications.clone());
        let snapshots = loaded
            .map(|it| it.metadata.snapshots.clone())
            .unwrap_or_default();
        let other_offsets = store.map(|it| it.loaded_others().to_vec());
        let facts = Self::new(connector, stored, horizon, slot, server).await?;
        Ok(Self {
            has_waited: has_waited_for_tables(session, connector, &facts.server, wait).await?,
            other_offsets: other_offsets.unwrap_or_default(),
            inheritance,
            snapshots,
            drift,
            routing,
            wal_evidence,
            publications: publications.unwrap_or_default(),
            ..facts
        })
    }

    /// Fails if the server is a standby that the connector cannot stream from yet, or if taking
    /// over Debezium's offset would change the format of the records.
    pub(crate) fn verify(&self, connector: &SourceConnector) -> Result<(), Failure> {
        if self.server.in_recovery {
            self.verify_standby_usable()?;
        }
        verify_takeover(connector, self.stored.as_ref(), self.slot.is_some())
    }

    /// Checks a change of `publication.name`. Fails if the slot has changes that only the previous
    /// publication can deliver; before a recovery, only if the change can still be undone. If any
    /// other check passes, and the previous publication is unchanged and has every selected table,
    /// this updates the remembered checksum of the publication's tables, so that they do not look
    /// newly added.
    pub(crate) async fn verify_publication_switch(
        &mut self,
        connector: &SourceConnector,
        session: &Session,
        check: SwitchCheck,
    ) -> Result<(), Failure> {
        let probed = match check {
            SwitchCheck::Recovery(options) if options.force || self.is_slot_active() => {
                return Ok(());
            }
            SwitchCheck::Start | SwitchCheck::Recovery(_) => ProbedSlot::Own,
            SwitchCheck::Diagnosis => ProbedSlot::TemporaryCopy,
        };
        let Some(delivered) = self.resumes_from(connector) else {
            return Ok(());
        };
        let Some(switch) = PublicationSwitch::find(session, connector, &self.publications).await?
        else {
            return Ok(());
        };
        let is_recovery = matches!(check, SwitchCheck::Recovery(_));
        if is_recovery && !switch.can_be_undone() {
            return Ok(());
        }
        let verified = Box::pin(switch.verify(delivered, probed)).await;
        if is_recovery {
            return verified.map_err(suggest_force);
        }
        verified?;
        let catalog = Catalog::new(session);
        let version = self.server.version;
        if let Some(previous) = switch.complete_predecessor()
            && catalog.publication_checksum(previous, version).await? == self.horizon.members
        {
            let name = &connector.publication.name;
            self.horizon.members = catalog.publication_checksum(name, version).await?;
        }
        Ok(())
    }

    /// The LSN from which streaming would resume; `None` if the slot is unusable, resuming would
    /// skip changes, or a snapshot or recovery is unfinished.
    fn resumes_from(&self, connector: &SourceConnector) -> Option<Lsn> {
        let confirmed = self.usable_slot(connector)?.confirmed;
        self.offset()
            .max(confirmed)
            .filter(|_| !self.has_unfinished_snapshot())
    }

    pub(crate) fn has_unfinished_snapshot(&self) -> bool {
        self.stored.as_ref().map(|stored| stored.snapshot) == Some(SnapshotState::Unfinished)
    }

    /// `None` if the slot is unusable or has a gap, or if a recovery is unfinished.
    pub(super) fn usable_slot(&self, connector: &SourceConnector) -> Option<SlotFacts> {
        let slot = slot_facts(self.slot.clone()?);
        if self.server.in_recovery {
            self.verify_standby_usable().ok()?;
        }
        let (gap, _) = self.gap(&Policy::for_source(connector)).ok()?;
        if gap.is_some() || slot.is_invalidated() || self.horizon.recovering.is_some() {
            return None;
        }
        Some(slot)
    }

    /// Finds out whether the slot has changes from a time when the publication did not exist, which
    /// Postgres cannot decode.
    pub(crate) async fn probe_publication(
        &mut self,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<(), Failure> {
        if let (Some(at), false) = (self.offset(), self.is_slot_active())
            && self.gap(&Policy::for_source(connector))?.0.is_none()
        {
            let range = at..self.server.wal_position;
            self.lacks_publication =
                slot_lacks_publication(session, connector, range, ProbedSlot::Own).await?;
        }
        Ok(())
    }

    pub(crate) fn decide(&self, policy: &Policy) -> Decision {
        let stored = self.stored.as_ref();
        let server = self.server_facts();
        if self.lacks_publication {
            return decide_without_publication(stored, &server, policy, self.mode);
        }
        let slot = self.slot.clone().map(slot_facts);
        // An unfinished snapshot is repeated anyway, which is the remedy for a restore.
        if self.wal_differs && !self.has_unfinished_snapshot() {
            return decide_with_other_wal(stored, slot.as_ref(), &server, policy, self.mode);
        }
        let mut decision = decide_in_mode(stored, slot.as_ref(), &server, policy, self.mode);
        // Only a stream continues the initial load, and `snapshot.mode=initial_only` has none.
        if matches!(decision, Decision::Done) && self.snapshots.has_unfinished_load() {
            let unfinished = stored.map(|stored| StoredOffset {
                snapshot: SnapshotState::Unfinished,
                ..stored.clone()
            });
            decision = decide_in_mode(
                unfinished.as_ref(),
                slot.as_ref(),
                &server,
                policy,
                self.mode,
            );
        }
        let decision = self.inheritance.apply(decision, policy);
        if self.has_waited {
            decision.with_existing_rows()
        } else {
            decision
        }
    }

    /// The doubt that a start with `decision` raises.
    pub(crate) async fn new_doubt(
        &self,
        connector: &SourceConnector,
        session: &Session,
        decision: &Decision,
    ) -> Result<Option<Doubt>, Failure> {
        let stored = self.stored.as_ref().map(|stored| stored.snapshot);
        let own = decision.doubt(stored, ExistingRows::of(connector));
        let Some(doubt) = own.or(self.inheritance.doubt(connector, decision)) else {
            return Ok(None);
        };
        let has_rows = Box::pin(may_have_rows(session, connector)).await?;
        Ok(has_rows.then_some(doubt))
    }

    /// The doubt that is stored, or that the next start would raise. Needs [`StartupFacts::read`].
    pub(crate) async fn doubt(
        &self,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<Option<Doubt>, Failure> {
        let decision = self.decide(&Policy::for_source(connector));
        let new = self.new_doubt(connector, session, &decision).await?;
        Ok(new.or(self.drift.as_ref().and_then(|mark| mark.doubt)))
    }

    /// Why resuming could skip events, and what a recovery has to do with the slot.
    pub(crate) fn gap(&self, policy: &Policy) -> Result<(Option<Gap>, SlotFate), Failure> {
        let slot = self.slot.clone().map(slot_facts);
        let (gap, fate) = find_gap(
            self.stored.as_ref(),
            slot.as_ref(),
            &self.server_facts(),
            policy,
            self.mode,
        )?;
        // A running connector has confirmed the slot since its offset was read.
        let is_real = |gap: &Gap| !(matches!(gap, Gap::SlotAhead(_)) && self.is_slot_active());
        let undecodable = self.lacks_publication.then_some(Gap::NoPublication);
        let restored = self.wal_differs.then_some(Gap::WalDiffers);
        Ok((gap.filter(is_real).or(restored).or(undecodable), fate))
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

    pub(crate) fn is_slot_active(&self) -> bool {
        self.slot
            .as_ref()
            .is_some_and(|slot| slot.active_pid.is_some())
    }

    /// The oldest transaction whose rows an intact slot may still provide.
    pub(crate) async fn oldest_unread_xid(
        &self,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<FullXid, Failure> {
        match self.horizon.samples.last() {
            Some(sample) => Ok(sample.xmin),
            None => ReplicationSlot::of(session, connector).catalog_xmin().await,
        }
    }

    fn server_facts(&self) -> ServerFacts {
        let mut facts = server_facts(&self.server);
        facts.past_timelines.clone_from(&self.past_timelines);
        // The restored server may have passed the offset since a recovery was interrupted.
        let wal_end = self
            .horizon
            .recovering
            .and_then(|mark| Lsn::new(mark.wal_end?));
        facts.wal_position = wal_end.unwrap_or(facts.wal_position);
        facts
    }

    /// Fails with a retriable error if this standby server lacks a usable slot or has not replayed the
    /// stored offset. During a switchover a host name can briefly lead to a standby, and that is no
    /// gap: the promotion or the primary resolves it. A standby with its own slot can be streamed from.
    fn verify_standby_usable(&self) -> Result<(), Failure> {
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

/// Turns the rejection of a changed `publication.name` into an error which says that
/// `walpost recover --force` recovers anyway.
fn suggest_force(failure: Failure) -> Failure {
    match failure.code() {
        code @ LogCode::PublicationMismatch => Failure::gap(format!(
            "{failure}; --force recovers anyway, and loses the events of deleted rows"
        ))
        .coded(code),
        _ => failure,
    }
}

pub(crate) fn server_facts(server: &ServerIdentity) -> ServerFacts {
    ServerFacts {
        system_id: server.system_id.clone(),
        timeline: server.timeline,
        database: server.database.clone(),
        wal_position: server.wal_position,
        past_timelines: Vec::new(),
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
