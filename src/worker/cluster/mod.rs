//! Runs the connectors of a Kafka Connect cluster in place of its workers: what there is to run stands
//! in one topic, what became of it in another, and both are Connect's own.
//!
//! Owns: what these topics say, which of their connectors run here, and moving the fleet to what is
//! asked for. Never: the work of a connector, or the order between processes with the same topics: each
//! runs every connector, and the slot lets one of them in.
//!
//! There is no leader or group protocol. To spread load, a process that already holds slots waits briefly
//! before taking another. Running connectors never move, because the interruption costs more than uneven load.

mod configs;
mod controller;
mod states;
mod status_publisher;
pub(crate) mod survey;
mod taken;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub use crate::common::state::Target;
pub use crate::compat::functions::{check_cluster as check, definition, run_cluster as run};
pub use configs::{Configs, Entry, Restart, task};
pub use states::{Known, States, StatusRecord, StatusRecord as Said};

use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::config::internal::{Config, Definition};
use crate::config::{OffsetStorage, Properties};
use crate::kafka::{CompactedTopic, Inspector, Record, SharedCredentials, StorageKind};
use crate::outbound::credentials::{CredentialSource, Credentials};
use crate::worker::fleet::Fleet;
use controller::ConnectorController;
use states::{say, say_topic};
use status_publisher::StatusPublisher;

/// Before the topics are tried again.
const PAUSE: Duration = Duration::from_secs(1);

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

/// How often Java's workers are looked for.
const GROUP_LOOK: Duration = Duration::from_secs(2);

/// The cluster's topics, and what this process makes of them. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(Arc<Shared>);

/// See [`Cluster`].
pub struct Shared {
    configs: CompactedTopic<Configs>,
    states: CompactedTopic<States>,
    verdicts: Mutex<BTreeMap<String, Verdict>>,
    admin: Inspector,
    /// `group.id`.
    group: String,
}

/// What this process makes of a connector of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It runs here, as far as it is to run at all.
    Taken,
    /// It would, if its configuration were valid; with all that is wrong.
    Invalid(String),
    /// It is left to others, for this reason.
    Left(String),
}

/// Runs the connectors of the cluster that `config` names on `fleet` until `stop` is cancelled; it never ends
/// by itself. Hands the cluster to `opened` as soon as it is there.
///
/// # Errors
/// The topics cannot be used and waiting does not help.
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
    let mut status_publisher = StatusPublisher::new(cluster, fleet.clone(), worker_id, patience);
    tokio::select! {
        () = controller.run() => {
            return Err(Failure::internal("the thread that follows the cluster's topic has ended"));
        }
        () = status_publisher.run() => {}
        () = stop.cancelled() => {}
    }
    // One that failed has said so in its state; the process did what it was asked to.
    fleet.finished().await;
    status_publisher.release_all().await;
    Ok(())
}

/// The worker's way to Kafka, as its files say it by now.
fn access(config: &Config) -> SharedCredentials {
    let initial = Credentials::of_worker(&config.worker);
    CredentialSource::new(config.definition.clone(), initial)
}

