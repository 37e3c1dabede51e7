//! Holds back a task's records while a topic whose keys have moved is merged.
//!
//! Several tasks would merge a backlog slowly, so a sink with `tasks.max` above 1 and without `apply.versions` stops if
//! a topic has grown since the sink first read it, and either a key has unapplied records in two partitions at a start
//! or after a pause, or the backlog has stayed large and an added partition is still unread. Several tasks merge a
//! first backlog only without `apply.versions`, and only while a key in its oldest records is not where Kafka's default
//! partitioner would put it now.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::info;

use super::Task;
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::config::Versions;
use crate::sink::apply::foreign_keys::{Violation, token};
use crate::sink::consume::assignment::{Assignment, PartitionHead};
use crate::sink::consume::event::wrapping_of;
use crate::sink::growth::backlog::{self, SCAN_RECORDS, TopicBacklog, TopicLogs};
use crate::sink::growth::window::Window;
use crate::sink::growth::{self, GrownTopic, Growth, MergeCause};
use crate::sink::position::store::{OffsetChanges, StoredOffsets};
use crate::sink::position::{PartitionLog, TopicId, TopicPartition};

/// Between two scans, each of which opens its own connections.
const MIN_SCAN_PAUSE: Duration = Duration::from_millis(500);

/// A window that holds records back is replaced after this many pauses, even if it is not used up. A partition may
/// be blocked, and another task's window may order records differently if their timestamps do not ascend.
const PAUSES_PER_WINDOW: u32 = 10;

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
    /// The last scan has failed, which may have been the fault of another topic in it.
    is_scanned_alone: bool,
}

