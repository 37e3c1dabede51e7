//! A connection that is opened on demand, with its requests in flight and its throttling.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::super::wire::{Request, Response};
use super::backoff::Backoff;
use super::effects::Effects;
use super::{Config, ConnectionId, Now, Output};
use crate::kafka::Address;

struct Connection {
    id: ConnectionId,
    address: Address,
    /// `None` once it is established.
    connecting_since: Option<Instant>,
}

struct InFlight<T> {
    context: T,
    sent_at: Instant,
}

/// `T` is what the owner needs to understand a response.
pub(super) struct Channel<T> {
    connection: Option<Connection>,
    in_flight: VecDeque<InFlight<T>>,
    backoff: Backoff,
    fastest_response: Duration,
    latest_response: Duration,
}

impl<T> Channel<T> {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            connection: None,
            in_flight: VecDeque::new(),
            backoff: Backoff::new(config.reconnect_backoff),
            fastest_response: Duration::MAX,
            latest_response: Duration::ZERO,
        }
    }

    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.id == id)
    }

    pub(super) fn address(&self) -> Option<&Address> {
        Some(&self.connection.as_ref()?.address)
    }

    pub(super) fn connection_to(&self, address: &Address) -> Option<ConnectionId> {
        let connection = self.connection.as_ref()?;
        (connection.address == *address).then_some(connection.id)
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The context of the request that the next response belongs to, and when it was sent.
    pub(super) fn oldest_in_flight(&self) -> Option<(&T, Instant)> {
        let request = self.in_flight.front()?;
        Some((&request.context, request.sent_at))
    }

    /// Whether a connection has failed since the last response.
    pub(super) fn is_failing(&self) -> bool {
        self.backoff.is_failing()
    }

    /// Whether a connection has failed, and no other is established yet.
    pub(super) fn is_down(&self) -> bool {
        let connection = self.connection.as_ref();
        self.backoff.is_failing() && connection.is_none_or(|it| it.connecting_since.is_some())
    }

    /// Since when it has waited for the connection or for the next response.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        let sent_at = self.in_flight.front().map(|request| request.sent_at);
        sent_at.or(self.connection.as_ref()?.connecting_since)
    }

    /// Whether the next response is later than the network's delay explains.
    pub(super) fn is_congested(&self, now: Now) -> bool {
        self.waiting_since()
            .is_some_and(|since| now.instant - since >= self.fastest_response)
    }

    /// Whether the last answered request has spent more time in the broker, for example on replication,
    /// than on the network.
    pub(super) fn is_broker_slower_than_network(&self) -> bool {
        self.latest_response / 2 > self.fastest_response
    }

    /// Whether a request can be sent to `address` now. Connects if necessary.
    pub(super) fn poll_ready<R>(
        &mut self,
        address: &Address,
        effects: &mut Effects<R>,
        now: Now,
    ) -> bool {
        if self.address() != Some(address) {
            if !self.in_flight.is_empty() {
                return false;
            }
            self.close(effects);
        }
        if !self.backoff.poll(effects, now) {
            return false;
        }
        let connection = self.connection.get_or_insert_with(|| Connection {
            id: effects.connect(address.clone()),
            address: address.clone(),
            connecting_since: Some(now.instant),
        });
        connection.connecting_since.is_none()
    }

    /// Sends a request, after [`Channel::poll_ready`] has allowed it.
    pub(super) fn send<R>(
        &mut self,
        request: Request,
        context: T,
        effects: &mut Effects<R>,
        now: Now,
    ) {
        if let Some(Connection { id: connection, .. }) = self.connection {
            let sent_at = now.instant;
            self.in_flight.push_back(InFlight { context, sent_at });
            effects.push(Output::Send {
                connection,
                request,
            });
        }
    }

    pub(super) fn on_connected(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.connecting_since = None;
            self.fastest_response = Duration::MAX;
        }
    }

    /// Returns the context of the request that `response` belongs to.
    pub(super) fn on_response(&mut self, response: &Response, now: Now) -> Option<T> {
        let request = self.in_flight.pop_front()?;
        self.latest_response = now.instant - request.sent_at;
        self.fastest_response = self.fastest_response.min(self.latest_response);
        self.backoff.on_success();
        if !bug!(IgnoreThrottle) {
            self.backoff.wait(response.throttle(), now);
        }
        Some(request.context)
    }

    /// Returns the contexts of the requests without a response, oldest first.
    pub(super) fn on_disconnected(&mut self, now: Now) -> Vec<T> {
        self.connection = None;
        self.backoff.on_failure(now);
        self.in_flight
            .drain(..)
            .map(|request| request.context)
            .collect()
    }

    /// Closes the connection. Requests in flight remain until [`Channel::on_disconnected`].
    pub(super) fn close<R>(&mut self, effects: &mut Effects<R>) {
        if let Some(Connection { id: connection, .. }) = self.connection.take() {
            effects.push(Output::Close { connection });
        }
    }
}
