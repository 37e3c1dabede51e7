//! Reads on in topics, and notices when they have lost records that were read before.
//!
//! A truncated partition keeps its topic id, and may grow back to its old end with other records. A read
//! therefore begins with the partition's *anchor*, the last record of the previous read.

use std::collections::BTreeMap;
use std::ops::Range;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message as _, Offset};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::reader::{TopicReader, describe_attempt, topic_failure};
use super::scan::check_cancelled;
use crate::common::error::Failure;
use crate::kafka::numbered;

/// How many offsets before the end of a skipped partition to look for its anchor. Transaction markers take
/// offsets too.
const ANCHOR_SEARCH: i64 = 8;

/// How far a topic has been read. A checkpoint of dead letters stores it, so the serialized fields are a
/// stored format.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct TopicCursor {
    /// 0 while it is unknown. A recreated or mirrored topic has another id.
    pub(crate) topic_id: u128,
    pub(crate) partitions: BTreeMap<i32, PartitionCursor>,
    /// Partitions that the cursor does not know yet are read from near their end.
    #[serde(skip)]
    pub(crate) skips_to_end: bool,
    /// Compaction can remove an anchor, but puts no other record in its place.
    #[serde(skip)]
    pub(crate) may_be_compacted: bool,
    /// What the last read has found.
    #[serde(skip)]
    pub(crate) change: TopicChange,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct PartitionCursor {
    /// The log start offset when the partition was first read.
    log_start: i64,
    #[serde(flatten)]
    pub(crate) anchor: Option<Anchor>,
    /// From the log start offset after the last read, to the next offset to read.
    #[serde(skip)]
    pub(crate) read: Range<i64>,
    /// The current read has yet to see the anchor again.
    #[serde(skip)]
    awaits_anchor: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Anchor {
    pub(crate) offset: i64,
    pub(crate) digest: u64,
}

/// What has become of the records that a cursor has passed, from the best case to the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicChange {
    #[default]
    Grown,
    /// Old records were deleted. This is the last case in which the cursor reads on.
    Trimmed,
    Truncated,
    Recreated,
    Deleted,
}

/// Which anchors a read checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Anchors {
    /// An idle partition then costs no fetch.
    OfGrownLogs,
    All,
    /// All of them, without reading on.
    Only,
}

impl PartitionCursor {
    /// Continues an earlier read, which ended before the offset `end`.
    pub(crate) fn at(end: i64, anchor: Option<Anchor>) -> Self {
        Self {
            anchor,
            read: 0..end,
            ..Self::default()
        }
    }
}

impl TopicCursor {
    /// Returns the offsets to fetch of a partition that has the offsets `retained`.
    fn begin(&mut self, number: i32, retained: Range<i64>, anchors: Anchors) -> Range<i64> {
        let first = if self.skips_to_end {
            retained.end - ANCHOR_SEARCH
        } else {
            0
        };
        let partition = self.partitions.entry(number).or_insert(PartitionCursor {
            log_start: retained.start,
            ..PartitionCursor::at(first, None)
        });
        let known_end = partition.read.end;
        if retained.end < known_end {
            self.change = TopicChange::Truncated;
        }
        partition
            .anchor
            .take_if(|anchor| anchor.offset < retained.start);
        let is_checked = retained.end > known_end || anchors != Anchors::OfGrownLogs;
        partition.awaits_anchor = is_checked && partition.anchor.is_some();
        let start = match partition.anchor {
            Some(anchor) if is_checked => anchor.offset,
            _ => known_end.max(retained.start),
        };
        match anchors {
            Anchors::Only => start..known_end.min(retained.end),
            Anchors::OfGrownLogs | Anchors::All => start..retained.end,
        }
    }

    /// Returns whether a fetched record is new, and follows those that were read before.
    fn accept(&mut self, number: i32, record: Anchor) -> bool {
        let partition = self.partitions.entry(number).or_default();
        if let (true, Some(anchor)) = (partition.awaits_anchor, partition.anchor) {
            if record.offset == anchor.offset && record.digest != anchor.digest {
                self.change = TopicChange::Truncated;
            }
            partition.awaits_anchor = record != anchor && !self.may_be_compacted;
        }
        if partition.awaits_anchor
            || record.offset < partition.read.end
            || self.change >= TopicChange::Truncated
        {
            return false;
        }
        partition.anchor = Some(record);
        partition.read.end = record.offset + 1;
        true
    }

