//! Merging, on messages as the server sends them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::merge::Merger;
use super::shape::{PartitionKeys, shapes};
use super::spool::Spool;
use super::table::OutboxLayout;
use super::window::{Window, WindowEnd};
use crate::common::record::FastMap;
use crate::common::table::{Oid, TableName};
use crate::config::{TransformKind, WorkerPairs, source_from_pairs};
use crate::postgres::row::{Cell, Column, Tuple};
use crate::source::pgoutput;
use crate::source::row::Relation;

/// `part` and `note` reach no record.
const COLUMNS: &str = "*id *part aggregateid payload note";

enum Sent {
    Table(Relation),
    Change(Vec<u8>),
}

/// A star marks the columns of the replica identity.
fn relation(oid: u32, replica_identity: u8, columns: &str) -> Relation {
    let columns = columns.split(' ').map(|name| Column {
        name: name.trim_start_matches('*').to_owned(),
        key: name.starts_with('*'),
        type_oid: Oid(25),
        type_modifier: -1,
    });
    Relation {
        oid: Oid(oid),
        name: TableName::new("public", "outbox"),
        replica_identity,
        columns: columns.collect(),
    }
}

/// Encodes `I1 a b`, `D1 a b`, `U1 a b` or `U1 old > new` for the table 1. `-` is NULL, and `~` is unchanged.
fn change(text: &str) -> Sent {
    let (head, rows) = text.split_once(' ').unwrap();
    let mut bytes = vec![head.as_bytes()[0]];
    bytes.extend(head[1..].parse::<u32>().unwrap().to_be_bytes());
    let rows: Vec<&str> = rows.split(" > ").collect();
    for (index, row) in rows.iter().enumerate() {
        let is_old = head.starts_with('D') || index + 1 < rows.len();
        bytes.push(if is_old { b'K' } else { b'N' });
        bytes.extend(u16::try_from(row.split(' ').count()).unwrap().to_be_bytes());
        for value in row.split(' ') {
            match value {
                "-" => bytes.push(b'n'),
                "~" => bytes.push(b'u'),
                text => {
                    bytes.push(b't');
                    bytes.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
                    bytes.extend(text.as_bytes());
                }
            }
        }
    }
    Sent::Change(bytes)
}

fn layout(relation: Relation) -> OutboxLayout {
    let pairs = vec![
        ("name".to_owned(), "test".to_owned()),
        ("table.include.list".to_owned(), "public.outbox".to_owned()),
    ];
    let worker = WorkerPairs(vec![("bootstrap.servers".to_owned(), "unused".to_owned())]);
    let connector = source_from_pairs("test", pairs, &worker).unwrap();
    let TransformKind::EventRouter(router) = &connector.routing.transforms[0].kind else {
        panic!("no router")
    };
    OutboxLayout::new(Arc::new(relation), Oid(1), router)
}

/// The key columns of the table's partitions; `None` if it has none.
type Partitions = Option<&'static [&'static str]>;

/// The changes have the LSNs 1, 2 and so on.
fn window(first: &Relation, partitions: Partitions, sent: &[Sent], spills: bool) -> Window {
    let mut layouts = vec![Arc::new(layout(first.clone()))];
    let mut current = FastMap::default();
    current.insert(first.oid, 0);
    let mut without_old_row = BTreeSet::new();
    let mut spool = Spool::default();
    if spills {
        spool.spill().unwrap();
    }
    let mut lsn = 0;
    for message in sent {
        match message {
            Sent::Table(relation) => {
                current.insert(relation.oid, layouts.len());
                layouts.push(Arc::new(layout(relation.clone())));
            }
            Sent::Change(bytes) => {
                let oid = pgoutput::table_of(bytes).unwrap();
                if pgoutput::is_update_without_old_row(bytes) {
                    without_old_row.insert(oid);
                }
                lsn += 1;
                spool.push(lsn, Some(current[&oid]), bytes).unwrap();
            }
        }
    }
    spool.rewind().unwrap();
    let mut keys = PartitionKeys::default();
    if let Some(names) = partitions {
        keys.insert(
            Oid(1),
            names.iter().map(|name| (*name).to_owned()).collect(),
        );
    }
    let merger = Merger::new(shapes(&layouts, &keys, &without_old_row));
    Window::new(spool, merger, WindowEnd::Commit, true)
}

