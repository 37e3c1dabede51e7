//! Finds leaders and the coordinator, and the id of a producer without transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::wire::{
    FindCoordinatorResponse, MetadataResponse, Request, Response, TopicMetadata, code,
};
use super::errors::{ends_initialization, transactional_error};
use super::lookup::Query;
use super::{Error, Fault, FoundTopic, Identity, Machine, NO_PARTITION, Now, Output, Record};

pub(super) const GET_PRODUCER_ID: &str = "get a producer id";

impl<R: Record> Machine<R> {
    /// Connects before the first record. The request for a producer id reveals missing ACLs, and the
    /// metadata shows which cluster and brokers that id belongs to.
    pub(crate) fn connect(&mut self) {
        self.cluster.refresh_brokers();
        if self.transaction.is_none() && self.identity == Identity::Unrequested {
            self.identity = Identity::Requested;
        }
    }

    /// Takes the result of another client's lookup, so that the topic's first records go to the same
    /// cluster and need no second lookup.
    pub(crate) fn add_topic(&mut self, topic: &FoundTopic) {
        match self.check_cluster(topic.cluster_id.as_deref()) {
            Ok(()) => self.cluster.add_topic(&topic.name, &topic.leaders),
            Err(fault) => self.fail_transaction(fault),
        }
    }

    /// Keeps the topic's further batches within `bytes`, unless one record is larger.
    pub(crate) fn limit_batches(&mut self, topic: Arc<str>, bytes: usize) {
        self.partitions.batch_limits.insert(topic, bytes);
    }

    pub(super) fn poll_lookup(&mut self, now: Now) {
        if self.lookup.deadline().is_some_and(|at| at <= now.instant) {
            self.lookup.on_timeout();
            self.lookup.channel.close(&mut self.effects);
            self.on_lookup_lost(now);
        }
        if self.lookup.channel.in_flight() == 0 {
            self.send_due_query(now);
        }
        if let Some(deadline) = self.lookup.deadline() {
            self.effects.poll_timer(deadline, now);
        }
    }

    fn send_due_query(&mut self, now: Now) {
        let lacks_identity = match &self.transaction {
            Some(transaction) => transaction.coordinator.is_none() && self.next_step().is_some(),
            None => self.identity == Identity::Requested,
        };
        let effects = &mut self.effects;
        let is_identity_due = lacks_identity && self.identity_backoff.poll(effects, now);
        let is_due =
            is_identity_due || (!self.has_failed && self.cluster.poll_refresh(effects, now));
        if !is_due || !self.lookup.poll_ready(&self.cluster, effects, now) {
            return;
        }
        let channel = &mut self.lookup.channel;
        if !is_identity_due {
            let stale = self.cluster.take_stale(now);
            let topics = stale.iter().map(ToString::to_string).collect();
            channel.send(
                Request::Metadata { topics },
                Query::Metadata(stale),
                effects,
                now,
            );
        } else if let Some(transaction) = &self.transaction {
            let transactional_id = transaction.settings.id.clone();
            let request = Request::FindCoordinator { transactional_id };
            channel.send(request, Query::Coordinator, effects, now);
        } else {
            let request = Request::InitProducerId {
                transactional_id: None,
                transaction_timeout_ms: -1,
                current: None,
            };
            channel.send(request, Query::ProducerId, effects, now);
        }
    }

    pub(super) fn on_lookup_lost(&mut self, now: Now) {
        if let Some(Query::Metadata(_)) = self.lookup.on_disconnected(now) {
            self.cluster.refresh_all();
        }
    }

    pub(super) fn on_lookup_response(&mut self, response: Response, now: Now) {
        match (self.lookup.on_response(&response, now), response) {
            (Some(Query::Metadata(topics)), Response::Metadata(response)) => {
                self.on_metadata(&topics, response, now);
            }
            (Some(Query::Coordinator), Response::FindCoordinator(response)) => {
                self.on_coordinator_found(response, now);
            }
            (Some(Query::ProducerId), Response::InitProducerId(response)) => {
                if response.error == code::NONE {
                    self.identity = Identity::Assigned(response.producer);
                } else {
                    self.identity_backoff.on_failure(now);
                    self.on_initialization_error(GET_PRODUCER_ID, response.error);
                }
            }
            _ => self.fail_transaction(Fault::new("query the cluster", Error::BadResponse)),
        }
    }

