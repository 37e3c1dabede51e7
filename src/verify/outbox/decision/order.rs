//! Which of two rows of a key is the later event, and which of a key's rows a compacted topic must keep.
//!
//! [`is_known_to_follow`] decides whether two rows may be published in a given order. The last event of a compacted
//! key stays for good, so it needs the stricter evidence that follows.
//!
//! Commit timestamps, the statements of one transaction and samples prove an order. A sequence does not,
//! since it is drawn before the commit. Nor do versions, which start again when an aggregate is recreated,
//! and may be those of the payload's schema. Versions that agree with the order of the inserts choose among
//! rows that are all published, but never leave a row out.
//!
//! Without commit timestamps, distinct versions that rise with each insert of a key are assumed to be in commit
//! order. That holds if the application locks the aggregate, unless a version drops while two transactions or
//! subtransactions of the key overlap. The versions must be in one table, and agree with its sequence column, or
//! without one, with its time column and transaction ids.
//!
//! Commit timestamps and statements prove nothing once rows of the table were updated or rewritten, or if the
//! offset is Debezium's. A failover loses the statistics that show an update, which then goes unnoticed in a table
//! without a sequence, time or version column.
//!
//! With marking, commit timestamps do not count in a table without a time or sequence column, nor for a row whose
//! time is earlier than the previous event's commit and whose transaction id is later. A missing topic counts as
//! compacted if `topic.creation.*` or the broker's default would make it so.
//!
//! A compacted topic can therefore keep an older event if a key's versions start again while two of its transactions
//! overlap, or if rows are updated in a table without a time column. The same holds if the topic does not exist yet,
//! and the broker's default that would compact it cannot be read.

use std::cmp::Ordering::{self, Equal};
use std::collections::{HashMap, HashSet};

use super::{Evidence, Rules, TableRules};
use crate::source::{RowColumns, RowId, UNKNOWN_COMMAND};
use crate::verify::outbox::rows::{Order, Row, TableRow, compare};
use crate::verify::outbox::state::{AbsenceReason, RowDecision};

/// Which of two outbox rows is the later event, according to each kind of evidence; `Equal` if that
/// kind cannot tell.
pub(crate) struct Precedence {
    pub(super) by_commit: Ordering,
    /// The order of two rows by their ranges of possible commit times; `Equal` if the ranges
    /// overlap.
    pub(super) by_dates: Ordering,
    /// The order of two rows by their version column, if the order of their inserts agrees.
    pub(super) by_versions: Ordering,
}

impl Precedence {
    pub(crate) fn of(tables: &[TableRules], one: &TableRow, other: &TableRow) -> Self {
        let table = one.table;
        let row = &one.order;
        let other_table = other.table;
        let other_row = &other.order;
        let in_table = |order: Ordering| if table == other_table { order } else { Equal };
        let version = in_table(compare(row.version, other_row.version));
        let sequence = in_table(compare(row.sequence, other_row.sequence));
        let by_time = compare(row.time_us, other_row.time_us);
        // A crash resets the statistics that show an update, but the row keeps its sequence value and time.
        let seems_updated = sequence.is_ne()
            && by_time != sequence.reverse()
            && row.xid.cmp(&other_row.xid) == sequence.reverse()
            && compare(row.commit_us, other_row.commit_us) == sequence.reverse();
        let has_xids = !seems_updated
            && tables[table].has_original_xid(row)
            && tables[other_table].has_original_xid(other_row);
        let command = |row: &Order| {
            (row.place.command != UNKNOWN_COMMAND).then_some(row.place.command.into())
        };
        let by_command = compare(command(row), command(other_row));
        // Subtransactions have their own ids, but share the commit timestamp and the count of statements.
        let is_one_transaction = row.xid == other_row.xid
            || (row.commit_us.is_some() && row.commit_us == other_row.commit_us);
        let by_commit = if !has_xids {
            Equal
        } else if !is_one_transaction {
            compare(row.commit_us, other_row.commit_us)
        } else if version == sequence.reverse() {
            by_command
        } else {
            by_command.then(sequence)
        };
        let by_place = by_command.then(row.place.tid.cmp(&other_row.place.tid));
        let by_xid = match (has_xids, row.xid.cmp(&other_row.xid)) {
            (false, _) => Equal,
            // The same time suggests one transaction, whose own id is below those of its subtransactions.
            (true, xid) if by_time.is_eq() && row.time_us.is_some() => agreed(xid, by_place),
            (true, xid) => xid.then(by_place),
        };
        let by_insert = sequence.then(agreed(by_time, by_xid));
        let precedes = |first: &TableRow, second: &TableRow| {
            let committed_ms = tables[first.table].committed_by_ms(&first.order);
            !seems_updated
                && committed_ms.is_some()
                && committed_ms < tables[second.table].committed_from_ms(&second.order)
        };
        Self {
            by_commit,
            by_dates: precedes(other, one).cmp(&precedes(one, other)),
            by_versions: if version == by_insert { version } else { Equal },
        }
    }

