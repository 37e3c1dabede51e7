//! Follows the topics that rows need, and notices a log that has lost records which were read before.
//!
//! The rows of such a log are compared again. A verified row is then missing if it is within the topic's retention,
//! or on a compacted topic, if its key has no record as new. The possible loss is cleared if every verified event
//! is found or missing, or if the log is a complete copy, which has the last records that were read at other
//! offsets. Otherwise the remaining rows are listed as `log_lost`. A restart then clears the cause, and moves the
//! beginning of the verified period past them.
//!
//! What retention has deleted is noted beforehand, since a copy starts at offset 0. If `retention.bytes` deletes
//! records and the topic is replaced before a run has seen that, their rows count as missing.
//!
//! Beyond its read positions, the offset has the ids of 32 further topics, which show a replacement but no
//! truncation. After a restart, any other topic is watched only from its next event on.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::absence::LogFacts;
use super::anchor::checksum;
use super::recent::RecentRecords;
use super::row_class::RunStart;
use crate::common::error::Failure;
use crate::common::xid::{FullXid, XidTime};
use crate::kafka::{
    Anchors, PartitionCursor, ScanStart, TopicChange, TopicCursor, TopicSettings, short_topic_id,
};
use crate::offset::{FollowedTopic, LogHistory, ReadPartition, VerifiedPosition};
use crate::verify::outbox::topics::{Topics, content_fingerprint, event_id, record_fingerprint};

/// Reads the new records of the topics that outbox rows are routed to, and notices a topic that has lost
/// records.
pub(super) struct Follower {
    logs: BTreeMap<String, Log>,
    pub(super) recent: RecentRecords,
    /// How many times a Kafka topic was found to have lost records by truncation or replacement.
    pub(super) losses: u32,
}

#[derive(Default)]
struct Log {
    /// A short form of Kafka's topic id; 0 while the topic does not exist.
    id: u32,
    /// The read position in each partition; empty while the topic does not exist.
    partitions: Vec<ReadPartition>,
    history: LogHistory,
    compacted_until_ms: Option<i64>,
    /// The topic is read from near its end, because a separate search covers its earlier records.
    skips_to_end: bool,
    is_unreadable: bool,
    /// The topic has had records, but its read positions did not fit into the stored offset.
    lacks_position: bool,
    /// The log start offset of each partition of the topic.
    starts: Vec<i64>,
    /// The topic's configuration; `None` unless the topic exists and may be read.
    settings: Option<TopicSettings>,
    /// Set if the topic has lost records: the checksum of the last record that was read from each partition
    /// before.
    lost_anchors: Option<Vec<u64>>,
}

impl Log {
    fn exists(&self) -> bool {
        !self.partitions.is_empty()
    }

    fn ends(&self) -> Vec<i64> {
        self.partitions
            .iter()
            .map(|partition| partition.end)
            .collect()
    }

    /// Until when the topic may have been compacted. Without the `DescribeConfigs` ACL, every topic may still
    /// be.
    fn may_be_compacted_until_ms(&self) -> Option<i64> {
        match self.settings.map(|settings| settings.is_compacted()) {
            Some(Some(true) | None) => Some(i64::MAX),
            _ => self.compacted_until_ms,
        }
    }

    /// Resets the read positions of a topic that was truncated or replaced, and now has the topic
    /// id `id`. Returns whether the topic had records to lose.
    fn start_over(&mut self, id: u32) -> bool {
        let had_records =
            self.lacks_position || self.ends().iter().sum::<i64>() > self.history.log_starts;
        if had_records {
            let anchors = self
                .partitions
                .iter()
                .filter_map(|partition| partition.anchor);
            let lost = self.lost_anchors.get_or_insert_default();
            lost.extend(anchors.map(|anchor| anchor.digest));
        }
        self.history.forget_ends();
        if id != self.id {
            self.history.log_starts = 0;
        }
        self.skips_to_end = had_records;
        self.id = id;
        self.partitions.clear();
        self.starts.clear();
        had_records
    }
}

