//! Lets a first start wait for its table (`table.wait.enabled`).
//!
//! An outbox connector creates its slot before the table if a publication can cover that from its creation on.
//! Otherwise a snapshot follows in every `snapshot.mode`, which is why the wait is stored. Migrations build a
//! table in steps, so the wait lasts until the table also has its columns, key, privileges and publication.
//!
//! The wait does not last until every entry of the lists has a table. A connector also waits at a restart if all its
//! tables were dropped. With change events, each table that is created after the connector was registered gets an
//! incremental snapshot.

pub(in crate::publish) mod deleted_rows;
mod dropped;
mod early_slot;

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::wait::combine_failures;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::config::{SnapshotMode, SourceConnector, Worker};
use crate::observability::Awaited;
use crate::offset::{OffsetStore, TableWait};
use crate::postgres::{ServerIdentity, Session};
use crate::publish::context::{Context, Learned};
use crate::publish::key_refusals::JudgedTables;
use crate::publish::table_findings::TableFindings;
use crate::records::route_table;
use crate::source::{
    Catalog, Preflight, ReplicationSlot, Server, SetupLock, find_table_wait, has_waited_for_tables,
    merge_problems, release_provisional_publication, state_at_registration,
};
use crate::start::slot_owner;
pub(in crate::publish) use dropped::{
    DroppedTables, are_stored_tables_dropped, wait_for_new_tables,
};
use early_slot::SlotKeeper;

/// How often to look for changes in the catalog. Without an early slot, rows that are deleted meanwhile are
/// lost, so it is short.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often to check the tables although the catalog's version is unchanged. That version does not cover
/// roles, for example.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a registration waits for the setup lock. Its request has 9 s in all.
const REGISTRATION_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Stores which tables precede a connector that is being registered. The client may run its
/// migrations right after the response, and so before the connector's first attempt.
///
/// `began` is notified if the migrations may run before Kafka has the wait. The setup lock keeps the connector
/// from starting until then.
pub(crate) async fn register_table_wait(
    worker: &Worker,
    connector: &SourceConnector,
    began: oneshot::Sender<()>,
) -> Result<(), Failure> {
    let session = Session::open(&connector.database, "validation").await?;
    let server = Server::new(&session).identify(&connector.database).await?;
    if let Some(wait) = state_at_registration(&session, connector, &server).await? {
        let locking = acquire_setup_lock(&session, connector);
        let Ok(lock) = timeout(REGISTRATION_LOCK_TIMEOUT, locking).await else {
            return Err(Failure::retriable(format!(
                "another process is setting up slot \"{}\"; register the connector again",
                connector.slot.name
            )));
        };
        let lock = lock?;
        // Other modes take their snapshot even if the wait cannot be stored.
        if connector.snapshot.mode != SnapshotMode::NoData {
            let _ = began.send(());
        }
        store_wait(worker, connector, &session, lock, &wait).await?;
    }
    Ok(())
}

/// Fails the attempt, so that the wait resumes, if the tables have got a problem since the preflight. One
/// migration wakes all waiting connectors, and another one may have created the publication without them.
pub(in crate::publish) async fn verify_tables(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    match table_problem(session, connector).await? {
        Some(problem) => Err(Failure::of(Class::Retriable, problem).coded(LogCode::TableMissing)),
        None => Ok(()),
    }
}

/// Returns once the tables can be published, or at once if this start is not one that waits.
pub(super) async fn wait_if_needed(
    context: &Context,
    learned: &mut Learned,
    session: &Session,
) -> Result<(), Failure> {
    if learned.dropped_tables == DroppedTables::Awaited {
        return dropped::wait(context, session).await;
    }
    learned.dropped_tables = DroppedTables::None;
    let connector = &context.connector;
    let may_wait =
        connector.waits_for_table && !learned.has_streamed && context.recover_once.is_none();
    if !may_wait {
        return Ok(());
    }
    let server = Server::new(session).identify(&connector.database).await?;
    if learned.unstored_wait.is_none() {
        learned.unstored_wait = find_table_wait(session, connector, &server).await?;
    }
    let slot = ReplicationSlot::of(session, connector).state().await?;
    let is_active = slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
    if is_active && learned.unstored_wait.is_none() {
        return Ok(());
    }
    release_provisional_publication(session, connector).await?;
    // This fails for a problem of the server, before anything is stored.
    let problem = match table_problem(session, connector).await {
        // With a slot, the preflight check decides.
        Err(_) if slot.is_some() && learned.unstored_wait.is_none() => return Ok(()),
        problem => problem?,
    };
    if problem.is_none() && learned.unstored_wait.is_none() {
        return Ok(());
    }
    context.telemetry.awaits(Awaited::Offsets);
    slot_owner::read_and_verify(&context.worker, connector, session).await?;
    // A registration that is still storing its wait holds this lock.
    let lock = acquire_setup_lock(session, connector).await?;
    let stored = match &learned.unstored_wait {
        Some(wait) => store_wait(&context.worker, connector, session, lock, wait).await?,
        None => {
            lock.release().await?;
            load_wait(context).await?
        }
    };
    learned.unstored_wait = None;
    context.telemetry.awaits(Awaited::Postgres);
    if !has_waited_for_tables(session, connector, &server, stored).await? {
        return Ok(());
    }
    Box::pin(poll_tables(context, session, &server)).await
}

