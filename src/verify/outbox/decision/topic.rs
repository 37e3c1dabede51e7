//! What a topic shows about an absent record: whether something may have removed it, and whether its
//! key has a later one.
//!
//! On a compacted topic, a row is published only if it provably follows its key's last record from
//! any producer. The stream is in commit order, so a row above the horizon that Kafka never had
//! follows every streamed record. See `order` for what two rows show.
//!
//! A log that starts at offset 0 may be a copy without the expired records, so it proves a loss
//! only within retention.
//!
//! Telling a loss from `records_deleted` takes an older record in the partition, or the end offsets that the
//! horizon has for up to 16 topics and 100 partitions. With `table.field.event.timestamp`, only the end offsets
//! count. An expired event stays missing if it belongs to a gap.

use std::cmp::Ordering;

use super::order::{Precedence, agreed};
use super::{Absence, TableRules};
use crate::common::xid::XidTime;
use crate::offset::Checkpoint;
use crate::verify::outbox::rows::{RoutedRecord, TableRow, compare};
use crate::verify::outbox::state::AbsenceReason;

/// What a comparison knows about a Kafka topic. The default is a topic that does not exist.
#[derive(Debug, Clone, Default)]
pub(crate) struct Topic {
    pub(crate) partitions: Vec<Partition>,
    /// The topic's retention and cleanup policy are unknown, for lack of the `DescribeConfigs` ACL.
    pub(crate) is_unreadable: bool,
    /// Kafka records up to this timestamp are older than their topic's `retention.ms`.
    pub(crate) expired_ms: Option<i64>,
    /// Tombstones up to this timestamp are older than `delete.retention.ms`.
    pub(crate) tombstones_expired_ms: i64,
    pub(crate) may_be_compacted: bool,
    /// The topic may have been compacted until this time.
    pub(crate) compacted_until_ms: Option<i64>,
    /// The topic does not exist, and `topic.creation.*` or the broker's default would make it compacted.
    pub(crate) will_be_compacted: bool,
    pub(crate) max_record_bytes: Option<usize>,
    /// A column sets the records' timestamps, so they do not say when a record was written.
    pub(crate) has_column_timestamps: bool,
    /// The topic has records without an event id, so another producer, such as a polling relay, has written
    /// to it.
    pub(crate) has_records_without_id: bool,
    /// The topic was deleted, recreated, copied or truncated since the connector last wrote to it.
    pub(crate) is_replaced: bool,
    /// The topic is known to have lost records, which explains a key without a record better than an expired
    /// tombstone does.
    pub(crate) has_lost_records: bool,
    /// The end offsets of the topic's partitions at earlier points, oldest first. Empty if the topic was
    /// replaced.
    pub(crate) earlier_ends: Vec<(XidTime, Vec<i64>)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Partition {
    pub(crate) log_start: i64,
    pub(crate) end: i64,
    /// The timestamp of the partition's first record.
    pub(crate) first_ms: Option<i64>,
}

/// The last record of a key in a partition, from any producer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastRecord {
    pub(crate) partition: usize,
    pub(crate) offset: i64,
    pub(crate) timestamp_ms: Option<i64>,
    /// The latest timestamp among the partition's records, up to the key's last one, that directly
    /// follow an unused offset. Compaction may have removed a record at such an offset.
    pub(crate) after_hole_ms: Option<i64>,
    /// The outbox row of the record, if that row exists.
    pub(crate) row: Option<TableRow>,
}

impl Topic {
    /// Loads the earlier end offsets of topic `name` from `checkpoints`, or marks the topic as
    /// replaced if they contradict its current state. `id` is 0 if Kafka reports no topic id.
    pub(crate) fn recall(&mut self, name: &str, id: u32, checkpoints: &[Checkpoint]) {
        self.is_replaced = self.partitions.is_empty() && checkpoints.is_empty();
        for checkpoint in checkpoints {
            let Some(known) = checkpoint.topics.get(name) else {
                continue;
            };
            let mut pairs = known.ends.iter().zip(&self.partitions);
            self.is_replaced |= known.id != id
                || known.ends.len() > self.partitions.len()
                || pairs.any(|(end, now)| now.end < *end);
            self.earlier_ends.push((checkpoint.at, known.ends.clone()));
        }
        if self.is_replaced {
            self.earlier_ends.clear();
        }
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.may_be_compacted && !self.is_unreadable
    }

