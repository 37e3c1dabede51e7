//! An inbox without offsets of a sink whose consumer group shows that it has run.
//!
//! That is what a backup from before the first start looks like. It is also what a new or truncated inbox looks like
//! beside a read model that has every event. Only an operator knows which it is.

use std::collections::BTreeMap;

use super::legacy_metadata::{InboxEvidence, LegacyCommitMetadata};
use super::{Commit, PartitionLog, TopicPartition, store};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::text::some_of;
use crate::config::SinkConnector;
use crate::postgres::{Transactional, literal};
use crate::sink::apply::inbox::ATTEMPT;
use crate::sink::apply::inbox_schemas::InboxSchemas;
use crate::sink::apply::waiting;
use crate::sink::dlq::blocks;

/// Partitions that the message lists.
const PARTITIONS_SHOWN: usize = 20;

/// Fails if the sink, whose inbox has no offsets, may have applied records of `logs`.
pub(super) async fn reject_if_sink_has_run(
    sink: &SinkConnector,
    db: &Transactional,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    let legacy_times: Vec<i64> = logs
        .values()
        .filter_map(|log| log.commit.as_ref()?.legacy_metadata())
        .flat_map(LegacyCommitMetadata::start_times)
        .collect();
    // The inbox of a version that kept its offsets only in Kafka has nothing but events.
    if !legacy_times.is_empty() && has_events(db, sink).await? {
        return Ok(());
    }
    let evidence = store::evidence(db, sink, legacy_times.into_iter()).await?;
    if !logs.values().any(|log| would_repeat(log, &evidence)) {
        return Ok(());
    }
    Err(rejection(sink, &InboxSchemas::read(db, sink).await?, logs))
}

async fn has_events(db: &Transactional, sink: &SinkConnector) -> Result<bool, Failure> {
    let sql = format!(
        "SELECT 1 FROM inbox WHERE consumer = {} LIMIT 1",
        literal(&sink.name)
    );
    Ok(!db.query(ATTEMPT, &sql).await?.is_empty())
}

/// Whether a start without a stored offset may apply records of this partition a second time.
fn would_repeat(log: &PartitionLog, evidence: &InboxEvidence) -> bool {
    match &log.commit {
        // The committed offset can lag behind the database, so only a log without new records proves anything.
        Some(Commit::Checkpointed(committed)) => {
            log.end != committed.start.offset || committed.start.recreated || log.has_foreign_mark()
        }
        Some(Commit::Legacy(offset, metadata)) => {
            metadata.resume_offset(*offset, log.first, evidence) < *offset
        }
        // A mirror translates a checkpoint's offset, and keeps its metadata.
        Some(Commit::Moved(_, from)) => from.is_some(),
        Some(Commit::Set(..)) | None => false,
    }
}

