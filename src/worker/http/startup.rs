//! Holds requests for connectors until a distributed worker has read its topics, as Connect does.
//! Scripts register a connector as soon as `GET /` responds, and do not retry.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::listeners::CONNECTION_TIMEOUT;
use crate::worker::herder::Herder;

/// Connect's request timeout.
const HOLD_TIMEOUT: Duration = Duration::from_secs(90);

/// Middleware that delays a request until the worker has started. After [`HOLD_TIMEOUT`], the handler
/// rejects the request.
pub(super) async fn hold_request(
    State(herder): State<Herder>,
    Extension(deadline): Extension<ConnectionDeadline>,
    request: Request,
    next: Next,
) -> Response {
    if request.uri().path().starts_with("/connectors") && herder.names().is_err() {
        deadline.hold_until(herder.wait_until_started()).await;
    }
    next.run(request).await
}

/// When an HTTP connection is closed. Clones share the deadline.
#[derive(Clone)]
pub(super) struct ConnectionDeadline(Arc<Mutex<Instant>>);

impl ConnectionDeadline {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now() + CONNECTION_TIMEOUT)))
    }

    pub(super) async fn expired(&self) {
        while Instant::now() < self.get() {
            sleep_until(self.get()).await;
        }
    }

    /// Waits at most [`HOLD_TIMEOUT`] for `started`, and keeps the connection open for the response.
    async fn hold_until(&self, started: impl Future<Output = ()>) {
        *self.0.lock() += HOLD_TIMEOUT;
        let _ = timeout(HOLD_TIMEOUT, started).await;
    }

    fn get(&self) -> Instant {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_held_request_times_out_before_its_connection() {
        let began = Instant::now();
        let deadline = ConnectionDeadline::new();
        tokio::select! {
            biased;
            () = deadline.expired() => panic!("the connection was closed"),
            () = deadline.hold_until(std::future::pending()) => {}
        }
        assert_eq!(began.elapsed().as_secs(), 90);
        deadline.expired().await;
        assert_eq!(began.elapsed().as_secs(), 100);
    }
}
