//! Looks up topics, log offsets and the consumer group's commits, without joining the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::group::settings;
use super::membership::{offsets_of, place_of};
use super::position::{Commit, Log, Place, TopicId};
use super::topics;
use crate::config::SinkConnector;
use crate::error::Failure;
use crate::foreign::{TopicDescription, describe_topics};
use crate::kafka::{ClientLog, Settings, code_of, failed, failed_with, rebootstrap_if_lost};

/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A poll without a timeout ends at the first log line, before any error behind it.
const EVENT_WAIT: Duration = Duration::from_millis(20);

/// A client for lookups. Its methods block.
pub(super) struct Survey {
    consumer: Arc<BaseConsumer<ClientLog>>,
    group: String,
    /// librdkafka reports a missing group ACL once, as an event, and lets requests time out.
    group_denied: AtomicBool,
}

impl Survey {
    /// Sees partitions up to their high watermark, also behind an open transaction.
    pub(super) fn new(sink: &SinkConnector) -> Result<Self, Failure> {
        let mut settings = settings(sink, "survey")?;
        settings.force("isolation.level", "read_uncommitted");
        Self::create(sink, &settings)
    }

    /// Sees partitions as far as the sink's `isolation.level` lets it read.
    pub(super) fn with_isolation(sink: &SinkConnector) -> Result<Self, Failure> {
        Self::create(sink, &settings(sink, "survey")?)
    }

    fn create(sink: &SinkConnector, settings: &Settings) -> Result<Self, Failure> {
        Ok(Self {
            consumer: settings.create(ClientLog::default())?,
            group: sink.group().to_owned(),
            group_denied: AtomicBool::new(false),
        })
    }

