//! The members `restrictions` and `guarded`, in which 0.9.0 and earlier kept what was hidden. They are stored
//! unchanged until a start has turned them into [`HiddenNames`](crate::offset::HiddenNames).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::common::table::{Oid, TableName};

#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::source::tables) struct ReleasedNames {
    pub(in crate::source::tables) restrictions: Vec<ReleasedRestriction>,
    /// By OID, the columns of each table that hid one, as of the offset's position.
    pub(in crate::source::tables) guarded: BTreeMap<Oid, GuardedTable>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(in crate::source::tables) enum ReleasedRestriction {
    Table(RestrictedTable),
    Root {
        root: RestrictedTable,
    },
    Exclusions {
        /// The OID and the name of each table, and whether it was a partition.
        excluded: Vec<(Oid, TableName, bool)>,
        selected: BTreeSet<Oid>,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::source::tables) struct RestrictedTable {
    pub(in crate::source::tables) oid: Oid,
    pub(in crate::source::tables) name: String,
    /// The name under which its rows were published, and then those of its roots.
    pub(in crate::source::tables) rule_names: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::source::tables) column_list: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::source::tables) row_filter: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::source::tables) named_columns: Option<NamedColumns>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_guess: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    transformed_as: Option<TableName>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    had_unknown_name: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unknown: bool,
}

/// The columns that a rule or a transform hid by their names.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::source::tables) struct NamedColumns {
    /// The OID of the table to which the numbers refer.
    pub(in crate::source::tables) of: Oid,
    pub(in crate::source::tables) columns: Vec<(i16, String)>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::source::tables) struct GuardedTable {
    pub(in crate::source::tables) table: TableName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    root: Option<Oid>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::source::tables) root_names: Vec<String>,
    pub(in crate::source::tables) columns: Vec<(Option<i16>, String)>,
}

impl ReleasedNames {
    pub(in crate::source::tables) fn is_empty(&self) -> bool {
        self.restrictions.is_empty() && self.guarded.is_empty()
    }

    pub(in crate::source::tables) fn tables(&self) -> impl Iterator<Item = &RestrictedTable> {
        self.restrictions.iter().filter_map(|it| match it {
            ReleasedRestriction::Table(table) => Some(table),
            ReleasedRestriction::Root { .. } | ReleasedRestriction::Exclusions { .. } => None,
        })
    }
}

impl RestrictedTable {
    /// Whether the table awaited the confirmation of its rules.
    pub(in crate::source::tables) fn is_unconfirmed(&self) -> bool {
        self.is_unknown || self.had_unknown_name
    }
}
