//! The client that looks up topics, log offsets and committed offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::client::Client;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};

use super::{Consumer, REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::error::Failure;
use crate::kafka::{ClientErrors, LoggingContext, Settings, code_of, rebootstrap_if_lost};

pub(crate) type TopicPartition = (String, i32);

/// An offset for each partition.
pub(crate) type Offsets = BTreeMap<TopicPartition, i64>;

/// A `TopicPartitionList` with the offset `at` for each partition.
pub(crate) fn partition_list<'p>(
    partitions: impl IntoIterator<Item = &'p TopicPartition>,
    at: Offset,
) -> TopicPartitionList {
    let partitions = partitions.into_iter();
    partitions
        .map(|partition| (partition.clone(), at))
        .collect()
}

#[derive(Debug, Clone)]
pub(crate) struct CommittedOffset {
    pub(crate) offset: i64,
    pub(crate) metadata: String,
}

/// The only client that lists offsets. It can neither fetch nor produce. Its methods block.
///
/// When ListOffsets meets a leader change, librdkafka 2.16 frees the topic's cached metadata on the
/// caller's thread. When Fetch or Produce meets one, its main thread uses that entry without a lock.
pub(crate) struct LookupClient(Arc<Consumer>);

impl LookupClient {
    /// Connects in the background.
    pub(crate) fn new(settings: &Settings) -> Result<Self, Failure> {
        settings.create(LoggingContext::default()).map(Self)
    }

    /// Gives up listing offsets in order to fetch over the same connections.
    pub(super) fn into_consumer(self) -> Arc<Consumer> {
        self.0
    }

    pub(crate) fn client(&self) -> &Client<LoggingContext> {
        self.0.client()
    }

    pub(crate) fn errors(&self) -> &ClientErrors {
        self.0.context().errors()
    }

    /// Serves the client's events, which would otherwise accumulate, and rebootstraps it if
    /// necessary. Returns the errors among them.
    pub(crate) fn serve_events(&self, wait: Duration) -> Vec<Code> {
        let until = Instant::now() + wait;
        let poll = || self.0.poll(until.saturating_duration_since(Instant::now()));
        let errors = std::iter::from_fn(poll).filter_map(Result::err);
        let codes = errors.map(|error| code_of(&error)).collect();
        rebootstrap_if_lost(self.client());
        codes
    }

    /// Resolves `at` in each partition, with one request per broker. For the beginning and the end,
    /// every partition is in the result; the end depends on the client's isolation level.
    /// `Offset::Offset` is a timestamp, and omits partitions without a record from then on.
    pub(crate) fn list_offsets<'p>(
        &self,
        partitions: impl IntoIterator<Item = &'p TopicPartition>,
        at: Offset,
        timeout: Duration,
    ) -> Result<Offsets, Code> {
        let partitions = partitions.into_iter().map(|partition| (partition, at));
        self.list_offsets_at(partitions, timeout)
    }

    /// As [`Self::list_offsets`], with a target for each partition. Either all are timestamps, or none.
    pub(crate) fn list_offsets_at<'p>(
        &self,
        targets: impl Iterator<Item = (&'p TopicPartition, Offset)>,
        timeout: Duration,
    ) -> Result<Offsets, Code> {
        let mut targets = targets
            .map(|(partition, at)| (partition.clone(), at))
            .peekable();
        let mut offsets = Offsets::new();
        let Some(&(_, at)) = targets.peek() else {
            return Ok(offsets);
        };
        #[expect(clippy::disallowed_methods, reason = "this client cannot fetch")]
        let response = self.0.offsets_for_times(targets.collect(), timeout);
        for found in response.map_err(|error| code_of(&error))?.elements() {
            found.error().map_err(|error| code_of(&error))?;
            match (found.offset(), at) {
                (Offset::Offset(offset), _) => {
                    offsets.insert((found.topic().to_owned(), found.partition()), offset);
                }
                (_, Offset::Offset(_)) => {}
                _ => return Err(Code::LeaderNotAvailable),
            }
        }
        Ok(offsets)
    }

    /// As [`Self::list_offsets`], retried while metadata is stale.
    pub(super) fn list_offsets_with_retries<'p>(
        &self,
        partitions: impl IntoIterator<Item = &'p TopicPartition> + Clone,
        at: Offset,
    ) -> Result<Offsets, Code> {
        retry_on_stale_metadata(REQUEST_TIMEOUT, || {
            self.list_offsets(partitions.clone(), at, REQUEST_TIMEOUT)
        })
    }

    /// The offsets of the client's consumer group in those of `partitions` that have one. Waits
    /// while the group's coordinator is being chosen or loaded.
    pub(crate) fn committed_offsets(
        &self,
        partitions: &[TopicPartition],
        timeout: Duration,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Code> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        retry_on_stale_metadata(timeout, || {
            let request = partition_list(partitions, Offset::Invalid);
            let found = self.0.committed_offsets(request, timeout);
            let mut commits = BTreeMap::new();
            for at in found.map_err(|error| code_of(&error))?.elements() {
                at.error().map_err(|error| code_of(&error))?;
                if let Offset::Offset(offset) = at.offset() {
                    let metadata = at.metadata().to_owned();
                    commits.insert(
                        (at.topic().to_owned(), at.partition()),
                        CommittedOffset { offset, metadata },
                    );
                }
            }
            Ok(commits)
        })
    }

    /// Sets offsets of the client's consumer group, which must have no members.
    pub(crate) fn commit(&self, offsets: &TopicPartitionList) -> KafkaResult<()> {
        self.0.commit(offsets, CommitMode::Sync)
    }
}

/// Retries for up to `timeout` while a broker's metadata lags behind a new topic, or the election
/// of a leader or coordinator.
pub(crate) fn retry_on_stale_metadata<T>(
    timeout: Duration,
    mut request: impl FnMut() -> Result<T, Code>,
) -> Result<T, Code> {
    let began = Instant::now();
    loop {
        match request() {
            Err(
                Code::NotLeaderForPartition
                | Code::LeaderNotAvailable
                | Code::OffsetNotAvailable
                | Code::FencedLeaderEpoch
                | Code::UnknownLeaderEpoch
                | Code::NotCoordinator
                | Code::CoordinatorNotAvailable
                | Code::CoordinatorLoadInProgress
                | Code::UnknownPartition
                | Code::UnknownTopicOrPartition,
            ) if began.elapsed() < timeout => std::thread::sleep(RETRY_INTERVAL),
            response => return response,
        }
    }
}
