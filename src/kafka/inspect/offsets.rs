//! Looks up log offsets, and the committed offsets of the client's `group.id`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};

use super::metadata::{fetch_metadata, partitions_of};
use super::{ERROR_POLL_TIME, Inspector, RequestError};
use crate::kafka::code_of;

pub(crate) type TopicPartition = (String, i32);

/// An offset for each partition.
pub(crate) type Offsets = BTreeMap<TopicPartition, i64>;

/// The partitions of a topic that has `count` of them.
pub(crate) fn numbered(topic: &str, count: usize) -> impl Iterator<Item = TopicPartition> {
    (0..)
        .take(count)
        .map(move |number| (topic.to_owned(), number))
}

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

impl Inspector {
    /// Resolves `at` in each partition, with one request per broker. For the beginning and the end,
    /// every partition is in the result; the end depends on the client's isolation level.
    /// `Offset::Offset` is a timestamp, and omits partitions without a record from then on.
    pub(crate) fn list_offsets<'p>(
        &self,
        partitions: impl IntoIterator<Item = &'p TopicPartition>,
        at: Offset,
    ) -> Result<Offsets, RequestError> {
        self.list_offsets_at(&partition_list(partitions, at))
    }

    /// As [`Self::list_offsets`], with a target for each partition. Either all are timestamps, or none.
    pub(crate) fn list_offsets_at(
        &self,
        targets: &TopicPartitionList,
    ) -> Result<Offsets, RequestError> {
        if targets.count() == 0 {
            return Ok(Offsets::new());
        }
        self.ask(|timeout| self.try_list_offsets(targets.clone(), timeout))
    }

    /// The end offsets of the partitions that have a leader, and that `includes` accepts. Each retry
    /// asks it again, with whether the partition still has a leader. Newer partitions are left out,
    /// so that a stream of new topics cannot fail every try.
    pub(crate) fn end_offsets(
        &self,
        includes: impl Fn(&str, bool) -> bool,
    ) -> Result<Offsets, RequestError> {
        let mut known: Option<BTreeSet<_>> = None;
        self.ask(|timeout| {
            let metadata = fetch_metadata(self.client(), None, timeout)?;
            let online = BTreeSet::from_iter(partitions_of(&metadata, |_, is_online| is_online));
            let partitions = known.get_or_insert_with(|| online.clone());
            partitions.retain(|one| includes(&one.0, online.contains(one)));
            self.try_list_offsets(partition_list(&*partitions, Offset::End), timeout)
        })
    }

    /// The end offset of a topic's first partition; `None` if the topic is still missing after
    /// `missing_timeout`.
    pub(crate) async fn end_of_first_partition(
        &self,
        topic: &str,
        missing_timeout: Duration,
    ) -> Result<Option<i64>, RequestError> {
        let topic = topic.to_owned();
        let asking = self.detached(move |it| {
            let mut partitions = it.partitions(&topic, Duration::ZERO)?;
            // The timeout counts from the first response, so that an outage cannot use it up.
            if partitions.is_empty() {
                partitions = it.partitions(&topic, missing_timeout)?;
            }
            let ends = it.list_offsets(partitions.first(), Offset::End)?;
            Ok(ends.into_values().next())
        });
        asking.await
    }

    fn try_list_offsets(
        &self,
        targets: TopicPartitionList,
        timeout: Duration,
    ) -> Result<Offsets, Code> {
        let mut offsets = Offsets::new();
        let Some(at) = targets.elements().first().map(|target| target.offset()) else {
            return Ok(offsets);
        };
        #[expect(clippy::disallowed_methods, reason = "this client cannot fetch")]
        let response = self
            .connections
            .consumer
            .offsets_for_times(targets, timeout);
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

    /// The group's offsets in those of `partitions` that have one.
    pub(crate) fn committed_offsets(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, RequestError> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let is_denied = &self.connections.is_group_denied;
        self.ask(|timeout| {
            let request = partition_list(partitions, Offset::Invalid);
            let found = self
                .connections
                .consumer
                .committed_offsets(request, timeout);
            let found = found.map_err(|error| {
                self.serve_events(ERROR_POLL_TIME);
                if is_denied.load(Relaxed) {
                    Code::GroupAuthorizationFailed
                } else {
                    code_of(&error)
                }
            })?;
            is_denied.store(false, Relaxed);
            let mut commits = BTreeMap::new();
            for at in found.elements() {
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

    /// Sets offsets of the group, which must have no members.
    pub(crate) fn commit(&self, offsets: &TopicPartitionList) -> KafkaResult<()> {
        self.connections.consumer.commit(offsets, CommitMode::Sync)
    }
}