fn rejection(
    sink: &SinkConnector,
    schemas: &InboxSchemas,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Failure {
    let mut failure = Failure::config(format!(
        "the inbox has no offsets of sink {:?}, although its consumer group {:?} has a checkpoint",
        sink.name,
        sink.group()
    ))
    .detail(
        "The sink would apply every event again, including those that the read model already has.",
    )
    .detail(schemas.describe())
    .see("docs/sink-offsets.md")
    .coded(LogCode::SinkOffsetsMissing);
    if let (Some(from), Some(to)) = (&schemas.with_offsets, &schemas.visible) {
        let steps = Step::statements(
            "If the read model still has its rows, move the sink's inbox rows, as a user that may write to both inboxes",
            move_rows(sink, from, to),
        );
        return failure
            .caveat(
                "To rebuild the read model instead, first run walpost offsets reset --dry-run. Only if that \
                 gives no warning, empty its tables and run walpost offsets reset.",
            )
            .steps(steps.into_iter().map(Step::manual));
    }
    failure = failure.detail(
        "To keep the read model, correct the search_path, or restore the inbox and the read model from one \
         backup. A sink with a database of its own needs its own consumer.override.group.id.",
    );
    if let Some(offsets) = first_offsets(logs) {
        failure = failure.detail(format!(
            "The sink did not begin at the start of its topics. If you have restored a backup from before \
             its first start, set its offsets to {offsets} instead of deleting them."
        ));
    }
    failure.step(
        Step::walpost(
            "To rebuild the read model, first run this command with --dry-run, and only if that gives no \
             warning, empty the read model's tables and delete the offsets",
            &["offsets", "reset"],
        )
        .manual(),
    )
}

/// The offsets at which the sink once began, if a reset would begin earlier.
fn first_offsets(logs: &BTreeMap<TopicPartition, PartitionLog>) -> Option<String> {
    let mut offsets = Vec::new();
    let mut has_skipped = false;
    for ((topic, partition), log) in logs {
        if let Some(Commit::Checkpointed(committed)) = &log.commit
            && !log.has_foreign_mark()
        {
            has_skipped |= committed.start.offset > log.first;
            offsets.push(format!("{topic}:{partition}={}", committed.start.offset));
        }
    }
    has_skipped.then(|| some_of(offsets, PARTITIONS_SHOWN))
}

/// The statements that move the sink's rows between the inboxes of two quoted schemas. The offsets come last, so the
/// sink cannot start with only a part. No copy remains, because a sink would take that for a restored backup.
fn move_rows(sink: &SinkConnector, from: &str, to: &str) -> Vec<String> {
    let name = literal(&sink.name);
    let all_names = format!(
        "{name}, {}, {}, {}",
        store::consumer(sink),
        waiting::consumer(sink),
        blocks::consumer(sink)
    );
    let tables = [
        ("inbox_aggregate", &name),
        ("inbox_waiting", &name),
        ("inbox", &all_names),
    ];
    tables
        .into_iter()
        .map(|(table, consumers)| {
            format!(
                "WITH moved AS (DELETE FROM {from}.{table} WHERE consumer IN ({consumers}) RETURNING *) \
                 INSERT INTO {to}.{table} SELECT * FROM moved ON CONFLICT DO NOTHING"
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::position::TopicId;

    fn log(commit: Option<(i64, &str)>) -> PartitionLog {
        PartitionLog {
            topic_id: TopicId(0xa),
            partitions: 1,
            first: 2,
            end: 30,
            commit: commit.map(|(offset, metadata)| Commit::parse(offset, metadata)),
        }
    }

    #[test]
    fn only_a_checkpoint_with_records_behind_its_start_rejects_an_empty_inbox() {
        let evidence = InboxEvidence {
            cleaned_before: 50,
            ..InboxEvidence::default()
        };
        for (commit, expected) in [
            (None, false),
            (Some((20, "walpost/1 a 20 3 false")), true),
            (Some((3, "walpost/1 a 3 3 false")), true),
            (Some((30, "walpost/1 a 30 30 false")), false),
            (Some((30, "walpost/1 a 30 30 true")), true),
            (Some((30, "walpost/1 b 30 30 false")), true),
            (Some((7, "walpost/1 b 20 3 false")), true),
            (Some((20, "walpost/set a")), false),
            (Some((20, "")), false),
            (Some((20, "300:19")), true),
            (Some((20, "40:19")), false),
        ] {
            assert_eq!(
                would_repeat(&log(commit), &evidence),
                expected,
                "{commit:?}"
            );
        }
    }

    #[test]
    fn the_first_offsets_are_named_if_the_sink_has_skipped_records() {
        for (metadata, expected) in [
            ("walpost/1 a 20 3 false", Some("t:0=3")),
            ("walpost/1 a 20 2 false", None),
            ("walpost/1 b 20 3 false", None),
        ] {
            let logs = BTreeMap::from([(("t".to_owned(), 0), log(Some((20, metadata))))]);
            assert_eq!(first_offsets(&logs).as_deref(), expected, "{metadata}");
        }
    }
}
