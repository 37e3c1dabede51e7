//! Finds a sink's position by its last applied records, in a log that was mirrored, recreated or
//! truncated. This file collects the evidence, and `finding` interprets it.
//!
//! A mismatch or a new topic id starts a search. With ids it resumes at the first record from the
//! remembered timestamps on that is not a remembered one, or earlier if the inbox lacks one: a
//! match may be a resent event, and timestamps may go back. Within a topic, offset and leader epoch
//! serve as ids. A copy without ids needs a unique match.
//!
//! After a truncation, the sink rewinds to where the logs diverge. A copy without ids stops it with exit
//! code 3 if the copy has the remembered records twice, or may end before them. Without ids, a recreated
//! topic counts as a copy if it has records from the time that the sink had applied. A dead-lettered or
//! skipped event among the offsets that are compared with the inbox is tried again, unless it precedes all
//! applied ones.

mod finding;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::ControlFlow;

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use rdkafka::topic_partition_list::Offset;
use tokio_util::sync::CancellationToken;

pub(super) use super::Finding;
use super::history::{Fingerprint, History, time_ms};
use super::{Checkpoint, PartitionLog, Position, TopicPartition, store};
use crate::common::error::Failure;
use crate::common::foreign::leader_epoch;
use crate::config::SinkConnector;
use crate::kafka::{Offsets, scan_ranges};
use crate::postgres::Transactional;
use crate::sink::apply::inbox;
use crate::sink::consume::event::{id_from_headers, inbox_ids};
use crate::sink::consume::group::settings;
use crate::sink::consume::offset_client::OffsetClient;

const ATTEMPT: &str = "search the topics for the last applied records";

/// How many offsets before the remembered records are compared with the inbox. Timestamps need not
/// rise with offsets, so they alone do not prove that earlier records were applied.
const VERIFIED_OFFSETS: i64 = 1000;
/// Bounds the records that are kept of one partition.
const MAX_RECORDS: usize = 4000;

/// The search in one partition.
pub(in crate::sink) struct Search {
    stored: Checkpoint,
    history: History,
    log: PartitionLog,
    /// The first offset that can hold a remembered record or a later one.
    candidate: i64,
    /// The log has records from the time that the sink had applied before the remembered records.
    has_earlier: bool,
    /// The log has other records with the timestamp of a remembered one.
    has_simultaneous: bool,
    /// The log begins at the same time as the old one, but with another record.
    begins_differently: bool,
    /// The records before the candidate, the first after it, and those that are evidence.
    records: Vec<Scanned>,
    count: usize,
}

struct Scanned {
    fingerprint: Fingerprint,
    epoch: i32,
    /// Counts all scanned records, so that it shows whether two are adjacent.
    number: usize,
    /// Its id in the inbox, if it precedes the candidate.
    id: Option<String>,
}

/// What the inbox shows about the scanned records.
#[derive(Default)]
struct Inbox {
    ids: HashSet<String>,
    /// Cleanup may have deleted the rows from before this time.
    cleaned_before_ms: i64,
}

impl Search {
    /// `history` must have records.
    pub(super) fn new(stored: Checkpoint, history: History, log: PartitionLog) -> Self {
        Self {
            candidate: log.end,
            stored,
            history,
            log,
            has_earlier: false,
            has_simultaneous: false,
            begins_differently: false,
            records: Vec::new(),
            count: 0,
        }
    }

    fn is_same_topic(&self) -> bool {
        self.stored.position.topic_id.matches(self.log.topic_id)
    }

    /// The earliest and latest timestamp of the remembered records.
    fn times(&self) -> (i64, i64) {
        let times = || self.history.records.iter().map(|record| record.time_ms);
        (times().min().unwrap_or(0), times().max().unwrap_or(0))
    }

    fn first_remembered_offset(&self) -> i64 {
        let first = self.history.records.first();
        first.map_or(self.stored.position.next, |record| record.offset)
    }

    /// No record that the sink has applied is older.
    fn applied_since_ms(&self) -> i64 {
        if self.history.has_predecessors {
            0
        } else {
            self.history.first_ms
        }
    }

