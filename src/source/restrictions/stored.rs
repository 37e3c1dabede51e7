//! The form in which the offset remembers the masks, filters and exclusions of each table.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::source::catalog::TableName;
use crate::source::exclusions::Exclusions;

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
}

impl LastListing {
    pub(crate) fn exists(&self) -> bool {
        self.tables.is_some()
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
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Restriction {
    Table(TableRestriction),
    /// The masks and filters that new partitions of a table are expected to have, if its partitions are published
    /// under their own names.
    Root {
        root: TableRestriction,
    },
    Exclusions(Exclusions),
}

/// The masks and filters of one table or partition, with the names by which they matched it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TableRestriction {
    /// The table's OID, or 0 if the entry is kept only for a future table of the same name.
    pub(super) oid: u32,
    pub(super) name: String,
    /// The `schema.table` names by which column rules match the table: first the name under which its rows were
    /// published, and then those of its partition roots.
    pub(super) rule_names: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) column_list: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) row_filter: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) named_columns: Option<NamedColumns>,
    /// Whether the table is only suspected to be a detached partition, and was never seen attached to the recorded
    /// roots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_guess: bool,
    /// The table name under which the transforms hid a column; `None` if they hid no column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) transformed_as: Option<TableName>,
    /// Whether the table may have had an unrecorded earlier name, which a transform's predicate may have matched.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) had_unknown_name: bool,
}

/// The columns that a rule or a transform hides by their names, so that a rename would show them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct NamedColumns {
    /// The OID of the table to which the stored column numbers refer. A partition may number its columns
    /// differently.
    pub(super) of: u32,
    pub(super) columns: Vec<NumberedColumn>,
}

pub(super) type NumberedColumn = (i16, String);
