//! The greatest `source.ts_us` that a connector has published for a change or a snapshot's row.
//!
//! An offset may have a time from beyond its LSN. A restart replays those changes before it publishes a chunk, so
//! the time need not be kept for each LSN.

use std::sync::atomic::{AtomicI64, Ordering};

use serde_json::{Map, Value};

use crate::common::lsn::Lsn;

/// A JSON integer: microseconds since the Unix epoch, by the primary's clock. Offsets of an outbox, of Debezium and
/// of 0.6.0 or earlier lack it.
const MEMBER: &str = "walpost_source_time_us";

#[derive(Debug, Default)]
pub(crate) struct SourceTime {
    /// Zero while unknown.
    greatest_us: AtomicI64,
    /// The LSN of the loaded offset, if that offset has a time.
    loaded_at: Option<Lsn>,
}

impl SourceTime {
    /// Reads the time of the offset at the LSN `at`. An invalid time counts as unknown.
    pub(super) fn recalled(offset: Option<&Map<String, Value>>, at: Option<Lsn>) -> Self {
        let time_us = offset
            .and_then(|members| members.get(MEMBER)?.as_i64())
            .filter(|time_us| *time_us > 0);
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

    pub(super) fn add_to_offset(&self, members: &mut Map<String, Value>) {
        match self.greatest_us() {
            Some(time_us) => members.insert(MEMBER.to_owned(), time_us.into()),
            // An operator's offset may be a copy of an old one, with an outdated time.
            None => members.shift_remove(MEMBER),
        };
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lsn(raw: u64) -> Lsn {
        Lsn::new(raw).unwrap()
    }

    #[test]
    fn the_greatest_time_is_stored_as_an_integer_until_it_is_forgotten() {
        let time = SourceTime::default();
        time.raise(7);
        time.raise(5);
        let mut members = Map::new();
        time.add_to_offset(&mut members);
        assert_eq!(json!(members), json!({ "walpost_source_time_us": 7 }));
        time.forget();
        time.add_to_offset(&mut members);
        assert!(members.is_empty());
    }

    #[test]
    fn a_loaded_time_is_incomplete_after_a_gap() {
        let offset = json!({ MEMBER: 7 });
        let time = SourceTime::recalled(offset.as_object(), Some(lsn(10)));
        assert_eq!(time.greatest_us(), Some(7));
        assert!(time.is_complete_from(lsn(10)));
        assert!(!time.is_complete_from(lsn(11)));
    }

    #[test]
    fn a_missing_or_invalid_time_is_unknown() {
        for offset in [
            Value::Null,
            json!({ "ts_usec": 7 }),
            json!({ MEMBER: "7" }),
            json!({ MEMBER: -7 }),
        ] {
            let time = SourceTime::recalled(offset.as_object(), Some(lsn(10)));
            assert_eq!(time.greatest_us(), None, "{offset}");
            assert!(!time.is_complete_from(lsn(10)), "{offset}");
        }
    }
}
