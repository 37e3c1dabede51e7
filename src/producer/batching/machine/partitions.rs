//! The partitions that have had records, by name and by index.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use super::super::wire::Topic;
use super::partition::Partition;
use super::{Config, Record};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartitionIndex(usize);

pub(super) struct Partitions<R> {
    all: Vec<Partition<R>>,
    by_topic: BTreeMap<Arc<str>, BTreeMap<i32, PartitionIndex>>,
    /// The largest batch that each topic accepts, where that is known.
    pub(super) batch_limits: BTreeMap<Arc<str>, usize>,
    /// Zero, except in tests.
    pub(super) first_sequence: i32,
}

impl<R: Record> Partitions<R> {
    pub(super) fn new() -> Self {
        Self {
            all: Vec::new(),
            by_topic: BTreeMap::new(),
            batch_limits: BTreeMap::new(),
            first_sequence: 0,
        }
    }

    pub(super) fn find(&self, topic: &str, number: i32) -> Option<PartitionIndex> {
        self.by_topic.get(topic)?.get(&number).copied()
    }

    pub(super) fn insert(
        &mut self,
        topic: &Arc<str>,
        number: i32,
        config: &Config,
    ) -> PartitionIndex {
        let index = PartitionIndex(self.all.len());
        self.all.push(Partition::new(
            Arc::clone(topic),
            number,
            self.first_sequence,
            config,
        ));
        self.by_topic
            .entry(Arc::clone(topic))
            .or_default()
            .insert(number, index);
        index
    }

    /// The largest batch that may be sent to a partition.
    pub(super) fn batch_bytes(&self, index: PartitionIndex, config: &Config) -> usize {
        let limit = self.batch_limits.get(&self.all[index.0].topic);
        limit.map_or(config.batch_bytes, |&bytes| bytes.min(config.batch_bytes))
    }

    pub(super) fn of_topic(&self, topic: &str) -> Vec<PartitionIndex> {
        let topic = self.by_topic.get(topic).into_iter();
        topic.flat_map(BTreeMap::values).copied().collect()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Partition<R>> {
        self.all.iter_mut()
    }

    /// Arranges the entries of a request so that each topic appears once.
    pub(super) fn group_by_topic<P>(
        &self,
        entries: impl Iterator<Item = (PartitionIndex, P)>,
    ) -> Vec<Topic<P>> {
        let mut topics: BTreeMap<&str, Vec<P>> = BTreeMap::new();
        for (index, entry) in entries {
            topics.entry(&self[index].topic).or_default().push(entry);
        }
        topics
            .into_iter()
            .map(|(name, partitions)| Topic {
                name: name.to_owned(),
                partitions,
            })
            .collect()
    }

    /// Indexes the entries of a response, which has its own order.
    pub(super) fn index_entries<'a, P>(
        &self,
        topics: &'a [Topic<P>],
        number_of: impl Fn(&P) -> i32,
    ) -> BTreeMap<PartitionIndex, &'a P> {
        let mut entries = BTreeMap::new();
        for topic in topics {
            for entry in &topic.partitions {
                if let Some(index) = self.find(&topic.name, number_of(entry)) {
                    entries.insert(index, entry);
                }
            }
        }
        entries
    }
}

impl<R> Index<PartitionIndex> for Partitions<R> {
    type Output = Partition<R>;

    fn index(&self, index: PartitionIndex) -> &Partition<R> {
        &self.all[index.0]
    }
}

impl<R> IndexMut<PartitionIndex> for Partitions<R> {
    fn index_mut(&mut self, index: PartitionIndex) -> &mut Partition<R> {
        &mut self.all[index.0]
    }
}
