//! Reads a source's pending dead letters from its last checkpoint, and makes the next checkpoint.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use tracing::debug;

use super::checkpoint::{LetterCheckpoint, MIN_AUDIT_RECORDS, TopicProgress};
use super::ledger::LetterPlaces;
use super::letter::{Letter, LetterId};
use super::log::{AUDIT, FoundLetter, GROUP, LETTERS, Log, News, Unlike};
use crate::common::error::Failure;
use crate::common::record::{Record, wall_clock_ms};
use crate::kafka::{EndOffsets, IfMissing, ReadEnd, StateReader};

/// Each gap in a partition needs a new client, so only the widest gaps between pending records are skipped.
const MAX_GAPS: usize = 15;
/// A client prefetches about as many records.
const MIN_GAP: i64 = 1_000;

/// One read of the two topics. Its methods block.
pub(super) struct PendingReader<'a> {
    log: &'a Log,
    audit_topic: String,
    records_read: Cell<u64>,
}

impl<'a> PendingReader<'a> {
    pub(super) fn new(log: &'a Log) -> Self {
        Self {
            log,
            audit_topic: log.topics.audit_topic(),
            records_read: Cell::new(0),
        }
    }

    /// Passes each pending letter to `take`, in the order of each partition. The audit topic is read first,
    /// as in [`Log::read`].
    pub(super) fn read(&self, take: &mut dyn FnMut(FoundLetter)) -> Result<News, Failure> {
        let mut news = News {
            progress: self.last_checkpoint()?.unwrap_or_default(),
            ..News::default()
        };
        self.read_audit(&mut news)?;
        let LetterCheckpoint { letters, tally, .. } = &mut news.progress;
        let ledger = &mut tally.ledger;
        self.read_places(&ledger.pending, take)?;
        let mut foreign = 0;
        self.read_new(
            self.letters(),
            letters,
            &mut |record| match self.log.decode(record) {
                Ok((id, letter)) => {
                    ledger.add(id, record.partition(), record.offset());
                    if ledger.is_pending(id, record.partition(), record.offset()) {
                        take(pending_letter(record, id, letter));
                    }
                }
                Err(unlike) => foreign += u64::from(unlike == Unlike::Letter),
            },
        )?;
        news.foreign = foreign;
        debug!(
            records_read = self.records_read.get(),
            "read the pending dead letters"
        );
        Ok(news)
    }

    /// Passes those of `places` that the topic still has to `take`, in the order of each partition.
    pub(super) fn read_places(
        &self,
        places: &LetterPlaces,
        take: &mut dyn FnMut(FoundLetter),
    ) -> Result<(), Failure> {
        let offsets = places
            .iter()
            .map(|&(_, partition, offset)| (partition, offset));
        for spans in spans(&offsets.collect()) {
            let mut reader = self.open(self.letters())?;
            reader.limit_to(&spans);
            reader.read_rest(&mut |record| {
                self.count_record();
                if let Ok((id, letter)) = self.log.decode(record)
                    && places.contains(&(id, record.partition(), record.offset()))
                {
                    take(pending_letter(record, id, letter));
                }
            })?;
        }
        Ok(())
    }

    /// The newest checkpoint, if both topics still have all that it covers.
    pub(super) fn last_checkpoint(&self) -> Result<Option<LetterCheckpoint>, Failure> {
        let mut reader = self.open(self.audit())?;
        let offsets: i64 = reader.unread().values().map(|span| span.end).sum();
        if offsets < MIN_AUDIT_RECORDS as i64 {
            return Ok(None);
        }
        let connector = &self.log.connector;
        let key = LetterCheckpoint::key(connector);
        let mut newest = None;
        reader.search(&key, &mut |record| {
            self.count_record();
            if record.key() == Some(key.as_slice())
                && let Some(value) = record.payload()
                && let Some(checkpoint) = LetterCheckpoint::decode(value, connector)
            {
                newest = Some(checkpoint);
            }
            newest.is_some()
        })?;
        let Some(checkpoint) = newest else {
            return Ok(None);
        };
        let ids = [checkpoint.letters.topic_id, checkpoint.audit.topic_id];
        let is_intact = self.topic_ids()? == Some(ids)
            && self.is_intact(self.letters(), &checkpoint.letters)?
            && self.is_intact(self.audit(), &checkpoint.audit)?;
        Ok(is_intact.then_some(checkpoint))
    }

