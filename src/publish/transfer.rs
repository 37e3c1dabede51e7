//! From events to records in Kafka and durable positions: what snapshot and stream have in common.

mod batches;
mod held;
mod look;
mod unpublishable;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

pub(super) use batches::Reached;
use held::Held;
use unpublishable::refusal;

use super::dead_letters::{DeadLetterQueue, Unpublishable};
use super::positions::Positions;
use super::progress::Commits;
use super::supervisor::{Context, Refused};
use super::tally::{Complaints, Tally};
use crate::error::{Class, Failure};
use crate::lsn::ResumePoint;
use crate::observability::Telemetry;
use crate::offset::OffsetStore;
use crate::outbox::{Conversion, Item, Outbox, Pending};
use crate::producer::Producer;
use crate::record::{Origin, Record, TableIndex, wall_clock_ms};
use crate::registry::Resolver;
use crate::source::Unfinished;
use crate::source::row::{Change, Event, Operation, Relation};

/// What can be read event by event out of its buffer.
pub(super) trait EventSource {
    /// The next event in the buffer, or `None` when it must be filled first.
    fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure>;

    /// What is read of a transaction that has not ended.
    fn unfinished(&self) -> Unfinished;

    /// What was read so far is the producer's.
    fn handed_over(&mut self, _batch: BatchEnd) {}

    /// Awaits `work`, which may take long, without being taken for dead by the server.
    async fn beside<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        work.await
    }
}

/// What has to be done before a burst can go on.
enum Needed {
    /// A table must be bound before its rows.
    Binding(Arc<Relation>),
    /// A record waits for its topic to be looked up: see [`Transfer::release`].
    Topic,
}

/// The longest burst. Rows are cheap, but a process may be given little time, and the server ends a
/// connection that does not answer it.
const LONGEST: Duration = Duration::from_millis(50);

/// Events between two looks at the clock, which costs a tenth of a row.
const PER_LOOK: u32 = 64;

/// Where a batch ends.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct BatchEnd {
    /// The last position at which a restart may begin.
    pub(super) last: Option<ResumePoint>,
    /// The transactions that ended in the batch.
    pub(super) commits: Option<Commits>,
}

/// Router, producer, positions and what lies between.
pub(super) struct Transfer {
    producer: Producer,
    /// It has failed, and said why.
    producer_ended: bool,
    positions: Positions,
    outbox: Outbox,
    resolver: Resolver,
    telemetry: Telemetry,
    tally: Tally,
    complaints: Complaints,
    tables: Vec<String>,
    held: Option<Held>,
    batch: BatchEnd,
    /// Events handed over of the transaction that is being read.
    of_open: u64,
    tolerate: bool,
    refused: HashMap<Refused, String>,
    dead_letters: Option<DeadLetterQueue>,
}

/// What became of an event.
enum Taken {
    /// There is nothing to publish.
    Done,
    /// It is the producer's.
    Sent,
    /// Its topic or schema id is not known yet.
    Hold(Record<'static>, Option<Box<Pending>>),
    /// It cannot be published.
    SetAside(Unpublishable),
}

impl Transfer {
    /// A transfer into `producer` for one attempt, with positions in `store`.
    pub(super) fn new(context: &Context, mut producer: Producer, store: Arc<OffsetStore>) -> Self {
        if context.wary {
            producer.be_wary();
        }
        Self {
            producer,
            producer_ended: false,
            positions: Positions::new(context, store),
            outbox: Outbox::new(&context.connector, &context.run_id),
            resolver: Resolver::new(&context.connector.routing.converters),
            telemetry: context.telemetry.clone(),
            tally: Tally::default(),
            complaints: Complaints::default(),
            tables: Vec::new(),
            held: None,
            batch: BatchEnd::default(),
            of_open: 0,
            tolerate: context.connector.errors.tolerate,
            refused: context.refused.clone(),
            dead_letters: None,
        }
    }

    /// Moves events until the buffer is empty or the producer full, for a bounded time; `None` then.
    /// With `to_commit` it stops at the first commit.
    fn burst(
        &mut self,
        events: &mut impl EventSource,
        to_commit: bool,
    ) -> Result<Option<Needed>, Failure> {
        if self.held.is_some() {
            return Ok(Some(Needed::Topic));
        }
        let now_ms = wall_clock_ms();
        let began = Instant::now();
        let mut events_moved = 0_u32;
        while self.producer.has_room() {
            events_moved += 1;
            if events_moved.is_multiple_of(PER_LOOK) && began.elapsed() > LONGEST {
                return Ok(None);
            }
            let Some(event) = events.next_event()? else {
                return Ok(None);
            };
            self.outbox.count(&event);
            let item = match event {
                Event::Boundary(boundary) if self.hold_boundary(boundary, now_ms)? => {
                    return Ok(Some(Needed::Topic));
                }
                Event::Boundary(_) | Event::Skipped(_) => continue,
                Event::Relation(relation) => return Ok(Some(Needed::Binding(relation))),
                Event::Commit(point) => {
                    self.ended(point)?;
                    self.producer.source_committed();
                    if to_commit {
                        return Ok(None);
                    }
                    continue;
                }
                Event::Idle(point) => {
                    self.reached(Some(point))?;
                    continue;
                }
                Event::Change(change) => {
                    if matches!(change.operation, Operation::Truncate) {
                        tell_truncate(&change);
                    }
                    Item::Change(change)
                }
                Event::Message(message) => Item::Message(message),
            };
            if self.take(&item, now_ms)? {
                return Ok(Some(Needed::Topic));
            }
        }
        Ok(None)
    }

