//! A problem as the verdict shows it, in `/status`, the web UI and `walpost status`.

use serde::{Deserialize, Serialize};

use super::words::{lasting, sentence};
use super::{FILE_ADVICE, ObservedConnector};
use crate::common::diagnostic::{Diagnostic, Step, StepKind, join_sentences};
use crate::common::log::LogCode;
use crate::observability::{ConnectorStatus, Direction, Problem, Severity};

const RESTART_PROCESS: &str = "Then restart the process, which reads its files only at startup.";
const START_PROCESS: &str = "The process is exiting. Start it again once the cause is fixed.";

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
    /// The advice and the steps in one line.
    #[serde(rename = "next_step")]
    pub(crate) remedy: String,
    /// The steps of the cause and of the remedy, in the order in which they are taken.
    pub(crate) steps: Vec<Step>,
    /// The prose of `cause` and `remedy` without their steps.
    pub(super) prose: Prose,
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
    #[serde(skip)]
    pub(super) cause_parts: Option<Diagnostic>,
    /// The code of the problem's cause. It differs from `code` if that names only the effect.
    #[serde(skip)]
    pub(super) cause_code: Option<LogCode>,
    /// Whether the problem holds up its connector now. The error of a background task may be old.
    #[serde(skip)]
    pub(super) is_current: bool,
}

/// The sentences around the steps of a problem.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Prose {
    cause: Option<String>,
    details: Vec<String>,
    advice: String,
    closing: Option<String>,
    page: Option<String>,
}

impl ProblemNote {
    /// What has happened, without details and steps.
    pub(crate) fn cause_summary(&self) -> Option<&str> {
        self.prose.cause.as_deref()
    }

    /// The sentences that follow the summary of the cause.
    pub(crate) fn details(&self) -> &[String] {
        &self.prose.details
    }

    /// The sentences before the steps, which may be none.
    pub(crate) fn advice(&self) -> &str {
        &self.prose.advice
    }

    /// The sentences after the steps: the restart of the process, cautions and alternatives.
    pub(crate) fn closing(&self) -> Option<&str> {
        self.prose.closing.as_deref()
    }

    /// The page that the cause refers to, unless that is the runbook.
    pub(crate) fn page(&self) -> Option<&str> {
        let page = self.prose.page.as_deref();
        page.filter(|page| *page != self.runbook)
    }

    /// The cause with its parts, for a note that stands for this one.
    pub(super) fn whole_cause(&self) -> Option<Diagnostic> {
        let parts = self.cause_parts.clone();
        parts.or_else(|| self.cause.as_ref().map(Diagnostic::from))
    }

    /// Replaces the cause by one that has no steps.
    pub(super) fn set_cause(&mut self, cause: Diagnostic) {
        self.cause = Some(cause.to_string());
        self.prose.cause = Some(cause.summary.clone());
        self.prose.details.clone_from(&cause.details);
        self.cause_parts = Some(cause);
    }

