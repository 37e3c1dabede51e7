//! The records of one partition that wait for a client, and its batches in flight.
//!
//! No record may overtake a rejected one. A broker that knows the producer id rejects later records
//! because of the gap in their sequence numbers. From a new or expired producer id it accepts any
//! sequence number. So a record is sent alone unless the partition has recently acknowledged one
//! from the same client, and a partition changes client only while nothing is in flight.
//!
//! Recently means within the last second. Only order depends on these rules, not delivery.
//!
//! The batching transport forms its own batches and applies these rules to them, so it gets records at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::queued::{QueuedRecord, RecordArena, Tracking};
use crate::common::record::{Record, wall_clock_ms};
use crate::kafka::TransportKind;
use crate::producer::batching::Batching;
use crate::producer::client::Client;
use crate::producer::client::transport::Transport;

/// With this many records of a partition in flight, librdkafka sends no more of it, and busy-polls
/// for as long as it holds any.
const PIPELINED_RECORDS: usize = 5;

/// The maximum size of a batch. librdkafka splits it into requests of `batch.size`.
const BATCH_BYTES: usize = 3 << 20;

/// The size at which a handover to the batching transport ends. Its records count as sent until the last
/// one is acknowledged, so it is small relative to a request.
const HANDOVER_BYTES: usize = 256 << 10;

/// The capacity that an empty queue keeps. Otherwise it would keep that of its largest backlog.
const IDLE_CAPACITY: usize = 16;

/// librdkafka builds a request 1 ms after its first record, and busy-polls for any record that misses it.
/// A batch therefore ends after this time. Pausing the partition instead would leak: each pause adds to a
/// queue that only consumers empty, and walks all of that queue.
const HANDOVER_TIME: Duration = Duration::from_micros(850);
const RECORDS_PER_CLOCK_CHECK: usize = 32;

/// A partition that has had waiting records for this long gets several small requests at once,
/// although librdkafka sends one request at a time and busy-polls until it has sent the last.
const BEHIND_AFTER: Duration = Duration::from_millis(50);

/// Records below this average size cannot fill a request within [`HANDOVER_TIME`], which would halve the
/// throughput of a distant partition. Larger records can, so for them the busy-polling gains nothing.
const SMALL_RECORD_BYTES: usize = 1024;

/// With a `batch.size` below this, the pauses between single requests would limit the throughput.
const SMALL_REQUEST_BYTES: usize = 512 << 10;

/// How long after an acknowledgement the broker is assumed to remember the producer id.
const PRODUCER_ID_KNOWN_FOR: Duration = Duration::from_secs(1);

/// Brokers expire a producer id by the timestamp of its last record, by default after a day. After a
/// record as old as this, even a busy partition has only one request in flight.
const OLD_TIMESTAMP_MS: i64 = 3_600_000;

/// An upper bound for the bytes that a request adds to each record.
const RECORD_OVERHEAD: usize = 100;

/// Records handed to a client together.
#[derive(Debug, Clone, Copy)]
pub(in crate::producer) struct Batch {
    /// Index in the pool.
    pub(in crate::producer) client: usize,
    pub(in crate::producer) bytes: usize,
    pub(super) records: usize,
    /// Nothing may follow until it is acknowledged.
    pub(in crate::producer) alone: bool,
    /// The size and opaque of its largest record.
    pub(super) largest: (usize, usize),
    /// [`Client::disconnects`] when it was sent.
    pub(in crate::producer) disconnects: u64,
    /// When its first record was enqueued.
    pub(super) queued_at: Instant,
    pub(in crate::producer) sent_at: Instant,
}

impl Batch {
    fn add(&mut self, record: &Tracking) {
        self.bytes += record.size;
        self.records += 1;
        self.alone |= record.alone;
        self.largest = self.largest.max((record.size, record.opaque));
    }
}

/// Decides where a batch ends.
struct BatchLimits {
    /// The client's `batch.size`, or the topic's limit if that is lower.
    request_bytes: usize,
    /// See [`BEHIND_AFTER`].
    is_behind: bool,
    /// See [`OLD_TIMESTAMP_MS`] and [`PartitionQueue::batch_limit`].
    is_one_request: bool,
}

