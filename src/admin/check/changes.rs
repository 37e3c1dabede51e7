//! The part of `walpost check` that examines the tables of change events.

use std::collections::BTreeSet;

use super::snapshot::check_snapshot_size;
use crate::common::check_result::{Checks, Subject};
use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::publish::{change_senders, change_tables, find_surprises};
use crate::records::fixed_change_topic;
use crate::source::{Catalog, LastListing};

/// Returns the topics of the change events.
pub(super) async fn check_change_events(
    session: &Session,
    connector: &SourceConnector,
    earlier: &LastListing,
    checks: &mut Checks,
) -> Result<BTreeSet<String>, Failure> {
    let catalog = Catalog::new(session);
    let selected = change_tables(catalog, connector, earlier).await?;
    let storage = catalog.storage(selected.oids_with_partitions()).await?;
    for (_, outcome) in find_surprises(catalog, connector, &selected, &storage).await? {
        checks.add(Subject::Records, outcome);
    }
    check_snapshot_size(session, connector, &selected, &storage, checks).await?;
    Ok(selected
        .tables
        .iter()
        .flat_map(|table| change_senders(connector, table, &selected.publication))
        .map(|sender| sender.configured_name(&connector.tables))
        .filter_map(|name| fixed_change_topic(connector, &name))
        .collect())
}
