//! A timer for a loop whose deadline seldom changes.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::time::{Instant, Sleep, sleep_until};

/// Stays registered with the runtime between waits. A new sleep for each wait would take the runtime's
/// lock twice, and may wake it with a system call.
pub(super) struct Timer(Pin<Box<Sleep>>);

impl Timer {
    pub(super) fn new() -> Self {
        Self(Box::pin(sleep_until(Instant::now())))
    }

    /// Sleeps until `at`; forever for `None`. Cancel-safe.
    pub(super) async fn until(&mut self, at: Option<Instant>) {
        poll_fn(|cx| at.map_or(Poll::Pending, |at| self.poll_until(at, cx))).await;
    }

    pub(super) fn poll_until(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        if self.0.deadline() != at {
            self.0.as_mut().reset(at);
        }
        self.0.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_latest_deadline_counts() {
        let mut timer = Timer::new();
        let began = Instant::now();
        let second = Duration::from_secs(1);
        // The deadline, whether it is reached within 10 s, and the time afterwards.
        for (at, is_reached, now) in [
            (Some(100), false, 10),
            (Some(15), true, 15),
            (Some(15), true, 15),
            (None, false, 25),
            (Some(40), false, 35),
            (Some(40), true, 40),
        ] {
            let waited = timeout(10 * second, timer.until(at.map(|at| began + at * second))).await;
            assert_eq!(
                (waited.is_ok(), began.elapsed().as_secs()),
                (is_reached, now)
            );
        }
    }
}
