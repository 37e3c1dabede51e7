//! Reads from the catalog what would be hidden of the selected tables now.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::copies::read_excluded_columns;
use super::hiding::Hiding;
use super::seen::{Membership, Output, SeenTable};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::offset::{ExcludedTable, Treatment};
use crate::postgres::LockWait;
use crate::source::catalog::{Catalog, Column, Publication, Selection, Table, Types};
use crate::source::resolved::RuleNames;
use crate::source::{RouteTable, TableRouting, is_change_table};

/// The masks, filters and exclusions that apply to the selected tables now.
#[derive(Debug, Clone, Default)]
pub(crate) struct Restrictions {
    pub(super) tables: Vec<ListedTable>,
    /// Only with change events. An outbox that is renamed stays an outbox, so its name decides nothing.
    pub(super) excluded: Vec<ExcludedTable>,
    pub(super) excluded_columns: BTreeMap<u32, TableName>,
    /// The OIDs of all tables in the database, whether or not they are selected.
    pub(in crate::source::tables) existing: HashSet<Oid>,
}

/// A selected table or partition. The publication may lack it.
#[derive(Debug, Clone, Default)]
pub(super) struct ListedTable {
    pub(super) seen: SeenTable,
    /// The `schema.table` that the lists select: this table itself, or its partition root.
    pub(super) selected: String,
    pub(super) is_outbox: bool,
    /// A partitioned table without partitions only shows which names its first partition must have.
    pub(super) has_no_partition: bool,
}

/// What [`Restrictions`] need from the catalog, besides the selected tables and the publication.
#[derive(Default)]
pub(in crate::source::tables) struct RestrictionRows {
    /// The types of the columns, if there are transforms to probe, or a key may have an undecided column.
    types: Option<Types>,
    excluded_columns: BTreeMap<u32, TableName>,
    /// The OIDs for [`SeenTable::may_be_detached`].
    possibly_detached: HashSet<Oid>,
}

impl RestrictionRows {
    pub(in crate::source::tables) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        tables: &[Table],
    ) -> Result<Self, Failure> {
        let mut rows = Self {
            excluded_columns: Box::pin(read_excluded_columns(catalog, connector)).await?,
            ..Self::default()
        };
        if connector.change_events.is_some()
            && (connector.hides_columns() || !connector.routing.transforms.is_empty())
        {
            rows.types = Some(catalog.types_of(tables).await?);
        }
        if !connector.routing.columns.mismatch.fails && connector.change_events.is_some() {
            let oids = tables.iter().map(|table| table.oid);
            let detached = catalog.possibly_detached(oids, None).await?;
            rows.possibly_detached = detached.into_iter().collect();
        }
        Ok(rows)
    }
}

impl Restrictions {
    pub(in crate::source) async fn of(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        routing: RouteTable,
        (selection, tables): (&Selection, &[Table]),
        publication: &Publication,
    ) -> Result<Self, Failure> {
        let rows = RestrictionRows::read(catalog, connector, tables).await?;
        let by_partition = tables.iter().filter(|_| !publication.via_root);
        let partitions = by_partition.flat_map(Table::leaves).map(|it| it.oid);
        let partitions = catalog.tables(&Vec::from_iter(partitions)).await?;
        let selected = (selection, tables, &partitions[..]);
        Self::new(&rows, connector, routing, selected, publication)
    }

    /// `partitions` has described ones, because each numbers its columns in its own way.
    pub(in crate::source::tables) fn new(
        rows: &RestrictionRows,
        connector: &SourceConnector,
        routing: RouteTable,
        (selection, tables, partitions): (&Selection, &[Table], &[Table]),
        publication: &Publication,
    ) -> Result<Self, Failure> {
        let filter = &connector.tables;
        let described: HashMap<Oid, &Table> = partitions.iter().map(|it| (it.oid, it)).collect();
        let mut restrictions = Self {
            existing: selection.existing.clone(),
            excluded_columns: rows.excluded_columns.clone(),
            ..Self::default()
        };
        for table in tables {
            let mut senders = table.selected_senders(filter, publication.via_root);
            let has_no_partition = senders.is_empty();
            if has_no_partition {
                senders.push(table);
            }
            for sender in senders {
                let name = sender.configured_name(filter);
                let is_outbox = !is_change_table(connector, routing, &name);
                if table.listed_parent.is_some() && !is_outbox {
                    continue;
                }
                if !is_outbox && matches!(routing(connector, &name), TableRouting::Filtered) {
                    restrictions.excluded.push(ExcludedTable {
                        oid: sender.oid,
                        name,
                        is_partition: !sender.ancestors.is_empty(),
                        is_dropped_by_transform: true,
                        is_copy: false,
                    });
                }
                let mut seen = match described.get(&sender.oid) {
                    Some(partition) => see(rows, connector, routing, partition, publication)?,
                    None if sender.is_described => {
                        see(rows, connector, routing, sender, publication)?
                    }
                    None => {
                        let like_root = table.described_partition(sender);
                        let mut seen = see(rows, connector, routing, &like_root, publication)?;
                        seen.catalog.clear();
                        seen
                    }
                };
                if has_no_partition {
                    seen.membership = None;
                }
                restrictions.tables.push(ListedTable {
                    seen,
                    selected: table.label(),
                    is_outbox,
                    has_no_partition,
                });
            }
        }
        if connector.change_events.is_some() {
            for (oid, (name, is_partition)) in &selection.excluded {
                restrictions.excluded.push(ExcludedTable {
                    oid: *oid,
                    name: name.clone(),
                    is_partition: *is_partition,
                    is_dropped_by_transform: false,
                    is_copy: false,
                });
            }
        }
        Ok(restrictions)
    }

