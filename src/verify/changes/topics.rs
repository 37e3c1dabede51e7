//! Reads the topics of a comparison. The methods block, so each runs on a thread of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rdkafka::Message as _;
use rdkafka::message::{BorrowedMessage, Headers as _};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::cells::Hashes;
use super::decoder::Decoder;
use super::format::{CONNECTOR_HEADER, Format};
use super::key_shape::KeyShape;
use super::scratch::{Entry, Kind, OLD_KEY, Scratch, ScratchWriter};
use crate::avro::Side;
use crate::common::error::Failure;
use crate::common::record::FastMap;
use crate::config::Converters;
use crate::kafka::{Offsets, ScanStart, ScannedPartition, TopicReader};

/// How often new records are read. Compaction may remove a tombstone within seconds.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A table's number, and a partition and an offset in its topic.
pub(super) type RecordPosition = (u32, (i32, i64));

pub(super) struct Topics {
    pub(super) reader: Arc<TopicReader>,
    /// By the number of their table.
    pub(super) names: Vec<String>,
    pub(super) formats: FastMap<String, (u32, Arc<Format>)>,
    /// By the number of their table; none unless its key has changed.
    pub(super) key_shapes: Vec<Arc<[KeyShape]>>,
    /// The end offsets before the first row was read.
    pub(super) ends: Offsets,
    pub(super) converters: Converters,
    pub(super) hashes: Hashes,
    pub(super) records_read: Arc<AtomicU64>,
    pub(super) runtime: Handle,
    pub(super) cancel: CancellationToken,
}

/// The key of a record.
pub(super) struct RecordKey<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) decoded: &'a [u8],
}

impl Topics {
    /// The records from before the comparison.
    pub(super) fn read_history(
        &self,
        max_records: u64,
    ) -> Result<(Scratch, Vec<ScannedPartition>), Failure> {
        let mut ends = vec![BTreeMap::new(); self.names.len()];
        for ((topic, partition), end) in &self.ends {
            if let Some((table, _)) = self.formats.get(topic) {
                ends[*table as usize].insert(*partition, *end);
            }
        }
        let is_earlier = |(table, (partition, offset)): RecordPosition| {
            ends[table as usize]
                .get(&partition)
                .is_some_and(|end| offset < *end)
        };
        let mut scratch = ScratchWriter::create()?;
        let mut records = 0;
        let partitions = self.scan(&ScanStart::Earliest, is_earlier, |entry, _| {
            records += 1;
            if records > max_records {
                return Err(Failure::config(
                    "its topic has over ten times as many records as migration.snapshot.max.rows",
                ));
            }
            scratch.push(entry)
        })?;
        Ok((scratch.finish()?, partitions))
    }

    /// The records that arrive until `finish` is cancelled.
    pub(super) fn follow(&self, finish: &CancellationToken) -> Result<Scratch, Failure> {
        let mut scratch = ScratchWriter::create()?;
        let mut starts = self.ends.clone();
        loop {
            let due = Instant::now() + FOLLOW_INTERVAL;
            while Instant::now() < due && !finish.is_cancelled() && !self.cancel.is_cancelled() {
                std::thread::sleep(STOP_CHECK_INTERVAL);
            }
            let is_last = finish.is_cancelled();
            let start = ScanStart::Offsets(starts.clone());
            let mut expected = std::mem::take(&mut starts);
            for scanned in self.scan(&start, |_| true, |entry, _| scratch.push(entry))? {
                let partition = (scanned.topic, scanned.partition);
                let from = expected.remove(&partition).unwrap_or(0);
                if scanned.from != from || scanned.log_start > from {
                    return Err(lost_records(&partition.0));
                }
                starts.insert(partition, scanned.end);
            }
            if let Some((deleted, _)) = expected.keys().next() {
                return Err(lost_records(deleted));
            }
            if is_last {
                return scratch.finish();
            }
        }
    }

