//! How far background verification has come. It is stored with the offset, so that the next process
//! continues where this one has ended. `encoding::position` has the stored format. The few types here
//! that derive `Serialize` are part of that format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::followed_topic::{FollowedTopic, TOPICS_STORED, shrink_to_store};
use super::log_history::LogHistory;
use super::xid_ranges::XidRanges;
use super::{RowScope, thin};
use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};

/// How many outbox rows background verification remembers in order to detect a restore of the
/// server.
const NEWEST_ROWS_KEPT: usize = 6;

/// How long a period that could not be verified stays listed.
const UNVERIFIED_MS: i64 = super::HISTORY_MS;

/// The reason in [`VerifiedPosition::unverified`] for delivered events whose rows a run has not found.
pub(crate) const ROWS_DELETED: &str = "rows_deleted";

/// How far background verification has compared outbox rows with Kafka, and what it has found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VerifiedPosition {
    /// The rows of transactions below this id are *settled*: they have been compared with Kafka, or predate verification.
    pub(crate) below: FullXid,
    /// All rows committed before this time have been compared with Kafka, or predate verification; 0 at first.
    pub(crate) through_ms: i64,
    /// Verification covers the rows committed after this point, which is zero if it covers all rows.
    pub(crate) beginning: XidTime,
    /// The start of the period that is reported as verified. It moves past each unverified period that is no
    /// longer listed.
    pub(crate) from_ms: i64,
    /// No record that verification covers has an earlier timestamp than this, unless a column sets the timestamps.
    pub(crate) started_ms: i64,
    /// Background verification is off, and this position exists only for a one-off check after an
    /// incident that may have lost events.
    pub(crate) is_for_cause: bool,
    /// The number of rows that were found published, dead-lettered or dropped.
    pub(crate) events: u64,
    /// How many of `events` were dead-lettered or dropped. Releases before 0.8.0 have not counted them.
    pub(crate) unpublished_events: u64,
    /// The start time of the Postgres server as of the last run. Another value reveals a restart or a restore.
    pub(crate) server_start_ms: i64,
    /// When release 0.4.0 made its first verification run. Set only until
    /// [`VerifiedPosition::migrate`] has converted the position that it stored.
    pub(crate) legacy_first_run: Option<XidTime>,
    pub(crate) routing: VerifiedRouting,
    /// The OIDs of the tables, partitions and children that the last run has compared, sorted.
    pub(crate) members: Vec<Oid>,
    /// The state of the tables at the last verification run; `None` if nothing is known about the
    /// rows that it finished with.
    pub(crate) baseline: Option<TableBaseline>,
    pub(crate) renewals: Renewals,
    /// Ranges of transaction ids that include the `xmin` of every compared row whose record no
    /// verification run has seen in Kafka.
    pub(crate) unproven: XidRanges,
    /// The newest compared outbox row of each of a few earlier verification runs, oldest first.
    /// They reveal a restore of the server.
    pub(crate) newest_rows: Vec<NewestRow>,
    /// The topics to which existing rows are routed, by name.
    pub(crate) topics: BTreeMap<String, FollowedTopic>,
    pub(crate) missing: Option<MissingEvents>,
    /// The rows and periods that could not be verified, by the label of the reason.
    pub(crate) unverified: BTreeMap<String, UnverifiedPeriod>,
    /// Some of the topics on which the last run has lacked the `Read` ACL.
    pub(crate) unreadable_topics: Vec<String>,
}

/// Checksums of the settings that decide which record a row becomes, as background verification last saw them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct VerifiedRouting {
    pub(crate) properties: u32,
    /// The checksum of the key and value converters; `None` in a position of release 0.4.0.
    pub(crate) converters: Option<u32>,
    /// The checksum of the publication's row filters, if it has any.
    pub(crate) row_filters: Option<u32>,
    /// When the routing properties, the converters or the row filters last changed.
    pub(crate) changed: Option<XidTime>,
}

/// Which rows an update or a table rewrite may have *renewed*: given a newer `xmin` than that of their insert.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Renewals {
    /// A row that verification has not finished with may be the updated version of a row that it
    /// has already compared.
    pub(crate) may_be_unsettled: bool,
    /// A row whose `xmin` is below this id may have been updated or rewritten, so its `xmin` does not date its insert.
    pub(crate) below: FullXid,
    /// Values of the time column up to this one do not date a row, because a migration may have filled them in.
    pub(crate) undated_until_us: Option<i64>,
}

