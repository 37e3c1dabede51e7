//! Measures a sink's lag and detects stalls, in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::topic_partition_list::Offset;
use tokio::time::timeout;
use tracing::debug;

use super::group_monitor::GroupMonitor;
use super::progress::{Progress, StallClocks, TaskReport, unjoined_stall};
use crate::common::error::Failure;
use crate::common::log::{CodedMessage, LogCode, warn};
use crate::common::text::counted;
use crate::config::Versions;
use crate::observability::{Backlog, SinkStall};
use crate::postgres::{Transactional, literal};
use crate::sink::Context;
use crate::sink::consume::offset_client::{NoCoordinator, OffsetClient, blocking};
use crate::sink::dlq::blocks;
use crate::sink::position::{PartitionLog, TopicPartition};

/// Between two measurements.
const INTERVAL: Duration = Duration::from_secs(2);

/// How long a consumer group may lack its coordinator before a warning. Its first use, or an election, takes
/// a few seconds.
const COORDINATOR_GRACE: Duration = Duration::from_secs(15);

/// How long an event may wait for an earlier version before a warning, as in the status.
const VERSION_GRACE: Duration = Duration::from_secs(60);

/// Periodically publishes a sink's lag and stalls to its telemetry.
pub(in crate::sink) struct LagMonitor {
    context: Context,
    tasks: Vec<Progress>,
    clocks: StallClocks,
    group: GroupMonitor,
    /// The topics that the sink may not read, and since when.
    denied: BTreeMap<String, Instant>,
    /// Sees last stable offsets; exists only while a partition is stalled.
    stable_offset_client: Option<OffsetClient>,
    db: Option<Transactional>,
    has_warned_of_coordinator: bool,
    has_warned_of_waiting_events: bool,
    started_at: Instant,
}

impl LagMonitor {
    pub(in crate::sink) fn new(context: Context, tasks: Vec<Progress>) -> Self {
        Self {
            context,
            tasks,
            clocks: StallClocks::default(),
            group: GroupMonitor::default(),
            denied: BTreeMap::new(),
            stable_offset_client: None,
            db: None,
            has_warned_of_coordinator: false,
            has_warned_of_waiting_events: false,
            started_at: Instant::now(),
        }
    }

