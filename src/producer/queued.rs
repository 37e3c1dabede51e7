//! A record that waits for a client.
//!
//! A backlog keeps tens of thousands of them, so key, value and headers share one allocation.

use rdkafka::message::{Header, OwnedHeaders};
use tokio::time::Instant;

use crate::record::Record;

/// The length of a null field.
const NULL: u32 = u32::MAX;

pub(super) struct QueuedRecord {
    /// Key, value, and each header's name and value, each preceded by its length.
    fields: Box<[u8]>,
    headers: u32,
    pub(super) timestamp_ms: Option<i64>,
    pub(super) queued_at: Instant,
    pub(super) size: usize,
    pub(super) opaque: usize,
    /// It must not share a request with other records.
    pub(super) alone: bool,
}

impl QueuedRecord {
    /// Copies a record that is within the client's size limit, which is at most 1 GB.
    pub(super) fn new(record: &Record<'_>, opaque: usize, queued_at: Instant) -> Self {
        let (size, headers) = (record.size(), record.headers.len());
        let mut fields = Vec::with_capacity(size + 2 * (1 + headers) * size_of::<u32>());
        let mut put = |field: Option<&[u8]>| {
            let length = field.map_or(NULL, |bytes| bytes.len() as u32);
            fields.extend_from_slice(&length.to_ne_bytes());
            fields.extend_from_slice(field.unwrap_or_default());
        };
        put(record.key.as_deref());
        put(record.value.as_deref());
        for header in &record.headers {
            put(Some(header.name.as_bytes()));
            put(header.value.as_deref());
        }
        Self {
            fields: fields.into_boxed_slice(),
            headers: headers as u32,
            timestamp_ms: record.timestamp_ms,
            queued_at,
            size,
            opaque,
            alone: false,
        }
    }

    /// Key, value and headers.
    pub(super) fn parts(&self) -> (Option<&[u8]>, Option<&[u8]>, Option<OwnedHeaders>) {
        let mut rest = &*self.fields;
        let mut take = || {
            let (length, after) = rest.split_first_chunk()?;
            rest = after;
            match u32::from_ne_bytes(*length) {
                NULL => None,
                length => rest.split_off(..length as usize),
            }
        };
        let (key, value) = (take(), take());
        let headers = (self.headers > 0).then(|| {
            let empty = OwnedHeaders::new_with_capacity(self.headers as usize);
            (0..self.headers).fold(empty, |headers, _| {
                headers.insert(Header {
                    key: &String::from_utf8_lossy(take().unwrap_or_default()),
                    value: take(),
                })
            })
        });
        (key, value, headers)
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::message::Headers as _;

    use super::*;

    #[test]
    fn null_empty_and_binary_fields_stay_distinct() {
        let fields: [Option<&[u8]>; 3] = [None, Some(b""), Some(b"\xff\xff\xff\xff\0")];
        for (key, value) in fields
            .iter()
            .flat_map(|key| fields.map(|value| (*key, value)))
        {
            for headers in [&[][..], &[("", key), ("größe", value), ("größe", key)]] {
                let header = |&(name, value): &(&'static str, Option<&'static [u8]>)| {
                    crate::record::Header {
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
                let queued = QueuedRecord::new(&record, 0, Instant::now());
                let parts = queued.parts();
                assert_eq!((parts.0, parts.1), (key, value));
                let copied = parts.2.iter().flat_map(|headers| headers.iter());
                assert!(
                    copied
                        .map(|header| (header.key, header.value))
                        .eq(headers.iter().copied())
                );
            }
        }
    }
}
