//! Adds up the outcomes of a run, and derives the next position from them. No I/O, no clock.

use std::collections::{BTreeMap, HashSet};

use super::absence::Outcome;
use super::reasons::{LOG_LOST, NOT_FOUND_AGAIN, ROWS_DELETED, TOPIC_UNREADABLE};
use super::standing::{Judge, RowFacts, Standing};
use crate::comparison::Reason;
use crate::comparison::fingerprints::Fingerprint;
use crate::comparison::report::LISTED_IDS;
use crate::offset::{Baseline, ComparedEvents, MissingEvents, Unverified, Verified, XidRanges};

/// The most missing events whose fingerprints a process remembers: 5 MB. An offset has the first few.
const FINGERPRINTS_KEPT: usize = 450_000;
const FINGERPRINTS_STORED: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) missing: MissingRows,
    /// The rows whose logs have lost records, and that are neither found nor missing.
    pub(super) in_lost_logs: Doubtful,
    /// By table: the transaction of the newest unverified row that a consumer may lack.
    pub(super) newest_unverified: BTreeMap<usize, u64>,
    verified: u64,
    /// Missing rows that an earlier run has counted as verified.
    revoked: u64,
    /// The rows that are new and not verified, by the label of their reason.
    unverified: BTreeMap<&'static str, u64>,
    /// The reasons of rows that may have been counted before, and so are listed without a number.
    doubts: Vec<&'static str>,
    unproven: XidRanges,
    renewed_below: u64,
    events: EventRows,
    renewable: RenewableRows,
    earlier_missing: EarlierMissing,
}

#[derive(Debug, Default)]
pub(super) struct MissingRows {
    pub(super) count: u64,
    pub(super) ids: Vec<String>,
    pub(super) fingerprints: HashSet<Fingerprint>,
    /// One of them was not missing before.
    pub(super) has_new: bool,
    /// The same, and only the statistics show that it is a new row.
    rests_on_statistics: bool,
    xids: XidRanges,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Doubtful {
    pub(super) rows: u64,
    pub(super) newest_xid: u64,
}

/// The rows of the events that the stream has delivered.
#[derive(Debug, Default)]
struct EventRows {
    settled: HashSet<u64>,
    unsettled: HashSet<u64>,
    /// New settled rows with a record that are not among the named events.
    unnamed: u64,
    /// The same without a record. The stream may never have had these.
    unnamed_absent: u64,
    /// The unsettled rows that the run has seen, and those of them that are new.
    seen_unsettled: u64,
    new_unsettled: u64,
    /// One of them is neither old, nor verified, nor missing.
    has_undecided: bool,
}

/// The rows of the window that are not provably new.
#[derive(Debug, Default)]
struct RenewableRows {
    settled: u64,
    /// Those that have their record, and those that may precede the proof and have it.
    found: u64,
    found_recently: u64,
    /// By table, those that lack it and are not dated.
    absent: BTreeMap<usize, Doubtful>,
    /// Those that may precede the proof and lack it.
    absent_earlier: u64,
    has_old: bool,
}

/// What has become of the events that were missing before.
#[derive(Debug, Default)]
struct EarlierMissing {
    seen: HashSet<Fingerprint>,
    /// The rows that may be missing events without a remembered fingerprint, by their outcome.
    still_missing: u64,
    found: u64,
    absent: u64,
}

/// What the caller knows of a run besides its rows.
pub(super) struct Closing<'a> {
    /// The updates and deletes in the statistics, as of before the snapshot.
    pub(super) counted: Option<(u64, u64)>,
    /// The snapshot sees no transaction from this one on.
    pub(super) xmax: u64,
    /// The unnamed events that were delivered before the snapshot.
    pub(super) unnamed_before: u64,
    /// An initial snapshot may have delivered the rows of tables that no run compares.
    pub(super) has_other_tables: bool,
    /// Whether the run has read this record.
    pub(super) is_recent: &'a dyn Fn(Fingerprint) -> bool,
}

impl Doubtful {
    fn add(&mut self, xid: u64) {
        self.rows += 1;
        self.newest_xid = self.newest_xid.max(xid);
    }
}

