//! Measures a sink's lag and stalls beside its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::topic_partition_list::Offset;
use tracing::debug;

use super::Context;
use super::position::{Log, Place};
use super::progress::{Progress, StallClocks, TaskReport, unjoined};
use super::survey::{Survey, blocking};
use crate::config::Versions;
use crate::error::Failure;
use crate::observability::Backlog;
use crate::postgres::{Transactional, literal, number};

/// Between two measurements.
const INTERVAL: Duration = Duration::from_secs(2);

/// See [`Upkeep::run`].
pub(super) struct Upkeep {
    context: Context,
    tasks: Vec<Progress>,
    clocks: StallClocks,
    /// Sees last stable offsets; exists only while a partition is stalled.
    isolated: Option<Survey>,
    db: Option<Transactional>,
}

impl Upkeep {
    pub(super) fn new(context: Context, tasks: Vec<Progress>) -> Self {
        Self {
            context,
            tasks,
            clocks: StallClocks::default(),
            isolated: None,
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
        let places: Vec<Place> = tasks
            .iter()
            .flat_map(|task| task.partitions.keys().cloned())
            .collect();
        let (survey, sink) = (self.context.survey.clone(), Arc::clone(&self.context.sink));
        let (topics_exist, logs) = blocking(move || {
            survey.with(&sink, |survey| {
                let exist = !places.is_empty() || !survey.partitions(&sink)?.is_empty();
                Ok((exist, survey.logs(places)?))
            })
        })
        .await?;
        let mut records = BTreeMap::new();
        for (task, progress) in tasks.iter().zip(&self.tasks) {
            let mut progress = progress.get();
            for (place, partition) in &task.partitions {
                let log = logs.get(place);
                if let Some(log) = log {
                    *records.entry(place.0.clone()).or_default() += partition.lag(log);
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
            Versions::Delta => self.waiting().await?,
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
        logs: &BTreeMap<Place, Log>,
        topics_exist: bool,
    ) {
        self.clocks.observe(tasks, logs);
        // It only refines the cause.
        let unstable = self.behind_open_transactions().await.unwrap_or_default();
        let stalls = tasks.iter().flat_map(|task| {
            unjoined(task, topics_exist)
                .into_iter()
                .chain(self.clocks.stalls(task, &unstable))
        });
        self.context.telemetry.stalls(stalls.collect());
    }

    /// The stalled partitions that are applied up to their last stable offset.
    async fn behind_open_transactions(&mut self) -> Result<BTreeSet<Place>, Failure> {
        let (stalled, survey) = (self.clocks.stalled(), self.isolated.take());
        if stalled.is_empty() {
            return Ok(BTreeSet::new());
        }
        let survey = survey.map_or_else(|| Survey::with_isolation(&self.context.sink), Ok)?;
        let places: Vec<Place> = stalled.keys().cloned().collect();
        let (mut stable, survey) =
            blocking(move || Ok((survey.offsets(&places, Offset::End)?, survey))).await?;
        self.isolated = Some(survey);
        stable.retain(|place, end| stalled.get(place) >= Some(end));
        Ok(stable.into_keys().collect())
    }

    /// How many events wait for an earlier version, and the age of the oldest.
    async fn waiting(&mut self) -> Result<(u64, Duration), Failure> {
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