    pub(crate) fn known(&self) -> Ordering {
        self.by_commit.then(agreed(self.by_dates, self.by_versions))
    }
}

/// Whether `row` may be published as the next event of its key after `previous`: both are of one transaction, or
/// commit timestamps, versions or a sequence column that the user has named show that it is the later one.
/// `columns` are those of the table of `row`.
pub(crate) fn is_known_to_follow(
    row: &TableRow,
    previous: &TableRow,
    tables: &[TableRules],
    columns: &RowColumns,
    rules: &Rules,
) -> bool {
    let known = Precedence::of(tables, row, previous).known();
    if row.table != previous.table {
        return known.is_gt();
    }
    let table = &tables[row.table];
    let (row, previous) = (&row.order, &previous.order);
    let may_be_updated = marking_may_hide_update(row, previous, table);
    if !may_be_updated && is_one_transaction(row, previous, table, rules) {
        return true;
    }
    if known.is_lt() {
        return false;
    }
    if known.is_gt() && !may_be_updated && !may_hide_update(row, previous, table, rules) {
        return true;
    }
    (columns.sequence_is_named && compare(row.sequence, previous.sequence).is_gt())
        || follows_by_version(row, previous, table, columns)
}

/// Whether the unsent `row` may have been committed before `previous`, and updated afterwards. The statistics cannot
/// tell such an update from a marker. It gives the row a later transaction id, and leaves its time.
fn marking_may_hide_update(row: &Order, previous: &Order, table: &TableRules) -> bool {
    if !table.gap.is_unsent || row.xid < previous.xid {
        return false;
    }
    let is_same_commit =
        row.xid == previous.xid || (row.commit_us.is_some() && row.commit_us == previous.commit_us);
    if is_same_commit {
        return row.place.command != previous.place.command
            && compare(row.time_us, previous.time_us).is_lt();
    }
    if row.time_us.is_none() {
        // `Precedence` notices an update that contradicts a sequence.
        return row.sequence.is_none();
    }
    compare(row.time_us, previous.time_us).is_lt()
        || (!table.time_is_local && row.time_us < previous.commit_us)
}

/// Whether the commit timestamp of `row` may be that of an update which the statistics have lost. [`Precedence`]
/// tells that from a sequence. An earlier time is also that of a transaction which has waited for a lock, so it counts
/// only without statistics. A table without either column is trusted after a failover, or it could never recover.
fn may_hide_update(row: &Order, previous: &Order, table: &TableRules, rules: &Rules) -> bool {
    if compare(row.sequence, previous.sequence).is_ne() {
        return false;
    }
    let is_uncounted = compare(row.commit_us, table.activity.reset_us).is_lt();
    let has_failed_over = rules.is_recovery && !rules.ids_are_stable;
    match row.time_us.zip(previous.time_us) {
        Some((time_us, previous_us)) => {
            (is_uncounted || has_failed_over) && time_us < previous_us && row.xid > previous.xid
        }
        None => is_uncounted && !has_failed_over,
    }
}

/// An update, a rewrite or a dump gives one id to the rows of many transactions, but leaves them their times.
fn is_one_transaction(row: &Order, other: &Order, table: &TableRules, rules: &Rules) -> bool {
    let is_same_commit =
        row.xid == other.xid || (row.commit_us.is_some() && row.commit_us == other.commit_us);
    if !is_same_commit {
        return false;
    }
    if table.has_original_xid(row) && table.has_original_xid(other) {
        return true;
    }
    if row.time_us.is_some() {
        return row.time_us == other.time_us;
    }
    let may_be_restored = rules.is_recovery && !rules.ids_are_stable;
    !(may_be_restored || table.may_have_changed(row) || table.may_have_changed(other))
}

