//! Reads logs from where the last run has ended. The *anchor* of a partition, the checksum of the last record that
//! was read, shows a log that was truncated and has grown again.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;
use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use tokio_util::sync::CancellationToken;

use super::recent::RecentRecords;
use crate::common::error::Failure;
use crate::common::record::FastMap;
use crate::kafka::{Offsets, ScanStart, ScannedPartition, TopicReader};
use crate::offset::{LogAnchor, ReadPartition};
use crate::verify::outbox::fingerprints::Fingerprint;
use crate::verify::outbox::topics::{content_fingerprint, event_id};

/// How many offsets before the end of a newly followed partition to look for its last record. Transaction
/// markers take offsets too.
const ANCHOR_SEARCH: i64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Anchors {
    /// Checks the last known record only in partitions that have grown, so that an idle partition costs no
    /// fetch.
    OfGrownLogs,
    All,
}

pub(super) struct LogToRead {
    /// How far each partition has been read before. The topic may have gained partitions since.
    pub(super) known: Vec<ReadPartition>,
    pub(super) skips_to_end: bool,
    pub(super) may_be_compacted: bool,
}

pub(super) struct LogReader {
    pub(super) logs: BTreeMap<String, LogToRead>,
    pub(super) id_header: String,
    pub(super) compares_content: bool,
    pub(super) anchors: Anchors,
    pub(super) recent: RecentRecords,
}

/// By topic: the new read position and the log start offset of each partition, or `None` if the log was
/// truncated.
type Results = BTreeMap<String, Option<Vec<(ReadPartition, i64)>>>;

/// A checksum of the record's timestamp, key and event id, which a copy of the record on another cluster
/// shares.
pub(super) fn checksum(record: &BorrowedMessage<'_>, id_header: &str) -> u32 {
    let id = event_id(record, id_header);
    checksum_of(record.timestamp().to_millis(), record.key(), id.as_deref())
}

/// Hashes the parts that identify a record. The offset stores the result, so a change of this function would
/// make every log look overwritten.
fn checksum_of(time_ms: Option<i64>, key: Option<&[u8]>, id: Option<&str>) -> u32 {
    FixedState::default().hash_one((time_ms, key, id)) as u32
}

impl LogReader {
    /// Reads the new records of all topics and checks for truncation. This blocks the thread.
    pub(super) fn read(
        &mut self,
        reader: &TopicReader,
        cancel: &CancellationToken,
    ) -> Result<Results, Failure> {
        let names = Vec::from_iter(self.logs.keys().cloned());
        let mut partitions = reader.scan(&names, &ScanStart::Time(i64::MAX), cancel, |_| {})?;
        let mut starts = Offsets::new();
        let mut progress = FastMap::<_, Vec<_>>::default();
        let mut has_records = false;
        for one in &partitions {
            let log = &self.logs[&one.topic];
            let known = match log.known.get(one.partition as usize) {
                Some(known) => *known,
                None if log.skips_to_end => ReadPartition {
                    end: one.end - ANCHOR_SEARCH,
                    anchor: None,
                },
                None => ReadPartition::default(),
            };
            let new = Progress::new(known, one, self.anchors);
            has_records |= new.start < one.end;
            starts.insert((one.topic.clone(), one.partition), new.start);
            progress.entry(one.topic.clone()).or_default().push(new);
        }
        if has_records {
            partitions = reader.scan(&names, &ScanStart::Offsets(starts), cancel, |record| {
                let topic = record.topic();
                let all = progress.get_mut(topic);
                if let Some(one) = all.and_then(|all| all.get_mut(record.partition() as usize)) {
                    one.on_record(record.offset(), checksum(record, &self.id_header));
                }
                if let Some(id) = event_id(record, &self.id_header) {
                    if self.compares_content
                        && let Some(content) = content_fingerprint(record, &id)
                    {
                        self.recent.add(content);
                    }
                    let record = Fingerprint::of(topic, &id, record.key(), record.payload());
                    self.recent.add(record);
                }
            })?;
        }
        let result = |(name, log): (&String, &LogToRead)| {
            let first = partitions.partition_point(|one| one.topic < *name);
            let scanned = partitions[first..].iter();
            let scanned = scanned.take_while(|one| one.topic == *name);
            let pairs = progress.get(name).into_iter().flatten().zip(scanned);
            let read = pairs.map(|(one, scanned)| {
                Some((
                    one.finish(scanned, log.may_be_compacted)?,
                    scanned.log_start,
                ))
            });
            let read = Option::<Vec<_>>::from_iter(read);
            (
                name.clone(),
                read.filter(|read| read.len() >= log.known.len()),
            )
        };
        Ok(self.logs.iter().map(result).collect())
    }
}

