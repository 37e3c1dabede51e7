//! A task's partitions, and the records that it has fetched and decoded.
//!
//! A partition is either unresolved (paused, without an offset) or active. Every interruption makes all
//! partitions unresolved, so there is one way to resume: from the database.
//!
//! Partitions are assigned paused, and seek to the stored offset. The client never resets an
//! offset, and never gets a logical one, whose lookup could undo a seek.
//!
//! A batch ends at 2 MiB of decoded events, because Avro can expand many times over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::message::{BorrowedMessage, Message as _};

use super::event::{Decoder, Event, UndecodableRecord};
use super::group::Group;
use crate::common::error::Failure;
use crate::common::log::{CodedMessage, LogCode};
use crate::config::SinkConnector;
use crate::sink::apply::foreign_keys::Blocked;
use crate::sink::dlq::blocks::Block;
use crate::sink::monitor::progress::PartitionReport;
use crate::sink::position::history::{Fingerprint, History};
use crate::sink::position::resume::{Resumption, Resumptions};
use crate::sink::position::{Checkpoint, Position, TopicId, TopicPartition};

/// Decoded bytes at which a batch is full.
pub(in crate::sink) const BATCH_BYTES: usize = 2 << 20;

/// Records that a blocked or held partition buffers before it is paused.
const MAX_BLOCKED_RECORDS: usize = 500;

/// The longest poll while a limit holds a record back, since no record announces that it can be raised.
const HELD_POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// A Kafka record and the event decoded from it.
pub(in crate::sink) struct Record<'g> {
    pub(in crate::sink) message: BorrowedMessage<'g>,
    pub(in crate::sink) event: Result<Event<'static>, UndecodableRecord>,
    /// Set once it has followed a dead letter of its key. Its offset commits with this instead of an effect.
    pub(in crate::sink) block: Option<Block>,
}

impl Record<'_> {
    pub(in crate::sink) fn size(&self) -> usize {
        self.message.payload_len() + self.message.key_len()
    }

    /// What counts towards [`BATCH_BYTES`]. Decoded Avro can be many times the size of its record.
    fn decoded_size(&self) -> usize {
        self.size().max(self.event.as_ref().map_or(0, Event::size))
    }

    pub(in crate::sink) fn time_ms(&self) -> Option<i64> {
        self.message.timestamp().to_millis()
    }
}

/// Consecutive records of one partition.
pub(in crate::sink) struct PartitionBatch<'g> {
    pub(in crate::sink) topic_partition: TopicPartition,
    /// The stored position before the first of them.
    pub(in crate::sink) from: Position,
    /// The history at that position.
    pub(in crate::sink) history: History,
    pub(in crate::sink) records: Vec<Record<'g>>,
    /// Set if the first record has violated a foreign key.
    pub(in crate::sink) blocked: Option<Blocked>,
}

impl PartitionBatch<'_> {
    /// The offset after its first `count` records.
    pub(in crate::sink) fn offset_after(&self, count: usize) -> i64 {
        let last = self.records[..count].last();
        last.map_or(self.from.next, |record| record.message.offset() + 1)
    }
}

/// Where an active partition stands.
pub(in crate::sink) struct PartitionHead {
    pub(in crate::sink) topic_partition: TopicPartition,
    pub(in crate::sink) position: Position,
    /// The offset of its first buffered record.
    pub(in crate::sink) buffered: Option<i64>,
}

/// A partition that is being fetched.
struct ActivePartition<'g> {
    checkpoint: Checkpoint,
    history: History,
    /// The last applied record, until the consumer has read it again.
    unverified: Option<Fingerprint>,
    /// The offset after the last fetched record.
    fetched: i64,
    records: Vec<Record<'g>>,
    blocked: Option<Blocked>,
    /// The records from this offset on are held back, because earlier ones of their keys may be in other partitions.
    limit: Option<i64>,
    is_paused: bool,
}

impl ActivePartition<'_> {
    fn holds_back(&self, record: &Record<'_>) -> bool {
        self.limit
            .is_some_and(|limit| record.message.offset() >= limit)
    }

    /// Whether its next record is held back.
    fn is_held(&self) -> bool {
        self.records
            .first()
            .is_some_and(|record| self.holds_back(record))
    }

    /// Whether a record before the stored offset shows that the log is not the one that was applied.
    fn is_contradicted_by(&mut self, message: &BorrowedMessage<'_>, sink: &SinkConnector) -> bool {
        let offset = message.offset();
        if let Some(expected) = self.unverified.take_if(|last| offset >= last.offset) {
            return Fingerprint::of(message, self.history.id_header(), sink) != expected;
        }
        // Only transaction markers and aborted records were between the two.
        offset < self.checkpoint.position.next
            && self
                .history
                .records
                .last()
                .is_some_and(|last| offset > last.offset)
    }
}

