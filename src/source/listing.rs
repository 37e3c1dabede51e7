//! Lists the catalog for a running connector, whose selection includes its renamed tables.

use super::Inventory;
use super::catalog::{Catalog, CatalogListing};
use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::offset::OwnTables;
use crate::postgres::{ReadTransaction, Session, sqlstate};

const ATTEMPT: &str = "read tables from the catalog";

/// How often a listing starts over because an object was dropped while it was read.
const MAX_RESTARTS: usize = 3;

/// Lists all tables and describes the selected ones, in one snapshot. No other task may use `session` meanwhile.
pub(crate) async fn list_catalog(
    session: &Session,
    connector: &SourceConnector,
    known: &OwnTables,
) -> Result<CatalogListing, Failure> {
    let mut restarts = Restarts::default();
    loop {
        match Box::pin(try_to_list(session, connector, known)).await {
            Err(failure) if restarts.allow(&failure) => {}
            result => return result,
        }
    }
}

async fn try_to_list(
    session: &Session,
    connector: &SourceConnector,
    known: &OwnTables,
) -> Result<CatalogListing, Failure> {
    let transaction = ReadTransaction::begin(session, ATTEMPT).await?;
    let mut listing = CatalogListing::read(session, connector).await?;
    let inventory = Inventory::of(Catalog::listed(session, &listing), connector, known).await?;
    let mut filter = connector.tables.clone();
    filter.renamed = inventory.renamed;
    listing.describe(session, &filter).await?;
    transaction.end(ATTEMPT).await?;
    Ok(listing)
}

/// Counts how often a transaction that describes tables has started over.
#[derive(Default)]
pub(super) struct Restarts(usize);

impl Restarts {
    /// `pg_get_expr` bypasses the snapshot. It fails with these codes if a column's default names a function, a type
    /// or an enum label that was dropped since.
    pub(super) fn allow(&mut self, failure: &Failure) -> bool {
        self.0 += 1;
        self.0 <= MAX_RESTARTS && matches!(sqlstate(failure), Some("XX000" | "22P03"))
    }
}
