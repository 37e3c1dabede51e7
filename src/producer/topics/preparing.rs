//! The producer's work before it enqueues a record: preparing the topic and validating the record.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;

use super::rules::Rules;
use super::violation::{Violation, wire_size};
use crate::common::error::Failure;
use crate::common::record::{Now, Origin, Record};
use crate::producer::Producer;

/// The result of [`Producer::renew_if_late`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Lateness {
    Timely,
    /// The record's timestamp was replaced with the current time.
    Renewed,
    /// The record is late by its timestamp column, whose value is kept.
    ByColumn,
}

impl Producer {
    /// From now on, reads every topic's limits and checks records against them. Call this after a
    /// rejection, so that the next such record is detected without a restart.
    pub(crate) fn precheck_records(&mut self) {
        self.topics.rules.check_all_topics();
    }

    /// Call this before enqueuing newly read events, so that no earlier lookup is used to reject
    /// them.
    pub(crate) fn expire_lookups(&mut self) {
        self.topics.expire_lookups();
    }

    /// Whether [`Producer::prepare_for`] must be called before this record: it names a partition
    /// that its topic did not have at the last lookup, or the topic may reject or expire it.
    pub(crate) fn needs_lookup(&mut self, record: &Record<'_>, now: Now) -> bool {
        let explicit = record.partition;
        explicit.is_some_and(|partition| {
            self.topics
                .evict_if_partition_unknown(&record.topic, partition)
        }) || self.topics.needs_rules_lookup(record)
            || self.topics.retention.needs_lookup(record, now)
    }

    /// Calls [`Producer::prepare`] for the record's topic, and looks up the partitions, retention
    /// and limits that this record needs.
    ///
    /// # Errors
    /// As [`Producer::prepare`].
    pub(crate) async fn prepare_for(&mut self, record: &Record<'_>) -> Result<(), Failure> {
        if record.key.is_none() && !self.has_found(&record.topic) {
            self.expect_keyless([record.topic.to_string()]);
        }
        self.prepare(&record.topic).await?;
        // The first result may come from a listing that predates the record's partition.
        if record.partition.is_some_and(|partition| {
            self.topics
                .evict_if_partition_unknown(&record.topic, partition)
        }) {
            self.prepare(&record.topic).await?;
        }
        if self.topics.retention.needs_lookup(record, Now::read()) {
            let retention = self.topics.look_up_retention(&record.topic);
            self.dispatcher.keep_sending_during(retention).await?;
        }
        if self.topics.needs_rules_lookup(record) {
            let rules = self.topics.look_up_rules(record);
            self.dispatcher.keep_sending_during(rules).await?;
            self.apply_batch_limit(&record.topic);
        }
        Ok(())
    }

    fn apply_batch_limit(&mut self, topic: &str) {
        if let Some(bytes) = self.topics.batch_limits.get(topic) {
            self.dispatcher.limit_batches(topic, bytes);
        }
    }

    pub(crate) fn has_found(&self, topic: &str) -> bool {
        self.topics.partitions(topic).is_some()
    }

    /// Keeps these topics from being created as compacted.
    pub(crate) fn expect_keyless(&mut self, topics: impl IntoIterator<Item = String>) {
        self.topics.keyless.extend(topics);
    }

    /// Creates the missing ones of topics that will soon get records. Each must still be prepared. Cancel-safe.
    pub(crate) async fn expect_topics(
        &mut self,
        topics: BTreeSet<String>,
        on_progress: impl Fn() + Send + Sync + 'static,
    ) -> Result<(), Failure> {
        let creation = self.topics.expect(topics, &self.client, on_progress);
        self.dispatcher.keep_sending_during(creation).await
    }

    /// Looks up the topic, once per producer. A missing topic is created according to
    /// `topic.creation.*`, or by the broker. Cancel-safe.
    ///
    /// # Errors
    /// `Config`, naming the topic, property or ACL; `Retriable` on a broker timeout.
    pub(crate) async fn prepare(&mut self, topic: &str) -> Result<(), Failure> {
        if self.topics.partitions(topic).is_none() {
            let lookup = self.topics.prepare(topic, &self.client);
            let (leaders, at) = self.dispatcher.keep_sending_during(lookup).await?;
            self.client.add_topic(topic, &leaders);
            self.dispatcher.set_leaders(topic, &leaders, at.into());
            self.apply_batch_limit(topic);
        }
        Ok(())
    }

