//! The pending records of a dead-letter topic, updated one record at a time.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;
use serde::{Deserialize, Serialize};

use super::audit::{Action, Audit};
use super::letter::LetterId;
use super::log::{FoundLetter, Log, Unlike};

/// Dead-letter records, each with its partition and offset.
pub(crate) type LetterPlaces = BTreeSet<(LetterId, i32, i64)>;

/// The pending records that a listing has to read.
#[derive(Debug)]
pub(crate) struct LetterSample {
    pub(crate) pending: usize,
    pub(crate) oldest: LetterPlaces,
    /// The last record of each partition, unless it is among the oldest.
    pub(crate) newest: LetterPlaces,
}

/// Matches dead-letter records with their audit records, in whichever order the two arrive. As in
/// [`Log::read`](super::Log::read), an audit record settles the earliest copy of its event.
///
/// A [`LetterCheckpoint`](super::LetterCheckpoint) stores it, so the names of its fields are a stored format.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) pending: LetterPlaces,
    /// Replays and discards whose dead-letter record has not been read.
    unmatched: BTreeMap<LetterId, u32>,
}

impl Ledger {
    pub(crate) fn add(&mut self, id: LetterId, partition: i32, offset: i64) {
        match self.unmatched.remove(&id) {
            None => drop(self.pending.insert((id, partition, offset))),
            Some(1) => {}
            Some(count) => drop(self.unmatched.insert(id, count - 1)),
        }
    }

    pub(crate) fn settle(&mut self, id: LetterId) {
        let mut copies = self.pending.range((id, 0, 0)..=(id, i32::MAX, i64::MAX));
        match copies.next().copied() {
            Some(earliest) => drop(self.pending.remove(&earliest)),
            None => *self.unmatched.entry(id).or_default() += 1,
        }
    }

    /// Picks the first `listed` pending records by partition and offset.
    pub(crate) fn sample(&self, listed: usize) -> LetterSample {
        let mut records: Vec<_> = self.pending.iter().copied().collect();
        records.sort_unstable_by_key(|&(_, partition, offset)| (partition, offset));
        let (oldest, rest) = records.split_at(listed.min(records.len()));
        LetterSample {
            pending: records.len(),
            oldest: oldest.iter().copied().collect(),
            newest: rest
                .chunk_by(|one, next| one.1 == next.1)
                .filter_map(|partition| partition.last().copied())
                .collect(),
        }
    }

    /// The number of entries in memory.
    pub(crate) fn size(&self) -> usize {
        self.pending.len() + self.unmatched.len()
    }
}

/// The pending records, and how many were settled in each way. It is part of the same stored format.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LetterTally {
    pub(crate) ledger: Ledger,
    pub(crate) replayed: u64,
    pub(crate) discarded: u64,
    /// The records of the audit topic since the last checkpoint.
    #[serde(skip)]
    pub(crate) audit_records: usize,
    /// The records of the dead-letter topic that are no dead letters of walpost.
    #[serde(skip)]
    pub(crate) foreign: u64,
    /// The records of both topics that this process has read.
    #[serde(skip)]
    pub(crate) records_read: u64,
}

impl LetterTally {
    /// Counts a record of the dead-letter topic, and returns it if it is a letter of the connector.
    pub(crate) fn read_letter<L>(
        &mut self,
        record: &BorrowedMessage<'_>,
        decoded: Result<(LetterId, L), Unlike>,
    ) -> Option<FoundLetter<L>> {
        self.records_read += 1;
        self.foreign += u64::from(matches!(decoded, Err(Unlike::Letter)));
        let (id, letter) = decoded.ok()?;
        self.ledger.add(id, record.partition(), record.offset());
        Some(FoundLetter::pending(record, id, letter))
    }

    /// Counts a record of the audit topic, and returns it if it is an audit record of the connector.
    pub(crate) fn read_audit(&mut self, log: &Log, record: &BorrowedMessage<'_>) -> Option<Audit> {
        self.records_read += 1;
        self.audit_records += 1;
        log.audit(record.payload())
            .inspect(|audit| self.add_audit(audit))
    }

    /// Ignores an audit record that settles no letter.
    pub(super) fn add_audit(&mut self, audit: &Audit) {
        let Some(id) = audit.letter else {
            return;
        };
        if !audit.action.settles() {
            return;
        }
        self.ledger.settle(id);
        if audit.action == Action::Replayed {
            self.replayed += 1;
        } else {
            self.discarded += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_oldest_records_and_the_last_of_each_partition() {
        let mut ledger = Ledger::default();
        for (partition, offset) in [(1, 4), (0, 9), (0, 2), (1, 3), (0, 5), (0, 7)] {
            let id = LetterId::of(&[&offset.to_string()]);
            ledger.add(id, partition, offset);
        }
        for (listed, oldest, newest) in [
            (2, vec![2, 5], vec![4, 9]),
            (4, vec![2, 5, 7, 9], vec![4]),
            (9, vec![2, 3, 4, 5, 7, 9], vec![]),
        ] {
            let sample = ledger.sample(listed);
            assert_eq!(sample.pending, 6);
            for (places, expected) in [(sample.oldest, oldest), (sample.newest, newest)] {
                let mut offsets: Vec<i64> = places.iter().map(|place| place.2).collect();
                offsets.sort_unstable();
                assert_eq!(offsets, expected, "{listed}");
            }
        }
    }

    /// A lower-case letter is a dead-letter record, and its capital is a replay or discard.
    #[test]
    fn an_audit_record_settles_the_earliest_copy_in_any_order() {
        for (records, pending, size) in [
            ("ab", vec![0, 1], 2),
            ("abA", vec![1], 1),
            ("Aab", vec![2], 1),
            ("aaA", vec![1], 1),
            ("AAaaa", vec![4], 1),
            ("aAAb", vec![3], 2),
            ("aBAb", vec![], 0),
        ] {
            let mut ledger = Ledger::default();
            for (offset, record) in (0..).zip(records.chars()) {
                let id = LetterId::of(&[&record.to_lowercase().to_string()]);
                if record.is_lowercase() {
                    ledger.add(id, 0, offset);
                } else {
                    ledger.settle(id);
                }
            }
            let mut found: Vec<i64> = ledger.pending.iter().map(|place| place.2).collect();
            found.sort_unstable();
            assert_eq!((found, ledger.size()), (pending, size), "{records}");
        }
    }
}
