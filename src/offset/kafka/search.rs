//! Finds the newest offsets in an offsets topic, from its end. Everything here blocks.
//!
//! The search begins in the partition that Connect chooses for a key. The other partitions count only
//! if that one lacks the key, as after the topic has gained partitions.
//!
//! The search reads from the end because Kafka does not compact the active segment. A first start, a start after a gap,
//! `offsets reset` and `offsets adopt` read the whole topic; a registration reads one partition. After the topic's
//! partitions were increased twice, a start can find an old offset, and report a false gap.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use serde_json::{Map, Value};

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::KafkaProperties;
use crate::kafka::{IfMissing, ReadEnd, StateReader};
use crate::offset::codec::names::WORK;
use crate::offset::codec::{self, KeyMatch};
use crate::offset::kept::KeptRecord;
use crate::offset::operator::{REPLACEMENT_LOSSES, replacement_steps};
use crate::offset::others::{FoundOffset, ReadScope, StoreContents};
use crate::offset::split::{self, Reference, TablesRecord};

pub(super) struct Search {
    pub(super) properties: KafkaProperties,
    pub(super) topic: String,
    pub(super) connector: String,
    pub(super) topic_prefix: String,
    pub(super) end: ReadEnd,
}

impl Search {
    pub(super) fn read(&self, scope: ReadScope) -> Result<StoreContents, Failure> {
        let key = codec::key(&self.connector, &self.topic_prefix);
        let mut reader = if scope == ReadScope::OwnPartition {
            let mut reader = self.open(ReadEnd::Uncommitted)?;
            reader.limit_to_partition_of(&key);
            reader
        } else {
            self.open(self.end)?
        };
        let mut seen = NewestRecords::default();
        reader.search(&key, &mut |record| self.note(record, &mut seen))?;
        let needs_others = match scope {
            ReadScope::OwnPartition | ReadScope::Own => false,
            ReadScope::Start => seen.value(&key, &reader).is_none_or(is_only_table_wait),
            ReadScope::All => true,
        };
        let mut others = BTreeMap::new();
        let mut kept = KeptRecord::default();
        if needs_others {
            self.read_rest(&mut reader, &mut seen)?;
            let keys = seen.by_key.keys().filter(|other| **other != key);
            others.extend(keys.filter_map(|other| other_offset(other, &seen, &reader)));
            let tables_key = codec::tables_key(&self.connector, &self.topic_prefix);
            if let Some(value) = seen.value(&tables_key, &reader) {
                kept = KeptRecord::from_topic(value);
            }
        }
        let own = match seen.value(&key, &reader) {
            Some(value) => Some(self.complete(self.parse(value)?, &seen, &reader)?),
            None => None,
        };
        Ok(StoreContents { own, others, kept })
    }

    /// The newest values of the keys that have the connector's name, under any `topic.prefix`.
    pub(super) fn values_of_connector(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Failure> {
        let mut reader = self.open(self.end)?;
        let mut seen = NewestRecords::default();
        self.read_rest(&mut reader, &mut seen)?;
        Ok(seen
            .by_key
            .keys()
            .filter(|key| self.match_key(key) != KeyMatch::Other)
            .filter_map(|key| Some((key.clone(), seen.value(key, &reader)?.to_vec())))
            .collect())
    }

    fn open(&self, end: ReadEnd) -> Result<StateReader, Failure> {
        let label = ("offsets topic", self.topic.as_str());
        StateReader::open(
            end,
            &self.properties,
            "walpost-offsets",
            label,
            IfMissing::Fail,
        )
    }

    fn read_rest(&self, reader: &mut StateReader, seen: &mut NewestRecords) -> Result<(), Failure> {
        reader.read_rest(&mut |record| {
            self.note(record, seen);
        })
    }

    fn match_key(&self, key: &[u8]) -> KeyMatch {
        codec::match_key(Some(key), &self.connector, &self.topic_prefix)
    }

    /// Remembers a record if walpost may need it. Returns whether it has the connector's own key.
    fn note(&self, record: &BorrowedMessage<'_>, seen: &mut NewestRecords) -> bool {
        let key = record.key().unwrap_or_default();
        let matched = self.match_key(key);
        match matched {
            // A key that was written by hand may have other whitespace.
            KeyMatch::Ours => seen.add(codec::key(&self.connector, &self.topic_prefix), record),
            // Connect's other connectors can have very many keys.
            KeyMatch::Other if !codec::may_be_key_of_walpost(key) => {}
            KeyMatch::Other | KeyMatch::OtherPrefix => seen.add(key.to_vec(), record),
            KeyMatch::Malformed => warn!(
                LogCode::StorageRecordInvalid,
                topic = self.topic.as_str(),
                partition = record.partition(),
                kafka_offset = record.offset(),
                "skipped a record of the offsets topic whose key is not Connect's"
            ),
        }
        matched == KeyMatch::Ours
    }

    fn parse(&self, value: &[u8]) -> Result<Map<String, Value>, Failure> {
        serde_json::from_slice(value).map_err(|_| {
            Failure::gap(format!(
                "the offset of {:?} in topic {:?} is not a JSON object",
                self.connector, self.topic
            ))
            .detail(REPLACEMENT_LOSSES)
            .steps(replacement_steps())
            .coded(LogCode::OffsetInvalid)
        })
    }

    /// Adds the table state to the connector's offset record, if it is in a record of its own.
    fn complete(
        &self,
        members: Map<String, Value>,
        seen: &NewestRecords,
        reader: &StateReader,
    ) -> Result<FoundOffset, Failure> {
        let Some(reference) = Reference::of(&members) else {
            return Ok(FoundOffset::whole(members));
        };
        let key = codec::tables_key(&self.connector, &self.topic_prefix);
        let tables = match seen
            .value(&key, reader)
            .and_then(|it| reference.resolve(it))
        {
            Some(tables) => Some(tables),
            None => self.find_tables(&key, &reference)?,
        };
        Ok(join(members, tables))
    }

    /// The tables record with the hash of `reference`, or else the newest one.
    ///
    /// A newer record has another hash after a crash between the two writes, or if a frozen former
    /// process wrote it. Compaction may then remove the matching one.
    fn find_tables(
        &self,
        key: &[u8],
        reference: &Reference,
    ) -> Result<Option<TablesRecord>, Failure> {
        // Only the ends that are listed after reading the offset record are sure to include it.
        let mut reader = self.open(self.end)?;
        let mut seen = NewestRecords::default();
        let mut matching = None;
        let mut is_match = |record: &BorrowedMessage<'_>| {
            if record.key() == Some(key) && matching.is_none() {
                seen.add(key.to_vec(), record);
                matching = record.payload().and_then(|value| reference.resolve(value));
            }
            matching.is_some()
        };
        if !reader.search_since(key, reference.written_ms, &mut is_match)? {
            // An open transaction may hide the record, which must not count as missing.
            reader = self.open(ReadEnd::HighWatermark)?;
            reader.search(key, &mut is_match)?;
        }
        Ok(matching.or_else(|| seen.value(key, &reader).and_then(TablesRecord::decode)))
    }
}