/// Reports the problem of the tables until it is solved, or another instance streams from the slot.
async fn poll_tables(
    context: &Context,
    session: &Session,
    server: &ServerIdentity,
) -> Result<(), Failure> {
    let connector = &context.connector;
    let mut slot_keeper = SlotKeeper::start(context, session, server).await?;
    loop {
        let version = CatalogVersion::read(session, connector).await?;
        // Without a table, an active slot is only being created or advanced.
        if !version.oids.is_empty() && is_slot_active(session, connector).await? {
            break;
        }
        release_provisional_publication(session, connector).await?;
        let Some(problem) = table_problem(session, connector).await? else {
            break;
        };
        if version.oids.is_empty() {
            slot_keeper.maintain().await?;
        }
        report_wait(context, &problem);
        version.wait_for_change(session).await?;
    }
    context.telemetry.has_table();
    info!("the wait for a table has ended");
    Ok(())
}

fn report_wait(context: &Context, problem: &Diagnostic) {
    let waiting = "waiting for a table that can be published (table.wait.enabled)";
    context
        .telemetry
        .waits_for_table(problem.clone().within(waiting));
}

/// The catalog's version for the selected tables. It is read before they are checked, so that a change
/// during the check leads to another check.
struct CatalogVersion {
    oids: Vec<Oid>,
    version: String,
}

impl CatalogVersion {
    async fn read(session: &Session, connector: &SourceConnector) -> Result<Self, Failure> {
        let catalog = Catalog::new(session);
        let tables = catalog.selected_tables(&connector.tables).await?;
        let oids = Vec::from_iter(tables.iter().map(|table| table.oid));
        let version = catalog.version(oids.iter().copied()).await?;
        Ok(Self { oids, version })
    }

    /// Returns once the version has changed, or after [`CHECK_INTERVAL`].
    async fn wait_for_change(&self, session: &Session) -> Result<(), Failure> {
        let catalog = Catalog::new(session);
        let due = Instant::now() + CHECK_INTERVAL;
        while Instant::now() < due
            && catalog.version(self.oids.iter().copied()).await? == self.version
        {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

async fn is_slot_active(session: &Session, connector: &SourceConnector) -> Result<bool, Failure> {
    let slot = ReplicationSlot::of(session, connector).state().await?;
    Ok(slot.is_some_and(|slot| slot.active_pid.is_some()))
}

/// Why the tables cannot be published yet. A problem that no migration solves is an error.
pub(in crate::publish) async fn table_problem(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Option<Diagnostic>, Failure> {
    let found = Preflight::table_problems(session, connector, route_table).await;
    let mut problems = found.map_err(combine_failures)?;
    let findings = TableFindings::read(Catalog::new(session), connector).await?;
    problems.extend(findings.incomplete_keys.into_iter().map(Diagnostic::from));
    let judged = Box::pin(JudgedTables::read(Catalog::new(session), connector)).await?;
    problems.extend(judged.refusals.iter().map(Failure::diagnostic));
    if problems.is_empty() {
        match Box::pin(crate::mark::verify_tables(session, connector)).await {
            Err(failure) if failure.class() == Class::Config => problems.push(failure.diagnostic()),
            verified => verified?,
        }
    }
    Ok(merge_problems(problems))
}

async fn acquire_setup_lock(
    session: &Session,
    connector: &SourceConnector,
) -> Result<SetupLock, Failure> {
    loop {
        if let Some(lock) = SetupLock::try_acquire(session, &connector.slot.name).await? {
            return Ok(lock);
        }
        #[cfg(debug_assertions)]
        crate::common::pause::at("table_wait_lock_busy").await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the wait that is stored afterwards; `None` if the connector has an offset instead.
async fn store_wait(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
    lock: SetupLock,
    wait: &TableWait,
) -> Result<Option<TableWait>, Failure> {
    let store = OffsetStore::open_or_create(worker, connector).await?;
    // The lock and the inactive slot prove that no other instance is storing an offset.
    let stored = if is_slot_active(session, connector).await? {
        None
    } else {
        store.begin_table_wait(wait.clone()).await?
    };
    lock.release().await?;
    Ok(stored)
}

async fn load_wait(context: &Context) -> Result<Option<TableWait>, Failure> {
    match OffsetStore::open_if_exists(&context.worker, &context.connector).await? {
        Some(store) => store.read_table_wait().await,
        None => Ok(None),
    }
}
