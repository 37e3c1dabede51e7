//! Keeps the entries of a comparison on disk, in buckets by key, so that one bucket at a time fits into memory.
//!
//! An entry has only hashes, whose secret stays in memory. The file has no name, so no crash leaves it behind.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;

use crate::common::error::Failure;

pub(super) const BUCKETS: usize = 256;

/// A bucket's entries are written in blocks of about this size.
const BLOCK_BYTES: usize = 16 << 10;

/// The [`Entry::encoding`] of a key that its table can no longer have, and of no other.
pub(super) const OLD_KEY: u32 = u32::MAX;

/// The bytes of an entry before its cells.
const HEADER_BYTES: usize = 41;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Live,
    Deleted,
    /// A row that cannot be published, or a record that the connector would not have written.
    Unusable,
    /// A live record in a renamed topic that does not name its connector.
    Unmarked,
    /// A row whose record exceeds a size limit. It may have been published under an earlier limit.
    Oversized,
}

/// A row of a table, or a record of its topic.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Entry<'a> {
    /// The hash of the table and the key.
    pub(super) key: u128,
    /// The number of the table in this comparison.
    pub(super) table: u32,
    pub(super) kind: Kind,
    /// The record's partition and offset.
    pub(super) position: (i32, i64),
    /// A hash of the record's key as Kafka has it, which changes with the key's schema. For a row, a hash of
    /// its key as Postgres has it.
    pub(super) encoding: u32,
    /// A [cell](super::cells) for each column.
    pub(super) cells: &'a [u32],
}

pub(super) struct ScratchWriter {
    scratch: Scratch,
    length: u64,
    buffers: Vec<Vec<u8>>,
}

pub(super) struct Scratch {
    file: File,
    /// For each bucket, the start and the length of its blocks.
    blocks: Vec<Vec<(u64, usize)>>,
}

fn failure(error: io::Error) -> Failure {
    let directory = std::env::temp_dir();
    Failure::config(format!(
        "use a scratch file in {}: {error}; set TMPDIR to a directory with enough free space",
        directory.display()
    ))
}

impl ScratchWriter {
    pub(super) fn create() -> Result<Self, Failure> {
        tempfile::tempfile().map(Self::new).map_err(failure)
    }

    fn new(file: File) -> Self {
        let blocks = vec![Vec::new(); BUCKETS];
        Self {
            scratch: Scratch { file, blocks },
            length: 0,
            buffers: vec![Vec::new(); BUCKETS],
        }
    }

    pub(super) fn push(&mut self, entry: &Entry<'_>) -> Result<(), Failure> {
        let bucket = entry.key as usize % BUCKETS;
        if self.buffers[bucket].len() + HEADER_BYTES + size_of_val(entry.cells) > BLOCK_BYTES {
            self.flush(bucket)?;
        }
        let buffer = &mut self.buffers[bucket];
        buffer.extend_from_slice(&entry.key.to_le_bytes());
        buffer.extend_from_slice(&entry.table.to_le_bytes());
        buffer.push(entry.kind as u8);
        buffer.extend_from_slice(&entry.position.0.to_le_bytes());
        buffer.extend_from_slice(&entry.position.1.to_le_bytes());
        buffer.extend_from_slice(&entry.encoding.to_le_bytes());
        buffer.extend_from_slice(&(entry.cells.len() as u32).to_le_bytes());
        for cell in entry.cells {
            buffer.extend_from_slice(&cell.to_le_bytes());
        }
        Ok(())
    }

    fn flush(&mut self, bucket: usize) -> Result<(), Failure> {
        let buffer = &mut self.buffers[bucket];
        if !buffer.is_empty() {
            self.scratch.file.write_all(buffer).map_err(failure)?;
            self.scratch.blocks[bucket].push((self.length, buffer.len()));
            self.length += buffer.len() as u64;
            buffer.clear();
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Scratch, Failure> {
        (0..BUCKETS).try_for_each(|bucket| self.flush(bucket))?;
        Ok(self.scratch)
    }
}

impl Scratch {
    /// Passes the entries of a bucket to `on_entry`, in the order in which they were written.
    pub(super) fn read(
        &self,
        bucket: usize,
        mut on_entry: impl FnMut(&Entry<'_>),
    ) -> Result<(), Failure> {
        let mut block = Vec::new();
        let mut cells = Vec::new();
        for &(start, length) in &self.blocks[bucket] {
            block.resize(length, 0);
            self.file
                .read_exact_at(&mut block, start)
                .map_err(failure)?;
            let mut rest = block.as_slice();
            while !rest.is_empty() {
                let entry = decode(&mut rest, &mut cells);
                on_entry(&entry.ok_or_else(|| failure(io::ErrorKind::InvalidData.into()))?);
            }
        }
        Ok(())
    }
}

fn decode<'c>(bytes: &mut &[u8], cells: &'c mut Vec<u32>) -> Option<Entry<'c>> {
    let key = u128::from_le_bytes(take(bytes)?);
    let table = u32::from_le_bytes(take(bytes)?);
    let [kind] = take(bytes)?;
    let kind = *[
        Kind::Live,
        Kind::Deleted,
        Kind::Unusable,
        Kind::Unmarked,
        Kind::Oversized,
    ]
    .get(usize::from(kind))?;
    let partition = i32::from_le_bytes(take(bytes)?);
    let offset = i64::from_le_bytes(take(bytes)?);
    let encoding = u32::from_le_bytes(take(bytes)?);
    cells.clear();
    for _ in 0..u32::from_le_bytes(take(bytes)?) {
        cells.push(u32::from_le_bytes(take(bytes)?));
    }
    Some(Entry {
        key,
        table,
        kind,
        position: (partition, offset),
        encoding,
        cells,
    })
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: usize, cells: &[u32]) -> Entry<'_> {
        Entry {
            key: (number % 2) as u128,
            table: 7,
            kind: [Kind::Live, Kind::Deleted, Kind::Unusable][number % 3],
            position: (-1, number as i64),
            encoding: 9,
            cells: &cells[..number],
        }
    }

    #[test]
    fn a_bucket_has_its_entries_in_order_whatever_their_size() {
        let cells = Vec::from_iter(0..5_000);
        let numbers = (0..300).chain([4_999]);
        let mut writer = ScratchWriter::create().unwrap();
        for number in numbers.clone() {
            writer.push(&entry(number, &cells)).unwrap();
        }
        let mut expected = numbers.filter(|number| number % 2 == 1);
        let check = |read: &Entry<'_>| assert_eq!(*read, entry(expected.next().unwrap(), &cells));
        writer.finish().unwrap().read(1, check).unwrap();
        assert_eq!(expected.next(), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_full_disk_names_its_remedy() {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let mut writer = ScratchWriter::new(full);
        writer.push(&entry(0, &[])).unwrap();
        let text = writer.finish().err().unwrap().to_string();
        assert!(
            text.contains("No space left") && text.contains("TMPDIR"),
            "{text}"
        );
    }

    #[test]
    fn a_damaged_file_is_an_error() {
        let mut writer = ScratchWriter::create().unwrap();
        writer.push(&entry(0, &[])).unwrap();
        let scratch = writer.finish().unwrap();
        scratch.file.write_all_at(&[0xff; HEADER_BYTES], 0).unwrap();
        assert!(scratch.read(0, |_| {}).is_err());
    }
}
