//! What stands between those who manage connectors and the connectors; the word is Kafka Connect's.
//!
//! Owns: which connectors there are, how each is configured, what may be asked of it and what is told
//! of it, in Connect's terms. Never: HTTP, or the work of a connector.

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
use crate::config::internal::{Config, Definition};
use crate::config::{Endpoints, KafkaProperties, Properties};
use crate::kafka::Inspector;
use crate::observability::{Format, Observability, render};
use crate::worker::cluster::{self, Cluster};
use crate::worker::fleet::{ConnectorAssignment, Fleet};

pub use crate::admin::offsets::PartitionOffset;
pub use crate::common::state::{ConnectorState as State, Target};
pub use answers::{Info, Kind, Refusal, Standing, Status, TaskId, TaskStanding};
pub use brokers::Away;
pub use letters::{LetterAction, WaitingLetters};
pub(crate) use locate::Found;

use brokers::Brokers;
use offsets::apart;
use topics::Topics;

/// How long an answer waits for what was asked to be done. It is done all the same, and Connect does
/// not wait at all.
const PATIENCE: Duration = Duration::from_secs(8);

/// How long Kafka may take to say which cluster it is. Some probes ask that.
const CLUSTER_PATIENCE: Duration = Duration::from_millis(500);

/// The connectors as those see them who manage them. Cheap to clone.
#[derive(Clone)]
pub struct Herder {
    fleet: Fleet,
    /// Host and port under which others reach this process: Connect's name of a worker.
    worker_id: Arc<str>,
    /// The worker in the operator's words.
    definition: Arc<Definition>,
    endpoints: Endpoints,
    /// How to reach Kafka.
    client: Arc<KafkaProperties>,
    /// `metrics.compatibility`.
    familiar_metrics: bool,
    /// Once somebody asked and Kafka answered.
    cluster_id: Arc<OnceCell<String>>,
    brokers: Brokers,
    searches: locate::Searches,
    deletions: old_keys::Deletions,
    kept: Kept,
}

/// Where the configurations are kept, and with them the say over which connectors there are.
#[derive(Clone)]
enum Kept {
    /// In the operator's files, as they were at the start. Only the operator changes them.
    Files(Arc<[ConnectorAssignment]>),
    /// In the topics of a Connect cluster.
    Topics(Arc<Topics>),
}

/// Which parts of a connector to start anew. walpost has no such parts; what fails is shown as the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Restart {
    /// The tasks, too.
    pub include_tasks: bool,
    /// Only what failed.
    pub only_failed: bool,
}

impl Herder {
    /// Starts the connectors of the operator's files.
    ///
    /// # Errors
    /// Two have the same name.
    pub(crate) fn for_files(
        fleet: Fleet,
        worker_id: &str,
        config: Config,
    ) -> Result<Self, Failure> {
        let assignments = ConnectorAssignment::all(config.clone());
        for assignment in &assignments {
            fleet.insert(assignment.clone(), false)?;
        }
        let kept = Kept::Files(assignments.into());
        Ok(Self::new(fleet, worker_id, config, kept))
    }

    /// Speaks for the connectors of a Connect cluster, from [`Herder::take_over`] on.
    pub(crate) fn for_cluster(fleet: Fleet, worker_id: &str, config: Config) -> Self {
        let kept = Kept::Topics(Arc::new(Topics::new(worker_id.into())));
        Self::new(fleet, worker_id, config, kept)
    }

    fn new(fleet: Fleet, worker_id: &str, config: Config, kept: Kept) -> Self {
        Self {
            fleet,
            worker_id: worker_id.into(),
            endpoints: Endpoints::of(&config.definition),
            definition: config.definition.into(),
            familiar_metrics: config.worker.familiar_metrics,
            client: config.worker.client.into(),
            cluster_id: Arc::default(),
            brokers: Brokers::default(),
            searches: Arc::default(),
            deletions: Arc::default(),
            kept,
        }
    }

    /// The cluster's topics can be read and written.
    pub fn take_over(&self, cluster: Cluster) {
        if let Kept::Topics(topics) = &self.kept {
            topics.open(cluster);
        }
    }

    /// What there is to see of the connectors.
    pub fn observability(&self) -> &Observability {
        self.fleet.observability()
    }

    /// All metrics of the process.
    pub(crate) fn metrics(&self, format: Format) -> Result<String, fmt::Error> {
        let standings = self.familiar_metrics.then(|| {
            // What cannot be known yet is absent.
            let names = self.names().unwrap_or_default();
            let statuses = names.iter().filter_map(|name| self.status(name).ok());
            let standings = statuses.map(|status| status.seen_by(&self.worker_id));
            standings.collect::<Vec<_>>()
        });
        render(self.observability(), format, standings.as_deref())
    }