    /// Adds the restart that the remedy needs. A process reads its files only at startup, so
    /// a restart of the connector would not apply a setting in a file. A process that is exiting restarts
    /// nothing. `has_failed` says whether this problem has stopped the connector.
    pub(super) fn with_restart(mut self, seen: &ObservedConnector, has_failed: bool) -> Self {
        let prose = &mut self.prose;
        let caveats = prose.closing.take().unwrap_or_default();
        let has_setting = self.steps.iter().any(|step| step.kind == StepKind::Setting);
        // The advice for a failure is general, and ends with the restart. The cause's steps say more.
        let advice = if has_failed {
            std::mem::take(&mut prose.advice)
        } else {
            String::new()
        };
        let cause = self.cause_parts.as_ref();
        let remedy = cause.and_then(Diagnostic::remedy);
        if has_failed && seen.is_process_exiting {
            let restart = restart_step(seen, "");
            self.steps.retain(|step| step.text != restart.text);
            if let Some(remedy) = remedy {
                prose.advice = remedy.to_owned();
            } else if self.steps.is_empty()
                && let Some(action) = advice.strip_suffix(", then restart the connector.")
            {
                prose.advice = format!("{action}.");
            }
            prose.closing = place_before_stream(&mut self.steps, START_PROCESS);
        } else if has_failed && let Some(remedy) = remedy {
            // The cause's steps are only the last resort. Each of their settings restarts a connector of a cluster.
            let restart = restart_step(seen, remedy.trim_end_matches('.')).manual();
            self.steps.retain(|step| step.text != restart.text);
            self.steps.insert(0, restart);
            if seen.is_from_file {
                prose.closing = Some(FILE_ADVICE.to_owned());
            }
        } else if has_setting && seen.is_from_file {
            prose.closing = place_before_stream(&mut self.steps, RESTART_PROCESS);
        } else if has_failed {
            let mut instruction = "Then restart the connector";
            if self.steps.is_empty() {
                instruction = advice.trim_end_matches('.');
            }
            // A remedy that is not among the steps may be in a file.
            if seen.is_from_file && (self.steps.is_empty() || prose.page.is_some()) {
                prose.closing = Some(FILE_ADVICE.to_owned());
            }
            let mut restart = restart_step(seen, instruction);
            if seen.figures.as_ref().is_ok_and(is_dismissed_by_restart) {
                restart = restart.manual();
            }
            self.steps.retain(|step| step.text != restart.text);
            let position = self.steps.iter().position(|step| step.needs_stream);
            self.steps
                .insert(position.unwrap_or(self.steps.len()), restart);
        }
        let restart = prose.closing.take().unwrap_or_default();
        prose.closing = Some(join_sentences(&[&restart, &caveats]));
        self.with_composed_remedy()
    }

    fn with_composed_remedy(mut self) -> Self {
        self.prose.closing.take_if(|text| text.is_empty());
        let steps = Step::in_one_line(&self.steps);
        self.remedy = join_sentences(&[self.advice(), &steps, self.closing().unwrap_or_default()]);
        self
    }
}

/// Puts `sentence` before the first step that needs the stream. Without such a step, returns it as the closing.
fn place_before_stream(steps: &mut [Step], sentence: &str) -> Option<String> {
    let Some(step) = steps.iter_mut().find(|step| step.needs_stream) else {
        return Some(sentence.to_owned());
    };
    step.instruction = format!("{sentence} {}", step.instruction);
    None
}

fn restart_step(seen: &ObservedConnector, instruction: &str) -> Step {
    let mut restart = Step::walpost(instruction, &["restart"]);
    restart.complete(&seen.files);
    restart
}

/// Whether the connector has a warning of lost events that its restart ends.
fn is_dismissed_by_restart(figures: &ConnectorStatus) -> bool {
    figures.direction == Direction::Sink
        && (figures.skipped_events > 0 || figures.dead_letters.lost > 0)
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
        let advice = problem.advice.unwrap_or(problem.remedy);
        let (title, advice) = if problem.is_obstacle {
            let title = sentence(&problem.title).trim_end_matches('.').to_owned();
            (title, sentence(&advice))
        } else {
            (problem.title, advice)
        };
        let mut prose = Prose {
            cause: problem.cause.clone(),
            advice,
            closing: Some(problem.caveat.clone()),
            ..Prose::default()
        };
        let mut steps = Vec::new();
        if let Some(parts) = problem.cause_parts.clone() {
            prose.closing = Some(join_sentences(&[parts.caveats(), &problem.caveat]));
            prose.cause = Some(parts.summary);
            prose.details = parts.details;
            prose.page = parts.page;
            steps = parts.steps;
        }
        steps.retain(|step| problem.steps.iter().all(|own| own.text != step.text));
        steps.extend(problem.steps);
        let note = Self {
            level: problem.level,
            title,
            lasting: problem.seconds.map(lasting),
            cause: problem.cause,
            cause_parts: problem.cause_parts,
            remedy: String::new(),
            steps,
            prose,
            runbook: problem.runbook,
            code: CodeName(problem.code.name().to_owned()),
            seconds: problem.seconds,
            fails_readiness,
            is_covered: false,
            connectors: Vec::new(),
            cause_code: problem.cause_code.or(Some(problem.code)),
            is_current: problem.is_obstacle || fails_readiness,
        };
        note.with_composed_remedy()
    }
}
