//! When a row was committed. Neither its transaction id nor its time column says so: both follow the
//! start of its transaction, and give only a lower bound.
//!
//! Only a commit timestamp or a later sample gives an upper bound. An update, a rewrite or a dump
//! renews `xmin`, which then dates nothing.

use super::Gap;
use crate::common::xid::{FullXid, XidTime};
use crate::offset::{Checkpoint, RowScope, XminSample};
use crate::source::TableActivity;
use crate::verify::outbox::rows::{Order, Row};
use crate::verify::outbox::{CLOCK_SKEW_MS, PendingRows, RECORD_SKEW_MS};

/// How far from UTC a `timestamp` column can be.
pub(crate) const MAX_ZONE_OFFSET_MS: i64 = 14 * 3_600_000;

/// How long a transaction is assumed to stay open at most, if the stored offset has no samples of
/// the open transactions.
pub(super) const OVERLAP_US: i64 = 3_600_000_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct TableRules {
    pub(crate) pending: PendingRows,
    pub(crate) time_is_local: bool,
    /// The table's deletes, updates and rewrites. The last two give a row a newer transaction id than its
    /// insert had.
    pub(crate) activity: TableActivity,
    /// The stored samples of the oldest open transaction whose ids are valid on this server.
    pub(crate) samples: Vec<XminSample>,
    /// Known points of the server's history, which give a lower bound for the commit time of each later
    /// transaction.
    pub(crate) unended: Vec<XidTime>,
    /// The topics are scanned only once: no second scan from their start confirms that a record is
    /// absent.
    pub(crate) scans_once: bool,
    pub(crate) gap: Gap,
}

impl TableRules {
    /// Collects from `checkpoints` and `scope` the pairs of a transaction id and a time that give
    /// lower bounds for the commit times of rows. Call this after the other fields are set.
    pub(crate) fn set_dates(&mut self, checkpoints: &[Checkpoint], scope: RowScope) {
        self.unended = Vec::from_iter(checkpoints.iter().map(|one| one.at));
        // The scope of another cluster has the transaction id 0.
        if let RowScope::From(start) = scope
            && start.xid > FullXid::ZERO
        {
            self.unended.push(start);
        }
        self.note_updated_witness();
    }

    pub(crate) fn is_pending(&self, row: &Row) -> bool {
        self.pending.contains(row)
    }

    /// From which timestamp to look for the row's record; `None` if it can have any.
    pub(crate) fn earliest_record_ms(&self, row: &Row) -> Option<i64> {
        if !self.scans_once {
            return self
                .inserted_ms(&row.order)
                .or_else(|| self.committed_from_ms(&row.order));
        }
        // The time column may follow a clock that is ahead.
        let committed_ms = self.committed_from_ms(&row.order)?;
        let by_xid = self.open_until_ms(row.order.xid);
        Some(committed_ms.min(by_xid.unwrap_or(committed_ms.saturating_sub(MAX_ZONE_OFFSET_MS))))
    }

    /// The earliest time of the row's insert, by its time column.
    pub(crate) fn inserted_ms(&self, row: &Order) -> Option<i64> {
        Some(row.time_us?.div_euclid(1_000) - self.zone_ms())
    }

    pub(super) fn zone_ms(&self) -> i64 {
        MAX_ZONE_OFFSET_MS * i64::from(self.time_is_local)
    }

    /// The latest known time at which the transaction `xid` had not ended.
    pub(super) fn open_until_ms(&self, xid: FullXid) -> Option<i64> {
        let sample = self.samples.iter().rfind(|sample| sample.xmin <= xid);
        let by_sample = sample.map(|one| {
            if one.xmin == xid {
                one.time_ms
            } else {
                one.began_ms
            }
        });
        let unended = self.unended.iter().filter(|point| point.xid <= xid);
        unended.map(|point| point.time_ms).max().max(by_sample)
    }

    /// Whether the row's `xmin` is that of its insert. A row that predates all stored transaction
    /// ids may come from a dump, and does not qualify. The time column must agree too, because a
    /// crash resets the Postgres statistics that show updates.
    pub(crate) fn has_original_xid(&self, row: &Order) -> bool {
        let Some(open_ms) = self.open_until_ms(row.xid) else {
            return false;
        };
        let sample = self.samples.iter().rfind(|sample| sample.xmin <= row.xid);
        let began_ms = sample.map_or(open_ms, |sample| sample.began_ms);
        let agrees = |us: i64| us.div_euclid(1_000) + self.zone_ms() >= began_ms;
        !self.may_have_changed(row) && row.time_us.is_none_or(agrees)
    }

    pub(super) fn may_have_changed(&self, row: &Order) -> bool {
        self.activity.has_updates || row.is_sent || Some(row.xid) <= self.activity.replaced_by
    }

