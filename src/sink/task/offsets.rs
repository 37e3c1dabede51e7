//! Keeps a task's consumer consistent with the offsets in the database and with the topics.
//!
//! Records carry no topic id, so a batch is applied only within 200 ms of a lookup of the ids.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{debug, info};

use super::Task;
use crate::common::error::{Class, Failure};
use crate::common::log::{CodedMessage, LogCode, warn};
use crate::sink::apply::leftovers;
use crate::sink::apply::read_model::Fenced;
use crate::sink::consume::assignment::Assignment;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::store::{OffsetChanges, StoredOffsets};
use crate::sink::position::{
    Commit, PartitionLog, TopicId, TopicPartition, recreated, resume, search,
};

/// For how long verified topic ids are trusted. Within this time a topic would have to be deleted,
/// created, filled past our offset and found by the consumer.
const TOPIC_ID_LEASE: Duration = Duration::from_millis(200);

impl Task {
    /// Starts the unresolved partitions at their stored offsets.
    pub(super) fn start_unresolved(
        &mut self,
        assignment: &mut Assignment<'_>,
    ) -> Result<(), Failure> {
        let topic_partitions = assignment.unresolved();
        if topic_partitions.is_empty() || !self.resolve_timer.is_due() {
            return Ok(());
        }
        self.report_now(assignment);
        let stored = self.read_offsets()?;
        if !stored.has_started() {
            return self.require_first_start(&stored);
        }
        // The partitions' previous owner may still have run with a dead-letter queue, or with `delta`.
        self.require_settled_blocks(self.read_model()?)?;
        self.block_on(leftovers::apply(
            self.read_model()?.db(),
            &self.context.sink,
        ))?;
        let count = topic_partitions.len();
        let logs = self.ask_kafka(|offset_client| offset_client.logs(topic_partitions));
        let Some(mut logs) = self.none_if_unavailable(logs)? else {
            return Ok(());
        };
        let others = self.replaced_logs_of_other_tasks(&stored, &logs);
        let Some(others) = self.none_if_unavailable(others)? else {
            return Ok(());
        };
        logs.extend(others.clone());
        // The consumer group is up to a second behind, and a restore may have lost just that second.
        for (topic_partition, ours) in &assignment.group.state().checkpoints {
            if let Some(Commit::Checkpointed(committed)) = logs
                .get_mut(topic_partition)
                .and_then(|log| log.commit.as_mut())
                && committed.position.topic_id == ours.position.topic_id
            {
                committed.position.next = committed.position.next.max(ours.position.next);
            }
        }
        let cluster = assignment.group.cluster_id();
        let late_commits = self.context.late_commits.clone();
        for (topic_partition, log) in &mut logs {
            if log.replaces(stored.get(topic_partition)?.as_ref())
                && cluster
                    .as_ref()
                    .is_some_and(|it| late_commits.is_late(it, topic_partition, log))
            {
                log.commit = None;
            }
        }
        if logs.len() - others.len() < count {
            // Partitions without a leader must not slow down the others.
            self.resolve_timer.next = Instant::now() + Duration::from_secs(1);
        }
        if logs.is_empty() || !self.verify_topics(assignment)? {
            return Ok(());
        }
        let sink = Arc::clone(&self.context.sink);
        let mut searches = resume::searches(&stored, &logs, &assignment.suspects)?;
        let scanned = self.context.offset_client.with(&sink, |offset_client| {
            search::defer_hidden(
                &sink,
                &mut searches,
                &mut assignment.deferred,
                &self.context.control.stop,
            )?;
            search::scan(
                &sink,
                offset_client,
                &mut searches,
                &self.context.control.stop,
            )
        });
        if self.none_if_unavailable(scanned)?.is_none() {
            return Ok(());
        }
        if !assignment.deferred.is_empty() {
            logs.retain(|topic_partition, _| !assignment.deferred.contains_key(topic_partition));
            self.resolve_timer.next = Instant::now() + Duration::from_secs(1);
        }
        if logs.is_empty() {
            return Ok(());
        }
        let mut resumptions = self.block_on(resume::decide(
            &sink,
            self.read_model()?,
            &stored,
            &logs,
            searches,
        ))?;
        logs.retain(|topic_partition, _| !others.contains_key(topic_partition));
        resumptions.retain(|topic_partition, _| logs.contains_key(topic_partition));
        if logs.is_empty() || !self.track_growth(assignment, &stored, &logs)? {
            return Ok(());
        }
        let checkpoints = || resume::checkpoints(&resumptions).zip(logs.values());
        // Once the database has a new topic's id, a mirror's offset would pass for a deliberate move.
        let translated = checkpoints().filter(|((topic_partition, _), log)| {
            let row = stored.get(topic_partition).ok().flatten();
            matches!(log.commit, Some(Commit::Moved(..))) && log.replaces(row.as_ref())
        });
        let overwritten = assignment
            .group
            .commit_now(translated.map(|(ours, _)| ours));
        if self.none_if_unavailable(overwritten)?.is_none()
            || !self.block_on(resume::store(
                &sink,
                self.read_model()?,
                &stored,
                &logs,
                &resumptions,
            ))?
        {
            return Ok(());
        }
        if let Some(cluster) = &cluster {
            for (topic_partition, log) in &logs {
                late_commits.record_start(cluster, topic_partition, log.topic_id);
            }
        }
        // Commit the checkpoint to the consumer group before applying anything, so that an
        // operator's offset is adopted only once and the start offset survives a database restore.
        let uncommitted = checkpoints()
            .filter(|((_, ours), log)| {
                !matches!(&log.commit, Some(Commit::Checkpointed(committed))
                if committed.start == ours.start && committed.position.topic_id == ours.position.topic_id)
            });
        let commit_result = assignment
            .group
            .commit_now(uncommitted.map(|(ours, _)| ours));
        let is_caught_up = checkpoints().all(|((_, it), log)| it.position.next >= log.end);
        let activated = commit_result.and_then(|()| assignment.activate(resumptions));
        if self.none_if_unavailable(activated)?.is_some()
            && (is_caught_up || self.backoff.attempts() == 0)
        {
            self.clear_error();
        }
        self.report_now(assignment);
        Ok(())
    }

