//! How positions become durable: each is written by itself, once Kafka has acknowledged what is
//! before it, or is committed in one Kafka transaction with it. Nothing else knows which of the two.

mod commits;

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::supervisor::Context;
use crate::error::Failure;
use crate::lsn::{Lsn, ResumePoint};
use crate::offset::{OffsetStore, Partial, Stored};
use crate::producer::{Committed, Delivered, PositionRecord, Producer};
use crate::source::Unfinished;
use commits::Commits;

/// Longest pause between two stored positions, whatever `offset.flush.interval.ms` allows: sooner
/// costs nothing and repeats less.
const STORE_INTERVAL: Duration = Duration::from_millis(50);

/// A position behind which no commit stands, on a quiet table, is worth a write this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// See the module.
pub(super) struct Positions {
    store: Arc<OffsetStore>,
    /// The last position read at which a restart may begin; `None` while the existing rows are read.
    reached: Option<ResumePoint>,
    unfinished: Unfinished,
    /// What was stored last, or at first what the stream began from.
    stored: Option<(ResumePoint, Option<Partial>)>,
    /// Nothing more is read: what is whole becomes durable without a pause.
    closing: bool,
    mode: Mode,
}

enum Mode {
    AtLeastOnce(Writes),
    ExactlyOnce(Commits),
}

/// Yields no [`Stored`] when only the tables beside the position were written.
type Writing = Pin<Box<dyn Future<Output = Result<Option<Stored>, Failure>>>>;

/// Writes the newest delivered position, at a bounded rate and without holding up the stream.
struct Writes {
    interval: Duration,
    waiting: Option<(Delivered, Option<Partial>)>,
    under_way: Option<Writing>,
    last: Option<Instant>,
}

impl Positions {
    /// Positions of an attempt, which reads the existing rows until [`Positions::stream_from`] is called.
    pub(super) fn new(context: &Context, store: Arc<OffsetStore>) -> Self {
        let apart = context.apart.as_ref().map(|apart| apart.until);
        Self {
            store,
            reached: None,
            unfinished: Unfinished::default(),
            stored: None,
            closing: false,
            mode: match &context.connector.delivery.exactly_once {
                Some(options) => Mode::ExactlyOnce(Commits::new(options, apart)),
                None => Mode::AtLeastOnce(Writes {
                    interval: context.worker.flush_interval.min(STORE_INTERVAL),
                    waiting: None,
                    under_way: None,
                    last: None,
                }),
            },
        }
    }

    /// Notes that the existing rows are read from now on, so that a crash meanwhile is seen.
    pub(super) async fn begin_snapshot(&mut self, producer: &mut Producer) -> Result<(), Failure> {
        self.unfinished.is_open = true;
        match &self.mode {
            Mode::AtLeastOnce(_) => self.store.begin_snapshot().await,
            Mode::ExactlyOnce(_) => {
                let record = self.store.snapshot_record()?;
                producer.commit_now(&record).await.map(drop)
            }
        }
    }

    /// The stream begins at `at`, without what `partial` says is delivered.
    pub(super) fn stream_from(
        &mut self,
        at: ResumePoint,
        partial: Option<Partial>,
        unfinished: Unfinished,
    ) {
        self.reached = Some(at);
        self.stored = Some((at, partial));
        self.unfinished = unfinished;
        self.closing = false;
    }

    /// The last position read at which a restart may begin.
    pub(super) fn reached(&self) -> Option<ResumePoint> {
        self.reached
    }

    /// Whether the stream runs, and is not about to end.
    pub(super) fn are_streamed(&self) -> bool {
        self.reached.is_some() && !self.closing
    }

    /// Whether a transaction of the source is partly read, or the existing rows are.
    pub(super) fn are_inside(&self) -> bool {
        self.unfinished.is_open
    }

    /// Events were read, up to here.
    pub(super) fn read(&mut self, unfinished: Unfinished) {
        self.unfinished = unfinished;
    }

    /// A batch was handed over that reaches `end`, if it reaches a position at all.
    pub(super) fn sealed(&mut self, end: Option<ResumePoint>, producer: &Producer) {
        let newer = |end: &ResumePoint| self.reached.is_none_or(|at| end.lsn() > at.lsn());
        self.reached = end.filter(newer).or(self.reached);
        if let Mode::ExactlyOnce(commits) = &mut self.mode {
            commits.enqueued(producer.uncommitted());
        }
    }

    /// Nothing more is read: everything whole is worth storing at once, and of what is not, how far
    /// Kafka has it.
    pub(super) fn close(&mut self, producer: &mut Producer) {
        self.closing = true;
        // Given out again once all that was read of the open transaction is delivered.
        producer.seal(self.reached.filter(|_| self.unfinished.is_open));
    }

    /// Whether the next burst has to stop at the first commit it meets.
    pub(super) fn want_boundary(&self) -> bool {
        match &self.mode {
            Mode::AtLeastOnce(_) => false,
            Mode::ExactlyOnce(commits) => commits.want_boundary(self.stored_lsn()),
        }
    }

    /// When [`Positions::commit`] is to be called. Inside a transaction of the source only when that
    /// has become too large, or too old.
    pub(super) fn commit_at(&self, producer: &Producer) -> Option<Instant> {
        let Mode::ExactlyOnce(commits) = &self.mode else {
            return None;
        };
        if producer.is_committing() || !producer.is_sound() {
            return None;
        }
        if producer.is_cut() {
            return Some(Instant::now());
        }
        if self.unfinished.is_open {
            return commits.overdue();
        }
        let owes = self.owes_position();
        if self.closing {
            return (owes || commits.has_records()).then(Instant::now);
        }
        commits.due(owes, self.stored_lsn())
    }

