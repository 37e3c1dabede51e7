//! From nothing to the point where an attempt knows what to do: connections, checks, the decision.

use std::sync::Arc;

use tracing::warn;

use super::attempt::open_producer;
use super::claim::{Claim, Claimed, Turn, pause};
use super::heartbeat::HeartbeatTask;
use super::ownership;
use super::supervisor::Context;
use super::transfer::Transfer;
use crate::config::{OffsetStorage, SourceConnector};
use crate::control::Seat;
use crate::error::{Class, Failure};
use crate::lsn::{Lsn, ResumePoint};
use crate::observability::Awaited;
use crate::offset::{
    Decision, OffsetIdentity, OffsetStore, OwnTables, Policy, ServerFacts, SlotFacts,
    SnapshotState, StoredOffset, decide, verify_takeover,
};
use crate::postgres::{ServerIdentity, Session};
use crate::source::{Foreign, Preflight, Replication, SetupLock, SlotState};

/// Everything an attempt starts from.
pub(super) struct Ready {
    /// The connector with its tables as they are called today.
    pub(super) connector: Arc<SourceConnector>,
    pub(super) session: Session,
    pub(super) store: Arc<OffsetStore>,
    pub(super) heartbeat: HeartbeatTask,
    pub(super) transfer: Transfer,
    /// Keeps other instances out until the stream does.
    pub(super) lock: Option<SetupLock>,
    /// A connection for the stream, where one was made beside the rest.
    pub(super) replication: Option<Replication>,
    /// What the catalog no longer has, and how far the rows reach that may have been written before.
    pub(super) outdated: Option<(Lsn, Failure)>,
    /// What rows of other tables mean.
    pub(super) foreign: Foreign,
    pub(super) server: ServerIdentity,
    /// See [`Claim::seat`].
    pub(super) seat: Option<Seat>,
}

/// Connects, checks and decides; waits as a standby while another process holds the slot.
/// `None`: a stop was asked for meanwhile.
pub(super) async fn prepare(context: &mut Context) -> Result<Option<(Ready, Decision)>, Failure> {
    context.renew_access();
    if !context.has_worked {
        crate::registry::verify_access(&context.configured.routing.converters).await?;
    }
    let session = Session::connect(&context.configured.database, "setup").await?;
    // Everything else of the attempt goes to the same server.
    context.connector = Arc::new(context.configured.at(session.host()));
    let context = &*context;
    let connector = &context.connector;
    context.monitor.chosen(connector);
    let (preflight, mut store) = check(context, &session).await?;
    let (mut turn, mut claim) = (Turn::new(context), Claim::default());
    let (decision, seen) = loop {
        let slot = session.slot(&connector.slot.name).await?;
        let held = slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
        let absent = slot.is_none();
        match claim.lay(context, &session, held).await? {
            Claimed::LookAgain => continue,
            Claimed::Taken => turn.queue(),
            Claimed::Settled => {
                match look(context, &session, &mut store, slot, &preflight.identity).await? {
                    // Another instance may have made the slot and stored a position since we looked for it.
                    (Decision::Stop(_), _)
                        if absent && session.slot(&connector.slot.name).await?.is_some() =>
                    {
                        continue;
                    }
                    (Decision::Stop(failure), _) if absent => {
                        return Err(with_slot_risk(failure, &session, connector).await);
                    }
                    (Decision::Stop(failure), _) => return Err(failure),
                    (Decision::Wait { holder }, _) => turn.stand_by(&session, holder).await?,
                    (Decision::Create { .. } | Decision::SnapshotAgain { .. }, _)
                        if claim.lock.is_none() =>
                    {
                        // Until the stream runs the slot itself keeps nobody out: a lock does, so that
                        // two instances do not both read the existing rows.
                        claim.lock = session.lock_setup(&connector.slot.name).await?;
                        if claim.lock.is_some() {
                            continue;
                        }
                        turn.queue();
                    }
                    decided => break decided,
                }
            }
        }
        if pause(context).await {
            return Ok(None);
        }
    };
    let producer = match claim.producer {
        Some(producer) => producer,
        None => open_producer(context)?,
    };
    let (ownership, telemetry) = (&context.ownership, &context.telemetry);
    let following = ownership::follow(&session, connector, ownership, telemetry).await?;
    turn.come();
    if connector.slot.failover && seen.failover == Some(false) {
        stays_behind(&connector.slot.name);
    }
    let store = Arc::new(store);
    let ready = Ready {
        heartbeat: HeartbeatTask::start(context, &session),
        session,
        connector: Arc::new(following),
        transfer: Transfer::new(context, producer, Arc::clone(&store)),
        store,
        lock: claim.lock,
        replication: seen.replication.filter(|_| decision.streams()),
        foreign: preflight.foreign(),
        outdated: (!preflight.outdated.is_empty())
            .then(|| (seen.server.wal_position, all_at_once(preflight.outdated))),
        server: seen.server,
        seat: claim.seat,
    };
    Ok(Some((ready, decision)))
}

