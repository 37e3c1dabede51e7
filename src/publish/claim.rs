//! Several instances and one slot: whose turn it is, and what keeps the others out until the slot
//! itself does.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::attempt::open_producer;
use super::supervisor::Context;
use crate::control::Seat;
use crate::error::Failure;
use crate::observability::{Awaited, State, Trouble};
use crate::postgres::Session;
use crate::producer::Producer;
use crate::source::{SetupLock, SlotHolder, UNIDENTIFIED_HOLDER};

/// How often whoever waits looks whether the slot is free.
const INTERVAL: Duration = Duration::from_millis(100);

/// Says what the wait for the slot is about, once.
pub(super) struct Turn<'c> {
    context: &'c Context,
    told: Option<String>,
}

impl<'c> Turn<'c> {
    pub(super) fn new(context: &'c Context) -> Self {
        Self {
            context,
            told: None,
        }
    }

    /// Another process streams from the slot.
    pub(super) async fn stand_by(
        &mut self,
        session: &Session,
        holder: String,
    ) -> Result<(), Failure> {
        if self.told.as_ref() == Some(&holder) {
            return Ok(());
        }
        let connector = &self.context.connector;
        let slot = &connector.slot.name;
        let mut found = session.verify_holder(connector).await?;
        if found == SlotHolder::Unidentified {
            // A walsender that exits releases its locks just before its slot.
            sleep(INTERVAL).await;
            found = session.verify_holder(connector).await?;
        }
        match found {
            SlotHolder::None => return Ok(()),
            SlotHolder::SameConnector => {}
            SlotHolder::Unidentified => warn!(slot, %holder, "{UNIDENTIFIED_HOLDER}"),
        }
        info!(slot, %holder, "waiting as standby while the slot is in use");
        self.context.monitor.stands_by(true);
        self.context.telemetry.state(State::Standby {
            holder: holder.clone(),
        });
        self.told = Some(holder);
        Ok(())
    }

    /// Nobody streams from the slot, and another instance has the lock of its set-up: no standby,
    /// since nothing flows that one could take over.
    pub(super) fn queue(&mut self) {
        const BEHIND: &str = "another instance is setting up the slot";
        if self.told.as_deref() == Some(BEHIND) {
            return;
        }
        let slot = &self.context.connector.slot.name;
        info!(slot, "waiting: {BEHIND}");
        self.context.monitor.stands_by(true);
        self.context.telemetry.state(State::Starting);
        self.context
            .telemetry
            .trouble(Trouble::SetUp, Some(BEHIND.to_owned()));
        self.told = Some(BEHIND.to_owned());
    }

    /// It has come.
    pub(super) fn come(self) {
        self.context.monitor.stands_by(false);
        self.context.telemetry.trouble(Trouble::SetUp, None);
    }
}

/// What keeps other instances out until the slot itself does.
#[derive(Default)]
pub(super) struct Claim {
    pub(super) lock: Option<SetupLock>,
    /// Exactly once: the producer that has fenced all others off.
    pub(super) producer: Option<Producer>,
    /// The slot among those of this process.
    pub(super) seat: Option<Seat>,
}

/// What came of a [`Claim`].
pub(super) enum Claimed {
    /// Go on and decide.
    Settled,
    /// Look at the slot again: what was seen of it may be over.
    LookAgain,
    /// Another instance has the lock.
    Taken,
}

impl Claim {
    /// Leaves a free slot to processes that have fewer for a moment.
    ///
    /// Exactly once: fences all other producers off, which must come before the stored position is
    /// read, and which nobody may do while another instance has the slot or is about to take it.
    pub(super) async fn lay(
        &mut self,
        context: &Context,
        session: &Session,
        held: bool,
    ) -> Result<Claimed, Failure> {
        if held {
            self.seat = None;
        } else if self.seat.is_none() {
            let seat = self.seat.insert(context.control.seats.take());
            if !seat.courtesy.is_zero() {
                tokio::select! {
                    () = context.control.stop.cancelled() => {}
                    () = sleep(seat.courtesy) => {}
                }
                return Ok(Claimed::LookAgain);
            }
        }
        let slot = &context.connector.slot.name;
        if context.connector.delivery.exactly_once.is_none() {
            return Ok(Claimed::Settled);
        }
        if held {
            self.producer = None;
            if let Some(lock) = self.lock.take() {
                lock.release().await?;
            }
            return Ok(Claimed::Settled);
        }
        if self.lock.is_none() {
            self.lock = session.lock_setup(slot).await?;
            return Ok(match self.lock {
                Some(_) => Claimed::LookAgain,
                None => Claimed::Taken,
            });
        }
        if self.producer.is_none() {
            let producer = open_producer(context)?;
            context.telemetry.awaits(Awaited::Kafka);
            producer.fence().await?;
            self.producer = Some(producer);
        }
        Ok(Claimed::Settled)
    }
}

/// Waits before the next look; whether a stop was asked for meanwhile.
pub(super) async fn pause(context: &Context) -> bool {
    tokio::select! {
        () = context.control.stop.cancelled() => true,
        () = sleep(INTERVAL) => false,
    }
}