    /// Whether the connectors come from files, which only the start of the process reads.
    pub(crate) fn has_files(&self) -> bool {
        matches!(self.kept, Kept::Files(_))
    }

    /// Host and port under which others reach this process.
    pub fn worker_id(&self) -> &str {
        &self.worker_id
    }

    /// Kafka's id of its cluster; `None` while it does not answer.
    pub async fn cluster_id(&self) -> Option<String> {
        let ask = || {
            let client = Arc::clone(&self.client);
            apart(async move {
                let admin = Inspector::open(&client)?;
                let id = admin.cluster_id(CLUSTER_PATIENCE);
                id.ok_or_else(|| {
                    Failure::retriable("fetch the cluster id: timed out")
                        .coded(LogCode::KafkaUnreachable)
                })
            })
        };
        let id = timeout(CLUSTER_PATIENCE, self.cluster_id.get_or_try_init(ask)).await;
        id.ok()?.ok().cloned()
    }

    /// The names of all connectors.
    ///
    /// # Errors
    /// They are not known yet, as for all that follow.
    pub fn names(&self) -> Result<Vec<String>, Refusal> {
        match &self.kept {
            Kept::Files(files) => {
                let names = files.iter().map(|one| one.connector.name().to_owned());
                Ok(names.collect())
            }
            Kept::Topics(topics) => Ok(topics.cluster()?.names()),
        }
    }

    /// The configuration as it was written, placeholders and all, and the tasks.
    ///
    /// # Errors
    /// There is no such connector, as for all that follow.
    pub fn info(&self, name: &str) -> Result<Info, Refusal> {
        let found = match &self.kept {
            Kept::Files(files) => find(files, name).map(|one| {
                let tasks = self.status(name).map_or(0, |status| status.tasks.len());
                Info::new(name, one.definition.connector(), tasks)
            }),
            Kept::Topics(topics) => topics
                .entry(name)?
                .map(|entry| Info::new(name, entry.properties, entry.tasks.len())),
        };
        found.ok_or_else(|| Refusal::Unknown(format!("Connector {name} not found")))
    }

    /// How each task of the connector is configured.
    pub fn tasks(&self, name: &str) -> Result<Vec<Properties>, Refusal> {
        if let Kept::Topics(topics) = &self.kept
            && let Some(entry) = topics.entry(name)?
        {
            return Ok(entry.tasks);
        }
        let Info { config, tasks, .. } = self.info(name)?;
        Ok(vec![cluster::task(&config); tasks.len()])
    }

    /// What the connector is doing.
    pub fn status(&self, name: &str) -> Result<Status, Refusal> {
        let found = match &self.kept {
            Kept::Files(files) => find(files, name).and_then(|one| {
                let state = self.fleet.state(name)?;
                let kind = Kind::of(&one.definition.connector());
                Some(Status::of_our_own(name, kind, &state, &self.worker_id))
            }),
            Kept::Topics(topics) => topics.status(name)?,
        };
        found.ok_or_else(|| Refusal::Unknown(format!("No status found for connector {name}")))
    }

    /// A new connector, which must not be there yet.
    ///
    /// # Errors
    /// It is there, the configuration is not valid, or connectors are configured elsewhere.
    pub async fn create(&self, config: Properties, target: Target) -> Result<Info, Refusal> {
        match &self.kept {
            Kept::Files(_) => Err(Refusal::of_files()),
            Kept::Topics(topics) => {
                self.admit(&config).await?;
                let created = topics.configure(self, config, Some(target)).await;
                created.map(|(info, _)| info)
            }
        }
    }

    /// Gives the connector another configuration, or makes it; says whether it did the latter.
    ///
    /// # Errors
    /// As [`Herder::create`].
    pub async fn configure(&self, mut config: Properties) -> Result<(Info, bool), Refusal> {
        match &self.kept {
            Kept::Files(_) => Err(Refusal::of_files()),
            Kept::Topics(topics) => {
                if let Some(stored) = topics.entry(config.name())? {
                    config.unmask(&stored.properties);
                }
                self.admit(&config).await?;
                topics.configure(self, config, None).await
            }
        }
    }

