//! Which streamed transactions a query has seen.
//!
//! Postgres streams a commit as soon as it is flushed, but queries see it only later: with a synchronous
//! standby, once that has confirmed it. All ids have the stream's 32 bits, and are those of top-level
//! transactions.

use std::collections::VecDeque;

use crate::common::xid::{FullXid, Xid};

/// How many streamed transactions are remembered.
const REMEMBERED: usize = 16_384;

/// Whether a snapshot sees a committed transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum XidVisibility {
    Visible,
    Invisible,
    Unknown,
}

/// The snapshot of a transaction.
#[derive(Debug, Clone)]
pub(super) struct Visibility {
    pub(super) xmin: Xid,
    pub(super) xmax: Xid,
    /// `None` on a standby, which prints its snapshots without the running transactions.
    pub(super) running: Option<Vec<Xid>>,
}

impl Visibility {
    /// Parses `xmin:xmax:xip,…`.
    pub(super) fn parse(text: &str, is_standby: bool) -> Option<Self> {
        let xid = |text: &str| text.parse().ok().map(FullXid::without_epoch);
        let mut parts = text.split(':');
        let xmin = xid(parts.next()?)?;
        let xmax = xid(parts.next()?)?;
        let running = parts.next()?.split_terminator(',').map(xid);
        let running = (!is_standby).then_some(running.collect::<Option<_>>()?);
        Some(Self {
            xmin,
            xmax,
            running,
        })
    }

    /// For a transaction that has committed by now.
    pub(super) fn of(&self, xid: Xid) -> XidVisibility {
        match &self.running {
            _ if xid.precedes(self.xmin) => XidVisibility::Visible,
            _ if !xid.precedes(self.xmax) => XidVisibility::Invisible,
            Some(running) if running.contains(&xid) => XidVisibility::Invisible,
            Some(_) => XidVisibility::Visible,
            None => XidVisibility::Unknown,
        }
    }
}

/// The latest transactions of the stream, numbered in order.
#[derive(Debug, Default)]
pub(crate) struct StreamedXids {
    latest: VecDeque<Xid>,
    forgotten: u64,
    /// Nothing is known of earlier ids. `None` if that applies to all.
    floor: Option<Xid>,
}

impl StreamedXids {
    /// Call this with each change.
    pub(crate) fn add(&mut self, xid: Xid) {
        if self.latest.back() == Some(&xid) {
            return;
        }
        if self.latest.len() == REMEMBERED
            && let Some(oldest) = self.latest.pop_front()
        {
            self.forgotten += 1;
            self.floor.take_if(|floor| !oldest.precedes(*floor));
            self.floor.get_or_insert(oldest.next());
        }
        self.latest.push_back(xid);
    }

    /// Declares that a transaction before `next_xid` may have been streamed by another process, or may have
    /// changed a table before that was published.
    pub(crate) fn distrust_before(&mut self, next_xid: Xid) {
        self.floor.take_if(|floor| floor.precedes(next_xid));
        self.floor.get_or_insert(next_xid);
    }

    /// The id before which nothing is known.
    pub(crate) fn floor(&self) -> Option<Xid> {
        self.floor
    }

    /// Whether all changes of a running transaction are certain to follow in this stream.
    pub(crate) fn is_ahead(&self, xid: Xid) -> bool {
        self.floor.is_some_and(|floor| !xid.precedes(floor)) && !self.latest.contains(&xid)
    }

    /// The number of the next transaction.
    pub(crate) fn end(&self) -> u64 {
        self.forgotten + self.latest.len() as u64
    }

    /// The transactions from this number on; `None` if some are forgotten.
    pub(crate) fn since(&self, number: u64) -> Option<Vec<Xid>> {
        let skipped = usize::try_from(number.checked_sub(self.forgotten)?).ok()?;
        Some(self.latest.range(skipped..).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::XidVisibility::{Invisible, Unknown, Visible};
    use super::*;

    #[test]
    fn a_snapshot_of_a_later_epoch_is_compared_with_32_bits() {
        let wrap = 3_u64 << 32;
        let text = format!("{}:{}:{},{}", wrap - 5, wrap + 9, wrap - 5, wrap + 4);
        let xids = [u32::MAX - 5, u32::MAX - 4, u32::MAX, 4, 8, 9].map(Xid::new);
        let visibilities =
            |is_standby| xids.map(|it| Visibility::parse(&text, is_standby).unwrap().of(it));
        assert_eq!(
            visibilities(false),
            [Visible, Invisible, Visible, Invisible, Visible, Invisible]
        );
        assert_eq!(
            visibilities(true),
            [Visible, Unknown, Unknown, Unknown, Unknown, Invisible]
        );
        assert!(Visibility::parse("7:7:", false).is_some());
        assert!(Visibility::parse("7:7", false).is_none());
    }

    #[test]
    fn a_forgotten_transaction_is_never_taken_for_one_that_is_ahead() {
        let mut streamed = StreamedXids::default();
        assert!(!streamed.is_ahead(Xid::new(100)));
        streamed.distrust_before(Xid::new(100));
        streamed.add(Xid::new(102));
        let ahead =
            |streamed: &StreamedXids| [99, 101, 102, 103].map(|it| streamed.is_ahead(Xid::new(it)));
        assert_eq!(ahead(&streamed), [false, true, false, true]);
        assert_eq!(streamed.since(0), Some(vec![Xid::new(102)]));
        (200..)
            .take(REMEMBERED)
            .for_each(|xid| streamed.add(Xid::new(xid)));
        assert_eq!(ahead(&streamed), [false, false, false, true]);
        assert_eq!(streamed.since(0), None);
        assert_eq!(streamed.since(streamed.end()), Some(Vec::new()));
    }
}
