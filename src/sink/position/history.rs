//! The last records that a sink has applied in a partition. They identify its position in a log
//! whose offsets have changed.
//!
//! A partition starts by reading the last of them again, which verifies the log without another
//! client, and gives librdkafka the leader epoch that it needs to detect a later truncation.
//!
//! After an upgrade from 0.1.0 or a change of its offset, a partition has no history until a record is
//! applied. Until then the sink uses a mirror's translated offset if its database has reached the original
//! one, and otherwise treats the log as one without any applied record. It notices a truncation only if the
//! log ends before its offset.

use std::fmt;

use rdkafka::Message;
use rdkafka::message::BorrowedMessage;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::TopicId;
use crate::common::foreign::leader_epoch;
use crate::config::{EventHeaders, SinkConnector};
use crate::sink::consume::event::id_from_headers;

/// Records with ids only show how far to rewind. Without ids, the match must be unique.
const RECORDS_WITH_IDS: usize = 3;
const RECORDS_WITHOUT_IDS: usize = 8;

/// Identifies a record without revealing its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "CompactFingerprint")]
pub(in crate::sink) struct Fingerprint {
    pub(in crate::sink) offset: i64,
    pub(in crate::sink) time_ms: i64,
    /// Of the id, key and value. Other headers are left out, because mirrors add their own.
    pub(super) hash: u64,
    pub(super) has_id: bool,
}

/// It is read back into the fields in the order of their declaration.
type CompactFingerprint = (i64, i64, u64, bool);

impl From<Fingerprint> for CompactFingerprint {
    fn from(record: Fingerprint) -> Self {
        (record.offset, record.time_ms, record.hash, record.has_id)
    }
}

impl Fingerprint {
    pub(in crate::sink) fn of(
        record: &impl Message,
        id_header: &str,
        sink: &SinkConnector,
    ) -> Self {
        let id =
            id_from_headers(record, id_header, &sink.converters.header).map(|id| id.into_text());
        Self {
            offset: record.offset(),
            time_ms: time_ms(record),
            hash: hash_content(id.as_deref(), record.key(), record.payload()),
            has_id: id.is_some(),
        }
    }

    /// Whether both have the same content and timestamp, at whatever offsets.
    pub(in crate::sink) fn matches(&self, other: &Self) -> bool {
        (self.time_ms, self.hash) == (other.time_ms, other.hash)
    }
}

fn hash_content(id: Option<&str>, key: Option<&[u8]>, value: Option<&[u8]>) -> u64 {
    let mut digest = Sha256::new();
    for part in [id.map(str::as_bytes), key, value] {
        digest.update(
            part.map_or(u64::MAX, |part| part.len() as u64)
                .to_be_bytes(),
        );
        digest.update(part.unwrap_or_default());
    }
    let digest = digest.finalize();
    u64::from_be_bytes(std::array::from_fn(|index| digest[index]))
}

/// A record's timestamp; 0 if it has none.
pub(super) fn time_ms(record: &impl Message) -> i64 {
    record.timestamp().to_millis().unwrap_or(0).max(0)
}

/// What the database remembers of a partition besides its checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::sink) struct History {
    /// The last records before the stored offset, oldest first, with no other record between them.
    pub(in crate::sink) records: Vec<Fingerprint>,
    /// The leader epoch of the last one.
    pub(super) epoch: i32,
    /// The timestamp and hash of the first record since this history began.
    pub(super) first_ms: i64,
    pub(super) first_hash: u64,
    /// The log had earlier offsets then, whose records were applied or skipped deliberately.
    pub(super) has_predecessors: bool,
    /// The last leader epoch before the log was first truncated. Later epochs reuse offsets.
    pub(super) truncated_after: Option<i32>,
    /// `apply.id.header` when the records were applied, unless it was the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) custom_id_header: Option<String>,
}

impl History {
    /// The header with which a record must be read to compare it with this history. With any other, the
    /// log would seem to have been truncated.
    pub(in crate::sink) fn id_header(&self) -> &str {
        self.custom_id_header
            .as_deref()
            .unwrap_or(EventHeaders::DEFAULT_ID)
    }

    pub(super) fn has_ids(&self) -> bool {
        !self.records.is_empty() && self.records.iter().all(|record| record.has_id)
    }

    /// The history after `records`, which follow the offset `from`.
    pub(in crate::sink) fn after<'r, 'g: 'r>(
        &self,
        from: i64,
        records: impl ExactSizeIterator<Item = &'r BorrowedMessage<'g>>,
        sink: &SinkConnector,
    ) -> Self {
        let mut history = self.clone();
        let mut records = records.peekable();
        let id_header = sink.headers.id.as_str();
        let begins = self.records.is_empty() || self.id_header() != id_header;
        if let Some(first) = records.peek().filter(|_| begins) {
            history.records.clear();
            history.custom_id_header = sink.headers.custom_id().map(str::to_owned);
            let first = Fingerprint::of(*first, id_header, sink);
            history.first_ms = first.time_ms;
            history.first_hash = first.hash;
            history.has_predecessors = from > 0;
        }
        let skipped = records.len().saturating_sub(RECORDS_WITHOUT_IDS);
        for record in records.skip(skipped) {
            history
                .records
                .push(Fingerprint::of(record, id_header, sink));
            history.epoch = leader_epoch(record);
        }
        history.trim();
        history
    }

    /// Forgets all but the last records.
    pub(in crate::sink) fn trim(&mut self) {
        let mut last = self.records.iter().rev().take(RECORDS_WITHOUT_IDS);
        let kept = if last.all(|record| record.has_id) {
            RECORDS_WITH_IDS
        } else {
            RECORDS_WITHOUT_IDS
        };
        self.records
            .drain(..self.records.len().saturating_sub(kept));
    }

    /// The history for a position that was not reached by applying records.
    pub(super) fn without_records(&self) -> Self {
        Self {
            truncated_after: self.truncated_after,
            ..Self::default()
        }
    }

    pub(in crate::sink) fn contains(&self, record: &Fingerprint) -> bool {
        self.records.iter().any(|known| known.matches(record))
    }

    /// The suffix for the id of `record`. `recreated` is the id of its topic, if an earlier topic has
    /// used the same name.
    pub(in crate::sink) fn id_suffix(
        &self,
        record: &BorrowedMessage<'_>,
        recreated: Option<TopicId>,
    ) -> IdSuffix {
        let reused =
            |truncated_after| Some(leader_epoch(record)).filter(|own| *own > truncated_after);
        IdSuffix {
            topic_id: recreated,
            epoch: self.truncated_after.and_then(reused),
        }
    }
}

/// Makes `topic-partition-offset` unique where an earlier record has had the same offset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::sink) struct IdSuffix {
    topic_id: Option<TopicId>,
    epoch: Option<i32>,
}

impl fmt::Display for IdSuffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.topic_id.map_or(Ok(()), |id| write!(f, "@{id}"))?;
        self.epoch.map_or(Ok(()), |epoch| write!(f, "#{epoch}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_record_has_its_released_value() {
        assert_eq!(
            hash_content(Some("7"), Some(b"key"), None),
            0x2df8_c646_e794_c8f8
        );
    }
}
