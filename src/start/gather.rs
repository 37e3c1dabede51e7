//! The one chain of checks that completes the facts, for `run` and for every command.

use super::{RecoverOptions, StartupFacts, SwitchCheck, slot_owner};
use crate::common::error::Failure;
use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::source::ProbedSlot;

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
    Check,
    /// `walpost recover --dry-run`.
    DryRecovery(RecoverOptions),
    /// A comparison of an outbox with its topics.
    VerifyOutbox { may_decode_slot: bool },
    /// A comparison of change events with their tables.
    VerifyChanges,
    /// The warning that an operator's change of the offset skips events.
    ChangeOffset,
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
    /// Finds out whether the connector has waited for its tables. [`StartupFacts::read`] includes it.
    TableWait,
    /// Looks for changes from a time without the publication.
    Publication,
}

impl Purpose {
    fn steps(self) -> &'static [Step] {
        use Step::{Preconditions, Publication, PublicationSwitch, SlotOwner, TableWait, Wal};
        match self {
            Self::Run { .. } => &[
                SlotOwner,
                Wal,
                PublicationSwitch,
                Preconditions,
                TableWait,
                Publication,
            ],
            Self::Check => &[SlotOwner, Wal, PublicationSwitch, Preconditions],
            Self::DryRecovery(_) => &[
                SlotOwner,
                Wal,
                PublicationSwitch,
                Preconditions,
                Publication,
            ],
            Self::VerifyOutbox { may_decode_slot } if may_decode_slot => {
                &[SlotOwner, Wal, Publication]
            }
            Self::VerifyOutbox { .. } => &[SlotOwner],
            Self::VerifyChanges | Self::ChangeOffset => &[Wal],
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
    let mut facts = Box::pin(StartupFacts::read(worker, connector, session)).await?;
    let gatherer = Gatherer::new(session, purpose);
    gatherer.finish(connector, &mut facts).await?;
    Ok(facts)
}

/// Runs the steps of a purpose. A caller can pause between them, to take a lock or to report a result,
/// but cannot skip or reorder them.
pub(crate) struct Gatherer<'s> {
    session: &'s Session,
    purpose: Purpose,
    remaining: &'static [Step],
}

impl<'s> Gatherer<'s> {
    pub(crate) fn new(session: &'s Session, purpose: Purpose) -> Self {
        Self {
            session,
            purpose,
            remaining: purpose.steps(),
        }
    }

    /// Runs the remaining steps up to and including `last`. A step that fails is not repeated.
    pub(crate) async fn run_through(
        &mut self,
        last: Step,
        connector: &SourceConnector,
        facts: &mut StartupFacts,
    ) -> Result<(), Failure> {
        while let Some((&step, rest)) = self.remaining.split_first()
            && step <= last
        {
            self.remaining = rest;
            Box::pin(self.run(step, connector, facts)).await?;
        }
        Ok(())
    }

    pub(crate) async fn finish(
        mut self,
        connector: &SourceConnector,
        facts: &mut StartupFacts,
    ) -> Result<(), Failure> {
        match self.remaining.last() {
            Some(&last) => self.run_through(last, connector, facts).await,
            None => Ok(()),
        }
    }

    async fn run(
        &self,
        step: Step,
        connector: &SourceConnector,
        facts: &mut StartupFacts,
    ) -> Result<(), Failure> {
        let session = self.session;
        let is_heir = facts.inheritance.predecessor.is_some();
        match (step, self.purpose) {
            // A standby instance has not read the offset, and gets here at each check of the slot.
            (_, Purpose::Run { .. }) if facts.is_slot_active() => {}
            // A comparison confirms nothing, so the owner matters only if its offset is used.
            (Step::SlotOwner, Purpose::VerifyOutbox { .. }) if !is_heir => {}
            (Step::SlotOwner, _) => {
                facts.owner_warnings = slot_owner::verify(session, connector, facts).await?;
            }
            (Step::Wal, Purpose::Run { command: None, .. }) => {
                facts.check_wal(connector, session, ProbedSlot::Own).await?;
            }
            (Step::Wal, Purpose::Check) => {
                let copy = ProbedSlot::TemporaryCopy;
                facts.check_wal(connector, session, copy).await?;
            }
            (Step::Wal, _) => facts.check_wal_preferring_copy(connector, session).await?,
            (Step::PublicationSwitch, purpose) => {
                facts
                    .verify_publication_switch(connector, session, purpose.switch_check())
                    .await?;
            }
            (Step::Preconditions, _) => facts.verify(connector)?,
            (Step::TableWait, _) => facts.check_table_wait(connector, session).await?,
            (
                Step::Publication,
                Purpose::Run {
                    command: None,
                    has_lacked_publication,
                },
            ) => {
                let is_needed =
                    facts.needs_publication_probe(connector, session, has_lacked_publication);
                if is_needed.await? {
                    facts.probe_publication(connector, session).await?;
                }
            }
            (Step::Publication, _) => facts.probe_publication(connector, session).await?,
        }
        Ok(())
    }
}
