//! The herder's results, in the JSON format of Connect's REST API, and its errors.

use serde::Serialize;

use super::{Restart, State};
use crate::common::error::{Class, Failure};
use crate::config::{POSTGRES_CLASSES, Problem, Properties, RECONCILIATION_CLASS};
use crate::observability;
use crate::worker::fleet::RunState;

/// Which way a connector moves data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// The connector writes to Kafka, or is a reconciliation.
    Source,
    /// The connector reads from Kafka.
    Sink,
    /// The configuration does not show whether the connector is a source or a sink.
    Unknown,
}

/// A connector's configuration and task ids, as `GET /connectors/{name}` returns them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Info {
    /// The connector's name.
    pub(crate) name: String,
    /// The connector's properties as submitted, including `name`.
    pub(crate) config: Properties,
    /// The ids of the connector's tasks.
    pub(crate) tasks: Vec<TaskId>,
    /// Whether the connector is a source or a sink.
    #[serde(rename = "type")]
    pub(crate) kind: Kind,
}

/// Identifies a Connect task by its connector and its number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct TaskId {
    /// The connector's name.
    pub(crate) connector: String,
    /// The task's number within its connector, starting at 0.
    pub(crate) task: u32,
}

/// The states of a connector and its tasks, as `GET /connectors/{name}/status` returns them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Status {
    /// The connector's name.
    pub(crate) name: String,
    /// The status of the connector itself, which Connect reports separately from that of its tasks.
    pub(crate) connector: InstanceStatus,
    /// The status of each task. A stopped connector has no tasks.
    pub(crate) tasks: Vec<TaskStatus>,
    /// Whether the connector is a source or a sink.
    #[serde(rename = "type")]
    pub(crate) kind: Kind,
}

/// The state of a connector or task, and the worker that has reported that state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct InstanceStatus {
    /// The Connect state of the connector or task, such as `RUNNING` or `FAILED`.
    pub(crate) state: State,
    /// The host and port of the worker that runs the connector or task, or ran it last.
    pub(crate) worker_id: String,
    /// The version of walpost or of the Java plugin that runs the connector; `None` if no worker
    /// has reported one.
    pub(crate) version: Option<String>,
    /// Why the connector or task has failed or is unassigned, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trace: Option<String>,
}

/// The status of one task, as `GET /connectors/{name}/tasks/{task}/status` returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct TaskStatus {
    /// The task's number.
    pub(crate) id: u32,
    /// The task's state, worker and error.
    #[serde(flatten)]
    pub(crate) standing: InstanceStatus,
}

/// Why a management request was rejected or has failed. Where Connect has a message for the error,
/// the text is Connect's, because clients match on it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) enum Refusal {
    /// The connector, task, plugin or logger does not exist (HTTP 404).
    Unknown(String),
    /// The request conflicts with an existing connector, its state or a running operation (HTTP
    /// 409).
    Exists(String),
    /// The request is invalid, or is not allowed in the connector's current state (HTTP 400).
    Invalid(String),
    /// The worker's configuration disables the operation (HTTP 403).
    Disabled(String),
    /// The worker is still starting, or the connector or its database has not responded in time
    /// (HTTP 503).
    Starting(String),
    /// The operation was attempted, and has failed or timed out (HTTP 500).
    Failed(String),
}

impl Kind {
    /// Infers source or sink from `connector.class` and the subscribed topics, also for classes
    /// that walpost does not support.
    pub(crate) fn of(config: &Properties) -> Self {
        let reads = |name| config.0.contains_key(name);
        let class = config.class();
        if POSTGRES_CLASSES.contains(&class) || class == RECONCILIATION_CLASS {
            return Kind::Source;
        }
        if reads("topics") || reads("topics.regex") {
            return Kind::Sink;
        }
        match class.rsplit('.').next().unwrap_or_default() {
            // A file need not name the class.
            "" => Kind::Source,
            class if class.contains("Source") => Kind::Source,
            class if class.contains("Sink") => Kind::Sink,
            _ => Kind::Unknown,
        }
    }
}

