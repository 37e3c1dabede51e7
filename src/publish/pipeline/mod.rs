//! Turns events into Kafka records and durable offsets, for both the snapshot and the stream.

mod batches;
mod changes;
pub(super) mod columns;
pub(super) mod counters;
pub(super) mod dead_letters;
pub(super) mod guards;
mod held;
mod hidden;
mod keys;
mod late;
mod poison;
mod recheck;
mod sender;
mod slot_guard;
mod table_names;
mod vanished;

use std::sync::Arc;
use std::time::Duration;

use tracing::info;

pub(super) use batches::OffsetProgress;
use guards::Guards;
use held::HeldRecord;
use poison::PoisonHandler;
use sender::Sender;
pub(super) use slot_guard::Exclusion;
use slot_guard::SlotGuard;
use table_names::TableNames;

use super::commit::{Backlog, Committer, Position, committer};
use super::context::{Context, Learned};
use super::observers::EventObserver;
use super::possible_loss;
use super::progress::BatchCommits;
use super::tasks::publication::TableLog;
use super::timer::Timer;
use crate::common::error::Failure;
use crate::common::lsn::ResumePoint;
use crate::common::record::{Now, Origin, Record, wall_clock_ms};
use crate::offset::{OffsetStore, Ownership, PossibleLoss};
use crate::producer::Producer;
use crate::records::{Conversion, Item, Pending, RecordBuilder};
use crate::registry::Resolver;
use crate::source::row::{Change, Details, Event, Operation, Relation};
use crate::source::{StreamFacts, Unfinished};
use counters::DropReporter;
use dead_letters::Unpublishable;

/// A buffered source of events: the slot or a snapshot.
pub(super) trait EventSource {
    /// The next event in the buffer, or `None` when it must be filled first.
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure>;

    /// How much of the open transaction has been read. Rows of tables count as one transaction.
    fn unfinished(&self) -> Unfinished {
        Unfinished {
            is_open: true,
            ..Unfinished::default()
        }
    }

    /// What is waiting behind the events read so far, and may share their Kafka transaction.
    fn backlog(&self) -> Backlog {
        Backlog::None
    }

    /// What keeps other processes from publishing while these events are read.
    fn exclusion(&self) -> Exclusion {
        Exclusion::SetupLock
    }

    /// Called after the events read so far were passed to the producer as one batch.
    fn on_batch_enqueued(&mut self, _batch: BatchEnd) {}

    /// Awaits `work`, which may take long, while keeping the connection to the server alive.
    async fn with_keepalive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        work.await
    }
}

/// Asynchronous work that must finish before more events can be processed.
enum Lookup {
    /// The table's columns must be bound to the router before its rows are converted.
    Binding(Arc<Relation>, Option<StreamFacts>),
    /// The held record needs its topic or schema id: see [`Pipeline::resolve_held`].
    Topic,
}

/// The longest time to process events without yielding. A process may get little CPU time, and the
/// server closes a connection that sends no status updates.
const TIME_SLICE: Duration = Duration::from_millis(50);

/// The number of events that share one [`Now`].
const EVENTS_PER_CLOCK_CHECK: u32 = 64;

/// Where a batch ends.
#[derive(Debug, Default)]
pub(super) struct BatchEnd {
    /// The last resume point in the batch.
    pub(super) last: Option<ResumePoint>,
    /// The transactions that ended in the batch.
    pub(super) commits: BatchCommits,
}

/// The way from events to offsets.
pub(super) struct Pipeline {
    record_builder: RecordBuilder,
    /// `change.events`.
    publishes_changes: bool,
    resolver: Resolver,
    tables: TableNames,
    ownership: Ownership,
    table_log: TableLog,
    drop_reporter: DropReporter,
    vanished: vanished::VanishedValues,
    poison: PoisonHandler,
    pub(super) guards: Guards,
    held: Option<HeldRecord>,
    pub(super) sender: Sender,
    slot_guard: Option<SlotGuard>,
    batch: BatchEnd,
    /// The number of events enqueued from the Postgres transaction being read.
    open_transaction_events: u64,
    /// How many events were dead-lettered or skipped.
    pub(super) unpublished_events: u64,
    position: Position,
    committer: Box<dyn Committer>,
    store: Arc<OffsetStore>,
    /// For the next commit, and the end of a replay's pause.
    timer: Timer,
    observer: EventObserver,
}

