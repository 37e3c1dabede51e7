//! Keeps a process that has lost the slot from publishing old change events after its successor's newer ones.
//!
//! Without Kafka transactions nothing fences that process. The replication connection does not show the loss:
//! it can be half-open, and its buffers outlive the walsender. So records are sent only shortly after
//! Postgres has said that this process still has the slot, and are discarded otherwise.
//!
//! Discarding leaves no offset inside a transaction, so a large one stores its delivered part every second.
//!
//! The guard cannot stop records that were sent since its last check, or that the Kafka client or the kernel
//! already has.

use std::time::Duration;

use tokio::time::Instant;

use super::{EventSource, Pipeline};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::source::ReplicationSlot;

/// How long an answer of Postgres is trusted. A standby needs about as long to take over.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);

/// How often the delivered part of a large transaction is stored.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// What keeps other processes from publishing.
pub(in crate::publish) enum Exclusion {
    /// The setup lock, which lasts as long as the attempt's session.
    SetupLock,
    /// The walsender with this pid holds the slot.
    Walsender(i32),
    /// A change of protocol, which holds the setup lock and verifies the slot itself.
    Reconnect,
}

pub(super) struct SlotGuard {
    slot: String,
    verified_at: Instant,
    /// When a resume point was last read, or a checkpoint begun.
    checkpoint_at: Instant,
}

impl SlotGuard {
    /// `None` for an outbox, whose late records are only duplicates, and if Kafka fences the process.
    pub(super) fn new(connector: &SourceConnector) -> Option<Self> {
        let is_unfenced = connector.delivery.exactly_once.is_none();
        (connector.change_events.is_some() && is_unfenced).then(|| Self {
            slot: connector.slot.name.clone(),
            verified_at: Instant::now(),
            checkpoint_at: Instant::now(),
        })
    }

    async fn verify(&mut self, exclusion: Exclusion, session: &Session) -> Result<(), Failure> {
        // A slow answer may be outdated when it arrives, so the question is repeated once.
        for _ in 0..2 {
            let asked_at = Instant::now();
            match exclusion {
                Exclusion::SetupLock => session.run("check the slot setup lock", "").await?,
                Exclusion::Walsender(pid) => {
                    let state = ReplicationSlot::new(session, &self.slot).state().await?;
                    if state.and_then(|state| state.active_pid) != Some(pid) {
                        let slot = &self.slot;
                        return Err(Failure::retriable(format!(
                            "stream from slot {slot:?}: this process no longer holds the slot"
                        ))
                        .coded(LogCode::SlotInUse));
                    }
                }
                Exclusion::Reconnect => return Ok(()),
            }
            if asked_at.elapsed() < VERIFY_INTERVAL {
                break;
            }
        }
        self.verified_at = Instant::now();
        Ok(())
    }
}

impl Pipeline {
    /// Must precede whatever sends records. Unless this process still has the slot, it discards them and fails.
    pub(in crate::publish) async fn verify_slot(
        &mut self,
        events: &mut impl EventSource,
        session: &Session,
    ) -> Result<(), Failure> {
        let is_due = |guard: &SlotGuard| guard.verified_at.elapsed() >= VERIFY_INTERVAL;
        let must_verify = self.slot_guard.as_ref().is_some_and(is_due) && self.waits_for_kafka();
        let Some(guard) = self.slot_guard.as_mut().filter(|_| must_verify) else {
            return Ok(());
        };
        let verifying = guard.verify(events.exclusion(), session);
        let verified = Box::pin(events.with_keepalive(verifying)).await;
        verified.inspect_err(|_| self.discard_unsent())
    }

    /// Discards the unsent records after an outage, in which Postgres may not answer either.
    pub(in crate::publish) fn discard_after(&mut self, failure: &Failure) {
        if failure.class() == Class::Retriable && failure.restart().is_none() {
            self.discard_unsent();
        }
    }

    fn discard_unsent(&mut self) {
        if self.slot_guard.take().is_some() {
            self.sender.producer.discard();
        }
    }

    /// Inside a large transaction, waits for Kafka now and then, and stores the delivered part. Discarding
    /// leaves no such offset, so a connection that breaks regularly would repeat the transaction for ever.
    pub(super) fn checkpoint_if_due(&mut self, has_resume_point: bool) {
        let Some(guard) = &mut self.slot_guard else {
            return;
        };
        let position = &mut self.position;
        let producer = &mut self.sender.producer;
        if has_resume_point || !position.is_streaming() || !position.unfinished.is_open {
            guard.checkpoint_at = Instant::now();
        } else if guard.checkpoint_at.elapsed() >= CHECKPOINT_INTERVAL
            && producer.in_flight().records > 0
        {
            guard.checkpoint_at = Instant::now();
            position.is_checkpoint_due = true;
            producer.pause_until_acknowledged();
            producer.seal(position.reached);
        }
    }
}
