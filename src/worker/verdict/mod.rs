//! The verdict that the web UI, `/status` and `walpost status` show: whether a connector needs an
//! operator, why, and the next step. This module does no I/O; `http/gather` collects its input.

#[cfg(test)]
mod code_tests;
mod conditions;
mod delivery;
#[cfg(test)]
mod delivery_tests;
pub(super) mod figures;
#[cfg(test)]
mod level_tests;
pub(super) mod marks;
mod note;
mod notes;
mod outage;
mod partitions;
mod reconciliation;
#[cfg(test)]
mod recorded_tests;
mod recovery;
mod shared;
#[cfg(test)]
mod shared_tests;
pub(super) mod snapshot;
#[cfg(test)]
mod step_tests;
#[cfg(test)]
pub(super) mod tests;
mod transport;
pub(super) mod verification;
pub(super) mod words;

use serde::{Deserialize, Serialize};

use crate::common::diagnostic::ConnectorFiles;
use crate::common::log::LogCode;
use crate::config::EditedFile;
use crate::observability::{
    ConnectorStatus, Direction, Problem, RunStatus, Severity, StatusLevel, corrective_action,
};
use crate::worker::cluster::CONFIG_LOSS_REMEDY;
use crate::worker::herder::{KafkaOutage, Refusal, State, Status};
pub(crate) use note::ProblemNote;
use notes::notes;
use shared::Member;
pub(crate) use verification::Verification;
use words::{duration, many, rate, sentence};

/// The number of seconds without a response from any broker after which the status reports a Kafka
/// outage.
pub(super) const NOTICEABLE: f64 = 3.0;

const ALL_IS_WELL: &str = "All is well";

const FILE_ADVICE: &str = "If you edit a configuration file, restart the process instead: it reads \
                           its files only at startup.";

/// The input of the verdict for one connector: its Kafka Connect status, and its entry in `/status`
/// or the reason why that is unavailable.
#[derive(Debug)]
pub(crate) struct ObservedConnector {
    pub(crate) status: Status,
    pub(crate) figures: Result<ConnectorStatus, String>,
    /// The id of the worker that runs the connector; `None` if no other worker is involved.
    pub(crate) worker: Option<String>,
    /// The log code of the error trace in `status`, if this worker knows it.
    pub(crate) failure_code: Option<LogCode>,
    pub(crate) is_from_file: bool,
    /// Whether the process is about to exit, so that it can no longer restart the connector.
    pub(crate) is_process_exiting: bool,
    pub(crate) files: ConnectorFiles,
}

impl ObservedConnector {
    /// Extends `advice` to restart a connector that is configured in a file, with the hint that an
    /// edited file needs a restart of the process.
    pub(crate) fn with_file_advice(&self, advice: &str) -> String {
        if self.is_from_file {
            format!("{advice} {FILE_ADVICE}")
        } else {
            advice.to_owned()
        }
    }
}

/// The overall health of a set of connectors, with their problems and the next step for an
/// operator. `walpost status` reads this type from workers of other releases, so a new member needs
/// a default.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) level: Severity,
    #[serde(default)]
    pub(crate) headline: String,
    /// The most severe problem and its next step or, without a problem, the lag.
    #[serde(default)]
    pub(crate) summary: String,
    #[serde(default)]
    pub(super) tally: String,
    /// A Kafka outage, or the loss of the config topic. It explains the connectors' other problems.
    kafka: Option<ProblemNote>,
    /// The verdict on each connector, the most severe first.
    #[serde(default)]
    pub(crate) connectors: Vec<ConnectorVerdict>,
    /// The causes that connectors share, such as an unreachable server.
    #[serde(default)]
    shared_causes: Vec<ProblemNote>,
    /// The files whose edits are not in effect. They are not problems, so they have no level.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) edited_files: Vec<EditedFile>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConnectorVerdict {
    pub(crate) name: String,
    pub(super) level: Severity,
    pub(crate) state: String,
    /// A text with the connector's event rate, lag and initial snapshot; empty for a standby, a
    /// reconciliation, or an unavailable status.
    pub(crate) progress: String,
    /// The connector's current run on each worker, first that of its owner.
    pub(crate) runs: Vec<RunStatus>,
    /// How far a source's delivery is verified; `None` if this process does not know.
    pub(crate) verification: Option<Verification>,
    /// A sentence about the automatic recoveries since the connector's process started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<String>,
    /// The connector's problems, the most severe first.
    pub(crate) problems: Vec<ProblemNote>,
    /// What is worth knowing about the connector, and is no problem.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<ProblemNote>,
}

