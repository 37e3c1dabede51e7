//! The messages of a window, in memory or in an unnamed temporary file. They are written once, and then read in
//! their order, as often as needed.
//!
//! A message's *place* is its position in the spool. Unlike its LSN, which the rows of a `COPY` share, it is unique.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use crate::common::error::Failure;
use crate::common::log::LogCode;

/// How many bytes are written or read at once. The source does other work between two chunks.
const CHUNK: usize = 128 << 10;

/// How many bytes are read for a message outside the chunk, so that a short one takes one system call.
const SHORT_READ: usize = 2 << 10;

/// Each message follows its LSN, its length and its layout.
const HEADER: usize = 16;
const NO_LAYOUT: u32 = u32::MAX;

#[derive(Default)]
pub(super) struct Spool {
    file: Option<File>,
    file_length: u64,
    /// What follows the file's content.
    unwritten: Vec<u8>,
    /// The part that is being read, which starts with a message.
    chunk: Vec<u8>,
    chunk_place: u64,
    /// Where the next message starts in `chunk`.
    next: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) lsn: u64,
    length: usize,
    /// For the change of an outbox, the number of its table's layout in the window.
    pub(super) layout: Option<usize>,
}

impl Header {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let fields = u128::from_be_bytes(*bytes.first_chunk::<HEADER>()?);
        let layout = fields as u32;
        Some(Self {
            lsn: (fields >> 64) as u64,
            length: (fields >> 32) as u32 as usize,
            layout: (layout != NO_LAYOUT).then_some(layout as usize),
        })
    }
}

impl Spool {
    pub(super) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// From now on, at most about one chunk of the messages stays in memory.
    pub(super) fn spill(&mut self) -> Result<(), Failure> {
        self.file = Some(tempfile::tempfile().map_err(failure)?);
        Ok(())
    }

    pub(super) fn push(
        &mut self,
        lsn: u64,
        layout: Option<usize>,
        message: &[u8],
    ) -> Result<(), Failure> {
        if self.unwritten.len() >= CHUNK {
            self.write()?;
        }
        // The protocol's lengths have 32 bits too.
        let length = message.len() as u32;
        let layout = layout.map_or(NO_LAYOUT, |layout| layout as u32);
        self.unwritten.extend_from_slice(&lsn.to_be_bytes());
        self.unwritten.extend_from_slice(&length.to_be_bytes());
        self.unwritten.extend_from_slice(&layout.to_be_bytes());
        self.unwritten.extend_from_slice(message);
        Ok(())
    }

    fn write(&mut self) -> Result<(), Failure> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        file.write_all_at(&self.unwritten, self.file_length)
            .map_err(failure)?;
        self.file_length += self.unwritten.len() as u64;
        self.unwritten.clear();
        self.unwritten.shrink_to(2 * CHUNK);
        Ok(())
    }

    /// Ends the writing, and makes the first message the next.
    pub(super) fn rewind(&mut self) -> Result<(), Failure> {
        self.write()?;
        self.read_chunk_at(0)
    }

    /// Continues with the next message, after [`Spool::peek_at`] has reached the end of a chunk.
    pub(super) fn read_next_chunk(&mut self) -> Result<(), Failure> {
        self.read_chunk_at(self.place())
    }

    fn read_chunk_at(&mut self, place: u64) -> Result<(), Failure> {
        self.chunk = Vec::new();
        self.chunk_place = place;
        self.next = 0;
        self.chunk = self.read_from(place, CHUNK)?;
        Ok(())
    }

    fn length(&self) -> u64 {
        self.file_length + self.unwritten.len() as u64
    }

    /// The place of the next message.
    pub(super) fn place(&self) -> u64 {
        self.chunk_place + self.next as u64
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.place() == self.length()
    }

    /// The message that starts `distance` bytes after the next one, with its range for [`Spool::bytes`]. `None` at
    /// the end of the chunk.
    pub(super) fn peek_at(&self, distance: usize) -> Option<(Header, Range<usize>)> {
        self.in_chunk(self.next + distance)
    }

    /// The distance of the message that follows the one in `range`.
    pub(super) fn distance_after(&self, range: &Range<usize>) -> usize {
        range.end - self.next
    }

    /// Moves past the next message. Its bytes stay readable until another chunk is read.
    pub(super) fn consume(&mut self) {
        if let Some((_, range)) = self.peek_at(0) {
            self.next = range.end;
        }
    }

    pub(super) fn bytes(&self, range: Range<usize>) -> &[u8] {
        self.chunk.get(range).unwrap_or_default()
    }

    /// The message at any place, after the writing has ended.
    pub(super) fn message_at(&self, place: u64) -> Result<(Header, Cow<'_, [u8]>), Failure> {
        if let Some(start) = place.checked_sub(self.chunk_place)
            && let Ok(start) = usize::try_from(start)
            && let Some((header, range)) = self.in_chunk(start)
        {
            return Ok((header, Cow::Borrowed(self.bytes(range))));
        }
        let mut bytes = self.read_from(place, SHORT_READ)?;
        let header = Header::decode(&bytes)
            .ok_or_else(|| Failure::internal("a held change lies beyond its temporary file"))?;
        bytes.truncate(HEADER + header.length);
        bytes.drain(..HEADER);
        Ok((header, Cow::Owned(bytes)))
    }

    /// Visits the next messages, up to about `limit` bytes. Returns whether those are all.
    pub(super) fn visit(
        &self,
        limit: usize,
        mut visit: impl FnMut(u64, &[u8]),
    ) -> Result<bool, Failure> {
        let mut place = self.place();
        while place < self.length().min(self.place() + limit as u64) {
            let (header, message) = self.message_at(place)?;
            visit(header.lsn, &message);
            place += (HEADER + header.length) as u64;
        }
        Ok(place == self.length())
    }

    fn in_chunk(&self, start: usize) -> Option<(Header, Range<usize>)> {
        let header = Header::decode(self.chunk.get(start..)?)?;
        let range = start + HEADER..start + HEADER + header.length;
        (range.end <= self.chunk.len()).then_some((header, range))
    }

    /// Reads `length` bytes from `place` on, or more if the first message is longer, or fewer at the end.
    fn read_from(&self, place: u64, length: usize) -> Result<Vec<u8>, Failure> {
        let length = (self.length() - place).min(length as u64) as usize;
        let mut bytes = vec![0; length];
        self.read(place, &mut bytes)?;
        if let Some(first) = Header::decode(&bytes)
            && HEADER + first.length > length
        {
            bytes.resize(HEADER + first.length, 0);
            self.read(place + length as u64, &mut bytes[length..])?;
        }
        Ok(bytes)
    }

    fn read(&self, place: u64, bytes: &mut [u8]) -> Result<(), Failure> {
        match &self.file {
            Some(file) => file.read_exact_at(bytes, place).map_err(failure),
            None => {
                let start = place as usize;
                bytes.copy_from_slice(&self.unwritten[start..start + bytes.len()]);
                Ok(())
            }
        }
    }
}

/// Stops the connector, because each retry would fill a disk again that other programs may need.
fn failure(error: io::Error) -> Failure {
    let directory = std::env::temp_dir();
    let attempt = format!(
        "spill a large transaction to a temporary file in {}: {error}",
        directory.display()
    );
    Failure::config(attempt)
        .detail(
            "Its events and all later ones wait in the WAL. Make that directory writable, with free space for the \
             transaction, or set the environment variable TMPDIR to another directory. Then restart walpost.",
        )
        .coded(LogCode::TransactionSpillFailed)
}
