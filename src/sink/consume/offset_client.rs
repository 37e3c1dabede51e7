//! What a sink asks Kafka about its topics and its consumer group, without joining the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use crate::common::check_result::name_topics;
use crate::common::error::Failure;
use crate::common::foreign::TopicDescription;
use crate::common::log::LogCode;
use crate::config::{SinkConnector, Topics};
use crate::kafka::{Inspector, failed, failed_with, numbered, partition_list, partitions_of};
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{Commit, PartitionLog, TopicId, TopicPartition};

/// How long a running sink retries a question. Its tasks cannot stop meanwhile.
const RUNNING_TIMEOUT: Duration = Duration::from_secs(5);

const DESCRIBE: &str = "describe the topics";

/// The brokers describe the topics, but none answers for the consumer group. Kafka creates the groups'
/// topic on first use, and tells no client why it cannot.
#[derive(Debug, thiserror::Error)]
#[error(
    "the group's coordinator is unavailable; on a new cluster, set offsets.topic.replication.factor of \
     the brokers to at most their number"
)]
pub(in crate::sink) struct NoCoordinator;

/// An [`Inspector`] for the sink's consumer group. Its methods block.
pub(in crate::sink) struct OffsetClient {
    inspector: Inspector,
    group: String,
}

/// What exists of a sink's topics, and what it may not read.
pub(in crate::sink) struct TopicAccess {
    pub(in crate::sink) partitions: Vec<TopicPartition>,
    /// Topics without the `Read` or `Describe` ACL.
    pub(in crate::sink) denied: Vec<String>,
}

impl OffsetClient {
    /// A client whose end offsets are high watermarks, regardless of open transactions.
    pub(in crate::sink) fn new(sink: &SinkConnector) -> Result<Self, Failure> {
        Self::open(sink, "read_uncommitted")
    }

    /// A client whose end offsets follow the sink's `isolation.level`.
    pub(in crate::sink) fn with_isolation(sink: &SinkConnector) -> Result<Self, Failure> {
        let isolation = sink.consumer.get("isolation.level");
        Self::open(sink, isolation.unwrap_or("read_committed").trim())
    }

    fn open(sink: &SinkConnector, isolation: &str) -> Result<Self, Failure> {
        let overrides = [
            ("group.id", sink.group().trim()),
            ("isolation.level", isolation),
        ];
        Ok(Self {
            inspector: Inspector::open_with(&sink.consumer, &overrides)?,
            group: sink.group().to_owned(),
        })
    }

