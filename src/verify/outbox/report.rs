//! The result of a comparison.

use std::collections::BTreeMap;

use super::state::{AbsenceReason, RowDecision, RowState};

/// The most event ids in each list of a report.
pub(super) const LISTED_IDS: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct ComparisonReport {
    counts: [u64; RowState::ALL.len()],
    pub(crate) missing_ids: Vec<String>,
    /// A missing event that cannot be published.
    pub(crate) poison_id: Option<String>,
    /// The number of events that Kafka lacks although it may have a later event of the same key.
    /// Publishing them puts that key's events out of order.
    pub(crate) overtaken: u64,
    pub(crate) overtaken_ids: Vec<String>,
    /// How many absent events are not published, because they could overwrite a later event on a compacted
    /// topic.
    pub(crate) superseded: u64,
    /// The number of missing events that share their key with other missing events, in an unknown order. A
    /// repair leaves them out, and a forced recovery publishes them.
    pub(crate) unordered: u64,
    pub(crate) unordered_ids: Vec<String>,
    /// How many of those a repair has left out, but would publish with `--force`.
    pub(crate) left_out_for_order: u64,
    /// A sequence column that could order those events, if `outbox.sequence.column` named it.
    pub(crate) unnamed_sequence: Option<String>,
    /// A table with rows that need `--force`, whose updates leave transaction ids and commit timestamps no meaning.
    pub(crate) updated_table: Option<String>,
    /// The number of missing events that are later than their key's last Kafka record, but have a
    /// lower value in the version column.
    pub(crate) lower_versions: u64,
    /// Events in Kafka whose rows a failover or restore has removed.
    pub(crate) removed_rows: u64,
    pub(crate) unknown: BTreeMap<AbsenceReason, UnknownRows>,
    /// How many of the unknown rows were delivered before the events that `offsets set` has skipped.
    pub(crate) unknown_before_skip: u64,
    /// The rows that stop a recovery without `--force`, by reason.
    pub(super) needing_force: BTreeMap<AbsenceReason, UnknownRows>,
    /// For each compared table, whether any of its selected rows was found in Kafka.
    pub(super) tables_with_published: Vec<bool>,
    /// A row is missing from Kafka that background verification had not reported.
    pub(super) has_new_missing: bool,
}

/// A group of outbox rows whose records Kafka lacks for the same reason, such as retention, which
/// need not be a loss.
#[derive(Debug, Default)]
pub(crate) struct UnknownRows {
    pub(crate) count: u64,
    pub(crate) ids: Vec<String>,
}

impl ComparisonReport {
    pub(crate) fn count(&self, state: RowState) -> u64 {
        self.counts[state as usize]
    }

    pub(super) fn add_count(&mut self, state: RowState, rows: u64) {
        self.counts[state as usize] += rows;
    }

    pub(super) fn add(&mut self, id: &str, decision: RowDecision) {
        let list =
            |ids: &mut Vec<String>| ids.extend((ids.len() < LISTED_IDS).then(|| id.to_owned()));
        self.add_count(decision.state, 1);
        let is_missing = decision.state == RowState::Missing;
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
            self.unknown_before_skip += u64::from(decision.precedes_skip && !decision.needs_force);
            let rows = self.unknown.entry(reason).or_default();
            rows.count += 1;
            list(&mut rows.ids);
            if decision.needs_force {
                let rows = self.needing_force.entry(reason).or_default();
                rows.count += 1;
                list(&mut rows.ids);
            }
        }
        if !is_missing {
            return;
        }
        list(&mut self.missing_ids);
        self.lower_versions += u64::from(decision.has_lower_version);
    }
}
