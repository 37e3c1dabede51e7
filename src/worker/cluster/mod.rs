//! Runs the connectors of a Kafka Connect cluster in place of its Java workers, using Connect's own
//! config and status topics.
//!
//! This module decides which connectors walpost supports, and keeps the fleet in line with the
//! config topic. It does not assign connectors to processes: every process starts every connector,
//! and the replication slot admits only one process per source.
//!
//! There is no leader or group protocol. To spread load, a process that already holds slots waits briefly
//! before taking another. Running connectors never move, because the interruption costs more than uneven load.

mod claimants;
mod config_loss;
mod configs;
mod controller;
mod states;
mod status_publisher;
pub(crate) mod survey;
mod taken;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub(crate) use crate::common::state::Target;
pub(crate) use config_loss::CONFIG_LOSS_REMEDY;
pub(crate) use configs::{Configs, Entry, task};
pub(crate) use states::{PublishedStatus, States, StatusRecord};
pub(crate) use taken::refusal;

use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::config::{Config, OffsetStorage, Properties};
use crate::kafka::{CompactedTopic, Inspector, Record, SharedCredentials, StorageKind};
use crate::outbound::credentials::{CredentialSource, Credentials};
use crate::worker::fleet::Fleet;
use claimants::Claimants;
use controller::ConnectorController;
use states::status_record;
use status_publisher::StatusPublisher;

/// The delay between attempts to open the cluster's topics.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(1);

const CONFIGS: StorageKind = StorageKind {
    what: "config topic",
    content: "connectors",
    stem: "config",
};
const STATES: StorageKind = StorageKind {
    what: "status topic",
    content: "states",
    stem: "status",
};
const OFFSETS: StorageKind = StorageKind {
    what: "offsets topic",
    content: "offsets",
    stem: "offset",
};

/// How often the cluster's group is checked for Java Connect workers.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A handle for reading and writing the config and status topics of a Connect cluster. Cheap to
/// clone.
#[derive(Clone)]
pub(crate) struct Cluster(Arc<Shared>);

/// The topics and the Kafka client that all clones of a [`Cluster`] share.
pub(crate) struct Shared {
    configs: CompactedTopic<Configs>,
    states: CompactedTopic<States>,
    /// The decision on each connector, with the log code of the cause if it is invalid.
    verdicts: Mutex<BTreeMap<String, (Verdict, Option<LogCode>)>>,
    /// The configuration of each connector that the controller has last applied to the fleet.
    applied: Mutex<BTreeMap<String, Properties>>,
    claimants: Mutex<Claimants>,
    is_config_lost: AtomicBool,
    admin: Inspector,
    /// The worker's `group.id`, which names the group that Java Connect workers join.
    group: String,
}

/// This process's decision on whether it can run a connector of the config topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This process is responsible for the connector, and follows its target state.
    Taken,
    /// The connector cannot start because its configuration is invalid or cannot be resolved. The
    /// text lists the problems.
    Invalid(String),
    /// walpost leaves the connector to Java workers. The text gives the reason.
    Left(String),
}

/// Runs the connectors of the Connect cluster that `config` names on `fleet`, until `stop` is
/// cancelled. Calls `opened` once the config and status topics have been read.
///
/// # Errors
/// The cluster's topics are unusable because of an error that is not retriable.
pub(crate) async fn serve(
    config: Config,
    fleet: Fleet,
    worker_id: String,
    opened: impl FnOnce(Cluster),
    stop: CancellationToken,
) -> Result<(), Failure> {
    let cluster = tokio::select! {
        opened = Cluster::open(&config) => opened?,
        () = stop.cancelled() => return Ok(()),
    };
    fleet.observability().serves_cluster();
    opened(cluster.clone());
    let patience = config.worker.shutdown_timeout;
    let controller = ConnectorController::new(config.definition, cluster.clone(), fleet.clone());
    let mut status_publisher =
        StatusPublisher::new(cluster.clone(), fleet.clone(), worker_id, patience);
    tokio::select! {
        () = controller.run() => {
            return Err(Failure::internal("the thread that follows the cluster's topic has ended"));
        }
        () = status_publisher.run() => {}
        () = cluster.watch_config_topic() => {}
        () = stop.cancelled() => {}
    }
    // A connector's failure is reported in its status, and does not affect the exit code.
    fleet.finished().await;
    status_publisher.release_all().await;
    Ok(())
}

/// Returns a source of the worker's Kafka credentials that picks up rotated secrets.
fn kafka_credentials(config: &Config) -> SharedCredentials {
    let initial = Credentials::of_worker(&config.worker);
    CredentialSource::new(config.definition.clone(), initial)
}

