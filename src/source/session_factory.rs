//! Sessions for a source's background work.

use std::sync::Arc;

use super::{Catalog, CatalogListing, Inventory, list_catalog};
use crate::common::error::Failure;
use crate::config::{SourceConnector, Worker};
use crate::offset::Ownership;
use crate::outbound::credentials::CredentialSource;
use crate::postgres::Session;

/// Opens sessions for background work, which outlasts credential rotations and table renames.
pub(crate) struct SessionFactory {
    pub(crate) worker: Arc<Worker>,
    pub(crate) credentials: Arc<CredentialSource>,
    pub(crate) ownership: Ownership,
}

impl SessionFactory {
    /// A session with the server that `pinned` names, and that connector with the current credentials
    /// and table names.
    pub(crate) async fn connect(
        &self,
        pinned: &Arc<SourceConnector>,
        purpose: &str,
    ) -> Result<(Session, SourceConnector), Failure> {
        let (session, connector) = self.open(pinned, purpose).await?;
        let connector = self.with_current_names(&session, connector).await?;
        Ok((session, connector))
    }

    /// Gives the connector from [`Self::open`] the current table names.
    pub(super) async fn with_current_names(
        &self,
        session: &Session,
        connector: SourceConnector,
    ) -> Result<SourceConnector, Failure> {
        let (inventory, _) = Inventory::read(session, &connector, &self.ownership.all()).await?;
        Ok(connector.following(inventory.renamed))
    }

    /// [`Self::connect`] for work that also needs the selected tables, with the listing that has shown their names.
    pub(crate) async fn connect_and_list(
        &self,
        pinned: &Arc<SourceConnector>,
        purpose: &str,
    ) -> Result<(Session, SourceConnector, CatalogListing), Failure> {
        let (session, connector) = self.open(pinned, purpose).await?;
        let known = self.ownership.all();
        let listing = list_catalog(&session, &connector, &known).await?;
        let catalog = Catalog::listed(&session, &listing);
        let inventory = Inventory::of(catalog, &connector, &known).await?;
        Ok((session, connector.following(inventory.renamed), listing))
    }

    /// [`Self::connect`] with the table names of `pinned`.
    pub(super) async fn open(
        &self,
        pinned: &Arc<SourceConnector>,
        purpose: &str,
    ) -> Result<(Session, SourceConnector), Failure> {
        let (_, connector) = self.with_credentials(pinned);
        let session = Session::open(&connector.database, purpose).await?;
        Ok((session, connector))
    }

    /// The worker and the `pinned` connector with the current credentials.
    pub(crate) fn with_credentials(
        &self,
        pinned: &Arc<SourceConnector>,
    ) -> (Arc<Worker>, SourceConnector) {
        let mut worker = Arc::clone(&self.worker);
        let mut connector = Arc::clone(pinned);
        self.credentials
            .now()
            .apply_to_source(&mut worker, &mut connector);
        let connector = SourceConnector {
            database: self.credentials.database(&pinned.database),
            ..Arc::unwrap_or_clone(connector)
        };
        (worker, connector)
    }
}
