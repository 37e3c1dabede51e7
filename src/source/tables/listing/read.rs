//! Reads a listing in one transaction, and interprets its rows after that transaction has ended.
//!
//! The transaction locks no table of the application: it would keep each lock until its end, which could deadlock a
//! migration and fill the server's lock table. It also runs nothing but the queries, because `CREATE INDEX
//! CONCURRENTLY` waits for its snapshot.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::attached::AttachedPartitions;
use super::definition::{DefinitionRows, ShapeOf, TableDefinition};
use super::key::usable_key;
use super::origin::{Additions, Origin, read_origins};
use super::partitioned::PartitionedTable;
use super::{CapturedTable, CapturedTables, Exposure};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::offset::OwnTables;
use crate::postgres::{ReadTransaction, Session};
use crate::source::catalog::{Catalog, CatalogListing, Publication, Selection, Table};
use crate::source::change_events::publication::{takes_every_table, widening_step};
use crate::source::listing::Restarts;
use crate::source::tables::detached::UnpublishedTable;
use crate::source::tables::known::options::PublicationOptions;
use crate::source::tables::known::tally::UpdateTally;
use crate::source::tables::restrictions::{RestrictionRows, Restrictions};
use crate::source::{Inventory, RouteTable, TableRouting, follow_outboxes, is_change_table};

const ATTEMPT: &str = "look for new tables";

const NEWEST_OID: &str =
    "SELECT max(oid)::bigint FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't'";

/// Lists the captured tables, without the signal table, whose rows are no data. No other task may use `session`
/// meanwhile.
pub(crate) async fn captured_tables(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
    shape_of: ShapeOf,
) -> Result<CapturedTables, Failure> {
    list_tables(session, connector, routing, shape_of, None).await
}

/// What a running connector knows of its tables before it lists them.
pub(crate) struct StreamTables<'a> {
    /// Those of them that were renamed stay selected, if they are outboxes.
    pub(crate) own: OwnTables,
    /// An earlier listing, which is used if the catalog has not changed since.
    pub(crate) checked: Option<&'a CatalogListing>,
}

/// [`captured_tables`], with the table names that the `stream` uses if there is one.
pub(crate) async fn list_tables(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
    shape_of: ShapeOf,
    stream: Option<&StreamTables<'_>>,
) -> Result<CapturedTables, Failure> {
    let mut restarts = Restarts::default();
    let (mut rows, connector) = loop {
        match Box::pin(CatalogRows::read(session, connector, routing, stream)).await {
            Err(failure) if restarts.allow(&failure) => {}
            result => break result?,
        }
    };
    rows.attached.complete(session).await?;
    rows.into_listing(&connector, routing, shape_of)
}

/// The results of all queries of a listing.
struct CatalogRows {
    newest_oid: Oid,
    publication: Publication,
    tally: Option<UpdateTally>,
    selection: Selection,
    selected: Vec<Table>,
    senders: Senders,
    partitioned: Vec<PartitionedTable>,
    restrictions: RestrictionRows,
    origins: HashMap<Oid, Origin>,
    definitions: DefinitionRows,
    attached: AttachedPartitions,
}

impl CatalogRows {
    /// Also returns the connector with the table names of the `stream`.
    async fn read(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
        stream: Option<&StreamTables<'_>>,
    ) -> Result<(Self, Box<SourceConnector>), Failure> {
        // Before the snapshot, so that the count has no update that the listing lacks.
        let update_count = Catalog::new(session).update_count().await?;
        let transaction = ReadTransaction::begin(session, ATTEMPT).await?;
        let newest_oid = session.row(ATTEMPT, NEWEST_OID).await?;
        let fresh;
        let listing = if let Some(checked) = stream.and_then(|it| it.checked)
            && checked.is_current(session).await?
        {
            checked
        } else {
            fresh = CatalogListing::read(session, connector).await?;
            &fresh
        };
        let catalog = Catalog::listed(session, listing);
        let following = Box::new(match stream {
            Some(stream) => {
                let inventory = Inventory::of(catalog, connector, &stream.own).await?;
                follow_outboxes(connector, routing, inventory.renamed)
            }
            None => connector.clone(),
        });
        let connector = &*following;
        let publication = catalog.publication_of(connector).await?;
        let publication_rows = catalog.publication_rows(&publication.name).await?;
        let (selection, selected) = catalog.own_tables(&connector.tables).await?;
        let senders = Senders::read(catalog, connector, &publication, &selected).await?;
        #[cfg(debug_assertions)]
        crate::common::pause::at("listing_has_read_names").await;
        let rows = Self {
            partitioned: PartitionedTable::read(catalog, &publication, &selected).await?,
            restrictions: RestrictionRows::read(catalog, connector, &selected).await?,
            origins: read_origins(catalog, &publication, &senders.tables).await?,
            definitions: DefinitionRows::read(catalog, &senders.tables).await?,
            attached: AttachedPartitions::read(session, &publication, &senders.tables).await?,
            tally: update_count
                .zip(publication_rows)
                .map(|(count, rows)| UpdateTally {
                    count,
                    rows,
                    is_pending: false,
                }),
            newest_oid,
            publication,
            selection,
            selected,
            senders,
        };
        transaction.end(ATTEMPT).await?;
        Ok((rows, following))
    }

