//! Tracks which prefix of the enqueued records Kafka has acknowledged.
//!
//! Records are counted per batch, in a fixed ring shared with librdkafka's poll thread. An
//! acknowledgement costs one atomic subtraction, with no lock, allocation or wake-up until a whole
//! batch is done. A resume point is returned only when its batch and all earlier ones are
//! acknowledged. A batch with a rejected record never completes.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::record::{Origin, TableIndex};
use crate::config::Limits;

/// The size of the ring: how many batches may be unacknowledged at once. A power of two.
const SLOTS: usize = 1 << SLOT_BITS;
const SLOT_BITS: u32 = 12;
const TABLE_BITS: u32 = 8;
/// The bits of the delivery opaque that hold the distance from the batch's first LSN to the
/// record's.
const DELTA_BITS: u32 = usize::BITS - SLOT_BITS - TABLE_BITS - 1;
/// A flag in the opaque: the record is the last of those sent to its partition together.
pub(super) const LAST: usize = 1 << DELTA_BITS;
const _: () = assert!(
    usize::BITS == 64,
    "the opaque packs four fields into 64 bits"
);

/// A batch is sealed when it reaches an in-flight limit divided by this. Capacity is released per
/// batch, so a batch must be small relative to the limit.
const BATCHES_PER_LIMIT: usize = 8;

#[derive(Debug, Default)]
struct BatchSlot {
    /// The number of unacknowledged records. While the batch is open: minus the number of
    /// acknowledged ones.
    remaining: AtomicI64,
    number: AtomicU64,
    first_lsn: AtomicU64,
    records: AtomicU64,
    bytes: AtomicU64,
}

/// The part of the tracker that is shared with the poll thread.
#[derive(Debug)]
pub(super) struct Acks {
    slots: Box<[BatchSlot]>,
    released_records: AtomicU64,
    released_bytes: AtomicU64,
    /// Topic, partition and offset of each acknowledged [`LAST`] record. The offset is negative if it is unknown.
    batches: Mutex<Vec<(String, i32, i64)>>,
    /// Notified when a batch or a [`LAST`] record is acknowledged, and when the producer fails.
    pub(super) changed: Notify,
}

/// A record's batch and origin, decoded from the opaque of its delivery report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordLocation {
    /// The batch; batches are numbered in order.
    pub(super) batch: u64,
    pub(super) origin: Origin,
}

impl Acks {
    fn slot(&self, index: usize) -> &BatchSlot {
        &self.slots[index % SLOTS]
    }

    /// Counts the record with this `opaque` as acknowledged.
    pub(super) fn acknowledge(&self, opaque: usize) {
        let slot = self.slot(slot_of(opaque));
        if slot.remaining.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.release_batch(slot);
        }
    }

    /// Records the partition and offset of an acknowledged [`LAST`] record, and wakes the producer.
    pub(super) fn acknowledge_batch(&self, topic: &str, partition: i32, offset: i64) {
        let batch = (topic.to_owned(), partition, offset);
        self.batches.lock().push(batch);
        self.changed.notify_one();
    }

    /// Takes what [`Acks::acknowledge_batch`] has recorded since the last call.
    pub(super) fn take_batches(&self) -> Vec<(String, i32, i64)> {
        std::mem::take(&mut self.batches.lock())
    }

    /// Decodes a record's batch and origin from its `opaque`. Valid until the batch completes.
    pub(super) fn locate(&self, opaque: usize) -> Option<RecordLocation> {
        let slot = self.slot(slot_of(opaque));
        // The delivery report travelled through librdkafka's queues, whose locks order this read
        // after the writes made when the batch was opened.
        let first = slot.first_lsn.load(Ordering::Relaxed);
        let lsn = Lsn::new(first.wrapping_add_signed(delta_of(opaque)))?;
        let table = TableIndex((opaque >> (DELTA_BITS + 1)) as u8);
        Some(RecordLocation {
            batch: slot.number.load(Ordering::Relaxed),
            origin: Origin {
                lsn,
                table,
                committed_us: None,
            },
        })
    }

    /// Frees the in-flight capacity of a fully acknowledged batch, and wakes the producer.
    fn release_batch(&self, slot: &BatchSlot) {
        let add = |total: &AtomicU64, part: &AtomicU64| {
            total.fetch_add(part.load(Ordering::Relaxed), Ordering::Release);
        };
        add(&self.released_records, &slot.records);
        add(&self.released_bytes, &slot.bytes);
        self.changed.notify_one();
    }
}

/// The ring index in an opaque.
fn slot_of(opaque: usize) -> usize {
    opaque >> (usize::BITS - SLOT_BITS)
}

/// The LSN distance in the low bits of an opaque, sign-extended.
fn delta_of(opaque: usize) -> i64 {
    ((opaque << (usize::BITS - DELTA_BITS)) as i64) >> (usize::BITS - DELTA_BITS)
}

