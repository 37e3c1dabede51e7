//! `walpost offsets` and the REST API for a sink: show, set and reset.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use rdkafka::topic_partition_list::Offset;

use super::position::{self, Commit, Place};
use super::store::{self, Stored};
use super::survey::Survey;
use super::trail::Evidence;
use crate::config::{SinkConnector, Versions};
use crate::error::Failure;
use crate::kafka::Admin;
use crate::postgres::{Transactional, literal};

/// After this time without the database, the consumer group's copy of the offsets is shown.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The next offset of each partition; `None` is its beginning.
pub(crate) type Offsets = BTreeMap<Place, Option<i64>>;

/// How far a partition is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// The next record to apply; `None` when nothing is stored.
    pub(crate) next: Option<i64>,
    /// The log start offset.
    first: i64,
    /// The high watermark.
    pub(crate) end: i64,
}

impl Standing {
    /// How many records are left to apply, not counting deleted ones.
    pub(crate) fn lag(&self) -> u64 {
        (self.end - self.next.unwrap_or(0).max(self.first))
            .max(0)
            .unsigned_abs()
    }
}

/// Each partition with its stored offset, its end, and how many records are between them.
///
/// # Errors
/// Kafka cannot be asked.
pub(crate) async fn show(sink: &SinkConnector) -> Result<String, Failure> {
    let mut text = format!("connector {}, group {}\n", sink.name, sink.group());
    for at in standing(sink).await? {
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

/// Where the sink resumes in each existing partition.
pub(crate) async fn standing(sink: &SinkConnector) -> Result<Vec<Standing>, Failure> {
    let read = async {
        Stored::read(
            &Transactional::connect(&sink.database, "offsets").await?,
            sink,
        )
        .await
    };
    let stored = tokio::time::timeout(DATABASE_TIMEOUT, read)
        .await
        .ok()
        .and_then(Result::ok);
    let logs = Survey::new(sink)?.once(sink, Survey::all_logs).await?;
    let all = logs.into_iter().map(|(place, log)| {
        let row = stored
            .as_ref()
            .map(|stored| stored.get(&place))
            .transpose()?;
        let next = match (&log.commit, row) {
            (Some(Commit::Marked(mark)), Some(None)) => Some(mark.start.offset),
            (Some(Commit::Marked(_)) | None, Some(Some(row))) => Some(
                position::resume(Some(&row), &log, &Evidence::default())
                    .0
                    .position
                    .next,
            ),
            (commit, _) => commit.as_ref().map(Commit::offset),
        };
        Ok(Standing {
            topic: place.0,
            partition: place.1,
            next,
            first: log.first,
            end: log.end,
        })
    });
    all.collect()
}

/// Commits offsets without a mark, so that the next start adopts them. The inbox keeps its rows, so a
/// rewind alone applies nothing twice.
///
/// # Errors
/// The group has members, a partition has no such offset, or Kafka cannot be reached.
pub(crate) async fn set(sink: &SinkConnector, offsets: Offsets) -> Result<(), Failure> {
    deserted(sink, "set").await?;
    let setting = move |survey: &Survey, sink: &SinkConnector| {
        let logs = survey.all_logs(sink)?;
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
        survey.commit(&known.collect::<Result<_, Failure>>()?)
    };
    Survey::new(sink)?.once(sink, setting).await
}

/// A group without members, whose offsets nobody else changes.
async fn deserted(sink: &SinkConnector, verb: &str) -> Result<Admin, Failure> {
    let group = sink.group();
    let admin = Admin::start(&sink.consumer, &format!("walpost-offsets-{}", sink.name))?;
    let members = admin.members(group, "consumer").await?;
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
    let (group, admin) = (sink.group(), deserted(sink, "reset").await?);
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
    let forgotten = admin.forget_group(group).await;
    forgotten.map_err(|failure| {
        failure.within("the inbox rows are deleted, but the consumer group is not")
    })?;
    Ok(format!(
        "deleted the offsets of consumer group {group:?} and {} inbox rows of {:?}; the next start applies \
         every event still in the topics again (unless auto.offset.reset=latest), so empty the read model first\n",
        deleted.get(0).unwrap_or_default(),
        sink.name
    ))
}
