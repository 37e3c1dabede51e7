//! Reads from the catalog which masks, filters and exclusions apply to the selected tables now.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::exclusions::Exclusions;
use super::hiding::{Hiding, TableProbe};
use super::part::Part;
use super::possible_roots::{PossibleRoots, RootCandidates};
use super::stored::{NumberedColumn, TableRestriction};
use crate::common::error::Failure;
use crate::config::{ColumnRules, SourceConnector, TableFilter};
use crate::source::catalog::{Catalog, Publication, Selection, Table, Types};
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
    pub(super) possible_roots: PossibleRoots,
}

/// What [`Restrictions`] need from the catalog, besides the selected tables and the publication.
#[derive(Default)]
pub(in crate::source::tables) struct RestrictionRows {
    /// The types of the columns, if there are transforms to probe.
    types: Option<Types>,
    candidates: RootCandidates,
}

impl RestrictionRows {
    pub(in crate::source::tables) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        tables: &[Table],
        publication: &Publication,
    ) -> Result<Self, Failure> {
        let mut rows = Self::default();
        let has_transforms =
            connector.change_events.is_some() && !connector.routing.transforms.is_empty();
        if has_transforms {
            rows.types = Some(catalog.types_of(tables).await?);
        }
        if has_transforms || has_hiding_rules(connector, publication) {
            rows.candidates = RootCandidates::read(catalog, tables).await?;
        }
        Ok(rows)
    }
}

/// Whether a column rule, a column list or a row filter can hide values.
fn has_hiding_rules(connector: &SourceConnector, publication: &Publication) -> bool {
    let mut members = publication.tables.values();
    connector.routing.columns.can_hide()
        || members.any(|it| it.has_row_filter || it.column_list.is_some())
}

impl Restrictions {
    pub(in crate::source) async fn of(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        routing: RouteTable,
        (selection, tables): (&Selection, &[Table]),
        publication: &Publication,
    ) -> Result<Self, Failure> {
        let rows = RestrictionRows::read(catalog, connector, tables, publication).await?;
        Self::new(&rows, connector, routing, (selection, tables), publication)
    }

    pub(in crate::source::tables) fn new(
        rows: &RestrictionRows,
        connector: &SourceConnector,
        routing: RouteTable,
        (selection, tables): (&Selection, &[Table]),
        publication: &Publication,
    ) -> Result<Self, Failure> {
        let filter = &connector.tables;
        let mut parts = Vec::new();
        let mut roots = Vec::new();
        let probes = match &rows.types {
            Some(types) => TableProbe::of_tables(connector, routing, tables, types)?,
            None => HashMap::new(),
        };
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
                        is_unknown: false,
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
        let can_hide = has_hiding_rules(connector, publication)
            || parts.iter().chain(&roots).any(Part::is_transformed);
        let possible_roots = if can_hide {
            PossibleRoots::new(&rows.candidates, connector, publication, tables)
        } else {
            PossibleRoots::default()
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

    /// Returns, by the OID of each table under whose name rows are sent, the columns that the transforms hide
    /// completely.
    pub(in crate::source) fn hidden_by_transforms(&self) -> HashMap<u32, Vec<&str>> {
        let mut by_sender = HashMap::new();
        for part in &self.parts {
            let columns = part.columns.iter().zip(&part.transformed);
            let hidden = columns.filter(|(_, hiding)| **hiding == Hiding::All);
            let names = hidden.map(|((_, name), _)| name.as_str());
            by_sender
                .entry(part.sender.0)
                .or_insert_with(|| names.collect());
        }
        by_sender
    }
}