/// The result of routing and enqueuing an event.
enum EventOutcome {
    /// There is nothing to publish.
    Dropped,
    /// Its record is in the producer's queue.
    Enqueued,
    /// Its topic or schema id is not known yet.
    Hold(Record<'static>, Option<Box<Pending>>),
    /// It cannot be published.
    Unpublishable(Unpublishable),
}

impl Pipeline {
    /// Creates the pipeline of one attempt, which writes to `producer` and stores offsets in
    /// `store`.
    pub(super) fn new(
        context: &Context,
        learned: &Learned,
        mut producer: Producer,
        store: Arc<OffsetStore>,
        guards: Guards,
        observer: EventObserver,
    ) -> Self {
        let publishes_changes = context.connector.change_events.is_some();
        // A change event that the broker has rejected cannot be found again, and so not skipped.
        if learned.plan.precheck_records || (publishes_changes && context.connector.errors.tolerate)
        {
            producer.precheck_records();
        }
        Self {
            record_builder: RecordBuilder::new(&context.connector, &context.run_id).with_marking(),
            publishes_changes,
            resolver: Resolver::new(&context.connector.routing.converters),
            tables: TableNames::default(),
            ownership: context.ownership.clone(),
            table_log: context.table_log.clone(),
            drop_reporter: DropReporter::new(context),
            poison: PoisonHandler::new(context, &learned.plan),
            guards,
            held: None,
            vanished: vanished::VanishedValues::default(),
            sender: Sender::new(producer, context.telemetry.clone(), context.losses.clone()),
            slot_guard: SlotGuard::new(&context.connector),
            batch: BatchEnd::default(),
            open_transaction_events: 0,
            unpublished_events: 0,
            position: Position::default(),
            committer: committer(context, Arc::clone(&store), &learned.plan.forced_commits),
            store,
            timer: Timer::new(),
            observer,
        }
    }

    /// Processes buffered events until the buffer is empty, the producer is full or the time slice
    /// ends, and then returns `None`. Returns earlier if a lookup is needed. `to_commit` stops at
    /// the first commit.
    fn process_buffered(
        &mut self,
        events: &mut impl EventSource,
        to_commit: bool,
    ) -> Result<Option<Lookup>, Failure> {
        if self.held.is_some() {
            return Ok(Some(Lookup::Topic));
        }
        let mut now = Now::read();
        let slice_end = now.instant() + TIME_SLICE;
        let mut events_moved = 0_u32;
        while self.sender.producer.has_room() && !self.position.is_commit_forced {
            events_moved += 1;
            if events_moved.is_multiple_of(EVENTS_PER_CLOCK_CHECK) {
                now = Now::read();
                if now.instant() > slice_end {
                    return Ok(None);
                }
            }
            let Some((event, mut details)) = events.next_event()? else {
                return Ok(None);
            };
            let causes = &mut self.drop_reporter.causes;
            if !self
                .guards
                .admits(&event, &details, causes, &mut self.record_builder)?
            {
                continue;
            }
            self.record_builder.count(&event);
            if details.has_unread_value {
                self.mark_unread_value(&event);
            }
            if details.has_vanished_value
                && let Event::Change(change) = &event
                && self.vanished.may_stay_last(change.relation.oid)
            {
                details.value_marks.is_replaced = false;
                self.vanished
                    .on_change(change.relation.oid, &self.sender.losses);
            }
            let item = match event {
                Event::Boundary(boundary) if self.hold_boundary(boundary, now.wall_ms())? => {
                    return Ok(Some(Lookup::Topic));
                }
                Event::Boundary(_) | Event::Skipped(_) => continue,
                Event::Relation(relation) => {
                    return Ok(Some(Lookup::Binding(relation, details.stream.cloned())));
                }
                Event::Commit(point) => {
                    self.on_commit(point)?;
                    if to_commit {
                        return Ok(None);
                    }
                    continue;
                }
                Event::Idle(point) => {
                    self.set_resume_point(point)?;
                    continue;
                }
                Event::Change(change) => {
                    if matches!(change.operation, Operation::Truncate) && !self.publishes_changes {
                        log_truncate(&change);
                    }
                    Item::Change(change)
                }
                Event::Message(message) => Item::Message(message),
            };
            let is_held = if self.publishes_changes {
                self.process_change(&item, &details, now)?
            } else {
                self.process_event(&item, now)?
            };
            if is_held {
                return Ok(Some(Lookup::Topic));
            }
        }
        Ok(None)
    }

    /// Enqueues, drops, dead-letters or holds one event. Returns whether it is held.
    fn process_event(&mut self, item: &Item<'_>, now: Now) -> Result<bool, Failure> {
        self.observer.on_event(item);
        let origin = self.tables.origin(item);
        let is_enqueued = match self.route_and_enqueue(item, origin, now)? {
            EventOutcome::Dropped => return Ok(false),
            EventOutcome::Hold(record, pending) => {
                self.hold(item, vec![(record, pending)], origin);
                return Ok(true);
            }
            EventOutcome::Enqueued => true,
            EventOutcome::Unpublishable(why) => {
                let record_builder = &self.record_builder;
                let sender = &mut self.sender;
                self.poison.dead_letter_or_skip(
                    record_builder,
                    sender,
                    (item, origin),
                    why,
                    now.wall_ms(),
                )?;
                false
            }
        };
        self.finish_event(is_enqueued, resume_point_after(item))?;
        Ok(false)
    }

