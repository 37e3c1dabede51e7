//! Collections that stay small for millions of rows. Their keys are evenly spread hashes or row ids.

use std::collections::HashMap;

use crate::source::RowId;

/// A Bloom filter, in one byte for each hash. About 3% of other hashes pass it too.
pub(super) struct HashFilter {
    words: Vec<u64>,
}

impl HashFilter {
    pub(super) fn for_count(hashes: usize) -> Self {
        const MIN_WORDS: usize = 1 << 14;
        Self {
            words: vec![0; (hashes / 8).max(MIN_WORDS)],
        }
    }

    pub(super) fn insert(&mut self, hash: u64) {
        let (word, bits) = self.position(hash);
        self.words[word] |= bits;
    }

    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = self.position(hash);
        self.words[word] & bits == bits
    }

    /// The index of the filter's word for `hash`, and its bits in that word. With one word, a lookup waits
    /// for memory only once.
    fn position(&self, hash: u64) -> (usize, u64) {
        let bits = (0..4).fold(0_u64, |bits, index: u32| bits | bit(hash >> (6 * index)));
        ((hash >> 24) as usize % self.words.len(), bits)
    }
}

/// The range of hash values that one pass of a search covers, when the search takes several passes
/// to bound its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HashRange {
    first: u64,
    last: u64,
}

impl HashRange {
    pub(super) const ALL: Self = Self {
        first: 0,
        last: u64::MAX,
    };

    pub(super) fn contains(self, hash: u64) -> bool {
        (self.first..=self.last).contains(&hash)
    }

    /// The range of hashes for the next pass of a search; `None` if this range was the last.
    pub(super) fn next(self) -> Option<Self> {
        let first = self.last.checked_add(1)?;
        Some(Self {
            first,
            last: first.saturating_add(self.last - self.first),
        })
    }
}

/// A map for the hashes of a range. The range shrinks when the map would exceed its capacity.
pub(super) struct RangeMap<V> {
    pub(super) range: HashRange,
    pub(super) entries: HashMap<u64, V>,
    capacity: usize,
}

impl<V: Default> RangeMap<V> {
    pub(super) fn new(range: HashRange, capacity: usize) -> Self {
        Self {
            range,
            entries: HashMap::new(),
            capacity,
        }
    }

    /// The value for `hash`, inserted as the default if it is new; `None` for a hash outside the map's range.
    pub(super) fn entry(&mut self, hash: u64) -> Option<&mut V> {
        while self.entries.len() >= self.capacity {
            self.range.last -= (self.range.last - self.range.first).div_ceil(4);
            // `retain` would leave tombstones, and the table would grow for them.
            let kept = self
                .entries
                .drain()
                .filter(|(hash, _)| self.range.contains(*hash));
            let kept: Vec<_> = kept.collect();
            self.entries.extend(kept);
        }
        let is_wanted = self.range.contains(hash);
        is_wanted.then(|| self.entries.entry(hash).or_default())
    }
}

/// A set of table rows by physical location, as a bitmap for each heap page.
#[derive(Default)]
pub(super) struct RowSet {
    words: HashMap<u64, u64>,
}

impl RowSet {
    pub(super) fn insert(&mut self, row: RowId) {
        *self.words.entry(row / 64).or_default() |= bit(row);
    }

    pub(super) fn contains(&self, row: RowId) -> bool {
        let word = self.words.get(&(row / 64));
        word.is_some_and(|word| word & bit(row) != 0)
    }
}

/// The bit that the lowest six bits of `value` select.
fn bit(value: u64) -> u64 {
    1 << (value % 64)
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher as _;

    use super::*;

    fn hash(n: u64) -> u64 {
        foldhash::quality::FixedState::default().hash_one(n)
    }

    #[test]
    fn a_filter_passes_its_hashes_and_few_others() {
        let mut filter = HashFilter::for_count(200_000);
        (0..200_000).for_each(|n| filter.insert(hash(n)));
        assert!((0..200_000).all(|n| filter.may_contain(hash(n))));
        let others = (200_000..300_000).filter(|n| filter.may_contain(hash(*n)));
        assert!(others.count() < 4_000);
    }

    #[test]
    fn rounds_cover_each_hash_once_with_all_its_updates() {
        let mut seen = Vec::new();
        let mut next = Some(HashRange::ALL);
        while let Some(range) = next {
            let mut map = RangeMap::<u32>::new(range, 1_000);
            for n in (0..10_000).chain(0..10_000) {
                if let Some(count) = map.entry(hash(n)) {
                    *count += 1;
                }
                assert!(map.entries.len() <= 1_000);
            }
            seen.extend(map.entries.into_values());
            next = map.range.next();
        }
        assert_eq!(seen, [2; 10_000]);
    }

    #[test]
    fn a_row_set_has_exactly_its_rows() {
        let mut rows = RowSet::default();
        (0..500).step_by(7).for_each(|row| rows.insert(row));
        assert!((0..500).all(|row| rows.contains(row) == (row % 7 == 0)));
    }
}
