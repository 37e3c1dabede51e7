//! `walpost offsets` and the REST API for a sink: show, set and reset.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use rdkafka::topic_partition_list::Offset;

use super::legacy_metadata::InboxEvidence;
use super::offset_client::OffsetClient;
use super::position::{self, Commit, TopicPartition};
use super::store::{self, StoredOffsets};
use crate::config::{SinkConnector, Versions};
use crate::error::Failure;
use crate::kafka::Admin;
use crate::postgres::{Transactional, literal};

/// After this time without the database, the consumer group's copy of the offsets is shown.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The next offset of each partition; `None` is its beginning.
pub(crate) type Offsets = BTreeMap<TopicPartition, Option<i64>>;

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

/// Formats each partition's stored offset, end offset and lag.
///
/// # Errors
/// Kafka cannot be reached.
pub(crate) async fn show(sink: &SinkConnector) -> Result<String, Failure> {
    let mut text = format!("connector {}, group {}\n", sink.name, sink.group());
    for at in partition_lags(sink).await? {
        let stored = at
            .next
            .map_or_else(|| "none".to_owned(), |next| next.to_string());
        let (topic, partition, end, lag) = (&at.topic, at.partition, at.end, at.lag());
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "{topic} {partition}: stored {stored}, end {end}, lag {lag}"
        );
    }
    Ok(text)
}

/// The offset at which the sink resumes in each existing partition, with the partition's log
/// offsets.
pub(crate) async fn partition_lags(sink: &SinkConnector) -> Result<Vec<PartitionLag>, Failure> {
    let read = async {
        StoredOffsets::read(
            &Transactional::connect(&sink.database, "offsets").await?,
            sink,
        )
        .await
    };
    let stored = tokio::time::timeout(DATABASE_TIMEOUT, read)
        .await
        .ok()
        .and_then(Result::ok);
    let logs = OffsetClient::new(sink)?
        .run_once(sink, OffsetClient::all_logs)
        .await?;
    let all = logs.into_iter().map(|(topic_partition, log)| {
        let row = stored
            .as_ref()
            .map(|stored| stored.get(&topic_partition))
            .transpose()?;
        let next = match (&log.commit, row) {
            (Some(Commit::Checkpointed(committed)), Some(None)) => Some(committed.start.offset),
            (Some(Commit::Checkpointed(_)) | None, Some(Some(row))) => Some(
                position::resume(Some(&row), &log, &InboxEvidence::default())
                    .0
                    .position
                    .next,
            ),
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

/// Commits offsets to the consumer group without checkpoint metadata, so that the next start adopts
/// them. The inbox keeps its rows, so a rewind alone applies nothing twice.
///
/// # Errors
/// The group has members, a partition has no such offset, or Kafka cannot be reached.
pub(crate) async fn set(sink: &SinkConnector, offsets: Offsets) -> Result<(), Failure> {
    require_empty_group(sink, "set").await?;
    let setting = move |offset_client: &OffsetClient, sink: &SinkConnector| {
        let logs = offset_client.all_logs(sink)?;
        let known = offsets.into_iter().map(|((topic, partition), offset)| {
            let offset = offset.unwrap_or(0);
            let log = logs.get(&(topic.clone(), partition));
            let offset = log
                .filter(|log| (0..=log.end).contains(&offset))
                .map(|log| offset.max(log.first));
            let offset = offset.ok_or_else(|| {
                Failure::config(format!(
                    "set the offsets of {}: topic {topic:?}, partition {partition}: the offset is \
                     out of range, or the sink does not read this partition",
                    sink.name
                ))
            })?;
            Ok(((topic, partition), Offset::Offset(offset)))
        });
        offset_client.commit(&known.collect::<Result<_, Failure>>()?)
    };
    OffsetClient::new(sink)?.run_once(sink, setting).await
}

/// Fails if the consumer group has members, which could change its offsets. Returns the admin
/// client. `verb` names the operation in the error.
async fn require_empty_group(sink: &SinkConnector, verb: &str) -> Result<Admin, Failure> {
    let group = sink.group();
    let admin = Admin::start(&sink.consumer, &format!("walpost-offsets-{}", sink.name))?;
    let members = admin.group_members(group, "consumer").await?;
    if members.is_empty() {
        return Ok(admin);
    }
    Err(Failure::config(format!(
        "{verb} the offsets of group {group:?}: it has {} members; stop the sink first",
        members.len()
    )))
}

/// Deletes the sink's offsets and inbox rows, so that the next start applies everything again.
///
/// # Errors
/// The group has members, or Postgres or Kafka cannot be reached.
pub(crate) async fn reset(sink: &SinkConnector) -> Result<String, Failure> {
    let (group, admin) = (sink.group(), require_empty_group(sink, "reset").await?);
    const ATTEMPT: &str = "delete the sink's inbox rows";
    let (consumer, offsets) = (literal(&sink.name), store::consumer(sink));
    let db = Transactional::connect(&sink.database, "offsets").await?;
    let mut delete = format!(
        "DELETE FROM inbox WHERE consumer = {offsets}; \
         WITH deleted AS (DELETE FROM inbox WHERE consumer = {consumer} RETURNING 1) SELECT count(*) FROM deleted;"
    );
    for table in ["inbox_waiting", "inbox_aggregate"] {
        // A sink without versions may have privileges on `inbox` alone.
        let allowed = format!("SELECT WHERE has_table_privilege('{table}', 'DELETE')");
        if sink.versions != Versions::None || !db.rows(ATTEMPT, &allowed).await?.is_empty() {
            let _ = write!(delete, "DELETE FROM {table} WHERE consumer = {consumer};");
        }
    }
    let deleted = db.transact(db.session().row(ATTEMPT, &delete)).await?;
    let group_deleted = admin.delete_group(group).await;
    group_deleted.map_err(|failure| {
        failure.within("the inbox rows are deleted, but the consumer group is not")
    })?;
    Ok(format!(
        "deleted the offsets of consumer group {group:?} and {} inbox rows of {:?}; the next start applies \
         every event still in the topics again (unless auto.offset.reset=latest), so empty the read model first\n",
        deleted.get(0).unwrap_or_default(),
        sink.name
    ))
}
