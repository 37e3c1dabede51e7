//! Lists, replays and discards a sink's dead-letter records for `walpost dlq`.
//!
//! A replayed dead-letter record counts as pending while the inbox lacks its event, unless cleanup
//! can explain that.
//!
//! A replay never applies an event that the sink will read again, because earlier events of its key may precede
//! it.

pub(super) mod blocks;
pub(super) mod leftover_blocks;
mod outline;
mod overtaken;
mod pending;
mod replay;
pub(super) mod writer;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use rdkafka::message::{BorrowedMessage, Headers as _, Message, OwnedMessage};
use tokio::time::timeout;

use super::apply::inbox;
use super::consume::event::{Decoder, Event};
use super::position::history::IdSuffix;
use super::position::store;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{DeadLetters, SinkConnector};
use crate::deadletter::{
    Action, Audit, DiscardedLetters, FoundLetter, LetterId, LetterTally, Log, Unlike,
};
use crate::postgres::Transactional;
use blocks::{Aggregate, LetterPosition};
pub(super) use overtaken::database_time_us;
pub(crate) use overtaken::{REPLAY_CAVEAT, order_warning, replay_may_reorder};
pub(super) use pending::reconcile_blocks;
pub(crate) use replay::{Replayed, replay};
use writer::{DlqWriter, Origin, is_error_header};

/// Records per transaction and per wait for Kafka. After a crash the inbox discards those applied already.
const BATCH_RECORDS: usize = 200;
/// How many records wait between the thread that reads the topic and their visitor. Each may be large.
const READ_AHEAD: usize = 8;
/// How often a running process looks for replayed events in the inbox.
const COMPARE_INTERVAL: Duration = Duration::from_secs(15);

/// A dead letter: the record that could not be applied, and why.
#[derive(Debug)]
pub(crate) struct SinkLetter {
    pub(crate) record: OwnedMessage,
    /// `__walpost.errors.*`, without that prefix.
    pub(crate) errors: BTreeMap<String, String>,
}

type Found = FoundLetter<SinkLetter>;

/// Chooses the records that a command is about, whether or not they are settled.
pub(crate) type Selector<'s> = &'s dyn Fn(&FoundLetter<SinkLetter>) -> bool;

/// Who replays or discards records, and when, in milliseconds since the Unix epoch.
pub(crate) type ActorAndTime<'b> = (&'b str, i64);

/// The prefix of the headers that describe a dead-letter record.
const HEADER_PREFIX: &str = "__walpost.errors.";

impl SinkLetter {
    /// The value of the header `__walpost.errors.<name>`.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.errors.get(name).map(String::as_str)
    }

    /// The record's key; an Avro key as text.
    pub(crate) fn aggregate(&self) -> Option<&[u8]> {
        self.get("aggregate")
            .map(str::as_bytes)
            .or(self.record.key())
    }

    /// When the record was dead-lettered. The record's own timestamp is that of the original event.
    pub(crate) fn time_ms(&self) -> i64 {
        match self.get("time") {
            Some(_) => self.numeric_header("time"),
            None => self.record.timestamp().to_millis().unwrap_or_default(),
        }
    }

    /// That time in microseconds, by the database's clock if the record has it.
    fn database_time_us(&self) -> i64 {
        match self.get("database.time.us") {
            Some(_) => self.numeric_header("database.time.us"),
            None => self.time_ms().saturating_mul(1000),
        }
    }

    fn event_id(&self) -> &str {
        self.get("event.id").unwrap_or_default()
    }

    fn key_hash(&self) -> Option<Aggregate> {
        self.record.key().map(Aggregate::of)
    }

    fn origin(&self) -> Origin<'_> {
        Origin {
            topic: self.get("topic").unwrap_or_default(),
            partition: self.numeric_header("partition"),
            offset: self.numeric_header("offset"),
            time_ms: self.record.timestamp().to_millis(),
        }
    }

    fn event(&self, decoder: &Decoder) -> Result<Event<'_>, Failure> {
        let event = decoder.read(&self.record, IdSuffix::default());
        let mut event = event.map_err(|unreadable| Failure::poison(unreadable.to_string()))?;
        if let Some(original) = &mut event.original {
            match self.get("own.headers") {
                Some(_) => original
                    .headers
                    .truncate(self.numeric_header("own.headers")),
                None => original.headers.retain(|(name, _)| !is_error_header(name)),
            }
        }
        Ok(Event {
            // A fallback id comes from the record's original offset, not from its offset in the DLQ.
            id: self.get("event.id").map_or(event.id, Cow::Borrowed),
            topic: self.get("topic").unwrap_or_default().into(),
            legacy_id: None,
            ..event
        })
    }

    fn numeric_header<N: std::str::FromStr + Default>(&self, name: &str) -> N {
        let number = self.get(name).and_then(|text| text.parse().ok());
        number.unwrap_or_default()
    }
}

