//! The members of `/status` that show a connector's problems: `reasons`, `obstacles`, `concerns`
//! and a sink's `warnings`.

use serde::{Deserialize, Serialize};

use super::{Problem, ProblemKind};
use crate::common::log::LogCode;
use crate::observability::status::concerns::Concern;

/// A condition that keeps a connector from delivering events, or soon will, as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Obstacle {
    /// The title of the obstacle, such as "waiting for kafka".
    pub(crate) what: String,
    /// How long the obstacle has lasted, if that is known.
    pub(crate) seconds: Option<f64>,
    /// The error or warning behind the obstacle, as it was logged.
    pub(crate) cause: Option<String>,
    /// What an operator can do about the obstacle.
    pub(crate) remedy: String,
    /// The log code of the cause.
    pub(crate) code: LogCode,
}

/// Returns the reasons why a connector fails the readiness check, or none if it is ready.
pub(in crate::observability) fn reasons(problems: &[Problem]) -> Vec<String> {
    let mut problems = Vec::from_iter(problems);
    problems.sort_by_key(|it| it.kind);
    let reasons = problems.into_iter().flat_map(|it| &it.readiness_reasons);
    reasons.cloned().collect()
}

pub(in crate::observability) fn obstacles(problems: &[Problem]) -> Vec<Obstacle> {
    let obstacles = problems.iter().filter(|it| it.is_obstacle);
    let obstacles = obstacles.map(|it| Obstacle {
        what: it.title.clone(),
        seconds: it.seconds,
        cause: it.cause.clone(),
        remedy: it.remedy.clone(),
        code: it.code,
    });
    obstacles.collect()
}

pub(in crate::observability) fn concerns(problems: &[Problem]) -> Vec<Concern> {
    let concerns = problems.iter().filter_map(|it| match it.kind {
        ProblemKind::Concern(kind) => it.cause.clone().map(|cause| Concern { kind, cause }),
        _ => None,
    });
    concerns.collect()
}

pub(in crate::observability) fn warnings(problems: &[Problem]) -> Vec<String> {
    problems
        .iter()
        .filter(|problem| problem.kind == ProblemKind::ReadModel)
        .filter_map(|problem| problem.cause.clone())
        .collect()
}