impl Follower {
    pub(super) fn new(position: &VerifiedPosition, recent: RecentRecords) -> Self {
        let mut logs = BTreeMap::new();
        for (name, topic) in &position.topics {
            let mut log = Log {
                id: topic.id,
                partitions: topic.partitions.clone().unwrap_or_default(),
                history: topic.history.clone(),
                compacted_until_ms: topic.compacted_until_ms,
                lacks_position: topic.partitions.is_none(),
                ..Log::default()
            };
            if !log.lacks_position {
                let ends = log.ends();
                log.history.recall_ends(ends);
            }
            logs.insert(name.clone(), log);
        }
        Self {
            logs,
            recent,
            losses: 0,
        }
    }

    /// Reads the new records of all topics that verification follows, up to their end offsets.
    pub(super) async fn follow(
        &mut self,
        topics: &mut Topics,
        anchors: Anchors,
    ) -> Result<(), Failure> {
        let names = Vec::from_iter(self.logs.keys().cloned());
        let logs = self.logs.iter();
        let expected = logs.filter(|(_, log)| log.exists() || log.lacks_position);
        let expected = expected.map(|(name, _)| name.clone()).collect();
        let losses = self.losses;
        self.look_up(topics, &names, expected).await?;
        let recent = std::mem::take(&mut self.recent);
        let (recent, truncated) = self.read(topics, &names, anchors, recent).await?;
        for name in &truncated {
            if let Some(log) = self.logs.get_mut(name) {
                self.losses += u32::from(log.start_over(log.id));
            }
        }
        self.read(topics, &truncated, anchors, RecentRecords::default())
            .await?;
        if self.losses == losses {
            self.recent = recent;
        }
        Ok(())
    }

    /// Starts following these topics at their ends. Their existing records are not remembered, and have to be
    /// searched for.
    pub(super) async fn adopt(
        &mut self,
        topics: &mut Topics,
        names: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let is_unknown = |name: &&String| {
            let log = self.logs.get(*name);
            log.is_none_or(|log| !log.exists() && !log.is_unreadable)
        };
        let names = Vec::from_iter(names.iter().filter(is_unknown).cloned());
        self.look_up(topics, &names, names.clone()).await?;
        for (_, log) in self
            .logs
            .iter_mut()
            .filter(|(name, _)| names.contains(name))
        {
            log.skips_to_end = true;
        }
        let reading = self.read(
            topics,
            &names,
            Anchors::OfGrownLogs,
            RecentRecords::default(),
        );
        reading.await.map(drop)
    }

    /// Reads the ids and settings of topics. It waits briefly for `expected` ones that a broker calls unknown.
    async fn look_up(
        &mut self,
        topics: &mut Topics,
        names: &[String],
        expected: Vec<String>,
    ) -> Result<(), Failure> {
        if names.is_empty() {
            return Ok(());
        }
        let ids = loop {
            let names = names.to_vec();
            let ids = topics.blocking(move |reader, _| reader.ids_of_readable_topics(&names));
            let ids = ids.await?;
            let unknown = expected.iter().filter(|name| !ids.contains_key(*name));
            if !topics.wait_for_any(unknown.cloned().collect()).await? {
                break ids;
            }
        };
        let existing = ids.iter().filter(|(_, id)| id.is_some());
        let mut settings = topics
            .settings(existing.map(|(name, _)| name.clone()).collect())
            .await?;
        for name in names {
            let log = self.logs.entry(name.clone()).or_default();
            log.is_unreadable = ids.get(name) == Some(&None);
            log.settings = settings.remove(name);
            let id = ids.get(name).copied().flatten().map(short_topic_id);
            if log.lacks_position && id == Some(log.id) {
                log.skips_to_end = true;
            } else if !log.is_unreadable && (id != Some(log.id) || !log.exists()) {
                self.losses += u32::from(log.start_over(id.unwrap_or(0)));
            }
            log.lacks_position = false;
        }
        Ok(())
    }

