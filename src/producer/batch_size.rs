//! What one producer tells the next about rejected batches.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::partitioner::murmur2;
use crate::record::Record;

/// The largest batch that brokers are known to take. Brokers compare `max.message.bytes` of a topic
/// with whole batches and do not say by how much one was too large, so it is learned, and kept
/// across producers: copies share what one has learned.
#[derive(Debug, Clone, Default)]
pub struct BatchSize(Arc<Mutex<Learned>>);

#[derive(Debug, Default)]
struct Learned {
    bytes: Option<usize>,
    suspects: Suspects,
    revision: u64,
}

impl BatchSize {
    /// In bytes; `None` while no batch was too large.
    pub fn learned(&self) -> Option<usize> {
        self.lock().bytes
    }

    /// Changes whenever the next producer will send smaller batches.
    pub(crate) fn revision(&self) -> u64 {
        self.lock().revision
    }

    pub(super) fn limit(&self, bytes: usize) {
        let mut learned = self.lock();
        if learned.bytes.replace(bytes) != Some(bytes) {
            learned.revision += 1;
        }
    }

    /// Makes the next producer send the records with these [`fingerprint`]s alone.
    pub(super) fn suspect(&self, fingerprints: &[u32]) {
        let mut learned = self.lock();
        learned.revision += 1;
        for fingerprint in fingerprints {
            *learned.suspects.0.entry(*fingerprint).or_default() += 1;
        }
    }

    /// The invalid record has been identified.
    pub(super) fn clear_suspects(&self) {
        self.lock().suspects = Suspects::default();
    }

    pub(super) fn suspects(&self) -> Suspects {
        self.lock().suspects.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Learned> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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

/// Recognizes a record when it is read again. A collision only costs a round trip.
pub(super) fn fingerprint(event_id: Option<&str>, key: Option<&[u8]>) -> u32 {
    murmur2(event_id.map(str::as_bytes).or(key).unwrap_or_default())
}
