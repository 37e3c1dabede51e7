//! Lets a command judge waiting events as the next start would: with the start's own guards, and with the state of
//! the stored offset. Nothing is stored.

use std::sync::Arc;

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::offset::{OffsetStore, Ownership};
use crate::postgres::Session;
use crate::publish::hiding_entries::verify_entries;
use crate::publish::incremental::{detached_partitions, stored_listing, upgrade_listing};
use crate::publish::ownership::follow_renames;
use crate::publish::pipeline::columns::UnusableColumns;
use crate::publish::pipeline::guards::{GuardedStart, Guards};
use crate::records::{Item, Poison, RecordBuilder, route_table};
use crate::source::row::{Details, Event, Relation};
use crate::source::tables::StreamedCauses;
use crate::source::{Catalog, CatalogListing, ResolvedTable};
use crate::start::StartupFacts;

pub(crate) struct Rehearsal {
    /// The connector with the current names of its tables.
    pub(crate) connector: Arc<SourceConnector>,
    pub(crate) ownership: Ownership,
    store: Arc<OffsetStore>,
    guards: Guards,
    columns: UnusableColumns,
}

impl Rehearsal {
    /// Fails if the guards would stop the start.
    pub(crate) async fn start(
        session: &Session,
        connector: &SourceConnector,
        facts: &StartupFacts,
    ) -> Result<Self, Failure> {
        let configured = Arc::new(connector.following(Vec::new()));
        let ownership = Ownership::default();
        let store = OffsetStore::detached(&configured, &facts.lineage, ownership.clone());
        let store = Arc::new(store);
        upgrade_listing(&store, &ownership);
        let listing = CatalogListing::read(session, &configured).await?;
        let catalog = Catalog::listed(session, &listing);
        let known = ownership.all();
        let (connector, _) = follow_renames(catalog, &configured, &known, &ownership).await?;
        verify_entries(catalog, &connector, &stored_listing(&store)).await?;
        let start = GuardedStart {
            configured: &configured,
            connector: &connector,
            facts,
            store: &store,
            log: None,
            is_reconnect: false,
        };
        let guards = Box::pin(Guards::start(catalog, start)).await?;
        Ok(Self {
            connector: Arc::new(connector),
            ownership,
            store,
            guards,
            columns: UnusableColumns::new(configured),
        })
    }

    /// The OIDs of the selected tables that a snapshot would leave out.
    pub(crate) async fn withheld_tables(&self, session: &Session) -> Result<Vec<Oid>, Failure> {
        let mut oids = detached_partitions(&self.store);
        if self.connector.change_events.is_some() {
            let listing = stored_listing(&self.store);
            let losses = listing.losses(session, &self.connector, route_table);
            oids.extend(losses.await?.iter().map(|loss| loss.sender));
        }
        Ok(oids)
    }

    /// Takes a table's new layout.
    pub(crate) async fn bind(
        &mut self,
        session: &Session,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        self.columns.bind(relation, table);
        self.guards.bind(session, relation, table).await
    }

    /// Whether an event of the slot would be published. Fails if the connector would stop at it.
    pub(crate) fn admits(
        &mut self,
        event: &Event<'_>,
        details: &Details<'_>,
        builder: &mut RecordBuilder,
    ) -> Result<bool, Failure> {
        if let Event::Commit(point) | Event::Idle(point) = event {
            self.guards.advance(point.lsn());
        }
        self.guards
            .admits(event, details, &mut StreamedCauses::default(), builder)
    }

    /// The error for a poison event that stops the connector whatever `errors.tolerance` is.
    pub(crate) fn intolerable(&self, item: &Item<'_>, poison: &Poison) -> Option<Failure> {
        self.columns
            .is_at_fault(item, poison)
            .then(|| self.columns.failure(item, poison.clone()))
    }
}
