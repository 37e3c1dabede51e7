//! The tables whose change events the connector has published. Once a partition is dropped, only its entry
//! shows which topic has its rows.
//!
//! The entries are stored with the offset, so only the last [`MAX_FORMER`] tables that have left are kept. If that
//! ends the entry of a partition, its root is recorded until the operator dismisses it. A table that returns after its
//! entry has ended counts as new, so nothing reports the rows that its topic may have kept.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::common::table::{Oid, TableName};
use crate::source::tables::listing::{CapturedTables, PartitionedTable};

const MAX_FORMER: usize = 250;

/// The partitioned table, if any, that a published table is or was a partition of.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Parent {
    None,
    /// The OID and the `schema.table` of the partition's root table.
    Root(Oid, String),
    /// The table's root is unknown, because the table appeared in the stream but in no listing of the catalog.
    Unknown,
}

impl Parent {
    /// Whether this parent is `root`, by OID or by name. A root table may have been renamed, or replaced by another
    /// table of the same name.
    pub(crate) fn is(&self, root: &PartitionedTable) -> bool {
        matches!(self, Self::Root(oid, label) if *oid == root.oid || *label == root.label)
    }
}

/// A table whose change events were published, under one of its names. Tables sort by parent and schema, which is
/// how the offset groups them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PublishedTable {
    pub(crate) parent: Parent,
    /// The schema name and the table name that the table's change events have.
    pub(crate) name: TableName,
    pub(crate) oid: Oid,
}

/// The OID of the last table that had a given name, and so wrote to that name's topic.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum NameHolder {
    Listed(Oid),
    /// The OID of a table that had a given name in the replication stream, but never when the catalog was queried.
    Streamed(Oid),
    Former(Oid),
}

