//! `walpost offsets` and the REST API for a sink: show, set and reset.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::legacy_metadata::InboxEvidence;
use super::rename::default_group;
use super::store::{self, StoredOffsets};
use super::{Commit, PartitionLog, TopicPartition};
use crate::common::diagnostic::Layout;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::text::counted;
use crate::config::{SinkConnector, Versions};
use crate::kafka::Inspector;
use crate::postgres::{Transactional, literal};
use crate::sink::check::rebuild;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::dlq::blocks;
use crate::sink::position;

/// After this time without the database, the consumer group's copy of the offsets is shown.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(3);

/// What an operator must know if [`SetOffsets::has_moved_back`], since other consumers process such records again.
pub(crate) const MOVED_BACK: &str = "an offset has moved back, but known events are skipped: the sink applies only those that its inbox lacks";

/// The next record to apply in a partition, as an operator has chosen it.
#[derive(Debug, Clone)]
pub(crate) struct NewOffset {
    pub(crate) topic: String,
    /// `None` for all partitions.
    pub(crate) partition: Option<i32>,
    /// An absolute offset, the beginning or the end.
    pub(crate) offset: Offset,
}

/// A partition's next offset to apply and its log offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionLag {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// The next record to apply; `None` when nothing is stored.
    pub(crate) next: Option<i64>,
    /// The log start offset.
    first: i64,
    /// The high watermark.
    pub(crate) end: i64,
}

impl PartitionLag {
    /// How many records are left to apply, not counting deleted ones.
    pub(crate) fn lag(&self) -> u64 {
        (self.end - self.next.unwrap_or(0).max(self.first))
            .max(0)
            .unsigned_abs()
    }
}

/// What [`set`] has done.
pub(crate) struct SetOffsets {
    /// A line for each partition.
    pub(crate) lines: String,
    /// An offset now precedes events that the inbox has, so the sink skips them.
    pub(crate) has_moved_back: bool,
}

async fn stored_if_reachable(sink: &SinkConnector) -> Option<StoredOffsets> {
    let read = async {
        let db = Transactional::connect(&sink.database, "offsets").await?;
        StoredOffsets::read(&db, sink).await
    };
    tokio::time::timeout(DATABASE_TIMEOUT, read)
        .await
        .ok()
        .and_then(Result::ok)
}

/// The offset below which the inbox has the partition's events. Without the database, the consumer group has to do.
fn applied_offset(
    stored: Option<&StoredOffsets>,
    topic_partition: &TopicPartition,
    log: &PartitionLog,
) -> Option<i64> {
    match (stored, &log.commit) {
        (_, Some(Commit::Legacy(offset, _))) => Some(*offset),
        (Some(stored), _) => {
            let row = stored.get(topic_partition).ok()??;
            (!log.replaces(Some(&row))).then_some(row.position.next)
        }
        (None, Some(commit)) if !log.has_foreign_mark() => Some(commit.offset()),
        (None, _) => None,
    }
}

/// The offset at which the sink resumes in each existing partition, with the partition's log
/// offsets.
pub(crate) async fn partition_lags(sink: &SinkConnector) -> Result<Vec<PartitionLag>, Failure> {
    let stored = stored_if_reachable(sink).await;
    let logs = OffsetClient::new(sink)?
        .run_once(sink, OffsetClient::all_logs)
        .await?;
    let all = logs.into_iter().map(|(topic_partition, log)| {
        let row = stored
            .as_ref()
            .map(|stored| stored.get(&topic_partition))
            .transpose()?;
        let next = match (&log.commit, row) {
            (None, Some(None)) => None,
            (Some(Commit::Checkpointed(committed)), Some(None)) if !log.has_foreign_mark() => {
                Some(committed.start.offset)
            }
            (commit, Some(row)) if !matches!(commit, Some(Commit::Legacy(..))) => {
                let (checkpoint, _) =
                    position::resume(row.as_ref(), &log, &InboxEvidence::default(), None, false);
                Some(checkpoint.position.next)
            }
            (commit, _) => commit.as_ref().map(Commit::offset),
        };
        Ok(PartitionLag {
            topic: topic_partition.0,
            partition: topic_partition.1,
            next,
            first: log.first,
            end: log.end,
        })
    });
    all.collect()
}

