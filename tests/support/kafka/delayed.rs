//! Listeners that are advertised behind network latency.

use std::time::Duration;

use super::super::{DelayRelay, ports};
use super::{Kafka, Node};

/// The relays in front of one node.
#[derive(Debug)]
pub(super) struct Listeners {
    /// The port that the broker binds for the delayed listener.
    pub(super) port: u16,
    plain: DelayRelay,
    secure: DelayRelay,
}

impl Listeners {
    pub(super) fn new(secure_port: u16, round_trip: Duration) -> Self {
        let port = ports::free();
        Self {
            port,
            plain: DelayRelay::to(port, round_trip),
            secure: DelayRelay::to(secure_port, round_trip),
        }
    }

    /// The advertised address.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.plain.port())
    }
}

impl Node {
    pub(super) fn advertised_secure_port(&self) -> u16 {
        let delayed = self.delayed.as_ref();
        delayed.map_or(self.secure_advertised, |delayed| delayed.secure.port())
    }
}

impl Kafka {
    /// `bootstrap.servers` of the listener that [`Options::round_trip`](super::Options) adds.
    pub(crate) fn delayed_bootstrap(&self) -> String {
        let addresses: Vec<String> = self.delayed().map(Listeners::address).collect();
        addresses.join(",")
    }

    /// Changes the latency, also of open connections.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        for listeners in self.delayed() {
            listeners.plain.set_round_trip(round_trip);
            listeners.secure.set_round_trip(round_trip);
        }
    }

    fn delayed(&self) -> impl Iterator<Item = &Listeners> {
        let nodes = self.nodes.iter();
        nodes.map(|node| node.delayed.as_ref().expect("started with a round trip"))
    }
}
