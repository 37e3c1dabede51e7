//! Publishes the states of the cluster's connectors to the status topic.
//!
//! Several workers share the topic, and each knows only its own part. The worker that holds a connector's
//! slot corrects any other record. Other workers publish a state once, and overwrite another worker's
//! claim only after that worker has had time to stop.
//!
//! A sink runs on every worker, and a killed worker cannot withdraw its record. The survivors therefore
//! publish under their own ids after each rebalance, and a local failure outranks another worker's RUNNING.
//!
//! Errors are reported on the Connect task, where tools look for them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval, timeout};

use super::states::{PublishedStatus, StatusRecord, status_record, used_topic_record};
use super::{Cluster, GROUP_CHECK_INTERVAL, Verdict};
use crate::common::error::Class;
use crate::common::log::{LogCode, warn};
use crate::common::record::wall_clock_ms;
use crate::common::state::{ConnectorState, Target, TaskState};
use crate::kafka::Record;
use crate::observability::SlotRole;
use crate::worker::fleet::{Fleet, RunState};

/// How often the local connector states are compared with the status topic.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);
/// The time allowed for another worker's writes to the config or status topic to arrive, before
/// this worker corrects the topic.
const WRITE_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long a shutdown waits for Kafka to acknowledge this worker's `UNASSIGNED` records.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of one connector in this worker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct LocalStatus {
    /// The connector's state, or `None` if the connector has been deleted.
    connector: Option<ConnectorState>,
    /// The state and error of the connector's task, if it has a task.
    task: Option<TaskState>,
    /// Whether this worker holds the connector's replication slot, which makes its status
    /// authoritative.
    holds_slot: bool,
    /// How often this worker was assigned work for a sink or reconciliation. `None` for a source,
    /// which is active on only one worker.
    assignments: Option<u64>,
}

/// A connector's state in this worker, when that state began, and whether it has been written to
/// the status topic.
struct Publication {
    status: LocalStatus,
    since: Instant,
    is_written: bool,
}

/// The records that one pass of the status publisher has to write.
#[derive(Default)]
struct Updates {
    /// The names of the connectors whose states count as published once the write succeeds.
    connectors: Vec<String>,
    /// The records to write to the status topic.
    states: Vec<Record>,
    /// The missing task and commit records to write to the config topic.
    tasks: Vec<Record>,
}

/// Publishes the states of this worker's connectors to the status topic.
pub(super) struct StatusPublisher {
    cluster: Cluster,
    fleet: Fleet,
    worker_id: String,
    /// How long a worker without the connector's slot waits before it overwrites another worker's
    /// claim in the status topic.
    claim_grace_period: Duration,
    publications: BTreeMap<String, Publication>,
    /// The Java Connect workers that were in the cluster's group at the last successful check.
    workers: Vec<String>,
    last_group_check: Option<Instant>,
    /// Whether a Kafka failure has been logged since the last successful write, so that a lasting
    /// failure is logged once.
    has_logged_failure: bool,
}

impl StatusPublisher {
    pub(super) fn new(cluster: Cluster, fleet: Fleet, worker_id: String, stop: Duration) -> Self {
        Self {
            cluster,
            fleet,
            worker_id,
            claim_grace_period: stop + WRITE_GRACE_PERIOD,
            publications: BTreeMap::new(),
            workers: Vec::new(),
            last_group_check: None,
            has_logged_failure: false,
        }
    }

    /// Publishes state changes until the future is dropped. Publishes nothing while Java Connect
    /// workers are in the group.
    pub(super) async fn run(&mut self) {
        let mut ticks = interval(PUBLISH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if self
                .last_group_check
                .is_none_or(|at| at.elapsed() > GROUP_CHECK_INTERVAL)
            {
                self.look_for_workers().await;
            }
            if !self.workers.is_empty() {
                // Connect workers own the topic, and may overwrite what was published.
                self.publications.clear();
                continue;
            }
            let Updates {
                connectors,
                states,
                tasks,
            } = self.updates();
            if states.is_empty() && tasks.is_empty() {
                continue;
            }
            match self.cluster.publish(&states, &tasks).await {
                Ok(()) => {
                    self.has_logged_failure = false;
                    for name in connectors {
                        if let Some(publication) = self.publications.get_mut(&name) {
                            publication.is_written = true;
                        }
                    }
                }
                Err(failure) if !std::mem::replace(&mut self.has_logged_failure, true) => {
                    warn!(
                        failure.code(),
                        "{failure}; running connectors are not affected"
                    );
                }
                Err(_) => {}
            }
        }
    }

