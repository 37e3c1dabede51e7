//! Finds out whether a new table whose file was replaced has rows that the stream has not sent.
//!
//! The catalog cannot tell `TRUNCATE` from `SET LOGGED`, before which no row is streamed. A table with a key
//! simply gets a snapshot. Without a key that would fail, so the stream decides: after a streamed truncate, the
//! table has only streamed rows. The listing or the truncate can come first, so both are stored with the offset.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::common::table::Oid;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rewrites {
    /// The OIDs of the new tables whose `TRUNCATE` was streamed before any listing of the catalog showed them.
    truncated: BTreeSet<Oid>,
    /// For the OID of each new table whose data file was replaced, the LSN by which the stream must show a
    /// `TRUNCATE`. Otherwise the table needs a snapshot.
    awaited: BTreeMap<Oid, u64>,
}

impl Rewrites {
    pub(super) fn is_empty(&self) -> bool {
        self.truncated.is_empty() && self.awaited.is_empty()
    }

    /// Records a streamed `TRUNCATE` of the table `oid`, and returns whether the offset must be updated.
    /// `newest_oid` is the highest table OID at the last listing of the catalog.
    pub(super) fn add_truncate(&mut self, oid: Oid, newest_oid: Oid) -> bool {
        self.awaited.remove(&oid).is_some() || (oid > newest_oid && self.truncated.insert(oid))
    }

    pub(super) fn expect_truncate(&mut self, oid: Oid, before: u64) {
        if !self.truncated.contains(&oid) {
            self.awaited.insert(oid, before);
        }
    }

    /// Forgets the truncates of the tables up to `newest_oid`, which a listing of the catalog has now covered.
    pub(super) fn end_listing(&mut self, newest_oid: Oid) {
        self.truncated.retain(|oid| *oid > newest_oid);
    }

    /// Removes and returns the OIDs of the rewritten tables whose expected `TRUNCATE` should have been streamed by
    /// `lsn`.
    pub(super) fn take_unexplained(&mut self, lsn: u64) -> BTreeSet<Oid> {
        let passed = self.awaited.extract_if(.., |_, before| *before <= lsn);
        passed.map(|(oid, _)| oid).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_truncate_explains_a_rewrite_before_or_after_the_listing() {
        let mut rewrites = Rewrites::default();
        assert!(!rewrites.add_truncate(Oid(10), Oid(10)));
        assert!(rewrites.add_truncate(Oid(11), Oid(10)));
        for oid in [11, 12, 13].map(Oid) {
            rewrites.expect_truncate(oid, 500);
        }
        let stored = json!({ "truncated": [11], "awaited": { "12": 500, "13": 500 } });
        assert_eq!(json!(rewrites), stored);

        let mut rewrites: Rewrites = serde_json::from_str(&stored.to_string()).unwrap();
        rewrites.end_listing(Oid(13));
        assert!(rewrites.add_truncate(Oid(12), Oid(13)));
        assert!(rewrites.take_unexplained(499).is_empty());
        assert_eq!(rewrites.take_unexplained(500), BTreeSet::from([Oid(13)]));
        assert!(rewrites.is_empty());
    }
}
