//! Remembers the tables that an exclude list names, because a rename can take one out of that list.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::hash::fnv1a;
use crate::config::TableFilter;
use crate::source::catalog::TableName;

/// How many tables are remembered. The offset is written many times a second.
const TABLES_MAX: usize = 200;

/// The excluded tables at one time. It is stored with the offset.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Exclusions {
    /// The OID and name of each, and whether it is a partition.
    pub(in crate::source::tables) excluded: Vec<(u32, TableName, bool)>,
    /// Hashes of the names of the selected tables. A table that takes such a name is a replacement.
    pub(in crate::source::tables) selected: BTreeSet<u32>,
}

impl Exclusions {
    /// Keeps the oldest tables, since newer ones are often staging tables.
    pub(super) fn new<'a>(
        excluded: BTreeMap<u32, (TableName, bool)>,
        selected: impl Iterator<Item = &'a str>,
    ) -> Self {
        let excluded = excluded.into_iter().take(TABLES_MAX);
        Self {
            excluded: Vec::from_iter(excluded.map(|(oid, it)| (oid, it.0, it.1))),
            selected: selected.map(|name| fnv1a(name.as_bytes())).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.excluded.is_empty()
    }

    /// For a table that is selected now: the name under which `filter` would still exclude it, and what to
    /// remember of that. Replacing a selected table, or being attached to one, is a way to publish it.
    pub(super) fn lost_by(
        &self,
        filter: &TableFilter,
        oid: u32,
        label: &str,
        is_partition: bool,
    ) -> Option<(String, Self)> {
        let entry = self.excluded.iter().find(|it| it.0 == oid)?;
        let (_, (schema, table), was_partition) = entry;
        let is_attached = is_partition && !was_partition;
        let is_replacement = self.selected.contains(&fnv1a(label.as_bytes()));
        if is_attached || is_replacement || !filter.excludes(schema, table) {
            return None;
        }
        let kept = Self {
            excluded: vec![entry.clone()],
            selected: BTreeSet::new(),
        };
        Some((format!("{schema}.{table}"), kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Pattern;

    #[test]
    fn only_a_new_name_loses_an_exclusion_that_the_file_still_has() {
        let name = |table: &str| ("s".to_owned(), table.to_owned());
        let excluded = BTreeMap::from([(1, (name("x"), false)), (2, (name("x_1"), true))]);
        let earlier = Exclusions::new(excluded, ["s.orders"].into_iter());
        let mut filter = TableFilter::default();
        assert_eq!(earlier.lost_by(&filter, 1, "s.old", false), None);

        filter.tables.exclude = vec![Pattern::new("s.x.*").unwrap()];
        for (oid, label, is_partition, is_lost) in [
            (1, "s.old", false, true),
            (1, "s.orders", false, false),
            (1, "s.orders_1", true, false),
            (2, "s.orders_1", true, true),
            (2, "s.old", false, true),
            (3, "s.old", false, false),
        ] {
            let lost = earlier.lost_by(&filter, oid, label, is_partition);
            assert_eq!(lost.is_some(), is_lost, "{oid} {label}");
        }
        let (name, kept) = earlier.lost_by(&filter, 1, "s.old", false).unwrap();
        assert_eq!(name, "s.x");
        assert!(kept.lost_by(&filter, 1, "s.old", false).is_some());
    }

    #[test]
    fn the_hash_of_a_name_has_its_released_value() {
        let exclusions = Exclusions::new(BTreeMap::new(), ["s.orders"].into_iter());
        assert_eq!(exclusions.selected, BTreeSet::from([0x452e_519d]));
    }
}
