use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::common::table::TableName;
use crate::common::xid::Xid;
use crate::observability::MarkCause;
use crate::offset::SnapshotMembers;
use crate::source::row::{Relation, TableFacts};
use crate::source::tables::listing::{
    DataFile, Exposure, NoUsableKey, Origin, PartitionedTable, RecordShape, TableDefinition,
    TableStamps,
};

const ALL_ROWS: MissingRows = MissingRows::Snapshot(UnsentRows::All);

fn origin(oid: u32) -> Origin {
    Origin {
        oid: Oid(oid),
        entry: 0,
        renamed: Renamed::default(),
        is_as_created: true,
        is_published_from_start: true,
        rewritten_before: None,
        is_known_empty: false,
    }
}

/// A table `s.t` without columns, which has been published since its creation.
fn table(oid: u32) -> CapturedTable {
    let definition = TableDefinition {
        relation: Relation {
            oid: Oid(oid),
            name: TableName::new("s", "t"),
            replica_identity: b'd',
            columns: Vec::new(),
        },
        facts: TableFacts {
            columns: Vec::new(),
        },
        shape: RecordShape::default(),
        columns: Vec::new(),
        last_number: 0,
        file: oid,
        was_rewritten: false,
        hides_columns: false,
        live_rows: 0,
        stamps: TableStamps::default(),
        key_constraint: None,
    };
    CapturedTable {
        label: "s.t".to_owned(),
        name: TableName::new("s", "t"),
        selected_as: "s.t".to_owned(),
        is_outbox: false,
        has_change_events: true,
        origin: origin(oid),
        partitions: Vec::new(),
        definition: Arc::new(definition),
        estimated_rows: None,
        chunk_key: Ok(Vec::new()),
        exposure: Exposure::default(),
    }
}

fn listing(tables: Vec<CapturedTable>) -> CapturedTables {
    CapturedTables {
        tables,
        newest_oid: Oid(10),
        ..CapturedTables::default()
    }
}

/// Applies a listing of a stream that began at the LSN `start`, and checks that the offset keeps the whole result.
fn apply(known: &mut KnownTables, captured: &CapturedTables, start: u64) -> Option<MissingRows> {
    let connector = SourceConnector::for_test(&[]);
    let start = Lsn::new(start).unwrap();
    let names = HiddenNames::default();
    let (comparison, mut gaps) =
        compare_while_streaming(&connector, known, names, captured, &HashSet::new(), start);
    *known = KnownTables::decode(&comparison.known.encode().unwrap()).unwrap();
    assert_eq!(*known, comparison.known);
    gaps.tables.pop().map(|(_, missing)| missing)
}

fn known_after(tables: Vec<CapturedTable>) -> KnownTables {
    let mut known = KnownTables::default();
    assert_eq!(apply(&mut known, &listing(tables), 1), None);
    known
}

#[test]
fn a_new_table_needs_a_snapshot_unless_all_its_rows_were_streamed() {
    let missing = |change: fn(&mut CapturedTable)| {
        let mut new = table(11);
        change(&mut new);
        apply(&mut known_after(Vec::new()), &listing(vec![new]), 1)
    };
    assert_eq!(missing(|_| ()), None);
    assert_eq!(missing(|it| *it = table(10)), Some(ALL_ROWS));
    assert_eq!(
        missing(|it| it.origin.is_as_created = false),
        Some(ALL_ROWS)
    );
    assert_eq!(
        missing(|it| it.origin.rewritten_before = Some(5)),
        Some(ALL_ROWS)
    );
    let keyless = missing(|it| {
        it.origin.rewritten_before = Some(5);
        it.chunk_key = Err(NoUsableKey {
            reason: "no key".to_owned(),
            remedy: "add a primary key",
        });
    });
    assert_eq!(keyless, Some(MissingRows::AwaitTruncate(5)));
    let empty = missing(|it| {
        it.origin.is_published_from_start = false;
        it.origin.is_known_empty = true;
    });
    assert_eq!(empty, None);
}

