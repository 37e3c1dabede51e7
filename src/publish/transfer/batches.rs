//! Batch by batch: what was read is handed over, acknowledged, and its position becomes durable.

use std::future::pending;

use tokio::time::{Instant, sleep_until};

use super::{BatchEnd, EventSource, Needed, Transfer};
use crate::error::Failure;
use crate::lsn::{Lsn, ResumePoint};
use crate::observability::{Queue, Trouble};
use crate::offset::{Partial, Stored};
use crate::postgres::Session;
use crate::producer::Moved;
use crate::publish::dead_letters::next_audit;
use crate::source::Unfinished;

/// How far everything has come.
pub(in crate::publish) enum Reached {
    /// Kafka has everything up to here.
    Delivered(Lsn),
    /// And this position is durable.
    Stored(Stored),
}

impl Transfer {
    /// Notes that the existing rows are read from now on, so that a crash meanwhile is seen.
    pub(in crate::publish) async fn begin_snapshot(&mut self) -> Result<(), Failure> {
        self.positions.begin_snapshot(&mut self.producer).await
    }

    /// The existing rows are all read; the stream is to begin at `end`.
    pub(in crate::publish) fn end_snapshot(&mut self, end: ResumePoint) -> Result<(), Failure> {
        if let Some(letters) = &mut self.dead_letters {
            letters.snapshot_ended()?;
        }
        self.positions.read(Unfinished::default());
        self.batch.last = Some(end);
        self.seal();
        self.close();
        Ok(())
    }

    /// The stream begins at `at`, without what `partial` says is delivered.
    pub(in crate::publish) fn stream_from(
        &mut self,
        at: ResumePoint,
        partial: Option<Partial>,
        unfinished: Unfinished,
    ) {
        // Rows of a snapshot have no commit of their own.
        self.of_open = 0;
        self.positions.stream_from(at, partial, unfinished);
    }

    /// Whether there is room for further events, and nothing that they have to wait for.
    pub(in crate::publish) fn has_room(&self) -> bool {
        self.producer.has_room() && self.paused_until().is_none()
    }

    /// Whether nothing can be produced until Kafka has answered.
    pub(in crate::publish) fn is_committing(&self) -> bool {
        self.producer.is_committing()
    }

    /// Hands what the buffer of `events` holds over to the producer, as far as there is room.
    ///
    /// # Errors
    /// A poison event that the policy does not tolerate; what the source or the producer report.
    pub(in crate::publish) async fn read(
        &mut self,
        events: &mut impl EventSource,
        session: &Session,
        to_commit: bool,
    ) -> Result<(), Failure> {
        let to_commit = to_commit || self.positions.want_boundary();
        let outcome = self.bursts(events, session, to_commit).await;
        // Also after a failure: the commits before it are worth keeping.
        self.positions.read(events.unfinished());
        events.handed_over(self.seal());
        outcome
    }

    async fn bursts(
        &mut self,
        events: &mut impl EventSource,
        session: &Session,
        to_commit: bool,
    ) -> Result<(), Failure> {
        while let Some(needed) = self.burst(events, to_commit)? {
            match needed {
                Needed::Binding(relation) => {
                    let facts = events.beside(session.facts(&relation)).await?;
                    self.outbox.bind(&relation, &facts)?;
                }
                Needed::Topic => self.release(events).await?,
            }
        }
        Ok(())
    }

    /// Publishes a heartbeat. Inside a transaction the rows show as well that we are alive.
    pub(in crate::publish) async fn heartbeat(
        &mut self,
        events: &mut impl EventSource,
    ) -> Result<(), Failure> {
        if !self.positions.are_inside() {
            self.hold_heartbeat()?;
            self.release(events).await?;
            events.handed_over(self.seal());
        }
        Ok(())
    }

    /// Ends the batch; says what ended in it.
    fn seal(&mut self) -> BatchEnd {
        let batch = std::mem::take(&mut self.batch);
        self.producer.seal(batch.last);
        self.positions.sealed(batch.last, &self.producer);
        self.tally.seal();
        self.complaints
            .replaced(&self.telemetry, &self.outbox.take_notices());
        batch
    }

