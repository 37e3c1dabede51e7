//! Gives each selected row its outcome. Most rows match a recent record. The others are searched for in their
//! topics, in bounded batches, since there may be millions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::absence::Outcome;
use super::logs::Follower;
use super::piece::Piece;
use super::row_class::{Judge, RowClass, RowFacts};
use super::snapshot::{Part, Snapshot};
use super::suspects::{Disposals, Suspect, Suspects};
use super::tally::Tally;
use crate::common::error::Failure;
use crate::common::foreign::release_free_memory;
use crate::common::xid::FullXid;
use crate::offset::event_key;
use crate::source::Selection;
use crate::verify::outbox::SCAN_MARGIN_MS;
use crate::verify::outbox::fingerprints::{Fingerprint, Fingerprints};
use crate::verify::outbox::rows::{Routed, Row, RowForm};
use crate::verify::outbox::topics::Topics;

/// The topics are searched once this many rows wait for a search: 7 MB of fingerprints, and at most half as
/// many again.
const SEARCHED_AT_ONCE: u64 = 1_000_000;

/// How many rows without a record are collected before their absence is examined (8 MB).
const SUSPECTS_AT_ONCE: u64 = 50_000;

pub(super) struct Search<'a> {
    pub(super) judge: &'a Judge<'a>,
    pub(super) snapshot: &'a mut Snapshot,
    pub(super) topics: &'a mut Topics,
    pub(super) follower: &'a mut Follower,
    pub(super) options: Options,
}

#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) form: RowForm,
    /// Search the topics for the known missing events too. Otherwise they count as repaired only if
    /// they match a recently read record.
    pub(super) rechecks_missing: bool,
}

#[derive(Default)]
pub(super) struct Searched {
    pub(super) tally: Tally,
    /// For each topic, the newest transaction among the compared outbox rows that are routed to the
    /// topic.
    pub(super) needed: BTreeMap<String, FullXid>,
    /// The topics had to be searched, because some rows matched none of the recently read records.
    pub(super) has_searched: bool,
    /// How long the first reading of the rows has taken.
    pub(super) read_time: Duration,
}

/// The rows whose records have to be searched for in the topics.
struct Batch {
    pieces: Vec<Piece>,
    rows: u64,
    /// The fingerprints of the expected records that no scan of the Kafka topics has found yet.
    absent: Fingerprints,
    /// The indexes of the topics to search, in the router's list of topic names.
    topics: BTreeSet<usize>,
    has_poison: bool,
    /// The timestamp from which to search the topics first; `None` is their start.
    from_ms: Option<i64>,
    earliest_column_ms: i64,
}

/// Decides which rows need no search of the topics. It gives the same answer each time that a row is read.
struct Filter<'a> {
    judge: &'a Judge<'a>,
    follower: &'a Follower,
    parts: &'a [Part],
    /// The indexes of the topics whose logs have lost records.
    lost: Vec<usize>,
    rechecks_missing: bool,
}

enum Step {
    Skip,
    Done(Outcome),
    Search,
}

fn split(piece: Piece, parts: &[Part], rows: u64) -> Vec<Piece> {
    let part = &parts[piece.part];
    piece.split(&part.survey, part.table.member_count(), rows)
}

fn selection(piece: Piece, parts: &[Part]) -> [Selection; 1] {
    let part = &parts[piece.part];
    [Selection {
        table: Arc::clone(&part.table),
        conditions: vec![piece.restrict(part.selected.clone())],
    }]
}

impl Batch {
    fn new() -> Self {
        Self {
            pieces: Vec::new(),
            rows: 0,
            absent: Fingerprints::default(),
            topics: BTreeSet::new(),
            has_poison: false,
            from_ms: Some(i64::MAX),
            earliest_column_ms: i64::MAX,
        }
    }

    fn add(&mut self, judge: &Judge<'_>, facts: &RowFacts, row: &Row) {
        self.rows += 1;
        let Some(record) = row.record() else {
            self.has_poison = true;
            return;
        };
        record.proofs().for_each(|it| self.absent.add(it));
        self.topics.insert(record.topic);
        let column_ms = record.column_timestamp_ms.unwrap_or(i64::MAX);
        self.earliest_column_ms = self.earliest_column_ms.min(column_ms);
        let previous = &judge.start.previous;
        let previous_ms = previous.through_ms.max(previous.started_ms);
        let from_ms = match judge.classify(facts) {
            RowClass::Questioned => None,
            RowClass::Undated | RowClass::Old => Some(
                judge
                    .inserted_ms(facts)
                    .map_or(previous_ms, |ms| ms.min(previous_ms)),
            ),
            _ => Some(previous_ms),
        };
        self.from_ms = self.from_ms.min(from_ms);
    }
}