    /// Takes the first offsets at or after the remembered timestamps and [`Self::applied_since_ms`].
    fn set_bounds(&mut self, remembered: Option<i64>, first: Option<i64>) {
        self.candidate = remembered.unwrap_or(self.log.end).min(self.log.end);
        if self.is_same_topic() {
            self.candidate = self.candidate.min(self.first_remembered_offset());
        }
        self.has_earlier = first.is_some_and(|first| first < self.candidate);
    }

    fn start(&self) -> i64 {
        (self.candidate - VERIFIED_OFFSETS).max(self.log.first)
    }

    fn end(&self) -> i64 {
        if self.is_same_topic() {
            self.log.end.min(self.stored.position.next)
        } else {
            self.log.end
        }
    }

    /// Whether a record with this timestamp needs a fingerprint. Most of a backlog does not.
    fn may_keep(&self, offset: i64, time_ms: i64) -> bool {
        let (earliest, latest) = self.times();
        offset < self.candidate || self.is_same_topic() || (earliest..=latest).contains(&time_ms)
    }

    /// Keeps the record if it is evidence. Breaks when more records cannot change the finding.
    fn add(&mut self, fingerprint: Fingerprint, epoch: i32, id: Option<String>) -> ControlFlow<()> {
        let is_remembered = self.history.contains(&fingerprint);
        self.has_simultaneous |= self
            .history
            .records
            .iter()
            .any(|known| known.time_ms == fingerprint.time_ms)
            && !is_remembered;
        self.begins_differently |= fingerprint.offset == 0
            && !self.history.has_predecessors
            && fingerprint.time_ms == self.history.first_ms
            && fingerprint.hash != self.history.first_hash;
        let replaces_applied = self.is_same_topic()
            && (fingerprint.offset >= self.first_remembered_offset() || epoch > self.history.epoch);
        if fingerprint.offset < self.candidate || is_remembered || replaces_applied {
            self.records.push(Scanned {
                fingerprint,
                epoch,
                number: self.count,
                id,
            });
        }
        self.count += 1;
        let has_last = self
            .history
            .records
            .last()
            .is_some_and(|last| last.matches(&fingerprint));
        // Only records without ids need a proof that the match is unique.
        if self.records.len() >= MAX_RECORDS
            || (has_last && !self.is_same_topic() && self.has_ids())
        {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Whether the inbox would recognize the records after a rewind. Within one topic, offsets serve
    /// as ids.
    fn has_ids(&self) -> bool {
        self.is_same_topic() || self.history.has_ids()
    }

    fn visit(&mut self, record: &BorrowedMessage<'_>, sink: &SinkConnector) -> ControlFlow<()> {
        if !self.may_keep(record.offset(), time_ms(record)) {
            self.count += 1;
            return ControlFlow::Continue(());
        }
        let id_header = self.history.id_header();
        let fingerprint = Fingerprint::of(record, id_header, sink);
        let is_verifiable =
            record.offset() < self.candidate && (fingerprint.has_id || self.is_same_topic());
        let id = is_verifiable.then(|| {
            let suffix = self.history.id_suffix(record, self.stored.recreated_as());
            let own_id = id_from_headers(record, id_header, &sink.converters.header);
            inbox_ids(own_id, record, suffix).0.into_owned()
        });
        self.add(fingerprint, leader_epoch(record), id)
    }
}

pub(in crate::sink) type Searches = BTreeMap<TopicPartition, Search>;

/// Removes the searches from which an open transaction hides records, because waiting for it would stop
/// the task's other partitions too. `deferred` has them afterwards, each with the end of its log at the
/// first attempt: in a busy partition, some transaction is always open before the current end. Blocks.
pub(in crate::sink) fn defer_hidden(
    sink: &SinkConnector,
    searches: &mut Searches,
    deferred: &mut BTreeMap<TopicPartition, Position>,
    cancel: &CancellationToken,
) -> Result<(), Failure> {
    let partitions: Vec<TopicPartition> = searches.keys().cloned().collect();
    let readable = if partitions.is_empty() {
        Offsets::new()
    } else {
        OffsetClient::with_isolation(sink)?.offsets(&partitions, Offset::End)?
    };
    let hidden_copies = hidden_copies(sink, searches, &readable, cancel)?;
    let before = std::mem::take(deferred);
    searches.retain(|topic_partition, search| {
        let readable = readable.get(topic_partition).copied().unwrap_or(0);
        let mut end = Position {
            topic_id: search.log.topic_id,
            next: search.end(),
        };
        if !search.is_same_topic() {
            let first = before.get(topic_partition).filter(|first| {
                first.topic_id == end.topic_id && !hidden_copies.contains(topic_partition)
            });
            end.next = end.next.min(first.map_or(i64::MAX, |first| first.next));
            search.log.end = search.log.end.min(readable);
        }
        if readable < end.next {
            deferred.insert(topic_partition.clone(), end);
        }
        readable >= end.next
    });
    Ok(())
}

/// The partitions without ids whose hidden records are old enough to be copies of applied ones. Blocks.
fn hidden_copies(
    sink: &SinkConnector,
    searches: &Searches,
    readable: &Offsets,
    cancel: &CancellationToken,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let without_ids = searches.iter().filter(|(_, search)| !search.has_ids());
    let ends: Offsets = without_ids
        .map(|(topic_partition, search)| (topic_partition.clone(), search.log.end))
        .collect();
    let mut settings = settings(sink, "search")?;
    let mut found = BTreeSet::new();
    settings.force("isolation.level", "read_uncommitted");
    scan_ranges(&settings, (readable, &ends), ATTEMPT, cancel, |record| {
        let topic_partition = (record.topic().to_owned(), record.partition());
        if searches.get(&topic_partition).is_some_and(|search| {
            (search.applied_since_ms()..=search.times().1).contains(&time_ms(record))
        }) {
            found.insert(topic_partition);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// Reads each partition around the time of its remembered records. Blocks.
pub(in crate::sink) fn scan(
    sink: &SinkConnector,
    offset_client: &OffsetClient,
    searches: &mut Searches,
    cancel: &CancellationToken,
) -> Result<(), Failure> {
    if searches.is_empty() {
        return Ok(());
    }
    let offsets_at = |time_of: fn(&Search) -> i64| {
        let times = searches.iter().map(|(topic_partition, search)| {
            (topic_partition.clone(), Offset::Offset(time_of(search)))
        });
        offset_client.offsets_at(&times.collect())
    };
    let remembered = offsets_at(|search| search.times().0)?;
    let first = offsets_at(Search::applied_since_ms)?;
    let mut starts = Offsets::new();
    let mut ends = Offsets::new();
    for (topic_partition, search) in &mut *searches {
        search.set_bounds(
            remembered.get(topic_partition).copied(),
            first.get(topic_partition).copied(),
        );
        starts.insert(topic_partition.clone(), search.start());
        ends.insert(topic_partition.clone(), search.end());
    }
    let mut key = TopicPartition::default();
    scan_ranges(
        &settings(sink, "search")?,
        (&starts, &ends),
        ATTEMPT,
        cancel,
        |record| {
            record.topic().clone_into(&mut key.0);
            key.1 = record.partition();
            searches
                .get_mut(&key)
                .map_or(ControlFlow::Break(()), |search| search.visit(record, sink))
        },
    )
}

/// Compares the scanned records with the inbox.
pub(super) async fn conclude(
    sink: &SinkConnector,
    db: &Transactional,
    searches: Searches,
) -> Result<BTreeMap<TopicPartition, (Finding, History)>, Failure> {
    let mut findings = BTreeMap::new();
    for (topic_partition, search) in searches {
        let ids: BTreeSet<&str> = search
            .records
            .iter()
            .filter_map(|record| record.id.as_deref())
            .collect();
        let inbox = if ids.is_empty() {
            Inbox::default()
        } else {
            Inbox {
                ids: inbox::received(db, sink, ids).await?.into_keys().collect(),
                cleaned_before_ms: store::cleaned_before_us(db, sink).await? / 1000,
            }
        };
        findings.insert(topic_partition, search.conclude(&inbox));
    }
    Ok(findings)
}