    /// Commits what was handed over, and the position behind it.
    pub(super) fn commit(&mut self, producer: &mut Producer) -> Result<(), Failure> {
        let Mode::ExactlyOnce(commits) = &mut self.mode else {
            return Ok(());
        };
        let record = match self.reached {
            Some(at) => self.store.record(at, self.unfinished.read)?,
            None => {
                if commits.is_first() {
                    warn!(
                        "the existing rows do not fit into one kafka transaction and are committed \
                         in parts: if the snapshot is interrupted, they are redelivered; raise \
                         transaction.max.records and producer.override.transaction.timeout.ms to \
                         avoid that"
                    );
                }
                self.store.snapshot_record()?
            }
        };
        commits.begun();
        producer.commit(&record)
    }

    /// Kafka has committed, and with the events their position, if the transaction said one.
    pub(super) fn committed(&mut self, committed: &Committed) -> Option<Lsn> {
        let Mode::ExactlyOnce(commits) = &mut self.mode else {
            return None;
        };
        let stored = Stored::with(committed);
        let at = stored.as_ref().map(Stored::resume_point);
        if let Some(at) = at {
            self.stored = Some((at, self.unfinished.read));
        }
        commits.ended(stored);
        at.map(ResumePoint::lsn)
    }

    /// Kafka has acknowledged everything up to a newer position; one that still waits is covered by it.
    pub(super) fn delivered(&mut self, delivered: Delivered, producer: &Producer) -> Lsn {
        let lsn = delivered.resume_point().lsn();
        let partial = match self.closing && producer.in_flight().records == 0 {
            true => self.unfinished.read_but_last,
            false => self.unfinished.left_out,
        };
        if let Mode::AtLeastOnce(writes) = &mut self.mode {
            writes.waiting = Some((delivered, partial));
        }
        lsn
    }

    /// Resolves when a position has become durable; with `None` when it was only written again.
    /// Cancel-safe: a write under way goes on.
    pub(super) async fn stored(&mut self) -> Result<Option<Stored>, Failure> {
        let writes = match &mut self.mode {
            Mode::AtLeastOnce(writes) => writes,
            Mode::ExactlyOnce(commits) => match commits.take_stored() {
                Some(stored) => return Ok(Some(stored)),
                None => return pending().await,
            },
        };
        loop {
            if let Some(writing) = &mut writes.under_way {
                let result = writing.await;
                writes.under_way = None;
                return result;
            }
            match (&writes.waiting, writes.last) {
                (Some((delivered, _)), Some(last)) if !self.closing => {
                    let committed = delivered.resume_point().commit().is_some();
                    let idle = if committed {
                        Duration::ZERO
                    } else {
                        IDLE_INTERVAL
                    };
                    sleep_until(last + writes.interval.max(idle)).await;
                }
                (Some(_), _) => {}
                (None, _) if self.stored.is_some() && self.store.owes_tables() => {}
                (None, _) => return pending().await,
            }
            let store = Arc::clone(&self.store);
            if let Some((delivered, partial)) = writes.waiting.take() {
                writes.last = Some(Instant::now());
                self.stored = Some((delivered.resume_point(), partial));
                writes.under_way = Some(Box::pin(async move {
                    store.store(delivered, partial).await.map(Some)
                }));
            } else if let Some((at, partial)) = self.stored {
                writes.under_way = Some(Box::pin(async move {
                    store.store_tables(at, partial).await.map(|()| None)
                }));
            }
        }
    }

    /// Whether everything is durable that can be without reading on. `producer` is `None` when it has
    /// failed.
    pub(super) fn is_settled(&self, producer: Option<&Producer>) -> bool {
        match &self.mode {
            Mode::AtLeastOnce(writes) => {
                let written = writes.waiting.is_none() && writes.under_way.is_none();
                written && !self.store.owes_tables() && producer.is_none_or(Producer::is_idle)
            }
            Mode::ExactlyOnce(commits) => {
                let Some(producer) = producer.filter(|producer| producer.is_sound()) else {
                    return true;
                };
                let owes = commits.has_records() || self.owes_position();
                !producer.is_committing()
                    && !commits.has_stored()
                    && (self.unfinished.is_open || !owes)
            }
        }
    }

    /// Where an event ends the stream inside its transaction, with exactly-once delivery and nothing
    /// else to commit: what to store so that the next start can look at the event before it produces
    /// what is before it in vain.
    pub(super) fn stop_record(
        &self,
        producer: &Producer,
    ) -> Result<Option<PositionRecord>, Failure> {
        match (&self.mode, self.reached, self.unfinished.read_but_last) {
            (Mode::ExactlyOnce(_), Some(at), Some(behind))
                if self.unfinished.is_open && producer.is_sound() && !producer.has_whole() =>
            {
                let committed = self.stored.filter(|(stored, _)| *stored == at);
                let partial = committed.and_then(|(_, partial)| partial);
                self.store.stop_record(at, partial, behind).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Whether there is something to store, be it only which tables are ours.
    fn owes_position(&self) -> bool {
        self.reached.map(ResumePoint::lsn) > self.stored_lsn() || self.store.owes_tables()
    }

    fn stored_lsn(&self) -> Option<Lsn> {
        self.stored.map(|(at, _)| at.lsn())
    }
}
