//! Makes offsets durable. With at-least-once delivery an offset is written after Kafka has
//! acknowledged the events before it. With exactly-once delivery it is committed in the same Kafka
//! transaction as those events. This module hides the difference from the rest.

mod commits;

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::context::Context;
use super::forced_commits::ForcedCommits;
use crate::error::Failure;
use crate::lsn::{Lsn, ResumePoint};
use crate::offset::{OffsetStore, Partial, Stored};
use crate::producer::{Committed, Delivered, PositionRecord, Producer};
use crate::source::Unfinished;
use commits::CommitSchedule;

/// The longest interval between offset writes, even if `offset.flush.interval.ms` is larger.
/// Frequent writes are cheap and reduce duplicates after a crash.
const STORE_INTERVAL: Duration = Duration::from_millis(50);

/// How often to store an offset that advanced without a commit, as on an idle table.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks the offset of one attempt, and decides when to store or commit it.
pub(super) struct Positions {
    store: Arc<OffsetStore>,
    /// The last resume point read; `None` during the snapshot.
    reached: Option<ResumePoint>,
    unfinished: Unfinished,
    /// The last stored offset; initially the one at which the stream started.
    stored: Option<(ResumePoint, Option<Partial>)>,
    /// Reading has ended: complete transactions are made durable without delay.
    closing: bool,
    forced_commits: ForcedCommits,
    /// Nothing more is read until the complete transactions are committed.
    is_commit_forced: bool,
    /// The delivered part of a transaction that the current commit stores.
    committing: Option<Partial>,
    mode: Mode,
}

enum Mode {
    AtLeastOnce(OffsetWriter),
    ExactlyOnce(CommitSchedule),
}

/// An offset write in progress. Yields `None` if it only updated the outbox tables.
type PendingWrite = Pin<Box<dyn Future<Output = Result<Option<Stored>, Failure>>>>;

/// Writes the newest delivered offset, at a bounded rate and without blocking the stream.
struct OffsetWriter {
    interval: Duration,
    waiting: Option<(Delivered, Option<Partial>)>,
    in_progress: Option<PendingWrite>,
    last: Option<Instant>,
}

impl Positions {
    /// Starts in the snapshot phase, which lasts until [`Positions::stream_from`] is called.
    pub(super) fn new(
        context: &Context,
        store: Arc<OffsetStore>,
        forced_commits: ForcedCommits,
    ) -> Self {
        Self {
            store,
            reached: None,
            unfinished: Unfinished::default(),
            stored: None,
            closing: false,
            forced_commits,
            is_commit_forced: false,
            committing: None,
            mode: match &context.connector.delivery.exactly_once {
                Some(options) => Mode::ExactlyOnce(CommitSchedule::new(options)),
                None => Mode::AtLeastOnce(OffsetWriter {
                    interval: context.worker.flush_interval.min(STORE_INTERVAL),
                    waiting: None,
                    in_progress: None,
                    last: None,
                }),
            },
        }
    }

    /// Stores the mark that a snapshot is in progress, so that a crash during it is detected.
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

    /// Switches to streaming from `at`. `partial` is the delivered part of the first transaction.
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

    /// The last resume point read; `None` during the snapshot.
    pub(super) fn resume_point(&self) -> Option<ResumePoint> {
        self.reached
    }

    /// Whether the stream has started and is not closing.
    pub(super) fn is_streaming(&self) -> bool {
        self.reached.is_some() && !self.closing
    }

    /// Whether a Postgres transaction or the snapshot is partly read.
    pub(super) fn is_transaction_open(&self) -> bool {
        self.unfinished.is_open
    }

    /// Records how much of the open Postgres transaction has been read.
    pub(super) fn set_unfinished(&mut self, unfinished: Unfinished) {
        self.unfinished = unfinished;
    }

    /// Records that a batch was sealed, with its last resume point if it has one.
    pub(super) fn on_batch_sealed(&mut self, end: Option<ResumePoint>, producer: &Producer) {
        let newer = |end: &ResumePoint| self.reached.is_none_or(|at| end.lsn() > at.lsn());
        self.reached = end.filter(newer).or(self.reached);
        if let Mode::ExactlyOnce(commits) = &mut self.mode {
            commits.set_record_count(producer.uncommitted());
        }
    }

    /// Ends reading. From now on complete transactions are stored at once, and so is the delivered
    /// part of an open transaction.
    pub(super) fn close(&mut self, producer: &mut Producer) {
        self.closing = true;
        // The producer reports this resume point again once the read part of the open transaction
        // is delivered.
        producer.seal(self.reached.filter(|_| self.unfinished.is_open));
    }

    /// Whether reading must stop at the next Postgres commit, so that the Kafka transaction can end
    /// there.
    pub(super) fn must_stop_at_commit(&self) -> bool {
        match &self.mode {
            Mode::AtLeastOnce(_) => false,
            Mode::ExactlyOnce(commits) => commits.must_stop_at_commit(),
        }
    }

    /// Records that a Postgres transaction ended at `end`, and forces a commit if one is planned
    /// there.
    pub(super) fn on_source_commit(&mut self, end: Lsn, producer: &Producer) {
        self.is_commit_forced |=
            producer.has_only_complete() && self.forced_commits.is_due_after(end);
    }

