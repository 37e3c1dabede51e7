//! Turns a partition's waiting records into batches with consecutive sequence numbers.
//!
//! A broker recognizes a duplicate by its sequence numbers alone, and reports success for it. So a
//! record keeps its number, also if its batch is split, and no other record gets that number.

use std::collections::VecDeque;

use super::super::wire::{BatchBuilder, BatchIdentity, Compressor, ProducerId, SealedBatch};
use super::{Now, Record};

/// Estimates of what encoding adds, for the size of the buffer.
const BATCH_OVERHEAD: usize = 64;
const RECORD_OVERHEAD: usize = 32;

/// What the batches of all partitions are sealed with.
pub(super) struct Sealer<'a> {
    pub(super) producer: ProducerId,
    pub(super) transactional: bool,
    pub(super) max_records: usize,
    pub(super) compressor: &'a mut Compressor,
}

pub(super) struct Batch<R> {
    pub(super) sealed: SealedBatch,
    pub(super) records: Vec<R>,
    pub(super) last_timestamp_ms: i64,
    /// The offset at which a later batch was stored while this one was unacknowledged.
    pub(super) overtaken_at: Option<i64>,
    /// How often a broker has closed the connection instead of responding to it.
    pub(super) disconnects: u32,
    /// It has not been sent, or is taken to be too large for the broker.
    pub(super) may_split: bool,
    base_sequence: i32,
    /// The batches of which this is the first part, largest first.
    originals: Vec<Original>,
    is_rejoined: bool,
}

/// A batch that was split after it had been sent, so the broker may have stored it.
struct Original {
    sealed: SealedBatch,
    length: usize,
    last_timestamp_ms: i64,
}

impl<R: Record> Batch<R> {
    /// Encodes the records again in smaller batches. A broker that has stored the whole batch rejects
    /// the first part as out of order, so that part keeps the original for [`Batch::rejoin`].
    pub(super) fn split(self, max_bytes: usize, sealer: &mut Sealer<'_>, now: Now) -> Vec<Self> {
        let mut originals = self.originals;
        // A batch that is both too large and out of order must not be split and rejoined forever.
        if self.disconnects > 0 && !self.is_rejoined {
            originals.push(Original {
                sealed: self.sealed,
                length: self.records.len(),
                last_timestamp_ms: self.last_timestamp_ms,
            });
        }
        let mut batcher = Batcher::new(self.base_sequence);
        batcher.push(self.records);
        let mut parts = Vec::new();
        while batcher.first().is_some() {
            let mut part = batcher.seal(max_bytes, sealer, now);
            part.overtaken_at = self.overtaken_at;
            part.originals = std::mem::take(&mut originals);
            parts.push(part);
        }
        parts
    }

    pub(super) fn can_rejoin(&self) -> bool {
        !self.originals.is_empty()
    }

    /// Undoes the latest split, taking the other parts from the front of `following`.
    pub(super) fn rejoin(&mut self, following: &mut VecDeque<Self>) {
        let Some(original) = self.originals.pop() else {
            return;
        };
        while self.records.len() < original.length
            && let Some(part) = following.pop_front()
        {
            self.records.extend(part.records);
        }
        self.sealed = original.sealed;
        self.last_timestamp_ms = original.last_timestamp_ms;
        self.disconnects = 0;
        self.is_rejoined = true;
    }
}

pub(super) struct Batcher<R> {
    waiting: VecDeque<R>,
    bytes: usize,
    next_sequence: i32,
    #[cfg(test)]
    previous_length: usize,
}

impl<R: Record> Batcher<R> {
    pub(super) fn new(next_sequence: i32) -> Self {
        Self {
            waiting: VecDeque::new(),
            bytes: 0,
            next_sequence,
            #[cfg(test)]
            previous_length: 0,
        }
    }

    /// Returns the size of the records.
    pub(super) fn push(&mut self, records: Vec<R>) -> usize {
        let bytes = records.iter().map(Record::size).sum();
        self.bytes += bytes;
        if self.waiting.is_empty() {
            self.waiting = records.into();
        } else {
            self.waiting.extend(records);
        }
        bytes
    }

    pub(super) fn first(&self) -> Option<&R> {
        self.waiting.front()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the buffer too, so that no partition keeps the capacity of its largest backlog.
    pub(super) fn take_all(&mut self) -> Vec<R> {
        self.bytes = 0;
        std::mem::take(&mut self.waiting).into()
    }

    /// Encodes the next batch. There must be a waiting record.
    pub(super) fn seal(&mut self, max_bytes: usize, sealer: &mut Sealer<'_>, now: Now) -> Batch<R> {
        let estimate = BATCH_OVERHEAD + self.bytes + self.waiting.len() * RECORD_OVERHEAD;
        let mut builder = BatchBuilder::with_capacity(estimate.min(max_bytes));
        let mut length = 0;
        let mut last_timestamp_ms = now.wall_ms;
        for record in &self.waiting {
            let content = record.content(now.wall_ms);
            let timestamp_ms = content.timestamp_ms;
            if (record.is_alone() && length > 0) || !builder.try_push(content, max_bytes) {
                break;
            }
            length += 1;
            last_timestamp_ms = timestamp_ms;
            self.bytes -= record.size();
            if record.is_alone() || length >= sealer.max_records {
                break;
            }
        }
        let identity = BatchIdentity {
            producer: sealer.producer,
            base_sequence: self.take_sequences(length),
            transactional: sealer.transactional,
        };
        let records = if length == self.waiting.len() {
            self.take_all()
        } else {
            self.waiting.drain(..length).collect()
        };
        Batch {
            base_sequence: identity.base_sequence,
            sealed: builder.seal(identity, sealer.compressor),
            records,
            last_timestamp_ms,
            overtaken_at: None,
            disconnects: 0,
            may_split: true,
            originals: Vec::new(),
            is_rejoined: false,
        }
    }

    /// Returns the first of the next `length` sequence numbers. Zero follows `i32::MAX`.
    fn take_sequences(&mut self, length: usize) -> i32 {
        let first = self.next_sequence;
        #[cfg(test)]
        if bug!(ReuseSequence) && std::mem::replace(&mut self.previous_length, length) == length {
            return first.wrapping_sub(length as i32) & i32::MAX;
        }
        self.next_sequence = first.wrapping_add(length as i32);
        if !bug!(NoSequenceWrap) {
            self.next_sequence &= i32::MAX;
        }
        first
    }

    pub(super) fn restart_sequences(&mut self) {
        self.next_sequence = 0;
    }
}
