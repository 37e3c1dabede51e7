//! Record batches in format 2.
//!
//! Records are written behind a gap for the header, so sealing an uncompressed batch copies nothing.

use std::fmt;

use bytes::{BufMut as _, Bytes};

use super::{Compressor, ProducerId};
use crate::common::varint;

const HEADER_BYTES: usize = 61;
/// The length field counts the bytes from here on.
const LENGTH_END: usize = 12;
/// The checksum covers everything behind it.
const CHECKSUM: std::ops::Range<usize> = 17..21;
const FORMAT: u8 = 2;
const TRANSACTIONAL: i16 = 1 << 4;
const NULL_LENGTH: i64 = -1;

/// `H` yields each header's name and value. Names may repeat.
pub(crate) struct Record<'a, H> {
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: H,
    pub(crate) timestamp_ms: i64,
}

/// The fields by which a broker recognizes a repeated, missing or fenced batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchIdentity {
    pub(crate) producer: ProducerId,
    pub(crate) base_sequence: i32,
    pub(crate) transactional: bool,
}

pub(crate) struct BatchBuilder {
    bytes: Vec<u8>,
    /// The current record's encoded headers. Their size is needed before they can be written.
    headers: Vec<u8>,
    records: i32,
    first_timestamp_ms: i64,
    max_timestamp_ms: i64,
}

impl BatchBuilder {
    /// `bytes` is an estimate for the encoded records.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + bytes);
        bytes.resize(HEADER_BYTES, 0);
        Self {
            bytes,
            headers: Vec::new(),
            records: 0,
            first_timestamp_ms: 0,
            max_timestamp_ms: i64::MIN,
        }
    }

    /// The size with the header. The sealed batch is never larger.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The bytes that sealing compresses.
    pub(crate) fn encoded_records(&self) -> &[u8] {
        &self.bytes[HEADER_BYTES..]
    }

    /// Appends `record` unless the batch would exceed `max_bytes`. The first record always fits.
    pub(crate) fn try_push<'h>(
        &mut self,
        record: Record<'_, impl Iterator<Item = (&'h [u8], Option<&'h [u8]>)>>,
        max_bytes: usize,
    ) -> bool {
        self.headers.clear();
        let mut header_count = 0;
        for (name, value) in record.headers {
            put_field(&mut self.headers, Some(name));
            put_field(&mut self.headers, value);
            header_count += 1;
        }
        if self.records == 0 {
            self.first_timestamp_ms = record.timestamp_ms;
        }
        let attributes = 0_u8;
        let timestamp_delta = record.timestamp_ms.wrapping_sub(self.first_timestamp_ms);
        let offset_delta = i64::from(self.records);
        let length = size_of_val(&attributes)
            + varint::size(timestamp_delta)
            + varint::size(offset_delta)
            + field_size(record.key)
            + field_size(record.value)
            + varint::size(header_count)
            + self.headers.len();
        let added = varint::size(length as i64) + length;
        if self.records > 0 && self.size() + added > max_bytes {
            return false;
        }

        let out = &mut self.bytes;
        out.reserve(added);
        varint::write(out, length as i64);
        out.push(attributes);
        varint::write(out, timestamp_delta);
        varint::write(out, offset_delta);
        put_field(out, record.key);
        put_field(out, record.value);
        varint::write(out, header_count);
        out.extend_from_slice(&self.headers);
        self.records += 1;
        self.max_timestamp_ms = self.max_timestamp_ms.max(record.timestamp_ms);
        true
    }

    /// Finishes a batch of at least one record. As with librdkafka, it stays uncompressed unless
    /// compression makes it smaller.
    pub(crate) fn seal(self, identity: BatchIdentity, compressor: &mut Compressor) -> SealedBatch {
        debug_assert!(self.records > 0, "a broker rejects an empty batch");
        let mut bytes = self.bytes;
        let mut attributes = 0;
        if let Some(compressed) = compressor.compress(&bytes[HEADER_BYTES..]) {
            bytes = [&[0; HEADER_BYTES], compressed.as_slice()].concat();
            attributes |= compressor.attribute();
        }
        if identity.transactional {
            attributes |= TRANSACTIONAL;
        }

        let length = bytes.len() - LENGTH_END;
        let mut header = &mut bytes[..HEADER_BYTES];
        header.put_i64(0); // base offset, set by the broker
        header.put_i32(length as i32);
        header.put_i32(-1); // leader epoch, set by the broker
        header.put_u8(FORMAT);
        header.put_u32(0); // checksum
        header.put_i16(attributes);
        header.put_i32(self.records - 1); // last offset delta
        header.put_i64(self.first_timestamp_ms);
        header.put_i64(self.max_timestamp_ms);
        header.put_i64(identity.producer.id);
        header.put_i16(identity.producer.epoch);
        header.put_i32(identity.base_sequence);
        header.put_i32(self.records);
        let checksum = crc32c::crc32c(&bytes[CHECKSUM.end..]);
        bytes[CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
        SealedBatch(bytes.into())
    }
}

/// A finished batch; clones share its bytes. It cannot change, because a broker acknowledges a
/// repeated sequence without comparing the content.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SealedBatch(Bytes);

impl SealedBatch {
    pub(crate) fn size(&self) -> usize {
        self.0.len()
    }

    pub(super) fn bytes(&self) -> Bytes {
        self.0.clone()
    }
}

/// Hides the keys and payloads.
impl fmt::Debug for SealedBatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "SealedBatch({} bytes)", self.size())
    }
}

fn field_size(field: Option<&[u8]>) -> usize {
    match field {
        Some(bytes) => varint::size(bytes.len() as i64) + bytes.len(),
        None => varint::size(NULL_LENGTH),
    }
}

fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    varint::write(out, field.map_or(NULL_LENGTH, |bytes| bytes.len() as i64));
    out.extend_from_slice(field.unwrap_or_default());
}
