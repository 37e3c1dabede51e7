//! Tells a comparison that waits from one that works.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Times a comparison's current wait for Kafka or for its connector. It reads no table meanwhile, so it can
/// be cancelled without leaving a statement running. Clones share the timer.
#[derive(Clone, Default)]
pub(crate) struct WaitTimer {
    began: Arc<Mutex<Option<Instant>>>,
}

impl WaitTimer {
    pub(crate) async fn time<T>(&self, wait: impl Future<Output = T>) -> T {
        *self.began.lock() = Some(Instant::now());
        let outcome = wait.await;
        *self.began.lock() = None;
        outcome
    }

    /// Zero between waits.
    pub(crate) fn elapsed(&self) -> Duration {
        let began = self.began.lock();
        began.map_or(Duration::ZERO, |at| at.elapsed())
    }
}
