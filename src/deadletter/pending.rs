//! Reads a source's pending dead letters from its last checkpoint, and makes the next checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::checkpoint::{LetterCheckpoint, MIN_AUDIT_RECORDS};
use super::ledger::{LetterPlaces, LetterTally};
use super::log::{AUDIT, FoundLetter, LETTERS, Log, READ_AHEAD};
use crate::common::error::Failure;
use crate::common::record::{Record, wall_clock_ms};
use crate::kafka::{Anchors, TopicChange};

/// Each gap in a partition needs a new client, so only the widest gaps between pending records are skipped.
const MAX_GAPS: usize = 15;
/// A client prefetches about as many records.
const MIN_GAP: i64 = 1_000;

impl Log {
    /// As [`Log::read`], for a source's pending letters. It skips the others as far as a checkpoint allows.
    pub(crate) async fn read_pending(
        &self,
        take: impl AsyncFnMut(FoundLetter) -> Result<(), Failure>,
    ) -> Result<LetterCheckpoint, Failure> {
        self.stream(READ_AHEAD, take, |log, take| {
            let mut progress = log.last_checkpoint()?.unwrap_or_default();
            log.read_new_audits(&mut progress)?;
            let fetched = log.read_places(&progress.tally.ledger.pending, take)?;
            log.read_new(&log.topics.topic, &mut progress, &mut |tally, record| {
                if let Some(found) = tally.read_letter(record, log.decode(record))
                    && tally.ledger.pending.contains(&found.place())
                {
                    take(found);
                }
            })?;
            let records_read = progress.tally.records_read + fetched;
            debug!(records_read, "read the pending dead letters");
            Ok(progress)
        })
        .await
    }

    /// Passes those of a source's letters at `places` that the topic still has to `take`, in the order of each
    /// partition. Returns the number of fetched records. Blocks.
    pub(crate) fn read_places(
        &self,
        places: &LetterPlaces,
        take: &mut dyn FnMut(FoundLetter),
    ) -> Result<u64, Failure> {
        let offsets = places.iter().map(|place| (place.1, place.2)).collect();
        let mut fetched = 0;
        for spans in spans(&offsets) {
            let mut reader = self.open(LETTERS, &self.topics.topic)?;
            reader.limit_to(&spans);
            reader.read_rest(&mut |record| {
                fetched += 1;
                if let Ok((id, letter)) = self.decode(record)
                    && places.contains(&(id, record.partition(), record.offset()))
                {
                    take(FoundLetter::pending(record, id, letter));
                }
            })?;
        }
        Ok(fetched)
    }

    /// A source's newest checkpoint, if both topics still have all that it covers. Blocks.
    pub(crate) fn last_checkpoint(&self) -> Result<Option<LetterCheckpoint>, Failure> {
        let mut reader = self.open(AUDIT, &self.topics.audit_topic())?;
        if reader.end_offsets().values().sum::<i64>() < MIN_AUDIT_RECORDS as i64 {
            return Ok(None);
        }
        let key = LetterCheckpoint::key(&self.connector);
        let mut newest = None;
        let mut fetched = 0;
        reader.search(&key, &mut |record| {
            fetched += 1;
            if record.key() == Some(key.as_slice())
                && let Some(value) = record.payload()
                && let Some(checkpoint) = LetterCheckpoint::decode(value, &self.connector)
            {
                newest = Some(checkpoint);
            }
            newest.is_some()
        })?;
        let Some(mut checkpoint) = newest else {
            return Ok(None);
        };
        checkpoint.tally.records_read = fetched;
        let topics = self.topic_names();
        let never = CancellationToken::new();
        let change = checkpoint.read_on(self, &topics, Anchors::Only, &never, &mut |_, _| {})?;
        // A deletion counts even if it removed only settled records, because it changes which copy of an
        // event an audit record settles.
        Ok((change == TopicChange::Grown).then_some(checkpoint))
    }

    /// The record of a checkpoint that covers `progress` and the audit records since, if one is due.
    pub(crate) async fn next_checkpoint(
        &self,
        mut progress: LetterCheckpoint,
    ) -> Result<Option<Record<'static>>, Failure> {
        self.blocking(move |log| {
            log.read_new_audits(&mut progress)?;
            let change = progress.letters.change.max(progress.audit.change);
            if !progress.is_due() || change != TopicChange::Grown {
                return Ok(None);
            }
            // They may be pending letters in the format of a later release.
            if progress.tally.foreign > 0 {
                return Err(Failure::config(
                    "the dead-letter topic has records that are not dead letters of a source",
                ));
            }
            if progress.letters.topic_id == 0 || progress.audit.topic_id == 0 {
                return Err(Failure::config("Kafka reports no topic ids"));
            }
            progress
                .into_record(&log.connector, &log.topics.audit_topic(), wall_clock_ms())
                .map(Some)
                .map_err(|error| Failure::internal("encode a checkpoint").caused_by(error))
        })
        .await
    }

    fn read_new_audits(&self, progress: &mut LetterCheckpoint) -> Result<(), Failure> {
        let topic = self.topics.audit_topic();
        self.read_new(&topic, progress, &mut |tally, record| {
            tally.read_audit(self, record);
        })
    }

    /// Fails after a truncation since the checkpoint was checked, which could hide a record.
    fn read_new(
        &self,
        topic: &str,
        progress: &mut LetterCheckpoint,
        on_record: &mut dyn FnMut(&mut LetterTally, &BorrowedMessage<'_>),
    ) -> Result<(), Failure> {
        let topics = [topic.to_owned()];
        let never = CancellationToken::new();
        let change = progress.read_on(self, &topics, Anchors::All, &never, on_record)?;
        if change >= TopicChange::Truncated {
            return Err(Failure::retriable(format!(
                "read topic {topic:?}: it was truncated or recreated meanwhile"
            )));
        }
        Ok(())
    }
}

/// Spans of offsets that contain all `records`, for a few reads in a row. Each read has the next span of
/// every partition.
fn spans(records: &BTreeSet<(i32, i64)>) -> Vec<BTreeMap<i32, Range<i64>>> {
    let mut min_gap = MIN_GAP;
    loop {
        let mut reads: Vec<BTreeMap<i32, Range<i64>>> = Vec::new();
        let mut index = 0;
        let mut previous = None;
        for &(partition, offset) in records {
            index = match previous.replace((partition, offset)) {
                Some(last) if last.0 == partition => index + usize::from(offset - last.1 > min_gap),
                _ => 0,
            };
            if index == reads.len() {
                reads.push(BTreeMap::new());
            }
            reads[index].entry(partition).or_insert(offset..offset).end = offset + 1;
        }
        if reads.len() <= MAX_GAPS + 1 {
            return reads;
        }
        min_gap = min_gap.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_skip_only_a_few_wide_gaps() {
        let records = BTreeSet::from([(0, 3), (0, 900), (0, 50_000), (1, 7)]);
        let expected = [
            BTreeMap::from([(0, 3..901), (1, 7..8)]),
            BTreeMap::from([(0, 50_000..50_001)]),
        ];
        assert_eq!(spans(&records), expected);

        let mut scattered: BTreeSet<(i32, i64)> = (0..100).map(|n| (0, n * 2_000)).collect();
        scattered.insert((0, 900_000));
        let expected = [0..198_001, 900_000..900_001].map(|span| BTreeMap::from([(0, span)]));
        assert_eq!(spans(&scattered), expected);
    }
}
