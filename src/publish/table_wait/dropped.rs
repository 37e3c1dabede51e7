//! Lets a connector that has a slot wait for its dropped tables, which an ORM may be recreating.
//!
//! The attempt that finds no table first delivers what the slot has of the old ones. The next attempt
//! waits. Slot and offset are kept, so the new table is treated as if it had appeared beside the stream.

use tracing::info;

use super::{CatalogVersion, report_wait};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::publish::context::Context;
use crate::publish::startup::combine_failures;
use crate::records::route_table;
use crate::source::{LastListing, Preflight};

/// How far a connector has got with the absence of all its tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::publish) enum DroppedTables {
    /// A table exists, or the connector does not wait for one.
    None,
    /// The attempt delivers the slot's backlog, and then fails.
    Draining,
    Awaited,
}

impl DroppedTables {
    pub(in crate::publish) fn find(context: &Context, preflight: &Preflight) -> Self {
        let may_wait = context.connector.waits_for_table && context.recover_once.is_none();
        if may_wait && preflight.has_lost_all_tables() {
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
            &format!("{problem}; the slot is kept, and retains WAL"),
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
