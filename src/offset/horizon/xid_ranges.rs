//! A set of transaction ids in bounded space, which may include further ids.

use serde::{Deserialize, Serialize};

const RANGES_KEPT: usize = 16;

/// Each range has its first id and the one after its last. They are sorted, and apart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct XidRanges(pub(crate) Vec<(u64, u64)>);

impl XidRanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, xid: u64) -> bool {
        self.0.iter().any(|(from, to)| (*from..*to).contains(&xid))
    }

    pub(crate) fn add(&mut self, xid: u64) {
        if !self.contains(xid) {
            self.add_range((xid, xid + 1));
        }
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|range| self.add_range(*range));
    }

    /// Removes the ids from `xid` on.
    pub(super) fn truncate(&mut self, xid: u64) {
        self.0.retain_mut(|(from, to)| {
            *to = xid.min(*to);
            from < to
        });
    }

    /// Joins the closest ranges while there are too many.
    fn add_range(&mut self, (from, to): (u64, u64)) {
        let ranges = &mut self.0;
        let at = ranges.partition_point(|range| range.0 <= from);
        ranges.insert(at, (from, to));
        let gap = |ranges: &[(u64, u64)], at: usize| ranges[at].0.saturating_sub(ranges[at - 1].1);
        while let Some(at) = (1..ranges.len()).min_by_key(|at| gap(ranges, *at))
            && (gap(ranges, at) == 0 || ranges.len() > RANGES_KEPT)
        {
            let (_, end) = ranges.remove(at);
            ranges[at - 1].1 = ranges[at - 1].1.max(end);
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
            ranges.add(xid);
        }
        assert_eq!(ranges.0, [(3, 4), (5, 6), (7, 9)]);
        ranges.truncate(8);
        assert_eq!(ranges.0, [(3, 4), (5, 6), (7, 8)]);
        let mut rng = fastrand::Rng::with_seed(1);
        let xids = Vec::from_iter((0..500).map(|_| rng.u64(..100_000)));
        xids.iter().for_each(|xid| ranges.add(*xid));
        assert_eq!(ranges.0.len(), RANGES_KEPT);
        assert!(xids.iter().all(|xid| ranges.contains(*xid)));
    }
}
