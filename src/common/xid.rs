//! Postgres transaction ids, and the arithmetic for their wraparound.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Postgres orders 32-bit transaction ids that are less than 2³¹ apart. walpost relies on half of that
/// distance, because the server keeps assigning ids while a comparison runs.
const MAX_COMPARABLE_AGE: u32 = 1 << 30;

/// A 32-bit transaction id, as in the replication stream and in a row's `xmin`. Such ids wrap around, so the
/// type has [`Xid::precedes`] instead of `Ord`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Xid(u32);

/// A 64-bit transaction id (`xid8`), whose upper half, the epoch, counts the wraparounds of [`Xid`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct FullXid(u64);

/// A point in a server's history: at `time_ms`, neither the transaction `xid` nor a later one had ended.
/// Points are ordered by `xid` first, and are stored as the array `[xid, time_ms]`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(FullXid, i64)", into = "(FullXid, i64)")]
pub(crate) struct XidTime {
    pub(crate) xid: FullXid,
    /// Milliseconds since the Unix epoch, by the Postgres server's clock.
    pub(crate) time_ms: i64,
}

impl Xid {
    /// The id that no transaction has. It marks a row that was read from its table instead of the stream.
    pub(crate) const INVALID: Self = Self(0);

    pub(crate) const fn new(id: u32) -> Self {
        Self(id)
    }

    pub(crate) fn as_u32(self) -> u32 {
        self.0
    }

    /// False for the three ids that Postgres reserves: invalid, bootstrap and frozen.
    pub(crate) fn is_normal(self) -> bool {
        self.0 >= 3
    }

    /// How many ids this id is before `now`, like Postgres's `age`. Negative if this id follows `now`.
    pub(crate) fn age_at(self, now: Self) -> i32 {
        now.0.wrapping_sub(self.0).cast_signed()
    }

    /// The id that is `age` ids before this id; the inverse of [`Xid::age_at`].
    pub(crate) fn earlier_by(self, age: i32) -> Self {
        Self(self.0.wrapping_sub(age.cast_unsigned()))
    }

    /// The following id, for use as a bound. Reserved ids are not skipped.
    pub(crate) fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }

    /// The preceding id, for use as a bound. Reserved ids are not skipped.
    pub(crate) fn previous(self) -> Self {
        self.earlier_by(1)
    }

    /// Whether this id was assigned before `other`, provided that the two are less than 2³¹ apart.
    pub(crate) fn precedes(self, other: Self) -> bool {
        other.age_at(self) < 0
    }

    /// Whether this id equals `first`, or follows it by less than [`MAX_COMPARABLE_AGE`].
    pub(crate) fn is_at_or_soon_after(self, first: Self) -> bool {
        self.0.wrapping_sub(first.0) < MAX_COMPARABLE_AGE
    }

    /// Adds the epoch that puts this id closest to `reference`, whether before or after it.
    pub(crate) fn widen_near(self, reference: FullXid) -> FullXid {
        reference.earlier_by(self.age_at(reference.without_epoch()).into())
    }

    /// Adds the latest epoch that does not put this id after `limit`. Returns zero if there is no such epoch.
    pub(crate) fn widen_up_to(self, limit: FullXid) -> FullXid {
        let age = self.age_at(limit.without_epoch()).cast_unsigned();
        limit.earlier_by(age.into())
    }
}

impl FullXid {
    /// A bound that precedes every transaction.
    pub(crate) const ZERO: Self = Self(0);
    /// A bound that follows every transaction.
    pub(crate) const MAX: Self = Self(u64::MAX);

    pub(crate) const fn new(id: u64) -> Self {
        Self(id)
    }

    pub(crate) fn as_u64(self) -> u64 {
        self.0
    }

