//! Carries out the start of an attempt, which the module `start` plans. [`start`] shows the phases.

mod act;
mod catch_up;
mod claim;
pub(super) mod close_gap;
mod decide;
mod open_stream;
pub(super) mod probes;
mod slot_creation;
mod slot_replay;
pub(super) mod snapshot;
mod snapshot_gap;
mod source_time;
pub(super) mod stop_advice;
pub(super) mod table_wait;
pub(super) mod wait;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::Instant;

use super::attempt::open_producer;
use super::context::{Context, Learned};
use super::hiding_entries::{follow_entries, verify_entries};
use super::incremental::stored_listing;
use super::observers::EventObserver;
use super::pipeline::Pipeline;
use super::pipeline::guards::{GuardedStart, Guards};
use super::stream::RunningStream;
use super::tasks::AttemptTasks;
use super::unseen_columns::continued_omission;
use super::{Recovered, ownership, possible_loss};
use crate::common::control::SlotPermit;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::config::{NamedEntry, SourceConnector};
use crate::observability::ConcernKind;
use crate::offset::{ExistingRowsLoss, OffsetStore, PossibleLoss};
use crate::postgres::{Session, identifier};
use crate::source::{Catalog, CatalogListing, Foreign, Replication, SetupLock, unmatched_entries};
use crate::start::slot_owner::OwnerWarning;
use crate::start::{Plan, StartupFacts, slot_without_offset};
use crate::verify::outbox::horizon::HorizonSampler;
use claim::Claim;
use wait::{Opened, combine_failures};

/// Where a start has led.
pub(super) enum Started<'c> {
    Streaming(Box<RunningStream<'c>>),
    /// A shutdown was requested, or nothing is left to do. `Some` is the result of `walpost recover`.
    Finished(Option<Box<Recovered>>),
}

/// Waits, claims the slot, gathers the facts, plans, acts, starts the periodic tasks, and streams.
///
/// Sets `has_begun_setup` before it creates a slot or publishes rows, from when on it is the active instance.
pub(super) async fn start<'c>(
    context: &'c mut Context,
    learned: &'c mut Learned,
    has_begun_setup: &AtomicBool,
) -> Result<Started<'c>, Failure> {
    let mut opened = Box::pin(wait::for_tables(context, learned)).await?;
    let mut claim = Claim::new(context);
    // A standby stays in this loop.
    let (facts, plan) = loop {
        let slot = claim.acquire(learned, &opened.session).await?;
        let facts = decide::gather(context, learned, &mut opened, &mut claim, slot).await?;
        // Another instance's first records would look like a gap, because its offset has not been read.
        let policy = decide::policy(context, learned);
        if claim.lock.is_none()
            && slot_without_offset(&facts, &context.connector, &policy).is_some()
        {
            claim.lock_or_wait(&opened.session).await?;
            continue;
        }
        let plan = decide::plan(context, learned, &opened.session, &facts).await?;
        if claim.allows(&plan, &facts, &opened.session).await? {
            break (facts, plan);
        }
    };
    let omission = continued_omission(&opened.session, &context.connector, &facts);
    if let Some(warning) = Box::pin(omission).await? {
        // Everything that a start checks and builds depends on this setting.
        drop((claim, opened));
        context.table_log.warn_once(LogCode::ColumnOmitted, warning);
        Arc::make_mut(&mut context.configured)
            .routing
            .values
            .include_unknown = Some(false);
        return Box::pin(start(context, learned, has_begun_setup)).await;
    }
    let mut ready = Prepared::new(context, learned, opened, claim, facts, &plan).await?;
    let configured = std::mem::replace(&mut context.connector, Arc::clone(&ready.connector));

    if plan.slot.needs_setup_lock() || !plan.start.streams() {
        has_begun_setup.store(true, Ordering::Relaxed);
    }
    let began = Instant::now();
    let Some(next) = Box::pin(act::set_up(context, learned, &mut ready, plan)).await? else {
        return Ok(Started::Finished(None));
    };
    // The publication and the slot exist now. A snapshot can take hours, so the tasks do not wait for it.
    let tasks = AttemptTasks::start(context, configured, &ready, began);
    match Box::pin(next.publish_rows(context, learned, &mut ready)).await? {
        ControlFlow::Continue(from) => {
            open_stream::open(context, learned, ready, tasks, from).await
        }
        ControlFlow::Break(recovered) => Ok(Started::Finished(recovered)),
    }
}

/// What an attempt has once it may act on its plan.
pub(super) struct Prepared {
    /// The connector with the current names of its tables.
    pub(super) connector: Arc<SourceConnector>,
    /// The facts on which the plan is based.
    pub(super) facts: StartupFacts,
    pub(super) session: Session,
    pub(super) store: Arc<OffsetStore>,
    pub(super) pipeline: Pipeline,
    sampler: HorizonSampler,
    /// See [`Claim`].
    lock: Option<SetupLock>,
    permit: Option<SlotPermit>,
    replication: Option<Replication>,
    /// If the catalog no longer matches the configuration: the LSN up to which earlier rows may
    /// exist, and the error to stop with there.
    outdated: Option<(Lsn, Failure)>,
    /// How to handle rows of other tables.
    foreign: Foreign,
}

