//! Finds the rows that `walpost resend` names, and decides whether they may be published again.
//!
//! Keys and topics are those of the routed records. Kafka is read from the time of the oldest named row on, in all
//! partitions: a key's later event is in another one if the topic has grown or the partitioner has changed.
//!
//! Nothing is published if an id has no row within the publication's row filter, or several; if an event is
//! pending, dropped by a transform, dead-lettered, blocked by a dead letter, or poison; or if the slot has a gap.
//! For a compacted topic, the same holds if the connector runs, two ids share a key, or the key provably has a
//! later record.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;

use uuid::Uuid;

use super::absent::has_missed_topic;
use super::computed::read_bound;
use super::decision::{Evidence, Precedence, Rules, TableRules};
use super::evidence::gather_evidence;
use super::fingerprints::Fingerprints;
use super::rows::{Routed, Row, RowForm, TableRow};
use super::{Comparison, RowState, SCAN_MARGIN_MS, blocked_aggregates, no_table};
use crate::common::error::Failure;
use crate::offset::Horizon;
use crate::records::Item;
use crate::source::{Condition, RowId};
use crate::verify::outbox::PendingRows;

/// Why an event must not be resent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    NoRow,
    SeveralRows,
    Dropped,
    DeadLettered,
    Blocked,
    Poison,
    /// Another named event has its key on a compacted topic.
    SharedKey,
    /// A later event is its key's last record on a compacted topic.
    Superseded,
    /// The connector has yet to deliver it.
    Pending,
}

#[derive(Debug, Default)]
pub(crate) struct ResendPlan {
    pub(crate) events: u64,
    pub(crate) refused: Vec<(Refusal, String)>,
    /// The events that Kafka lacks, and whose transaction ids do not show that the stream has passed them.
    pub(crate) maybe_pending: Vec<String>,
    /// The events whose keys may have a later event in Kafka.
    pub(crate) overtaken: Vec<String>,
    /// A topic of the events that is compacted, or whose settings cannot be read.
    pub(crate) compacted_topic: Option<String>,
}

/// Selects the rows with these ids for [`Comparison::into_rows_to_publish`], which the caller may use only
/// if none is refused.
pub(crate) async fn plan_resend(
    comparison: &mut Comparison,
    ids: &[String],
    horizon: &Horizon,
    pending: &PendingRows,
) -> Result<ResendPlan, Failure> {
    let mut plan = ResendPlan::default();
    let rows = read_rows(comparison, ids, &mut plan).await?;
    if !plan.refused.is_empty() {
        return Ok(plan);
    }
    let mut tables = Vec::new();
    for table in comparison.tables.clone() {
        let mut rules = TableRules::for_verification(comparison, &table, horizon).await?;
        rules.scans_once = true;
        tables.push(rules);
    }
    let (absent, evidence) = read_topics(comparison, &rows, &tables, pending).await?;
    let records_read = comparison.topics.progress.load(Relaxed);
    tracing::debug!(records_read, "searched the topics of the named events");
    let blocked = blocked_rows(comparison).await?;
    let mut rows_of_key: HashMap<u64, usize> = HashMap::new();
    for (row, _) in &rows {
        if let Some((key, record)) = evidence.compacted_key(row).zip(row.record()) {
            *rows_of_key.entry(key).or_default() += 1;
            plan.compacted_topic = Some(comparison.router.topic_names()[record.topic].clone());
        }
    }
    for (row, id) in &rows {
        let order = key_order(row, &evidence, &tables);
        let compacted_key = evidence.compacted_key(row);
        let refusal = match &row.routed {
            Routed::Dropped => Some(Refusal::Dropped),
            _ if has_pending_letter(row, &evidence, &tables) => Some(Refusal::DeadLettered),
            _ if blocked.contains(&row.id) => Some(Refusal::Blocked),
            Routed::Poison => Some(Refusal::Poison),
            Routed::Record(record) if evidence.is_rejected(record) => Some(Refusal::Poison),
            _ if compacted_key.is_some_and(|key| rows_of_key[&key] > 1) => Some(Refusal::SharedKey),
            _ if compacted_key.is_some() && order.is_lt() => Some(Refusal::Superseded),
            Routed::Record(_) => None,
        };
        if let Some(refusal) = refusal {
            plan.refused.push((refusal, id.clone()));
            continue;
        }
        if pending.contains(row) && !row.is_published(&absent) {
            plan.maybe_pending.push(id.clone());
        }
        if order.is_le() {
            plan.overtaken.push(id.clone());
        }
        plan.events += 1;
        comparison.to_publish.insert(row.id);
    }
    Ok(plan)
}

/// The named rows with their event ids. Refuses each id that does not name exactly one row.
async fn read_rows(
    comparison: &mut Comparison,
    ids: &[String],
    plan: &mut ResendPlan,
) -> Result<Vec<(Row, String)>, Failure> {
    if comparison.tables.is_empty() {
        return Err(no_table());
    }
    let selections = comparison.in_every_table(&Condition::IdIn(ids.to_vec()));
    comparison.select(selections.clone());
    let mut rows = Vec::new();
    let mut counts: HashMap<String, usize> = HashMap::new();
    let reading = comparison
        .router
        .route(&selections, RowForm::Whole, |row, id, column| {
            let stored = String::from_utf8_lossy(column.unwrap_or(id.as_bytes()));
            *counts.entry(canonical(&stored)).or_default() += 1;
            rows.push((row.clone(), id.to_owned()));
        });
    reading.await?;
    for id in ids {
        match counts.get(&canonical(id)) {
            None => plan.refused.push((Refusal::NoRow, id.clone())),
            Some(1) => {}
            Some(_) => plan.refused.push((Refusal::SeveralRows, id.clone())),
        }
    }
    Ok(rows)
}

