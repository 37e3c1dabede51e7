//! The rows whose records a search has not found, and the evidence that may explain each absence.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::quality::FixedState;
use rdkafka::Message as _;

use super::absence::{KeyRecord, LogFacts, Outcome, Related};
use super::logs::Follower;
use super::row_class::{RowClass, RowFacts};
use super::search::Search;
use super::snapshot::{Part, Snapshot};
use super::tally::Tally;
use crate::common::error::{Class, Failure};
use crate::common::xid::FullXid;
use crate::source::{Condition, Selection};
use crate::verify::outbox::bounded::{HashRange, RangeMap};
use crate::verify::outbox::decision::{Evidence, Rules, TableRules, Topic};
use crate::verify::outbox::evidence::with_rows;
use crate::verify::outbox::fingerprints::{Fingerprint, Fingerprints};
use crate::verify::outbox::rows::{RoutedRecord, Row, topic_and_key};
use crate::verify::outbox::{AbsenceReason, RowState, SCAN_MARGIN_MS, letters};

/// The most record keys for which verification remembers a tombstone (9 MB). At this limit, it
/// assumes that any key may have a tombstone.
const TOMBSTONES_KEPT: usize = 450_000;

pub(super) struct Suspect {
    facts: RowFacts,
    proofs: [Option<Fingerprint>; 3],
    is_found_by_content: bool,
    id: Box<str>,
    /// The index of the row's topic in the router's list; `None` for a poison row.
    topic: Option<usize>,
    key: Option<u64>,
}

pub(super) struct Suspects {
    pub(super) rows: Vec<Suspect>,
    /// The search has read the topics from their start.
    is_search_complete: bool,
    /// For each hash of a record key, the newest transaction whose outbox row is a tombstone for
    /// that key; `None` until the rows have been searched for tombstones.
    tombstones: Option<HashMap<u64, FullXid>>,
}

/// Recognizes the events that were dead-lettered or dropped on purpose, by the rules of `walpost verify`.
pub(super) struct Disposals {
    evidence: Evidence,
    tables: Vec<TableRules>,
    is_queue_unreadable: bool,
}

impl Disposals {
    pub(super) async fn read(snapshot: &Snapshot) -> Result<Self, Failure> {
        let tables = snapshot
            .parts
            .iter()
            .map(|part| TableRules::of(&part.table));
        let mut disposals = Self {
            evidence: Evidence::of(&snapshot.connector, snapshot.parts.len()),
            tables: tables.collect(),
            is_queue_unreadable: false,
        };
        match letters::read(&snapshot.connector, &snapshot.tables).await {
            Ok(letters) => disposals.evidence.add_letters(letters),
            Err(failure) if failure.class() == Class::Config => {
                disposals.is_queue_unreadable = true
            }
            Err(failure) => return Err(failure),
        }
        Ok(disposals)
    }

    pub(super) fn describe_topics(&mut self, snapshot: &Snapshot, follower: &Follower) {
        let topic = |name: &String| {
            let settings = follower.settings(name).unwrap_or_default();
            Topic {
                may_be_compacted: settings.is_compacted() == Some(true),
                max_record_bytes: settings.max_message_bytes,
                ..Topic::default()
            }
        };
        self.evidence.topics = snapshot.router.topic_names().iter().map(topic).collect();
    }

    /// The outcome for a row without a record that the connector has, or may have, dead-lettered or dropped;
    /// otherwise `None`.
    pub(super) fn outcome(&self, row: &Row, part: usize) -> Option<Outcome> {
        let row = Row {
            table: part,
            ..row.clone()
        };
        let decision = self.evidence.decide(&row, &self.tables, &Rules::default());
        match (decision.state, decision.reason) {
            (RowState::DeadLettered | RowState::Dropped, _) => Some(Outcome::Verified),
            (_, Some(AbsenceReason::TooLarge)) => {
                Some(Outcome::Unverified(AbsenceReason::TooLarge))
            }
            _ => None,
        }
    }
}

impl Suspect {
    pub(super) fn new(facts: RowFacts, row: &Row, id: &str) -> Self {
        Self {
            facts,
            proofs: match row.record() {
                Some(record) => record.proof_of_each_form(),
                None => [Some(facts.fingerprint), None, None],
            },
            is_found_by_content: row.record().is_some_and(RoutedRecord::is_found_by_content),
            id: id.into(),
            topic: row.record().map(|record| record.topic),
            key: row.record().and_then(|record| record.key),
        }
    }

    fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        self.proofs.into_iter().flatten()
    }
}

impl Suspects {
    pub(super) fn new(is_search_complete: bool) -> Self {
        Self {
            rows: Vec::new(),
            is_search_complete,
            tombstones: None,
        }
    }

