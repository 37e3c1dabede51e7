//! Writes the newest delivered offset, at a bounded rate and without blocking the stream.
//!
//! A frozen process that resumes after a takeover may store one outdated offset. The active process corrects
//! the offset with its next commit.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Instant;

use super::{Committer, IDLE_INTERVAL, Position, Write};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::offset::{OffsetStore, Partial, Stored};
use crate::producer::{Delivered, Moved, Producer};
use crate::publish::timer::Timer;

/// The longest interval between offset writes, even if `offset.flush.interval.ms` is larger.
/// Frequent writes are cheap and reduce duplicates after a crash.
const STORE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct AtLeastOnce {
    store: Arc<OffsetStore>,
    interval: Duration,
    /// The next offset to write; a newer one replaces it.
    waiting: Option<(Delivered, Option<Partial>)>,
    in_progress: Option<Write<'static, Option<Stored>>>,
    last_write: Option<Instant>,
    timer: Timer,
}

impl AtLeastOnce {
    pub(super) fn new(store: Arc<OffsetStore>, flush_interval: Duration) -> Self {
        Self {
            store,
            interval: flush_interval.min(STORE_INTERVAL),
            waiting: None,
            in_progress: None,
            last_write: None,
            timer: Timer::new(),
        }
    }

    /// The earliest time to write the waiting offset.
    fn due_at(&self) -> Option<Instant> {
        let (delivered, _) = self.waiting.as_ref()?;
        let interval = match delivered.resume_point().commit() {
            Some(_) => self.interval,
            None => IDLE_INTERVAL,
        };
        Some(self.last_write? + interval)
    }

    /// Starts writing the waiting offset or, without one, a change of the outbox tables.
    fn start_write(&mut self, position: &mut Position) -> Option<Write<'static, Option<Stored>>> {
        if let Some((delivered, partial)) = self.waiting.take() {
            self.last_write = Some(Instant::now());
            position.stored = Some((delivered.resume_point(), partial));
            let store = Arc::clone(&self.store);
            return Some(Box::pin(async move {
                store.store(delivered, partial).await.map(Some)
            }));
        }
        let (at, partial) = position
            .stored
            .filter(|_| self.store.has_unstored_metadata())?;
        let store = Arc::clone(&self.store);
        Some(Box::pin(async move {
            store.store_tables(at, partial).await.map(|()| None)
        }))
    }
}

impl Committer for AtLeastOnce {
    fn begin_snapshot<'a>(&'a self, _producer: &'a mut Producer) -> Write<'a, ()> {
        Box::pin(self.store.begin_snapshot())
    }

    fn on_progress(
        &mut self,
        moved: Moved,
        position: &mut Position,
        producer: &Producer,
    ) -> Option<Lsn> {
        let Moved::Delivered(delivered) = moved else {
            return None;
        };
        let lsn = delivered.resume_point().lsn();
        let is_drained = producer.in_flight().records == 0;
        let is_checkpoint = is_drained
            && position.lsn() == Some(lsn)
            && std::mem::take(&mut position.is_checkpoint_due);
        if let Some(snapshots) = self.store.snapshots_if_any() {
            snapshots.on_delivered(lsn, producer.is_idle());
        }
        let partial = if is_checkpoint || (position.closing && is_drained) {
            position.unfinished.read_but_last
        } else {
            position.unfinished.left_out
        };
        self.waiting = Some((delivered, partial));
        Some(lsn)
    }

    fn poll_stored(
        &mut self,
        position: &mut Position,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Stored>, Failure>> {
        if self.in_progress.is_none() {
            if let Some(due) = self.due_at().filter(|_| !position.closing) {
                ready!(self.timer.poll_until(due, cx));
            }
            self.in_progress = self.start_write(position);
        }
        let Some(write) = &mut self.in_progress else {
            return Poll::Pending;
        };
        let written = ready!(write.as_mut().poll(cx));
        self.in_progress = None;
        if let Some(snapshots) = self.store.snapshots_if_any().filter(|_| written.is_ok()) {
            snapshots.on_stored();
        }
        Poll::Ready(written)
    }

    fn is_flushed(&self, _position: &Position, producer: Option<&Producer>) -> bool {
        let is_written = self.waiting.is_none() && self.in_progress.is_none();
        is_written && !self.store.has_unstored_metadata() && producer.is_none_or(Producer::is_idle)
    }
}