impl MissingRows {
    fn add(&mut self, row: &RowFacts, id: &str) {
        if self.fingerprints.len() < FINGERPRINTS_KEPT && !self.fingerprints.insert(row.fingerprint)
        {
            return;
        }
        self.count += 1;
        self.xids.add(row.xid);
        if self.ids.len() < LISTED_IDS {
            self.ids.push(id.to_owned());
        }
    }
}

impl Tally {
    pub(super) fn add(&mut self, judge: &Judge<'_>, row: &RowFacts, id: &str, outcome: Outcome) {
        let standing = judge.standing(row);
        let is_new = matches!(standing, Standing::New | Standing::NewByStatistics);
        self.note_event(judge, row, is_new, outcome);
        if outcome == Outcome::Missing {
            self.missing.add(row, id);
            self.missing.has_new |= standing != Standing::Missing && !judge.may_be_missing(row);
            self.missing.rests_on_statistics |= standing == Standing::NewByStatistics;
        }
        if standing == Standing::Missing {
            self.earlier_missing.seen.insert(row.fingerprint);
        } else if judge.may_be_missing(row) {
            let earlier = &mut self.earlier_missing;
            match (standing, outcome) {
                (Standing::Questioned, Outcome::Verified) => earlier.found += 1,
                (_, Outcome::Verified) => {}
                (_, Outcome::Missing) => earlier.still_missing += 1,
                _ => earlier.absent += 1,
            }
        }
        // A later run judges an unsettled row for good.
        if !judge.is_settled(row) {
            self.events.has_undecided |= standing != Standing::Old
                && !matches!(outcome, Outcome::Verified | Outcome::Missing);
            return;
        }
        let streamed_xid = judge.start.delivered.xid(row.event, judge.start.now.xmax);
        let is_original = is_new && (streamed_xid == Some(row.xid) || judge.is_original(row));
        if !is_original && judge.window(row).selects(row.xid) {
            self.renewed_below = self.renewed_below.max(row.xid + 1);
        }
        match standing {
            Standing::Skipped => {}
            Standing::New | Standing::NewByStatistics | Standing::Missing => {
                self.add_uncounted(row, outcome);
            }
            Standing::Undated | Standing::Old if outcome == Outcome::Missing => {}
            Standing::Undated | Standing::Old | Standing::Earlier => {
                self.add_renewable(judge, row, standing, outcome);
            }
            Standing::Questioned => self.add_questioned(judge, row, outcome),
        }
    }

    fn note_event(&mut self, judge: &Judge<'_>, row: &RowFacts, is_new: bool, outcome: Outcome) {
        let events = &mut self.events;
        let is_named = judge.start.delivered.contains(row.event);
        if judge.is_settled(row) {
            events.settled.extend(is_named.then_some(row.event));
            match outcome {
                _ if !is_new || is_named => {}
                Outcome::Verified => events.unnamed += 1,
                _ => events.unnamed_absent += 1,
            }
        } else {
            events.unsettled.extend(is_named.then_some(row.event));
            events.seen_unsettled += 1;
            events.new_unsettled += u64::from(is_new);
        }
    }

    fn add_uncounted(&mut self, row: &RowFacts, outcome: Outcome) {
        let label = match outcome {
            Outcome::Verified => return self.verified += 1,
            Outcome::Missing | Outcome::Unchanged => return,
            Outcome::Unverified(reason) => reason.label(),
            Outcome::Unreadable => TOPIC_UNREADABLE,
        };
        *self.unverified.entry(label).or_default() += 1;
        self.unproven.add(row.xid);
        if outcome != Outcome::Unverified(Reason::Compacted) {
            self.note_unverified(row.table, row.xid);
        }
    }

    fn add_renewable(
        &mut self,
        judge: &Judge<'_>,
        row: &RowFacts,
        standing: Standing,
        outcome: Outcome,
    ) {
        let rows = &mut self.renewable;
        rows.settled += u64::from(standing != Standing::Earlier);
        match standing {
            _ if outcome == Outcome::Verified => {
                rows.found += 1;
                rows.found_recently += u64::from(row.has_recent_record);
                return;
            }
            Standing::Undated => rows.absent.entry(row.table).or_default().add(row.xid),
            Standing::Old => rows.has_old = true,
            // No run could have listed the rows of a new member.
            _ if judge.table(row).is_new => return self.add_uncounted(row, outcome),
            _ => return rows.absent_earlier += u64::from(outcome != Outcome::Unchanged),
        }
        self.unproven.add(row.xid);
    }

