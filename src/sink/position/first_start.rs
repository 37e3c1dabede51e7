//! The start of a sink whose inbox shows no earlier one.
//!
//! Such a sink applies everything in its topics, which is right only if the read model has none of it yet. A start that
//! is rejected stores nothing, so every later one is rejected too. A start that is accepted is stored at once, also
//! without a partition, so that no later backup is taken for an empty inbox.
//!
//! Kafka hides the group's offsets in a topic that the sink may not describe, so a sink without offsets applies nothing
//! until it has an ACL for every topic in `topics`.
//!
//! The operator confirms a rejected start by setting or resetting the offsets. A property would also confirm the next
//! mistake.
//!
//! A sink is wrongly taken for a new one if its inbox is empty and its group has expired, or if its name and
//! statement change together. Only a first start is compared, and only with stored offsets, so neither a topic that
//! is added later nor two equal sinks that start at once are noticed. In another cluster, with a wrong topic name, or
//! with `topics.regex` and no ACL, Kafka answers as if the topics did not exist yet. The start is then stored, and
//! the inbox looks like a backup once the mistake is corrected.

use std::collections::BTreeMap;

use super::history::History;
use super::resume::resets_to;
use super::store::{self, OffsetChanges, StoredOffsets};
use super::{Checkpoint, PartitionLog, TopicPartition, empty_inbox, rename};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SinkConnector;
use crate::postgres::Transactional;
use crate::sink::apply::read_model::ReadModel;

/// Fails if the read model may have the topics' events already. `logs` must have every partition of the sink, so that
/// all tasks come to the same result.
pub(in crate::sink) async fn verify(
    sink: &SinkConnector,
    read_model: &ReadModel,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    let db = read_model.db();
    store::ensure_no_restore_running(db).await?;
    let rejection = match reject_if_not_new(sink, db, stored, logs).await {
        Err(failure) if is_rejection(&failure) => failure,
        other => return other,
    };
    // A write fails in an inbox that is only half restored.
    read_model.store(&OffsetChanges::default()).await?;
    // Another task stores its start before it commits a checkpoint, but may have done both since `stored` was read.
    if StoredOffsets::read(db, sink).await?.has_started() {
        return Ok(());
    }
    Err(rejection)
}

async fn reject_if_not_new(
    sink: &SinkConnector,
    db: &Transactional,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    rename::reject_if_renamed(sink, db, stored, logs).await?;
    empty_inbox::reject_if_sink_has_run(sink, db, logs).await?;
    rename::reject_if_statement_was_applied(sink, db, stored, logs).await
}

/// Whether [`verify`] has failed because the sink is not new.
pub(in crate::sink) fn is_rejection(failure: &Failure) -> bool {
    matches!(
        failure.code(),
        LogCode::ConsumerGroupConflict | LogCode::SinkOffsetsMissing | LogCode::SinkPossiblyRenamed
    )
}

/// Stores a start that [`verify`] has accepted. With `auto.offset.reset=latest`, that includes the end of every
/// partition. Partitions that appear later are read from their beginning.
pub(in crate::sink) async fn record(
    sink: &SinkConnector,
    read_model: &ReadModel,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    let mut changes = OffsetChanges::first_start();
    changes.track_statement(stored, &sink.statement);
    for (topic_partition, log) in starting_at_end(sink, stored, logs) {
        changes.replace(
            stored,
            topic_partition,
            &Checkpoint::new(log.topic_id, log.end),
            &History::default(),
        );
    }
    // A conflict means that another task was first.
    read_model.store(&changes).await.map(drop)
}

/// The partitions whose records [`record`] skips.
pub(in crate::sink) fn starting_at_end<'l>(
    sink: &SinkConnector,
    stored: &StoredOffsets,
    logs: &'l BTreeMap<TopicPartition, PartitionLog>,
) -> Vec<(&'l TopicPartition, &'l PartitionLog)> {
    let has_run = logs.values().any(PartitionLog::has_checkpoint);
    if has_run || stored.has_started() || !resets_to(sink, "latest") {
        return Vec::new();
    }
    logs.iter()
        .filter(|(_, log)| log.commit.is_none())
        .collect()
}