/// The state of one pass over a Kafka partition's new records, which also checks the partition for
/// truncation.
struct Progress {
    known_end: i64,
    start: i64,
    /// The last record of the previous read, until this read has reached its offset again.
    expected: Option<LogAnchor>,
    /// The offset of the previous read's last record now has another record.
    is_overwritten: bool,
    last: Option<LogAnchor>,
}

impl Progress {
    fn new(known: ReadPartition, now: &ScannedPartition, anchors: Anchors) -> Self {
        let ReadPartition { end, anchor } = known;
        let anchor = anchor.filter(|anchor| anchor.offset >= now.log_start);
        let expected = anchor.filter(|_| now.end > end || anchors == Anchors::All);
        Self {
            known_end: end,
            start: expected.map_or(end.max(now.log_start), |anchor| anchor.offset),
            expected,
            is_overwritten: false,
            last: anchor,
        }
    }

    fn on_record(&mut self, offset: i64, checksum: u32) {
        self.last = Some(LogAnchor { offset, checksum });
        if let Some(expected) = self.expected.take_if(|anchor| anchor.offset == offset) {
            self.is_overwritten = expected.checksum != checksum;
        }
    }

    /// The new read position; `None` if the partition was truncated. Compaction can remove the last known
    /// record, but puts no other record in its place.
    fn finish(&self, scanned: &ScannedPartition, may_be_compacted: bool) -> Option<ReadPartition> {
        let lacks_anchor = self
            .expected
            .is_some_and(|anchor| anchor.offset >= scanned.log_start);
        let is_truncated = scanned.end < self.known_end
            || self.is_overwritten
            || (lacks_anchor && !may_be_compacted);
        let last = self.last.filter(|last| Some(*last) != self.expected);
        (!is_truncated).then_some(ReadPartition {
            end: scanned.end,
            anchor: last,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(end: i64, anchor: Option<(i64, u32)>) -> ReadPartition {
        let anchor = anchor.map(|(offset, checksum)| LogAnchor { offset, checksum });
        ReadPartition { end, anchor }
    }

    /// Simulates a further read of a partition whose offsets 0 to 9 were read before, and whose
    /// last record had the checksum 7.
    fn read(
        (log_start, end): (i64, i64),
        anchors: Anchors,
        may_be_compacted: bool,
        records: &[(i64, u32)],
    ) -> (i64, Option<ReadPartition>) {
        let now = ScannedPartition {
            topic: String::new(),
            partition: 0,
            log_start,
            from: 0,
            end,
        };
        let mut progress = Progress::new(partition(10, Some((9, 7))), &now, anchors);
        for (offset, checksum) in records {
            progress.on_record(*offset, *checksum);
        }
        (progress.start, progress.finish(&now, may_be_compacted))
    }

    #[test]
    fn a_truncated_partition_is_noticed_also_after_it_has_grown_again() {
        let grown = Anchors::OfGrownLogs;
        let at = |end, anchor| Some(partition(end, anchor));
        assert_eq!(read((0, 10), grown, false, &[]), (10, at(10, Some((9, 7)))));
        let appended = read((0, 11), grown, false, &[(9, 7), (10, 1)]);
        assert_eq!(appended, (9, at(11, Some((10, 1)))));
        let expired = read((12, 12), Anchors::All, false, &[]);
        assert_eq!(expired, (12, at(12, None)));
        assert_eq!(read((0, 8), grown, false, &[]).1, None);
        assert_eq!(read((0, 11), grown, false, &[(9, 2), (10, 7)]).1, None);
        assert_eq!(read((0, 11), grown, false, &[(10, 1)]).1, None);
        assert_eq!(read((0, 10), Anchors::All, false, &[(9, 2)]).1, None);
    }

    #[test]
    fn an_anchor_that_compaction_has_removed_is_no_evidence_but_another_record_is() {
        let grown = Anchors::OfGrownLogs;
        let compacted = read((0, 11), grown, true, &[(10, 1)]);
        assert_eq!(compacted.1, Some(partition(11, Some((10, 1)))));
        let emptied = read((0, 10), Anchors::All, true, &[]);
        assert_eq!(emptied.1, Some(partition(10, None)));
        assert_eq!(read((0, 11), grown, true, &[(9, 2), (10, 1)]).1, None);
        assert_eq!(read((0, 8), grown, true, &[]).1, None);
    }

    #[test]
    fn the_checksum_of_an_anchor_has_its_released_value() {
        let id = "0b9e1c1e-6a53-4c1b-9d0a-3f6f1c2d4e5f";
        assert_eq!(
            checksum_of(Some(1_700_000_000_000), Some(b"key"), Some(id)),
            0xb0cd_e2f2
        );
        assert_eq!(checksum_of(None, None, None), 0x11d5_fea4);
    }
}
