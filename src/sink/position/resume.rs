//! Carries out the decision of [`position::resume()`] for partitions that a task is about to read.

use std::collections::{BTreeMap, BTreeSet};

use tracing::info;

use super::history::History;
use super::legacy_metadata::LegacyCommitMetadata;
use super::rename::reject_if_renamed;
use super::search::{self, Finding, Search, Searches};
use super::store::{self, OffsetChanges, StoredOffsets};
use super::{Checkpoint, PartitionLog, Reason, TopicPartition, recreated};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::text::counted;
use crate::config::SinkConnector;
use crate::sink::apply::read_model::{Fenced, ReadModel};
use crate::sink::apply::retention::compacted_topics;
use crate::sink::consume::event::wrapping_of;
use crate::sink::position;

/// Gaps that one error message lists.
const GAPS_SHOWN: usize = 20;

/// Whether `auto.offset.reset` is set to `policy`.
pub(in crate::sink) fn resets_to(sink: &SinkConnector, policy: &str) -> bool {
    let configured = sink.consumer.get("auto.offset.reset");
    configured.is_some_and(|it| it.trim().eq_ignore_ascii_case(policy))
}

/// The partitions whose stored offset is in doubt, and that remember records to search for. The
/// consumer has found `suspects` to differ from their history.
pub(in crate::sink) fn searches(
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
    suspects: &BTreeSet<TopicPartition>,
) -> Result<Searches, Failure> {
    let mut searches = Searches::new();
    for (topic_partition, log) in logs {
        let (Some(row), history) = (
            stored.get(topic_partition)?,
            stored.history(topic_partition),
        ) else {
            continue;
        };
        let is_in_doubt = log.replaces(Some(&row))
            || row.position.next > log.end
            || suspects.contains(topic_partition);
        if is_in_doubt && !history.records.is_empty() && log.deliberate_offset(Some(&row)).is_none()
        {
            searches.insert(
                topic_partition.clone(),
                Search::new(row, history, log.clone()),
            );
        }
    }
    Ok(searches)
}

/// Where a partition resumes.
pub(in crate::sink) struct Resumption {
    pub(in crate::sink) checkpoint: Checkpoint,
    pub(in crate::sink) history: History,
    /// The consumer first reads the last applied record again, to verify that the log still has it.
    /// That also gives the client a leader epoch, with which it detects a later truncation.
    pub(in crate::sink) rereads: bool,
    reason: Reason,
}

pub(in crate::sink) type Resumptions = BTreeMap<TopicPartition, Resumption>;