    /// Adds the new records of these topics to `recent`. Also returns the topics that were truncated.
    async fn read(
        &mut self,
        topics: &Topics,
        names: &[String],
        anchors: Anchors,
        mut recent: RecentRecords,
    ) -> Result<(RecentRecords, Vec<String>), Failure> {
        let mut cursors = Vec::new();
        for name in names {
            if let Some(log) = self.logs.get(name).filter(|log| log.settings.is_some()) {
                let known = log
                    .partitions
                    .iter()
                    .map(|known| PartitionCursor::at(known.end, known.anchor));
                let cursor = TopicCursor {
                    partitions: (0..).zip(known).collect(),
                    skips_to_end: log.skips_to_end,
                    may_be_compacted: log.may_be_compacted_until_ms().is_some(),
                    ..TopicCursor::default()
                };
                cursors.push((name.clone(), cursor));
            }
        }
        if cursors.is_empty() {
            return Ok((recent, Vec::new()));
        }
        let id_header = topics.id_header.clone();
        let compares_content = topics.compares_content;
        let reading = topics.blocking(move |reader, cancel| {
            reader.read_on(
                &mut cursors
                    .iter_mut()
                    .map(|(name, cursor)| (name.as_str(), cursor))
                    .collect(),
                anchors,
                cancel,
                &|record| checksum(record, &id_header),
                &mut |record| {
                    let Some(id) = event_id(record, &id_header) else {
                        return;
                    };
                    if compares_content && let Some(content) = content_fingerprint(record, &id) {
                        recent.add(content);
                    }
                    recent.add(record_fingerprint(record, &id));
                },
            )?;
            Ok((cursors, recent))
        });
        let (cursors, recent) = reading.await?;
        let mut truncated = Vec::new();
        for (name, cursor) in cursors {
            match self.logs.get_mut(&name) {
                Some(log) if cursor.change < TopicChange::Truncated => {
                    log.partitions.clear();
                    log.starts.clear();
                    for PartitionCursor { read, anchor, .. } in cursor.partitions.into_values() {
                        let end = read.end;
                        log.partitions.push(ReadPartition { end, anchor });
                        log.starts.push(read.start);
                    }
                    log.skips_to_end = false;
                }
                _ => truncated.push(name),
            }
        }
        Ok((recent, truncated))
    }

    /// Looks up the log start offsets again. Call this after searching the topics, because
    /// retention may have deleted records during the search.
    pub(super) async fn list_starts(
        &mut self,
        topics: &Topics,
        names: Vec<String>,
    ) -> Result<(), Failure> {
        for one in topics.partitions(names).await? {
            let log = self.logs.get_mut(&one.topic);
            if let Some(start) = log.and_then(|log| log.starts.get_mut(one.partition as usize)) {
                *start = one.log_start;
            }
        }
        Ok(())
    }

    /// Records, for each topic whose log start offsets have advanced, up to which transaction and
    /// time retention may have deleted records. `xmax` must have been read after the log start
    /// offsets.
    pub(super) async fn note_retention(
        &mut self,
        topics: &Topics,
        start: &RunStart,
        xmax: FullXid,
    ) -> Result<(), Failure> {
        let has_moved = |log: &Log| log.starts.iter().sum::<i64>() > log.history.log_starts;
        let mut partitions = Vec::new();
        for (name, log) in self.logs.iter().filter(|(_, log)| has_moved(log)) {
            let numbers = (0..).zip(&log.starts).filter(|(_, start)| **start > 0);
            partitions.extend(numbers.map(|(number, _)| (name.clone(), number)));
        }
        if partitions.is_empty() {
            return Ok(());
        }
        let asked = partitions.clone();
        let first = topics.blocking(move |reader, _| reader.first_timestamps(&asked));
        let first = first.await?;
        for (name, log) in self.logs.iter_mut().filter(|(_, log)| has_moved(log)) {
            let own = partitions.iter().filter(|(topic, _)| topic == name);
            let first_ms = own.map(|partition| {
                first.get(partition).map_or(start.now.time_ms, |ms| {
                    ms.saturating_add(topics.clock_lag_ms)
                })
            });
            // The producer's end offsets also reach back to before the topic was followed.
            let checkpoints = start.horizon.checkpoints.iter().filter_map(|checkpoint| {
                let topic = checkpoint.topics.get(name).filter(|it| it.id == log.id)?;
                Some((checkpoint.at.xid, &topic.ends[..]))
            });
            let until_ms = first_ms.max().unwrap_or(0);
            log.history
                .note_deleted(&log.starts, checkpoints, xmax, until_ms);
        }
        Ok(())
    }