impl ConnectorVerdict {
    /// Returns the problems to show with the connector: those that no other note covers. Its `notes` follow.
    pub(crate) fn own_notes(&self) -> impl Iterator<Item = &ProblemNote> {
        self.problems
            .iter()
            .filter(|note| !note.is_covered)
            .chain(&self.notes)
    }

    pub(super) fn new(seen: &ObservedConnector) -> Self {
        let mut problems: Vec<ProblemNote> = Vec::new();
        for problem in notes(seen) {
            // The further obstacles of a failed connector have its level, but have not stopped it.
            let is_failure = problem.level == Severity::Failed
                && problems.iter().all(|note| note.level != Severity::Failed);
            let problem = outage::explained(problem, seen).for_connector(&seen.files);
            problems.push(ProblemNote::from(problem).with_restart(seen, is_failure));
        }
        problems.sort_by_key(|note| note.level);
        let level = problems.first().map_or(Severity::Well, |note| note.level);
        let state = match (level, &seen.figures) {
            (Severity::Failed, _) => "failed",
            (Severity::Stalled, _) => "stalled",
            (_, Ok(figures)) => &figures.state,
            (_, Err(_)) => seen.status.connector.state.label(),
        };
        Self {
            name: seen.status.name.clone(),
            level,
            state: state.to_owned(),
            progress: seen.figures.as_ref().map(progress).unwrap_or_default(),
            runs: seen
                .figures
                .iter()
                .flat_map(|figures| figures.runs.clone())
                .collect(),
            verification: seen
                .figures
                .as_ref()
                .ok()
                .and_then(Verification::of)
                .map(|verification| verification.for_connector(&seen.files)),
            recovery: seen.figures.as_ref().ok().and_then(recovery::describe),
            problems,
            notes: seen
                .figures
                .iter()
                .flat_map(|figures| {
                    let status = &figures.change_events.marks;
                    let unused = partitions::note(&status.unused_partitions);
                    let limit = figures.source.figures.transport_limit.as_deref();
                    marks::automatic_note(&status.marked_tables)
                        .into_iter()
                        .chain(unused)
                        .chain(limit.map(transport::note))
                })
                .map(|note| ProblemNote::from(note).with_restart(seen, false))
                .collect(),
        }
    }
}

impl Verdict {
    /// Derives the overall health from the connectors in `seen`, which is an error until the worker
    /// knows its connectors. `outage` is set if no broker responds.
    pub(super) fn new(
        seen: Result<&[ObservedConnector], &Refusal>,
        outage: Option<KafkaOutage>,
    ) -> Self {
        let known = seen.unwrap_or_default();
        let mut connectors: Vec<_> = known.iter().map(ConnectorVerdict::new).collect();
        let mut kafka = outage.and_then(|outage| outage::note(outage, known));
        let members = connectors.iter_mut().zip(known);
        let mut members = Vec::from_iter(members.map(|(verdict, seen)| Member { verdict, seen }));
        let shared_causes = shared::find(&mut members, kafka.as_mut());
        connectors.sort_by(|one, other| (one.level, &one.name).cmp(&(other.level, &other.name)));
        // A failed connector does not resume with Kafka, and a dropped slot keeps no events.
        let only_waits = connectors
            .first()
            .is_none_or(|worst| worst.level != Severity::Failed)
            && !figures(known).into_iter().any(outage::has_dropped_slot);
        let (level, headline, summary) = match (&kafka, seen, connectors.first()) {
            (Some(outage), _, worst) if only_waits => (
                // The probe may have begun long after the outage.
                worst.map_or(outage.level, |it| it.level.min(outage.level)),
                "Kafka is unreachable".to_owned(),
                outage_summary(outage.cause_code.unwrap_or(LogCode::KafkaUnreachable)),
            ),
            (_, Err(refusal), _) => (
                Severity::Waiting,
                "Starting".to_owned(),
                sentence(&refusal.to_string()),
            ),
            (_, _, None) => (
                Severity::Well,
                "No connector yet".to_owned(),
                "Create one with POST /connectors.".to_owned(),
            ),
            (_, _, Some(worst)) => (
                worst.level,
                headline(worst, &connectors, known),
                match worst.problems.first() {
                    None => delivery::summary(known),
                    // The headline is its title.
                    Some(note) if matches!(note.level, Severity::Failed | Severity::Paused) => {
                        note.remedy.clone()
                    }
                    Some(note) => format!("{}. {}", note.title, note.remedy),
                },
            ),
        };
        Self {
            level,
            headline,
            summary,
            tally: tally(&connectors, known),
            kafka,
            connectors,
            shared_causes,
            edited_files: Vec::new(),
        }
    }