    /// Ends a fetch up to the offset `end`. Returns `false` if it must be repeated, because retention has
    /// deleted the anchor meanwhile.
    fn finish(&mut self, number: i32, log_start: i64, end: i64) -> bool {
        let partition = self.partitions.entry(number).or_default();
        if let (true, Some(anchor)) = (partition.awaits_anchor, partition.anchor) {
            if anchor.offset < log_start {
                return false;
            } else if self.may_be_compacted {
                partition.anchor = None;
            } else {
                self.change = TopicChange::Truncated;
            }
        }
        if self.change < TopicChange::Truncated {
            partition.read = log_start..end;
        }
        if log_start != partition.log_start {
            self.change = self.change.max(TopicChange::Trimmed);
        }
        true
    }
}

impl TopicReader {
    /// Passes the new committed records of each topic to `on_record`, in order per partition, and returns the
    /// worst change. A topic that has never existed is empty. After a failure, the cursors continue behind
    /// the records that were passed.
    pub(crate) fn read_on(
        &self,
        cursors: &mut BTreeMap<&str, &mut TopicCursor>,
        anchors: Anchors,
        cancel: &CancellationToken,
        digest: &dyn Fn(&BorrowedMessage<'_>) -> u64,
        on_record: &mut dyn FnMut(&BorrowedMessage<'_>),
    ) -> Result<TopicChange, Failure> {
        let names = cursors.keys().copied().collect();
        let attempt = describe_attempt(&names);
        check_cancelled(cancel, &attempt)?;
        let described = self.described_topics(&names, &attempt)?;
        let described: BTreeMap<_, _> = described
            .iter()
            .map(|topic| (topic.name.as_str(), topic))
            .collect();
        let mut partitions = Vec::new();
        for (name, cursor) in cursors.iter_mut() {
            cursor.change = match described.get(name) {
                None if cursor.topic_id == 0 && cursor.partitions.is_empty() => TopicChange::Grown,
                None => TopicChange::Deleted,
                Some(topic) if topic.error != Code::NoError => {
                    return Err(topic_failure(topic, topic.error));
                }
                Some(topic)
                    if ![0, topic.id].contains(&cursor.topic_id)
                        || topic.leaders.len() < cursor.partitions.len() =>
                {
                    TopicChange::Recreated
                }
                Some(topic) => {
                    cursor.topic_id = topic.id;
                    partitions.extend(numbered(&topic.name, topic.leaders.len()));
                    TopicChange::Grown
                }
            };
        }
        let mut ends = self.list(&partitions, Offset::End, &attempt)?;
        let mut starts = self.list(&partitions, Offset::Beginning, &attempt)?;
        for ((partition, start), end) in starts.iter_mut().zip(ends.values_mut()) {
            if let Some(cursor) = cursors.get_mut(partition.0.as_str()) {
                let fetched = cursor.begin(partition.1, *start..*end, anchors);
                (*start, *end) = (fetched.start, fetched.end);
            }
        }
        let scan = self.new_scan(&attempt, cancel);
        scan.read_all(&starts, &ends, |record| {
            let anchor = Anchor {
                offset: record.offset(),
                digest: digest(record),
            };
            if let Some(cursor) = cursors.get_mut(record.topic())
                && cursor.accept(record.partition(), anchor)
            {
                on_record(record);
            }
        })?;
        let mut is_complete = true;
        for (partition, log_start) in self.list(&partitions, Offset::Beginning, &attempt)? {
            if let Some(cursor) = cursors.get_mut(partition.0.as_str()) {
                is_complete &= cursor.finish(partition.1, log_start, ends[&partition]);
            }
        }
        let worst = cursors.values().map(|cursor| cursor.change).max();
        if is_complete {
            Ok(worst.unwrap_or_default())
        } else {
            self.read_on(cursors, anchors, cancel, digest, on_record)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TopicChange::{Grown, Trimmed, Truncated};
    use super::*;

    /// Has read the offsets 0 to 9. The last record had the digest 7.
    fn cursor(may_be_compacted: bool) -> TopicCursor {
        let anchor = Anchor {
            offset: 9,
            digest: 7,
        };
        TopicCursor {
            partitions: BTreeMap::from([(0, PartitionCursor::at(10, Some(anchor)))]),
            may_be_compacted,
            ..TopicCursor::default()
        }
    }

    /// Reads on in a log that has the offsets `retained`, and these offsets and digests. Returns the offsets
    /// of the new records.
    fn read(
        cursor: &mut TopicCursor,
        retained: Range<i64>,
        anchors: Anchors,
        records: &[(i64, u64)],
    ) -> Vec<i64> {
        let fetched = cursor.begin(0, retained.clone(), anchors);
        let mut new = Vec::new();
        for &(offset, digest) in records {
            if fetched.contains(&offset) && cursor.accept(0, Anchor { offset, digest }) {
                new.push(offset);
            }
        }
        assert!(cursor.finish(0, retained.start, fetched.end));
        new
    }

    /// The next offset, and the offset of the anchor.
    fn position(cursor: &TopicCursor) -> (i64, Option<i64>) {
        let partition = &cursor.partitions[&0];
        (
            partition.read.end,
            partition.anchor.map(|anchor| anchor.offset),
        )
    }

    #[test]
    fn an_idle_partition_costs_no_fetch() {
        assert_eq!(cursor(false).begin(0, 0..10, Anchors::OfGrownLogs), 10..10);
        assert_eq!(cursor(false).begin(0, 0..11, Anchors::OfGrownLogs), 9..11);
        assert_eq!(cursor(false).begin(0, 0..10, Anchors::All), 9..10);
        assert_eq!(cursor(false).begin(0, 0..99, Anchors::Only), 9..10);
    }

    #[test]
    fn only_new_records_are_passed_also_after_a_deletion() {
        for (retained, new, change, at) in [
            (0..10, vec![], Grown, (10, Some(9))),
            (0..12, vec![10], Grown, (12, Some(10))),
            (3..11, vec![10], Trimmed, (11, Some(10))),
            (10..11, vec![10], Trimmed, (11, Some(10))),
            (12..12, vec![], Trimmed, (12, None)),
        ] {
            let mut cursor = cursor(false);
            let records = [(9, 7), (10, 1)];
            assert_eq!(
                read(&mut cursor, retained, Anchors::OfGrownLogs, &records),
                new
            );
            assert_eq!((cursor.change, position(&cursor)), (change, at));
        }
    }

    #[test]
    fn a_truncated_partition_is_noticed_also_after_it_has_grown_again() {
        for (end, anchors, records) in [
            (8, Anchors::OfGrownLogs, vec![]),
            (11, Anchors::OfGrownLogs, vec![(9, 2), (10, 7)]),
            (11, Anchors::OfGrownLogs, vec![(10, 1)]),
            (10, Anchors::All, vec![(9, 2)]),
            (11, Anchors::Only, vec![(9, 2), (10, 7)]),
        ] {
            let mut cursor = cursor(false);
            assert!(read(&mut cursor, 0..end, anchors, &records).is_empty());
            assert_eq!(
                (cursor.change, position(&cursor)),
                (Truncated, (10, Some(9)))
            );
        }
    }

    #[test]
    fn an_anchor_that_compaction_has_removed_is_no_evidence_but_another_record_is() {
        for (end, records, change, at) in [
            (11, vec![(10, 1)], Grown, (11, Some(10))),
            (10, vec![], Grown, (10, None)),
            (11, vec![(9, 2), (10, 1)], Truncated, (10, Some(9))),
        ] {
            let mut cursor = cursor(true);
            read(&mut cursor, 0..end, Anchors::All, &records);
            assert_eq!((cursor.change, position(&cursor)), (change, at));
        }
        let mut cursor = cursor(true);
        read(&mut cursor, 0..8, Anchors::OfGrownLogs, &[]);
        assert_eq!(cursor.change, Truncated);
    }

    #[test]
    fn a_fetch_is_repeated_if_retention_has_overtaken_the_anchor() {
        let mut cursor = cursor(false);
        assert_eq!(cursor.begin(0, 0..12, Anchors::OfGrownLogs), 9..12);
        assert!(!cursor.accept(
            0,
            Anchor {
                offset: 11,
                digest: 1
            }
        ));
        assert!(!cursor.finish(0, 11, 12));
        assert_eq!(
            read(&mut cursor, 11..12, Anchors::OfGrownLogs, &[(11, 1)]),
            [11]
        );
        assert_eq!(cursor.change, Trimmed);
    }

    #[test]
    fn a_skipped_partition_is_read_from_near_its_end() {
        let mut cursor = TopicCursor {
            skips_to_end: true,
            ..TopicCursor::default()
        };
        assert_eq!(cursor.begin(0, 0..100, Anchors::OfGrownLogs), 92..100);
        assert_eq!(cursor.begin(1, 2..3, Anchors::OfGrownLogs), 2..3);
    }
}
