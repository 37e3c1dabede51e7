//! The form in which the offset remembers the masks, filters and exclusions of each table.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::source::catalog::TableName;
use crate::source::exclusions::Exclusions;

/// The tables that 0.5.0 or earlier has listed, which did not record what transforms hide. Each OID has the
/// name of that time, if the offset had it.
pub(crate) type UnprobedTables = BTreeMap<u32, Option<TableName>>;

/// What an offset says of the tables as they were last listed.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastListing {
    pub(crate) restrictions: Vec<Restriction>,
    /// The published tables and partitions; `None` before the first listing.
    pub(crate) tables: Option<BTreeSet<u32>>,
    pub(crate) unprobed: UnprobedTables,
}

impl LastListing {
    pub(crate) fn exists(&self) -> bool {
        self.tables.is_some()
    }

    /// Gives a table a loss that lasts until a request accepts it, because its earlier name cannot be probed.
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

/// What hides values. It is stored with the offset.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Restriction {
    Table(TableRestriction),
    /// Of a partitioned table whose partitions are sent under their own names, for those that it gains.
    Root {
        root: TableRestriction,
    },
    Exclusions(Exclusions),
}

/// What hides values of one table or partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TableRestriction {
    /// 0 if it only waits for another table of this name.
    pub(super) oid: u32,
    pub(super) name: String,
    /// The first is the name under which its rows were sent.
    pub(super) rule_names: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) column_list: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) row_filter: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) named_columns: Option<NamedColumns>,
    /// The table was never seen under the roots in `rule_names`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_guess: bool,
    /// The name under which the transforms hid a column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) transformed_as: Option<TableName>,
    /// See [`LastListing::add_unknown_rename`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) had_unknown_name: bool,
}

/// The columns that a rule or a transform hides by their names, so that a rename would show them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct NamedColumns {
    /// The OID of the table whose column numbers these are. A partition may number them differently.
    pub(super) of: u32,
    pub(super) columns: Vec<NumberedColumn>,
}

pub(super) type NumberedColumn = (i16, String);
