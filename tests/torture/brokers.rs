//! The Kafka cluster, and the gateways through which walpost reaches it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::plan::{Fault, Plan, milliseconds, mixed};
use crate::settings::{Mode, Settings};
use crate::support::gateway::produce::{
    self, NOT_LEADER_OR_FOLLOWER, Outcome, ProduceFault, Selection,
};
use crate::support::gateway::{Action, Gateway};
use crate::support::kafka::{Options, VERSION_OVERRIDE};
use crate::support::{Kafka, Relay, ports};

pub(crate) const EXPIRATION: &str = "producer.id.expiration.ms";

/// Later brokers can lose a committed transaction in a restart: see `docs/known-limits.md`.
pub(crate) const KAFKA_VERSION: &str = "4.2.2";

const PROPERTIES: &[(&str, &str)] = &[
    // The controller must fence a broker after a long freeze, but not because the machine is busy.
    ("broker.session.timeout.ms", "3000"),
    ("broker.heartbeat.interval.ms", "250"),
    // A coordinator retries commit markers for a leaderless partition only after this time, unless another
    // transaction ends. A committed transaction would stay invisible for 30 s after a restart.
    ("request.timeout.ms", "3000"),
    // Partitions of a process that was killed are soon given to another.
    ("group.min.session.timeout.ms", "500"),
    ("producer.id.expiration.check.interval.ms", "100"),
    // Offsets topics are compacted during a round.
    ("log.cleaner.backoff.ms", "500"),
    // A quota applies after one second, instead of ten.
    ("quota.window.num", "2"),
    // A reassignment is not delayed by a first fetch that comes too early.
    ("replica.fetch.backoff.ms", "50"),
    ("replica.fetch.wait.max.ms", "100"),
];

/// The number of brokers, and the replication factor, with `BROKERS=3`.
const REPLICAS: usize = 3;

/// With `BROKERS=3`, these follow [`PROPERTIES`].
const REPLICATED_PROPERTIES: &[(&str, &str)] = &[
    // Each broker is the transaction coordinator of some acts.
    ("transaction.state.log.num.partitions", "3"),
];

/// With `BROKERS=3`, so many of the rounds lose one broker.
const FAILOVER_PERCENT: u64 = 16;

/// Adds the loss of one broker to some rounds, without changing their other draws.
pub(crate) fn add_failover(plan: &mut Plan, settings: &Settings) {
    let mut rng = mixed(settings.seed ^ 0xFA11, plan.round);
    if !settings.is_replicated || rng.u64(..100) >= FAILOVER_PERCENT * settings.broker_faults {
        return;
    }
    // The first node is the only controller, so no leader is elected while it is down.
    let node = rng.usize(1..REPLICAS);
    let fault = if rng.bool() {
        Fault::RestartKafka {
            node,
            crash: rng.bool(),
        }
    } else {
        // Longer than its session, so that it resumes as a deposed leader.
        let time = milliseconds(&mut rng, 4000..6000);
        Fault::FreezeBroker { node, time }
    };
    plan.faults.push((milliseconds(&mut rng, 0..300), fault));
    plan.faults.sort_by_key(|(at, _)| *at);
}

/// One gateway per broker. All have the same faults.
pub(crate) struct Gateways {
    gateways: Vec<Gateway>,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Default)]
struct Faults {
    first_requests: Vec<ProduceFault>,
    random: Option<ProduceFault>,
}

/// Starts the brokers, each behind a port of the returned relay and then behind its gateway.
pub(crate) fn start(settings: &Settings) -> (Arc<Kafka>, Relay, Gateways) {
    let count = match settings.mode {
        _ if settings.is_replicated => REPLICAS,
        // These modes move topics.
        Mode::Both | Mode::Source(_) => 2,
        Mode::Sink
        | Mode::Routine
        | Mode::Changes
        | Mode::Loads
        | Mode::Settings
        | Mode::Exposures
        | Mode::Operator => 1,
    };
    VERSION_OVERRIDE.get_or_init(|| KAFKA_VERSION);
    let ports: Vec<u16> = (0..count).map(|_| ports::free()).collect();
    let gateways: Vec<Gateway> = ports.iter().copied().map(Gateway::to_port).collect();
    let faults: Arc<Mutex<Faults>> = Arc::default();
    for gateway in &gateways {
        let faults = Arc::clone(&faults);
        gateway.set(move |request| {
            let Faults {
                first_requests,
                random,
            } = &mut *faults.lock().unwrap();
            let mut all = Vec::from_iter(first_requests.iter_mut().chain(random));
            produce::action(&mut all, request).unwrap_or(Action::Forward)
        });
    }
    let relay = Relay::to(gateways[0].front.port());
    let more_brokers: Vec<(u16, u16)> = (1..count)
        .map(|index| (ports[index], relay.also_to(gateways[index].front.port())))
        .collect();
    let mut properties = PROPERTIES.to_vec();
    if settings.is_replicated {
        properties.extend_from_slice(REPLICATED_PROPERTIES);
    }
    let kafka = Kafka::start(&Options {
        behind: Some((ports[0], relay.port())),
        more_brokers: &more_brokers,
        replicas: settings.is_replicated.then_some(REPLICAS),
        properties: &properties,
        ..Options::default()
    });
    (kafka, relay, Gateways { gateways, faults })
}

impl Gateways {
    pub(crate) fn brokers(&self) -> usize {
        self.gateways.len()
    }

    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        for gateway in &self.gateways {
            gateway.front.set_round_trip(round_trip);
        }
    }

    /// Runs `work` while no broker has a request from walpost that writes to a topic or creates one.
    pub(crate) fn without_writes<T>(&self, work: impl FnOnce() -> T) -> T {
        let _held: Vec<_> = self.gateways.iter().map(Gateway::hold_writes).collect();
        work()
    }

    /// Rejects the next request to each partition of `topic`, after `delay`.
    pub(crate) fn reject_first_requests(&self, topic: &str, delay: Duration) {
        let outcome = Outcome::Reject(NOT_LEADER_OR_FOLLOWER);
        let fault = ProduceFault::new(topic, Selection::FirstOfEachPartition, outcome);
        let mut faults = self.faults.lock().unwrap();
        faults.first_requests.push(fault.delayed(delay));
    }

    pub(crate) fn set_random_fault(&self, fault: Option<ProduceFault>) {
        self.faults.lock().unwrap().random = fault;
    }

    pub(crate) fn clear_faults(&self) {
        *self.faults.lock().unwrap() = Faults::default();
    }
}
