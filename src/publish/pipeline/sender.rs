//! Passes records to the producer, and reports what becomes of them.

use std::collections::BTreeSet;

use super::late::LateRecords;
use crate::common::error::Failure;
use crate::common::log::{LogCode, OngoingError, warn};
use crate::common::record::{Now, Origin, Record};
use crate::observability::{Queue, Telemetry, Trouble};
use crate::offset::PossibleLosses;
use crate::producer::Producer;
use crate::publish::pipeline::counters::DeliveryCounters;
use crate::records::Op;

/// A topic that the producer has looked up.
#[derive(Clone, Copy)]
pub(super) struct PreparedTopic(usize);

/// The producer of one attempt, with its metrics.
pub(in crate::publish) struct Sender {
    pub(in crate::publish) producer: Producer,
    /// The producer has failed, and its error has been returned.
    pub(super) has_failed: bool,
    pub(super) telemetry: Telemetry,
    pub(super) losses: PossibleLosses,
    counters: DeliveryCounters,
    late: LateRecords,
}

impl Sender {
    pub(super) fn new(producer: Producer, telemetry: Telemetry, losses: PossibleLosses) -> Self {
        Self {
            producer,
            has_failed: false,
            telemetry,
            losses,
            counters: DeliveryCounters::default(),
            late: LateRecords::default(),
        }
    }

    /// Enqueues a record. Every event and dead letter reaches the producer here.
    pub(super) fn enqueue(
        &mut self,
        topic: PreparedTopic,
        record: &Record<'_>,
        origin: Origin,
        now: Now,
    ) -> Result<(), Failure> {
        self.producer.enqueue_at(record, origin, now)?;
        self.counters.count(topic.0, record);
        Ok(())
    }

