//! Keeps each key's records in order after a topic has gained partitions.
//!
//! Keys then move, also between the old partitions, at a time that each producer chooses. While a *merge* is
//! pending, a task therefore reads ahead in all partitions of the topic, and applies a record only once the
//! earlier records of its key are applied. That reads every record twice, so it is done only where keys may
//! have moved. Nothing shows whether a topic has grown before the sink first read it, so that backlog is merged too.
//!
//! Quotes or an envelope move keys too, because producers hash a key's bytes. A `key.converter` that removes another
//! wrapping therefore counts as a growth by no partitions.
//!
//! This file has what the database stores, `backlog` reads ahead, and `window` orders what was read.
//!
//! Unlike a merge inside the consumer, a rule on the database's offsets also covers several tasks, crashes, poison
//! events and empty partitions.
//!
//! Kafka records neither when a topic grew nor when a key moved, so an older event can still be applied last if:
//!
//! - A producer moves its keys after the merge has ended, or before the sink has noticed the growth.
//! - Several tasks first read a grown topic whose oldest records have no moved key. They do not merge.
//! - A recreated topic grows before its count is stored, or Kafka fails over to a mirror during a merge.
//! - The source's key format changes during a backlog while `key.converter` stays, or the converter changes when none
//!   is stored, as at a first start or after a reset.
//! - A key's timestamps do not ascend, or an event follows a much later timestamp in its partition. Equal timestamps
//!   are ordered as if the producer used Kafka's default partitioner.

pub(super) mod backlog;
pub(super) mod window;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::event_id::Wrapping;
use crate::common::log::LogCode;
use crate::common::record::wall_clock_ms;
use crate::config::{SinkConnector, Versions};
use crate::kafka::numbered;
use crate::postgres::Transactional;
use crate::sink::consume::event::wrapping_of;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::store::{OffsetChanges, StoredOffsets};
use crate::sink::position::{PartitionLog, TopicId, TopicPartition};
use backlog::{TopicBacklog, TopicLogs};
use window::Window;

/// For how long a producer may use the old partition count. Kafka's clients refresh it every five minutes.
const PRODUCER_DELAY_MS: i64 = 6 * 60 * 1000;

/// The last growth of a topic. It is stored with the offsets, so that a restore brings an unfinished merge back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Growth {
    pub(super) partitions: usize,
    /// `None` once the merge has ended.
    merge: Option<PendingMerge>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PendingMerge {
    /// The partition count before the first growth that this merge covers.
    old_partitions: usize,
    /// When every producer has the new count, in milliseconds since the Unix epoch.
    until_ms: i64,
    /// The end offset of each partition after that time. The merge ends when all are reached.
    ends: Option<Vec<i64>>,
    /// See [`MergeCause::FirstBacklog`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    first_backlog: bool,
}

/// Why a topic's keys may have moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeCause {
    AddedPartitions,
    /// The topic may have grown before the sink first read it, from an unknown count.
    FirstBacklog,
    KeyFormat,
}

/// A topic whose merge is pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GrownTopic {
    pub(super) name: String,
    pub(super) id: TopicId,
    pub(super) old_partitions: usize,
    pub(super) partitions: usize,
    pub(super) cause: MergeCause,
}

impl GrownTopic {
    pub(super) fn topic_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        numbered(&self.name, self.partitions)
    }

    /// The offset before which the database has applied a partition's records.
    pub(super) fn stored_offset(
        &self,
        stored: &StoredOffsets,
        number: i32,
    ) -> Result<i64, Failure> {
        Ok(match stored.get(&(self.name.clone(), number))? {
            Some(row) if row.position.topic_id.matches(self.id) => row.position.next,
            _ => 0,
        })
    }
}

impl Growth {
    pub(super) fn stored(stored: &StoredOffsets, topic: &str, id: TopicId) -> Option<Self> {
        serde_json::from_str(stored.growth(topic, id)?).ok()
    }