    /// See [`recreated::other_partitions`]. A sink that skips gaps needs none of them.
    fn replaced_logs_of_other_tasks(
        &self,
        stored: &StoredOffsets,
        logs: &BTreeMap<TopicPartition, PartitionLog>,
    ) -> Result<BTreeMap<TopicPartition, PartitionLog>, Failure> {
        let sink = &self.context.sink;
        let others = recreated::other_partitions(stored, logs);
        if others.is_empty() || sink.skip_gaps {
            return Ok(BTreeMap::new());
        }
        self.ask_kafka(|offset_client| offset_client.logs(others))
    }

    /// Checks that no topic was deleted, recreated or grown since its offsets were stored. Returns
    /// `false`, and suspends all partitions, if one was or Kafka is unavailable. librdkafka
    /// continues in a recreated topic at the old offset, and its records carry no topic id.
    pub(super) fn verify_topics(
        &mut self,
        assignment: &mut Assignment<'_>,
    ) -> Result<bool, Failure> {
        if assignment
            .verified_at
            .is_some_and(|at| at.elapsed() < TOPIC_ID_LEASE)
        {
            return Ok(true);
        }
        let names = assignment.topic_ids.keys().map(String::as_str).collect();
        let topics = self.ask_kafka(|offset_client| offset_client.describe(&names));
        let Some(topics) = self.none_if_unavailable(topics)? else {
            return assignment.suspend().map(|()| false);
        };
        for (topic, id) in &assignment.topic_ids {
            if topics
                .get(topic)
                .is_none_or(|now| !id.matches(TopicId(now.id)))
            {
                info!(
                    topic,
                    "the topic was deleted or replaced; rejoining the consumer group"
                );
                assignment.group.state().needs_replacement = true;
                return assignment.suspend().map(|()| false);
            }
        }
        let watched = assignment.partition_counts.len();
        assignment.partition_counts.retain(|topic, count| {
            topics
                .get(topic)
                .is_none_or(|now| now.leaders.len() <= *count)
        });
        if assignment.partition_counts.len() < watched {
            // The partitions store the growth when they start again.
            return assignment.suspend().map(|()| false);
        }
        assignment.verified_at = Some(Instant::now());
        Ok(true)
    }

