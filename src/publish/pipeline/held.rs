//! The one event whose records wait for a topic or schema id to be looked up.

use std::time::Duration;

use super::poison::report_skipped;
use super::sender::{PreparedTopic, Sender};
use super::{EventSource, Pipeline, resume_point_after, wall_clock_ms};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::lsn::ResumePoint;
use crate::common::record::{Now, Origin, Record, TableIndex};
use crate::deadletter::Letter;
use crate::publish::partitioning::partitioner_failure;
use crate::publish::pipeline::dead_letters::Unpublishable;
use crate::records::{Conversion, Item, Op, Pending, Poison};
use crate::source::row::Boundary;

/// A longer wait for the schema registry makes the connector unready.
const SLOW_REGISTRY: Duration = Duration::from_secs(3);

/// How long complete transactions stay uncommitted while a record is held. Committing before each
/// lookup would slow a start with many topics.
const COMMIT_AFTER: Duration = Duration::from_millis(100);

/// The same if the Kafka transaction also has earlier records of the held record's Postgres
/// transaction. It must then be aborted, which an ordinary topic creation does not justify.
const ABORT_AFTER: Duration = Duration::from_secs(3);

/// A record, and the schema lookups that it still needs.
pub(super) type HeldPart = (Record<'static>, Option<Box<Pending>>);

/// An event with a record whose topic or schema id is not known yet.
pub(super) struct HeldRecord {
    /// Only a change event and the tombstones of old keys have more than one.
    parts: Vec<HeldPart>,
    /// The operations of a change event's records.
    pub(super) ops: Vec<Op>,
    /// Whether its records go to the topic of a table with change events, and not to that of an outbox.
    pub(super) is_of_table: bool,
    origin: Origin,
    /// `false` for transaction metadata, and for the tombstones of old keys.
    is_event: bool,
    /// Its dead letter and unsanitized topic, in case it is rejected: the row is no longer
    /// available by then.
    letter: Option<(Letter, String)>,
    /// The resume point after the record, if it is a non-transactional message.
    end: Option<ResumePoint>,
}

impl Pipeline {
    /// Holds the records of an event until their topics and schema ids are known.
    pub(super) fn hold(&mut self, item: &Item<'_>, parts: Vec<HeldPart>, origin: Origin) {
        #[cfg(feature = "sabotage")]
        let parts = crate::common::sabotage::without_last_record(parts);
        let letter = self.poison.dead_letters.as_ref().map(|letters| {
            // The reason is not known yet.
            let trouble = Unpublishable::RejectedByKafka(Diagnostic::default());
            let letter = letters.build_letter(&self.record_builder, item, trouble);
            (letter, self.record_builder.raw_topic(item))
        });
        self.held = Some(HeldRecord {
            parts,
            ops: Vec::new(),
            is_of_table: false,
            origin,
            is_event: true,
            letter,
            end: resume_point_after(item),
        });
    }

    /// Holds a transaction's BEGIN or END record; `false` if there is none to publish.
    pub(super) fn hold_boundary(
        &mut self,
        boundary: Boundary,
        now_ms: i64,
    ) -> Result<bool, Failure> {
        match self.record_builder.boundary(boundary, now_ms) {
            Ok(Conversion::Record(record, pending)) => {
                self.held = Some(HeldRecord {
                    parts: vec![(record, pending)],
                    ops: Vec::new(),
                    is_of_table: false,
                    origin: Origin {
                        committed_us: Some(boundary.commit.time_us),
                        ..self.internal_origin()
                    },
                    is_event: false,
                    letter: None,
                    end: None,
                });
            }
            Ok(Conversion::Dropped(_)) => {}
            Err(failure) if self.poison.tolerate => report_skipped(&self.sender, &failure),
            Err(failure) => return Err(failure),
        }
        Ok(self.held.is_some())
    }

    /// Makes the next read publish these tombstones, as a chunk. No other record may be held.
    pub(in crate::publish) fn hold_tombstones(&mut self, tombstones: Vec<Record<'static>>) {
        self.held = Some(HeldRecord {
            ops: vec![Op::Tombstone; tombstones.len()],
            is_of_table: true,
            parts: tombstones.into_iter().map(|it| (it, None)).collect(),
            origin: Origin {
                table: TableIndex::CHUNK,
                ..self.internal_origin()
            },
            is_event: false,
            letter: None,
            end: None,
        });
    }

    pub(in crate::publish) fn is_holding_record(&self) -> bool {
        self.held.is_some()
    }

    pub(super) fn held_topic(&self) -> Option<&str> {
        let mut topics = self.held.as_ref()?.parts.iter().map(|part| &*part.0.topic);
        let missing = topics
            .clone()
            .find(|topic| !self.sender.producer.has_found(topic));
        missing.or_else(|| topics.next())
    }

    /// Whether the last event that was read is held, so that no offset may include it.
    pub(super) fn is_holding_event(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.is_event)
    }

    /// Looks up (or creates) the topic that the held record waits for, and enqueues the record.
    /// It may take as long as Kafka is unavailable. If complete transactions would stay uncommitted
    /// meanwhile, it forces their commit instead, and the record is still held afterwards.
    pub(super) async fn resolve_held(
        &mut self,
        events: &mut impl EventSource,
    ) -> Result<(), Failure> {
        self.update_metrics();
        if !self.sender.producer.has_complete_transaction() {
            return events.with_keepalive(self.enqueue_held()).await;
        }
        let can_commit = self.sender.producer.has_only_complete();
        let timeout = if can_commit {
            COMMIT_AFTER
        } else {
            ABORT_AFTER
        };
        let limited = async {
            let enqueued = tokio::time::timeout(timeout, self.enqueue_held()).await;
            enqueued.unwrap_or(Ok(()))
        };
        events.with_keepalive(limited).await?;
        match self.held_topic() {
            None => {}
            Some(_) if can_commit => self.position.is_commit_forced = true,
            Some(topic) => {
                let failure = format!("prepare an event for topic {topic:?}");
                let cause = "still waiting, so the earlier transactions are committed first";
                return Err(Failure::reread(failure, cause));
            }
        }
        Ok(())
    }

    /// Looks up the schema ids and topics of the held records, and reports a slow registry. Cancel-safe.
    async fn prepare_held(&mut self) -> Result<Vec<PreparedTopic>, Failure> {
        let mut topics = Vec::new();
        let Some(held) = &mut self.held else {
            return Ok(topics);
        };
        let sender = &mut self.sender;
        let origin = held.origin;
        for (record, pending) in &mut held.parts {
            let mut prepared = Ok(());
            if let Some(pending) = pending {
                let now_ms = wall_clock_ms();
                let completing =
                    self.resolver
                        .complete(&mut self.record_builder, record, pending, now_ms);
                prepared = wait_for_registry(sender, completing).await;
            }
            let topic = match prepared {
                Ok(()) => sender.prepare(record, origin).await,
                Err(failure) => Err(failure),
            };
            topics.push(topic.map_err(|failure| failure.at(origin).of_event(record.event_id()))?);
            // The first record of each topic is held, so none precedes this.
            let ledger = self.store.topics();
            if held.is_of_table || ledger.key_partitions(&record.topic).is_some() {
                if let Some(earlier) = ledger.other_partitioner(&record.topic)
                    && record.key.is_some()
                {
                    let connector = self.record_builder.connector();
                    return Err(partitioner_failure(connector, &[&*record.topic], earlier));
                }
                sender.producer.follow_ledger(&record.topic, ledger);
            }
        }
        Ok(topics)
    }

    /// Prepares and enqueues the held records. A tolerated poison event is dead-lettered or skipped.
    /// Cancel-safe.
    async fn enqueue_held(&mut self) -> Result<(), Failure> {
        let prepared = self.prepare_held().await;
        let Some(held) = self.held.take() else {
            return Ok(());
        };
        let sender = &mut self.sender;
        let origin = held.origin;
        let records = held.parts.iter().map(|(record, _)| record);
        let outcome =
            prepared.and_then(|topics| sender.enqueue_all(&topics, records, origin, Now::read()));
        let is_enqueued = outcome.is_ok();
        match (outcome, held.letter) {
            (Ok(()), _) => sender.count_operations(held.ops),
            (Err(failure), _) if !self.poison.tolerates(&failure) => return Err(failure),
            (Err(failure), None) => report_skipped(sender, &failure),
            (Err(failure), Some((mut letter, raw_topic))) => {
                letter.reason = failure.diagnostic().without_remedy();
                self.poison.send_dead_letter(
                    sender,
                    &letter,
                    &raw_topic,
                    origin,
                    wall_clock_ms(),
                )?;
            }
        }
        if held.is_event {
            self.finish_event(is_enqueued, held.end)
        } else {
            Ok(())
        }
    }
}

async fn wait_for_registry(
    sender: &mut Sender,
    completing: impl Future<Output = Result<Result<(), Poison>, Failure>>,
) -> Result<(), Failure> {
    let completing = std::pin::pin!(completing);
    let mut completing = std::pin::pin!(sender.producer.keep_sending_during(completing));
    if let Ok(completed) = tokio::time::timeout(SLOW_REGISTRY, &mut completing).await {
        return Ok(completed??);
    }
    sender.telemetry.waits_for_registry(true);
    let completed = completing.await;
    sender.telemetry.waits_for_registry(false);
    Ok(completed??)
}