impl Cluster {
    /// Opens the cluster's topics and creates those that are missing. Retries transient errors
    /// indefinitely.
    async fn open(config: &Config) -> Result<Self, Failure> {
        let mut told = None;
        loop {
            match Self::try_open(config).await {
                Err(failure) if failure.class() == Class::Retriable => {
                    let text = failure.to_string();
                    if told.as_ref() != Some(&text) {
                        warn!(failure.code(), "{text}; retrying");
                        told = Some(text);
                    }
                    sleep(OPEN_RETRY_DELAY).await;
                }
                opened => return opened,
            }
        }
    }

    async fn try_open(config: &Config) -> Result<Self, Failure> {
        let worker = &config.worker;
        let topics = worker.cluster.as_ref();
        let topics = topics.ok_or_else(|| Failure::internal("no cluster is configured"))?;
        let admin = Inspector::open(&worker.client)?;
        CONFIGS.ensure(&admin, &topics.configs).await?;
        let partitions = admin
            .partition_count(&topics.configs.name, Duration::ZERO)
            .await?;
        if partitions.is_some_and(|partitions| partitions != 1) {
            return Err(Failure::config(format!(
                "{} {:?} has several partitions, so changes are unordered; set config.storage.topic to a \
                 topic with a single partition, as Connect requires",
                CONFIGS.what, topics.configs.name
            ))
            .coded(LogCode::TopicMisconfigured));
        }
        STATES.ensure(&admin, &topics.states).await?;
        if let OffsetStorage::Topic(topic) = &worker.offsets {
            OFFSETS.ensure(&admin, topic).await?;
        }
        let access = kafka_credentials(config);
        let (configs, states) = tokio::try_join!(
            CompactedTopic::open(&access, CONFIGS.what, &topics.configs.name),
            CompactedTopic::open(&access, STATES.what, &topics.states.name),
        )?;
        Ok(Self(Arc::new(Shared {
            configs,
            states,
            verdicts: Mutex::default(),
            applied: Mutex::default(),
            claimants: Mutex::new(Claimants::since(Instant::now())),
            is_config_lost: AtomicBool::new(false),
            admin,
            group: worker.group_id.clone(),
        })))
    }

    /// The names of the connectors in the config topic.
    pub(crate) fn names(&self) -> Vec<String> {
        let configs = self.0.configs.borrow();
        configs.iter().map(|(name, _)| name.to_owned()).collect()
    }

