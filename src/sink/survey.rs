//! How far a consumer group is behind, without being a member of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::KafkaResult;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::group::settings;
use super::membership::{Offsets, Place};
use super::topics;
use crate::config::SinkConnector;
use crate::error::Failure;
use crate::kafka::{ClientLog, answers, failed, failed_with, rebootstrap_if_lost};

/// One question.
const ANSWER: Duration = Duration::from_secs(10);

/// Asks about the group.
pub(crate) struct Survey {
    consumer: Arc<BaseConsumer<ClientLog>>,
}

/// A partition as the group has left it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// The next record to apply; `None` when nothing is stored.
    pub(crate) next: Option<i64>,
    /// What a member without a stored offset would begin with.
    pub(super) first: i64,
    /// Behind the last record that can be read.
    pub(crate) end: i64,
}

impl Standing {
    /// How many records wait. Those that are no longer there are none.
    pub(crate) fn lag(&self) -> u64 {
        let next = self.next.unwrap_or(self.first).max(self.first);
        self.end.saturating_sub(next).max(0).unsigned_abs()
    }
}

impl Survey {
    pub(crate) fn new(sink: &SinkConnector) -> Result<Self, Failure> {
        let consumer = settings(sink, "survey")?.create(ClientLog::default())?;
        Ok(Self { consumer })
    }

    /// Asks once, without holding up the runtime.
    pub(super) async fn ask<T: Send + 'static>(
        sink: &SinkConnector,
        question: impl FnOnce(&Self, &SinkConnector) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (survey, sink) = (Self::new(sink)?, sink.clone());
        tokio::task::spawn_blocking(move || question(&survey, &sink))
            .await
            .map_err(|error| Failure::internal("ask about the consumer group").caused_by(error))?
    }

    /// Takes what the client has to say, which would pile up, and helps it to brokers.
    fn listen(&self) {
        while self.consumer.poll(Duration::ZERO).is_some() {}
        rebootstrap_if_lost(self.consumer.client());
    }

    /// The topics that there are to read, each with its number of partitions. Blocks.
    pub(crate) fn topics(&self, sink: &SinkConnector) -> Result<BTreeMap<String, usize>, Failure> {
        self.listen();
        topics::existing(&sink.topics, self.consumer.client())
            .map_err(|error| failed("look up the topics", &error))
    }

    /// How things stand with every partition that there is. Blocks.
    pub(super) fn look_at_all(&self, sink: &SinkConnector) -> Result<Vec<Standing>, Failure> {
        let mut partitions = Offsets::new();
        for (topic, count) in self.topics(sink)? {
            let count = i32::try_from(count).unwrap_or(i32::MAX);
            partitions.extend((0..count).map(|partition| ((topic.clone(), partition), None)));
        }
        self.look(&partitions)
    }

    /// Sets offsets of the group, which must have no members. Blocks.
    pub(super) fn store(&self, offsets: &TopicPartitionList) -> Result<(), Failure> {
        self.consumer
            .commit(offsets, CommitMode::Sync)
            .map_err(|error| failed("set the group's offsets", &error))
    }

    /// How things stand with partitions whose next offsets are known, or else stored. Blocks.
    pub(crate) fn look(&self, partitions: &Offsets) -> Result<Vec<Standing>, Failure> {
        const ATTEMPT: &str = "ask how far the group is behind";
        self.listen();
        if partitions.is_empty() {
            // That they are somebody else's is known only while a broker answers.
            answers(self.consumer.client()).map_err(|code| failed_with(ATTEMPT, code))?;
            return Ok(Vec::new());
        }
        let at = |offset| {
            let places = partitions.keys().map(|place| (place.clone(), offset));
            places.collect::<TopicPartitionList>()
        };
        let found = |list: KafkaResult<TopicPartitionList>| {
            let list = list.map_err(|error| failed(ATTEMPT, &error))?;
            let found = list
                .elements()
                .into_iter()
                .filter_map(|at| match at.offset() {
                    Offset::Offset(offset) => {
                        Some(((at.topic().to_owned(), at.partition()), offset))
                    }
                    _ => None,
                });
            Ok::<BTreeMap<Place, i64>, Failure>(found.collect())
        };
        let first = found(
            self.consumer
                .offsets_for_times(at(Offset::Beginning), ANSWER),
        )?;
        let end = found(self.consumer.offsets_for_times(at(Offset::End), ANSWER))?;
        let stored = found(self.consumer.committed_offsets(at(Offset::Invalid), ANSWER))?;
        let standing = partitions.iter().map(|(place, next)| Standing {
            next: next.or_else(|| stored.get(place).copied()),
            first: first.get(place).copied().unwrap_or(0),
            end: end.get(place).copied().unwrap_or(0),
            topic: place.0.clone(),
            partition: place.1,
        });
        Ok(standing.collect())
    }
}

/// The records that wait, by topic.
pub(super) fn lag(standing: &[Standing]) -> BTreeMap<String, u64> {
    let mut lag = BTreeMap::new();
    for partition in standing {
        *lag.entry(partition.topic.clone()).or_default() += partition.lag();
    }
    lag
}
