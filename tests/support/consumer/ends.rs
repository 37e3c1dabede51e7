//! Reads a followed topic up to the offsets that its partitions have now.

use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};

use super::{Isolation, Record, Tail, consumer, wait};

/// A consumer that has not reached the end after this long is replaced, in case it has outdated leaders.
const PATIENCE: Duration = Duration::from_secs(10);

impl Tail {
    /// As [`Tail::drain`], with every record that is visible now. All topics must exist.
    pub(crate) fn drain_to_end(&mut self) -> Vec<Record> {
        self.take_to_end(Isolation::Committed);
        std::mem::take(&mut self.records)
    }

    /// As [`Tail::drain_to_end`], and then the records behind those: of transactions that were open.
    pub(crate) fn drain_with_open_transactions(mut self) -> (Vec<Record>, Vec<Record>) {
        let stable = self.take_to_end(Isolation::Committed);
        let committed = std::mem::take(&mut self.records);
        let mut rest = Self {
            consumer: consumer(&self.bootstrap, Isolation::Uncommitted, 20),
            ..self
        };
        rest.consumer.assign(&stable).unwrap();
        rest.take_to_end(Isolation::Uncommitted);
        (committed, rest.records)
    }

    /// Returns the end offsets, which depend on the consumer's isolation level.
    fn take_to_end(&mut self, isolation: Isolation) -> TopicPartitionList {
        wait::until("the topics exist", wait::SOON, || {
            self.take(Duration::ZERO);
            self.assigned.len() == self.topics.len()
        });
        wait::value("the topics are read to their end", wait::SOON, || {
            let stuck_at = match self.try_to_reach_end()? {
                Ok(ends) => return Some(ends),
                Err(positions) => positions,
            };
            self.consumer = consumer(&self.bootstrap, isolation, 100);
            self.consumer.assign(&stuck_at).unwrap();
            None
        })
    }

    /// The end offsets, or the positions after [`PATIENCE`]; `None` if the ends are unknown. The positions
    /// are a new list: one that the consumer has returned would block its shutdown.
    fn try_to_reach_end(&mut self) -> Option<Result<TopicPartitionList, TopicPartitionList>> {
        let assignment = self.consumer.assignment().unwrap();
        let ends = end_offsets(&self.consumer, &assignment)?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            self.take(Duration::from_millis(2));
            let positions = self.positions(&assignment);
            if is_at(&positions, &ends) {
                return Some(Ok(ends));
            }
            if Instant::now() > deadline {
                eprintln!("replacing a consumer that has not reached the end of its topics");
                return Some(Err(positions));
            }
        }
    }

    /// A partition has no position of its own before its first record.
    fn positions(&self, assignment: &TopicPartitionList) -> TopicPartitionList {
        let (consumed, mut positions) =
            (self.consumer.position().unwrap(), TopicPartitionList::new());
        for assigned in assignment.elements() {
            let (topic, partition) = (assigned.topic(), assigned.partition());
            let offset =
                offset_in(&consumed, topic, partition).max(offset_in(assignment, topic, partition));
            positions
                .add_partition_offset(topic, partition, Offset::Offset(offset))
                .unwrap();
        }
        positions
    }
}

/// 0 for a logical offset.
fn offset_in(list: &TopicPartitionList, topic: &str, partition: i32) -> i64 {
    let found = list.find_partition(topic, partition);
    found
        .and_then(|found| found.offset().to_raw())
        .unwrap_or(0)
        .max(0)
}

fn is_at(positions: &TopicPartitionList, ends: &TopicPartitionList) -> bool {
    ends.elements().iter().all(|end| {
        let (topic, partition) = (end.topic(), end.partition());
        offset_in(positions, topic, partition) >= offset_in(ends, topic, partition)
    })
}

fn end_offsets(consumer: &BaseConsumer, of: &TopicPartitionList) -> Option<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for partition in of.elements() {
        list.add_partition_offset(partition.topic(), partition.partition(), Offset::End)
            .unwrap();
    }
    let ends = consumer
        .offsets_for_times(list, Duration::from_secs(2))
        .ok()?;
    let is_known = ends
        .elements()
        .iter()
        .all(|end| end.error().is_ok() && matches!(end.offset(), Offset::Offset(_)));
    is_known.then_some(ends)
}
