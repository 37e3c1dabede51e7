//! Dead-letters or skips events that cannot be published.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::columns::UnusableColumns;
use super::sender::Sender;
use super::{Pipeline, wall_clock_ms};
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, error};
use crate::common::lsn::Lsn;
use crate::common::record::{Now, Origin, Record, TableIndex};
use crate::deadletter::{Audit, Letter};
use crate::observability::Awaited;
use crate::publish::context::Context;
use crate::publish::pipeline::dead_letters::{DeadLetterQueue, ReadFrom, Unpublishable};
use crate::publish::retry::{EventRejection, RejectedEvent, RetryPlan};
use crate::records::{Item, Poison, RecordBuilder};
use crate::source::row::Operation;

/// What an attempt does about poison events.
pub(super) struct PoisonHandler {
    /// `errors.tolerance=all`.
    pub(super) tolerate: bool,
    pub(super) dead_letters: Option<DeadLetterQueue>,
    pub(super) columns: UnusableColumns,
    rejected_events: HashMap<RejectedEvent, EventRejection>,
    has_sent_event: bool,
}

impl PoisonHandler {
    pub(super) fn new(context: &Context, plan: &RetryPlan) -> Self {
        Self {
            tolerate: context.connector.errors.tolerate,
            dead_letters: None,
            columns: UnusableColumns::new(Arc::clone(&context.connector)),
            rejected_events: plan.rejected_events.clone(),
            has_sent_event: false,
        }
    }

    pub(super) fn tolerates(&self, failure: &Failure) -> bool {
        self.tolerate && failure.class() == Class::Poison && !failure.is_caused_by_config()
    }

    /// Whether to continue after an event that cannot be converted. If the configuration is at fault, the
    /// following events would be skipped or dead-lettered too.
    pub(super) fn tolerates_event(&self, item: &Item<'_>, poison: &Poison) -> bool {
        self.tolerate && !self.columns.is_at_fault(item, poison)
    }

    /// Whether the event that was just enqueued must be acknowledged before any other is sent. The first
    /// may be the one that stopped the last run, and later ones must not be published again at every start.
    pub(super) fn take_first_event(&mut self) -> bool {
        !std::mem::replace(&mut self.has_sent_event, true) && !self.tolerate
    }

    /// Whether the event's aggregate has a pending dead-letter record.
    pub(super) fn is_aggregate_blocked(
        &self,
        record_builder: &RecordBuilder,
        item: &Item<'_>,
    ) -> bool {
        let letters = self.dead_letters.as_ref();
        letters.is_some_and(|letters| letters.is_aggregate_blocked(record_builder, item))
    }

    /// Dead-letters a tolerated event that cannot be published, or skips it if there is no
    /// dead-letter queue.
    pub(super) fn dead_letter_or_skip(
        &mut self,
        record_builder: &RecordBuilder,
        sender: &mut Sender,
        (item, origin): (&Item<'_>, Origin),
        why: Unpublishable,
        now_ms: i64,
    ) -> Result<(), Failure> {
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("skip") {
            return Ok(());
        }
        if let Some(letters) = &self.dead_letters {
            let letter = letters.build_letter(record_builder, item, why);
            let raw_topic = record_builder.raw_topic(item);
            return self.send_dead_letter(sender, &letter, &raw_topic, origin, now_ms);
        }
        match why {
            // Already logged and counted when Kafka rejected it.
            Unpublishable::RejectedByKafka(_) | Unpublishable::AggregateBlocked => {}
            Unpublishable::Poison(poison) => report_skipped(sender, &poison.into()),
            Unpublishable::RejectedByProducer(failure) => report_skipped(sender, &failure),
        }
        Ok(())
    }

    /// Enqueues a dead-letter record in place of its event.
    pub(super) fn send_dead_letter(
        &mut self,
        sender: &mut Sender,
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
            Some(record) => enqueue_internal(sender, &record, origin).map_err(|failure| {
                // The new failure has no origin, so that it is not tolerated as well.
                let attempt = format!("store the dead letter of {}", letter.describe());
                Failure::new(failure.class(), attempt).caused_by(failure)
            }),
            None => Ok(()),
        }
    }

    /// Until when reading is paused for the replay of an aggregate.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.dead_letters.as_ref()?.paused_until()
    }

    /// The reason why Kafka rejected this event's record in an earlier attempt, if it did.
    #[inline]
    pub(super) fn earlier_rejection(
        &self,
        item: &Item<'_>,
        record: &Record<'_>,
    ) -> Option<&EventRejection> {
        if self.rejected_events.is_empty() {
            None
        } else {
            self.find_rejection(item, record)
        }
    }

    #[cold]
    fn find_rejection(&self, item: &Item<'_>, record: &Record<'_>) -> Option<&EventRejection> {
        let id = record.event_id();
        // A repeated snapshot has the row at another LSN.
        let anywhere = id.is_some()
            && matches!(item, Item::Change(change) if matches!(change.operation, Operation::Read { .. }));
        if anywhere {
            let found = self
                .rejected_events
                .iter()
                .find(|((_, known), _)| *known == id);
            return found.map(|(_, rejection)| rejection);
        }
        self.rejected_events.get(&(item.lsn(), id))
    }
}

impl Pipeline {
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
            self.sender.prepare_topic(topic).await?;
        }
        self.poison.dead_letters = Some(letters);
        context.telemetry.awaits(Awaited::Postgres);
        Ok(())
    }

    /// Applies a record from the audit topic, and enqueues the reply, if any.
    pub(super) fn apply_audit(&mut self, audit: &Audit) -> Result<(), Failure> {
        let origin = self.internal_origin();
        let letters = self.poison.dead_letters.as_mut();
        match letters.and_then(|letters| letters.apply_audit(audit, wall_clock_ms())) {
            Some(answer) => enqueue_internal(&mut self.sender, &answer, origin),
            None => Ok(()),
        }
    }

    /// The origin of a record that walpost generates itself and that has no row.
    pub(super) fn internal_origin(&self) -> Origin {
        Origin {
            lsn: self.position.lsn().unwrap_or(Lsn::MIN),
            table: TableIndex::NONE,
            committed_us: None,
        }
    }
}

/// Enqueues a dead-letter or audit record, whose topic was prepared at startup.
fn enqueue_internal(
    sender: &mut Sender,
    record: &Record<'_>,
    origin: Origin,
) -> Result<(), Failure> {
    let topic = sender.find_topic(&record.topic);
    let topic = topic.ok_or_else(|| Failure::internal("a dead letter without a topic for it"))?;
    sender.enqueue(topic, record, origin, Now::read())
}

pub(super) fn report_skipped(sender: &Sender, failure: &Failure) {
    // Its steps cannot bring a skipped event back.
    let why = failure.diagnostic().without_remedy();
    sender.telemetry.error(Class::Poison);
    sender.losses.add_skipped_events("poison", 1);
    error!(LogCode::EventDropped, error = %why, "skipping an event (errors.tolerance=all)");
}