    /// Compares the local connector states with the cluster's topics, and returns the records that
    /// are due.
    fn updates(&mut self) -> Updates {
        let mut updates = Updates::default();
        for name in self.cluster.all_names() {
            let Some(status) = self.status(&name) else {
                self.publications.remove(&name);
                continue;
            };
            let known = self.cluster.known(&name).unwrap_or_default();
            let previous = self.publications.get(&name);
            if previous.is_none_or(|previous| previous.status != status) {
                let publication = Publication {
                    status,
                    since: Instant::now(),
                    is_written: false,
                };
                self.publications.insert(name.clone(), publication);
            }
            let publication = &self.publications[&name];
            if publication.is_due(&known, &self.worker_id, self.claim_grace_period) {
                updates
                    .states
                    .extend(publication.status.records(&name, &known, &self.worker_id));
                updates.connectors.push(name.clone());
            }
            if publication.status.holds_slot {
                let used = self.fleet.observability().topics(&name).into_iter();
                let new = used.filter(|topic| !known.topics.contains(topic));
                updates.states.extend(
                    new.map(|topic| used_topic_record(&name, &topic, Some(wall_clock_ms()))),
                );
                if publication.since.elapsed() > WRITE_GRACE_PERIOD {
                    updates.tasks.extend(self.cluster.missing_tasks(&name));
                }
            }
        }
        updates
    }

    /// Returns a connector's state in this worker, or `None` if there is nothing to publish because
    /// the connector is unsupported, or has yet to start or stop.
    fn status(&self, name: &str) -> Option<LocalStatus> {
        // Read first, so that a start that fails in between is not published as running.
        let is_starting = self.cluster.is_starting(name, &self.fleet);
        let state = self.fleet.state(name);
        let Some(target) = self.cluster.target(name) else {
            // A deleted connector keeps its status until it has stopped here.
            return state.is_none().then(LocalStatus::default);
        };
        let connector = ConnectorState::from(target);
        let mut status = LocalStatus {
            connector: Some(connector),
            assignments: self
                .cluster
                .is_shared(name)
                .then(|| self.fleet.observability().assignments(name)),
            ..LocalStatus::default()
        };
        match (self.cluster.verdict(name)?, state) {
            (Verdict::Left(_), _) => return None,
            (Verdict::Invalid(problems), _) => {
                status.task = Some((ConnectorState::Failed, Some(problems)))
            }
            // The connector has not reached its target state yet.
            (Verdict::Taken, Some(_)) if target == Target::Stopped => return None,
            (Verdict::Taken, None) if target == Target::Running => return None,
            (Verdict::Taken, None) => {}
            (Verdict::Taken, Some(RunState::Failed { error, .. })) => {
                status.task = Some((ConnectorState::Failed, Some(error)));
            }
            (Verdict::Taken, Some(_)) if target == Target::Running && is_starting => {
                status.task = Some((ConnectorState::Unassigned, None));
            }
            (Verdict::Taken, Some(_)) => {
                let role = self.fleet.observability().role(name);
                // A standby is not authoritative. It still reports a task, because the slot's
                // holder may not publish any status.
                status.holds_slot = role == Some(SlotRole::Active) && target == Target::Running;
                status.task = Some((connector, None));
            }
        }
        Some(status)
    }