    pub(super) fn ask_kafka<T>(
        &self,
        lookup: impl FnOnce(&OffsetClient) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.context.offset_client.with(&self.context.sink, lookup)
    }

    /// Turns a retriable Kafka failure, as in an outage or rebalance, into `None`. The consumer
    /// already logs it, and it does not count towards `errors.max.retries`.
    pub(super) fn none_if_unavailable<T>(
        &mut self,
        result: Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        match result.map_err(|failure| self.context.credentials.kafka.reclassify(failure)) {
            Err(failure) if failure.class() == Class::Retriable => {
                debug!("{failure}");
                let error = CodedMessage::from(&failure);
                self.progress.get().error = Some(error);
                self.resolve_timer.next = Instant::now() + self.resolve_timer.period;
                self.context.refresh();
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Stores offsets that have advanced only past transaction markers or aborted records.
    pub(super) fn store_skipped_offsets(
        &mut self,
        assignment: &mut Assignment<'_>,
    ) -> Result<(), Failure> {
        let skipped = assignment.skipped_offsets()?;
        if skipped.is_empty() {
            return Ok(());
        }
        let mut changes = OffsetChanges::default();
        for (topic_partition, from, history, next) in &skipped {
            changes.advance(topic_partition, *from, *next, history);
        }
        self.store(&changes)?;
        for (topic_partition, _, history, next) in &skipped {
            assignment.record_advance(topic_partition, *next, history);
        }
        Ok(())
    }

    /// Commits new checkpoints to the consumer group. Those that it has lost are committed
    /// synchronously, which is the only way to learn the cause.
    pub(super) fn commit(&mut self, assignment: &Assignment<'_>) {
        assignment.group.commit();
        let lost = std::mem::take(&mut self.progress.get().must_commit);
        if lost.is_empty() {
            return;
        }
        let checkpoints = assignment
            .checkpoints()
            .filter(|(topic_partition, _)| lost.contains(*topic_partition));
        match assignment.group.commit_now(checkpoints) {
            Ok(()) => {
                self.is_commit_failing = false;
                info!("committed offsets again that the consumer group lacked");
            }
            Err(failure) if std::mem::replace(&mut self.is_commit_failing, true) => {
                debug!("{failure}")
            }
            Err(failure) => warn!(
                LogCode::ConsumerCommitFailed,
                error = %failure,
                "offset commit failed and will be retried"
            ),
        }
    }

    /// Writes offset changes to the database. Fails with [`Fenced`] if the stored offsets are not
    /// the expected ones.
    pub(super) fn store(&self, changes: &OffsetChanges) -> Result<(), Failure> {
        let stored = self.block_on(self.read_model()?.store(changes))?;
        stored.then_some(()).ok_or_else(Fenced::failure)
    }

    /// Detects changes that no record would reveal: a database restore, a recreated topic, or a
    /// repaired aggregate.
    pub(super) fn run_periodic_checks(
        &mut self,
        assignment: &mut Assignment<'_>,
    ) -> Result<(), Failure> {
        self.reconnect_if_closed()?;
        if std::mem::take(&mut self.progress.get().must_verify) {
            self.verify_topics(assignment)?;
        }
        let read_at = Instant::now();
        let stored = Arc::new(self.block_on(StoredOffsets::read(
            self.read_model()?.db(),
            &self.context.sink,
        ))?);
        self.progress.get().stored = Some((read_at, Arc::clone(&stored)));
        if assignment.checkpoints().next().is_none() {
            if assignment.unresolved().is_empty() && assignment.group.recent_error().is_none() {
                self.clear_error();
            }
            return Ok(());
        }
        if !resume::is_stored(&stored, assignment.checkpoints())? {
            return Err(Fenced::failure());
        }
        self.finish_merges(assignment, &stored)?;
        self.release_repaired(assignment)
    }

    /// Reconnects if the idle database connection was closed, for example by a failover.
    pub(super) fn reconnect_if_closed(&mut self) -> Result<(), Failure> {
        if self.runtime.block_on(self.read_model()?.is_closed()) {
            self.read_model = None;
            self.connect()?;
        }
        Ok(())
    }
}
