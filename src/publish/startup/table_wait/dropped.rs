//! Lets a connector that has a slot wait for its dropped tables, which an ORM may be recreating.
//!
//! The attempt that finds no table first delivers what the slot has of the old ones. The next attempt
//! waits. Slot and offset are kept, so the new table is treated as if it had appeared beside the stream.

use tracing::info;

use super::{CatalogVersion, report_wait, table_problem};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::observability::Awaited;
use crate::offset::is_complete;
use crate::postgres::Session;
use crate::publish::combine_failures;
use crate::publish::context::Context;
use crate::records::route_table;
use crate::source::{Catalog, LastListing, Preflight, ReplicationSlot};
use crate::start::StartupFacts;

/// How far a connector has got with the absence of all its tables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::publish) enum DroppedTables {
    /// A table exists, or the connector does not wait for one.
    #[default]
    None,
    /// The attempt delivers the slot's backlog, and then fails.
    Draining,
    Awaited,
}

impl DroppedTables {
    pub(in crate::publish) fn find(context: &Context, preflight: &Preflight) -> Self {
        if may_wait(context) && preflight.has_lost_all_tables() {
            Self::Draining
        } else {
            Self::None
        }
    }

    /// Whether `failure` leads to a wait instead of ending the connector.
    pub(in crate::publish) fn waits_after(self, failure: &Failure) -> bool {
        self == Self::Draining && failure.code() == LogCode::TableMissing
    }
}

fn may_wait(context: &Context) -> bool {
    context.connector.waits_for_table && context.recover_once.is_none()
}

/// Waits if the `preflight` check has only found new tables that cannot be published yet, as after a
/// restart during the wait. Returns whether it has waited.
pub(in crate::publish) async fn wait_for_new_tables(
    context: &Context,
    session: &Session,
    preflight: Result<&Preflight, &Failure>,
) -> Result<bool, Failure> {
    let has_problem = match preflight {
        Ok(found) => !found.outdated.is_empty() && !found.has_lost_all_tables(),
        Err(failure) => failure.class() == Class::Config,
    };
    let connector = &context.connector;
    // No migration solves a problem of the server, for which `table_problem` fails.
    if !has_problem || !may_wait(context) || table_problem(session, connector).await.is_err() {
        return Ok(false);
    }
    let slot = ReplicationSlot::of(session, connector).state().await?;
    if slot.is_none() || problem(session, connector).await?.is_none() {
        return Ok(false);
    }
    let facts = StartupFacts::read(&context.worker, connector, session).await?;
    let waits = are_stored_tables_dropped(session, &facts).await?;
    if waits {
        context.telemetry.awaits(Awaited::Postgres);
        wait(context, session).await?;
    }
    Ok(waits)
}

/// Whether the slot exists, but none of the tables in the stored offset. Debezium's offset and that of an
/// unfinished snapshot prove nothing.
pub(in crate::publish) async fn are_stored_tables_dropped(
    session: &Session,
    facts: &StartupFacts,
) -> Result<bool, Failure> {
    let Some(stored) = facts.stored_in_this_database() else {
        return Ok(false);
    };
    if facts.slot.is_none() || facts.has_unfinished_snapshot() || !is_complete(&stored.tables) {
        return Ok(false);
    }
    let tables = Catalog::new(session).all_tables().await?;
    Ok(!tables.iter().any(|it| stored.tables.contains_key(&it.oid)))
}

/// Returns once a start would pass its preflight check. An active slot does not end the wait, because
/// its holder may only be draining it too.
pub(super) async fn wait(context: &Context, session: &Session) -> Result<(), Failure> {
    loop {
        let version = CatalogVersion::read(session, &context.connector).await?;
        let Some(problem) = problem(session, &context.connector).await? else {
            break;
        };
        report_wait(
            context,
            &problem
                .diagnostic()
                .detail("Meanwhile, the slot is kept, and retains WAL."),
        );
        version.wait_for_change(session).await?;
    }
    // The new table is not in the publication yet.
    context.telemetry.set_capturing(false);
    context.telemetry.has_table();
    info!("the wait for a table has ended");
    Ok(())
}

async fn problem(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Option<Failure>, Failure> {
    let unlisted = LastListing::default();
    let failure = match Preflight::for_run(session, connector, route_table, &unlisted).await {
        Ok(preflight) if preflight.outdated.is_empty() => return Ok(None),
        Ok(preflight) => combine_failures(preflight.outdated),
        Err(failures) => combine_failures(failures),
    };
    match failure.class() {
        Class::Config => Ok(Some(failure)),
        _ => Err(failure),
    }
}
