//! Dead-letters or skips events that cannot be published.

use std::collections::HashMap;

use tokio::time::Instant;
use tracing::error;

use super::{Transfer, wall_clock_ms};
use crate::deadletter::{Audit, Letter};
use crate::error::{Class, Failure};
use crate::lsn::{Lsn, ResumePoint};
use crate::observability::{Awaited, Telemetry};
use crate::outbox::Item;
use crate::publish::context::Context;
use crate::publish::dead_letters::{DeadLetterQueue, ReadFrom, Unpublishable};
use crate::publish::retry::RejectedEvent;
use crate::record::{Origin, Record, TableIndex};
use crate::source::row::Operation;

impl Transfer {
    /// Opens the dead-letter queue, if one is configured, and prepares its topics. Call this before
    /// the first event.
    pub(in crate::publish) async fn open_dead_letters(
        &mut self,
        context: &Context,
        read_from: ReadFrom,
    ) -> Result<(), Failure> {
        let Some(letters) = DeadLetterQueue::open(context, read_from).await? else {
            return Ok(());
        };
        for topic in letters.topics() {
            self.producer.prepare(topic).await?;
            self.counters.add_topic(topic, self.telemetry.topic(topic));
        }
        self.dead_letters = Some(letters);
        context.telemetry.awaits(Awaited::Postgres);
        Ok(())
    }

    pub(super) fn is_aggregate_blocked(&self, item: &Item<'_>) -> bool {
        let letters = self.dead_letters.as_ref();
        letters.is_some_and(|letters| letters.is_aggregate_blocked(&self.outbox, item))
    }

    /// Dead-letters a tolerated event that cannot be published, or skips it if there is no
    /// dead-letter queue.
    pub(super) fn dead_letter_or_skip(
        &mut self,
        item: &Item<'_>,
        origin: Origin,
        why: Unpublishable,
        now_ms: i64,
    ) -> Result<(), Failure> {
        #[cfg(feature = "sabotage")]
        if crate::sabotage::is("skip") {
            return Ok(());
        }
        if let Some(letters) = &self.dead_letters {
            let letter = letters.build_letter(&self.outbox, item, why);
            let raw_topic = self.outbox.raw_topic(item);
            return self.send_dead_letter(&letter, &raw_topic, origin, now_ms);
        }
        match why {
            // Already logged and counted when Kafka rejected it.
            Unpublishable::RejectedByKafka(_) | Unpublishable::AggregateBlocked => {}
            Unpublishable::Poison(poison) => report_skipped(&self.telemetry, &poison),
            Unpublishable::RejectedByProducer(failure) => report_skipped(&self.telemetry, &failure),
        }
        Ok(())
    }

    /// Enqueues a dead-letter record in place of its event.
    pub(super) fn send_dead_letter(
        &mut self,
        letter: &Letter,
        raw_topic: &str,
        origin: Origin,
        now_ms: i64,
    ) -> Result<(), Failure> {
        let Some(letters) = &mut self.dead_letters else {
            return Err(Failure::internal("a dead letter without a topic for it"));
        };
        let record = letters.register(letter, raw_topic, now_ms)?;
        match record {
            Some(record) => self.enqueue_internal(&record, origin).map_err(|failure| {
                // The new failure has no origin, so that it is not tolerated as well.
                let attempt = format!("store the dead letter of {}", letter.describe());
                Failure::new(failure.class(), attempt).caused_by(failure)
            }),
            None => Ok(()),
        }
    }

    /// Enqueues a dead-letter or audit record, whose topic was prepared at startup.
    fn enqueue_internal(&mut self, record: &Record<'_>, origin: Origin) -> Result<(), Failure> {
        self.producer.enqueue(record, origin)?;
        if let Some(topic) = self.counters.find(&record.topic) {
            self.counters.count(topic, record);
        }
        Ok(())
    }

    /// Applies a record from the audit topic, and enqueues the reply, if any.
    pub(super) fn apply_audit(&mut self, audit: &Audit) -> Result<(), Failure> {
        let Some(letters) = &mut self.dead_letters else {
            return Ok(());
        };
        let answer = letters.apply_audit(audit, wall_clock_ms());
        match answer {
            Some(answer) => self.enqueue_internal(&answer, self.internal_origin()),
            None => Ok(()),
        }
    }

    /// The origin of a record that walpost generates itself and that has no row.
    pub(super) fn internal_origin(&self) -> Origin {
        Origin {
            lsn: self
                .positions
                .resume_point()
                .map_or(Lsn::MIN, ResumePoint::lsn),
            table: TableIndex::NONE,
            committed_us: None,
        }
    }

    /// Until when reading is paused for the replay of an aggregate.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.dead_letters.as_ref()?.paused_until()
    }
}

/// The reason why Kafka rejected this event's record in an earlier attempt, if it did.
pub(super) fn earlier_rejection<'m>(
    rejected_events: &'m HashMap<RejectedEvent, String>,
    item: &Item<'_>,
    record: &Record<'_>,
) -> Option<&'m String> {
    if rejected_events.is_empty() {
        return None;
    }
    let id = record.event_id();
    // A repeated snapshot has the row at another LSN.
    let anywhere = id.is_some()
        && matches!(item, Item::Change(change) if matches!(change.operation, Operation::Read { .. }));
    if anywhere {
        let found = rejected_events.iter().find(|((_, known), _)| *known == id);
        return found.map(|(_, reason)| reason);
    }
    rejected_events.get(&(item.lsn(), id))
}

pub(super) fn report_skipped(telemetry: &Telemetry, why: &impl std::fmt::Display) {
    telemetry.error(Class::Poison);
    telemetry.dropped("poison", 1);
    error!(error = %why, "skipping an event (errors.tolerance=all)");
}
