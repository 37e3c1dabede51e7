//! Gathers one fact for the startup decision: whether the server has the WAL that the stored offset
//! was read from.

use tracing::debug;

use super::StartupFacts;
use super::facts::Finding;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::SnapshotMode;
use crate::config::internal::SourceConnector;
use crate::offset::{Policy, SlotFate, WalEvidence};
use crate::postgres::Session;
use crate::source::{ProbedSlot, Replayed, WalReplay};

impl StartupFacts {
    /// Whether [`StartupFacts::check_wal`] has anything to compare.
    pub(crate) fn needs_wal_check(&self, connector: &SourceConnector) -> bool {
        self.commit_after_fork(connector).is_some() || self.comparable_evidence(connector).is_some()
    }

    /// Compares the stored offset with the WAL that its slot has not confirmed. A difference is a gap
    /// from then on.
    pub(super) async fn check_wal(
        &mut self,
        connector: &SourceConnector,
        session: &Session,
        probed: ProbedSlot,
    ) -> Result<(), Failure> {
        if let Some((evidence, confirmed)) = self.commit_after_fork(connector) {
            let replayed = self
                .replay(connector, session, probed, &evidence, confirmed)
                .await?;
            if let Some(commit) = replayed.seen.last
                && Some(commit) == evidence.seen.last
            {
                self.set_timeline_of(commit.lsn);
                self.resolve_fork();
            }
        }
        let Some((evidence, confirmed)) = self.comparable_evidence(connector) else {
            self.distrust_inherited_position(connector);
            return Ok(());
        };
        if evidence.end() > self.server.wal_position.as_u64() {
            self.wal_differs = Finding::Yes;
            return Ok(());
        }
        let replayed = self
            .replay(connector, session, probed, &evidence, confirmed)
            .await?;
        self.wal_differs = evidence.is_contradicted_by(&replayed.seen).into();
        // An undecodable change shows no restore, but it is a gap on either side of the offset.
        if replayed.lacks_publication && !self.wal_differs.is_yes() {
            self.lacks_publication = Finding::Yes;
        }
        if replayed.seen.last.is_none() && replayed.seen.partial.is_none() {
            self.distrust_inherited_position(connector);
        }
        Ok(())
    }

    async fn replay(
        &self,
        connector: &SourceConnector,
        session: &Session,
        probed: ProbedSlot,
        evidence: &WalEvidence,
        confirmed: Lsn,
    ) -> Result<Replayed, Failure> {
        let replay = WalReplay {
            options: &evidence.options,
            range: evidence.range(confirmed),
            offset: evidence.at,
        };
        Box::pin(replay.run(session, connector, &self.server, probed))
            .await
            .map_err(|failure| failure.within("compare the stored offset with the server's WAL"))
    }

    /// [`StartupFacts::check_wal`] for a command that may occupy the idle slot if the server refuses a
    /// copy. A copy does not wait for `synchronized_standby_slots`, whose replicas a restored server
    /// may lack.
    pub(super) async fn check_wal_preferring_copy(
        &mut self,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<(), Failure> {
        let copy = ProbedSlot::TemporaryCopy;
        if let Err(error) = self.check_wal(connector, session, copy).await {
            debug!(%error, "cannot decode a copy of the slot");
            self.check_wal(connector, session, ProbedSlot::Own).await?;
        }
        Ok(())
    }

    /// The evidence that later offsets continue, once it has been checked.
    pub(crate) fn wal_evidence_to_keep(&self, connector: &SourceConnector) -> Option<WalEvidence> {
        let gap = self.gap(&Policy::for_source(connector));
        let has_no_gap = matches!(gap, Ok((None, SlotFate::Keep(_))));
        self.applicable_wal_evidence().filter(|_| has_no_gap)
    }

    /// The evidence and the slot's confirmed LSN, if a start would keep the slot and it can still decode
    /// some of that WAL.
    fn comparable_evidence(&self, connector: &SourceConnector) -> Option<(WalEvidence, Lsn)> {
        if self.is_slot_active() || connector.snapshot.mode == SnapshotMode::InitialOnly {
            return None;
        }
        let confirmed = self.usable_slot(connector)?.confirmed?;
        let evidence = self.applicable_wal_evidence()?;
        (!evidence.range(confirmed).is_empty()).then_some((evidence, confirmed))
    }

    /// The stored evidence, without a partly delivered transaction whose commit a standby has yet to
    /// replay, or that a promotion has lost. The timeline decides about that transaction.
    fn applicable_wal_evidence(&self) -> Option<WalEvidence> {
        let mut evidence = self.wal_evidence.clone()?;
        let timeline = self.stored.as_ref()?.identity.as_ref()?.timeline;
        let end = evidence.end();
        let is_lost = |(past, fork): &(u32, Lsn)| *past >= timeline && fork.as_u64() < end;
        let is_awaited = self.server.in_recovery && self.server.wal_position.as_u64() < end;
        if is_awaited || self.past_timelines.iter().any(is_lost) {
            evidence.seen.partial = None;
        }
        Some(evidence)
    }
}
