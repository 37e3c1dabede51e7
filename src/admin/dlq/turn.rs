//! Finds the dead letters that a replay by id must include, because they precede the event in its key.

use std::collections::{HashMap, HashSet};

use super::{Earlier, Entry, Owner, Queue};
use crate::common::error::Failure;

/// The maximum number of earlier events that a command names.
const MAX_NAMED: usize = 20;

/// The pending dead letters that precede an event in the order of its key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EarlierLetters {
    pub(crate) count: usize,
    /// The first of their event ids, the oldest first. A letter may have no id.
    pub(crate) ids: Vec<String>,
}

impl EarlierLetters {
    fn add(&mut self, id: Option<&str>) {
        self.count += 1;
        if self.ids.len() < MAX_NAMED {
            self.ids.extend(id.map(str::to_owned));
        }
    }

    pub(crate) fn has_all_ids(&self) -> bool {
        self.ids.len() == self.count
    }
}

impl Queue<'_> {
    /// For each of `event_ids` that is blocked, the letters that block it.
    pub(crate) async fn earlier_letters(
        &self,
        event_ids: &HashSet<&str>,
    ) -> Result<HashMap<String, EarlierLetters>, Failure> {
        let (Owner::Source((_, _, topics)) | Owner::Sink(_, topics)) = self.owner;
        let mut blocked = HashMap::new();
        if !topics.by_aggregate {
            return Ok(blocked);
        }
        let mut by_aggregate: HashMap<Vec<u8>, EarlierLetters> = HashMap::new();
        self.read_pending(|entry: Entry<'_>, earlier| {
            if earlier == Earlier::SameEvent {
                return;
            }
            let Some(aggregate) = entry.aggregate() else {
                return;
            };
            let letters = by_aggregate.entry(aggregate.to_vec()).or_default();
            if let Some(id) = entry.event_id()
                && earlier == Earlier::SameAggregate
                && event_ids.contains(id)
            {
                blocked.insert(id.to_owned(), letters.clone());
            }
            letters.add(entry.event_id());
        })
        .await?;
        Ok(blocked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_letter_without_an_id_or_a_long_queue_cannot_be_named() {
        let mut letters = EarlierLetters::default();
        for number in 0..MAX_NAMED {
            letters.add(Some(&number.to_string()));
        }
        assert!(letters.has_all_ids());
        letters.add(Some("one more"));
        assert!(!letters.has_all_ids());
        assert_eq!((letters.count, letters.ids.len()), (21, MAX_NAMED));

        let mut letters = EarlierLetters::default();
        letters.add(None);
        assert!(!letters.has_all_ids());
    }
}