/// Adds the likely reason for a missing slot.
async fn with_slot_risk(
    failure: Failure,
    session: &Session,
    connector: &SourceConnector,
) -> Failure {
    let service = session.service().await;
    match service.and_then(|service| service.slot_risk(&connector.slot.name)) {
        Some(risk) => failure.caused_by(format!("possible cause: {risk}")),
        None => failure,
    }
}

/// Checks what is there, and opens the store.
async fn check(context: &Context, session: &Session) -> Result<(Preflight, OffsetStore), Failure> {
    let connector = &context.connector;
    let checking = async {
        let preflight = ownership::preflight(session, &context.worker, connector).await;
        context.telemetry.awaits(Awaited::Offsets);
        preflight.map_err(all_at_once)
    };
    let opening = OffsetStore::open(&context.worker, connector);
    let (preflight, opened) = if context.has_worked {
        tokio::try_join!(checking, async { Ok(opening.await) })?
    } else {
        // A start that the file spoils must leave nothing behind, no offsets topic either.
        (checking.await?, opening.await)
    };
    let store = opened.map_err(|failure| {
        let slot = preflight.slot.clone();
        unless_lost(failure, slot, &preflight.identity, &policy(context))
    })?;
    if matches!(context.worker.offsets, OffsetStorage::Topic(_))
        && crate::kafka::authenticate_alike(&context.worker.client, &connector.delivery.producer)
    {
        context.kafka_authenticated.set(true);
    }
    context.telemetry.awaits(Awaited::Postgres);
    Ok((preflight, store))
}

fn policy(context: &Context) -> Policy {
    Policy {
        starting: !context.has_worked,
        ..Policy::of(&context.connector)
    }
}

/// What a decision was made on.
struct Seen {
    server: ServerIdentity,
    /// Whether the slot follows a fail-over, where it says so.
    failover: Option<bool>,
    /// A connection for the stream, made beside the rest.
    replication: Option<Replication>,
}

/// Decides by what slot, server and store say now.
async fn look(
    context: &Context,
    session: &Session,
    store: &mut OffsetStore,
    slot: Option<SlotState>,
    known: &ServerIdentity,
) -> Result<(Decision, Seen), Failure> {
    let connector = &context.connector;
    let held = slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
    // Whoever holds the slot also moves the stored position: read it only once it is ours.
    let (stored, mut replication) = match &slot {
        Some(_) if held => (None, None),
        None => {
            context.telemetry.awaits(Awaited::Offsets);
            (store.load().await?, None)
        }
        Some(_) => {
            let connecting = async {
                let made = Replication::connect_for(connector).await;
                context.telemetry.awaits(Awaited::Offsets);
                // Why it failed is heard when it is tried again, if it is needed at all.
                Ok(made.ok())
            };
            tokio::try_join!(store.load(), connecting)?
        }
    };
    context.telemetry.awaits(Awaited::Postgres);
    let server = match &mut replication {
        Some(replication) => replication.identify(session).await?,
        // A standby comes here ten times a second, and decides nothing by the WAL position.
        None if held => known.clone(),
        None => session.identify_source(&connector.database).await?,
    };
    // A promotion while we wait starts a new timeline.
    store.identify(identity(connector, &server));
    store.recall(context.ownership.clone(), stored.as_ref());
    if server.in_recovery && !held {
        not_promoted(&server, slot.as_ref(), stored.as_ref())?;
    }
    verify_takeover(connector, stored.as_ref(), slot.is_some() && !held)?;
    let seen = Seen {
        failover: slot.as_ref().and_then(|slot| slot.failover),
        replication,
        server,
    };
    let mut facts = server_facts(&seen.server);
    facts.past_timelines = past_timelines(connector, &seen.server, stored.as_ref()).await?;
    let slot = slot.map(slot_facts);
    let decision = decide(stored.as_ref(), slot.as_ref(), &facts, &policy(context));
    Ok((decision, seen))
}