/// For each change: its merged row, `absorbed` or `same`. Also returns how often the window has paused.
fn deliver(mut window: Window) -> (Vec<String>, usize) {
    let mut results = Vec::new();
    let mut pauses = 0;
    loop {
        while !window.advance().unwrap() {
            pauses += 1;
        }
        if window.spool.is_at_end() {
            return (results, pauses);
        }
        results.push(match window.merger.merged_row(&window.spool).unwrap() {
            Some(merged) => show(merged.row.as_tuple()),
            None if window.merger.is_absorbed(window.spool.place()) => "absorbed".to_owned(),
            None => "same".to_owned(),
        });
        window.spool.consume();
    }
}

fn merge(first: Relation, partitions: Partitions, sent: &[Sent]) -> Vec<String> {
    let (in_memory, _) = deliver(window(&first, partitions, sent, false));
    let (from_file, _) = deliver(window(&first, partitions, sent, true));
    assert_eq!(in_memory, from_file);
    in_memory
}

fn show(row: Tuple<'_>) -> String {
    let values: Vec<&str> = (0..row.len())
        .map(|position| match row.cell(position) {
            Cell::Null => "-",
            Cell::Unchanged => "~",
            Cell::Text(text) => std::str::from_utf8(text).unwrap(),
        })
        .collect();
    values.join(" ")
}

/// Each case is a change and its result.
fn check(first: Relation, partitions: Partitions, cases: &[(&str, &str)]) {
    let sent: Vec<Sent> = cases.iter().map(|(text, _)| change(text)).collect();
    let expected: Vec<&str> = cases.iter().map(|(_, result)| *result).collect();
    assert_eq!(merge(first, partitions, &sent), expected, "{cases:?}");
}

fn check_keyed(cases: &[(&str, &str)]) {
    check(relation(1, b'd', COLUMNS), None, cases);
}

#[test]
fn updates_reach_their_own_row_and_keep_omitted_values() {
    check_keyed(&[
        ("I1 1 a k - long", "1 a j second long"),
        ("I1 1 b k other -", "same"),
        ("U1 1 a k first ~", "absorbed"),
        ("U1 9 a k old -", "same"),
        ("U1 1 a k second ~", "absorbed"),
        ("U1 1 a j ~ ~", "absorbed"),
    ]);
}

#[test]
fn a_row_is_followed_to_its_new_key() {
    check_keyed(&[
        ("I1 1 a k - -", "2 a k body -"),
        ("U1 1 a - - - > 2 a k - -", "absorbed"),
        ("U1 9 a - - - > 1 a k old -", "same"),
        ("U1 1 a k older -", "same"),
        ("U1 2 a k body -", "absorbed"),
    ]);
}

#[test]
fn a_reused_key_is_another_event_even_if_the_delete_is_not_published() {
    check_keyed(&[
        ("I1 1 a k - -", "1 a k first -"),
        ("U1 1 a k first -", "absorbed"),
        ("D1 1 a - - -", "same"),
        ("I1 1 a k - -", "same"),
        ("I1 1 a k - -", "1 a k third -"),
        ("U1 1 a k third -", "absorbed"),
    ]);
}

#[test]
fn an_update_that_only_empties_the_payload_changes_no_record() {
    check_keyed(&[
        ("I1 1 a k draft -", "1 a k body -"),
        ("U1 1 a k body -", "absorbed"),
        ("U1 1 a k - sent", "absorbed"),
        ("U1 1 a k - again", "absorbed"),
        ("I1 2 a k draft -", "2 a k refilled -"),
        ("U1 2 a k - -", "absorbed"),
        ("U1 2 a k refilled -", "absorbed"),
        ("I1 3 a k draft -", "3 a j - -"),
        ("U1 3 a j - -", "absorbed"),
    ]);
}

#[test]
fn a_full_identity_finds_rows_by_all_their_values() {
    let cases = [
        ("I1 1 k - long", "1 k second long"),
        ("I1 1 j - long", "same"),
        ("U1 1 k - long > 1 k first ~", "absorbed"),
        ("U1 1 k first long > 1 k second ~", "absorbed"),
    ];
    let table = relation(1, b'f', "*id *aggregateid *payload *note");
    check(table, None, &cases);
}

