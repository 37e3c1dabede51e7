//! What makes a record the record of a row, and a set of millions of those in 7 bytes each.
//!
//! A row is mistaken for an earlier event if it reuses that event's id, key and payload. Unless a marker shows that
//! the row is unsent, a reused UUID suffices. A row is also mistaken if another producer writes its sequence id and
//! key to the topic while the row's transaction is open.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

/// A 63-bit hash that identifies the record of an outbox row. A missing event passes for one of ten million
/// others once in 10¹² times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Fingerprint(u64);

/// The bit that marks a fingerprint as seen in Kafka.
const SEEN: u64 = 1;

/// How many leading bits of a fingerprint choose its bucket. Small sorted vectors grow without doubling the
/// whole set, and are searched quickly.
const BUCKET_BITS: u32 = 12;
const BUCKETS: usize = 1 << BUCKET_BITS;

/// The lower seven bytes of a fingerprint, little-endian. The highest byte follows from the bucket
/// that holds the entry.
type Entry = [u8; 7];

/// The most record fingerprints that one pass over the rows and topics keeps in memory (74 MB).
const CAPACITY: usize = 10_500_000;

impl Fingerprint {
    /// Hashes a record's topic and event id. Unless the id is a UUID, the key and value count too, because a
    /// restore reuses the ids of a sequence.
    pub(super) fn of(topic: &str, id: &str, key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        let content = (!is_uuid(id)).then_some((key, value));
        Self(FixedState::default().hash_one((topic, id, content)) & !SEEN)
    }

