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

use super::states::{Known, StatusRecord, say, say_topic};
use super::{Cluster, GROUP_LOOK, Verdict};
use crate::common::error::Class;
use crate::common::log::{LogCode, warn};
use crate::common::record::wall_clock_ms;
use crate::common::state::{ConnectorState, Target, TaskState};
use crate::kafka::Record;
use crate::observability::Role;
use crate::worker::fleet::{Fleet, RunState};

/// How soon a change shows.
const TICK: Duration = Duration::from_millis(250);
/// How long another's claim outlives the end of whoever made it, beyond the time that a stop may take; and how
/// long the records of a change may be under way.
const SLACK: Duration = Duration::from_secs(2);
/// A stop does not wait longer for Kafka to hear of it.
const FAREWELL: Duration = Duration::from_secs(3);

/// The state of one connector in this worker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct LocalStatus {
    /// `None`: it is gone.
    connector: Option<ConnectorState>,
    /// State and trace of its task, if it has one.
    task: Option<TaskState>,
    /// It has its slot here, so nobody else can know better.
    holds_slot: bool,
    /// For a connector that runs on every worker: how often it was assigned work here.
    assignments: Option<u64>,
}

/// A local state, when it began, and whether it has been published.
struct Publication {
    status: LocalStatus,
    since: Instant,
    said: bool,
}

/// What there is to write.
#[derive(Default)]
struct Updates {
    /// Connectors whose states are among the following.
    said: Vec<String>,
    /// For the status topic.
    states: Vec<Record>,
    /// For the config topic.
    tasks: Vec<Record>,
}

/// Writes to the status topic.
pub(super) struct StatusPublisher {
    cluster: Cluster,
    fleet: Fleet,
    worker_id: String,
    /// How long the claim of another is left alone.
    patience: Duration,
    publications: BTreeMap<String, Publication>,
    /// Java's workers that were seen last, and when they were looked for.
    workers: Vec<String>,
    looked: Option<Instant>,
    /// A failure that was told, so that a lasting one is told once.
    told: bool,
}

impl StatusPublisher {
    pub(super) fn new(cluster: Cluster, fleet: Fleet, worker_id: String, stop: Duration) -> Self {
        Self {
            cluster,
            fleet,
            worker_id,
            patience: stop + SLACK,
            publications: BTreeMap::new(),
            workers: Vec::new(),
            looked: None,
            told: false,
        }
    }