    /// The earliest time at which the row can have been committed.
    pub(crate) fn committed_from_ms(&self, row: &Order) -> Option<i64> {
        let inserted_ms = self.inserted_ms(row);
        match (self.has_original_xid(row), row.commit_us) {
            (false, _) => inserted_ms,
            (true, Some(us)) => Some(us.div_euclid(1_000)),
            (true, None) => inserted_ms.max(self.open_until_ms(row.xid)),
        }
    }

    /// Whether a record with the row's id but other content may have been published for this row.
    /// `record_ms` is when the record was written, if known. For a row that was never updated, only
    /// a changed converter explains such a record, so `record_ms` must be known and must not
    /// precede the last time at which the row's transaction is known not to have ended.
    pub(crate) fn may_have_record_from(&self, row: &Order, record_ms: Option<i64>) -> bool {
        let is_older = record_ms.is_some_and(|ms| {
            self.committed_from_ms(row) > Some(ms.saturating_add(RECORD_SKEW_MS))
        });
        !is_older && (!self.has_original_xid(row) || record_ms >= self.open_until_ms(row.xid))
    }

    /// The latest time at which the row can have been committed.
    pub(super) fn committed_by_ms(&self, row: &Order) -> Option<i64> {
        let sample = self.samples.iter().find(|sample| sample.xmin > row.xid);
        row.commit_us
            .map(|us| us.div_euclid(1_000))
            .or(sample.map(|sample| sample.time_ms))
    }

    /// Whether `row` seems to have been inserted after `other`. This is a hint and no proof.
    pub(super) fn seems_later(&self, row: &Order, other: &Order) -> bool {
        let xid = if self.may_have_changed(row) {
            FullXid::ZERO
        } else {
            row.xid
        };
        other.seems_older_than(&Order { xid, ..*row })
    }

    /// Whether the row was delivered before the events that `offsets set` has skipped. The time column counts only
    /// where the transaction id cannot date the row.
    pub(super) fn precedes_skipped_rows(&self, row: &Order) -> bool {
        let Some(skipped) = &self.gap.skipped else {
            return false;
        };
        let needs_time = skipped.since.xid == FullXid::ZERO || self.may_have_changed(row);
        row.xid < skipped.since.xid
            || skipped
                .delivered
                .contains(&row.xid.without_epoch().as_u32())
            || (needs_time && self.is_dated_before(row, skipped.since.time_ms))
    }

    /// Whether `offsets set` may have skipped the row.
    pub(super) fn may_be_skipped(&self, row: &Order) -> bool {
        let Some(skipped) = &self.gap.skipped else {
            return false;
        };
        let is_later = skipped.until.is_some_and(|until| {
            let has_later_time = if self.may_have_changed(row) {
                self.inserted_ms(row) > Some(until.time_ms + CLOCK_SKEW_MS)
            } else {
                // A crash resets the statistics that show updates.
                !self.is_dated_before(row, until.time_ms)
            };
            row.xid >= until.xid && has_later_time
        });
        !is_later && !self.precedes_skipped_rows(row)
    }

    /// Whether nothing shows on which side of the events that `offsets set` has skipped the row is.
    pub(super) fn is_undated_after_skip(&self, row: &Order) -> bool {
        let Some(skipped) = &self.gap.skipped else {
            return false;
        };
        row.time_us.is_none() && (skipped.since.xid == FullXid::ZERO || self.may_have_changed(row))
    }

    fn is_dated_before(&self, row: &Order, time_ms: i64) -> bool {
        row.time_us
            .is_some_and(|us| us.div_euclid(1_000) + CLOCK_SKEW_MS + self.zone_ms() < time_ms)
    }

    /// Whether the row's time column shows that the row precedes the gap that the stream has
    /// skipped, in cases where its transaction id cannot show that. `published_us` is the latest
    /// time of a published row.
    pub(super) fn is_dated_before_gap(&self, row: &Order, published_us: Option<i64>) -> bool {
        let gap = &self.gap;
        let from_us = self.gap_from_us();
        let before = |us: Option<i64>, margin: i64| us.map(|us| us.saturating_sub(margin));
        // This transaction has rewritten delivered rows, or else is delivered itself.
        let rewritten_xid = gap.row.map(|row| row.xid).or(self.activity.replaced_by);
        let limit_us = match gap.from_xid {
            _ if gap.is_unsent => None,
            None if gap.is_late || gap.since_ms.is_some() => None,
            None => from_us.or(before(published_us, OVERLAP_US)),
            Some(_) if rewritten_xid == Some(row.xid) => from_us,
            Some(_) => before(from_us, CLOCK_SKEW_MS * 1_000).filter(|_| self.activity.has_updates),
        };
        row.time_us.is_some_and(|us| Some(us) < limit_us)
    }
}