/// Commits offsets to the consumer group, with metadata that makes the next start adopt them. The inbox
/// keeps its rows, so a rewind alone applies nothing twice. If the database answers, it gets the topics' partition counts.
///
/// # Errors
/// The group has members, a partition has no such offset, or Kafka cannot be reached.
pub(crate) async fn set(
    sink: &SinkConnector,
    offsets: Vec<NewOffset>,
) -> Result<SetOffsets, Failure> {
    require_empty_group(sink, sink.group(), "set").await?;
    let stored = stored_if_reachable(sink).await;
    let (chosen, logs) = OffsetClient::new(sink)?
        .run_once(sink, move |offset_client, sink| {
            let logs = offset_client.all_logs(sink)?;
            let chosen = choose_offsets(sink, &offsets, &logs)?;
            offset_client.commit(&commit_list(&chosen, &logs)?)?;
            Ok((chosen, logs))
        })
        .await?;
    let counts = stored
        .as_ref()
        .map(|stored| store::record_partition_counts(sink, stored, &logs))
        .unwrap_or_default();
    if !counts.is_empty() {
        let attempt = "the offsets are set, but the topics' partition counts are not stored";
        let connected = Transactional::connect(&sink.database, "offsets").await;
        let db = connected.map_err(|failure| failure.within(attempt))?;
        let written = db.query("write to the inbox", &counts).await;
        written.map_err(|failure| failure.within(attempt))?;
    }
    Ok(SetOffsets {
        lines: chosen
            .iter()
            .map(|((topic, partition), offset)| {
                format!("{topic} {partition}: the next start resumes at {offset}\n")
            })
            .collect(),
        has_moved_back: chosen.iter().any(|(topic_partition, offset)| {
            applied_offset(stored.as_ref(), topic_partition, &logs[topic_partition])
                .is_some_and(|applied| *offset < applied)
        }),
    })
}

/// The absolute offset of each partition that `offsets` name. A later entry overrides an earlier one.
fn choose_offsets(
    sink: &SinkConnector,
    offsets: &[NewOffset],
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let mut chosen = BTreeMap::new();
    for new in offsets {
        let attempt = format!("set the offsets of {}: topic {:?}", sink.name, new.topic);
        let named: Vec<_> = logs
            .iter()
            .filter(|((topic, number), _)| {
                *topic == new.topic && new.partition.is_none_or(|only| only == *number)
            })
            .collect();
        if named.is_empty() {
            let partition = new.partition.map(|number| format!(", partition {number}"));
            return Err(Failure::config(format!(
                "{attempt}{} does not exist, or the sink does not read it",
                partition.unwrap_or_default()
            )));
        }
        for (topic_partition, log) in named {
            let offset = match new.offset {
                Offset::Beginning => log.first,
                Offset::End => log.end,
                Offset::Offset(offset) if (0..=log.end).contains(&offset) => offset.max(log.first),
                _ => {
                    return Err(Failure::config(format!(
                        "{attempt}, partition {}: the offset is out of range; the log ends at {}",
                        topic_partition.1, log.end
                    )));
                }
            };
            chosen.insert(topic_partition.clone(), offset);
        }
    }
    Ok(chosen)
}