fn pack_opaque(slot: usize, table: TableIndex, delta: i64) -> usize {
    let low = (delta as usize) & ((1 << DELTA_BITS) - 1);
    slot << (usize::BITS - SLOT_BITS) | usize::from(table.0) << (DELTA_BITS + 1) | low
}

/// The distance from `first` to `lsn`, if it fits the opaque.
fn lsn_delta(first: Lsn, lsn: Lsn) -> Option<i64> {
    let delta = lsn.as_u64().wrapping_sub(first.as_u64()) as i64;
    let bound = 1_i64 << (DELTA_BITS - 1);
    (-bound..bound).contains(&delta).then_some(delta)
}

/// The records that are enqueued and not yet acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct InFlight {
    /// The number of records. All records of a batch count until the whole batch is acknowledged.
    pub(crate) records: u64,
    /// Bytes of these records.
    pub(crate) bytes: u64,
    /// Batches, the open one included.
    pub(crate) batches: usize,
    /// The oldest resume point that is not acknowledged yet.
    pub(crate) oldest: Option<ResumePoint>,
}

#[derive(Debug)]
struct OpenBatch {
    first: Lsn,
    records: u64,
    bytes: u64,
    /// The resume point of a seal that found the ring full, so that the batch stayed open.
    end: Option<ResumePoint>,
}

/// The part of the tracker that the producer owns.
#[derive(Debug)]
pub(super) struct Tracker {
    acks: Arc<Acks>,
    limits: Limits,
    /// The resume points of the sealed batches, oldest first. Their numbers are `next - len ..
    /// next`.
    sealed: VecDeque<Option<ResumePoint>>,
    open: Option<OpenBatch>,
    /// Number of the open batch, or of the next one.
    next: u64,
    finished: Option<ResumePoint>,
    sent_records: u64,
    sent_bytes: u64,
    /// There is no room until this many records are acknowledged.
    barrier: u64,
}

impl Tracker {
    pub(super) fn new(limits: Limits) -> Self {
        let acks = Acks {
            slots: (0..SLOTS).map(|_| BatchSlot::default()).collect(),
            released_records: AtomicU64::new(0),
            released_bytes: AtomicU64::new(0),
            batches: Mutex::default(),
            changed: Notify::new(),
        };
        Self {
            acks: Arc::new(acks),
            limits,
            sealed: VecDeque::new(),
            open: None,
            next: 0,
            finished: None,
            sent_records: 0,
            sent_bytes: 0,
            barrier: 0,
        }
    }

    pub(super) fn acks(&self) -> &Arc<Acks> {
        &self.acks
    }

    /// Returns the delivery opaque for a record, and opens a batch if needed. The record is not
    /// counted until [`Self::count_enqueued`].
    pub(super) fn assign_opaque(&mut self, origin: Origin) -> usize {
        let fits = |open: &OpenBatch| lsn_delta(open.first, origin.lsn).is_some();
        if self.open.as_ref().is_some_and(|open| !fits(open)) && self.has_free_slot() {
            self.seal(None);
        }
        let slot = self.next as usize % SLOTS;
        let open = self.open.get_or_insert_with(|| {
            let fresh = &self.acks.slots[slot];
            fresh.remaining.store(0, Ordering::Release);
            fresh.number.store(self.next, Ordering::Relaxed);
            fresh
                .first_lsn
                .store(origin.lsn.as_u64(), Ordering::Relaxed);
            OpenBatch {
                first: origin.lsn,
                records: 0,
                bytes: 0,
                end: None,
            }
        });
        // If the distance does not fit and the ring is full, the record is reported with the
        // batch's first LSN.
        pack_opaque(
            slot,
            origin.table,
            lsn_delta(open.first, origin.lsn).unwrap_or(0),
        )
    }

    /// Counts the record that last got an opaque, and seals the batch if it is full.
    pub(super) fn count_enqueued(&mut self, bytes: usize) {
        let Some(open) = &mut self.open else { return };
        open.records += 1;
        open.bytes += bytes as u64;
        self.sent_records += 1;
        self.sent_bytes += bytes as u64;
        let full = open.records as usize
            >= self.limits.in_flight_records.div_ceil(BATCHES_PER_LIMIT)
            || open.bytes as usize >= self.limits.in_flight_bytes.div_ceil(BATCHES_PER_LIMIT);
        if full && self.has_free_slot() {
            self.seal(None);
        }
    }

    /// Closes the open batch. `end` is reached once this batch and all earlier ones are
    /// acknowledged.
    pub(super) fn seal(&mut self, end: Option<ResumePoint>) {
        match &mut self.open {
            Some(open) if open.records > 0 => {
                open.end = end.or(open.end);
                if self.has_free_slot() {
                    self.close_open_batch();
                }
            }
            // The batch is empty, so `end` is reached together with the previous batch.
            _ => match (end, self.sealed.back_mut()) {
                (None, _) => {}
                (Some(_), Some(last)) => *last = end,
                (Some(_), None) => self.finished = end,
            },
        }
    }