    /// Returns the problems to show before the connectors.
    pub(crate) fn common_notes(&self) -> Vec<&ProblemNote> {
        let notes = self.kafka.iter().chain(&self.shared_causes);
        notes.filter(|note| !note.is_covered).collect()
    }

    /// Whether the summary says nothing that the problems do not.
    pub(crate) fn is_summary_redundant(&self) -> bool {
        match (&self.kafka, self.connectors.first()) {
            (Some(note), _) => note.is_covered,
            (None, worst) => worst.is_some_and(|it| !it.problems.is_empty()),
        }
    }

    /// Whether a connector has a problem that connectors outside this verdict may share.
    pub(super) fn may_share_a_cause(&self) -> bool {
        let mut notes = self.connectors.iter().flat_map(|it| &it.problems);
        self.kafka.is_some() || notes.any(shared::may_be_shared)
    }

    /// Takes the notes of the connector `name` from the verdict on `all` connectors, so that a
    /// shared cause names each connector that it affects.
    pub(super) fn share_causes_with(&mut self, all: Verdict, name: &str) {
        let mut connectors = all.connectors.into_iter();
        // The connector may just have been deleted.
        if let Some(connector) = connectors.find(|it| it.name == name) {
            self.connectors = vec![connector];
            self.shared_causes = all.shared_causes;
            let is_relevant = |note: &ProblemNote| {
                note.connectors.iter().any(|it| it == name)
                    || self
                        .kafka
                        .as_ref()
                        .is_some_and(|it| it.cause_code == note.cause_code)
            };
            self.shared_causes.retain(is_relevant);
        }
    }

    /// Adds the edited files. The level stays, but "All is well" would read as if the edits were in effect.
    pub(super) fn with_edited_files(mut self, edited_files: Vec<EditedFile>) -> Self {
        if self.headline == ALL_IS_WELL && !edited_files.is_empty() {
            "Running with the settings from before an edit".clone_into(&mut self.headline);
        }
        Self {
            edited_files,
            ..self
        }
    }

    /// Puts the loss of the config topic first, if there is a `cause`. The remedies of other problems
    /// may include a restart, which would discard the last copy of the configuration.
    pub(super) fn with_config_loss(self, cause: Option<String>) -> Self {
        if cause.is_none() {
            return self;
        }
        let note = Problem::new("Config topic lost", "", LogCode::ConfigLost);
        Self {
            level: self.level.min(Severity::Attention),
            headline: "The worker's configuration is lost".to_owned(),
            summary: sentence(CONFIG_LOSS_REMEDY),
            kafka: Some(note.caused_by(cause).into()),
            ..self
        }
    }
}

/// Returns each connector's level for the metrics: that of a verdict on this connector alone. The
/// Kafka probe is left out, because it runs only for a viewer, on whom an alert must not depend.
pub(super) fn levels(seen: &[ObservedConnector], config_loss: Option<&str>) -> Vec<StatusLevel> {
    let level = |connector: &ObservedConnector| {
        let verdict = Verdict::new(Ok(std::slice::from_ref(connector)), None)
            .with_config_loss(config_loss.map(str::to_owned));
        StatusLevel {
            connector: connector.status.name.clone(),
            level: verdict.level.label(),
        }
    };
    seen.iter().map(level).collect()
}