    /// The topic's last growth, which is a new one if `log` has more partitions than the database knows of, or if
    /// the topic was last read with another `key_wrapping`.
    pub(super) fn current(
        stored: &StoredOffsets,
        topic: &str,
        log: &PartitionLog,
        key_wrapping: Wrapping,
        now_ms: i64,
    ) -> Option<Self> {
        let last = Self::stored(stored, topic, log.topic_id);
        let known = match &last {
            Some(growth) => growth.partitions,
            None => stored.first_partition_count(topic, log)?,
        };
        let is_reformatted =
            known > 1 && stored.has_other_key_format(topic, log.topic_id, key_wrapping);
        if log.partitions <= known && !is_reformatted {
            return last;
        }
        let unfinished = last.and_then(|growth| growth.merge);
        Some(Self {
            partitions: log.partitions.max(known),
            merge: Some(PendingMerge {
                old_partitions: unfinished.map_or(known, |merge| merge.old_partitions),
                until_ms: now_ms + PRODUCER_DELAY_MS,
                ends: None,
                first_backlog: false,
            }),
        })
    }

    /// The merge of the records that the sink finds when it first reads a topic, if two partitions may have some.
    /// `logs` are those of the partitions that are about to start.
    pub(super) fn of_first_backlog(
        stored: &StoredOffsets,
        topic: &str,
        logs: &BTreeMap<TopicPartition, PartitionLog>,
    ) -> Result<Option<Self>, Failure> {
        let mut partitions = 0;
        let mut empty = 0;
        let mut has_unread = false;
        for (topic_partition, log) in logs.iter().filter(|((name, _), _)| name == topic) {
            partitions = log.partitions;
            if log.first < log.end {
                has_unread |= stored.get(topic_partition)?.is_none();
            } else {
                empty += 1;
            }
        }
        if !has_unread || partitions < empty + 2 {
            return Ok(None);
        }
        Ok(Some(Self {
            partitions,
            merge: Some(PendingMerge {
                old_partitions: partitions,
                // Waiting for producers would delay the first minutes' events of every new sink.
                until_ms: 0,
                ends: None,
                first_backlog: true,
            }),
        }))
    }

    /// Adds the write that stores this growth. Returns `false` if `stored` has it already.
    pub(super) fn add_to(
        &self,
        changes: &mut OffsetChanges,
        stored: &StoredOffsets,
        topic: &str,
        id: TopicId,
    ) -> bool {
        let is_new = Self::stored(stored, topic, id).as_ref() != Some(self);
        if is_new {
            changes.set_growth(stored, topic, id, serde_json::json!(self).to_string());
        }
        is_new
    }

    pub(super) fn pending(&self, topic: &str, id: TopicId) -> Option<GrownTopic> {
        let merge = self.merge.as_ref()?;
        let cause = if self.partitions > merge.old_partitions {
            MergeCause::AddedPartitions
        } else if merge.first_backlog {
            MergeCause::FirstBacklog
        } else {
            MergeCause::KeyFormat
        };
        Some(GrownTopic {
            name: topic.to_owned(),
            id,
            old_partitions: merge.old_partitions,
            partitions: self.partitions,
            cause,
        })
    }

    /// Whether no producer uses the old partition count any longer.
    pub(super) fn is_known_to_producers(&self, now_ms: i64) -> bool {
        self.merge
            .as_ref()
            .is_none_or(|merge| now_ms >= merge.until_ms)
    }

    /// Fixes the offsets at which the merge ends, and ends it if they are reached. `backlog` must have been looked
    /// up after [`Growth::is_known_to_producers`].
    pub(super) fn advance(&mut self, backlog: &TopicBacklog) {
        let Some(merge) = &mut self.merge else { return };
        let ends = merge.ends.get_or_insert_with(|| backlog.ends());
        if backlog.has_reached(ends) {
            self.merge = None;
        }
    }
}

