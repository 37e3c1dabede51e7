//! Holds back a task's records while a topic whose keys have moved is merged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::info;

use super::{Interval, Task};
use crate::common::error::Failure;
use crate::sink::apply::foreign_keys::{Violation, token};
use crate::sink::consume::assignment::{Assignment, PartitionHead};
use crate::sink::consume::event::wrapping_of;
use crate::sink::growth::backlog::TopicBacklog;
use crate::sink::growth::window::Window;
use crate::sink::growth::{self, GrownTopic, Growth};
use crate::sink::position::store::{OffsetChanges, StoredOffsets};
use crate::sink::position::{PartitionLog, TopicId, TopicPartition};

/// Between two scans, each of which opens its own connections.
const MIN_SCAN_PAUSE: Duration = Duration::from_millis(500);

/// No further scan begins in a step after this time. A task with many new topics would otherwise not poll for so
/// long that it leaves its consumer group.
const SCAN_TIME_PER_STEP: Duration = Duration::from_secs(1);

/// A window that holds records back is replaced after this many pauses, even if it is not used up. A partition may
/// be blocked, and another task's window may order records differently if their timestamps do not ascend.
const PAUSES_PER_WINDOW: u32 = 10;

/// How often a waiting task reads the offsets of the other tasks.
const OFFSETS_INTERVAL: Duration = Duration::from_millis(100);

/// The timestamp that a waiting partition announces, so that it never counts as the oldest violation.
const NO_VIOLATION_MS: i64 = i64::MAX;

/// A task's part in the merge of one topic.
pub(super) struct Merge {
    topic: GrownTopic,
    /// `None` holds every record back.
    window: Option<Window>,
    /// The next scan finds what was written while the task was stopped or paused.
    follows_downtime: bool,
    /// Every scan so far has found a large backlog.
    is_late: bool,
    /// When the last scan ended, and the pause that follows it.
    last_scan: Option<(Instant, Duration)>,
    offsets_timer: Interval,
}

impl Merge {
    fn new(topic: GrownTopic, follows_downtime: bool) -> Self {
        Self {
            topic,
            window: None,
            follows_downtime,
            is_late: true,
            last_scan: None,
            offsets_timer: Interval::new(OFFSETS_INTERVAL),
        }
    }

    fn needs_scan(&self, heads: &[PartitionHead]) -> bool {
        let Some((ended_at, pause)) = self.last_scan else {
            return true;
        };
        if ended_at.elapsed() < pause {
            return false;
        }
        let Some(window) = &self.window else {
            return true;
        };
        let mut is_held = false;
        let mut is_past_window = false;
        let mut has_work = false;
        for head in heads {
            let number = head.topic_partition.1;
            if head.buffered.unwrap_or(head.position.next) < window.limit(number) {
                has_work = true;
            } else if let Some(offset) = head.buffered {
                is_held = true;
                is_past_window |= !window.is_waiting(number, offset);
            }
        }
        (is_past_window && !has_work)
            || (is_held && ended_at.elapsed() >= pause * PAUSES_PER_WINDOW)
    }
}

fn is_waiting(window: &Window, head: &PartitionHead) -> bool {
    head.buffered
        .is_some_and(|offset| window.is_waiting(head.topic_partition.1, offset))
}

fn log_merge(topic: &GrownTopic) {
    if topic.has_grown() {
        info!(
            topic = topic.name,
            partitions = topic.partitions,
            "the topic has gained partitions; merging them by timestamp"
        );
    } else if topic.is_first_backlog {
        info!(
            topic = topic.name,
            "the topic is new to the sink; merging the backlog of its partitions by timestamp"
        );
    } else {
        info!(
            topic = topic.name,
            "key.converter has changed; merging the topic's partitions by timestamp"
        );
    }
}