    /// Moves the open batch to the sealed ones, and releases it if it is already acknowledged.
    fn close_open_batch(&mut self) {
        let Some(open) = self.open.take() else { return };
        let slot = &self.acks.slots[self.next as usize % SLOTS];
        slot.records.store(open.records, Ordering::Relaxed);
        slot.bytes.store(open.bytes, Ordering::Relaxed);
        let records = open.records as i64;
        if slot.remaining.fetch_add(records, Ordering::AcqRel) == -records {
            self.acks.release_batch(slot);
        }
        self.sealed.push_back(open.end);
        self.next += 1;
    }

    /// Whether the ring has room to seal a batch. One slot is reserved for the open batch.
    fn has_free_slot(&self) -> bool {
        self.sealed.len() + 1 < SLOTS
    }

    /// Removes acknowledged batches, and returns their newest resume point if it has advanced since
    /// the last call.
    pub(super) fn advance(&mut self) -> Option<ResumePoint> {
        self.pop_acknowledged();
        if self.open.as_ref().is_some_and(|open| open.end.is_some()) && self.has_free_slot() {
            self.close_open_batch();
            self.pop_acknowledged();
        }
        #[cfg(feature = "sabotage")]
        if let Some(end) =
            crate::common::sabotage::early(self.sealed.iter().rev().copied().flatten().next())
        {
            return Some(end);
        }
        self.finished.take()
    }

    /// Removes the leading batches that are fully acknowledged, and keeps their newest resume
    /// point.
    fn pop_acknowledged(&mut self) {
        while let Some(&end) = self.sealed.front() {
            let number = self.next - self.sealed.len() as u64;
            let slot = &self.acks.slots[number as usize % SLOTS];
            if slot.remaining.load(Ordering::Acquire) != 0 {
                break;
            }
            self.sealed.pop_front();
            self.finished = end.or(self.finished);
        }
    }

    /// Reports no room until all records enqueued so far are acknowledged.
    pub(super) fn set_barrier(&mut self) {
        self.barrier = self.sent_records;
    }

    /// Whether the ring, the barrier and the in-flight limits allow another record.
    pub(super) fn has_room(&self) -> bool {
        let (records, bytes) = self.outstanding();
        self.has_free_slot()
            && self.sent_records - records >= self.barrier
            && (records as usize) < self.limits.in_flight_records
            && (bytes as usize) < self.limits.in_flight_bytes
    }

    /// The used fraction of the record limit or the byte limit, whichever is larger, from 0 to 1.
    pub(super) fn fill_ratio(&self) -> f64 {
        let (records, bytes) = self.outstanding();
        let share = |taken: u64, limit: usize| taken as f64 / limit.max(1) as f64;
        share(records, self.limits.in_flight_records)
            .max(share(bytes, self.limits.in_flight_bytes))
            .min(1.0)
    }

    /// Includes the open batch, which a full ring keeps from being sealed.
    pub(super) fn enqueued_batches(&self) -> u64 {
        self.next + u64::from(self.open.as_ref().is_some_and(|open| open.records > 0))
    }

    pub(super) fn acknowledged_batches(&self) -> u64 {
        self.next - self.sealed.len() as u64
    }

    pub(super) fn acknowledged_records(&self) -> u64 {
        self.acks.released_records.load(Ordering::Acquire)
    }

    pub(super) fn acknowledged_bytes(&self) -> u64 {
        self.acks.released_bytes.load(Ordering::Acquire)
    }

    /// Records and bytes that are not acknowledged.
    pub(super) fn outstanding(&self) -> (u64, u64) {
        let released = |total: &AtomicU64| total.load(Ordering::Acquire);
        (
            self.sent_records - released(&self.acks.released_records),
            self.sent_bytes - released(&self.acks.released_bytes),
        )
    }

    /// Whether every record is acknowledged and every resume point has been returned.
    pub(super) fn is_idle(&self) -> bool {
        let open = self.open.as_ref().map_or(0, |open| open.records);
        self.sealed.is_empty() && open == 0 && self.finished.is_none()
    }

    pub(super) fn in_flight(&self) -> InFlight {
        let (records, bytes) = self.outstanding();
        let deferred = self.open.as_ref().and_then(|open| open.end);
        InFlight {
            records,
            bytes,
            batches: self.sealed.len() + usize::from(self.open.is_some()),
            oldest: self.sealed.iter().flatten().copied().next().or(deferred),
        }
    }
}

#[cfg(test)]
#[path = "ack_tests.rs"]
mod tests;