    fn route_and_enqueue(
        &mut self,
        item: &Item<'_>,
        origin: Origin,
        now: Now,
    ) -> Result<EventOutcome, Failure> {
        let is_blocked = self.poison.is_aggregate_blocked(&self.record_builder, item);
        let (mut record, pending) = match self.record_builder.convert(item, now.wall_ms()) {
            Ok(Conversion::Record(record, pending)) => (record, pending),
            Ok(Conversion::Dropped(dropped)) => {
                self.drop_reporter.dropped(item, dropped);
                return Ok(EventOutcome::Dropped);
            }
            Err(poison) if self.poison.tolerates_event(item, &poison) => {
                return Ok(EventOutcome::Unpublishable(Unpublishable::Poison(poison)));
            }
            Err(poison) => return Err(self.poison.columns.failure(item, poison)),
        };
        if is_blocked {
            return Ok(EventOutcome::Unpublishable(Unpublishable::AggregateBlocked));
        }
        if let Some(rejection) = self.poison.earlier_rejection(item, &record) {
            return if self.poison.tolerate {
                Ok(EventOutcome::Unpublishable(Unpublishable::RejectedByKafka(
                    rejection.message.clone(),
                )))
            } else {
                Err(rejection.failure())
            };
        }
        self.sender.renew_if_late(&mut record, origin, now);
        let topic = pending
            .is_none()
            .then(|| self.sender.prepared_topic(&record, now));
        let Some(topic) = topic.flatten() else {
            return Ok(EventOutcome::Hold(record.into_owned(), pending));
        };
        match self.sender.enqueue(topic, &record, origin, now) {
            Ok(()) => Ok(EventOutcome::Enqueued),
            Err(failure) if self.poison.tolerates(&failure) => Ok(EventOutcome::Unpublishable(
                Unpublishable::RejectedByProducer(failure),
            )),
            Err(failure) => Err(failure),
        }
    }

    /// Follows each event that was enqueued, dead-lettered or skipped, whether or not it was held. `end`
    /// is the resume point after it, if it has one.
    fn finish_event(&mut self, is_enqueued: bool, end: Option<ResumePoint>) -> Result<(), Failure> {
        if is_enqueued {
            self.observer.on_enqueued();
            self.open_transaction_events += u64::from(end.is_none());
            if self.poison.take_first_event() {
                self.sender.producer.pause_until_acknowledged();
            }
        } else {
            self.unpublished_events += 1;
            possible_loss::raise(&self.store, PossibleLoss::SkippedRow);
        }
        match end {
            // No offset may precede the end of a snapshot.
            Some(end) if self.position.reached.is_some() => self.end_transaction(end),
            _ => Ok(()),
        }
    }

    /// Records that a transaction or a non-transactional message has ended at `end`.
    fn end_transaction(&mut self, end: ResumePoint) -> Result<(), Failure> {
        let producer = &mut self.sender.producer;
        self.position.is_commit_forced |= self.committer.on_transaction_end(end.lsn(), producer);
        self.set_resume_point(end)
    }

    /// Makes `end` the resume point of the open batch.
    fn set_resume_point(&mut self, end: ResumePoint) -> Result<(), Failure> {
        self.end_batch_at(end);
        match &mut self.poison.dead_letters {
            Some(letters) => letters.advance_to(end.lsn()),
            None => Ok(()),
        }
    }

    fn end_batch_at(&mut self, end: ResumePoint) {
        self.batch.last = Some(end);
        self.observer.on_resume_point();
    }

    /// Adds the table's name to a failure that is about a row.
    pub(super) fn with_table_name(&self, failure: Failure) -> Failure {
        match failure.origin().and_then(|origin| self.tables.name(origin)) {
            Some(table) => failure.within(&format!("table {table}")),
            None => failure,
        }
    }

    /// Adds a Postgres commit to the open batch, and records the end of its transaction.
    fn on_commit(&mut self, point: ResumePoint) -> Result<(), Failure> {
        self.observer.on_commit(point);
        let events = std::mem::take(&mut self.open_transaction_events);
        if let Some(commit) = point.commit() {
            self.batch.commits.add(commit.time_us, events);
        }
        self.end_transaction(point)
    }
}

/// The resume point after a non-transactional message; `None` for any other event.
fn resume_point_after(item: &Item<'_>) -> Option<ResumePoint> {
    match item {
        Item::Message(message) if !message.transactional => {
            Some(ResumePoint::after_message(message.lsn))
        }
        _ => None,
    }
}

fn log_truncate(change: &Change<'_>) {
    info!(
        table = %change.relation.name,
        lsn = %change.lsn,
        "an outbox table was truncated; its events are not affected"
    );
}
