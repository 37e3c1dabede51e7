//! The member `restrictions`: the masks, filters and exclusions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::source::tables::known::KnownTables;
use crate::source::tables::restrictions::{
    Exclusions, NamedColumns, Restriction, TableRestriction,
};

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum EncodedRestriction {
    Table(EncodedTable),
    Root {
        root: EncodedTable,
    },
    Exclusions {
        excluded: Vec<(u32, (String, String), bool)>,
        selected: BTreeSet<u32>,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct EncodedTable {
    oid: u32,
    name: String,
    rule_names: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    column_list: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    row_filter: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    named_columns: Option<EncodedColumns>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_guess: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    transformed_as: Option<(String, String)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    had_unknown_name: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unknown: bool,
}

#[derive(Serialize, Deserialize)]
struct EncodedColumns {
    of: u32,
    columns: Vec<(i16, String)>,
}

/// Returns the restrictions of tables and then those of roots, each by OID, and the exclusions last.
pub(super) fn encode(known: &KnownTables) -> Vec<EncodedRestriction> {
    let mut tables = Vec::new();
    let mut roots = Vec::new();
    let mut exclusions = Vec::new();
    for restriction in known.restrictions().cloned() {
        match restriction {
            Restriction::Table(table) => tables.push(EncodedRestriction::Table(table.into())),
            Restriction::Root { root } => {
                roots.push(EncodedRestriction::Root { root: root.into() })
            }
            Restriction::Exclusions(Exclusions { excluded, selected }) => {
                exclusions.push(EncodedRestriction::Exclusions { excluded, selected });
            }
        }
    }
    tables.into_iter().chain(roots).chain(exclusions).collect()
}

impl From<EncodedRestriction> for Restriction {
    fn from(encoded: EncodedRestriction) -> Self {
        match encoded {
            EncodedRestriction::Table(table) => Self::Table(table.into()),
            EncodedRestriction::Root { root } => Self::Root { root: root.into() },
            EncodedRestriction::Exclusions { excluded, selected } => {
                Self::Exclusions(Exclusions { excluded, selected })
            }
        }
    }
}

impl From<TableRestriction> for EncodedTable {
    fn from(table: TableRestriction) -> Self {
        Self {
            oid: table.oid,
            name: table.name,
            rule_names: table.rule_names,
            column_list: table.column_list,
            row_filter: table.row_filter,
            named_columns: table.named_columns.map(|it| EncodedColumns {
                of: it.of,
                columns: it.columns,
            }),
            is_guess: table.is_guess,
            transformed_as: table.transformed_as,
            had_unknown_name: table.had_unknown_name,
            is_unknown: table.is_unknown,
        }
    }
}

impl From<EncodedTable> for TableRestriction {
    fn from(table: EncodedTable) -> Self {
        Self {
            oid: table.oid,
            name: table.name,
            rule_names: table.rule_names,
            column_list: table.column_list,
            row_filter: table.row_filter,
            named_columns: table.named_columns.map(|it| NamedColumns {
                of: it.of,
                columns: it.columns,
            }),
            is_guess: table.is_guess,
            transformed_as: table.transformed_as,
            had_unknown_name: table.had_unknown_name,
            is_unknown: table.is_unknown,
        }
    }
}
