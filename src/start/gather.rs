//! Takes the readings for the facts, in one order, for `run` and for every command.

use tracing::debug;

use super::decision::Policy;
use super::existing_rows::loss_if_rows_exist;
use super::facts::{Findings, Readings};
use super::publication::{self, SwitchCheck};
use super::takeover::verify_takeover;
use super::{RecoverOptions, StartupFacts, location, position, slot_owner};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::{SourceConnector, Worker};
use crate::offset::{ExistingRowsLoss, LoadedOffsets, Offset, OffsetStore, WalEvidence};
use crate::postgres::{ServerIdentity, Session};
use crate::source::{
    ProbedSlot, Replayed, Replication, ReplicationSlot, Server, SlotState, WalReplay,
    early_slot_has_all_rows, has_waited_for_tables, may_have_rows,
};

/// What the facts are for. It decides which steps run, and whether they may occupy the slot.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    /// A connector's start.
    Run {
        /// Set for `walpost recover`.
        command: Option<RecoverOptions>,
        /// The last stream has failed for lack of the publication.
        has_lacked_publication: bool,
    },
    /// `walpost check`, which never occupies the slot.
    Check {
        /// Reading a copy of the slot has failed for lack of the publication.
        has_lacked_publication: bool,
    },
    /// `walpost recover --dry-run`.
    DryRecovery(RecoverOptions),
    /// A comparison of an outbox with its topics.
    VerifyOutbox { may_decode_slot: bool },
    /// A comparison of change events with their tables.
    VerifyChanges,
    /// The warning that an operator's change of the offset skips events.
    ChangeOffset,
    /// Only these checks, if any.
    Only(&'static [Step]),
}

/// The checks, in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Rejects the slot of another connector, before any step occupies it.
    SlotOwner,
    /// Compares the offset with the server's WAL.
    Wal,
    /// Rejects a change of `publication.name` that would lose changes.
    PublicationSwitch,
    /// Rejects an unusable standby server, and a takeover that would change the records.
    Preconditions,
    /// Looks for changes from a time without the publication.
    Publication,
}

impl Purpose {
    fn steps(self) -> &'static [Step] {
        use Step::{Preconditions, Publication, PublicationSwitch, SlotOwner, Wal};
        match self {
            Self::Run { .. } | Self::Check { .. } | Self::DryRecovery(_) => &[
                SlotOwner,
                Wal,
                PublicationSwitch,
                Preconditions,
                Publication,
            ],
            Self::VerifyOutbox { may_decode_slot } if may_decode_slot => &[Wal, Publication],
            Self::VerifyOutbox { .. } => &[],
            Self::VerifyChanges | Self::ChangeOffset => &[Wal],
            Self::Only(steps) => steps,
        }
    }

    fn switch_check(self) -> SwitchCheck {
        match self {
            Self::Run { command, .. } => command.map_or(SwitchCheck::Start, SwitchCheck::Recovery),
            Self::DryRecovery(options) => SwitchCheck::Recovery(options),
            _ => SwitchCheck::Diagnosis,
        }
    }
}

/// Reads the facts and runs all steps, for a command that runs outside the connector.
pub(crate) async fn gather(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
    purpose: Purpose,
) -> Result<StartupFacts, Failure> {
    let gatherer = Box::pin(Gatherer::read(worker, connector, session, purpose)).await?;
    gatherer.finish(connector).await
}

impl StartupFacts {
    /// [`gather`] without any check.
    pub(crate) async fn read(
        worker: &Worker,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<Self, Failure> {
        gather(worker, connector, session, Purpose::Only(&[])).await
    }

    /// The possible loss of existing rows that the next start would raise, or else the stored one. Unlike a
    /// whole plan, this needs none of a recovery's probes.
    pub(crate) async fn existing_rows_loss(
        &self,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<Option<ExistingRowsLoss>, Failure> {
        let decision = self.decide(&Policy::of(connector));
        if let Some(loss) = loss_if_rows_exist(self, connector, &decision)
            && Box::pin(may_have_rows(session, connector)).await?
        {
            return Ok(Some(loss));
        }
        Ok(self.stored_existing_rows_loss())
    }
}

/// Runs the steps of a purpose. A caller can pause between them, to take a lock or to report a result,
/// but cannot skip or reorder them.
pub(crate) struct Gatherer<'s> {
    session: &'s Session,
    purpose: Purpose,
    remaining: &'static [Step],
    readings: Readings,
    /// What follows from the readings so far.
    facts: StartupFacts,
}

impl<'s> Gatherer<'s> {
    /// Begins with what the caller has read. `server` must have been read after the offsets.
    pub(crate) async fn new(
        session: &'s Session,
        connector: &SourceConnector,
        purpose: Purpose,
        offsets: LoadedOffsets,
        slot: Option<SlotState>,
        server: ServerIdentity,
    ) -> Result<Self, Failure> {
        let mut readings = Readings {
            offsets,
            slot,
            server,
            found: Findings::default(),
        };
        let first = StartupFacts::new(connector, &readings);
        readings.found = Box::pin(query_for_offset(session, connector, &first)).await?;
        Ok(Self {
            session,
            purpose,
            remaining: purpose.steps(),
            facts: StartupFacts::new(connector, &readings),
            readings,
        })
    }

