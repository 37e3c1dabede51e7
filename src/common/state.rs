//! The state of a connector, and its two inputs: what was requested and how its thread ended.

use serde::Serialize;

use crate::common::error::Class;
use crate::common::log::LogCode;

/// The state of a connector or task in the REST API, the status topic, the metrics and the web UI.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum ConnectorState {
    /// Working, or retrying.
    Running,
    /// Paused on request.
    Paused,
    /// Stopped on request.
    Stopped,
    /// Ended by an error that needs an operator.
    Failed,
    /// No worker runs it, or it is the task of a source whose slot is not consistent yet.
    Unassigned,
    /// A restart is in progress.
    Restarting,
}

/// The states that an operator can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Target {
    /// Run.
    #[default]
    Running,
    /// Keep the slot or the partitions, and process nothing.
    Paused,
    /// Release the slot or the partitions.
    Stopped,
}

/// The state of a connector's thread in this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RunState {
    /// Working, or retrying.
    Running,
    /// Paused. It keeps a slot that it holds, so no standby takes over, but does not claim one.
    Paused,
    /// Stopped. A standby may take over.
    Stopped,
    /// Ended by an error that needs an operator.
    Failed {
        /// The error's class.
        class: Class,
        code: LogCode,
        /// The error and the remedy.
        error: String,
    },
    /// Ended by itself, or with the process.
    Finished,
}

/// A task's state, with the error if it failed.
pub(crate) type TaskState = (ConnectorState, Option<String>);

impl ConnectorState {
    /// Parses a state of the status topic. Others, such as `DESTROYED`, mean that no worker runs it.
    pub(crate) fn named(name: &str) -> Self {
        [
            Self::Running,
            Self::Paused,
            Self::Stopped,
            Self::Failed,
            Self::Restarting,
        ]
        .into_iter()
        .find(|state| state.label().eq_ignore_ascii_case(name))
        .unwrap_or(Self::Unassigned)
    }

    /// The name in the status topic.
    pub(crate) fn name(self) -> String {
        self.label().to_ascii_uppercase()
    }

    /// The name in metrics and in the web UI.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Unassigned => "unassigned",
            Self::Restarting => "restarting",
        }
    }

    /// Whether a worker holds the connector in this state.
    pub(crate) fn is_assigned(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }
}

impl From<Target> for ConnectorState {
    fn from(target: Target) -> Self {
        match target {
            Target::Running => Self::Running,
            Target::Paused => Self::Paused,
            Target::Stopped => Self::Stopped,
        }
    }
}

impl RunState {
    /// The states of the connector and its task. A failure is the task's, as with Debezium: tools and
    /// alerts look there.
    pub(crate) fn reported(&self) -> (ConnectorState, Option<TaskState>) {
        use ConnectorState::{Failed, Paused, Running, Stopped};
        match self {
            // Connect also reports a connector that has finished its work as running.
            Self::Running | Self::Finished => (Running, Some((Running, None))),
            Self::Paused => (Paused, Some((Paused, None))),
            Self::Stopped => (Stopped, None),
            Self::Failed { error, .. } => (Running, Some((Failed, Some(error.clone())))),
        }
    }
}
