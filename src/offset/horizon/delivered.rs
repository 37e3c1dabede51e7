//! The events that the stream has delivered, and that background verification has yet to compare. An event whose
//! row a run does not find was deleted too early.
//!
//! The offset has only their number, so the events of an earlier attempt are *unnamed*. So are those that do not
//! fit into memory.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

use crate::common::record::FastMap;
use crate::common::xid::{FullXid, Xid};

/// The most delivered events that are remembered individually (4 MB). Further events are only counted.
const CAPACITY: usize = 225_000;

/// Identifies an event by its table's label, and the text of its id column.
pub(crate) fn event_key(table: &str, id: &[u8]) -> u64 {
    FixedState::default().hash_one((table, id))
}

/// Streamed outbox events that wait for the stored offset to pass their transactions.
#[derive(Debug, Default)]
pub(crate) struct EventBatch {
    /// The [`event_key`] and the top-level transaction of each event.
    named: Vec<(u64, Xid)>,
    /// The same for the rows that `outbox_resend` has inserted again.
    resent: Vec<(u64, Xid)>,
    unnamed: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct DeliveredEvents {
    /// The newest top-level transaction of each delivered event, by [`event_key`], so that a resent event
    /// counts once.
    named: FastMap<u64, Xid>,
    /// How many delivered events are only counted, not remembered individually; `None` if that number is
    /// unknown.
    unnamed: Option<u64>,
}

/// The delivered events that a verification run has compared with their rows, and that can be forgotten.
#[derive(Debug, Default)]
pub(crate) struct ComparedEvents {
    pub(crate) named: Vec<u64>,
    pub(crate) unnamed: u64,
}

impl EventBatch {
    pub(crate) fn add(&mut self, key: u64, xid: Option<Xid>) {
        if self.named.len() < CAPACITY {
            self.named.push((key, xid.unwrap_or(Xid::INVALID)));
        } else {
            self.unnamed += 1;
        }
    }

    /// A resent event that does not fit is forgotten, because a count could not tell it from its first delivery.
    pub(crate) fn add_resent(&mut self, key: u64, xid: Xid) {
        if self.resent.len() < CAPACITY {
            self.resent.push((key, xid));
        }
    }

    /// Moves all events of `other` into this batch.
    pub(crate) fn append(&mut self, other: &mut Self) {
        self.named.append(&mut other.named);
        self.resent.append(&mut other.resent);
        self.unnamed += std::mem::take(&mut other.unnamed);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.named.is_empty() && self.resent.is_empty()
    }
}

impl DeliveredEvents {
    pub(crate) fn of_count(count: Option<u64>) -> Self {
        Self {
            named: FastMap::default(),
            unnamed: count,
        }
    }

    pub(crate) fn count(&self) -> Option<u64> {
        Some(self.unnamed? + self.named.len() as u64)
    }

    pub(crate) fn unnamed(&self) -> Option<u64> {
        self.unnamed
    }

    pub(crate) fn contains(&self, key: u64) -> bool {
        self.named.contains_key(&key)
    }

    /// The transaction of the delivered event `key`; zero if a snapshot has read its row. `xmax` supplies the
    /// epoch.
    pub(crate) fn xid(&self, key: u64, xmax: FullXid) -> Option<FullXid> {
        self.named.get(&key).map(|xid| widen(*xid, xmax))
    }

    /// The key and the transaction of each individually remembered event. `xmax` supplies the epoch.
    pub(crate) fn named(&self, xmax: FullXid) -> impl Iterator<Item = (u64, FullXid)> {
        self.named
            .iter()
            .map(move |(key, xid)| (*key, widen(*xid, xmax)))
    }

    pub(crate) fn add(&mut self, batch: EventBatch) {
        if self.named.len() + batch.named.len() > CAPACITY {
            *self = Self::of_count(self.count());
        }
        self.named.extend(batch.named);
        self.unnamed = self.unnamed.map(|count| count + batch.unnamed);
        for (key, xid) in batch.resent {
            // It may be one of the unnamed events, whose one row would then have to account for two.
            let is_new = self.unnamed == Some(0) && self.named.len() < CAPACITY;
            if is_new || self.contains(key) {
                self.named.insert(key, xid);
            }
        }
    }

    pub(crate) fn remove(&mut self, compared: &ComparedEvents) {
        // An event that is not there has lost its name since the run began.
        let keys = compared.named.iter();
        let nameless = keys.filter(|key| self.named.remove(*key).is_none()).count() as u64;
        let unnamed = self.unnamed.unwrap_or(0);
        self.unnamed = Some(unnamed.saturating_sub(compared.unnamed + nameless));
    }
}

fn widen(xid: Xid, xmax: FullXid) -> FullXid {
    if xid == Xid::INVALID {
        return FullXid::ZERO;
    }
    xid.widen_near(xmax)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(keys: std::ops::Range<u64>, xid: Option<Xid>) -> EventBatch {
        let mut batch = EventBatch::default();
        keys.for_each(|key| batch.add(key, xid));
        batch
    }

    #[test]
    fn events_beyond_the_capacity_are_still_counted_also_during_a_run() {
        let all = CAPACITY as u64 + 5;
        let mut events = DeliveredEvents::of_count(Some(0));
        events.add(batch(0..all, None));
        assert_eq!((events.count(), events.unnamed()), (Some(all), Some(5)));
        let compared = ComparedEvents {
            named: events.named(FullXid::new(1)).map(|(key, _)| key).collect(),
            unnamed: 5,
        };
        events.add(batch(all..all + 2, Some(Xid::new(7))));
        events.remove(&compared);
        assert_eq!((events.count(), events.unnamed()), (Some(2), Some(0)));
    }

    #[test]
    fn a_resent_event_adds_to_the_count_only_if_no_unnamed_event_can_be_the_same() {
        for (unnamed, key, expected) in [(0, 0, 1), (0, 1, 2), (2, 0, 3), (2, 1, 3)] {
            let mut events = DeliveredEvents::of_count(Some(unnamed));
            let mut batch = batch(0..1, Some(Xid::new(5)));
            batch.add_resent(key, Xid::new(6));
            events.add(batch);
            assert_eq!(events.count(), Some(expected), "{unnamed} {key}");
        }
    }

    #[test]
    fn a_resent_event_counts_once_and_transactions_compare_across_a_wraparound() {
        let mut events = DeliveredEvents::of_count(Some(0));
        events.add(batch(0..2, Some(Xid::new(u32::MAX - 1))));
        events.add(batch(1..2, Some(Xid::new(9))));
        assert_eq!(events.count(), Some(2));
        let xmax = (1 << 32) + 5;
        assert_eq!(
            [0, 1].map(|key| events.xid(key, FullXid::new(xmax))),
            [xmax - 7, xmax + 4].map(|xid| Some(FullXid::new(xid)))
        );
    }
}
