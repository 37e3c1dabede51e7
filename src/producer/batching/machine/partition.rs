//! One partition's unacknowledged batches, and when the next one may be sent.
//!
//! No batch may overtake a rejected one. A broker that knows the producer id rejects it because of
//! the gap in the sequence numbers, but accepts any number from a new or expired id. So batches are
//! pipelined only after a recent acknowledgement, and only to one leader.
//!
//! Only the oldest batch can be acknowledged or rejected. After a transient error, the requests in
//! flight drain, and all batches are sent again in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::wire::SealedBatch;
use super::batcher::{Batch, Batcher, Sealer};
use super::effects::Effects;
use super::{BackoffRange, Config, Error, Now, Output, Record};

/// A broker recognizes duplicates of only this many of a producer's latest batches.
const MAX_UNACKNOWLEDGED: usize = 5;

/// How long after an acknowledgement the broker is assumed to remember the producer id.
const PRODUCER_ID_KNOWN_FOR: Duration = Duration::from_secs(1);

/// Brokers expire a producer id by the timestamp of its last record, by default after a day. After a
/// record as old as this, even a busy partition has only one batch in flight.
const OLD_TIMESTAMP_MS: i64 = 3_600_000;

struct Acknowledgement {
    at: Instant,
    last_timestamp_ms: i64,
}

pub(super) struct Partition<R> {
    pub(super) topic: Arc<str>,
    pub(super) number: i32,
    pub(super) leader: Option<i32>,
    pub(super) batcher: Batcher<R>,
    /// The records in `batcher` wait for more.
    pub(super) is_lingering: bool,
    pub(super) is_backing_off: bool,
    transactional: bool,
    /// Oldest first: `failed` batches, then `in_flight` batches, then unsent ones.
    batches: VecDeque<Batch<R>>,
    failed: usize,
    in_flight: usize,
    /// The broker that has the batches in flight.
    sent_to: Option<i32>,
    /// The latest one, unless a batch has failed since.
    acknowledgement: Option<Acknowledgement>,
    retries: u32,
}

impl<R: Record> Partition<R> {
    pub(super) fn new(topic: Arc<str>, number: i32, first_sequence: i32, config: &Config) -> Self {
        Self {
            topic,
            number,
            leader: None,
            batcher: Batcher::new(first_sequence),
            is_lingering: false,
            is_backing_off: false,
            transactional: config.transactions.is_some(),
            batches: VecDeque::new(),
            failed: 0,
            in_flight: 0,
            sent_to: None,
            acknowledgement: None,
            retries: 0,
        }
    }

    /// Sequence numbers start at zero in each epoch. There must be no unacknowledged batch.
    pub(super) fn on_new_epoch(&mut self) {
        if !bug!(ContinueSequences) {
            self.batcher.restart_sequences();
        }
        self.acknowledgement = None;
    }

    pub(super) fn has_records(&self) -> bool {
        !self.batches.is_empty() || self.batcher.first().is_some()
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        let unsent = self.batches.iter().skip(self.failed + self.in_flight);
        self.batcher.bytes() + unsent.map(|batch| batch.sealed.size()).sum::<usize>()
    }

    /// Whether it has a batch to send now. The passing of time never makes this true.
    pub(super) fn is_ready(&self, now: Now) -> bool {
        if self.is_draining() || self.is_backing_off {
            return false;
        }
        let next = match self.batches.get(self.in_flight) {
            Some(batch) => batch.records.first(),
            None if self.is_lingering => None,
            None => self.batcher.first(),
        };
        next.is_some_and(|next| self.in_flight == 0 || (!next.is_alone() && self.may_pipeline(now)))
    }

    /// Whether a batch may follow those in flight.
    fn may_pipeline(&self, now: Now) -> bool {
        let previous = &self.batches[self.in_flight - 1];
        if (self.in_flight >= MAX_UNACKNOWLEDGED && !bug!(SixthBatch))
            || self.sent_to != self.leader
            || previous.can_rejoin()
            || previous.records.first().is_some_and(Record::is_alone)
        {
            return false;
        }
        let Some(acknowledgement) = &self.acknowledgement else {
            return bug!(PipelineFirstBatch);
        };
        // A transaction keeps its order anyway, because it fails if a batch overtakes another.
        if self.transactional {
            return true;
        }
        if now.instant - acknowledgement.at > PRODUCER_ID_KNOWN_FOR && !bug!(IgnoreIdleExpiry) {
            return false;
        }
        let timestamp_ms = acknowledgement
            .last_timestamp_ms
            .min(previous.last_timestamp_ms);
        timestamp_ms >= now.wall_ms - OLD_TIMESTAMP_MS || bug!(IgnoreTimestampExpiry)
    }