    /// Passes those of the records at the sorted `positions` that still exist to `on_record`.
    pub(super) fn read_again(
        &self,
        positions: &[RecordPosition],
        mut on_record: impl FnMut(RecordPosition, &RecordKey<'_>),
    ) -> Result<Vec<ScannedPartition>, Failure> {
        let mut starts = self.reader.end_offsets(&self.names)?;
        for (table, (partition, offset)) in positions.iter().rev() {
            starts.insert((self.names[*table as usize].clone(), *partition), *offset);
        }
        let is_wanted = |position| positions.binary_search(&position).is_ok();
        self.scan(&ScanStart::Offsets(starts), is_wanted, |entry, key| {
            on_record((entry.table, entry.position), key);
            Ok(())
        })
    }

    /// An old key belongs to no row, even if it is decoded like a row's. Each partition needs its own tombstone.
    fn set_apart_if_old(&self, entry: &mut Entry<'_>, key: &RecordKey<'_>) {
        let shapes = &self.key_shapes[entry.table as usize];
        if shapes.is_empty() {
            return;
        }
        let has_present_shape = shapes
            .iter()
            .any(|shape| shape.admits(key.bytes, key.decoded));
        if has_present_shape {
            return;
        }
        let (partition, _) = entry.position;
        entry.key = self.hashes.old_key(entry.table, partition, key.bytes);
        entry.encoding = OLD_KEY;
        if entry.kind != Kind::Deleted && shapes.iter().all(|it| it.has_other_owner(key.decoded)) {
            entry.kind = Kind::Unusable;
        }
    }

    /// Records without a key, such as truncates, are left out.
    fn scan(
        &self,
        start: &ScanStart,
        is_wanted: impl Fn(RecordPosition) -> bool,
        mut on_entry: impl FnMut(&Entry<'_>, &RecordKey<'_>) -> Result<(), Failure>,
    ) -> Result<Vec<ScannedPartition>, Failure> {
        let mut keys = Decoder::new(Side::Key, &self.converters.key, &self.runtime);
        let mut values = Decoder::new(Side::Value, &self.converters.value, &self.runtime);
        let mut cells = Vec::new();
        let mut on_record = |record: &BorrowedMessage<'_>| {
            let position = (record.partition(), record.offset());
            let table = self.formats.get(record.topic());
            let table = table.filter(|(table, _)| is_wanted((*table, position)));
            let (Some((table, format)), Some(bytes)) = (table, record.key()) else {
                return Ok(());
            };
            self.records_read.fetch_add(1, Relaxed);
            let key = keys.decode(record, bytes)?;
            cells.clear();
            let kind = match record.payload() {
                None => Kind::Deleted,
                Some(_) if key.is_none() || has_other_connector(record, format) => Kind::Unusable,
                Some(value) => {
                    let value = values.decode(record, value)?;
                    let text = value.as_deref().and_then(|it| std::str::from_utf8(it).ok());
                    text.map_or(Kind::Unusable, |it| {
                        format.read_record(it, &self.hashes, &mut cells)
                    })
                }
            };
            let kind = match kind {
                Kind::Unmarked if has_own_connector(record, format) => Kind::Live,
                kind => kind,
            };
            let decoded = key.as_deref().unwrap_or(bytes);
            let mut entry = Entry {
                key: self.hashes.key(*table, decoded),
                table: *table,
                kind,
                position,
                encoding: self.hashes.encoding(bytes).min(OLD_KEY - 1),
                cells: &cells,
            };
            let key = RecordKey { bytes, decoded };
            self.set_apart_if_old(&mut entry, &key);
            on_entry(&entry, &key)
        };
        let stop = self.cancel.child_token();
        let mut failure = None;
        let scanned = self.reader.scan(&self.names, start, &stop, |record| {
            if let Err(cause) = on_record(record) {
                failure = Some(cause);
                stop.cancel();
            }
        });
        failure.map_or(scanned, Err)
    }
}

fn lost_records(topic: &str) -> Failure {
    Failure::retriable(format!(
        "topic {topic:?} has lost records during the comparison; try again"
    ))
}

fn has_own_connector(record: &BorrowedMessage<'_>, format: &Format) -> bool {
    format.connector_header.as_deref().is_some_and(|own| {
        let mut headers = record.headers().into_iter().flat_map(|it| it.iter());
        headers.any(|header| header.key == CONNECTOR_HEADER && header.value == Some(own))
    })
}

fn has_other_connector(record: &BorrowedMessage<'_>, format: &Format) -> bool {
    format.connector_header.as_deref().is_some_and(|own| {
        let mut headers = record.headers().into_iter().flat_map(|it| it.iter());
        headers.any(|header| header.key == CONNECTOR_HEADER && header.value != Some(own))
    })
}
