//! One row, one table and one topic. The horizon is at transaction 100 and time 1,000.

use super::*;
use crate::common::lsn::Lsn;
use crate::common::xid::{FullXid, Xid, XidTime};
use crate::offset::{SkippedRows, Witness, XminSample};
use crate::source::{Condition, FoundRow};
use crate::verify::outbox::PendingRows;
use crate::verify::outbox::report::ComparisonReport;
use crate::verify::outbox::rows::TableRow;

const HOUR: i64 = 3_600_000;

struct Case {
    row: Row,
    table: TableRules,
    rules: Rules,
    evidence: Evidence,
}

fn sample(xmin: u64, time_ms: i64) -> XminSample {
    XminSample {
        lsn: Lsn::MIN,
        xmin: FullXid::new(xmin),
        time_ms,
        began_ms: time_ms,
    }
}

fn order(xid: u64, time_ms: Option<i64>) -> Order {
    Order {
        xid: FullXid::new(xid),
        time_us: time_ms.map(|ms| ms * 1_000),
        ..Order::default()
    }
}

fn span(oldest: Order, latest_us: Option<i64>) -> PublishedSpan {
    PublishedSpan { oldest, latest_us }
}

/// An empty partition, whose records before the offset `log_start` were deleted.
fn emptied(log_start: i64) -> Partition {
    Partition {
        log_start,
        end: log_start,
        first_ms: None,
    }
}

impl Case {
    /// A test case that verifies a row of transaction 105 without a time column, against a topic
    /// that has lost no record.
    fn verified() -> Self {
        let record = RoutedRecord {
            fingerprint: Fingerprint::of("t", "1", None, None),
            topic: 0,
            key: Some(7),
            partition: Some(7),
            other_forms: [None; 2],
            contents: None,
            id_and_key: None,
            size: 100,
            column_timestamp_ms: None,
            is_tombstone: false,
            is_poison: false,
        };
        let routed = Routed::Record(record);
        let topic = Topic {
            partitions: vec![emptied(0)],
            expired_ms: Some(-HOUR),
            ..Topic::default()
        };
        Self {
            row: Row {
                id: 0,
                table: 0,
                order: order(105, None),
                letter_key: 0,
                routed,
            },
            table: TableRules {
                samples: vec![sample(100, 1_000)],
                ..TableRules::default()
            },
            rules: Rules {
                scope: RowScope::All,
                ..Rules::default()
            },
            evidence: Evidence {
                topics: vec![topic],
                published: vec![None],
                ..Evidence::default()
            },
        }
    }

    /// A test case that recovers a row of transaction 105, with a stored offset that covers the
    /// events up to time 2,000.
    fn recovered() -> Self {
        let mut case = Self::verified();
        case.rules.is_recovery = true;
        case.table.gap = Gap {
            from_xid: Some(FullXid::new(100)),
            last_delivered_ms: Some(2_000),
            sample: Some(sample(100, 1_000)),
            ..Gap::default()
        };
        case
    }

    fn topic(&mut self) -> &mut Topic {
        &mut self.evidence.topics[0]
    }

    fn record(&mut self) -> &mut RoutedRecord {
        let Routed::Record(record) = &mut self.row.routed else {
            unreachable!()
        };
        record
    }

    fn aged(&mut self) -> &mut Self {
        self.topic().partitions = vec![emptied(5)];
        self
    }

    /// The routing has changed before transaction `xmax`, at time 1,500.
    fn rerouted(&mut self, xmax: u64) -> &mut Self {
        self.rules.rerouted = Some(XidTime::for_test(xmax, 1_500));
        self
    }

    fn once(&mut self) -> &mut Self {
        self.evidence.is_exactly_once = true;
        self
    }

    fn at(&mut self, xid: u64, time_ms: Option<i64>) -> &mut Self {
        self.row.order = order(xid, time_ms);
        self
    }

    /// Makes the stored offset say that the test topic had the id 1 and the end offset `end` before
    /// transaction 100. The topic now has the id `id`.
    fn ended(&mut self, end: i64, id: u32) -> &mut Self {
        let ends = crate::kafka::TopicEnds {
            id: 1,
            ends: vec![end],
        };
        let topics = [("t".to_owned(), ends)].into();
        self.topic().recall(
            "t",
            id,
            &[Checkpoint {
                at: XidTime::for_test(100, 1_000),
                topics,
            }],
        );
        self
    }

