//! Chooses the broker for requests that any broker can answer.
//!
//! They have their own connection, because behind a Produce request they could wait for its timeout.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::wire::Response;
use super::channel::Channel;
use super::cluster::Cluster;
use super::effects::Effects;
use super::{BackoffRange, Config, Now};
use crate::kafka::Address;

/// How long to wait for a broker before trying the next. It grows, so that slow brokers still work.
const TIMEOUT: BackoffRange = BackoffRange {
    initial: Duration::from_secs(2),
    max: Duration::from_secs(300),
};

/// The timeout grows after up to this many brokers, so that a few silent ones cost little time.
const BROKERS_PER_TIMEOUT: usize = 3;

/// After this many responses another broker is asked. Lookups are rare unless their results do not
/// help, and a broker that is cut off from the controller keeps giving the same outdated ones.
const RESPONSES_PER_BROKER: u32 = 20;

pub(super) enum Query {
    Metadata(Vec<Arc<str>>),
    Coordinator,
    ProducerId,
}

pub(super) struct Lookup {
    pub(super) channel: Channel<Query>,
    bootstrap: Vec<Address>,
    /// Counts through the bootstrap servers and the known brokers.
    turn: usize,
    responses: u32,
    timeouts: u32,
}

impl Lookup {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            channel: Channel::new(config),
            bootstrap: config.bootstrap.clone(),
            turn: 0,
            responses: 0,
            timeouts: 0,
        }
    }

    /// Whether a request can be sent now. Connects if necessary. No request may be in flight.
    pub(super) fn poll_ready<R>(
        &mut self,
        cluster: &Cluster,
        effects: &mut Effects<R>,
        now: Now,
    ) -> bool {
        if self.responses >= RESPONSES_PER_BROKER && !cluster.has_new_topic() {
            self.channel.close(effects);
            self.next_broker();
        }
        let address = self.channel.address().or_else(|| {
            let learned = cluster
                .addresses()
                .filter(|address| !self.bootstrap.contains(address));
            let candidates: Vec<_> = self.bootstrap.iter().chain(learned).collect();
            Some(candidates[self.turn.checked_rem(candidates.len())?])
        });
        address
            .cloned()
            .is_some_and(|address| self.channel.poll_ready(&address, effects, now))
    }

    /// When to stop waiting for the current broker.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let brokers = self.bootstrap.len().clamp(1, BROKERS_PER_TIMEOUT);
        Some(self.channel.waiting_since()? + TIMEOUT.delay(self.timeouts / brokers as u32))
    }

    pub(super) fn on_timeout(&mut self) {
        self.timeouts += 1;
    }

    pub(super) fn on_response(&mut self, response: &Response, now: Now) -> Option<Query> {
        self.responses += 1;
        self.timeouts = 0;
        self.channel.on_response(response, now)
    }

    /// Returns the query that was in flight.
    pub(super) fn on_disconnected(&mut self, now: Now) -> Option<Query> {
        self.next_broker();
        self.channel.on_disconnected(now).pop()
    }

    fn next_broker(&mut self) {
        self.turn += 1;
        self.responses = 0;
    }
}