    /// Resolves when something has moved that was handed over; `None`: there may be room again.
    /// Cancel-safe.
    ///
    /// # Errors
    /// A record was refused, the producer is lost, or a position cannot be stored.
    pub(in crate::publish) async fn progressed(&mut self) -> Result<Option<Reached>, Failure> {
        let commit_at = self.positions.commit_at(&self.producer);
        if commit_at.is_some_and(|at| at <= Instant::now()) {
            // Not left to the timer, which may fire late while rows pour in.
            let begun = self.positions.commit(&mut self.producer);
            self.producer_ended = begun.is_err();
            return begun.map(|()| None);
        }
        let paused_until = self.paused_until();
        let listens = self.positions.are_streamed() && !self.producer.is_committing();
        tokio::select! {
            biased;
            moved = self.producer.progressed(), if !self.producer_ended => match moved {
                Ok(Moved::Delivered(delivered)) => {
                    let at = self.positions.delivered(delivered, &self.producer);
                    Ok(Some(Reached::Delivered(at)))
                }
                Ok(Moved::Committed(committed)) => {
                    let at = self.positions.committed(&committed);
                    Ok(at.map(Reached::Delivered))
                }
                Ok(Moved::Room) => Ok(None),
                Err(failure) => {
                    self.producer_ended = true;
                    Err(failure)
                }
            },
            stored = self.positions.stored() => Ok(stored?.map(Reached::Stored)),
            said = next_audit(&mut self.dead_letters), if listens => {
                self.apply_audit(&said?)?;
                self.seal();
                Ok(None)
            }
            () = moment(commit_at) => Ok(None),
            () = moment(paused_until) => Ok(None),
        }
    }

    /// Nothing more is read: call [`Transfer::progressed`] until everything [is settled](Self::is_settled).
    pub(in crate::publish) fn close(&mut self) {
        self.positions.close(&mut self.producer);
        // It may have delivered more since.
        self.producer_ended = false;
    }

    /// Whether nothing more can become durable.
    pub(in crate::publish) fn is_settled(&self) -> bool {
        let producer = Some(&self.producer).filter(|_| !self.producer_ended);
        self.positions.is_settled(producer)
    }

    /// Events handed over that are not delivered, or may be taken back.
    pub(in crate::publish) fn undelivered(&self) -> u64 {
        let waiting = self.producer.in_flight().records;
        waiting.max(self.producer.uncommitted())
    }

    /// An event ends the stream: with exactly-once delivery, stores where in its transaction it stands.
    pub(in crate::publish) async fn note_stop(&mut self) -> Result<(), Failure> {
        if let Some(record) = self.positions.stop_record(&self.producer)? {
            self.producer.replace(&record).await?;
        }
        Ok(())
    }

    /// Gives up what is not committed: nothing of it becomes visible.
    pub(in crate::publish) async fn abandon(&mut self) {
        self.producer.abandon().await;
    }

    /// Whether the producer has looked up a topic, and so has authenticated.
    pub(in crate::publish) fn has_found_topic(&self) -> bool {
        self.tally.has_topics()
    }

    /// From now on topics are asked what they refuse.
    pub(in crate::publish) fn be_wary(&mut self) {
        self.producer.be_wary();
    }

    /// Ends the producer, since another one may get over what this one struggles with.
    pub(in crate::publish) fn fail(&self) {
        self.producer.fail();
    }

    /// Tells the metrics what Kafka has acknowledged and how full the way there is.
    pub(in crate::publish) fn tell_telemetry(&mut self) {
        let waiting = self.producer.in_flight();
        let open = self.undelivered();
        self.tally.acknowledged(open);
        // A commit that is not answered keeps them waiting as much as a missing acknowledgement.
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
        self.telemetry.trouble(Trouble::Kafka, self.trouble());
    }

    /// What the Kafka client struggles with. It matters while something waits for it; after that it
    /// is history, although the client says nothing when it is over.
    pub(in crate::publish) fn trouble(&self) -> Option<String> {
        self.producer.trouble().filter(|_| self.waits_for_kafka())
    }

    /// Whether something is handed over, or held, that Kafka has not answered for.
    pub(in crate::publish) fn waits_for_kafka(&self) -> bool {
        self.producer.in_flight().records > 0
            || self.held.is_some()
            || self.producer.is_committing()
    }
}

/// Resolves at that moment, if there is one.
async fn moment(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}
