//! Turns events into Kafka records and durable offsets, for both the snapshot and the stream.

mod batches;
mod held;
mod late;
mod recheck;
mod table_names;
mod unmarked;
mod unpublishable;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

pub(super) use batches::OffsetProgress;
use held::HeldRecord;
use late::LateRecords;
use table_names::TableNames;
use unmarked::{UndeliveredRows, row_to_mark};
use unpublishable::earlier_rejection;

use super::context::{Context, Learned};
use super::counters::{DeliveryCounters, DropReporter};
use super::dead_letters::{DeadLetterQueue, Unpublishable};
use super::positions::Positions;
use super::progress::BatchCommits;
use super::retry::RejectedEvent;
use crate::error::{Class, Failure};
use crate::lsn::{Lsn, ResumePoint};
use crate::observability::Telemetry;
use crate::offset::OffsetStore;
use crate::outbox::{Conversion, Item, Outbox, Pending};
use crate::producer::Producer;
use crate::record::{Origin, Record, wall_clock_ms};
use crate::recovery::horizon::{LateTables, Witnesses};
use crate::registry::Resolver;
use crate::source::Unfinished;
use crate::source::row::{Change, Event, Operation, Relation};

/// A buffered source of events: the slot or a snapshot.
pub(super) trait EventSource {
    /// The next event in the buffer, or `None` when it must be filled first.
    fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure>;

    /// How much of the open transaction has been read. Rows of tables count as one transaction.
    fn unfinished(&self) -> Unfinished {
        Unfinished {
            is_open: true,
            ..Unfinished::default()
        }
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
    Binding(Arc<Relation>),
    /// The held record needs its topic or schema id: see [`Transfer::resolve_held`].
    Topic,
}

/// The longest time to process events without yielding. A process may get little CPU time, and the
/// server closes a connection that sends no status updates.
const TIME_SLICE: Duration = Duration::from_millis(50);

/// Events between two reads of the clock, each of which costs a tenth of a row.
const EVENTS_PER_CLOCK_CHECK: u32 = 64;

/// Where a batch ends.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct BatchEnd {
    /// The last resume point in the batch.
    pub(super) last: Option<ResumePoint>,
    /// The transactions that ended in the batch.
    pub(super) commits: Option<BatchCommits>,
}

/// The pipeline from events to offsets: router, producer, dead-letter queue and offset tracking.
pub(super) struct Transfer {
    producer: Producer,
    /// The producer has failed, and its error has been returned.
    producer_failed: bool,
    positions: Positions,
    outbox: Outbox,
    resolver: Resolver,
    telemetry: Telemetry,
    counters: DeliveryCounters,
    drop_reporter: DropReporter,
    late: LateRecords,
    tables: TableNames,
    held: Option<HeldRecord>,
    batch: BatchEnd,
    /// The number of events enqueued from the Postgres transaction being read.
    open_transaction_events: u64,
    /// Whether this attempt has enqueued an event.
    has_sent_event: bool,
    /// The end of the last complete transaction or non-transactional message.
    last_complete: Option<Lsn>,
    tolerate: bool,
    rejected_events: HashMap<RejectedEvent, String>,
    dead_letters: Option<DeadLetterQueue>,
    witnesses: Witnesses,
    late_tables: LateTables,
    /// `None` without `mark.sent.statement`.
    to_mark: Option<UndeliveredRows>,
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

impl Transfer {
    /// Creates the pipeline of one attempt, which writes to `producer` and stores offsets in
    /// `store`.
    pub(super) fn new(
        context: &Context,
        learned: &Learned,
        mut producer: Producer,
        store: Arc<OffsetStore>,
        late_tables: LateTables,
    ) -> Self {
        if learned.plan.precheck_records {
            producer.be_wary();
        }
        Self {
            producer,
            producer_failed: false,
            positions: Positions::new(context, store, learned.plan.forced_commits.clone()),
            outbox: Outbox::new(&context.connector, &context.run_id).with_marking(&context.options),
            resolver: Resolver::new(&context.connector.routing.converters),
            telemetry: context.telemetry.clone(),
            counters: DeliveryCounters::default(),
            drop_reporter: DropReporter::new(context),
            late: LateRecords::default(),
            tables: TableNames::default(),
            held: None,
            batch: BatchEnd::default(),
            open_transaction_events: 0,
            has_sent_event: false,
            last_complete: None,
            tolerate: context.connector.errors.tolerate,
            rejected_events: learned.plan.rejected_events.clone(),
            dead_letters: None,
            witnesses: Witnesses::new(context),
            late_tables,
            to_mark: context
                .observers
                .mark_queue()
                .cloned()
                .map(UndeliveredRows::new),
        }
    }

    pub(super) fn end_offsets(&self) -> crate::kafka::WrittenEnds {
        self.producer.end_offsets()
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
        let now_ms = wall_clock_ms();
        let began = Instant::now();
        let mut events_moved = 0_u32;
        while self.producer.has_room() && !self.positions.is_commit_forced() {
            events_moved += 1;
            if events_moved.is_multiple_of(EVENTS_PER_CLOCK_CHECK) && began.elapsed() > TIME_SLICE {
                return Ok(None);
            }
            let Some(event) = events.next_event()? else {
                return Ok(None);
            };
            self.outbox.count(&event);
            let item = match event {
                Event::Boundary(boundary) if self.hold_boundary(boundary, now_ms)? => {
                    return Ok(Some(Lookup::Topic));
                }
                Event::Boundary(_) | Event::Skipped(_) => continue,
                Event::Relation(relation) => return Ok(Some(Lookup::Binding(relation))),
                Event::Commit(point) => {
                    self.on_commit(point)?;
                    if to_commit {
                        return Ok(None);
                    }
                    continue;
                }
                Event::Idle(point) => {
                    self.set_resume_point(Some(point))?;
                    continue;
                }
                Event::Change(change) => {
                    if matches!(change.operation, Operation::Truncate) {
                        log_truncate(&change);
                    }
                    self.witnesses.on_change(&change);
                    Item::Change(change)
                }
                Event::Message(message) => Item::Message(message),
            };
            if self.process_event(&item, now_ms)? {
                return Ok(Some(Lookup::Topic));
            }
        }
        Ok(None)
    }

