//! Keeps a task's consumer in step with the offsets in the database and with the topics.

use std::time::{Duration, Instant};

use tracing::{debug, info, warn};

use super::Task;
use crate::error::{Class, Failure};
use crate::sink::assignment::Assignment;
use crate::sink::position::{Commit, TopicId};
use crate::sink::read_model::Fenced;
use crate::sink::resume;
use crate::sink::store::{Changes, Stored};

/// For how long verified topic ids are trusted. Within this time a topic would have to be deleted,
/// created, filled past our offset and found by the consumer.
const TOPIC_ID_LEASE: Duration = Duration::from_millis(200);

impl Task {
    /// Starts the unresolved partitions at their stored offsets.
    pub(super) fn resolve(&mut self, assignment: &mut Assignment<'_>) -> Result<(), Failure> {
        let places = assignment.unresolved();
        if places.is_empty() || !self.resolving.is_due() {
            return Ok(());
        }
        self.report_now(assignment);
        self.reconnect_if_closed()?;
        let stored = self.block_on(Stored::read(self.read_model()?.db(), &self.context.sink))?;
        let count = places.len();
        let logs = self
            .context
            .survey
            .with(&self.context.sink, |survey| survey.logs(places));
        let Some(mut logs) = self.unless_unavailable(logs)? else {
            return Ok(());
        };
        // The consumer group is up to a second behind, and a restore may have lost just that second.
        for (place, ours) in &assignment.group.notes().checkpoints {
            if let Some(Commit::Marked(mark)) =
                logs.get_mut(place).and_then(|log| log.commit.as_mut())
                && mark.position.topic_id == ours.position.topic_id
            {
                mark.position.next = mark.position.next.max(ours.position.next);
            }
        }
        if logs.len() < count {
            // Partitions without a leader must not slow down the others.
            self.resolving.next = Instant::now() + Duration::from_secs(1);
        }
        if logs.is_empty() || !self.verify_topics(assignment)? {
            return Ok(());
        }
        let adopted = resume::adopt(&self.context.sink, self.read_model()?, &stored, &logs);
        let Some(checkpoints) = self.block_on(adopted)? else {
            return Ok(());
        };
        // The mark comes before the first effect: a move is adopted once, and a restore finds the start.
        let unmarked = checkpoints
            .iter()
            .zip(logs.values())
            .filter(|((_, ours), log)| {
                !matches!(&log.commit, Some(Commit::Marked(mark))
                if mark.start == ours.start && mark.position.topic_id == ours.position.topic_id)
            });
        let marked = assignment.group.commit_now(unmarked.map(|(ours, _)| ours));
        let is_caught_up = checkpoints
            .values()
            .zip(logs.values())
            .all(|(it, log)| it.position.next >= log.end);
        let activated = marked.and_then(|()| assignment.activate(checkpoints));
        if self.unless_unavailable(activated)?.is_some()
            && (is_caught_up || self.backoff.attempts() == 0)
        {
            self.recovered();
        }
        self.report_now(assignment);
        Ok(())
    }

    /// Whether the fetched records belong to the topics that the offsets are stored for. librdkafka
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
        let topics = self
            .context
            .survey
            .with(&self.context.sink, |survey| survey.describe(&names));
        let Some(topics) = self.unless_unavailable(topics)? else {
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
                assignment.group.notes().is_spent = true;
                return assignment.suspend().map(|()| false);
            }
        }
        assignment.verified_at = Some(Instant::now());
        Ok(true)
    }

    /// `None` while Kafka is unavailable or rebalancing. The consumer logs that, and it is not an attempt
    /// that `errors.max.retries` counts.
    fn unless_unavailable<T>(&mut self, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result.map_err(|failure| self.context.access.kafka.judge(failure)) {
            Err(failure) if failure.class() == Class::Retriable => {
                debug!("{failure}");
                self.progress.get().error = Some(failure.to_string());
                self.resolving.next = Instant::now() + self.resolving.period;
                self.context.refresh();
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Stores offsets that have advanced without a record.
    pub(super) fn store_skipped(&mut self, assignment: &mut Assignment<'_>) -> Result<(), Failure> {
        let skipped = assignment.skipped();
        if skipped.is_empty() {
            return Ok(());
        }
        let mut changes = Changes::default();
        for (place, from, next) in &skipped {
            changes.advance(place, *from, *next);
        }
        self.store(&changes)?;
        for (place, _, next) in &skipped {
            assignment.advanced(place, *next);
        }
        Ok(())
    }

    /// After an unclean leader election, goes back to where the new leader's log diverges.
    pub(super) fn rewind_truncated(&self, assignment: &Assignment<'_>) -> Result<(), Failure> {
        let Some((fetched, offset)) = assignment.group.truncation() else {
            return Ok(());
        };
        let mut changes = Changes::default();
        // The error names no partition. For others in the same range, the inbox skips the duplicates.
        for (place, checkpoint) in assignment.checkpoints() {
            if (offset + 1..=fetched).contains(&checkpoint.position.next) {
                warn!(
                    topic = place.0,
                    partition = place.1,
                    offset,
                    "Kafka truncated a log; rewinding"
                );
                changes.advance(place, checkpoint.position, offset);
            }
        }
        self.store(&changes)
    }

    pub(super) fn store(&self, changes: &Changes) -> Result<(), Failure> {
        let stored = self.block_on(self.read_model()?.store(changes))?;
        stored.then_some(()).ok_or_else(Fenced::failure)
    }

    /// Notices what no record would bring to light: a restore, a replaced topic, a repaired aggregate.
    pub(super) fn audit(&mut self, assignment: &mut Assignment<'_>) -> Result<(), Failure> {
        self.reconnect_if_closed()?;
        if std::mem::take(&mut self.progress.get().must_verify) {
            self.verify_topics(assignment)?;
        }
        if assignment.checkpoints().next().is_none() {
            if assignment.unresolved().is_empty() && assignment.group.recent_error().is_none() {
                self.recovered();
            }
            return Ok(());
        }
        let is_stored = resume::is_stored(
            &self.context.sink,
            self.read_model()?,
            assignment.checkpoints(),
        );
        if !self.block_on(is_stored)? {
            return Err(Fenced::failure());
        }
        self.release_repaired(assignment)
    }

    /// An idle connection may have ended with a failover.
    fn reconnect_if_closed(&mut self) -> Result<(), Failure> {
        if self.runtime.block_on(self.read_model()?.has_ended()) {
            self.read_model = None;
            self.connect()?;
        }
        Ok(())
    }
}
