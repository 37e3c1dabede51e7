//! The tables whose changes the stream has, as one snapshot of the catalog shows them.
//!
//! The listing's transaction locks no table of the application, so a query that needs a lock runs after it. Catalog
//! functions bypass the snapshot. The listing therefore derives partition trees and persistence from catalog rows,
//! and starts over if `pg_get_expr` fails on a dropped object.

mod attached;
mod definition;
mod key;
mod key_constraint;
mod origin;
mod partitioned;
mod read;
mod stamps;
mod version;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::detached::UnpublishedTable;
use super::known::options::PublicationOptions;
use super::known::tally::UpdateTally;
use super::restrictions::Restrictions;
use crate::common::diagnostic::Step;
use crate::common::table::{Oid, TableName};
use crate::config::TableFilter;
use crate::source::RuleNames;
use crate::source::catalog::{Publication, Table, TypeMembers};
use attached::AttachedPartitions;
pub(super) use definition::{ColumnState, TableDefinition};
pub(crate) use definition::{Destination, RecordShape, ShapeOf};
pub(crate) use key::{NoUsableKey, usable_key};
pub(super) use key_constraint::KeyConstraint;
pub(super) use origin::{Additions, Origin};
pub(crate) use partitioned::PartitionedTable;
pub(crate) use read::{StreamTables, captured_tables, list_tables};
pub(super) use stamps::{DataFile, TableStamps};

/// A selected table, or a partition of one, under whose name the publication sends rows.
#[derive(Debug, Clone)]
pub(crate) struct CapturedTable {
    /// Its present `schema.table`.
    pub(crate) label: String,
    /// The name in its records.
    pub(crate) name: TableName,
    /// The `schema.table` by which the connector selects it, which may be that of its root.
    pub(crate) selected_as: String,
    /// The Event Router takes its rows. Key order is not the order of their events.
    pub(crate) is_outbox: bool,
    /// Its rows become change events: it is no outbox, and no transform filters it out.
    pub(crate) has_change_events: bool,
    pub(crate) origin: Origin,
    /// The partitions whose rows are sent under its name.
    pub(crate) partitions: Vec<Origin>,
    pub(crate) definition: Arc<TableDefinition>,
    pub(crate) estimated_rows: Option<u64>,
    /// The columns of its usable key, whose values are a snapshot's cursor, or why it has none.
    pub(crate) chunk_key: Result<Vec<String>, NoUsableKey>,
    pub(in crate::source) exposure: Exposure,
}

impl CapturedTable {
    /// The partitions whose rows are sent under its name, and then the table itself.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Origin> {
        self.partitions.iter().chain([&self.origin])
    }

    /// The greater of the server's two estimates.
    pub(crate) fn row_count(&self) -> u64 {
        self.definition
            .live_rows
            .max(self.estimated_rows.unwrap_or(0))
    }

    pub(crate) fn has_column_list(&self) -> bool {
        self.exposure.has_column_list
    }

    pub(crate) fn rule_names(&self, filter: &TableFilter) -> RuleNames {
        RuleNames::with_roots(&self.name, &self.exposure.roots, filter)
    }

    /// The `schema.table` of each table that it is a partition of, nearest first.
    pub(crate) fn ancestor_labels(&self) -> Vec<String> {
        self.exposure
            .roots
            .iter()
            .map(TableName::to_string)
            .collect()
    }
}

/// What decides which values of a table are hidden. Only a listing finds out whether a change is a loss.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::source) struct Exposure {
    columns: Vec<(i16, String)>,
    roots: Vec<TableName>,
    has_column_list: bool,
    has_row_filter: bool,
}

impl Exposure {
    pub(in crate::source) fn of(table: &Table, publication: &Publication) -> Self {
        let columns = table.columns.iter();
        Self {
            columns: columns.map(|it| (it.number, it.name.clone())).collect(),
            roots: table.ancestor_names.clone(),
            has_column_list: publication.has_column_list(table),
            has_row_filter: publication.has_row_filter(table),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct CapturedTables {
    pub(crate) tables: Vec<CapturedTable>,
    /// The highest OID of all tables, also of those that are not captured.
    pub(crate) newest_oid: Oid,
    pub(crate) restrictions: Restrictions,
    /// By OID, the enums and composite types in their columns.
    pub(crate) type_members: BTreeMap<Oid, TypeMembers>,
    pub(crate) attached: AttachedPartitions,
    pub(crate) partitioned: Vec<PartitionedTable>,
    /// The `schema.table` of the selected tables that the publication lacks.
    pub(crate) unpublished: Vec<String>,
    /// The unpublished tables that may be detached partitions.
    pub(crate) unpublished_roots: Vec<UnpublishedTable>,
    /// For the OID of each published table that is no partition, the OID of the catalog row that publishes it, or 0 if
    /// the publication has always had the table.
    pub(crate) published_since: BTreeMap<Oid, Oid>,
    /// The connector has no lists, and extends its own publication by every table.
    pub(crate) takes_every_table: bool,
    /// The publication has inserts, updates and deletes.
    pub(crate) has_all_changes: bool,
    /// How to add those of them that the publication lacks, and the connector does not skip.
    pub(crate) widening_step: Option<Step>,
    /// `None` if the publication does not exist.
    pub(crate) options: Option<PublicationOptions>,
    /// `None` if the publication does not exist, or the server's statistics cannot be trusted.
    pub(crate) tally: Option<UpdateTally>,
}
