//! The costly queries that run only if the plan depends on them.

use super::plan::{NoPlan, Plan, plan};
use super::{Request, Start, StartupFacts};
use crate::common::error::{Class, Failure};
use crate::common::xid::FullXid;
use crate::comparison::Comparison;
use crate::comparison::recovery::horizon::{LateTables, postpone_recovery};
use crate::comparison::recovery::lacks_transactions;
use crate::config::internal::SourceConnector;
use crate::offset::{Doubt, Horizon, Policy};
use crate::postgres::Session;
use crate::source::{Catalog, Server, may_have_rows};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    /// Whether the server lacks transactions that it once had.
    Restore { has_slot: bool },
    /// Which tables have entered the publication late.
    LateTables,
    /// The oldest transaction whose rows the slot may still provide.
    OldestUnreadXid,
    /// Whether the connector's tables may have rows.
    Rows,
}

/// The results of the probes, each `None` until it is checked. Reading such a result asks for its probe.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) was_restored: Option<bool>,
    pub(super) late_tables: Option<Box<FoundLateTables>>,
    pub(super) oldest_unread_xid: Option<FullXid>,
    pub(super) has_rows: Option<bool>,
}

#[derive(Debug)]
pub(super) struct FoundLateTables {
    /// The horizon, which now lists the late tables.
    pub(super) horizon: Horizon,
    /// An automatic recovery must wait, because it could not compare every table.
    pub(super) is_postponed: bool,
}

impl Answers {
    pub(super) fn was_restored(&self, has_slot: bool) -> Result<bool, NoPlan> {
        self.was_restored
            .ok_or(NoPlan::Needs(Probe::Restore { has_slot }))
    }

    pub(super) fn late_tables(&self) -> Result<&FoundLateTables, NoPlan> {
        self.late_tables
            .as_deref()
            .ok_or(NoPlan::Needs(Probe::LateTables))
    }

    pub(super) fn oldest_unread_xid(&self) -> Result<FullXid, NoPlan> {
        self.oldest_unread_xid
            .ok_or(NoPlan::Needs(Probe::OldestUnreadXid))
    }

    pub(super) fn has_rows(&self) -> Result<bool, NoPlan> {
        self.has_rows.ok_or(NoPlan::Needs(Probe::Rows))
    }

    async fn add(
        &mut self,
        probe: Probe,
        session: &Session,
        facts: &StartupFacts,
        late_tables: &LateTables,
    ) -> Result<(), Failure> {
        let connector = &late_tables.connector;
        match probe {
            Probe::Restore { has_slot } => {
                self.was_restored = Some(was_restored(session, facts, connector, has_slot).await?);
            }
            Probe::LateTables => {
                late_tables.find(session).await?;
                let postponed =
                    postpone_recovery(Catalog::new(session), connector, &late_tables.horizon)
                        .await?;
                self.late_tables = Some(Box::new(FoundLateTables {
                    horizon: late_tables.horizon.current().1,
                    is_postponed: postponed.is_some(),
                }));
            }
            Probe::OldestUnreadXid => {
                self.oldest_unread_xid = Some(facts.oldest_unread_xid(connector, session).await?);
            }
            Probe::Rows => self.has_rows = Some(Box::pin(may_have_rows(session, connector)).await?),
        }
        Ok(())
    }
}

/// Plans the start, and runs the probes that the plan asks for. `late_tables` must have been initialized
/// from the stored offset.
pub(crate) async fn plan_with_probes(
    session: &Session,
    facts: &StartupFacts,
    request: &Request<'_>,
    late_tables: &LateTables,
) -> Result<Plan, Failure> {
    let mut answers = Answers::default();
    let plan = loop {
        let probe = match plan(facts, request, &answers) {
            Ok(plan) => break plan,
            Err(NoPlan::Needs(probe)) => probe,
            Err(NoPlan::Rejected(failure)) => return Err(failure),
        };
        Box::pin(answers.add(probe, session, facts, late_tables)).await?;
    };
    if let Start::Recover(recovery) = &plan.start {
        recovery.log_warning();
    }
    Ok(plan)
}

impl StartupFacts {
    /// The doubt that the next start would raise, or else the stored one. Unlike a whole plan, this needs
    /// none of a recovery's probes.
    pub(crate) async fn doubt(
        &self,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<Option<Doubt>, Failure> {
        let decision = self.decide(&Policy::for_source(connector));
        if let Some(doubt) = self.possible_doubt(connector, &decision)
            && Box::pin(may_have_rows(session, connector)).await?
        {
            return Ok(Some(doubt));
        }
        Ok(self.stored_doubt())
    }
}

/// Whether Postgres has restarted since the connector last sampled its transaction ids, and lacks
/// transactions that it had then. A slot that is exactly at the stored offset rules out a restore.
async fn was_restored(
    session: &Session,
    facts: &StartupFacts,
    connector: &SourceConnector,
    has_slot: bool,
) -> Result<bool, Failure> {
    let confirmed = facts.slot.as_ref().and_then(|slot| slot.confirmed);
    let Some(sample) = facts
        .horizon
        .samples
        .last()
        .filter(|_| confirmed != facts.offset())
    else {
        return Ok(false);
    };
    let started_ms = Server::new(session).start_ms().await?;
    if started_ms <= sample.time_ms {
        return Ok(false);
    }
    match Comparison::open(session, connector, None).await {
        Ok(mut comparison) => {
            lacks_transactions(&mut comparison, &facts.horizon, started_ms, has_slot).await
        }
        // Streaming needs none of what a comparison needs.
        Err(failure) if failure.class() == Class::Config => Ok(false),
        Err(failure) => Err(failure),
    }
}