    /// Commits before anything more is read. The producer must have only complete transactions.
    pub(super) fn force_commit(&mut self) {
        self.is_commit_forced = true;
    }

    pub(super) fn is_commit_forced(&self) -> bool {
        self.is_commit_forced
    }

    /// Whether a commit now would split a Postgres transaction, or publish nothing of it.
    fn is_mid_transaction(&self, producer: &Producer) -> bool {
        self.unfinished.is_open && !producer.has_only_complete()
    }

    /// When to call [`Positions::commit`]; `None` if no commit is pending. A Postgres transaction
    /// is split only if the Kafka transaction has become too large or too old.
    pub(super) fn commit_at(&self, producer: &Producer) -> Option<Instant> {
        let Mode::ExactlyOnce(commits) = &self.mode else {
            return None;
        };
        if producer.is_committing() || !producer.is_sound() {
            return None;
        }
        if producer.is_cut() || self.is_commit_forced {
            return Some(Instant::now());
        }
        if self.is_mid_transaction(producer) {
            return commits.deadline();
        }
        let has_unstored = self.has_unstored_offset();
        if self.closing {
            return (has_unstored || commits.has_records()).then(Instant::now);
        }
        commits.due_at(has_unstored)
    }

    /// Starts committing the Kafka transaction with the enqueued events and their offset.
    pub(super) fn commit(&mut self, producer: &mut Producer) -> Result<(), Failure> {
        let Mode::ExactlyOnce(commits) = &mut self.mode else {
            return Ok(());
        };
        self.is_commit_forced = false;
        // The open transaction's first event may have been read, but rejected.
        self.committing = match producer.has_only_complete() {
            true => self.unfinished.left_out,
            false => self.unfinished.read,
        };
        let record = match self.reached {
            Some(at) => self.store.record(at, self.committing)?,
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
        commits.on_commit_started();
        producer.commit(&record)
    }

    /// Records a finished Kafka commit. Returns the LSN of its offset, if it had one.
    pub(super) fn on_kafka_commit(&mut self, committed: &Committed) -> Option<Lsn> {
        let Mode::ExactlyOnce(commits) = &mut self.mode else {
            return None;
        };
        let stored = Stored::with(committed);
        let at = stored.as_ref().map(Stored::resume_point);
        if let Some(at) = at {
            self.stored = Some((at, self.committing));
        }
        commits.on_commit_finished(stored);
        at.map(ResumePoint::lsn)
    }

    /// Queues a delivered offset for writing, in place of any older one that is still queued.
    /// Returns its LSN.
    pub(super) fn on_delivered(&mut self, delivered: Delivered, producer: &Producer) -> Lsn {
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

    /// Drives the offset writes, and resolves when an offset is durable. Yields `None` if only the
    /// outbox tables were updated. Cancel-safe: a write in progress continues at the next call.
    pub(super) async fn next_stored(&mut self) -> Result<Option<Stored>, Failure> {
        let writes = match &mut self.mode {
            Mode::AtLeastOnce(writes) => writes,
            Mode::ExactlyOnce(commits) => match commits.take_stored() {
                Some(stored) => return Ok(Some(stored)),
                None => return pending().await,
            },
        };
        loop {
            if let Some(writing) = &mut writes.in_progress {
                let result = writing.await;
                writes.in_progress = None;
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
                writes.in_progress = Some(Box::pin(async move {
                    store.store(delivered, partial).await.map(Some)
                }));
            } else if let Some((at, partial)) = self.stored {
                writes.in_progress = Some(Box::pin(async move {
                    store.store_tables(at, partial).await.map(|()| None)
                }));
            }
        }
    }

    /// Whether nothing more can become durable without reading further. `producer` is `None` if it
    /// has failed.
    pub(super) fn is_flushed(&self, producer: Option<&Producer>) -> bool {
        match &self.mode {
            Mode::AtLeastOnce(writes) => {
                let written = writes.waiting.is_none() && writes.in_progress.is_none();
                written && !self.store.owes_tables() && producer.is_none_or(Producer::is_idle)
            }
            Mode::ExactlyOnce(commits) => {
                let Some(producer) = producer.filter(|producer| producer.is_sound()) else {
                    return true;
                };
                let has_unstored = commits.has_records() || self.has_unstored_offset();
                !producer.is_committing()
                    && !commits.has_stored()
                    && (self.is_mid_transaction(producer) || !has_unstored)
            }
        }
    }

    /// With exactly-once delivery, builds the offset record that locates a poison event inside its
    /// transaction. The next start can then recheck the event before it produces the preceding
    /// events in vain. `None` if there are complete transactions to commit.
    pub(super) fn poison_position_record(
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

    /// Whether there is a newer offset or a change of the outbox tables to store.
    fn has_unstored_offset(&self) -> bool {
        self.reached.map(ResumePoint::lsn) > self.stored_lsn() || self.store.owes_tables()
    }

    fn stored_lsn(&self) -> Option<Lsn> {
        self.stored.map(|(at, _)| at.lsn())
    }
}
