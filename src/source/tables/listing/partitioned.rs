//! The partitioned tables whose partitions are published under their own names.

use std::collections::{BTreeMap, BTreeSet};

use super::{CapturedTable, CapturedTables, usable_key};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::source::catalog::{Catalog, Publication, Table};

#[derive(Debug, Clone)]
pub(crate) struct PartitionedTable {
    pub(crate) oid: Oid,
    /// Its `schema.table`.
    pub(crate) label: String,
    /// All partitions with rows by OID, also those that are not selected or published.
    pub(crate) leaves: BTreeMap<Oid, TableName>,
    /// The columns of a key that is unique across the partitions.
    pub(crate) key: Option<Vec<String>>,
}

impl CapturedTables {
    pub(crate) fn partitioned_table_of(&self, table: &CapturedTable) -> Option<&PartitionedTable> {
        let mut roots = self.partitioned.iter();
        roots.find(|root| root.leaves.contains_key(&table.origin.oid))
    }

    /// Returns [`Self::partitioned_table_of`] for all partitions, by OID.
    pub(crate) fn roots_by_leaf(&self) -> BTreeMap<Oid, &PartitionedTable> {
        let mut roots = BTreeMap::new();
        for root in &self.partitioned {
            for leaf in root.leaves.keys() {
                roots.entry(*leaf).or_insert(root);
            }
        }
        roots
    }
}

impl PartitionedTable {
    /// Those among the `selected` tables, and then the roots of the partitions that are selected without them.
    pub(super) async fn read(
        catalog: Catalog<'_>,
        publication: &Publication,
        selected: &[Table],
    ) -> Result<Vec<Self>, Failure> {
        let leaves = selected.iter().filter(|it| !it.partitioned);
        let unselected = BTreeSet::from_iter(leaves.filter_map(|it| it.ancestors.last().copied()));
        let unselected = catalog.tables(&Vec::from_iter(unselected)).await?;
        let roots = selected.iter().chain(&unselected);
        let roots = roots.filter(|it| it.partitioned && !publication.sends(it));
        Ok(roots.map(|root| Self::of(root, publication)).collect())
    }

    fn of(root: &Table, publication: &Publication) -> Self {
        let key = usable_key(root, publication).ok();
        Self {
            oid: root.oid,
            label: root.label(),
            leaves: root.leaves().map(|it| (it.oid, it.name.clone())).collect(),
            key: key.map(|key| key.key_columns().cloned().collect()),
        }
    }
}
