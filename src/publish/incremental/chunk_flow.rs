//! Decides how many rows a chunk has, and whether it may follow one that Kafka has not acknowledged. No I/O.
//!
//! A change waits behind the chunks that precede it. So while changes arrive, chunks are short, and the stream is read
//! while Kafka acknowledges each. Beside a quiet stream they are long, and one is converted while the previous one is
//! in flight. The same holds during the initial load, whose consumers need all rows more than a prompt change.
//! The reader thread also limits a chunk's bytes.
//!
//! A chunk exceeds 1,024 rows only if Kafka takes it within 25 ms. With exactly-once
//! delivery, a chunk ends a Kafka transaction. During the initial load, and while nothing changes, a chunk may take
//! 250 ms, and chunks share a transaction for up to 500 ms.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::ChangeEvents;
use crate::source::incremental::Range;

/// The intended time from a chunk's first record to its last acknowledgement, for a short and a long chunk.
const SHORT_DELIVERY_TIME: Duration = Duration::from_millis(25);
const LONG_DELIVERY_TIME: Duration = Duration::from_millis(250);

/// The intended time of a chunk's transaction, which a migration may have to wait for.
const READ_TIME: Duration = Duration::from_millis(500);

/// The stream is quiet after this time without a change.
const QUIET_AFTER: Duration = Duration::from_secs(2);

/// The reader's byte limit does not count a row's overhead in memory, nor its record's envelope, which dominate for
/// narrow rows.
const MAX_ROWS: usize = 8_192;

pub(super) struct ChunkFlow {
    /// The size below which round trips, and not rows, take a chunk's time.
    pub(super) min_rows: usize,
    max_rows: usize,
    /// Whether the running snapshot belongs to the initial load.
    pub(super) is_initial_load: bool,
    requested_at: Instant,
    last_read: Sample,
    last_delivery: Sample,
    in_flight: VecDeque<SentChunk>,
    /// How many transactions had been streamed at the last request.
    streamed: Option<u64>,
    busy_until: Option<Instant>,
}

/// A chunk whose records the producer has.
pub(super) struct SentChunk {
    pub(super) rows: usize,
    pub(super) began: Instant,
    /// How many of the producer's batches must be acknowledged for all of its rows.
    pub(super) batches: u64,
    /// The number of the checkpoint that counts its rows as published.
    pub(super) checkpoint: u64,
}

#[derive(Default)]
struct Sample {
    rows: usize,
    took: Duration,
}

impl Sample {
    fn rows_within(&self, time: Duration) -> usize {
        let rows = self.rows as u128 * time.as_micros() / self.took.as_micros().max(1);
        usize::try_from(rows).unwrap_or(usize::MAX)
    }
}

impl ChunkFlow {
    /// A chunk must fit into one Kafka transaction, which has at most `max_records`.
    pub(super) fn new(options: &ChangeEvents, max_records: Option<usize>) -> Self {
        let limit = max_records.unwrap_or(usize::MAX).max(1);
        let min_rows = options.chunk_rows.clamp(1, limit);
        if options.is_chunk_size_set {
            Self::between(min_rows, min_rows)
        } else {
            Self::between(min_rows, MAX_ROWS.clamp(min_rows, limit))
        }
    }

    fn between(min_rows: usize, max_rows: usize) -> Self {
        Self {
            min_rows,
            max_rows,
            is_initial_load: false,
            requested_at: Instant::now(),
            last_read: Sample::default(),
            last_delivery: Sample::default(),
            in_flight: VecDeque::new(),
            streamed: None,
            busy_until: None,
        }
    }

    /// Returns the most rows of the chunk that is requested now, after `streamed` transactions.
    pub(super) fn on_request(&mut self, range: &Range, streamed: u64, now: Instant) -> usize {
        self.requested_at = now;
        self.busy_until.take_if(|until| *until <= now);
        if self.streamed.is_some_and(|before| before != streamed) {
            self.busy_until = Some(now + QUIET_AFTER);
        }
        self.streamed = Some(streamed);
        // If a key is an array, a long list of keys exceeds the server's stack.
        if matches!(range, Range::Keys(_)) {
            return self.min_rows;
        }
        let delivery_time = if self.favors_throughput(streamed) {
            LONG_DELIVERY_TIME
        } else {
            SHORT_DELIVERY_TIME
        };
        let deliverable = self.last_delivery.rows_within(delivery_time);
        let readable = self.last_read.rows_within(READ_TIME);
        deliverable
            .min(readable)
            .clamp(self.min_rows, self.max_rows)
    }

