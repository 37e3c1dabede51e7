//! What a row is to a run: new, or one that already has a verdict. No I/O, no clock.
//!
//! An update or a rewrite *renews* a row: it gives the row a new `xmin`, and so moves it into the window again.
//! Its record may have expired, or differ from the row. Only a row that is provably new can therefore be missing.
//!
//! A row is provably new if the stream has just delivered it, if every verified row still has its `xmin`, if its
//! time is later than that of all verified rows, if the server has counted no update, or if an old row would still
//! have a record with its id. Other rows count as renewed if their time is old, or if they are as many as have lost
//! their `xmin` and nothing was deleted.
//!
//! A lost row can therefore pass for a renewed one, and is then normally listed as not verified. It is not listed
//! if its time column dates it more than a minute back, and as many old rows were deleted or dropped since the last
//! run. A replica has no statistics, so a delete there has the effect of an update.
//!
//! Conversely, an updated row can count as missing. That happens without a time column if Postgres crashes before a
//! run has seen the update, or if the update makes a row publishable that `errors.tolerance=all` has skipped.

use std::collections::HashSet;

use super::window::{Moment, Window};
use crate::common::xid::FullXid;
use crate::offset::{DeliveredEvents, Horizon, VerifiedPosition};
use crate::verify::outbox::CLOCK_SKEW_MS;
use crate::verify::outbox::fingerprints::Fingerprint;

/// What a run of background verification knows once it has taken its snapshot of the database.
#[derive(Debug, Default)]
pub(super) struct RunStart {
    pub(super) previous: VerifiedPosition,
    pub(super) horizon: Horizon,
    pub(super) now: Moment,
    pub(super) window: Window,
    pub(super) delivered: DeliveredEvents,
    pub(super) server_start_ms: i64,
    /// Set after a restart of the server, which may have been a restore: the first transaction id that may
    /// have been used again.
    pub(super) restored_from: Option<FullXid>,
    /// How many updates the server's statistics have counted since the previous run; `None` if they cannot
    /// tell.
    pub(super) updates: Option<u64>,
    pub(super) deletes: Option<u64>,
}

/// The row counts and times that a verification run has collected by scanning the outbox tables.
#[derive(Debug, Default)]
pub(super) struct Census {
    pub(super) tables: Vec<TableFacts>,
    /// The number of rows that earlier verification runs have finished with, and that have been
    /// neither deleted nor updated since.
    pub(super) kept: u64,
    /// How many unchanged rows earlier verification runs have finished with, excluding those that
    /// predate verification. Counted only after a topic has lost records.
    pub(super) kept_in_proof: u64,
    pub(super) settled: u64,
    pub(super) unsettled: u64,
    /// The latest value of a time column among the rows that verification has finished with by the
    /// end of this run.
    pub(super) newest_us: Option<i64>,
    /// An outbox row has NULL in its time column, which an update may replace with any time.
    pub(super) has_null_time: bool,
}

/// What a run knows about one part of an outbox table: its previously compared partitions and children, or
/// its new ones.
#[derive(Debug, Clone, Default)]
pub(super) struct TableFacts {
    pub(super) is_new: bool,
    /// The table's time column may have been added since the previous run, and filled with the time of that
    /// migration.
    pub(super) has_new_time_column: bool,
    /// How far the time column can be from UTC.
    pub(super) zone_ms: i64,
    /// The server's statistics count no update of the table at all.
    pub(super) was_never_updated: bool,
    /// The last transaction that may have truncated or rewritten the table.
    pub(super) replaced_by: Option<FullXid>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct RowFacts {
    /// The index of the row's outbox table in [`Census::tables`].
    pub(super) table: usize,
    pub(super) xid: FullXid,
    pub(super) time_us: Option<i64>,
    /// Identifies the row's event among the delivered ones; see [`crate::offset::event_key`].
    pub(super) event: u64,
    pub(super) fingerprint: Fingerprint,
    /// Whether the row is marked as sent; `None` without `mark.unsent.condition`.
    pub(super) is_sent: Option<bool>,
    /// The timestamp of the row's record, if a column sets it.
    pub(super) column_timestamp_ms: Option<i64>,
    /// One of the last runs has read the row's record from Kafka.
    pub(super) has_recent_record: bool,
    /// The row's topic has lost records since the previous run.
    pub(super) is_log_lost: bool,
    /// The connector has dead-lettered or dropped the row's event, so its topic has no record of it.
    pub(super) is_unpublished: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowClass {
    /// This run does not compare the row with Kafka.
    Skipped,
    /// No earlier run has compared the row with Kafka.
    New,
    /// The row is a new insert according to the server's statistics, which may have yet to count an update.
    NewByStatistics,
    /// Nothing shows whether the row is a new insert, or an older row that was updated or rewritten.
    Undated,
    /// The row has a new `xmin`, but its time column dates its insert before the previous run.
    Old,
    /// The row may predate the point at which verification began.
    Earlier,
    /// An earlier run has found the row's event missing from Kafka.
    Missing,
    /// An earlier verification run has finished with the row, but a restore, a topic's loss of
    /// records or a repair may have changed the result.
    Questioned,
}

impl RowClass {
    pub(super) fn is_new(self) -> bool {
        matches!(self, Self::New | Self::NewByStatistics)
    }
}

/// Classifies rows, and explains absent records, from the facts of one verification run.
pub(super) struct Judge<'a> {
    pub(super) start: &'a RunStart,
    pub(super) census: &'a Census,
    pub(super) known_missing: &'a HashSet<Fingerprint>,
}

impl Judge<'_> {
    pub(super) fn classify(&self, row: &RowFacts) -> RowClass {
        let is_selected = self.window(row).selects(row.xid);
        if self.known_missing.contains(&row.fingerprint) {
            RowClass::Missing
        } else if !is_selected && !self.is_settled(row) {
            RowClass::Skipped
        } else if self.start.delivered.contains(row.event) {
            RowClass::New
        } else if is_selected {
            self.classify_in_window(row)
        } else {
            self.classify_below_window(row)
        }
    }

