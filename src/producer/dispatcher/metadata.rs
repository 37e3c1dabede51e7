//! How the dispatcher applies fresh topic metadata: it assigns waiting records to partitions, or
//! fails the producer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Dispatcher, Urgency};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::producer::dispatcher::watch::{LookupResult, UnassignedRecords};
use crate::producer::topics::retention::TIMELY_MS;

/// How long an ending attempt waits for its last metadata lookup.
const LAST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

impl Dispatcher {
    /// Adds the waits of the batches in flight to `delayed`. Kafka may have acknowledged some or all of their
    /// records, so a position can be complete before [`Dispatcher::dispatch`] has seen its batch end.
    pub(in crate::producer) fn record_waits_in_flight(&mut self) {
        let now = Instant::now();
        if (now - self.oldest_queued_at).as_millis() <= TIMELY_MS as u128 {
            return;
        }
        for queue in &self.queues {
            if let Some(batch) = queue.in_flight().front() {
                record_wait(&mut self.delayed, &queue.topic, now - batch.queued_at);
            }
        }
        let in_queues = self.queues.iter().filter_map(|it| it.oldest_queued_at());
        let unassigned = self.watch.waiting().map(|(queued_at, _)| queued_at);
        self.oldest_queued_at = in_queues.chain(unassigned).min().unwrap_or(now);
    }

    /// Whether every record is acknowledged, and no acknowledgement may have come from a recreated
    /// topic.
    pub(in crate::producer) fn is_verified(&self) -> bool {
        self.is_drained() && !self.watch.has_unverified_acks()
    }

    /// Checks whether the last records went to a recreated topic, which the next producer could not
    /// detect.
    pub(in crate::producer) async fn verify_before_closing(&mut self) {
        let began = Instant::now();
        let verify = async {
            while !self.is_verified() && self.watch.expects_lookup_since(began) {
                self.watch.expedite_lookup(Instant::now());
                self.refresh_metadata_if_due(Instant::now(), Urgency::Normal);
                let results = self.watch.lookup_results().await;
                self.apply_lookup_results(results);
            }
        };
        let _timed_out = tokio::time::timeout(LAST_LOOKUP_TIMEOUT, verify).await;
    }

    fn is_drained(&self) -> bool {
        self.brokers.iter().all(|broker| broker.busy == 0)
    }

    /// Starts a metadata lookup if one is due, or at once if a commit waits for it.
    pub(super) fn refresh_metadata_if_due(&mut self, now: Instant, urgency: Urgency) {
        if urgency == Urgency::Flush && self.is_drained() && self.watch.has_unverified_acks() {
            self.watch.expedite_lookup(now);
        }
        let has_records = |name: &str| {
            self.topics
                .get(name)
                .is_some_and(|topic| !topic.is_idle(&self.queues))
        };
        let brokers = self.brokers.iter().map(|broker| broker.id);
        self.watch
            .look_up_if_due(now, self.pool.client(0), brokers, has_records);
        self.wake_at = self.watch.due_at().unwrap_or(self.wake_at);
    }

    /// Applies each topic's lookup result, then checks for a stall.
    pub(super) fn apply_lookup_results(&mut self, results: Vec<LookupResult>) {
        for result in results {
            match result {
                LookupResult::Current {
                    topic,
                    leaders,
                    records,
                } => self.assign_partitions(&topic, &leaders, records),
                LookupResult::Missing(topic) => self.on_topic_missing(&topic),
                LookupResult::Recreated(topic) => self.on_topic_recreated(&topic),
            }
        }
        self.check_waiting_records();
    }

    /// Updates a topic's leaders, and queues the records that waited for its metadata, unless a growth holds them.
    fn assign_partitions(&mut self, name: &str, leaders: &[i32], records: UnassignedRecords) {
        // Without topic ids, fewer partitions are the only sign of a new topic.
        let known = self.topics.get(name).map_or(0, |topic| topic.queues.len());
        if (1..known).contains(&leaders.len()) {
            return self.on_topic_recreated(name);
        }
        self.set_leaders(name, leaders, Instant::now());
        if let Some(topic) = self.topics.get(name)
            && let Some(id) = self.watch.topic_id(topic.watched)
        {
            let ends = topic.queues.iter().map(|&index| self.queues[index].end);
            self.ends.set_topic(name, id, ends.collect());
            if self
                .learned
                .take_missing_topic(name)
                .is_some_and(|old| old != id)
            {
                self.recreated_in_flight.push(name.to_owned());
            }
        }
        if let Some(topic) = self.topics.get_mut(name)
            && let Some(ledger) = &topic.ledger
            && !leaders.is_empty()
        {
            let id = self.watch.topic_id(topic.watched).unwrap_or(0);
            topic.key_partitions = Some(ledger.observe(name, id, leaders.len() as u32) as usize);
        }
        if let Some(topic) = self.topics.get_mut(name)
            && !records.is_empty()
            && !topic.may_assign(&self.queues, Instant::now())
        {
            return self.watch.hold_again(topic.watched, records);
        }
        for (placement, record) in records {
            let topic = self.topics.get_mut(name);
            match topic.and_then(|topic| topic.queue_index(placement)) {
                Some(index) => self.push_to(index, record),
                None => return self.on_topic_recreated(name),
            }
        }
    }

