//! Reads a followed topic up to the offsets that its partitions have now.

use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};

use super::{Isolation, Record, Tail, consumer, hold, reader_config, wait};

/// A consumer that has not reached the end after this long is replaced, in case it has outdated leaders.
const PATIENCE: Duration = Duration::from_secs(10);

impl Tail {
    /// As [`Tail::drain`], with every record that is visible now. All topics must exist.
    pub(crate) fn drain_to_end(&mut self) -> Vec<Record> {
        self.wait_for_topics();
        self.so_far();
        std::mem::take(&mut self.records)
    }

    /// As [`Tail::drain_to_end`], after waiting for the markers of the Kafka transactions that have records.
    pub(crate) fn drain_to_high_watermark(&mut self) -> Vec<Record> {
        self.wait_for_topics();
        self.drain_existing()
    }

    /// As [`Tail::drain_to_high_watermark`]. A topic that does not exist has no records.
    pub(crate) fn drain_existing(&mut self) -> Vec<Record> {
        self.take_to_end(Isolation::Committed, Isolation::Uncommitted);
        std::mem::take(&mut self.records)
    }

    /// As [`Tail::drain_to_end`], and then the records behind those: of transactions that were open.
    pub(crate) fn drain_with_open_transactions(mut self) -> (Vec<Record>, Vec<Record>) {
        self.wait_for_topics();
        let stable = self.take_to_end(Isolation::Committed, Isolation::Committed);
        let committed = std::mem::take(&mut self.records);
        let mut rest = Self {
            consumer: consumer(&self.bootstrap, Isolation::Uncommitted, 20),
            ..self
        };
        rest.consumer.assign(&stable).unwrap();
        rest.take_to_end(Isolation::Uncommitted, Isolation::Uncommitted);
        (committed, rest.records)
    }

    fn wait_for_topics(&mut self) {
        wait::until("the topics exist", wait::SOON, || {
            self.take(Duration::ZERO);
            self.assigned.len() == self.topics.len()
        });
    }

    /// Reads the existing topics with the consumer's `isolation`, up to the end offsets of level `ends`.
    /// Returns these.
    pub(super) fn take_to_end(
        &mut self,
        isolation: Isolation,
        ends: Isolation,
    ) -> TopicPartitionList {
        wait::until("Kafka describes the topics", wait::SOON, || {
            self.assign_new_topics().is_some()
        });
        wait::value("the topics are read to their end", wait::SOON, || {
            // A client whose lookup has failed may have outdated leaders.
            let lookup = EndLookup::new(&self.bootstrap, ends);
            let stuck_at = match self.try_to_reach_end(&lookup)? {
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
    fn try_to_reach_end(
        &mut self,
        lookup: &EndLookup,
    ) -> Option<Result<TopicPartitionList, TopicPartitionList>> {
        let assignment = self.consumer.assignment().unwrap();
        let ends = lookup.offsets(&assignment, Offset::End)?;
        let starts = lookup.offsets(&assignment, Offset::Beginning)?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            self.take(Duration::from_millis(2));
            let positions = self.positions(&assignment);
            if is_at(&positions, &starts, &ends) {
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

/// A partition whose records have all expired gives a consumer no position, and starts at its end.
fn is_at(
    positions: &TopicPartitionList,
    starts: &TopicPartitionList,
    ends: &TopicPartitionList,
) -> bool {
    ends.elements().iter().all(|end| {
        let (topic, partition) = (end.topic(), end.partition());
        let start = offset_in(starts, topic, partition);
        offset_in(positions, topic, partition).max(start) >= offset_in(ends, topic, partition)
    })
}

/// Lists offsets, and never fetches: librdkafka can crash if one client does both during a leader change.
struct EndLookup {
    client: BaseConsumer,
    bootstrap: String,
}

impl EndLookup {
    fn new(bootstrap: &str, isolation: Isolation) -> Self {
        Self {
            client: reader_config(bootstrap, isolation).create().unwrap(),
            bootstrap: bootstrap.to_owned(),
        }
    }

    /// The result is a new list: one that the client has returned would block its shutdown.
    fn offsets(&self, of: &TopicPartitionList, side: Offset) -> Option<TopicPartitionList> {
        let at = |topic: &str, partition, offset| ((topic.to_owned(), partition), offset);
        let wanted = of.elements().into_iter();
        let request: TopicPartitionList = wanted
            .map(|wanted| at(wanted.topic(), wanted.partition(), side))
            .collect();
        if request.count() == 0 {
            return Some(request);
        }
        hold(self.client.client(), &self.bootstrap);
        #[expect(clippy::disallowed_methods, reason = "this client cannot fetch")]
        let found = self
            .client
            .offsets_for_times(request, Duration::from_secs(2))
            .inspect_err(|error| eprintln!("cannot list the offsets: {error}"))
            .ok()?;
        let ends = found.elements().into_iter();
        ends.map(|end| {
            let is_known = end.error().is_ok() && matches!(end.offset(), Offset::Offset(_));
            if !is_known {
                eprintln!("no offset for {}: {:?}", end.topic(), end.error());
            }
            is_known.then(|| at(end.topic(), end.partition(), end.offset()))
        })
        .collect()
    }
}