    /// Makes the test topic compacted, and gives the key of the tested row a last record with this
    /// timestamp and outbox row.
    fn behind(&mut self, timestamp_ms: i64, row: Option<Order>) -> &mut Self {
        self.topic().may_be_compacted = true;
        let last = LastRecord {
            partition: 0,
            offset: 9,
            timestamp_ms: Some(timestamp_ms),
            after_hole_ms: None,
            row: row.map(|order| TableRow { table: 0, order }),
        };
        self.evidence.last_records.insert(7, vec![last]);
        self
    }

    /// Gives the tested row the version `own`, and its key's last record on a compacted topic the
    /// version `other`. An unused offset before that record may have held the row's record.
    fn versions(&mut self, own: i64, other: i64) -> &mut Self {
        self.row.order.version = Some(own);
        self.behind(
            1_500,
            Some(Order {
                version: Some(other),
                ..order(106, None)
            }),
        );
        self.evidence.last_records.get_mut(&7).unwrap()[0].after_hole_ms = Some(1_500);
        self
    }

    /// Adds samples to the test case which show that transaction 105 had ended at time 1,100, and
    /// 106 had not at 1,200.
    fn sampled_between(&mut self) -> &mut Self {
        self.table
            .samples
            .extend([sample(106, 1_100), sample(106, 1_200)]);
        self
    }

    fn with(&mut self, change: impl FnOnce(&mut Self)) -> &mut Self {
        change(self);
        self
    }

    fn decision(&self) -> String {
        let tables = std::slice::from_ref(&self.table);
        let decision = self.evidence.decide(&self.row, tables, &self.rules);
        let word = decision
            .reason
            .map_or(decision.state.label(), AbsenceReason::label);
        match (decision.needs_force, decision.is_to_be_published()) {
            (true, _) => format!("stop: {word}"),
            (_, true) if decision.is_overtaken => "publish out of order".to_owned(),
            (_, true) => "publish".to_owned(),
            _ => word.to_owned(),
        }
    }
}

type Change = fn(&mut Case) -> &mut Case;

#[track_caller]
fn assert_verdicts(base: fn() -> Case, cases: &[(&str, Change, &str)]) {
    for (name, change, expected) in cases {
        assert_eq!(change(&mut base()).decision(), *expected, "{name}");
    }
}

#[test]
#[rustfmt::skip]
fn a_recovery_after_a_skip_publishes_the_skipped_rows_and_no_expired_ones() {
    /// Transactions 100 to 109 are skipped, except for 103. The stream has since passed transaction 119.
    fn skipped() -> Case {
        let mut case = Case::recovered();
        case.aged();
        case.table.gap.from_xid = Some(FullXid::new(120));
        case.table.gap.last_delivered_ms = Some(2 * HOUR);
        case.table.gap.skipped = Some(SkippedRows {
            since: XidTime::for_test(100, 1_000),
            delivered: vec![103],
            until: Some(XidTime::for_test(110, HOUR)),
        });
        case
    }
    fn moved(case: &mut Case) -> &mut Case {
        case.table.gap.skipped = Some(SkippedRows::after_time(1_000));
        case
    }
    assert_verdicts(skipped, &[
        ("skipped", |c| c, "publish"),
        ("skipped, and older than the retention", |c| c.at(105, Some(-2 * HOUR)), "publish"),
        ("delivered before", |c| c.at(99, None), "before_gap"),
        ("delivered before, and lost by Kafka", |c| c.at(99, Some(0)).with(|c| c.topic().partitions = vec![emptied(0)]), "publish"),
        ("the last delivered transaction", |c| c.at(103, None), "before_gap"),
        ("delivered afterwards", |c| c.at(115, Some(2 * HOUR)), "before_gap"),
        ("skipped, and updated afterwards", |c| c.at(115, Some(2_000)), "publish"),
        ("delivered, and updated since", |c| c.at(105, Some(-HOUR)).with(|c| c.table.activity.has_updates = true), "before_gap"),
        ("delivered by another cluster", |c| moved(c).at(105, Some(-HOUR)), "before_gap"),
        ("undated on another cluster", |c| moved(c).at(99, None), "stop: may_duplicate"),
        ("undated, and forced", |c| moved(c).at(99, None).with(|c| c.rules.force = true), "publish"),
        ("undated, in a whole topic", |c| moved(c).at(99, None).with(|c| c.topic().partitions = vec![emptied(0)]), "publish"),
        ("undated after a rewrite", |c| c.with(|c| c.table.activity.replaced_by = Some(FullXid::new(105))), "stop: may_duplicate"),
    ]);
    for (xid, accounted_for) in [(99, 1), (103, 1), (105, 0)] {
        let mut case = skipped();
        case.at(xid, None);
        let decision = case.evidence.decide(&case.row, std::slice::from_ref(&case.table), &case.rules);
        let mut report = ComparisonReport::default();
        report.add("1", decision);
        assert_eq!(report.unknown_before_skip, accounted_for, "transaction {xid}");
    }
}

