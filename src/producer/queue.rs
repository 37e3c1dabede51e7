//! The records of one partition that wait for a client, and its batches in flight.
//!
//! Nothing may overtake a rejected record. A broker that knows a producer id rejects what follows, for
//! the gap in its sequence numbers, but from a new producer id it accepts any number. So a client's
//! first record for a partition is sent alone, and a partition changes client only while nothing is
//! in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::client::Client;
use super::queued::QueuedRecord;

/// With this many records of a partition in flight, librdkafka sends no more of it, and busy-polls
/// for as long as it holds any.
const PIPELINED_RECORDS: usize = 5;

/// A batch ends here. librdkafka splits it into requests of `batch.size`.
const BATCH_BYTES: usize = 3 << 20;

/// This many records are handed over before librdkafka builds their request. It would busy-poll for
/// any that miss it.
const BATCH_RECORDS: usize = 1_000;

/// A partition that has had waiting records for this long needs full requests, even at that cost.
const BEHIND_AFTER: Duration = Duration::from_millis(50);

/// Records handed to a client together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batch {
    /// Index in the pool.
    pub(super) client: usize,
    pub(super) bytes: usize,
    records: usize,
    /// Nothing may follow until it is acknowledged.
    pub(super) alone: bool,
    /// Size and mark of its largest record.
    pub(super) largest: (usize, usize),
    /// [`Client::disconnects`] when it was sent.
    pub(super) disconnects: u64,
}

pub(super) struct PartitionQueue {
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    /// Index of the leader in the latest metadata.
    pub(super) leader: usize,
    /// Index of the broker that it is accounted to; follows `leader` whenever it is idle.
    pub(super) broker: usize,
    /// It is in that broker's list of ready partitions.
    pub(super) is_scheduled: bool,
    /// Since when it has had waiting records.
    pub(super) since: Instant,
    waiting: VecDeque<QueuedRecord>,
    in_flight: VecDeque<Batch>,
    /// Bit set of the clients whose first record has been acknowledged.
    known_clients: u64,
}

impl PartitionQueue {
    pub(super) fn new(topic: Arc<str>, partition: i32, leader: usize) -> Self {
        Self {
            topic,
            partition,
            leader,
            broker: leader,
            is_scheduled: false,
            since: Instant::now(),
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            known_clients: 0,
        }
    }

    pub(super) fn push(&mut self, record: QueuedRecord) {
        if self.waiting.is_empty() {
            self.since = Instant::now();
        }
        self.waiting.push_back(record);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn in_flight(&self) -> &VecDeque<Batch> {
        &self.in_flight
    }

    /// Whether a batch can be sent now. `flush` does not wait for librdkafka to be able to send it.
    pub(super) fn is_ready(&self, flush: bool) -> bool {
        let pipelined = || {
            self.in_flight
                .iter()
                .map(|batch| batch.records)
                .sum::<usize>()
        };
        match (self.waiting.front(), self.in_flight.back()) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(next), Some(last)) => {
                !next.alone && !last.alone && (flush || pipelined() < PIPELINED_RECORDS)
            }
        }
    }

    fn is_new(&self, client: usize) -> bool {
        #[cfg(feature = "sabotage")]
        if crate::sabotage::is("overtake") {
            return false;
        }
        self.in_flight.is_empty() && self.known_clients & (1 << client) == 0
    }

    /// Whether the waiting records would need an extra round trip on `client`.
    pub(super) fn is_delayed_by(&self, client: usize) -> bool {
        self.waiting.len() > 1 && self.is_new(client)
    }

    /// Treats the clients from index `first` on as new.
    pub(super) fn forget_clients(&mut self, first: usize) {
        self.known_clients &= (1 << first) - 1;
    }

    /// Hands the next batch to a client and returns its size. In a transaction the first record need not
    /// go alone: a rejection aborts what follows too.
    pub(super) fn send(&mut self, index: usize, client: &Client, transactional: bool) -> usize {
        let mut batch = Batch {
            client: index,
            bytes: 0,
            records: 0,
            alone: !transactional && self.is_new(index),
            largest: (0, 0),
            disconnects: client.disconnects(),
        };
        let is_behind = self.since.elapsed() > BEHIND_AFTER;
        while let Some(record) = self.waiting.pop_front() {
            batch.bytes += record.size;
            batch.records += 1;
            batch.alone |= record.alone;
            batch.largest = batch.largest.max((record.size, record.mark));
            let is_last = batch.alone
                || (batch.records >= BATCH_RECORDS && !is_behind)
                || batch.bytes >= BATCH_BYTES
                || self.waiting.front().is_none_or(|next| next.alone);
            if !client.send((&self.topic, self.partition), &record, is_last) || is_last {
                break;
            }
        }
        if self.waiting.is_empty() {
            // Otherwise every partition would keep the capacity of its largest backlog.
            self.waiting.shrink_to(16);
        }
        self.in_flight.push_back(batch);
        batch.bytes
    }

    /// The oldest batch in flight is acknowledged.
    pub(super) fn acknowledged(&mut self) -> Option<Batch> {
        let batch = self.in_flight.pop_front()?;
        self.known_clients |= 1 << batch.client;
        Some(batch)
    }
}
