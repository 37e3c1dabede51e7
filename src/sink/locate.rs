//! How far a sink has got with an event, from its offsets, its inbox and its dead-letter queue.

use std::collections::{HashMap, HashSet};

use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;

use super::apply::inbox;
use super::consume::event::Decoder;
use super::consume::resent;
use super::dlq::{SinkLetter, visit_letters};
use super::position::history::IdSuffix;
use super::position::offsets::{PartitionLag, partition_lags};
use crate::common::error::{Class, Failure};
use crate::common::event_id::decode_event_id;
use crate::config::SinkConnector;
use crate::deadletter::{Action, FoundLetter, Log};
use crate::postgres::Transactional;
use crate::verify::outbox::{LocatedEvent, RowState};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SinkState {
    /// It is in the inbox, which also has events that a newer version had made obsolete. The time is unknown if only a
    /// replayed dead letter is left.
    Applied {
        at_ms: Option<i64>,
    },
    /// For an earlier version.
    Waiting,
    /// The sink has not read it yet.
    Pending,
    /// It is in no topic, so the sink has not received it.
    NotReceived,
    DeadLettered,
    /// By `dlq discard`.
    Discarded,
    /// The sink's offset is past it, and the inbox lacks it.
    Passed,
    /// The sink does not read its topic, or the source has dropped it.
    NotForSink,
    /// Kafka lacks it, and the inbox may have deleted it or may have another event with its id.
    Unknown,
}

impl SinkState {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Applied { .. } => "applied",
            Self::Waiting => "waiting",
            Self::Pending | Self::NotReceived => "pending",
            Self::DeadLettered => "dead_lettered",
            Self::Discarded | Self::Passed | Self::NotForSink => "skipped",
            Self::Unknown => "unknown",
        }
    }
}

/// The state of each of `events` in `sink`.
pub(crate) async fn locate(
    sink: &SinkConnector,
    events: &[LocatedEvent],
) -> Result<Vec<SinkState>, Failure> {
    let mut decoder = Decoder::new(sink);
    let ids: Vec<Vec<String>> = events
        .iter()
        .map(|event| inbox_ids(&decoder, event))
        .collect();
    let all: HashSet<String> = ids.iter().flatten().cloned().collect();
    let db = Transactional::connect(&sink.database, "locate").await?;
    // Offsets first: by the time an offset passes an event, the inbox or the queue has it.
    let offsets = partition_lags(sink).await?;
    let inbox = inbox::received(&db, sink, all.iter().map(String::as_str).collect()).await?;
    let applied_ms = inbox::applied_times(&db, sink, inbox.keys()).await?;
    let letters = read_letters(sink, all).await?;
    // Decoding may need the schema registry, so it is left out where the id is proof enough.
    let doubtful = events.iter().zip(&ids).filter(|(event, ids)| {
        ids.iter().any(|id| {
            inbox.contains_key(id) && (!event.has_unique_id() || letters.contains_key(id))
        })
    });
    let doubtful = doubtful.flat_map(|(event, _)| &event.records).collect();
    let consistent = consistent_records(&db, sink, &mut decoder, doubtful).await?;
    let evidence = Evidence {
        offsets,
        inbox,
        applied_ms,
        consistent,
        letters,
    };
    let state = |(event, ids): (_, &Vec<String>)| evidence.state(sink, event, ids);
    Ok(events.iter().zip(&ids).map(state).collect())
}

/// The ids under which the sink may have stored the event.
fn inbox_ids(decoder: &Decoder, event: &LocatedEvent) -> Vec<String> {
    let of_records = event.records.iter().flat_map(|record| {
        let (id, legacy_id) = decoder.event_ids(record, IdSuffix::default());
        std::iter::once(id.into_owned()).chain(legacy_id)
    });
    // The inbox may have an earlier event with the same sequence id.
    let is_usable = event.has_unique_id() || event.state == RowState::Unknown;
    of_records
        .chain(is_usable.then(|| event.id.clone()))
        .collect()
}

/// A record's topic, partition and offset.
type Coordinates<'r> = (&'r str, i32, i64);

fn coordinates(record: &OwnedMessage) -> Coordinates<'_> {
    (record.topic(), record.partition(), record.offset())
}

/// The records that the sink can decode, and whose id the inbox does not have with other content.
async fn consistent_records<'r>(
    db: &Transactional,
    sink: &SinkConnector,
    decoder: &mut Decoder,
    records: Vec<&'r OwnedMessage>,
) -> Result<HashSet<Coordinates<'r>>, Failure> {
    let mut consistent = HashSet::new();
    // One at a time, because Postgres rejects a whole batch for one payload that `jsonb` cannot hold.
    for record in records
        .into_iter()
        .filter(|record| sink.topics.includes(record.topic()))
    {
        decoder.fetch_schemas(sink, record).await?;
        let Ok(event) = decoder.read(record, IdSuffix::default()) else {
            continue;
        };
        match resent::first_collision(db, sink, &[&event]).await {
            Ok(None) => drop(consistent.insert(coordinates(record))),
            Err(failure) if failure.class() != Class::Poison => return Err(failure),
            _ => {}
        }
    }
    Ok(consistent)
}

