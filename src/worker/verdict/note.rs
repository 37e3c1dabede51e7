//! A problem as the verdict shows it, in `/status`, the web UI and `walpost status`.

use serde::{Deserialize, Serialize};

use super::words::{lasting, sentence};
use crate::common::log::LogCode;
use crate::observability::{Problem, Severity};

/// A problem with its cause, next step and runbook. `walpost status` reads this type from workers
/// of other releases, so every member has a default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProblemNote {
    pub(crate) level: Severity,
    pub(crate) title: String,
    /// `seconds` in words.
    pub(crate) lasting: Option<String>,
    /// The error or warning behind the problem, as it was logged.
    pub(crate) cause: Option<String>,
    #[serde(rename = "next_step")]
    pub(crate) remedy: String,
    pub(crate) runbook: String,
    pub(crate) code: CodeName,
    /// How long ago the problem began, if that is known.
    pub(crate) seconds: Option<f64>,
    pub(crate) fails_readiness: bool,
    /// Whether another note stands for this one, so that the terminal and the web UI omit it.
    pub(crate) is_covered: bool,
    /// The connectors that a shared cause affects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) connectors: Vec<String>,
    /// The code of the problem's cause. It differs from `code` if that names only the effect.
    #[serde(skip)]
    pub(super) cause_code: Option<LogCode>,
    /// Whether the problem holds up its connector now. The error of a background task may be old.
    #[serde(skip)]
    pub(super) is_current: bool,
}

/// The name of a log code, which may be one that only a later release knows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CodeName(String);

impl CodeName {
    pub(crate) fn name(&self) -> &str {
        &self.0
    }
}

impl PartialEq<LogCode> for CodeName {
    fn eq(&self, code: &LogCode) -> bool {
        self.0 == code.name()
    }
}

impl From<Problem> for ProblemNote {
    fn from(problem: Problem) -> Self {
        let fails_readiness = !problem.readiness_reasons.is_empty();
        let (title, remedy) = if problem.is_obstacle {
            let title = sentence(&problem.title).trim_end_matches('.').to_owned();
            (title, sentence(&problem.remedy))
        } else {
            (problem.title, problem.remedy)
        };
        Self {
            level: problem.level,
            title,
            lasting: problem.seconds.map(lasting),
            cause: problem.cause,
            remedy,
            runbook: problem.runbook,
            code: CodeName(problem.code.name().to_owned()),
            seconds: problem.seconds,
            fails_readiness,
            is_covered: false,
            connectors: Vec::new(),
            cause_code: problem.cause_code.or(Some(problem.code)),
            is_current: problem.is_obstacle || fails_readiness,
        }
    }
}
