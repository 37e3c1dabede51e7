//! The one list of a connector's problems. Readiness, the verdict and several members of
//! `/status` are views of it.

mod current;
mod sink;
mod source;
pub(in crate::observability) mod views;

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use super::concerns::ConcernKind;
use super::remedies;
use crate::common::diagnostic::{ConnectorFiles, Diagnostic, Step};
use crate::common::log::{CodedMessage, LogCode};
use crate::observability::reports::Direction;
pub(super) use current::{current, silence};
#[cfg(test)]
pub(super) use source::growing_lag;

/// The shortest wait that the status shows. Shorter waits are normal.
const NOTICEABLE: Duration = Duration::from_secs(3);

/// A connector is stalled, and fails the readiness check, once pending work has made no progress
/// for this long.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(30);

/// The severity of a connector's problem. The most severe variant sorts first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Failed,
    Stalled,
    /// The connector is neither failed nor stalled, but has a problem that needs an operator.
    #[default]
    Attention,
    /// The connector is in a wait that should end by itself, such as an outage of less than
    /// [`STALL_MAX`].
    Waiting,
    /// An operator has paused or stopped the connector.
    Paused,
    Well,
}

impl Severity {
    /// Returns the name that this severity has in `/status` and in the metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Severity::Failed => "failed",
            Severity::Stalled => "stalled",
            Severity::Attention => "attention",
            Severity::Waiting => "waiting",
            Severity::Paused => "paused",
            Severity::Well => "well",
        }
    }

    /// Returns the CSS class with which the web UI shows this severity.
    pub(crate) fn class(self) -> &'static str {
        match self {
            Severity::Failed | Severity::Stalled => "bad",
            Severity::Attention => "look",
            Severity::Waiting => "wait",
            Severity::Paused => "off",
            Severity::Well => "good",
        }
    }

    /// Returns the severity of a wait that has lasted for `seconds`.
    pub(crate) fn of_wait(seconds: f64) -> Self {
        if seconds < STALL_MAX.as_secs_f64() {
            Severity::Waiting
        } else {
            Severity::Stalled
        }
    }
}

/// A level that a later release adds needs attention.
impl<'de> Deserialize<'de> for Severity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        use Severity::{Attention, Failed, Paused, Stalled, Waiting, Well};
        let label = String::deserialize(deserializer)?;
        let mut known = [Failed, Stalled, Attention, Waiting, Paused, Well].into_iter();
        Ok(known.find(|it| it.label() == label).unwrap_or(Attention))
    }
}

/// What a problem is about. The readiness check lists its reasons in the order of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProblemKind {
    Unresponsive,
    /// The connector is starting, retrying, stopping or stopped.
    State,
    /// A partition or task of a sink.
    SinkStall,
    SinkBacklog,
    Delivery,
    OffsetStore,
    Stream,
    Registry,
    Publication,
    /// An error that the Kafka client retries internally.
    KafkaClient,
    RetainedWal,
    SlotSetup,
    GrowingLag,
    LostSlot,
    /// The error of an earlier attempt, after which there has been no progress.
    EarlierError,
    Concern(ConcernKind),
    /// A sink's read model may be wrong, although its events are applied without errors.
    ReadModel,
    Other,
}

/// Something that holds up a connector, or needs an operator.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Problem {
    pub(crate) kind: ProblemKind,
    pub(crate) code: LogCode,
    pub(crate) level: Severity,
    /// The title and remedy of an obstacle are in lower case, as `obstacles` in `/status` has them.
    pub(crate) title: String,
    /// The error or warning behind the problem, as it was logged.
    pub(crate) cause: Option<String>,
    /// The parts of that cause, if it has more than a summary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause_parts: Option<Diagnostic>,
    /// The code of that cause, if `code` names only its effect.
    pub(crate) cause_code: Option<LogCode>,
    /// How long ago the problem began, if that is known.
    pub(crate) seconds: Option<f64>,
    /// What to do, as an imperative, with its steps in one line.
    pub(crate) remedy: String,
    /// What `remedy` says besides its steps, if the two differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) advice: Option<String>,
    /// The steps that follow those of the cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) steps: Vec<Step>,
    /// The consequences, cautions and alternatives, which follow the steps.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) caveat: String,
    pub(crate) runbook: String,
    /// Whether the status shows the problem as what holds up the connector. A wait is no obstacle
    /// while it is short, or follows from another wait.
    pub(crate) is_obstacle: bool,
    /// How the problem fails the readiness check; empty if it does not.
    pub(crate) readiness_reasons: Vec<String>,
}

impl Problem {
    /// A problem that needs attention, with the runbook of its `code`.
    pub(crate) fn new(title: &str, remedy: &str, code: LogCode) -> Self {
        Self {
            kind: ProblemKind::Other,
            code,
            level: Severity::Attention,
            title: title.to_owned(),
            cause: None,
            cause_parts: None,
            advice: None,
            steps: Vec::new(),
            caveat: String::new(),
            cause_code: None,
            seconds: None,
            remedy: remedy.to_owned(),
            runbook: code.runbook(),
            is_obstacle: false,
            readiness_reasons: Vec::new(),
        }
    }