    pub(super) fn on_read(&mut self, rows: usize, now: Instant) {
        let took = now - self.requested_at;
        self.last_read = Sample { rows, took };
    }

    pub(super) fn on_sent(&mut self, chunk: SentChunk) {
        self.in_flight.push_back(chunk);
    }

    /// Kafka has the producer's first `batches`. Returns the checkpoint of the last chunk that this completes.
    pub(super) fn on_acknowledged(&mut self, batches: u64, now: Instant) -> Option<u64> {
        let complete = self.in_flight.partition_point(|it| it.batches <= batches);
        let chunk = self.in_flight.drain(..complete).next_back()?;
        self.last_delivery = Sample {
            rows: chunk.rows,
            took: now - chunk.began,
        };
        Some(chunk.checkpoint)
    }

    pub(super) fn has_chunk_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Whether the snapshot's rate matters more than the latency of changes, after `streamed` transactions.
    pub(super) fn favors_throughput(&self, streamed: u64) -> bool {
        let is_quiet = self.busy_until.is_none() && self.streamed == Some(streamed);
        self.is_initial_load || is_quiet
    }

    /// Whether a second chunk may join the one in flight, after `streamed` transactions.
    pub(super) fn may_overlap(&self, streamed: u64) -> bool {
        // Under a quota, a second chunk would only lengthen the queue.
        let is_kafka_slow = self.last_delivery.took > 2 * LONG_DELIVERY_TIME;
        self.in_flight.len() == 1 && self.favors_throughput(streamed) && !is_kafka_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn sent(number: u64, began: Instant) -> SentChunk {
        SentChunk {
            rows: 1_000,
            began,
            batches: 10 * number,
            checkpoint: number,
        }
    }

    /// After one chunk of 1,000 rows.
    fn measured(read_ms: u32, delivery_ms: u32, now: Instant) -> ChunkFlow {
        let mut flow = ChunkFlow::between(1_000, MAX_ROWS);
        assert_eq!(flow.on_request(&Range::Start, 0, now), 1_000);
        flow.on_read(1_000, now + read_ms * MS);
        flow.on_sent(sent(1, now));
        assert_eq!(flow.on_acknowledged(10, now + delivery_ms * MS), Some(1));
        flow
    }

    #[test]
    fn the_size_follows_the_slower_of_postgres_and_kafka() {
        let now = Instant::now();
        for (read_ms, delivery_ms, streamed, rows) in [
            (0, 0, 0, MAX_ROWS),
            (5, 50, 0, 5_000),
            (250, 50, 0, 2_000),
            (5, 10, 1, 2_500),
            (5, 50, 1, 1_000),
        ] {
            let mut flow = measured(read_ms, delivery_ms, now);
            assert_eq!(flow.on_request(&Range::Start, streamed, now), rows);
            let keys = Range::Keys(Vec::new());
            assert_eq!(flow.on_request(&keys, streamed, now), 1_000);
        }
    }

    #[test]
    fn changes_do_not_slow_the_initial_load() {
        let now = Instant::now();
        let mut flow = measured(5, 50, now);
        flow.is_initial_load = true;
        assert_eq!(flow.on_request(&Range::Start, 1, now), 5_000);
        flow.on_sent(sent(2, now));
        assert!(flow.may_overlap(2));
    }

    #[test]
    fn two_chunks_overlap_only_beside_a_quiet_stream_and_a_fast_broker() {
        let now = Instant::now();
        let mut flow = measured(5, 10, now);
        flow.on_sent(sent(2, now));
        assert!(flow.may_overlap(0) && !flow.may_overlap(1));
        flow.on_request(&Range::Start, 1, now);
        assert!(!flow.may_overlap(1));
        flow.on_request(&Range::Start, 1, now + QUIET_AFTER);
        assert!(flow.may_overlap(1));

        flow.on_sent(sent(3, now));
        assert_eq!(flow.on_acknowledged(19, now), None);
        assert!(!flow.may_overlap(1));
        assert_eq!(flow.on_acknowledged(29, now), Some(2));
        assert!(flow.may_overlap(1));

        flow.on_sent(sent(4, now));
        assert_eq!(flow.on_acknowledged(30, now + 900 * MS), Some(3));
        assert!(!flow.may_overlap(1));
    }
}
