//! A sink's pending dead letters in the order of a replay, and their agreement with the blocks.
//!
//! Kafka and Postgres share no transaction, so either can be ahead. A block whose dead letter is settled
//! or lost is released. A dead letter without a block gets one, unless the inbox has its event or the sink
//! has yet to read it.
//!
//! If Kafka loses a pending record, its key stays blocked until the next start, replay or discard, which
//! warns with the event's id.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use super::outline::LetterOutline;
use super::{Selector, visit_letters};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{DeadLetters, SinkConnector, Versions};
use crate::deadletter::{Action, LetterId, Log};
use crate::postgres::Transactional;
use crate::sink::apply::inbox;
use crate::sink::consume::event::Decoder;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::dlq::blocks::{self, Aggregate, Block, LetterPosition};
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{PartitionLog, TopicPartition};

/// A broker may call an existing topic unknown for a moment.
const CONFIRM_MISSING_AFTER: Duration = Duration::from_secs(5);
/// Per statement, so that none outlasts the timeout of an idle transaction.
const CHUNK: usize = 2000;

/// One pending dead-letter record. [`Letters::read`] begins with the settled ones in this form too, because a
/// conversion would hold each letter twice.
pub(super) struct PendingLetter {
    pub(super) outline: LetterOutline,
    pub(super) aggregate: Option<Aggregate>,
    /// The aggregate of its block. Only one copy of an event has it.
    blocked: Option<Aggregate>,
    /// The place of its event in the order of its key.
    pub(super) position: LetterPosition,
    /// When its event was dead-lettered, by the database's clock if that is known.
    pub(super) since_us: i64,
    /// The sink will read its event again, as after a restore. Earlier events of its key may come first.
    pub(super) is_ahead: bool,
}

/// What a sink's dead-letter topic holds.
pub(super) struct Letters {
    pub(super) pending: Vec<PendingLetter>,
    pub(super) replayed: Vec<LetterOutline>,
}

/// Makes the blocks agree with the dead-letter topic.
pub(in crate::sink) async fn reconcile_blocks(
    db: &Transactional,
    sink: &SinkConnector,
    topics: &DeadLetters,
) -> Result<(), Failure> {
    Letters::read(db, sink, topics, None).await.map(drop)
}

impl Letters {
    /// With `order=aggregate`, also makes the blocks agree with the topic. Without `selected`, it keeps
    /// no more records than that needs.
    pub(super) async fn read(
        db: &Transactional,
        sink: &SinkConnector,
        topics: &DeadLetters,
        selected: Option<Selector<'_>>,
    ) -> Result<Self, Failure> {
        // In this order: an offset is stored with its block, and a block after its record is written.
        let offsets = StoredOffsets::read(db, sink).await?;
        let blocks = blocks::read(db, sink).await?.into_iter();
        let mut blocks: HashMap<_, _> = blocks.map(|block| (block.letter, block)).collect();
        let mut pending = read_topic(sink, topics, &blocks, selected).await?;
        if topics.by_aggregate {
            release_settled(db, sink, &mut blocks, &mut pending).await?;
        }
        use_committed_times(&mut pending, &blocks);
        let replayed: Vec<LetterOutline> = pending
            .extract_if(.., |letter| {
                letter.outline.settled == Some(Action::Replayed)
            })
            .map(|letter| letter.outline)
            .collect();
        pending.retain(|letter| letter.outline.settled.is_none());
        if topics.by_aggregate {
            add_missing(db, sink, &offsets, &mut blocks, &mut pending).await?;
            // `sort_by_key` would allocate room for half of the letters.
            pending.sort_by_cached_key(|letter| letter.position);
        }
        for letter in &mut pending {
            let block = blocks.remove(&letter.outline.id);
            letter.blocked = block.map(|block| block.aggregate);
        }
        if pending
            .iter()
            .all(|letter| letter.outline.version.is_some())
        {
            pending.sort_by_cached_key(|letter| letter.outline.version);
        }
        Ok(Self { pending, replayed })
    }
}

