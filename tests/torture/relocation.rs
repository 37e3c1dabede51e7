//! Changes after which a sink must find its position again. Each may be combined with a restore.

use std::collections::BTreeMap;

use crate::support::{Kafka, Record};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relocation {
    /// After the load, a topic is replaced by a copy of its recent records.
    Mirror,
    /// Before the load, a topic's partitions lose their last records.
    Truncate,
    /// After the load, the sink gets a new name and keeps its consumer group.
    Rename,
}

impl Relocation {
    pub(crate) fn kind(self, restores: bool) -> &'static str {
        match (self, restores) {
            (Self::Mirror, false) => "mirror",
            (Self::Mirror, true) => "mirror+restore",
            (Self::Truncate, false) => "truncate logs",
            (Self::Truncate, true) => "truncate logs+restore",
            (Self::Rename, false) => "rename",
            (Self::Rename, true) => "rename+restore",
        }
    }
}

/// The committed records of one topic, from shortly before the current round.
#[derive(Default)]
pub(crate) struct RecentRecords(BTreeMap<i32, Vec<Record>>);

impl RecentRecords {
    pub(crate) fn add(&mut self, record: Record) {
        self.0.entry(record.partition).or_default().push(record);
    }

    /// Forgets all but the last `count` records of each partition.
    pub(crate) fn keep(&mut self, count: usize) {
        for records in self.0.values_mut() {
            records.drain(..records.len().saturating_sub(count));
        }
    }

    /// The offset in a mirror that corresponds to `offset`.
    pub(crate) fn translate(&self, partition: i32, offset: i64) -> i64 {
        let records = self.0.get(&partition).into_iter().flatten();
        records
            .filter(|record| record.kafka_offset < offset)
            .count() as i64
    }

    /// Replaces `topic` by these records. Returns how many each partition has.
    pub(crate) fn mirror(&mut self, kafka: &Kafka, topic: &str, partitions: i32) -> Vec<i64> {
        for records in self.0.values_mut() {
            (0..)
                .zip(records)
                .for_each(|(offset, record)| record.kafka_offset = offset);
        }
        let records: Vec<Record> = self.0.values().flatten().cloned().collect();
        kafka.replace_topic(topic, partitions, &records);
        let count = |partition| self.0.get(&partition).map_or(0, Vec::len) as i64;
        (0..partitions).map(count).collect()
    }

    /// Cuts each partition at a random one of these records. Returns the new ends.
    pub(crate) fn truncate(
        &mut self,
        kafka: &Kafka,
        topic: &str,
        partitions: i32,
        random: &mut fastrand::Rng,
    ) -> Vec<i64> {
        let mut cut = |partition| {
            let record = self
                .0
                .get(&partition)
                .and_then(|records| random.choice(records));
            record.map_or(i64::MAX, |record| record.kafka_offset)
        };
        let ends = kafka.truncate_logs(topic, &(0..partitions).map(&mut cut).collect::<Vec<_>>());
        for (partition, records) in &mut self.0 {
            records.retain(|record| record.kafka_offset < ends[*partition as usize]);
        }
        ends
    }
}
