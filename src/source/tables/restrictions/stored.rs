//! What the offset remembers of the masks, filters and exclusions of each table.

use std::collections::{BTreeMap, BTreeSet};

use super::exclusions::Exclusions;
use crate::source::catalog::TableName;
use crate::source::tables::detached::KnownPartitions;

/// The tables in an offset of 0.5.0 or earlier, which did not record what transforms hide. Each OID maps to the
/// table's name at that time, if the offset had the name.
pub(crate) type UnprobedTables = BTreeMap<u32, Option<TableName>>;

/// The published tables and their masks and filters, as the offset recorded them when the catalog was last listed.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastListing {
    pub(crate) restrictions: Vec<Restriction>,
    /// The OIDs of the published tables and partitions; `None` if the catalog has never been listed.
    pub(crate) tables: Option<BTreeSet<u32>>,
    pub(crate) unprobed: UnprobedTables,
    /// The offset has lost the listing, so any table may have had any restriction.
    pub(crate) is_lost: bool,
    pub(crate) partitions: KnownPartitions,
}

impl LastListing {
    pub(crate) fn exists(&self) -> bool {
        self.tables.is_some() || self.is_lost
    }

    /// Records that a table may have been renamed from an unknown name, which a transform's predicate may have
    /// matched. The table gets no snapshot until a request gives its exact name.
    pub(crate) fn add_unknown_rename(&mut self, oid: u32, label: &str) {
        self.restrictions.push(Restriction::Table(TableRestriction {
            oid,
            name: label.to_owned(),
            rule_names: vec![label.to_owned()],
            had_unknown_name: true,
            ..TableRestriction::default()
        }));
    }

    pub(super) fn has(&self, oid: u32) -> bool {
        self.tables.as_ref().is_some_and(|it| it.contains(&oid))
    }
}

/// A mask, filter or exclusion that keeps values out of Kafka, as stored in the offset.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Restriction {
    Table(TableRestriction),
    /// The masks and filters that new partitions of a table are expected to have, if its partitions are published
    /// under their own names.
    Root {
        root: TableRestriction,
    },
    Exclusions(Exclusions),
}

impl Restriction {
    pub(in crate::source::tables) fn is_unknown(&self) -> bool {
        matches!(self, Self::Table(table) if table.is_unknown)
    }
}

/// The masks and filters of one table or partition, with the names by which they matched it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableRestriction {
    /// The table's OID, or 0 if the entry is kept only for a future table of the same name.
    pub(in crate::source::tables) oid: u32,
    pub(in crate::source::tables) name: String,
    /// The `schema.table` names by which column rules match the table: first the name under which its rows were
    /// published, and then those of its partition roots.
    pub(in crate::source::tables) rule_names: Vec<String>,
    pub(in crate::source::tables) column_list: bool,
    pub(in crate::source::tables) row_filter: bool,
    pub(in crate::source::tables) named_columns: Option<NamedColumns>,
    /// Whether the table is only suspected to be a detached partition, and was never seen attached to the recorded
    /// roots.
    pub(in crate::source::tables) is_guess: bool,
    /// The table name under which the transforms hid a column; `None` if they hid no column.
    pub(in crate::source::tables) transformed_as: Option<TableName>,
    /// Whether the table may have had an unrecorded earlier name, which a transform's predicate may have matched.
    pub(in crate::source::tables) had_unknown_name: bool,
    /// Whether this stands for whatever restrictions the table had in a listing that was lost.
    pub(in crate::source::tables) is_unknown: bool,
}

/// The columns that a rule or a transform hides by their names, so that a rename would show them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::source::tables) struct NamedColumns {
    /// The OID of the table to which the stored column numbers refer. A partition may number its columns
    /// differently.
    pub(in crate::source::tables) of: u32,
    pub(in crate::source::tables) columns: Vec<NumberedColumn>,
}

pub(in crate::source::tables) type NumberedColumn = (i16, String);