    pub(crate) fn without_epoch(self) -> Xid {
        Xid(self.0 as u32)
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    /// The id that is `age` ids before this id, but at least zero. A negative `age` gives a later id.
    pub(crate) fn earlier_by(self, age: i64) -> Self {
        Self(self.0.saturating_add_signed(-age))
    }

    /// How many ids this id is after `earlier`; 0 if it is not after `earlier`.
    pub(crate) fn ids_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Whether a server that has reached the id `now` can still compare 32-bit `xmin` columns with this id.
    pub(crate) fn is_recent_at(self, now: Self) -> bool {
        now.ids_since(self) < u64::from(MAX_COMPARABLE_AGE)
    }
}

impl XidTime {
    /// The point before every transaction.
    pub(crate) const ZERO: Self = Self::new(FullXid::ZERO, 0);
    /// The point after every transaction.
    pub(crate) const MAX: Self = Self::new(FullXid::MAX, i64::MAX);

    pub(crate) const fn new(xid: FullXid, time_ms: i64) -> Self {
        Self { xid, time_ms }
    }

    #[cfg(test)]
    pub(crate) fn for_test(xid: u64, time_ms: i64) -> Self {
        Self::new(FullXid(xid), time_ms)
    }
}

impl From<(FullXid, i64)> for XidTime {
    fn from((xid, time_ms): (FullXid, i64)) -> Self {
        Self { xid, time_ms }
    }
}

impl From<XidTime> for (FullXid, i64) {
    fn from(point: XidTime) -> Self {
        (point.xid, point.time_ms)
    }
}

impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for FullXid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl FromStr for Xid {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

impl FromStr for FullXid {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: u64 = 1 << 32;
    const LAST: Xid = Xid(u32::MAX);

    #[test]
    fn ids_are_ordered_across_a_wraparound() {
        for (earlier, later, age) in [
            (Xid(3), Xid(4), 1),
            (LAST, Xid(3), 4),
            (Xid(0x7fff_ffff), Xid(0x8000_0000), 1),
            (Xid(3), Xid(0x8000_0002), i32::MAX),
        ] {
            assert!(earlier.precedes(later), "{earlier} {later}");
            assert!(!later.precedes(earlier), "{earlier} {later}");
            assert_eq!((earlier.age_at(later), later.age_at(earlier)), (age, -age));
            assert_eq!(later.earlier_by(age), earlier);
            assert_eq!(earlier.earlier_by(-age), later);
        }
        assert!(!LAST.precedes(LAST));
        assert_eq!((LAST.next(), Xid(0).previous()), (Xid(0), LAST));
        assert_eq!([Xid(2), Xid(3)].map(Xid::is_normal), [false, true]);
    }

    #[test]
    fn an_id_gets_its_epoch_on_either_side_of_a_wraparound() {
        for (xid, reference, near, up_to) in [
            (Xid(5), EPOCH + 5, EPOCH + 5, EPOCH + 5),
            (LAST, EPOCH + 5, EPOCH - 1, EPOCH - 1),
            (Xid(9), EPOCH + 5, EPOCH + 9, 9),
            (Xid(3), 2 * EPOCH - 1, 2 * EPOCH + 3, EPOCH + 3),
            (Xid(9), 5, 9, 0),
            (LAST, 5, 0, 0),
        ] {
            assert_eq!(xid.widen_near(FullXid(reference)), FullXid(near));
            assert_eq!(xid.widen_up_to(FullXid(reference)), FullXid(up_to));
        }
    }

    #[test]
    fn ids_are_comparable_within_a_quarter_of_an_epoch() {
        let ids = [u32::MAX - 1, u32::MAX, 0x3fff_fffe, 0x3fff_ffff];
        assert_eq!(
            ids.map(|id| Xid(id).is_at_or_soon_after(LAST)),
            [false, true, true, false]
        );
        let ids = [0xc000_0000, 0xc000_0001, EPOCH + 1];
        assert_eq!(
            ids.map(|id| FullXid(id).is_recent_at(FullXid(EPOCH))),
            [false, true, true]
        );
    }
}