    /// Runs one lookup without blocking the runtime.
    pub(super) async fn once<T: Send + 'static>(
        self,
        sink: &SinkConnector,
        lookup: impl FnOnce(&Self, &SinkConnector) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let sink = sink.clone();
        blocking(move || lookup(&self, &sink)).await
    }

    /// Serves the client's events, which would pile up, and reconnects it if necessary.
    fn serve(&self, wait: Duration) {
        let until = Instant::now() + wait;
        while let Some(event) = self
            .consumer
            .poll(until.saturating_duration_since(Instant::now()))
        {
            if event.is_err_and(|error| code_of(&error) == Code::GroupAuthorizationFailed) {
                self.group_denied.store(true, Ordering::Relaxed);
            }
        }
        rebootstrap_if_lost(self.consumer.client());
    }

    /// Every existing partition of the sink's topics.
    pub(super) fn partitions(&self, sink: &SinkConnector) -> Result<Vec<Place>, Failure> {
        self.serve(Duration::ZERO);
        let topics = topics::existing(&sink.topics, self.consumer.client());
        let topics = topics.map_err(|error| failed("look up the topics", &error))?;
        let places = topics
            .iter()
            .flat_map(|(topic, count)| (0..).take(*count).map(|n| (topic.clone(), n)));
        Ok(places.collect())
    }

    /// Those of `topics` that exist and may be described.
    pub(super) fn describe(
        &self,
        topics: &BTreeSet<&str>,
    ) -> Result<BTreeMap<String, TopicDescription>, Failure> {
        const ATTEMPT: &str = "describe the topics";
        let mut existing = BTreeMap::new();
        if topics.is_empty() {
            return Ok(existing);
        }
        self.serve(Duration::ZERO);
        let described = describe_topics(self.consumer.client(), topics.iter().copied(), TIMEOUT);
        for topic in described.map_err(|code| failed_with(ATTEMPT, code))? {
            match topic.error {
                Code::NoError => drop(existing.insert(topic.name.clone(), topic)),
                Code::UnknownTopicOrPartition | Code::TopicAuthorizationFailed => {}
                code => return Err(failed_with(ATTEMPT, code)),
            }
        }
        Ok(existing)
    }

    /// ListOffsets: `at` is the beginning, the end, or a timestamp. A partition without a record from that
    /// time on is omitted.
    pub(super) fn offsets(
        &self,
        places: &[Place],
        at: Offset,
    ) -> Result<BTreeMap<Place, i64>, Failure> {
        if places.is_empty() {
            return Ok(BTreeMap::new());
        }
        let found = self
            .consumer
            .offsets_for_times(list(places, at), TIMEOUT)
            .and_then(complete);
        Ok(offsets_of(&found.map_err(|error| {
            failed("list the partitions' offsets", &error)
        })?))
    }

    fn commits(&self, places: &[Place]) -> Result<BTreeMap<Place, Commit>, Failure> {
        let found = self
            .consumer
            .committed_offsets(list(places, Offset::Invalid), TIMEOUT)
            .and_then(complete);
        let found = found.map_err(|error| {
            self.serve(EVENT_WAIT);
            let attempt = format!("fetch the offsets of consumer group {:?}", self.group);
            match self.group_denied.load(Ordering::Relaxed) {
                true => failed_with(&attempt, Code::GroupAuthorizationFailed),
                false => failed(&attempt, &error),
            }
        })?;
        self.group_denied.store(false, Ordering::Relaxed);
        let commits = found
            .elements()
            .into_iter()
            .filter_map(|at| match at.offset() {
                Offset::Offset(offset) => {
                    Some((place_of(&at), Commit::parse(offset, at.metadata())))
                }
                _ => None,
            });
        Ok(commits.collect())
    }

    /// The logs of those `places` that exist and have a leader.
    pub(super) fn logs(&self, mut places: Vec<Place>) -> Result<BTreeMap<Place, Log>, Failure> {
        let topics = self.describe(&places.iter().map(|place| place.0.as_str()).collect())?;
        places.retain(|(topic, partition)| {
            topics
                .get(topic)
                .is_some_and(|it| it.online.contains(partition))
        });
        if places.is_empty() {
            return Ok(BTreeMap::new());
        }
        // In this order, no commit is past the end.
        let mut commits = self.commits(&places)?;
        let first = self.offsets(&places, Offset::Beginning)?;
        let end = self.offsets(&places, Offset::End)?;
        let logs = places.into_iter().filter_map(|place| {
            let log = Log {
                topic_id: TopicId(topics.get(&place.0)?.id),
                partitions: topics.get(&place.0)?.partitions,
                first: *first.get(&place)?,
                end: *end.get(&place)?,
                commit: commits.remove(&place),
            };
            Some((place, log))
        });
        Ok(logs.collect())
    }

    /// The log of every partition of the sink's topics.
    pub(super) fn all_logs(&self, sink: &SinkConnector) -> Result<BTreeMap<Place, Log>, Failure> {
        let places = self.partitions(sink)?;
        let logs = self.logs(places.clone())?;
        match places.iter().find(|place| !logs.contains_key(place)) {
            Some((topic, partition)) => Err(Failure::retriable(format!(
                "topic {topic:?}, partition {partition} has no leader"
            ))),
            None => Ok(logs),
        }
    }

    /// Sets offsets of the consumer group, which must have no members.
    pub(super) fn commit(&self, offsets: &TopicPartitionList) -> Result<(), Failure> {
        let committed = self.consumer.commit(offsets, CommitMode::Sync);
        committed.map_err(|error| failed("set the consumer group's offsets", &error))
    }
}

pub(super) fn list<'p>(
    places: impl IntoIterator<Item = &'p Place>,
    at: Offset,
) -> TopicPartitionList {
    places
        .into_iter()
        .map(|place| (place.clone(), at))
        .collect()
}

/// The list, unless one of its partitions has an error.
pub(super) fn complete(
    list: TopicPartitionList,
) -> rdkafka::error::KafkaResult<TopicPartitionList> {
    list.elements().iter().try_for_each(|at| at.error())?;
    Ok(list)
}

/// Runs a lookup on the blocking pool.
pub(super) async fn blocking<T: Send + 'static>(
    lookup: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(lookup).await;
    done.map_err(|error| Failure::internal("look up the consumer group").caused_by(error))?
}

/// One [`Survey`] for all tasks of a sink. A task's own connections are busy with long-polling fetches.
#[derive(Clone, Default)]
pub(super) struct SharedSurvey(Arc<Mutex<Option<Arc<Survey>>>>);

impl SharedSurvey {
    /// Runs a lookup. After a failure the next one gets a new client, with current credentials and metadata.
    pub(super) fn with<T>(
        &self,
        sink: &SinkConnector,
        lookup: impl FnOnce(&Survey) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let survey = match &mut *self.current() {
            Some(survey) => Arc::clone(survey),
            none => Arc::clone(none.insert(Arc::new(Survey::new(sink)?))),
        };
        lookup(&survey).inspect_err(|_| drop(self.current().take_if(|it| Arc::ptr_eq(it, &survey))))
    }

    fn current(&self) -> MutexGuard<'_, Option<Arc<Survey>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
