//! Finds out whether the table lists select new tables that `column.include.list` leaves without columns.

use super::NEW_NAME;
use crate::config::{Pattern, SourceConnector};
use crate::source::catalog::CatalogNames;

/// Whether a table without a column in `column.include.list` stops the connector.
pub(super) fn stops_at_unlisted_tables(connector: &SourceConnector) -> bool {
    let has_list = !connector.routing.columns.filter.include.is_empty();
    has_list && connector.routing.columns.mismatch.fails && connector.change_events.is_some()
}

/// For such a connector, returns a warning if the first row of a new table would stop it.
pub(super) fn include_list_warning(
    connector: &SourceConnector,
    catalog: &CatalogNames,
) -> Option<String> {
    selects_unlisted_tables(connector, catalog).then(|| {
        String::from(
            "the table lists also select new tables, whose columns are not in column.include.list; the key is \
             always published, so the first row of a new table stops the connector; name each table in \
             table.include.list, or use column.exclude.list"
        )
    })
}

/// Tries a new table in each schema, and copies of each table under a longer name and in a new schema.
pub(super) fn selects_unlisted_tables(connector: &SourceConnector, catalog: &CatalogNames) -> bool {
    let listed = &connector.tables.tables.include;
    let is_open = |it: &&Pattern| it.as_str().contains(['*', '+', '{']);
    let open = Vec::from_iter(listed.iter().filter(is_open));
    let is_unlisted = |schema: &str, table: &str, columns: &[String]| {
        let label = format!("{schema}.{table}");
        let filter = &connector.routing.columns.filter;
        (listed.is_empty() || open.iter().any(|it| it.matches(&label)))
            && connector.tables.names(schema, table)
            && !columns
                .iter()
                .any(|it| filter.takes(&format!("{label}.{it}")))
    };
    let is_system = |schema: &str| schema.starts_with("pg_") || schema == "information_schema";
    let mut schemas = catalog.schemas.iter().filter(|it| !is_system(it));
    schemas.any(|schema| is_unlisted(schema, NEW_NAME, &[NEW_NAME.to_owned()]))
        || catalog.tables.iter().any(|((schema, table), columns)| {
            is_unlisted(schema, &format!("{table}0"), columns)
                || is_unlisted(&format!("{schema}0"), table, columns)
        })
}
