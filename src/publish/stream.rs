//! The loop of a running stream: read, deliver, store, confirm.

use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout_at};
use tracing::{info, warn};

use super::heartbeat::HeartbeatTask;
use super::slot_reader::SlotReader;
use super::supervisor::Context;
use super::transfer::{Reached, Transfer};
use crate::control::Seat;
use crate::credentials;
use crate::error::{Class, Failure};
use crate::lsn::Lsn;
use crate::observability::State;
use crate::postgres::Session;

/// A stream that has started.
pub(super) struct RunningStream<'c> {
    pub(super) context: &'c Context,
    pub(super) reader: SlotReader<'c>,
    pub(super) transfer: Transfer,
    pub(super) session: Session,
    pub(super) heartbeat: HeartbeatTask,
    /// Held for as long as the slot is.
    pub(super) _seat: Option<Seat>,
    /// Why to stop once the stream has come so far.
    pub(super) outdated: Option<(Lsn, Failure)>,
}

impl RunningStream<'_> {
    /// Runs until a stop is asked for (`Ok`) or something fails.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        self.tell_state();
        match self.pump().await {
            Ok(deadline) => self.finish(deadline).await,
            Err(failure) => Err(self.save_what_stands(failure).await),
        }
    }

    /// The loop. Arms in order of urgency: a stop, what Kafka acknowledged and what became durable,
    /// the status the server waits for, a heartbeat, and last the next rows, only with room for
    /// them. After a stop it reads on to the end of the open transaction, and returns the deadline.
    async fn pump(&mut self) -> Result<Instant, Failure> {
        let mut control = self.context.control.clone();
        let stop = control.stop.clone();
        let mut stop_by = None;
        let mut looks = interval(credentials::POLL_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let inside = self.reader.source.in_transaction();
            let received = self.reader.source.received();
            if !inside
                && let Some((_, failure)) = self.outdated.take_if(|(until, _)| received >= *until)
            {
                return Err(failure);
            }
            if let Some(deadline) = stop_by.filter(|by| !inside || Instant::now() >= *by) {
                return Ok(deadline);
            }
            // A timer fires only once the runtime gets a word in, which it may not for many bursts
            // while rows pour in.
            if Instant::now() >= self.reader.source.status_due() {
                self.report().await?;
            }
            let runs = stop_by.is_none();
            let reads = self.transfer.has_room() && !(runs && control.is_paused());
            let holds = self.transfer.is_holding_record();
            let beats = runs && !self.transfer.is_committing();
            let status_due = self.reader.source.status_due();
            tokio::select! {
                biased;
                () = stop.cancelled(), if runs => {
                    info!("shutdown requested");
                    self.context.telemetry.state(State::Stopping);
                    stop_by = Some(self.context.stop_by());
                }
                () = control.pause_changed(), if runs => self.tell_state(),
                reached = self.transfer.progressed() => self.reached(reached?).await?,
                () = sleep_until(status_due) => self.report().await?,
                () = sleep_until(stop_by.unwrap_or(status_due)), if !runs => {}
                _ = looks.tick(), if runs && self.transfer.waits_for_kafka() => {
                    self.look_after_login();
                }
                due = self.heartbeat.due(), if beats => {
                    due?;
                    self.transfer.heartbeat(&mut self.reader).await?;
                }
                () = self.context.monitor.server_stopping(), if runs => {
                    return Err(Failure::retriable("the server is shutting down"));
                }
                () = std::future::ready(()), if reads && holds => self.read(!runs).await?,
                filled = self.reader.source.fill(), if reads => {
                    filled?;
                    self.read(!runs).await?;
                }
            }
        }
    }

    fn tell_state(&self) {
        self.context
            .telemetry
            .state(match self.context.control.is_paused() {
                true => State::Paused,
                false => State::Streaming,
            });
    }

    /// Hands what the read buffer holds over to the producer.
    async fn read(&mut self, to_commit: bool) -> Result<(), Failure> {
        let read = self
            .transfer
            .read(&mut self.reader, &self.session, to_commit);
        let outcome = read.await;
        self.tell_telemetry();
        outcome
    }

    async fn reached(&mut self, reached: Option<Reached>) -> Result<(), Failure> {
        match reached {
            Some(Reached::Delivered(at)) => self.reader.delivered(at)?,
            Some(Reached::Stored(stored)) => self.reader.confirm(stored).await?,
            None => {}
        }
        self.tell_telemetry();
        Ok(())
    }

    /// Tells the server where we are.
    async fn report(&mut self) -> Result<(), Failure> {
        self.reader.source.report().await?;
        self.tell_telemetry();
        Ok(())
    }

    fn tell_telemetry(&mut self) {
        self.reader.tell_telemetry();
        self.transfer.tell_telemetry();
    }

    /// Has the next attempt try another login where ours is out of date.
    fn look_after_login(&self) {
        if self.has_old_login() {
            info!("kafka: the credentials have changed, reconnecting");
            self.transfer.fail();
        }
    }

    /// A Kafka client keeps the login that it was made with. Whether it gets no further, and another one
    /// is configured by now.
    fn has_old_login(&self) -> bool {
        self.transfer.trouble().is_some() && self.context.access.now() != self.context.logins
    }

    /// A clean stop: flush, store, confirm, close.
    async fn finish(mut self, deadline: Instant) -> Result<(), Failure> {
        #[cfg(feature = "sabotage")]
        if crate::sabotage::is("hasty") {
            return self.reader.source.stop().await;
        }
        let left = self.settle(deadline).await?;
        if self.reader.source.in_transaction() {
            warn!("stopped inside a transaction, its events will be redelivered");
        } else if left > 0 {
            warn!(
                events = left,
                "stopped before kafka acknowledged all events; the rest will be redelivered"
            );
        }
        self.reader.source.stop().await?;
        if self.context.connector.slot.drop_on_stop {
            let slot = &self.context.connector.slot.name;
            self.session.drop_slot(slot).await?;
            warn!(
                slot,
                "dropped the slot (slot.drop.on.stop); rows written from now on are not streamed"
            );
        }
        Ok(())
    }

    /// Before the attempt ends on `failure`, stores and confirms what Kafka has: a poison event or
    /// a configuration error must not make everything before it come again.
    async fn save_what_stands(mut self, failure: Failure) -> Failure {
        let failure = self.transfer.name(failure);
        let received = self.reader.source.received();
        self.context.received.set(Some(received));
        // Nor can a position be stored with a login that is refused.
        if failure.class() == Class::Internal || self.has_old_login() {
            self.transfer.abandon().await;
            return failure;
        }
        let deadline = if self.context.control.stop.is_cancelled() {
            self.context.stop_by()
        } else {
            Instant::now() + self.context.worker.shutdown_timeout
        };
        if failure.class() == Class::Poison {
            // It only saves work.
            let _failed_or_late = timeout_at(deadline, self.transfer.note_stop()).await;
        }
        if let Err(second) = self.settle(deadline).await {
            tracing::debug!(error = %second, "could not store the last offset");
        }
        failure
    }

    /// Waits until all that can be is acknowledged, stored and confirmed. Returns how many events are
    /// left at the deadline.
    async fn settle(&mut self, deadline: Instant) -> Result<u64, Failure> {
        self.transfer.close();
        let mut failed = None;
        while !self.transfer.is_settled() {
            let outcome = match timeout_at(deadline, self.transfer.progressed()).await {
                Ok(Ok(reached)) => self.reached(reached).await,
                Ok(Err(failure)) => Err(failure),
                Err(_) => break,
            };
            // It says nothing against what else was delivered, and waits to be stored.
            failed = failed.or(outcome.err());
        }
        let left = self.transfer.undelivered();
        self.transfer.abandon().await;
        failed.map_or(Ok(left), Err)
    }
}