/// The log of one partition of each topic, which has the topic's id and partition count.
pub(super) fn by_topic(
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> BTreeMap<&str, &PartitionLog> {
    logs.iter()
        .map(|((topic, _), log)| (topic.as_str(), log))
        .collect()
}

/// Whether a sink with this `tasks.max` stops at a backlog. Other processes do not count: a cluster runs the sink in
/// every worker, so no setting could end that stop.
pub(super) fn stops_at_backlog(tasks: usize, versions: Versions) -> bool {
    tasks > 1 && versions == Versions::None
}

/// Stops a sink with several tasks, which would merge a backlog slowly, by waiting for each other's commits.
pub(super) fn needs_one_task(topic: &GrownTopic) -> Failure {
    Failure::config(format!(
        "topic {:?} has gained partitions while the sink has a backlog",
        topic.name
    ))
    .detail(format!(
        "It has grown from {} to {} partitions, so a key's events can be in two of them. One task merges that \
         backlog by its timestamps, but the sink has several tasks.",
        topic.old_partitions, topic.partitions
    ))
    .step(Step::temporary_setting(
        "Run the sink with one task until it has caught up",
        "tasks.max",
        "1",
    ))
    .coded(LogCode::SinkPartitionsAdded)
}

/// Fails if a start would stop with [`needs_one_task`].
pub(super) async fn check_tasks(
    sink: &SinkConnector,
    db: &Transactional,
    cancel: CancellationToken,
) -> Result<(), Failure> {
    if !stops_at_backlog(sink.tasks, sink.versions) {
        return Ok(());
    }
    let stored = StoredOffsets::read(db, sink).await?;
    OffsetClient::new(sink)?
        .run_once(sink, move |client, sink| {
            let key_wrapping = wrapping_of(&sink.converters.key);
            for (name, log) in by_topic(&client.all_logs(sink)?) {
                let Some(topic) =
                    Growth::current(&stored, name, log, key_wrapping, wall_clock_ms())
                        .and_then(|growth| growth.pending(name, log.topic_id))
                        .filter(|topic| topic.cause == MergeCause::AddedPartitions)
                else {
                    continue;
                };
                let backlog = TopicLogs::look_up(client, &[&topic])?.backlog(&stored, &topic)?;
                if (backlog.is_large() && backlog.has_unread_added_partition())
                    || backlog::read(&[backlog], sink, &cancel)?
                        .iter()
                        .any(Window::has_moved_keys)
                {
                    return Err(needs_one_task(&topic));
                }
            }
            Ok(())
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::recorded;

    const ID: TopicId = TopicId(0xa);

    /// The old and the new partition count of the pending merge. `ID` in the rows stands for the topic's id.
    /// The sink's converter removes quotes.
    fn pending(rows: &[(&str, &str)], partitions: usize) -> Option<(usize, usize)> {
        let id = ID.to_string();
        let stored: StoredOffsets = rows
            .iter()
            .map(|(key, value)| (key.replace("ID", &id), value.replace("ID", &id)))
            .collect();
        let log = PartitionLog {
            topic_id: ID,
            partitions,
            first: 0,
            end: 0,
            commit: None,
        };
        let topic = Growth::current(&stored, "t", &log, Wrapping::Json, 0)?.pending("t", ID)?;
        Some((topic.old_partitions, topic.partitions))
    }

    #[test]
    fn only_more_partitions_than_the_database_knows_of_are_a_growth() {
        assert_eq!(pending(&[], 12), None, "no stored count");
        let counted = [("t:ID:partitions", "2")];
        assert_eq!(pending(&counted, 2), None);
        assert_eq!(pending(&counted, 3), Some((2, 3)));
        let uncounted = [("t:1", "ID 7"), ("t:1:start", "0 false")];
        assert_eq!(pending(&uncounted, 2), None);
        assert_eq!(pending(&uncounted, 3), Some((2, 3)));
        let recreated = [("t:1", "b 7"), ("t:1:start", "0 false")];
        assert_eq!(pending(&recreated, 3), None);
    }

    #[test]
    fn a_first_backlog_is_merged_if_two_partitions_may_have_records() {
        let read = [("t:0", "ID 7"), ("t:0:start", "0 false")];
        let replaced = [("t:0", "b 7"), ("t:0:start", "0 false")];
        for (case, rows, partitions, ends, expected) in [
            ("a first start", &[][..], 3, &[5, 0, 5][..], true),
            ("an empty topic", &[], 3, &[0, 0, 0], false),
            ("one partition with records", &[], 3, &[0, 5, 0], false),
            ("one partition", &[], 1, &[5], false),
            ("another process has the others", &[], 3, &[5], true),
            ("a later start", &read, 3, &[9], false),
            ("a mirror", &replaced, 3, &[9], false),
        ] {
            let stored: StoredOffsets = rows
                .iter()
                .map(|(key, value)| (key.to_string(), value.replace("ID", &ID.to_string())))
                .collect();
            let logs = (0..).zip(ends).map(|(number, &end)| {
                let log = PartitionLog {
                    topic_id: ID,
                    partitions,
                    first: 0,
                    end,
                    commit: None,
                };
                (("t".to_owned(), number), log)
            });
            let growth = Growth::of_first_backlog(&stored, "t", &logs.collect()).unwrap();
            assert_eq!(growth.is_some(), expected, "{case}");
        }
    }

    #[test]
    fn only_another_stored_key_format_begins_a_merge_without_a_growth() {
        let counted = ("t:ID:partitions", "2");
        let plain = ("t:ID:keys", "plain");
        assert_eq!(pending(&[counted], 2), None, "an upgrade");
        assert_eq!(pending(&[counted, ("t:ID:keys", "json")], 2), None);
        assert_eq!(pending(&[counted, plain], 2), Some((2, 2)));
        assert_eq!(
            pending(&[counted, ("t:ID:keys", "envelope")], 2),
            Some((2, 2))
        );
        assert_eq!(
            pending(&[counted, plain], 1),
            Some((2, 2)),
            "outdated metadata"
        );
        assert_eq!(
            pending(&[("t:ID:partitions", "1"), plain], 1),
            None,
            "no key can move"
        );
    }

    #[test]
    fn another_key_format_neither_hides_nor_repeats_a_growth() {
        let plain = ("t:ID:keys", "plain");
        assert_eq!(pending(&[("t:ID:partitions", "2"), plain], 3), Some((2, 3)));
        let merging = r#"{"partitions":3,"merge":{"old_partitions":2,"until_ms":5,"ends":null}}"#;
        assert_eq!(pending(&[("t:ID:growth", merging), plain], 3), Some((2, 3)));
        let merged = r#"{"partitions":3,"merge":null}"#;
        assert_eq!(pending(&[("t:ID:growth", merged), plain], 3), Some((3, 3)));
    }

    #[test]
    fn the_advised_setting_alone_ends_the_stop() {
        assert!(stops_at_backlog(2, Versions::None));
        assert!(!stops_at_backlog(1, Versions::None));
        assert!(!stops_at_backlog(2, Versions::Snapshot));
    }

    #[test]
    fn a_second_growth_extends_an_unfinished_merge() {
        let merging =
            r#"{"partitions":3,"merge":{"old_partitions":2,"until_ms":5,"ends":[1,2,3]}}"#;
        let merging = [("t:ID:partitions", "2"), ("t:ID:growth", merging)];
        assert_eq!(pending(&merging, 3), Some((2, 3)));
        assert_eq!(pending(&merging, 2), Some((2, 3)), "outdated metadata");
        assert_eq!(pending(&merging, 4), Some((2, 4)));
        let merged = r#"{"partitions":3,"merge":null}"#;
        let merged = [("t:ID:partitions", "2"), ("t:ID:growth", merged)];
        assert_eq!(pending(&merged, 3), None);
        assert_eq!(pending(&merged, 4), Some((3, 4)));
    }

    #[test]
    fn the_growth_and_the_key_format_of_every_release_are_read_whole() {
        for deployment in recorded::deployments("sink-rows.json") {
            let topic = format!("{}.loan", deployment["name"].as_str().unwrap());
            for (sink, wrapping, is_pending) in [
                ("merging", Wrapping::None, true),
                ("merged", Wrapping::Json, false),
            ] {
                let rows = recorded::sink_rows(&deployment, sink);
                let (key, text) = rows.iter().find(|row| row.0.ends_with(":growth")).unwrap();
                let id = TopicId(u128::from_str_radix(key.split(':').nth(1).unwrap(), 16).unwrap());
                let stored: StoredOffsets = rows.iter().cloned().collect();
                let growth = Growth::stored(&stored, &topic, id).unwrap();
                recorded::assert_has_all(&serde_json::to_string(&growth).unwrap(), text);
                assert_eq!(growth.merge.is_some(), is_pending);
                assert!(!stored.has_other_key_format(&topic, id, wrapping));
                assert!(stored.has_other_key_format(&topic, id, Wrapping::JsonWithSchema));
            }
        }
    }
}
