//! Applies fetched records: all partitions in one transaction, and partition by partition after an error.
//!
//! The next batch is fetched and decoded while a transaction runs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use rdkafka::message::Message as _;

use super::Task;
use crate::common::error::{Class, Failure};
use crate::config::{SinkConnector, Versions};
use crate::deadletter::Cause;
use crate::outbound::traces;
use crate::postgres::is_refusal;
use crate::sink::apply::bisector::BatchBisector;
use crate::sink::apply::read_model::{Applied, Rejection};
use crate::sink::apply::waiting;
use crate::sink::consume::assignment::{Assignment, PartitionBatch, Record};
use crate::sink::consume::event::Event;
use crate::sink::dlq::blocks::{self, Aggregate, Block};
use crate::sink::dlq::writer::{LetterContent, Origin, RejectedEvent};
use crate::sink::position::history::History;
use crate::sink::position::store::OffsetChanges;

/// Batches grow towards `batch.size` while a transaction, and so its locks, lasts less than this.
const TRANSACTION_TIME: Duration = Duration::from_millis(400);

/// The size of the first batch, of slow ones, and of those after an error.
pub(super) fn small_batch_size(sink: &SinkConnector) -> usize {
    sink.batch_size.min(500)
}

/// Merges the records of all batches by timestamp, which puts most parent rows before their
/// children. Each partition keeps its order.
fn merge_by_timestamp<'r, 'g>(batches: &'r [PartitionBatch<'g>]) -> Vec<&'r Record<'g>> {
    let mut merged = Vec::new();
    for batch in batches {
        let mut latest = None;
        for record in &batch.records {
            latest = latest.max(record.time_ms());
            merged.push((latest, record));
        }
    }
    merged.sort_by_key(|(time, _)| *time);
    merged.into_iter().map(|(_, record)| record).collect()
}

/// The first `count` records of a batch, and the history after them.
struct Advance {
    count: usize,
    history: History,
}

impl PartitionBatch<'_> {
    /// Adds to `changes` the offset and history after the first `count` records, and their blocks.
    fn prepare(&self, count: usize, sink: &SinkConnector, changes: &mut OffsetChanges) -> Advance {
        let records = self.records[..count].iter();
        let blocks = records.clone().filter_map(|record| record.block.clone());
        changes.blocks.add.extend(blocks);
        let records = records.map(|record| &record.message);
        let history = self.history.after(self.from.next, records, sink);
        changes.advance(
            &self.topic_partition,
            self.from,
            self.offset_after(count),
            &history,
        );
        Advance { count, history }
    }

    /// Removes the records that the database has committed, and advances the partition's position.
    fn advance(&mut self, assignment: &mut Assignment<'_>, Advance { count, history }: Advance) {
        self.from.next = self.offset_after(count);
        self.history = history;
        self.records.drain(..count);
        assignment.record_advance(&self.topic_partition, self.from.next, &self.history);
    }
}

/// Rejected events to delete from `inbox_waiting`, and the blocks of their dead letters.
#[derive(Default)]
struct RemovedEvents {
    events: Vec<Event<'static>>,
    blocks: Vec<Block>,
}

impl Task {
    /// Applies the buffered records: in one transaction if possible, otherwise partition by
    /// partition.
    pub(super) fn apply_buffered(
        &mut self,
        assignment: &mut Assignment<'_>,
    ) -> Result<(), Failure> {
        let is_full = assignment.is_full(self.batch_limit);
        let batches = assignment.take_ready()?;
        if batches.is_empty() || !self.verify_topics(assignment)? {
            return Ok(());
        }
        #[cfg(feature = "sabotage")]
        assignment.group.sabotage_commit_early();
        // A batch with a blocked key is rolled back, and the next one is likely to have that key too.
        let is_retrying = std::mem::take(&mut self.meets_blocks) || self.backoff.attempts() > 0;
        let count = batches.iter().map(|batch| batch.records.len()).sum();
        let may_share = !is_retrying && self.rollback_budget.allows(count);
        let (mut together, mut separately): (Vec<_>, Vec<_>) =
            batches.into_iter().partition(|batch| {
                may_share
                    && batch.blocked.is_none()
                    && batch
                        .records
                        .iter()
                        .all(|it| it.event.is_ok() && it.block.is_none())
            });
        if !together.is_empty() && !self.apply_together(assignment, &mut together)? {
            self.batch_limit = small_batch_size(&self.context.sink);
            separately.append(&mut together);
        }
        for mut batch in separately {
            self.apply_partition(assignment, &mut batch)?;
            assignment.put_back(batch);
        }
        if is_full {
            self.progress.get().saturated_at = Some(Instant::now());
        }
        self.clear_error();
        Ok(())
    }