    /// Refreshes the list of Java Connect workers in the group. If there is none, marks the
    /// unsupported connectors that are still claimed as `UNASSIGNED`.
    async fn look_for_workers(&mut self) {
        self.last_group_check = Some(Instant::now());
        // Read the claims before the group: a live worker joins the group before it makes a claim.
        let claims = self.unassigned_records(|name, _| {
            matches!(self.cluster.verdict(name), Some(Verdict::Left(_)))
        });
        let workers = match self.cluster.workers().await {
            Ok(workers) => workers,
            // Keep the previous list of workers if the group cannot be described.
            Err(failure) => {
                if failure.class() != Class::Retriable
                    && !std::mem::replace(&mut self.has_logged_failure, true)
                {
                    warn!(
                        failure.code(),
                        "{failure}; if Connect workers are running, their connector \
                        states may be overwritten"
                    );
                }
                return;
            }
        };
        if workers.is_empty() && !self.workers.is_empty() {
            tracing::info!("the cluster's Connect workers have left it");
        } else if !workers.is_empty() && self.workers.is_empty() {
            warn!(
                LogCode::ConnectWorkersPresent,
                "Connect workers run in this cluster ({}): walpost takes over their connectors when \
                 they stop",
                workers.join(", ")
            );
        }
        self.workers = workers;
        if self.workers.is_empty() && !claims.is_empty() {
            // A killed worker cannot release its claims. If this write fails, the next check
            // repeats it.
            let _ = self.cluster.write_statuses(&claims).await;
        }
    }

    /// Builds an `UNASSIGNED` record for each claimed connector and task that `selects` accepts,
    /// given the connector's name and the claim.
    fn unassigned_records(&self, selects: impl Fn(&str, &StatusRecord) -> bool) -> Vec<Record> {
        let mut records = Vec::new();
        for name in self.cluster.all_names() {
            let known = self.cluster.known(&name).unwrap_or_default();
            let claimed = |record: &&StatusRecord| record.is_claim() && selects(&name, record);
            let unassigned = |record: &StatusRecord| StatusRecord {
                state: ConnectorState::Unassigned.name(),
                trace: None,
                ..record.clone()
            };
            if let Some(record) = known.connector.as_ref().filter(claimed) {
                records.push(status_record(&name, None, Some(&unassigned(record))));
            }
            for (task, record) in known.tasks.iter().filter(|(_, record)| claimed(record)) {
                records.push(status_record(&name, Some(*task), Some(&unassigned(record))));
            }
        }
        records
    }

    /// Marks the connectors and tasks that this worker has claimed as `UNASSIGNED`, at shutdown.
    pub(super) async fn release_all(&self) {
        let records = self.unassigned_records(|_, record| record.worker_id == self.worker_id);
        if !records.is_empty()
            && !matches!(
                timeout(RELEASE_TIMEOUT, self.cluster.write_statuses(&records)).await,
                Ok(Ok(()))
            )
        {
            tracing::info!(
                "could not mark the connectors UNASSIGNED in the status topic before shutdown"
            );
        }
    }
}

impl Publication {
    /// Whether this worker should write its local state now, given the `known` contents of the
    /// status topic. A worker without the slot contradicts another worker's claim only after
    /// `claim_grace_period`.
    fn is_due(
        &self,
        known: &PublishedStatus,
        worker_id: &str,
        claim_grace_period: Duration,
    ) -> bool {
        let records = || known.connector.iter().chain(known.tasks.values());
        let is_claimed = records().any(|record| record.is_claim() && record.worker_id != worker_id);
        if self.status.is_published(known, worker_id) {
            return is_claimed && !self.is_written && self.status.assignments > Some(0);
        }
        // A recreated connector has no record, whatever was published for its predecessor.
        if self.status.holds_slot || known.connector.is_none() {
            return true;
        }
        let is_released =
            records().any(|record| record.parsed_state() == ConnectorState::Unassigned);
        let hides_failure = matches!(self.status.task, Some((ConnectorState::Failed, _)))
            && known.tasks.values().any(StatusRecord::is_claim);
        let repeats = self.status.assignments.is_some() && (is_released || hides_failure);
        (!self.is_written || repeats) && (!is_claimed || self.since.elapsed() > claim_grace_period)
    }
}

impl LocalStatus {
    /// Whether the status topic's contents, `known`, already match this local state. If this worker
    /// holds the slot, the records must also carry its `worker_id`.
    fn is_published(&self, known: &PublishedStatus, worker_id: &str) -> bool {
        let is = |record: &StatusRecord, state: ConnectorState, trace: &Option<String>| {
            record.parsed_state() == state
                && record.trace == *trace
                && (!self.holds_slot || record.worker_id == worker_id)
        };
        let connector = match (&known.connector, self.connector) {
            (Some(record), Some(state)) => is(record, state, &None),
            (record, state) => record.is_none() && state.is_none(),
        };
        let task = match (known.tasks.get(&0), &self.task) {
            (Some(record), Some((state, trace))) => is(record, *state, trace),
            (record, task) => record.is_none() && task.is_none(),
        };
        let is_gone = self.connector.is_none();
        connector && task && !(is_gone && !(known.tasks.is_empty() && known.topics.is_empty()))
    }

