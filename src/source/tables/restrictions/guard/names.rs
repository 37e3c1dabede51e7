//! The names that a table had at a position of the stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::source::catalog::TableName;
use crate::source::tables::restrictions::stored::NumberedColumn;

/// By OID, the tables that hide a column, and the other partitions of their roots.
pub(crate) type GuardedTables = BTreeMap<u32, Arc<GuardedNames>>;

/// A column's `attnum`, if that is known, and its name.
pub(super) type KnownColumn = (Option<i16>, String);

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct GuardedNames {
    /// The name by which transforms match the table.
    pub(in crate::source::tables) table: TableName,
    /// The `schema.table` names by which column rules match it: its own, and then those of its roots.
    pub(in crate::source::tables) rule_names: Vec<String>,
    /// The OID of its topmost partition root.
    pub(in crate::source::tables) root: Option<u32>,
    pub(in crate::source::tables) columns: Vec<KnownColumn>,
}

/// Whether the catalog's numbers are those of the columns `now`, because later migrations have at most added columns.
pub(super) fn is_current(now: &[&str], catalog: &[NumberedColumn]) -> bool {
    let names = catalog.iter().map(|it| it.1.as_str());
    names.take(now.len()).eq(now.iter().copied())
}
