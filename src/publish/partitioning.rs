//! Refuses a partitioner that would move the keys of a topic of change events, and words the ways out.
//!
//! The operator confirms another partitioner or partition count with a property, and not with a request: a rejected
//! start has no listener, and no count may change while records are in flight. The property names the accepted value,
//! so it confirms no later change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::incremental::list_tables;
use super::new_topic_settings;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::kafka::{Inspector, KeyPartitioner, RequestError, TopicLedger, spawn_detached};
use crate::records::{is_topic, unfiltered_change_topic};
use crate::source::tables::{CapturedTable, KnownTables};

/// How many topics a message names.
pub(super) const NAMED_TOPICS: usize = 20;

const CLUSTER_ID_TIMEOUT: Duration = Duration::from_secs(10);

/// Prepares `ledger` for the connector, and fails if a topic's keys were placed by another partitioner. Both `ledger`
/// and `known` come from the stored offset.
pub(super) async fn verify_partitioner(
    connector: &SourceConnector,
    ledger: &TopicLedger,
    known: &KnownTables,
) -> Result<(), Failure> {
    let Some(options) = &connector.change_events else {
        return Ok(());
    };
    let configured = KeyPartitioner::of(&connector.delivery.producer);
    ledger.configure(configured, &options.confirmed_partitioning);
    // The producer may create a deleted topic again before anything else has missed it.
    look_up(connector, ledger, ledger.names()).await?;
    let recorded = ledger.names();
    let has_suspects = recorded
        .iter()
        .any(|topic| ledger.other_partitioner(topic).is_some());
    let mut written = BTreeSet::new();
    let mut unrecorded = BTreeMap::new();
    // An offset of 0.9.0 or earlier has the partitioner only in the hashes of its tables.
    if has_suspects || (recorded.is_empty() && known.is_listed()) {
        for table in &list_tables(connector).await?.tables {
            if !has_key(table) {
                continue;
            }
            let Some(topic) = topic_of(connector, table) else {
                continue;
            };
            if !recorded.contains(&topic)
                && let Some(earlier) = known.earlier_partitioner(table)
            {
                unrecorded.insert(topic.clone(), KeyPartitioner::ALL[earlier]);
            }
            written.insert(topic);
        }
    }
    if !unrecorded.is_empty() {
        look_up(connector, ledger, unrecorded.keys().cloned().collect()).await?;
    }
    for (topic, earlier) in unrecorded {
        ledger.set_earlier_partitioner(&topic, earlier);
    }
    written.retain(|topic| ledger.other_partitioner(topic).is_some());
    let topics: Vec<&str> = written.iter().map(String::as_str).collect();
    match topics
        .first()
        .and_then(|topic| ledger.other_partitioner(topic))
    {
        Some(earlier) => Err(partitioner_failure(connector, &topics, earlier)),
        None => Ok(()),
    }
}

/// Records in `ledger` what the cluster and the `topics` are now.
async fn look_up(
    connector: &SourceConnector,
    ledger: &TopicLedger,
    topics: BTreeSet<String>,
) -> Result<(), Failure> {
    const ATTEMPT: &str = "describe the topics of the tables";
    let inspector = Inspector::open(&connector.delivery.producer)?;
    let ledger = ledger.clone();
    spawn_detached(move || follow_cluster(&inspector, &ledger, &topics))
        .await
        .map_err(|_| Failure::retriable(ATTEMPT))?
        .map_err(|error| error.failure(ATTEMPT))
}

fn follow_cluster(
    inspector: &Inspector,
    ledger: &TopicLedger,
    topics: &BTreeSet<String>,
) -> Result<(), RequestError> {
    let names: BTreeSet<&str> = topics.iter().map(String::as_str).collect();
    let described = inspector.describe_topics(&names, false)?;
    let cluster = inspector.cluster_id(CLUSTER_ID_TIMEOUT).unwrap_or_default();
    let mut copies = BTreeSet::new();
    // Within one cluster, the records of a recreated topic may be those that an earlier attempt had in flight.
    if ledger.has_left_for(&cluster) {
        let mut partitions = Vec::new();
        for topic in &described {
            let numbers = (0..).take(topic.leaders.len());
            partitions.extend(numbers.map(|number: i32| (topic.name.clone(), number)));
        }
        for ((topic, _), end) in inspector.list_offsets(&partitions, rdkafka::Offset::End)? {
            if end > 0 {
                copies.insert(topic);
            }
        }
    }
    ledger.begin(&cluster, &described, &copies);
    ledger.observe_all(&described);
    Ok(())
}

/// The topic of the table's change events, unless it has none or that depends on the row.
pub(super) fn topic_of(connector: &SourceConnector, table: &CapturedTable) -> Option<String> {
    if !table.has_change_events {
        return None;
    }
    unfiltered_change_topic(connector, &table.name).filter(|topic| is_topic(topic))
}

/// Whether the table's records have a key after all transforms, so that the partitioner matters.
pub(super) fn has_key(table: &CapturedTable) -> bool {
    !table.definition.shape.keys_by_partitioner.is_empty()
}

/// The error for `topics` whose keys were placed by the `earlier` partitioner.
pub(super) fn partitioner_failure(
    connector: &SourceConnector,
    topics: &[&str],
    earlier: KeyPartitioner,
) -> Failure {
    let configured = KeyPartitioner::of(&connector.delivery.producer).name();
    let mut named = topics[..topics.len().min(NAMED_TOPICS)].join(", ");
    if topics.len() > NAMED_TOPICS {
        named += &format!(" and {} more", topics.len() - NAMED_TOPICS);
    }
    Failure::config(format!(
        "the partitioner has changed from {} to {configured}, which would move the keys in {named} to other partitions",
        earlier.name()
    ))
    .detail(format!(
        "Consumers could then keep a deleted row, or an older version of a row. To go on as before, set \
         producer.override.partitioner={}. To move the keys anyway, let all consumers catch up, and add {configured} \
         to partitioning.confirmed; a consumer that reads the earlier records may then end with wrong rows. Otherwise \
         use new topics, which get a snapshot if snapshot.mode asks for one.",
        earlier.name()
    ))
    .steps(new_topic_settings(connector, topics.iter().copied()))
    .coded(LogCode::PartitioningChanged)
}
