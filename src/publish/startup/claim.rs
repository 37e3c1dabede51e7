//! Coordinates instances that share a slot: waiting for the slot, and excluding other instances
//! until the stream has made it active.

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::{Instant, sleep};
use tracing::info;

use crate::common::control::SlotPermit;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, OngoingError, warn};
use crate::observability::{Awaited, State, Trouble};
use crate::postgres::Session;
use crate::producer::Producer;
use crate::publish::attempt::open_producer;
use crate::publish::context::{Context, Learned};
use crate::source::{
    Replication, ReplicationSlot, SetupLock, SlotHolder, SlotState, UNIDENTIFIED_HOLDER,
};
use crate::start::{Decision, Plan, Start, StartupFacts};

/// How often a waiting instance checks whether the slot is free. Each check is one query.
const POLL_INTERVAL: Duration = Duration::from_millis(420);

/// How long a walsender takes to exit after its connection is closed, as a rule.
const WALSENDER_EXIT: Duration = Duration::from_millis(100);

/// How long a standby stays ready while the slot is free and the setup lock is held, as it is when
/// the active instance changes its protocol.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);

/// After a restart, the previous process's walsender may hold the slot for this long.
const RESTART_GRACE: Duration = Duration::from_secs(10);

/// Reports why this instance is waiting for the slot, and logs each reason once.
pub(super) struct SlotWait<'c> {
    context: &'c Context,
    logged_reason: Option<String>,
    /// When the slot was last seen in use.
    slot_active_at: Option<Instant>,
    /// When the wait began.
    began: Instant,
    /// The slot was consistent and valid when it was last queried.
    is_slot_usable: bool,
    /// The last check found that another instance holds the setup lock.
    awaits_lock: bool,
}

impl<'c> SlotWait<'c> {
    fn new(context: &'c Context) -> Self {
        Self {
            context,
            logged_reason: None,
            slot_active_at: None,
            began: Instant::now(),
            is_slot_usable: false,
            awaits_lock: false,
        }
    }

    /// Queries the slot. Also returns whether a wait for the setup lock continues, because the slot is not
    /// active and the lock is still held.
    async fn check(&mut self, session: &Session) -> Result<(Option<SlotState>, bool), Failure> {
        let slot = ReplicationSlot::of(session, &self.context.connector);
        let (state, is_locked) = if std::mem::take(&mut self.awaits_lock) {
            slot.state_and_setup_lock().await?
        } else {
            (slot.state().await?, false)
        };
        self.observe(state.as_ref());
        let is_active = state.as_ref().is_some_and(|it| it.active_pid.is_some());
        Ok((state, is_locked && !is_active))
    }

    /// Sleeps until the next check.
    async fn sleep(&self) {
        let pause = if self.began.elapsed() < POLL_INTERVAL {
            // The holder may be the walsender of this connector's last attempt.
            WALSENDER_EXIT
        } else {
            until_next_poll(SystemTime::now())
        };
        sleep(pause).await;
    }

    /// Takes note of the slot's current state. A slot that is being created is already active, but
    /// has no confirmed LSN until it is consistent.
    fn observe(&mut self, slot: Option<&SlotState>) {
        self.is_slot_usable = slot.is_some_and(|it| it.confirmed.is_some() && !it.is_lost());
        if !self.is_slot_usable {
            self.slot_active_at = None;
            self.context.telemetry.set_capturing(false);
        }
    }

    /// Enters the standby state because another process streams from the slot. Fails if that
    /// process is a different connector.
    async fn report_standby(
        &mut self,
        session: &Session,
        holder: String,
        holder_pid: Option<i32>,
    ) -> Result<(), Failure> {
        if !self.is_slot_usable {
            self.report_setup_lock_wait();
            return Ok(());
        }
        self.slot_active_at = Some(Instant::now());
        // After a broken connection, the holder can be this process's own walsender.
        if holder_pid != Some(self.context.walsender.load(Ordering::Relaxed)) {
            self.context.has_stood_by.store(true, Ordering::Relaxed);
            self.warn_if_unfenced();
        }
        if self.logged_reason.as_ref() == Some(&holder) {
            return Ok(());
        }
        let connector = &self.context.connector;
        let slot = &connector.slot.name;
        let mut found = SlotHolder::verify(session, connector).await?;
        if found == SlotHolder::Unidentified {
            // A walsender that exits releases its locks just before its slot.
            sleep(WALSENDER_EXIT).await;
            found = SlotHolder::verify(session, connector).await?;
        }
        match found {
            SlotHolder::None => return Ok(()),
            SlotHolder::SameConnector => {}
            SlotHolder::Unidentified => warn!(
                LogCode::SlotHolderUnknown,
                slot,
                %holder,
                "{UNIDENTIFIED_HOLDER}"
            ),
        }
        info!(slot, %holder, "waiting as standby while the slot is in use");
        self.set_standby(true);
        self.context.losses.stand_by();
        self.context.telemetry.set_capturing(true);
        self.context.telemetry.state(State::Standby {
            holder: holder.clone(),
        });
        self.logged_reason = Some(holder);
        Ok(())
    }

