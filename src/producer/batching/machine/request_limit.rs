//! Finds a request size that a broker accepts.
//!
//! Above `socket.request.max.bytes`, a broker closes the connection without an error. Reading that setting
//! needs an ACL, and a proxy may have a lower limit. So repeated disconnects halve the requests.

use std::time::{Duration, Instant};

use super::super::wire::partition_overhead;
use super::{Config, ConnectionId, Machine, Now, Output, Record};

/// No service limits requests to less than this.
const MIN_BYTES: usize = 16 << 10;

/// A bad network causes the same disconnects, so a reduction expires.
const REDUCED_FOR: Duration = Duration::from_secs(300);

/// The split of a stored batch has to be undone, so a split needs more evidence than a reduction.
const DISCONNECTS_BEFORE_SPLIT: u32 = 3;

#[derive(Default)]
pub(super) struct RequestLimit {
    reduced_bytes: usize,
    reduced_until: Option<Instant>,
}

impl RequestLimit {
    pub(super) fn bytes(&self, config: &Config, now: Now) -> usize {
        match self.reduced_until {
            Some(until) if now.instant < until => self.reduced_bytes,
            _ => config.request_bytes,
        }
    }

    fn reduce_to(&mut self, bytes: usize, config: &Config, now: Now) {
        self.reduced_bytes = bytes.max(MIN_BYTES).min(self.bytes(config, now));
        self.reduced_until = Some(now.instant + REDUCED_FOR);
    }
}

impl<R: Record> Machine<R> {
    /// Counts a disconnect against the oldest Produce request, since a broker reads one at a time.
    pub(super) fn suspect_request_size(&mut self, connection: ConnectionId, now: Now) {
        let Some((&broker, leader)) = self
            .leaders
            .iter_mut()
            .find(|(_, it)| it.channel.has(connection))
        else {
            return;
        };
        let Some((requested, sent_at)) = leader.channel.oldest_in_flight() else {
            return;
        };
        // A broker checks the size at once, whereas a request that has timed out was often stored.
        if now.instant - sent_at > self.config.request_timeout / 2 {
            return;
        }
        let mut is_repeated = leader.channel.is_failing();
        let mut bytes = 0;
        for &index in requested {
            let partition = &mut self.partitions[index];
            bytes += partition_overhead(&partition.topic);
            let batch = partition.oldest_in_flight();
            bytes += batch.sealed.size();
            is_repeated |= batch.disconnects > 0;
            batch.disconnects = batch.disconnects.saturating_add(1);
            batch.may_split = requested.len() == 1 && batch.disconnects >= DISCONNECTS_BEFORE_SPLIT;
        }
        if is_repeated && bytes > MIN_BYTES {
            let previous = leader.limit.bytes(&self.config, now);
            leader.limit.reduce_to(bytes / 2, &self.config, now);
            let bytes = leader.limit.reduced_bytes;
            if bytes < previous {
                self.effects.push(Output::RequestsReduced { broker, bytes });
            }
        }
    }
}
