//! Handles poison events, and sends the later events of a blocked key after them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rdkafka::message::Message as _;

use super::Task;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, error, warn};
use crate::deadletter::{Cause, default_order_lacks_acl, replay_step};
use crate::sink::apply::inbox;
use crate::sink::apply::read_model::ReadModel;
use crate::sink::consume::assignment::Record;
use crate::sink::dlq::blocks::{self, Aggregate, Block};
use crate::sink::dlq::writer::{DlqWriter, LetterContent, Origin, RejectedEvent};
use crate::sink::dlq::{database_time_us, leftover_blocks, reconcile_blocks};
use crate::sink::{REPLAY_CAVEAT, replay_may_reorder};

/// How often a task that a replay has paused looks again.
const PAUSE_POLL: Duration = Duration::from_millis(50);

const FOLLOWS: &str = "an earlier event of its key is a dead letter";

impl Task {
    /// Makes the blocks agree with the dead-letter topic: at the start, and after a reconnect, which may
    /// follow a restore that has brought blocks back.
    pub(super) fn reconcile_blocks(&self, read_model: &ReadModel) -> Result<(), Failure> {
        let sink = &self.context.sink;
        let db = read_model.db();
        let asked_at = Instant::now();
        let Some(topics) = sink.errors.letters_in_use().filter(|it| it.by_aggregate) else {
            return self.require_settled_blocks(read_model);
        };
        let reconciled = self.block_on(async {
            let mut last = self.context.blocks_reconciled_at.lock().await;
            let is_done = match *last {
                Some(at) => at >= asked_at || blocks::count(db, sink).await?.1 == 0,
                None => false,
            };
            if !is_done {
                let began = Instant::now();
                match reconcile_blocks(db, sink, topics).await {
                    // The blocks are in the inbox, so new dead letters still keep their keys' order.
                    Err(failure) if default_order_lacks_acl(topics, &failure) => warn!(
                        LogCode::KafkaAclMissing,
                        error = %failure,
                        "dead-letter records from a time without ordering do not block their keys"
                    ),
                    outcome => outcome?,
                }
                *last = Some(began);
            }
            Ok(())
        });
        reconciled.map_err(|failure| self.context.credentials.kafka.reclassify(failure))
    }

    /// See [`leftover_blocks::require_settled`].
    pub(super) fn require_settled_blocks(&self, read_model: &ReadModel) -> Result<(), Failure> {
        let sink = &self.context.sink;
        self.block_on(leftover_blocks::require_settled(read_model.db(), sink))
            .map_err(|failure| self.context.credentials.kafka.reclassify(failure))
    }

    /// The aggregate that a dead letter of `record` blocks.
    pub(super) fn aggregate_of(&self, record: &Record<'_>) -> Option<Aggregate> {
        // A converter can write a null key as text.
        let is_null = record.event.as_ref().is_ok_and(|it| it.key_hash.is_none());
        let blocks = blocks::is_enabled(&self.context.sink) && !is_null;
        record.message.key().filter(|_| blocks).map(Aggregate::of)
    }