type Letters = HashMap<String, Vec<FoundLetter<SinkLetter>>>;

async fn read_letters(sink: &SinkConnector, ids: HashSet<String>) -> Result<Letters, Failure> {
    let mut by_id = Letters::new();
    let Some(topics) = &sink.errors.dead_letters else {
        return Ok(by_id);
    };
    let log = Log::new(&sink.name, topics, &sink.producer);
    visit_letters(sink, &log, |found| {
        if let Some(id) = found.letter.get("event.id")
            && ids.contains(id)
        {
            by_id.entry(id.to_owned()).or_default().push(found);
        }
        Ok(())
    })
    .await?;
    Ok(by_id)
}

struct Evidence<'r> {
    offsets: Vec<PartitionLag>,
    /// The received ids, and whether each waits for an earlier version.
    inbox: HashMap<String, bool>,
    applied_ms: HashMap<String, i64>,
    consistent: HashSet<Coordinates<'r>>,
    letters: Letters,
}

impl Evidence<'_> {
    fn state(&self, sink: &SinkConnector, event: &LocatedEvent, ids: &[String]) -> SinkState {
        let records = event.records.iter();
        let records: Vec<_> = records
            .filter(|one| sink.topics.includes(one.topic()))
            .collect();
        let is_other_topic = event
            .topic
            .as_ref()
            .is_some_and(|topic| !sink.topics.includes(topic));
        if records.is_empty() && is_other_topic {
            return SinkState::NotForSink;
        }
        let letters = ids.iter().filter_map(|id| self.letters.get(id)).flatten();
        let mut letters: Vec<_> = letters.collect();
        if records.is_empty() {
            letters.retain(|found| event.may_be(&found.letter.record));
        } else if !event.has_unique_id() {
            // A key alone does not tie a letter to a record that the sink has yet to read.
            let is_of = |letter: &SinkLetter, record: &OwnedMessage| {
                may_be_of(sink, letter, record)
                    && (letter.get("decoded").is_none() || self.has_passed(record))
            };
            letters.retain(|found| records.iter().any(|record| is_of(&found.letter, record)));
        }
        let has_letter = |settled| letters.iter().any(|found| found.settled == settled);
        let is_replayed = has_letter(Some(Action::Replayed));
        // An inbox row with other content belongs to another event with the same id. A UUID is not
        // reused, so there the sink's settings may have changed the digest, unless it rejected the record.
        let may_be_accepted = |record: &&OwnedMessage| {
            let is_rejected = || {
                letters
                    .iter()
                    .any(|found| is_copy_of(&found.letter, record))
            };
            self.consistent.contains(&coordinates(record))
                || (event.has_unique_id() && !is_rejected())
        };
        let is_ours = match records[..] {
            [] => {
                event.has_unique_id()
                    || letters
                        .iter()
                        .all(|found| found.settled == Some(Action::Replayed))
            }
            _ => records.iter().any(may_be_accepted) || (is_replayed && !has_letter(None)),
        };
        match ids.iter().find_map(|id| self.inbox.get(id)) {
            Some(true) if is_ours => SinkState::Waiting,
            Some(false) if is_ours => SinkState::Applied {
                at_ms: ids.iter().find_map(|id| self.applied_ms.get(id)).copied(),
            },
            // Either the inbox row or the letter belongs to another event with this id.
            Some(_) if records.is_empty() => SinkState::Unknown,
            _ if has_letter(None) => SinkState::DeadLettered,
            _ if !records.iter().all(|record| self.has_passed(record)) => SinkState::Pending,
            _ if is_replayed => SinkState::Applied { at_ms: None },
            _ if has_letter(Some(Action::Discarded)) => SinkState::Discarded,
            _ if !records.is_empty() => SinkState::Passed,
            _ if event.state == RowState::Dropped => SinkState::NotForSink,
            _ if event.state == RowState::Unknown => SinkState::Unknown,
            _ => SinkState::NotReceived,
        }
    }

    fn has_passed(&self, record: &OwnedMessage) -> bool {
        self.offsets.iter().any(|at| {
            (at.topic.as_str(), at.partition) == (record.topic(), record.partition())
                && at.next > Some(record.offset())
        })
    }
}

fn is_copy_of(letter: &SinkLetter, record: &OwnedMessage) -> bool {
    letter.get("topic") == Some(record.topic())
        && letter.get("partition") == Some(&record.partition().to_string())
        && letter.get("offset") == Some(&record.offset().to_string())
}

/// Whether `letter` may hold the event of `record`, rather than another one with the same sequence id.
fn may_be_of(sink: &SinkConnector, letter: &SinkLetter, record: &OwnedMessage) -> bool {
    if letter.get("decoded").is_none() {
        return (letter.record.key(), letter.record.payload()) == (record.key(), record.payload());
    }
    // An event that had waited for an earlier version has lost its original bytes, but not its key.
    let key = record
        .key()
        .filter(|_| sink.converters.key.avro().is_none());
    key.is_none_or(|key| {
        [key, decode_event_id(key).as_bytes()]
            .map(Some)
            .contains(&letter.record.key())
    })
}
