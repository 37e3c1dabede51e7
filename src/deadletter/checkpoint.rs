//! A checkpoint: which dead letters were pending at a position of both topics, so that a reader can
//! resume there.
//!
//! It is a record of the audit topic, with an `action` of its own. It only saves work: a
//! reader that resumes from any intact checkpoint gets the result of reading both topics in full.
//!
//! A checkpoint lists the pending records instead of a lowest offset, because one forgotten record would otherwise keep
//! all later ones in every read. It counts only while its `TopicCursor`s still fit both topics.

use std::borrow::Cow;
use std::collections::BTreeMap;

use rdkafka::Message;
use rdkafka::message::BorrowedMessage;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use smallvec::SmallVec;
use tokio_util::sync::CancellationToken;

use super::ledger::LetterTally;
use super::log::Log;
use crate::common::error::Failure;
use crate::common::record::Record;
use crate::kafka::{Anchors, EndOffsets, TopicChange, TopicCursor};

/// Fewer audit records than this are not worth a checkpoint.
pub(super) const MIN_AUDIT_RECORDS: usize = 100;
/// Each takes about 50 bytes, and the record must fit into Kafka's default limit of 1 MB.
const MAX_LEDGER_SIZE: usize = 10_000;
const VERSION: u32 = 1;
const ACTION: &str = "checkpoint";

/// What has been read of a connector's two topics. The default is their beginning.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LetterCheckpoint {
    pub(crate) letters: TopicCursor,
    pub(crate) audit: TopicCursor,
    #[serde(flatten)]
    pub(crate) tally: LetterTally,
}

#[derive(Serialize, Deserialize)]
struct CheckpointDocument {
    version: u32,
    action: String,
    connector: String,
    checkpoint: LetterCheckpoint,
}

