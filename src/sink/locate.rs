//! How far a sink has got with an event, from its offsets, its inbox and its dead-letter queue.

use std::collections::{HashMap, HashSet};

use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;

use super::dlq::{SinkLetter, letters};
use super::event::Decoder;
use super::inbox::ATTEMPT;
use super::offsets::{PartitionLag, partition_lags};
use crate::compare::{LocatedEvent, State};
use crate::config::{SinkConnector, Versions};
use crate::deadletter::{Action, FoundLetter, Log};
use crate::error::Failure;
use crate::postgres::{Transactional, literal};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SinkState {
    /// It is in the inbox, which also has events that a newer version had made obsolete.
    Applied,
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
}

impl SinkState {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Waiting => "waiting",
            Self::Pending | Self::NotReceived => "pending",
            Self::DeadLettered => "dead_lettered",
            Self::Discarded | Self::Passed | Self::NotForSink => "skipped",
        }
    }
}

/// The state of each of `events` in `sink`.
pub(crate) async fn locate(
    sink: &SinkConnector,
    events: &[LocatedEvent],
) -> Result<Vec<SinkState>, Failure> {
    let decoder = Decoder::new(sink);
    let ids: Vec<Vec<String>> = (events.iter().map(|event| inbox_ids(&decoder, event))).collect();
    let all: HashSet<String> = ids.iter().flatten().cloned().collect();
    let db = Transactional::connect(&sink.database, "locate").await?;
    // Offsets first: by the time an offset passes an event, the inbox or the queue has it.
    let evidence = Evidence {
        offsets: partition_lags(sink).await?,
        inbox: read_inbox(&db, sink, &all).await?,
        letters: read_letters(sink, all).await?,
    };
    let state = |(event, ids): (_, &Vec<String>)| evidence.state(sink, event, ids);
    Ok(events.iter().zip(&ids).map(state).collect())
}

/// The ids under which the sink may have stored the event.
fn inbox_ids(decoder: &Decoder, event: &LocatedEvent) -> Vec<String> {
    let of_records = event.records.iter().flat_map(|record| {
        let (id, legacy_id) = decoder.event_ids(record, None);
        std::iter::once(id.into_owned()).chain(legacy_id)
    });
    // The inbox may have an earlier event with the same sequence id.
    let is_usable = event.has_unique_id() || event.state == State::Unknown;
    (of_records.chain(is_usable.then(|| event.id.clone()))).collect()
}

async fn read_inbox(
    db: &Transactional,
    sink: &SinkConnector,
    ids: &HashSet<String>,
) -> Result<HashMap<String, SinkState>, Failure> {
    let ids: Vec<String> = ids.iter().map(|id| literal(id)).collect();
    let filter = format!(
        "WHERE consumer = {} AND event_id = ANY (ARRAY[{}]::text[])",
        literal(&sink.name),
        ids.join(", ")
    );
    let mut sql = format!("SELECT event_id, false FROM inbox {filter}");
    if sink.versions == Versions::Delta {
        sql += &format!(" UNION ALL SELECT event_id, true FROM inbox_waiting {filter}");
    }
    let rows = db.rows(ATTEMPT, &sql).await?;
    let states = rows.iter().map(|row| {
        let state = match row.get(1) {
            Some("t") => SinkState::Waiting,
            _ => SinkState::Applied,
        };
        (row.get(0).unwrap_or_default().to_owned(), state)
    });
    Ok(states.collect())
}

type Letters = HashMap<String, Vec<FoundLetter<SinkLetter>>>;

async fn read_letters(sink: &SinkConnector, ids: HashSet<String>) -> Result<Letters, Failure> {
    let mut by_id = Letters::new();
    let Some(topics) = &sink.errors.dead_letters else {
        return Ok(by_id);
    };
    let log = Log::new(&sink.name, topics, &sink.producer);
    let is_wanted = move |found: &FoundLetter<SinkLetter>| {
        (found.letter.get("event.id")).is_some_and(|id| ids.contains(id))
    };
    for found in letters(sink, &log, is_wanted).await? {
        let id = found.letter.get("event.id").unwrap_or_default();
        by_id.entry(id.to_owned()).or_default().push(found);
    }
    Ok(by_id)
}

struct Evidence {
    offsets: Vec<PartitionLag>,
    inbox: HashMap<String, SinkState>,
    letters: Letters,
}

impl Evidence {
    fn state(&self, sink: &SinkConnector, event: &LocatedEvent, ids: &[String]) -> SinkState {
        let records = event.records.iter();
        let records: Vec<_> = (records.filter(|one| sink.topics.includes(one.topic()))).collect();
        let is_other_topic =
            (event.topic.as_ref()).is_some_and(|topic| !sink.topics.includes(topic));
        if records.is_empty() && is_other_topic {
            return SinkState::NotForSink;
        }
        let letters = ids.iter().filter_map(|id| self.letters.get(id)).flatten();
        let letters: Vec<_> = letters.collect();
        let has_letter = |settled| letters.iter().any(|found| found.settled == settled);
        let is_replayed = has_letter(Some(Action::Replayed));
        // An inbox row belongs to another event with the same id if no record of this one led to it.
        let may_be_accepted = |record: &&OwnedMessage| {
            (event.has_unique_id() || self.has_passed(record))
                && !letters
                    .iter()
                    .any(|found| is_copy_of(&found.letter, record))
        };
        let is_ours = records.is_empty() || is_replayed || records.iter().any(may_be_accepted);
        match ids.iter().find_map(|id| self.inbox.get(id)) {
            Some(state) if is_ours => *state,
            _ if has_letter(None) => SinkState::DeadLettered,
            _ if !records.iter().all(|record| self.has_passed(record)) => SinkState::Pending,
            _ if is_replayed => SinkState::Applied,
            _ if has_letter(Some(Action::Discarded)) => SinkState::Discarded,
            _ if !records.is_empty() => SinkState::Passed,
            _ if event.state == State::Dropped => SinkState::NotForSink,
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
