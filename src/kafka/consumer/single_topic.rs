//! Reads one topic that holds state, such as offsets or dead letters, from its start to its end.

use std::collections::BTreeMap;

use rdkafka::Offset;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::BorrowedMessage;
use tokio_util::sync::CancellationToken;

use super::scan::{Scan, ranges};
use super::{
    LookupClient, READ_UNCOMMITTED, REQUEST_TIMEOUT, read_failure, retry_on_stale_metadata,
};
use crate::error::Failure;
use crate::kafka::{Settings, code_of};

/// The next offset of each partition.
pub(crate) type EndOffsets = BTreeMap<i32, i64>;

/// How to treat a topic that the broker does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    /// Treat the topic as empty: it may never have been created.
    Empty,
    /// Fail: the topic is known to have existed, so the broker's metadata is stale or the topic was
    /// deleted.
    Fail,
}

/// How far a topic is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadEnd {
    /// Waits for open transactions, since a zombie may be about to commit.
    HighWatermark,
    /// Stops at the first open transaction, so the result may be stale.
    LastStableOffset,
}

/// Passes each committed record of a topic to `on_record`, in order per partition, up to the
/// current high watermarks, and returns those. `label_and_topic` is a description for error
/// messages and the topic name. `group` is never joined: partitions are assigned manually. Blocks.
pub(crate) fn read_topic(
    settings: Settings,
    group: &str,
    label_and_topic: (&str, &str),
    if_missing: IfMissing,
    on_record: impl FnMut(&BorrowedMessage<'_>),
) -> Result<EndOffsets, Failure> {
    read_topic_to(
        ReadEnd::HighWatermark,
        settings,
        group,
        label_and_topic,
        if_missing,
        on_record,
    )
}

/// As [`read_topic`], up to `end`.
pub(crate) fn read_topic_to(
    end: ReadEnd,
    settings: Settings,
    group: &str,
    (what, topic): (&str, &str),
    if_missing: IfMissing,
    on_record: impl FnMut(&BorrowedMessage<'_>),
) -> Result<EndOffsets, Failure> {
    let attempt = format!("read {what} {topic:?}");
    let failed = |code| read_failure(&attempt, code);
    let isolation = (end == ReadEnd::HighWatermark).then_some(READ_UNCOMMITTED);
    let lookup = LookupClient::new(&settings.for_reader(isolation))?;
    let never = CancellationToken::new();
    // Created first, so that both clients connect at the same time.
    let scan = Scan::new(&settings, &[("group.id", group)], &attempt, &never)?;
    let ids = retry_on_stale_metadata(REQUEST_TIMEOUT, || {
        fetch_partition_ids(&lookup, topic, if_missing)
    });
    let partitions: Vec<_> = ids
        .map_err(failed)?
        .into_iter()
        .map(|id| (topic.to_owned(), id))
        .collect();
    let list = |at| {
        lookup
            .list_offsets_with_retries(&partitions, at)
            .map_err(failed)
    };
    let (starts, ends) = (list(Offset::Beginning)?, list(Offset::End)?);
    scan.read_all(ranges(&starts, &ends), on_record)?;
    Ok(ends.into_iter().map(|((_, id), end)| (id, end)).collect())
}

/// The partitions of a topic. Metadata with a topic-level error lists none, which is not "empty".
fn fetch_partition_ids(
    lookup: &LookupClient,
    topic: &str,
    if_missing: IfMissing,
) -> Result<Vec<i32>, Code> {
    let metadata = lookup.client().fetch_metadata(Some(topic), REQUEST_TIMEOUT);
    let metadata = metadata.map_err(|error| code_of(&error))?;
    let found = metadata.topics().first().ok_or(Code::LeaderNotAvailable)?;
    match found.error().map(Code::from) {
        Some(Code::UnknownTopicOrPartition) if if_missing == IfMissing::Empty => Ok(Vec::new()),
        Some(code) => Err(code),
        None if found.partitions().is_empty() => Err(Code::LeaderNotAvailable),
        None => Ok(found.partitions().iter().map(|found| found.id()).collect()),
    }
}