    /// Enqueues, drops, dead-letters or holds one event. Returns whether it is held.
    fn process_event(&mut self, item: &Item<'_>, now_ms: i64) -> Result<bool, Failure> {
        let is_blocked = self.is_aggregate_blocked(item);
        let origin = self.tables.origin(item);
        let end = resume_point_after(item);
        match self.route_and_enqueue(item, origin, is_blocked, now_ms)? {
            EventOutcome::Dropped => Ok(false),
            EventOutcome::Enqueued => {
                if let Some(rows) = &mut self.to_mark
                    && let Some(row) = row_to_mark(item, &self.witnesses)
                {
                    rows.on_enqueued(row);
                }
                self.open_transaction_events += u64::from(end.is_none());
                self.mark_complete(end)?;
                Ok(false)
            }
            EventOutcome::Hold(record, pending) => {
                self.open_transaction_events += u64::from(end.is_none());
                self.hold(item, record, pending, origin);
                Ok(true)
            }
            EventOutcome::Unpublishable(trouble) => {
                self.dead_letter_or_skip(item, origin, trouble, now_ms)?;
                self.mark_complete(end)?;
                Ok(false)
            }
        }
    }

    /// Routes one event and enqueues its record. `is_blocked`: its aggregate has a pending
    /// dead-letter record.
    fn route_and_enqueue(
        &mut self,
        item: &Item<'_>,
        origin: Origin,
        is_blocked: bool,
        now_ms: i64,
    ) -> Result<EventOutcome, Failure> {
        let (mut record, pending) = match self.outbox.convert(item, now_ms) {
            Ok(Conversion::Record(record, pending)) => (record, pending),
            Ok(Conversion::Dropped(dropped)) => {
                self.drop_reporter.dropped(&self.telemetry, item, dropped);
                return Ok(EventOutcome::Dropped);
            }
            Err(poison) if self.tolerate => {
                return Ok(EventOutcome::Unpublishable(Unpublishable::Poison(poison)));
            }
            Err(poison) => return Err(poison.into()),
        };
        if is_blocked {
            return Ok(EventOutcome::Unpublishable(Unpublishable::AggregateBlocked));
        }
        if let Some(reason) = earlier_rejection(&self.rejected_events, item, &record) {
            return match self.tolerate {
                true => Ok(EventOutcome::Unpublishable(Unpublishable::RejectedByKafka(
                    reason.clone(),
                ))),
                false => Err(Failure::poison(reason.clone())),
            };
        }
        let lateness = self
            .producer
            .renew_if_late(&mut record, origin.committed_us);
        self.late.add(&record.topic, lateness);
        let known = self.counters.find(&record.topic);
        let Some(topic) = known.filter(|_| pending.is_none() && !self.producer.is_unsure(&record))
        else {
            return Ok(EventOutcome::Hold(record.into_owned(), pending));
        };
        match self.producer.enqueue(&record, origin) {
            Ok(()) => {
                self.counters.count(topic, &record);
                Ok(EventOutcome::Enqueued)
            }
            Err(failure) if self.tolerate && failure.class() == Class::Poison => Ok(
                EventOutcome::Unpublishable(Unpublishable::RejectedByProducer(failure)),
            ),
            Err(failure) => Err(failure),
        }
    }

    /// Records that a transaction or a non-transactional message has ended at `end`. Does nothing
    /// for `None`.
    fn mark_complete(&mut self, end: Option<ResumePoint>) -> Result<(), Failure> {
        if let Some(end) = end {
            self.producer.source_committed();
            self.last_complete = Some(end.lsn());
            self.positions.on_source_commit(end.lsn(), &self.producer);
        }
        self.set_resume_point(end)
    }

    /// Makes `end`, if any, the resume point of the open batch.
    fn set_resume_point(&mut self, end: Option<ResumePoint>) -> Result<(), Failure> {
        let Some(end) = end else { return Ok(()) };
        self.end_batch_at(end);
        match &mut self.dead_letters {
            Some(letters) => letters.advance_to(end.lsn()),
            None => Ok(()),
        }
    }

    fn end_batch_at(&mut self, end: ResumePoint) {
        self.batch.last = Some(end);
        if let Some(rows) = &mut self.to_mark {
            rows.on_resume_point();
        }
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
        self.witnesses.on_commit(point);
        let events = std::mem::take(&mut self.open_transaction_events);
        if let Some(commit) = point.commit() {
            let before = self.batch.commits;
            self.batch.commits = Some(BatchCommits {
                oldest_us: before.map_or(commit.time_us, |before| before.oldest_us),
                newest_us: commit.time_us,
                events: before.map_or(0, |before| before.events) + events,
            });
        }
        self.mark_complete(Some(point))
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
        table = %format_args!("{}.{}", change.relation.schema, change.relation.table),
        lsn = %change.lsn,
        "an outbox table was truncated; its events are not affected"
    );
}