    fn into_listing(
        self,
        connector: &SourceConnector,
        routing: RouteTable,
        shape_of: ShapeOf,
    ) -> Result<CapturedTables, Failure> {
        let publication = &self.publication;
        let senders = &self.senders.tables;
        let selected = (&self.selection, &self.selected[..], &senders[..]);
        let restrictions = Restrictions::new(
            &self.restrictions,
            connector,
            routing,
            selected,
            publication,
        )?;
        let definitions = self.definitions.definitions(
            connector,
            shape_of,
            publication,
            &restrictions,
            senders,
        )?;
        let type_members = self.definitions.type_members(&definitions);
        let tables = senders.iter().zip(definitions);
        let tables = tables
            .filter_map(|(table, definition)| self.table(connector, routing, table, definition));
        Ok(CapturedTables {
            tables: tables.collect(),
            unpublished_roots: self.unpublished_roots(connector),
            published_since: self.published_since(),
            newest_oid: self.newest_oid,
            restrictions,
            type_members,
            partitioned: self.partitioned,
            attached: self.attached,
            unpublished: self.senders.unpublished,
            takes_every_table: takes_every_table(connector, publication),
            has_all_changes: publication.inserts && publication.updates && publication.deletes,
            widening_step: widening_step(connector, publication),
            options: (!publication.name.is_empty())
                .then(|| PublicationOptions::of(publication, connector)),
            tally: self.tally,
        })
    }

    fn unpublished_roots(&self, connector: &SourceConnector) -> Vec<UnpublishedTable> {
        let tables = self.selected.iter();
        tables
            .filter_map(|it| UnpublishedTable::of(it, &self.publication, &connector.tables))
            .collect()
    }

    fn published_since(&self) -> BTreeMap<Oid, Oid> {
        let additions = Additions::of(&self.publication);
        let tables = self.senders.tables.iter();
        tables
            .filter(|table| table.ancestors.is_empty())
            .map(|table| {
                (
                    table.oid,
                    additions
                        .find(table)
                        .map_or(Oid::INVALID, |member| member.oid),
                )
            })
            .collect()
    }

    fn table(
        &self,
        connector: &SourceConnector,
        routing: RouteTable,
        table: &Table,
        definition: TableDefinition,
    ) -> Option<CapturedTable> {
        let origin = |table: &Table| self.origins.get(&table.oid).cloned();
        let name = table.configured_name(&connector.tables);
        let selected = self.senders.roots.get(&table.oid).unwrap_or(&name);
        let rows = table.published_as(false).into_iter().map(|leaf| leaf.rows);
        // Before Postgres 14, a table that was never analyzed has 0 rows instead of -1.
        let fewest = if table.server_major < 14 { 1.0 } else { 0.0 };
        let key = usable_key(table, &self.publication);
        Some(CapturedTable {
            label: table.label(),
            selected_as: selected.to_string(),
            is_outbox: !is_change_table(connector, routing, &name),
            has_change_events: matches!(routing(connector, &name), TableRouting::ChangeEvents(_)),
            origin: origin(table)?,
            partitions: table
                .leaves()
                .filter(|it| !it.is_unpublishable)
                .filter_map(origin)
                .collect(),
            definition: Arc::new(definition),
            estimated_rows: rows.map(|it| (it >= fewest).then_some(it as u64)).sum(),
            chunk_key: key.map(|it| it.key_columns().cloned().collect()),
            exposure: Exposure::of(table, &self.publication),
            name,
        })
    }
}

/// The selected tables and partitions under whose names the publication sends rows.
struct Senders {
    tables: Vec<Table>,
    /// For the OID of each partition that is selected through its root, the name of that root.
    roots: BTreeMap<Oid, TableName>,
    /// The `schema.table` of the selected tables that the publication lacks.
    unpublished: Vec<String>,
}

impl Senders {
    async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        publication: &Publication,
        selected: &[Table],
    ) -> Result<Self, Failure> {
        let filter = &connector.tables;
        let mut tables = Vec::new();
        let mut roots = BTreeMap::new();
        for table in selected {
            if !table.partitioned || publication.via_root {
                tables.push(table.clone());
                continue;
            }
            let leaves = table.leaves().filter(|leaf| filter.takes_leaf(&leaf.name));
            roots.extend(leaves.map(|leaf| (leaf.oid, table.configured_name(filter))));
        }
        let leaves = Vec::from_iter(roots.keys().copied());
        tables.extend(catalog.tables(&leaves).await?);
        let options = connector.change_events.as_ref();
        let signals = options.and_then(|it| it.signals.as_ref());
        tables.retain(|it| !signals.is_some_and(|s| s.is(&it.name)));
        // A child by `INHERITS` must not write to the topic of its parent.
        tables.retain(|table| table.listed_parent.is_none());
        let unpublished = tables.extract_if(.., |table| !publication.sends(table));
        let unpublished = unpublished.map(|table| table.label()).collect();
        Ok(Self {
            tables,
            roots,
            unpublished,
        })
    }
}