/// A higher version is the later event, unless all that orders the inserts says otherwise, as when an aggregate
/// was recreated.
fn follows_by_version(
    row: &Order,
    previous: &Order,
    table: &TableRules,
    columns: &RowColumns,
) -> bool {
    let (Some(version), Some(previous_version)) = (row.version, previous.version) else {
        return false;
    };
    let by_sequence = compare(row.sequence, previous.sequence);
    let by_xid = if table.may_have_changed(row) || table.may_have_changed(previous) {
        Equal
    } else {
        row.xid.cmp(&previous.xid)
    };
    let inserts = [by_sequence, compare(row.time_us, previous.time_us), by_xid];
    let is_contradicted =
        inserts.contains(&Ordering::Less) && !inserts.contains(&Ordering::Greater);
    // A transaction can get its time and its id first, and the aggregate's lock second.
    let has_waited_for_lock = !columns.version_is_guessed
        && by_sequence.is_eq()
        && previous_version > 1
        && version.checked_sub(previous_version) == Some(1);
    version > previous_version && (!is_contradicted || has_waited_for_lock)
}

/// Combines two orderings, in which `Equal` means unknown. Returns `Equal` if they contradict each
/// other.
pub(super) fn agreed(one: Ordering, other: Ordering) -> Ordering {
    if one == other.reverse() {
        Equal
    } else {
        one.then(other)
    }
}

/// The last event of each key that has rows to publish to a compacted topic. These rows are passed to
/// [`LastEvents::propose`], and then again to [`LastEvents::confirm`], so that only one per key is kept.
#[derive(Default)]
pub(crate) struct LastEvents {
    keys: HashMap<u64, Candidate>,
    versions: HashSet<KeyVersion>,
}

#[derive(PartialEq, Eq, Hash)]
struct KeyVersion {
    key: u64,
    version: i64,
}

struct Candidate {
    id: RowId,
    row: TableRow,
    is_only_row: bool,
    /// No version occurs twice among the key's rows. Otherwise versions do not order the key's events.
    has_distinct_versions: bool,
    /// The row that was chosen as its key's last event provably follows every other row to publish
    /// with that key.
    is_last: bool,
}

impl Evidence {
    /// Adjusts `decision` for a row of a key whose rows to publish are in an unknown order. A recovery then needs
    /// `--force`, and so does a repair, which otherwise leaves the row out.
    pub(crate) fn with_unknown_order(decision: RowDecision, rules: &Rules) -> RowDecision {
        if rules.is_recovery && !rules.force {
            return RowDecision::needing_force(AbsenceReason::UnknownOrder);
        }
        RowDecision {
            is_unordered: true,
            is_superseded: !(rules.is_recovery || rules.repairs_in_any_order),
            ..decision
        }
    }

    /// Whether the order in which rows are published can decide what a topic keeps.
    pub(crate) fn has_compacted_topic(&self) -> bool {
        self.topics.iter().any(|topic| topic.keeps_last_record())
    }

    /// The hash of the row's record key, if the row goes to a compacted topic.
    pub(crate) fn compacted_key(&self, row: &Row) -> Option<u64> {
        let record = row.record()?;
        record
            .key
            .filter(|_| self.topics[record.topic].keeps_last_record())
    }
}

impl LastEvents {
    /// Makes `row` the candidate for the last event of `key`, if it seems to follow the current candidate.
    pub(crate) fn propose(&mut self, key: u64, row: &Row, tables: &[TableRules]) {
        let known = self.keys.entry(key).or_insert(Candidate {
            id: row.id,
            row: row.in_table(),
            is_only_row: true,
            has_distinct_versions: true,
            is_last: true,
        });
        known.is_only_row &= known.id == row.id;
        known.has_distinct_versions &= row
            .order
            .version
            .is_none_or(|version| self.versions.insert(KeyVersion { key, version }));
        let order = Precedence::of(tables, &row.in_table(), &known.row);
        // The sequence is the best guess, should the operator force one.
        let guess = compare(row.order.sequence, known.row.order.sequence);
        if order.known().then(guess).is_gt() {
            known.id = row.id;
            known.row = row.in_table();
        }
    }