    /// Applies the batches of several partitions in one transaction, and prefetches meanwhile.
    /// Returns `false` if the database rejects an event, or a key is blocked.
    fn apply_together(
        &mut self,
        assignment: &mut Assignment<'_>,
        batches: &mut [PartitionBatch<'_>],
    ) -> Result<bool, Failure> {
        let mut changes = OffsetChanges::default();
        let prepare = |batch: &PartitionBatch<'_>| {
            batch.prepare(batch.records.len(), &self.context.sink, &mut changes)
        };
        let advances: Vec<Advance> = batches.iter().map(prepare).collect();
        let records = merge_by_timestamp(batches);
        let began = Instant::now();
        let aggregates = records
            .iter()
            .filter_map(|record| self.aggregate_of(record));
        changes.blocks.unblocked = aggregates.collect();
        let (applied, fetched) = self.block_on(async {
            let transaction = self.apply_in_transaction(&changes, &records, &[]);
            Ok::<_, Failure>(
                tokio::join!(biased; transaction, assignment.prefetch(self.batch_limit)),
            )
        })?;
        match applied {
            Ok(()) => {}
            Err(rejection) if rejection.failure.class() == Class::Poison => {
                return fetched.map(|()| false);
            }
            Err(rejection) => return Err(rejection.failure),
        }
        self.rollback_budget.record_applied(records.len());
        let sink = &self.context.sink;
        let fitting = TRANSACTION_TIME.as_micros() * records.len() as u128
            / began.elapsed().as_micros().max(1);
        self.batch_limit = usize::try_from(fitting)
            .unwrap_or(usize::MAX)
            .clamp(small_batch_size(sink), sink.batch_size);
        for (batch, advance) in batches.iter_mut().zip(advances) {
            batch.advance(assignment, advance);
        }
        fetched.map(|()| true)
    }

    /// Applies one partition's records, bisecting to isolate and reject poison records. Records
    /// left in `batch` are blocked by a foreign key violation.
    fn apply_partition(
        &mut self,
        assignment: &mut Assignment<'_>,
        batch: &mut PartitionBatch<'_>,
    ) -> Result<(), Failure> {
        let mut bisector = BatchBisector::default();
        if batch.blocked.is_some() {
            bisector.record_rejected(1, Some(batch.offset_after(1) - 1));
        }
        let mut removed = RemovedEvents::default();
        // How many of the next records have had their keys looked up since the last rejected event.
        let mut looked_up = 0;
        while !batch.records.is_empty() && !self.is_stopping() {
            self.report(assignment);
            let count = if removed.events.is_empty() {
                let offsets = batch.records.iter().map(|record| record.message.offset());
                bisector.next_batch_size(offsets.take(self.rollback_budget.batch_size()))
            } else {
                // Later records must find the blocks of the removed events.
                1
            };
            if count > looked_up {
                if !self.follow_blocks(&mut batch.records[..count])? {
                    continue;
                }
                looked_up = count;
            }
            let mut changes = OffsetChanges::default();
            let advance = batch.prepare(count, &self.context.sink, &mut changes);
            changes.blocks.add.extend_from_slice(&removed.blocks);
            let records = batch.records[..count]
                .iter()
                .filter(|it| it.block.is_none());
            let records = Vec::from_iter(records);
            if count == 1 {
                // It is probably poison, and the combined statement would send it a second time.
                self.read_model()?.apply_next_individually();
            }
            let began = SystemTime::now();
            let rejection =
                match self.block_on(self.apply_in_transaction(&changes, &records, &removed.events))
                {
                    Ok(()) => {
                        batch.advance(assignment, advance);
                        // A wait that timed out also counts for the records that shared it.
                        batch.blocked.take_if(|it| {
                            it.since.elapsed() < self.context.sink.foreign_key_timeout
                        });
                        if let Some(blocked) = &mut batch.blocked {
                            blocked.barrier.record_progress();
                        }
                        looked_up -= count;
                        bisector.record_applied(count);
                        self.rollback_budget.record_applied(count);
                        removed = RemovedEvents::default();
                        continue;
                    }
                    Err(rejection) if rejection.failure.class() != Class::Poison => {
                        return Err(rejection.failure);
                    }
                    Err(rejection) => rejection,
                };
            let index = rejection.index.or((count == 1).then_some(0));
            let rejected = index.and_then(|index| records.get(index));
            if !bisector.record_rejected(count, rejected.map(|it| it.message.offset())) {
                continue;
            }
            if self.waits_for_parent(batch, &rejection.failure)? {
                break;
            }
            // A wait for a parent leaves the budget alone: without shared transactions, more children would wait.
            self.rollback_budget.record_poison();
            self.reject_first(assignment, batch, *rejection, &mut removed, began)?;
            looked_up = 0;
        }
        Ok(())
    }

