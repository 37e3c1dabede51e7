//! Tracks renamed outbox tables across restarts, until the configuration has their new names.

use tracing::info;

use super::database_reset::DatabaseReset;
use super::incremental::{stored_listing, upgrade_listing};
use super::tasks::publication::TableLog;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::common::table::TableName;
use crate::config::{SourceConnector, Worker};
use crate::kafka::ReadEnd;
use crate::observability::{Awaited, Telemetry};
use crate::offset::{ModeMismatch, OffsetStore, OwnTables, Ownership};
use crate::postgres::Session;
use crate::records::route_table;
use crate::source::{
    Catalog, Deselected, Inventory, LastListing, Preflight, ReplicationSlot, Server,
    follow_outboxes,
};
use crate::start::location;

/// Updates `ownership` from the catalog and logs renamed tables. Returns the connector with the
/// current table names. `known` is what `ownership` had before the catalog was listed.
pub(super) async fn track_renames(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    known: &OwnTables,
    ownership: &Ownership,
    telemetry: &Telemetry,
) -> Result<SourceConnector, Failure> {
    let (following, found) = follow_renames(catalog, connector, known, ownership).await?;
    telemetry.renamed_tables(following.tables.renamed.len());
    for TableName { schema, table } in &found.given_up {
        info!(
            schema,
            table,
            "table.include.list no longer matches a table: its rows are skipped, \
             including those still in the slot"
        );
    }
    for table in &found.renamed {
        if ownership.warn_of(table.oid) && following.tables.renamed.contains(table) {
            warn!(
                LogCode::TableRenamed,
                before = %table.before,
                now = %table.now,
                "a table was renamed; its rows are still published: put the new name into \
                 table.include.list, or, once nothing writes to it, remove the table from the publication, which \
                 loses any later events"
            );
        }
    }
    Ok(following)
}

/// [`track_renames`] without its reports. Also returns what the catalog has shown.
pub(super) async fn follow_renames(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    known: &OwnTables,
    ownership: &Ownership,
) -> Result<(SourceConnector, Inventory), Failure> {
    let (found, ordinary, until) = Inventory::read_with_kinds(catalog, connector, known).await?;
    ownership.add_unpartitioned(ordinary);
    ownership.settle(known, found.own.clone(), found.former.clone(), until);
    let following = follow_outboxes(connector, route_table, found.renamed.clone());
    Ok((following, found))
}

/// Reports the tables whose change events have ended with a rename. Returns the problems among them.
pub(super) async fn report_deselected(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    known: &OwnTables,
    log: &TableLog,
) -> Result<Vec<String>, Failure> {
    if connector.change_events.is_none() {
        return Ok(Vec::new());
    }
    let inventory = Inventory::of(catalog, connector, known).await?;
    let found = Deselected::find(connector, route_table, &inventory);
    for text in &found.warnings {
        log.warn_once(LogCode::TableRenamed, text);
    }
    Ok(found.problems)
}

/// Returns the connector with the current names of the tables in its stored offset, and that offset's
/// listing. Changes nothing, so it can run outside the connector.
pub(crate) async fn recall_tables(
    session: &Session,
    worker: &Worker,
    connector: &SourceConnector,
    end: ReadEnd,
) -> Result<(SourceConnector, LastListing), Failure> {
    let Some(mut store) = load_store(worker, connector, end).await? else {
        return Ok((connector.clone(), LastListing::of_first_start()));
    };
    let server = Server::new(session).identify(&connector.database).await?;
    let slot = ReplicationSlot::of(session, connector).state().await?;
    let here = location(connector, slot.as_ref(), &server);
    let offsets = store.loaded_at(here);
    let ownership = Ownership::default();
    store.continue_from(&offsets.lineage(connector), ownership.clone());
    upgrade_listing(&store, &ownership);
    let (found, _) = Inventory::read(session, connector, &ownership.all()).await?;
    let following = follow_outboxes(connector, route_table, found.renamed);
    Ok((following, stored_listing(&store)))
}

async fn load_store(
    worker: &Worker,
    connector: &SourceConnector,
    end: ReadEnd,
) -> Result<Option<OffsetStore>, Failure> {
    let Some(mut store) = OffsetStore::open_if_exists(worker, connector).await? else {
        return Ok(None);
    };
    store.read_to(end);
    store.load().await?;
    Ok(Some(store))
}

/// Runs the preflight check. If it finds problems, repeats it with the current names of renamed
/// tables, and with the stored restrictions.
///
/// If that offset is unavailable, a connector that `has_streamed`, or that would continue, gets the retriable
/// error instead of findings that the offset may refute.
pub(super) async fn preflight(
    session: &Session,
    worker: &Worker,
    connector: &SourceConnector,
    has_streamed: bool,
    telemetry: Option<&Telemetry>,
) -> Result<Preflight, Vec<Failure>> {
    let unlisted = LastListing::default();
    let mut found = Preflight::for_run(session, connector, route_table, &unlisted).await;
    // A killed predecessor is not fenced yet, and its open transaction would block the full read.
    for end in [ReadEnd::LastStableOffset, ReadEnd::HighWatermark] {
        if Preflight::failures(&found).is_empty() {
            break;
        }
        if let Some(telemetry) = telemetry {
            telemetry.awaits(Awaited::Offsets);
        }
        let recalled = recall_tables(session, worker, connector, end).await;
        if let Some(telemetry) = telemetry {
            telemetry.awaits(Awaited::Postgres);
        }
        let (following, earlier) = match recalled {
            Ok(recalled) => recalled,
            // The tables of one mode rarely pass the checks of the other.
            Err(failure) if failure.is_caused_by::<ModeMismatch>() => return Err(vec![failure]),
            Err(failure)
                if failure.class() == Class::Retriable && (has_streamed || found.is_ok()) =>
            {
                return Err(vec![failure]);
            }
            // The findings stand, so that an outage hides no mistake of a new connector.
            Err(_) => return found,
        };
        if !following.tables.renamed.is_empty()
            || earlier.has_restrictions()
            || !earlier.partitions.is_empty()
        {
            found = Preflight::for_run(session, &following, route_table, &earlier).await;
        }
    }
    if !Preflight::failures(&found).is_empty()
        && let Some(reset) = DatabaseReset::find(session, worker, connector).await
        && let Some(problem) = reset.explain(Preflight::failures(&found))
        && let Ok(Some(store)) = load_store(worker, connector, ReadEnd::HighWatermark).await
        && store.loaded().is_some()
    {
        match &mut found {
            Ok(preflight) => preflight.outdated = vec![problem],
            Err(failures) => *failures = vec![problem],
        }
    }
    found
}