/// An id without what Postgres ignores in a comparison: the spelling of a UUID, and the padding of `char(n)`.
fn canonical(id: &str) -> String {
    let id = id.trim_end_matches(' ');
    Uuid::try_parse(id).map_or_else(|_| id.to_owned(), |uuid| uuid.to_string())
}

/// Which records of the `pending` rows Kafka lacks, and the evidence about the topics and keys of all `rows`.
async fn read_topics(
    comparison: &mut Comparison,
    rows: &[(Row, String)],
    tables: &[TableRules],
    pending: &PendingRows,
) -> Result<(Fingerprints, Evidence), Failure> {
    let rows: Vec<&Row> = rows.iter().map(|(row, _)| row).collect();
    let all = fingerprints(&rows);
    let names = comparison.router.topic_names().to_vec();
    loop {
        comparison.topics.find_partitions(&names).await?;
        if !has_missed_topic(comparison, &all, tables).await? {
            break;
        }
    }
    // An event that the stream has passed is resent whether Kafka has it or not, so it needs no search.
    let mut maybe_pending = rows.clone();
    maybe_pending.retain(|row| pending.contains(row));
    let mut absent = fingerprints(&maybe_pending);
    if !absent.is_empty() {
        let from_ms = scan_start_ms(&maybe_pending, tables);
        comparison.topics.earliest_column_ms = Some(comparison.router.earliest_timestamp_ms());
        absent = comparison
            .topics
            .find_absent(names, from_ms, absent)
            .await?;
    }
    // The search for the keys starts there.
    comparison.topics.last_start_ms = scan_start_ms(&rows, tables);
    let rules = Rules {
        publishes: true,
        ..Rules::default()
    };
    let (mut evidence, mut keys) =
        gather_evidence(comparison, &all, tables, &rules, |_| true).await?;
    // A comparison that publishes reads all keys in one round.
    keys.read_next(comparison, &mut evidence).await?;
    Ok((absent, evidence))
}

fn fingerprints(rows: &[&Row]) -> Fingerprints {
    let mut fingerprints = Fingerprints::default();
    for record in rows.iter().filter_map(|row| row.record()) {
        for fingerprint in record.proofs() {
            fingerprints.add(fingerprint);
        }
    }
    fingerprints.sort();
    fingerprints
}

/// A time before all records of `rows`. `None` is the start of the topics.
fn scan_start_ms(rows: &[&Row], tables: &[TableRules]) -> Option<i64> {
    rows.iter()
        .filter(|row| row.record().is_some())
        .map(|row| tables[row.table].earliest_record_ms(row))
        .min()
        .flatten()
        .map(|ms| ms.saturating_sub(SCAN_MARGIN_MS))
}

/// The selected rows whose aggregates wait behind a pending dead-letter record.
async fn blocked_rows(comparison: &mut Comparison) -> Result<HashSet<RowId>, Failure> {
    let connector = &comparison.connector;
    let aggregates = blocked_aggregates(connector).await?;
    let mut blocked = HashSet::new();
    if aggregates.is_empty() {
        return Ok(blocked);
    }
    let session = &comparison.router.session;
    let reader = &mut comparison.router.reader;
    reader.select(&comparison.selections);
    let reading = read_bound(reader, session, connector, |builder, change, details| {
        let aggregate = builder.subject(&Item::Change(*change)).aggregate;
        if aggregate.is_some_and(|aggregate| aggregates.contains(&aggregate)) {
            blocked.insert(details.id);
        }
    });
    reading.await?;
    Ok(blocked)
}

fn has_pending_letter(row: &Row, evidence: &Evidence, tables: &[TableRules]) -> bool {
    let mut letters = evidence.letters.get(&row.letter_key).into_iter().flatten();
    letters.any(|letter| {
        letter.state == RowState::DeadLettered && letter.may_be_of(row, &tables[row.table])
    })
}

/// `Greater` if the row is its key's newest event in Kafka, `Less` if it precedes one, and `Equal` if that is unknown.
fn key_order(row: &Row, evidence: &Evidence, tables: &[TableRules]) -> Ordering {
    let own = row.in_table();
    let identity = |it: &TableRow| (it.table, it.order.xid, it.order.place.tid, it.order.time_us);
    let compare_with = |other: TableRow| {
        if identity(&own) == identity(&other) {
            Ordering::Greater
        } else {
            Precedence::of(tables, &own, &other).known()
        }
    };
    let key = row.record().and_then(|record| record.key);
    let lasts = key.and_then(|key| evidence.last_records.get(&key));
    lasts
        .into_iter()
        .flatten()
        .map(|last| last.row.map_or(Ordering::Equal, compare_with))
        .min()
        .unwrap_or(Ordering::Greater)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_padding_and_the_spelling_of_a_uuid_are_ignored() {
        assert_eq!(canonical("E-1  "), "E-1");
        assert_eq!(
            canonical("7B1C0E523A414C6E9D105F2A8E4B6C01"),
            "7b1c0e52-3a41-4c6e-9d10-5f2a8e4b6c01"
        );
    }
}