/// The partitions assigned to a task, with their buffered records.
pub(in crate::sink) struct Assignment<'g> {
    pub(in crate::sink) group: &'g Group,
    sink: Arc<SinkConnector>,
    decoder: Decoder,
    /// A fetched record that waits for its Avro schema. Nothing is polled meanwhile.
    awaiting_schema: Option<BorrowedMessage<'g>>,
    partitions: BTreeMap<TopicPartition, Option<ActivePartition<'g>>>,
    /// Unresolved partitions whose log contradicts their history.
    pub(in crate::sink) suspects: BTreeSet<TopicPartition>,
    /// Unresolved partitions whose search waits for an open transaction.
    pub(in crate::sink) deferred: BTreeMap<TopicPartition, Position>,
    /// The topics that this consumer has read, and when their ids were last verified.
    pub(in crate::sink) topic_ids: BTreeMap<String, TopicId>,
    pub(in crate::sink) verified_at: Option<Instant>,
    /// How many partitions each topic had when one of them was last started.
    pub(in crate::sink) partition_counts: BTreeMap<String, usize>,
    /// Records and bytes fetched for the next batch.
    buffered: (usize, usize),
    /// Reused, so that a lookup allocates nothing.
    key: TopicPartition,
}

impl<'g> Assignment<'g> {
    pub(in crate::sink) fn new(group: &'g Group, sink: &Arc<SinkConnector>) -> Self {
        Self {
            group,
            sink: Arc::clone(sink),
            decoder: Decoder::new(sink),
            suspects: BTreeSet::new(),
            deferred: BTreeMap::new(),
            awaiting_schema: None,
            partitions: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
            verified_at: None,
            partition_counts: BTreeMap::new(),
            buffered: (0, 0),
            key: TopicPartition::default(),
        }
    }

    fn active(&self) -> impl Iterator<Item = (&TopicPartition, &ActivePartition<'g>)> {
        self.partitions
            .iter()
            .filter_map(|(topic_partition, active)| Some((topic_partition, active.as_ref()?)))
    }

    pub(in crate::sink) fn checkpoints(
        &self,
    ) -> impl Iterator<Item = (&TopicPartition, &Checkpoint)> {
        self.active()
            .map(|(topic_partition, active)| (topic_partition, &active.checkpoint))
    }

    /// The active partitions of `topic`.
    pub(in crate::sink) fn heads(&self, topic: &str) -> Vec<PartitionHead> {
        self.partitions
            .range((topic.to_owned(), 0)..=(topic.to_owned(), i32::MAX))
            .filter_map(|(topic_partition, active)| Some((topic_partition, active.as_ref()?)))
            .map(|(topic_partition, active)| PartitionHead {
                topic_partition: topic_partition.clone(),
                position: active.checkpoint.position,
                buffered: active.records.first().map(|record| record.message.offset()),
            })
            .collect()
    }

    /// Holds back an active partition's records from the offset `limit` on.
    pub(in crate::sink) fn set_limit(
        &mut self,
        topic_partition: &TopicPartition,
        limit: Option<i64>,
    ) {
        if let Some(Some(active)) = self.partitions.get_mut(topic_partition) {
            active.limit = limit;
        }
    }

    /// The assigned partitions whose offsets have yet to be read from the database.
    pub(in crate::sink) fn unresolved(&self) -> Vec<TopicPartition> {
        let unresolved = self
            .partitions
            .iter()
            .filter(|(_, active)| active.is_none());
        unresolved
            .map(|(topic_partition, _)| topic_partition.clone())
            .collect()
    }

    /// Seeks partitions to their checkpoints and resumes fetching them.
    pub(in crate::sink) fn activate(&mut self, resumptions: Resumptions) -> Result<(), Failure> {
        let last_applied =
            |it: &Resumption| it.history.records.last().copied().filter(|_| it.rereads);
        let offsets = resumptions.iter().map(|(topic_partition, it)| {
            let offset = last_applied(it).map_or(it.checkpoint.position.next, |last| last.offset);
            (topic_partition.clone(), offset)
        });
        self.group.seek(&offsets.collect())?;
        self.group.resume(resumptions.keys())?;
        for (topic_partition, resumption) in resumptions {
            let unverified = last_applied(&resumption);
            let Resumption {
                checkpoint,
                history,
                ..
            } = resumption;
            self.suspects.remove(&topic_partition);
            self.group.record_stored(&topic_partition, &checkpoint);
            self.topic_ids
                .entry(topic_partition.0.clone())
                .or_insert(checkpoint.position.topic_id);
            let active = ActivePartition {
                fetched: checkpoint.position.next,
                checkpoint,
                history,
                unverified,
                records: Vec::new(),
                blocked: None,
                limit: None,
                is_paused: false,
            };
            self.partitions.insert(topic_partition, Some(active));
        }
        Ok(())
    }

