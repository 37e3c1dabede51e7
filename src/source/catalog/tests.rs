//! What follows from the model. `source::tests::catalog` compares it with a server.

use super::table::{Key, assemble, link};
use super::{Column, Member, Publication, Table};
use crate::common::table::{Oid, TableName};

fn table(oid: u32, schema: &str, partitioned: bool, parents: &[u32]) -> Table {
    Table {
        oid: Oid(oid),
        name: TableName::new(schema, format!("t{oid}")),
        partitioned,
        identity: 'd',
        is_described: true,
        inherits: parents.iter().map(|oid| (Oid(*oid), false)).collect(),
        ..Table::default()
    }
}

/// 3 inherits from 2, and 2 from 1. 10 has the partitions 11 and 12, and 11 has 13. 14 is leaving 10.
pub(crate) fn tree() -> Vec<Table> {
    link(vec![
        table(1, "a", false, &[]),
        table(2, "a", false, &[1]),
        table(3, "a", false, &[2, 1]),
        table(10, "a", true, &[]),
        table(11, "b", true, &[10]),
        table(12, "b", false, &[10]),
        table(13, "c", false, &[11]),
        Table {
            inherits: vec![(Oid(10), true)],
            ..table(14, "d", false, &[])
        },
    ])
}

pub(crate) fn member(oid: u32) -> Member {
    Member {
        oid: Oid(oid),
        ..Member::default()
    }
}

pub(crate) fn publication(tables: impl IntoIterator<Item = u32>) -> Publication {
    Publication {
        tables: tables
            .into_iter()
            .map(|oid| (Oid(oid), member(1)))
            .collect(),
        ..Publication::default()
    }
}

fn described(oid: Oid) -> Table {
    let mut tables = assemble(tree()).into_iter();
    tables.find(|table| table.oid == oid).unwrap()
}

fn key(columns: &[&str]) -> Key {
    Key {
        columns: columns.iter().map(|name| (*name).to_owned()).collect(),
        key_count: columns.len(),
        is_primary: true,
        is_immediate: true,
        is_valid: true,
        ..Key::default()
    }
}

#[test]
fn partitions_and_children_find_their_trees() {
    assert_eq!(described(Oid(3)).parents, [Oid(2), Oid(1)]);
    assert_eq!(described(Oid(13)).ancestors, [Oid(11), Oid(10)]);
    assert!(described(Oid(3)).ancestors.is_empty() && described(Oid(13)).parents.is_empty());
    assert!(described(Oid(14)).ancestors.is_empty() && described(Oid(1)).partitions.is_empty());
    let leaves: Vec<Oid> = described(Oid(10)).leaves().map(|leaf| leaf.oid).collect();
    assert_eq!(leaves, [Oid(12), Oid(13)]);
}

#[test]
fn a_publication_sends_leaves_or_their_topmost_published_ancestor() {
    for (tables, schema, by_leaf, by_root) in [
        (&[1][..], "", &[1][..], &[1][..]),
        (&[10], "", &[12, 13], &[10]),
        (&[10, 13], "", &[12, 13], &[10]),
        (&[11], "", &[13], &[11]),
        (&[], "b", &[12, 13], &[11, 12]),
        (&[10], "c", &[12, 13], &[10]),
    ] {
        for (via_root, expected) in [(false, by_leaf), (true, by_root)] {
            let publication = Publication {
                via_root,
                schemas: [(schema.to_owned(), member(1))].into(),
                ..publication(tables.iter().copied())
            };
            let sent = tree().into_iter().filter(|it| publication.sends(it));
            let sent: Vec<u32> = sent.map(|table| table.oid.0).collect();
            assert_eq!(sent, expected, "{tables:?} {schema} {via_root}");
        }
    }
}

#[test]
fn an_identity_must_be_usable_in_every_present_and_future_partition() {
    let deferrable = Key {
        is_immediate: false,
        ..key(&["id"])
    };
    for (setting, key, server_major, lacks) in [
        ('d', Some(key(&["id"])), 18, false),
        ('d', None, 17, true),
        ('d', Some(deferrable), 17, true),
        ('n', Some(key(&["id"])), 17, true),
        ('i', Some(key(&["id"])), 17, true),
        ('f', None, 17, false),
        ('f', None, 18, true),
        ('d', Some(key(&["generated"])), 17, false),
        ('d', Some(key(&["generated"])), 18, true),
    ] {
        let leaf = Table {
            identity: setting,
            keys: Vec::from_iter(key),
            server_major,
            columns: vec![Column {
                name: "generated".to_owned(),
                generated: true,
                ..Column::default()
            }],
            ..table(2, "a", false, &[])
        };
        assert_eq!(leaf.lacks_identity(), lacks, "{leaf:?}");
        let mut root = Table {
            partitioned: true,
            keys: vec![self::key(&["id"])],
            partitions: vec![leaf.clone()],
            ..leaf
        };
        assert_eq!(root.lacks_identity(), lacks, "{root:?}");
        root.keys.clear();
        assert!(root.lacks_identity(), "{root:?}");
    }
}

#[test]
fn a_unique_index_identifies_rows_with_nothing_but_the_partition_key() {
    let changed = |change: fn(&mut Key)| {
        let mut key = key(&["id", "other"]);
        key.key_count = 1;
        change(&mut key);
        key
    };
    for (keys, width) in [
        (vec![key(&["day", "id"]), key(&["id"])], Some(1)),
        (vec![key(&["day", "region", "id"])], Some(3)),
        (vec![key(&["id", "other"]), key(&["id", ""])], None),
        (vec![key(&["day"])], None),
        (vec![changed(|_| {})], Some(1)),
        (vec![changed(|key| key.columns.reverse())], None),
        (vec![changed(|key| key.is_partial = true)], None),
        (vec![changed(|key| key.is_valid = false)], None),
    ] {
        let table = Table {
            keys,
            partition_key: vec!["day".to_owned()],
            ancestor_keys: vec!["region".to_owned()],
            ..Table::default()
        };
        assert_eq!(table.unique_width("id"), width, "{:?}", table.keys);
    }
}
