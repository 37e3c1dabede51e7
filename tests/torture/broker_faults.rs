//! Faults inside Kafka's protocol that a source has to survive, and how often each is drawn.

use std::time::Duration;

use crate::plan::{Fault, Step, Work, milliseconds};
use crate::support::checker::Promise;
use crate::support::gateway::produce::{
    KAFKA_STORAGE_ERROR, NOT_ENOUGH_REPLICAS, NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    NOT_LEADER_OR_FOLLOWER, Outcome, REQUEST_TIMED_OUT, UNKNOWN_TOPIC_OR_PARTITION,
};

/// Two events of this size do not fit into one Produce request.
const HALF_A_REQUEST: u32 = 600_000;

/// `reject_first` rejects the next request to each partition of the affected topics, after that
/// delay. `topic` is an index into the act's two topics.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum BrokerFault {
    /// A percentage of all batches fails, also those for the offsets topic.
    FailProduce {
        outcome: Outcome,
        percent: u8,
        delay: Duration,
        time: Duration,
    },
    /// An additional writer has events for a topic that the connector has to create.
    NewTopic {
        starts_large: bool,
        reject_first: Option<Duration>,
    },
    /// A topic is deleted, and created again after `time` unless the connector has done so. If `time`
    /// is zero, the requests that were in flight at the deletion reach the new topic.
    RecreateTopic {
        topic: usize,
        added_partitions: i32,
        reject_first: Option<Duration>,
        time: Duration,
    },
    /// Each partition of a topic is reassigned to a random broker.
    MoveTopic { topic: usize },
    /// Before the load, the connector is idle until the brokers have forgotten its producer ids.
    ExpireIdleProducers { reject_first: Duration },
    /// The brokers forget a producer id as soon as its transaction has ended.
    ExpireBusyProducers(Duration),
    /// A `producer_byte_rate` for each client.
    Quota(u32, Duration),
}

impl BrokerFault {
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::FailProduce { outcome, .. } => match outcome {
                Outcome::Reject(_) => "reject produce",
                Outcome::FailAfterAppend(_) => "fail after append",
                Outcome::DropResponse => "drop response",
            },
            Self::NewTopic { .. } => "new topic",
            Self::RecreateTopic {
                added_partitions: 0,
                ..
            } => "recreate topic",
            Self::RecreateTopic { .. } => "recreate resized",
            Self::MoveTopic { .. } => "move topic",
            Self::ExpireIdleProducers { .. } => "expire idle ids",
            Self::ExpireBusyProducers(_) => "expire busy ids",
            Self::Quota(..) => "quota",
        }
    }

    pub(crate) fn lasts(self) -> Option<Duration> {
        match self {
            Self::FailProduce { time, .. }
            | Self::RecreateTopic { time, .. }
            | Self::ExpireBusyProducers(time)
            | Self::Quota(_, time) => Some(time),
            _ => None,
        }
    }
}

/// Adds broker faults to a round's `faults`. `factor` multiplies the frequency of each.
pub(crate) fn add(
    faults: &mut Vec<(Duration, Fault)>,
    rng: &mut fastrand::Rng,
    writers: &[Vec<Work>],
    promise: Promise,
    factor: u64,
) {
    // At least once, a broker that forgets a producer with requests in flight cannot keep their order.
    let busy_percent = if promise == Promise::ExactlyOnce {
        3
    } else {
        0
    };
    let new_topic = BrokerFault::NewTopic {
        starts_large: rng.bool(),
        reject_first: rng.bool().then(|| delay(rng)),
    };
    let expire_idle = BrokerFault::ExpireIdleProducers {
        reject_first: delay(rng),
    };
    let expire_busy = BrokerFault::ExpireBusyProducers(milliseconds(rng, 300..800));
    let moved = BrokerFault::MoveTopic {
        topic: rng.usize(..2),
    };
    let candidates = [
        (12, 200, fail_produce(rng)),
        (4, 0, new_topic),
        (5, 300, recreate_topic(rng)),
        (5, 200, moved),
        (2, 0, expire_idle),
        (busy_percent, 50, expire_busy),
        (3, 50, quota(rng, writers)),
    ];
    for (percent, latest_ms, fault) in candidates {
        let at = milliseconds(rng, 0..latest_ms + 1);
        if rng.u64(..100) >= percent * factor {
            continue;
        }
        if matches!(fault, BrokerFault::RecreateTopic { .. }) && promise == Promise::AtLeastOnce {
            // A process that ends between a reordering and its report cannot warn of it.
            let ends_process = [Fault::Kill, Fault::Vanish, Fault::Terminate];
            faults.retain(|(_, fault)| !ends_process.contains(fault));
        }
        faults.push((at, Fault::Broker(fault)));
    }
}