    fn records(&self, name: &str, known: &PublishedStatus, worker_id: &str) -> Vec<Record> {
        let record = |state: ConnectorState, trace: &Option<String>| StatusRecord {
            state: state.name(),
            trace: trace.clone(),
            worker_id: worker_id.to_owned(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        };
        let connector = self.connector.map(|state| record(state, &None));
        let task = self
            .task
            .as_ref()
            .map(|(state, trace)| record(*state, trace));
        let mut records = vec![status_record(name, None, connector.as_ref())];
        match task {
            Some(task) => records.push(status_record(name, Some(0), Some(&task))),
            None => records.extend(known.task_tombstones(name)),
        }
        if self.connector.is_none() {
            records.extend(known.topic_tombstones(name));
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(state: &str, worker_id: &str) -> PublishedStatus {
        let record = StatusRecord {
            state: state.to_owned(),
            trace: None,
            worker_id: worker_id.to_owned(),
            version: None,
        };
        PublishedStatus {
            connector: Some(record.clone()),
            tasks: BTreeMap::from([(0, record)]),
            ..PublishedStatus::default()
        }
    }

    #[test]
    fn whoever_has_the_slot_has_the_last_word_and_others_wait_for_its_end() {
        let running = |holds_slot| Publication {
            status: LocalStatus {
                connector: Some(ConnectorState::Running),
                task: Some((ConnectorState::Running, None)),
                holds_slot,
                assignments: None,
            },
            since: Instant::now(),
            is_written: false,
        };
        let failed = |is_written| Publication {
            status: LocalStatus {
                task: Some((ConnectorState::Failed, Some("no table".to_owned()))),
                ..running(false).status
            },
            is_written,
            ..running(false)
        };
        let long = Duration::from_secs(60);
        for (publication, state, by, claim_grace_period, due) in [
            (running(true), "RUNNING", "we", long, false),
            (running(true), "RUNNING", "they", long, true),
            (running(true), "UNASSIGNED", "they", long, true),
            (running(false), "RUNNING", "they", long, false),
            (running(false), "UNASSIGNED", "they", long, true),
            (failed(false), "RUNNING", "they", long, false),
            (failed(false), "RUNNING", "they", Duration::ZERO, true),
            (failed(false), "RUNNING", "we", long, true),
            (failed(true), "RUNNING", "they", Duration::ZERO, false),
        ] {
            let status = &publication.status;
            let is_due = publication.is_due(&known(state, by), "we", claim_grace_period);
            assert_eq!(is_due, due, "{status:?} over {state} by {by}");
        }
        let gone = LocalStatus::default();
        assert!(gone.is_published(&PublishedStatus::default(), "we"));
        assert!(!gone.is_published(&known("STOPPED", "they"), "we"));
        assert_eq!(gone.records("c", &known("STOPPED", "they"), "we").len(), 2);
    }

    #[test]
    fn a_shared_connector_is_claimed_once_per_assignment_and_a_failure_stays_visible() {
        use ConnectorState::{Failed, Running};
        for (local, assignments, is_written, record, due) in [
            (Running, 0, false, "RUNNING", false),
            (Running, 1, false, "RUNNING", true),
            (Running, 1, true, "RUNNING", false),
            (Running, 1, true, "UNASSIGNED", true),
            (Running, 1, true, "FAILED", false),
            (Failed, 1, true, "RUNNING", true),
            (Failed, 1, true, "FAILED", false),
        ] {
            let publication = Publication {
                status: LocalStatus {
                    connector: Some(Running),
                    task: Some((local, None)),
                    holds_slot: false,
                    assignments: Some(assignments),
                },
                since: Instant::now() - WRITE_GRACE_PERIOD,
                is_written,
            };
            let is_due = publication.is_due(&known(record, "they"), "we", Duration::ZERO);
            assert_eq!(
                is_due, due,
                "{local:?}, {assignments}, {is_written} over {record}"
            );
        }
    }
}