    /// Adds the conditions of the row filters. A table that is locked keeps the condition that the offset has, because
    /// that only serves the remedy for a lost filter.
    pub(super) async fn read_conditions(
        &mut self,
        catalog: Catalog<'_>,
        publication: &Publication,
        tables: &[Table],
    ) {
        let reading = catalog.row_filters_within(LockWait::brief(), publication, tables);
        let mut conditions = reading.await.unwrap_or_default();
        for ListedTable { seen, .. } in &mut self.tables {
            if let Some(membership) = &mut seen.membership
                && let Some(filter) = &mut membership.row_filter
            {
                filter.condition = conditions.remove(&seen.oid);
            }
        }
    }

    /// The table `oid`, if the publication has it.
    pub(super) fn published(&self, oid: Oid) -> Option<&SeenTable> {
        self.tables
            .iter()
            .map(|table| &table.seen)
            .find(|seen| seen.oid == oid && seen.is_published())
    }

    /// The tables whose rows can reach Kafka.
    pub(super) fn with_output(&self) -> impl Iterator<Item = &ListedTable> {
        let tables = self.tables.iter();
        tables.filter(|it| it.seen.output != Output::Nothing)
    }

    /// Returns the OIDs of the tables whose change events lack a column or a part of one.
    pub(in crate::source) fn with_hidden_columns(&self) -> HashSet<Oid> {
        let hides = |seen: &&SeenTable| {
            let mut columns = seen.columns.iter();
            columns.any(|it| it.treatment != Some(Treatment::Published))
        };
        self.of_change_events()
            .filter(hides)
            .map(|seen| seen.oid)
            .collect()
    }

    /// Returns, by the OID of each table, the columns that the transforms hide completely.
    pub(in crate::source) fn hidden_by_transforms(&self) -> HashMap<Oid, Vec<&str>> {
        let mut by_table = HashMap::new();
        for seen in self.of_change_events() {
            let columns = seen.columns.iter();
            let hidden = columns.filter(|it| it.by_transform == Hiding::All);
            by_table.insert(seen.oid, hidden.map(|it| it.name.as_str()).collect());
        }
        by_table
    }

    /// Returns, by the OID of each table, the published columns that no setting has by their exact names.
    pub(in crate::source) fn unnamed_columns(&self) -> HashMap<Oid, Vec<&str>> {
        let mut by_table = HashMap::new();
        for seen in self.of_change_events() {
            let names = seen
                .columns
                .iter()
                .filter(|column| column.treatment == Some(Treatment::Published))
                .filter(|column| !column.is_accepted && !column.is_chosen)
                .map(|column| column.name.as_str());
            by_table.insert(seen.oid, names.collect());
        }
        by_table
    }

    fn of_change_events(&self) -> impl Iterator<Item = &SeenTable> {
        let tables = self.tables.iter().filter(|it| !it.is_outbox);
        tables.map(|it| &it.seen)
    }
}

/// Describes `table` with all its columns, also those that the publication leaves out.
fn see(
    rows: &RestrictionRows,
    connector: &SourceConnector,
    routing: RouteTable,
    table: &Table,
    publication: &Publication,
) -> Result<SeenTable, Failure> {
    let all_columns = table.columns.iter().map(Column::as_sent).collect();
    let relation = table.relation(table.configured_name(&connector.tables), all_columns);
    let options = connector.change_events.as_ref();
    let facts = match &rows.types {
        Some(types) => Some(types.description(&relation, table, options)?.facts),
        None => None,
    };
    let names = RuleNames::of(table, &connector.tables);
    let rules = names.rules(connector, &relation);
    let names = names.into_names();
    let mut seen = SeenTable::new(connector, routing, &relation, facts.as_ref(), &rules, names);
    for column in seen.columns.iter_mut().filter(|column| column.is_unfit) {
        let sent = publication.columns(table);
        column.is_unfit = sent.iter().any(|sent| sent.name == column.name);
    }
    let membership = Membership::of(table, publication);
    if let Some(listed) = &membership.column_list {
        for column in &mut seen.columns {
            if column.treatment.is_some() && !listed.contains(&column.name) {
                column.treatment = Some(Treatment::Unlisted);
                column.is_coarsened = false;
            }
        }
    }
    let columns = table.columns.iter();
    seen.catalog = columns.map(|it| (it.number, it.name.clone())).collect();
    seen.membership = Some(membership);
    seen.is_listed = true;
    seen.may_be_detached = rows.possibly_detached.contains(&table.oid);
    Ok(seen)
}