    fn classify_in_window(&self, row: &RowFacts) -> RowClass {
        let previous = &self.start.previous;
        let is_old = self.is_dated_old(row) && !self.table(row).is_new;
        if row.xid < previous.beginning.xid {
            RowClass::Earlier
        } else if !self.may_have_renewed_rows() || self.is_dated_new(row) {
            RowClass::New
        } else if self.is_original(row) && !self.may_be_copy(row) {
            // Without an earlier run, nothing confirms the statistics.
            if is_old && previous.baseline.is_none() {
                RowClass::Undated
            } else {
                RowClass::NewByStatistics
            }
        } else if row.is_log_lost || self.may_be_missing(row) {
            RowClass::Questioned
        } else if is_old {
            RowClass::Old
        } else {
            RowClass::Undated
        }
    }

    fn classify_below_window(&self, row: &RowFacts) -> RowClass {
        let previous = &self.start.previous;
        let may_be_restored = self.start.restored_from.is_some_and(|xid| row.xid >= xid);
        let is_in_doubt = row.xid >= previous.beginning.xid && (may_be_restored || row.is_log_lost);
        if !previous.has_run() {
            RowClass::Earlier
        } else if may_be_restored && self.is_dated_new(row) && !self.is_dated_old(row) {
            RowClass::New
        } else if is_in_doubt || self.may_be_missing(row) {
            RowClass::Questioned
        } else {
            RowClass::Skipped
        }
    }

    /// How many of the rows that earlier verification runs have finished with were deleted, updated
    /// or rewritten since the previous run.
    pub(super) fn vanished(&self) -> Option<u64> {
        let baseline = self.start.previous.baseline?;
        Some(baseline.rows.saturating_sub(self.census.kept))
    }

    pub(super) fn may_have_renewed_rows(&self) -> bool {
        self.vanished() != Some(0) || self.start.previous.renewals.may_be_unsettled
    }

    /// How many events are counted as missing from Kafka without a remembered fingerprint that
    /// would identify them.
    pub(super) fn unidentified_missing(&self) -> u64 {
        let missing = self.start.previous.missing_events();
        missing.saturating_sub(self.known_missing.len() as u64)
    }

    /// Whether the row may be one of the missing events whose fingerprints are not remembered.
    pub(super) fn may_be_missing(&self, row: &RowFacts) -> bool {
        let missing = self.start.previous.missing.as_ref();
        self.unidentified_missing() > 0 && missing.is_some_and(|all| all.xids.contains(row.xid))
    }

    pub(super) fn is_settled(&self, row: &RowFacts) -> bool {
        row.xid < self.start.window.settled
    }

    pub(super) fn table(&self, row: &RowFacts) -> &TableFacts {
        &self.census.tables[row.table]
    }

    pub(super) fn window(&self, row: &RowFacts) -> Window {
        if self.table(row).is_new {
            self.start.window.of_new_member()
        } else {
            self.start.window
        }
    }

    /// Whether a row with a new `xmin` seems to have got that from its insert, and not from an update or a
    /// rewrite.
    pub(super) fn is_original(&self, row: &RowFacts) -> bool {
        let table = self.table(row);
        let start = self.start;
        // A crash resets the statistics, so they count only if the server has run since before the transaction.
        let has_no_update = match self.vanished().filter(|_| !self.is_first_sight(row)) {
            Some(vanished) => {
                let updated_below = start
                    .previous
                    .baseline
                    .map_or(FullXid::ZERO, |it| it.updated_below);
                self.shows_no_update()
                    && row.xid >= updated_below
                    && start.deletes >= Some(vanished)
            }
            None => {
                let began_ms = self
                    .began_after_ms(row.xid)
                    .max(start.previous.beginning.time_ms);
                table.was_never_updated && start.server_start_ms <= began_ms
            }
        };
        // Marking updates every row, but its marker shows that.
        Some(row.xid) > table.replaced_by && (has_no_update || row.is_sent == Some(false))
    }