    /// Runs one lookup on the blocking pool.
    pub(in crate::sink) async fn run_once<T: Send + 'static>(
        self,
        sink: &SinkConnector,
        lookup: impl FnOnce(&Self, &SinkConnector) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let sink = sink.clone();
        blocking(move || lookup(&self, &sink)).await
    }

    /// Every existing partition of the sink's topics.
    pub(in crate::sink) fn partitions(
        &self,
        sink: &SinkConnector,
    ) -> Result<Vec<TopicPartition>, Failure> {
        let metadata = self.inspector.metadata(None);
        let metadata = metadata.map_err(|error| error.failure("look up the topics"))?;
        Ok(partitions_of(&metadata, |topic, _| {
            sink.topics.includes(topic)
        }))
    }

    /// See [`Inspector::unreplicated_topics`].
    pub(in crate::sink) fn unreplicated_topics(
        &self,
        sink: &SinkConnector,
    ) -> Result<Vec<String>, Failure> {
        let topics = self.inspector.unreplicated_topics();
        let mut topics = topics.map_err(|error| error.failure("look up the topics"))?;
        topics.retain(|topic| sink.topics.includes(topic));
        Ok(topics)
    }

    /// Asks for each of the sink's topics by name, because Kafka omits the denied ones from a list.
    /// With `topics.regex`, only `stored` still knows them.
    pub(in crate::sink) fn access(
        &self,
        sink: &SinkConnector,
        stored: &StoredOffsets,
    ) -> Result<TopicAccess, Failure> {
        let mut names: BTreeSet<String> = match &sink.topics {
            Topics::Named(names) => names.iter().cloned().collect(),
            Topics::Matching(_) => self
                .partitions(sink)?
                .into_iter()
                .map(|(topic, _)| topic)
                .collect(),
        };
        let known = stored
            .topics()
            .into_iter()
            .filter(|topic| sink.topics.includes(topic));
        names.extend(known.map(str::to_owned));
        let mut access = TopicAccess {
            partitions: Vec::new(),
            denied: Vec::new(),
        };
        let names = names.iter().map(String::as_str).collect();
        let described = self.inspector.describe_topics(&names, true);
        for topic in described.map_err(|error| error.failure(DESCRIBE))? {
            let partitions = numbered(&topic.name, topic.leaders.len());
            access.partitions.extend(partitions);
            match topic.error {
                Code::TopicAuthorizationFailed => access.denied.push(topic.name),
                Code::NoError if topic.is_read_denied => access.denied.push(topic.name),
                Code::NoError | Code::UnknownTopicOrPartition => {}
                code => return Err(failed_with(DESCRIBE, code)),
            }
        }
        Ok(access)
    }

    /// Describes those of `topics` that exist and that the client is authorized to describe.
    pub(in crate::sink) fn describe(
        &self,
        topics: &BTreeSet<&str>,
    ) -> Result<BTreeMap<String, TopicDescription>, Failure> {
        let mut existing = BTreeMap::new();
        let described = self.inspector.describe_topics(topics, false);
        for topic in described.map_err(|error| error.failure(DESCRIBE))? {
            match topic.error {
                Code::NoError => drop(existing.insert(topic.name.clone(), topic)),
                Code::UnknownTopicOrPartition | Code::TopicAuthorizationFailed => {}
                code => return Err(failed_with(DESCRIBE, code)),
            }
        }
        Ok(existing)
    }

    /// ListOffsets: `at` is the beginning, the end, or a timestamp. A partition without a record from that
    /// time on is omitted.
    pub(in crate::sink) fn offsets(
        &self,
        topic_partitions: &[TopicPartition],
        at: Offset,
    ) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        self.offsets_at(&partition_list(topic_partitions, at))
    }

    /// As [`OffsetClient::offsets`], with a timestamp for each partition.
    pub(in crate::sink) fn offsets_at(
        &self,
        times: &TopicPartitionList,
    ) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let offsets = self.inspector.list_offsets_at(times);
        offsets.map_err(|error| error.failure("list the partitions' offsets"))
    }

    fn committed_offsets(
        &self,
        topic_partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, Commit>, Failure> {
        let attempt = format!("fetch the offsets of consumer group {:?}", self.group);
        let found = self.inspector.committed_offsets(topic_partitions);
        let found = found.map_err(|error| match error.code {
            Code::OperationTimedOut
            | Code::WaitingForCoordinator
            | Code::CoordinatorNotAvailable => error.failure(&attempt).caused_by(NoCoordinator),
            _ => error.failure(&attempt),
        })?;
        let commits = found
            .into_iter()
            .map(|(topic_partition, at)| (topic_partition, Commit::parse(at.offset, &at.metadata)));
        Ok(commits.collect())
    }

    /// The log offsets and committed offset of each given partition that exists and has a leader.
    pub(in crate::sink) fn logs(
        &self,
        mut topic_partitions: Vec<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, PartitionLog>, Failure> {
        let topics = self.describe(
            &topic_partitions
                .iter()
                .map(|topic_partition| topic_partition.0.as_str())
                .collect(),
        )?;
        topic_partitions.retain(|(topic, partition)| {
            topics.get(topic).is_some_and(|it| it.is_online(*partition))
        });
        if topic_partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        // Fetch commits before end offsets, so that no commit is past the end.
        let mut commits = self.committed_offsets(&topic_partitions)?;
        let first = self.offsets(&topic_partitions, Offset::Beginning)?;
        let end = self.offsets(&topic_partitions, Offset::End)?;
        let logs = topic_partitions.into_iter().filter_map(|topic_partition| {
            let log = PartitionLog {
                topic_id: TopicId(topics.get(&topic_partition.0)?.id),
                partitions: topics.get(&topic_partition.0)?.leaders.len(),
                first: *first.get(&topic_partition)?,
                end: *end.get(&topic_partition)?,
                commit: commits.remove(&topic_partition),
            };
            Some((topic_partition, log))
        });
        Ok(logs.collect())
    }

    /// The log offsets and committed offset of every partition that the sink may describe. Fails if a
    /// partition has no leader.
    pub(in crate::sink) fn all_logs(
        &self,
        sink: &SinkConnector,
    ) -> Result<BTreeMap<TopicPartition, PartitionLog>, Failure> {
        self.logs_of_each(&self.partitions(sink)?)
    }

    /// As [`OffsetClient::all_logs`], but also fails if Kafka does not say whether a topic exists. The consumer
    /// group may have a checkpoint in that topic.
    pub(in crate::sink) fn logs_for_first_start(
        &self,
        sink: &SinkConnector,
    ) -> Result<BTreeMap<TopicPartition, PartitionLog>, Failure> {
        let TopicAccess {
            partitions,
            mut denied,
        } = self.access(sink, &StoredOffsets::default())?;
        // The `Describe` ACL is enough to fetch a topic's offsets.
        denied.retain(|name| partitions.iter().all(|(topic, _)| topic != name));
        if !denied.is_empty() {
            return Err(Failure::retriable(format!(
                "find out whether the sink has already read {}: not authorized; grant the Read ACL to the \
                 sink's principal",
                name_topics(&denied)
            ))
            .coded(LogCode::KafkaAclMissing));
        }
        self.logs_of_each(&partitions)
    }

    /// As [`OffsetClient::logs`], but fails instead of omitting a partition.
    fn logs_of_each(
        &self,
        topic_partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, PartitionLog>, Failure> {
        let logs = self.logs(topic_partitions.to_vec())?;
        match topic_partitions
            .iter()
            .find(|topic_partition| !logs.contains_key(topic_partition))
        {
            Some((topic, partition)) => Err(Failure::retriable(format!(
                "topic {topic:?}, partition {partition} has no leader"
            ))
            .coded(LogCode::KafkaPartitionUnavailable)),
            None => Ok(logs),
        }
    }

    /// Sets offsets of the consumer group, which must have no members.
    pub(in crate::sink) fn commit(&self, offsets: &TopicPartitionList) -> Result<(), Failure> {
        let committed = self.inspector.commit(offsets);
        committed.map_err(|error| failed("set the consumer group's offsets", &error))
    }
}

/// Returns the list, or the first error among its partitions.
pub(super) fn check_partition_errors(
    list: TopicPartitionList,
) -> rdkafka::error::KafkaResult<TopicPartitionList> {
    list.elements().iter().try_for_each(|at| at.error())?;
    Ok(list)
}

/// Runs a lookup on the blocking pool.
pub(in crate::sink) async fn blocking<T: Send + 'static>(
    lookup: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(lookup).await;
    done.map_err(|error| Failure::internal("look up the consumer group").caused_by(error))?
}

/// One [`OffsetClient`] for all tasks of a sink. A task's own connections are busy with long-polling fetches.
#[derive(Clone, Default)]
pub(in crate::sink) struct SharedOffsetClient(Arc<Mutex<Option<Arc<OffsetClient>>>>);

impl SharedOffsetClient {
    /// Runs a lookup. After a failure the next one gets a new client, with current credentials and metadata.
    pub(in crate::sink) fn with<T>(
        &self,
        sink: &SinkConnector,
        lookup: impl FnOnce(&OffsetClient) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let offset_client = match &mut *self.0.lock() {
            Some(offset_client) => Arc::clone(offset_client),
            none => {
                let mut opened = OffsetClient::new(sink)?;
                opened.inspector = opened.inspector.within(RUNNING_TIMEOUT);
                Arc::clone(none.insert(Arc::new(opened)))
            }
        };
        lookup(&offset_client)
            .inspect_err(|_| drop(self.0.lock().take_if(|it| Arc::ptr_eq(it, &offset_client))))
    }
}
