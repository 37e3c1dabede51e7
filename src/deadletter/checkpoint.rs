//! A checkpoint: which dead letters were pending at a position of both topics, so that a reader can
//! resume there.
//!
//! It is a record of the audit topic, with an `action` of its own. It only saves work: a
//! reader that resumes from any intact checkpoint gets the result of reading both topics in full.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use rdkafka::Message;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use smallvec::SmallVec;

use super::ledger::{Ledger, LetterTally};
use crate::common::record::Record;

/// Fewer audit records than this are not worth a checkpoint.
pub(super) const MIN_AUDIT_RECORDS: usize = 100;
/// Each takes about 50 bytes, and the record must fit into Kafka's default limit of 1 MB.
const MAX_LEDGER_SIZE: usize = 10_000;
const VERSION: u32 = 1;
const ACTION: &str = "checkpoint";

/// What has been read of a source's two topics. The default is their beginning.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LetterCheckpoint {
    pub(crate) letters: TopicProgress,
    pub(crate) audit: TopicProgress,
    #[serde(flatten)]
    pub(crate) tally: LetterTally,
}

/// How far one topic has been read.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TopicProgress {
    /// A recreated or mirrored topic has another id.
    pub(crate) topic_id: u128,
    /// A partition that had no record is absent.
    pub(crate) partitions: BTreeMap<i32, LastRead>,
}

/// The last record that was read of a partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastRead {
    /// The log start offset when the partition was first read.
    pub(crate) log_start: i64,
    pub(crate) offset: i64,
    /// A truncated partition keeps its topic id, and may have grown back to `offset` with other records.
    digest: u64,
}

#[derive(Serialize, Deserialize)]
struct CheckpointDocument {
    version: u32,
    action: String,
    connector: String,
    checkpoint: LetterCheckpoint,
}

impl LetterCheckpoint {
    /// Whether a checkpoint of `ledger` pays, once `audit_records` have followed the previous one. Checkpoints
    /// then take less room than the records that they cover.
    pub(crate) fn is_due(audit_records: usize, ledger: &Ledger) -> bool {
        ledger.size() <= MAX_LEDGER_SIZE && audit_records >= MIN_AUDIT_RECORDS.max(ledger.size())
    }

    pub(super) fn key(connector: &str) -> Vec<u8> {
        format!("__walpost.checkpoint:{connector}").into_bytes()
    }

    /// The record for the audit topic.
    pub(super) fn into_record(
        self,
        connector: &str,
        topic: &str,
        now_ms: i64,
    ) -> serde_json::Result<Record<'static>> {
        let value = serde_json::to_vec(&CheckpointDocument {
            version: VERSION,
            action: ACTION.to_owned(),
            connector: connector.to_owned(),
            checkpoint: self,
        })?;
        Ok(Record {
            topic: Cow::Owned(topic.to_owned()),
            partition: None,
            key: Some(Cow::Owned(Self::key(connector))),
            value: Some(Cow::Owned(value)),
            headers: SmallVec::new(),
            timestamp_ms: Some(now_ms.max(0)),
        })
    }

    /// `None` unless `value` is a checkpoint of `connector`.
    pub(super) fn decode(value: &[u8], connector: &str) -> Option<Self> {
        let document: CheckpointDocument = serde_json::from_slice(value).ok()?;
        let is_own = document.version == VERSION
            && document.action == ACTION
            && document.connector == connector;
        is_own.then_some(document.checkpoint)
    }
}

impl TopicProgress {
    pub(super) fn advance(&mut self, record: &impl Message, log_start: i64) {
        let partition = record.partition();
        let earlier = self.partitions.get(&partition);
        let last = LastRead {
            log_start: earlier.map_or(log_start, |last| last.log_start),
            offset: record.offset(),
            digest: digest(record),
        };
        self.partitions.insert(partition, last);
    }

    /// Whether `record` is the last one that was read of its partition.
    pub(super) fn ends_with(&self, record: &impl Message) -> bool {
        self.partitions
            .get(&record.partition())
            .is_some_and(|last| last.offset == record.offset() && last.digest == digest(record))
    }

    /// Whether a topic with these offsets still has all that were read. A deletion counts even if it
    /// removed only settled records, because it changes which copy of an event an audit record settles.
    pub(super) fn is_retained(&self, retained: &BTreeMap<i32, Range<i64>>) -> bool {
        self.partitions.iter().all(|(partition, last)| {
            retained.get(partition).is_some_and(|offsets| {
                offsets.start == last.log_start && offsets.contains(&last.offset)
            })
        })
    }
}