    /// Reads the stored offset and the state of the slot and the server, for a command that runs
    /// outside the connector. Creates nothing.
    pub(crate) async fn read(
        worker: &Worker,
        connector: &SourceConnector,
        session: &'s Session,
        purpose: Purpose,
    ) -> Result<Self, Failure> {
        let mut earlier_slot = None;
        loop {
            let mut store = OffsetStore::open_if_exists(worker, connector).await?;
            if let Some(store) = &mut store {
                store.load().await?;
            }
            #[cfg(debug_assertions)]
            crate::common::pause::at("command_has_read_offset").await;
            let server = Server::new(session).identify(&connector.database).await?;
            let is_repeated = earlier_slot.is_some();
            let slot = match earlier_slot {
                None => ReplicationSlot::of(session, connector).state().await?,
                earlier => earlier,
            };
            let here = location(connector, slot.as_ref(), &server);
            let offsets = match &mut store {
                Some(store) => store.load_candidates(connector, here).await?,
                None => LoadedOffsets::none(here),
            };
            let gatherer = Self::new(session, connector, purpose, offsets, slot, server).await?;
            let facts = &gatherer.facts;
            let is_slot_ahead = facts.offset().is_some() && facts.confirmed() > facts.offset();
            // The offset of a renamed database counts as foreign once the slot has passed it.
            let is_streaming_here = facts.is_slot_active() && !facts.has_other_database_name();
            if is_repeated || !is_slot_ahead || is_streaming_here {
                return Ok(gatherer);
            }
            // The connector may have advanced both and stopped, after its offset was read. Only an offset that
            // is read after the slot can prove a gap.
            earlier_slot = gatherer.readings.slot;
        }
    }

    pub(crate) fn facts(&self) -> &StartupFacts {
        &self.facts
    }

    /// Whether [`Step::Wal`] has anything to compare.
    pub(crate) fn needs_wal_check(&self, connector: &SourceConnector) -> bool {
        position::commit_after_fork(&self.facts, connector).is_some()
            || position::comparable_evidence(&self.facts, connector).is_some()
    }

    /// Runs the remaining steps up to and including `last`. A step that fails is not repeated.
    pub(crate) async fn run_through(
        &mut self,
        last: Step,
        connector: &SourceConnector,
    ) -> Result<(), Failure> {
        while let Some((&step, rest)) = self.remaining.split_first()
            && step <= last
        {
            self.remaining = rest;
            Box::pin(self.run(step, connector)).await?;
            self.facts = StartupFacts::new(connector, &self.readings);
        }
        Ok(())
    }

    pub(crate) async fn finish(
        mut self,
        connector: &SourceConnector,
    ) -> Result<StartupFacts, Failure> {
        self.run_through(Step::Publication, connector).await?;
        Ok(self.facts)
    }

    async fn run(&mut self, step: Step, connector: &SourceConnector) -> Result<(), Failure> {
        let session = self.session;
        let facts = &self.facts;
        let found = &mut self.readings.found;
        match (step, self.purpose) {
            // A standby instance has not read the offset, and gets here at each check of the slot.
            (_, Purpose::Run { .. }) if facts.is_slot_active() => {}
            (Step::SlotOwner, _) => {
                let offsets = &self.readings.offsets;
                found.owner_warnings =
                    slot_owner::verify(session, connector, facts, offsets).await?;
            }
            (Step::Wal, Purpose::Run { command: None, .. }) => {
                self.check_wal(connector, ProbedSlot::Own).await?
            }
            (Step::Wal, Purpose::Check { .. }) => {
                self.check_wal(connector, ProbedSlot::TemporaryCopy).await?
            }
            (Step::Wal, _) => {
                // A copy does not wait for `synchronized_standby_slots`, whose replicas a restored server may lack.
                if let Err(error) = self.check_wal(connector, ProbedSlot::TemporaryCopy).await {
                    debug!(%error, "cannot decode a copy of the slot");
                    self.check_wal(connector, ProbedSlot::Own).await?;
                }
            }
            (Step::PublicationSwitch, purpose) => {
                found.publication_members =
                    publication::verify_switch(facts, connector, session, purpose.switch_check())
                        .await?;
            }
            (Step::Preconditions, _) => {
                facts.verify_standby_usable()?;
                verify_takeover(connector, facts.stored.as_ref(), facts.slot.is_some())?;
            }
            (
                Step::Publication,
                Purpose::Run {
                    command: None,
                    has_lacked_publication,
                },
            ) => {
                found.lacks_publication =
                    publication::needs_probe(facts, connector, session, has_lacked_publication)
                        .await?
                        && publication::probe(facts, connector, session, ProbedSlot::Own).await?;
            }
            (
                Step::Publication,
                Purpose::Check {
                    has_lacked_publication,
                },
            ) => {
                if publication::needs_probe(facts, connector, session, has_lacked_publication)
                    .await?
                {
                    found.lacks_publication = if has_lacked_publication {
                        // Another copy would only fail at the same change.
                        publication::probed_from(facts, connector)?.is_some()
                    } else {
                        publication::probe(facts, connector, session, ProbedSlot::TemporaryCopy)
                            .await?
                    };
                }
            }
            (Step::Publication, _) => {
                found.lacks_publication =
                    publication::probe(facts, connector, session, ProbedSlot::Own).await?
            }
        }
        Ok(())
    }

