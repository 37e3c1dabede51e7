//! The stored form of a connector's tables and of their former partition roots.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Own, OwnTables, Roots};
use crate::common::table::{Oid, TableName};

/// Maximum number of partitions stored; the newest are kept, because they receive the rows. With
/// [`TABLES_MAX`] it limits the list to a few kilobytes.
const PARTITIONS_MAX: usize = 1_000;

/// Maximum number of tables stored. Renamed tables come first, because nothing else identifies
/// them, then the newest.
const TABLES_MAX: usize = 250;

/// The result of [`encode`] for no tables.
pub(super) const NO_TABLES: &str = "[]";

/// Encodes `[[oid, schema, table, partition, …], …]` as a string, because Connect allows no lists
/// in an offset. Each partition is the difference from the previous OID, starting with the table's:
/// OIDs are long, and partitions are usually created consecutively.
pub(super) fn encode(tables: &OwnTables, renamed: &BTreeSet<Oid>) -> String {
    let mut partitions: BTreeMap<Oid, Vec<Oid>> = BTreeMap::new();
    let newest = tables.iter().rev().filter_map(|(oid, own)| match own {
        Own::PartitionOf(root) => Some((*oid, *root)),
        Own::Table(_) => None,
    });
    for (oid, root) in newest.take(PARTITIONS_MAX) {
        partitions.entry(root).or_default().push(oid);
    }
    let mut named: Vec<_> = tables
        .iter()
        .rev()
        .filter_map(|(oid, own)| Some((oid, own.name()?)))
        .collect();
    named.sort_by_key(|(oid, _)| !renamed.contains(*oid));
    named.truncate(TABLES_MAX);
    let list: Vec<Value> = named
        .into_iter()
        .map(|(oid, name)| {
            let mut entry = vec![json!(oid), json!(name.schema), json!(name.table)];
            let mut before = i64::from(oid.0);
            for partition in partitions.remove(oid).unwrap_or_default().into_iter().rev() {
                entry.push(json!(i64::from(partition.0) - before));
                before = i64::from(partition.0);
            }
            Value::Array(entry)
        })
        .collect();
    Value::Array(list).to_string()
}

/// Whether a stored list is below the limits at which [`encode`] omits tables.
pub(crate) fn is_complete(tables: &OwnTables) -> bool {
    let named = tables
        .values()
        .filter(|own| matches!(own, Own::Table(_)))
        .count();
    named < TABLES_MAX && tables.len() - named < PARTITIONS_MAX
}

/// Reads what [`encode`] wrote; `None` for anything else.
pub(crate) fn decode(text: &str) -> Option<OwnTables> {
    let list: Vec<Vec<Value>> = serde_json::from_str(text).ok()?;
    let mut tables = OwnTables::new();
    for entry in &list {
        let [
            oid,
            Value::String(schema),
            Value::String(table),
            partitions @ ..,
        ] = &entry[..]
        else {
            return None;
        };
        let mut last = oid.as_i64()?;
        let root = Oid(u32::try_from(last).ok()?);
        tables.insert(root, Own::Table(TableName::new(schema, table)));
        for distance in partitions {
            last = last.checked_add(distance.as_i64()?)?;
            tables.insert(Oid(u32::try_from(last).ok()?), Own::PartitionOf(root));
        }
    }
    Some(tables)
}

/// Encodes `[[[schema, table], [partition, …]], …]` as a string.
pub(super) fn encode_roots(roots: &Roots) -> String {
    let mut partitions: BTreeMap<&TableName, Vec<Oid>> = BTreeMap::new();
    for (oid, names) in roots.iter().rev().take(PARTITIONS_MAX) {
        for name in names {
            partitions.entry(name).or_default().push(*oid);
        }
    }
    json!(partitions.into_iter().collect::<Vec<_>>()).to_string()
}

/// Reads what [`encode_roots`] wrote; `None` for anything else.
pub(crate) fn decode_roots(text: &str) -> Option<Roots> {
    let list: Vec<(TableName, Vec<Oid>)> = serde_json::from_str(text).ok()?;
    let mut roots = Roots::new();
    for (name, partitions) in list {
        for oid in partitions {
            roots.entry(oid).or_default().insert(name.clone());
        }
    }
    Some(roots)
}

#[cfg(test)]
mod tests {
    use super::super::tests::table;
    use super::*;

    #[test]
    fn tables_and_partitions_survive_their_text() {
        let tables = OwnTables::from([
            (Oid(20), Own::PartitionOf(Oid(100))),
            (Oid(100), table("out\"box.Événements")),
            (Oid(107), Own::PartitionOf(Oid(100))),
            (Oid(u32::MAX), Own::PartitionOf(Oid(100))),
            (Oid(200), table("other")),
        ]);
        let text = encode(&tables, &BTreeSet::new());
        assert_eq!(decode(&text), Some(tables));
        assert!(text.contains("-80,87,"), "{text}");
        assert_eq!(encode(&OwnTables::new(), &BTreeSet::new()), NO_TABLES);
        for damaged in ["", "{}", "[1]", "[[1,2,3]]", r#"[[1,"a","b",-5]]"#] {
            assert_eq!(decode(damaged), None, "{damaged:?}");
        }
    }

    #[test]
    fn of_very_many_partitions_the_youngest_are_stored_in_little_room() {
        let mut tables = OwnTables::from([(Oid(1), table("outbox"))]);
        tables.extend((0..5_000).map(|n| (Oid(4_000_000_000 + n * 7), Own::PartitionOf(Oid(1)))));
        let text = encode(&tables, &BTreeSet::new());
        assert!(text.len() < 4_096, "{} bytes", text.len());
        let back = decode(&text).unwrap();
        assert_eq!(back.len(), 1 + PARTITIONS_MAX);
        assert!(!is_complete(&back));
        assert!(back.contains_key(&Oid(4_000_000_000 + 4_999 * 7)));
    }

    #[test]
    fn of_very_many_tables_the_renamed_ones_are_stored_first() {
        let tables: OwnTables = (1..=5_000).map(|oid| (Oid(oid), table("outbox"))).collect();
        let back = decode(&encode(&tables, &BTreeSet::from([Oid(3)]))).unwrap();
        assert_eq!(back.len(), TABLES_MAX);
        assert!(back.contains_key(&Oid(3)) && back.contains_key(&Oid(5_000)));
    }
}