/// Kafka may be away for long. A slot that the server has given up does not come back meanwhile, so
/// that is said although the stored position cannot be read.
fn unless_lost(
    failure: Failure,
    slot: Option<SlotState>,
    server: &ServerIdentity,
    policy: &Policy,
) -> Failure {
    let Some(slot) = slot.map(slot_facts).filter(SlotFacts::is_invalidated) else {
        return failure;
    };
    // The slot was told nothing but stored positions.
    let stored = slot.confirmed.map(|at| StoredOffset {
        position: Some(ResumePoint::slot_start(at)),
        partial: None,
        identity: None,
        snapshot: SnapshotState::None,
        tables: OwnTables::new(),
    });
    match decide(stored.as_ref(), Some(&slot), &server_facts(server), policy) {
        Decision::Stop(gap) => gap.caused_by(failure),
        _ => failure,
    }
}

/// The slot was made before `slot.failover` was set, which only says how it is made.
fn stays_behind(slot: &str) {
    warn!(
        slot,
        "slot.failover is set, but the slot was created without it and will not survive a failover; \
         stop the connector and run ALTER_REPLICATION_SLOT {slot} (FAILOVER true) on a replication \
         connection"
    );
}

/// The server's history, where it was promoted since the position was stored.
pub(crate) async fn past_timelines(
    connector: &SourceConnector,
    server: &ServerIdentity,
    stored: Option<&StoredOffset>,
) -> Result<Vec<(u32, Lsn)>, Failure> {
    let before = stored.and_then(|stored| stored.identity.as_ref());
    if before.is_none_or(|before| before.timeline >= server.timeline) {
        return Ok(Vec::new());
    }
    let mut replication = Replication::connect(&connector.database).await?;
    let past = replication.past_timelines(server.timeline).await;
    replication.close().await;
    Ok(past)
}

/// During a switch-over a name can lead to a standby for a while. What is missing there is no gap:
/// it comes with the promotion, or with the primary. A standby with a slot of its own may serve us.
pub(crate) fn not_promoted(
    server: &ServerIdentity,
    slot: Option<&SlotState>,
    stored: Option<&StoredOffset>,
) -> Result<(), Failure> {
    let ahead = stored
        .and_then(|stored| stored.position)
        .is_some_and(|at| at.lsn() > server.wal_position);
    let lacks = if slot.is_some_and(|slot| slot.synced) {
        "its copy of the slot is not usable before promotion"
    } else if slot.is_none() && stored.is_some() {
        "it has no copy of the slot"
    } else if ahead {
        "it has not replayed the stored offset"
    } else {
        return Ok(());
    };
    Err(Failure::retriable(format!(
        "the server is a standby at {}, and {lacks}; waiting until it is promoted or \
         database.hostname leads to the primary",
        server.wal_position
    )))
}

/// A refused login is a mistake in the file only until the connector has worked once, and only if the
/// file still says the same: a standby may have waited for days.
pub(super) fn first_time_only(context: &Context, failure: Failure) -> Failure {
    let was_accepted = context.kafka_authenticated.get() && failure.is_about_kafka_authentication();
    if context.has_worked || was_accepted || context.access.may_differ_from(&context.logins) {
        failure.once_worked()
    } else {
        failure
    }
}

/// Who writes the stored position, so that another cluster's is recognised.
pub(crate) fn identity(connector: &SourceConnector, server: &ServerIdentity) -> OffsetIdentity {
    OffsetIdentity {
        system_id: server.system_id.clone(),
        timeline: server.timeline,
        slot: connector.slot.name.clone(),
        database: server.database.clone(),
    }
}

/// Several findings as one failure, so that all are read at once. Waiting helps only when it
/// helps with all of them, so the first class that is not retriable counts.
pub(super) fn all_at_once(mut failures: Vec<Failure>) -> Failure {
    let about_access = failures
        .iter()
        .filter(|failure| failure.class() != Class::Retriable)
        .all(Failure::is_about_access);
    if failures.len() == 1
        && let Some(only) = failures.pop()
    {
        return only;
    }
    let class = failures
        .iter()
        .map(Failure::class)
        .find(|class| *class != Class::Retriable)
        .unwrap_or(Class::Retriable);
    let texts: Vec<String> = failures.iter().map(ToString::to_string).collect();
    let failure = Failure::new(
        class,
        format!("{} problems: {}", texts.len(), texts.join("; ")),
    );
    match about_access {
        true => failure.about_access(),
        false => failure,
    }
}

/// What the start-up decision needs of the server.
pub(crate) fn server_facts(server: &ServerIdentity) -> ServerFacts {
    ServerFacts {
        system_id: server.system_id.clone(),
        timeline: server.timeline,
        database: server.database.clone(),
        wal_position: server.wal_position,
        past_timelines: Vec::new(),
    }
}

/// What the start-up decision needs of the slot.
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