    fn on_coordinator_found(&mut self, response: FindCoordinatorResponse, now: Now) {
        if response.error != code::NONE {
            self.identity_backoff.on_failure(now);
            self.on_initialization_error("find the transaction coordinator", response.error);
        } else if let Some(transaction) = &mut self.transaction {
            self.identity_backoff.on_success();
            transaction.coordinator = Some(response.coordinator.into());
        }
    }

    pub(super) fn on_initialization_error(&mut self, attempt: &str, code: i16) {
        let fault = Fault::new(attempt, transactional_error(code));
        if ends_initialization(code) {
            self.fail_transaction(fault);
        } else {
            self.effects.push(Output::Retrying(fault));
        }
    }

    fn on_metadata(&mut self, requested: &[Arc<str>], response: MetadataResponse, now: Now) {
        self.cluster.postpone_refresh(now);
        // A broker that is not registered with the controller lists no brokers.
        if response.brokers.is_empty() {
            self.lookup.channel.close(&mut self.effects);
            self.on_lookup_lost(now);
            return self.cluster.refresh_all();
        }
        if let Err(fault) = self.check_cluster(response.cluster_id.as_deref()) {
            return self.fail_transaction(fault);
        }
        for departed in self.cluster.set_brokers(response.brokers) {
            self.disconnect_from(&departed, now);
        }
        let mut topics = BTreeMap::new();
        for topic in &response.topics {
            topics.insert(topic.name.as_str(), topic);
            if topic.error == code::NONE {
                self.cluster.set_leaders(topic);
            }
        }
        for unassigned in std::mem::take(&mut self.unassigned) {
            self.assign(unassigned, now);
            // It has waited already, and may have missed its flush.
            self.linger.flush();
        }
        for topic in requested {
            self.apply_leaders(topic, now);
            if let Some(metadata) = topics.get(&**topic) {
                self.check_topic(topic, metadata, now);
            }
        }
    }

    /// The producer id and the stored offset belong to one cluster. The other clients may still be
    /// connected to it, so they would not notice that records go elsewhere.
    fn check_cluster(&mut self, reported: Option<&str>) -> Result<(), Fault> {
        if let Some(reported) = reported {
            let known = self.cluster.get_or_set_id(reported);
            if known != reported {
                let attempt = format!("query cluster {known:?}: a broker belongs to {reported:?}");
                return Err(Fault::new(attempt, Error::OtherCluster));
            }
        }
        Ok(())
    }

    fn apply_leaders(&mut self, topic: &Arc<str>, now: Now) {
        for index in self.partitions.of_topic(topic) {
            let partition = &mut self.partitions[index];
            partition.leader = self.cluster.leader(topic, partition.number);
            if partition.leader.is_none() && partition.has_records() {
                self.cluster.refresh(topic);
            }
            self.schedule(index, now);
        }
    }

    /// Fails the producer if records wait for a topic or partition that is forbidden or stays missing.
    fn check_topic(&mut self, topic: &Arc<str>, metadata: &TopicMetadata, now: Now) {
        let (error, existing) = match metadata.error {
            code::NONE => (code::UNKNOWN_TOPIC_OR_PARTITION, metadata.partitions.len()),
            error => (error, 0),
        };
        let mut affected = self.partitions.of_topic(topic);
        affected.retain(|&index| {
            let partition = &self.partitions[index];
            partition.has_records() && partition.number as usize >= existing
        });
        if affected.is_empty() && self.unassigned.iter().all(|it| it.topic != *topic) {
            return self.cluster.clear_missing(topic);
        }
        let is_permanent = match error {
            code::TOPIC_AUTHORIZATION_FAILED | code::INVALID_TOPIC_EXCEPTION => true,
            code::UNKNOWN_TOPIC_OR_PARTITION => {
                self.cluster.mark_missing(topic, now) >= self.config.metadata_propagation
            }
            _ => false,
        };
        let error = Error::Broker(error);
        if !is_permanent {
            let fault = Fault::new(format!("find the leaders of topic {topic:?}"), error);
            self.effects.push(Output::Retrying(fault));
            return self.cluster.refresh(topic);
        }
        for index in affected {
            self.partitions[index].reject_all(error, &mut self.effects);
        }
        let unassigned = self.unassigned.extract_if(.., |it| it.topic == *topic);
        let records = unassigned.map(|it| it.record).collect();
        self.effects.reject(topic, NO_PARTITION, error, records);
        self.stop(Error::Purged);
    }
}
