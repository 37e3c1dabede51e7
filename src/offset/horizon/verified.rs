//! How far background verification has come. It is stored with the offset, so that the next process
//! continues where this one has ended.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::log_history::LogHistory;
use super::xid_ranges::XidRanges;
use super::{Scope, thin};

/// The offset is written many times a second, so these bound what it remembers.
const TOPICS_STORED: usize = 32;
const PARTITIONS_STORED: usize = 128;
const FURTHER_TOPICS_STORED: usize = 32;
const NEWEST_ROWS_KEPT: usize = 6;

/// How long something stays listed as not verified.
const UNVERIFIED_MS: i64 = super::HISTORY_MS;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Verified {
    /// The rows of earlier transactions have been compared, or precede the proof.
    pub(crate) below: u64,
    /// So have all rows that were committed before this time; 0 if there is no such time yet.
    pub(crate) through_ms: i64,
    /// The transaction id and time at which the proof begins; zeros if it covers all rows.
    pub(crate) beginning: (u64, i64),
    /// The later of that time and the end of the last period without proof that `unverified` no longer lists.
    pub(crate) from_ms: i64,
    /// No record of the proof has an earlier timestamp, unless a column sets it.
    pub(crate) started_ms: i64,
    /// Verification is off, and this is the position of a comparison for a cause of loss.
    pub(crate) is_for_cause: bool,
    /// The rows that were found published, dead-lettered or dropped.
    pub(crate) events: u64,
    /// The start time of the server to which `below` refers.
    pub(crate) server_start_ms: i64,
    /// Only in an offset of 0.4.0: the `xmax` and time of the first run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) began: Option<(u64, i64)>,
    /// Checksums of the properties that turn a row into a record.
    pub(crate) routing: u32,
    pub(crate) converters: Option<u32>,
    /// The same for the publication's row filters, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) row_filters: Option<u32>,
    /// The `xmax` and time at which they last changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rerouted: Option<(u64, i64)>,
    /// The OIDs of the tables, partitions and children that the last run has compared, sorted.
    pub(crate) members: Vec<u32>,
    /// `None` if nothing is known of the rows below `below`.
    pub(crate) baseline: Option<Baseline>,
    /// A row from `below` on may be the new version of an earlier one.
    pub(crate) has_unsettled_changes: bool,
    /// So may a row below this transaction, whose `xmin` then does not date it.
    pub(crate) renewed_below: u64,
    /// A migration may have put values up to this one into the time column of older rows.
    pub(crate) undated_until_us: Option<i64>,
    /// These include the transactions of all settled rows of the proof whose record no run has seen.
    #[serde(skip_serializing_if = "XidRanges::is_empty")]
    pub(crate) unproven: XidRanges,
    /// The newest settled rows of some runs, oldest first.
    pub(crate) newest_rows: Vec<NewestRow>,
    /// By topic. A release that does not know `histories` must still be able to read `logs`.
    pub(crate) logs: BTreeMap<String, ReadLog>,
    pub(crate) histories: BTreeMap<String, LogHistory>,
    /// Only in an offset: the short ids of topics with records, whose read positions do not fit into it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) further_topics: BTreeMap<String, (u32, LogHistory)>,
    /// For those of them that are or were compacted; `i64::MAX` while they are.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) compacted_until_ms: BTreeMap<String, i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) missing: Option<MissingEvents>,
    /// By the label of its reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) unverified: BTreeMap<String, Unverified>,
    /// Some of the topics on which the last run has lacked the `Read` ACL.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unreadable_topics: Vec<String>,
}

/// A topic's short id, and how far each of its partitions has been read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadLog(pub(crate) u32, pub(crate) Vec<ReadPartition>);

/// The end offset, and the *anchor*: the offset and checksum of the last record before that end. A log
/// that was truncated and has grown again has another record there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadPartition(pub(crate) i64, pub(crate) Option<(i64, u32)>);

/// The tables as a run has found them, which lets the next run tell new rows from updated ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Baseline {
    /// The rows that have a verdict, or precede the proof.
    pub(crate) rows: u64,
    /// The updates and deletes in the server's statistics, if it counts them.
    pub(crate) updates: Option<u64>,
    pub(crate) deletes: Option<u64>,
    /// No transaction from this one on has made one of those updates.
    pub(crate) updated_below: u64,
    /// Every row that was inserted before this time is among them.
    pub(crate) judged_until_ms: i64,
    /// No time column of those rows has a later value, and none is NULL.
    pub(crate) newest_us: Option<i64>,
}

