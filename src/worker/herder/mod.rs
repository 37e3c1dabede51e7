//! Connector management, which Kafka Connect calls the herder.
//!
//! The herder lists, configures and controls connectors, and reports their status in Connect's
//! terms. It contains no HTTP handling and no event processing.

mod answers;
mod brokers;
mod claim;
mod letters;
mod locate;
mod offsets;
mod old_keys;
mod repair;
mod slots;
mod snapshots;
mod table_wait;
mod topics;
mod validation;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Config, Definition, EditedFile, Endpoints, KafkaProperties, Properties};
use crate::kafka::Inspector;
use crate::observability::{
    MetricsFormat, Observability, OperatorAction, RunningAction, StatusLevel, render,
};
use crate::worker::cluster::{self, Cluster};
use crate::worker::edits::EditWatcher;
use crate::worker::fleet::{Assignment, Fleet, RunState};

pub(crate) use crate::admin::offsets::PartitionOffset;
pub(crate) use crate::common::state::{ConnectorState as State, Target};
pub(crate) use answers::{Info, Kind, Refusal, Status, TaskId};
pub(crate) use answers::{InstanceStatus, TaskStatus};
pub(crate) use brokers::KafkaOutage;
pub(crate) use letters::LetterAction;
pub(crate) use locate::EventSearchResult;
pub(crate) use old_keys::DeletedOldKeys;
pub(crate) use snapshots::receipt_message;

use brokers::BrokerProbe;
use offsets::run_on_thread;
use topics::ClusterTopics;

/// How long a management request waits for its operation. The timeout does not cancel the
/// operation.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// How long to wait for Kafka's cluster id. The timeout is short because some health checks request
/// `GET /`, which includes the id.
const CLUSTER_ID_TIMEOUT: Duration = Duration::from_millis(500);

/// The results of actions, as the recent activity shows them.
const UNTIL_RESUMED: &str = "it lasts until the connector is resumed or this process ends";
const STORED: &str = "the request is stored for all workers";

/// Manages a worker's connectors on behalf of the REST API and the web UI. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Herder {
    fleet: Fleet,
    /// The advertised host and port of this process, by which Connect identifies a worker.
    worker_id: Arc<str>,
    /// The worker's properties as the operator wrote them, with their placeholders.
    definition: Arc<Definition>,
    endpoints: Endpoints,
    /// The worker's Kafka client properties.
    client: Arc<KafkaProperties>,
    /// Whether to export metrics under Connect's and Debezium's names too
    /// (`metrics.compatibility`).
    familiar_metrics: bool,
    /// Kafka's cluster id, cached after the first successful lookup.
    cluster_id: Arc<OnceCell<String>>,
    brokers: BrokerProbe,
    searches: locate::Searches,
    deletions: old_keys::Deletions,
    edits: EditWatcher,
    store: ConfigStore,
}

/// Where the worker's connector configurations are stored.
#[derive(Clone)]
enum ConfigStore {
    /// The connectors come from files that were read at startup. The REST API cannot change their
    /// configuration.
    Files(Arc<[Assignment]>),
    /// The connectors come from the config topic of a Connect cluster.
    Topics(Arc<ClusterTopics>),
}

/// The options of Connect's restart request. If they select the connector or its task, walpost
/// restarts the whole connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Restart {
    /// Whether the restart selects the connector's tasks too (`includeTasks`).
    pub(crate) include_tasks: bool,
    /// Whether the restart selects only a connector or task that has failed (`onlyFailed`).
    pub(crate) only_failed: bool,
}

impl Herder {
    /// Creates the herder of a worker that uses connector files, and starts their connectors.
    ///
    /// # Errors
    /// Two connectors have the same name.
    pub(crate) fn for_files(
        fleet: Fleet,
        worker_id: &str,
        config: Config,
    ) -> Result<Self, Failure> {
        let assignments = Assignment::all(config.clone());
        for assignment in &assignments {
            fleet.insert(assignment.clone(), false)?;
        }
        let store = ConfigStore::Files(assignments.into());
        Ok(Self::new(fleet, worker_id, config, store))
    }

    /// Creates the herder of a distributed worker, which rejects requests for connectors until
    /// [`Herder::take_over`] is called.
    pub(crate) fn for_cluster(fleet: Fleet, worker_id: &str, config: Config) -> Self {
        let store = ConfigStore::Topics(Arc::default());
        Self::new(fleet, worker_id, config, store)
    }