/// Another connector's offset, with its newest tables record; `None` for any other record.
fn other_offset(
    key: &[u8],
    seen: &NewestRecords,
    reader: &StateReader,
) -> Option<(String, FoundOffset)> {
    let (connector, topic_prefix) = codec::decode_key(key)?;
    let members = serde_json::from_slice(seen.value(key, reader)?).ok()?;
    let offset = if Reference::of(&members).is_some() {
        let tables_key = codec::tables_key(&connector, &topic_prefix);
        let tables = seen.value(&tables_key, reader);
        join(members, tables.and_then(TablesRecord::decode))
    } else {
        FoundOffset::whole(members)
    };
    Some((String::from_utf8_lossy(key).into_owned(), offset))
}

fn join(offset_record: Map<String, Value>, tables_record: Option<TablesRecord>) -> FoundOffset {
    match tables_record {
        Some(tables) => FoundOffset::whole(tables.join(offset_record)),
        None => {
            let mut members = split::without_reference(offset_record);
            // A queued snapshot must not resume without the restrictions that guard it, nor a queue without its backlog.
            members.shift_remove(WORK);
            FoundOffset {
                members,
                lacks_tables: true,
            }
        }
    }
}

/// The newest record of each key in each partition, whatever the order of reading.
#[derive(Default)]
struct NewestRecords {
    by_key: BTreeMap<Vec<u8>, BTreeMap<i32, SeenRecord>>,
    /// The keys and partitions that have a tombstone, even an overwritten one.
    deleted: BTreeSet<(Vec<u8>, i32)>,
}

struct SeenRecord {
    offset: i64,
    timestamp_ms: Option<i64>,
    value: Option<Vec<u8>>,
}

impl NewestRecords {
    fn add(&mut self, key: Vec<u8>, record: &BorrowedMessage<'_>) {
        if record.payload().is_none() {
            self.deleted.insert((key.clone(), record.partition()));
        }
        let partitions = self.by_key.entry(key).or_default();
        let known = partitions.get(&record.partition());
        if known.is_none_or(|known| known.offset < record.offset()) {
            let newest = SeenRecord {
                offset: record.offset(),
                timestamp_ms: record.timestamp().to_millis(),
                value: record.payload().map(<[u8]>::to_vec),
            };
            partitions.insert(record.partition(), newest);
        }
    }

    /// `None` without a record, and after a tombstone.
    fn value(&self, key: &[u8], reader: &StateReader) -> Option<&[u8]> {
        let partitions = self.by_key.get(key)?;
        let present = reader.partition_of(key);
        let former = partitions
            .iter()
            .filter(|(partition, _)| **partition != present);
        let former = former.max_by_key(|(_, record)| record.timestamp_ms);
        let former = former.and_then(|(_, record)| record.value.as_deref());
        let Some(record) = partitions.get(&present) else {
            return former;
        };
        let value = record.value.as_deref()?;
        // A wait is stored after reading only the present partition, so it replaces no offset in a former one.
        let still_counts = |former: &&[u8]| {
            is_only_table_wait(value)
                && !is_only_table_wait(former)
                && !self.deleted.contains(&(key.to_vec(), present))
        };
        former.filter(still_counts).or(Some(value))
    }
}

fn is_only_table_wait(value: &[u8]) -> bool {
    serde_json::from_slice(value).is_ok_and(|members| codec::is_only_table_wait(&members))
}
