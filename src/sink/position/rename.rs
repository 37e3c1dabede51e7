//! A sink's inbox rows are stored under its name. After a rename it must adopt them, or it would apply
//! its topics again.
//!
//! A renamed sink is rejected instead of adopting its rows automatically, because a predecessor
//! that still runs would take their loss for a restore.

use std::collections::{BTreeMap, BTreeSet};

use super::offsets::{inbox_tables, require_empty_group};
use super::store::{self, StoredOffsets};
use super::{PartitionLog, TopicPartition};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SinkConnector;
use crate::deadletter::Log;
use crate::postgres::{Transactional, literal};
use crate::sink::apply::waiting;
use crate::sink::dlq::{blocks, letters};

/// Fails if another sink of this database has read one of the partitions with our consumer group, and
/// this sink has not. `stored` are its own offsets.
pub(in crate::sink) async fn reject_if_renamed(
    sink: &SinkConnector,
    db: &Transactional,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    let mut new = logs
        .iter()
        .filter(|(topic_partition, _)| !stored.has(topic_partition))
        .peekable();
    if new.peek().is_none() {
        return Ok(());
    }
    let group = sink.group();
    let others = StoredOffsets::read_all(db).await?;
    let has_own_group = group == default_group(&sink.name);
    let predecessor = new.find_map(|(topic_partition, log)| {
        others.iter().find(|(name, other)| {
            let has_used_group = match other.group() {
                Some(its) => its == group,
                // An older version did not store its group, but has left a mark there.
                None => group == default_group(name) || (!has_own_group && log.mark().is_some()),
            };
            **name != sink.name && other.has(topic_partition) && has_used_group
        })
    });
    let Some((name, _)) = predecessor else {
        return Ok(());
    };
    Err(Failure::config(format!(
        "sink {name:?} has been reading these topics with consumer group {group:?}, and its inbox \
         rows are stored under that name"
    ))
    .detail("If that is another sink, give this one its own consumer.override.group.id.")
    .step(
        Step::walpost(
            format!(
                "If it was renamed to {:?}, stop it, and adopt its offsets",
                sink.name
            ),
            &["offsets", "adopt", &format!("--from={name}")],
        )
        .manual(),
    )
    .coded(LogCode::ConsumerGroupConflict))
}

pub(super) fn default_group(name: &str) -> String {
    format!("connect-{name}")
}

/// Moves the offsets and inbox rows of the sink called `from` to `sink`, in one transaction.
///
/// # Errors
/// One of the sinks is running, `from` has no offsets, another group or pending dead-letter records, or `sink`
/// has inbox rows of its own.
pub(crate) async fn adopt(sink: &SinkConnector, from: &str) -> Result<String, Failure> {
    let attempt = format!("adopt the inbox of sink {from:?}");
    let rejected = |reason: &str| Err(Failure::config(format!("{attempt}: {reason}")));
    let old = SinkConnector {
        name: from.to_owned(),
        ..sink.clone()
    };
    let db = Transactional::connect(&sink.database, "offsets").await?;
    let all = StoredOffsets::read_all(&db).await?;
    let Some(stored) = all.get(from) else {
        return rejected("the database has no offsets of that name");
    };
    if all.contains_key(&sink.name) {
        let summary = format!("{attempt}: sink {:?} has its own offsets", sink.name);
        return Err(Failure::config(summary).step(
            Step::walpost(
                "If they are not needed, delete them and the sink's inbox rows",
                &["offsets", "reset"],
            )
            .manual(),
        ));
    }
    // Only the shared group reveals the predecessor if a backup from before the rename is restored.
    let old_group = stored
        .group()
        .map_or_else(|| default_group(from), str::to_owned);
    let is_unknown = stored.group().is_none() && sink.group() != default_group(&sink.name);
    if sink.group() != old_group && !is_unknown {
        return rejected(&format!(
            "a renamed sink must keep its consumer group; set consumer.override.group.id={old_group}"
        ));
    }
    // A running predecessor would take the loss of its rows for a restore, and apply everything again.
    for group in BTreeSet::from([sink.group(), &old_group]) {
        require_empty_group(sink, group, "adopt").await?;
    }
    if let Some(topics) = &sink.errors.dead_letters {
        let log = Log::new(from, topics, &sink.producer);
        if !letters(&old, &log, |found| found.settled.is_none())
            .await?
            .is_empty()
        {
            return rejected(
                "it has pending dead-letter records; replay or discard them under its old name first",
            );
        }
    }
    let rename = |table: &str, from: &str, to: &str| {
        format!("UPDATE {table} SET consumer = {to} WHERE consumer = {from};")
    };
    let mut sql = rename("inbox", &store::consumer(&old), &store::consumer(sink));
    sql += &rename("inbox", &waiting::consumer(&old), &waiting::consumer(sink));
    for table in inbox_tables(&db, sink).await? {
        sql += &rename(table, &literal(from), &literal(&sink.name));
    }
    // Without pending dead letters, any block is outdated.
    sql += &blocks::delete_all(&old);
    db.rows(&attempt, &sql).await?;
    Ok(format!(
        "sink {:?} has adopted the offsets and inbox rows of {from:?}\n",
        sink.name
    ))
}
