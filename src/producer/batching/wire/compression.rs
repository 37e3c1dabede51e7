//! The four codecs, in the framings that Kafka reads.

use std::io::Write as _;

use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use zstd_safe::CCtx;

/// The start of a snappy-java stream: its magic number, its version and the oldest compatible one.
const SNAPPY_HEADER: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// Snappy's own block size, which librdkafka uses too. Smaller blocks compress worse.
const SNAPPY_BLOCK_BYTES: usize = 64 << 10;
const MAX_GZIP_LEVEL: u32 = 9;

/// Without a level, a codec uses its default. A level that is too high means the highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Gzip { level: Option<u32> },
    Snappy,
    Lz4,
    Zstd { level: Option<i32> },
}

impl Compression {
    /// The codec of a `compression.type`. A negative level selects its default.
    pub(crate) fn named(name: &str, level: i32) -> Option<Self> {
        match name {
            "none" => Some(Self::None),
            "gzip" => Some(Self::Gzip {
                level: level.try_into().ok(),
            }),
            "snappy" => Some(Self::Snappy),
            "lz4" => Some(Self::Lz4),
            "zstd" => Some(Self::Zstd {
                level: (level >= 0).then_some(level),
            }),
            _ => None,
        }
    }
}

pub(crate) struct Compressor {
    compression: Compression,
    /// Reused, because creating it takes longer than compressing a small batch.
    zstd: Option<CCtx<'static>>,
}

impl Compressor {
    pub(crate) fn new(compression: Compression) -> Self {
        Self {
            compression,
            zstd: None,
        }
    }

    /// The codec's number in a batch's attributes.
    pub(super) fn attribute(&self) -> i16 {
        match self.compression {
            Compression::None => 0,
            Compression::Gzip { .. } => 1,
            Compression::Snappy => 2,
            Compression::Lz4 => 3,
            Compression::Zstd { .. } => 4,
        }
    }

    /// `None` unless the codec produces something smaller than `records`.
    pub(crate) fn compress(&mut self, records: &[u8]) -> Option<Vec<u8>> {
        let compressed = match self.compression {
            Compression::None => None,
            Compression::Gzip { level } => gzip(records, level),
            Compression::Snappy => snappy(records),
            Compression::Lz4 => lz4(records),
            Compression::Zstd { level } => {
                zstd(self.zstd.get_or_insert_with(CCtx::create), records, level)
            }
        };
        compressed.filter(|compressed| compressed.len() < records.len())
    }
}

fn gzip(records: &[u8], level: Option<u32>) -> Option<Vec<u8>> {
    let level = level.map(|level| flate2::Compression::new(level.min(MAX_GZIP_LEVEL)));
    let mut encoder = GzEncoder::new(Vec::new(), level.unwrap_or_default());
    encoder.write_all(records).ok()?;
    encoder.finish().ok()
}

fn snappy(records: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = snap::raw::Encoder::new();
    let mut out = SNAPPY_HEADER.to_vec();
    for block in records.chunks(SNAPPY_BLOCK_BYTES) {
        let compressed = encoder.compress_vec(block).ok()?;
        out.extend_from_slice(&(compressed.len() as u32).to_be_bytes());
        out.extend_from_slice(&compressed);
    }
    Some(out)
}

fn lz4(records: &[u8]) -> Option<Vec<u8>> {
    // Kafka rejects linked blocks, and allocates a buffer of the declared block size.
    let frame = FrameInfo::new()
        .block_mode(BlockMode::Independent)
        .block_size(BlockSize::Max64KB);
    let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
    encoder.write_all(records).ok()?;
    encoder.finish().ok()
}

fn zstd(context: &mut CCtx<'_>, records: &[u8], level: Option<i32>) -> Option<Vec<u8>> {
    let level = level.unwrap_or(zstd_safe::CLEVEL_DEFAULT);
    let mut out = vec![0; zstd_safe::compress_bound(records.len())];
    let length = context.compress(out.as_mut_slice(), records, level).ok()?;
    out.truncate(length);
    Some(out)
}