    /// Never ends by itself.
    pub(super) async fn run(&mut self) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if self.looked.is_none_or(|at| at.elapsed() > GROUP_LOOK) {
                self.look_for_workers().await;
            }
            if !self.workers.is_empty() {
                // Connect workers own the topic, and may overwrite what was published.
                self.publications.clear();
                continue;
            }
            let Updates {
                said,
                states,
                tasks,
            } = self.updates();
            if states.is_empty() && tasks.is_empty() {
                continue;
            }
            match self.cluster.publish(&states, &tasks).await {
                Ok(()) => {
                    self.told = false;
                    for name in said {
                        if let Some(publication) = self.publications.get_mut(&name) {
                            publication.said = true;
                        }
                    }
                }
                Err(failure) if !std::mem::replace(&mut self.told, true) => {
                    warn!(
                        failure.code(),
                        "{failure}; running connectors are not affected"
                    );
                }
                Err(_) => {}
            }
        }
    }

    /// What was not said yet.
    fn updates(&mut self) -> Updates {
        let mut updates = Updates::default();
        for name in self.cluster.all_names() {
            let Some(status) = self.status(&name) else {
                self.publications.remove(&name);
                continue;
            };
            let known = self.cluster.known(&name).unwrap_or_default();
            let patience = self.patience;
            let id = self.worker_id.clone();
            let publication =
                self.publications
                    .entry(name.clone())
                    .or_insert_with(|| Publication {
                        status: status.clone(),
                        since: Instant::now(),
                        said: false,
                    });
            if publication.status != status {
                *publication = Publication {
                    status,
                    since: Instant::now(),
                    said: false,
                };
            }
            if publication.is_due(&known, &id, patience) {
                updates
                    .states
                    .extend(publication.status.records(&name, &known, &id));
                updates.said.push(name.clone());
            }
            if publication.status.holds_slot {
                let used = self.fleet.topics(&name).into_iter();
                let new = used.filter(|topic| !known.topics.contains(topic));
                updates
                    .states
                    .extend(new.map(|topic| say_topic(&name, &topic, Some(wall_clock_ms()))));
                if publication.since.elapsed() > SLACK {
                    updates.tasks.extend(self.cluster.missing_tasks(&name));
                }
            }
        }
        updates
    }

    /// What this process knows of the connector; `None` when it is for others to say.
    fn status(&self, name: &str) -> Option<LocalStatus> {
        let state = self.fleet.state(name);
        let Some(target) = self.cluster.target(name) else {
            // While it still stops here it is not gone.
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
            // It still has to stop, or to start.
            (Verdict::Taken, Some(_)) if target == Target::Stopped => return None,
            (Verdict::Taken, None) if target == Target::Running => return None,
            (Verdict::Taken, None) => {}
            (Verdict::Taken, Some(RunState::Failed { error, .. })) => {
                status.task = Some((ConnectorState::Failed, Some(error)));
            }
            (Verdict::Taken, Some(_)) => {
                let role = self.fleet.role(name);
                // Whoever waits knows no better than others, but the slot may be with somebody who says
                // nothing.
                status.holds_slot = role == Some(Role::Active) && target == Target::Running;
                status.task = Some((connector, None));
            }
        }
        Some(status)
    }

    /// While Java's workers are in the group they say what there is to say.
    async fn look_for_workers(&mut self) {
        self.looked = Some(Instant::now());
        // Claims that are older than the look: whoever makes one is in the group by then.
        let claims =
            self.released(|name, _| matches!(self.cluster.verdict(name), Some(Verdict::Left(_))));
        let workers = match self.cluster.workers().await {
            Ok(workers) => workers,
            // What passes by itself has changed nothing in the group.
            Err(failure) => {
                if failure.class() != Class::Retriable && !std::mem::replace(&mut self.told, true) {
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
            // Who was killed could not say it. If this fails, the next look finds the claims again.
            let _ = self.cluster.say(&claims).await;
        }
    }

    /// What says that nobody has the connectors and tasks any more whose claims are `of` these.
    fn released(&self, of: impl Fn(&str, &StatusRecord) -> bool) -> Vec<Record> {
        let mut records = Vec::new();
        for name in self.cluster.all_names() {
            let known = self.cluster.known(&name).unwrap_or_default();
            let claimed = |said: &&StatusRecord| said.is_claim() && of(&name, said);
            let unassigned = |said: &StatusRecord| StatusRecord {
                state: ConnectorState::Unassigned.name(),
                trace: None,
                ..said.clone()
            };
            if let Some(said) = known.connector.as_ref().filter(claimed) {
                records.push(say(&name, None, Some(&unassigned(said))));
            }
            for (task, said) in known.tasks.iter().filter(|(_, said)| claimed(said)) {
                records.push(say(&name, Some(*task), Some(&unassigned(said))));
            }
        }
        records
    }

    /// Gives back what only this process has claimed.
    pub(super) async fn release_all(&self) {
        let records = self.released(|_, said| said.worker_id == self.worker_id);
        if !records.is_empty()
            && !matches!(
                timeout(FAREWELL, self.cluster.say(&records)).await,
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
    /// Whether to say it, where `known` is what was said last.
    fn is_due(&self, known: &Known, worker_id: &str, patience: Duration) -> bool {
        let records = || known.connector.iter().chain(known.tasks.values());
        let is_claimed = records().any(|record| record.is_claim() && record.worker_id != worker_id);
        if self.status.is_published(known, worker_id) {
            return is_claimed && !self.said && self.status.assignments > Some(0);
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
        (!self.said || repeats) && (!is_claimed || self.since.elapsed() > patience)
    }
}

impl LocalStatus {
    /// Whether `known` says just that, and in the name of who has it.
    fn is_published(&self, known: &Known, worker_id: &str) -> bool {
        let is = |said: &StatusRecord, state: ConnectorState, trace: &Option<String>| {
            said.parsed_state() == state
                && said.trace == *trace
                && (!self.holds_slot || said.worker_id == worker_id)
        };
        let connector = match (&known.connector, self.connector) {
            (Some(said), Some(state)) => is(said, state, &None),
            (said, state) => said.is_none() && state.is_none(),
        };
        let task = match (known.tasks.get(&0), &self.task) {
            (Some(said), Some((state, trace))) => is(said, *state, trace),
            (said, task) => said.is_none() && task.is_none(),
        };
        let is_gone = self.connector.is_none();
        connector && task && !(is_gone && !(known.tasks.is_empty() && known.topics.is_empty()))
    }

    fn records(&self, name: &str, known: &Known, worker_id: &str) -> Vec<Record> {
        let said = |state: ConnectorState, trace: &Option<String>| StatusRecord {
            state: state.name(),
            trace: trace.clone(),
            worker_id: worker_id.to_owned(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        };
        let connector = self.connector.map(|state| said(state, &None));
        let task = self.task.as_ref().map(|(state, trace)| said(*state, trace));
        let mut records = vec![say(name, None, connector.as_ref())];
        match task {
            Some(task) => records.push(say(name, Some(0), Some(&task))),
            None => records.extend(known.tasks.keys().map(|task| say(name, Some(*task), None))),
        }
        if self.connector.is_none() {
            records.extend(
                known
                    .topics
                    .iter()
                    .map(|topic| say_topic(name, topic, None)),
            );
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(state: &str, worker_id: &str) -> Known {
        let said = StatusRecord {
            state: state.to_owned(),
            trace: None,
            worker_id: worker_id.to_owned(),
            version: None,
        };
        Known {
            connector: Some(said.clone()),
            tasks: BTreeMap::from([(0, said)]),
            topics: Vec::new(),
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
            said: false,
        };
        let failed = |said| Publication {
            status: LocalStatus {
                task: Some((ConnectorState::Failed, Some("no table".to_owned()))),
                ..running(false).status
            },
            said,
            ..running(false)
        };
        let long = Duration::from_secs(60);
        for (publication, state, by, patience, due) in [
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
            let is_due = publication.is_due(&known(state, by), "we", patience);
            assert_eq!(is_due, due, "{status:?} over {state} by {by}");
        }
        let gone = LocalStatus::default();
        assert!(gone.is_published(&Known::default(), "we"));
        assert!(!gone.is_published(&known("STOPPED", "they"), "we"));
        assert_eq!(gone.records("c", &known("STOPPED", "they"), "we").len(), 2);
    }

    #[test]
    fn a_shared_connector_is_claimed_once_per_assignment_and_a_failure_stays_visible() {
        use ConnectorState::{Failed, Running};
        for (local, assignments, said, record, due) in [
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
                since: Instant::now() - SLACK,
                said,
            };
            let is_due = publication.is_due(&known(record, "they"), "we", Duration::ZERO);
            assert_eq!(
                is_due, due,
                "{local:?}, {assignments}, {said} over {record}"
            );
        }
    }
}