    pub(crate) fn has_key_with_several_rows(&self) -> bool {
        self.keys.values().any(|known| !known.is_only_row)
    }

    pub(crate) fn confirm(&mut self, key: u64, row: &Row, tables: &[TableRules]) {
        let Some(known) = self.keys.get_mut(&key).filter(|known| known.id != row.id) else {
            return;
        };
        let mut order = Precedence::of(tables, &known.row, &row.in_table());
        if !known.has_distinct_versions {
            order.by_versions = Equal;
        }
        known.is_last &= order.known().is_gt();
    }

    /// Adjusts `decision` for a row that would be published to a compacted topic, if it is unknown
    /// which row of its key is the last. A recovery then needs `--force`, and a repair leaves the
    /// row out.
    pub(crate) fn judge(&self, row: &Row, decision: RowDecision, rules: &Rules) -> RowDecision {
        let known = row.record().and_then(|record| self.keys.get(&record.key?));
        if !decision.is_to_be_published() || known.is_none_or(|known| known.is_last) {
            decision
        } else if rules.is_recovery && !rules.force {
            RowDecision::needing_force(AbsenceReason::UnknownOrder)
        } else {
            RowDecision {
                is_unordered: true,
                is_superseded: !rules.is_recovery,
                ..decision
            }
        }
    }

    /// The rows to publish after all others: for each key with several rows to publish to a
    /// compacted topic, the row that was chosen as its last event. A choice without proof counts
    /// only if the row has a sequence number.
    pub(crate) fn deferred(&self) -> HashSet<RowId> {
        let is_chosen = |known: &&Candidate| {
            !known.is_only_row && (known.is_last || known.row.order.sequence.is_some())
        };
        let chosen = self.keys.values().filter(is_chosen);
        chosen.map(|known| known.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::xid::FullXid;

    #[test]
    fn an_unsent_row_follows_another_only_if_no_update_explains_its_commit() {
        let previous = Order {
            xid: FullXid::new(105),
            commit_us: Some(50),
            time_us: Some(30),
            ..Order::default()
        };
        for (name, xid, time_us, is_unsent, expected) in [
            ("inserted after the commit", 106, Some(55), true, false),
            ("inserted before it", 106, Some(40), true, true),
            ("inserted first", 106, Some(20), true, true),
            ("began first, committed last", 104, Some(20), true, false),
            ("undated", 106, None, true, true),
            ("without marking", 106, Some(20), false, false),
        ] {
            let mut table = TableRules::default();
            table.gap.is_unsent = is_unsent;
            let row = Order {
                xid: FullXid::new(xid),
                commit_us: Some(60),
                time_us,
                ..Order::default()
            };
            let found = marking_may_hide_update(&row, &previous, &table);
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn lost_statistics_do_not_show_that_a_row_was_never_updated() {
        let row = |xid, commit_us, time_us| Order {
            xid: FullXid::new(xid),
            commit_us: Some(commit_us),
            time_us,
            ..Order::default()
        };
        for (name, xid, time_us, reset_us, ids_are_stable, expected) in [
            ("counted", 106, None, 10, true, false),
            ("a crash", 106, None, 90, true, true),
            ("a failover", 106, None, 90, false, false),
            ("has waited for a lock", 106, Some(20), 10, true, false),
            ("older, and a crash", 106, Some(20), 90, true, true),
            ("older, and a failover", 106, Some(20), 10, false, true),
            ("inserted first", 104, Some(20), 90, false, false),
            ("newer, and a crash", 106, Some(40), 90, true, false),
        ] {
            let mut table = TableRules::default();
            table.activity.reset_us = Some(reset_us);
            let rules = Rules {
                is_recovery: true,
                ids_are_stable,
                ..Rules::default()
            };
            let previous = row(105, 50, time_us.and(Some(30)));
            let is_doubtful = may_hide_update(&row(xid, 60, time_us), &previous, &table, &rules);
            assert_eq!(is_doubtful, expected, "{name}");
        }
    }
}
