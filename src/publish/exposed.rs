//! Looks in the catalog for columns that would be published although a rule means to hide them.

use std::collections::{BTreeSet, HashSet};

use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::records::exposed_columns;
use crate::source::{Catalog, ResolvedTable, RuleNames, expected_relation};

/// The warnings for all selected tables.
pub(crate) async fn find_exposed_columns(
    session: &Session,
    connector: &SourceConnector,
) -> Result<BTreeSet<String>, Failure> {
    let mut warnings = BTreeSet::new();
    if !connector.routing.columns.can_hide() {
        return Ok(warnings);
    }
    let catalog = Catalog::new(session);
    let filter = &connector.tables;
    let publication = catalog.publication_of(connector).await?;
    let mut tables = catalog.selected_tables(filter).await?;
    tables.retain(|table| !connector.reads_only_signals(&table.name.0, &table.name.1));
    for table in tables {
        // Partitions usually have the same rules.
        let mut seen = HashSet::new();
        for sender in table.selected_senders(filter, publication.via_root) {
            let relation = expected_relation(&table, &sender.configured_name(filter), &publication);
            let names = RuleNames::of(sender, filter);
            let rules = names.rules(connector, &relation);
            if rules.iter().any(|rule| rule.hidden_as.is_some()) && seen.insert(rules) {
                let resolved =
                    ResolvedTable::read_as(session, connector, &relation, &names).await?;
                warnings.extend(exposed_columns(connector, &relation, &resolved));
            }
        }
    }
    Ok(warnings)
}
