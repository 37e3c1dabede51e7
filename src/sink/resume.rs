//! Carries out the decision of [`position::resume`] for partitions that a task is about to read.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::{info, warn};

use super::legacy_metadata::LegacyCommitMetadata;
use super::offset_client::OffsetClient;
use super::position::{self, Checkpoint, Commit, PartitionLog, Reason, TopicPartition};
use super::read_model::ReadModel;
use super::retention::compacted_topics;
use super::store::{self, OffsetChanges, StoredOffsets};
use crate::config::SinkConnector;
use crate::error::Failure;

/// Gaps that one error message lists.
const GAPS_SHOWN: usize = 20;

/// Whether `auto.offset.reset` is set to `policy`.
fn resets_to(sink: &SinkConnector, policy: &str) -> bool {
    let configured = sink.consumer.get("auto.offset.reset");
    configured.is_some_and(|it| it.trim().eq_ignore_ascii_case(policy))
}

/// With `auto.offset.reset=latest`, stores the end of every partition at the sink's very first start.
/// Partitions that appear later are read from their beginning.
pub(super) async fn first_start(
    sink: &Arc<SinkConnector>,
    read_model: &ReadModel,
) -> Result<(), Failure> {
    if !resets_to(sink, "latest") {
        return Ok(());
    }
    let stored = StoredOffsets::read(read_model.db(), sink).await?;
    if !stored.is_empty() {
        return Ok(());
    }
    let logs = OffsetClient::with_isolation(sink)?
        .run_once(sink, OffsetClient::all_logs)
        .await?;
    let has_run = logs.values().any(|log| {
        matches!(
            log.commit,
            Some(Commit::Checkpointed(_) | Commit::Legacy(..))
        )
    });
    let mut changes = OffsetChanges::first_start();
    for (topic_partition, log) in logs
        .iter()
        .filter(|(_, log)| !has_run && log.commit.is_none())
    {
        changes.replace(
            &stored,
            topic_partition,
            &Checkpoint::new(log.topic_id, log.end),
        );
    }
    // A conflict means that another task was first.
    read_model.store(&changes).await.map(drop)
}

