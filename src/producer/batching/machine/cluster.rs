//! The known brokers and leaders, and which topics need new metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::wire::{Broker, TopicMetadata};
use super::effects::Effects;
use super::{Config, Now};
use crate::kafka::Address;

/// With a lower `retry.backoff.ms`, an outage would be spent on decoding metadata.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(20);

/// Lower than every epoch that a broker reports.
const UNKNOWN_EPOCH: i32 = -1;

struct Leadership {
    broker: i32,
    epoch: i32,
}

#[derive(Default)]
struct Topic {
    id: u128,
    partitions: BTreeMap<i32, Leadership>,
    /// Since when responses have lacked a partition that records wait for.
    missing_since: Option<Instant>,
}

pub(super) struct Cluster {
    id: Option<String>,
    brokers: BTreeMap<i32, Address>,
    topics: BTreeMap<Arc<str>, Topic>,
    stale: BTreeSet<Arc<str>>,
    is_all_stale: bool,
    are_brokers_stale: bool,
    /// A topic's first request does not wait for the interval.
    has_new_topic: bool,
    interval: Duration,
    answered_at: Option<Instant>,
    max_age: Duration,
    all_requested_at: Option<Instant>,
}

impl From<Broker> for Address {
    fn from(Broker { host, port, .. }: Broker) -> Self {
        Self { host, port }
    }
}

impl Cluster {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            id: None,
            brokers: BTreeMap::new(),
            topics: BTreeMap::new(),
            stale: BTreeSet::new(),
            is_all_stale: false,
            are_brokers_stale: false,
            has_new_topic: false,
            interval: config.retry_backoff.initial.max(MIN_REFRESH_INTERVAL),
            answered_at: None,
            max_age: config.metadata_max_age,
            all_requested_at: None,
        }
    }

    /// Returns the first id that a broker has reported.
    pub(super) fn get_or_set_id(&mut self, reported: &str) -> &str {
        self.id.get_or_insert_with(|| reported.to_owned())
    }

    pub(super) fn address(&self, broker: i32) -> Option<&Address> {
        self.brokers.get(&broker)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.brokers.values()
    }

    pub(super) fn leader(&self, topic: &str, partition: i32) -> Option<i32> {
        let broker = self.topics.get(topic)?.partitions.get(&partition)?.broker;
        (broker >= 0).then_some(broker)
    }

    pub(super) fn partition_for(&self, topic: &str, hash: u32) -> Option<i32> {
        let count = self.topics.get(topic)?.partitions.len();
        Some(hash.checked_rem(count as u32)? as i32)
    }

    /// Takes the leaders of a new topic, by partition, if their addresses are known. Any response about
    /// the topic replaces them.
    pub(super) fn add_topic(&mut self, name: &Arc<str>, leaders: &[i32]) {
        let has_addresses = leaders.iter().all(|id| self.brokers.contains_key(id));
        if !has_addresses || self.topics.contains_key(name) {
            return;
        }
        let topic = self.topics.entry(Arc::clone(name)).or_default();
        for (partition, &broker) in (0..).zip(leaders) {
            let epoch = UNKNOWN_EPOCH;
            topic
                .partitions
                .insert(partition, Leadership { broker, epoch });
        }
    }

    /// Takes a leader that has no epoch, so that any response that is not outdated replaces it.
    pub(super) fn assume_leader(&mut self, topic: &str, partition: i32, broker: i32) {
        if let Some(topic) = self.topics.get_mut(topic)
            && let Some(known) = topic.partitions.get_mut(&partition)
            && known.broker != broker
        {
            known.broker = broker;
            // The cause of the move probably affects other topics too.
            self.refresh_all();
        }
    }

    pub(super) fn refresh(&mut self, topic: &Arc<str>) {
        self.stale.insert(Arc::clone(topic));
        if !self.topics.contains_key(topic) {
            self.topics.insert(Arc::clone(topic), Topic::default());
            self.has_new_topic = true;
        }
    }

    pub(super) fn refresh_all(&mut self) {
        self.is_all_stale = true;
    }

    /// Requests the list of brokers, which is cheap however many topics there are.
    pub(super) fn refresh_brokers(&mut self) {
        self.are_brokers_stale = true;
    }

    pub(super) fn refresh_if_old(&mut self, now: Now) {
        let requested_at = *self.all_requested_at.get_or_insert(now.instant);
        self.is_all_stale |= now.instant - requested_at > self.max_age;
    }

    pub(super) fn has_new_topic(&self) -> bool {
        self.has_new_topic
    }

    /// Whether a metadata request is due.
    pub(super) fn poll_refresh<R>(&self, effects: &mut Effects<R>, now: Now) -> bool {
        if self.stale.is_empty() && !self.is_all_stale && !self.are_brokers_stale {
            return false;
        }
        self.has_new_topic
            || self
                .answered_at
                .is_none_or(|at| effects.poll_timer(at + self.interval, now))
    }

    /// The topics for the next metadata request.
    pub(super) fn take_stale(&mut self, now: Now) -> Vec<Arc<str>> {
        self.has_new_topic = false;
        self.are_brokers_stale = false;
        if std::mem::take(&mut self.is_all_stale) {
            self.all_requested_at = Some(now.instant);
            self.stale.extend(self.topics.keys().cloned());
        }
        std::mem::take(&mut self.stale).into_iter().collect()
    }

    /// Starts the interval between a response and the next request.
    pub(super) fn postpone_refresh(&mut self, now: Now) {
        self.answered_at = Some(now.instant);
    }

    /// Returns the addresses that are no longer listed.
    pub(super) fn set_brokers(&mut self, brokers: Vec<Broker>) -> Vec<Address> {
        let listed = brokers
            .into_iter()
            .map(|broker| (broker.id, broker.into()))
            .collect();
        std::mem::replace(&mut self.brokers, listed)
            .into_values()
            .filter(|known| self.addresses().all(|listed| listed != known))
            .collect()
    }

    /// Takes the leaders of a topic, except those that are older than the known ones.
    pub(super) fn set_leaders(&mut self, metadata: &TopicMetadata) {
        let Some(topic) = self.topics.get_mut(metadata.name.as_str()) else {
            return;
        };
        // The epochs of a recreated topic start again.
        if std::mem::replace(&mut topic.id, metadata.id) != metadata.id {
            topic.partitions.clear();
        }
        for partition in &metadata.partitions {
            let (broker, epoch) = (partition.leader, partition.leader_epoch);
            let known = topic.partitions.get(&partition.partition);
            if epoch < 0 || known.is_none_or(|known| known.epoch <= epoch) {
                topic
                    .partitions
                    .insert(partition.partition, Leadership { broker, epoch });
            }
        }
    }

    /// Returns how long the topic has lacked a partition that records wait for.
    pub(super) fn mark_missing(&mut self, topic: &Arc<str>, now: Now) -> Duration {
        let topic = self.topics.entry(Arc::clone(topic)).or_default();
        now.instant - *topic.missing_since.get_or_insert(now.instant)
    }

    pub(super) fn clear_missing(&mut self, topic: &str) {
        if let Some(topic) = self.topics.get_mut(topic) {
            topic.missing_since = None;
        }
    }
}
