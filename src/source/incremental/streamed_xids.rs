//! Which transactions the stream has shown. All ids have its 32 bits, and are those of top-level transactions.

use std::collections::VecDeque;

use crate::common::xid::Xid;

/// How many streamed transactions are remembered.
const REMEMBERED: usize = 16_384;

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
    use super::*;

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