impl LetterCheckpoint {
    /// Passes the new records of `topics` to `on_record`, which adds them to the tally. Blocks.
    pub(crate) fn read_on(
        &mut self,
        log: &Log,
        topics: &[String],
        anchors: Anchors,
        cancel: &CancellationToken,
        on_record: &mut dyn FnMut(&mut LetterTally, &BorrowedMessage<'_>),
    ) -> Result<TopicChange, Failure> {
        let [letters, audit] = log.topic_names();
        let mut cursors =
            BTreeMap::from([(&*letters, &mut self.letters), (&*audit, &mut self.audit)]);
        cursors.retain(|name, _| topics.iter().any(|topic| topic == name));
        log.reader()?.read_on(
            &mut cursors,
            anchors,
            cancel,
            &|record| digest(record),
            &mut |record| on_record(&mut self.tally, record),
        )
    }

    /// Where the audit topic ended, for [`Log::follow`].
    pub(crate) fn audit_ends(&self) -> EndOffsets {
        self.audit
            .partitions
            .iter()
            .map(|(number, partition)| (*number, partition.read.end))
            .collect()
    }

    /// Whether [`Log::next_checkpoint`] is worth a call, after `written` more audit records.
    pub(crate) fn may_be_due(&self, written: usize) -> bool {
        self.tally.audit_records + written >= MIN_AUDIT_RECORDS
    }

    /// Whether it pays to store this checkpoint. It then takes less room than the records since the previous one.
    pub(crate) fn is_due(&self) -> bool {
        let size = self.tally.ledger.size();
        size <= MAX_LEDGER_SIZE && self.tally.audit_records >= MIN_AUDIT_RECORDS.max(size)
    }

    pub(super) fn key(connector: &str) -> Vec<u8> {
        format!("__walpost.checkpoint:{connector}").into_bytes()
    }

    /// The record for the audit topic.
    pub(super) fn into_record(
        mut self,
        connector: &str,
        topic: &str,
        now_ms: i64,
    ) -> serde_json::Result<Record<'static>> {
        for cursor in [&mut self.letters, &mut self.audit] {
            cursor
                .partitions
                .retain(|_, partition| partition.anchor.is_some());
        }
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
        let mut checkpoint = is_own.then_some(document.checkpoint)?;
        for cursor in [&mut checkpoint.letters, &mut checkpoint.audit] {
            for partition in cursor.partitions.values_mut() {
                partition.read.end = partition.anchor?.offset.saturating_add(1);
            }
        }
        Some(checkpoint)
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
    use crate::kafka::{Anchor, PartitionCursor};

    fn record(offset: i64, time_ms: i64, value: &str) -> OwnedMessage {
        let time = Timestamp::CreateTime(time_ms);
        let value = Some(value.as_bytes().to_vec());
        OwnedMessage::new(value, None, "dlq".to_owned(), time, 0, offset, None)
    }

    fn advance(cursor: &mut TopicCursor, record: &OwnedMessage) {
        let offset = record.offset();
        let anchor = Anchor {
            offset,
            digest: digest(record),
        };
        cursor
            .partitions
            .insert(0, PartitionCursor::at(offset + 1, Some(anchor)));
    }

    #[test]
    fn a_digest_covers_the_time_and_the_value() {
        let last = digest(&record(7, 20, "b"));
        assert_ne!(last, digest(&record(7, 21, "b")));
        assert_ne!(last, digest(&record(7, 20, "c")));
    }

    #[test]
    fn a_stored_checkpoint_matches_later_copies_and_is_no_audit_record() {
        let [pending, early] = ["pending", "early"].map(|name| LetterId::of(&[name]));
        let mut checkpoint = LetterCheckpoint::default();
        checkpoint.letters.topic_id = u128::MAX;
        advance(&mut checkpoint.letters, &record(3, 10, "a"));
        checkpoint
            .letters
            .partitions
            .insert(1, PartitionCursor::at(0, None));
        checkpoint.tally.ledger.add(pending, 0, 3);
        checkpoint.tally.ledger.settle(early);
        let stored = checkpoint.into_record("shop", "dlq.audit", 1).unwrap();
        let value = stored.value.unwrap();
        assert!(Audit::decode(&value).is_err());
        assert!(LetterCheckpoint::decode(&value, "other").is_none());

        let mut read = LetterCheckpoint::decode(&value, "shop").unwrap();
        assert_eq!(read.letters.topic_id, u128::MAX);
        let digest = digest(&record(3, 10, "a"));
        let partition = &read.letters.partitions[&0];
        assert_eq!(partition.anchor, Some(Anchor { offset: 3, digest }));
        assert_eq!(partition.read.end, 4);
        let stored =
            format!(r#""partitions":{{"0":{{"log_start":0,"offset":3,"digest":{digest}}}}}"#);
        assert!(std::str::from_utf8(&value).unwrap().contains(&stored));
        for (id, offset) in [(early, 4), (early, 5), (pending, 6)] {
            read.tally.ledger.add(id, 0, offset);
        }
        read.tally.ledger.settle(pending);
        let mut offsets: Vec<i64> = read
            .tally
            .ledger
            .pending
            .iter()
            .map(|place| place.2)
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
            let mut pending: Vec<(i32, i64)> = tally
                .ledger
                .pending
                .iter()
                .map(|place| (place.1, place.2))
                .collect();
            pending.sort_unstable();
            assert_eq!(pending, [(0, 0), (0, 102)]);
            assert_eq!((tally.replayed, tally.discarded), (1, 100));

            let mut read = LetterCheckpoint::default();
            read.letters.topic_id = stored.letters.topic_id;
            read.audit.topic_id = stored.audit.topic_id;
            for record in recorded_topic(&deployment, "-dlq") {
                let letter = Letter::decode(record.payload().unwrap()).unwrap();
                read.tally.ledger.add(letter.id(), 0, record.offset());
                advance(&mut read.letters, &record);
            }
            for record in audits {
                let audit = Audit::decode(record.payload().unwrap()).unwrap();
                read.tally.add_audit(&audit);
                advance(&mut read.audit, &record);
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