    /// Writes a dead letter for each record of a blocked key, and gives the record the block to commit.
    /// Returns `false` if a replay has paused the sink; nothing may be applied then.
    pub(super) fn follow_blocks(&mut self, records: &mut [Record<'_>]) -> Result<bool, Failure> {
        let aggregates: Vec<_> = records.iter().map(|it| self.aggregate_of(it)).collect();
        let asked: Vec<_> = aggregates.iter().flatten().copied().collect();
        if asked.is_empty() {
            return Ok(true);
        }
        let sink = &self.context.sink;
        let db = self.read_model()?.db();
        // In this order, since a replay releases its keys before it ends the pause.
        let (is_paused, mut blocked) = self.block_on(db.transact(async {
            tokio::try_join!(biased; blocks::is_paused(db, sink), blocks::blocked(db, sink, &asked))
        }))?;
        let mut followers = Vec::new();
        let mut has_uncommitted = false;
        for (record, aggregate) in records.iter_mut().zip(aggregates) {
            if let Some(block) = &record.block {
                blocked.insert(block.aggregate);
                has_uncommitted = true;
            } else if aggregate.is_some_and(|it| blocked.contains(&it)) {
                followers.push(record);
            }
        }
        self.remove_duplicates(&mut followers)?;
        if followers.is_empty() {
            return Ok(true);
        }
        self.meets_blocks = true;
        // The replay cannot apply a dead letter before its block is committed.
        if is_paused && !has_uncommitted {
            std::thread::sleep(PAUSE_POLL);
            return Ok(false);
        }
        let letters: Vec<_> = followers
            .iter()
            .map(|record| self.rejected(record, Cause::Order, FOLLOWS))
            .collect();
        let written = self.write_letters(&letters)?;
        for (record, block) in followers.into_iter().zip(written) {
            record.block = block;
        }
        Ok(true)
    }

    /// Leaves the records whose id is known to the inbox, which skips or rejects them.
    fn remove_duplicates(&self, records: &mut Vec<&mut Record<'_>>) -> Result<(), Failure> {
        fn ids<'r>(record: &'r Record<'_>) -> impl Iterator<Item = &'r str> {
            let event = record.event.iter();
            event.flat_map(|it| std::iter::once(&*it.id).chain(it.legacy_id.as_deref()))
        }
        let all: BTreeSet<&str> = records.iter().flat_map(|record| ids(record)).collect();
        if !all.is_empty() {
            let db = self.read_model()?.db();
            let known = self.block_on(inbox::received(db, &self.context.sink, all))?;
            records.retain(|record| !ids(record).any(|id| known.contains_key(id)));
        }
        Ok(())
    }

    /// The dead letter for `record`.
    pub(super) fn rejected<'r>(
        &self,
        record: &'r Record<'_>,
        cause: Cause,
        reason: &'r str,
    ) -> RejectedEvent<'r> {
        let avro = self.context.sink.converters.key.avro();
        let avro_key = avro.and_then(|_| record.event.as_ref().ok()?.key.as_deref());
        RejectedEvent {
            content: LetterContent::Record(&record.message, avro_key),
            origin: Origin::of(&record.message),
            id: record
                .event
                .as_ref()
                .map_or_else(|it| &*it.id, |it| &*it.id),
            event_type: record
                .event
                .as_ref()
                .ok()
                .and_then(|event| event.get("type")),
            cause,
            reason,
            aggregate: self.aggregate_of(record),
        }
    }

    /// Handles a poison event as `errors.*` configure: stops, skips it, or writes a dead-letter record.
    /// `failure` is the event's reason with its parts, such as the steps of a remedy. Returns the block to commit.
    pub(super) fn reject(
        &mut self,
        failure: &Failure,
        event: RejectedEvent<'_>,
    ) -> Result<Option<Block>, Failure> {
        let sink = &self.context.sink;
        let telemetry = &self.context.telemetry;
        let id = event.id;
        let reason = event.reason;
        if !sink.errors.tolerate {
            let message = failure.diagnostic().within(&event.to_string());
            return Err(Failure::of(Class::Poison, message).of_event(Some(id.to_owned())));
        }
        telemetry.error(Class::Poison);
        if sink.errors.dead_letters.is_none() {
            error!(
                LogCode::EventDropped,
                "{event}: {reason}; skipped (errors.tolerance=all)"
            );
            telemetry.sink_skipped_event();
            return Ok(None);
        }
        Ok(self.write_letters(&[event])?.pop().flatten())
    }

    /// Writes dead-letter records, and returns the block of each.
    fn write_letters(
        &mut self,
        events: &[RejectedEvent<'_>],
    ) -> Result<Vec<Option<Block>>, Failure> {
        let sink = &self.context.sink;
        let topics = sink
            .errors
            .dead_letters
            .as_ref()
            .ok_or_else(|| Failure::internal("write a dead letter without a topic"))?;
        let dlq_writer = match self.dlq_writer.take() {
            Some(dlq_writer) => dlq_writer,
            None => self.block_on(DlqWriter::open(sink, topics))?,
        };
        let time_us = self.block_on(database_time_us(self.read_model()?.db()))?;
        let written = self.block_on(dlq_writer.write(events, Some(time_us)))?;
        self.dlq_writer = Some(dlq_writer);
        for event in events {
            let mut warning = Diagnostic::new(format!("{event} goes to the dead-letter topic"));
            if event.cause == Cause::Poison && !event.id.is_empty() {
                if replay_may_reorder(sink) {
                    warning =
                        warning.detail(format!("The sink blocks no key, so {REPLAY_CAVEAT}."));
                }
                warning = warning.step(replay_step(event.id));
            }
            warn!(
                LogCode::EventDeadLettered,
                error = event.reason,
                message = warning.as_field()
            );
            self.context.telemetry.dead_letter(event.cause.label());
        }
        Ok(written)
    }
}