    fn warn_if_unfenced(&self) {
        let connector = &self.context.connector;
        if connector.change_events.is_some()
            && connector.delivery.exactly_once.is_none()
            && self.began.elapsed() >= RESTART_GRACE
        {
            self.context.unfenced_standby_warning.call_once(|| {
                let warning = Diagnostic::new("standby without exactly-once delivery")
                    .detail("After a takeover, a process that was frozen or cut off can overwrite newer change \
                             events with older ones. walpost repairs that only some minutes later.")
                    .step(Step::setting("Let Kafka fence such a process", "exactly.once.source.support", "enabled"));
                warn!(LogCode::StandbyUnfenced, message = warning.as_field());
            });
        }
    }

    async fn for_setup_lock(&mut self) {
        self.report_setup_lock_wait();
        self.sleep().await;
    }

    /// Reports that another instance holds the setup lock. This is not the standby state, because
    /// there is no stream to take over yet.
    fn report_setup_lock_wait(&mut self) {
        const BEHIND: &str = "another instance is setting up the slot";
        self.awaits_lock = true;
        // The other instance keeps the lock throughout its snapshot.
        self.context.telemetry.set_capturing(self.is_slot_usable);
        let may_be_reconnect = self
            .slot_active_at
            .is_some_and(|at| at.elapsed() < RECONNECT_GRACE);
        if may_be_reconnect || self.logged_reason.as_deref() == Some(BEHIND) {
            return;
        }
        let slot = &self.context.connector.slot.name;
        info!(slot, "waiting: {BEHIND}");
        self.set_standby(true);
        self.context.telemetry.state(State::Starting);
        let error = OngoingError::new(LogCode::SlotInUse, BEHIND);
        self.context
            .telemetry
            .coded_trouble(Trouble::SetUp, Some(error));
        self.logged_reason = Some(BEHIND.to_owned());
    }

    /// The tasks that outlast an attempt close their sessions while another instance is active.
    fn set_standby(&self, is_standby: bool) {
        self.context.monitor.set_standby(is_standby);
        self.context.observers.set_standby(is_standby);
    }

    pub(super) fn stop_waiting(self) {
        self.set_standby(false);
        self.context.telemetry.trouble(Trouble::SetUp, None);
    }
}

/// What an instance holds to exclude others until its stream has made the slot active.
pub(super) struct Claim<'c> {
    pub(super) wait: SlotWait<'c>,
    pub(super) lock: Option<SetupLock>,
    /// With exactly-once delivery: the producer that has fenced all others.
    pub(super) producer: Option<Producer>,
    /// Counts the slot among those that this process holds.
    pub(super) permit: Option<SlotPermit>,
    /// A connection for the stream that was opened while the offset was read.
    pub(super) replication: Option<Replication>,
    /// With at-least-once delivery: the previous step found the slot and the setup lock free.
    was_free: bool,
}

/// The result of [`Claim::step`].
enum ClaimOutcome {
    /// Continue with the facts.
    Proceed,
    /// Query the slot again, because its state may have changed.
    Recheck,
    /// Another instance holds the setup lock.
    LockedByOther,
}

impl<'c> Claim<'c> {
    pub(super) fn new(context: &'c Context) -> Self {
        Self {
            wait: SlotWait::new(context),
            lock: None,
            producer: None,
            permit: None,
            replication: None,
            was_free: false,
        }
    }

    /// Returns the slot's state once this instance may read the offset, or finds the slot in use.
    pub(super) async fn acquire(
        &mut self,
        learned: &Learned,
        session: &Session,
    ) -> Result<Option<SlotState>, Failure> {
        loop {
            let (slot, is_still_locked) = self.wait.check(session).await?;
            let held = slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
            let outcome = if is_still_locked {
                ClaimOutcome::LockedByOther
            } else {
                self.step(learned, session, held).await?
            };
            match outcome {
                ClaimOutcome::Recheck => {}
                ClaimOutcome::LockedByOther => self.wait.for_setup_lock().await,
                // Without the lock, another instance could create the slot and store an offset, so the read
                // would have to be repeated. For a new connector it covers the whole offsets topic.
                ClaimOutcome::Proceed if slot.is_none() && self.lock.is_none() => {
                    #[cfg(debug_assertions)]
                    crate::common::pause::at("startup_found_no_slot").await;
                    self.lock_or_wait(session).await?;
                }
                ClaimOutcome::Proceed => return Ok(slot),
            }
        }
    }

