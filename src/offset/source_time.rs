//! The greatest `source.ts_us` that a connector has published for a change or a snapshot's row.
//!
//! An offset may have a time from beyond its LSN. A restart replays those changes before it publishes a chunk, so
//! the time need not be kept for each LSN.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::common::lsn::Lsn;

#[derive(Debug, Default)]
pub(crate) struct SourceTime {
    /// Zero while unknown.
    greatest_us: AtomicI64,
    /// The LSN of the loaded offset, if that offset has a time.
    loaded_at: Option<Lsn>,
}

impl SourceTime {
    /// Continues with the time of the offset at the LSN `at`.
    pub(super) fn recalled(time_us: Option<i64>, at: Option<Lsn>) -> Self {
        Self {
            greatest_us: AtomicI64::new(time_us.unwrap_or(0)),
            loaded_at: time_us.and(at),
        }
    }

    pub(crate) fn greatest_us(&self) -> Option<i64> {
        let time_us = self.greatest_us.load(Ordering::Relaxed);
        (time_us > 0).then_some(time_us)
    }

    pub(crate) fn raise(&self, time_us: i64) {
        self.greatest_us.fetch_max(time_us, Ordering::Relaxed);
    }

    /// Whether the loaded time and a stream from `start` together cover all that earlier runs have published. A
    /// killed run has published changes beyond its offset, which a later `start` skips.
    pub(crate) fn is_complete_from(&self, start: Lsn) -> bool {
        self.loaded_at.is_some_and(|at| start <= at)
    }

    pub(super) fn forget(&self) {
        self.greatest_us.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lsn(raw: u64) -> Lsn {
        Lsn::new(raw).unwrap()
    }

    #[test]
    fn the_greatest_time_is_kept_until_it_is_forgotten() {
        let time = SourceTime::default();
        time.raise(7);
        time.raise(5);
        assert_eq!(time.greatest_us(), Some(7));
        time.forget();
        assert_eq!(time.greatest_us(), None);
    }

    #[test]
    fn a_loaded_time_is_incomplete_after_a_gap() {
        let time = SourceTime::recalled(Some(7), Some(lsn(10)));
        assert_eq!(time.greatest_us(), Some(7));
        assert!(time.is_complete_from(lsn(10)));
        assert!(!time.is_complete_from(lsn(11)));
        assert!(!SourceTime::recalled(None, Some(lsn(10))).is_complete_from(lsn(10)));
    }
}
