//! Fills one broker's Produce requests from its ready partitions, which take turns.

use std::collections::{BTreeMap, VecDeque};

use super::super::wire::{PartitionBatch, Request, partition_overhead, produce_overhead};
use super::batcher::Sealer;
use super::channel::Channel;
use super::effects::Effects;
use super::partitions::{PartitionIndex, Partitions};
use super::request_limit::RequestLimit;
use super::{Config, Now, Record, timeout_ms};

/// A broker serves a connection's requests one at a time, and this many keep it busy. If it is the
/// bottleneck, further small requests would only queue there, where they cannot be merged.
const CONGESTED_IN_FLIGHT: usize = 2;

/// This many waiting bytes are a backlog, which fills the whole pipeline.
const BACKLOG_BYTES: usize = 128 << 10;

/// Partitions with a batch to send, each at most once, longest waiting first.
#[derive(Default)]
pub(super) struct ReadyQueue {
    order: VecDeque<PartitionIndex>,
    bytes: BTreeMap<PartitionIndex, usize>,
    total_bytes: usize,
}

impl ReadyQueue {
    /// Adds a partition, or updates its unsent bytes.
    pub(super) fn insert(&mut self, index: PartitionIndex, bytes: usize) {
        self.total_bytes += bytes;
        match self.bytes.insert(index, bytes) {
            Some(previous) => self.total_bytes -= previous,
            None => self.order.push_back(index),
        }
    }

    fn first(&self) -> Option<PartitionIndex> {
        self.order.front().copied()
    }

    fn remove_first(&mut self) {
        if let Some(index) = self.order.pop_front() {
            self.total_bytes -= self.bytes.remove(&index).unwrap_or(0);
        }
    }
}

pub(super) struct Leader {
    id: i32,
    pub(super) channel: Channel<Vec<PartitionIndex>>,
    pub(super) ready: ReadyQueue,
    pub(super) limit: RequestLimit,
}

impl Leader {
    pub(super) fn new(id: i32, config: &Config) -> Self {
        Self {
            id,
            channel: Channel::new(config),
            ready: ReadyQueue::default(),
            limit: RequestLimit::default(),
        }
    }

    /// The partition whose turn it is. Drops those that have moved or are no longer ready.
    pub(super) fn next_partition<R: Record>(
        &mut self,
        partitions: &Partitions<R>,
        now: Now,
    ) -> Option<PartitionIndex> {
        loop {
            let index = self.ready.first()?;
            let partition = &partitions[index];
            if partition.leader == Some(self.id) && partition.is_ready(now) {
                return Some(index);
            }
            self.ready.remove_first();
        }
    }

    /// Whether another request may be in flight.
    pub(super) fn has_room(&self, config: &Config, now: Now) -> bool {
        let in_flight = self.channel.in_flight();
        // If a second request closed the connection again, the first could be taken for the cause.
        if self.channel.is_failing() {
            return in_flight == 0;
        }
        let backlog_bytes = BACKLOG_BYTES
            .min(config.batch_bytes)
            .min(config.request_bytes);
        let would_queue = if self.channel.is_broker_slower_than_network() {
            // A second request would save a round trip, but delay all later records by more than that.
            in_flight > 0
        } else {
            in_flight >= CONGESTED_IN_FLIGHT && self.channel.is_congested(now)
        };
        in_flight < config.max_in_flight
            && (!would_queue || self.ready.total_bytes >= backlog_bytes)
    }

    /// Sends a request with one batch of each ready partition that fits.
    pub(super) fn send<R: Record>(
        &mut self,
        partitions: &mut Partitions<R>,
        sealer: &mut Sealer<'_>,
        config: &Config,
        effects: &mut Effects<R>,
        now: Now,
    ) {
        let transactional_id = config.transactions.as_ref().map(|it| it.id.clone());
        let overhead = produce_overhead(&config.client_id, transactional_id.as_deref());
        let capacity = self.limit.bytes(config, now).saturating_sub(overhead);
        let mut bytes = 0;
        let mut included = Vec::new();
        let mut batches = Vec::new();
        while let Some(index) = self.next_partition(partitions, now) {
            let batch_bytes = partitions.batch_bytes(index, config);
            let partition = &mut partitions[index];
            let overhead = partition_overhead(&partition.topic);
            // A batch is not cut to the remaining space, or the same partition could get only that
            // remainder in every request. It goes first in the next request instead.
            let max_bytes = batch_bytes.min(capacity.saturating_sub(overhead));
            let batch = partition.next_batch(max_bytes, sealer, now);
            bytes += overhead + batch.size();
            if bytes > capacity && !included.is_empty() && !bug!(UnlimitedRequest) {
                break;
            }
            partition.on_sent();
            included.push(index);
            batches.push(PartitionBatch {
                partition: partition.number,
                batch,
            });
            if !bug!(PartitionTwice) {
                self.ready.remove_first();
            }
        }
        // They rejoin only now: a broker silently drops the first of two batches for one partition.
        for &index in &included {
            if partitions[index].is_ready(now) {
                self.ready.insert(index, partitions[index].unsent_bytes());
            }
        }
        let request = Request::Produce {
            transactional_id,
            timeout_ms: timeout_ms(config.request_timeout),
            topics: partitions.group_by_topic(included.iter().copied().zip(batches)),
        };
        self.channel.send(request, included, effects, now);
    }
}