/// Decides where these partitions resume. `stored` must have been read before `logs`, so that an
/// operator's offset is adopted only once.
pub(in crate::sink) async fn decide(
    sink: &SinkConnector,
    read_model: &ReadModel,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
    searches: Searches,
) -> Result<Resumptions, Failure> {
    let db = read_model.db();
    store::ensure_no_restore_running(db).await?;
    reject_if_renamed(sink, db, stored, logs).await?;
    let legacy = logs
        .values()
        .filter_map(|log| log.commit.as_ref()?.legacy_metadata());
    let evidence =
        store::evidence(db, sink, legacy.flat_map(LegacyCommitMetadata::start_times)).await?;
    let mut findings = search::conclude(sink, db, searches).await?;
    let mut resumptions = Resumptions::new();
    for (topic_partition, log) in logs {
        let row = stored.get(topic_partition)?;
        let (finding, found) = findings.remove(topic_partition).unzip();
        let has_ids = stored.history(topic_partition).has_ids();
        let (mut checkpoint, reason) =
            position::resume(row.as_ref(), log, &evidence, finding, has_ids);
        if reason == Reason::New && resets_to(sink, "none") {
            return Err(Failure::config(format!(
                "topic {:?}, partition {} has no stored offset, and auto.offset.reset=none",
                topic_partition.0, topic_partition.1
            ))
            .step(set_offsets_step(
                "Choose an offset, or earliest or latest, in place of OFFSET",
                &[format!("{}:{}", topic_partition.0, topic_partition.1)],
                "OFFSET",
            ))
            .coded(LogCode::SinkPositionAmbiguous));
        }
        if reason == Reason::New && stored.was_added(topic_partition, log) {
            // Start at 0, so that records already deleted from the new partition count as a gap.
            checkpoint.position.next = 0;
        }
        let history = match (found, &row) {
            (Some(found), _) if matches!(finding, Some(Finding::At(_))) => found,
            (found, Some(row))
                if row.position == checkpoint.position && reason != Reason::Moved =>
            {
                found.unwrap_or_else(|| stored.history(topic_partition))
            }
            _ if log.replaces(row.as_ref()) => History::default(),
            _ => stored.history(topic_partition).without_records(),
        };
        let rereads = finding != Some(Finding::Intact)
            && history
                .records
                .last()
                .is_some_and(|last| last.offset >= log.first);
        resumptions.insert(
            topic_partition.clone(),
            Resumption {
                checkpoint,
                history,
                rereads,
                reason,
            },
        );
    }
    if has_reason(&resumptions, Reason::Restored) {
        // A write fails in an inbox that is only half restored, whose missing rows would look like a gap.
        read_model.store(&OffsetChanges::default()).await?;
    }
    if has_reason(&resumptions, Reason::Ambiguous) || has_reason(&resumptions, Reason::Recreated) {
        // Another task may have adopted an operator's offset, and overwritten it, between the two reads.
        let now = StoredOffsets::read(db, sink).await?;
        for (topic_partition, log) in logs {
            if log.replaces(stored.get(topic_partition)?.as_ref())
                && !log.replaces(now.get(topic_partition)?.as_ref())
            {
                return Err(Fenced::failure());
            }
        }
    }
    fail_if_ambiguous(&resumptions)?;
    let reasons = resumptions
        .iter()
        .map(|(topic_partition, resumption)| (topic_partition.clone(), resumption.reason))
        .collect();
    recreated::skip_or_fail(sink, stored, logs, &reasons)?;
    skip_or_fail_on_gaps(sink, &mut resumptions, logs).await?;
    Ok(resumptions)
}

fn has_reason(resumptions: &Resumptions, reason: Reason) -> bool {
    resumptions.values().any(|it| it.reason == reason)
}

pub(in crate::sink) fn checkpoints(
    resumptions: &Resumptions,
) -> impl Iterator<Item = (&TopicPartition, &Checkpoint)> {
    resumptions
        .iter()
        .map(|(topic_partition, it)| (topic_partition, &it.checkpoint))
}

/// Stores the checkpoints. Returns `false` if another task has written since `stored` was read.
pub(in crate::sink) async fn store(
    sink: &SinkConnector,
    read_model: &ReadModel,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
    resumptions: &Resumptions,
) -> Result<bool, Failure> {
    let mut changes = OffsetChanges::default();
    changes.track_group(stored, sink.group());
    changes.track_statement(stored, &sink.statement);
    changes.track_id_header(stored, &sink.headers.id);
    let key_wrapping = wrapping_of(&sink.converters.key);
    for ((topic_partition, resumption), log) in resumptions.iter().zip(logs.values()) {
        changes.track_topic(stored, topic_partition, log);
        changes.track_key_format(stored, &topic_partition.0, log.topic_id, key_wrapping);
        changes.replace(
            stored,
            topic_partition,
            &resumption.checkpoint,
            &resumption.history,
        );
    }
    if !read_model.store(&changes).await? {
        return Ok(false);
    }
    // The previous owner may have committed between the two reads.
    if has_reason(resumptions, Reason::Restored) {
        let now = StoredOffsets::read(read_model.db(), sink).await?;
        if !is_stored(&now, checkpoints(resumptions))? {
            return Ok(false);
        }
    }
    for (topic_partition, it) in resumptions {
        log_resume_reason(topic_partition, it.checkpoint.position.next, it.reason);
    }
    Ok(true)
}