/// Decides where these partitions resume, and stores the checkpoints. `stored` must have been read
/// before `logs`, so that an operator's offset is adopted only once. Returns `None` if another task
/// has written in between.
pub(super) async fn resolve_checkpoints(
    sink: &SinkConnector,
    read_model: &ReadModel,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<Option<BTreeMap<TopicPartition, Checkpoint>>, Failure> {
    let legacy = logs
        .values()
        .filter_map(|log| log.commit.as_ref()?.legacy_metadata());
    let evidence = store::evidence(
        read_model.db(),
        sink,
        legacy.flat_map(LegacyCommitMetadata::start_times),
    )
    .await?;
    let (mut checkpoints, mut reasons) = (BTreeMap::new(), Vec::new());
    let mut changes = OffsetChanges::default();
    for (topic_partition, log) in logs {
        let (mut checkpoint, reason) =
            position::resume(stored.get(topic_partition)?.as_ref(), log, &evidence);
        if reason == Reason::New && resets_to(sink, "none") {
            return Err(Failure::config(format!(
                "topic {:?}, partition {} has no stored offset, and auto.offset.reset=none; set the \
                 consumer group's offsets, or use earliest or latest",
                topic_partition.0, topic_partition.1
            )));
        }
        if reason == Reason::New && stored.was_added(topic_partition, log) {
            // Start at 0, so that records already deleted from the new partition count as a gap.
            checkpoint.position.next = 0;
        }
        changes.track_topic(stored, topic_partition, log);
        checkpoints.insert(topic_partition.clone(), checkpoint);
        reasons.push(reason);
    }
    if reasons.contains(&Reason::Restored) {
        store::ensure_no_restore_running(read_model.db()).await?;
        // A write fails in an inbox that is only half restored, whose missing rows would look like a gap.
        read_model.store(&OffsetChanges::default()).await?;
    }
    skip_or_fail_on_gaps(sink, &mut checkpoints, logs).await?;
    for (topic_partition, checkpoint) in &checkpoints {
        changes.replace(stored, topic_partition, checkpoint);
    }
    if !read_model.store(&changes).await? {
        return Ok(None);
    }
    // The previous owner may have committed between the two reads.
    if reasons.contains(&Reason::Restored)
        && !is_stored(sink, read_model, checkpoints.iter()).await?
    {
        return Ok(None);
    }
    for ((topic_partition, checkpoint), reason) in checkpoints.iter().zip(reasons) {
        log_resume_reason(topic_partition, checkpoint.position.next, reason);
    }
    Ok(Some(checkpoints))
}

/// Whether the database has exactly these offsets.
pub(super) async fn is_stored(
    sink: &SinkConnector,
    read_model: &ReadModel,
    checkpoints: impl Iterator<Item = (&TopicPartition, &Checkpoint)>,
) -> Result<bool, Failure> {
    let stored = StoredOffsets::read(read_model.db(), sink).await?;
    for (topic_partition, checkpoint) in checkpoints {
        if stored
            .get(topic_partition)?
            .is_none_or(|row| row.position != checkpoint.position)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Moves checkpoints past deleted records where that is allowed, and fails otherwise.
async fn skip_or_fail_on_gaps(
    sink: &SinkConnector,
    checkpoints: &mut BTreeMap<TopicPartition, Checkpoint>,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    let behind = checkpoints.values_mut().zip(logs);
    let behind: Vec<_> = behind
        .filter(|(it, (_, log))| it.position.next < log.first)
        .collect();
    if behind.is_empty() {
        return Ok(());
    }
    let topics = behind
        .iter()
        .map(|(_, (topic_partition, _))| topic_partition.0.as_str());
    let compacted = compacted_topics(sink, topics.collect()).await?;
    let (mut ranges, mut options) = (Vec::new(), Vec::new());
    for (checkpoint, ((topic, partition), log)) in behind {
        let from = std::mem::replace(&mut checkpoint.position.next, log.first);
        if !compacted.contains(topic.as_str()) {
            let to = log.first - 1;
            ranges.push(format!(
                "topic {topic:?}, partition {partition}, offsets {from} to {to}"
            ));
            options.push(format!("--topic {topic}:{partition}"));
        }
    }
    if ranges.is_empty() || sink.skip_gaps {
        for range in ranges {
            warn!(
                "skipping records that Kafka deleted before they were applied (offset.gap.strategy=skip): {range}"
            );
        }
        return Ok(());
    }
    if ranges.len() > GAPS_SHOWN {
        let more = ranges.split_off(GAPS_SHOWN).len();
        ranges.push(format!("{more} more partitions"));
        options.truncate(GAPS_SHOWN);
    }
    Err(Failure::gap(format!(
        "Kafka deleted records before they were applied: {}; to continue without them, set \
         offset.gap.strategy=skip, or run `kafka-consumer-groups --bootstrap-server HOST:PORT --group '{}' \
         --reset-offsets --to-earliest --execute {}`",
        ranges.join("; "),
        sink.group().replace('\'', r"'\''"),
        options.join(" ")
    )))
}

fn log_resume_reason((topic, partition): &TopicPartition, offset: i64, reason: Reason) {
    match reason {
        Reason::Stored | Reason::New => {}
        Reason::Moved => info!(
            topic,
            partition, offset, "adopted an offset that was set in the consumer group"
        ),
        Reason::Upgraded => info!(
            topic,
            partition, offset, "verified and adopted the offset of an older version"
        ),
        Reason::Restored => warn!(
            topic,
            partition, offset, "the database has lost its latest commits; rewinding"
        ),
        Reason::Recreated => warn!(
            topic,
            partition, "the topic was recreated; reading it from the beginning"
        ),
        Reason::Truncated => warn!(
            topic,
            partition, offset, "the log ends before the stored offset; rewinding"
        ),
    }
}
