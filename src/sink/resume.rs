//! Carries out the decision of [`position::resume`] for partitions that a task is about to read.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::{info, warn};

use super::position::{self, Checkpoint, Commit, Log, Place, Reason};
use super::read_model::ReadModel;
use super::retention::compacted_topics;
use super::store::{self, Changes, Stored};
use super::survey::Survey;
use super::trail::Trail;
use crate::config::SinkConnector;
use crate::error::Failure;

/// Gaps that one error message lists.
const GAPS_SHOWN: usize = 20;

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
    let stored = Stored::read(read_model.db(), sink).await?;
    if !stored.is_empty() {
        return Ok(());
    }
    let logs = Survey::with_isolation(sink)?
        .once(sink, Survey::all_logs)
        .await?;
    let has_run = logs
        .values()
        .any(|log| matches!(log.commit, Some(Commit::Marked(_) | Commit::Legacy(..))));
    let mut changes = Changes::first_start();
    for (place, log) in logs
        .iter()
        .filter(|(_, log)| !has_run && log.commit.is_none())
    {
        changes.replace(&stored, place, &Checkpoint::new(log.topic_id, log.end));
    }
    // A conflict means that another task was first.
    read_model.store(&changes).await.map(drop)
}

/// Decides where these partitions resume, and stores that. `stored` must be older than `logs`, so that a
/// move is adopted only once. Returns `None` if another task has written in between.
pub(super) async fn adopt(
    sink: &SinkConnector,
    read_model: &ReadModel,
    stored: &Stored,
    logs: &BTreeMap<Place, Log>,
) -> Result<Option<BTreeMap<Place, Checkpoint>>, Failure> {
    let trails = logs.values().filter_map(|log| log.commit.as_ref()?.trail());
    let evidence = store::evidence(read_model.db(), sink, trails.flat_map(Trail::times)).await?;
    let (mut checkpoints, mut reasons) = (BTreeMap::new(), Vec::new());
    let mut changes = Changes::default();
    for (place, log) in logs {
        let (mut checkpoint, reason) =
            position::resume(stored.get(place)?.as_ref(), log, &evidence);
        if reason == Reason::New && resets_to(sink, "none") {
            return Err(Failure::config(format!(
                "topic {:?}, partition {} has no stored offset, and auto.offset.reset=none; set the \
                 consumer group's offsets, or use earliest or latest",
                place.0, place.1
            )));
        }
        if reason == Reason::New && stored.was_added(place, log) {
            // Whatever was deleted from it is a gap.
            checkpoint.position.next = 0;
        }
        changes.track_topic(stored, place, log);
        checkpoints.insert(place.clone(), checkpoint);
        reasons.push(reason);
    }
    if reasons.contains(&Reason::Restored) {
        store::no_restore_running(read_model.db()).await?;
        // A write fails in an inbox that is only half restored, whose missing rows would look like a gap.
        read_model.store(&Changes::default()).await?;
    }
    close_gaps(sink, &mut checkpoints, logs).await?;
    for (place, checkpoint) in &checkpoints {
        changes.replace(stored, place, checkpoint);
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
    for ((place, checkpoint), reason) in checkpoints.iter().zip(reasons) {
        log(place, checkpoint.position.next, reason);
    }
    Ok(Some(checkpoints))
}

/// Whether the database has exactly these offsets.
pub(super) async fn is_stored(
    sink: &SinkConnector,
    read_model: &ReadModel,
    checkpoints: impl Iterator<Item = (&Place, &Checkpoint)>,
) -> Result<bool, Failure> {
    let stored = Stored::read(read_model.db(), sink).await?;
    for (place, checkpoint) in checkpoints {
        if stored
            .get(place)?
            .is_none_or(|row| row.position != checkpoint.position)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Moves checkpoints past deleted records where that is allowed, and fails otherwise.
async fn close_gaps(
    sink: &SinkConnector,
    checkpoints: &mut BTreeMap<Place, Checkpoint>,
    logs: &BTreeMap<Place, Log>,
) -> Result<(), Failure> {
    let behind = checkpoints.values_mut().zip(logs);
    let behind: Vec<_> = behind
        .filter(|(it, (_, log))| it.position.next < log.first)
        .collect();
    if behind.is_empty() {
        return Ok(());
    }
    let topics = behind.iter().map(|(_, (place, _))| place.0.as_str());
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

fn log((topic, partition): &Place, offset: i64, reason: Reason) {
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