fn position(found: &Found) -> LetterPosition {
    LetterPosition {
        offset: found.offset,
        partition: found.partition,
    }
}

/// Passes the sink's dead-letter records to `visit` in topic order, and keeps none. A replayed record is
/// pending again if the database has lost its event.
pub(crate) async fn visit_letters(
    sink: &SinkConnector,
    log: &Log,
    mut visit: impl FnMut(FoundLetter<SinkLetter>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    // The first replay counts: a later one may have found that inbox row, which cleanup deletes by its age.
    let replays = log.audits(Action::Replayed).await?.into_iter().rev();
    let replays = replays.filter_map(|audit| Some((audit.event_id?, audit.time_ms)));
    let lost = lost_replays(sink, &replays.collect())
        .await
        .unwrap_or_else(|failure| {
            warn!(
                LogCode::CheckNotRun,
                "replayed records were not compared with the inbox: {failure}"
            );
            HashSet::new()
        });
    if lost.is_empty() {
        return scan(sink, log, visit).await;
    }
    // If the event was rejected again after its replay, only that later record counts. A first scan finds it.
    let mut latest: HashMap<String, LetterPosition> = HashMap::new();
    let mut ends: HashMap<i32, i64> = HashMap::new();
    scan(sink, log, |found| {
        ends.insert(found.partition, found.offset + 1);
        if let Some(id) = found.letter.get("event.id")
            && lost.contains(id)
        {
            latest.insert(id.to_owned(), position(&found));
        }
        Ok(())
    })
    .await?;
    let reopened: HashSet<LetterPosition> = latest.into_values().collect();
    scan(sink, log, |mut found| {
        // A record that is newer than the first scan could be such a later one.
        if found.offset >= ends.get(&found.partition).copied().unwrap_or_default() {
            return Ok(());
        }
        if reopened.contains(&position(&found)) {
            found.settled.take_if(|action| *action == Action::Replayed);
        }
        visit(found)
    })
    .await
}

/// Passes each record to `visit`, in the state that the audit topic gives it.
async fn scan(
    sink: &SinkConnector,
    log: &Log,
    mut visit: impl FnMut(Found) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let connector = sink.name.clone();
    let decode = move |record: &BorrowedMessage<'_>| decode(record, &connector);
    let read = log
        .read_as(READ_AHEAD, decode, async |found| visit(found))
        .await;
    read.map(drop)
}

/// Counts the replayed records that are pending again, such as after a restore of the database.
#[derive(Default)]
pub(crate) struct LostReplays {
    events: HashSet<String>,
    compared_at: Option<Instant>,
    /// How many records had been read of the topics at the time of `count`.
    records_read: u64,
    count: usize,
}

impl LostReplays {
    /// `tally` and `replays` hold what has been read of the topics. Reads them again only while events are lost.
    pub(crate) async fn count(
        &mut self,
        sink: &SinkConnector,
        log: &Log,
        tally: &LetterTally,
        replays: &HashMap<String, i64>,
    ) -> Result<usize, Failure> {
        let is_stale = !self.events.is_empty() && self.records_read != tally.records_read;
        if !is_stale
            && self
                .compared_at
                .is_some_and(|at| at.elapsed() < COMPARE_INTERVAL)
        {
            return Ok(self.count);
        }
        let events = match timeout(COMPARE_INTERVAL, lost_replays(sink, replays)).await {
            Ok(Ok(events)) => events,
            // An outage of the database does not hide what Kafka shows.
            _ if self.compared_at.is_some() => self.events.clone(),
            Ok(Err(failure)) => return Err(failure),
            Err(_) => {
                return Err(Failure::retriable("read the inbox: timed out")
                    .coded(LogCode::PostgresUnreachable));
            }
        };
        if events.is_empty() {
            self.count = 0;
        } else if is_stale || events != self.events {
            let mut count = 0;
            visit_letters(sink, log, |found| {
                if found.settled.is_none()
                    && let Some(id) = found.letter.get("event.id")
                    && events.contains(id)
                    && !tally.ledger.pending.contains(&found.place())
                {
                    count += 1;
                }
                Ok(())
            })
            .await?;
            self.count = count;
            self.records_read = tally.records_read;
        }
        self.events = events;
        self.compared_at = Some(Instant::now());
        Ok(self.count)
    }
}

/// The ids of replayed events that the inbox lacks, although cleanup cannot have deleted them. `times` has
/// the time of each event's first replay.
async fn lost_replays(
    sink: &SinkConnector,
    times: &HashMap<String, i64>,
) -> Result<HashSet<String>, Failure> {
    if times.is_empty() {
        return Ok(HashSet::new());
    }
    let db = Transactional::connect(&sink.database, "dlq").await?;
    let received = inbox::received(&db, sink, times.keys().map(String::as_str).collect()).await?;
    let cleaned_before_ms = store::cleaned_before_us(&db, sink).await? / 1000;
    let lost = times
        .iter()
        .filter(|&(id, time_ms)| *time_ms > cleaned_before_ms && !received.contains_key(id));
    Ok(lost.map(|(id, _)| id.clone()).collect())
}

/// Parses a record of the dead-letter topic. Fails if it is not a dead-letter record of
/// `connector`.
pub(crate) fn decode(
    record: &BorrowedMessage<'_>,
    connector: &str,
) -> Result<(LetterId, SinkLetter), Unlike> {
    let headers = record
        .headers()
        .into_iter()
        .flat_map(|headers| headers.iter());
    let errors: BTreeMap<String, String> = headers
        .filter_map(|header| {
            let value = String::from_utf8_lossy(header.value?).into_owned();
            Some((header.key.strip_prefix(HEADER_PREFIX)?.to_owned(), value))
        })
        .collect();
    let of = errors.get("connector").ok_or(Unlike::Letter)?;
    if of != connector {
        return Err(Unlike::Connector);
    }
    let names = ["topic", "partition", "offset", "event.id"];
    let parts = names.map(|name| errors.get(name).map_or("", String::as_str));
    let id = LetterId::of(&parts);
    let record = record.detach();
    Ok((id, SinkLetter { record, errors }))
}

/// Marks the `selected` pending records as discarded by writing audit records, and then releases their blocks.
/// After a crash in between, the sink's next start or the next replay or discard releases them. Returns the
/// number of records.
pub(crate) async fn discard(
    sink: &SinkConnector,
    topics: &DeadLetters,
    selected: Selector<'_>,
    by: ActorAndTime<'_>,
) -> Result<DiscardedLetters, Failure> {
    let log = Log::new(&sink.name, topics, &sink.producer);
    let mut audits = Vec::new();
    visit_letters(sink, &log, |found| {
        if found.settled.is_none() && selected(&found) {
            audits.push(audit(sink, found.id, &found.letter, Action::Discarded, by));
        }
        Ok(())
    })
    .await?;
    let discarded = DiscardedLetters::of(&audits);
    let db = if topics.by_aggregate {
        Some(Transactional::connect(&sink.database, "dlq").await?)
    } else {
        None
    };
    if discarded.count > 0 {
        let writer = DlqWriter::open(sink, topics).await?;
        for chunk in audits.chunks(BATCH_RECORDS) {
            writer.write_audits(chunk).await?;
        }
    }
    // The rest reads all blocks, and needs the memory.
    drop(audits);
    if let Some(db) = db {
        reconcile_blocks(&db, sink, topics).await?;
    }
    Ok(discarded)
}

fn audit(
    sink: &SinkConnector,
    id: LetterId,
    letter: &SinkLetter,
    action: Action,
    by: ActorAndTime<'_>,
) -> Audit {
    Audit {
        connector: sink.name.clone(),
        action,
        letter: Some(id),
        event_id: letter.get("event.id").map(str::to_owned),
        table: None,
        lsn: None,
        aggregate: letter.record.key().map(<[u8]>::to_vec),
        outcome: None,
        published_bytes: None,
        by: by.0.to_owned(),
        time_ms: by.1,
    }
}
