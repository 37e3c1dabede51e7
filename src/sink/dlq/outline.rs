//! What stays in memory of each dead-letter record, and the windows in which a replay reads the rest again.
//!
//! The order of a replay is known only after the whole topic has been read, and the topic may be larger
//! than the memory.
//!
//! With `order=none` and `apply.versions`, a replay follows the versions, so each window may read the whole topic.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use rdkafka::message::{BorrowedMessage, Headers as _, Message as _, OwnedMessage};

use super::blocks::{Aggregate, LetterPosition};
use super::{Found, SinkLetter, decode, position};
use crate::common::error::Failure;
use crate::config::{DeadLetters, SinkConnector};
use crate::deadletter::{Action, LetterId, Log};
use crate::sink::position::TopicPartition;

/// Each window needs a new Kafka client, so it is much larger than a batch.
const WINDOW_BYTES: usize = 8 << 20;
/// An allowance for the structures that hold a record and its headers.
const RECORD_OVERHEAD: usize = 2048;

/// A dead-letter record without its key, payload and headers.
pub(super) struct LetterOutline {
    pub(super) id: LetterId,
    pub(super) position: LetterPosition,
    pub(super) settled: Option<Action>,
    pub(super) event_id: String,
    pub(super) key_hash: Option<Aggregate>,
    pub(super) database_time_us: i64,
    pub(super) origin_partition: Arc<TopicPartition>,
    pub(super) origin_offset: i64,
    pub(super) origin_time_ms: Option<i64>,
    /// It was written to block its key.
    pub(super) is_blocking: bool,
    pub(super) is_selected: bool,
    /// Only if versions give the order of a replay.
    pub(super) version: Option<i64>,
    /// About how much memory the whole record takes.
    pub(super) bytes: usize,
}

impl LetterOutline {
    /// Outlines share the entries of `partitions`.
    pub(super) fn new(
        found: &Found,
        is_selected: bool,
        version: Option<i64>,
        partitions: &mut HashSet<Arc<TopicPartition>>,
    ) -> Self {
        let letter = &found.letter;
        let origin = letter.origin();
        let partition = Arc::new((origin.topic.to_owned(), origin.partition));
        let origin_partition = partitions.get(&partition).cloned().unwrap_or(partition);
        partitions.insert(Arc::clone(&origin_partition));
        Self {
            id: found.id,
            position: position(found),
            settled: found.settled,
            event_id: letter.event_id().to_owned(),
            key_hash: letter.key_hash(),
            database_time_us: letter.database_time_us(),
            origin_partition,
            origin_offset: origin.offset,
            origin_time_ms: origin.time_ms,
            is_blocking: letter.get("blocks").is_some(),
            is_selected,
            version,
            bytes: memory_of(&letter.record),
        }
    }
}

fn memory_of(record: &OwnedMessage) -> usize {
    let mut bytes = RECORD_OVERHEAD;
    bytes += record.key().unwrap_or_default().len();
    bytes += record.payload().unwrap_or_default().len();
    if let Some(headers) = record.headers() {
        for header in headers.iter() {
            // `SinkLetter::errors` has a copy of most headers.
            bytes += 2 * (header.key.len() + header.value.unwrap_or_default().len());
        }
    }
    bytes
}

/// How many records with these sizes make up the next window. The first one always fits.
pub(super) fn window_len(sizes: impl IntoIterator<Item = usize>) -> usize {
    let mut len = 0;
    let mut bytes = 0;
    for size in sizes {
        if bytes >= WINDOW_BYTES {
            break;
        }
        len += 1;
        bytes += size;
    }
    len
}

/// Reads the whole records of `outlines`. The result lacks those that the topic has lost meanwhile.
pub(super) async fn read_window(
    sink: &SinkConnector,
    topics: &DeadLetters,
    outlines: &[&LetterOutline],
) -> Result<HashMap<LetterPosition, SinkLetter>, Failure> {
    if outlines.is_empty() {
        return Ok(HashMap::new());
    }
    let ids: HashMap<LetterPosition, LetterId> = outlines
        .iter()
        .map(|outline| (outline.position, outline.id))
        .collect();
    let spans = spans_of(ids.keys().copied());
    let connector = sink.name.clone();
    let take = move |record: &BorrowedMessage<'_>| {
        let position = LetterPosition {
            offset: record.offset(),
            partition: record.partition(),
        };
        let expected = ids.get(&position)?;
        let (id, letter) = decode(record, &connector).ok()?;
        // A recreated topic uses the same offsets for other records.
        (id == *expected).then_some((position, letter))
    };
    let log = Log::new(&sink.name, topics, &sink.producer);
    Ok(log.read_spans(spans, take).await?.into_iter().collect())
}

/// The offsets from the first to the last of `positions` in each partition.
fn spans_of(positions: impl IntoIterator<Item = LetterPosition>) -> BTreeMap<i32, Range<i64>> {
    let mut spans: BTreeMap<i32, Range<i64>> = BTreeMap::new();
    for LetterPosition { offset, partition } in positions {
        let span = spans.entry(partition).or_insert(offset..offset);
        span.start = span.start.min(offset);
        span.end = span.end.max(offset + 1);
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_ends_with_the_record_that_fills_it() {
        let half = WINDOW_BYTES / 2;
        assert_eq!(window_len([1, 1, 1]), 3);
        assert_eq!(window_len([half, 0, half, 1]), 3);
        assert_eq!(window_len([2 * WINDOW_BYTES, 1]), 1);
    }

    #[test]
    fn a_span_covers_the_positions_of_its_partition_in_any_order() {
        let positions = [(0, 7), (2, 0), (0, 3), (0, 5)]
            .map(|(partition, offset)| LetterPosition { offset, partition });
        assert_eq!(spans_of(positions), BTreeMap::from([(0, 3..8), (2, 0..1)]));
    }
}