    /// Runs until it is dropped.
    pub(in crate::sink) async fn run(mut self) -> Infallible {
        loop {
            let backlog = self.measure().await;
            if let Err(failure) = &backlog {
                // The tasks meet every other error too, and report it.
                if failure.is_caused_by::<NoCoordinator>() {
                    self.report_missing_coordinator(failure);
                }
                debug!("measure the lag: {failure}");
                self.context.refresh();
            } else {
                self.has_warned_of_coordinator = false;
            }
            self.context.telemetry.backlog(backlog.ok());
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// A task that cannot join the consumer group gets no error, because librdkafka keeps looking for the
    /// coordinator silently.
    fn report_missing_coordinator(&mut self, failure: &Failure) {
        let unjoined = self
            .tasks
            .iter()
            .filter_map(|task| task.get().unjoined_since);
        let Some(since) = unjoined.min().filter(|_| !self.context.control.is_paused()) else {
            return;
        };
        let text = format!("cannot join the consumer group: {failure}");
        if since.elapsed() >= COORDINATOR_GRACE && !self.has_warned_of_coordinator {
            self.has_warned_of_coordinator = true;
            warn!(LogCode::KafkaError, "{text}");
        }
        self.context.telemetry.stalls(vec![SinkStall {
            topic: None,
            partition: None,
            since,
            cause: CodedMessage::new(LogCode::KafkaError, text),
            is_certain: false,
        }]);
    }

    async fn measure(&mut self) -> Result<Backlog, Failure> {
        let mut tasks: Vec<TaskReport> = self.tasks.iter().map(|task| task.get().clone()).collect();
        let owned: BTreeSet<TopicPartition> = tasks
            .iter()
            .flat_map(|task| task.partitions.keys().cloned())
            .collect();
        let stored = tasks
            .iter()
            .filter_map(|task| task.stored.clone())
            .max_by_key(|(read_at, _)| *read_at);
        let known = stored.clone().map(|(_, stored)| stored).unwrap_or_default();
        let offset_client = self.context.offset_client.clone();
        let sink = Arc::clone(&self.context.sink);
        let (access, logs) = blocking(move || {
            offset_client.with(&sink, |offset_client| {
                let access = offset_client.access(&sink, &known)?;
                let logs = offset_client.logs(access.partitions.clone())?;
                Ok((access, logs))
            })
        })
        .await?;
        let topics_exist = !owned.is_empty() || !access.partitions.is_empty();
        // librdkafka does not report a reconnection. But the group's coordinator and the leaders have responded since
        // the tasks' reports, or else there is no topic that needs them.
        if !logs.is_empty() || !topics_exist {
            for task in &mut tasks {
                task.consumer_error
                    .take_if(|error| error.code == LogCode::KafkaUnreachable);
            }
        }
        let missing =
            crate::sink::check::missing_topics(&self.context.sink.topics, &access.partitions);
        // A denied topic has no partitions either, and is reported as a stall.
        self.context
            .telemetry
            .missing_topics(missing.filter(|_| access.denied.is_empty()));
        let mut stalls = self.denied_stalls(access.denied);
        let mut records = BTreeMap::new();
        if let Some((read_at, stored)) = &stored {
            let others = logs
                .iter()
                .filter(|(topic_partition, _)| !owned.contains(*topic_partition));
            for (stall, lag) in
                self.group
                    .diverted(self.context.sink.group(), others, (*read_at, stored))
            {
                *records
                    .entry(stall.topic.clone().unwrap_or_default())
                    .or_default() += lag;
                stalls.push(stall);
            }
        }
        let lost_commits = self.group.lost_commits(&tasks, &logs);
        for (task, progress) in tasks.iter().zip(&self.tasks) {
            let mut progress = progress.get();
            progress.must_commit = lost_commits
                .iter()
                .filter(|it| task.partitions.contains_key(*it))
                .cloned()
                .collect();
            for (topic_partition, partition) in &task.partitions {
                let log = logs.get(topic_partition);
                if let Some(log) = log {
                    *records.entry(topic_partition.0.clone()).or_default() += partition.lag(log);
                }
                if let Some(position) = partition.position {
                    progress.must_verify |=
                        log.is_none_or(|log| !log.topic_id.matches(position.topic_id));
                }
            }
            if !topics_exist && task.consumer_error.is_none() {
                progress.unjoined_since = progress.unjoined_since.map(|_| Instant::now());
            }
        }
        let working = if self.context.control.is_paused() {
            stalls.clear();
            &[]
        } else {
            &tasks[..]
        };
        stalls.extend(self.stalls_of_tasks(working, &logs, topics_exist).await);
        self.context.telemetry.stalls(stalls);
        // The lag is known without the database, so a failure here does not hide it.
        if blocks::is_enabled(&self.context.sink)
            && let Ok(Err(failure)) = timeout(5 * INTERVAL, self.count_blocks()).await
        {
            debug!("count the blocked keys: {failure}");
        }
        let (events, oldest) = match self.context.sink.versions {
            Versions::Delta => self.count_waiting_events().await?,
            Versions::None | Versions::Snapshot => (0, Duration::ZERO),
        };
        self.warn_of_waiting_events(events, oldest);
        Ok(Backlog {
            records,
            events,
            oldest,
        })
    }

    /// Warns once for each time that events wait too long. After a start, the earlier version may still be in
    /// the backlog, so only the time since then counts.
    fn warn_of_waiting_events(&mut self, events: u64, oldest: Duration) {
        let is_overdue = oldest.min(self.started_at.elapsed()) > VERSION_GRACE;
        if is_overdue && !self.has_warned_of_waiting_events {
            warn!(
                LogCode::SinkVersionAwaited,
                "{} for an earlier version; replay or resend that version, or skip it with inbox_repair",
                counted(events, "event waits", "events wait")
            );
        }
        self.has_warned_of_waiting_events = is_overdue;
    }

    /// The consumer group assigns no partition of such a topic, so no task notices it.
    fn denied_stalls(&mut self, topics: Vec<String>) -> Vec<SinkStall> {
        let before = std::mem::take(&mut self.denied);
        let stalls = topics.into_iter().map(|topic| {
            let since = before.get(&topic).copied().unwrap_or_else(Instant::now);
            self.denied.insert(topic.clone(), since);
            SinkStall {
                topic: Some(topic),
                partition: None,
                since,
                cause: CodedMessage::new(
                    LogCode::KafkaAclMissing,
                    "not authorized; grant the Read ACL on the topic to the sink's principal",
                ),
                is_certain: true,
            }
        });
        stalls.collect()
    }

    /// The tasks that have not joined the consumer group, and the partitions that have records to apply
    /// but do not advance.
    async fn stalls_of_tasks(
        &mut self,
        tasks: &[TaskReport],
        logs: &BTreeMap<TopicPartition, PartitionLog>,
        topics_exist: bool,
    ) -> Vec<SinkStall> {
        self.clocks.observe(tasks, logs);
        // This only refines the reported cause, so a failure is ignored.
        let unstable = self.behind_open_transactions().await.unwrap_or_default();
        let stalls = tasks.iter().flat_map(|task| {
            unjoined_stall(task, topics_exist)
                .into_iter()
                .chain(self.clocks.stalls(task, &unstable))
        });
        stalls.collect()
    }

    /// The stalled partitions that are applied up to their last stable offset.
    async fn behind_open_transactions(&mut self) -> Result<BTreeSet<TopicPartition>, Failure> {
        let stalled = self.clocks.stalled();
        let offset_client = self.stable_offset_client.take();
        if stalled.is_empty() {
            return Ok(BTreeSet::new());
        }
        let offset_client =
            offset_client.map_or_else(|| OffsetClient::with_isolation(&self.context.sink), Ok)?;
        let topic_partitions: Vec<TopicPartition> = stalled.keys().cloned().collect();
        let (mut stable, offset_client) = blocking(move || {
            Ok((
                offset_client.offsets(&topic_partitions, Offset::End)?,
                offset_client,
            ))
        })
        .await?;
        self.stable_offset_client = Some(offset_client);
        stable.retain(|topic_partition, end| stalled.get(topic_partition) >= Some(end));
        Ok(stable.into_keys().collect())
    }

    /// The connection, which the caller puts back if it has worked.
    async fn take_db(&mut self) -> Result<Transactional, Failure> {
        match self.db.take().filter(|db| !db.session().is_closed()) {
            Some(db) => Ok(db),
            None => Transactional::connect(&self.context.sink.database, "upkeep").await,
        }
    }

    async fn count_blocks(&mut self) -> Result<(), Failure> {
        let db = self.take_db().await?;
        let (aggregates, letters) = blocks::count(&db, &self.context.sink).await?;
        self.db = Some(db);
        self.context.telemetry.blocked(aggregates, letters);
        Ok(())
    }

    /// How many events wait for an earlier version, and the age of the oldest.
    async fn count_waiting_events(&mut self) -> Result<(u64, Duration), Failure> {
        const ATTEMPT: &str = "count the events that wait for an earlier version";
        let sink = &self.context.sink;
        let count = format!(
            "SET LOCAL lock_timeout = '2s'; \
             SELECT count(*), greatest(extract(epoch FROM now() - min(since)), 0)::bigint \
             FROM inbox_waiting WHERE consumer = {}",
            literal(&sink.name)
        );
        let db = self.take_db().await?;
        let (events, seconds) = db.query(ATTEMPT, &count).await?.row()?;
        self.db = Some(db);
        Ok((events, Duration::from_secs(seconds)))
    }
}