    /// Decides for each collected row why its record is absent, adds that outcome to `tally`, and forgets the
    /// row.
    pub(super) async fn explain(
        &mut self,
        search: &mut Search<'_>,
        disposals: &Disposals,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let mut rows = std::mem::take(&mut self.rows);
        if rows.is_empty() {
            return Ok(());
        }
        let judge = search.judge;
        let names = search.snapshot.router.topic_names().to_vec();
        let topics = existing_topics(search.follower, &names, &rows);
        if !self.is_search_complete {
            // A time may be wrong, so only the whole log shows that a record is absent.
            let mut expected = Fingerprints::default();
            let fingerprints = rows.iter().flat_map(Suspect::fingerprints);
            fingerprints.for_each(|it| expected.add(it));
            let absent = search
                .topics
                .find_absent(topics.clone(), None, expected)
                .await?;
            for row in rows.extract_if(.., |row| !row.fingerprints().all(|it| absent.contains(it)))
            {
                tally.add(judge, &row.facts, &row.id, Outcome::Verified);
            }
        }
        search.follower.list_starts(search.topics, topics).await?;
        let xmax = search.snapshot.current_xmax().await?;
        search
            .follower
            .note_retention(search.topics, judge.start, xmax)
            .await?;
        let log_facts = |name: &String| {
            search
                .follower
                .facts(name, search.topics, judge.start.now.time_ms)
        };
        let logs: Vec<Option<LogFacts>> = names.iter().map(log_facts).collect();
        let all_logs = search.follower.existing().filter_map(log_facts);
        let all_logs = all_logs.fold(LogFacts::default(), LogFacts::or);
        let outcome = |row: &Suspect, related: &Related| {
            let mut log = row
                .topic
                .map_or(Some(LogFacts::default()), |topic| logs[topic]);
            if matches!(
                judge.classify(&row.facts),
                RowClass::Old | RowClass::Undated
            ) {
                log = log.map(|own| own.or(all_logs));
            }
            match log.filter(|_| !disposals.is_queue_unreadable) {
                Some(log) => judge.absence(&row.facts, &log, related),
                None if judge.classify(&row.facts) == RowClass::Missing => Outcome::Missing,
                None => Outcome::Unreadable,
            }
        };
        let is_compacted = |row: &Suspect| {
            let log = row.topic.and_then(|topic| logs[topic]);
            log.is_some_and(|log| log.compacted_until_ms.is_some())
        };
        // Related records only ever excuse a row.
        let may_be_missing = |row: &Suspect| outcome(row, &Related::default()) == Outcome::Missing;
        let of_ids = Vec::from_iter(rows.iter().filter(|row| may_be_missing(row)));
        let same_id = find_same_ids(search, &names, &of_ids).await?;
        let is_questioned = |row: &Suspect| judge.classify(&row.facts) == RowClass::Questioned;
        let needs_key =
            |row: &&Suspect| is_compacted(row) && (may_be_missing(row) || is_questioned(row));
        let of_keys = Vec::from_iter(rows.iter().filter(needs_key));
        let same_key = find_same_keys(search, &names, &of_keys).await?;
        if self.tombstones.is_none() && of_keys.iter().any(|row| is_questioned(row)) {
            self.tombstones = Some(find_tombstones(search.snapshot).await?);
        }
        for row in &rows {
            let identity = identity(judge.classify(&row.facts), &names, row);
            let is_tombstoned = |all: &HashMap<u64, FullXid>| {
                let newest = row.key.and_then(|key| all.get(&key));
                all.len() >= TOMBSTONES_KEPT || newest >= Some(&row.facts.xid)
            };
            let related = Related {
                same_id_ms: identity.and_then(|identity| *same_id.get(&identity)?),
                same_key: row
                    .key
                    .and_then(|key| same_key.get(&key))
                    .cloned()
                    .unwrap_or_default(),
                is_tombstoned: self.tombstones.as_ref().is_some_and(is_tombstoned),
            };
            tally.add(judge, &row.facts, &row.id, outcome(row, &related));
        }
        Ok(())
    }
}

fn existing_topics<'r>(
    follower: &Follower,
    names: &[String],
    rows: impl IntoIterator<Item = &'r Suspect>,
) -> Vec<String> {
    let used = BTreeSet::from_iter(rows.into_iter().filter_map(|row| Some(&names[row.topic?])));
    let existing = follower.existing().filter(|name| used.contains(name));
    existing.cloned().collect()
}

/// A hash of what a record must share with the row to be an earlier version of its event. An update may have
/// changed anything but the id. When old rows are compared again, the topic and key count too, because a
/// sequence id alone would match the records of other tables. An unsent row with other content is a new event.
fn identity(class: RowClass, names: &[String], row: &Suspect) -> Option<u64> {
    if row.facts.is_sent == Some(false) {
        return None;
    }
    match class {
        RowClass::New | RowClass::NewByStatistics | RowClass::Old | RowClass::Undated => {
            Some(hash_identity("", &row.id, None))
        }
        RowClass::Questioned if row.is_found_by_content => {
            Some(hash_identity(&names[row.topic?], &row.id, row.key))
        }
        _ => None,
    }
}

fn hash_identity(topic: &str, id: &str, key: Option<u64>) -> u64 {
    FixedState::default().hash_one((topic, id, key))
}