fn headline(
    worst: &ConnectorVerdict,
    all: &[ConnectorVerdict],
    seen: &[ObservedConnector],
) -> String {
    let is_alike = |other: &&ConnectorVerdict| other.level.class() == worst.level.class();
    let alike = all.iter().filter(is_alike).count();
    let name = &worst.name;
    let several = format!("{alike} of {} connectors", all.len());
    let is_paused = |one: &ObservedConnector| {
        one.status.name == *name && one.status.connector.state == State::Paused
    };
    match (worst.level, alike) {
        (Severity::Well, _) => match standbys(seen)[..] {
            [] => ALL_IS_WELL.to_owned(),
            [name] => format!("{name} stands by"),
            ref names => format!("{} of {} connectors stand by", names.len(), all.len()),
        },
        (Severity::Failed, 1) => format!("{name} was stopped by an error"),
        (Severity::Stalled, 1) => format!("{name} is stalled"),
        (Severity::Failed, _) => format!("{several} are failed or stalled"),
        (Severity::Stalled, _) => format!("{several} are stalled"),
        (Severity::Attention, 1) => format!("{name} needs attention"),
        (Severity::Attention, _) => format!("{several} need attention"),
        (Severity::Waiting, 1) => format!("{name} is waiting"),
        (Severity::Waiting, _) => format!("{several} are waiting"),
        (Severity::Paused, 1) if seen.iter().any(is_paused) => format!("{name} is paused"),
        (Severity::Paused, 1) => format!("{name} is stopped"),
        (Severity::Paused, _) => format!("{several} are paused or stopped"),
    }
}

fn figures(seen: &[ObservedConnector]) -> Vec<&ConnectorStatus> {
    seen.iter().flat_map(|one| &one.figures).collect()
}

fn standbys(seen: &[ObservedConnector]) -> Vec<&str> {
    let standbys = figures(seen).into_iter().filter(|it| it.is_standby());
    standbys.map(|it| it.name.as_str()).collect()
}

fn outage_summary(code: LogCode) -> String {
    let action = corrective_action(code).unwrap_or("fix the reported problem");
    format!(
        "{} Events stay in Postgres, and delivery resumes automatically.",
        sentence(action)
    )
}

fn progress(figures: &ConnectorStatus) -> String {
    let lag = match &figures.sink.lag_records {
        _ if figures.direction == Direction::Reconciliation => return String::new(),
        _ if figures.is_standby() => return String::new(),
        Some(lags) => Some(many(lags.values().sum(), "record")),
        None => figures.source.delivered_lag().seconds.map(duration),
    };
    let lag = lag.as_deref().unwrap_or("unknown");
    let mut stream = format!("{} events/s, lag {lag}", rate(figures.events_per_second));
    let slot = figures.source.slot.as_ref();
    if let ("stopped", Some(retained)) = (&*figures.state, slot.and_then(|it| it.retained_bytes)) {
        stream += &format!(", retained WAL {}", words::bytes(retained));
    }
    match snapshot::describe(figures) {
        Some(progress) => format!("{stream}; snapshot: {progress}"),
        None => stream,
    }
}

fn tally(connectors: &[ConnectorVerdict], seen: &[ObservedConnector]) -> String {
    if connectors.is_empty() {
        return String::new();
    }
    let words = [
        (Severity::Failed, "failed"),
        (Severity::Stalled, "stalled"),
        (Severity::Attention, "degraded"),
        (Severity::Waiting, "waiting"),
        (Severity::Paused, "paused or stopped"),
        (Severity::Well, "healthy"),
    ];
    let counted = words.into_iter().filter_map(|(level, word)| {
        let number = connectors.iter().filter(|one| one.level == level).count();
        (number > 0).then(|| format!("{number} {word}"))
    });
    let figures = seen.iter().flat_map(|one| &one.figures);
    format!(
        "{}: {}. {} events/s.",
        many(connectors.len() as u64, "connector"),
        counted.collect::<Vec<_>>().join(", "),
        rate(figures.map(|figures| figures.events_per_second).sum())
    )
}
