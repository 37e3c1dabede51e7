//! End offsets of the connector's topics at a few earlier times. They prove that a record was not deleted
//! where timestamps cannot: in an emptied partition, or if a column sets the timestamps.
//!
//! The end offsets come from acknowledgements, so they cost no request.

use std::collections::BTreeMap;

use super::{Horizon, thin};
use crate::common::xid::XidTime;
use crate::kafka::TopicEnds;

/// The most sets of earlier topic end offsets in the stored offset, which must stay small because
/// it is written many times a second.
const CHECKPOINTS_KEPT: usize = 5;
const TOPICS_KEPT: usize = 16;
const PARTITIONS_KEPT: usize = 100;

/// The end offsets of the connector's topics at one point. The records of later transactions follow these
/// offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) at: XidTime,
    /// The end offsets by topic name. A topic has the same id in all checkpoints, and is in the newest
    /// checkpoint if it is in any.
    pub(crate) topics: BTreeMap<String, TopicEnds>,
}

impl Horizon {
    /// Records the topics' end offsets, `written`, as of the point `at`, unless none has changed.
    /// The producer must have known `written` before `at` was read.
    pub(super) fn add_checkpoint(&mut self, at: XidTime, written: BTreeMap<String, TopicEnds>) {
        let known = self.checkpoints.last().map(|newest| &newest.topics);
        let topics = merged(known.unwrap_or(&BTreeMap::new()), written);
        if known == Some(&topics) {
            return;
        }
        for older in &mut self.checkpoints {
            older
                .topics
                .retain(|name, old| topics.get(name).is_some_and(|new| new.id == old.id));
        }
        self.checkpoints.push(Checkpoint { at, topics });
        thin(&mut self.checkpoints, CHECKPOINTS_KEPT, |one| {
            one.at.time_ms
        });
    }
}

/// Combines the end offsets of the last checkpoint with newly written ones. If not all topics fit, those in
/// use are preferred, and among them those that earlier checkpoints have.
fn merged(
    known: &BTreeMap<String, TopicEnds>,
    mut written: BTreeMap<String, TopicEnds>,
) -> BTreeMap<String, TopicEnds> {
    let mut unused = Vec::new();
    for (name, old) in known {
        match written.get_mut(name) {
            None => unused.push((name.clone(), old.clone())),
            Some(new) if new.id == old.id => {
                // A producer knows only the partitions that it has written to itself.
                let pairs = new.ends.iter_mut().zip(&old.ends);
                pairs
                    .filter(|(end, _)| **end == 0)
                    .for_each(|(end, old)| *end = *old);
            }
            Some(_) => {}
        }
    }
    let mut candidates = Vec::from_iter(written);
    candidates.sort_by_key(|(name, _)| !known.contains_key(name));
    let mut topics = BTreeMap::new();
    let mut partitions = 0;
    for (name, topic) in candidates.into_iter().chain(unused) {
        if topics.len() < TOPICS_KEPT && partitions + topic.ends.len() <= PARTITIONS_KEPT {
            partitions += topic.ends.len();
            topics.insert(name, topic);
        }
    }
    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, id: u32, ends: &[i64]) -> (String, TopicEnds) {
        let ends = ends.to_vec();
        (name.to_owned(), TopicEnds { id, ends })
    }

    #[test]
    fn end_offsets_outlast_a_producer_but_not_their_topic() {
        let mut horizon = Horizon::default();
        horizon.add_checkpoint(
            XidTime::for_test(1, 1),
            [topic("a", 1, &[5, 6]), topic("b", 1, &[7])].into(),
        );
        horizon.add_checkpoint(XidTime::for_test(2, 2), BTreeMap::new());
        assert_eq!(horizon.checkpoints.len(), 1, "nothing was written");
        horizon.add_checkpoint(
            XidTime::for_test(3, 3),
            [topic("a", 1, &[0, 8, 1]), topic("b", 2, &[0])].into(),
        );
        let topics = Vec::from_iter(horizon.checkpoints.iter().map(|one| one.topics.clone()));
        let newest = [topic("a", 1, &[5, 8, 1]), topic("b", 2, &[0])];
        assert_eq!(topics, [[topic("a", 1, &[5, 6])].into(), newest.into()]);
        assert_eq!(Horizon::decode(&horizon.encode()), Some(horizon));
    }

    #[test]
    fn many_busy_topics_add_a_few_kilobytes_at_most() {
        let mut horizon = Horizon::default();
        for minute in 0..2_000 {
            let ends = [1_000_000_000 + minute * 6_000; 12];
            let topics = (0..20).map(|n| topic(&format!("outbox.event.{n}"), u32::MAX, &ends));
            horizon.add_checkpoint(
                XidTime::for_test(minute as u64, minute * 60_000),
                topics.collect(),
            );
        }
        assert_eq!(horizon.checkpoints.len(), CHECKPOINTS_KEPT);
        assert!(horizon.checkpoints.iter().all(|one| one.topics.len() == 8));
        assert!(horizon.encode().len() < 4_500, "{}", horizon.encode());
    }
}