    /// Rejects the batch's first record and passes it, or rejects the waiting event that it has released.
    fn reject_first(
        &mut self,
        assignment: &mut Assignment<'_>,
        batch: &mut PartitionBatch<'_>,
        Rejection {
            failure, waited, ..
        }: Rejection,
        removed: &mut RemovedEvents,
        began: SystemTime,
    ) -> Result<(), Failure> {
        let record = &batch.records[0];
        let reason = failure.to_string();
        let rejected = self.rejected(record, Cause::Poison, &reason);
        if let Some(waited) = waited {
            // The event that released the rejected one is retried, this time without it.
            let released = RejectedEvent {
                content: LetterContent::WaitingEvent(&waited),
                id: &waited.id,
                event_type: waited.get("type"),
                ..rejected
            };
            removed.blocks.extend(self.reject(&failure, released)?);
            removed.events.push(*waited);
            return Ok(());
        }
        self.emit_spans(&[record], began, Some(&failure));
        let mut changes = OffsetChanges::default();
        changes.blocks.add.extend(self.reject(&failure, rejected)?);
        let advance = batch.prepare(1, &self.context.sink, &mut changes);
        self.store(&changes)?;
        batch.advance(assignment, advance);
        Ok(())
    }

    /// Applies records and offset changes in one transaction, and records metrics and traces.
    async fn apply_in_transaction(
        &self,
        changes: &OffsetChanges,
        records: &[&Record<'_>],
        removed: &[Event<'static>],
    ) -> Result<(), Box<Rejection>> {
        let events = records.iter().enumerate().map(|(index, record)| {
            record.event.as_ref().map_err(|unreadable| {
                Rejection::at(Some(index), Failure::poison(unreadable.to_string()))
            })
        });
        let events = events.collect::<Result<Vec<_>, _>>()?;
        let began = SystemTime::now();
        self.warn_of_mismatches(&events);
        let applied = self.read_model()?.apply(changes, &events, removed).await?;
        self.record_metrics(&events, records, &applied);
        self.emit_spans(records, began, None);
        Ok(())
    }

    fn record_metrics(&self, events: &[&Event<'_>], records: &[&Record<'_>], applied: &Applied) {
        let telemetry = &self.context.telemetry;
        let mut topics: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for (index, _) in &applied.effects {
            topics.entry(&events[*index].topic).or_default().0 += 1;
        }
        for (event, record) in events.iter().zip(records) {
            topics.entry(&event.topic).or_default().1 += record.size() as u64;
        }
        for (topic, (events, bytes)) in topics {
            telemetry.topic(topic).add(events, bytes);
        }
        telemetry.repeated(applied.duplicates);
        let at_once = applied.effects.iter().filter(|(_, waited)| !waited);
        telemetry.arrived(at_once.filter_map(|(index, _)| {
            Some((records.get(*index)?.time_ms()?.saturating_mul(1000), 1))
        }));
    }

    /// Emits a span for each record, if tracing is enabled.
    fn emit_spans(&self, records: &[&Record<'_>], began: SystemTime, failure: Option<&Failure>) {
        let Some(tracer) = &self.tracer else { return };
        let text = failure.map(ToString::to_string);
        let refused = failure.zip(text.as_deref()).map(|(failure, text)| {
            let kind = failure.class().label();
            traces::Refused { kind, text }
        });
        for record in records {
            tracer.tell(&record.message, began, refused);
        }
    }

    /// Passes one batch of the events that waited for a repaired aggregate through the inbox again. The owner
    /// of partition 0 does this for all tasks.
    pub(super) fn release_repaired(&mut self, assignment: &Assignment<'_>) -> Result<(), Failure> {
        let first = assignment
            .checkpoints()
            .find(|(topic_partition, _)| topic_partition.1 == 0);
        let Some(((topic, _), _)) = first.filter(|_| self.context.sink.versions == Versions::Delta)
        else {
            return Ok(());
        };
        let read_model = self.read_model()?;
        let due = self.block_on(read_model.repaired(topic))?;
        if due.is_empty() {
            // This reads all originals, so it does not run for each batch.
            if waiting::keeps_originals(&self.context.sink) {
                self.block_on(waiting::delete_released(
                    read_model.db(),
                    &self.context.sink,
                ))?;
            }
            return Ok(());
        }
        let events: Vec<&Event<'_>> = due.iter().collect();
        let changes = OffsetChanges::default();
        let outcome = self.block_on(read_model.apply(&changes, &events, &due));
        match outcome {
            Ok(applied) => self.record_metrics(&events, &[], &applied),
            // Single events also avoid a deadlock or a timeout that the size of the batch has caused.
            Err(rejection)
                if rejection.failure.class() == Class::Poison || is_refusal(&rejection.failure) =>
            {
                for event in &due {
                    self.release_alone(topic, event)?;
                }
            }
            Err(rejection) => return Err(rejection.failure),
        }
        // More events may be due, so check again immediately.
        self.check_timer.next = Instant::now();
        Ok(())
    }

    /// Applies a waiting event, and those that it releases, in one transaction without the poison ones.
    fn release_alone(&mut self, topic: &str, event: &Event<'static>) -> Result<(), Failure> {
        let mut events = vec![event];
        let mut removed = vec![event.clone()];
        let mut changes = OffsetChanges::default();
        loop {
            let rejection =
                match self.block_on(self.read_model()?.apply(&changes, &events, &removed)) {
                    Ok(applied) => {
                        self.record_metrics(&events, &[], &applied);
                        return Ok(());
                    }
                    Err(it) if it.failure.class() != Class::Poison || events.is_empty() => {
                        return Err(it.failure);
                    }
                    Err(rejection) => rejection,
                };
            // The inbox does not keep the offset of a waiting event.
            let origin = Origin {
                topic,
                partition: -1,
                offset: -1,
                time_ms: None,
            };
            let rejected = rejection.waited.as_deref().unwrap_or(event);
            let key = rejected.key.as_deref();
            let key = key.filter(|_| blocks::is_enabled(&self.context.sink));
            let letter = RejectedEvent {
                content: LetterContent::WaitingEvent(rejected),
                origin,
                id: &rejected.id,
                event_type: rejected.get("type"),
                cause: Cause::Poison,
                reason: &rejection.failure.to_string(),
                aggregate: key.map(|key| Aggregate::of(key.as_bytes())),
            };
            let block = self.reject(&rejection.failure, letter)?;
            changes.blocks.add.extend(block);
            match rejection.waited {
                Some(waited) => removed.push(*waited),
                None => events.clear(),
            }
        }
    }
}
