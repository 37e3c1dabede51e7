//! Why applying a sink's topics again would not rebuild its read model.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher as _;
use std::ops::ControlFlow;

use foldhash::quality::FixedState;
use rdkafka::Message as _;
use tokio_util::sync::CancellationToken;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::{SinkConnector, Versions};
use crate::kafka::{Inspector, Offsets, scan_ranges};
use crate::sink::consume::group::settings;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::resume::resets_to;
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{PartitionLog, TopicPartition};

/// How many of the topics' first records are searched for a key that has changed its partition.
const SAMPLED_RECORDS: usize = 500_000;

/// Warns of each topic that may have lost records or their order.
pub(in crate::sink) async fn warnings(
    sink: &SinkConnector,
    stored: &StoredOffsets,
) -> Result<Vec<Diagnostic>, Failure> {
    let lookup = |offset_client: &OffsetClient, sink: &SinkConnector| {
        let logs = offset_client.all_logs(sink)?;
        Ok((topics_with_moved_keys(sink, &logs), logs))
    };
    let (moved, logs) = OffsetClient::with_isolation(sink)?
        .run_once(sink, lookup)
        .await?;
    let mut warnings = BTreeSet::new();
    let moved = moved.unwrap_or_else(|failure| {
        warnings.insert(format!(
            "the order of the topics' keys was not checked: {failure}"
        ));
        BTreeSet::new()
    });
    let mut of_topics = BTreeSet::new();
    let incomplete = |topic: &str, reason: &str| {
        format!("topic {topic:?} {reason}, so applying it again may give an incomplete read model")
    };
    let existing: BTreeSet<&str> = logs.keys().map(|(topic, _)| topic.as_str()).collect();
    let deleted = stored
        .topics()
        .into_iter()
        .filter(|topic| sink.topics.includes(topic) && !existing.contains(topic));
    of_topics.extend(deleted.map(|topic| incomplete(topic, "was deleted")));
    // The last event of each key is enough if it has the full state.
    if sink.versions != Versions::Snapshot {
        let admin = Inspector::open(&sink.consumer)?;
        for topic in existing {
            // The `DescribeConfigs` ACL is optional.
            let settings = admin.topic_settings(topic).await.unwrap_or_default();
            if settings.is_compacted() == Some(true) {
                of_topics.insert(incomplete(topic, "is compacted"));
            }
        }
    }
    if resets_to(sink, "latest") {
        warnings.insert("with auto.offset.reset=latest, the next start skips every existing record; remove that property first".to_owned());
    }
    for (topic_partition @ (topic, _), log) in &logs {
        // The reset is also the remedy for invalid rows.
        let row = stored.get(topic_partition).ok().flatten();
        if log.first > 0 {
            of_topics.insert(incomplete(topic, "no longer has its oldest records"));
        }
        if log.replaces(row.as_ref()) || row.is_some_and(|row| row.start.recreated) {
            of_topics.insert(incomplete(topic, "was recreated or replaced by a mirror"));
        }
        if may_reorder(sink) && (moved.contains(topic) || stored.was_added(topic_partition, log)) {
            of_topics.insert(format!(
                "topic {topic:?} has gained partitions, so a key's events may be applied out of \
                 order, unless you set tasks.max=1 or apply.versions"
            ));
        }
    }
    let of_topics = of_topics.into_iter().map(with_remedy);
    Ok(of_topics
        .chain(warnings.into_iter().map(Diagnostic::new))
        .collect())
}

/// One task merges the backlog that it finds after a reset.
fn may_reorder(sink: &SinkConnector) -> bool {
    sink.tasks > 1 && sink.versions == Versions::None
}

/// The sink does not know the file of its reconciliation, so the command has a placeholder.
fn with_remedy(summary: String) -> Diagnostic {
    Diagnostic::new(summary).step(
        Step::walpost_exactly(
            "Rebuild from the source database instead, with the file of a reconciliation",
            &["reconcile", "--all", "--repair", "read", "FILE"],
        )
        .manual(),
    )
}

/// The topics that have a key in two partitions. Blocks.
fn topics_with_moved_keys(
    sink: &SinkConnector,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<BTreeSet<String>, Failure> {
    let mut starts = Offsets::new();
    let mut ends = Offsets::new();
    let each = (SAMPLED_RECORDS / logs.len().max(1)) as i64;
    let sampled = logs
        .iter()
        .filter(|(_, log)| log.partitions > 1 && may_reorder(sink));
    for (topic_partition, log) in sampled {
        starts.insert(topic_partition.clone(), log.first);
        ends.insert(topic_partition.clone(), log.end.min(log.first + each));
    }
    let mut partitions = HashMap::new();
    let mut moved = BTreeSet::new();
    let settings = settings(sink, "search")?;
    let never = CancellationToken::new();
    scan_ranges(
        &settings,
        (&starts, &ends),
        "read the topics",
        &never,
        |record| {
            let key = record
                .key()
                .map(|key| FixedState::default().hash_one((record.topic(), key)));
            if key.is_some_and(|key| {
                *partitions.entry(key).or_insert(record.partition()) != record.partition()
            }) {
                moved.insert(record.topic().to_owned());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        },
    )?;
    Ok(moved)
}
