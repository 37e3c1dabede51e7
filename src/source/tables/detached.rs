//! Tells a detached partition from a new table.
//!
//! A partition leaves its root's publication when it is detached, but the lists may still match its name. Postgres keeps
//! no record of a former root, so the offset keeps the OIDs of such tables for as long as they are selected and not
//! published. A table that no listing has seen as a partition counts as new.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::known::KnownTables;
use super::listing::CapturedTables;
use crate::common::table::Oid;
use crate::config::{Pattern, TableFilter};
use crate::source::catalog::{Publication, Table};

/// A selected table that is no partition now, and of which the publication sends nothing.
#[derive(Debug, Clone)]
pub(crate) struct UnpublishedTable {
    oid: Oid,
    label: String,
    /// The OID and the `schema.table` of each of its own partitions that holds rows.
    leaves: Vec<(Oid, String)>,
}

impl UnpublishedTable {
    /// Also `None` if `table.include.list` has the table's exact name, which asks for it whatever it was before.
    pub(crate) fn of(
        table: &Table,
        publication: &Publication,
        filter: &TableFilter,
    ) -> Option<Self> {
        if !table.ancestors.is_empty() || table.with_partitions().any(|it| publication.includes(it))
        {
            return None;
        }
        let label = table.label();
        let is_exact = |it: &Pattern| {
            let unescaped = it.as_str().bytes().filter(|byte| *byte != b'\\');
            let lower = |byte: u8| byte.to_ascii_lowercase();
            unescaped.map(lower).eq(label.bytes().map(lower))
        };
        if filter.tables.include.iter().any(is_exact) {
            return None;
        }
        Some(Self {
            oid: table.oid,
            label,
            leaves: table.leaves().map(|it| (it.oid, it.label())).collect(),
        })
    }
}

/// What the offset knows of present and detached partitions.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownPartitions {
    oids: HashSet<Oid>,
    /// The OID of each table that is or was published, and of each root, by `schema.table`.
    names: HashMap<String, Oid>,
}

impl KnownPartitions {
    pub(super) fn of(known: &KnownTables) -> Self {
        let definitions = known.parts(|it| it.definition.as_ref());
        let attached = definitions.flat_map(|(_, it)| &it.partitions);
        let oids: HashSet<Oid> = attached.chain(&known.detached).copied().collect();
        if oids.is_empty() {
            return Self::default();
        }
        let mut names = HashMap::new();
        for (name, holder) in known.published.holders() {
            names.insert(name.to_string(), holder.oid());
        }
        let labels = known.published.labels().into_iter();
        names.extend(labels.map(|(oid, label)| (label, oid)));
        Self { oids, names }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.oids.is_empty()
    }

    pub(crate) fn is_detached(&self, table: &UnpublishedTable) -> bool {
        let is_partition = self.oids.contains(&table.oid);
        // A partition that has taken the name of its root or of another table replaces that table.
        if let Some(holder) = self.names.get(&table.label) {
            return is_partition && *holder == table.oid;
        }
        // Of a partitioned partition, a listing records only the leaves. A new root for them is younger than they are.
        let is_known_leaf = |(oid, _): &(Oid, String)| self.oids.contains(oid) && *oid > table.oid;
        is_partition
            || (!table.leaves.is_empty()
                && table.leaves.iter().all(is_known_leaf)
                && !self.names.values().any(|oid| *oid == table.oid))
    }

    pub(crate) fn remove_detached(
        &self,
        tables: &mut Vec<Table>,
        publication: &Publication,
        filter: &TableFilter,
    ) {
        tables.retain(|table| {
            UnpublishedTable::of(table, publication, filter).is_none_or(|it| !self.is_detached(&it))
        });
    }

    /// Returns the `schema.table` of the detached partitions in `captured`, and of their leaves.
    pub(crate) fn detached_labels<'c>(&self, captured: &'c CapturedTables) -> HashSet<&'c str> {
        let mut labels = HashSet::new();
        for table in captured
            .unpublished_roots
            .iter()
            .filter(|it| self.is_detached(it))
        {
            labels.insert(table.label.as_str());
            labels.extend(table.leaves.iter().map(|(_, label)| label.as_str()));
        }
        labels
    }
}

impl KnownTables {
    /// The OIDs of the detached partitions that the last listing has found, and of their leaves.
    pub(crate) fn detached(&self) -> &BTreeSet<Oid> {
        &self.detached
    }

    /// Records the detached partitions in `captured`. Returns the `schema.table` of those that `before` lacks.
    pub(super) fn record_detached(
        &mut self,
        before: &Self,
        captured: &CapturedTables,
    ) -> Vec<String> {
        let partitions = KnownPartitions::of(before);
        let mut new = Vec::new();
        for table in &captured.unpublished_roots {
            if !partitions.is_detached(table) {
                continue;
            }
            self.detached.insert(table.oid);
            self.detached
                .extend(table.leaves.iter().map(|(oid, _)| *oid));
            if !before.detached.contains(&table.oid) {
                new.push(table.label.clone());
            }
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::TableName;
    use crate::source::catalog::tests::publication;

    #[test]
    fn only_a_known_partition_that_replaces_no_table_is_detached() {
        let partitions = KnownPartitions {
            oids: HashSet::from([Oid(12), Oid(13)]),
            names: HashMap::from([
                ("s.root".to_owned(), Oid(10)),
                ("s.leaf".to_owned(), Oid(12)),
            ]),
        };
        for (oid, label, leaves, expected) in [
            (Oid(12), "s.leaf", &[][..], true),
            (Oid(12), "archive.leaf", &[], true),
            (Oid(12), "s.root", &[], false),
            (Oid(20), "s.leaf", &[], false),
            (Oid(20), "s.new", &[], false),
            (Oid(11), "s.middle", &[Oid(12), Oid(13)], true),
            (Oid(11), "s.middle", &[Oid(12), Oid(20)], false),
            (Oid(10), "s.root", &[Oid(12), Oid(13)], false),
            (Oid(10), "s.renamed_root", &[Oid(12), Oid(13)], false),
            (Oid(20), "s.new_root", &[Oid(12), Oid(13)], false),
        ] {
            let table = UnpublishedTable {
                oid,
                label: label.to_owned(),
                leaves: leaves.iter().map(|it| (*it, String::new())).collect(),
            };
            assert_eq!(partitions.is_detached(&table), expected, "{table:?}");
        }
    }

    #[test]
    fn the_publication_or_an_exact_name_asks_for_a_detached_partition() {
        let table = Table {
            oid: Oid(12),
            name: TableName::new("s", "leaf"),
            ..Table::default()
        };
        for (include, member, expected) in [
            (r"s\..*", 10, true),
            (r"s\..*", 12, false),
            (r"s\.leaf", 10, false),
            ("s.leaf", 10, false),
        ] {
            let mut filter = TableFilter::default();
            filter.tables.include.push(Pattern::new(include).unwrap());
            let found = UnpublishedTable::of(&table, &publication([member]), &filter);
            assert_eq!(found.is_some(), expected, "{include} {member}");
        }
    }
}