#[test]
#[rustfmt::skip]
fn verification_calls_a_young_row_missing_unless_something_explains_that_record() {
    assert_verdicts(Case::verified, &[
        ("nothing was deleted", |c| c, "publish"),
        ("not reached yet", |c| c.with(|c| c.table.pending = PendingRows::From(FullXid::new(100))), "pending"),
        ("an emptied partition", |c| c.aged(), "records_deleted"),
        ("an older first record", |c| c.aged().with(|c| c.topic().partitions[0].first_ms = Some(999)), "publish"),
        ("emptied before the row", |c| c.aged().ended(5, 1), "publish"),
        ("emptied after it", |c| c.aged().ended(4, 1), "records_deleted"),
        ("another topic's ends", |c| c.aged().ended(5, 2), "records_deleted"),
        ("a truncated log", |c| c.aged().ended(6, 1), "records_deleted"),
        ("a column dates the first record", |c| c.aged().with(|c| {
            c.topic().partitions[0].first_ms = Some(999);
            c.topic().has_column_timestamps = true;
        }), "records_deleted"),
        ("a column backdates the record", |c| c.with(|c| {
            c.record().column_timestamp_ms = Some(-2 * HOUR);
            c.topic().has_column_timestamps = true;
        }), "expired"),
        ("the key's partition may be new", |c| c.with(|c| c.topic().partitions = vec![emptied(5), emptied(0)]), "records_deleted"),
        ("a copy lacks expired records", |c| c.at(50, Some(-2 * HOUR)), "expired"),
        ("found missing earlier", |c| c.at(50, Some(-2 * HOUR)).with(|c| {
            let fingerprint = c.record().fingerprint;
            c.rules.known_missing.insert(fingerprint);
        }), "publish out of order"),
        ("an old gap", |c| c.aged().with(|c| {
            c.topic().expired_ms = Some(HOUR);
            c.table.gap.from_xid = Some(FullXid::new(100));
        }), "publish"),
        ("below every sample", |c| c.at(50, None), "undated"),
        ("but kept forever", |c| c.at(50, None).with(|c| c.topic().expired_ms = None), "publish"),
        ("perhaps updated", |c| c.with(|c| c.table.activity.has_updates = true), "undated"),
        ("updated, by its time", |c| c.at(105, Some(-2 * HOUR)), "expired"),
        ("no DescribeConfigs", |c| c.with(|c| c.topic().is_unreadable = true), "retention_unreadable"),
        ("but known ends", |c| c.ended(0, 1).with(|c| c.topic().is_unreadable = true), "publish"),
        ("older than the connector", |c| c.with(|c| c.rules.scope = RowScope::From(XidTime::for_test(200, 5_000))), "before_connector"),
        ("but after a published row", |c| c.with(|c| {
            c.rules.scope = RowScope::From(XidTime::for_test(200, 5_000));
            c.evidence.published[0] = Some(span(order(101, None), None));
        }), "publish"),
        ("sent by a polling relay", |c| c.with(|c| {
            c.row.order.is_sent = true;
            c.topic().has_records_without_id = true;
        }), "other_relay"),
    ]);
}

