//! Queues the verification runs of a server, so that few have sessions and one that waits delays no other.
//!
//! - No run begins while its outbox is locked, because a backend that waits for a lock outlives its client. If the
//!   lock comes later, the run keeps its sessions and returns its permit.
//! - Runs that wait for Kafka or for their connector cannot take the last permit. One that would is cancelled,
//!   and starts over when it may wait.

use std::time::Duration;

use tokio::time::sleep;

use crate::postgres::{SessionPermit, SessionPermits};
use crate::verify::outbox::WaitTimer;

/// A single wait of this length makes a run slow.
const SLOW_WAIT: Duration = Duration::from_millis(2_500);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a run lasts before it is suspected of waiting for a lock.
const LOCK_CHECK_AFTER: Duration = Duration::from_secs(2);

struct RunPermits {
    _read: SessionPermit,
    slow: Option<SessionPermit>,
}

/// Waits for a permit, and returns the result of `run`, which may be cancelled and called again.
pub(super) async fn run_queued<T>(
    permits: &SessionPermits,
    is_locked: impl AsyncFn() -> bool,
    mut run: impl AsyncFnMut(WaitTimer) -> T,
) -> T {
    let mut is_slow = false;
    loop {
        let mut slow = None;
        if is_slow {
            slow = Some(permits.slow_verification().await);
        }
        let held = RunPermits {
            _read: permits.verification().await,
            slow,
        };
        if is_locked().await {
            drop(held);
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let timer = WaitTimer::default();
        tokio::select! {
            biased;
            outcome = Box::pin(run(timer.clone())) => return outcome,
            () = until_displaced(permits, held, &timer, &is_locked) => is_slow = true,
        }
    }
}

/// Holds the permits of a run. Resolves if the run is slow, and too many others are.
async fn until_displaced(
    permits: &SessionPermits,
    mut held: RunPermits,
    timer: &WaitTimer,
    is_locked: &impl AsyncFn() -> bool,
) {
    sleep(LOCK_CHECK_AFTER).await;
    loop {
        let waited = timer.elapsed();
        if waited.is_zero() && is_locked().await {
            drop(held);
            return std::future::pending().await;
        }
        if waited >= SLOW_WAIT && held.slow.is_none() {
            held.slow = permits.try_slow_verification();
            if held.slow.is_none() {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::task::{LocalSet, spawn_local, yield_now};
    use tokio::time::Instant;

    use super::*;

    const KAFKA_TIMEOUT: Duration = Duration::from_secs(70);

    /// How long a run without any wait is queued.
    async fn delay(permits: &SessionPermits) -> Duration {
        yield_now().await;
        let began = Instant::now();
        run_queued(permits, async || false, async |_| began.elapsed()).await
    }

    #[tokio::test(start_paused = true)]
    async fn runs_that_wait_for_kafka_leave_a_permit_and_all_finish() {
        let permits = SessionPermits::default();
        let test = async {
            let runs = Vec::from_iter((0..6).map(|_| {
                let permits = permits.clone();
                spawn_local(async move {
                    let run = async |timer: WaitTimer| timer.time(sleep(KAFKA_TIMEOUT)).await;
                    run_queued(&permits, async || false, run).await;
                })
            }));
            let began = Instant::now();
            assert!(delay(&permits).await < (SLOW_WAIT + POLL_INTERVAL * 2) * 4);
            sleep(Duration::from_secs(20)).await;
            assert_eq!(delay(&permits).await, Duration::ZERO);
            for run in runs {
                run.await.unwrap();
            }
            assert!(began.elapsed() >= KAFKA_TIMEOUT * 3, "two at a time");
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_keeps_runs_from_beginning_and_frees_the_permits_of_those_that_have() {
        let permits = SessionPermits::default();
        let is_locked = Rc::new(Cell::new(false));
        let begun = Rc::new(Cell::new(0));
        let test = async {
            for _ in 0..6 {
                let permits = permits.clone();
                let is_locked = Rc::clone(&is_locked);
                let begun = Rc::clone(&begun);
                spawn_local(async move {
                    let run = async |_| {
                        begun.set(begun.get() + 1);
                        std::future::pending::<()>().await;
                    };
                    run_queued(&permits, async || is_locked.get(), run).await;
                });
            }
            sleep(POLL_INTERVAL).await;
            is_locked.set(true);
            assert!(delay(&permits).await < LOCK_CHECK_AFTER);
            assert_eq!(begun.get(), 3);
            is_locked.set(false);
            sleep(POLL_INTERVAL * 2).await;
            assert_eq!(begun.get(), 6);
        };
        LocalSet::new().run_until(test).await;
    }
}