    fn new(fleet: Fleet, worker_id: &str, config: Config, store: ConfigStore) -> Self {
        let id_in_cluster = matches!(store, ConfigStore::Topics(_)).then(|| worker_id.to_owned());
        Self {
            edits: EditWatcher::start(config.definition.clone(), id_in_cluster),
            fleet,
            worker_id: worker_id.into(),
            endpoints: Endpoints::of(&config.definition),
            definition: config.definition.into(),
            familiar_metrics: config.worker.familiar_metrics,
            client: config.worker.client.into(),
            cluster_id: Arc::default(),
            brokers: BrokerProbe::default(),
            searches: Arc::default(),
            deletions: Arc::default(),
            store,
        }
    }

    /// Gives the herder of a distributed worker the opened config and status topics, so that it can
    /// serve requests for connectors.
    pub(crate) fn take_over(&self, cluster: Cluster) {
        if let ConfigStore::Topics(topics) = &self.store {
            topics.open(cluster);
        }
    }

    /// Waits until the worker knows its connectors, which a distributed worker reads from Kafka.
    pub(crate) async fn wait_until_started(&self) {
        if let ConfigStore::Topics(topics) = &self.store {
            topics.wait_until_open().await;
        }
    }

    /// The log code for a connector that has failed here without reporting it, because it was never
    /// started or its thread has panicked.
    pub(crate) fn failure_code(&self, name: &str) -> Option<LogCode> {
        match self.fleet.state(name) {
            Some(RunState::Failed { class, .. }) => Some(class.code()),
            _ => self.opened_cluster()?.rejection_code(name),
        }
    }

    /// See [`Cluster::config_loss`].
    pub(crate) fn config_loss(&self) -> Option<String> {
        self.opened_cluster()?.config_loss()
    }

    /// The cluster of a distributed worker, once its topics have been read.
    pub(crate) fn opened_cluster(&self) -> Option<&Cluster> {
        match &self.store {
            ConfigStore::Files(_) => None,
            ConfigStore::Topics(topics) => topics.cluster().ok(),
        }
    }

    /// The files that no longer have the properties that this process has read.
    pub(crate) async fn edited_files(&self) -> Vec<EditedFile> {
        self.edits.edited_files().await
    }

    /// The registry to which this process's connectors report their status and metrics.
    pub(crate) fn observability(&self) -> &Observability {
        self.fleet.observability()
    }

    /// Lists `action` in the recent activity of connector `name`.
    fn begin_action(&self, name: &str, action: OperatorAction) -> RunningAction {
        self.observability().actions().begin(name, action)
    }

    /// All metrics of the process.
    pub(crate) fn metrics(
        &self,
        format: MetricsFormat,
        levels: &[StatusLevel],
    ) -> Result<String, fmt::Error> {
        let standings = self.familiar_metrics.then(|| {
            // Connector states are omitted until the cluster's topics have been read.
            let names = self.names().unwrap_or_default();
            let statuses = names.iter().filter_map(|name| self.status(name).ok());
            let standings = statuses.map(|status| status.seen_by(&self.worker_id));
            standings.collect::<Vec<_>>()
        });
        render(self.observability(), format, standings.as_deref(), levels)
    }

    /// Whether the connectors come from files, which are read only at startup.
    pub(crate) fn has_files(&self) -> bool {
        matches!(self.store, ConfigStore::Files(_))
    }

    /// Whether the process is about to exit because none of its connectors is left. A worker of a cluster stays.
    pub(crate) fn is_exiting(&self) -> bool {
        self.has_files() && self.fleet.is_finishing()
    }

    /// The advertised host and port of this process, by which Connect identifies a worker.
    pub(crate) fn worker_id(&self) -> &str {
        &self.worker_id
    }

    /// Returns Kafka's cluster id, or `None` if the id is not cached and no broker responds in
    /// time.
    pub(crate) async fn cluster_id(&self) -> Option<String> {
        let ask = || {
            let client = Arc::clone(&self.client);
            run_on_thread(async move {
                let admin = Inspector::open(&client)?;
                let id = admin.cluster_id(CLUSTER_ID_TIMEOUT);
                id.ok_or_else(|| {
                    Failure::retriable("fetch the cluster id: timed out")
                        .coded(LogCode::KafkaUnreachable)
                })
            })
        };
        let id = timeout(CLUSTER_ID_TIMEOUT, self.cluster_id.get_or_try_init(ask)).await;
        id.ok()?.ok().cloned()
    }