impl Task {
    /// Stores the growth of the topics whose partitions are about to start, and takes part in their merges. Returns
    /// `false` if another task has written since `stored` was read.
    pub(super) fn track_growth(
        &mut self,
        assignment: &mut Assignment<'_>,
        stored: &StoredOffsets,
        logs: &BTreeMap<TopicPartition, PartitionLog>,
    ) -> Result<bool, Failure> {
        let key_wrapping = wrapping_of(&self.context.sink.converters.key);
        for (name, log) in growth::by_topic(logs) {
            let mut pending = None;
            let mut growth = Growth::current(stored, name, log, key_wrapping, growth::now_ms());
            // Several tasks would wait for each other, also in the many topics that have never grown.
            if growth.is_none() && self.context.sink.tasks == 1 {
                growth = Growth::of_first_backlog(stored, name, logs)?;
            }
            if let Some(growth) = growth {
                pending = growth.pending(name, log.topic_id);
                if let Some(changes) = growth.changes(stored, name, log.topic_id) {
                    if !self.block_on(self.read_model()?.store(&changes))? {
                        return Ok(false);
                    }
                    if let Some(topic) = &pending {
                        log_merge(topic);
                    }
                }
            }
            assignment
                .partition_counts
                .insert(name.to_owned(), log.partitions);
            let Some(topic) = pending else {
                self.leave_merge(assignment, name);
                continue;
            };
            match self.merges.get_mut(name) {
                // The offsets may have moved back.
                Some(merge) if merge.topic == topic => merge.window = None,
                _ => {
                    let merge = Merge::new(topic, self.is_starting);
                    self.merges.insert(name.to_owned(), merge);
                }
            }
        }
        Ok(true)
    }

    fn leave_merge(&mut self, assignment: &mut Assignment<'_>, topic: &str) {
        if self.merges.remove(topic).is_some() {
            for head in assignment.heads(topic) {
                assignment.set_limit(&head.topic_partition, None);
            }
        }
    }

    /// Sets how far each partition of a merged topic may be applied. It must run between the start of a partition
    /// and its first batch.
    pub(super) fn limit_merged_topics(
        &mut self,
        assignment: &mut Assignment<'_>,
    ) -> Result<(), Failure> {
        if self.is_starting {
            let is_joined = assignment.group.state().is_joined;
            self.is_starting = !is_joined || !assignment.unresolved().is_empty();
        }
        let scans_until = Instant::now() + SCAN_TIME_PER_STEP;
        let mut merges = std::mem::take(&mut self.merges);
        let outcome = merges
            .values_mut()
            .try_for_each(|merge| self.limit_topic(assignment, merge, scans_until));
        self.merges = merges;
        outcome
    }

    fn limit_topic(
        &mut self,
        assignment: &mut Assignment<'_>,
        merge: &mut Merge,
        scans_until: Instant,
    ) -> Result<(), Failure> {
        let heads = assignment.heads(&merge.topic.name);
        if heads.is_empty() {
            return Ok(());
        }
        if let Some(window) = &mut merge.window {
            window.advance(
                heads
                    .iter()
                    .map(|head| (head.topic_partition.1, head.position.next)),
            );
            if heads.iter().any(|head| is_waiting(window, head)) && merge.offsets_timer.is_due() {
                self.follow_other_tasks(&merge.topic, window, &heads)?;
            }
        }
        if Instant::now() < scans_until && merge.needs_scan(&heads) {
            let began = Instant::now();
            let scanned = self.scan_backlog(assignment, merge)?;
            let mut pause = MIN_SCAN_PAUSE;
            if scanned.is_some() {
                pause = pause.max(began.elapsed());
                merge.window = scanned;
            }
            merge.last_scan = Some((Instant::now(), pause));
        }
        for head in &heads {
            let limit = merge
                .window
                .as_ref()
                .map_or(0, |window| window.limit(head.topic_partition.1));
            assignment.set_limit(&head.topic_partition, Some(limit));
        }
        Ok(())
    }