    /// Moves one event; whether it is held now.
    fn take(&mut self, item: &Item<'_>, now_ms: i64) -> Result<bool, Failure> {
        let follows = self.follows(item);
        let origin = origin(&mut self.tables, item);
        let end = end_of(item);
        match self.publish(item, origin, follows, now_ms)? {
            Taken::Done => Ok(false),
            Taken::Sent => {
                self.of_open += u64::from(end.is_none());
                self.reached(end)?;
                Ok(false)
            }
            Taken::Hold(record, pending) => {
                self.of_open += u64::from(end.is_none());
                self.hold(item, record, pending, origin);
                Ok(true)
            }
            Taken::SetAside(trouble) => {
                self.set_aside(item, origin, trouble, now_ms)?;
                self.reached(end)?;
                Ok(false)
            }
        }
    }

    /// Routes one event and hands its record to the producer.
    fn publish(
        &mut self,
        item: &Item<'_>,
        origin: Origin,
        follows: bool,
        now_ms: i64,
    ) -> Result<Taken, Failure> {
        let (record, pending) = match self.outbox.convert(item, now_ms) {
            Ok(Conversion::Record(record, pending)) => (record, pending),
            Ok(Conversion::Dropped(dropped)) => {
                self.complaints.dropped(&self.telemetry, dropped);
                return Ok(Taken::Done);
            }
            Err(poison) if self.tolerate => {
                return Ok(Taken::SetAside(Unpublishable::Poison(poison)));
            }
            Err(poison) => return Err(poison.into()),
        };
        if follows {
            return Ok(Taken::SetAside(Unpublishable::Follows));
        }
        if let Some(reason) = refusal(&self.refused, item, &record) {
            return Ok(Taken::SetAside(Unpublishable::Refused(reason.clone())));
        }
        let known = self.tally.find(&record.topic);
        let Some(topic) = known.filter(|_| pending.is_none() && !self.producer.is_unsure(&record))
        else {
            return Ok(Taken::Hold(record.into_owned(), pending));
        };
        match self.producer.enqueue(&record, origin) {
            Ok(()) => {
                self.tally.count(topic, &record);
                Ok(Taken::Sent)
            }
            Err(failure) if self.tolerate && failure.class() == Class::Poison => {
                Ok(Taken::SetAside(Unpublishable::Unsendable(failure)))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Everything is handed over up to `end`, if a restart may begin there.
    fn reached(&mut self, end: Option<ResumePoint>) -> Result<(), Failure> {
        let Some(end) = end else { return Ok(()) };
        self.batch.last = Some(end);
        match &mut self.dead_letters {
            Some(letters) => letters.ended(end.lsn()),
            None => Ok(()),
        }
    }

    /// Adds the table's name to a failure that is about a row.
    pub(super) fn name(&self, failure: Failure) -> Failure {
        let origin = failure.origin();
        match origin.and_then(|origin| self.tables.get(usize::from(origin.table.0))) {
            Some(table) => failure.within(&format!("table {table}")),
            None => failure,
        }
    }

    /// A transaction of the source has ended.
    fn ended(&mut self, point: ResumePoint) -> Result<(), Failure> {
        let events = std::mem::take(&mut self.of_open);
        if let Some(commit) = point.commit() {
            let before = self.batch.commits;
            self.batch.commits = Some(Commits {
                oldest_us: before.map_or(commit.time_us, |before| before.oldest_us),
                newest_us: commit.time_us,
                events: before.map_or(0, |before| before.events) + events,
            });
        }
        self.reached(Some(point))
    }
}

/// Where a restart may begin after the event, if it is in no transaction.
fn end_of(item: &Item<'_>) -> Option<ResumePoint> {
    match item {
        Item::Message(message) if !message.transactional => {
            Some(ResumePoint::after_message(message.lsn))
        }
        _ => None,
    }
}

fn tell_truncate(change: &Change<'_>) {
    info!(
        table = %format_args!("{}.{}", change.relation.schema, change.relation.table),
        lsn = %change.lsn,
        "an outbox table was truncated; its events are not affected"
    );
}

fn origin(tables: &mut Vec<String>, item: &Item<'_>) -> Origin {
    let table = match item {
        Item::Change(change) => table_index(tables, change.relation),
        Item::Message(_) => TableIndex(0),
    };
    Origin {
        lsn: item.lsn(),
        table,
        committed_us: item.commit().map(|commit| commit.time_us),
    }
}

/// The number of a table; the last one stands for all beyond the 255th.
fn table_index(tables: &mut Vec<String>, relation: &Relation) -> TableIndex {
    let is = |name: &String| {
        name.len() == relation.schema.len() + 1 + relation.table.len()
            && name.starts_with(&relation.schema)
            && name.ends_with(&relation.table)
    };
    let index = tables.iter().position(is).unwrap_or_else(|| {
        if tables.len() < usize::from(u8::MAX) {
            tables.push(format!("{}.{}", relation.schema, relation.table));
        }
        tables.len() - 1
    });
    TableIndex(u8::try_from(index).unwrap_or(u8::MAX))
}