    /// The names of the connectors in the config topic, and of deleted connectors that still have
    /// status records.
    fn all_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::from_iter(self.names());
        names.extend(self.0.states.borrow().names().map(str::to_owned));
        names
    }

    /// Returns a connector's configuration, target state and tasks from the config topic.
    pub(crate) fn entry(&self, name: &str) -> Option<Entry> {
        self.0.configs.borrow().get(name).cloned()
    }

    /// Returns the state that the config topic requests for a connector.
    fn target(&self, name: &str) -> Option<Target> {
        self.0.configs.borrow().get(name).map(|entry| entry.target)
    }

    fn is_shared(&self, name: &str) -> bool {
        let configs = self.0.configs.borrow();
        configs
            .get(name)
            .is_some_and(|entry| taken::is_shared(&entry.properties))
    }

    /// Whether this process has yet to see a consistent slot for the current configuration of source
    /// `name`.
    pub(crate) fn is_starting(&self, name: &str, fleet: &Fleet) -> bool {
        let Some(entry) = self.entry(name) else {
            return false;
        };
        let is_applied = self.0.applied.lock().get(name) == Some(&entry.properties);
        !self.is_shared(name) && (!is_applied || fleet.is_starting(name))
    }

    /// Returns the states and used topics that workers have published for a connector in the status
    /// topic.
    pub(crate) fn known(&self, name: &str) -> Option<PublishedStatus> {
        self.0.states.borrow().get(name).cloned()
    }

    /// The ids of the workers that may have partitions of sink `name`.
    pub(crate) fn sink_workers(&self, name: &str) -> Vec<String> {
        let claims = self.known(name).unwrap_or_default().claims;
        self.0.claimants.lock().current(&claims)
    }

    /// Records whether `worker` has returned its status, so that one that has ended is no longer asked.
    pub(crate) fn record_status_request(&self, worker: &str, has_status: bool) {
        let mut claimants = self.0.claimants.lock();
        claimants.record_request(worker, has_status, Instant::now());
    }

    /// Returns whether this process can run a connector, or `None` until the configuration has been
    /// evaluated.
    pub(crate) fn verdict(&self, name: &str) -> Option<Verdict> {
        self.0
            .verdicts
            .lock()
            .get(name)
            .map(|(verdict, _)| verdict.clone())
    }

    /// The log code of the cause for which this process cannot start a connector.
    pub(crate) fn rejection_code(&self, name: &str) -> Option<LogCode> {
        self.0.verdicts.lock().get(name).and_then(|(_, code)| *code)
    }

    /// Creates a connector or replaces its configuration, and waits until the records have been
    /// read back. `initial` is the target state of a new connector.
    ///
    /// # Errors
    /// The records cannot be written to the config topic, or are not read back in time.
    pub(crate) async fn configure(
        &self,
        name: &str,
        properties: &Properties,
        initial: Option<Target>,
    ) -> Result<(), Failure> {
        let records = self.0.configs.borrow().configure(name, properties, initial);
        self.write_configs(&records).await
    }

    /// Resumes, pauses or stops a connector by writing its target state to the config topic.
    pub(crate) async fn aim(&self, name: &str, target: Target) -> Result<(), Failure> {
        let records = if self.has_tasks_here(name) {
            self.0.configs.borrow().aim(name, target)
        } else {
            Configs::aim_without_tasks(name, target)
        };
        self.write_configs(&records).await
    }

    /// Restarts a connector on the workers that run it, by writing a request to the config topic.
    pub(crate) async fn restart(&self, name: &str, only_failed: bool) -> Result<(), Failure> {
        self.write_configs(&Configs::restart(name, only_failed))
            .await
    }

    /// Sets a logger's level on every worker of the cluster.
    pub(crate) async fn log_at(&self, logger: &str, level: &str) -> Result<(), Failure> {
        self.write_configs(&Configs::log_at(logger, level)).await
    }

    /// Deletes a connector from the config topic. Its stored offsets are retained.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.write_configs(&Configs::delete(name)).await
    }

    /// Deletes the status records that list a connector's topics. A topic that is still in use is
    /// listed again.
    pub(crate) async fn forget_topics(&self, name: &str) -> Result<(), Failure> {
        let known = self.known(name).unwrap_or_default();
        self.write_statuses(&known.topic_tombstones(name)).await
    }

    /// Deletes all status records of connector `name`, so that a new connector with that name does
    /// not inherit them.
    pub(crate) async fn forget(&self, name: &str) -> Result<(), Failure> {
        let known = self.known(name).unwrap_or_default();
        let mut records = known.task_tombstones(name);
        if known.connector.is_some() {
            records.insert(0, status_record(name, None, None));
        }
        self.write_statuses(&records).await?;
        self.forget_topics(name).await
    }

    /// Whether walpost runs a connector, and so writes its task records. For a source without an
    /// Event Router, the properties may not show that, so the controller's decision also counts.
    fn has_tasks_here(&self, name: &str) -> bool {
        matches!(
            self.verdict(name),
            Some(Verdict::Taken | Verdict::Invalid(_))
        ) || self
            .entry(name)
            .is_some_and(|entry| entry.properties.is_supported())
    }

    /// Lists the Java Connect workers in the cluster's group.
    ///
    /// # Errors
    /// The brokers cannot describe the group.
    pub(crate) async fn workers(&self) -> Result<Vec<String>, Failure> {
        self.0.admin.group_members(&self.0.group, "connect").await
    }

    /// Returns the task and commit records that the config topic lacks for a running connector that
    /// walpost supports.
    fn missing_tasks(&self, name: &str) -> Vec<Record> {
        if self.has_tasks_here(name) {
            self.0.configs.borrow().missing_tasks(name)
        } else {
            Vec::new()
        }
    }

    async fn write_configs(&self, records: &[Record]) -> Result<(), Failure> {
        self.require_config_topic()?;
        self.0.configs.write(records).await
    }

    async fn write_statuses(&self, records: &[Record]) -> Result<(), Failure> {
        self.0.states.write(records).await
    }

    async fn publish(&self, states: &[Record], tasks: &[Record]) -> Result<(), Failure> {
        self.write_statuses(states).await?;
        self.0.configs.write(tasks).await
    }

    fn set_verdict(&self, name: &str, verdict: Option<(Verdict, Option<LogCode>)>) {
        match verdict {
            Some(verdict) => self.0.verdicts.lock().insert(name.to_owned(), verdict),
            None => self.0.verdicts.lock().remove(name),
        };
    }
}
