//! Looks in the catalog for tables whose change events share a topic by accident.

use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::records::shared_topics;
use crate::source::Catalog;

/// The warnings for all selected tables.
pub(super) async fn find_shared_topics(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Vec<String>, Failure> {
    if connector.change_events.is_none() {
        return Ok(Vec::new());
    }
    let catalog = Catalog::new(session);
    let filter = &connector.tables;
    let via_root = catalog.publication_of(connector).await?.via_root;
    let tables = catalog.selected_tables(filter).await?;
    // A child by `INHERITS` that only its parent selects has no change events.
    let names = tables
        .iter()
        .filter(|table| table.listed_parent.is_none())
        .flat_map(|table| table.selected_senders(filter, via_root))
        .map(|sender| &sender.name)
        .filter(|(schema, table)| !connector.reads_only_signals(schema, table));
    Ok(shared_topics(connector, names))
}
