//! Tracks renamed outbox tables across restarts, until the configuration has their new names.

use tracing::{info, warn};

use super::startup::identity;
use crate::common::error::Failure;
use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::kafka::ReadEnd;
use crate::observability::Telemetry;
use crate::offset::{ModeMismatch, OffsetStore, Ownership};
use crate::outbox::route_table;
use crate::postgres::Session;
use crate::source::{Inventory, Preflight, Server};

/// Updates `ownership` from the catalog and logs renamed tables. Returns the connector with the
/// current table names.
pub(super) async fn track_renames(
    session: &Session,
    connector: &SourceConnector,
    ownership: &Ownership,
    telemetry: &Telemetry,
) -> Result<SourceConnector, Failure> {
    let known = ownership.all();
    let (found, ordinary, until) = Inventory::read_with_kinds(session, connector, &known).await?;
    ownership.add_unpartitioned(ordinary);
    ownership.settle(&known, found.own, found.former, until);
    telemetry.renamed_tables(found.renamed.len());
    for (schema, table) in &found.given_up {
        info!(
            schema,
            table,
            "table.include.list no longer matches a table: its rows are skipped, \
             including those still in the slot"
        );
    }
    for table in &found.renamed {
        if ownership.warn_of(table.oid) {
            warn!(
                before = %format_args!("{}.{}", table.before.0, table.before.1),
                now = %format_args!("{}.{}", table.now.0, table.now.1),
                "a table was renamed; its rows are still published: put the new name into \
                 table.include.list, or remove the table from the publication if it is no longer wanted"
            );
        }
    }
    Ok(connector.following(found.renamed))
}

/// Returns the connector with the current names of the tables in its stored offset. Changes
/// nothing, so it can run outside the connector.
pub(crate) async fn resolve_stored_renames(
    session: &Session,
    worker: &Worker,
    connector: &SourceConnector,
    end: ReadEnd,
) -> Result<SourceConnector, Failure> {
    let Some(mut store) = OffsetStore::open_if_exists(worker, connector).await? else {
        return Ok(connector.clone());
    };
    store.read_to(end);
    let stored = store.load().await?;
    let ownership = Ownership::default();
    store.identify(identity(
        connector,
        &Server::new(session).identify(&connector.database).await?,
    ));
    store.recall(ownership.clone(), stored.as_ref());
    let (found, _) = Inventory::read(session, connector, &ownership.all()).await?;
    Ok(connector.following(found.renamed))
}

/// Runs the preflight check. If it finds problems, repeats it with the current names of renamed
/// tables.
pub(super) async fn preflight(
    session: &Session,
    worker: &Worker,
    connector: &SourceConnector,
) -> Result<Preflight, Vec<Failure>> {
    let mut found = Preflight::for_run(session, connector, route_table).await;
    // A killed predecessor is not fenced yet, and its open transaction would block the full read.
    for end in [ReadEnd::LastStableOffset, ReadEnd::HighWatermark] {
        if matches!(&found, Ok(preflight) if preflight.outdated.is_empty()) {
            break;
        }
        // Without the stored offset, the findings stand; startup reports the error if it needs the offset.
        let following = match resolve_stored_renames(session, worker, connector, end).await {
            Ok(following) => following,
            // The tables of one mode rarely pass the checks of the other.
            Err(failure) if failure.is_caused_by::<ModeMismatch>() => return Err(vec![failure]),
            Err(_) => break,
        };
        if !following.tables.renamed.is_empty() {
            found = Preflight::for_run(session, &following, route_table).await;
        }
    }
    found
}
