//! The connections between the machine and the brokers, and the limits that requests must respect.

use std::collections::BTreeMap;

use bytes::BytesMut;
use fastrand::Rng;

use super::super::machine::{Config, ConnectionId};
use super::super::wire::{Request, Response};
use super::faults::{Fault, Faults};
use super::plan::{Node, pick};
use super::{Millis, Verdict};

#[derive(Debug)]
pub(super) enum Event {
    Connected(ConnectionId),
    Disconnected(ConnectionId),
    /// A request reaches a broker. It has no connection if that was closed in the meantime.
    Request {
        connection: Option<ConnectionId>,
        node: Node,
        request: Request,
    },
    Response {
        connection: ConnectionId,
        response: Response,
    },
}

impl Event {
    fn connection(&self) -> Option<ConnectionId> {
        match self {
            Self::Connected(connection)
            | Self::Disconnected(connection)
            | Self::Response { connection, .. } => Some(*connection),
            Self::Request { connection, .. } => *connection,
        }
    }
}

#[derive(Default)]
struct Connection {
    node: Node,
    is_established: bool,
    in_flight: usize,
    last_request_at: Millis,
    last_response_at: Millis,
    throttled_until: Millis,
}

pub(super) struct Network {
    rng: Rng,
    config: Config,
    connections: BTreeMap<ConnectionId, Connection>,
    /// Ordered by time, and then by insertion.
    events: Vec<(Millis, Event)>,
}

impl Network {
    pub(super) fn new(config: Config, rng: Rng) -> Self {
        Self {
            rng,
            config,
            connections: BTreeMap::new(),
            events: Vec::new(),
        }
    }

    fn schedule(&mut self, at: Millis, event: Event) {
        let index = self.events.partition_point(|(other, _)| *other <= at);
        self.events.insert(index, (at, event));
    }

    fn latency(&mut self, faults: &mut Faults) -> Millis {
        if faults.occurs(Fault::SlowBroker) {
            self.rng.u64(10..100)
        } else {
            self.rng.u64(1..4)
        }
    }

    pub(super) fn next_event_at(&self) -> Option<Millis> {
        self.events.first().map(|(at, _)| *at)
    }

    /// Removes the next event that is due. A connection to the `stopped` broker breaks when it is used.
    pub(super) fn take_event(&mut self, now: Millis, stopped: Option<Node>) -> Option<Event> {
        if self.next_event_at()? > now {
            return None;
        }
        let (_, mut event) = self.events.remove(0);
        if let Some(id) = event.connection()
            && Some(self.connection(id).node) == stopped
        {
            event = Event::Disconnected(id);
        }
        match &event {
            Event::Connected(id) => self.connection(*id).is_established = true,
            Event::Disconnected(id) => self.close(*id),
            Event::Request { .. } => {}
            Event::Response {
                connection,
                response,
            } => {
                let throttle = Millis::try_from(response.throttle().as_millis()).unwrap();
                let connection = self.connection(*connection);
                connection.in_flight -= 1;
                connection.throttled_until = connection.throttled_until.max(now + throttle);
            }
        }
        Some(event)
    }

    fn connection(&mut self, id: ConnectionId) -> &mut Connection {
        self.connections
            .get_mut(&id)
            .expect("the connection is open")
    }

    pub(super) fn connect(
        &mut self,
        id: ConnectionId,
        node: Node,
        now: Millis,
        faults: &mut Faults,
    ) {
        self.connections.insert(
            id,
            Connection {
                node,
                ..Connection::default()
            },
        );
        let at = now + self.latency(faults);
        if faults.occurs(Fault::ConnectFails) {
            self.schedule(at, Event::Disconnected(id));
        } else {
            self.schedule(at, Event::Connected(id));
        }
    }

    pub(super) fn send(
        &mut self,
        id: ConnectionId,
        request: Request,
        now: Millis,
        faults: &mut Faults,
    ) -> Verdict {
        self.check_limits(id, &request, now)?;
        let latency = self.latency(faults);
        let connection = self.connection(id);
        connection.in_flight += 1;
        connection.last_request_at = connection.last_request_at.max(now + latency);
        let (at, node) = (connection.last_request_at, connection.node);
        if faults.occurs(Fault::Disconnect) {
            // The request is lost, or its response, or the connection breaks later.
            let broken_at = pick(&mut self.rng, &[at, at, at + 1, at + 1, at + 10]);
            self.schedule(broken_at, Event::Disconnected(id));
        }
        self.schedule(
            at,
            Event::Request {
                connection: Some(id),
                node,
                request,
            },
        );
        Ok(())
    }

    fn check_limits(&self, id: ConnectionId, request: &Request, now: Millis) -> Verdict {
        let connection = self
            .connections
            .get(&id)
            .filter(|connection| connection.is_established);
        let connection = connection.ok_or("a request was sent without a connection")?;
        if connection.in_flight >= self.config.max_in_flight {
            return Err("too many requests are in flight".to_owned());
        }
        if now < connection.throttled_until {
            return Err("a request was sent on a throttled connection".to_owned());
        }
        let mut frame = BytesMut::new();
        request.encode(0, &self.config.client_id, &mut frame);
        if frame.len() > self.config.request_bytes {
            return Err(format!(
                "a request of {} bytes exceeds the limit",
                frame.len()
            ));
        }
        Ok(())
    }

    pub(super) fn respond(
        &mut self,
        id: ConnectionId,
        response: Response,
        now: Millis,
        faults: &mut Faults,
    ) {
        let latency = self.latency(faults);
        let connection = self.connection(id);
        connection.last_response_at = connection.last_response_at.max(now + latency);
        let at = connection.last_response_at;
        self.schedule(
            at,
            Event::Response {
                connection: id,
                response,
            },
        );
    }

    /// Drops the connection's responses. Its requests are delayed, and may still reach the broker.
    pub(super) fn close(&mut self, id: ConnectionId) {
        self.connections.remove(&id);
        let longest = pick(&mut self.rng, &[10, 100, 100, 500]);
        let delay = self.rng.u64(..longest);
        let closed: Vec<_> = self
            .events
            .extract_if(.., |(_, event)| event.connection() == Some(id))
            .collect();
        for (at, event) in closed {
            if let Event::Request { node, request, .. } = event {
                self.schedule(
                    at + delay,
                    Event::Request {
                        connection: None,
                        node,
                        request,
                    },
                );
            }
        }
    }

    pub(super) fn close_all(&mut self) {
        while let Some((id, _)) = self.connections.pop_first() {
            self.close(id);
        }
    }
}
