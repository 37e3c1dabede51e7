//! A record that waits for a client.
//!
//! A backlog keeps tens of thousands of them. Consecutive records of a partition share one allocation,
//! so that sending them reads memory sequentially.

use bytes::BytesMut;
use rdkafka::message::{Header, OwnedHeaders, OwnedMessage, Timestamp};
use tokio::time::Instant;

use crate::common::foreign::{RawHeader, RawRecord};
use crate::common::record::Record;

/// The offset of a record that Kafka has not acknowledged.
pub(in crate::producer) const NO_OFFSET: i64 = -1;

/// The length of a null field.
const NULL: u32 = u32::MAX;

/// The largest allocation that records share. Up to this size, mimalloc reuses the pages of freed chunks
/// for librdkafka's copies.
const CHUNK_BYTES: usize = 8 << 10;

/// What the producer keeps about a record, besides its content.
#[derive(Clone, Copy)]
pub(in crate::producer) struct Tracking {
    pub(in crate::producer) queued_at: Instant,
    pub(in crate::producer) size: usize,
    pub(in crate::producer) opaque: usize,
    /// It must not share a request with other records.
    pub(in crate::producer) alone: bool,
}

pub(in crate::producer) struct QueuedRecord {
    /// Key, value, and each header's name and value, each preceded by its length.
    fields: BytesMut,
    headers: u32,
    pub(in crate::producer) timestamp_ms: Option<i64>,
    pub(in crate::producer) tracking: Tracking,
}

/// Allocates records from chunks. A chunk is freed with its last record.
#[derive(Default)]
pub(in crate::producer) struct RecordArena {
    unused: BytesMut,
    /// Chunks grow with the bytes copied so far, so that a quiet partition wastes no memory.
    copied_bytes: usize,
}

impl RecordArena {
    /// Copies a record that is within the client's size limit, which is at most 1 GB.
    pub(in crate::producer) fn copy(
        &mut self,
        record: &Record<'_>,
        tracking: Tracking,
    ) -> QueuedRecord {
        let headers = record.headers.len();
        let bytes = tracking.size + 2 * (1 + headers) * size_of::<u32>();
        if self.unused.capacity() < bytes {
            let records = self.copied_bytes.min(CHUNK_BYTES) / bytes;
            self.unused = BytesMut::with_capacity(records.max(1) * bytes);
        }
        self.copied_bytes += bytes;
        let mut put = |field: Option<&[u8]>| {
            let length = field.map_or(NULL, |bytes| bytes.len() as u32);
            self.unused.extend_from_slice(&length.to_ne_bytes());
            self.unused.extend_from_slice(field.unwrap_or_default());
        };
        put(record.key.as_deref());
        put(record.value.as_deref());
        for header in &record.headers {
            put(Some(header.name.as_bytes()));
            put(header.value.as_deref());
        }
        QueuedRecord {
            fields: self.unused.split(),
            headers: headers as u32,
            timestamp_ms: record.timestamp_ms,
            tracking,
        }
    }
}

impl QueuedRecord {
    pub(in crate::producer) fn content(
        &self,
    ) -> RawRecord<'_, impl ExactSizeIterator<Item = RawHeader<'_>>> {
        let mut rest = &*self.fields;
        let mut take = move || {
            let (length, after) = rest.split_first_chunk()?;
            rest = after;
            match u32::from_ne_bytes(*length) {
                NULL => None,
                length => rest.split_off(..length as usize),
            }
        };
        RawRecord {
            key: take(),
            value: take(),
            headers: (0..self.headers).map(move |_| (take().unwrap_or_default(), take())),
            timestamp_ms: self.timestamp_ms,
        }
    }

    /// The record as a delivery report of librdkafka would show it.
    pub(in crate::producer) fn to_message(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> OwnedMessage {
        let content = self.content();
        let mut headers = OwnedHeaders::new();
        for (name, value) in content.headers {
            let key = &String::from_utf8_lossy(name);
            headers = headers.insert(Header { key, value });
        }
        let value = content.value.map(Vec::from);
        let key = content.key.map(Vec::from);
        let topic = topic.to_owned();
        let time = Timestamp::NotAvailable;
        OwnedMessage::new(value, key, topic, time, partition, offset, Some(headers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_empty_and_binary_fields_stay_distinct() {
        let mut arena = RecordArena::default();
        let fields: [Option<&[u8]>; 3] = [None, Some(b""), Some(b"\xff\xff\xff\xff\0")];
        for (key, value) in fields
            .iter()
            .flat_map(|key| fields.map(|value| (*key, value)))
        {
            for headers in [&[][..], &[("", key), ("größe", value), ("größe", key)]] {
                let header = |&(name, value): &(&'static str, Option<&'static [u8]>)| {
                    crate::common::record::Header {
                        name: name.into(),
                        value: value.map(Into::into),
                    }
                };
                let record = Record {
                    topic: "orders".into(),
                    partition: None,
                    key: key.map(Into::into),
                    value: value.map(Into::into),
                    headers: headers.iter().map(header).collect(),
                    timestamp_ms: None,
                };
                let tracking = Tracking {
                    queued_at: Instant::now(),
                    size: record.size(),
                    opaque: 0,
                    alone: false,
                };
                let queued = arena.copy(&record, tracking);
                let copy = queued.content();
                assert_eq!((copy.key, copy.value), (key, value));
                let expected = headers
                    .iter()
                    .map(|(name, value)| (name.as_bytes(), *value));
                assert!(copy.headers.eq(expected));
            }
        }
    }
}