impl PendingLetter {
    fn new(outline: LetterOutline, blocks: &HashMap<LetterId, Block>) -> Self {
        let block = blocks.get(&outline.id);
        Self {
            aggregate: block.map(|block| block.aggregate).or(outline.key_hash),
            blocked: None,
            position: block.map_or(outline.position, |block| block.position),
            since_us: outline.database_time_us,
            is_ahead: false,
            outline,
        }
    }

    /// The block that its replay releases.
    pub(super) fn block(&self) -> Option<Block> {
        let letter = (self.outline.id, self.position);
        Some(Block::new(self.blocked?, letter, &self.outline.event_id))
    }

    /// Whether a replay may need the whole record.
    pub(super) fn may_be_applied(&self) -> bool {
        self.outline.is_selected && !self.is_ahead
    }
}

/// Gives each copy of an event the time of the copy that its block names.
fn use_committed_times(letters: &mut [PendingLetter], blocks: &HashMap<LetterId, Block>) {
    let mut times: HashMap<LetterId, i64> = HashMap::with_capacity(blocks.len());
    for PendingLetter { outline, .. } in letters.iter() {
        let block = blocks.get(&outline.id);
        if block.is_some_and(|block| block.position == outline.position) {
            times.insert(outline.id, outline.database_time_us);
        }
    }
    for letter in letters {
        if let Some(time) = times.get(&letter.outline.id) {
            letter.since_us = *time;
        }
    }
}

async fn read_topic(
    sink: &SinkConnector,
    topics: &DeadLetters,
    blocks: &HashMap<LetterId, Block>,
    selected: Option<Selector<'_>>,
) -> Result<Vec<PendingLetter>, Failure> {
    let all = read_outlines(sink, topics, blocks, selected).await?;
    if !all.is_empty() || blocks.is_empty() || !topics.by_aggregate {
        return Ok(all);
    }
    tokio::time::sleep(CONFIRM_MISSING_AFTER).await;
    read_outlines(sink, topics, blocks, selected).await
}

async fn read_outlines(
    sink: &SinkConnector,
    topics: &DeadLetters,
    blocks: &HashMap<LetterId, Block>,
    selected: Option<Selector<'_>>,
) -> Result<Vec<PendingLetter>, Failure> {
    // Only `apply.versions` says that versions are the order of a key's events.
    let is_by_version = sink.versions != Versions::None && !topics.by_aggregate;
    let decoder = is_by_version.then(|| Decoder::new(sink));
    let log = Log::new(&sink.name, topics, &sink.producer);
    let mut letters = Vec::new();
    let mut partitions = HashSet::new();
    visit_letters(sink, &log, |found| {
        if selected.is_some() || found.settled.is_none() || blocks.contains_key(&found.id) {
            let is_selected = selected.is_some_and(|selects| selects(&found));
            let version = decoder
                .as_ref()
                .and_then(|decoder| decoder.version(&found.letter.record));
            let outline = LetterOutline::new(&found, is_selected, version, &mut partitions);
            letters.push(PendingLetter::new(outline, blocks));
        }
        Ok(())
    })
    .await?;
    Ok(letters)
}

/// Releases the blocks that have no pending record. If only a restore can explain such a block, its record
/// is pending again instead.
async fn release_settled(
    db: &Transactional,
    sink: &SinkConnector,
    blocks: &mut HashMap<LetterId, Block>,
    all: &mut [PendingLetter],
) -> Result<(), Failure> {
    let with = |settled: Option<Action>| -> HashSet<LetterId> {
        let outlines = all.iter().map(|letter| &letter.outline);
        let found = outlines.filter(|found| found.settled == settled);
        found.map(|found| found.id).collect()
    };
    let pending = with(None);
    let discarded = with(Some(Action::Discarded));
    let outlines = all.iter_mut().map(|letter| &mut letter.outline);
    let replayed = outlines.filter(|found| {
        let id = &found.id;
        blocks.contains_key(id) && !pending.contains(id) && !discarded.contains(id)
    });
    let mut replayed: HashMap<_, _> = replayed.map(|found| (found.id, found)).collect();
    let received = received(db, sink, replayed.values().map(|found| &**found)).await?;
    let mut released = Vec::new();
    for (id, block) in blocks.iter().filter(|(id, _)| !pending.contains(id)) {
        match replayed.get_mut(id) {
            Some(found) if !received.contains(&found.event_id) => {
                found.settled = None;
                continue;
            }
            None if !discarded.contains(id) => warn!(
                LogCode::DeadLettersLost,
                "the dead-letter topic has lost event \"{}\", which no longer blocks its key; resend \
                 it if it is needed, and keep retention.ms=-1 on the topic",
                block.event
            ),
            _ => {}
        }
        released.push(block.clone());
    }
    for chunk in released.chunks(CHUNK) {
        db.transact(blocks::delete(db, sink, chunk)).await?;
    }
    for block in released {
        blocks.remove(&block.letter);
    }
    Ok(())
}

