//! What the torture test's checker excuses in a topic that was deleted and recreated, and in a recovery.

use crate::support::Record;
use crate::support::checker::Breach::{self, Lost, Reordered, Repeated};
use crate::support::checker::Promise::{self, AtLeastOnce, ExactlyOnce};
use crate::support::checker::{Allowance, Checker};

fn record(partition: i32, n: i64) -> Record {
    Record {
        topic: "orders".to_owned(),
        partition,
        kafka_offset: 0,
        key: Some(b"k".to_vec()),
        value: Some(format!(r#"{{"n": {n}, "ghost": false}}"#).into_bytes()),
        headers: vec![("id".to_owned(), Some(format!("k:{n}").into_bytes()))],
        timestamp: None,
    }
}

/// Event 1 is read from partition 0, `deleted` is deleted, and `later` arrives as partition and number.
/// Three events were committed.
fn breaches(
    promise: Promise,
    (deleted, undecided): (&str, &[Record]),
    later: &[(i32, i64)],
    has_warned: bool,
) -> Vec<Breach> {
    let mut checker = Checker::new(promise);
    checker.take(&record(0, 1), false);
    checker.topic_deleted(deleted, undecided);
    for &(partition, n) in later {
        checker.take(&record(partition, n), false);
    }
    checker.end_recreation(has_warned);
    checker.settle(&[("k".to_owned(), 3)]);
    let found = checker.findings.take();
    found.iter().map(|violation| violation.breach).collect()
}

#[test]
fn reordering_needs_at_least_once_a_recreated_topic_and_a_warning() {
    let (orders, other) = (("orders", &[][..]), ("other", &[][..]));
    for later in [[(0, 3), (0, 2)], [(0, 2), (1, 3)]] {
        assert_eq!(breaches(AtLeastOnce, orders, &later, true), []);
        assert_eq!(breaches(AtLeastOnce, orders, &later, false), [Reordered]);
        assert_eq!(breaches(AtLeastOnce, other, &later, true), [Reordered]);
        assert_eq!(breaches(ExactlyOnce, orders, &later, true), [Reordered]);
    }
    let moved_with_the_topic = [(1, 2), (1, 3)];
    assert_eq!(
        breaches(ExactlyOnce, orders, &moved_with_the_topic, false),
        []
    );
}

#[test]
fn only_events_of_a_transaction_that_was_open_at_the_deletion_may_be_missing() {
    let open = ("orders", &[record(0, 2)][..]);
    assert_eq!(breaches(ExactlyOnce, open, &[(0, 3)], false), []);
    assert_eq!(breaches(ExactlyOnce, open, &[(0, 2), (0, 3)], false), []);
    assert_eq!(breaches(ExactlyOnce, open, &[(0, 2)], false), [Lost]);
    assert_eq!(
        breaches(ExactlyOnce, open, &[(0, 3), (0, 2)], false),
        [Reordered]
    );
    assert_eq!(
        breaches(AtLeastOnce, ("orders", &[]), &[(0, 3)], true),
        [Lost]
    );
}

#[test]
fn a_recovery_may_only_repeat_deleted_records_and_reorder_with_a_warning() {
    let allowed = Allowance {
        repeats_deleted: true,
        reorders: true,
        omits_superseded: false,
    };
    let compacted = Allowance {
        omits_superseded: true,
        ..allowed
    };
    for (allowance, later, has_warned, expected) in [
        (allowed, &[1, 3, 4][..], false, &[][..]),
        (Allowance::default(), &[1, 3, 4], false, &[Repeated]),
        (allowed, &[2, 3, 4], false, &[Repeated]),
        (allowed, &[4, 3], true, &[]),
        (allowed, &[4, 3], false, &[Reordered]),
        (Allowance::default(), &[4, 3], true, &[Reordered]),
        (allowed, &[4], true, &[Lost]),
        (compacted, &[4], false, &[]),
        (compacted, &[3], true, &[Lost]),
    ] {
        let mut checker = Checker::new(AtLeastOnce);
        checker.take(&record(0, 1), true);
        checker.take(&record(0, 2), true);
        checker.records_deleted(&[("k".to_owned(), 1)]);
        checker.allowance = allowance;
        later
            .iter()
            .for_each(|n| checker.take(&record(0, *n), true));
        checker.end_recovery(has_warned);
        checker.settle(&[("k".to_owned(), 4)]);
        let found = checker.findings.take();
        let found: Vec<_> = found.iter().map(|violation| violation.breach).collect();
        assert_eq!(found, expected, "{allowance:?} {later:?}");
    }
}
