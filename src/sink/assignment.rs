//! A task's partitions, and the records that it has fetched and decoded.
//!
//! A partition is either unresolved (paused, without an offset) or active. Every interruption makes all
//! partitions unresolved, so there is one way to resume: from the database.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rdkafka::message::{BorrowedMessage, Message as _};

use super::event::{Decoder, Event, UndecodableRecord};
use super::group::Group;
use super::position::{Checkpoint, Position, TopicId, TopicPartition};
use super::progress::PartitionReport;
use crate::config::SinkConnector;
use crate::error::Failure;

/// Decoded bytes at which a batch is full.
pub(super) const BATCH_BYTES: usize = 2 << 20;

/// Records that a blocked partition buffers before it is paused.
const MAX_BLOCKED_RECORDS: usize = 500;

/// A Kafka record and the event decoded from it.
pub(super) struct Record<'g> {
    pub(super) message: BorrowedMessage<'g>,
    pub(super) event: Result<Event<'static>, UndecodableRecord>,
}

impl Record<'_> {
    pub(super) fn size(&self) -> usize {
        self.message.payload_len() + self.message.key_len()
    }

    /// What counts towards [`BATCH_BYTES`]. Decoded Avro can be many times the size of its record.
    fn decoded_size(&self) -> usize {
        self.size().max(self.event.as_ref().map_or(0, Event::size))
    }

    pub(super) fn time_ms(&self) -> Option<i64> {
        self.message.timestamp().to_millis()
    }
}

/// Consecutive records of one partition.
pub(super) struct PartitionBatch<'g> {
    pub(super) topic_partition: TopicPartition,
    /// The stored position before the first of them.
    pub(super) from: Position,
    pub(super) records: Vec<Record<'g>>,
    /// Set if the first record has violated a foreign key.
    pub(super) blocked: Option<Blocked>,
}

/// The state of a record that violates a foreign key and waits for its parent row, which may arrive
/// in another partition.
pub(super) struct Blocked {
    pub(super) since: Instant,
    pub(super) retry_at: Instant,
    /// Records before this offset were fetched when the wait began, and have waited as long.
    pub(super) end_offset: i64,
    pub(super) cause: String,
}

/// A partition that is being fetched.
struct ActivePartition<'g> {
    checkpoint: Checkpoint,
    /// The offset after the last fetched record.
    fetched: i64,
    records: Vec<Record<'g>>,
    blocked: Option<Blocked>,
    is_paused: bool,
}

/// The partitions assigned to a task, with their buffered records.
pub(super) struct Assignment<'g> {
    pub(super) group: &'g Group,
    decoder: Decoder,
    /// A fetched record that waits for its Avro schema. Nothing is polled meanwhile.
    awaiting_schema: Option<BorrowedMessage<'g>>,
    partitions: BTreeMap<TopicPartition, Option<ActivePartition<'g>>>,
    /// The topics that this consumer has read, and when their ids were last verified.
    pub(super) topic_ids: BTreeMap<String, TopicId>,
    pub(super) verified_at: Option<Instant>,
    /// Records and bytes fetched for the next batch.
    buffered: (usize, usize),
    /// Reused, so that a lookup allocates nothing.
    key: TopicPartition,
}

impl<'g> Assignment<'g> {
    pub(super) fn new(group: &'g Group, decoder: Decoder) -> Self {
        Self {
            group,
            decoder,
            awaiting_schema: None,
            partitions: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
            verified_at: None,
            buffered: (0, 0),
            key: TopicPartition::default(),
        }
    }

    fn active(&self) -> impl Iterator<Item = (&TopicPartition, &ActivePartition<'g>)> {
        self.partitions
            .iter()
            .filter_map(|(topic_partition, active)| Some((topic_partition, active.as_ref()?)))
    }

    pub(super) fn checkpoints(&self) -> impl Iterator<Item = (&TopicPartition, &Checkpoint)> {
        self.active()
            .map(|(topic_partition, active)| (topic_partition, &active.checkpoint))
    }

