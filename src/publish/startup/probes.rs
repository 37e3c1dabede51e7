//! Runs the costly queries that the plan of a start asks for. Most serve a recovery.

use std::sync::Arc;

use super::stop_advice::with_working_steps;
use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::config::SourceConnector;
use crate::offset::HorizonTracker;
use crate::postgres::Session;
use crate::source::{Catalog, Server, may_have_rows};
use crate::start::{
    Answers, Decision, FoundLateTables, NoPlan, Plan, Probe, Request, Start, StartupFacts, plan,
};
use crate::verify::changes::find_changes_before_slot;
use crate::verify::outbox::horizon::{LateTables, postpone_recovery};
use crate::verify::outbox::recovery::lacks_transactions;
use crate::verify::outbox::{Comparison, find_rows_before_slot};

/// Creates a search for tables that were newly added to the publication, for commands that run
/// outside the connector. It works on a copy of the stored offset's state.
pub(crate) fn late_tables_of(facts: &StartupFacts, connector: &Arc<SourceConnector>) -> LateTables {
    let horizon = HorizonTracker::default();
    horizon.reset(facts.horizon.clone(), facts.offset());
    LateTables {
        connector: Arc::clone(connector),
        horizon,
        ownership: facts.stored_tables(),
        version: facts.server.version,
    }
}

async fn run_probe(
    answers: &mut Answers,
    probe: Probe,
    session: &Session,
    facts: &StartupFacts,
    late_tables: &LateTables,
) -> Result<(), Failure> {
    let connector = &late_tables.connector;
    match probe {
        Probe::Restore { has_slot } => {
            answers.was_restored = Some(was_restored(session, facts, connector, has_slot).await?);
        }
        Probe::LateTables => {
            late_tables.find(session).await?;
            let stored = facts.stored_tables().all();
            Box::pin(late_tables.find_newly_selected(session, &stored)).await?;
            let postponed =
                postpone_recovery(Catalog::new(session), connector, &late_tables.horizon).await?;
            answers.late_tables = Some(Box::new(FoundLateTables {
                horizon: late_tables.horizon.current().1,
                is_postponed: postponed.is_some(),
            }));
        }
        Probe::Rows => answers.has_rows = Some(Box::pin(may_have_rows(session, connector)).await?),
        Probe::RowsBeforeSlot { confirmed } => {
            let found = Box::pin(find_rows_before_slot(session, connector, confirmed)).await;
            answers.rows_before_slot = Some(found.map_err(offer_streaming)?);
        }
        Probe::ChangesBeforeSlot => {
            let found = Box::pin(find_changes_before_slot(connector)).await?;
            answers.changes_before_slot = Some(found);
        }
        Probe::Divergence { was_promoted } => {
            let server = Server::new(session);
            answers.diverged_by_ms = Some(if was_promoted {
                server.promoted_by_ms(facts.server.timeline).await?
            } else {
                server.start_ms().await?
            });
        }
    }
    Ok(())
}

/// Streaming needs no access to the rows.
fn offer_streaming(failure: Failure) -> Failure {
    if failure.class() != Class::Config {
        return failure;
    }
    let step = Step::temporary_setting(
        "Only if Kafka needs none of the rows from before the slot, omit them instead",
        "snapshot.existing.slot",
        "stream",
    );
    failure
        .within("look for rows that the slot lacks")
        .step(step.manual())
}

/// Plans the start, and runs the probes that the plan asks for. `late_tables` must have been initialized
/// from the stored offset.
pub(crate) async fn plan_with_probes(
    session: &Session,
    facts: &StartupFacts,
    request: &Request<'_>,
    late_tables: &LateTables,
) -> Result<Plan, Failure> {
    let planned = answer_probes(session, facts, request, late_tables).await;
    if request.command.is_some() {
        if let Ok(Plan {
            start: Start::Recover(recovery),
            ..
        }) = &planned
        {
            recovery.log_warning();
        }
        return planned;
    }
    let connector = &late_tables.connector;
    match planned {
        Ok(mut plan) => {
            if let Start::Decided(Decision::Stop(stop)) = plan.start {
                let stop = Box::pin(with_working_steps(stop, session, facts, connector)).await;
                plan.start = Start::Decided(Decision::Stop(stop));
            }
            Ok(plan)
        }
        Err(stop) => Err(Box::pin(with_working_steps(stop, session, facts, connector)).await),
    }
}

pub(super) async fn answer_probes(
    session: &Session,
    facts: &StartupFacts,
    request: &Request<'_>,
    late_tables: &LateTables,
) -> Result<Plan, Failure> {
    let mut answers = Answers::default();
    loop {
        let probe = match plan(facts, request, &answers) {
            Ok(plan) => return Ok(plan),
            Err(NoPlan::Needs(probe)) => probe,
            Err(NoPlan::Rejected(failure)) => return Err(failure),
        };
        Box::pin(run_probe(&mut answers, probe, session, facts, late_tables)).await?;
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
