//! Lists, replays and discards a sink's dead-letter records for `walpost dlq`.
//!
//! A replayed dead-letter record counts as pending while the inbox lacks its event, unless cleanup
//! can explain that.
//!
//! A replay never applies an event that the sink will read again, because earlier events of its key may precede
//! it.

pub(super) mod blocks;
pub(super) mod leftover_blocks;
mod overtaken;
mod pending;
mod replay;
pub(super) mod writer;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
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
use crate::deadletter::{Action, Audit, FoundLetter, Ledger, LetterId, Log, Unlike};
use crate::kafka::Offsets;
use crate::postgres::Transactional;
use blocks::Aggregate;
pub(super) use overtaken::database_time_us;
pub(crate) use overtaken::{REPLAY_CAVEAT, order_warning, replay_may_reorder};
pub(super) use pending::reconcile_blocks;
pub(crate) use replay::{Replayed, replay};
use writer::{DlqWriter, Origin, is_error_header};

/// Records per transaction and per wait for Kafka. After a crash the inbox discards those applied already.
const BATCH_RECORDS: usize = 200;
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

/// Chooses the records that a command is about, without looking at their payloads.
pub(crate) type Selector = Arc<dyn Fn(&FoundLetter<SinkLetter>) -> bool + Send + Sync>;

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

/// Reads the sink's dead-letter records that `wanted` accepts, in topic order. A replayed record is
/// pending again if the database has lost its event.
pub(crate) async fn letters(
    sink: &SinkConnector,
    log: &Log,
    wanted: impl Fn(&FoundLetter<SinkLetter>) -> bool + Clone + Send + 'static,
) -> Result<Vec<FoundLetter<SinkLetter>>, Failure> {
    read_letters(sink, log, wanted, |_| true).await
}

/// As [`letters`], but drops the payloads that are not needed.
async fn read_letters(
    sink: &SinkConnector,
    log: &Log,
    wanted: impl Fn(&Found) -> bool + Clone + Send + 'static,
    needs_payload: impl Fn(&Found) -> bool + Send + 'static,
) -> Result<Vec<Found>, Failure> {
    // The first replay counts: a later one may have found that inbox row, which cleanup deletes by its age.
    let replays = log.audits(Action::Replayed).await?.into_iter().rev();
    let replays = replays.filter_map(|audit| Some((audit.event_id?, audit.time_ms)));
    let mut lost = lost_replays(sink, &replays.collect())
        .await
        .unwrap_or_else(|failure| {
            warn!(
                LogCode::CheckNotRun,
                "replayed records were not compared with the inbox: {failure}"
            );
            HashSet::new()
        });
    let (sender, found) = std::sync::mpsc::channel();
    let connector = sink.name.clone();
    let is_wanted = wanted.clone();
    let lost_ids = lost.clone();
    let decode = move |record: &BorrowedMessage<'_>| decode(record, &connector);
    let take = move |mut found: Found| {
        let is_lost = lost_ids.contains(found.letter.event_id());
        if is_lost || is_wanted(&found) {
            if !is_lost && !needs_payload(&found) {
                found.letter.record = found.letter.record.set_payload(None);
            }
            // The receiver outlives the read, so sending cannot fail.
            drop(sender.send(found));
        }
    };
    log.read_as(decode, take).await?;
    let mut letters: Vec<_> = found.into_iter().collect();
    // If the event was rejected again after its replay, only that later record counts.
    for found in letters.iter_mut().rev() {
        if found
            .letter
            .get("event.id")
            .is_some_and(|id| lost.remove(id))
        {
            found.settled.take_if(|action| *action == Action::Replayed);
        }
    }
    letters.retain(wanted);
    Ok(letters)
}

/// Counts the replayed records that are pending again, such as after a restore of the database.
#[derive(Default)]
pub(crate) struct LostReplays {
    events: HashSet<String>,
    compared_at: Option<Instant>,
    /// The topics' offsets at the time of `count`.
    offsets: Offsets,
    count: usize,
}

impl LostReplays {
    /// `ledger` and `replays` hold the topics up to `offsets`. Reads them again only while events are lost.
    pub(crate) async fn count(
        &mut self,
        sink: &SinkConnector,
        log: &Log,
        (ledger, offsets, replays): (&Ledger, &Offsets, &HashMap<String, i64>),
    ) -> Result<usize, Failure> {
        let is_stale = !self.events.is_empty() && self.offsets != *offsets;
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
            let lost = events.clone();
            let is_lost = move |found: &FoundLetter<SinkLetter>| {
                let event = found.letter.get("event.id");
                found.settled.is_none() && event.is_some_and(|id| lost.contains(id))
            };
            let mut found = letters(sink, log, is_lost).await?;
            found.retain(|one| !ledger.is_pending(one.id, one.partition, one.offset));
            self.count = found.len();
            self.offsets = offsets.clone();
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

/// Marks dead-letter records as discarded by writing audit records, and then releases their blocks. After
/// a crash in between, the sink's next start or the next replay or discard releases them.
pub(crate) async fn discard(
    sink: &SinkConnector,
    topics: &DeadLetters,
    letters: &[FoundLetter<SinkLetter>],
    by: ActorAndTime<'_>,
) -> Result<(), Failure> {
    let db = if topics.by_aggregate {
        Some(Transactional::connect(&sink.database, "dlq").await?)
    } else {
        None
    };
    if !letters.is_empty() {
        let writer = DlqWriter::open(sink, topics).await?;
        for chunk in letters.chunks(BATCH_RECORDS) {
            let audits = chunk
                .iter()
                .map(|found| audit(sink, found, Action::Discarded, by));
            writer.write_audits(&audits.collect::<Vec<_>>()).await?;
        }
    }
    match db {
        Some(db) => reconcile_blocks(&db, sink, topics).await,
        None => Ok(()),
    }
}

fn audit(
    sink: &SinkConnector,
    found: &FoundLetter<SinkLetter>,
    action: Action,
    by: ActorAndTime<'_>,
) -> Audit {
    Audit {
        connector: sink.name.clone(),
        action,
        letter: Some(found.id),
        event_id: found.letter.get("event.id").map(str::to_owned),
        table: None,
        lsn: None,
        aggregate: found.letter.record.key().map(<[u8]>::to_vec),
        outcome: None,
        by: by.0.to_owned(),
        time_ms: by.1,
    }
}