/// The totals of updated and deleted rows of some tables in the server's statistics.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct ChangeCounts {
    pub(crate) updates: u64,
    pub(crate) deletes: u64,
}

/// The row counts and statistics of the outbox tables at one verification run, which let the next
/// run tell new rows from updated ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableBaseline {
    /// The number of rows that have been compared with Kafka, or that predate verification.
    pub(crate) rows: u64,
    /// The total of updated rows in the server's statistics, if the server counts them.
    pub(crate) updates: Option<u64>,
    pub(crate) deletes: Option<u64>,
    /// All updates that the statistics had counted were made by transactions below this id.
    pub(crate) updated_below: FullXid,
    /// Every row that was inserted before this time has been compared with Kafka, or predates verification.
    pub(crate) judged_until_ms: i64,
    /// The latest value of the time column in the rows that verification has finished with; `None`
    /// if that is unknown, or a row has NULL.
    pub(crate) newest_us: Option<i64>,
}

/// The newest row that the verification run at `time_ms` finished with. If the row is unchanged
/// after a restart, the server was not restored to a point before the transaction `xid`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewestRow {
    pub(crate) xid: FullXid,
    pub(crate) checksum: RowChecksum,
    pub(crate) time_ms: i64,
}

/// A hash of a row's first `columns` published columns, which adding a column does not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RowChecksum {
    pub(crate) columns: usize,
    pub(crate) hash: i32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MissingEvents {
    pub(crate) count: u64,
    /// Ranges of transaction ids that include the transaction of every event that is missing from
    /// Kafka.
    pub(crate) xids: XidRanges,
    /// The record fingerprints of some missing events, which stay missing even after their topic's retention
    /// time.
    pub(crate) fingerprints: Vec<u64>,
    /// The topics that were truncated or replaced. In these, an expired tombstone is not accepted
    /// as the reason why a key has no record.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) lost_topics: BTreeSet<String>,
}

/// A period whose rows could not all be verified.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UnverifiedPeriod {
    /// The number of rows that could not be verified; `None` if it is unknown.
    pub(crate) rows: Option<u64>,
    /// The start of the unverified period; 0 if the period includes the oldest rows.
    pub(crate) from_ms: i64,
    pub(crate) until_ms: i64,
}

impl TableBaseline {
    /// The state of the outbox tables that the first verification run starts from if it covers all
    /// rows: no row has been compared yet.
    pub(crate) const OF_NO_ROWS: Self = Self {
        rows: 0,
        updates: None,
        deletes: None,
        updated_below: FullXid::ZERO,
        judged_until_ms: 0,
        newest_us: Some(i64::MIN),
    };

    /// The number of updates between this baseline and `now`; `None` if the statistics are missing or were reset.
    pub(crate) fn updates_until(self, now: Option<ChangeCounts>) -> Option<u64> {
        now?.updates.checked_sub(self.updates?)
    }

    /// The number of deletes between this baseline and `now`; `None` if the statistics are missing or were reset.
    pub(crate) fn deletes_until(self, now: Option<ChangeCounts>) -> Option<u64> {
        now?.deletes.checked_sub(self.deletes?)
    }
}

impl MissingEvents {
    pub(crate) fn add_lost_topics(&mut self, topics: Vec<String>) {
        let room = TOPICS_STORED.saturating_sub(self.lost_topics.len());
        self.lost_topics.extend(topics.into_iter().take(room));
    }
}

impl VerifiedPosition {
    /// Whether the runs since `before` have compared no row and found nothing, so that losing them only repeats
    /// them.
    pub(super) fn only_advances(&self, before: &Self) -> bool {
        let rewound = Self {
            below: before.below,
            through_ms: before.through_ms,
            baseline: before.baseline,
            renewals: before.renewals,
            newest_rows: before.newest_rows.clone(),
            ..self.clone()
        };
        rewound == *before
    }

    pub(crate) fn has_run(&self) -> bool {
        !self.members.is_empty()
    }

    /// When a run last lacked the row of a delivered event, as long as that period is listed.
    pub(super) fn rows_deleted_ms(&self) -> Option<i64> {
        Some(self.unverified.get(ROWS_DELETED)?.until_ms)
    }

    pub(crate) fn missing_events(&self) -> u64 {
        self.missing.as_ref().map_or(0, |missing| missing.count)
    }