/// Long enough for the producer to send another request behind the delayed one.
fn delay(rng: &mut fastrand::Rng) -> Duration {
    milliseconds(rng, 5..30)
}

fn fail_produce(rng: &mut fastrand::Rng) -> BrokerFault {
    let outcomes = [
        Outcome::Reject(NOT_LEADER_OR_FOLLOWER),
        Outcome::Reject(NOT_LEADER_OR_FOLLOWER),
        Outcome::Reject(UNKNOWN_TOPIC_OR_PARTITION),
        Outcome::Reject(NOT_ENOUGH_REPLICAS),
        Outcome::Reject(REQUEST_TIMED_OUT),
        Outcome::Reject(KAFKA_STORAGE_ERROR),
        Outcome::FailAfterAppend(NOT_LEADER_OR_FOLLOWER),
        Outcome::FailAfterAppend(NOT_ENOUGH_REPLICAS_AFTER_APPEND),
        Outcome::FailAfterAppend(REQUEST_TIMED_OUT),
        Outcome::DropResponse,
    ];
    BrokerFault::FailProduce {
        outcome: rng.choice(outcomes).unwrap(),
        percent: rng.u8(10..60),
        delay: milliseconds(rng, 0..40),
        time: milliseconds(rng, 150..600),
    }
}

fn recreate_topic(rng: &mut fastrand::Rng) -> BrokerFault {
    BrokerFault::RecreateTopic {
        topic: rng.usize(..2),
        added_partitions: rng.choice([0, 0, 0, -1, 2, 4]).unwrap(),
        reject_first: rng.bool().then(|| delay(rng)),
        time: milliseconds(rng, 0..300) * u32::from(rng.u8(..3) > 0),
    }
}

/// The rate follows the round's volume, so that a broker throttles for a few seconds at most.
fn quota(rng: &mut fastrand::Rng, writers: &[Vec<Work>]) -> BrokerFault {
    let steps = writers.iter().flatten().flat_map(|work| match work {
        Work::Transaction { steps, commit } if *commit => steps.as_slice(),
        _ => &[],
    });
    let bytes = steps.map(|step| match step {
        Step::Emit { rows, size, .. } => rows * (size + 100),
        _ => 0,
    });
    let rate = bytes.sum::<u32>() / rng.u32(2..4);
    BrokerFault::Quota(rate.max(20_000), milliseconds(rng, 400..1200))
}

/// The writer of [`BrokerFault::NewTopic`].
pub(crate) fn new_topic_writer(round: u64, starts_large: bool) -> Vec<Work> {
    let transaction = |key, rows, size| Work::Transaction {
        steps: vec![
            Step::EmitToNewTopic {
                round,
                key,
                rows,
                size,
            },
            Step::Sleep(Duration::from_millis(3)),
        ],
        commit: true,
    };
    let large = starts_large.then(|| transaction(0, 2, HALF_A_REQUEST));
    let small = (0..60).map(|number| transaction(number % 6, 1, 20));
    large.into_iter().chain(small).collect()
}