/// The chosen offsets, each with the metadata that makes the next start adopt it.
fn commit_list(
    chosen: &BTreeMap<TopicPartition, i64>,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> Result<TopicPartitionList, Failure> {
    let mut list = TopicPartitionList::new();
    for (topic_partition @ (topic, partition), offset) in chosen {
        let mut entry = list.add_partition(topic, *partition);
        entry
            .set_offset(Offset::Offset(*offset))
            .map_err(|error| Failure::internal("set an offset").caused_by(error))?;
        entry.set_metadata(logs[topic_partition].topic_id.to_set_metadata());
    }
    Ok(list)
}

/// Fails if `group` has members, which could change its offsets. Returns the admin client. `verb` names
/// the operation in the error.
pub(super) async fn require_empty_group(
    sink: &SinkConnector,
    group: &str,
    verb: &str,
) -> Result<Inspector, Failure> {
    let admin = Inspector::open(&sink.consumer)?;
    let members = admin.group_members(group, "consumer").await?;
    if members.is_empty() {
        return Ok(admin);
    }
    Err(Failure::config(format!(
        "{verb} the offsets of group {group:?}: it has {}; stop the sink first",
        counted(members.len(), "member", "members")
    )))
}

/// The tables that can have rows of the sink, `inbox` first. A sink without versions may have privileges on
/// `inbox` alone.
pub(super) async fn inbox_tables(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<Vec<&'static str>, Failure> {
    let mut tables = vec!["inbox"];
    for table in ["inbox_waiting", "inbox_aggregate"] {
        let allowed = format!("SELECT WHERE has_table_privilege('{table}', 'DELETE')");
        if sink.versions != Versions::None
            || !db
                .query("check the privileges on the inbox", &allowed)
                .await?
                .is_empty()
        {
            tables.push(table);
        }
    }
    Ok(tables)
}

/// Whether another sink of the inbox has read one of this sink's topics.
async fn shares_topics(db: &Transactional, sink: &SinkConnector) -> Result<bool, Failure> {
    let mut others = StoredOffsets::read_all(db).await?;
    others.remove(&sink.name);
    Ok(others
        .values()
        .flat_map(StoredOffsets::topics)
        .any(|topic| sink.topics.includes(topic)))
}

/// Whether the sink has run under its present name. Its consumer group shows that even if the inbox was emptied, but
/// only the default group, because a renamed sink keeps the group of its old name.
fn has_run(
    sink: &SinkConnector,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> bool {
    let has_checkpoint = logs.values().any(PartitionLog::has_checkpoint);
    stored.has_started()
        || stored.was_reset()
        || (has_checkpoint && sink.group() == default_group(&sink.name))
}

/// Deletes the sink's offsets and inbox rows, so that the next start applies everything again. First
/// warns if that cannot rebuild the read model. A dry run only returns these warnings.
///
/// # Errors
/// The group has members, or Postgres or Kafka cannot be reached.
pub(crate) async fn reset(sink: &SinkConnector, is_dry_run: bool) -> Result<String, Failure> {
    const ATTEMPT: &str = "delete the sink's inbox rows";
    let db = Transactional::connect(&sink.database, "offsets").await?;
    let stored = StoredOffsets::read(&db, sink).await?;
    let warnings = rebuild::warnings(sink, &stored).await;
    if is_dry_run {
        let warnings: String = warnings?
            .iter()
            .map(|warning| Layout::stdout().diagnostic("warning: ", warning))
            .collect();
        return Ok(format!(
            "{warnings}would delete the offsets and inbox rows of {:?}\n",
            sink.name
        ));
    }
    let group = sink.group();
    let admin = require_empty_group(sink, group, "reset").await?;
    // A partition without a leader must not prevent the reset.
    let logs = if warnings.is_ok() {
        OffsetClient::new(sink)?
            .run_once(sink, OffsetClient::all_logs)
            .await?
    } else {
        BTreeMap::new()
    };
    for warning in warnings
        .unwrap_or_else(|failure| vec![failure.diagnostic().within("the topics were not checked")])
    {
        warn!(LogCode::SinkResetIncomplete, message = warning.as_field());
    }
    let consumer = literal(&sink.name);
    let offsets = store::consumer(sink);
    let originals = crate::sink::apply::waiting::consumer(sink);
    let mut delete = format!(
        "DELETE FROM inbox WHERE consumer IN ({offsets}, {originals}); \
         WITH deleted AS (DELETE FROM inbox WHERE consumer = {consumer} RETURNING 1) SELECT count(*) FROM deleted;"
    );
    for table in &inbox_tables(&db, sink).await?[1..] {
        let _ = write!(delete, "DELETE FROM {table} WHERE consumer = {consumer};");
    }
    delete += &blocks::delete_all(sink);
    delete += &store::record_partition_counts(sink, &StoredOffsets::default(), &logs);
    // Without this row, the next start could take the sink for a renamed one. A name that has never run may be one.
    if has_run(sink, &stored, &logs) && shares_topics(&db, sink).await? {
        delete += &store::record_reset(sink);
    }
    let deleted: u64 = db.query(ATTEMPT, &delete).await?.row()?;
    let group_deleted = admin.delete_group(group).await;
    group_deleted.map_err(|failure| {
        failure.within("the inbox rows are deleted, but the consumer group is not")
    })?;
    Ok(format!(
        "deleted the offsets of consumer group {group:?} and {} of {:?}; the next start applies \
         every event still in the topics again (unless auto.offset.reset=latest), so empty the read model first\n",
        counted(deleted, "inbox row", "inbox rows"),
        sink.name
    ))
}