    /// Until when each topic that is or was compacted had that policy; `i64::MAX` if the topic still has it.
    pub(crate) fn compacted_until_ms(&self) -> BTreeMap<String, i64> {
        self.topics
            .iter()
            .filter_map(|(name, topic)| Some((name.clone(), topic.compacted_until_ms?)))
            .collect()
    }

    /// Fills in the fields that a verification position stored by release 0.4.0 lacks. That release
    /// compared all rows of `scope`.
    pub(crate) fn migrate(&mut self, scope: RowScope) {
        let Some(began) = self.legacy_first_run.take() else {
            return;
        };
        self.beginning = match scope {
            RowScope::All => XidTime::ZERO,
            RowScope::From(start) => start.min(began),
            RowScope::Unknown => began,
        };
        self.from_ms = self.from_ms.max(self.beginning.time_ms);
        self.renewals.below = self.below;
        for topic in self.topics.values_mut() {
            topic.history = LogHistory::needed_by(self.below);
        }
    }

    /// Moves the position back for a restored server, which uses the transaction ids from `xid` on again.
    pub(crate) fn rewind(&mut self, xid: FullXid) {
        self.below = xid;
        self.beginning.xid = self.beginning.xid.min(xid);
        if let Some(changed) = &mut self.routing.changed {
            changed.xid = changed.xid.min(xid);
        }
        self.renewals.below = self.renewals.below.min(xid);
        self.unproven.truncate(xid);
        self.newest_rows.retain(|row| row.xid < xid);
        for topic in self.topics.values_mut() {
            topic.history.rewind(xid);
        }
    }

    /// Resets the position for another cluster, in which every row has a new transaction id, as after a table
    /// rewrite.
    pub(crate) fn move_to_other_cluster(&mut self) {
        self.rewind(FullXid::ZERO);
        self.members.clear();
        self.renewals.may_be_unsettled = true;
        self.baseline = Some(TableBaseline {
            updates: None,
            deletes: None,
            ..self.baseline.unwrap_or_default()
        });
        if let Some(missing) = &mut self.missing {
            missing.xids = XidRanges::default();
        }
    }

    pub(crate) fn add_newest_row(&mut self, row: NewestRow) {
        self.newest_rows.retain(|older| older.xid < row.xid);
        self.newest_rows.push(row);
        thin(&mut self.newest_rows, NEWEST_ROWS_KEPT, |row| row.time_ms);
    }

    /// Extends the unverified period and the row count that are listed for `reason`.
    pub(crate) fn add_unverified(&mut self, reason: &str, more: UnverifiedPeriod) {
        let empty = UnverifiedPeriod { rows: None, ..more };
        let entry = self.unverified.entry(reason.to_owned()).or_insert(empty);
        entry.rows = more.rows.map(|rows| rows + entry.rows.unwrap_or(0));
        entry.from_ms = entry.from_ms.min(more.from_ms);
        entry.until_ms = entry.until_ms.max(more.until_ms);
    }

    /// Stops listing the unverified period of `reason`, and moves the start of the verified period past its
    /// end.
    pub(crate) fn pass_unverified(&mut self, reason: &str) {
        if let Some(period) = self.unverified.remove(reason) {
            self.from_ms = self.from_ms.max(period.until_ms);
        }
    }

    pub(crate) fn forget_old_unverified(&mut self) {
        let oldest_ms = self.through_ms.saturating_sub(UNVERIFIED_MS);
        let old = self
            .unverified
            .extract_if(.., |_, one| one.until_ms <= oldest_ms);
        self.from_ms = old.fold(self.from_ms, |ms, (_, one)| ms.max(one.until_ms));
    }

    /// A copy of the position without the topics and read positions that do not fit into a stored offset.
    pub(crate) fn to_store(&self) -> Self {
        let mut stored = self.clone();
        shrink_to_store(&mut stored.topics);
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proof_begins_after_a_period_that_is_no_longer_listed() {
        let mut verified = VerifiedPosition::default();
        for (reason, until_ms) in [("old", 5), ("older", 3), ("recent", 20)] {
            let period = UnverifiedPeriod {
                until_ms,
                ..UnverifiedPeriod::default()
            };
            verified.add_unverified(reason, period);
        }
        verified.through_ms = UNVERIFIED_MS + 10;
        verified.forget_old_unverified();
        assert_eq!(Vec::from_iter(verified.unverified.keys()), ["recent"]);
        assert_eq!(verified.from_ms, 5);
        verified.pass_unverified("recent");
        assert_eq!((verified.unverified.len(), verified.from_ms), (0, 20));
    }
}
