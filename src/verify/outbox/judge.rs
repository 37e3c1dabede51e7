//! Gives each selected row a state, and chooses the rows to publish.

use std::collections::HashSet;

use super::Comparison;
use super::absent::{find_absent, has_missed_topic};
use super::bounded::HashRange;
use super::decision::{Evidence, LastEvents, Rules, TableRules};
use super::edited::EditedRows;
use super::evidence::{KeySearch, gather_evidence};
use super::fingerprints::Fingerprints;
use super::key_order::KeyedRows;
use super::report::ComparisonReport;
use super::rows::Row;
use super::state::{RowDecision, RowState};
use crate::common::error::Failure;
use crate::source::Selection;

/// Compares the selected rows of each outbox table with Kafka, and reports how many are published,
/// missing or in another state.
pub(super) async fn compare(
    comparison: &mut Comparison,
    tables: Vec<(Selection, TableRules)>,
    rules: &Rules,
) -> Result<ComparisonReport, Failure> {
    let (selections, tables): (_, Vec<_>) = tables.into_iter().unzip();
    comparison.select(selections);
    let mut report = ComparisonReport::default();
    let (rows, absent) = loop {
        let (rows, absent) = find_absent(comparison, &tables, rules).await?;
        if !has_missed_topic(comparison, &absent, &tables).await? {
            break (rows, absent);
        }
    };
    if rows.unrouted == 0 && absent.is_empty() {
        report.add_count(RowState::Published, rows.total - rows.dropped);
        report.add_count(RowState::Dropped, rows.dropped);
        report.tables_with_published = rows.tables_with_records;
        return Ok(report);
    }
    let mut judge = Judge::new(comparison, &absent, &tables, rules, |_| true).await?;
    report.tables_with_published = judge
        .evidence
        .published
        .iter()
        .map(Option::is_some)
        .collect();
    while judge.next_round(comparison).await? {
        judge.report_round(comparison, &mut report).await?;
    }
    #[cfg(feature = "sabotage")]
    crate::common::sabotage::omit_one(&mut comparison.to_publish);
    Ok(report)
}

/// Decides why outbox rows have no record in Kafka. If their keys have too many records for memory,
/// it does so in several rounds, each for a range of keys.
pub(super) struct Judge<'a> {
    absent: &'a Fingerprints,
    tables: &'a [TableRules],
    rules: &'a Rules,
    edited: EditedRows,
    evidence: Evidence,
    keys: KeySearch,
    round: HashRange,
}

impl<'a> Judge<'a> {
    /// Reads the evidence that may explain why the `absent` records are not in Kafka, for the
    /// selected rows that pass `is_wanted`.
    pub(super) async fn new(
        comparison: &mut Comparison,
        absent: &'a Fingerprints,
        tables: &'a [TableRules],
        rules: &'a Rules,
        is_wanted: impl Fn(&Row) -> bool,
    ) -> Result<Self, Failure> {
        let edited = EditedRows::find(comparison, absent, tables, rules, &is_wanted).await?;
        let (evidence, keys) =
            gather_evidence(comparison, absent, tables, rules, is_wanted).await?;
        Ok(Self {
            absent,
            tables,
            rules,
            edited,
            evidence,
            keys,
            round: HashRange::ALL,
        })
    }

    /// Reads the last records of the next range of keys. Returns `false` if no range is left.
    pub(super) async fn next_round(
        &mut self,
        comparison: &mut Comparison,
    ) -> Result<bool, Failure> {
        let round = self.keys.read_next(comparison, &mut self.evidence).await?;
        self.round = round.unwrap_or(self.round);
        Ok(round.is_some())
    }

    /// Decides the state of an outbox row, such as published or missing; `None` if its key is
    /// outside the range of keys that is being examined.
    pub(super) fn decide(&self, row: &Row) -> Option<RowDecision> {
        let key = row.record().and_then(|record| record.key);
        if !self.round.contains(key.unwrap_or(0)) {
            return None;
        }
        if row.is_published(self.absent) {
            return Some(RowState::Published.into());
        }
        let decision = self.evidence.decide(row, self.tables, self.rules);
        let is_open = decision.state == RowState::Missing || decision.needs_force;
        let edited = self.edited.decision(row).filter(|_| is_open);
        Some(edited.unwrap_or(decision))
    }

