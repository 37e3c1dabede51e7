//! Reads the records since the last run, and notices a log that has lost records which were read before.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;
use rdkafka::Message as _;
use tokio_util::sync::CancellationToken;

use super::recent::RecentRecords;
use crate::common::error::Failure;
use crate::common::record::FastMap;
use crate::comparison::fingerprints::Fingerprint;
use crate::comparison::topics::{Topics, event_id};
use crate::kafka::{Offsets, ScanStart, ScannedPartition, TopicReader, short_topic_id};
use crate::offset::{ReadLog, ReadPartition};

/// How far before the end of a new log to look for an anchor. Transaction markers take offsets too.
const ANCHOR_SEARCH: i64 = 8;

type Logs = BTreeMap<String, ReadLog>;

/// The logs of a run, and the records that were read from them.
#[derive(Default)]
pub(super) struct Follower {
    pub(super) logs: Logs,
    pub(super) recent: RecentRecords,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Anchors {
    /// An idle partition then costs no fetch.
    OfGrownLogs,
    All,
}

impl Follower {
    /// Reads all logs to their ends. Returns the topics that were truncated, replaced or deleted, and forgets
    /// their logs.
    pub(super) async fn follow(
        &mut self,
        topics: &mut Topics,
        anchors: Anchors,
    ) -> Result<Vec<String>, Failure> {
        if self.logs.is_empty() {
            return Ok(Vec::new());
        }
        let ids = loop {
            let names = Vec::from_iter(self.logs.keys().cloned());
            let ids = topics.blocking(move |reader, _| reader.topic_ids(&names));
            let ids = ids.await?;
            let unknown = self.logs.keys().filter(|name| !ids.contains_key(*name));
            if !topics.wait_for_any(unknown.cloned().collect()).await? {
                break ids;
            }
        };
        let is_replaced = |name: &String, log: &mut ReadLog| {
            ids.get(name).map(|id| short_topic_id(*id)) != Some(log.0)
        };
        let replaced = self.logs.extract_if(.., is_replaced);
        let mut changed: Vec<String> = replaced.map(|(name, _)| name).collect();
        let mut own = std::mem::take(self);
        let header = topics.id_header.clone();
        let reading = topics.blocking(move |reader, cancel| {
            let truncated = own.read(reader, cancel, &header, anchors)?;
            Ok((own, truncated))
        });
        let (own, truncated) = reading.await?;
        *self = own;
        changed.extend(truncated);
        if !changed.is_empty() {
            self.logs.retain(|name, _| !changed.contains(name));
            self.recent = RecentRecords::default();
        }
        Ok(changed)
    }

    /// Follows these topics from about their present ends on, unless it does already or they do not exist.
    /// Returns whether it has added any.
    pub(super) async fn adopt(
        &mut self,
        topics: &Topics,
        names: &[String],
    ) -> Result<bool, Failure> {
        let names = names.iter().filter(|name| !self.logs.contains_key(*name));
        let names = Vec::from_iter(names.cloned());
        if names.is_empty() {
            return Ok(false);
        }
        // Their last records are not kept, since an earlier run may have counted them.
        let mut new = Self::default();
        let header = topics.id_header.clone();
        let reading = topics.blocking(move |reader, cancel| {
            for (name, id) in reader.topic_ids(&names)? {
                new.logs
                    .insert(name, ReadLog(short_topic_id(id), Vec::new()));
            }
            for one in new.list_ends(reader, cancel)? {
                let start = ReadPartition((one.end - ANCHOR_SEARCH).max(one.log_start), None);
                let log = new.logs.get_mut(&one.topic);
                log.into_iter().for_each(|log| log.1.push(start));
            }
            new.read(reader, cancel, &header, Anchors::OfGrownLogs)?;
            Ok(new)
        });
        let new = reading.await?;
        let has_added = !new.logs.is_empty();
        self.logs.extend(new.logs);
        Ok(has_added)
    }

    fn list_ends(
        &self,
        reader: &TopicReader,
        cancel: &CancellationToken,
    ) -> Result<Vec<ScannedPartition>, Failure> {
        let names = Vec::from_iter(self.logs.keys().cloned());
        if names.is_empty() {
            Ok(Vec::new())
        } else {
            reader.scan(&names, &ScanStart::Time(i64::MAX), cancel, |_| {})
        }
    }