impl Merge {
    fn new(topic: GrownTopic, follows_downtime: bool) -> Self {
        Self {
            topic,
            window: None,
            follows_downtime,
            is_late: true,
            last_scan: None,
            is_scanned_alone: false,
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
    match topic.cause {
        MergeCause::AddedPartitions => info!(
            topic = topic.name,
            partitions = topic.partitions,
            "the topic has gained partitions; merging them by timestamp"
        ),
        MergeCause::FirstBacklog => info!(
            topic = topic.name,
            "the topic is new to the sink; merging the backlog of its partitions by timestamp"
        ),
        MergeCause::KeyFormat => info!(
            topic = topic.name,
            "key.converter has changed; merging the topic's partitions by timestamp"
        ),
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
        let sink = &self.context.sink;
        let key_wrapping = wrapping_of(&sink.converters.key);
        let mut changes = OffsetChanges::default();
        let mut begun = Vec::new();
        let mut topics = Vec::new();
        for (name, log) in growth::by_topic(logs) {
            let mut growth = Growth::current(stored, name, log, key_wrapping, wall_clock_ms());
            // Versions order the events too, and need no task to wait for another.
            if growth.is_none() && (sink.tasks == 1 || sink.versions == Versions::None) {
                growth = Growth::of_first_backlog(stored, name, logs)?;
            }
            let pending = growth
                .as_ref()
                .and_then(|growth| growth.pending(name, log.topic_id));
            if growth.is_some_and(|growth| growth.add_to(&mut changes, stored, name, log.topic_id))
            {
                begun.extend(pending.clone());
            }
            topics.push((name, log, pending));
        }
        if !begun.is_empty() && !self.block_on(self.read_model()?.store(&changes))? {
            return Ok(false);
        }
        begun.iter().for_each(log_merge);
        for (name, log, pending) in topics {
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
        let mut merges = std::mem::take(&mut self.merges);
        let outcome = self.update_windows(assignment, &mut merges);
        self.merges = merges;
        for (name, merge) in &self.merges {
            for head in assignment.heads(name) {
                let limit = merge
                    .window
                    .as_ref()
                    .map_or(0, |window| window.limit(head.topic_partition.1));
                assignment.set_limit(&head.topic_partition, Some(limit));
            }
        }
        outcome
    }

    fn update_windows(
        &mut self,
        assignment: &Assignment<'_>,
        merges: &mut BTreeMap<String, Merge>,
    ) -> Result<(), Failure> {
        let mut stored = None;
        let mut due = Vec::new();
        for merge in merges.values_mut() {
            let heads = assignment.heads(&merge.topic.name);
            if let Some(window) = &mut merge.window {
                window.advance(
                    heads
                        .iter()
                        .map(|head| (head.topic_partition.1, head.position.next)),
                );
                if heads.iter().any(|head| is_waiting(window, head)) {
                    if stored.is_none() && self.merge_timer.is_due() {
                        stored = Some(self.read_offsets()?);
                    }
                    if let Some(stored) = &stored {
                        self.follow_other_tasks(stored, &merge.topic, window, &heads)?;
                    }
                }
            }
            if !heads.is_empty() && merge.needs_scan(&heads) {
                due.push(merge);
            }
        }
        if due.is_empty() {
            return Ok(());
        }
        self.report_now(assignment);
        self.scan_backlogs(due)
    }

    /// Reads the next windows of as many topics as fit into one scan. The others follow in later steps, so that the
    /// task keeps polling. Fails if several tasks share a backlog.
    fn scan_backlogs(&mut self, mut due: Vec<&mut Merge>) -> Result<(), Failure> {
        let began = Instant::now();
        due.sort_by_key(|merge| merge.last_scan);
        let stored = self.read_offsets()?;
        let topics: Vec<&GrownTopic> = due.iter().map(|merge| &merge.topic).collect();
        let found = self.look_up_backlogs(&stored, &topics)?;
        let mut room = SCAN_RECORDS;
        let mut merges = Vec::new();
        let mut backlogs = Vec::new();
        for (merge, backlog) in due.into_iter().zip(found) {
            let Some(backlog) = backlog else {
                merge.last_scan = Some((Instant::now(), MIN_SCAN_PAUSE));
                continue;
            };
            merge.is_late &= backlog.is_large();
            if self.may_stop(merge) && merge.is_late && backlog.has_unread_added_partition() {
                return Err(growth::needs_one_task(&merge.topic));
            }
            let size = if merge.is_scanned_alone {
                SCAN_RECORDS
            } else {
                backlog.size().clamp(1, SCAN_RECORDS)
            };
            if size <= room {
                room -= size;
                merges.push(merge);
                backlogs.push(backlog);
            }
        }
        if backlogs.is_empty() {
            return Ok(());
        }
        let read = backlog::read(&backlogs, &self.context.sink, &self.context.control.stop);
        let Some(windows) = self.none_if_unavailable(read)? else {
            for merge in merges {
                merge.is_scanned_alone = true;
                merge.last_scan = Some((Instant::now(), MIN_SCAN_PAUSE));
            }
            return Ok(());
        };
        for (merge, window) in merges.into_iter().zip(windows) {
            if self.may_stop(merge) && merge.follows_downtime && window.has_moved_keys() {
                return Err(growth::needs_one_task(&merge.topic));
            }
            merge.window = Some(window);
            merge.follows_downtime = false;
            merge.is_scanned_alone = false;
            merge.last_scan = Some((Instant::now(), MIN_SCAN_PAUSE.max(began.elapsed())));
        }
        Ok(())
    }

    fn may_stop(&self, merge: &Merge) -> bool {
        let sink = &self.context.sink;
        merge.topic.cause == MergeCause::AddedPartitions
            && growth::stops_at_backlog(sink.tasks, sink.versions)
    }

    pub(super) fn read_offsets(&mut self) -> Result<StoredOffsets, Failure> {
        self.reconnect_if_closed()?;
        self.block_on(StoredOffsets::read(
            self.read_model()?.db(),
            &self.context.sink,
        ))
    }

    /// The backlog of each topic; `None` if it is unavailable.
    fn look_up_backlogs(
        &mut self,
        stored: &StoredOffsets,
        topics: &[&GrownTopic],
    ) -> Result<Vec<Option<TopicBacklog>>, Failure> {
        let logs = self.ask_kafka(|client| TopicLogs::look_up(client, topics));
        let logs = self.none_if_unavailable(logs)?;
        topics
            .iter()
            .map(|topic| match &logs {
                Some(logs) => self.none_if_unavailable(logs.backlog(stored, topic)),
                None => Ok(None),
            })
            .collect()
    }

    /// Releases the records whose predecessors another task has applied.
    ///
    /// A record that violates a foreign key is rejected only once every other partition is done or blocked. A
    /// partition that may be waiting for such a record therefore announces itself as blocked too.
    fn follow_other_tasks(
        &self,
        stored: &StoredOffsets,
        topic: &GrownTopic,
        window: &mut Window,
        heads: &[PartitionHead],
    ) -> Result<(), Failure> {
        let mut offsets = Vec::new();
        let mut has_violation = false;
        for topic_partition in topic.topic_partitions() {
            let number = topic_partition.1;
            offsets.push((number, topic.stored_offset(stored, number)?));
            has_violation |= stored
                .violation(&topic_partition)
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
        let mut ending = Vec::new();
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
            } else if let (Some(growth), Some(topic)) = (growth, pending)
                && growth.is_known_to_producers(wall_clock_ms())
            {
                ending.push((growth, topic));
            }
        }
        if ending.is_empty() {
            return Ok(());
        }
        let topics: Vec<&GrownTopic> = ending.iter().map(|(_, topic)| topic).collect();
        let backlogs = self.look_up_backlogs(stored, &topics)?;
        let mut changes = OffsetChanges::default();
        let mut has_changed = false;
        for ((mut growth, topic), backlog) in ending.into_iter().zip(backlogs) {
            let Some(backlog) = backlog else { continue };
            growth.advance(&backlog);
            has_changed |= growth.add_to(&mut changes, stored, &topic.name, topic.id);
        }
        if has_changed {
            // A conflict means that another task was first.
            self.block_on(self.read_model()?.store(&changes))?;
        }
        Ok(())
    }
}