impl Cluster {
    /// Opens the cluster's topics, as soon as that works. They are created where they are missing.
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
                    sleep(PAUSE).await;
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
        let access = access(config);
        let (configs, states) = tokio::try_join!(
            CompactedTopic::open(&access, CONFIGS.what, &topics.configs.name),
            CompactedTopic::open(&access, STATES.what, &topics.states.name),
        )?;
        Ok(Self(Arc::new(Shared {
            configs,
            states,
            verdicts: Mutex::default(),
            admin,
            group: worker.group_id.clone(),
        })))
    }

    /// The names of its connectors.
    pub fn names(&self) -> Vec<String> {
        let configs = self.0.configs.borrow();
        configs.iter().map(|(name, _)| name.to_owned()).collect()
    }

    /// Also those of which only a state is left.
    fn all_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::from_iter(self.names());
        names.extend(self.0.states.borrow().names().map(str::to_owned));
        names
    }

    /// What a connector is configured to do.
    pub fn entry(&self, name: &str) -> Option<Entry> {
        self.0.configs.borrow().get(name).cloned()
    }

    /// What a connector shall do.
    fn target(&self, name: &str) -> Option<Target> {
        self.0.configs.borrow().get(name).map(|entry| entry.target)
    }

    fn is_shared(&self, name: &str) -> bool {
        let configs = self.0.configs.borrow();
        configs
            .get(name)
            .is_some_and(|entry| taken::is_shared(&entry.properties))
    }

    /// What whoever runs the connector says of it.
    pub fn known(&self, name: &str) -> Option<Known> {
        self.0.states.borrow().get(name).cloned()
    }

    /// What this process makes of the connector; `None` until it has looked at it.
    pub fn verdict(&self, name: &str) -> Option<Verdict> {
        self.verdicts().get(name).cloned()
    }

    /// Creates a connector, or changes its configuration. `initial` is for a new one.
    ///
    /// # Errors
    /// Kafka does not take it, as for all that follow. They return once every process can know of it.
    pub async fn configure(
        &self,
        name: &str,
        properties: &Properties,
        initial: Option<Target>,
    ) -> Result<(), Failure> {
        let records = self.0.configs.borrow().configure(name, properties, initial);
        self.0.configs.write(&records).await
    }

    /// Has a connector run, wait or stop.
    pub async fn aim(&self, name: &str, target: Target) -> Result<(), Failure> {
        let records = if self.has_tasks_here(name) {
            self.0.configs.borrow().aim(name, target)
        } else {
            Configs::aim_without_tasks(name, target)
        };
        self.0.configs.write(&records).await
    }

    /// Has a connector started anew, whoever runs it.
    pub async fn restart(&self, name: &str, only_failed: bool) -> Result<(), Failure> {
        self.0
            .configs
            .write(&Configs::restart(name, only_failed))
            .await
    }

    /// Sets a logger's level in every process.
    pub async fn log_at(&self, logger: &str, level: &str) -> Result<(), Failure> {
        self.0.configs.write(&Configs::log_at(logger, level)).await
    }

    /// Deletes a connector. Its position stays.
    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.0.configs.write(&Configs::delete(name)).await
    }

    /// Forgets which topics a connector has used, until it uses them again.
    pub async fn forget_topics(&self, name: &str) -> Result<(), Failure> {
        let topics = self.known(name).unwrap_or_default().topics;
        let records = topics.iter().map(|topic| say_topic(name, topic, None));
        self.say(&Vec::from_iter(records)).await
    }

    /// Forgets all that was said of an earlier connector of this name.
    pub async fn forget(&self, name: &str) -> Result<(), Failure> {
        let known = self.known(name).unwrap_or_default();
        let mut records = Vec::from_iter(known.connector.map(|_| say(name, None, None)));
        records.extend(known.tasks.keys().map(|task| say(name, Some(*task), None)));
        self.say(&records).await?;
        self.forget_topics(name).await
    }

    /// Why the connector does not run here, if it is left to others.
    pub(crate) fn refusal(definition: &Definition) -> Option<String> {
        taken::refusal(definition)
    }

    /// Whether walpost runs the connector. Without a declared router, only its verdict says so.
    fn has_tasks_here(&self, name: &str) -> bool {
        matches!(
            self.verdict(name),
            Some(Verdict::Taken | Verdict::Invalid(_))
        ) || self
            .entry(name)
            .is_some_and(|entry| entry.properties.is_supported())
    }

    /// Java's workers in the cluster's group.
    ///
    /// # Errors
    /// The brokers do not say it.
    pub async fn workers(&self) -> Result<Vec<String>, Failure> {
        self.0.admin.group_members(&self.0.group, "connect").await
    }

    /// The records that Connect's leader adds for a connector that runs, where they are not there.
    fn missing_tasks(&self, name: &str) -> Vec<Record> {
        if self.has_tasks_here(name) {
            self.0.configs.borrow().missing_tasks(name)
        } else {
            Vec::new()
        }
    }

    async fn say(&self, records: &[Record]) -> Result<(), Failure> {
        self.0.states.write(records).await
    }

    async fn publish(&self, states: &[Record], tasks: &[Record]) -> Result<(), Failure> {
        self.say(states).await?;
        self.0.configs.write(tasks).await
    }

    fn verdicts(&self) -> MutexGuard<'_, BTreeMap<String, Verdict>> {
        let verdicts = self.0.verdicts.lock();
        verdicts.unwrap_or_else(PoisonError::into_inner)
    }

    fn judge(&self, name: &str, verdict: Option<Verdict>) {
        match verdict {
            Some(verdict) => self.verdicts().insert(name.to_owned(), verdict),
            None => self.verdicts().remove(name),
        };
    }
}
