//! Drives the pipeline batch by batch: enqueues events, receives acknowledgements and stores
//! offsets.

use std::future::poll_fn;
use std::time::Duration;

use tokio::time::Instant;

use super::{BatchEnd, EventSource, Lookup, Pipeline};
use crate::common::error::Failure;
use crate::common::log::OngoingError;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::observability::ConcernKind;
use crate::offset::{Partial, Stored};
use crate::postgres::{ReadHints, Session};
use crate::publish::commit::forced_commits::Aborted;
use crate::publish::commit::{Backlog, Position};
use crate::publish::pipeline::dead_letters::next_audit;
use crate::source::row::Relation;
use crate::source::{ResolvedTable, Unfinished};

/// A batch ends at the first table lookup after this time. The buffer can have thousands of tables, and no record
/// counts as delivered before its batch has ended.
const LONGEST_BATCH: Duration = Duration::from_secs(1);

/// An advance of the delivered or stored offset.
pub(in crate::publish) enum OffsetProgress {
    /// Kafka has acknowledged everything up to this LSN.
    Delivered(Lsn),
    /// This offset is durable.
    Stored(Stored),
}

impl Pipeline {
    /// Stores the mark that a snapshot is in progress, so that a crash during it is detected.
    pub(in crate::publish) async fn begin_snapshot(&mut self) -> Result<(), Failure> {
        self.position.unfinished.is_open = true;
        self.committer
            .begin_snapshot(&mut self.sender.producer)
            .await?;
        self.report_offset_size();
        Ok(())
    }

    fn report_offset_size(&self) {
        let warnings = self.store.size_warning();
        self.sender
            .telemetry
            .set_concerns(ConcernKind::LargeOffset, warnings);
    }

