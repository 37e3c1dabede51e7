//! Measures a sink's lag and detects stalls, in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::topic_partition_list::Offset;
use tracing::debug;

use super::Context;
use super::offset_client::{OffsetClient, blocking};
use super::position::{PartitionLog, TopicPartition};
use super::progress::{Progress, StallClocks, TaskReport, unjoined_stall};
use crate::config::Versions;
use crate::error::Failure;
use crate::observability::Backlog;
use crate::postgres::{Transactional, literal, number};

/// Between two measurements.
const INTERVAL: Duration = Duration::from_secs(2);

/// Periodically publishes a sink's lag and stalls to its telemetry.
pub(super) struct LagMonitor {
    context: Context,
    tasks: Vec<Progress>,
    clocks: StallClocks,
    /// Sees last stable offsets; exists only while a partition is stalled.
    stable_offset_client: Option<OffsetClient>,
    db: Option<Transactional>,
}

impl LagMonitor {
    pub(super) fn new(context: Context, tasks: Vec<Progress>) -> Self {
        Self {
            context,
            tasks,
            clocks: StallClocks::default(),
            stable_offset_client: None,
            db: None,
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self) -> Infallible {
        loop {
            let backlog = self.measure().await;
            if let Err(failure) = &backlog {
                // The tasks meet the same error, and report it.
                debug!("measure the lag: {failure}");
                self.context.refresh();
            }
            self.context.telemetry.backlog(backlog.ok());
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn measure(&mut self) -> Result<Backlog, Failure> {
        let tasks: Vec<TaskReport> = self.tasks.iter().map(|task| task.get().clone()).collect();
        let topic_partitions: Vec<TopicPartition> = tasks
            .iter()
            .flat_map(|task| task.partitions.keys().cloned())
            .collect();
        let (offset_client, sink) = (
            self.context.offset_client.clone(),
            Arc::clone(&self.context.sink),
        );
        let (topics_exist, logs) = blocking(move || {
            offset_client.with(&sink, |offset_client| {
                let exist =
                    !topic_partitions.is_empty() || !offset_client.partitions(&sink)?.is_empty();
                Ok((exist, offset_client.logs(topic_partitions)?))
            })
        })
        .await?;
        let mut records = BTreeMap::new();
        for (task, progress) in tasks.iter().zip(&self.tasks) {
            let mut progress = progress.get();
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
            &[]
        } else {
            &tasks[..]
        };
        self.report_stalls(working, &logs, topics_exist).await;
        let (events, oldest) = match self.context.sink.versions {
            Versions::Delta => self.count_waiting_events().await?,
            Versions::None | Versions::Snapshot => (0, Duration::ZERO),
        };
        Ok(Backlog {
            records,
            events,
            oldest,
        })
    }

    async fn report_stalls(
        &mut self,
        tasks: &[TaskReport],
        logs: &BTreeMap<TopicPartition, PartitionLog>,
        topics_exist: bool,
    ) {
        self.clocks.observe(tasks, logs);
        // This only refines the reported cause, so a failure is ignored.
        let unstable = self.behind_open_transactions().await.unwrap_or_default();
        let stalls = tasks.iter().flat_map(|task| {
            unjoined_stall(task, topics_exist)
                .into_iter()
                .chain(self.clocks.stalls(task, &unstable))
        });
        self.context.telemetry.stalls(stalls.collect());
    }

    /// The stalled partitions that are applied up to their last stable offset.
    async fn behind_open_transactions(&mut self) -> Result<BTreeSet<TopicPartition>, Failure> {
        let (stalled, offset_client) = (self.clocks.stalled(), self.stable_offset_client.take());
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
        let db = match self.db.take().filter(|db| !db.session().is_closed()) {
            Some(db) => db,
            None => Transactional::connect(&sink.database, "upkeep").await?,
        };
        let row = db.transact(db.session().row(ATTEMPT, &count)).await?;
        self.db = Some(db);
        let text = |index| row.get(index).unwrap_or_default();
        Ok((
            number(ATTEMPT, text(0))?,
            Duration::from_secs(number(ATTEMPT, text(1))?),
        ))
    }
}
