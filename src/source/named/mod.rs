//! Compares what a connector's properties name with the catalog, so that a typo is not silent.

mod correction;
mod hiding;
mod new_tables;
#[cfg(test)]
mod tests;
mod unmatched;

use super::catalog::Catalog;
use crate::common::error::Failure;
use crate::config::SourceConnector;
pub(crate) use hiding::EntryTest;
use new_tables::{include_list_warning, stops_at_unlisted_tables};
pub(crate) use unmatched::unmatched_entries;

/// Stands for a table or column that does not exist yet. Only a wildcard matches it.
const NEW_NAME: &str = "q7_new_z";

/// Returns the warnings for the unmatched entries that hide nothing, and the warning for an include list that lacks
/// new tables.
pub(crate) async fn name_warnings(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<(Vec<String>, Option<String>), Failure> {
    if !stops_at_unlisted_tables(connector) {
        let unmatched = unmatched_entries(catalog, connector, |_| true).await?;
        return Ok((unmatched, None));
    }
    let names = catalog.names(true).await?;
    let include_list = include_list_warning(connector, &names);
    let entries = unmatched::checked_entries(connector, |_| true);
    let unmatched = unmatched::warnings(&entries, &connector.tables, names);
    Ok((unmatched, include_list))
}

/// Returns only the warning of [`name_warnings`] for an include list that lacks new tables.
pub(crate) async fn new_tables_warning(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<Option<String>, Failure> {
    if !stops_at_unlisted_tables(connector) {
        return Ok(None);
    }
    Ok(include_list_warning(connector, &catalog.names(true).await?))
}
