//! The warnings of `walpost check` about records, for the log of a start, because many users never run `check`.
//!
//! Those of `table_findings` are not here, because the periodic check of the publication logs them.

use std::collections::HashMap;

use tracing::info;

use super::surprises::{change_tables, find_surprises};
use crate::common::check_result::Outcome;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::postgres::is_lock_conflict;
use crate::source::{Catalog, LastListing};

pub(super) async fn record_warnings(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    earlier: &LastListing,
) -> Result<Vec<(LogCode, Diagnostic)>, Failure> {
    let mut warnings = Vec::new();
    if connector.change_events.is_none() {
        return Ok(warnings);
    }
    let selected = change_tables(catalog, connector, earlier).await?;
    let storage = match catalog.storage(selected.oids_with_partitions()).await {
        // A migration of one table must not hold up the events of the others.
        Err(failure) if is_lock_conflict(&failure) => {
            info!("a table is locked, so this start does not look for TOAST values");
            HashMap::new()
        }
        storage => storage?,
    };
    for (code, outcome) in find_surprises(catalog, connector, &selected, &storage).await? {
        if let Outcome::Warning(warning) = outcome {
            warnings.push((code, warning));
        }
    }
    Ok(warnings)
}
