//! State that one producer passes to the next: rejected batches, timed-out transactions, stalls and missing topics.
//!
//! If a broker rejects a batch without naming the record, the next attempt sends smaller batches,
//! or those records one by one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::common::record::Record;
use crate::kafka::murmur2;

/// The largest batch that the brokers are known to accept. Brokers compare a topic's
/// `max.message.bytes` with whole batches, and do not report by how much one was too large. So if that
/// setting is unknown, the size is learned from rejections and kept across producers. Clones share their
/// state.
#[derive(Debug, Clone, Default)]
pub(crate) struct BatchSize(Arc<Mutex<Learned>>);

#[derive(Debug, Default)]
struct Learned {
    bytes: Option<usize>,
    suspects: Suspects,
    /// How often the transaction window is divided by [`WINDOW_STEP`].
    window_steps: u32,
    /// When a producer last failed because of a stall, and the timeout that applied.
    last_stall: Option<(Instant, Duration)>,
    /// The longest time that records may wait; set once records have expired by waiting longer.
    longest_wait: Option<Duration>,
    /// The ids of the topics that went missing, or may have been recreated, while records were in flight.
    missing_topics: HashMap<String, u128>,
}

/// Each timeout divides the transaction window by 8, down to a few kilobytes.
const WINDOW_STEP: u64 = 8;
const MAX_WINDOW_STEPS: u32 = 3;

impl BatchSize {
    /// The learned size in bytes; `None` if no batch has been too large.
    pub(crate) fn learned(&self) -> Option<usize> {
        self.0.lock().bytes
    }

    pub(super) fn set_missing_topic(&self, name: &str, id: u128) {
        self.0.lock().missing_topics.insert(name.to_owned(), id);
    }

    /// The former id of a topic that is back.
    pub(super) fn take_missing_topic(&self, name: &str) -> Option<u128> {
        self.0.lock().missing_topics.remove(name)
    }

    /// Limits the batch size of later producers.
    pub(super) fn set_max_bytes(&self, bytes: usize) {
        self.0.lock().bytes = Some(bytes);
    }

    /// Makes the next producer send each record with one of these [`fingerprint`]s in its own
    /// request.
    pub(super) fn suspect(&self, fingerprints: &[u32]) {
        let mut learned = self.0.lock();
        for fingerprint in fingerprints {
            *learned.suspects.0.entry(*fingerprint).or_default() += 1;
        }
    }

    /// Forgets the suspects, once the invalid record has been identified.
    pub(super) fn clear_suspects(&self) {
        self.0.lock().suspects = Suspects::default();
    }

    pub(super) fn suspects(&self) -> Suspects {
        self.0.lock().suspects.clone()
    }

    /// The factor by which transaction timeouts have reduced the in-flight window.
    pub(super) fn window_divisor(&self) -> u64 {
        WINDOW_STEP.pow(self.0.lock().window_steps)
    }

    pub(super) fn narrow_window(&self) {
        let steps = &mut self.0.lock().window_steps;
        *steps = MAX_WINDOW_STEPS.min(*steps + 1);
    }

    pub(super) fn widen_window(&self) {
        let steps = &mut self.0.lock().window_steps;
        *steps = steps.saturating_sub(1);
    }

    pub(super) fn last_stall(&self) -> Option<(Instant, Duration)> {
        self.0.lock().last_stall
    }

    pub(super) fn stalled(&self, limit: Duration) {
        self.0.lock().last_stall = Some((Instant::now(), limit));
    }

    pub(super) fn longest_wait(&self) -> Option<Duration> {
        self.0.lock().longest_wait
    }

    pub(super) fn limit_wait(&self, limit: Duration) {
        self.0.lock().longest_wait = Some(limit);
    }
}

/// The records of batches that were rejected without naming the invalid one, counted by fingerprint.
#[derive(Debug, Clone, Default)]
pub(super) struct Suspects(HashMap<u32, usize>);

impl Suspects {
    /// Removes `record`, and returns whether it was a suspect.
    pub(super) fn take(&mut self, record: &Record<'_>) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let fingerprint = fingerprint(record.event_id().as_deref(), record.key.as_deref());
        let count = self.0.remove(&fingerprint).unwrap_or(0);
        if count > 1 {
            self.0.insert(fingerprint, count - 1);
        }
        count > 0
    }
}

/// A hash of the event id, or else the key, that identifies a record when it is read again. A
/// collision only costs a round trip.
pub(super) fn fingerprint(event_id: Option<&str>, key: Option<&[u8]>) -> u32 {
    murmur2(event_id.map(str::as_bytes).or(key).unwrap_or_default())
}