    pub(super) fn keeps_last_record(&self) -> bool {
        self.may_be_compacted || self.will_be_compacted
    }

    pub(super) fn is_too_large(&self, record: &RoutedRecord) -> bool {
        self.max_record_bytes
            .is_some_and(|limit| record.size > limit)
    }
}

impl Absence<'_> {
    /// Why retention or `DeleteRecords` may have removed the record.
    pub(super) fn removal(&self) -> Option<AbsenceReason> {
        match (self.topic.is_unreadable, self.is_within_retention()) {
            (true, _) | (_, true) if self.is_log_complete() => None,
            _ if self.record_ms().is_none() => Some(AbsenceReason::Undated),
            (true, _) => Some(AbsenceReason::RetentionUnreadable),
            (_, true) => Some(AbsenceReason::RecordsDeleted),
            (_, false) => Some(AbsenceReason::Expired),
        }
    }

    /// Whether the topic has lost its first records, and the row's record may have been among them.
    pub(super) fn may_precede_log_start(&self) -> bool {
        self.topic.partitions.iter().any(|one| one.log_start > 0) && !self.is_log_complete()
    }

    /// Whether publishing the row cannot cause a duplicate.
    pub(super) fn was_never_in_topic(&self) -> bool {
        !self.topic.is_replaced && self.is_log_complete()
    }

    /// Whether compaction may have removed the row's record because of a later tombstone, which has
    /// since expired.
    pub(super) fn tombstone_may_have_expired(&self) -> bool {
        self.topic.may_be_compacted
            && !self.topic.has_lost_records
            && self.last_records().is_empty()
            // An undated record may be as old as the epoch.
            && self.record_ms().unwrap_or(0) <= self.topic.tombstones_expired_ms
            && !self.follows_offset()
    }

    /// Whether the topic is not compacted, but may have been when it had the record.
    pub(super) fn may_precede_end_of_compaction(&self) -> bool {
        let until_ms = self.topic.compacted_until_ms;
        !self.topic.may_be_compacted && until_ms.is_some() && self.committed_from_ms <= until_ms
    }

    /// Whether compaction may have removed the row's record in favour of a later record of its key.
    /// Always true for a compacted topic, even one with consecutive offsets, because copying a
    /// topic renumbers its records. Any other topic must have a gap in its offsets where the record
    /// could have been.
    pub(super) fn may_be_compacted_away(&self) -> bool {
        self.topic.is_compacted()
            || self
                .last_records()
                .iter()
                .any(|last| self.may_be_in_hole(last))
    }

    /// `Greater` if the row provably follows all records of its key, `Less` if it precedes one.
    pub(super) fn key_order(&self, tables: &[TableRules]) -> Ordering {
        let lasts = self.last_records().iter();
        let order = lasts.map(|last| self.compare_with(last, tables)).min();
        order.unwrap_or(Ordering::Greater)
    }

    /// Whether publishing the row could put it after a newer event of its key. `order` is [`Self::key_order`]. Without
    /// proof, that takes a hint: the row's record may have expired, or the row seems older than that of the last record.
    pub(super) fn may_reorder(&self, order: Ordering) -> bool {
        if order.is_ne() {
            return order.is_lt();
        }
        self.may_precede_log_start()
            || self
                .last_records()
                .iter()
                .filter_map(|last| last.row)
                .filter(|other| other.table == self.row.table)
                .any(|other| self.table.seems_later(&other.order, &self.row.order))
    }

    /// Whether this row's version column is lower than that of a row which produced its key's last
    /// record in a partition.
    pub(super) fn has_lower_version(&self) -> bool {
        let mut rows = self.last_records().iter().filter_map(|last| last.row);
        rows.any(|other| {
            other.table == self.row.table
                && compare(self.row.order.version, other.order.version).is_lt()
        })
    }

    /// Whether the row's event is earlier (`Less`) or later (`Greater`) than `last`, a Kafka record
    /// with the same key; `Equal` without proof.
    fn compare_with(&self, last: &LastRecord, tables: &[TableRules]) -> Ordering {
        let written_ms = last
            .timestamp_ms
            .filter(|_| !self.topic.has_column_timestamps);
        let is_below_end = |ends: &[i64]| ends.get(last.partition) > Some(&last.offset);
        // A record can be written long after its commit, so only its row shows that it is the later event.
        let follows_record = (written_ms.is_some() && written_ms < self.committed_from_ms)
            || self.earlier_ends().is_some_and(is_below_end)
            || (last.row.is_some() && self.follows_streamed(last));
        let by_record = follows_record.cmp(&false);
        let Some(other) = &last.row else {
            return by_record;
        };
        let rows = Precedence::of(tables, &self.row.in_table(), other);
        // A repair, not the stream, may have published a row that follows the offset.
        let was_streamed = self
            .table
            .gap
            .last_delivered_ms
            .is_some_and(|ms| tables[other.table].committed_from_ms(&other.order) <= Some(ms));
        rows.by_commit.then(match rows.by_dates.then(by_record) {
            Ordering::Greater if was_streamed && self.follows_streamed(last) => Ordering::Greater,
            // Versions alone leave no row out, and raise no alarm.
            Ordering::Equal if rows.by_versions.is_lt() || !self.rules.is_recovery => {
                Ordering::Equal
            }
            by_time => agreed(by_time, rows.by_versions),
        })
    }

    /// Whether the stream never reached the row. The stream delivers in commit order, so the row then follows
    /// the streamed record `last`.
    fn follows_streamed(&self, last: &LastRecord) -> bool {
        let was_not_reached = (self.evidence.is_exactly_once && self.follows_offset())
            || (self.was_never_in_topic() && !self.may_be_in_hole(last));
        self.is_above_horizon() && !self.table.gap.is_late && was_not_reached
    }

    fn may_be_in_hole(&self, last: &LastRecord) -> bool {
        let is_late_enough =
            |ms| self.topic.has_column_timestamps || Some(ms) >= self.committed_from_ms;
        self.topic.may_be_compacted && last.after_hole_ms.is_some_and(is_late_enough)
    }

    fn last_records(&self) -> &[LastRecord] {
        let key = self.row.record().and_then(|record| record.key);
        key.and_then(|key| self.evidence.last_records.get(&key))
            .map_or(&[], Vec::as_slice)
    }

    /// The earliest timestamp that the row's Kafka record can have, which decides whether retention
    /// may have deleted the record.
    fn record_ms(&self) -> Option<i64> {
        let by_column = self
            .row
            .record()
            .and_then(|record| record.column_timestamp_ms);
        by_column
            .filter(|_| self.topic.has_column_timestamps)
            .or(self.committed_from_ms)
    }

    fn is_within_retention(&self) -> bool {
        let expired_ms = self.topic.expired_ms;
        !self.topic.is_unreadable && (expired_ms.is_none() || self.record_ms() > expired_ms)
    }

    /// The newest stored end offsets of the topic's partitions from before the row's commit. The
    /// row's record cannot precede them.
    fn earlier_ends(&self) -> Option<&[i64]> {
        let mut checkpoints = self.topic.earlier_ends.iter();
        let (_, ends) = checkpoints.rfind(|(at, _)| self.follows(*at))?;
        Some(ends)
    }

    fn starts_earlier(&self, partition: &Partition) -> bool {
        let first_ms = partition
            .first_ms
            .filter(|_| !self.topic.has_column_timestamps);
        first_ms.is_some() && first_ms < self.committed_from_ms
    }

    /// Whether each partition to which the row may be routed still starts before the row's commit,
    /// so that retention cannot have deleted the row's record.
    fn is_log_complete(&self) -> bool {
        let partitions = &self.topic.partitions;
        let ends = self.earlier_ends();
        let is_complete = |index: usize| {
            let partition = &partitions[index];
            // The copy of a topic starts at 0 too, but without the records that had expired.
            (partition.log_start == 0 && self.is_within_retention())
                || self.starts_earlier(partition)
                || ends.is_some_and(|ends| partition.log_start <= *ends.get(index).unwrap_or(&0))
        };
        let Some(hash) = self.row.record().and_then(|record| record.partition) else {
            return (0..partitions.len()).all(is_complete);
        };
        // The topic may have had fewer partitions then.
        let existed = partitions.iter().rposition(|one| self.starts_earlier(one));
        let fewest = ends.map_or(0, <[i64]>::len).max(existed.unwrap_or(0) + 1);
        (fewest..=partitions.len()).all(|count| is_complete(hash as usize % count))
    }
}