    /// The names of all connectors.
    ///
    /// # Errors
    /// The cluster's topics have not been read yet.
    pub(crate) fn names(&self) -> Result<Vec<String>, Refusal> {
        match &self.store {
            ConfigStore::Files(files) => {
                let names = files.iter().map(|one| one.connector.name().to_owned());
                Ok(names.collect())
            }
            ConfigStore::Topics(topics) => Ok(topics.cluster()?.names()),
        }
    }

    /// Returns a connector's task ids and its configuration, with placeholders unresolved.
    ///
    /// # Errors
    /// The connector does not exist, or the cluster's topics have not been read yet.
    pub(crate) fn info(&self, name: &str) -> Result<Info, Refusal> {
        let found = match &self.store {
            ConfigStore::Files(files) => find(files, name).map(|one| {
                let tasks = self.status(name).map_or(0, |status| status.tasks.len());
                Info::new(name, one.definition.connector(), tasks)
            }),
            ConfigStore::Topics(topics) => topics
                .entry(name)?
                .map(|entry| Info::new(name, entry.properties, entry.tasks.len())),
        };
        found.ok_or_else(|| Refusal::Unknown(format!("Connector {name} not found")))
    }

    /// Returns the configuration of each task of a connector.
    pub(crate) fn tasks(&self, name: &str) -> Result<Vec<Properties>, Refusal> {
        if let ConfigStore::Topics(topics) = &self.store
            && let Some(entry) = topics.entry(name)?
        {
            return Ok(entry.tasks);
        }
        let Info { config, tasks, .. } = self.info(name)?;
        Ok(vec![cluster::task(&config); tasks.len()])
    }

    /// Returns the states of a connector and its tasks. A distributed worker takes them from the
    /// status topic, and a connector without a record there is `UNASSIGNED`.
    pub(crate) fn status(&self, name: &str) -> Result<Status, Refusal> {
        self.status_or_new(name, State::Unassigned)
    }

    /// As [`Herder::status`], but a connector without a record in the status topic counts as starting.
    pub(crate) fn status_or_starting(&self, name: &str) -> Result<Status, Refusal> {
        self.status_or_new(name, State::Running)
    }

    /// `state_of_new` is the state of a connector for which no worker has published a status yet.
    fn status_or_new(&self, name: &str, state_of_new: State) -> Result<Status, Refusal> {
        // Read first, so that a start that fails in between is not reported as running.
        let is_starting = match &self.store {
            ConfigStore::Files(_) => self.fleet.is_starting(name),
            // The record may be that of a killed worker, or of the previous configuration.
            ConfigStore::Topics(topics) => topics.cluster()?.is_starting(name, &self.fleet),
        };
        let found = match &self.store {
            ConfigStore::Files(files) => find(files, name).and_then(|one| {
                let state = self.fleet.state(name)?;
                let kind = Kind::of(&one.definition.connector());
                Some(Status::of_local_connector(
                    name,
                    kind,
                    &state,
                    &self.worker_id,
                ))
            }),
            ConfigStore::Topics(topics) => topics.status(name, state_of_new, &self.worker_id)?,
        };
        let mut status = found
            .ok_or_else(|| Refusal::Unknown(format!("No status found for connector {name}")))?;
        if is_starting || self.has_outdated_claim(&status) {
            status.mark_starting();
        }
        Ok(status)
    }

    /// Whether `status` names this worker for a connector that has failed here or is not in the fleet.
    fn has_outdated_claim(&self, status: &Status) -> bool {
        let is_own = |task: &TaskStatus| task.standing.worker_id == *self.worker_id;
        let state = self.fleet.state(&status.name);
        status.tasks.iter().all(is_own) && matches!(state, None | Some(RunState::Failed { .. }))
    }

    /// Validates `config`, and creates a connector whose initial state is `target`.
    ///
    /// # Errors
    /// The connector already exists, the configuration is invalid or cannot be stored, or the
    /// worker uses connector files.
    pub(crate) async fn create(
        &self,
        mut config: Properties,
        target: Target,
    ) -> Result<Info, Refusal> {
        let topics = self.writable_store()?;
        self.admit(&mut config).await?;
        let created = topics.configure(self, config, Some(target)).await;
        created.map(|(info, _)| info)
    }

