//! Drives the pipeline batch by batch: enqueues events, receives acknowledgements and stores
//! offsets.

use std::future::pending;

use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::{BatchEnd, EventSource, Lookup, Transfer};
use crate::error::Failure;
use crate::lsn::{Lsn, ResumePoint};
use crate::observability::{Queue, Trouble};
use crate::offset::{Partial, Stored};
use crate::postgres::Session;
use crate::producer::Moved;
use crate::publish::dead_letters::next_audit;
use crate::publish::forced_commits::Aborted;
use crate::source::Unfinished;

/// An advance of the delivered or stored offset.
pub(in crate::publish) enum OffsetProgress {
    /// Kafka has acknowledged everything up to this LSN.
    Delivered(Lsn),
    /// This offset is durable.
    Stored(Stored),
}

impl Transfer {
    /// Stores the mark that a snapshot is in progress, so that a crash during it is detected.
    pub(in crate::publish) async fn begin_snapshot(&mut self) -> Result<(), Failure> {
        self.positions.begin_snapshot(&mut self.producer).await
    }

    /// Seals the snapshot's last batch with the offset `end`, at which the stream will start.
    /// `partial` is the delivered part of its first transaction.
    pub(in crate::publish) fn end_snapshot(
        &mut self,
        end: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<(), Failure> {
        if let Some(letters) = &mut self.dead_letters {
            letters.snapshot_ended()?;
        }
        self.positions.set_unfinished(Unfinished {
            is_open: false,
            read: partial,
            read_but_last: partial,
            left_out: partial,
        });
        self.witnesses.on_commit(ResumePoint::slot_start(end.lsn()));
        self.end_batch_at(end);
        self.seal();
        self.close();
        Ok(())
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
        self.positions.stream_from(at, partial, unfinished);
    }

    /// Whether more events can be read: the producer has room, and no replay has paused reading.
    pub(in crate::publish) fn has_room(&self) -> bool {
        self.producer.has_room() && self.paused_until().is_none()
    }

    /// The last resume point read; `None` during the snapshot.
    pub(in crate::publish) fn resume_lsn(&self) -> Option<Lsn> {
        self.positions.resume_point().map(ResumePoint::lsn)
    }

    /// Whether a Kafka commit is in progress, during which nothing can be produced.
    pub(in crate::publish) fn is_committing(&self) -> bool {
        self.producer.is_committing()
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
        let to_commit = to_commit || self.positions.must_stop_at_commit();
        self.producer.expire_lookups();
        let outcome = self.process_with_lookups(events, session, to_commit).await;
        // Seal the batch after a failure too, to keep the transactions before it.
        let mut unfinished = events.unfinished();
        if self.is_holding_event() {
            unfinished.read = unfinished.read_but_last;
        }
        self.positions.set_unfinished(unfinished);
        events.on_batch_enqueued(self.seal());
        outcome
    }

    /// Processes buffered events, and runs the table, topic and schema lookups that they need.
    async fn process_with_lookups(
        &mut self,
        events: &mut impl EventSource,
        session: &Session,
        to_commit: bool,
    ) -> Result<(), Failure> {
        while let Some(needed) = self.process_buffered(events, to_commit)? {
            match needed {
                Lookup::Binding(relation) => {
                    let facts = events.with_keepalive(session.facts(&relation)).await?;
                    self.outbox.bind(&relation, &facts)?;
                    self.witnesses.bind(&relation);
                    if let Some(rows) = &mut self.to_mark {
                        rows.on_table(relation.oid);
                    }
                    if self.positions.is_streaming() {
                        // New rows of a late table must not overtake its earlier ones.
                        events
                            .with_keepalive(
                                self.late_tables.find_before_rows_of(session, relation.oid),
                            )
                            .await?;
                        self.late_tables.restart_if_found()?;
                    }
                }
                Lookup::Topic if self.positions.is_commit_forced() => break,
                Lookup::Topic => self.resolve_held(events).await?,
            }
        }
        Ok(())
    }

    /// Publishes a heartbeat, except inside a transaction, whose rows already show liveness.
    pub(in crate::publish) async fn heartbeat(
        &mut self,
        events: &mut impl EventSource,
    ) -> Result<(), Failure> {
        if !self.positions.is_transaction_open() {
            self.hold_heartbeat()?;
            self.resolve_held(events).await?;
            events.on_batch_enqueued(self.seal());
        }
        Ok(())
    }

    /// Closes the open batch, and returns its resume point and commits.
    fn seal(&mut self) -> BatchEnd {
        let batch = std::mem::take(&mut self.batch);
        self.witnesses.on_batch_sealed();
        if let Some((rows, end)) = self.to_mark.as_mut().zip(batch.last) {
            rows.on_batch_sealed(end.lsn(), self.positions.is_transaction_open());
        }
        self.producer.seal(batch.last);
        self.positions.on_batch_sealed(batch.last, &self.producer);
        self.counters.seal();
        self.late.report(&self.telemetry);
        self.drop_reporter
            .replaced(&self.telemetry, &self.outbox.take_notices());
        for (what, count) in self.outbox.take_losses() {
            if count > 0 {
                self.telemetry.replaced(what, count);
            }
        }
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
        let commit_at = self.positions.commit_at(&self.producer);
        if commit_at.is_some_and(|at| at <= Instant::now()) {
            // Do not rely on the timer, which may fire late under sustained load.
            let begun = self.positions.commit(&mut self.producer);
            self.producer_failed = begun.is_err();
            return begun.map(|()| None);
        }
        let paused_until = self.paused_until();
        let listens = self.positions.is_streaming() && !self.producer.is_committing();
        tokio::select! {
            biased;
            moved = self.producer.progressed(), if !self.producer_failed => match moved {
                Ok(Moved::Delivered(delivered)) => {
                    let at = self.positions.on_delivered(delivered, &self.producer);
                    Ok(Some(self.on_delivered(at)))
                }
                Ok(Moved::Committed(committed)) => {
                    let at = self.positions.on_kafka_commit(&committed);
                    Ok(at.map(|at| self.on_delivered(at)))
                }
                Ok(Moved::Room) => Ok(None),
                Err(failure) => {
                    self.producer_failed = true;
                    Err(failure)
                }
            },
            stored = self.positions.next_stored() => Ok(stored?.map(OffsetProgress::Stored)),
            audit = next_audit(&mut self.dead_letters), if listens => {
                self.apply_audit(&audit?)?;
                self.seal();
                Ok(None)
            }
            () = sleep_until_some(commit_at) => Ok(None),
            () = sleep_until_some(paused_until) => Ok(None),
        }
    }

    fn on_delivered(&mut self, at: Lsn) -> OffsetProgress {
        if let Some(rows) = &mut self.to_mark {
            rows.on_delivered(at);
        }
        OffsetProgress::Delivered(at)
    }

    /// Ends reading. Afterwards, call [`Transfer::next_progress`] until [`Transfer::is_flushed`].
    pub(in crate::publish) fn close(&mut self) {
        self.positions.close(&mut self.producer);
        // A failed producer may have delivered more since it reported its error.
        self.producer_failed = false;
    }

    /// Whether nothing more can become durable.
    pub(in crate::publish) fn is_flushed(&self) -> bool {
        let producer = Some(&self.producer).filter(|_| !self.producer_failed);
        self.positions.is_flushed(producer)
    }

    /// The number of enqueued events that are unacknowledged or uncommitted.
    pub(in crate::publish) fn undelivered(&self) -> u64 {
        let waiting = self.producer.in_flight().records;
        waiting.max(self.producer.uncommitted())
    }

    /// With exactly-once delivery, stores the position of the poison event within its transaction.
    pub(in crate::publish) async fn store_poison_position(&mut self) -> Result<(), Failure> {
        if let Some(record) = self.positions.poison_position_record(&self.producer)? {
            self.producer.replace(&record).await?;
        }
        Ok(())
    }

    /// The complete transactions that [`Transfer::abort`] would abort.
    pub(in crate::publish) fn aborted(&self) -> Option<Aborted> {
        let until = self.last_complete.filter(|_| self.producer.has_whole())?;
        let by_kafka = !self.producer.is_sound();
        Some(Aborted { until, by_kafka })
    }

    /// Aborts the open Kafka transaction, so that none of it becomes visible, and reports delivery
    /// anomalies.
    pub(in crate::publish) async fn abort(&mut self) {
        self.producer.abandon().await;
        self.report_anomalies();
    }

    /// Logs and counts the possible duplicates and reorderings that the producer has detected.
    fn report_anomalies(&mut self) {
        let anomalies = self.producer.take_anomalies();
        for (topic, records) in anomalies.unconfirmed {
            self.telemetry.unconfirmed(records);
            warn!(
                topic,
                records,
                "a record was not acknowledged with an offset; it will be sent again and may be a \
                 duplicate"
            );
        }
        for topic in anomalies.reordered {
            self.telemetry.possible_reordering();
            warn!(
                topic,
                "records may be out of order: while requests were in flight, the topic was deleted or \
                 the broker lost the producer's sequence numbers"
            );
        }
    }

    /// Whether the producer has looked up a topic, and so has authenticated.
    pub(in crate::publish) fn has_found_topic(&self) -> bool {
        self.counters.has_topics()
    }

    /// From now on, checks records against their topic's settings before sending them.
    pub(in crate::publish) fn enable_prechecks(&mut self) {
        self.producer.be_wary();
    }

    /// Fails the producer, so that the next attempt creates a new one.
    pub(in crate::publish) fn fail_producer(&self) {
        self.producer.fail();
    }

    /// Updates the metrics for acknowledged records, the producer queue and Kafka errors.
    pub(in crate::publish) fn update_metrics(&mut self) {
        let waiting = self.producer.in_flight();
        let open = self.undelivered();
        self.counters.acknowledged(open);
        // Records in an unfinished commit count as queued, like unacknowledged ones.
        let waits = match self.producer.is_committing() {
            true => open,
            false => waiting.records,
        };
        self.telemetry.queue(Queue {
            records: usize::try_from(waits).unwrap_or(usize::MAX),
            bytes: usize::try_from(waiting.bytes).unwrap_or(usize::MAX),
            fill_ratio: self.producer.fill_ratio(),
            waits_for_kafka: self.waits_for_kafka(),
        });
        self.telemetry.trouble(Trouble::Kafka, self.kafka_error());
    }

    /// The Kafka client's last error, while something waits for Kafka. Otherwise the error may be
    /// stale, because the client does not report recovery.
    pub(in crate::publish) fn kafka_error(&self) -> Option<String> {
        self.producer.trouble().filter(|_| self.waits_for_kafka())
    }

    /// Whether a record is in flight or held, or a commit is in progress.
    pub(in crate::publish) fn waits_for_kafka(&self) -> bool {
        self.producer.in_flight().records > 0
            || self.held.is_some()
            || self.producer.is_committing()
    }
}

/// Sleeps until `at`; forever for `None`.
async fn sleep_until_some(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}