    /// Fails the producer because a topic was recreated, and records whether it had records in flight.
    fn on_topic_recreated(&mut self, name: &str) {
        if self.has_records_in_flight(name) {
            self.recreated_in_flight.push(name.to_owned());
        }
        self.fail_for_topic(name, "it was deleted and recreated");
    }

    /// The topic's id tells a later producer whether the topic was recreated under the records in flight.
    fn suspect_recreation(&mut self, name: &str) {
        match self.watch.topic_id(self.topics[name].watched) {
            Some(id) => self.learned.set_missing_topic(name, id),
            // Without ids, nothing can rule it out.
            None => self.recreated_in_flight.push(name.to_owned()),
        }
    }

    /// Judges a topic in which the failed producer had a record without an offset, or a rejected sequence number.
    ///
    /// A broker that restarts causes both with the log in order: it rejects the retry of a batch that it has stored,
    /// and recognizes the next one. So only an offset that is too low, or another topic id, shows a reordering.
    pub(in crate::producer) fn check_order(&mut self, name: &str) {
        // A failed producer only takes its last acknowledgements.
        self.dispatch(Urgency::Normal);
        let Some(topic) = self.topics.get(name) else {
            return;
        };
        if topic.queues.iter().any(|&index| self.queues[index].has_gap) {
            self.recreated_in_flight.push(name.to_owned());
        } else if !self.recreated_in_flight.iter().any(|known| known == name) {
            self.suspect_recreation(name);
        }
    }

    /// Fails the producer, because the topic may be recreated at any moment.
    fn on_topic_missing(&mut self, name: &str) {
        if self.has_records_in_flight(name) {
            self.suspect_recreation(name);
        }
        let reason =
            "the broker does not know it; either it was deleted, or the broker is still starting";
        self.fail_for_topic(name, reason);
    }

    fn has_records_in_flight(&self, name: &str) -> bool {
        self.topics.get(name).is_some_and(|topic| {
            let is_sent = |&index: &usize| !self.queues[index].in_flight().is_empty();
            self.watch.has_unverified_ack(topic.watched) || topic.queues.iter().any(is_sent)
        })
    }

    fn fail_for_topic(&mut self, name: &str, reason: &'static str) {
        let attempt = format!("produce to topic {name:?}");
        self.fail(Failure::reread(attempt, reason).coded(LogCode::TopicMissing));
    }

    /// Records how long records have waited, and fails the producer if it has stalled.
    fn check_waiting_records(&mut self) {
        let sent = self.busy_queues.iter().filter_map(|&index| {
            let queue = &self.queues[index];
            let batch = queue.in_flight().front()?;
            Some((batch.queued_at, batch.sent_at, &queue.topic))
        });
        let unplaced = self.watch.waiting().map(|(queued_at, name)| {
            // After a growth, records wait for the earlier ones, which may be slow without being stalled.
            let follows_others = self
                .topics
                .get(name)
                .is_some_and(|topic| !topic.is_idle(&self.queues));
            let since = if follows_others {
                Instant::now()
            } else {
                queued_at
            };
            (queued_at, since, name)
        });
        // Positions inside a batch are released before all of it is acknowledged, and a record that the
        // broker rejects for its timestamp has no acknowledgement.
        let waiting = sent.chain(unplaced).map(|(queued_at, since, topic)| {
            record_wait(&mut self.delayed, topic, queued_at.elapsed());
            (since, topic)
        });
        if let Some((since, topic)) = waiting.min()
            && !self.pool.has_failed()
            && self.stall.detect_stall(since, self.watch.reachable_for())
        {
            self.fail(Failure::retriable(format!(
                "produce to topic {topic:?}: no acknowledgement for {} s{}; trying new Kafka clients",
                since.elapsed().as_secs(),
                self.pool.client(0).errors().message_suffix()
            ))
            .coded(LogCode::DeliveryStalled));
        }
    }

    /// Fails the producer and purges its records at once, because librdkafka would retry them into
    /// a recreated topic.
    pub(in crate::producer) fn fail(&mut self, failure: Failure) {
        if !self.pool.has_failed() {
            self.failure = Some(failure);
            self.pool.client(0).fail();
        }
        self.pool.purge();
    }
}

/// Records the longest wait of a topic's records, if it is long enough to have made them late.
pub(super) fn record_wait(
    delayed: &mut BTreeMap<Arc<str>, Duration>,
    topic: &Arc<str>,
    waited: Duration,
) {
    if waited.as_millis() > TIMELY_MS as u128 {
        let longest = delayed.entry(Arc::clone(topic)).or_default();
        *longest = waited.max(*longest);
    }
}
