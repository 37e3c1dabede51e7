//! All selected tables as the stream would describe them, for the checks that look at each one. The number of
//! queries does not grow with the tables.

use super::catalog::{Catalog, Publication, Table, Types};
use super::change_events::publication::{by_partition, is_left_out, takes_every_table};
use super::resolved::{ResolvedTable, RuleNames, expected_relation};
use super::row::Relation;
use super::{Hiding, RouteTable, TableRouting};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::{Autocreate, SourceConnector};

pub(crate) struct SelectedTables<'c> {
    connector: &'c SourceConnector,
    pub(crate) publication: Publication,
    /// The partitions of one of these have its key.
    pub(crate) tables: Vec<Table>,
    types: Types,
}

impl<'c> SelectedTables<'c> {
    pub(crate) async fn read(
        catalog: Catalog<'_>,
        connector: &'c SourceConnector,
    ) -> Result<Self, Failure> {
        let tables = catalog.selected_tables(&connector.tables);
        Self::of(catalog, connector, tables.await?).await
    }

    /// For tables that were read already.
    pub(crate) async fn of(
        catalog: Catalog<'_>,
        connector: &'c SourceConnector,
        mut tables: Vec<Table>,
    ) -> Result<Self, Failure> {
        let publication = catalog.publication_of(connector).await?;
        let types = catalog.types_of(&tables).await?;
        if !publication.via_root {
            tables = by_partition(connector, tables, |_| true);
        }
        Ok(Self {
            connector,
            publication,
            tables,
            types,
        })
    }

    pub(crate) fn oids_with_partitions(&self) -> Vec<Oid> {
        self.tables
            .iter()
            .flat_map(Table::with_partitions)
            .map(|table| table.oid)
            .collect()
    }

    /// Whether the publication has rows of `table`, or a start would put it there.
    pub(crate) fn is_published(&self, table: &Table) -> bool {
        let connector = self.connector;
        let publication = &self.publication;
        if table
            .with_partitions()
            .any(|part| publication.includes(part))
        {
            return true;
        }
        let is_wanted = publication.name.is_empty()
            || connector.publication.autocreate == Autocreate::Filtered
            || takes_every_table(connector, publication)
            || (connector.tables.has_lists() && !connector.publication.tolerate_mismatch);
        is_wanted && !is_left_out(connector, table)
    }

    /// The tables under whose names the connector takes the rows of `table`, unless they are signals.
    pub(crate) fn senders<'t>(&self, table: &'t Table) -> Vec<&'t Table> {
        let connector = self.connector;
        let mut senders = table.selected_senders(&connector.tables, self.publication.via_root);
        senders.retain(|it| !connector.reads_only_signals(&it.name));
        senders
    }

    /// The relation of one of the table's [senders](SelectedTables::senders), and what decides on its records.
    pub(crate) fn resolve(
        &self,
        table: &Table,
        sender: &Table,
    ) -> Result<(Relation, ResolvedTable), Failure> {
        let connector = self.connector;
        let name = sender.configured_name(&connector.tables);
        let relation = expected_relation(table, name, &self.publication);
        let options = connector.change_events.as_ref();
        let description = self.types.description(&relation, table, options)?;
        let names = RuleNames::of(sender, &connector.tables);
        let resolved = ResolvedTable::described(connector, &relation, description, &names);
        Ok((relation, resolved))
    }

    /// The columns of a sender's relation, each with what the column rules and the transforms hide of it.
    pub(crate) fn hiding(
        &self,
        table: &Table,
        sender: &Table,
        routing: RouteTable,
    ) -> Result<Vec<(String, Hiding)>, Failure> {
        let connector = self.connector;
        let (relation, resolved) = self.resolve(table, sender)?;
        let by_chain = match routing(connector, &relation.name) {
            TableRouting::ChangeEvents(probes) if !connector.routing.transforms.is_empty() => {
                (probes.chain)(connector, &relation, &resolved.facts)
            }
            _ => Vec::new(),
        };
        let names = RuleNames::of(sender, &connector.tables);
        let columns = relation.columns.iter().enumerate().map(|(index, column)| {
            let by_rule = Hiding::of(&names.rule(&connector.routing.columns, &column.name));
            let by_chain = by_chain.get(index).copied().unwrap_or(Hiding::Nothing);
            (column.name.clone(), by_rule.max(by_chain))
        });
        Ok(columns.collect())
    }
}