fn digest(record: &impl Message) -> u64 {
    let timestamp = record.timestamp().to_millis().unwrap_or_default();
    let mut hash = Sha256::new();
    hash.update(timestamp.to_be_bytes());
    hash.update(record.payload().unwrap_or_default());
    let mut first = [0; 8];
    first.copy_from_slice(&hash.finalize()[..8]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    use rdkafka::Timestamp;
    use rdkafka::message::OwnedMessage;

    use super::*;
    use crate::common::recorded;
    use crate::deadletter::{Audit, Letter, LetterId};

    fn record(offset: i64, time_ms: i64, value: &str) -> OwnedMessage {
        let time = Timestamp::CreateTime(time_ms);
        let value = Some(value.as_bytes().to_vec());
        OwnedMessage::new(value, None, "dlq".to_owned(), time, 0, offset, None)
    }

    #[test]
    fn a_deletion_or_a_truncation_is_noticed() {
        let mut progress = TopicProgress::default();
        progress.advance(&record(5, 10, "a"), 2);
        // Records were deleted between the two reads.
        progress.advance(&record(7, 20, "b"), 3);
        for (offsets, is_retained) in [(2..8, true), (2..99, true), (3..8, false), (2..7, false)] {
            let retained = BTreeMap::from([(0, offsets), (1, 0..4)]);
            assert_eq!(progress.is_retained(&retained), is_retained, "{retained:?}");
        }
        assert!(!progress.is_retained(&BTreeMap::new()));
        assert!(progress.ends_with(&record(7, 20, "b")));
        for other in [record(8, 20, "b"), record(7, 21, "b"), record(7, 20, "c")] {
            assert!(!progress.ends_with(&other), "{other:?}");
        }
    }

    #[test]
    fn a_stored_checkpoint_matches_later_copies_and_is_no_audit_record() {
        let [pending, early] = ["pending", "early"].map(|name| LetterId::of(&[name]));
        let mut checkpoint = LetterCheckpoint::default();
        checkpoint.letters.topic_id = u128::MAX;
        checkpoint.letters.advance(&record(3, 10, "a"), 0);
        checkpoint.tally.ledger.add(pending, 0, 3);
        checkpoint.tally.ledger.settle(early);
        let stored = checkpoint.into_record("shop", "dlq.audit", 1).unwrap();
        let value = stored.value.unwrap();
        assert!(Audit::decode(&value).is_err());
        assert!(LetterCheckpoint::decode(&value, "other").is_none());

        let mut read = LetterCheckpoint::decode(&value, "shop").unwrap();
        assert_eq!(read.letters.topic_id, u128::MAX);
        assert!(read.letters.ends_with(&record(3, 10, "a")));
        for (id, offset) in [(early, 4), (early, 5), (pending, 6)] {
            read.tally.ledger.add(id, 0, offset);
        }
        read.tally.ledger.settle(pending);
        let mut offsets: Vec<i64> = read
            .tally
            .ledger
            .pending()
            .map(|(_, offset)| offset)
            .collect();
        offsets.sort_unstable();
        assert_eq!(offsets, [5, 6]);
    }

    /// A topic of a recorded deployment.
    fn recorded_topic(deployment: &serde_json::Value, suffix: &str) -> Vec<OwnedMessage> {
        (0..)
            .zip(recorded::records(deployment, suffix))
            .map(|(offset, stored)| {
                let time_ms = stored["timestamp"].as_i64().unwrap();
                record(offset, time_ms, stored["value"].as_str().unwrap())
            })
            .collect()
    }

    #[test]
    fn the_checkpoint_of_every_release_has_the_result_of_reading_both_topics() {
        for deployment in recorded::deployments("dead-letters.json") {
            let connector = deployment["name"].as_str().unwrap();
            let mut audits = recorded_topic(&deployment, "-dlq.audit");
            let last = audits.pop().unwrap();
            let text = std::str::from_utf8(last.payload().unwrap()).unwrap();
            let stored = LetterCheckpoint::decode(text.as_bytes(), connector).unwrap();
            let tally = &stored.tally;
            let mut pending: Vec<(i32, i64)> = tally.ledger.pending().collect();
            pending.sort_unstable();
            assert_eq!(pending, [(0, 0), (0, 102)]);
            assert_eq!((tally.replayed, tally.discarded), (1, 100));

            let mut read = LetterCheckpoint::default();
            read.letters.topic_id = stored.letters.topic_id;
            read.audit.topic_id = stored.audit.topic_id;
            for record in recorded_topic(&deployment, "-dlq") {
                let letter = Letter::decode(record.payload().unwrap()).unwrap();
                read.tally.ledger.add(letter.id(), 0, record.offset());
                read.letters.advance(&record, 0);
            }
            for record in audits {
                let audit = Audit::decode(record.payload().unwrap()).unwrap();
                read.tally.add_audit(&audit);
                read.audit.advance(&record, 0);
            }
            let key = &recorded::records(&deployment, "-dlq.audit").last().unwrap()["key"];
            for checkpoint in [stored, read] {
                let written = checkpoint.into_record(connector, "audit", 1).unwrap();
                assert_eq!(written.key.as_deref(), key.as_str().map(str::as_bytes));
                let value = written.value.unwrap();
                recorded::assert_has_all(std::str::from_utf8(&value).unwrap(), text);
            }
        }
    }
}