impl Filter<'_> {
    fn facts(&self, piece: Piece, row: &Row, id: &str, id_column: Option<&[u8]>) -> RowFacts {
        let table = &self.parts[piece.part].table;
        let record = row.record();
        // A poison row has no record, but can be missing from the dead-letter queue.
        let fingerprint = record.map_or_else(
            || Fingerprint::of(&table.label, id, None, None),
            |it| it.fingerprint,
        );
        let is_recent = |fingerprint| self.follower.recent.contains(fingerprint);
        RowFacts {
            table: piece.part,
            xid: row.order.xid,
            time_us: row.order.time_us,
            event: event_key(&table.label, id_column.unwrap_or_default()),
            fingerprint,
            has_recent_record: match record {
                Some(record) => record.proofs().any(is_recent),
                None => is_recent(fingerprint),
            },
            is_sent: table.unsent_condition.as_ref().map(|_| row.order.is_sent),
            column_timestamp_ms: record.and_then(|record| record.column_timestamp_ms),
            is_log_lost: record.is_some_and(|record| self.lost.contains(&record.topic)),
            is_unpublished: matches!(row.routed, Routed::Dropped),
        }
    }

    fn step(&self, facts: &RowFacts) -> Step {
        let is_verified = facts.is_unpublished || facts.has_recent_record;
        let has_unnamed_events = self.judge.start.delivered.unnamed() > Some(0);
        match self.judge.classify(facts) {
            RowClass::Skipped => Step::Skip,
            _ if is_verified => Step::Done(Outcome::Verified),
            RowClass::Old if !self.judge.is_in_proof(facts) => Step::Done(Outcome::Unchanged),
            RowClass::Earlier if !has_unnamed_events && !self.judge.table(facts).is_new => {
                Step::Done(Outcome::Unchanged)
            }
            RowClass::Missing if !self.rechecks_missing => Step::Done(Outcome::Missing),
            _ => Step::Search,
        }
    }
}

