//! Reads a sealed batch with kafka-protocol's decoder, which shares no code with the builder.

use std::io::Read as _;

use bytes::{Buf as _, Bytes};
use kafka_protocol::records::{Compression, RecordBatchDecoder};

use super::{BatchIdentity, ProducerId, SealedBatch};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadBatch {
    pub(crate) identity: BatchIdentity,
    pub(crate) records: Vec<ReadRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadRecord {
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    /// The decoder keeps only one header of each name.
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub(crate) timestamp_ms: i64,
}

impl SealedBatch {
    /// Panics if the batch or its checksum is invalid.
    pub(crate) fn read(&self) -> ReadBatch {
        let mut bytes = self.bytes();
        let decompressor = |input: &mut Bytes, codec| Ok(Bytes::from(decompress(input, codec)));
        let batch =
            RecordBatchDecoder::decode_with_custom_compression(&mut bytes, Some(decompressor))
                .unwrap();
        assert!(bytes.is_empty());
        let first = &batch.records[0];
        let identity = BatchIdentity {
            producer: ProducerId {
                id: first.producer_id,
                epoch: first.producer_epoch,
            },
            base_sequence: first.sequence,
            transactional: first.transactional,
        };
        let records = batch.records.into_iter().zip(0..).map(|(record, offset)| {
            assert_eq!(record.offset, offset);
            let headers = record
                .headers
                .into_iter()
                .map(|(name, value)| (name.as_bytes().to_vec(), value.map(Vec::from)));
            ReadRecord {
                key: record.key.map(Vec::from),
                value: record.value.map(Vec::from),
                headers: headers.collect(),
                timestamp_ms: record.timestamp,
            }
        });
        ReadBatch {
            identity,
            records: records.collect(),
        }
    }
}

fn decompress(mut input: &[u8], codec: Compression) -> Vec<u8> {
    let mut out = Vec::new();
    match codec {
        Compression::None => out.extend_from_slice(input),
        Compression::Gzip => {
            flate2::read::GzDecoder::new(input)
                .read_to_end(&mut out)
                .unwrap();
        }
        Compression::Snappy => {
            input = input.strip_prefix(b"\x82SNAPPY\0").unwrap();
            assert_eq!([input.get_i32(), input.get_i32()], [1, 1], "versions");
            while !input.is_empty() {
                let length = input.get_u32() as usize;
                let block = input.split_off(..length).unwrap();
                out.extend(snap::raw::Decoder::new().decompress_vec(block).unwrap());
            }
        }
        Compression::Lz4 => {
            // A frame of one block also states its content size, which Kafka skips.
            assert!(matches!(input[4], 0x60 | 0x68), "independent blocks");
            assert_eq!(input[5], 0x40, "blocks of 64 KiB");
            lz4_flex::frame::FrameDecoder::new(input)
                .read_to_end(&mut out)
                .unwrap();
        }
        Compression::Zstd => {
            let length = zstd_safe::get_frame_content_size(input).unwrap().unwrap();
            out.resize(length as usize, 0);
            zstd_safe::decompress(out.as_mut_slice(), input).unwrap();
        }
    }
    out
}