/// A row of the transaction `xid`, with a checksum of its first columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, usize, i32, i64)", into = "(u64, usize, i32, i64)")]
pub(crate) struct NewestRow {
    pub(crate) xid: u64,
    pub(crate) columns: usize,
    pub(crate) checksum: i32,
    pub(crate) time_ms: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MissingEvents {
    pub(crate) count: u64,
    /// These include the transactions of all of them.
    pub(crate) xids: XidRanges,
    /// Of some of them, which stay missing when their topic's retention passes them.
    pub(crate) fingerprints: Vec<u64>,
    /// The topics that have lost records, so that an absent key need not have had a tombstone.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) lost_topics: BTreeSet<String>,
}

/// Rows or a period without proof.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Unverified {
    /// `None` if their number is unknown.
    pub(crate) rows: Option<u64>,
    /// 0 is the beginning.
    pub(crate) from_ms: i64,
    pub(crate) until_ms: i64,
}

/// A cause that may have lost events, and that no comparison has cleared yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenCause {
    pub(crate) text: String,
    /// The `schema.table` of some of the tables that the publication has lacked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tables: Vec<String>,
    /// It concerns no rows from before this transaction id and time.
    pub(crate) since: (u64, i64),
}

impl From<(u64, usize, i32, i64)> for NewestRow {
    fn from((xid, columns, checksum, time_ms): (u64, usize, i32, i64)) -> Self {
        Self {
            xid,
            columns,
            checksum,
            time_ms,
        }
    }
}

impl From<NewestRow> for (u64, usize, i32, i64) {
    fn from(row: NewestRow) -> Self {
        (row.xid, row.columns, row.checksum, row.time_ms)
    }
}

impl Baseline {
    /// Before the first run of a proof that covers all rows.
    pub(crate) const OF_NO_ROWS: Self = Self {
        rows: 0,
        updates: None,
        deletes: None,
        updated_below: 0,
        judged_until_ms: 0,
        newest_us: Some(i64::MIN),
    };

    /// The updates and deletes since, given the totals of now. `None` if the statistics were reset meanwhile.
    pub(crate) fn changes_until(self, now: Option<(u64, u64)>) -> (Option<u64>, Option<u64>) {
        let Some((updates, deletes)) = now else {
            return (None, None);
        };
        let updates = self.updates.and_then(|then| updates.checked_sub(then));
        let deletes = self.deletes.and_then(|then| deletes.checked_sub(then));
        (updates, deletes)
    }
}

impl MissingEvents {
    pub(crate) fn add_lost_topics(&mut self, topics: Vec<String>) {
        let room = TOPICS_STORED.saturating_sub(self.lost_topics.len());
        self.lost_topics.extend(topics.into_iter().take(room));
    }
}

impl Verified {
    pub(crate) fn has_run(&self) -> bool {
        !self.members.is_empty()
    }

    pub(crate) fn missing_events(&self) -> u64 {
        self.missing.as_ref().map_or(0, |missing| missing.count)
    }

    /// Gives a position of 0.4.0, which compared all rows of `scope`, what it lacks.
    pub(crate) fn migrate(&mut self, scope: Scope) {
        let Some(began) = self.began.take() else {
            return;
        };
        self.beginning = match scope {
            Scope::All => (0, 0),
            Scope::From(xid, ms) => (xid, ms).min(began),
            Scope::Unknown => began,
        };
        self.from_ms = self.from_ms.max(self.beginning.1);
        self.renewed_below = self.below;
        let history = |name: &String| (name.clone(), LogHistory::needed_by(self.below));
        self.histories = self.logs.keys().map(history).collect();
    }

    /// The server was restored, and uses the transaction ids from `xid` on again.
    pub(crate) fn rewind(&mut self, xid: u64) {
        self.below = xid;
        self.beginning.0 = self.beginning.0.min(xid);
        self.rerouted = self.rerouted.map(|(below, ms)| (below.min(xid), ms));
        self.renewed_below = self.renewed_below.min(xid);
        self.unproven.truncate(xid);
        self.newest_rows.retain(|row| row.xid < xid);
        let further = self.further_topics.values_mut().map(|(_, history)| history);
        for history in self.histories.values_mut().chain(further) {
            history.rewind(xid);
        }
    }