    /// Enqueues all records of an event, or none if one is poison.
    pub(super) fn enqueue_all<'r, 'a: 'r>(
        &mut self,
        topics: &[PreparedTopic],
        records: impl Iterator<Item = &'r Record<'a>> + Clone,
        origin: Origin,
        now: Now,
    ) -> Result<(), Failure> {
        // The first is validated when it is enqueued.
        for record in records.clone().skip(1) {
            self.producer.validate(record, origin)?;
        }
        let mut all = topics.iter().zip(records);
        all.try_for_each(|(topic, record)| self.enqueue(*topic, record, origin, now))
    }

    /// Counts the operations of the records that were just enqueued.
    pub(super) fn count_operations(&mut self, ops: impl IntoIterator<Item = Op>) {
        for op in ops {
            self.counters.count_operation(op);
        }
    }

    /// The record's topic, unless the record needs [`Sender::prepare`].
    pub(super) fn prepared_topic(
        &mut self,
        record: &Record<'_>,
        now: Now,
    ) -> Option<PreparedTopic> {
        let topic = self.find_topic(&record.topic)?;
        (!self.producer.needs_lookup(record, now)).then_some(topic)
    }

    /// Looks up or creates the record's topic, and renews a timestamp that would expire there. Cancel-safe.
    pub(super) async fn prepare(
        &mut self,
        record: &mut Record<'_>,
        origin: Origin,
    ) -> Result<PreparedTopic, Failure> {
        self.producer.prepare_for(record).await?;
        self.renew_if_late(record, origin, Now::read());
        Ok(self.add_topic(&record.topic))
    }

    /// Creates the missing ones of the topics that a snapshot will write to. Cancel-safe.
    pub(in crate::publish) async fn expect_topics(
        &mut self,
        topics: BTreeSet<String>,
    ) -> Result<(), Failure> {
        let telemetry = self.telemetry.clone();
        let on_progress = move || telemetry.snapshot_advanced();
        self.producer.expect_topics(topics, on_progress).await
    }

    /// Looks up or creates a topic of the dead-letter queue, for [`Sender::find_topic`].
    pub(super) async fn prepare_topic(&mut self, topic: &str) -> Result<(), Failure> {
        self.producer.prepare(topic).await?;
        let counter = self.telemetry.topic(topic).without_events();
        self.counters.add_topic(topic, counter);
        Ok(())
    }

    pub(super) fn find_topic(&self, topic: &str) -> Option<PreparedTopic> {
        self.counters.find(topic).map(PreparedTopic)
    }

    fn add_topic(&mut self, topic: &str) -> PreparedTopic {
        let known = self.counters.find(topic);
        PreparedTopic(
            known.unwrap_or_else(|| self.counters.add_topic(topic, self.telemetry.topic(topic))),
        )
    }

    pub(super) fn renew_if_late(&mut self, record: &mut Record<'_>, origin: Origin, now: Now) {
        let lateness = self
            .producer
            .renew_if_late(record, origin.committed_us, now);
        self.late.add(&record.topic, lateness);
    }

    /// Finds out whether Kafka accepts the attempt's first event, in a transaction that is aborted.
    pub(super) async fn send_and_abort(
        &mut self,
        records: &mut [Record<'_>],
        origin: Origin,
    ) -> Result<(), Failure> {
        for record in records {
            let topic = self.prepare(record, origin).await?;
            self.enqueue(topic, record, origin, Now::read())?;
        }
        // The records are not delivered, so they must not count.
        (self.counters, self.late) = Default::default();
        self.producer.abort_when_acknowledged().await
    }

    /// Closes the open batch's counts, which then wait for its acknowledgement.
    pub(super) fn seal_counts(&mut self) {
        self.counters.seal();
        self.late.report(&self.telemetry);
    }

    /// Whether the producer has looked up a topic, and so has authenticated.
    pub(in crate::publish) fn has_found_topic(&self) -> bool {
        self.counters.has_topics()
    }

    /// The number of enqueued events that are unacknowledged or uncommitted.
    pub(in crate::publish) fn undelivered(&self) -> u64 {
        let waiting = self.producer.in_flight().records;
        waiting.max(self.producer.uncommitted())
    }

    /// Updates the metrics for acknowledged records, the producer queue and Kafka errors.
    pub(super) fn update_metrics(
        &mut self,
        waits_for_kafka: bool,
        kafka_error: Option<OngoingError>,
    ) {
        let waiting = self.producer.in_flight();
        let open = self.undelivered();
        self.counters.acknowledged(open, &self.telemetry);
        // Records in an unfinished commit count as queued, like unacknowledged ones.
        let waits = if self.producer.is_committing() {
            open
        } else {
            waiting.records
        };
        self.telemetry.queue(Queue {
            records: usize::try_from(waits).unwrap_or(usize::MAX),
            bytes: usize::try_from(waiting.bytes).unwrap_or(usize::MAX),
            fill_ratio: self.producer.fill_ratio(),
            waits_for_kafka,
        });
        self.telemetry.coded_trouble(Trouble::Kafka, kafka_error);
        let recreated = self.producer.take_recreated_topics();
        self.report_reordering(recreated);
    }

    /// Reports the topic of the held record, unless the producer has already found it.
    pub(super) fn report_awaited_topic(&self, held: Option<&str>) {
        let awaited = held.filter(|topic| !self.producer.has_found(topic));
        self.telemetry.awaits_topic(awaited);
    }

    /// Aborts the open Kafka transaction, so that none of it becomes visible. Logs and counts the possible
    /// duplicates and reorderings that the producer has detected.
    pub(in crate::publish) async fn abort(&mut self) {
        self.producer.abandon().await;
        let anomalies = self.producer.take_anomalies();
        for (topic, records) in anomalies.unconfirmed {
            self.telemetry
                .update_source(|figures| figures.unconfirmed += records);
            warn!(
                LogCode::DeliveryUnconfirmed,
                topic,
                records,
                "a record was not acknowledged with an offset; it will be sent again and may be a \
                 duplicate"
            );
        }
        self.report_reordering(anomalies.reordered);
    }

    fn report_reordering(&self, topics: BTreeSet<String>) {
        for topic in topics {
            self.telemetry
                .update_source(|figures| figures.reorderings += 1);
            warn!(
                LogCode::RecordsOutOfOrder,
                topic,
                "records may be out of order: while requests were in flight, the topic was recreated or \
                 the broker lost the producer's sequence numbers"
            );
        }
    }
}