    /// Reads the next window; `None` if Kafka is unavailable. Fails if several tasks share a backlog.
    fn scan_backlog(
        &mut self,
        assignment: &Assignment<'_>,
        merge: &mut Merge,
    ) -> Result<Option<Window>, Failure> {
        self.report_now(assignment);
        let stored = self.read_offsets()?;
        let Some(backlog) = self.look_up_backlog(&stored, &merge.topic)? else {
            return Ok(None);
        };
        let sink = &self.context.sink;
        let may_stop =
            merge.topic.has_grown() && growth::stops_at_backlog(sink.tasks, sink.versions);
        merge.is_late &= backlog.is_large();
        if may_stop && merge.is_late && backlog.has_unread_added_partition() {
            return Err(growth::needs_one_task(&merge.topic));
        }
        let read = backlog.read(sink, &self.context.control.stop);
        let Some(window) = self.none_if_unavailable(read)? else {
            return Ok(None);
        };
        if may_stop && merge.follows_downtime && window.has_moved_keys() {
            return Err(growth::needs_one_task(&merge.topic));
        }
        merge.follows_downtime = false;
        Ok(Some(window))
    }

    fn read_offsets(&mut self) -> Result<StoredOffsets, Failure> {
        self.reconnect_if_closed()?;
        self.block_on(StoredOffsets::read(
            self.read_model()?.db(),
            &self.context.sink,
        ))
    }

    fn look_up_backlog(
        &mut self,
        stored: &StoredOffsets,
        topic: &GrownTopic,
    ) -> Result<Option<TopicBacklog>, Failure> {
        let backlog = self
            .context
            .offset_client
            .with(&self.context.sink, |client| {
                TopicBacklog::look_up(client, stored, topic)
            });
        self.none_if_unavailable(backlog)
    }

    /// Releases the records whose predecessors another task has applied.
    ///
    /// A record that violates a foreign key is rejected only once every other partition is done or blocked. A
    /// partition that may be waiting for such a record therefore announces itself as blocked too.
    fn follow_other_tasks(
        &mut self,
        topic: &GrownTopic,
        window: &mut Window,
        heads: &[PartitionHead],
    ) -> Result<(), Failure> {
        let stored = self.read_offsets()?;
        let mut offsets = Vec::new();
        let mut has_violation = false;
        for number in (0..).take(topic.partitions) {
            offsets.push((number, topic.stored_offset(&stored, number)?));
            has_violation |= stored
                .violation(&(topic.name.clone(), number))
                .is_some_and(|violation| violation.time_ms != NO_VIOLATION_MS);
        }
        window.advance(offsets);
        if !has_violation {
            return Ok(());
        }
        let mut changes = OffsetChanges::default();
        for head in heads.iter().filter(|head| is_waiting(window, head)) {
            let violation = Violation {
                time_ms: NO_VIOLATION_MS,
                has_successors: true,
                progress: head.position.next.unsigned_abs(),
                attempt: token(),
            };
            changes.announce(&head.topic_partition, head.position, &violation);
        }
        self.store(&changes)
    }

    /// Ends the merges that are done, and follows what another task or a restore has stored.
    pub(super) fn finish_merges(
        &mut self,
        assignment: &mut Assignment<'_>,
        stored: &StoredOffsets,
    ) -> Result<(), Failure> {
        let topics: BTreeMap<String, TopicId> = assignment
            .checkpoints()
            .map(|((name, _), checkpoint)| (name.clone(), checkpoint.position.topic_id))
            .collect();
        for (name, id) in topics {
            let growth = Growth::stored(stored, &name, id);
            let pending = growth.as_ref().and_then(|growth| growth.pending(&name, id));
            let ours = self.merges.get(&name).map(|merge| merge.topic.clone());
            if pending != ours {
                let stored_count = growth.map(|growth| growth.partitions);
                if pending.is_some() || stored_count != ours.map(|topic| topic.partitions) {
                    return assignment.suspend();
                }
                info!(
                    topic = name,
                    "the merge of the topic's partitions has ended"
                );
                self.leave_merge(assignment, &name);
            } else if let (Some(mut growth), Some(topic)) = (growth, pending)
                && growth.is_known_to_producers(growth::now_ms())
                && let Some(backlog) = self.look_up_backlog(stored, &topic)?
            {
                growth.advance(&backlog);
                if let Some(changes) = growth.changes(stored, &name, id) {
                    // A conflict means that another task was first.
                    self.block_on(self.read_model()?.store(&changes))?;
                }
            }
        }
        Ok(())
    }
}
