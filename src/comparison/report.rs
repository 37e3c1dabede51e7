//! The result of a comparison.

use std::collections::{BTreeMap, HashSet};

use super::decision::{Rules, TableRules};
use super::fingerprints::Fingerprint;
use super::rows::Row;
use super::state::{Reason, RowDecision, State};
use crate::offset::XidRanges;

/// The most ids in a list.
pub(super) const LISTED_IDS: usize = 1_000;

/// The most missing events that are remembered for the next comparison.
const REMEMBERED: usize = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct Report {
    counts: [u64; State::ALL.len()],
    pub(crate) missing_ids: Vec<String>,
    /// Absent events whose key may have a later event in Kafka. Publishing them changes its order.
    pub(crate) overtaken: u64,
    pub(crate) overtaken_ids: Vec<String>,
    /// Those of them that are not published, because their topic is compacted.
    pub(crate) superseded: u64,
    /// Missing events of a compacted topic whose key has several, in an unknown order. A repair leaves
    /// them out, and a forced recovery publishes them.
    pub(crate) unordered: u64,
    pub(crate) unordered_ids: Vec<String>,
    /// Missing events that are later than their key's last record, but have a lower version.
    pub(crate) lower_versions: u64,
    /// Events in Kafka whose rows a failover or restore has removed.
    pub(crate) removed_rows: u64,
    /// A key has missing events in several tables, which are published one after the other.
    pub(crate) has_key_in_several_tables: bool,
    pub(crate) unknown: BTreeMap<Reason, UnknownRows>,
    /// Unknown rows that stop a recovery: their number, and the id of one.
    pub(super) needing_force: BTreeMap<Reason, (u64, String)>,
    /// By selection.
    pub(super) tables_with_published: Vec<bool>,
    pub(super) missing: HashSet<Fingerprint>,
    /// A row is missing that was not known to be.
    pub(super) has_new_missing: bool,
    /// A missing row has the id and key of an older record.
    pub(super) has_reused_id: bool,
    pub(super) tally: Tally,
}

/// What a comparison adds to the results of earlier runs of background verification.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) verified: u64,
    /// Missing rows that an earlier run has counted as verified.
    pub(super) revoked: u64,
    pub(super) unknown: BTreeMap<Reason, u64>,
    /// By selection: the transaction of the newest unknown row that a consumer may lack.
    pub(super) newest_unknown: BTreeMap<usize, u64>,
    pub(super) missing_xids: XidRanges,
}

impl Tally {
    /// Whether the row counts, if it is verified.
    pub(super) fn counts(row: &Row, table: &TableRules, rules: &Rules) -> bool {
        table.is_uncounted(row)
            || (row.order.xid < table.window.settled && rules.is_known_missing(row))
    }

    pub(super) fn add(
        &mut self,
        row: &Row,
        decision: RowDecision,
        table: &TableRules,
        rules: &Rules,
    ) {
        let xid = row.order.xid;
        match (decision.state, decision.reason) {
            (State::Pending, _) => {}
            (State::Missing, _) => {
                self.missing_xids.add((xid, xid + 1));
                let is_old = xid < table.window.below && table.window.from == 0;
                self.revoked += u64::from(is_old && !rules.is_known_missing(row));
            }
            (_, Some(reason)) => {
                if table.window.is_new(xid) {
                    *self.unknown.entry(reason).or_default() += 1;
                }
                if reason != Reason::Compacted {
                    let newest = self.newest_unknown.entry(row.table).or_default();
                    *newest = xid.max(*newest);
                }
            }
            (_, None) => self.verified += u64::from(Self::counts(row, table, rules)),
        }
    }
}

/// The rows that are unknown for one reason.
#[derive(Debug, Default)]
pub(crate) struct UnknownRows {
    pub(crate) count: u64,
    pub(crate) ids: Vec<String>,
}

impl Report {
    pub(crate) fn count(&self, state: State) -> u64 {
        self.counts[state as usize]
    }

    pub(super) fn add_count(&mut self, state: State, rows: u64) {
        self.counts[state as usize] += rows;
    }

    pub(super) fn add(&mut self, row: &Row, id: &str, decision: RowDecision) {
        let list =
            |ids: &mut Vec<String>| ids.extend((ids.len() < LISTED_IDS).then(|| id.to_owned()));
        self.add_count(decision.state, 1);
        let is_missing = decision.state == State::Missing;
        if decision.is_unordered {
            self.unordered += 1;
            list(&mut self.unordered_ids);
        }
        if decision.is_overtaken && (decision.is_superseded || is_missing) {
            self.overtaken += 1;
            self.superseded += u64::from(decision.is_superseded);
            list(&mut self.overtaken_ids);
        }
        if let Some(reason) = decision.reason {
            let rows = self.unknown.entry(reason).or_default();
            rows.count += 1;
            list(&mut rows.ids);
            if decision.needs_force {
                self.needing_force
                    .entry(reason)
                    .or_insert_with(|| (0, id.to_owned()))
                    .0 += 1;
            }
        }
        if !is_missing {
            return;
        }
        list(&mut self.missing_ids);
        self.lower_versions += u64::from(decision.has_lower_version);
        if let Some(record) = row.record().filter(|_| self.missing.len() < REMEMBERED) {
            self.missing.insert(record.fingerprint);
        }
    }
}