    fn add_questioned(&mut self, judge: &Judge<'_>, row: &RowFacts, outcome: Outcome) {
        let may_be_missing = judge.may_be_missing(row);
        let label = match outcome {
            Outcome::Verified => return,
            Outcome::Missing => {
                return self.revoked += u64::from(row.is_log_lost && !may_be_missing);
            }
            _ if may_be_missing && !row.is_log_lost => return,
            Outcome::Unchanged => return self.unproven.add(row.xid),
            Outcome::Unverified(reason) => reason.label(),
            Outcome::Unreadable => TOPIC_UNREADABLE,
        };
        self.unproven.add(row.xid);
        if row.is_log_lost {
            self.in_lost_logs.add(row.xid);
        } else if !self.doubts.contains(&label) {
            self.doubts.push(label);
        }
    }

    fn note_unverified(&mut self, table: usize, xid: u64) {
        let newest = self.newest_unverified.entry(table).or_default();
        *newest = xid.max(*newest);
    }

    /// Whether an outcome may change in a few seconds, when the statistics have counted the latest statements.
    pub(super) fn awaits_statistics(&self, judge: &Judge<'_>) -> bool {
        let start = judge.start;
        let are_incomplete =
            judge.shows_no_update() && start.deletes < judge.vanished() && !judge.shows_renewal();
        self.missing.rests_on_statistics || (are_incomplete && !self.renewable.absent.is_empty())
    }

    /// How many of the vanished rows cannot have been renewed, and so were deleted.
    pub(super) fn deleted_rows(&self, judge: &Judge<'_>) -> u64 {
        let vanished = judge.vanished().unwrap_or(0);
        vanished.saturating_sub(self.renewable.settled)
    }

    /// The next position, without its logs, and the delivered events that the run is done with.
    pub(super) fn close(
        &mut self,
        judge: &Judge<'_>,
        closing: &Closing<'_>,
    ) -> (Verified, ComparedEvents) {
        let start = judge.start;
        let mut position = Verified {
            below: start.window.settled,
            through_ms: start.window.through_ms,
            server_start_ms: start.server_start_ms,
            renewed_below: start.previous.renewed_below.max(self.renewed_below),
            ..start.previous.clone()
        };
        position.unproven.extend(&self.unproven);
        let compared = self.close_events(judge, closing);
        self.close_renewable(judge, closing, &mut position);
        self.close_missing(judge, closing, &mut position);
        position.events = (position.events + self.verified).saturating_sub(self.revoked);
        for (label, rows) in &self.unverified {
            position.add_unverified(label, period(judge, Some(*rows)));
        }
        for label in &self.doubts {
            position.add_unverified(label, period(judge, None));
        }
        (position, compared)
    }

    /// The unnamed events that no provably new row stands for.
    fn unnamed_without_new_row(&self, judge: &Judge<'_>) -> u64 {
        let unnamed = judge.start.delivered.unnamed().unwrap_or(0);
        let unsettled = self
            .events
            .new_unsettled
            .saturating_sub(self.events.unsettled.len() as u64);
        unnamed.saturating_sub(self.events.unnamed + unsettled)
    }