#[test]
fn a_partition_that_is_sent_through_its_root_is_read_unless_it_was_attached_empty() {
    let mut root = table(7);
    for (oid, is_known_empty) in [(11, true), (12, false)] {
        root.partitions.push(Origin {
            is_as_created: false,
            is_known_empty,
            ..origin(oid)
        });
    }
    let missing = apply(&mut known_after(vec![table(7)]), &listing(vec![root]), 1);
    assert_eq!(
        missing,
        Some(MissingRows::Snapshot(UnsentRows::Partitions(vec![Oid(12)])))
    );
}

#[test]
fn a_table_that_has_left_the_stream_for_a_while_is_marked_and_read() {
    let outcome = |change: fn(&mut Origin)| {
        let mut known = known_after(vec![table(7)]);
        let mut now = table(7);
        change(&mut now.origin);
        let missing = apply(&mut known, &listing(vec![now]), 1);
        (missing, Vec::from_iter(known.causes(Oid(7))))
    };
    let returned = (Some(ALL_ROWS), vec![MarkCause::Returned]);
    assert_eq!(outcome(|it| it.entry = 1), returned);
    assert_eq!(outcome(|it| it.renamed = (Xid::new(9), Oid(0))), returned);
    assert_eq!(
        outcome(|it| it.renamed = (Xid::new(9), Oid(1))),
        (None, Vec::new())
    );
}

#[test]
fn each_cause_survives_a_move_and_waits_for_the_table_of_its_name() {
    for cause in MarkCause::ALL {
        let mut known = known_after(vec![table(7)]);
        known.raise(Oid(7), cause, 50);
        let text = format!(
            "{}{}",
            SnapshotMembers::OF_OTHER_DATABASE,
            known.encode().unwrap()
        );
        let mut known = KnownTables::decode(&text).unwrap();
        assert!(!known.is_listed());

        apply(&mut known, &listing(Vec::new()), 1);
        apply(&mut known, &listing(vec![table(11)]), 1);
        assert_eq!(known.causes(Oid(11)).collect::<Vec<_>>(), [cause]);
        assert!(
            known.moved.is_empty() && !known.is_marked(Oid(7)) && !known.needs_snapshot(Oid(11))
        );
    }
}

#[test]
fn an_entry_ends_when_another_table_takes_its_name() {
    let mut known = known_after(vec![table(7)]);
    known.raise(Oid(7), MarkCause::KeyChanged, 0);
    apply(&mut known, &listing(Vec::new()), 1);
    assert!(known.membership(Oid(7)).is_none() && known.is_marked(Oid(7)));

    apply(&mut known, &listing(vec![table(11)]), 1);
    assert_eq!(Vec::from_iter(known.entries.keys()), [&Oid(11)]);
    assert_eq!(
        Vec::from_iter(known.causes(Oid(11))),
        [MarkCause::Recreated, MarkCause::KeyChanged]
    );
}

#[test]
fn a_partition_that_postgres_14_may_omit_is_read_again_by_the_first_later_stream() {
    let mut known = known_after(vec![table(7)]);
    let mut captured = listing(vec![table(7)]);
    captured.tables[0].partitions.push(origin(8));
    captured.attached.labels.insert(Oid(8), "s.part".to_owned());
    captured.attached.before = 50;
    for (start, is_read, warnings) in [(1, true, 1), (49, false, 1), (50, true, 0), (50, false, 0)]
    {
        let expected = is_read.then(|| MissingRows::Snapshot(UnsentRows::Partitions(vec![Oid(8)])));
        assert_eq!(apply(&mut known, &captured, start), expected, "{start}");
        assert_eq!(
            unsent::partition_warnings(&known, &captured).len(),
            warnings
        );
        assert!(!known.is_marked(Oid(7)));
    }
}

