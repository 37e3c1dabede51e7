//! A sink's inbox rows are stored under its name. After a rename it must adopt them, or it would apply
//! its topics again.
//!
//! A renamed sink is rejected instead of adopting its rows automatically, because a predecessor
//! that still runs would lose them. It is recognized by its consumer group or, since the default group changes with
//! the name, by its statement.
//!
//! The comparison of statements ignores the `search_path`, so it also stops a sink whose statement has the same text
//! but reaches other tables. Resetting the offsets of a name that has never run does not confirm a second sink.

use std::collections::{BTreeMap, BTreeSet};

use super::offsets::{inbox_tables, require_empty_group};
use super::resume::set_offsets_step;
use super::store::{self, StoredOffsets};
use super::{PartitionLog, TopicPartition};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SinkConnector;
use crate::deadletter::Log;
use crate::postgres::{Transactional, literal};
use crate::sink::apply::{targets, waiting};
use crate::sink::dlq::{blocks, visit_letters};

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

/// Fails if another sink of this inbox has applied the same statement to one of the partitions, and no operator has
/// chosen where this sink begins. `stored` are its own offsets before its first start.
pub(super) async fn reject_if_statement_was_applied(
    sink: &SinkConnector,
    db: &Transactional,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<(), Failure> {
    if stored.was_reset() {
        return Ok(());
    }
    let mut others = StoredOffsets::read_all(db).await?;
    others.remove(&sink.name);
    let Some((name, other)) = predecessor(&others, &store::statement_digest(&sink.statement), logs)
    else {
        return Ok(());
    };
    let evidence = if other.statement().is_some() {
        "has applied the same statement to"
    } else if targets::are_empty(db, sink).await? {
        // Whatever that sink's statement is, it has left nothing that this one could apply twice.
        return Ok(());
    } else {
        "last ran with an older version, which stored no statement, and may have applied the same one to"
    };
    let topics: Vec<String> = shared_topics(other, logs)
        .into_iter()
        .map(str::to_owned)
        .collect();
    let group = other
        .group()
        .map_or_else(|| default_group(name), str::to_owned);
    let keep_group = Step::setting(
        "If the sink was renamed, give it the consumer group of its old name",
        "consumer.override.group.id",
        &group,
    );
    let adopt_rows = Step::walpost(
        "Then stop the old sink, and adopt its offsets and inbox rows",
        &["offsets", "adopt", &format!("--from={name}")],
    );
    let confirm = set_offsets_step("", &topics, "OFFSET").text;
    Err(Failure::config(format!(
        "sink {:?} is new, but sink {name:?} {evidence} its topics",
        sink.name
    ))
    .detail(
        "Offsets and inbox rows are stored under a sink's name, so a renamed sink would apply every event a \
         second time. Nothing was changed, and the old name still works.",
    )
    .detail(format!(
        "If it is a second sink, or you have emptied its read model, skip the steps for a rename, and choose \
         where it begins by running `{confirm}` with earliest or latest in place of OFFSET."
    ))
    .steps([keep_group.manual(), adopt_rows.manual()])
    .see("docs/sink-offsets.md#rename-a-sink")
    .coded(LogCode::SinkPossiblyRenamed))
}

/// One of `others` that shares a topic with the new sink and has the statement `digest`, or else an unknown statement.
fn predecessor<'o>(
    others: &'o BTreeMap<String, StoredOffsets>,
    digest: &str,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Option<(&'o String, &'o StoredOffsets)> {
    [Some(digest), None].into_iter().find_map(|statement| {
        others.iter().find(|(_, other)| {
            other.statement() == statement && !shared_topics(other, logs).is_empty()
        })
    })
}

/// The topics with a partition that `other` has read, and for which the new sink's consumer group has no offset.
fn shared_topics<'l>(
    other: &StoredOffsets,
    logs: &'l BTreeMap<TopicPartition, PartitionLog>,
) -> BTreeSet<&'l str> {
    logs.iter()
        .filter(|(topic_partition, log)| log.commit.is_none() && other.has(topic_partition))
        .map(|((topic, _), _)| topic.as_str())
        .collect()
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
    let Some(stored) = all.get(from).filter(|stored| stored.has_started()) else {
        return rejected("the database has no offsets of that name");
    };
    if from == sink.name
        || all
            .get(&sink.name)
            .is_some_and(StoredOffsets::has_positions)
    {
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
    // A running predecessor would lose its rows, and an older version would then apply everything again.
    for group in BTreeSet::from([sink.group(), &old_group]) {
        require_empty_group(sink, group, "adopt").await?;
    }
    if let Some(topics) = &sink.errors.dead_letters {
        let log = Log::new(from, topics, &sink.producer);
        let mut has_pending = false;
        visit_letters(&old, &log, |found| {
            has_pending |= found.settled.is_none();
            Ok(())
        })
        .await?;
        if has_pending {
            return rejected(
                "it has pending dead-letter records; replay or discard them under its old name first",
            );
        }
    }
    let rename = |table: &str, from: &str, to: &str| {
        format!("UPDATE {table} SET consumer = {to} WHERE consumer = {from};")
    };
    // A reset, or a start without partitions, has left rows under the new name.
    let mut sql = format!(
        "DELETE FROM inbox WHERE consumer = {};",
        store::consumer(sink)
    );
    sql += &rename("inbox", &store::consumer(&old), &store::consumer(sink));
    sql += &rename("inbox", &waiting::consumer(&old), &waiting::consumer(sink));
    for table in inbox_tables(&db, sink).await? {
        sql += &rename(table, &literal(from), &literal(&sink.name));
    }
    // Without pending dead letters, any block is outdated.
    sql += &blocks::delete_all(&old);
    db.query(&attempt, &sql).await?;
    Ok(format!(
        "sink {:?} has adopted the offsets and inbox rows of {from:?}\n",
        sink.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::position::{Commit, TopicId};

    #[test]
    fn a_predecessor_shares_a_partition_and_may_have_the_same_statement() {
        for (sinks, commit, expected) in [
            (vec![("a", "t:0", Some("same"))], None, Some("a")),
            (vec![("a", "t:0", Some("other"))], None, None),
            (vec![("a", "u:0", Some("same"))], None, None),
            (vec![("a", "t:0", None)], None, Some("a")),
            (
                vec![("a", "t:0", None), ("b", "t:0", Some("same"))],
                None,
                Some("b"),
            ),
            (
                vec![("a", "t:0", Some("same"))],
                Some("walpost/set a"),
                None,
            ),
            (vec![("a", "t:0", Some("same"))], Some(""), None),
        ] {
            let mut others = BTreeMap::new();
            for (name, partition, statement) in &sinks {
                let mut rows = vec![(partition.to_string(), "a 10".to_owned())];
                rows.extend(statement.map(|digest| ("statement".to_owned(), digest.to_owned())));
                let stored: StoredOffsets = rows.into_iter().collect();
                others.insert(name.to_string(), stored);
            }
            let log = PartitionLog {
                topic_id: TopicId(0xa),
                partitions: 1,
                first: 0,
                end: 30,
                commit: commit.map(|metadata| Commit::parse(0, metadata)),
            };
            let logs = BTreeMap::from([(("t".to_owned(), 0), log)]);
            let found = predecessor(&others, "same", &logs).map(|(name, _)| name.as_str());
            assert_eq!(found, expected, "{sinks:?} {commit:?}");
        }
    }
}