    /// Creates a connector or replaces its configuration. The returned flag is true if the
    /// connector was created.
    ///
    /// # Errors
    /// The configuration is invalid or cannot be stored, or the worker uses connector files.
    pub(crate) async fn configure(&self, mut config: Properties) -> Result<(Info, bool), Refusal> {
        let topics = self.writable_store()?;
        if let Some(stored) = topics.entry(config.name())? {
            config.unmask(&stored.properties);
        }
        self.admit(&mut config).await?;
        topics.configure(self, config, None).await
    }

    /// Changes individual properties of a connector. A value of `None` removes the property.
    ///
    /// # Errors
    /// The connector does not exist, the resulting configuration is invalid or cannot be stored, or
    /// the worker uses connector files.
    pub(crate) async fn patch(
        &self,
        name: &str,
        changes: BTreeMap<String, Option<String>>,
    ) -> Result<Info, Refusal> {
        let mut config = self.info(name)?.config;
        for (property, value) in changes {
            match value {
                Some(value) => config.0.insert(property, value),
                None => config.0.remove(&property),
            };
        }
        config.0.insert("name".to_owned(), name.to_owned());
        self.configure(config).await.map(|(info, _)| info)
    }

    /// Deletes a connector from the cluster, which stops it. Its stored offsets are retained.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Refusal> {
        self.info(name)?;
        let topics = self.writable_store()?;
        let definition = self.definition_of(name)?;
        let cluster = topics.cluster()?.clone();
        let name = name.to_owned();
        let observability = self.observability().clone();
        confirm_write(async move {
            let deleted = cluster.delete(&name).await;
            if deleted.is_ok() {
                observability.actions().forget(&name);
                slots::warn_if_slot_remains(definition);
            }
            deleted
        })
        .await
    }

    fn writable_store(&self) -> Result<&ClusterTopics, Refusal> {
        match &self.store {
            ConfigStore::Files(_) => Err(Refusal::of_files()),
            ConfigStore::Topics(topics) => Ok(topics),
        }
    }

    /// Resumes, pauses or stops a connector, according to `target`.
    pub(crate) async fn direct(&self, name: &str, target: Target) -> Result<(), Refusal> {
        self.info(name).map_err(|refusal| {
            refusal.with_not_found_message(format!("Unknown connector {name}"))
        })?;
        let (action, result) = match target {
            Target::Running => (
                OperatorAction::Resume,
                "the connector is no longer paused or stopped",
            ),
            Target::Paused => (OperatorAction::Pause, UNTIL_RESUMED),
            Target::Stopped => (OperatorAction::Stop, UNTIL_RESUMED),
        };
        let action = self.begin_action(name, action);
        let name = name.to_owned();
        match &self.store {
            ConfigStore::Files(_) => {
                let fleet = self.fleet.clone();
                let moved = async move { fleet.direct(&name, target).await };
                run_detached(reported(action, result, moved))
                    .await
                    .map(drop)
            }
            ConfigStore::Topics(topics) => {
                let cluster = topics.cluster()?.clone();
                let stored = async move { cluster.aim(&name, target).await };
                confirm_write(reported(action, STORED, stored)).await
            }
        }
    }

    /// Restarts a connector if `restart` selects it or one of its tasks. Returns the status with
    /// the selected connector and tasks marked `RESTARTING`.
    pub(crate) async fn restart(&self, name: &str, restart: Restart) -> Result<Status, Refusal> {
        let status = self.status(name);
        let mut status = status.map_err(|refusal| {
            refusal.with_not_found_message(format!("Unknown connector: {name}"))
        })?;
        if !status.mark_restarting(restart) {
            return Ok(status);
        }
        let action = self.begin_action(name, OperatorAction::Restart);
        let name = name.to_owned();
        match &self.store {
            ConfigStore::Files(_) => {
                let fleet = self.fleet.clone();
                let restarted = async move { fleet.restart(&name).await };
                run_detached(reported(action, "the previous run has ended", restarted)).await?;
            }
            ConfigStore::Topics(topics) => {
                let cluster = topics.cluster()?.clone();
                let only_failed = restart.only_failed;
                let stored = async move { cluster.restart(&name, only_failed).await };
                confirm_write(reported(action, STORED, stored)).await?;
            }
        }
        Ok(status)
    }

    /// Sets a logger's level on every worker of the cluster. Does nothing on a worker that uses
    /// connector files.
    pub(crate) async fn log_at_everywhere(&self, logger: &str, level: &str) -> Result<(), Refusal> {
        let ConfigStore::Topics(topics) = &self.store else {
            return Ok(());
        };
        let cluster = topics.cluster()?.clone();
        let logger = logger.to_owned();
        let level = level.to_owned();
        confirm_write(async move { cluster.log_at(&logger, &level).await }).await
    }

    /// Restarts a task by restarting its connector, because walpost runs the two as one unit.
    pub(crate) async fn restart_task(&self, name: &str, task: u32) -> Result<(), Refusal> {
        let status = self.status(name);
        let status = status.map_err(|refusal| {
            refusal.with_not_found_message(format!("Unknown connector: {name}"))
        })?;
        if status.tasks.iter().all(|one| one.id != task) {
            return Err(Refusal::Unknown(format!("Unknown task: {name}-{task}")));
        }
        self.restart(name, Restart::default()).await.map(drop)
    }

    /// Returns the topics that a connector has used. An unknown connector has an empty list, and is
    /// not an error.
    pub(crate) fn topics(&self, name: &str) -> Result<Vec<String>, Refusal> {
        self.require_topic_tracking()?;
        match &self.store {
            ConfigStore::Files(_) => Ok(self.observability().topics(name)),
            ConfigStore::Topics(topics) => {
                let known = topics.cluster()?.known(name);
                Ok(known.map(|known| known.topics).unwrap_or_default())
            }
        }
    }

    /// Clears the list of topics that a connector has used. A topic that is still in use is listed
    /// again.
    ///
    /// # Errors
    /// Topic tracking or its reset is disabled, the worker uses connector files, or the status
    /// topic cannot be written.
    pub(crate) async fn forget_topics(&self, name: &str) -> Result<(), Refusal> {
        self.require_topic_tracking()?;
        match &self.store {
            ConfigStore::Topics(topics) if self.endpoints.topics_reset => {
                let cluster = topics.cluster()?.clone();
                let name = name.to_owned();
                confirm_write(async move { cluster.forget_topics(&name).await }).await
            }
            _ => Err(Refusal::Disabled(
                "Topic tracking reset is disabled.".to_owned(),
            )),
        }
    }

    fn require_topic_tracking(&self) -> Result<(), Refusal> {
        if self.endpoints.topics {
            Ok(())
        } else {
            Err(Refusal::Disabled("Topic tracking is disabled.".to_owned()))
        }
    }

    /// Whether `admin.listeners` allows the admin endpoints on the regular listeners.
    pub(crate) fn serves_admin(&self) -> bool {
        self.endpoints.admin
    }
}