#[test]
fn a_table_that_is_altered_in_between_keeps_the_columns_of_the_insert() {
    let sent = [
        change("I1 1 a k - note"),
        Sent::Table(relation(1, b'd', "*id *part aggregateid body note")),
        Sent::Table(relation(1, b'i', "*id aggregateid body note added")),
        change("U1 1 k text ~ x"),
    ];
    let merged = merge(relation(1, b'd', COLUMNS), None, &sent);
    assert_eq!(merged, ["1 a k text note", "absorbed"]);
}

#[test]
fn a_row_without_a_payload_is_followed_to_another_partition() {
    let sent = [
        change("I1 1 a k - -"),
        change("I1 2 a k full -"),
        Sent::Table(relation(2, b'd', "note payload aggregateid *part *id")),
        change("I2 - first k b 1"),
        change("U2 - second k b 1"),
        change("I2 - other k b 2"),
    ];
    let merged = merge(relation(1, b'd', COLUMNS), Some(&["id", "part"]), &sent);
    assert_eq!(
        merged,
        ["1 b k second -", "same", "absorbed", "absorbed", "same"]
    );
    let via_root = [
        ("I1 1 a k - -", "1 b k body -"),
        ("D1 1 a - - -", "same"),
        ("I1 1 b k body -", "absorbed"),
        ("I1 2 a k - -", "same"),
        ("I1 2 b j body -", "same"),
    ];
    check(relation(1, b'd', COLUMNS), Some(&["id", "part"]), &via_root);
}

#[test]
fn a_root_without_a_key_finds_rows_by_the_key_of_its_partitions() {
    let cases = [
        ("I1 1 a k draft long", "2 a k third long"),
        ("I1 1 b k other -", "same"),
        ("U1 1 a k first ~", "absorbed"),
        ("U1 1 c k older -", "same"),
        ("U1 1 a - - - > 2 a k second ~", "absorbed"),
        // From a partition that has a full identity too.
        ("U1 2 a k second long > 2 a k third ~", "absorbed"),
    ];
    for root in [
        relation(1, b'f', "*id *part *aggregateid *payload *note"),
        relation(1, b'd', "id part aggregateid payload note"),
    ] {
        check(root, Some(&["id", "part"]), &cases);
    }
}

#[test]
fn without_an_old_row_or_a_known_key_the_event_id_finds_the_row() {
    let cases = [
        ("I1 1 k draft", "1 k final"),
        ("I1 2 k draft", "same"),
        ("U1 1 k final", "absorbed"),
    ];
    let root = relation(1, b'f', "*id *aggregateid *payload");
    check(root, None, &cases);
}

#[test]
fn a_window_of_many_chunks_pauses_in_each_pass() {
    fn payload(n: usize) -> String {
        "x".repeat(if n == 7 { 1_500_000 } else { 50_000 + n })
    }
    let inserts = (0..30).map(|n| change(&format!("I1 {n} a k {} -", payload(n))));
    let updates = (0..30).rev().map(|n| change(&format!("U1 {n} a j ~ {n}")));
    let sent: Vec<Sent> = inserts.chain(updates).collect();
    let mut expected: Vec<String> = (0..30)
        .map(|n| format!("{n} a j {} {n}", payload(n)))
        .collect();
    expected.resize(60, "absorbed".to_owned());
    for spills in [false, true] {
        let (results, pauses) = deliver(window(&relation(1, b'd', COLUMNS), None, &sent, spills));
        assert!(results == expected);
        assert!(pauses >= 6, "{pauses}");
    }
}

#[test]
fn only_an_update_that_changes_the_record_outdates_a_delivered_row() {
    for (updates, changed_at) in [
        (&["U1 1 a k draft -", "U1 1 a k ~ note"][..], 0),
        (&["U1 1 a k - -"], 0),
        (&["U1 1 a k body -", "U1 1 a k - -", "U1 1 a k body -"], 2),
        (&["U1 1 a k body -", "U1 1 a k draft -"], 3),
        (&["U1 1 a j ~ -"], 2),
    ] {
        let mut sent = vec![change("I1 1 a k draft -")];
        sent.extend(updates.iter().copied().map(change));
        let mut window = window(&relation(1, b'd', COLUMNS), None, &sent, false);
        assert!(window.advance().unwrap());
        let merged = window.merger.merged_row(&window.spool).unwrap().unwrap();
        assert_eq!(merged.changed_at, changed_at, "{updates:?}");
    }
}
