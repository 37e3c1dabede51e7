//! Finds delivered rows that an update, a migration or another converter has changed since.
//!
//! The record of an unsent row, or of one without a UUID, must have the row's key and value, so such rows look absent.
//! But a record with the same id and key may also be another table's, or be from before a sequence restarted.
//!
//! Unless history has forked, such a record may be the row's. If the times do not prove that, a recovery needs
//! `--force`. A verification calls the row unknown, unless the record precedes it. It does so too for a row that
//! may have been updated, and whose id has a record with another topic or key. But if a marker calls the row unsent,
//! the application has reused it, so a verification calls it missing.

use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::quality::FixedState;
use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;

use super::CLOCK_SKEW_MS;
use super::Comparison;
use super::bounded::{HashFilter, HashRange, RangeMap, RowSet};
use super::decision::{Rules, TableRules};
use super::fingerprints::Fingerprints;
use super::rows::{Row, id_and_key};
use super::state::{AbsenceReason, RowDecision, RowState};
use crate::common::error::Failure;

/// The most records that one reading of the topics collects: 18 MB.
const RECORDS_AT_ONCE: usize = 900_000;

/// The rows without a matching record that may have been published with other content, and changed since.
#[derive(Default)]
pub(super) struct EditedRows {
    by_decision: Vec<(RowDecision, RowSet)>,
}

/// What a record must share with a row to count as an earlier version of the row's event.
#[derive(Clone, Copy)]
enum Shared {
    IdAndKey,
    Id,
}

impl EditedRows {
    /// Finds the outbox rows that may have been edited since they were published: their expected
    /// record is in `absent`, but Kafka has one with the same event id and other content. Only rows
    /// that pass `is_wanted` are examined.
    pub(super) async fn find(
        comparison: &mut Comparison,
        absent: &Fingerprints,
        tables: &[TableRules],
        rules: &Rules,
        is_wanted: impl Fn(&Row) -> bool,
    ) -> Result<Self, Failure> {
        let mut edited = Self::default();
        let has_markers = comparison
            .tables
            .iter()
            .any(|table| table.unsent_condition.is_some());
        let has_only_uuids = comparison
            .tables
            .iter()
            .all(|table| table.columns.has_uuid_ids());
        let ids_suffice = has_only_uuids && !(has_markers && rules.is_recovery);
        if ids_suffice || (rules.is_recovery && !rules.ids_are_stable) {
            return Ok(edited);
        }
        let is_open = |row: &Row| {
            let is_reused = has_markers && !row.order.is_sent && !rules.is_recovery;
            is_wanted(row)
                && !row.is_published(absent)
                && !rules.is_known_missing(row)
                && !is_reused
        };
        let is_only_table = comparison.tables.len() == 1;
        let has_dates = comparison.topics.dates_records();
        let clock_lag_ms = comparison.topics.clock_lag_ms;
        let may_be_of = |row: &Row, record_ms: i64| {
            let record_ms = has_dates.then_some(record_ms.saturating_add(clock_lag_ms));
            tables[row.table].may_have_record_from(&row.order, record_ms)
        };
        let search =
            Shared::IdAndKey.search(comparison, absent.len(), is_open, |row, record_ms| {
                let decision = if rules.is_recovery {
                    let record_ms = has_dates.then_some(record_ms);
                    decide_for_recovery(row, &tables[row.table], record_ms, is_only_table, rules)
                } else {
                    may_be_of(row, record_ms).then(|| AbsenceReason::MayBeEdited.into())
                };
                if let Some(decision) = decision {
                    edited.insert(row, decision);
                }
            });
        search.await?;
        // Only the second reading confirms a loss.
        if rules.reads_from_start && is_only_table {
            let may_be_rerouted = |row: &Row| {
                is_open(row)
                    && !tables[row.table].has_original_xid(&row.order)
                    && edited.decision(row).is_none()
            };
            let mut rerouted = RowSet::default();
            let search = Shared::Id.search(
                comparison,
                absent.len(),
                may_be_rerouted,
                |row, record_ms| {
                    if may_be_of(row, record_ms) {
                        rerouted.insert(row.id);
                    }
                },
            );
            search.await?;
            edited
                .by_decision
                .push((AbsenceReason::Rerouted.into(), rerouted));
        }
        Ok(edited)
    }

