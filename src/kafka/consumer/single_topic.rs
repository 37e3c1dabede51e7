//! Reads one topic that holds state, such as offsets or dead letters, from its start to its end.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::Offset;
use rdkafka::message::BorrowedMessage;
use tokio_util::sync::CancellationToken;

use super::scan::{Scan, ranges};
use crate::common::error::Failure;
use crate::config::KafkaProperties;
use crate::kafka::{Inspector, Role, Settings};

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
/// messages and the topic name. `group` also names the client, and is never joined. Blocks.
pub(crate) fn read_topic(
    java: &KafkaProperties,
    group: &str,
    label_and_topic: (&str, &str),
    if_missing: IfMissing,
    mut on_record: impl FnMut(&BorrowedMessage<'_>),
) -> Result<EndOffsets, Failure> {
    read_topic_to(
        ReadEnd::HighWatermark,
        java,
        group,
        label_and_topic,
        if_missing,
        &mut on_record,
    )
}

/// As [`read_topic`], up to `end`.
pub(crate) fn read_topic_to(
    end: ReadEnd,
    java: &KafkaProperties,
    group: &str,
    (what, topic): (&str, &str),
    if_missing: IfMissing,
    on_record: &mut dyn FnMut(&BorrowedMessage<'_>),
) -> Result<EndOffsets, Failure> {
    let attempt = format!("read {what} {topic:?}");
    let inspector = match end {
        ReadEnd::HighWatermark => Inspector::open(java)?,
        ReadEnd::LastStableOffset => {
            Inspector::open_with(java, &[("isolation.level", "read_committed")])?
        }
    };
    let missing_timeout = match if_missing {
        IfMissing::Empty => Duration::ZERO,
        IfMissing::Fail => Duration::MAX,
    };
    let partitions = inspector.partitions(topic, missing_timeout);
    let partitions = partitions.map_err(|error| error.read_failure(&attempt))?;
    let list = |at| {
        let offsets = inspector.list_offsets(&partitions, at);
        offsets.map_err(|error| error.read_failure(&attempt))
    };
    let starts = list(Offset::Beginning)?;
    let ends = list(Offset::End)?;
    let ranges = ranges(&starts, &ends);
    if !ranges.is_empty() {
        let settings = Settings::translate(java, Role::Consumer, group)?;
        let never = CancellationToken::new();
        Scan::new(&settings, &[("group.id", group)], &attempt, &never)?
            .read_all(ranges, on_record)?;
    }
    Ok(ends.into_iter().map(|((_, id), end)| (id, end)).collect())
}