    /// The batch that a ready partition sends next. It is encoded only now, so that it is as large as
    /// possible, and waiting records have no second copy.
    pub(super) fn next_batch(
        &mut self,
        max_bytes: usize,
        sealer: &mut Sealer<'_>,
        now: Now,
    ) -> SealedBatch {
        if self.batches.len() == self.in_flight {
            self.batches
                .push_back(self.batcher.seal(max_bytes, sealer, now));
        }
        let next = &self.batches[self.in_flight];
        if next.may_split
            && next.records.len() > 1
            && next.sealed.size() > max_bytes
            && let Some(batch) = self.batches.remove(self.in_flight)
        {
            for part in batch.split(max_bytes, sealer, now).into_iter().rev() {
                self.batches.insert(self.in_flight, part);
            }
        }
        self.batches[self.in_flight].sealed.clone()
    }

    pub(super) fn on_sent(&mut self) {
        self.batches[self.in_flight].may_split = false;
        self.in_flight += 1;
        self.sent_to = self.leader;
    }

    /// There must be a batch in flight.
    pub(super) fn oldest_in_flight(&mut self) -> &mut Batch<R> {
        &mut self.batches[self.failed]
    }

    /// Whether the oldest batch is the first part of one that the broker may have stored.
    pub(super) fn can_rejoin_oldest(&self) -> bool {
        self.batches.front().is_some_and(Batch::can_rejoin)
    }

    /// Restores the batch that the oldest one was split from. Its other parts are never in flight.
    pub(super) fn rejoin_oldest(&mut self) {
        if let Some(mut batch) = self.batches.pop_front() {
            batch.rejoin(&mut self.batches);
            self.batches.push_front(batch);
        }
    }

    /// Whether the batches in flight are behind one that has failed.
    pub(super) fn is_draining(&self) -> bool {
        self.failed > 0
    }

    /// A batch behind the failed ones was stored. Their retries will show whether they were too.
    pub(super) fn on_overtaken(&mut self, offset: i64) {
        for batch in self.batches.iter_mut().take(self.failed) {
            batch.overtaken_at.get_or_insert(offset);
        }
    }

    /// See [`Batch::overtaken_at`], for the oldest batch.
    pub(super) fn overtaken_at(&self) -> Option<i64> {
        self.batches.front()?.overtaken_at
    }

    /// Keeps the oldest batch in flight for a retry. After the last one, returns the backoff.
    pub(super) fn on_failed(&mut self, backoff: BackoffRange) -> Option<Duration> {
        self.acknowledgement = None;
        self.in_flight -= 1;
        self.failed += 1;
        if self.in_flight > 0 {
            return None;
        }
        let delay = backoff.delay(self.retries);
        self.failed = 0;
        self.retries = self.retries.saturating_add(1);
        self.is_backing_off = true;
        Some(delay)
    }

    /// Reports the oldest batch as stored.
    pub(super) fn acknowledge(&mut self, base_offset: i64, effects: &mut Effects<R>, now: Now) {
        let Some(batch) = self.batches.pop_front() else {
            return;
        };
        self.in_flight -= 1;
        self.retries = 0;
        self.acknowledgement = Some(Acknowledgement {
            at: now.instant,
            last_timestamp_ms: batch.last_timestamp_ms,
        });
        effects.push(Output::Delivered {
            topic: Arc::clone(&self.topic),
            partition: self.number,
            base_offset,
            records: batch.records,
        });
    }

    /// Reports the failed batches as stored directly before `offset`.
    #[cfg(test)]
    pub(super) fn acknowledge_implicitly(
        &mut self,
        offset: i64,
        effects: &mut Effects<R>,
        now: Now,
    ) {
        while self.failed > 0 {
            let failed = self.batches.iter().take(self.failed);
            let records: usize = failed.map(|batch| batch.records.len()).sum();
            self.failed -= 1;
            self.in_flight += 1;
            self.acknowledge(offset - records as i64, effects, now);
        }
    }

    /// Rejects the oldest batch. If the broker has named `invalid` records, only they get `error`.
    /// [`Partition::reject_all`] must follow.
    pub(super) fn reject_oldest(
        &mut self,
        error: Error,
        invalid: &[i32],
        effects: &mut Effects<R>,
    ) {
        let Some(batch) = self.batches.pop_front() else {
            return;
        };
        let mut invalid = invalid.to_vec();
        invalid.sort_unstable();
        let mut named = Vec::new();
        let mut others = Vec::new();
        for (position, record) in (0..).zip(batch.records) {
            match invalid.binary_search(&position) {
                Ok(_) => named.push(record),
                Err(_) => others.push(record),
            }
        }
        let others_error = if named.is_empty() {
            error
        } else {
            Error::OtherRecordInvalid
        };
        effects.reject(&self.topic, self.number, error, named);
        effects.reject(&self.topic, self.number, others_error, others);
    }

    pub(super) fn reject_all(&mut self, error: Error, effects: &mut Effects<R>) {
        self.failed = 0;
        self.in_flight = 0;
        for batch in self.batches.drain(..) {
            effects.reject(&self.topic, self.number, error, batch.records);
        }
        effects.reject(&self.topic, self.number, error, self.batcher.take_all());
    }
}