    /// Changes single properties; one without a value is removed.
    ///
    /// # Errors
    /// As [`Herder::create`].
    pub async fn patch(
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

    /// Stops the connector and forgets it. Its position stays.
    pub async fn delete(&self, name: &str) -> Result<(), Refusal> {
        self.info(name)?;
        match &self.kept {
            Kept::Files(_) => Err(Refusal::of_files()),
            Kept::Topics(topics) => {
                let definition = self.definition_of(name)?;
                let cluster = topics.cluster()?.clone();
                let name = name.to_owned();
                written(async move {
                    let deleted = cluster.delete(&name).await;
                    if deleted.is_ok() {
                        slots::warn_if_slot_remains(definition);
                    }
                    deleted
                })
                .await
            }
        }
    }

    /// Has the connector work, wait or stop.
    pub async fn direct(&self, name: &str, target: Target) -> Result<(), Refusal> {
        self.info(name)
            .map_err(|refusal| refusal.or_unknown(format!("Unknown connector {name}")))?;
        let name = name.to_owned();
        match &self.kept {
            Kept::Files(_) => {
                let fleet = self.fleet.clone();
                let moved = async move {
                    match target {
                        Target::Running => fleet.resume(&name).await,
                        Target::Paused => fleet.pause(&name).await,
                        Target::Stopped => fleet.stop(&name).await,
                    }
                };
                carry_out(moved).await.map(drop)
            }
            Kept::Topics(topics) => {
                let cluster = topics.cluster()?.clone();
                written(async move { cluster.aim(&name, target).await }).await
            }
        }
    }

    /// Starts the connector anew, or what of it `restart` names, and says what is being started.
    pub async fn restart(&self, name: &str, restart: Restart) -> Result<Status, Refusal> {
        let status = self.status(name);
        let mut status =
            status.map_err(|refusal| refusal.or_unknown(format!("Unknown connector: {name}")))?;
        if !status.restarting(restart) {
            return Ok(status);
        }
        let name = name.to_owned();
        match &self.kept {
            Kept::Files(_) => {
                let fleet = self.fleet.clone();
                carry_out(async move { fleet.restart(&name).await }).await?;
            }
            Kept::Topics(topics) => {
                let cluster = topics.cluster()?.clone();
                let only_failed = restart.only_failed;
                written(async move { cluster.restart(&name, only_failed).await }).await?;
            }
        }
        Ok(status)
    }

    /// Sets the level of a logger in every process that shares the cluster, if there is one.
    pub async fn log_at_everywhere(&self, logger: &str, level: &str) -> Result<(), Refusal> {
        let Kept::Topics(topics) = &self.kept else {
            return Ok(());
        };
        let cluster = topics.cluster()?.clone();
        let logger = logger.to_owned();
        let level = level.to_owned();
        written(async move { cluster.log_at(&logger, &level).await }).await
    }

    /// Starts one task anew, and with it the connector: they are the same here.
    pub async fn restart_task(&self, name: &str, task: u32) -> Result<(), Refusal> {
        let status = self.status(name);
        let status =
            status.map_err(|refusal| refusal.or_unknown(format!("Unknown connector: {name}")))?;
        if status.tasks.iter().all(|one| one.id != task) {
            return Err(Refusal::Unknown(format!("Unknown task: {name}-{task}")));
        }
        self.restart(name, Restart::default()).await.map(drop)
    }

    /// The topics to which the connector wrote. Who has written nothing has none, be he known or not.
    pub fn topics(&self, name: &str) -> Result<Vec<String>, Refusal> {
        self.require_topic_tracking()?;
        match &self.kept {
            Kept::Files(_) => Ok(self.fleet.topics(name)),
            Kept::Topics(topics) => {
                let known = topics.cluster()?.known(name);
                Ok(known.map(|known| known.topics).unwrap_or_default())
            }
        }
    }

    /// Forgets these topics until the connector writes to them again.
    ///
    /// # Errors
    /// They are not kept, but counted as long as the process runs.
    pub async fn forget_topics(&self, name: &str) -> Result<(), Refusal> {
        self.require_topic_tracking()?;
        match &self.kept {
            Kept::Topics(topics) if self.endpoints.topics_reset => {
                let cluster = topics.cluster()?.clone();
                let name = name.to_owned();
                written(async move { cluster.forget_topics(&name).await }).await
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

fn find<'a>(files: &'a [ConnectorAssignment], name: &str) -> Option<&'a ConnectorAssignment> {
    files.iter().find(|one| one.connector.name() == name)
}

/// Does what was asked, however long it takes and whoever still waits for it. Says whether it is done.
async fn carry_out(
    work: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<bool, Refusal> {
    match timeout(PATIENCE, tokio::spawn(work)).await {
        Ok(Ok(done)) => done.map(|()| true).map_err(Refusal::from),
        Ok(Err(error)) => Err(Failure::internal("carry out a request")
            .caused_by(error)
            .into()),
        Err(_) => Ok(false),
    }
}

/// Does what only counts once Kafka has it.
async fn written(
    work: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Refusal> {
    if carry_out(work).await? {
        Ok(())
    } else {
        Err(Refusal::Failed(
            "Request timed out: kafka has not confirmed it yet; check the result before retrying"
                .to_owned(),
        ))
    }
}