/// Maps each row's [`identity`] to the latest timestamp of a Kafka record with its event id, adjusted for clock
/// lag. A record without a usable timestamp counts as `i64::MAX`. Skips rows without an identity, and new rows that
/// cannot have been delivered.
async fn find_same_ids(
    search: &mut Search<'_>,
    names: &[String],
    rows: &[&Suspect],
) -> Result<HashMap<u64, Option<i64>>, Failure> {
    let judge = search.judge;
    let mut newest_ms = HashMap::new();
    let mut from_ms = Some(i64::MAX);
    for row in rows {
        let class = judge.classify(&row.facts);
        let is_new = class.is_new();
        if let Some(identity) = identity(class, names, row)
            && (!is_new || judge.may_be_delivered(&row.facts))
        {
            newest_ms.insert(identity, None);
            let committed_from_ms = judge.inserted_from(&row.facts).time_ms;
            from_ms = from_ms.min(is_new.then_some(committed_from_ms - SCAN_MARGIN_MS));
        }
    }
    if newest_ms.is_empty() {
        return Ok(newest_ms);
    }
    // The row may have had another topic, which no other row needs.
    let written = judge.start.horizon.checkpoints.last().into_iter();
    let written = written.flat_map(|checkpoint| checkpoint.topics.keys().cloned());
    search
        .follower
        .adopt(search.topics, &written.collect())
        .await?;
    let topics = search.follower.existing().cloned().collect();
    let has_dates = search.topics.dates_records();
    let clock_lag_ms = search.topics.clock_lag_ms;
    search.topics.earliest_column_ms = None;
    let reading = search.topics.read(
        topics,
        from_ms,
        newest_ms,
        move |newest_ms, record, id, _| {
            let key = record.key().map(|key| topic_and_key(record.topic(), key));
            let timestamp_ms = record.timestamp().to_millis().filter(|_| has_dates);
            let timestamp_ms = timestamp_ms.map_or(i64::MAX, |ms| ms.saturating_add(clock_lag_ms));
            for identity in [
                hash_identity(record.topic(), id, key),
                hash_identity("", id, None),
            ] {
                if let Some(ms) = newest_ms.get_mut(&identity) {
                    *ms = Some(timestamp_ms).max(*ms);
                }
            }
        },
    );
    reading.await
}

/// Finds the last record in each partition for the key of each of `rows`, by the hash of topic and key.
async fn find_same_keys(
    search: &mut Search<'_>,
    names: &[String],
    rows: &[&Suspect],
) -> Result<HashMap<u64, Vec<KeyRecord>>, Failure> {
    let mut by_key: HashMap<u64, Vec<KeyRecord>> = HashMap::new();
    let keys: HashSet<u64> = rows.iter().filter_map(|row| row.key).collect();
    let topics = existing_topics(search.follower, names, rows.iter().copied());
    if keys.is_empty() || topics.is_empty() {
        return Ok(by_key);
    }
    let all = RangeMap::new(HashRange::ALL, usize::MAX);
    let reading = search
        .topics
        .last_records(topics, None, move |key| keys.contains(&key), all);
    let found = reading.await?.entries;
    let selections = in_every_part(search.snapshot, |_| Condition::All);
    let has_dates = search.topics.dates_records();
    for (key, records) in with_rows(&mut search.snapshot.router, &selections, found).await? {
        let records = records.into_iter().map(|last| KeyRecord {
            timestamp_ms: last.timestamp_ms.filter(|_| has_dates),
            row_xid: last.row.map(|row| row.order.xid),
            follows_hole: last.after_hole_ms.is_some(),
        });
        by_key.insert(key, records.collect());
    }
    Ok(by_key)
}

/// Finds the newest transaction with a tombstone row for each key. A tombstone removes its key's records and
/// later itself, so only its row shows that the key had one.
async fn find_tombstones(snapshot: &mut Snapshot) -> Result<HashMap<u64, FullXid>, Failure> {
    let mut keys = HashMap::new();
    let selections = in_every_part(snapshot, |part| part.selected.clone());
    let reading = snapshot.router.read(&selections, |row, _| {
        let tombstone = row.record().filter(|record| record.is_tombstone);
        if let Some(key) = tombstone.and_then(|record| record.key)
            && keys.len() < TOMBSTONES_KEPT
        {
            let newest = keys.entry(key).or_default();
            *newest = row.order.xid.max(*newest);
        }
    });
    reading.await?;
    Ok(keys)
}

fn in_every_part(snapshot: &Snapshot, condition: impl Fn(&Part) -> Condition) -> Vec<Selection> {
    let selection = |part: &Part| Selection {
        table: Arc::clone(&part.table),
        conditions: vec![condition(part)],
    };
    snapshot.parts.iter().map(selection).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_an_identity_has_its_released_value() {
        assert_eq!(hash_identity("orders", "7", Some(9)), 0x5708_aaf7_8e31_96ae);
    }
}