    /// Compares the delivered events with the rows. An event without a row was deleted before this run.
    fn close_events(&mut self, judge: &Judge<'_>, closing: &Closing<'_>) -> ComparedEvents {
        let start = judge.start;
        let events = &self.events;
        let renewable = &self.renewable;
        // A renewed row must not stand for an event whose row was deleted.
        let has_no_deletes = judge.shows_no_delete() && !start.previous.has_unsettled_changes;
        let may_hide_deletes =
            !has_no_deletes && start.previous.has_run() && judge.may_have_renewed_rows();
        let found = if may_hide_deletes {
            renewable.found_recently
        } else {
            renewable.found
        };
        // Only as many of these rows can be new as there are events for them.
        let found = found.min(self.unnamed_without_new_row(judge));
        self.verified += found;
        let absent = renewable.absent.values().map(|rows| rows.rows).sum::<u64>();
        let repaired = self.earlier_missing.seen.len() as u64;
        let unnamed_rows = events.unnamed + found;
        // These rows explain an event only once no unsettled row can.
        let other_rows = events.unnamed_absent
            + absent
            + renewable.absent_earlier
            + repaired.saturating_sub(self.missing.count);

        let has_no_row =
            |key: &u64| !events.settled.contains(key) && !events.unsettled.contains(key);
        let due = start
            .delivered
            .named(start.now.xmax)
            .filter(|(_, xid)| *xid < start.window.settled);
        let without_row: Vec<(u64, u64)> = due.filter(|(key, _)| has_no_row(key)).collect();
        // A recovery or an incremental snapshot also reads rows that earlier runs have settled.
        let is_first = !start.previous.has_run();
        let is_expected =
            |(_, xid): &&(u64, u64)| *xid > 0 || (is_first && !closing.has_other_tables);
        let named_lack = without_row.iter().filter(is_expected).count() as u64;
        let unnamed_lack = closing.unnamed_before.saturating_sub(unnamed_rows);
        // The row of an event may be among those that a later run settles.
        let unseen = judge.census.unsettled.saturating_sub(events.seen_unsettled);
        let not_named = judge
            .census
            .unsettled
            .saturating_sub(events.unsettled.len() as u64);
        let unnamed_left = unnamed_lack.saturating_sub(not_named);

        let mut compared = ComparedEvents {
            named: Vec::from_iter(events.settled.iter().copied()),
            unnamed: unnamed_rows.min(start.delivered.unnamed().unwrap_or(0)) + unnamed_left,
        };
        if unseen == 0 {
            compared
                .named
                .extend(without_row.iter().map(|(key, _)| key));
        }
        let lacks_unnamed = unnamed_left > other_rows && !(is_first && closing.has_other_tables);
        if named_lack > unseen || lacks_unnamed {
            self.doubts.push(ROWS_DELETED);
        }
        compared
    }

    /// Decides whether the rows that are not provably new are all renewed ones, which keep their verdict.
    fn close_renewable(
        &mut self,
        judge: &Judge<'_>,
        closing: &Closing<'_>,
        position: &mut Verified,
    ) {
        let start = judge.start;
        let census = judge.census;
        let vanished = judge.vanished();
        let unsettled = census.unsettled.saturating_sub(self.events.new_unsettled);
        // Without a delete, each vanished row is still in the table, and so is one of these.
        let are_all_renewed = judge.shows_renewal()
            && judge.shows_no_delete()
            && start.delivered.unnamed().is_some()
            && self.unnamed_without_new_row(judge) == 0
            && Some(self.renewable.settled + unsettled) <= vanished;
        let undated = self
            .renewable
            .settled
            .saturating_sub(self.unnamed_without_new_row(judge));
        let has_backdated_row = self.renewable.has_old
            && !start.previous.has_unsettled_changes
            && vanished.is_some_and(|rows| undated > rows);
        if has_backdated_row || !(are_all_renewed || self.renewable.absent.is_empty()) {
            self.doubts.push(Reason::Undated.label());
            for (table, rows) in std::mem::take(&mut self.renewable.absent) {
                self.note_unverified(table, rows.newest_xid);
            }
        }

        position.has_unsettled_changes = judge.may_have_renewed_rows() && unsettled > 0;
        let has_new_column = census.tables.iter().any(|table| table.has_new_time_column);
        let previous = start.previous.baseline;
        let mut newest_us = census.newest_us.or(Some(i64::MIN));
        let updated_below = match previous.filter(|_| judge.shows_no_update()) {
            Some(previous) => previous.updated_below,
            None => closing.xmax,
        };
        if position.has_unsettled_changes {
            // The next run meets these rows again, and must not take them for new ones.
            let earlier_us = previous
                .and_then(|it| it.newest_us)
                .filter(|_| !has_new_column);
            newest_us = earlier_us.and(newest_us.max(earlier_us));
        }
        // An update can keep a row of a settled transaction from being judged. It must not pass for an old one then.
        let has_seen_all =
            census.unsettled == self.events.seen_unsettled && !self.events.has_undecided;
        let may_be_updated = !judge.shows_no_update() || judge.shows_renewal();
        let judged_until_ms = if has_seen_all || !may_be_updated {
            judge.began_after_ms(position.below)
        } else {
            judge.judged_until_ms()
        };
        position.baseline = Some(Baseline {
            rows: census.settled + if are_all_renewed { unsettled } else { 0 },
            updates: closing.counted.map(|(updates, _)| updates),
            updated_below,
            judged_until_ms,
            deletes: closing.counted.map(|(_, deletes)| deletes),
            newest_us: newest_us.filter(|_| !census.has_null_time),
        });
        let had_no_dates = previous.is_some_and(|it| it.newest_us.is_none());
        if had_no_dates || has_new_column {
            position.undated_until_us = position.undated_until_us.max(census.newest_us);
        }
    }