    fn obstacle(kind: ProblemKind, title: &str, code: LogCode, remedy: &str) -> Self {
        Self::new(title, remedy, code).of_kind(kind).shown_if(true)
    }

    /// A problem that has nothing but its `reason` for failing the readiness check.
    fn not_ready(kind: ProblemKind, code: LogCode, reason: String) -> Self {
        let problem = Self::new("not ready", "", code).of_kind(kind);
        problem.failing_readiness(Some(reason))
    }

    /// Links to another `section` of the manual, for a code whose own section is about other cases.
    pub(crate) fn explained_in(self, section: &str) -> Self {
        let runbook = format!("docs/{section}");
        Self { runbook, ..self }
    }

    pub(crate) fn at(self, level: Severity) -> Self {
        Self { level, ..self }
    }

    pub(crate) fn caused_by(self, cause: Option<impl Into<Diagnostic>>) -> Self {
        let parts: Option<Diagnostic> = cause.map(Into::into);
        Self {
            cause: parts.as_ref().map(ToString::to_string),
            cause_parts: parts.filter(Diagnostic::has_parts),
            ..self
        }
    }

    /// Sets the `warning` that the problem stands for. Its steps replace a general remedy, because they say more.
    pub(super) fn relaying(mut self, warning: Diagnostic) -> Self {
        if self.steps.is_empty() && !warning.steps.is_empty() {
            self.advice = Some(String::new());
        }
        self.caused_by(Some(warning))
    }

    pub(crate) fn with_caveat(self, sentences: &str) -> Self {
        let caveat = sentences.to_owned();
        Self { caveat, ..self }
    }

    /// Adds a step to the remedy, whose text so far becomes the advice before the steps.
    pub(crate) fn step(mut self, step: Step) -> Self {
        self.advice.get_or_insert_with(|| self.remedy.clone());
        self.steps.push(step);
        self.with_composed_remedy()
    }

    /// Completes the `walpost` commands that were written without knowing their connector.
    pub(crate) fn for_connector(mut self, files: &ConnectorFiles) -> Self {
        for step in &mut self.steps {
            step.complete(files);
        }
        if let Some(parts) = self.cause_parts.take() {
            self = self.caused_by(Some(parts.for_connector(files)));
        }
        self.with_composed_remedy()
    }

    fn with_composed_remedy(mut self) -> Self {
        if let Some(advice) = &self.advice
            && !self.steps.is_empty()
        {
            let line = format!("{advice} {}", Step::in_one_line(&self.steps));
            line.trim_start().clone_into(&mut self.remedy);
        }
        self
    }

    pub(crate) fn with_cause_code(self, cause_code: Option<LogCode>) -> Self {
        Self { cause_code, ..self }
    }

    pub(crate) fn since(self, seconds: Option<f64>) -> Self {
        Self { seconds, ..self }
    }

    pub(crate) fn failing_readiness(mut self, reasons: impl IntoIterator<Item = String>) -> Self {
        self.readiness_reasons.extend(reasons);
        self
    }

    pub(super) fn of_kind(self, kind: ProblemKind) -> Self {
        Self { kind, ..self }
    }

    fn lasting(self, lasted: Duration) -> Self {
        self.since(Some(lasted.as_secs_f64()))
    }

    fn shown_if(self, is_obstacle: bool) -> Self {
        Self {
            is_obstacle,
            ..self
        }
    }

    /// Explains a wait by the `error` that the connector retries, if there is one. The error's code
    /// replaces that of the wait, and so does its remedy if the code has one.
    fn retrying(mut self, error: Option<&CodedMessage>, direction: Direction) -> Self {
        let Some(error) = error else {
            return self;
        };
        self.code = error.code;
        self.runbook = error.code.runbook();
        if let Some(remedy) = remedies::while_retrying(error.code, direction) {
            self.remedy = remedy;
        }
        self.caused_by(Some(error.diagnostic.clone()))
    }

    /// Sets the level of an obstacle, which follows from its age unless the connector `is_stopped`.
    pub(crate) fn graded(self, is_stopped: bool) -> Self {
        let level = match self.seconds {
            _ if !self.is_obstacle => self.level,
            _ if is_stopped => Severity::Failed,
            _ if !self.blocks_delivery() => Severity::Attention,
            Some(seconds) => Severity::of_wait(seconds),
            None => Severity::Stalled,
        };
        self.at(level)
    }

    pub(crate) fn blocks_delivery(&self) -> bool {
        self.is_obstacle && self.kind != ProblemKind::Publication
    }

    /// Whether only the readiness check lists the problem.
    pub(crate) fn is_readiness_only(&self) -> bool {
        !self.is_obstacle && !matches!(self.kind, ProblemKind::Concern(_) | ProblemKind::ReadModel)
    }
}