    fn is_first_sight(&self, row: &RowFacts) -> bool {
        self.table(row).is_new || !self.start.previous.has_run()
    }

    /// Whether a migration may have moved the row into a new table, partition or cluster, where it looks
    /// newly inserted.
    fn may_be_copy(&self, row: &RowFacts) -> bool {
        self.is_first_sight(row) && self.vanished().is_some()
    }

    /// Whether the statistics show no update since the previous run, and no crash can have reset them.
    pub(super) fn shows_no_update(&self) -> bool {
        self.start.updates == Some(0) && self.start.restored_from.is_none()
    }

    pub(super) fn shows_no_delete(&self) -> bool {
        self.start.deletes == Some(0) && self.start.restored_from.is_none()
    }

    /// Whether the statistics or the catalog show an update or a table rewrite since the previous run.
    pub(super) fn shows_renewal(&self) -> bool {
        let start = self.start;
        start.updates > Some(0) || start.previous.renewals.may_be_unsettled || self.shows_rewrite()
    }

    /// Whether the statistics and the catalog rule out updates and table rewrites since the previous run. A
    /// standby has no statistics, and a new cluster lacks those of the old one.
    pub(super) fn shows_no_renewal(&self) -> bool {
        let start = self.start;
        let tables = &self.census.tables;
        let baseline = start.previous.baseline;
        let has_statistics = baseline.is_none_or(|it| it.updates.is_some() || it.rows == 0);
        let was_never_updated = has_statistics && tables.iter().all(|it| it.was_never_updated);
        let was_not_updated = start.updates == Some(0) && !start.previous.renewals.may_be_unsettled;
        (was_never_updated || was_not_updated) && !self.shows_rewrite()
    }

    fn shows_rewrite(&self) -> bool {
        let mut tables = self.census.tables.iter();
        tables.any(|table| table.replaced_by >= Some(self.start.window.below))
    }

    fn time_us(&self, row: &RowFacts) -> Option<i64> {
        row.time_us.filter(|_| !self.table(row).has_new_time_column)
    }

    /// Whether the row's time column is later than that of all rows that earlier verification runs
    /// have finished with. This test works whichever clock the column follows.
    fn is_dated_new(&self, row: &RowFacts) -> bool {
        let previous = &self.start.previous;
        let newest_us = match previous.baseline {
            Some(baseline) => baseline.newest_us,
            None => {
                let ms = previous.through_ms.max(previous.beginning.time_ms);
                Some((ms + CLOCK_SKEW_MS + self.table(row).zone_ms).saturating_mul(1_000))
            }
        };
        newest_us.is_some() && self.time_us(row) > newest_us
    }

    /// The time before which every inserted row has been compared with Kafka, or predates verification.
    pub(super) fn judged_until_ms(&self) -> i64 {
        let baseline = self.start.previous.baseline;
        baseline.map_or_else(
            || self.began_after_ms(self.start.window.below),
            |it| it.judged_until_ms,
        )
    }

    pub(super) fn is_dated_old(&self, row: &RowFacts) -> bool {
        let margin_ms = CLOCK_SKEW_MS + self.table(row).zone_ms;
        self.time_us(row)
            .is_some_and(|us| us.div_euclid(1_000) + margin_ms < self.judged_until_ms())
    }

    /// The earliest time of the row's insert by its time column, allowing for a skewed clock.
    pub(super) fn inserted_from_ms(&self, row: &RowFacts) -> Option<i64> {
        Some(self.inserted_ms(row)? - CLOCK_SKEW_MS)
    }

    /// The earliest time of the row's insert by its time column, assuming a correct clock; `None` if the
    /// column does not date the row.
    pub(super) fn inserted_ms(&self, row: &RowFacts) -> Option<i64> {
        let previous = &self.start.previous;
        // A migration may still be filling the column.
        if previous.baseline.is_some_and(|it| it.newest_us.is_none()) {
            return None;
        }
        let undated_until_us = previous.renewals.undated_until_us;
        let time_us = self
            .time_us(row)
            .filter(|us| Some(*us) > undated_until_us)?;
        Some(time_us.div_euclid(1_000) - self.table(row).zone_ms)
    }

    /// A time before which neither the transaction `xid` nor a later one began; 0 if none is known.
    pub(super) fn began_after_ms(&self, xid: FullXid) -> i64 {
        let mut samples = self.start.horizon.samples.iter();
        let sample = samples.rfind(|sample| sample.xmin <= xid);
        sample.map_or(0, |sample| sample.began_ms)
    }
}
