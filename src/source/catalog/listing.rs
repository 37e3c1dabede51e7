//! The tables and publications as they were read once, for all consumers of one check or verification run.

use std::collections::{BTreeSet, HashMap};

use super::{Catalog, Publication, Selection, Table};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::{SourceConnector, TableFilter};
use crate::postgres::Session;

/// [`Catalog::listed`] answers from this what it has, and queries the rest.
#[derive(Debug, Clone)]
pub(crate) struct CatalogListing {
    /// All tables of the database, also foreign ones. None is described.
    pub(super) tables: Vec<Table>,
    /// The selected tables, by OID.
    pub(super) described: HashMap<Oid, Table>,
    publications: Vec<Publication>,
    /// The name of the publication, if only one was read.
    only_publication: Option<String>,
    version: Option<String>,
}

impl CatalogListing {
    /// Lists the tables, and describes none.
    pub(crate) async fn read(
        session: &Session,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let catalog = Catalog::new(session);
        // Only the checks of change events need the other publications, which may be large.
        let is_outbox = connector.change_events.is_none();
        let only_publication = is_outbox.then(|| connector.publication.name.clone());
        let publications = catalog.publications(only_publication.as_deref()).await?;
        Ok(Self {
            tables: catalog.all_tables_with_foreign().await?,
            described: HashMap::new(),
            publications,
            only_publication,
            version: None,
        })
    }

    /// Describes the tables that `filter` selects, and notes the catalog's version. This must have the snapshot of
    /// [`Self::read`].
    pub(in crate::source) async fn describe(
        &mut self,
        session: &Session,
        filter: &TableFilter,
    ) -> Result<(), Failure> {
        let selection = Selection::new(filter, &self.tables);
        let tables = Catalog::new(session).tables(&selection.tables).await?;
        self.described = tables.into_iter().map(|it| (it.oid, it)).collect();
        self.version = Some(self.read_version(session).await?);
        Ok(())
    }

    /// Whether the catalog's [version](Catalog::version) is still that of the listing.
    pub(crate) async fn is_current(&self, session: &Session) -> Result<bool, Failure> {
        match &self.version {
            Some(version) => Ok(*version == self.read_version(session).await?),
            None => Ok(false),
        }
    }

    async fn read_version(&self, session: &Session) -> Result<String, Failure> {
        let parts = self.described.values().flat_map(Table::with_partitions);
        let oids = BTreeSet::from_iter(parts.map(|table| table.oid));
        Catalog::new(session).version(oids.into_iter()).await
    }

    /// All publications, or the one of this name. `None` if the listing has not read that.
    pub(super) fn publications(&self, name: Option<&str>) -> Option<Vec<Publication>> {
        if self.only_publication.is_some() && self.only_publication.as_deref() != name {
            return None;
        }
        let publications = self.publications.iter();
        let wanted = publications.filter(|it| name.is_none_or(|name| it.name == name));
        Some(wanted.cloned().collect())
    }
}