/// Adds the blocks of dead letters from a time without `order=aggregate`, and marks those that are ahead.
async fn add_missing(
    db: &Transactional,
    sink: &SinkConnector,
    offsets: &StoredOffsets,
    blocks: &mut HashMap<LetterId, Block>,
    pending: &mut [PendingLetter],
) -> Result<(), Failure> {
    let mut unblocking: Vec<_> = pending
        .iter_mut()
        .filter(|letter| letter.aggregate.is_some() && !blocks.contains_key(&letter.outline.id))
        .collect();
    if unblocking.is_empty() {
        return Ok(());
    }
    let received = received(db, sink, unblocking.iter().map(|letter| &letter.outline)).await?;
    unblocking.retain(|letter| !received.contains(&letter.outline.event_id));
    let logs = OffsetClient::new(sink)?
        .run_once(sink, OffsetClient::all_logs)
        .await?;
    let of_events: HashMap<_, _> = blocks
        .values()
        .map(|block| ((Some(block.aggregate), block.event.clone()), block.position))
        .collect();
    let mut added = Vec::with_capacity(unblocking.len());
    for letter in unblocking {
        let id = letter.outline.id;
        let event_id = letter.outline.event_id.as_str();
        // In a mirror, the sink has met the same event at another offset.
        if let Some(position) = of_events.get(&(letter.aggregate, Block::printable(event_id))) {
            letter.position = *position;
            continue;
        }
        letter.is_ahead = is_ahead(&letter.outline, offsets, &logs)?;
        if let Some(aggregate) = letter.aggregate.filter(|_| !letter.is_ahead) {
            added.push(Block::new(aggregate, (id, letter.position), event_id));
        }
    }
    for chunk in added.chunks(CHUNK) {
        db.transact(blocks::insert(db, sink, chunk)).await?;
    }
    blocks.extend(added.into_iter().map(|block| (block.letter, block)));
    Ok(())
}

/// Whether the sink will read the event of a dead letter that has no block.
fn is_ahead(
    outline: &LetterOutline,
    offsets: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<bool, Failure> {
    let topic_partition = &*outline.origin_partition;
    let Some(log) = logs.get(topic_partition) else {
        return Ok(false);
    };
    let stored = offsets.get(topic_partition)?;
    let next = stored.as_ref().map_or(0, |stored| stored.position.next);
    let unread = next.max(log.first)..log.end;
    if !outline.is_blocking {
        return Ok(unread.contains(&outline.origin_offset));
    }
    // Its block was never committed, or a restore has lost it. A mirror or a truncation may have moved its
    // record, so only the end of the log or a newer record shows that the sink is past it.
    let history = offsets.history(topic_partition);
    let last_ms = history.records.last().map(|record| record.time_ms);
    let is_past = unread.start == unread.end || last_ms > outline.origin_time_ms;
    Ok(!is_past || log.replaces(stored.as_ref()) || unread.contains(&outline.origin_offset))
}

/// The event ids of `letters` that the inbox has.
async fn received(
    db: &Transactional,
    sink: &SinkConnector,
    letters: impl Iterator<Item = &LetterOutline>,
) -> Result<HashSet<String>, Failure> {
    let ids: Vec<&str> = letters.map(|outline| outline.event_id.as_str()).collect();
    let mut received = HashSet::new();
    for chunk in ids.chunks(CHUNK) {
        let found = inbox::received(db, sink, chunk.iter().copied().collect()).await?;
        received.extend(found.into_keys());
    }
    Ok(received)
}
