//! Recognizes a copy of an excluded table by the names of its columns.

use std::collections::BTreeMap;

use crate::common::error::Failure;
use crate::common::hash::fnv1a;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::source::catalog::Catalog;

/// The order of the `columns` does not count.
pub(super) fn hash_of_columns<'c>(columns: impl Iterator<Item = &'c String>) -> u32 {
    let mut names: Vec<&str> = columns.map(String::as_str).collect();
    names.sort_unstable();
    fnv1a(names.join("\0").as_bytes())
}

/// Returns an excluded table for each [`hash_of_columns`] that one has. Partitions do not count, because their
/// published siblings have the same columns, and one that was detached or dropped looks like a new table.
pub(super) async fn read_excluded_columns(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<BTreeMap<u32, TableName>, Failure> {
    let filter = &connector.tables;
    let mut excluded = BTreeMap::new();
    if connector.change_events.is_none()
        || (filter.tables.exclude.is_empty() && filter.schemas.exclude.is_empty())
    {
        return Ok(excluded);
    }
    let mut tables = catalog.names_without_partitions().await?;
    tables.retain(|name, _| filter.excludes(name));
    let oids: Vec<Oid> = tables.values().copied().collect();
    let columns = catalog.column_names(&oids).await?;
    for (name, oid) in tables {
        if let Some(names) = columns.get(&oid).filter(|names| !names.is_empty()) {
            excluded.insert(hash_of_columns(names.iter()), name);
        }
    }
    Ok(excluded)
}