impl BatchLimits {
    /// Whether the `next` record may join a batch that already has one.
    fn admit(&self, batch: &Batch, next: &Tracking) -> bool {
        let has_small_requests = batch.bytes < batch.records * SMALL_RECORD_BYTES
            || self.request_bytes < SMALL_REQUEST_BYTES;
        let may_busy_poll = self.is_behind && has_small_requests;
        let may_span_requests = may_busy_poll && !self.is_one_request;
        let wire_bytes = batch.bytes + next.size + (batch.records + 1) * RECORD_OVERHEAD;
        let is_out_of_time = !may_busy_poll
            && batch.records.is_multiple_of(RECORDS_PER_CLOCK_CHECK)
            && batch.sent_at.elapsed() > HANDOVER_TIME;
        !batch.alone
            && !next.alone
            && !is_out_of_time
            && batch.bytes < BATCH_BYTES
            && (may_span_requests || wire_bytes <= self.request_bytes)
    }
}

pub(in crate::producer) struct PartitionQueue {
    pub(in crate::producer) topic: Arc<str>,
    pub(in crate::producer) partition: i32,
    /// Index of the leader in the latest metadata.
    pub(in crate::producer) leader: usize,
    /// Index of the broker whose load includes this queue. Set to `leader` whenever the queue is
    /// idle.
    pub(in crate::producer) broker: usize,
    /// Whether the queue is in that broker's ready list.
    pub(super) is_scheduled: bool,
    /// Since when it has had waiting records.
    pub(in crate::producer) since: Instant,
    /// The largest batch that the topic accepts. librdkafka has one `batch.size` for all topics, and merges
    /// the records that it holds up to that size. So with a lower limit it gets one request at a time.
    pub(super) batch_limit: usize,
    transport: TransportKind,
    waiting: VecDeque<QueuedRecord>,
    arena: RecordArena,
    in_flight: VecDeque<Batch>,
    /// The time of each client's last acknowledgement, by its index in the pool.
    acknowledged_at: Vec<Option<Instant>>,
    /// The timestamp of the last record that was sent is older than [`OLD_TIMESTAMP_MS`].
    has_old_timestamp: bool,
    /// The log has reached this offset, including the marker of a committed transaction.
    pub(in crate::producer) end: i64,
    /// The offset of the last acknowledged record.
    last_offset: Option<i64>,
    /// An acknowledged offset was too low for the log to have all earlier records.
    pub(super) has_gap: bool,
}

impl PartitionQueue {
    pub(super) fn new(
        topic: Arc<str>,
        partition: i32,
        leader: usize,
        transport: TransportKind,
    ) -> Self {
        Self {
            topic,
            partition,
            leader,
            broker: leader,
            is_scheduled: false,
            since: Instant::now(),
            batch_limit: usize::MAX,
            transport,
            waiting: VecDeque::new(),
            arena: RecordArena::default(),
            in_flight: VecDeque::new(),
            acknowledged_at: Vec::new(),
            has_old_timestamp: false,
            end: 0,
            last_offset: None,
            has_gap: false,
        }
    }

    /// Copies a record next to the partition's previous one, for [`PartitionQueue::push`].
    pub(in crate::producer) fn copy(
        &mut self,
        record: &Record<'_>,
        tracking: Tracking,
    ) -> QueuedRecord {
        self.arena.copy(record, tracking)
    }

    pub(in crate::producer) fn push(&mut self, record: QueuedRecord) {
        if self.waiting.is_empty() {
            self.since = Instant::now();
        }
        self.waiting.push_back(record);
    }

    pub(in crate::producer) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    pub(in crate::producer) fn in_flight(&self) -> &VecDeque<Batch> {
        &self.in_flight
    }

    /// When the oldest record that is in flight or waiting was enqueued.
    pub(super) fn oldest_queued_at(&self) -> Option<Instant> {
        let in_flight = self.in_flight.front().map(|batch| batch.queued_at);
        in_flight.or_else(|| Some(self.waiting.front()?.tracking.queued_at))
    }

    fn records_in_flight(&self) -> usize {
        self.in_flight.iter().map(|batch| batch.records).sum()
    }