#[test]
fn a_pruned_table_is_marked_only_for_a_partition_that_has_returned() {
    let with_partition = |entry| {
        let mut root = table(7);
        root.partitions.push(Origin { entry, ..origin(8) });
        root
    };
    let causes = |pruned: &str, known: &KnownTables, root: CapturedTable| {
        let properties = [
            ("change.events", "true"),
            ("topic.prefix", "shop"),
            ("migration.pruned.tables", pruned),
        ];
        let connector = SourceConnector::for_test(&properties);
        let mut known = known.clone();
        known.publication.clone_from(&connector.publication.name);
        let comparison = compare_at_start(
            &connector,
            known,
            HiddenNames::default(),
            &listing(vec![root]),
        );
        Vec::from_iter(comparison.known.causes(Oid(7)))
    };
    let mut known = known_after(vec![with_partition(0)]);
    assert_eq!(
        causes("s.other", &known, table(7)),
        [MarkCause::PartitionRemoved]
    );
    assert!(causes("s.t", &known, table(7)).is_empty());
    assert_eq!(
        causes("s.t", &known, with_partition(1)),
        [MarkCause::Returned]
    );

    known.raise(Oid(7), MarkCause::PartitionRemoved, 0);
    known.raise(Oid(7), MarkCause::Truncated, 0);
    assert_eq!(causes("s.t", &known, table(7)), [MarkCause::Truncated]);
}

#[test]
fn a_detached_partition_is_read_only_if_it_may_have_left_the_stream() {
    for (since, has_left) in [
        (Some(0), false),
        (Some(9), false),
        (Some(11), true),
        (None, true),
    ] {
        let mut attached = listing(vec![table(7)]);
        attached.tables[0].origin.entry = 1;
        attached.partitioned.push(PartitionedTable {
            oid: Oid(6),
            label: "s.root".to_owned(),
            leaves: [(Oid(7), table(7).name)].into(),
            key: None,
        });
        let mut known = KnownTables::default();
        apply(&mut known, &attached, 1);

        let mut detached = listing(vec![table(7)]);
        detached
            .published_since
            .extend(since.map(|it| (Oid(7), Oid(it))));
        assert_eq!(
            apply(&mut known, &detached, 1),
            has_left.then_some(ALL_ROWS)
        );
        assert_eq!(known.is_marked(Oid(7)), has_left);
    }
}

#[test]
fn a_topic_without_inserts_or_updates_is_no_mirror() {
    for (skipped, is_mirror) in [("t", true), ("d", true), ("u,d,t", false), ("c", false)] {
        let connector = SourceConnector::for_test(&[
            ("change.events", "true"),
            ("topic.prefix", "shop"),
            ("table.include.list", "s.t"),
            ("key.converter", "JsonConverter"),
            ("value.converter", "JsonConverter"),
            ("skipped.operations", skipped),
        ]);
        let flaw = KnownTables::default().mirror_flaw(&connector, &table(1));
        assert_eq!(flaw.is_none(), is_mirror, "{skipped}");
    }
}

#[test]
fn a_new_file_or_mark_awaits_one_comparison_and_a_dismissal_is_remembered() {
    let with_file = |number| {
        let mut table = table(7);
        let definition = Arc::get_mut(&mut table.definition).unwrap();
        definition.last_number = 1;
        definition.stamps.files = [(Oid(7), DataFile { number, toast: 0 })].into();
        listing(vec![table])
    };
    let mut known = KnownTables::default();
    for (number, is_doubted) in [(8, false), (8, false), (9, true), (9, false)] {
        apply(&mut known, &with_file(number), 1);
        assert_eq!(known.awaits_comparison(Oid(7)), is_doubted, "{number}");
        assert!(!known.is_marked(Oid(7)));
        known.doubts.end(Oid(7));
    }

    known.raise(Oid(7), MarkCause::Truncated, 0);
    assert!(known.awaits_comparison(Oid(7)));
    known.dismiss(|_| true);
    apply(&mut known, &with_file(9), 1);
    assert!(!known.awaits_comparison(Oid(7)));
    assert!(known.doubts.kept_rows.contains(&Oid(7)) && known.doubts.kept_values.is_empty());
}

/// A command and a connector of neighbouring releases must agree on them.
#[test]
fn the_versions_of_tables_have_their_released_values() {
    let mut captured = listing(vec![table(7)]);
    captured.partitioned.push(PartitionedTable {
        oid: Oid(6),
        label: "s.root".to_owned(),
        leaves: BTreeMap::from([(Oid(7), TableName::new("s", "t"))]),
        key: None,
    });
    // FNV-1a of `{"7":["s","t"]}` and of `[["s","t"],[7,0,[0,0]]]`.
    assert_eq!(
        captured.checksums(),
        BTreeMap::from([(Oid(6), 0x2439_a22b), (Oid(7), 0x08bf_653d)])
    );
}
