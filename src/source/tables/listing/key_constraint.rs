//! The constraint that makes a table's record key unique.

use crate::common::table::Oid;
use crate::source::catalog::{Key, Table};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct KeyConstraint {
    /// Its OID in `pg_constraint`, or 0 for a plain unique index. `REINDEX`, `VACUUM FULL` and pg_repack keep it, but
    /// only a new constraint can differ in whether it is deferrable.
    pub(crate) oid: Oid,
    pub(crate) is_deferrable: bool,
    /// Under the replica identity of the table or of a partition, Postgres would accept updates with a deferrable key.
    pub(crate) allows_deferral: bool,
}

impl KeyConstraint {
    /// Returns `None` if no unique index has exactly these `columns`. `constraints` has the names and OIDs of the
    /// table's constraints, each of which is named like its index.
    pub(super) fn of(
        table: &Table,
        columns: &[&str],
        constraints: &[(String, Oid)],
    ) -> Option<Self> {
        let is_within = |key: &Key| {
            key.key_columns()
                .all(|name| columns.contains(&name.as_str()))
        };
        let key = table
            .keys
            .iter()
            .find(|key| !key.is_partial && key.key_count == columns.len() && is_within(key))?;
        let constraint = constraints.iter().find(|(name, _)| *name == key.name);
        let allows_deferral = table.with_partitions().any(|part| {
            let identity = part.identity_key(part.identity);
            part.identity == 'f' || identity.is_some_and(|index| !is_within(index))
        });
        Some(Self {
            oid: constraint.map_or(Oid::INVALID, |(_, oid)| *oid),
            is_deferrable: !key.is_immediate,
            allows_deferral,
        })
    }
}