    /// Whether this instance may act on `plan`. Otherwise it has waited or has taken the setup lock, and must
    /// gather the facts again.
    pub(super) async fn allows(
        &mut self,
        plan: &Plan,
        facts: &StartupFacts,
        session: &Session,
    ) -> Result<bool, Failure> {
        if !plan.start.streams() {
            self.replication = None;
        }
        if let Start::Decided(Decision::Wait { holder }) = &plan.start {
            let pid = facts.slot.as_ref().and_then(|slot| slot.active_pid);
            self.wait
                .report_standby(session, holder.clone(), pid)
                .await?;
            self.wait.sleep().await;
            return Ok(false);
        }
        if plan.slot.needs_setup_lock() && self.lock.is_none() {
            self.lock_or_wait(session).await?;
            return Ok(false);
        }
        Ok(true)
    }

    pub(super) async fn lock_or_wait(&mut self, session: &Session) -> Result<(), Failure> {
        let slot = &self.wait.context.connector.slot.name;
        self.lock = SetupLock::try_acquire(session, slot).await?;
        if self.lock.is_none() {
            self.wait.for_setup_lock().await;
        }
        Ok(())
    }

    /// Takes the next step toward claiming a free slot, or releases the claim if the slot is
    /// `held`. It first waits briefly, so that a process with fewer slots can take the slot.
    ///
    /// With exactly-once delivery it then takes the setup lock and fences all other producers.
    /// Fencing must precede reading the stored offset, and must not happen while another instance
    /// has the slot or is about to take it.
    async fn step(
        &mut self,
        learned: &Learned,
        session: &Session,
        held: bool,
    ) -> Result<ClaimOutcome, Failure> {
        let context = self.wait.context;
        if held {
            self.permit = None;
            self.producer = None;
            if let Some(lock) = self.lock.take() {
                lock.release().await?;
            }
        } else if self.permit.is_none() {
            let permit = self.permit.insert(context.control.slot_permits.take());
            if !permit.claim_delay.is_zero() {
                sleep(permit.claim_delay).await;
                return Ok(ClaimOutcome::Recheck);
            }
        }
        let slot = &context.connector.slot.name;
        if context.connector.delivery.exactly_once.is_none() {
            return self.check_setup_lock(session, slot, held).await;
        }
        if held {
            return Ok(ClaimOutcome::Proceed);
        }
        if self.lock.is_none() {
            self.lock = SetupLock::try_acquire(session, slot).await?;
            return Ok(match self.lock {
                Some(_) => ClaimOutcome::Recheck,
                None => ClaimOutcome::LockedByOther,
            });
        }
        if self.producer.is_none() {
            let producer = open_producer(context, learned)?;
            context.telemetry.awaits(Awaited::Kafka);
            producer.fence().await?;
            self.producer = Some(producer);
        }
        Ok(ClaimOutcome::Proceed)
    }

    /// The active instance holds the lock while it replaces its replication connection. It may finish
    /// between the queries of the slot and of the lock, so both must be found free twice in a row.
    async fn check_setup_lock(
        &mut self,
        session: &Session,
        slot: &str,
        held: bool,
    ) -> Result<ClaimOutcome, Failure> {
        let was_free = std::mem::take(&mut self.was_free);
        if held || self.lock.is_some() {
            return Ok(ClaimOutcome::Proceed);
        }
        #[cfg(debug_assertions)]
        crate::common::pause::at("startup_found_free_slot").await;
        if SetupLock::is_held(session, slot).await? {
            return Ok(ClaimOutcome::LockedByOther);
        }
        if was_free {
            return Ok(ClaimOutcome::Proceed);
        }
        self.was_free = true;
        Ok(ClaimOutcome::Recheck)
    }
}

/// Checks follow the wall clock, so that all standbys find a free slot at about the same time. The slot then goes
/// to the process with the shortest [`SlotPermit::claim_delay`].
fn until_next_poll(now: SystemTime) -> Duration {
    let since_epoch = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let elapsed_us = since_epoch.as_micros() % POLL_INTERVAL.as_micros();
    POLL_INTERVAL.saturating_sub(Duration::from_micros(
        u64::try_from(elapsed_us).unwrap_or(0),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_standbys_check_at_the_same_times() {
        let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
        for (now, next) in [
            (4_200, 4_620),
            (4_201, 4_620),
            (4_619, 4_620),
            (4_620, 5_040),
        ] {
            assert_eq!(at(now) + until_next_poll(at(now)), at(next));
        }
    }
}
