//! How far background verification has come. It is stored with the offset, so that the next process
//! continues where this one has ended.
//!
//! A release may hash differently than its predecessor. An anchor then looks changed, which costs one
//! comparison of all rows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The offset is written many times a second, so these bound what it remembers.
const TOPICS_STORED: usize = 32;
const PARTITIONS_STORED: usize = 128;
const RANGES_KEPT: usize = 16;

/// How long something stays listed as not verified.
const UNVERIFIED_MS: i64 = super::HISTORY_MS;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Verified {
    /// The rows of earlier transactions have been compared.
    pub(crate) below: u64,
    /// So have all rows that were committed before this time; 0 if there is no such time yet.
    pub(crate) through_ms: i64,
    /// The end of the last period without proof that `unverified` no longer lists; 0 if there is none.
    pub(crate) from_ms: i64,
    /// The rows that were found published, dead-lettered or dropped.
    pub(crate) events: u64,
    /// None of them was inserted after this time, which an open transaction can put after `through_ms`.
    pub(crate) counted_until_ms: i64,
    /// The start time of the server to which `below` refers.
    pub(crate) server_start_ms: i64,
    /// The `xmax` and time of the first run. The connector is responsible for all later rows.
    pub(crate) began: Option<(u64, i64)>,
    /// A checksum of the properties that turn a row into a record.
    pub(crate) routing: u32,
    /// The `xmax` and time of the first run after these properties had changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rerouted: Option<(u64, i64)>,
    /// The OIDs of the tables, partitions and children to which `below` applies, sorted.
    pub(crate) members: Vec<u32>,
    /// By the OID of a table that has had updates.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) updates: BTreeMap<u32, Updates>,
    /// A row from `below` on may be the new version of an earlier one.
    pub(crate) has_unsettled_changes: bool,
    /// By topic.
    pub(crate) logs: BTreeMap<String, ReadLog>,
    /// For those of them that are or were compacted; `i64::MAX` while they are.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) compacted_until_ms: BTreeMap<String, i64>,
    pub(crate) deletes: DeleteCounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) missing: Option<MissingEvents>,
    /// By the label of its reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) unverified: BTreeMap<String, Unverified>,
}

/// A topic's short id, and how far each of its partitions has been read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadLog(pub(crate) u32, pub(crate) Vec<ReadPartition>);

/// The end offset, and the *anchor*: the offset and checksum of the last record before that end. A log
/// that was truncated and has grown again has another record there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadPartition(pub(crate) i64, pub(crate) Option<(i64, u32)>);

/// When a table's rows were last updated. The server's statistics only count updates, and a crash resets them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Updates {
    pub(crate) counted: Option<u64>,
    /// All of them were made by earlier transactions.
    pub(crate) below: u64,
}

impl Updates {
    /// Whether `below` still holds, now that the statistics have `counted` updates.
    pub(crate) fn is_current(self, counted: Option<u64>) -> bool {
        counted == Some(0) || (counted.is_some() && counted == self.counted)
    }
}

/// What tells deletes of verified rows from other deletes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DeleteCounts {
    /// The rows below [`Verified::below`] that the tables had.
    pub(crate) rows: u64,
    /// The deletes in the server's statistics, if it counts them.
    pub(crate) counted: Option<u64>,
    /// Verified rows that are gone and that the statistics do not count yet, and when the last of them went.
    pub(crate) uncounted: (u64, i64),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MissingEvents {
    pub(crate) count: u64,
    /// These include the transactions of all of them.
    pub(crate) xids: XidRanges,
    /// Of some of them, which stay missing when their topic's retention passes them.
    pub(crate) fingerprints: Vec<u64>,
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
    /// It concerns no rows from before this transaction id and time.
    pub(crate) since: (u64, i64),
}

/// A few ranges that include some transaction ids. Each has its first id and the one after its last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct XidRanges(pub(crate) Vec<(u64, u64)>);

impl XidRanges {
    pub(crate) fn add(&mut self, (from, to): (u64, u64)) {
        let ranges = &mut self.0;
        let at = ranges.partition_point(|range| range.0 <= from);
        ranges.insert(at, (from, to));
        let gap = |ranges: &[(u64, u64)], at: usize| ranges[at].0.saturating_sub(ranges[at - 1].1);
        while let Some(at) = (1..ranges.len()).min_by_key(|at| gap(ranges, *at))
            && (gap(ranges, at) == 0 || ranges.len() > RANGES_KEPT)
        {
            let (_, end) = ranges.remove(at);
            ranges[at - 1].1 = ranges[at - 1].1.max(end);
        }
    }
}

impl Verified {
    /// Extends what is listed for `reason`.
    pub(crate) fn add_unverified(&mut self, reason: &str, more: Unverified) {
        let empty = Unverified { rows: None, ..more };
        let entry = self.unverified.entry(reason.to_owned()).or_insert(empty);
        entry.rows = more.rows.map(|rows| rows + entry.rows.unwrap_or(0));
        entry.from_ms = entry.from_ms.min(more.from_ms);
        entry.until_ms = entry.until_ms.max(more.until_ms);
    }

    pub(crate) fn forget_old_unverified(&mut self) {
        let oldest_ms = self.through_ms.saturating_sub(UNVERIFIED_MS);
        let old = self
            .unverified
            .extract_if(.., |_, one| one.until_ms <= oldest_ms);
        self.from_ms = old.fold(self.from_ms, |ms, (_, one)| ms.max(one.until_ms));
    }

    /// Without the logs that do not fit into an offset.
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
        stored
            .compacted_until_ms
            .retain(|name, _| stored.logs.contains_key(name));
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_ranges_include_every_id() {
        let mut ranges = XidRanges::default();
        let mut rng = fastrand::Rng::with_seed(1);
        for xid in [7, 3, 8, 3, 5] {
            ranges.add((xid, xid + 1));
        }
        assert_eq!(ranges.0, [(3, 4), (5, 6), (7, 9)]);
        let xids = Vec::from_iter((0..500).map(|_| rng.u64(..100_000)));
        xids.iter().for_each(|xid| ranges.add((*xid, xid + 1)));
        assert_eq!(ranges.0.len(), RANGES_KEPT);
        let includes = |xid: &u64| ranges.0.iter().any(|(from, to)| (from..to).contains(&xid));
        assert!(xids.iter().all(includes));
    }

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
    }

    #[test]
    fn many_topics_add_a_few_kilobytes_at_most() {
        let read = ReadPartition(1_000_000_000, Some((999_999_999, u32::MAX)));
        let log = |n| {
            (
                format!("outbox.event.{n}"),
                ReadLog(u32::MAX, vec![read; 12]),
            )
        };
        let verified = Verified {
            logs: (0..500).map(log).collect(),
            ..Verified::default()
        };
        let text = serde_json::to_string(&verified.to_store()).unwrap();
        assert!((3_000..5_000).contains(&text.len()), "{text}");
    }
}
