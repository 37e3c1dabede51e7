//! The rows of the window that are not provably new, and the baseline with which the next run tells such rows.

use std::collections::BTreeMap;

use super::events::EventRows;
use super::{Closing, Doubtful};
use crate::offset::{TableBaseline, VerifiedPosition};
use crate::verify::outbox::background::absence::Outcome;
use crate::verify::outbox::background::row_class::{Judge, RowClass, RowFacts};

/// Counts the rows that a verification run finishes with and that may be older rows with a new
/// `xmin`, from an update or a table rewrite.
#[derive(Debug, Default)]
pub(super) struct RenewableRows {
    pub(super) count: u64,
    /// How many of the rows that are not provably new have their record in Kafka.
    found: u64,
    found_recently: u64,
    /// How many of the found rows were dead-lettered or dropped instead.
    pub(super) unpublished: u64,
    /// By table index: the rows without a record of which nothing shows whether they are new or updated.
    pub(super) undated: BTreeMap<usize, Doubtful>,
    /// The number of rows without a record that may predate verification.
    absent_earlier: u64,
    has_old: bool,
}

impl RenewableRows {
    pub(super) fn add(&mut self, row: &RowFacts, class: RowClass, outcome: Outcome) {
        self.count += u64::from(class != RowClass::Earlier);
        match class {
            _ if outcome == Outcome::Verified => {
                self.found += 1;
                self.unpublished += u64::from(row.is_unpublished);
                self.found_recently += u64::from(row.has_recent_record);
            }
            RowClass::Undated => self.undated.entry(row.table).or_default().add(row.xid),
            RowClass::Old => self.has_old = true,
            _ => self.absent_earlier += u64::from(outcome != Outcome::Unchanged),
        }
    }

    /// How many of the rows that have a Kafka record, and may be either inserted or updated, count
    /// as inserted: at most one for each delivered event that no other row accounts for.
    pub(super) fn new_rows(&self, judge: &Judge<'_>, events: &EventRows) -> u64 {
        let previous = &judge.start.previous;
        // A renewed row must not stand for an event whose row was deleted.
        let has_no_deletes = judge.shows_no_delete() && !previous.renewals.may_be_unsettled;
        let may_hide_deletes =
            !has_no_deletes && previous.has_run() && judge.may_have_renewed_rows();
        let found = if may_hide_deletes {
            self.found_recently
        } else {
            self.found
        };
        found.min(events.unnamed_without_new_row(judge))
    }

    /// The number of rows without a record that may be new inserts, but are not provably so.
    pub(super) fn absent(&self) -> u64 {
        self.absent_earlier + self.undated.values().map(|rows| rows.rows).sum::<u64>()
    }

    /// Whether all rows that are not provably new must be updated ones: nothing was deleted, and at
    /// least as many rows from earlier verification runs have lost their old `xmin`.
    fn are_all_renewed(&self, judge: &Judge<'_>, events: &EventRows) -> bool {
        judge.shows_renewal()
            && judge.shows_no_delete()
            && judge.start.delivered.unnamed().is_some()
            && events.unnamed_without_new_row(judge) == 0
            && Some(self.count + events.renewable_unsettled(judge)) <= judge.vanished()
    }

    /// Whether a new row without a record may be among the rows that look updated.
    pub(super) fn may_hide_loss(&self, judge: &Judge<'_>, events: &EventRows) -> bool {
        let unexplained = self
            .count
            .saturating_sub(events.unnamed_without_new_row(judge));
        let has_backdated_row = self.has_old
            && !judge.start.previous.renewals.may_be_unsettled
            && judge.vanished().is_some_and(|rows| unexplained > rows);
        has_backdated_row
            || self.lacks_renewal(judge)
            || !(self.undated.is_empty() || self.are_all_renewed(judge, events))
    }

    /// Whether only the time column, which an application can backdate, says that a row without a record is
    /// an updated one.
    pub(super) fn lacks_renewal(&self, judge: &Judge<'_>) -> bool {
        self.has_old && judge.shows_no_renewal()
    }

    pub(super) fn set_baseline(
        &self,
        judge: &Judge<'_>,
        events: &EventRows,
        closing: &Closing<'_>,
        position: &mut VerifiedPosition,
    ) {
        let census = judge.census;
        let previous = judge.start.previous.baseline;
        let unsettled = events.renewable_unsettled(judge);
        position.renewals.may_be_unsettled = judge.may_have_renewed_rows() && unsettled > 0;
        let mut rows = census.settled;
        if self.are_all_renewed(judge, events) {
            rows += unsettled;
        }

        let has_new_column = census.tables.iter().any(|table| table.has_new_time_column);
        let mut newest_us = census.newest_us.or(Some(i64::MIN));
        if position.renewals.may_be_unsettled {
            // The next run meets these rows again, and must not take them for new ones.
            let earlier_us = previous
                .and_then(|it| it.newest_us)
                .filter(|_| !has_new_column);
            newest_us = earlier_us.and(newest_us.max(earlier_us));
        }
        if has_new_column || previous.is_some_and(|it| it.newest_us.is_none()) {
            position.renewals.undated_until_us =
                position.renewals.undated_until_us.max(census.newest_us);
        }

        let updated_below = match previous.filter(|_| judge.shows_no_update()) {
            Some(previous) => previous.updated_below,
            None => closing.xmax,
        };
        // An update can keep a row of a settled transaction from being judged. It must not pass for an old one then.
        let may_be_updated = !judge.shows_no_update() || judge.shows_renewal();
        let judged_until_ms = if events.has_judged_all(judge) || !may_be_updated {
            judge.began_after_ms(position.below)
        } else {
            judge.judged_until_ms()
        };
        position.baseline = Some(TableBaseline {
            rows,
            updates: closing.counted.map(|counts| counts.updates),
            deletes: closing.counted.map(|counts| counts.deletes),
            updated_below,
            judged_until_ms,
            newest_us: newest_us.filter(|_| !census.has_null_time),
        });
    }
}
