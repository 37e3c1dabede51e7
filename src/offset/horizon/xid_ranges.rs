//! A set of transaction ids in bounded space, which may include further ids.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::common::xid::FullXid;

const RANGES_KEPT: usize = 16;

/// A set of transaction ids as a few sorted, disjoint ranges. To stay small, it may include ids that were
/// never added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRanges", into = "StoredRanges")]
pub(crate) struct XidRanges(Vec<Range<FullXid>>);

/// Ranges as the offset stores them: the first transaction id of each, and the id after its last.
type StoredRanges = Vec<(FullXid, FullXid)>;

impl From<StoredRanges> for XidRanges {
    fn from(stored: StoredRanges) -> Self {
        Self(stored.into_iter().map(|(start, end)| start..end).collect())
    }
}

impl From<XidRanges> for StoredRanges {
    fn from(set: XidRanges) -> Self {
        set.ranges().map(|range| (range.start, range.end)).collect()
    }
}

impl XidRanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn ranges(&self) -> impl Iterator<Item = Range<FullXid>> {
        self.0.iter().cloned()
    }

    pub(crate) fn contains(&self, xid: FullXid) -> bool {
        self.0.iter().any(|range| range.contains(&xid))
    }

    pub(crate) fn add(&mut self, xid: FullXid) {
        if !self.contains(xid) {
            self.add_range(xid..xid.next());
        }
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        other.ranges().for_each(|range| self.add_range(range));
    }

    /// Removes the ids from `xid` on.
    pub(super) fn truncate(&mut self, xid: FullXid) {
        self.0.retain_mut(|range| {
            range.end = xid.min(range.end);
            range.start < range.end
        });
    }

    /// Inserts a range, merges it with its neighbours, and joins the closest ranges while there are too many.
    fn add_range(&mut self, added: Range<FullXid>) {
        let ranges = &mut self.0;
        let at = ranges.partition_point(|range| range.start <= added.start);
        ranges.insert(at, added);
        let gap =
            |ranges: &[Range<FullXid>], at: usize| ranges[at].start.ids_since(ranges[at - 1].end);
        while let Some(at) = (1..ranges.len()).min_by_key(|at| gap(ranges, *at))
            && (gap(ranges, at) == 0 || ranges.len() > RANGES_KEPT)
        {
            let end = ranges.remove(at).end;
            ranges[at - 1].end = ranges[at - 1].end.max(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_ranges_include_every_id() {
        let mut ranges = XidRanges::default();
        for xid in [7, 3, 8, 3, 5] {
            ranges.add(FullXid::new(xid));
        }
        let stored = |ranges: &XidRanges| serde_json::to_string(ranges).unwrap();
        assert_eq!(stored(&ranges), "[[3,4],[5,6],[7,9]]");
        ranges.truncate(FullXid::new(8));
        assert_eq!(stored(&ranges), "[[3,4],[5,6],[7,8]]");
        let mut rng = fastrand::Rng::with_seed(1);
        let xids = Vec::from_iter((0..500).map(|_| FullXid::new(rng.u64(..100_000))));
        xids.iter().for_each(|xid| ranges.add(*xid));
        assert_eq!(ranges.0.len(), RANGES_KEPT);
        assert!(xids.iter().all(|xid| ranges.contains(*xid)));
    }
}
