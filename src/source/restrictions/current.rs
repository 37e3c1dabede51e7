//! Reads from the catalog which masks, filters and exclusions apply to the selected tables now.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::part::Part;
use super::stored::{NumberedColumn, TableRestriction};
use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::config::{ColumnRules, TableFilter};
use crate::source::catalog::{Catalog, Publication, Selection, Table};
use crate::source::exclusions::Exclusions;
use crate::source::hiding::{Hiding, TableProbe};
use crate::source::possible_roots::{PossibleRoot, possible_roots};
use crate::source::resolved::RuleNames;
use crate::source::{RouteTable, is_change_table};

/// The masks, filters and exclusions that apply to the selected tables now. Outbox tables are left out, because
/// their events must never be withheld.
#[derive(Debug, Clone, Default)]
pub(crate) struct Restrictions {
    pub(super) parts: Vec<Part>,
    /// The masks and filters of the partitioned tables whose partitions are published under their own names.
    pub(super) roots: Vec<Part>,
    /// The OIDs of all tables in the database, whether or not they are selected.
    pub(super) existing: HashSet<u32>,
    pub(super) filter: TableFilter,
    pub(super) exclusions: Exclusions,
    /// For the OID of a selected table, the partitioned tables from which it may have been detached.
    pub(super) possible_roots: HashMap<u32, Vec<PossibleRoot>>,
}

impl Restrictions {
    pub(in crate::source) async fn of(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        routing: RouteTable,
        (selection, tables): (&Selection, &[Table]),
        publication: &Publication,
    ) -> Result<Self, Failure> {
        let filter = &connector.tables;
        let mut parts = Vec::new();
        let mut roots = Vec::new();
        let probes = TableProbe::of_tables(catalog, connector, routing, tables).await?;
        for table in tables.iter().filter(|it| it.listed_parent.is_none()) {
            let columns = table.columns.iter().map(|it| (it.number, it.name.clone()));
            let columns: Arc<[NumberedColumn]> = columns.collect();
            let part_of = |sender: &Table| {
                let mut part = Part {
                    restriction: TableRestriction {
                        oid: sender.oid,
                        name: sender.label(),
                        named_columns: None,
                        rule_names: RuleNames::of(sender, filter).into_names(),
                        column_list: publication.has_column_list(sender),
                        row_filter: publication.has_row_filter(sender),
                        transformed_as: None,
                        is_guess: false,
                        had_unknown_name: false,
                    },
                    selected_oid: table.oid,
                    columns: Arc::clone(&columns),
                    sender: (sender.oid, sender.label()),
                    selected: table.label(),
                    ancestors: sender.ancestors.clone(),
                    probe: probes.get(&table.oid).cloned(),
                    transformed: Vec::new(),
                };
                part.find_hidden(&connector.routing.columns, sender.configured_name(filter));
                part
            };
            let has_change_events =
                |it: &&Table| is_change_table(connector, routing, &it.configured_name(filter));
            let senders = table.selected_senders(filter, publication.via_root);
            for sender in senders.into_iter().filter(has_change_events) {
                let sent = part_of(sender);
                parts.extend(sender.with_partitions().map(|it| sent.for_partition(it)));
            }
            let partitioned = table.with_partitions();
            let partitioned = partitioned.filter(|it| it.partitioned && !publication.via_root);
            for root in partitioned.filter(has_change_events) {
                let mut part = part_of(root);
                // If the publication lists the partitions and not their root, a new one lacks their column
                // lists and row filters.
                let listed = table.leaves().filter(|it| it.ancestors.contains(&root.oid));
                let listed = Vec::from_iter(listed.filter(|_| !publication.selects(root)));
                let restriction = &mut part.restriction;
                restriction.column_list = listed.iter().any(|it| publication.has_column_list(it));
                restriction.row_filter = listed.iter().any(|it| publication.has_row_filter(it));
                roots.push(part);
            }
        }
        let selected = parts.iter().map(|part| part.selected.as_str());
        let exclusions = Exclusions::new(selection.excluded.clone(), selected);
        let can_hide = connector.routing.columns.can_hide()
            || publication
                .tables
                .values()
                .any(|it| it.has_row_filter || it.column_list.is_some())
            || parts.iter().chain(&roots).any(Part::is_transformed);
        let possible_roots = if can_hide {
            possible_roots(catalog, connector, publication, tables).await?
        } else {
            HashMap::new()
        };
        Ok(Self {
            exclusions,
            filter: filter.clone(),
            parts,
            roots,
            existing: selection.existing.clone(),
            possible_roots,
        })
    }

    /// Returns the OIDs of the tables whose records have a masked, truncated or excluded column.
    pub(in crate::source) fn with_hidden_columns(&self, rules: &ColumnRules) -> HashSet<u32> {
        let hiding = self.parts.iter().filter(|part| part.hides_columns(rules));
        hiding.map(|part| part.sender.0).collect()
    }

    /// Returns the names of the columns that the transforms hide completely in the records of the table with the
    /// OID `sender`.
    pub(in crate::source) fn hidden_by_transforms(&self, sender: u32) -> Vec<&str> {
        let Some(part) = self.parts.iter().find(|part| part.sender.0 == sender) else {
            return Vec::new();
        };
        let columns = part.columns.iter().zip(&part.transformed);
        let hidden = columns.filter(|(_, hiding)| **hiding == Hiding::All);
        hidden.map(|((_, name), _)| name.as_str()).collect()
    }
}
