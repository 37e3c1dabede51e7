//! Finds the selected rows whose records the topics lack.

use std::collections::HashSet;

use super::decision::{Rules, TableRules};
use super::fingerprints::Fingerprints;
use super::rows::{Routed, Row, RowForm};
use super::{Comparison, SCAN_MARGIN_MS};
use crate::common::error::Failure;

#[derive(Default)]
pub(super) struct RowCounts {
    pub(super) total: u64,
    pub(super) dropped: u64,
    /// The number of selected outbox rows that cannot be turned into a Kafka record, and so have no
    /// topic.
    pub(super) unrouted: u64,
    /// For each compared table, whether any of its selected rows is routed to a record.
    pub(super) tables_with_records: Vec<bool>,
}

/// Counts the selected outbox rows, and returns the fingerprints of their records that are not in
/// Kafka. If there are too many for memory, rows and topics are read once for each range of
/// fingerprints.
pub(super) async fn find_absent(
    comparison: &mut Comparison,
    table_rules: &[TableRules],
    rules: &Rules,
) -> Result<(RowCounts, Fingerprints), Failure> {
    let mut absent = Fingerprints::default();
    let mut next = Some(Fingerprints::default());
    let mut counts = RowCounts::default();
    // A recovery expects absent rows, and would only read them twice.
    let mut form = if rules.is_recovery {
        RowForm::Whole
    } else {
        RowForm::Brief
    };
    while let Some(mut expected) = next {
        counts = RowCounts::default();
        // `None` is the start of the topics.
        let mut from_ms = Some(rules.unmatched_from_ms.unwrap_or(i64::MAX));
        let visit = |row: &Row, _: &str| {
            counts.total += 1;
            match &row.routed {
                Routed::Dropped => counts.dropped += 1,
                Routed::Poison => counts.unrouted += 1,
                Routed::Record(record) => {
                    record.proofs().for_each(|it| expected.add(it));
                    counts.tables_with_records.resize(table_rules.len(), false);
                    counts.tables_with_records[row.table] = true;
                    from_ms = from_ms.min(table_rules[row.table].earliest_record_ms(row));
                }
            }
        };
        if !comparison.identify_rows(form, visit).await? {
            form = RowForm::Whole;
            absent = Fingerprints::default();
            next = Some(Fingerprints::default());
            continue;
        }
        // A recovery must also find the record of a row whose timestamp column was updated.
        comparison.topics.earliest_column_ms =
            (!rules.is_recovery).then(|| comparison.router.earliest_timestamp_ms());
        let from_ms = from_ms.filter(|_| !rules.reads_from_start);
        let from_ms = from_ms.map(|ms| ms.saturating_sub(SCAN_MARGIN_MS));
        #[cfg(feature = "sabotage")]
        let from_ms = crate::common::sabotage::scan_start(from_ms);
        let names = comparison.router.topic_names().to_vec();
        let scan = comparison
            .topics
            .scan(names, from_ms, expected, rules.unmatched_from_ms);
        next = scan.await?.move_unseen_to(&mut absent);
    }
    Ok((counts, absent))
}

/// Whether the last scan must be repeated, because a broker has wrongly called a topic unknown.
pub(super) async fn has_missed_topic(
    comparison: &mut Comparison,
    absent: &Fingerprints,
    tables: &[TableRules],
) -> Result<bool, Failure> {
    let names = comparison.router.topic_names().to_vec();
    if absent.is_empty() || names.iter().all(|name| comparison.topics.exists(name)) {
        return Ok(false);
    }
    let mut needed = HashSet::new();
    comparison
        .for_each_row(|row, _| {
            let record = row.record().filter(|_| !tables[row.table].is_pending(row));
            needed.extend(record.map(|record| record.topic));
        })
        .await?;
    let needed = needed.into_iter().map(|index| names[index].clone());
    let unknown = needed
        .filter(|name| !comparison.topics.exists(name))
        .collect();
    comparison.topics.wait_for_any(unknown).await
}
