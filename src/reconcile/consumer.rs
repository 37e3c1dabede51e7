//! How far the read model's consumer has got: by its consumer group's offsets or, for a sink, by the
//! offsets in the read model's database.
//!
//! If a key is in flight and the consumer group has neither members nor offsets, the run fails with exit
//! code 2.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::config::ReadModel;
use crate::kafka::{CommittedOffset, ConsumerGroup, Inspector, PartitionRange, TopicPartition};
use crate::postgres::Transactional;
use crate::sink::{AppliedOffsets, is_sink_commit};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Nothing shows that the configured consumer group reads the topics.
#[derive(Debug, thiserror::Error)]
#[error(
    "it has no members and no offsets for the topics; set consumer.override.group.id to the group that applies the events (connect-<name> for a sink), or start that consumer"
)]
pub(super) struct UnknownGroup;

type Partitions = BTreeMap<TopicPartition, PartitionRange>;

/// Connects to Kafka and the database only when a key needs it.
pub(super) struct Consumer {
    read: ReadModel,
    /// A repair before the sink has caught up would be overwritten by older events.
    repairs: bool,
    group: Option<Arc<ConsumerGroup>>,
    db: Option<Transactional>,
    /// Why the inbox cannot be read. It is tried once, because each failure fills the server's log.
    inbox_error: Option<String>,
    has_warned: bool,
}

/// The consumer's progress at one time.
struct Progress {
    /// The next offset and the end of each partition that it has not finished.
    unread: BTreeMap<TopicPartition, (i64, i64)>,
    has_offsets: bool,
}

impl Consumer {
    pub(super) fn new(read: &ReadModel, repairs: bool) -> Self {
        Self {
            read: read.clone(),
            repairs,
            group: None,
            db: None,
            inbox_error: None,
            has_warned: false,
        }
    }

    fn group_id(&self) -> &str {
        self.read.consumer.get("group.id").unwrap_or_default()
    }

    /// Describes how many partitions the consumer has read to their ends, and warns of an unknown group.
    pub(super) async fn describe(&mut self) -> Result<(String, Option<String>), Failure> {
        let partitions = self.ask_kafka(ConsumerGroup::partitions).await?;
        let progress = self.progress(&partitions).await?;
        let count = partitions.len();
        let unread = progress.unread.len();
        let text = format!(
            "{} of {count} partitions read to their ends",
            count - unread
        );
        let is_known = progress.has_offsets || self.has_members().await?;
        let warning = format!("consumer group {:?}: {UnknownGroup}", self.group_id());
        Ok((text, (!is_known).then_some(warning)))
    }

    /// Waits until the consumer has applied every record that exists now; returns false at `deadline`.
    pub(super) async fn await_end(&mut self, deadline: Instant) -> Result<bool, Failure> {
        let partitions = self.ask_kafka(ConsumerGroup::partitions).await?;
        loop {
            let Progress {
                unread,
                has_offsets,
            } = self.progress(&partitions).await?;
            if self
                .ask_kafka(move |group| group.is_caught_up(&unread, deadline.into_std()))
                .await?
            {
                return Ok(true);
            }
            if Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            } else if has_offsets || self.has_members().await? {
                return Ok(false);
            } else {
                let attempt = format!("follow consumer group {:?}", self.group_id());
                return Err(Failure::config(attempt)
                    .coded(LogCode::ReconcileGroupUnknown)
                    .caused_by(UnknownGroup));
            }
        }
    }

    async fn has_members(&self) -> Result<bool, Failure> {
        let admin = Inspector::open(&self.read.consumer)?;
        Ok(!admin
            .group_members(self.group_id(), "consumer")
            .await?
            .is_empty())
    }

    async fn progress(&mut self, partitions: &Partitions) -> Result<Progress, Failure> {
        let names: Vec<TopicPartition> = partitions.keys().cloned().collect();
        let commits = self.ask_kafka(move |group| group.committed(&names)).await?;
        let applied = self.applied_offsets(&commits).await?;
        let mut progress = Progress {
            unread: BTreeMap::new(),
            has_offsets: false,
        };
        for (topic_partition, range) in partitions {
            let commit = commits.get(topic_partition);
            let next = match &applied {
                Some(applied) => {
                    applied.next(self.group_id(), (topic_partition, range.topic_id), commit)?
                }
                None => commit.map(|commit| commit.offset),
            };
            progress.has_offsets |= next.is_some();
            let next = next.unwrap_or(0).max(range.first);
            if next < range.end {
                progress
                    .unread
                    .insert(topic_partition.clone(), (next, range.end));
            }
        }
        Ok(progress)
    }

    /// `None` if the database has no readable inbox, as with a consumer that is not a sink.
    async fn applied_offsets(
        &mut self,
        commits: &BTreeMap<TopicPartition, CommittedOffset>,
    ) -> Result<Option<AppliedOffsets>, Failure> {
        if self.inbox_error.is_none() {
            let db = match &mut self.db {
                Some(db) => db,
                none => {
                    none.insert(Transactional::connect(&self.read.database, "reconcile").await?)
                }
            };
            match AppliedOffsets::read(db).await {
                Err(failure) if failure.class() == Class::Config => {
                    self.inbox_error = Some(failure.to_string())
                }
                read => return read.map(Some),
            }
        }
        if let Some(error) = self
            .inbox_error
            .as_ref()
            .filter(|_| commits.values().any(is_sink_commit))
        {
            let text = format!(
                "the sink's offsets are needed to detect a restore; grant SELECT on its inbox: {error}"
            );
            if self.repairs {
                return Err(Failure::config(text).coded(LogCode::PostgresPrivilegeMissing));
            }
            if !std::mem::replace(&mut self.has_warned, true) {
                warn!(LogCode::PostgresPrivilegeMissing, "{text}");
            }
        }
        Ok(None)
    }

    async fn ask_kafka<T: Send + 'static>(
        &mut self,
        request: impl FnOnce(&ConsumerGroup) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let group = Arc::clone(match &mut self.group {
            Some(group) => group,
            none => none.insert(Arc::new(ConsumerGroup::new(
                &self.read.consumer,
                &self.read.topics,
            )?)),
        });
        let done = tokio::task::spawn_blocking(move || request(&group)).await;
        done.map_err(|error| Failure::internal("follow the consumer group").caused_by(error))?
    }
}