    /// The decision for a row that may have been changed since it was published. It replaces a decision that
    /// the row is missing or needs `--force`.
    pub(super) fn decision(&self, row: &Row) -> Option<RowDecision> {
        let found = self
            .by_decision
            .iter()
            .find(|(_, rows)| rows.contains(row.id));
        found.map(|(decision, _)| *decision)
    }

    fn insert(&mut self, row: &Row, decision: RowDecision) {
        let known = self.by_decision.iter().position(|it| it.0 == decision);
        let index = known.unwrap_or_else(|| {
            self.by_decision.push((decision, RowSet::default()));
            self.by_decision.len() - 1
        });
        self.by_decision[index].1.insert(row.id);
    }
}

impl Shared {
    /// Visits each candidate row that shares its id, or its id and key, with a record, and passes the newest
    /// such timestamp. If there are too many records for memory, rows and topics are read once for each range
    /// of hashes.
    async fn search(
        self,
        comparison: &mut Comparison,
        most_candidates: usize,
        is_candidate: impl Fn(&Row) -> bool,
        mut visit: impl FnMut(&Row, i64),
    ) -> Result<(), Failure> {
        let hash_of = |row: &Row, id: &str| self.of_row(row, id).filter(|_| is_candidate(row));
        let mut wanted = HashFilter::for_count(most_candidates);
        let mut next = None;
        let reading = comparison.for_each_row(|row, id| {
            if let Some(hash) = hash_of(row, id) {
                wanted.insert(hash);
                next = Some(HashRange::ALL);
            }
        });
        reading.await?;
        let wanted = Arc::new(wanted);
        while let Some(range) = next {
            let topics = comparison.router.topic_names().to_vec();
            let from_ms = comparison.topics.last_start_ms;
            let newest_ms = RangeMap::<i64>::new(range, RECORDS_AT_ONCE);
            let wanted = Arc::clone(&wanted);
            let reading = comparison.topics.read(
                topics,
                from_ms,
                newest_ms,
                move |newest_ms, record, id, _| {
                    let hash = self.of_record(record, id);
                    if wanted.may_contain(hash)
                        && let Some(ms) = newest_ms.entry(hash)
                    {
                        *ms = record.timestamp().to_millis().unwrap_or(i64::MAX).max(*ms);
                    }
                },
            );
            let newest_ms = reading.await?;
            next = newest_ms.range.next();
            if newest_ms.entries.is_empty() {
                continue;
            }
            let reading = comparison.for_each_row(|row, id| {
                if let Some(ms) = hash_of(row, id).and_then(|hash| newest_ms.entries.get(&hash)) {
                    visit(row, *ms);
                }
            });
            reading.await?;
        }
        Ok(())
    }

    fn of_row(self, row: &Row, id: &str) -> Option<u64> {
        match self {
            Self::IdAndKey => row.record()?.id_and_key,
            Self::Id => row.record()?.is_found_by_content().then(|| hash_of_id(id)),
        }
    }

    fn of_record(self, record: &BorrowedMessage<'_>, id: &str) -> u64 {
        match self {
            Self::IdAndKey => id_and_key(record.topic(), id, record.key()),
            Self::Id => hash_of_id(id),
        }
    }
}

fn hash_of_id(id: &str) -> u64 {
    FixedState::default().hash_one(id)
}

/// What a recovery does with a row whose id and key have a record with another value, written at `record_ms`
/// if that is known. `None` ignores the record, as when it is much older than a new row.
fn decide_for_recovery(
    row: &Row,
    table: &TableRules,
    record_ms: Option<i64>,
    is_only_table: bool,
    rules: &Rules,
) -> Option<RowDecision> {
    let inserted_ms = table.inserted_ms(&row.order);
    let times = inserted_ms.filter(|_| !table.time_is_local).zip(record_ms);
    if let Some((inserted_ms, record_ms)) = times {
        let witness_ms = table.gap.witness.as_ref().map(|witness| {
            let row_ms = witness.row_time_us.map(|us| us.div_euclid(1_000));
            row_ms.map_or(witness.commit_ms, |ms| ms.max(witness.commit_ms))
        });
        let is_new = Some(inserted_ms) > witness_ms;
        if is_new && inserted_ms > record_ms.saturating_add(CLOCK_SKEW_MS) {
            return None;
        }
        if !is_new && inserted_ms <= record_ms && is_only_table {
            return Some(RowState::Published.into());
        }
    }
    (!rules.force).then(|| RowDecision::needing_force(AbsenceReason::MayBeEdited))
}
