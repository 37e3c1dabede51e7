//! Makes offsets durable. With at-least-once delivery an offset is written after Kafka has
//! acknowledged the events before it. With exactly-once delivery it is committed in the same Kafka
//! transaction as those events. [`Committer`] hides the difference from the pipeline.

mod at_least_once;
mod exactly_once;
pub(super) mod forced_commits;
mod idle_schedule;
mod schedule;
mod store_schedule;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use tokio::time::Instant;

use super::context::Context;
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::offset::{OffsetStore, Partial, Stored};
use crate::producer::{Moved, PositionRecord, Producer};
use crate::source::Unfinished;
use at_least_once::AtLeastOnce;
use exactly_once::ExactlyOnce;
use forced_commits::{Aborted, ForcedCommits};
pub(super) use schedule::Backlog;

/// The shortest time between offsets that advance without a commit. See also [`idle_schedule`].
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// An offset write in progress.
type Write<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + 'a>>;

/// How far an attempt has read and stored. It starts in the snapshot phase.
#[derive(Default)]
pub(super) struct Position {
    /// The last resume point read; `None` during the snapshot.
    pub(super) reached: Option<ResumePoint>,
    /// How much of the open Postgres transaction or the snapshot has been read.
    pub(super) unfinished: Unfinished,
    /// What was waiting after the last read.
    pub(super) backlog: Backlog,
    /// The last stored offset; initially the one at which the stream started.
    pub(super) stored: Option<(ResumePoint, Option<Partial>)>,
    /// Reading has ended: complete transactions are made durable without delay.
    pub(super) closing: bool,
    /// Nothing more is read until the complete transactions are committed.
    pub(super) is_commit_forced: bool,
    /// The read part of the open transaction is stored as soon as it is delivered.
    pub(super) is_checkpoint_due: bool,
    /// The application's commits, or the server's shutdown, may be waiting for a confirmed offset.
    pub(super) is_confirmation_awaited: bool,
    /// A command, such as `verify`, waits for the slot to advance.
    pub(super) has_waiting_command: bool,
}

impl Position {
    /// Whether the stream has started and is not closing.
    pub(super) fn is_streaming(&self) -> bool {
        self.reached.is_some() && !self.closing
    }

    /// Whether an offset at `lsn` that follows no record is an idle one.
    fn may_defer(&self, lsn: Lsn, store: &OffsetStore) -> bool {
        self.is_streaming() && !self.is_confirmation_awaited && !store.has_urgent_metadata(lsn)
    }

    pub(super) fn lsn(&self) -> Option<Lsn> {
        self.reached.map(ResumePoint::lsn)
    }
}

/// Stores the offsets of one attempt. The provided methods are those of a mode without Kafka transactions.
pub(super) trait Committer {
    /// Stores the mark that a snapshot is in progress, so that a crash during it is detected.
    fn begin_snapshot<'a>(&'a self, producer: &'a mut Producer) -> Write<'a, ()>;

    /// Stores the last tables record again, if there is one. Discards the events that are not committed.
    fn repeat_tables_record<'a>(&'a self, producer: &'a mut Producer) -> Write<'a, ()>;

    /// Records the producer's progress. Returns the LSN up to which that has delivered the events.
    fn on_progress(
        &mut self,
        moved: Moved,
        position: &mut Position,
        producer: &Producer,
    ) -> Option<Lsn>;

    /// Ready when an offset is durable; with `None` if the write of an idle offset has begun.
    fn poll_stored(
        &mut self,
        position: &mut Position,
        cx: &mut task::Context<'_>,
    ) -> Poll<Result<Option<Stored>, Failure>>;

    /// The LSN of the next offset, if that is an idle one and no write is in progress. The stored offset then
    /// covers every event before this LSN.
    fn idle_lsn(&self, position: &Position, producer: &Producer) -> Option<Lsn>;

    /// Whether nothing more can become durable without reading further. `producer` is `None` if it
    /// has failed.
    fn is_flushed(&self, position: &Position, producer: Option<&Producer>) -> bool;

    /// Records that a Postgres transaction ended at `end`. Returns whether to commit before reading on.
    fn on_transaction_end(&mut self, _end: Lsn, _producer: &mut Producer) -> bool {
        false
    }

    fn on_batch_sealed(&mut self, _position: &Position, _producer: &Producer) {}

    /// Whether reading must stop at the next Postgres commit, so that the Kafka transaction can end
    /// there.
    fn must_stop_at_commit(&self) -> bool {
        false
    }

    /// When to call [`Committer::commit`]; `None` if no commit is pending.
    fn commit_at(&self, _position: &Position, _producer: &Producer) -> Option<Instant> {
        None
    }

    /// Starts committing the Kafka transaction with the enqueued events and their offset.
    fn commit(
        &mut self,
        _position: &mut Position,
        _producer: &mut Producer,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// The offset records that locate a poison event inside its transaction. The next start can then
    /// recheck the event before it produces the preceding events in vain.
    fn poison_position(
        &self,
        _position: &Position,
        _producer: &Producer,
    ) -> Result<Option<Vec<PositionRecord>>, Failure> {
        Ok(None)
    }

    /// The complete transactions that an abort would discard.
    fn uncommitted(&self, _producer: &Producer) -> Option<Aborted> {
        None
    }
}

/// The committer for the connector's delivery mode.
pub(super) fn committer(
    context: &Context,
    store: Arc<OffsetStore>,
    forced: &ForcedCommits,
) -> Box<dyn Committer> {
    match &context.connector.delivery.exactly_once {
        Some(options) => Box::new(ExactlyOnce::new(store, options, forced.clone())),
        None => Box::new(AtLeastOnce::new(store, context.worker.flush_interval)),
    }
}
