//! What a running connector is asked from outside.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The connector's side of it.
#[derive(Debug, Clone)]
pub(crate) struct Control {
    /// Cancelled when it is to stop.
    pub(crate) stop: CancellationToken,
    pub(crate) paused: watch::Receiver<bool>,
    /// The slots of the process.
    pub(crate) slot_permits: SlotPermits,
    /// The process has `--keep-running`, so no service manager would restart a connector that stops at a gap.
    pub(crate) keeps_running: bool,
}

impl Control {
    /// For a part of the connector, which may end the other parts and not the connector itself.
    pub(crate) fn child(&self) -> Self {
        Self {
            stop: self.stop.child_token(),
            ..self.clone()
        }
    }

    /// Whether it is to wait, with all that it holds, until told to go on.
    pub(crate) fn is_paused(&self) -> bool {
        *self.paused.borrow()
    }

    /// Resolves once [`Control::is_paused`] says something else.
    pub(crate) async fn pause_changed(&mut self) {
        if self.paused.changed().await.is_err() {
            // Nobody is left to change it.
            std::future::pending::<()>().await;
        }
    }
}

/// How many slots a process has, or is about to take. One that has many lets others go first, so that
/// connectors spread over the processes that could run them.
#[derive(Debug, Clone, Default)]
pub(crate) struct SlotPermits(Arc<AtomicUsize>);

/// One slot, as long as this lives.
#[derive(Debug)]
pub(crate) struct SlotPermit {
    slot_permits: SlotPermits,
    /// How long to leave the slot to others that want it.
    pub(crate) claim_delay: Duration,
}

impl SlotPermits {
    /// For each slot that the process has already.
    const STEP: Duration = Duration::from_millis(20);
    /// The longest delay, so that a takeover stays within 2 s.
    const MOST: Duration = Duration::from_millis(600);

    pub(crate) fn take(&self) -> SlotPermit {
        let taken = self.0.fetch_add(1, Ordering::Relaxed);
        let taken = u32::try_from(taken).unwrap_or(u32::MAX);
        SlotPermit {
            slot_permits: self.clone(),
            claim_delay: Self::STEP.saturating_mul(taken).min(Self::MOST),
        }
    }
}

impl Drop for SlotPermit {
    fn drop(&mut self) {
        self.slot_permits.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_many_slots_waits_longer_for_the_next_but_never_a_second() {
        let slot_permits = SlotPermits::default();
        let taken: Vec<SlotPermit> = (0..100).map(|_| slot_permits.take()).collect();
        assert!(
            taken[0].claim_delay.is_zero(),
            "who has none waits for nobody"
        );
        assert!(taken.is_sorted_by_key(|permit| permit.claim_delay));
        assert!(taken[99].claim_delay < Duration::from_secs(1));
        drop(taken);
        assert!(slot_permits.take().claim_delay.is_zero());
    }
}