    /// Seals the snapshot's last batch with the offset `end`, at which the stream will start.
    /// `partial` is the delivered part of its first transaction.
    pub(in crate::publish) fn end_snapshot(
        &mut self,
        end: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<(), Failure> {
        if let Some(letters) = &mut self.poison.dead_letters {
            letters.snapshot_ended()?;
        }
        self.position.unfinished = Unfinished {
            is_open: false,
            read: partial,
            read_but_last: partial,
            left_out: partial,
        };
        self.observer.on_commit(ResumePoint::slot_start(end.lsn()));
        self.end_batch_at(end);
        self.seal();
        self.close();
        Ok(())
    }

    /// Prepares for the rows of an incremental snapshot.
    pub(in crate::publish) fn bind_chunks(
        &mut self,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        self.warn_of_omissions(relation, table);
        self.record_builder.bind_resolved(relation, table)
    }

    /// Ends a chunk of an incremental snapshot like a transaction, at the unchanged resume point. With
    /// exactly-once delivery and no `backlog`, it is committed at once.
    pub(in crate::publish) fn end_chunk(&mut self, backlog: Backlog) -> Result<Lsn, Failure> {
        let end = self.position.reached;
        let end = end.ok_or_else(|| Failure::internal("a chunk precedes the stream"))?;
        self.open_transaction_events = 0;
        self.position.unfinished.is_open = false;
        self.end_transaction(end)?;
        if backlog == Backlog::None {
            self.position.is_commit_forced |= self.sender.producer.has_only_complete();
        }
        self.seal();
        Ok(end.lsn())
    }

    /// Switches to streaming from `at`. `partial` is the delivered part of the first transaction.
    pub(in crate::publish) fn stream_from(
        &mut self,
        at: ResumePoint,
        partial: Option<Partial>,
        unfinished: Unfinished,
    ) {
        // Rows of a snapshot have no commit of their own.
        self.open_transaction_events = 0;
        self.position = Position {
            reached: Some(at),
            stored: Some((at, partial)),
            unfinished,
            closing: false,
            ..self.position
        };
    }

    /// Whether more events can be read: the producer has room, and no replay has paused reading.
    pub(in crate::publish) fn has_room(&self) -> bool {
        self.sender.producer.has_room() && self.poison.paused_until().is_none()
    }

    pub(in crate::publish) fn read_hints(&self) -> ReadHints {
        ReadHints {
            is_backlog: self.sender.producer.is_backlog(),
            // An open Kafka transaction waits for its commit timer.
            is_idle: !self.waits_for_kafka() && self.sender.undelivered() == 0,
            tick: self.sender.producer.tick(),
        }
    }

    /// Sets whether Postgres waits for confirmed offsets, which are then stored sooner. Reads then wait
    /// for no tick.
    pub(in crate::publish) fn set_confirmation_awaited(&mut self, is_awaited: bool) {
        self.position.is_confirmation_awaited = is_awaited;
        self.sender.producer.set_tick_suspended(is_awaited);
    }

    pub(in crate::publish) fn set_waiting_command(&mut self, is_waiting: bool) {
        self.position.has_waiting_command = is_waiting;
    }

    /// The LSN of an idle offset that is not due yet. The stored offset covers every event before it.
    pub(in crate::publish) fn idle_lsn(&self) -> Option<Lsn> {
        self.committer
            .idle_lsn(&self.position, &self.sender.producer)
    }

    /// The last resume point read; `None` during the snapshot.
    pub(in crate::publish) fn resume_lsn(&self) -> Option<Lsn> {
        self.position.lsn()
    }

    /// Passes the buffered `events` to the producer as one batch, while it has room. `to_commit`
    /// stops at the first commit.
    ///
    /// # Errors
    /// A poison event that is not tolerated, or an error of the source or the producer.
    pub(in crate::publish) async fn read(
        &mut self,
        events: &mut impl EventSource,
        session: &Session,
        to_commit: bool,
    ) -> Result<(), Failure> {
        let to_commit = to_commit || self.committer.must_stop_at_commit();
        self.sender.producer.expire_lookups();
        let outcome = self.process_with_lookups(events, session, to_commit).await;
        if let Err(failure) = &outcome {
            self.discard_after(failure);
        }
        let outcome = outcome.and(self.advise_on_toast(events, session).await);
        let outcome = outcome.and(self.verify_slot(events, session).await);
        // Seal the batch after a failure too, to keep the transactions before it.
        let mut unfinished = events.unfinished();
        if self.is_holding_event() || self.guards.has_stopped() {
            unfinished.read = unfinished.read_but_last;
        }
        self.position.unfinished = unfinished;
        self.position.backlog = events.backlog();
        let batch = self.seal();
        self.checkpoint_if_due(batch.last.is_some());
        events.on_batch_enqueued(batch);
        outcome
    }

    /// Processes buffered events, and runs the table, topic and schema lookups that they need.
    async fn process_with_lookups(
        &mut self,
        events: &mut impl EventSource,
        session: &Session,
        to_commit: bool,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        while let Some(needed) = self.process_buffered(events, to_commit)? {
            match needed {
                Lookup::Binding(relation, stream) => {
                    let connector = self.record_builder.connector();
                    let ownership = Some(&self.ownership);
                    let table = ResolvedTable::read_streamed(
                        session,
                        connector,
                        &relation,
                        ownership,
                        stream.as_ref(),
                    );
                    let table = events.with_keepalive(table).await?;
                    self.bind(&relation, &table)?;
                    let guarded = self.guards.bind(session, &relation, &table);
                    events.with_keepalive(guarded).await?;
                    let connector = self.record_builder.connector();
                    let kept = self.vanished.bind(session, connector, &relation, &table);
                    events.with_keepalive(kept).await?;
                    let is_streaming = self.position.is_streaming();
                    let observed = self.observer.on_relation(&relation, session, is_streaming);
                    events.with_keepalive(observed).await?;
                    if began.elapsed() > LONGEST_BATCH {
                        break;
                    }
                }
                Lookup::Topic if self.position.is_commit_forced => break,
                Lookup::Topic => {
                    // Earlier records are sent during the lookup.
                    self.verify_slot(events, session).await?;
                    self.resolve_held(events).await?;
                }
            }
        }
        Ok(())
    }

    /// Closes the open batch, and returns its resume point and commits.
    fn seal(&mut self) -> BatchEnd {
        let batch = std::mem::take(&mut self.batch);
        self.observer
            .on_batch_sealed(batch.last, self.position.unfinished.is_open);
        self.sender.producer.seal(batch.last);
        if batch.last.map(ResumePoint::lsn) > self.position.lsn() {
            self.position.reached = batch.last;
        }
        if let Some(end) = batch.last {
            self.guards.advance(end.lsn());
        }
        self.committer
            .on_batch_sealed(&self.position, &self.sender.producer);
        self.sender.seal_counts();
        self.drop_reporter
            .report(&self.sender.telemetry, &mut self.record_builder);
        batch
    }

    /// Waits for the next acknowledgement, commit or stored offset, and starts commits that are
    /// due. `None` means that no offset advanced, but there may be room again. Cancel-safe.
    ///
    /// # Errors
    /// A record was rejected, the producer has failed, or an offset cannot be stored.
    pub(in crate::publish) async fn next_progress(
        &mut self,
    ) -> Result<Option<OffsetProgress>, Failure> {
        let commit_at = self
            .committer
            .commit_at(&self.position, &self.sender.producer);
        if commit_at.is_some_and(|at| at <= Instant::now()) {
            // Do not rely on the timer, which may fire late under sustained load.
            let begun = self
                .committer
                .commit(&mut self.position, &mut self.sender.producer);
            self.sender.has_failed = begun.is_err();
            return begun.map(|()| None);
        }
        let wake_at = commit_at
            .into_iter()
            .chain(self.poison.paused_until())
            .min();
        let listens = self.position.is_streaming() && !self.sender.producer.is_committing();
        tokio::select! {
            biased;
            moved = self.sender.producer.progressed(), if !self.sender.has_failed => {
                self.sender.has_failed = moved.is_err();
                let producer = &self.sender.producer;
                let delivered = self.committer.on_progress(moved?, &mut self.position, producer);
                let delivered = delivered.inspect(|lsn| self.observer.on_delivered(*lsn));
                Ok(delivered.map(OffsetProgress::Delivered))
            }
            stored = poll_fn(|cx| self.committer.poll_stored(&mut self.position, cx)) => {
                let stored = stored?;
                if let Some(stored) = &stored {
                    self.observer.on_stored(stored.resume_point().lsn());
                }
                self.report_offset_size();
                Ok(stored.map(OffsetProgress::Stored))
            }
            audit = next_audit(&mut self.poison.dead_letters), if listens => {
                self.apply_audit(&audit?)?;
                self.seal();
                Ok(None)
            }
            () = self.timer.until(wake_at) => Ok(None),
        }
    }

    /// Ends reading. From now on complete transactions are stored at once, and so is the delivered part
    /// of an open transaction. Call [`Pipeline::next_progress`] until [`Pipeline::is_flushed`].
    pub(in crate::publish) fn close(&mut self) {
        self.position.closing = true;
        // The producer reports this resume point again once the read part of the open transaction
        // is delivered.
        let is_open = self.position.unfinished.is_open;
        self.sender
            .producer
            .seal(self.position.reached.filter(|_| is_open));
        // A failed producer may have delivered more since it reported its error.
        self.sender.has_failed = false;
    }

    /// Whether nothing more can become durable.
    pub(in crate::publish) fn is_flushed(&self) -> bool {
        let producer = (!self.sender.has_failed).then_some(&self.sender.producer);
        self.committer.is_flushed(&self.position, producer)
    }

    pub(in crate::publish) async fn repeat_tables_record(&mut self) -> Result<(), Failure> {
        self.committer
            .repeat_tables_record(&mut self.sender.producer)
            .await
    }

    /// With exactly-once delivery, stores the position of the poison event within its transaction.
    pub(in crate::publish) async fn store_poison_position(&mut self) -> Result<(), Failure> {
        let producer = &mut self.sender.producer;
        if let Some(records) = self.committer.poison_position(&self.position, producer)? {
            producer.replace(&records).await?;
        }
        Ok(())
    }

    /// The complete transactions that an abort would discard.
    pub(in crate::publish) fn uncommitted(&self) -> Option<Aborted> {
        self.committer.uncommitted(&self.sender.producer)
    }

    pub(in crate::publish) fn update_metrics(&mut self) {
        let waits = self.waits_for_kafka();
        let error = self.kafka_error();
        self.sender.update_metrics(waits, error);
        // A failed lookup releases its record, and its topic must stay named until the error is reported.
        if waits {
            self.sender.report_awaited_topic(self.held_topic());
        }
    }

    /// The Kafka client's last error, while something waits for Kafka. Otherwise the error may be
    /// stale, because the client does not report recovery.
    pub(in crate::publish) fn kafka_error(&self) -> Option<OngoingError> {
        self.waits_for_kafka()
            .then(|| self.sender.producer.retried_error())?
    }

    /// Whether a record is in flight or held, or a commit is in progress.
    pub(in crate::publish) fn waits_for_kafka(&self) -> bool {
        self.sender.producer.in_flight().records > 0
            || self.held.is_some()
            || self.sender.producer.is_committing()
    }
}
