//! Which tables of the database a connector's lists select.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::{Catalog, Table};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::TableFilter;

/// What a connector's lists select.
#[derive(Debug, Default)]
pub(in crate::source) struct Selection {
    /// The selected tables, without partitions of one: the root stands for them.
    pub(in crate::source) tables: Vec<Oid>,
    /// For each table that is selected only because it inherits from another, that table.
    pub(in crate::source) parents: HashMap<Oid, TableName>,
    /// Selected tables whose rows no publication can send. A partition or child has the selected table that it belongs to.
    pub(in crate::source) unpublishable: BTreeMap<Oid, Option<Oid>>,
    /// All tables of the database.
    pub(in crate::source) existing: HashSet<Oid>,
    /// Those that an exclude list names, each with whether it is a partition.
    pub(in crate::source) excluded: BTreeMap<Oid, (TableName, bool)>,
}

impl Catalog<'_> {
    /// Describes the tables that `filter` selects.
    pub(crate) async fn selected_tables(self, filter: &TableFilter) -> Result<Vec<Table>, Failure> {
        Ok(self.own_tables(filter).await?.1)
    }

    /// The same with the selection, in whose order they are.
    pub(in crate::source) async fn own_tables(
        self,
        filter: &TableFilter,
    ) -> Result<(Selection, Vec<Table>), Failure> {
        let selection = Selection::new(filter, &self.all_tables_with_foreign().await?);
        let mut tables = self.tables(&selection.tables).await?;
        for table in &mut tables {
            table.listed_parent = selection.parents.get(&table.oid).cloned();
        }
        Ok((selection, tables))
    }
}

impl Selection {
    pub(in crate::source) fn new(filter: &TableFilter, catalog: &[Table]) -> Self {
        let excluded_roots: HashSet<Oid> = catalog
            .iter()
            .filter(|table| table.partitioned && filter.excludes_partitions_of(&table.name))
            .map(|table| table.oid)
            .collect();
        let takes = |table: &Table| {
            if table
                .ancestors
                .iter()
                .any(|oid| excluded_roots.contains(oid))
                && !filter
                    .tables
                    .include
                    .iter()
                    .any(|entry| entry.spells_table(&[table.label()]))
            {
                return false;
            }
            filter.takes(&table.name)
        };
        let listed: HashMap<Oid, &TableName> = catalog
            .iter()
            .filter(|table| !table.is_unpublishable && takes(table))
            .map(|table| (table.oid, &table.name))
            .collect();
        let mut selection = Self::default();
        let mut children = Vec::new();
        for table in catalog {
            selection.existing.insert(table.oid);
            if filter.excludes(&table.name) {
                let entry = (table.name.clone(), !table.ancestors.is_empty());
                selection.excluded.insert(table.oid, entry);
            }
            let root = table.ancestors.iter().rfind(|oid| listed.contains_key(oid));
            let parent = table.parents.iter().find(|oid| listed.contains_key(oid));
            let parent = parent.filter(|_| filter.takes_child(&table.name));
            if table.is_unpublishable {
                let owner = root.filter(|_| filter.takes_leaf(&table.name)).or(parent);
                if takes(table) || owner.is_some() {
                    selection.unpublishable.insert(table.oid, owner.copied());
                }
            } else if root.is_some() {
                continue;
            } else if listed.contains_key(&table.oid) {
                selection.tables.push(table.oid);
            } else if let Some(parent) = parent {
                children.push(table.oid);
                selection.parents.insert(table.oid, listed[parent].clone());
            }
        }
        // A snapshot reads them in this order, and older children usually have older events.
        children.sort_unstable();
        selection.tables.append(&mut children);
        selection
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Pattern;
    use crate::source::catalog::tests::tree;

    fn numbers(selection: &Selection) -> Vec<u32> {
        selection.tables.iter().map(|oid| oid.0).collect()
    }

    #[test]
    fn a_root_stands_for_its_partitions_and_children_follow_their_parent() {
        for (include, tables, children) in [
            ("a.t1", &[1, 2, 3][..], 2),
            ("a.t[13]", &[1, 3, 2], 1),
            ("a.t10|b.*|c.*", &[10], 0),
            ("b.*|d.*", &[11, 12, 14], 0),
        ] {
            let mut filter = TableFilter {
                partitions: true,
                ..TableFilter::default()
            };
            filter.tables.include = vec![Pattern::new(include).unwrap()];
            let selection = Selection::new(&filter, &tree());
            assert_eq!(numbers(&selection), tables, "{include}");
            assert_eq!(selection.parents.len(), children, "{include}");
        }
    }

    #[test]
    fn a_partition_follows_its_excluded_root_unless_it_is_named() {
        for (include, exclude, follows_roots, tables) in [
            (Some("(?!a.t10$)[abc][.].*"), None, true, &[1, 2, 3][..]),
            (
                Some("(?!a.t10$)[abc][.].*|b.t12"),
                None,
                false,
                &[1, 2, 3, 11, 12],
            ),
            (Some("(?!a.t10$)a[.].*|b.t12"), None, true, &[1, 2, 3, 12]),
            (Some("b[.].*"), None, true, &[11, 12]),
            (None, Some("a.t10|d.*"), true, &[1, 2, 3]),
        ] {
            let mut filter = TableFilter {
                follows_roots,
                ..TableFilter::default()
            };
            filter
                .tables
                .include
                .extend(include.map(|text| Pattern::new(text).unwrap()));
            filter
                .tables
                .exclude
                .extend(exclude.map(|text| Pattern::new(text).unwrap()));
            assert_eq!(
                numbers(&Selection::new(&filter, &tree())),
                tables,
                "{include:?}"
            );
        }
    }
}
