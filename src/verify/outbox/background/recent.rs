//! The records that the last runs have read. A record often precedes the run that compares its row: the row
//! was committed after that run's snapshot, or marking has given it a new `xmin`.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;

use crate::verify::outbox::fingerprints::Fingerprint;

/// The most fingerprints in one generation of recently read records (5 MB). Further records have to be
/// searched for.
const CAPACITY: usize = 450_000;

/// Recently read records are collected into one generation for this time, or for one run if that is longer.
const GENERATION: Duration = Duration::from_secs(20);

/// The fingerprints of the Kafka records that the last verification runs have read, in two generations.
#[derive(Default)]
pub(super) struct RecentRecords {
    young: HashSet<Fingerprint, RandomState>,
    old: HashSet<Fingerprint, RandomState>,
    began: Option<Instant>,
}

impl RecentRecords {
    /// Drops the older generation of fingerprints if that is due. Call this before each verification run.
    pub(super) fn age(&mut self) {
        let is_due = self.began.is_none_or(|at| at.elapsed() >= GENERATION);
        if is_due || self.young.len() >= CAPACITY / 2 {
            self.old = std::mem::take(&mut self.young);
            self.began = Some(Instant::now());
        }
    }

    pub(super) fn add(&mut self, record: Fingerprint) {
        if self.young.len() < CAPACITY {
            self.young.insert(record);
        }
    }

    pub(super) fn contains(&self, record: Fingerprint) -> bool {
        self.young.contains(&record) || self.old.contains(&record)
    }
}