#[test]
#[rustfmt::skip]
fn a_repair_of_a_compacted_topic_needs_proof_that_the_row_is_the_last_of_its_key() {
    assert_verdicts(Case::verified, &[
        ("an earlier record", |c| c.behind(999, None), "publish"),
        ("another producer's later record", |c| c.behind(1_500, None), "compacted"),
        ("a lower transaction id", |c| c.behind(1_500, Some(order(101, None))), "compacted"),
        ("the same statement", |c| c.behind(1_500, Some(order(105, None))), "compacted"),
        ("a later statement", |c| c.behind(1_500, Some(order(105, None))).with(|c| c.row.order.place.command = 1), "publish"),
        ("a higher version", |c| c.at(107, None).versions(2, 1), "compacted"),
        ("a record below the earlier end", |c| c.behind(1_500, None).with(|c| c.topic().partitions[0].end = 10).ended(10, 1), "publish"),
        ("an expired tombstone", |c| c.with(|c| {
            c.topic().may_be_compacted = true;
            c.topic().tombstones_expired_ms = 5_000;
        }), "compacted"),
        ("tombstones that never expire", |c| c.with(|c| {
            c.topic().may_be_compacted = true;
            c.topic().tombstones_expired_ms = i64::MIN;
        }), "publish"),
        ("an unknown policy and no hole", |c| c.behind(1_500, None).ended(0, 1).with(|c| c.topic().is_unreadable = true), "missing"),
        ("not compacted", |c| c.behind(1_500, None).with(|c| c.topic().may_be_compacted = false), "publish out of order"),
    ]);
}

