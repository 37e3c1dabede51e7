//! Writes the newest delivered offset, at a bounded rate and without blocking the stream.
//!
//! A frozen process that resumes after a takeover may store one outdated offset. The active process corrects
//! the offset with its next commit, and a tables record when it next repeats that record.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Instant;

use super::idle_schedule::IdleSchedule;
use super::store_schedule::{StoreSchedule, Unstored};
use super::{Committer, Position, Write};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::offset::{OffsetStore, Partial, Stored};
use crate::producer::{Delivered, Moved, Producer};
use crate::publish::timer::Timer;

pub(super) struct AtLeastOnce {
    store: Arc<OffsetStore>,
    schedule: StoreSchedule,
    idle_schedule: IdleSchedule,
    flush_interval: Duration,
    /// When the last write ended, with or without a new LSN.
    written_at: Option<Instant>,
    /// The next offset to write; a newer one replaces it.
    waiting: Option<(Delivered, Option<Partial>)>,
    /// What the producer has delivered since the last write.
    since_write: Unstored,
    /// The producer's count of acknowledged records at the last delivered offset.
    acknowledged_records: u64,
    in_progress: Option<Write<'static, Stored>>,
    timer: Timer,
}

impl AtLeastOnce {
    pub(super) fn new(store: Arc<OffsetStore>, flush_interval: Duration) -> Self {
        Self {
            store,
            schedule: StoreSchedule::new(flush_interval),
            idle_schedule: IdleSchedule::new(),
            flush_interval,
            written_at: None,
            waiting: None,
            since_write: Unstored::default(),
            acknowledged_records: 0,
            in_progress: None,
            timer: Timer::new(),
        }
    }

    /// What a write of the `delivered` offset would make durable.
    fn unstored(&self, delivered: &Delivered, position: &Position) -> Unstored {
        let lsn = delivered.resume_point().lsn();
        let snapshots = self.store.snapshots_if_any();
        Unstored {
            has_new_state: self.since_write.has_new_state
                || self.store.has_unstored_metadata()
                || snapshots.is_some_and(|snapshots| snapshots.has_unstored_at(lsn)),
            is_awaited: position.is_confirmation_awaited,
            has_waiting_client: self.store.has_waiting_client_at(lsn),
            ..self.since_write
        }
    }

    /// See [`Committer::idle_lsn`].
    fn deferred_lsn(&self, position: &Position) -> Option<Lsn> {
        let unstored = self.since_write;
        if self.in_progress.is_some() || unstored.records > 0 || unstored.has_new_state {
            return None;
        }
        let lsn = match &self.waiting {
            Some((delivered, _)) => delivered.resume_point().lsn(),
            None => position.stored?.0.lsn(),
        };
        position.may_defer(lsn, &self.store).then_some(lsn)
    }

    /// The earliest time to write the waiting offset, unless it is an idle one.
    fn due_at(&self, position: &Position) -> Option<Instant> {
        let (delivered, _) = self.waiting.as_ref()?;
        self.schedule.due_at(self.unstored(delivered, position))
    }

    /// The earliest time for any write during an initial load; see [`OffsetStore::load_interval`].
    fn load_due_at(&self, position: &Position) -> Option<Instant> {
        if position.is_confirmation_awaited || self.since_write.has_new_state {
            return None;
        }
        Some(self.written_at? + self.store.load_interval()?.min(self.flush_interval))
    }

    /// Starts writing the waiting offset or, without one, the last offset with new metadata.
    fn start_write(&mut self, position: &mut Position) -> Option<Write<'static, Stored>> {
        if let Some((delivered, partial)) = self.waiting.take() {
            let written = self.unstored(&delivered, position);
            self.schedule.on_write(written, Instant::now());
            self.idle_schedule
                .on_write(written.records > 0, Instant::now());
            self.since_write = Unstored::default();
            position.stored = Some((delivered.resume_point(), partial));
            let store = Arc::clone(&self.store);
            return Some(Box::pin(
                async move { store.store(delivered, partial).await },
            ));
        }
        let (at, partial) = position
            .stored
            .filter(|_| self.store.has_unstored_metadata())?;
        self.idle_schedule.on_write(false, Instant::now());
        let store = Arc::clone(&self.store);
        Some(Box::pin(
            async move { store.store_again(at, partial).await },
        ))
    }
}

impl Committer for AtLeastOnce {
    fn begin_snapshot<'a>(&'a self, _producer: &'a mut Producer) -> Write<'a, ()> {
        Box::pin(self.store.begin_snapshot())
    }

    fn repeat_tables_record<'a>(&'a self, _producer: &'a mut Producer) -> Write<'a, ()> {
        Box::pin(self.store.repeat_tables_record())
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
        let acknowledged = producer.acknowledged_records();
        self.since_write.records += acknowledged - self.acknowledged_records;
        self.acknowledged_records = acknowledged;
        self.since_write.has_commit |= delivered.resume_point().commit().is_some();
        self.since_write.has_new_state |= is_checkpoint;
        self.waiting = Some((delivered, partial));
        Some(lsn)
    }

    fn poll_stored(
        &mut self,
        position: &mut Position,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Stored>, Failure>> {
        if self.in_progress.is_none() {
            let is_idle = self.deferred_lsn(position).is_some();
            let due = if is_idle {
                self.idle_schedule.due_at(position.has_waiting_command)
            } else {
                self.due_at(position)
            };
            let due = due.max(self.load_due_at(position));
            if let Some(due) = due.filter(|_| !position.closing) {
                ready!(self.timer.poll_until(due, cx));
            }
            self.in_progress = self.start_write(position);
            if is_idle && self.in_progress.is_some() {
                // Lets the stream report that the offset now waits for the store.
                return Poll::Ready(Ok(None));
            }
        }
        let Some(write) = &mut self.in_progress else {
            return Poll::Pending;
        };
        let written = ready!(write.as_mut().poll(cx));
        self.in_progress = None;
        self.written_at = Some(Instant::now());
        if written.is_ok() {
            self.store.on_stored();
        }
        Poll::Ready(written.map(Some))
    }

    fn idle_lsn(&self, position: &Position, _producer: &Producer) -> Option<Lsn> {
        self.deferred_lsn(position)
    }

    fn is_flushed(&self, _position: &Position, producer: Option<&Producer>) -> bool {
        let is_written = self.waiting.is_none() && self.in_progress.is_none();
        is_written && !self.store.has_unstored_metadata() && producer.is_none_or(Producer::is_idle)
    }
}