    /// Returns the topics that were truncated. Blocks.
    fn read(
        &mut self,
        reader: &TopicReader,
        cancel: &CancellationToken,
        id_header: &str,
        anchors: Anchors,
    ) -> Result<Vec<String>, Failure> {
        let mut partitions = self.list_ends(reader, cancel)?;
        let mut starts = Offsets::new();
        let mut progress = FastMap::<_, Vec<_>>::default();
        for one in &partitions {
            let log = self.logs.get(&one.topic);
            let known = log.and_then(|log| log.1.get(one.partition as usize));
            let new = Progress::new(known.copied().unwrap_or_default(), one, anchors);
            starts.insert((one.topic.clone(), one.partition), new.start);
            progress.entry(one.topic.clone()).or_default().push(new);
        }
        if partitions
            .iter()
            .zip(starts.values())
            .any(|(one, start)| *start < one.end)
        {
            let names = Vec::from_iter(self.logs.keys().cloned());
            partitions = reader.scan(&names, &ScanStart::Offsets(starts), cancel, |record| {
                let topic = record.topic();
                let id = event_id(record, id_header);
                let checksum = (record.timestamp().to_millis(), record.key(), &id);
                let checksum = FixedState::default().hash_one(checksum) as u32;
                let all = progress.get_mut(topic);
                let one = all.and_then(|all| all.get_mut(record.partition() as usize));
                let is_new = one.is_none_or(|one| one.on_record(record.offset(), checksum));
                if let Some(id) = id.filter(|_| is_new) {
                    self.recent
                        .add(Fingerprint::of(topic, &id, record.key(), record.payload()));
                }
            })?;
        }
        let mut truncated = Vec::new();
        for (name, ReadLog(_, read)) in &mut self.logs {
            let first = partitions.partition_point(|one| one.topic < *name);
            let scanned = partitions[first..].iter();
            let scanned = scanned.take_while(|one| one.topic == *name);
            let pairs = progress.get(name).into_iter().flatten().zip(scanned);
            match Option::<Vec<_>>::from_iter(pairs.map(|(one, scanned)| one.finish(scanned))) {
                Some(now) if now.len() >= read.len() => *read = now,
                _ => truncated.push(name.clone()),
            }
        }
        Ok(truncated)
    }
}

/// The reading of one partition.
struct Progress {
    known: ReadPartition,
    start: i64,
    /// The anchor that has yet to be read again.
    expected: Option<(i64, u32)>,
    last: Option<(i64, u32)>,
}

impl Progress {
    fn new(known: ReadPartition, now: &ScannedPartition, anchors: Anchors) -> Self {
        let ReadPartition(end, anchor) = known;
        let anchor = anchor.filter(|(offset, _)| *offset >= now.log_start);
        let expected = anchor.filter(|_| now.end > end || anchors == Anchors::All);
        Self {
            known,
            start: expected.map_or(end.max(now.log_start), |(offset, _)| offset),
            expected,
            last: anchor,
        }
    }

    /// Returns whether the record is read for the first time.
    fn on_record(&mut self, offset: i64, checksum: u32) -> bool {
        self.last = Some((offset, checksum));
        self.expected.take_if(|one| *one == (offset, checksum));
        offset >= self.known.0
    }

    /// `None` if the partition was truncated. An anchor that compaction has removed looks the same.
    fn finish(&self, scanned: &ScannedPartition) -> Option<ReadPartition> {
        let lacks_anchor = self
            .expected
            .is_some_and(|(offset, _)| offset >= scanned.log_start);
        (scanned.end >= self.known.0 && !lacks_anchor)
            .then_some(ReadPartition(scanned.end, self.last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_partition_is_noticed_also_after_it_has_grown_again() {
        // Offsets 0 to 9 have been read; the checksum of the last record is 7.
        let read = |log_start, end, anchors, records: &[(i64, u32)]| {
            let now = ScannedPartition {
                topic: String::new(),
                partition: 0,
                log_start,
                from: 0,
                end,
            };
            let mut progress = Progress::new(ReadPartition(10, Some((9, 7))), &now, anchors);
            for (offset, checksum) in records {
                progress.on_record(*offset, *checksum);
            }
            (progress.start, progress.finish(&now))
        };
        let grown = Anchors::OfGrownLogs;
        let all = Anchors::All;
        let at = |end, anchor| Some(ReadPartition(end, anchor));
        assert_eq!(read(0, 10, grown, &[]), (10, at(10, Some((9, 7)))));
        let appended = read(0, 11, grown, &[(9, 7), (10, 1)]);
        assert_eq!(appended, (9, at(11, Some((10, 1)))));
        assert_eq!(read(12, 12, all, &[]), (12, at(12, None)), "expired");
        assert_eq!(read(0, 8, grown, &[]).1, None);
        assert_eq!(read(0, 11, grown, &[(9, 2), (10, 7)]).1, None);
        assert_eq!(read(0, 11, grown, &[(10, 1)]).1, None);
        assert_eq!(read(0, 10, all, &[(9, 2)]).1, None);
    }
}
