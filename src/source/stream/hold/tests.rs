//! Merging, on messages as the server sends them.

use std::sync::Arc;

use super::merge::{Merged, Merger, MessagePlace};
use super::table::OutboxLayout;
use crate::common::record::FastMap;
use crate::config::{TransformKind, WorkerPairs, source_from_pairs};
use crate::postgres::row::{Cell, Column};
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
        type_oid: 25,
        type_modifier: -1,
    });
    Relation {
        oid,
        schema: "public".to_owned(),
        table: "outbox".to_owned(),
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
    OutboxLayout::new(Arc::new(relation), 1, router)
}

/// For each change: its merged row, `absorbed` or `same`.
fn merge(first: Relation, is_partitioned: bool, sent: &[Sent]) -> Vec<String> {
    let layout = layout(first);
    let mut merger = Merger::new(&layout, is_partitioned);
    let mut places = Vec::new();
    for (start, message) in sent.iter().enumerate() {
        match message {
            Sent::Table(relation) => merger.describe(relation.clone()),
            Sent::Change(bytes) => {
                let place = MessagePlace { lsn: 8, start };
                let mut spans = Vec::new();
                let message = pgoutput::parse(bytes, &mut spans).unwrap();
                merger.add(place, message, bytes, &spans);
                places.push(place);
            }
        }
    }
    let mut merged = FastMap::default();
    merger.finish(&mut merged);
    places.iter().map(|place| show(merged.get(place))).collect()
}

fn show(merged: Option<&Merged>) -> String {
    let row = match merged {
        None => return "same".to_owned(),
        Some(Merged::Absorbed) => return "absorbed".to_owned(),
        Some(Merged::Row(row)) => row.as_tuple(),
    };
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
fn check(first: Relation, is_partitioned: bool, cases: &[(&str, &str)]) {
    let sent: Vec<Sent> = cases.iter().map(|(text, _)| change(text)).collect();
    let expected: Vec<&str> = cases.iter().map(|(_, result)| *result).collect();
    assert_eq!(merge(first, is_partitioned, &sent), expected, "{cases:?}");
}

fn check_keyed(cases: &[(&str, &str)]) {
    check(relation(1, b'd', COLUMNS), false, cases);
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
    check(table, false, &cases);
}

#[test]
fn a_table_that_is_altered_in_between_keeps_the_columns_of_the_insert() {
    let sent = [
        change("I1 1 a k - note"),
        Sent::Table(relation(1, b'd', "*id *part aggregateid body note")),
        Sent::Table(relation(1, b'i', "*id aggregateid body note added")),
        change("U1 1 k text ~ x"),
    ];
    let merged = merge(relation(1, b'd', COLUMNS), false, &sent);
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
    let merged = merge(relation(1, b'd', COLUMNS), true, &sent);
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
    check(relation(1, b'd', COLUMNS), true, &via_root);
}