impl Search<'_> {
    /// Looks for the Kafka record of each selected outbox row, and counts the outcomes. `None` if
    /// the rows must be read again with all their columns.
    pub(super) async fn run(mut self) -> Result<Option<Searched>, Failure> {
        // Rows have the indexes of their topics, which the router assigns as it meets them.
        self.snapshot.router.add_topics(self.follower.lost());
        let mut searched = Searched::default();
        let mut needed = BTreeMap::new();
        let mut batch = Batch::new();
        let mut disposals = None;
        let mut pieces = Vec::new();
        for (index, part) in self.snapshot.parts.iter().enumerate() {
            let piece = Piece::whole(index, &part.survey);
            if part.survey.selected > 0 {
                pieces.extend(split(piece, &self.snapshot.parts, SEARCHED_AT_ONCE / 2));
            }
        }
        for (index, piece) in pieces.iter().enumerate() {
            let began = Instant::now();
            if !self
                .match_rows(*piece, &mut searched.tally, &mut needed, &mut batch)
                .await?
            {
                return Ok(None);
            }
            searched.read_time += began.elapsed();
            let is_last = index + 1 == pieces.len();
            if batch.rows >= SEARCHED_AT_ONCE || (is_last && batch.rows > 0) {
                // Before the search, since a replay moves an event from the queue to its topic.
                let disposals = match &mut disposals {
                    Some(disposals) => disposals,
                    none => none.insert(Disposals::read(self.snapshot).await?),
                };
                let batch = std::mem::replace(&mut batch, Batch::new());
                self.search(batch, disposals, &mut searched.tally).await?;
                searched.has_searched = true;
            }
        }
        let names = self.snapshot.router.topic_names();
        let needed = needed
            .into_iter()
            .map(|(index, xid)| (names[index].clone(), xid));
        searched.needed = needed.collect();
        Ok(Some(searched))
    }

    fn lost_topics(&self) -> Vec<usize> {
        let names = self.snapshot.router.topic_names();
        let position = |lost: &String| names.iter().position(|name| name == lost);
        self.follower.lost().filter_map(position).collect()
    }

    /// Tallies the rows that need no search, and adds the others to `batch`. Returns `false` if the rows must
    /// be read again with all their columns.
    async fn match_rows(
        &mut self,
        piece: Piece,
        tally: &mut Tally,
        needed: &mut BTreeMap<usize, FullXid>,
        batch: &mut Batch,
    ) -> Result<bool, Failure> {
        let filter = Filter {
            judge: self.judge,
            lost: self.lost_topics(),
            follower: self.follower,
            parts: &self.snapshot.parts,
            rechecks_missing: self.options.rechecks_missing,
        };
        let rows_before = batch.rows;
        let visit = |row: &Row, id: &str, id_column: Option<&[u8]>| {
            let facts = filter.facts(piece, row, id, id_column);
            match filter.step(&facts) {
                Step::Skip => return,
                Step::Done(outcome) => tally.add(filter.judge, &facts, id, outcome),
                Step::Search => batch.add(filter.judge, &facts, row),
            }
            if let Some(record) = row.record() {
                let newest = needed.entry(record.topic).or_default();
                *newest = facts.xid.max(*newest);
            }
        };
        let selection = selection(piece, filter.parts);
        let reading = self
            .snapshot
            .router
            .read_identified(&selection, self.options.form, visit);
        let is_exact = reading.await?;
        if batch.rows > rows_before {
            batch.pieces.push(piece);
        }
        Ok(is_exact)
    }

    /// Scans the topics for the batch's records, and reads its rows again to tally them.
    async fn search(
        &mut self,
        mut batch: Batch,
        disposals: &mut Disposals,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let names = self.snapshot.router.topic_names();
        let names = BTreeSet::from_iter(batch.topics.iter().map(|index| names[*index].clone()));
        // Before the scan, so that no record falls between the scan and the next run.
        self.follower.adopt(self.topics, &names).await?;
        let existing = self
            .follower
            .existing()
            .filter(|name| names.contains(*name));
        let existing = Vec::from_iter(existing.cloned());
        let mut from_ms = batch.from_ms.map(|ms| ms.saturating_sub(SCAN_MARGIN_MS));
        // The batch has left its smaller buffers behind, and the scan has threads of its own.
        release_free_memory();
        self.topics.earliest_column_ms = Some(batch.earliest_column_ms);
        let mut absent = self
            .topics
            .find_absent(existing.clone(), from_ms, batch.absent)
            .await?;
        if from_ms.is_some() && absent.len() as u64 > SUSPECTS_AT_ONCE {
            from_ms = None;
            absent = self.topics.find_absent(existing, None, absent).await?;
        }
        disposals.describe_topics(self.snapshot, self.follower);

        let form = if absent.is_empty() && !batch.has_poison {
            self.options.form
        } else {
            RowForm::Whole
        };
        if absent.len() as u64 > SUSPECTS_AT_ONCE || batch.has_poison {
            let pieces = batch.pieces.iter();
            let pieces =
                pieces.flat_map(|piece| split(*piece, &self.snapshot.parts, SUSPECTS_AT_ONCE));
            batch.pieces = pieces.collect();
        }
        let is_search_complete = from_ms.is_none();
        let mut suspects = Suspects::new(is_search_complete);
        for (index, piece) in batch.pieces.iter().enumerate() {
            let filter = Filter {
                judge: self.judge,
                lost: self.lost_topics(),
                follower: self.follower,
                parts: &self.snapshot.parts,
                rechecks_missing: self.options.rechecks_missing,
            };
            let visit = |row: &Row, id: &str, id_column: Option<&[u8]>| {
                let mut facts = filter.facts(*piece, row, id, id_column);
                if !matches!(filter.step(&facts), Step::Search) {
                    return;
                }
                let outcome = if row.is_published(&absent) {
                    Some(Outcome::Verified)
                } else {
                    let outcome = disposals.outcome(row, piece.part);
                    facts.is_unpublished = outcome == Some(Outcome::Verified);
                    outcome
                };
                match outcome {
                    Some(outcome) => tally.add(filter.judge, &facts, id, outcome),
                    None => suspects.rows.push(Suspect::new(facts, row, id)),
                }
            };
            let selection = selection(*piece, filter.parts);
            self.snapshot
                .router
                .read_identified(&selection, form, visit)
                .await?;
            if suspects.rows.len() as u64 >= SUSPECTS_AT_ONCE || index + 1 == batch.pieces.len() {
                suspects.explain(self, disposals, tally).await?;
            }
        }
        Ok(())
    }
}