#[test]
#[rustfmt::skip]
fn a_recovery_leaves_out_a_row_only_on_proof() {
    assert_verdicts(Case::recovered, &[
        ("a possible duplicate", |c| c.aged(), "publish"),
        ("with exactly-once delivery", |c| c.aged().once(), "stop: may_duplicate"),
        ("forced", |c| c.aged().once().with(|c| c.rules.force = true), "publish"),
        ("inserted after the last delivery", |c| c.aged().once().at(105, Some(2_001)), "publish"),
        ("emptied before the row", |c| c.aged().once().ended(5, 1), "publish"),
        ("a recreated topic", |c| c.once().ended(0, 2), "stop: may_duplicate"),
        ("an unknown topic", |c| c.once().with(|c| c.topic().partitions.clear()).ended(0, 0), "stop: may_duplicate"),
        ("below the horizon", |c| c.aged().at(99, None), "before_gap"),
        ("but lost by Kafka", |c| c.at(99, Some(900)), "publish"),
        ("below a published row", |c| c.aged().with(|c| {
            c.table.gap.from_xid = None;
            c.evidence.published[0] = Some(span(order(106, None), None));
        }), "publish"),
        ("backdated", |c| c.aged().at(105, Some(-HOUR)), "publish"),
        ("rewritten", |c| c.aged().at(105, Some(999)).with(|c| c.table.activity.replaced_by = Some(FullXid::new(105))), "before_gap"),
        ("rewritten without a time column", |c| c.aged().with(|c| c.table.activity.replaced_by = Some(FullXid::new(105))), "publish"),
        ("rewritten, and the topic would have it", |c| c.at(105, Some(500)).with(|c| {
            c.table.activity.replaced_by = Some(FullXid::new(105));
            c.evidence.published[0] = Some(span(order(105, Some(900)), Some(900_000)));
        }), "publish"),
        ("updated", |c| c.aged().at(105, Some(-HOUR)).with(|c| c.table.activity.has_updates = true), "before_gap"),
        ("updated, and the topic would have it", |c| c.at(105, Some(-100_000)).with(|c| {
            c.table.activity.has_updates = true;
            c.evidence.published[0] = Some(span(order(99, Some(900)), Some(900_000)));
        }), "publish"),
        ("updates and a slow clock", |c| c.aged().at(105, Some(-5_000)).with(|c| c.table.activity.has_updates = true), "publish"),
        ("unsent", |c| c.aged().at(105, Some(-HOUR)).with(|c| {
            c.table.gap.from_xid = None;
            c.table.gap.is_unsent = true;
        }), "publish"),
        ("skipped by snapshot.mode", |c| c.with(|c| {
            c.evidence.skips_existing_rows = true;
            c.rules.scope = RowScope::Unknown;
        }), "stop: before_connector"),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_default_recovery_publishes_no_row_after_a_newer_event_of_its_key() {
    /// The key's last record is that of transaction 104, and the topic is not compacted.
    fn by_default() -> Case {
        let mut case = Case::recovered();
        case.rules.is_default_recovery = true;
        case.behind(1_500, Some(order(104, None)));
        case.topic().may_be_compacted = false;
        case
    }
    fn without_offset(case: &mut Case) -> &mut Case {
        case.table = TableRules::default();
        case
    }
    assert_verdicts(by_default, &[
        ("above the horizon", |c| c, "publish"),
        ("began first, committed last", |c| c.at(103, None), "publish"),
        ("after the first record of an aged topic", |c| c.aged().with(|c| c.topic().partitions[0].first_ms = Some(999)), "publish"),
        ("perhaps an expired row that was updated", |c| c.aged().with(|c| c.table.activity.has_updates = true), "stop: may_reorder"),
        ("perhaps expired", |c| without_offset(c).aged(), "stop: may_reorder"),
        ("inserted after the last record", |c| without_offset(c).aged().at(105, Some(1_600)), "publish"),
        ("its key has no record", |c| without_offset(c).aged().with(|c| c.evidence.last_records.clear()), "publish"),
        ("newer, in a whole topic", without_offset, "publish out of order"),
        ("older, in a copy of the topic", |c| without_offset(c).at(103, None), "stop: may_reorder"),
        ("asked for", |c| without_offset(c).aged().with(|c| c.rules.is_default_recovery = false), "publish out of order"),
    ]);
}

#[test]
#[rustfmt::skip]
fn a_recovery_overwrites_nothing_on_a_compacted_topic() {
    assert_verdicts(Case::recovered, &[
        ("began first, committed last", |c| c.behind(1_500, Some(order(106, None))), "publish"),
        ("in a late table", |c| c.behind(1_500, Some(order(106, None))).with(|c| c.table.gap.is_late = true), "stop: may_overwrite"),
        ("another producer", |c| c.behind(1_500, None), "stop: may_overwrite"),
        ("forced", |c| c.behind(1_500, None).with(|c| c.rules.force = true), "publish out of order"),
        ("written later, perhaps from a backlog", |c| c.behind(1_500, None).with(|c| c.row.order.commit_us = Some(1_200_000)), "stop: may_overwrite"),
        ("a lower version", |c| c.versions(1, 2), "stop: may_overwrite"),
        ("and an earlier commit", |c| c.versions(1, 2).sampled_between().with(|c| c.rules.force = true), "compacted"),
        ("perhaps not compacted", |c| c.versions(1, 2).sampled_between().with(|c| c.topic().is_unreadable = true), "stop: may_overwrite"),
        ("a recreated aggregate", |c| c.at(107, Some(1_600)).versions(1, 2), "publish"),
        ("a lower version, behind a row that a repair may have published", |c| c.at(105, Some(1_600)).versions(1, 2).with(|c| c.table.gap.last_delivered_ms = Some(500)), "stop: may_overwrite"),
        ("a higher version, inserted later", |c| c.at(107, None).versions(2, 1), "publish"),
        ("a higher version, inserted earlier", |c| c.versions(2, 1), "stop: may_overwrite"),
    ]);
}

#[test]
#[rustfmt::skip]
fn a_tolerated_event_that_kafka_would_reject_is_dropped() {
    let tolerant = || {
        let mut case = Case::verified();
        case.evidence.skips_poison = true;
        case
    };
    assert_verdicts(tolerant, &[
        ("acceptable", |c| c, "publish"),
        ("no key for compaction", |c| c.behind(0, None).with(|c| c.record().key = None), "dropped"),
        ("too large", |c| c.with(|c| c.topic().max_record_bytes = Some(99)), "dropped"),
        ("before compression", |c| c.with(|c| {
            c.topic().max_record_bytes = Some(99);
            c.evidence.compresses = true;
        }), "too_large"),
        ("a recovery tries it", |c| c.with(|c| {
            c.row.routed = Routed::Poison;
            c.rules.is_recovery = true;
        }), "publish"),
    ]);
}

fn witness() -> Witness {
    Witness {
        id: "w".to_owned(),
        lsn: Lsn::MIN,
        xid: Xid::new(101),
        commit_ms: 1_500,
        row_time_us: None,
    }
}

/// Rules for a test table whose transactions below 100 were delivered as of `time_ms`. `witness` is
/// its last delivered event, and `row_xid` the `xmin` of that event's row, if the row exists.
fn table_at(time_ms: i64, witness: Option<Witness>, row_xid: Option<u64>) -> TableRules {
    let gap = Gap {
        has_horizon: true,
        sample: Some(sample(100, time_ms)),
        from_xid: Some(FullXid::new(100)),
        witness,
        row: row_xid.map(|xid| FoundRow {
            xid: FullXid::new(xid),
            time_us: None,
        }),
        ..Gap::default()
    };
    TableRules {
        gap,
        ..TableRules::default()
    }
}

#[test]
fn a_witness_with_another_transaction_id_shows_an_update_only_if_that_id_is_too_new() {
    for (row_xid, has_updates) in [(101, false), (103, false), (110, true)] {
        let mut table = table_at(1_000, Some(witness()), Some(row_xid));
        table.set_dates(&[], RowScope::From(XidTime::for_test(104, 2_000)));
        assert_eq!(table.activity.has_updates, has_updates, "{row_xid}");
        assert_eq!(
            table.select().unwrap()[0],
            Condition::XidFrom(FullXid::new(100))
        );
    }
}

#[test]
fn deletes_need_a_witness_or_a_cutoff_before_the_gap() {
    let late = "02.001Z, is later than 1970-01-01T00:00:02.000Z";
    for (has_witness, row_xid, cutoff_ms, expected) in [
        (true, Some(101), None, None),
        (true, Some(101), Some(2_001), Some(late)),
        (true, None, Some(1_800), None),
        (true, None, Some(1_400), Some("is gone")),
        (false, None, Some(1_800), None),
        (false, None, None, Some(UNEXPLAINED_DELETES)),
    ] {
        let mut table = table_at(2_000, has_witness.then(witness), row_xid);
        table.activity.has_deletes = true;
        let reason = table.find_deletes(cutoff_ms.map(|ms| ms * 1_000));
        assert_eq!(reason.is_some(), expected.is_some(), "{reason:?}");
        assert!(reason.unwrap_or_default().contains(expected.unwrap_or("")));
    }
}

#[test]
fn without_a_horizon_a_cutoff_must_precede_the_offset_and_explains_no_delete() {
    for (offset_time_ms, is_doubtful) in [(None, true), (Some(1_999), true), (Some(2_000), false)] {
        let mut table = TableRules::default();
        table.gap.offset_time_ms = offset_time_ms;
        assert_eq!(table.find_deletes(None), None);
        let reason = table.find_deletes(Some(2_000_000));
        assert_eq!(reason.is_some(), is_doubtful, "{offset_time_ms:?}");
        table.activity.has_deletes = true;
        assert!(table.find_deletes(Some(2_000_000)).is_some());
    }
}

#[test]
#[rustfmt::skip]
fn a_row_from_before_a_change_of_the_routing_is_published_only_to_close_a_gap() {
    assert_verdicts(Case::verified, &[
        ("before the change", |c| c.rerouted(106), "rerouted"),
        ("after it", |c| c.rerouted(105), "publish"),
        ("updated after it", |c| c.rerouted(105).at(105, Some(1_400)).with(|c| c.table.activity.has_updates = true), "rerouted"),
        ("inserted after it", |c| c.rerouted(105).at(105, Some(1_600)).with(|c| c.table.activity.has_updates = true), "publish"),
        ("a run has found it missing", |c| c.rerouted(106).with(|c| {
            let fingerprint = c.record().fingerprint;
            c.rules.known_missing.insert(fingerprint);
        }), "publish"),
    ]);
    assert_verdicts(Case::recovered, &[
        ("below the horizon", |c| c.rerouted(106).at(99, Some(900)), "before_gap"),
        ("above it", |c| c.rerouted(106), "publish"),
        ("exactly once", |c| c.rerouted(106).once(), "stop: may_duplicate"),
        ("exactly once, after the offset", |c| c.rerouted(106).once().at(105, Some(2_500)), "publish"),
    ]);
}