    /// Whether the row has no record that Kafka would accept.
    fn is_poison(&self, row: &Row) -> bool {
        let record = row.record();
        record.is_none_or(|record| self.evidence.is_rejected(record))
    }

    async fn report_round(
        &self,
        comparison: &mut Comparison,
        report: &mut ComparisonReport,
    ) -> Result<(), Failure> {
        let last_events = self.find_last_events(comparison).await?;
        let unordered_keys = self.find_unordered_keys(comparison, &last_events).await?;
        let selections = comparison.selections.clone();
        let mut to_publish = HashSet::new();
        let reading = comparison.for_each_row(|row, id| {
            let Some(decision) = self.decide(row) else {
                return;
            };
            let mut decision = last_events.judge(row, decision, self.rules);
            let key = row.record().and_then(|record| record.key);
            if decision.is_to_be_published() && key.is_some_and(|key| unordered_keys.contains(&key))
            {
                decision = Evidence::with_unknown_order(decision, self.rules);
                let columns = &selections[row.table].table.columns;
                if !columns.sequence_is_named && report.unnamed_sequence.is_none() {
                    report.unnamed_sequence.clone_from(&columns.sequence);
                }
                report.left_out_for_order += u64::from(decision.is_superseded);
            }
            if decision.needs_force && self.tables[row.table].activity.has_updates {
                report.updated_table = Some(selections[row.table].table.label.clone());
            }
            report.add(id, decision);
            if decision.state == RowState::Missing && self.is_poison(row) {
                report.poison_id.get_or_insert_with(|| id.to_owned());
            }
            report.has_new_missing |=
                decision.state == RowState::Missing && !self.rules.is_known_missing(row);
            if self.rules.publishes && decision.is_to_be_published() {
                to_publish.insert(row.id);
            }
        });
        reading.await?;
        // A comparison that publishes has only one round.
        comparison.to_publish = to_publish;
        Ok(())
    }

    /// Arranges the rows that would be published, and returns the keys whose order nothing shows.
    async fn find_unordered_keys(
        &self,
        comparison: &mut Comparison,
        last_events: &LastEvents,
    ) -> Result<HashSet<u64>, Failure> {
        if !self.rules.publishes {
            return Ok(HashSet::new());
        }
        let mut to_publish = HashSet::new();
        let mut keyed = KeyedRows::default();
        let reading = comparison.for_each_row(|row, _| {
            if let Some(decision) = self.decide(row)
                && last_events
                    .judge(row, decision, self.rules)
                    .is_to_be_published()
            {
                to_publish.insert(row.id);
                keyed.add(row, self.tables);
            }
        });
        reading.await?;
        comparison.to_publish = to_publish;
        let arranging = keyed.arrange(comparison, last_events.deferred(), self.tables, self.rules);
        Box::pin(arranging).await
    }

    /// Finds each key's last event among the rows that would be published to a compacted topic.
    async fn find_last_events(&self, comparison: &mut Comparison) -> Result<LastEvents, Failure> {
        let mut last = LastEvents::default();
        let key_of = |row: &Row| {
            let key = self.evidence.compacted_key(row)?;
            self.decide(row)?.is_to_be_published().then_some(key)
        };
        if self.rules.publishes && self.evidence.has_compacted_topic() {
            let reading = comparison.for_each_row(|row, _| {
                if let Some(key) = key_of(row) {
                    last.propose(key, row, self.tables);
                }
            });
            reading.await?;
        }
        if last.has_key_with_several_rows() {
            let reading = comparison.for_each_row(|row, _| {
                if let Some(key) = key_of(row) {
                    last.confirm(key, row, self.tables);
                }
            });
            reading.await?;
        }
        Ok(last)
    }
}