impl Prepared {
    async fn new(
        context: &Context,
        learned: &mut Learned,
        opened: Opened,
        claim: Claim<'_>,
        facts: StartupFacts,
        plan: &Plan,
    ) -> Result<Self, Failure> {
        let producer = match claim.producer {
            Some(producer) => producer,
            None => open_producer(context, learned)?,
        };
        let listing = CatalogListing::read(&opened.session, &context.connector).await?;
        let catalog = Catalog::listed(&opened.session, &listing);
        let store = Arc::new(opened.store);
        let connector = Arc::new(look_up_names(context, learned, catalog, &store).await?);
        let start = GuardedStart {
            configured: &context.connector,
            connector: &connector,
            facts: &facts,
            store: &store,
            log: Some(context.table_log.clone()),
            is_reconnect: learned.has_streamed,
        };
        let guards = Box::pin(Guards::start(catalog, start)).await?;
        context
            .telemetry
            .set_concerns(ConcernKind::Undecided, guards.undecided.clone());
        claim.wait.stop_waiting();
        record_plan(context, &store, &facts, plan);
        let late_tables = context.late_tables(&connector, facts.server.version);
        let observer = EventObserver::new(context, late_tables.clone());
        let pipeline = Pipeline::new(
            context,
            learned,
            producer,
            Arc::clone(&store),
            guards,
            observer,
        );
        let preflight = opened.preflight;
        Ok(Self {
            connector,
            session: opened.session,
            pipeline,
            sampler: HorizonSampler::new(late_tables),
            store,
            lock: claim.lock,
            permit: claim.permit,
            replication: claim.replication,
            foreign: preflight.foreign(),
            outdated: (!preflight.outdated.is_empty()).then(|| {
                (
                    facts.server.wal_position,
                    combine_failures(preflight.outdated),
                )
            }),
            facts,
        })
    }

    /// Opens a replication connection and verifies that it reaches the server of the facts. Behind a proxy, one
    /// address can lead to several servers.
    async fn connect_replication(&self) -> Result<Replication, Failure> {
        let mut replication = Replication::connect_for(&self.connector).await?;
        replication.expect(&self.facts.server).await?;
        Ok(replication)
    }
}

/// Returns the connector with the current names of its tables, and warns of entries that match nothing. Fails if such
/// an entry is meant to hide something.
async fn look_up_names(
    context: &Context,
    learned: &mut Learned,
    catalog: Catalog<'_>,
    store: &OffsetStore,
) -> Result<SourceConnector, Failure> {
    let Context {
        connector,
        ownership,
        telemetry,
        ..
    } = context;
    let known = ownership.all();
    let following =
        ownership::track_renames(catalog, connector, &known, ownership, telemetry).await?;
    if !learned.has_looked_up_names {
        verify_entries(catalog, &following, &stored_listing(store)).await?;
        let unmatched = unmatched_entries(catalog, &following, |entry: &NamedEntry| {
            !(entry.may_be_old && learned.has_loaded_offset)
        });
        for text in unmatched.await? {
            context.table_log.warn_once(LogCode::NameUnmatched, &text);
        }
        learned.has_looked_up_names = true;
    }
    follow_entries(catalog, &following, store, telemetry).await?;
    Ok(following)
}

/// Logs the warnings of the start, and adds its possible losses to the next offset.
fn record_plan(context: &Context, store: &OffsetStore, facts: &StartupFacts, plan: &Plan) {
    facts.owner_warnings.iter().for_each(OwnerWarning::log);
    if plan.raises_gap_loss {
        possible_loss::raise(store, PossibleLoss::Gap);
    }
    if let Some(loss) = plan.existing_rows_loss {
        possible_loss::raise_existing_rows(store, loss);
    }
    if facts.stored_existing_rows_loss() == Some(ExistingRowsLoss::UnknownRules) {
        // A repair reads the checksum of this start's rules from the offset, also if the database is idle.
        store.write_requests().add();
    }
    let slot = &context.connector.slot;
    if slot.failover && facts.slot.as_ref().and_then(|state| state.failover) == Some(false) {
        warn_slot_lacks_failover(&slot.name);
    }
}

/// Warns that the slot was created without `slot.failover`, which only applies at creation.
fn warn_slot_lacks_failover(slot: &str) {
    let warning = Diagnostic::new(
        "slot.failover is set, but the slot was created without it and will not survive a failover",
    )
    .step(Step::sql(
        "Stop the connector, and run this on a replication connection (replication=database)",
        format!(
            "ALTER_REPLICATION_SLOT {} (FAILOVER true)",
            identifier(slot)
        ),
    ));
    warn!(
        LogCode::SlotLacksFailover,
        slot,
        message = warning.as_field()
    );
}
