//! Connections to brokers: TCP, TLS, authentication, timeouts and the renewal of sessions.
//!
//! A link writes each request once and in order, and ends at its first error. Whether a request may
//! be repeated is for the state machine to decide.
//!
//! Before a SASL session expires, the link opens a new connection, drains the old one and switches.
//! Reauthenticating would fail if the principal has changed, as it does with an AWS role's session.

mod addresses;
mod connection;
mod error;
#[cfg(test)]
pub(super) mod peer;
mod sasl;
mod scram;
mod setup;
mod socket;
#[cfg(test)]
mod tests;
mod tls;
#[cfg(test)]
mod tls_tests;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use connection::Connection;
pub(super) use error::{Cause, LinkError};
pub(super) use sasl::Login;
pub(crate) use setup::probe;
pub(super) use socket::{AddressFamily, SocketOptions, WriteGate};
pub(super) use tls::Tls;

use super::wire::{Request, Response};
use crate::kafka::Address;

/// The delay before a failed renewal is repeated, while the old session still works.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) struct LinkSettings {
    pub(super) client_id: String,
    /// Any other address is one that a broker has advertised.
    pub(super) bootstrap: Vec<Address>,
    pub(super) is_transactional: bool,
    pub(super) login: Option<Login>,
    pub(super) tls: Option<Tls>,
    pub(super) socket: SocketOptions,
    /// For everything up to the end of the authentication.
    pub(super) setup_timeout: Duration,
    pub(super) api_versions_timeout: Duration,
    /// Restarts at each response, because a broker serves a connection's requests one at a time.
    pub(super) response_timeout: Duration,
    pub(super) max_idle: Option<Duration>,
    /// Applies in addition to the parser's own limit.
    pub(super) max_response_bytes: u32,
}

#[derive(Debug)]
pub(super) enum Event {
    Connected,
    Response(Response),
}

/// The link's first connection, or the one that renews its session.
enum Next {
    NotNeeded,
    Opening(Pin<Box<dyn Future<Output = Result<Connection, LinkError>>>>),
    Ready(Box<Connection>),
}

/// What the state machine sees as one connection. It does I/O only while it is polled.
pub(super) struct Link {
    address: Address,
    settings: Arc<LinkSettings>,
    gate: WriteGate,
    current: Option<Connection>,
    next: Next,
    /// Requests that no connection has taken yet.
    waiting: VecDeque<Request>,
    /// Where the response timeout and the idle time start. Throttling moves it into the future.
    silent_since: Instant,
}

impl Link {
    pub(super) fn new(address: Address, settings: Arc<LinkSettings>, gate: WriteGate) -> Self {
        Self {
            address,
            settings,
            gate,
            current: None,
            next: Next::NotNeeded,
            waiting: VecDeque::new(),
            silent_since: Instant::now(),
        }
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    pub(super) fn send(&mut self, request: Request, now: Instant) {
        if !self.is_busy() {
            self.silent_since = self.silent_since.max(now);
        }
        self.waiting.push_back(request);
    }

    /// When the link must be polled even if nothing has woken its task.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.silence_deadline()
            .into_iter()
            .chain(self.renewal_deadline())
            .min()
    }

    /// After an error the link must be dropped.
    pub(super) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
    ) -> Poll<Result<Event, LinkError>> {
        self.advance(context, now)
            .map_err(|error| error.at(&self.address, &self.settings))
    }

    fn advance(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
    ) -> Poll<Result<Event, LinkError>> {
        let was_connected = self.current.is_some();
        self.open_next(context, now)?;
        self.switch_if_drained();
        let Some(current) = &mut self.current else {
            return Poll::Pending;
        };
        if !was_connected {
            self.silent_since = now;
            return Poll::Ready(Ok(Event::Connected));
        }
        let is_expired = current.session.is_some_and(|it| now >= it.usable_until);
        if !is_expired && !matches!(self.next, Next::Ready(_)) {
            for request in self.waiting.drain(..) {
                current.send(request);
            }
        }
        if let Poll::Ready(response) = current.poll_response(context)? {
            self.silent_since = now + response.throttle();
            return Poll::Ready(Ok(Event::Response(response)));
        }
        if self
            .silence_deadline()
            .is_none_or(|deadline| now < deadline)
        {
            return Poll::Pending;
        }
        Poll::Ready(Err(if self.is_busy() {
            LinkError::timed_out("a request", self.settings.response_timeout)
        } else {
            LinkError::new(Cause::Idle, "closed the idle connection")
        }))
    }

    /// Starts or continues to open a connection, if there is none or its session is due for renewal.
    fn open_next(&mut self, context: &mut Context<'_>, now: Instant) -> Result<(), LinkError> {
        let is_new = self.current.is_none() && matches!(self.next, Next::NotNeeded);
        if is_new || self.renewal_deadline().is_some_and(|due| now >= due) {
            let settings = Arc::clone(&self.settings);
            let opening = setup::open(self.address.clone(), settings, self.gate.clone());
            self.next = Next::Opening(Box::pin(opening));
        }
        let Next::Opening(opening) = &mut self.next else {
            return Ok(());
        };
        match opening.as_mut().poll(context) {
            Poll::Pending => {}
            Poll::Ready(Ok(connection)) => self.next = Next::Ready(Box::new(connection)),
            Poll::Ready(Err(error)) => {
                self.next = Next::NotNeeded;
                let session = self.current.as_mut().and_then(|it| it.session.as_mut());
                let Some(session) = session.filter(|it| now < it.usable_until) else {
                    return Err(error);
                };
                tracing::debug!("kafka: cannot renew a session yet: {}", error.message);
                session.renew_at = session.usable_until.min(now + RENEWAL_RETRY_DELAY);
            }
        }
        Ok(())
    }

    /// Requests on two connections at once could overtake each other.
    fn switch_if_drained(&mut self) {
        if self.current.as_ref().is_some_and(Connection::is_busy) {
            return;
        }
        match std::mem::replace(&mut self.next, Next::NotNeeded) {
            Next::Ready(connection) => self.current = Some(*connection),
            other => self.next = other,
        }
    }

    fn is_busy(&self) -> bool {
        !self.waiting.is_empty() || self.current.as_ref().is_some_and(Connection::is_busy)
    }

    fn silence_deadline(&self) -> Option<Instant> {
        // Opening a connection has its own timeout.
        self.current.as_ref()?;
        let limit = if self.is_busy() {
            self.settings.response_timeout
        } else {
            self.settings.max_idle?
        };
        Some(self.silent_since + limit)
    }

    fn renewal_deadline(&self) -> Option<Instant> {
        let session = self.current.as_ref()?.session?;
        matches!(self.next, Next::NotNeeded).then_some(session.renew_at)
    }
}

/// A random number for spreading load. `limit` must not be zero.
pub(super) fn random_below(limit: u32) -> u32 {
    uuid::Uuid::new_v4().as_u128() as u32 % limit
}