    fn close_missing(&mut self, judge: &Judge<'_>, closing: &Closing<'_>, position: &mut Verified) {
        let earlier = &self.earlier_missing;
        let is_gone = |record: &&Fingerprint| {
            !earlier.seen.contains(*record) && !(closing.is_recent)(**record)
        };
        let identified_gone = judge.known_missing.iter().filter(is_gone).count() as u64;
        // Only numbers tell what has become of the others.
        let resolved = judge
            .unidentified_missing()
            .saturating_sub(earlier.still_missing);
        let may_be_gone = earlier.absent + judge.vanished().unwrap_or(resolved);
        let repaired = resolved.saturating_sub(may_be_gone).min(earlier.found);
        self.verified += repaired;
        if let gone @ 1.. = identified_gone + resolved - repaired {
            self.unverified.insert(NOT_FOUND_AGAIN, gone);
        }
        let missing = &self.missing;
        let fingerprints = missing.fingerprints.iter().take(FINGERPRINTS_STORED);
        let earlier = judge.start.previous.missing.as_ref();
        position.missing = (missing.count > 0).then(|| MissingEvents {
            count: missing.count,
            xids: missing.xids.clone(),
            fingerprints: fingerprints.map(|record| record.to_stored()).collect(),
            lost_topics: earlier.map(|it| it.lost_topics.clone()).unwrap_or_default(),
        });
    }

    /// Why the comparison cannot clear the cause of a lost log, unless that log is a complete copy.
    pub(super) fn doubt_about_lost_logs(&self, judge: &Judge<'_>) -> Option<&'static str> {
        // The count of events does not tell the topics of the deleted rows.
        if judge.start.previous.events > judge.census.kept_in_proof {
            Some("rows of verified events have been deleted or updated")
        } else if self.in_lost_logs.rows > 0 {
            Some("rows that Kafka lacks are unknown; \"walpost verify --all\" lists them")
        } else {
            None
        }
    }

    /// Moves the proof's beginning past the rows of lost logs that are not verified any more. With a doubt, they are
    /// listed until its cause is cleared.
    pub(super) fn close_lost_logs(
        &self,
        judge: &Judge<'_>,
        has_doubt: bool,
        position: &mut Verified,
    ) {
        let Doubtful { rows, newest_xid } = self.in_lost_logs;
        let now_ms = judge.start.now.time_ms;
        let mut samples = judge.start.horizon.samples.iter();
        let later = samples.find(|sample| sample.xmin > newest_xid);
        let until_ms = later.map_or(now_ms, |sample| sample.time_ms);
        if rows > 0 {
            let (xid, ms) = position.beginning;
            position.beginning = (xid.max(newest_xid + 1), ms.max(until_ms));
            position.events = position.events.saturating_sub(rows);
        }
        if has_doubt {
            let deleted = judge
                .start
                .previous
                .events
                .saturating_sub(judge.census.kept_in_proof);
            position.events = position.events.saturating_sub(deleted);
            let period = Unverified {
                rows: (rows > 0).then_some(rows),
                from_ms: position.from_ms,
                until_ms: now_ms,
            };
            position.add_unverified(LOG_LOST, period);
        } else if rows > 0 {
            position.from_ms = position.from_ms.max(until_ms);
        }
    }
}

/// The period that a run covers.
pub(super) fn period(judge: &Judge<'_>, rows: Option<u64>) -> Unverified {
    let start = judge.start;
    Unverified {
        rows,
        from_ms: start.window.previous_ms.max(start.previous.beginning.1),
        until_ms: start.window.through_ms.max(start.now.time_ms),
    }
}