    /// The assigned partitions whose offsets have yet to be read from the database.
    pub(super) fn unresolved(&self) -> Vec<TopicPartition> {
        let unresolved = self
            .partitions
            .iter()
            .filter(|(_, active)| active.is_none());
        unresolved
            .map(|(topic_partition, _)| topic_partition.clone())
            .collect()
    }

    /// Seeks partitions to their checkpoints and resumes fetching them.
    pub(super) fn activate(
        &mut self,
        checkpoints: BTreeMap<TopicPartition, Checkpoint>,
    ) -> Result<(), Failure> {
        self.group.seek(&checkpoints)?;
        self.group.resume(checkpoints.keys())?;
        for (topic_partition, checkpoint) in checkpoints {
            self.group.record_stored(&topic_partition, &checkpoint);
            self.topic_ids
                .entry(topic_partition.0.clone())
                .or_insert(checkpoint.position.topic_id);
            let active = ActivePartition {
                fetched: checkpoint.position.next,
                checkpoint,
                records: Vec::new(),
                blocked: None,
                is_paused: false,
            };
            self.partitions.insert(topic_partition, Some(active));
        }
        Ok(())
    }

    /// Pauses all partitions, discards their buffered records and makes them unresolved.
    pub(super) fn suspend(&mut self) -> Result<(), Failure> {
        self.awaiting_schema = None;
        self.group
            .pause(self.active().map(|(topic_partition, _)| topic_partition))?;
        self.partitions
            .values_mut()
            .for_each(|active| *active = None);
        self.buffered = (0, 0);
        Ok(())
    }

    pub(super) fn is_full(&self, limit: usize) -> bool {
        self.buffered.0 >= limit || self.buffered.1 >= BATCH_BYTES
    }

    /// Fetches up to `limit` records. Waits at most `timeout`, and only while there is nothing to apply.
    pub(super) fn fill(&mut self, limit: usize, mut timeout: Duration) -> Result<(), Failure> {
        for (_, active) in self
            .active()
            .filter(|(_, active)| !active.records.is_empty())
        {
            let retry_in = |it: &Blocked| it.retry_at.saturating_duration_since(Instant::now());
            timeout = timeout.min(active.blocked.as_ref().map_or(Duration::ZERO, retry_in));
        }
        while !self.is_full(limit) && self.poll(std::mem::take(&mut timeout))? {}
        Ok(())
    }