    /// Hashes the key and value of a record whose id is a UUID too, for an unsent row that may have reused the id.
    /// `None` for another id, whose content counts in [`Fingerprint::of`]. This hash is never stored.
    pub(super) fn of_content(
        topic: &str,
        id: &str,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Option<Self> {
        is_uuid(id)
            .then(|| Self(FixedState::default().hash_one((topic, id, Some((key, value)))) & !SEEN))
    }

    pub(super) fn from_stored(value: u64) -> Self {
        Self(value)
    }

    pub(super) fn to_stored(self) -> u64 {
        self.0
    }

    fn bucket(self) -> usize {
        (self.0 >> (u64::BITS - BUCKET_BITS)) as usize
    }
}

fn pack(value: u64) -> Entry {
    let [entry @ .., _] = value.to_le_bytes();
    entry
}

fn unpack(entry: Entry) -> u64 {
    let mut bytes = [0; 8];
    bytes[..7].copy_from_slice(&entry);
    u64::from_le_bytes(bytes)
}

pub(super) fn is_uuid(id: &str) -> bool {
    uuid::Uuid::try_parse_ascii(id.as_bytes()).is_ok()
}

/// A set of record fingerprints, in buckets by their leading bits. When the set exceeds its
/// capacity, it narrows its range of buckets and leaves the others to a later pass.
#[derive(Debug)]
pub(super) struct Fingerprints {
    first_bucket: usize,
    buckets: Vec<Vec<Entry>>,
    len: usize,
    capacity: usize,
}

impl Default for Fingerprints {
    fn default() -> Self {
        Self::starting_at(0, CAPACITY)
    }
}

impl Fingerprints {
    fn starting_at(first_bucket: usize, capacity: usize) -> Self {
        Self {
            first_bucket,
            buckets: vec![Vec::new(); BUCKETS - first_bucket],
            len: 0,
            capacity,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds an expected fingerprint, unless it is outside the set's range of buckets.
    pub(super) fn add(&mut self, fingerprint: Fingerprint) {
        let Some(bucket) = self.bucket_mut(fingerprint) else {
            return;
        };
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(bucket.len() / 8 + 16);
        }
        bucket.push(pack(fingerprint.0));
        self.len += 1;
        if self.len > self.capacity && self.buckets.len() > 1 {
            self.len -= self.buckets.pop().map_or(0, |bucket| bucket.len());
        }
    }

    /// Sorts the set for lookups. Call this between [`Fingerprints::add`] and [`Fingerprints::mark_seen`].
    pub(super) fn sort(&mut self) {
        // Aligned integers sort faster than entries.
        let mut values = Vec::new();
        for bucket in &mut self.buckets {
            values.extend(bucket.drain(..).map(unpack));
            values.sort_unstable();
            values.dedup();
            bucket.extend(values.drain(..).map(pack));
        }
    }

    /// Marks a fingerprint as seen in Kafka. Returns whether the set has it, or `None` if it is outside the
    /// set's range.
    pub(super) fn mark_seen(&mut self, fingerprint: Fingerprint) -> Option<bool> {
        let bucket = self.bucket_mut(fingerprint)?;
        let found = find(bucket, fingerprint);
        Some(found.map(|index| bucket[index][0] |= SEEN as u8).is_some())
    }

    /// Moves the fingerprints that were not seen in Kafka to `absent`. Returns an empty set for the next
    /// range of buckets, if one is left.
    pub(super) fn move_unseen_to(self, absent: &mut Self) -> Option<Self> {
        let end = self.first_bucket + self.buckets.len();
        for (mut bucket, target) in self
            .buckets
            .into_iter()
            .zip(&mut absent.buckets[self.first_bucket..])
        {
            bucket.retain(|entry| unpack(*entry) & SEEN == 0);
            bucket.shrink_to_fit();
            absent.len += bucket.len();
            *target = bucket;
        }
        (end < BUCKETS).then(|| Self::starting_at(end, self.capacity))
    }

    /// Whether the set has the fingerprint. The set must be sorted, and must cover all buckets.
    pub(super) fn contains(&self, fingerprint: Fingerprint) -> bool {
        find(&self.buckets[fingerprint.bucket()], fingerprint).is_some()
    }

    fn bucket_mut(&mut self, fingerprint: Fingerprint) -> Option<&mut Vec<Entry>> {
        let index = fingerprint.bucket().checked_sub(self.first_bucket)?;
        self.buckets.get_mut(index)
    }
}

/// Looks up a fingerprint in a sorted bucket, starting at the position that its value predicts.
/// Hashes are spread evenly, so this touches two or three cache lines, where a binary search waits
/// for memory at almost every step.
fn find(bucket: &[Entry], Fingerprint(wanted): Fingerprint) -> Option<usize> {
    let wanted = unpack(pack(wanted));
    let at = |index: usize| unpack(bucket[index]) & !SEEN;
    let last = bucket.len().checked_sub(1)?;
    let estimate =
        |entry: u64| (((entry << BUCKET_BITS >> 32) * bucket.len() as u64) >> 32) as usize;
    let first_guess = estimate(wanted);
    let mut index = (2 * first_guess).saturating_sub(estimate(at(first_guess)));
    index = index.min(last);
    while index > 0 && at(index) > wanted {
        index -= 1;
    }
    while index < last && at(index) < wanted {
        index += 1;
    }
    (at(index) == wanted).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_fingerprints_than_fit_are_compared_range_by_range() {
        let of = |n: u32| Fingerprint::of("t", &n.to_string(), None, None);
        let mut absent = Fingerprints::default();
        let mut rounds = 0;
        let mut next = Some(Fingerprints::starting_at(0, 3_000));
        while let Some(mut expected) = next {
            (0..10_000).chain(0..5).for_each(|n| expected.add(of(n)));
            assert!(expected.len <= 3_010);
            expected.sort();
            for n in (0..11_000).filter(|n| n % 1_000 != 3) {
                assert_ne!(expected.mark_seen(of(n)), Some(n >= 10_000));
            }
            next = expected.move_unseen_to(&mut absent);
            rounds += 1;
        }
        assert_eq!((rounds, absent.len), (4, 10));
        assert!((0..10_000).all(|n| absent.contains(of(n)) == (n % 1_000 == 3)));
    }

    #[test]
    fn a_bucket_is_searched_correctly_however_its_entries_are_spread() {
        let width = 1_u64 << (u64::BITS - BUCKET_BITS);
        for (len, first, step) in [
            (0, 0, 4),
            (1, width - 4, 4),
            (500, 0, 4),
            (500, width - 2_000, 4),
            (512, 0, width / 512),
        ] {
            let entry = |index: u64| 0xab7 * width + first + index * step;
            let bucket = Vec::from_iter((0..len).map(|index| pack(entry(index) | (index % 2))));
            for index in 0..len {
                assert_eq!(
                    find(&bucket, Fingerprint(entry(index))),
                    Some(index as usize)
                );
                assert_eq!(find(&bucket, Fingerprint(entry(index) + 2)), None);
            }
            assert_eq!(find(&bucket, Fingerprint(0xab8 * width - 2)), None);
        }
    }

    #[test]
    fn the_content_counts_unless_the_id_is_a_uuid() {
        let of = |id, value: &[u8]| Fingerprint::of("t", id, Some(b"k"), Some(value));
        let uuid = "0192f0c1-0000-7000-8000-000000000000";
        assert_eq!(of(uuid, b"a"), of(uuid, b"b"));
        assert_ne!(of("7", b"a"), of("7", b"b"));
        let content = |id, value: &[u8]| Fingerprint::of_content("t", id, Some(b"k"), Some(value));
        assert_ne!(content(uuid, b"a"), content(uuid, b"b"));
        assert_ne!(content(uuid, b"a"), Some(of(uuid, b"a")));
        assert_eq!(content("7", b"a"), None);
    }

    #[test]
    fn a_fingerprint_has_its_released_value() {
        let by_uuid = Fingerprint::of("orders", "0b9e1c1e-6a53-4c1b-9d0a-3f6f1c2d4e5f", None, None);
        assert_eq!(by_uuid.to_stored(), 0xe929_3dfb_f8aa_1d54);
        let empty = Fingerprint::of("orders", "7", None, None);
        assert_eq!(empty.to_stored(), 0x77c6_1fb1_2a99_4d7a);
        // foldhash has separate code for several ranges of lengths.
        for (length, expected) in [
            (0, 0x1d28_49b6_012c_f9fe),
            (3, 0x1ae0_0acf_ab9b_38e8),
            (7, 0xe23a_174b_0a34_03d6),
            (16, 0x2113_1039_5766_52ce),
            (100, 0xc559_5607_c07a_bfd4),
            (200, 0x48ec_bca7_c049_8e8a),
            (1000, 0x207f_aff5_1b6c_1f14),
        ] {
            let value = Vec::from_iter((0..=u8::MAX).cycle().take(length));
            let found = Fingerprint::of("orders", "7", Some(b"key"), Some(&value));
            assert_eq!(found.to_stored(), expected, "{length} bytes");
        }
    }
}