    /// Which records retention or compaction may have removed from the topic `name`; `None` if the topic
    /// cannot be read.
    pub(super) fn facts(&self, name: &str, topics: &Topics, now_ms: i64) -> Option<LogFacts> {
        let log = self.logs.get(name).filter(|log| !log.is_unreadable)?;
        let settings = log.settings.unwrap_or_default();
        // The retention of the log that is gone decides what it had.
        let expiry_ms = log.history.expiry_ms.or(settings.expiry_ms());
        Some(LogFacts {
            complete_from: log.history.complete_from,
            deleted_until_ms: log.history.deleted_until_ms,
            expired_ms: expiry_ms.map(|ms| now_ms.saturating_sub(ms)),
            compacted_until_ms: log.may_be_compacted_until_ms(),
            tombstones_expired_ms: settings.tombstones_expired_ms(now_ms),
            has_records_without_id: topics.has_records_without_id(name),
        })
    }

    pub(super) fn settings(&self, name: &str) -> Option<TopicSettings> {
        self.logs.get(name)?.settings
    }

    /// The topics that exist and can be read.
    pub(super) fn existing(&self) -> impl Iterator<Item = &String> {
        self.names_where(|log| log.settings.is_some())
    }

    /// The readable topics whose settings are unknown, as without the `DescribeConfigs` ACL.
    pub(super) fn undescribed(&self) -> impl Iterator<Item = &String> {
        self.names_where(|log| {
            log.settings
                .is_some_and(|settings| settings.cleanup_policy.is_none())
        })
    }

    pub(super) fn unreadable(&self) -> impl Iterator<Item = &String> {
        self.names_where(|log| log.is_unreadable)
    }

    pub(super) fn lost(&self) -> impl Iterator<Item = &String> {
        self.names_where(|log| log.lost_anchors.is_some())
    }

    fn names_where(&self, is_wanted: fn(&Log) -> bool) -> impl Iterator<Item = &String> {
        let logs = self.logs.iter().filter(move |(_, log)| is_wanted(log));
        logs.map(|(name, _)| name)
    }

    /// Whether each of these replaced topics has the last records that were read from its predecessor, as a
    /// complete copy does.
    pub(super) async fn are_copies(
        &self,
        topics: &Topics,
        names: Vec<String>,
    ) -> Result<bool, Failure> {
        let mut anchors = HashSet::new();
        for name in &names {
            let lost = self
                .logs
                .get(name)
                .and_then(|log| log.lost_anchors.as_ref());
            match lost.filter(|lost| !lost.is_empty()) {
                Some(lost) => anchors.extend(lost.iter().copied()),
                None => return Ok(false),
            }
        }
        let id_header = topics.id_header.clone();
        let search = topics.blocking(move |reader, cancel| {
            reader.scan(&names, &ScanStart::Earliest, cancel, |record| {
                anchors.remove(&checksum(record, &id_header));
            })?;
            Ok(anchors.is_empty())
        });
        search.await
    }

    /// Copies into `position` the read offsets and retention history of each topic to which
    /// existing outbox rows are routed. `needed` has the newest transaction of this run's rows for
    /// each topic, and `now.xid` must have been read after the topics.
    pub(super) fn store(
        &self,
        position: &mut VerifiedPosition,
        needed: &BTreeMap<String, FullXid>,
        oldest_row: Option<FullXid>,
        now: XidTime,
    ) {
        position.topics.clear();
        for (name, log) in &self.logs {
            let mut history = log.history.clone();
            // All rows of a lost log have just been read.
            let earlier = log.lost_anchors.is_none().then_some(history.needed_by);
            let needed_by = needed.get(name).copied().max(earlier);
            let Some(needed_by) =
                needed_by.filter(|xid| oldest_row.is_some_and(|oldest| *xid >= oldest))
            else {
                continue;
            };
            history.needed_by = needed_by;
            let mut compacted_until_ms = log.compacted_until_ms;
            if let Some(settings) = log.settings {
                history.add_ends(now.xid, log.ends(), position.below);
                history.expiry_ms = settings.expiry_ms();
                // A topic does not show that it was compacted once its `cleanup.policy` has changed.
                compacted_until_ms = match settings.is_compacted() {
                    Some(true) => Some(i64::MAX),
                    _ => compacted_until_ms.map(|ms| ms.min(now.time_ms)),
                };
            }
            let topic = FollowedTopic {
                id: log.id,
                partitions: Some(log.partitions.clone()),
                history,
                compacted_until_ms,
            };
            position.topics.insert(name.clone(), topic);
        }
    }
}
