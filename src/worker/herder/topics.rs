//! Manages connectors that are stored in the topics of a Connect cluster, where any worker can
//! change them.

use tokio::sync::{Mutex, SetOnce};

use super::{Herder, Info, InstanceStatus, Kind, Refusal, State, Status, Target, TaskStatus};
use crate::config::{Properties, mask_java_trace};
use crate::worker::cluster::{Cluster, Entry, PublishedStatus, StatusRecord, Verdict};
use crate::worker::fleet::RunState;

/// The herder's access to the config and status topics, which is unavailable until they have been
/// read at startup.
#[derive(Default)]
pub(super) struct ClusterTopics {
    opened: SetOnce<Cluster>,
    /// Serializes this worker's configuration writes, so that the second of two requests to create
    /// the same connector is rejected.
    configuring: Mutex<()>,
}

impl ClusterTopics {
    pub(super) fn open(&self, cluster: Cluster) {
        // A process opens its cluster only once.
        let _ = self.opened.set(cluster);
    }

    pub(super) async fn wait_until_open(&self) {
        self.opened.wait().await;
    }

    pub(super) fn cluster(&self) -> Result<&Cluster, Refusal> {
        self.opened.get().ok_or_else(|| {
            Refusal::Starting(
                "the cluster's topics are not read yet; if this persists, see the log".to_owned(),
            )
        })
    }

    pub(super) fn entry(&self, name: &str) -> Result<Option<Entry>, Refusal> {
        Ok(self.cluster()?.entry(name))
    }

    /// `state_of_new` is the state of a connector for which no worker has published a status yet.
    pub(super) fn status(
        &self,
        name: &str,
        state_of_new: State,
        worker_id: &str,
    ) -> Result<Option<Status>, Refusal> {
        let cluster = self.cluster()?;
        let Some(entry) = cluster.entry(name) else {
            return Ok(None);
        };
        let PublishedStatus {
            connector, tasks, ..
        } = cluster.known(name).unwrap_or_default();
        let left = match cluster.verdict(name) {
            Some(Verdict::Left(reason)) => Some(reason),
            _ => None,
        };
        let connector = match (connector, left) {
            (Some(record), None) => InstanceStatus::from(record),
            // A Java worker may still be running a connector that walpost does not support.
            (Some(record), Some(_)) if record.is_claim() => InstanceStatus::from(record),
            (_, Some(reason)) => InstanceStatus {
                state: State::Unassigned,
                worker_id: worker_id.to_owned(),
                version: None,
                trace: Some(reason),
            },
            (None, None) => {
                let kind = Kind::of(&entry.properties);
                let mut status =
                    Status::of_local_connector(name, kind, &RunState::Running, worker_id);
                status.mark_starting();
                status.connector.state = state_of_new;
                return Ok(Some(status));
            }
        };
        let tasks = tasks.into_iter().map(|(id, record)| TaskStatus {
            id,
            standing: InstanceStatus::from(record),
        });
        Ok(Some(Status {
            name: name.to_owned(),
            connector,
            tasks: tasks.collect(),
            kind: Kind::of(&entry.properties),
        }))
    }

    /// Writes a validated configuration to the config topic. If `initial` is set, the connector
    /// must not exist yet. The returned flag is true if the connector was created.
    pub(super) async fn configure(
        &self,
        herder: &Herder,
        config: Properties,
        initial: Option<Target>,
    ) -> Result<(Info, bool), Refusal> {
        let cluster = self.cluster()?.clone();
        // Otherwise a client that registers a lost connector again would learn that it exists.
        cluster.require_config_topic()?;
        let name = config.name().to_owned();
        let _alone = self.configuring.lock().await;
        let before = cluster.entry(&name);
        if before.is_some() && initial.is_some() {
            return Err(Refusal::Exists(format!("Connector {name} already exists")));
        }
        if let Some(problem) = herder.slot_conflict(&config).await {
            return Err(Refusal::of_problems(&[problem]));
        }
        let initial = initial.filter(|target| *target != Target::Running);
        let written = config.clone();
        let of = name.clone();
        let is_new = before.is_none();
        let configuring = async move {
            if is_new {
                cluster.forget(&of).await?;
            }
            cluster.configure(&of, &written, initial).await
        };
        super::confirm_write(configuring).await?;
        let tasks = before.as_ref().map_or(0, |before| before.tasks.len());
        Ok((Info::new(&name, config, tasks), is_new))
    }
}

impl From<StatusRecord> for InstanceStatus {
    fn from(record: StatusRecord) -> Self {
        Self {
            state: record.parsed_state(),
            worker_id: record.worker_id,
            version: record.version,
            trace: record.trace.map(mask_java_trace),
        }
    }
}