impl Info {
    pub(super) fn new(name: &str, config: Properties, tasks: usize) -> Self {
        Self {
            name: name.to_owned(),
            kind: Kind::of(&config),
            config,
            tasks: (0..u32::try_from(tasks).unwrap_or(u32::MAX))
                .map(|task| TaskId {
                    connector: name.to_owned(),
                    task,
                })
                .collect(),
        }
    }
}

impl Status {
    /// Returns the id of the worker that runs the connector's first task.
    pub(crate) fn owner(&self) -> &str {
        let task = self.tasks.first().map(|task| &task.standing);
        &task.unwrap_or(&self.connector).worker_id
    }

    /// Builds the status of a connector that runs in this process. A failure is reported on the
    /// task, as with Debezium, because tools and alerts look there.
    pub(super) fn of_local_connector(
        name: &str,
        kind: Kind,
        state: &RunState,
        worker_id: &str,
    ) -> Self {
        let standing = |state, trace| InstanceStatus {
            state,
            worker_id: worker_id.to_owned(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            trace,
        };
        let (connector, task) = state.reported();
        let tasks = task.into_iter().map(|(state, trace)| TaskStatus {
            id: 0,
            standing: standing(state, trace),
        });
        Self {
            name: name.to_owned(),
            connector: standing(connector, None),
            tasks: tasks.collect(),
            kind,
        }
    }

    /// Replaces the `RUNNING` of each task with `UNASSIGNED`.
    pub(super) fn mark_starting(&mut self) {
        for task in &mut self.tasks {
            if task.standing.state == State::Running {
                task.standing.state = State::Unassigned;
            }
        }
    }

    /// Returns the states of the connector and tasks that are assigned to `worker_id`, for that
    /// worker's metrics.
    pub(super) fn seen_by(&self, worker_id: &str) -> observability::ConnectStates {
        let state = |standing: &InstanceStatus| {
            let own = standing.worker_id == worker_id;
            own.then_some(standing.state)
        };
        let tasks = self.tasks.iter();
        observability::ConnectStates {
            connector: self.name.clone(),
            state: state(&self.connector),
            tasks: tasks
                .filter_map(|task| Some((task.id, state(&task.standing)?)))
                .collect(),
        }
    }

    /// Sets the connector and tasks that `restart` selects to `RESTARTING`, and returns whether any
    /// was selected.
    pub(super) fn mark_restarting(&mut self, restart: Restart) -> bool {
        let parts = self.tasks.iter_mut().map(|task| &mut task.standing);
        let parts = parts.filter(|_| restart.include_tasks);
        let mut any = false;
        for part in std::iter::once(&mut self.connector).chain(parts) {
            if !restart.only_failed || part.state == State::Failed {
                part.state = State::Restarting;
                any = true;
            }
        }
        any
    }
}

impl Refusal {
    /// Replaces the message of a not-found error with `text`, because Connect words that error
    /// differently for each route.
    pub(super) fn with_not_found_message(self, text: String) -> Self {
        match self {
            Refusal::Unknown(_) => Refusal::Unknown(text),
            other => other,
        }
    }

    /// Builds the error for an invalid configuration, in the wording that Connect's clients
    /// recognize.
    pub(super) fn of_problems(problems: &[Problem]) -> Self {
        let mut text = format!(
            "Connector configuration is invalid and contains the following {} error(s):\n",
            problems.len()
        );
        for problem in problems {
            let property =
                crate::config::printable(problem.property.as_deref().unwrap_or("configuration"));
            text.push_str(&format!("{property}: {}\n", problem.message()));
        }
        text.push_str(
            "You can also find the above list of errors at the endpoint \
             `/connector-plugins/{connectorType}/config/validate`",
        );
        Refusal::Invalid(text)
    }

    /// Builds the error for a request to create, change or delete a connector on a worker that uses
    /// connector files.
    pub(super) fn of_files() -> Self {
        Refusal::Disabled(
            "the connectors of this process are configured by files; change the file and restart the \
             process, or start walpost without connector files (\"walpost run -w FILE\"): as a distributed \
             worker it keeps configurations in config.storage.topic and accepts changes through the REST API"
                .to_owned(),
        )
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        match failure.class() {
            // A retry cannot succeed until the configuration or the event changes.
            Class::Config | Class::Poison => Refusal::Invalid(failure.to_string()),
            _ => Refusal::Failed(failure.to_string()),
        }
    }
}