    /// Replaces a prepared record's timestamp with the current time if it is the commit time and so
    /// old that the topic would soon delete the record.
    pub(crate) fn renew_if_late(
        &self,
        record: &mut Record<'_>,
        committed_us: Option<i64>,
        now: Now,
    ) -> Lateness {
        let is_commit_time = record.timestamp_ms == committed_us.map(|us| us / 1000);
        if !self.topics.retention.is_late(record, is_commit_time, now) {
            return Lateness::Timely;
        }
        if !is_commit_time {
            return Lateness::ByColumn;
        }
        record.timestamp_ms = Some(now.wall_ms());
        Lateness::Renewed
    }

    /// Fails if acknowledged records may have expired while they waited for Kafka. The next attempt sends
    /// them with the current time. Cancel-safe.
    pub(in crate::producer) async fn check_delayed_records(&mut self) -> Result<(), Failure> {
        self.dispatcher.record_waits_in_flight();
        while let Some((topic, &waited)) = self.dispatcher.delayed.first_key_value() {
            let topic = Arc::clone(topic);
            if !self.topics.retention.is_cached(&topic, Instant::now()) {
                let retention = self.topics.look_up_retention(&topic);
                self.dispatcher.keep_sending_during(retention).await?;
            }
            let limit = self.topics.retention.longest_wait(&topic);
            if waited > limit {
                self.learned.limit_wait(limit);
                self.dispatcher.fail(expired_failure(&topic));
                return Err(expired_failure(&topic));
            }
            self.dispatcher.delayed.remove(&topic);
        }
        Ok(())
    }

    /// Keeps sending the queued records while `work` is awaited.
    pub(crate) async fn keep_sending_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        self.dispatcher.keep_sending_during(work).await
    }

    /// Validates `record` against its topic's partitions and the known limits, without sending it.
    ///
    /// # Errors
    /// As [`Producer::enqueue`], for an invalid record or a topic that was not prepared.
    pub(crate) fn validate(&self, record: &Record<'_>, origin: Origin) -> Result<(), Failure> {
        let Some(partitions) = self.topics.partitions(&record.topic) else {
            return Err(Failure::internal(format!(
                "topic {:?} was not prepared before its first record",
                record.topic
            )));
        };
        let violation = violation(
            record,
            Some(partitions),
            &self.topics.rules,
            self.record_limit,
        );
        match violation {
            Some(violation) => {
                Err(violation.into_failure(record, origin, self.record_limit, &self.client.tools))
            }
            None => Ok(()),
        }
    }

    /// Why [`Producer::validate`] would reject `record`, without the event's id and size. A topic that is
    /// not prepared is assumed to have the record's partition.
    pub(crate) fn rejection_reason(&self, record: &Record<'_>) -> Option<String> {
        let partitions = self.topics.partitions(&record.topic);
        let violation = violation(record, partitions, &self.topics.rules, self.record_limit)?;
        Some(violation.to_string())
    }
}

/// Why Kafka, or a client with this `limit`, would reject the record. `partitions` is its topic's count.
pub(super) fn violation(
    record: &Record<'_>,
    partitions: Option<i32>,
    rules: &Rules,
    limit: usize,
) -> Option<Violation> {
    if let Some((partition, count)) = record.partition.zip(partitions)
        && !(0..count).contains(&partition)
    {
        return Some(Violation::Other(format!(
            "partition {partition} does not exist, the topic has {count}"
        )));
    }
    if record.timestamp_ms.is_some_and(|time| time < 0) {
        let reason = "the timestamp is before 1970, which Kafka cannot store";
        return Some(Violation::Other(reason.to_owned()));
    }
    rules
        .violation(record)
        .or_else(|| (wire_size(record) > limit).then_some(Violation::ClientLimit(limit)))
}

/// The failure of records whose timestamps have become too old for `topic` while they waited.
pub(in crate::producer) fn expired_failure(topic: &str) -> Failure {
    let cause = "the records have waited so long that their timestamps may have expired";
    Failure::reread(format!("produce to topic {topic:?}"), cause)
}
