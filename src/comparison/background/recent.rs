//! The records that the last runs have read. A record often precedes the run that compares its row: the row
//! was committed after that run's snapshot, or marking has given it a new `xmin`.

use std::time::{Duration, Instant};

use crate::common::record::FastMap;
use crate::comparison::fingerprints::Fingerprint;

/// The most records in a generation: 9 MB. The rows of further ones are looked up by their time.
pub(super) const CAPACITY: usize = 450_000;

/// A generation lasts for this time, or for one run if that is longer.
const GENERATION: Duration = Duration::from_secs(20);

/// Two generations of fingerprints, each with whether its event has been counted.
#[derive(Default)]
pub(super) struct RecentRecords {
    young: FastMap<Fingerprint, bool>,
    old: FastMap<Fingerprint, bool>,
    began: Option<Instant>,
}

impl RecentRecords {
    /// Call this before each run.
    pub(super) fn age(&mut self) {
        let is_due = self.began.is_none_or(|at| at.elapsed() >= GENERATION);
        if is_due || self.young.len() >= CAPACITY / 2 {
            self.old = std::mem::take(&mut self.young);
            self.began = Some(Instant::now());
        }
    }

    pub(super) fn add(&mut self, record: Fingerprint) {
        if self.young.len() < CAPACITY {
            let is_counted = self.old.get(&record) == Some(&true);
            self.young.entry(record).or_insert(is_counted);
        }
    }

    /// Whether its event has been counted; `None` if there is no such record.
    pub(super) fn find(&self, record: Fingerprint) -> Option<bool> {
        self.young.get(&record).or(self.old.get(&record)).copied()
    }

    /// Keeps a record for another generation, if it is known.
    pub(super) fn renew(&mut self, record: Fingerprint, is_counted: bool) {
        if self.find(record).is_some() {
            self.add(record);
            let entry = self.young.get_mut(&record).or(self.old.get_mut(&record));
            entry.into_iter().for_each(|flag| *flag |= is_counted);
        }
    }
}