    /// Pauses all partitions, discards their buffered records and makes them unresolved.
    pub(in crate::sink) fn suspend(&mut self) -> Result<(), Failure> {
        self.awaiting_schema = None;
        self.group
            .pause(self.active().map(|(topic_partition, _)| topic_partition))?;
        self.partitions
            .values_mut()
            .for_each(|active| *active = None);
        self.buffered = (0, 0);
        Ok(())
    }

    /// Makes a partition unresolved, so that its position is searched for.
    fn suspect(&mut self, topic_partition: TopicPartition) -> Result<(), Failure> {
        self.group.pause([&topic_partition])?;
        self.partitions.insert(topic_partition.clone(), None);
        self.suspects.insert(topic_partition);
        Ok(())
    }

    pub(in crate::sink) fn is_full(&self, limit: usize) -> bool {
        self.buffered.0 >= limit || self.buffered.1 >= BATCH_BYTES
    }

    /// Fetches up to `limit` records. Waits at most `timeout`, and only while there is nothing to apply.
    pub(in crate::sink) fn fill(
        &mut self,
        limit: usize,
        mut timeout: Duration,
    ) -> Result<(), Failure> {
        for (_, active) in self
            .active()
            .filter(|(_, active)| !active.records.is_empty())
        {
            if active.is_held() {
                timeout = timeout.min(HELD_POLL_TIMEOUT);
                continue;
            }
            let retry_in = |it: &Blocked| it.retry_at.saturating_duration_since(Instant::now());
            timeout = timeout.min(active.blocked.as_ref().map_or(Duration::ZERO, retry_in));
        }
        while !self.is_full(limit) && self.poll(std::mem::take(&mut timeout))? {}
        Ok(())
    }

    /// Buffers records that have already arrived while a database transaction is in flight. Yields
    /// regularly so that the transaction can make progress.
    pub(in crate::sink) async fn prefetch(&mut self, limit: usize) -> Result<(), Failure> {
        loop {
            tokio::task::yield_now().await;
            for _ in 0..64 {
                if self.is_full(limit) || !self.poll(Duration::ZERO)? {
                    return Ok(());
                }
            }
        }
    }

    /// Polls the consumer once, handles rebalances and buffers the record. Returns whether there
    /// was a record.
    pub(in crate::sink) fn poll(&mut self, timeout: Duration) -> Result<bool, Failure> {
        if self.awaiting_schema.is_some() {
            return Ok(false);
        }
        let polled = self.group.poll(timeout);
        for (topic_partition, assigned) in self.group.assignment_changes() {
            if assigned {
                self.partitions.insert(topic_partition, None);
            } else {
                self.partitions.remove(&topic_partition);
            }
        }
        let Some(message) = polled? else {
            return Ok(false);
        };
        let lacks_schema = self.decoder.lacks_schema(&message);
        self.buffer(message, lacks_schema).map(|()| true)
    }

    pub(in crate::sink) fn waits_for_schema(&self) -> bool {
        self.awaiting_schema.is_some()
    }

    /// Fetches the Avro schemas of the record that waits for them, and buffers the record.
    pub(in crate::sink) async fn fetch_schemas_and_buffer(
        &mut self,
        sink: &SinkConnector,
    ) -> Result<(), Failure> {
        if let Some(message) = &self.awaiting_schema {
            self.decoder.fetch_schemas(sink, message).await?;
        }
        self.awaiting_schema
            .take()
            .map_or(Ok(()), |message| self.buffer(message, false))
    }

    /// Decodes and buffers a record, or keeps it undecoded if it lacks a schema. Ignores duplicates
    /// and inactive partitions, and pauses a blocked or held partition whose buffer is full.
    fn buffer(&mut self, message: BorrowedMessage<'g>, lacks_schema: bool) -> Result<(), Failure> {
        message.topic().clone_into(&mut self.key.0);
        self.key.1 = message.partition();
        let active = self.partitions.get_mut(&self.key).and_then(Option::as_mut);
        let Some(active) = active else { return Ok(()) };
        if active.is_contradicted_by(&message, &self.sink) {
            return self.suspect(self.key.clone());
        }
        if message.offset() < active.fetched {
            return Ok(());
        }
        if lacks_schema {
            self.awaiting_schema = Some(message);
            return Ok(());
        }
        active.fetched = message.offset() + 1;
        let suffix = active
            .history
            .id_suffix(&message, active.checkpoint.recreated_as());
        let event = self.decoder.read(&message, suffix);
        let record = Record {
            event: event.map(Event::into_owned),
            message,
            block: None,
        };
        self.buffered = (self.buffered.0 + 1, self.buffered.1 + record.decoded_size());
        let must_wait = active.blocked.is_some() || active.holds_back(&record);
        active.records.push(record);
        if must_wait && !active.is_paused {
            let bytes: usize = active.records.iter().map(Record::decoded_size).sum();
            if active.records.len() >= MAX_BLOCKED_RECORDS || bytes >= BATCH_BYTES / 8 {
                self.group.pause([&self.key])?;
                active.is_paused = true;
            }
        }
        Ok(())
    }