    /// Replays the WAL that the slot has not confirmed, as far as the offset has evidence of it.
    async fn check_wal(
        &mut self,
        connector: &SourceConnector,
        probed: ProbedSlot,
    ) -> Result<(), Failure> {
        if let Some((evidence, confirmed)) = position::commit_after_fork(&self.facts, connector) {
            let replayed = self.replay(connector, probed, &evidence, confirmed).await?;
            self.readings.found.has_commit_after_fork |= replayed.seen.last == evidence.seen.last;
            self.facts = StartupFacts::new(connector, &self.readings);
        }
        if let Some((evidence, confirmed)) = position::comparable_evidence(&self.facts, connector)
            && evidence.end() <= self.facts.server.wal_position.as_u64()
        {
            self.readings.found.replayed =
                Some(self.replay(connector, probed, &evidence, confirmed).await?);
        }
        self.readings.found.is_wal_checked = true;
        Ok(())
    }

    async fn replay(
        &self,
        connector: &SourceConnector,
        probed: ProbedSlot,
        evidence: &WalEvidence,
        confirmed: Lsn,
    ) -> Result<Replayed, Failure> {
        let replay = WalReplay {
            options: &evidence.options,
            range: evidence.range(confirmed),
            offset: evidence.at,
        };
        Box::pin(replay.run(self.session, connector, &self.facts.server, probed))
            .await
            .map_err(|failure| failure.within("compare the stored offset with the server's WAL"))
    }
}

/// Runs the queries that every purpose needs, and that depend on the offset that applies.
async fn query_for_offset(
    session: &Session,
    connector: &SourceConnector,
    facts: &StartupFacts,
) -> Result<Findings, Failure> {
    let mut found = Findings::default();
    let server = &facts.server;
    let before = facts
        .stored
        .as_ref()
        .and_then(|stored| stored.identity.as_ref());
    if before.is_some_and(|before| before.timeline < server.timeline) {
        let mut replication = Replication::open(&connector.database).await?;
        found.past_timelines = replication.timeline_history(server.timeline).await?;
        replication.close().await;
    }
    found.previous_slot = find_previous_slot(facts, connector, session).await?;
    let wait = facts.lineage.offset.as_deref().and_then(Offset::table_wait);
    let early_slot = wait.as_ref().and_then(|wait| wait.early_slot);
    found.has_waited = has_waited_for_tables(session, connector, server, wait).await?;
    if found.has_waited
        && facts.stored.is_none()
        && let Some(early_slot) = early_slot
        && let Some(confirmed) = facts.slot.as_ref().and_then(|slot| slot.confirmed)
    {
        found.slot_has_all_rows =
            early_slot_has_all_rows(session, connector, early_slot, confirmed).await?;
    }
    Ok(found)
}

async fn find_previous_slot(
    facts: &StartupFacts,
    connector: &SourceConnector,
    session: &Session,
) -> Result<Option<String>, Failure> {
    let identity = facts
        .stored_in_this_database()
        .and_then(|stored| stored.identity.as_ref());
    let Some(identity) = identity.filter(|identity| identity.slot != connector.slot.name) else {
        return Ok(None);
    };
    let state = ReplicationSlot::new(session, &identity.slot)
        .state()
        .await?;
    let is_ours = state.is_some_and(|slot| {
        // Another connector may have continued with the slot, which must then be neither used nor dropped.
        let has_moved = facts.offset().is_some_and(|at| slot.confirmed > Some(at));
        let is_taken = has_moved || slot.active_pid.is_some();
        !is_taken && !slot.is_lost() && slot.database.as_ref() == Some(&identity.database)
    });
    Ok(is_ours.then(|| identity.slot.clone()))
}
