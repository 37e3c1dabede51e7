//! ListOffsets: the start, the end or the offset for a timestamp, of many partitions at once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rdkafka::consumer::Consumer as _;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};

use super::{Consumer, REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::kafka::code_of;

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

/// Resolves `at` in each partition, with one request per broker. For the beginning and the end,
/// every partition is in the result; the end depends on the consumer's isolation level.
/// `Offset::Offset` is a timestamp, and omits partitions without a record from then on. Blocks.
pub(crate) fn list_offsets<'p>(
    consumer: &Consumer,
    partitions: impl IntoIterator<Item = &'p TopicPartition>,
    at: Offset,
    timeout: Duration,
) -> Result<Offsets, Code> {
    let partitions = partitions.into_iter().map(|partition| (partition, at));
    list_offsets_at(consumer, partitions, timeout)
}

/// As [`list_offsets`], with a target for each partition. Either all are timestamps, or none.
pub(crate) fn list_offsets_at<'p>(
    consumer: &Consumer,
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
    let request: TopicPartitionList = targets.collect();
    let response = consumer.offsets_for_times(request, timeout);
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

/// As [`list_offsets`], retried while metadata is stale.
pub(super) fn list_offsets_with_retries<'p>(
    consumer: &Consumer,
    partitions: impl IntoIterator<Item = &'p TopicPartition> + Clone,
    at: Offset,
) -> Result<Offsets, Code> {
    retry_on_stale_metadata(REQUEST_TIMEOUT, || {
        list_offsets(consumer, partitions.clone(), at, REQUEST_TIMEOUT)
    })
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