    /// Removes and returns the buffered records by partition, except those that are held back, and
    /// those of blocked partitions whose retry is not due.
    pub(in crate::sink) fn take_ready(&mut self) -> Result<Vec<PartitionBatch<'g>>, Failure> {
        self.buffered = (0, 0);
        let mut batches = Vec::new();
        let now = Instant::now();
        for (topic_partition, active) in &mut self.partitions {
            let Some(active) = active else { continue };
            if active.records.is_empty() {
                if std::mem::take(&mut active.is_paused) {
                    self.group.resume([topic_partition])?;
                }
            } else if !active.is_held()
                && active.blocked.as_ref().is_none_or(|it| it.retry_at <= now)
            {
                let ready = active
                    .records
                    .partition_point(|record| !active.holds_back(record));
                let held = active.records.split_off(ready);
                batches.push(PartitionBatch {
                    topic_partition: topic_partition.clone(),
                    from: active.checkpoint.position,
                    history: active.history.clone(),
                    records: std::mem::replace(&mut active.records, held),
                    blocked: active.blocked.take(),
                });
            }
        }
        Ok(batches)
    }

    /// Puts the unapplied records of a batch back at the front of their partition's buffer.
    pub(in crate::sink) fn put_back(&mut self, batch: PartitionBatch<'g>) {
        if let Some(Some(active)) = self.partitions.get_mut(&batch.topic_partition) {
            active.blocked = batch.blocked.filter(|_| !batch.records.is_empty());
            active.records.splice(..0, batch.records);
        }
    }

    /// Records that the database has committed the offset `next`. Does nothing if the partition was
    /// revoked meanwhile.
    pub(in crate::sink) fn record_advance(
        &mut self,
        topic_partition: &TopicPartition,
        next: i64,
        history: &History,
    ) {
        if let Some(Some(active)) = self.partitions.get_mut(topic_partition) {
            active.history.clone_from(history);
            active.checkpoint.position.next = next;
            self.group
                .record_stored(topic_partition, &active.checkpoint);
        }
    }

    /// Partitions whose consumer position has passed transaction markers or aborted records, with their
    /// stored position and history, and the consumer's. Unless it is stored, the deletion of those
    /// offsets would look like a gap.
    pub(in crate::sink) fn skipped_offsets(
        &mut self,
    ) -> Result<Vec<(TopicPartition, Position, History, i64)>, Failure> {
        // The consumer position has also passed the record that waits for its schema.
        if self.awaiting_schema.is_some() {
            return Ok(Vec::new());
        }
        let mut skipped = Vec::new();
        for (topic_partition, next) in self.group.positions() {
            let Some(Some(active)) = self.partitions.get(&topic_partition) else {
                continue;
            };
            let from = active.checkpoint.position;
            match active.unverified {
                Some(last) if next > last.offset => self.suspect(topic_partition)?,
                None if active.fetched <= from.next && next > from.next => {
                    skipped.push((topic_partition, from, active.history.clone(), next));
                }
                _ => {}
            }
        }
        Ok(skipped)
    }

    pub(in crate::sink) fn report(&self) -> BTreeMap<TopicPartition, PartitionReport> {
        let state = self.group.state();
        let reports = self.partitions.iter().map(|(topic_partition, active)| {
            let blocked = active.as_ref().and_then(|active| active.blocked.as_ref());
            let report = PartitionReport {
                position: state.checkpoints.get(topic_partition).map(|it| it.position),
                blocked: if active.is_none() && self.deferred.contains_key(topic_partition) {
                    Some(CodedMessage::new(
                        LogCode::KafkaTransactionOpen,
                        "a producer's open transaction blocks the search for the sink's position",
                    ))
                } else if active.as_ref().is_some_and(ActivePartition::is_held) {
                    Some(CodedMessage::new(
                        LogCode::SinkPartitionsAdded,
                        "the topic is new to the sink or has gained partitions, or key.converter has changed; waiting for earlier records in its other partitions",
                    ))
                } else {
                    blocked.map(|it| CodedMessage::new(LogCode::SinkParentAwaited, &it.cause))
                },
            };
            (topic_partition.clone(), report)
        });
        reports.collect()
    }
}
