use super::verification::{ComparisonResult, Evidence, TableResult, TableVersion};
use super::*;
use crate::observability::{ComparisonVerdict, MarkCause, MarkKind};

const OID: Oid = Oid(7);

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
                destination: None,
            },
            stale_values,
            leftover_rows: Evidence::Absent,
            old_keys: Evidence::Absent,
        }],
    }
}

#[derive(Debug, Clone, Copy)]
enum Action {
    /// A comparison or a repair, with its evidence of stale values, leftover rows and old keys.
    Compare(Evidence, Evidence, Evidence),
    WholeSnapshot,
    Restart,
    Dismissal,
}

/// Returns the causes that are left of `cause` after the `actions`.
fn causes_after(cause: MarkCause, actions: &[Action]) -> Vec<MarkCause> {
    let mut known = KnownTables::new(ListingScope::default());
    known.raise(OID, cause, 0);
    known.note_queued_snapshot(OID);
    for action in actions {
        match *action {
            Action::Compare(stale_values, leftover_rows, old_keys) => {
                let mut result = comparison(1, 50, stale_values);
                result.tables[0].leftover_rows = leftover_rows;
                result.tables[0].old_keys = old_keys;
                known.apply_comparison(&result, &BTreeMap::from([(OID, 1)]));
            }
            Action::WholeSnapshot => {
                known.begin_snapshot(OID);
                known.complete_snapshot(OID);
            }
            Action::Restart => known = KnownTables::decode(&known.encode().unwrap()).unwrap(),
            Action::Dismissal => known.dismiss(|_| true),
        }
        assert!(!known.needs_snapshot(OID), "{cause:?} {action:?}");
    }
    known.causes(OID).collect()
}

#[test]
fn each_cause_ends_only_by_its_proof_or_by_a_dismissal() {
    use Action::{Compare, Dismissal, Restart, WholeSnapshot};
    use Evidence::{Absent, Unknown};

    let of_aged_topic = Compare(Unknown, Absent, Unknown);
    let columns: [&[Action]; 7] = [
        &[Compare(Absent, Absent, Absent)],
        &[Compare(Unknown, Unknown, Unknown)],
        &[of_aged_topic],
        &[WholeSnapshot],
        &[of_aged_topic, WholeSnapshot],
        &[Restart],
        &[Dismissal],
    ];
    for cause in MarkCause::ALL.into_iter().chain([MarkCause::Unknown]) {
        let row = match cause {
            MarkCause::ColumnAdded
            | MarkCause::ColumnRenamed
            | MarkCause::ColumnRetyped
            | MarkCause::ColumnReplaced
            | MarkCause::LabelRenamed
            | MarkCause::ValueUnread
            | MarkCause::KeyReplaced
            | MarkCause::RowsDiffer
            | MarkCause::RowsUnsent => "ends stays stays ends ends stays ends",
            MarkCause::Truncated
            | MarkCause::PartitionRemoved
            | MarkCause::OrphansFound
            | MarkCause::KeyInvented => "ends stays ends stays ends stays ends",
            MarkCause::Recreated | MarkCause::Returned | MarkCause::ChangesUnpublished => {
                "ends stays unsent stays ends stays ends"
            }
            MarkCause::KeyChanged => "ends stays stays stays stays stays ends",
            MarkCause::OldKeysDeleted | MarkCause::SecondSnapshotDue => {
                "stays stays stays ends ends stays ends"
            }
            MarkCause::Unknown => "stays stays stays stays stays stays ends",
        };
        let results = columns.map(|actions| match causes_after(cause, actions)[..] {
            [] => "ends",
            [left] if left == cause => "stays",
            [MarkCause::RowsUnsent] => "unsent",
            _ => "other",
        });
        assert_eq!(results.join(" "), row, "{cause:?}");
    }
}

#[test]
fn a_snapshot_clears_only_the_stale_values_that_preceded_it() {
    let mut state = KnownTables::default();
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
        let mut state = KnownTables::default();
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
        let mut state = KnownTables::default();
        let result = ComparisonResult {
            is_repair,
            ..comparison(1, 50, Evidence::Found)
        };
        state.apply_comparison(&result, &BTreeMap::from([(OID, 1)]));
        assert!(state.has_mark(OID, MarkKind::StaleValues));
        assert!(!state.needs_snapshot(OID));
    }
}

#[test]
fn only_later_snapshots_make_up_for_the_deletion_of_old_keys() {
    for (has_several_partitions, snapshots) in [(false, 1), (true, 2)] {
        let mut state = KnownTables::default();
        state.raise(OID, MarkCause::KeyChanged, 0);
        state.begin_snapshot(OID);
        state.begin_deletion(OID, has_several_partitions);
        state.complete_snapshot(OID);
        for _ in 0..snapshots {
            state.apply_comparison(
                &comparison(1, 50, Evidence::Absent),
                &BTreeMap::from([(OID, 1)]),
            );
            assert!(state.has_mark(OID, MarkKind::DeletedRows));
            state.begin_snapshot(OID);
            state.complete_snapshot(OID);
        }
        assert!(state.entries.values().all(|it| it.mark.is_none()));
        assert_eq!(state.mark_count, 0);
    }
}

#[test]
fn only_filling_a_topic_has_no_row_limit() {
    let is_unlimited =
        |known: &KnownTables| known.needs_snapshot(OID) && known.has_only_unsent_rows(OID);
    for is_migrated_first in [false, true] {
        let mut known = KnownTables::default();
        known.raise(OID, MarkCause::Returned, 0);
        if is_migrated_first {
            known.raise(OID, MarkCause::ColumnAdded, 0);
        }
        let result = comparison(1, 50, Evidence::Unknown);
        known.apply_comparison(&result, &BTreeMap::from([(OID, 1)]));
        assert!(
            known
                .causes(OID)
                .any(|cause| cause == MarkCause::RowsUnsent)
        );
        assert!(!is_unlimited(&known));
        known.raise(OID, MarkCause::ColumnAdded, 0);
        assert!(!is_unlimited(&known));
        known.mark_recreated_topic(OID);
        assert!(is_unlimited(&known));
    }
}