    /// Whether a batch can be sent now. `flush` does not wait for librdkafka to be able to send it.
    pub(in crate::producer) fn is_ready(&self, flush: bool) -> bool {
        match (self.waiting.front(), self.in_flight.back()) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(next), Some(last)) => match self.transport {
                TransportKind::Librdkafka => {
                    !next.tracking.alone
                        && !last.alone
                        && (flush || self.records_in_flight() < PIPELINED_RECORDS)
                }
                TransportKind::Batching => true,
            },
        }
    }

    /// Whether the broker may not know `client`'s producer id for this partition: nothing is in
    /// flight or was acknowledged recently.
    fn may_be_unknown_producer(&self, client: usize) -> bool {
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("overtake")
            || crate::common::sabotage::is("trust-implicit-acks")
        {
            return false;
        }
        let acknowledged_at = self.acknowledged_at.get(client).copied().flatten();
        self.in_flight.is_empty()
            && acknowledged_at.is_none_or(|at| at.elapsed() > PRODUCER_ID_KNOWN_FOR)
    }

    /// Whether the waiting records would need an extra round trip on `client`, because the first
    /// must be sent alone.
    pub(super) fn is_delayed_by(&self, client: usize) -> bool {
        self.waiting.len() > 1 && self.may_be_unknown_producer(client)
    }

    /// Clears the acknowledgement times of the clients from index `first` on.
    pub(super) fn forget_clients(&mut self, first: usize) {
        self.acknowledged_at.truncate(first);
    }

    /// Passes the next batch to a client and returns its size.
    pub(in crate::producer) fn send(
        &mut self,
        index: usize,
        client: &Client,
        transactional: bool,
    ) -> usize {
        let mut batch = Batch {
            client: index,
            bytes: 0,
            records: 0,
            alone: false,
            largest: (0, 0),
            disconnects: client.disconnects(),
            queued_at: self
                .waiting
                .front()
                .map_or(self.since, |first| first.tracking.queued_at),
            sent_at: Instant::now(),
        };
        match &client.transport {
            Transport::Librdkafka => self.send_to_librdkafka(&mut batch, client, transactional),
            Transport::Batching(batching) => self.send_to_batching(&mut batch, batching),
        }
        if self.waiting.is_empty() {
            self.waiting.shrink_to(IDLE_CAPACITY);
            self.arena = RecordArena::default();
        }
        self.in_flight.push_back(batch);
        batch.bytes
    }

    fn send_to_batching(&mut self, batch: &mut Batch, batching: &Batching) {
        for record in &self.waiting {
            batch.add(&record.tracking);
            if batch.bytes >= HANDOVER_BYTES {
                break;
            }
        }
        let records = self.waiting.drain(..batch.records).collect();
        batching.send(&self.topic, self.partition, records);
    }

    fn send_to_librdkafka(&mut self, batch: &mut Batch, client: &Client, transactional: bool) {
        // A transaction keeps its order anyway, because it is aborted if a record overtakes another.
        // That is worth avoiding only for the first request, which a new topic often rejects.
        let avoids_overtaking = !transactional || self.last_offset.is_none();
        batch.alone = avoids_overtaking && self.may_be_unknown_producer(batch.client);
        let limits = BatchLimits {
            request_bytes: client.batch_bytes.min(self.batch_limit),
            is_behind: self.since.elapsed() > BEHIND_AFTER,
            is_one_request: (self.has_old_timestamp && !transactional)
                || self.batch_limit < client.batch_bytes,
        };
        let send = client.sender(&self.topic, self.partition);
        let old_before_ms = wall_clock_ms() - OLD_TIMESTAMP_MS;
        while let Some(record) = self.waiting.pop_front() {
            self.has_old_timestamp = record.timestamp_ms.is_some_and(|ms| ms < old_before_ms);
            batch.add(&record.tracking);
            let is_last = self
                .waiting
                .front()
                .is_none_or(|next| !limits.admit(batch, &next.tracking));
            if !send(&record, is_last) || is_last {
                break;
            }
        }
        batch.alone |= limits.is_one_request;
    }

    /// Counts the marker that follows the records of a committed transaction. Returns whether it is new.
    pub(in crate::producer) fn on_commit(&mut self) -> bool {
        let end = self.last_offset.map_or(0, |offset| offset + 2);
        std::mem::replace(&mut self.end, end) != end
    }

    /// Removes and returns the oldest in-flight batch, whose last record was acknowledged at
    /// `offset`. Also returns whether the batch follows the previous one in the log, as it would
    /// not in a recreated topic. A batch without an offset counts as a part of the next one.
    pub(super) fn acknowledged(&mut self, offset: i64) -> Option<(Batch, bool)> {
        if offset < 0 {
            let records = self.in_flight.front()?.records;
            self.in_flight.get_mut(1)?.records += records;
            self.in_flight.pop_front();
            return None;
        }
        let batch = self.in_flight.pop_front()?;
        if self.in_flight.is_empty() {
            self.in_flight.shrink_to(IDLE_CAPACITY);
        }
        self.end = offset + 1;
        let previous = self.last_offset.replace(offset);
        let follows = previous.is_some_and(|previous| offset - previous >= batch.records as i64);
        self.has_gap |= previous.is_some() && !follows;
        let clients = self.acknowledged_at.len().max(batch.client + 1);
        self.acknowledged_at.resize(clients, None);
        self.acknowledged_at[batch.client] = Some(Instant::now());
        Some((batch, follows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_offset_must_leave_room_for_the_records_that_have_none() {
        // The offsets of three batches of two records.
        for (offsets, has_gap) in [
            ([9, 11, 13], false),
            ([9, -1, 13], false),
            // Another producer has written in between.
            ([9, -1, 20], false),
            ([9, -1, 11], true),
            // The topic is a new one.
            ([9, -1, 1], true),
        ] {
            let mut queue = PartitionQueue::new("orders".into(), 0, 0, TransportKind::Librdkafka);
            let batch = Batch {
                client: 0,
                bytes: 0,
                records: 2,
                alone: false,
                largest: (0, 0),
                disconnects: 0,
                queued_at: Instant::now(),
                sent_at: Instant::now(),
            };
            queue.in_flight.extend([batch; 3]);
            for offset in offsets {
                queue.acknowledged(offset);
            }
            assert_eq!(queue.has_gap, has_gap, "{offsets:?}");
            assert_eq!(queue.end, offsets[2] + 1, "{offsets:?}");
        }
    }

    /// The length of the first batch of 1,000 records of `size` bytes, each handed over in `micros`.
    async fn batch_length(limits: BatchLimits, size: usize, micros: u64, alone: usize) -> usize {
        let now = Instant::now();
        let record = |opaque| Tracking {
            queued_at: now,
            size,
            opaque,
            alone: opaque == alone,
        };
        let mut batch = Batch {
            client: 0,
            bytes: 0,
            records: 0,
            alone: false,
            largest: (0, 0),
            disconnects: 0,
            queued_at: now,
            sent_at: now,
        };
        for number in 1..=1000 {
            batch.add(&record(number));
            tokio::time::advance(Duration::from_micros(micros)).await;
            if !limits.admit(&batch, &record(number + 1)) {
                break;
            }
        }
        batch.records
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_ends_at_its_first_limit() {
        for (case, is_behind, is_one_request, size, micros, alone, expected) in [
            ("no limit", false, false, 0, 0, 0, 1000),
            ("a full request", false, false, 900, 0, 0, 100),
            ("the handover time", false, false, 0, 10, 0, 96),
            ("behind", true, false, 900, 10, 0, 1000),
            ("behind, old timestamps", true, true, 900, 10, 0, 100),
            ("behind, the batch size", true, false, 1 << 20, 0, 0, 3),
            ("a suspect comes first", true, false, 0, 0, 1, 1),
            ("a suspect follows", true, false, 0, 0, 8, 7),
        ] {
            let limits = BatchLimits {
                request_bytes: 100_000,
                is_behind,
                is_one_request,
            };
            let length = batch_length(limits, size, micros, alone).await;
            assert_eq!(length, expected, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_that_is_behind_gets_one_large_request() {
        for (case, request_bytes, size, micros, expected) in [
            ("a full request", 1_000_000, 1900, 0, 500),
            ("the handover time", 1_000_000, 1900, 30, 32),
            ("small records", 600_000, 900, 30, 1000),
            ("a small batch.size", 131_072, 1900, 30, 1000),
        ] {
            let limits = BatchLimits {
                request_bytes,
                is_behind: true,
                is_one_request: false,
            };
            let length = batch_length(limits, size, micros, 0).await;
            assert_eq!(length, expected, "{case}");
        }
    }
}