fn find<'a>(files: &'a [Assignment], name: &str) -> Option<&'a Assignment> {
    files.iter().find(|one| one.connector.name() == name)
}

/// Runs `work`, and ends `action` with its failure or else with `result`.
async fn reported(
    action: RunningAction,
    result: &'static str,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let outcome = work.await;
    match &outcome {
        Ok(()) => action.succeeded(result),
        Err(failure) => action.failed(failure.diagnostic().without_remedy()),
    }
    outcome
}

/// Runs `work` in a task that outlives the request. Returns true if `work` has succeeded within
/// [`REQUEST_TIMEOUT`], and false if it is still running.
async fn run_detached(
    work: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<bool, Refusal> {
    match timeout(REQUEST_TIMEOUT, tokio::spawn(work)).await {
        Ok(Ok(done)) => done.map(|()| true).map_err(Refusal::from),
        Ok(Err(error)) => Err(Failure::internal("carry out a request")
            .caused_by(error)
            .into()),
        Err(_) => Ok(false),
    }
}

/// Runs `work`, a write to the config or status topic. Fails if Kafka has not confirmed the write
/// within [`REQUEST_TIMEOUT`], although the write may still succeed.
async fn confirm_write(
    work: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Refusal> {
    if run_detached(work).await? {
        Ok(())
    } else {
        Err(Refusal::Failed(
            "Request timed out: kafka has not confirmed it yet; check the result before retrying"
                .to_owned(),
        ))
    }
}