/// Whether the database has exactly these offsets.
pub(in crate::sink) fn is_stored<'c>(
    stored: &StoredOffsets,
    checkpoints: impl Iterator<Item = (&'c TopicPartition, &'c Checkpoint)>,
) -> Result<bool, Failure> {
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

fn fail_if_ambiguous(resumptions: &Resumptions) -> Result<(), Failure> {
    let ambiguous = resumptions
        .iter()
        .filter(|(_, it)| it.reason == Reason::Ambiguous);
    let partitions: Vec<String> = ambiguous
        .take(GAPS_SHOWN)
        .map(|((topic, partition), _)| format!("{topic}:{partition}"))
        .collect();
    if partitions.is_empty() {
        return Ok(());
    }
    Err(Failure::gap(format!(
        "the position is ambiguous in {}",
        partitions.join(", ")
    ))
    .detail(
        "The topic was replaced, and its records or the consumer group's offset suggest a copy, but it \
         does not hold the last applied records exactly once.",
    )
    .step(set_offsets_step(
        "Replace OFFSET with the first record that was not applied, or with earliest if the topic is new",
        &partitions,
        "OFFSET",
    ))
    .coded(LogCode::SinkPositionAmbiguous))
}

/// The command that sets each of the `partitions`, given as `TOPIC[:PARTITION]`, to `offset`.
pub(super) fn set_offsets_step(instruction: &str, partitions: &[String], offset: &str) -> Step {
    let operands = Vec::from_iter(partitions.iter().map(|name| format!("{name}={offset}")));
    let operands = Vec::from_iter(operands.iter().map(String::as_str));
    Step::walpost_with_operands(instruction, &["offsets", "set"], &operands).manual()
}

/// Moves checkpoints past deleted records where that is allowed, and fails otherwise.
async fn skip_or_fail_on_gaps(
    sink: &SinkConnector,
    resumptions: &mut Resumptions,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    let behind = resumptions
        .values_mut()
        .map(|it| &mut it.checkpoint)
        .zip(logs);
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
    let mut ranges = Vec::new();
    let mut partitions = Vec::new();
    for (checkpoint, ((topic, partition), log)) in behind {
        let from = std::mem::replace(&mut checkpoint.position.next, log.first);
        if !compacted.contains(topic.as_str()) {
            let to = log.first - 1;
            ranges.push(format!(
                "topic {topic:?}, partition {partition}, offsets {from} to {to}"
            ));
            partitions.push(format!("{topic}:{partition}"));
        }
    }
    if ranges.is_empty() || sink.skip_gaps {
        for range in ranges {
            warn!(
                LogCode::SinkRecordsDeleted,
                "skipping records that Kafka deleted before they were applied (offset.gap.strategy=skip): {range}"
            );
        }
        return Ok(());
    }
    if ranges.len() > GAPS_SHOWN {
        let more = ranges.split_off(GAPS_SHOWN).len();
        ranges.push(counted(more, "more partition", "more partitions"));
    }
    Err(Failure::gap(format!(
        "Kafka deleted records before they were applied: {}",
        ranges.join("; ")
    ))
    .detail("With offset.gap.strategy=skip, the sink skips such records by itself.")
    .step(set_offsets_step(
        "Continue without these records",
        &partitions,
        "earliest",
    ))
    .see("docs/sink-offsets.md")
    .coded(LogCode::SinkRecordsDeleted))
}

fn log_resume_reason((topic, partition): &TopicPartition, offset: i64, reason: Reason) {
    match reason {
        Reason::Stored | Reason::New | Reason::Ambiguous => {}
        Reason::Moved => info!(
            topic,
            partition, offset, "adopted an offset that was set in the consumer group"
        ),
        Reason::Upgraded => info!(
            topic,
            partition, offset, "verified and adopted the offset of an older version"
        ),
        Reason::Restored => warn!(
            LogCode::SinkDatabaseRestored,
            topic, partition, offset, "the database has lost its latest commits; rewinding"
        ),
        Reason::Recreated => warn!(
            LogCode::SinkTopicReplaced,
            topic, partition, "the topic was recreated; reading it from the beginning"
        ),
        Reason::Mirrored => warn!(
            LogCode::SinkTopicReplaced,
            topic,
            partition,
            offset,
            "the topic was replaced by a copy; resuming behind the applied records"
        ),
        Reason::Truncated => warn!(
            LogCode::SinkTopicReplaced,
            topic, partition, offset, "Kafka has truncated the log; rewinding"
        ),
    }
}