    /// Buffers records that have already arrived while a database transaction is in flight. Yields
    /// regularly so that the transaction can make progress.
    pub(super) async fn prefetch(&mut self, limit: usize) -> Result<(), Failure> {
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
    pub(super) fn poll(&mut self, timeout: Duration) -> Result<bool, Failure> {
        if self.awaiting_schema.is_some() {
            return Ok(false);
        }
        let polled = self.group.poll(timeout);
        for (topic_partition, assigned) in self.group.assignment_changes() {
            match assigned {
                true => self.partitions.insert(topic_partition, None),
                false => self.partitions.remove(&topic_partition),
            };
        }
        let Some(message) = polled? else {
            return Ok(false);
        };
        let lacks_schema = self.decoder.lacks_schema(&message);
        self.buffer(message, lacks_schema).map(|()| true)
    }

    pub(super) fn waits_for_schema(&self) -> bool {
        self.awaiting_schema.is_some()
    }

    /// Fetches the Avro schemas of the record that waits for them, and buffers the record.
    pub(super) async fn fetch_schemas_and_buffer(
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
    /// and inactive partitions, and pauses a blocked partition whose buffer is full.
    fn buffer(&mut self, message: BorrowedMessage<'g>, lacks_schema: bool) -> Result<(), Failure> {
        message.topic().clone_into(&mut self.key.0);
        self.key.1 = message.partition();
        let active = self.partitions.get_mut(&self.key).and_then(Option::as_mut);
        let Some(active) = active.filter(|active| message.offset() >= active.fetched) else {
            return Ok(());
        };
        if lacks_schema {
            self.awaiting_schema = Some(message);
            return Ok(());
        }
        active.fetched = message.offset() + 1;
        let event = self
            .decoder
            .read(&message, active.checkpoint.recreated_as());
        let record = Record {
            event: event.map(Event::into_owned),
            message,
        };
        self.buffered = (self.buffered.0 + 1, self.buffered.1 + record.decoded_size());
        active.records.push(record);
        if active.blocked.is_some() && !active.is_paused {
            let bytes: usize = active.records.iter().map(Record::decoded_size).sum();
            if active.records.len() >= MAX_BLOCKED_RECORDS || bytes >= BATCH_BYTES / 8 {
                self.group.pause([&self.key])?;
                active.is_paused = true;
            }
        }
        Ok(())
    }

    /// Removes and returns the buffered records by partition, except those of blocked partitions
    /// whose retry is not due.
    pub(super) fn take_ready(&mut self) -> Result<Vec<PartitionBatch<'g>>, Failure> {
        self.buffered = (0, 0);
        let (mut batches, now) = (Vec::new(), Instant::now());
        for (topic_partition, active) in &mut self.partitions {
            let Some(active) = active else { continue };
            if active.records.is_empty() {
                if std::mem::take(&mut active.is_paused) {
                    self.group.resume([topic_partition])?;
                }
            } else if active.blocked.as_ref().is_none_or(|it| it.retry_at <= now) {
                batches.push(PartitionBatch {
                    topic_partition: topic_partition.clone(),
                    from: active.checkpoint.position,
                    records: std::mem::take(&mut active.records),
                    blocked: active.blocked.take(),
                });
            }
        }
        Ok(batches)
    }

    /// Puts the unapplied records of a batch back at the front of their partition's buffer.
    pub(super) fn put_back(&mut self, batch: PartitionBatch<'g>) {
        if let Some(Some(active)) = self.partitions.get_mut(&batch.topic_partition) {
            active.blocked = batch.blocked.filter(|_| !batch.records.is_empty());
            active.records.splice(..0, batch.records);
        }
    }

    /// Records that the database has committed the offset `next`. Does nothing if the partition was
    /// revoked meanwhile.
    pub(super) fn record_advance(&mut self, topic_partition: &TopicPartition, next: i64) {
        if let Some(Some(active)) = self.partitions.get_mut(topic_partition) {
            active.checkpoint.position.next = next;
            self.group
                .record_stored(topic_partition, &active.checkpoint);
        }
    }

    /// Restarts the foreign key timeout of blocked records newer than `time_ms`, the timestamp of a
    /// record just applied. Their parent rows may still be in that backlog.
    pub(super) fn restart_foreign_key_waits(&mut self, time_ms: i64) {
        for active in self.partitions.values_mut().flatten() {
            if let Some(blocked) = &mut active.blocked
                && active.records.first().and_then(Record::time_ms) > Some(time_ms)
            {
                blocked.since = Instant::now();
            }
        }
    }

    /// Partitions whose consumer position has passed transaction markers or aborted records, with that
    /// position. Unless it is stored, their deletion would look like a gap.
    pub(super) fn skipped_offsets(&self) -> Vec<(TopicPartition, Position, i64)> {
        // The consumer position has also passed the record that waits for its schema.
        if self.awaiting_schema.is_some() {
            return Vec::new();
        }
        let positions = self.group.positions();
        let idle = self
            .active()
            .filter(|(_, active)| active.fetched <= active.checkpoint.position.next);
        let skipped = idle.filter_map(|(topic_partition, active)| {
            let (from, next) = (active.checkpoint.position, *positions.get(topic_partition)?);
            (next > from.next).then(|| (topic_partition.clone(), from, next))
        });
        skipped.collect()
    }

    pub(super) fn report(&self) -> BTreeMap<TopicPartition, PartitionReport> {
        let state = self.group.state();
        let reports = self.partitions.iter().map(|(topic_partition, active)| {
            let blocked = active.as_ref().and_then(|active| active.blocked.as_ref());
            let report = PartitionReport {
                position: state.checkpoints.get(topic_partition).map(|it| it.position),
                blocked: blocked.map(|blocked| blocked.cause.clone()),
            };
            (topic_partition.clone(), report)
        });
        reports.collect()
    }
}
