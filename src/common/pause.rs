//! Named points at which a test can hold walpost, and a trigger with which it can end a wait. Only a build with
//! debug assertions contains them.
//!
//! A point is armed while `$WALPOST_PAUSE_DIR/NAME` is a directory. Each task that arrives creates a file in it,
//! and waits until the test removes that file. `tests/support/product/pause.rs` is the other side.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits here if a test has armed the point. Other tasks keep running, and so do timeouts.
pub(crate) async fn at(name: &str) {
    if let Some(arrival) = arrive(name) {
        while arrival.exists() {
            // Boxed, so that the callers' futures stay small.
            Box::pin(tokio::time::sleep(POLL_INTERVAL)).await;
        }
    }
}

/// `None` if the point is not armed.
fn arrive(name: &str) -> Option<PathBuf> {
    static DIRECTORY: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::env::var_os("WALPOST_PAUSE_DIR").map(PathBuf::from));
    static ARRIVALS: AtomicU64 = AtomicU64::new(0);
    let point = DIRECTORY.as_ref()?.join(name);
    let number = ARRIVALS.fetch_add(1, Relaxed);
    let arrival = point.join(format!("{}-{number}", std::process::id()));
    std::fs::File::create_new(&arrival).ok()?;
    Some(arrival)
}

/// Ends a wait on SIGWINCH. That signal is ignored by default, so a test may send it to a release build too.
pub(crate) struct Trigger(Signal);

impl Trigger {
    pub(crate) fn new() -> Self {
        Self(signal(SignalKind::window_change()).expect("SIGWINCH can be handled"))
    }

    /// Waits for `sleep` or for the signal, which may have arrived since the previous wait.
    pub(crate) async fn shorten(&mut self, sleep: Sleep) {
        tokio::select! {
            () = sleep => {}
            Some(()) = self.0.recv() => {}
        }
    }
}