    /// In another cluster, every row has a new transaction id, as after a rewrite.
    pub(crate) fn move_to_other_cluster(&mut self) {
        self.rewind(0);
        self.members.clear();
        self.has_unsettled_changes = true;
        self.baseline = Some(Baseline {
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

    /// Extends what is listed for `reason`.
    pub(crate) fn add_unverified(&mut self, reason: &str, more: Unverified) {
        let empty = Unverified { rows: None, ..more };
        let entry = self.unverified.entry(reason.to_owned()).or_insert(empty);
        entry.rows = more.rows.map(|rows| rows + entry.rows.unwrap_or(0));
        entry.from_ms = entry.from_ms.min(more.from_ms);
        entry.until_ms = entry.until_ms.max(more.until_ms);
    }

    /// Stops listing a reason, and claims no proof for its period.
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

    /// Without the read positions that do not fit into an offset.
    pub(crate) fn to_store(&self) -> Self {
        let mut stored = self.clone();
        let mut topics = 0;
        let mut partitions = 0;
        stored.logs.retain(|_, ReadLog(_, read)| {
            let fits = topics < TOPICS_STORED && partitions + read.len() <= PARTITIONS_STORED;
            if fits {
                topics += 1;
                partitions += read.len();
            }
            fits
        });
        let logs = &stored.logs;
        let left_out = self.logs.iter().filter(|it| !logs.contains_key(it.0));
        let further = left_out.filter_map(|(name, ReadLog(id, read))| {
            let mut history = self.histories.get(name)?.clone();
            history.forget_offsets(false);
            let has_records = read.iter().map(|it| it.0).sum::<i64>() > history.log_starts;
            has_records.then(|| (name.clone(), (*id, history)))
        });
        stored
            .further_topics
            .extend(further.take(FURTHER_TOPICS_STORED));
        let further = &stored.further_topics;
        stored
            .compacted_until_ms
            .retain(|name, _| logs.contains_key(name) || further.contains_key(name));
        let histories = self
            .histories
            .iter()
            .filter(|(name, _)| logs.contains_key(*name));
        stored.histories = histories
            .map(|(name, one)| (name.clone(), one.to_store()))
            .collect();
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proof_begins_after_a_period_that_is_no_longer_listed() {
        let mut verified = Verified::default();
        for (reason, until_ms) in [("old", 5), ("older", 3), ("recent", 20)] {
            let period = Unverified {
                until_ms,
                ..Unverified::default()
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

    #[test]
    fn many_topics_add_a_few_kilobytes_at_most() {
        let read = ReadPartition(1_000_000_000, Some((999_999_999, u32::MAX)));
        let names = || (0..500).map(|n| format!("outbox.event.{n}"));
        let log = ReadLog(u32::MAX, vec![read; 12]);
        let verified = Verified {
            logs: names().map(|name| (name, log.clone())).collect(),
            histories: names()
                .map(|name| (name, LogHistory::needed_by(1 << 40)))
                .collect(),
            ..Verified::default()
        };
        let stored = verified.to_store();
        let text = serde_json::to_string(&stored).unwrap();
        assert!((7_000..9_800).contains(&text.len()), "{text}");
        assert_eq!((stored.logs.len(), stored.further_topics.len()), (10, 32));
        assert_eq!(stored.to_store(), stored);
        assert_eq!(serde_json::from_str::<Verified>(&text).unwrap(), stored);
    }

    #[test]
    fn a_position_of_0_4_0_begins_with_the_scope_of_its_connector() {
        let text = r#"{"below":90,"events":7,"began":[50,5000],"members":[1],"deletes":{"rows":7},
            "logs":{"t":[3,[[7,[6,1]]]]},"missing":{"count":1,"xids":[[60,61]],"fingerprints":[8]}}"#;
        for (scope, beginning) in [
            (Scope::All, (0, 0)),
            (Scope::From(40, 4_000), (40, 4_000)),
            (Scope::Unknown, (50, 5_000)),
        ] {
            let mut position: Verified = serde_json::from_str(text).unwrap();
            position.migrate(scope);
            assert_eq!(
                (position.beginning, position.from_ms),
                (beginning, beginning.1)
            );
            assert_eq!(
                (position.below, position.events, position.missing_events()),
                (90, 7, 1)
            );
            assert_eq!(position.histories["t"].needed_by, 90);
        }
    }
}
