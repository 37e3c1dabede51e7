use serde_json::json;

use super::facts::{ColumnFact, ColumnType};
use super::*;
use crate::observability::ComparisonVerdict;
use crate::publish::requests::{TableResult, TableVersion};

const OID: u32 = 7;

fn column(name: u16) -> ColumnFact {
    ColumnFact {
        name,
        column_type: ColumnType {
            oid: u32::from(name % 20) + 1,
            modifier: -1,
        },
    }
}

/// Returns the result of a comparison that has found no records without a row.
fn comparison(checksum: u32, lsn: u64, stale_values: Evidence) -> ComparisonResult {
    ComparisonResult {
        summary: LastComparison {
            timestamp_seconds: 1,
            verdict: ComparisonVerdict::Verified,
            tables: 1,
            all_tables: true,
        },
        is_repair: false,
        tables: vec![TableResult {
            version: TableVersion {
                oid: OID,
                checksum,
                lsn,
            },
            stale_values,
            leftover_rows: Evidence::Absent,
            old_keys: Evidence::Absent,
        }],
    }
}

#[test]
fn a_snapshot_clears_only_the_stale_values_that_preceded_it() {
    let mut state = Migrations::default();
    state.raise(OID, MarkCause::ColumnAdded, 0);
    state.note_queued_snapshot(OID);
    assert!(!state.needs_snapshot(OID));
    state.begin_snapshot(OID);
    state.raise(OID, MarkCause::ColumnAdded, 0);
    state.complete_snapshot(OID);
    assert!(state.needs_snapshot(OID));

    state.raise(OID, MarkCause::Truncated, 5);
    state.begin_snapshot(OID);
    state.complete_snapshot(OID);
    assert_eq!(Vec::from_iter(state.causes(OID)), [MarkCause::Truncated]);
}

#[test]
fn a_comparison_clears_only_what_preceded_it_and_keeps_what_it_has_found() {
    for (result, expected) in [
        (comparison(1, 50, Evidence::Absent), None),
        (
            comparison(1, 49, Evidence::Absent),
            Some(MarkCause::Truncated),
        ),
        (
            comparison(2, 50, Evidence::Absent),
            Some(MarkCause::Truncated),
        ),
        (
            comparison(1, 50, Evidence::Found),
            Some(MarkCause::RowsDiffer),
        ),
    ] {
        let mut state = Migrations::default();
        state.raise(OID, MarkCause::Truncated, 50);
        state.apply_comparison(&result, &BTreeMap::from([(OID, 1)]));
        assert_eq!(
            Vec::from_iter(state.causes(OID)),
            Vec::from_iter(expected),
            "{result:?}"
        );
    }
}

#[test]
fn any_comparison_marks_a_table_that_differs() {
    for is_repair in [false, true] {
        let mut state = Migrations::default();
        let result = ComparisonResult {
            is_repair,
            ..comparison(1, 50, Evidence::Found)
        };
        state.apply_comparison(&result, &BTreeMap::from([(OID, 1)]));
        assert!(state.has(OID, MarkKind::StaleValues));
        assert!(!state.needs_snapshot(OID));
    }
}

#[test]
fn the_encoding_has_its_released_value() {
    let mut state = Migrations::default();
    let table = StoredTable {
        file: OID,
        hides_columns: true,
        columns: vec![column(22)],
        key: vec![column(22)],
        key_schemas: 9,
        partitions: vec![8],
    };
    state.tables.insert(OID, table);
    state.raise(OID, MarkCause::KeyChanged, 50);
    state.marks.get_mut(&OID).unwrap().has_snapshot_begun = true;
    state.enums.insert(6, EnumFact { count: 2, hash: 3 });
    state.layouts.push(Layout {
        oid: OID,
        name: 4,
        lsn: 51,
        columns: vec![column(22)],
        ..Layout::default()
    });
    let mut stored = json!({ "publication": "", "types": [[3, -1]], "packed": "AQcAAQkBloAEAQABDwEPgBAyAQEBAgMBAQQBAQAA" });
    assert_eq!(json!(state), stored);
    assert_eq!(
        serde_json::from_value::<Migrations>(stored.clone()).unwrap(),
        state
    );
    for damaged in ["", "!", "AQcA", "////////////////"] {
        stored["packed"] = json!(damaged);
        assert!(serde_json::from_value::<Migrations>(stored.clone()).is_err());
    }
}

#[test]
fn a_thousand_marked_tables_without_a_common_column_stay_small() {
    let mut state = Migrations::default();
    for number in 0..1_000_u16 {
        let oid = 5_000_000 + u32::from(number) * 10;
        let table = StoredTable {
            file: oid + 100_000,
            columns: (0..15).map(|at| column(number * 15 + at)).collect(),
            key: vec![column(number * 15)],
            key_schemas: u16::MAX,
            ..StoredTable::default()
        };
        state.tables.insert(oid, table);
        for cause in MarkCause::ALL {
            state.raise(oid, cause, u64::from(oid) << 10);
        }
    }
    let text = json!(state).to_string();
    assert!(text.len() < 90_000, "{}", text.len());
    assert_eq!(serde_json::from_str::<Migrations>(&text).unwrap(), state);
}

#[test]
fn only_later_snapshots_make_up_for_the_deletion_of_old_keys() {
    for (has_several_partitions, snapshots) in [(false, 1), (true, 2)] {
        let mut state = Migrations::default();
        state.raise(OID, MarkCause::KeyChanged, 0);
        state.begin_snapshot(OID);
        state.begin_deletion(OID, has_several_partitions);
        state.complete_snapshot(OID);
        for _ in 0..snapshots {
            state.apply_comparison(
                &comparison(1, 50, Evidence::Absent),
                &BTreeMap::from([(OID, 1)]),
            );
            assert!(state.has(OID, MarkKind::DeletedRows));
            state.begin_snapshot(OID);
            state.complete_snapshot(OID);
        }
        assert!(state.marks.is_empty());
    }
}