    /// The record of a checkpoint that covers `news` and the audit records since, if one is due.
    pub(super) fn next_checkpoint(
        &self,
        mut news: News,
    ) -> Result<Option<Record<'static>>, Failure> {
        self.read_audit(&mut news)?;
        if !LetterCheckpoint::is_due(news.audit_records, &news.progress.tally.ledger) {
            return Ok(None);
        }
        // They may be pending letters in the format of a later release.
        if news.foreign > 0 {
            return Err(Failure::config(
                "the dead-letter topic has records that are not dead letters of a source",
            ));
        }
        let Some([letters, audit]) = self.topic_ids()? else {
            return Err(Failure::config("Kafka reports no topic ids"));
        };
        let mut checkpoint = news.progress;
        checkpoint.letters.topic_id = letters;
        checkpoint.audit.topic_id = audit;
        checkpoint
            .into_record(&self.log.connector, &self.audit_topic, wall_clock_ms())
            .map(Some)
            .map_err(|error| Failure::internal("encode a checkpoint").caused_by(error))
    }

    fn read_audit(&self, news: &mut News) -> Result<(), Failure> {
        let LetterCheckpoint {
            audit: progress,
            tally,
            ..
        } = &mut news.progress;
        let mut records = 0;
        news.audited = self.read_new(self.audit(), progress, &mut |record| {
            records += 1;
            if let Some(audit) = self.log.audit(record.payload()) {
                tally.add_audit(&audit);
            }
        })?;
        news.audit_records += records;
        Ok(())
    }

    /// Passes the records after `progress` to `on_record`, and returns the end offsets. It begins with the last
    /// record of `progress`, so that a truncation since the checkpoint was checked cannot hide a record.
    fn read_new(
        &self,
        topic: (&str, &str),
        progress: &mut TopicProgress,
        on_record: &mut dyn FnMut(&BorrowedMessage<'_>),
    ) -> Result<EndOffsets, Failure> {
        let mut reader = self.open(topic)?;
        let retained = reader.unread();
        let mut unread = retained.clone();
        for (partition, span) in &mut unread {
            if let Some(last) = progress.partitions.get(partition) {
                span.start = last.offset;
            }
        }
        reader.limit_to(&unread);
        let mut unconfirmed: BTreeSet<i32> = progress.partitions.keys().copied().collect();
        reader.read_rest(&mut |record| {
            self.count_record();
            let partition = record.partition();
            if !unconfirmed.contains(&partition) {
                let log_start = retained.get(&partition).map_or(0, |span| span.start);
                progress.advance(record, log_start);
                on_record(record);
            } else if progress.ends_with(record) {
                unconfirmed.remove(&partition);
            }
        })?;
        if !unconfirmed.is_empty() {
            let (what, name) = topic;
            return Err(Failure::retriable(format!(
                "read {what} {name:?}: it was truncated or recreated meanwhile"
            )));
        }
        Ok(retained
            .into_iter()
            .map(|(partition, span)| (partition, span.end))
            .collect())
    }

    /// Whether the topic has only grown since `progress`.
    fn is_intact(&self, topic: (&str, &str), progress: &TopicProgress) -> Result<bool, Failure> {
        let mut reader = self.open(topic)?;
        if !progress.is_retained(&reader.unread()) {
            return Ok(false);
        }
        let last_records: BTreeMap<i32, Range<i64>> = progress
            .partitions
            .iter()
            .map(|(partition, last)| (*partition, last.offset..last.offset + 1))
            .collect();
        reader.limit_to(&last_records);
        let mut confirmed = 0;
        reader.read_rest(&mut |record| {
            self.count_record();
            confirmed += usize::from(progress.ends_with(record));
        })?;
        Ok(confirmed == last_records.len())
    }

    /// The ids of the dead-letter topic and the audit topic, if both have one.
    fn topic_ids(&self) -> Result<Option<[u128; 2]>, Failure> {
        let topics = [self.log.topics.topic.clone(), self.audit_topic.clone()];
        let found = self.log.reader()?.topic_ids(&topics)?;
        let ids = topics.map(|topic| found.get(&topic).copied().unwrap_or(0));
        Ok((!ids.contains(&0)).then_some(ids))
    }

    fn open(&self, topic: (&str, &str)) -> Result<StateReader, Failure> {
        StateReader::open(
            ReadEnd::HighWatermark,
            &self.log.properties,
            GROUP,
            topic,
            IfMissing::Empty,
        )
    }

    fn letters(&self) -> (&str, &str) {
        (LETTERS, &self.log.topics.topic)
    }

    fn audit(&self) -> (&str, &str) {
        (AUDIT, &self.audit_topic)
    }

    fn count_record(&self) {
        self.records_read.set(self.records_read.get() + 1);
    }
}

fn pending_letter(record: &BorrowedMessage<'_>, id: LetterId, letter: Letter) -> FoundLetter {
    FoundLetter {
        letter,
        id,
        partition: record.partition(),
        offset: record.offset(),
        time_ms: record.timestamp().to_millis(),
        settled: None,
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