impl NameHolder {
    pub(crate) fn oid(self) -> Oid {
        let (Self::Listed(oid) | Self::Streamed(oid) | Self::Former(oid)) = self;
        oid
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PublishedTables {
    /// The tables of the last listing of the catalog, and the tables that have appeared in the stream since.
    pub(in crate::source::tables) present: Vec<PublishedTable>,
    /// The published tables that were later dropped, detached, renamed or deselected, oldest first.
    pub(in crate::source::tables) former: Vec<PublishedTable>,
    /// The formerly published tables whose warnings an operator has dismissed. The offset may drop their entries
    /// without recording that it has done so.
    pub(in crate::source::tables) dismissed: Vec<PublishedTable>,
    /// The root tables of former partitions whose names the offset does not have, so that their topics are unknown.
    pub(in crate::source::tables) forgotten: BTreeSet<Parent>,
    /// The roots of the partitions that an offset of 0.5.0 or earlier identifies only by OID. The first listing of
    /// the catalog after the upgrade empties this map.
    pub(in crate::source::tables) unnamed: BTreeMap<Oid, Parent>,
    /// The names of [all](Self::all) tables, which the stream looks up for each table.
    names: HashSet<TableName>,
}

impl PublishedTables {
    pub(in crate::source::tables) fn new(
        present: Vec<PublishedTable>,
        former: Vec<PublishedTable>,
        dismissed: Vec<PublishedTable>,
    ) -> Self {
        let mut tables = Self {
            present,
            former,
            dismissed,
            ..Self::default()
        };
        tables.index_names();
        tables
    }

    fn index_names(&mut self) {
        self.names = self.all().map(|it| it.name.clone()).collect();
    }

    pub(crate) fn add_unnamed(&mut self, oid: Oid, parent: Parent) {
        self.unnamed.insert(oid, parent);
    }

    /// Returns the formerly published tables, oldest first, and then the present tables.
    pub(crate) fn all(&self) -> impl Iterator<Item = &PublishedTable> {
        self.dismissed
            .iter()
            .chain(&self.former)
            .chain(&self.present)
    }

    pub(crate) fn holders(&self) -> BTreeMap<TableName, NameHolder> {
        let mut holders = BTreeMap::new();
        for table in self.dismissed.iter().chain(&self.former) {
            holders.insert(table.name.clone(), NameHolder::Former(table.oid));
        }
        for table in &self.present {
            let holder = match table.parent {
                Parent::Unknown => NameHolder::Streamed(table.oid),
                _ => NameHolder::Listed(table.oid),
            };
            holders.insert(table.name.clone(), holder);
        }
        holders
    }

    /// Returns, by OID, the `schema.table` of each table in the last listing of the catalog, and of each known
    /// partition root.
    pub(crate) fn labels(&self) -> BTreeMap<Oid, String> {
        let mut labels = BTreeMap::new();
        for parent in self.forgotten.iter().chain(self.all().map(|it| &it.parent)) {
            if let Parent::Root(oid, label) = parent {
                labels.insert(*oid, label.clone());
            }
        }
        for table in self
            .present
            .iter()
            .filter(|it| it.parent != Parent::Unknown)
        {
            labels.insert(table.oid, table.name.to_string());
        }
        labels
    }

    /// Returns the OIDs of the published partitions whose root's OID satisfies `is_wanted`.
    pub(crate) fn partitions_of(&self, is_wanted: impl Fn(Oid) -> bool) -> BTreeSet<Oid> {
        let tables = self.present.iter();
        let partitions =
            tables.filter(|it| matches!(it.parent, Parent::Root(oid, _) if is_wanted(oid)));
        partitions.map(|it| it.oid).collect()
    }

    /// Returns the published tables that were partitions of `root` and no longer are. A table whose parent is
    /// unknown is included, because it may have belonged to any root.
    pub(crate) fn former_partitions(&self, root: &PartitionedTable) -> Vec<&PublishedTable> {
        let mut by_root = self.former_partitions_by_root(std::slice::from_ref(root));
        by_root.remove(&root.oid).unwrap_or_default()
    }

    /// Returns [`Self::former_partitions`] for each of the `roots`, by OID.
    pub(crate) fn former_partitions_by_root(
        &self,
        roots: &[PartitionedTable],
    ) -> BTreeMap<Oid, Vec<&PublishedTable>> {
        let by_label = BTreeMap::from_iter(roots.iter().map(|it| (&it.label, it.oid)));
        let attached = roots
            .iter()
            .map(|it| (it.oid, BTreeSet::from_iter(it.leaves.values())));
        let attached = BTreeMap::from_iter(attached);
        let mut former: BTreeMap<Oid, Vec<&PublishedTable>> = BTreeMap::new();
        for table in self.all() {
            let candidates: BTreeSet<&Oid> = match &table.parent {
                Parent::None => continue,
                Parent::Root(oid, label) => by_label.get(label).into_iter().chain([oid]).collect(),
                Parent::Unknown => attached.keys().collect(),
            };
            for root in candidates {
                if attached
                    .get(root)
                    .is_some_and(|names| !names.contains(&table.name))
                {
                    former.entry(*root).or_default().push(table);
                }
            }
        }
        former
    }

    /// Whether `root` may have had a partition whose name, and so whose topic, the offset does not have.
    pub(crate) fn has_forgotten(&self, root: &PartitionedTable) -> bool {
        let mut parents = self.forgotten.iter();
        parents.any(|it| it.is(root) || *it == Parent::Unknown)
    }

    /// Makes the `captured` tables the present ones, and keeps the tables that are no longer captured as former
    /// tables.
    pub(crate) fn update(&mut self, captured: &CapturedTables) {
        let roots = captured.roots_by_leaf();
        let tables = captured.tables.iter().filter(|it| !it.is_outbox);
        let listed = tables.map(|table| PublishedTable {
            parent: match roots.get(&table.origin.oid) {
                Some(root) => Parent::Root(root.oid, root.label.clone()),
                None => Parent::None,
            },
            name: table.name.clone(),
            oid: table.origin.oid,
        });
        self.replace_present(listed.collect());
        self.forget_unnamed(captured);
    }

    /// Records the roots of the partitions that an earlier release stored only by OID, and that were gone before
    /// their names could be learned.
    fn forget_unnamed(&mut self, captured: &CapturedTables) {
        let mut left = std::mem::take(&mut self.unnamed);
        let leaves = captured.partitioned.iter().flat_map(|it| it.leaves.keys());
        for oid in self.all().map(|it| &it.oid).chain(leaves) {
            left.remove(oid);
        }
        self.forgotten.extend(left.into_values());
    }

    fn replace_present(&mut self, mut listed: Vec<PublishedTable>) {
        // A detached partition keeps its root, because it is usually dropped next.
        let earlier = self.parents();
        for table in listed.iter_mut().filter(|it| it.parent == Parent::None) {
            table.parent = earlier.get(&table.oid).cloned().unwrap_or(Parent::None);
        }
        listed.sort_unstable();
        self.former.append(&mut self.present);
        self.present = listed;
        let parents = self.parents();
        for table in self
            .former
            .iter_mut()
            .filter(|it| it.parent == Parent::Unknown)
        {
            table.parent = parents.get(&table.oid).cloned().unwrap_or(Parent::Unknown);
        }
        // The table that has a name now also has its topic.
        let names = BTreeSet::from_iter(self.present.iter().map(|it| &it.name));
        self.former.retain(|it| !names.contains(&it.name));
        self.dismissed.retain(|it| !names.contains(&it.name));
        self.end_least_needed();
        self.index_names();
    }

    /// Returns, for each table OID, the last parent that a listing of the catalog has shown.
    fn parents(&self) -> BTreeMap<Oid, Parent> {
        let listed = self.all().map(|it| (it.oid, it.parent.clone()));
        let parents = self.unnamed.clone().into_iter().chain(listed);
        parents
            .filter(|(_, parent)| *parent != Parent::Unknown)
            .collect()
    }

    /// Removes the entries beyond [`MAX_FORMER`], oldest first: tables without a root, then dismissed tables, and
    /// then partitions.
    fn end_least_needed(&mut self) {
        let mut excess = (self.former.len() + self.dismissed.len()).saturating_sub(MAX_FORMER);
        let without_root = self.former.extract_if(.., |it| it.parent == Parent::None);
        excess -= without_root.take(excess).count();
        let dismissed = excess.min(self.dismissed.len());
        self.dismissed.drain(..dismissed);
        let partitions = self.former.drain(..excess - dismissed);
        self.forgotten.extend(partitions.map(|it| it.parent));
    }

    /// Records a table that appeared in the stream, because it may be dropped before the catalog is listed again.
    /// Returns whether its name is new.
    pub(crate) fn add_streamed(&mut self, oid: Oid, name: TableName) -> bool {
        let is_new = self.names.insert(name.clone());
        if is_new {
            let parent = Parent::Unknown;
            self.present.push(PublishedTable { parent, name, oid });
        }
        is_new
    }

    pub(crate) fn dismiss(&mut self) {
        self.dismissed.append(&mut self.former);
        self.forgotten.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use serde_json::json;

    use super::*;
    use crate::source::tables::codec::published::Published;

    fn name(table: &str) -> TableName {
        TableName::new("public", table)
    }

    fn partitions(oids: Range<u32>) -> Vec<PublishedTable> {
        let partition = |oid| PublishedTable {
            parent: Parent::Root(Oid(1), "public.events".to_owned()),
            name: name(&format!("events_of_{oid}")),
            oid: Oid(oid),
        };
        oids.map(partition).collect()
    }

    #[test]
    fn a_table_keeps_its_entry_after_it_has_left() {
        let mut tables = PublishedTables::default();
        tables.replace_present(partitions(2..4));
        let mut with_detached = partitions(2..4);
        with_detached[0].parent = Parent::None;
        tables.replace_present(with_detached);
        assert!(!tables.add_streamed(Oid(3), name("events_of_3")));
        for (oid, table) in [
            (Oid(4), "renamed"),
            (Oid(4), "events_of_4"),
            (Oid(5), "brief"),
        ] {
            assert!(tables.add_streamed(oid, name(table)));
        }
        tables.replace_present(partitions(3..5));
        let root = json!({ "root": [1, "public.events"] });
        let stored = json!({
            "present": [[root, "public", [[3, "events_of_3"], [4, "events_of_4"]]]],
            "former": [
                [root, "public", [[2, "events_of_2"], [4, "renamed"]]],
                ["unknown", "public", [[5, "brief"]]],
            ],
        });
        assert_eq!(json!(Published::from(&tables)), stored);
        let recalled: Published = serde_json::from_value(stored).unwrap();
        assert_eq!(PublishedTables::from(recalled), tables);
    }

    #[test]
    fn only_the_entry_of_a_dismissed_partition_ends_without_a_trace() {
        let mut tables = PublishedTables::default();
        tables.replace_present(partitions(100..900));
        for first in [350, 601] {
            tables.replace_present(partitions(first..900));
            assert!(tables.forgotten.is_empty());
            tables.replace_present(partitions(first + 1..900));
            assert_eq!(tables.forgotten.len(), 1);
            tables.dismiss();
        }
    }

    #[test]
    fn plain_tables_end_before_dismissed_ones_and_then_count_as_new() {
        let mut former = partitions(10..260);
        former[7].parent = Parent::None;
        let mut tables = PublishedTables::new(Vec::new(), former, partitions(2..4));
        tables.replace_present(Vec::new());
        assert!(tables.forgotten.is_empty());
        for (oid, has_ended) in [
            (Oid(17), true),
            (Oid(2), true),
            (Oid(3), false),
            (Oid(10), false),
        ] {
            let name = name(&format!("events_of_{oid}"));
            assert_eq!(tables.add_streamed(oid, name), has_ended, "{oid}");
        }
    }

    #[test]
    fn an_unnamed_partition_is_forgotten_only_if_it_has_left_without_an_entry() {
        let root = PartitionedTable {
            oid: Oid(1),
            label: "public.events".to_owned(),
            leaves: BTreeMap::from([(Oid(2), name("attached"))]),
            key: None,
        };
        let captured = CapturedTables {
            partitioned: vec![root.clone()],
            ..CapturedTables::default()
        };
        for (oid, is_forgotten) in [(Oid(2), false), (Oid(3), false), (Oid(4), true)] {
            let mut tables = PublishedTables::default();
            tables.add_unnamed(oid, Parent::Root(root.oid, root.label.clone()));
            tables.add_streamed(Oid(3), name("in_backlog"));
            tables.update(&captured);
            assert_eq!(tables.has_forgotten(&root), is_forgotten, "{oid}");
            tables.dismiss();
            tables.update(&captured);
            assert!(!tables.has_forgotten(&root), "{oid}");
        }
    }

    #[test]
    fn a_thousand_tables_stay_small_however_many_have_left() {
        let mut tables = PublishedTables::default();
        for first in [1_000_000_000, 2_000_000_000, 3_000_000_000] {
            tables.replace_present(partitions(first..first + 1_000));
        }
        let in_offset = json!(json!(Published::from(&tables)).to_string()).to_string();
        assert!(in_offset.len() < 50_000, "{}", in_offset.len());
    }
}
