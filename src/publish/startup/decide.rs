//! The phases in which an attempt gathers its facts and plans its start. They change nothing in Postgres or Kafka.

use tracing::info;

use super::claim::Claim;
use super::probes::plan_with_probes;
use super::slot_replay;
use super::wait::Opened;
use crate::common::error::Failure;
use crate::common::lsn::ResumePoint;
use crate::observability::Awaited;
use crate::offset::{LoadedOffsets, OffsetStore};
use crate::postgres::Session;
use crate::publish::context::{Context, Learned};
use crate::publish::incremental::upgrade_listing;
use crate::source::{Replication, Server, SlotState};
use crate::start::{
    Decision, Gatherer, Plan, Policy, Purpose, Request, Start, StartupFacts, Step, location,
    wal_evidence_to_keep,
};

/// Reads the stored offset and the server's state for `slot`, and lets the store continue from that offset.
pub(super) async fn gather(
    context: &Context,
    learned: &mut Learned,
    opened: &mut Opened,
    claim: &mut Claim<'_>,
    slot: Option<SlotState>,
) -> Result<StartupFacts, Failure> {
    let Opened {
        session,
        preflight,
        store,
    } = opened;
    let connector = &context.connector;
    let held = slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
    // The slot's holder also advances the stored offset, so a standby reads neither that nor the WAL position.
    let (offsets, server) = if held {
        let server = preflight.identity.clone();
        (
            LoadedOffsets::none(location(connector, slot.as_ref(), &server)),
            server,
        )
    } else {
        claim.replication = load_offset(context, learned, store, slot.is_some()).await?;
        // A promotion during the wait has started a new timeline.
        let server = match &mut claim.replication {
            Some(replication) => replication.identify(session).await?,
            None => Server::new(session).identify(&connector.database).await?,
        };
        let here = location(connector, slot.as_ref(), &server);
        (store.load_candidates(connector, here).await?, server)
    };
    let purpose = Purpose::Run {
        command: context.recover_once,
        has_lacked_publication: learned.lacked_publication,
    };
    let mut gatherer = Gatherer::new(session, connector, purpose, offsets, slot, server).await?;
    gatherer.run_through(Step::SlotOwner, connector).await?;
    if gatherer.needs_wal_check(connector) {
        slot_replay::before_replay(connector, session, &mut claim.lock, &mut claim.replication)
            .await?;
    }
    let replay = gatherer.run_through(Step::Wal, connector);
    slot_replay::report_if_slow(&context.telemetry, replay).await?;
    let facts = gatherer.finish(connector).await?;
    continue_from(context, store, &facts);
    Ok(facts)
}

/// Reads the offset. If the slot exists, meanwhile opens a connection for the stream.
async fn load_offset(
    context: &Context,
    learned: &mut Learned,
    store: &mut OffsetStore,
    has_slot: bool,
) -> Result<Option<Replication>, Failure> {
    let connecting = async {
        // If the connection is needed, it is opened again and any error is reported then.
        let made = if has_slot {
            Replication::connect_for(&context.connector).await.ok()
        } else {
            None
        };
        context.telemetry.awaits(Awaited::Offsets);
        Ok(made)
    };
    let (replication, stored) = tokio::try_join!(connecting, store.load())?;
    if stored.is_some() {
        learned.has_loaded_offset = true;
    } else if learned.has_loaded_offset || learned.stored.is_some() {
        context.losses.raise_lost_offset();
    }
    context.telemetry.awaits(Awaited::Postgres);
    Ok(replication)
}

/// Initializes the state that later offsets store.
fn continue_from(context: &Context, store: &mut OffsetStore, facts: &StartupFacts) {
    let connector = &context.connector;
    let loaded = facts
        .lineage
        .stored
        .as_ref()
        .and_then(|stored| stored.position);
    if let Some(lsn) = facts
        .offset()
        .filter(|lsn| Some(*lsn) < loaded.map(ResumePoint::lsn))
    {
        info!(%lsn, "rewinding the offset, because the WAL after this LSN may be another server's");
    }
    let horizon = context.observers.horizon.clone();
    horizon.reset(facts.horizon.clone(), facts.offset());
    store.start_from(
        &facts.lineage,
        context.ownership.clone(),
        &connector.publication.name,
        horizon,
        &context.losses,
    );
    store
        .wal_evidence()
        .reset(wal_evidence_to_keep(facts, connector));
    upgrade_listing(store, &context.ownership);
}

/// Plans the start. Fails if the plan is to stop.
pub(super) async fn plan(
    context: &Context,
    learned: &Learned,
    session: &Session,
    facts: &StartupFacts,
) -> Result<Plan, Failure> {
    let connector = &context.connector;
    let request = Request {
        connector,
        policy: policy(context, learned),
        command: context.recover_once,
        is_dry_run: false,
    };
    let late_tables = context.late_tables(connector, facts.server.version);
    let plan = plan_with_probes(session, facts, &request, &late_tables).await?;
    let Start::Decided(Decision::Stop(failure)) = plan.start else {
        return Ok(plan);
    };
    if facts.slot.is_none()
        && let Some(service) = Server::new(session).service().await
        && let Some(risk) = service.slot_risk(&connector.slot.name)
    {
        return Err(failure.caused_by(risk.within("possible cause")));
    }
    Err(failure)
}

pub(super) fn policy(context: &Context, learned: &Learned) -> Policy {
    Policy {
        starting: !learned.has_streamed,
        ..Policy::of(&context.connector)
    }
}
