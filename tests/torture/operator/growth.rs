//! The outbox's topic gains partitions while its old ones accept no record.

use std::collections::BTreeMap;
use std::time::Duration;

use super::deployment::Deployment;
use crate::support::consumer::{self, Isolation};
use crate::support::gateway::produce::{NOT_ENOUGH_REPLICAS, Outcome, Outcomes};
use crate::support::gateway::{Action, Gateway};
use crate::support::{Record, wait};

/// The broker's `num.partitions`.
const OLD_PARTITIONS: i32 = 2;

/// A multiple of the old count, so that a key either stays or moves to an added partition.
const NEW_PARTITIONS: usize = 6;

/// Enough for a source to notice the growth, or to send what it does not hold back.
const REACTION_TIME: Duration = Duration::from_millis(300);

/// A connector that needs an operator may send nothing.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Which records the topic had while its old partitions were stalled. By default, it has not grown.
#[derive(Default)]
pub(super) struct Growth {
    /// The offset of each partition's last record.
    last_offsets: BTreeMap<i32, i64>,
}

impl Growth {
    /// Grows `topic` between calls of `write`, which commits an event of each key. The old partitions stay stalled
    /// until [`end_stall`].
    pub(super) fn begin(
        deployment: &mut Deployment<'_>,
        topic: &str,
        mut write: impl FnMut(&mut postgres::Client),
    ) -> Self {
        let (rejected, rejections) = std::sync::mpsc::channel();
        let stalled = topic.to_owned();
        gateway(deployment).set(move |request| {
            let outcomes: Outcomes = request
                .produces_to()
                .into_iter()
                .filter(|partition| partition.topic == stalled && partition.index < OLD_PARTITIONS)
                .map(|partition| (partition, Outcome::Reject(NOT_ENOUGH_REPLICAS)))
                .collect();
            if outcomes.is_empty() {
                return Action::Forward;
            }
            let _ = rejected.send(());
            Action::FailProduce(outcomes, Duration::ZERO)
        });
        write(&mut deployment.client);
        let _ = rejections.recv_timeout(REJECTION_TIMEOUT);

        let kafka = deployment.kafka;
        kafka.grow_topic(topic, NEW_PARTITIONS);
        wait::until("the topic has grown", wait::SOON, || {
            kafka.topics()[topic] == NEW_PARTITIONS
        });
        for _ in 0..2 {
            write(&mut deployment.client);
            std::thread::sleep(REACTION_TIME);
        }
        let records = consumer::read_as(&kafka.bootstrap(), &[topic], Isolation::Uncommitted);
        let last_offsets = records
            .iter()
            .map(|record| (record.partition, record.kafka_offset))
            .collect();
        Self { last_offsets }
    }

    /// Sorts each key's records by their arrival, as far as that is known. A topic grows only once, so after the
    /// stall, and before it, those of an old partition come first.
    pub(super) fn sort_by_arrival(&self, records: &mut [&Record]) {
        records.sort_by_key(|record| {
            let last = self.last_offsets.get(&record.partition);
            let follows_stall = last.is_none_or(|last| record.kafka_offset > *last);
            (follows_stall, record.partition, record.kafka_offset)
        });
    }
}

pub(super) fn end_stall(deployment: &Deployment<'_>) {
    if let Some(gateway) = &deployment.gateway {
        gateway.set(|_| Action::Forward);
    }
}

fn gateway<'a>(deployment: &'a Deployment<'_>) -> &'a Gateway {
    let gateway = deployment.gateway.as_ref();
    gateway.expect("a round with a growth has a gateway")
}
