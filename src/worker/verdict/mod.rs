//! The verdict that the web UI, `/status` and `walpost status` show: whether anything waits for a person,
//! why, and the next step. It covers every type of connector, and both modes of a source. No I/O:
//! `http/gather` collects its input.

mod commands;
mod delivery;
#[cfg(test)]
mod delivery_tests;
pub(super) mod figures;
pub(super) mod marks;
pub(crate) mod notes;
#[cfg(test)]
pub(super) mod tests;
pub(super) mod words;

use serde::Serialize;

use crate::observability::{ConnectorStatus, Direction};
use crate::worker::herder::{Away, Refusal, State, Status};
pub(crate) use commands::ConfigFiles;
use notes::{Level, Note, STALL_SECONDS, notes};
use words::{duration, lasting, many, rate, sentence};

/// A broker can be slow to answer for this many seconds without an outage.
pub(super) const NOTICEABLE: f64 = 3.0;

/// A connector's status in Connect's terms, and its figures or the reason why they are unknown.
#[derive(Debug)]
pub(crate) struct Seen {
    pub(crate) status: Status,
    pub(crate) figures: Result<ConnectorStatus, String>,
    /// Its worker, if there are several.
    pub(crate) worker: Option<String>,
    pub(crate) is_from_file: bool,
    pub(crate) files: ConfigFiles,
}

impl Seen {
    fn complete_commands(&self, text: &str) -> String {
        self.files.complete_commands(text, &self.status.name)
    }

    /// `advice` to restart the connector, and what else a changed configuration needs.
    pub(crate) fn with_file_advice(&self, advice: &str) -> String {
        if self.is_from_file {
            format!(
                "{advice} If you edit a configuration file, restart the process instead: it reads \
                 its files only at startup."
            )
        } else {
            advice.to_owned()
        }
    }
}

/// The verdict on a set of connectors.
#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) level: Level,
    pub(super) headline: String,
    /// The worst problem and its next step, or what is known of delivery.
    pub(super) summary: String,
    pub(super) tally: String,
    /// Set if no broker responds, which then explains the other problems.
    pub(super) kafka: Option<Note>,
    /// The worst first.
    connectors: Vec<ConnectorVerdict>,
}

#[derive(Debug, Serialize)]
pub(super) struct ConnectorVerdict {
    name: String,
    pub(super) level: Level,
    pub(super) state: String,
    /// Its rate and lag, as far as they are known.
    progress: String,
    /// The worst first.
    pub(super) problems: Vec<Note>,
}

impl ConnectorVerdict {
    pub(super) fn new(seen: &Seen) -> Self {
        let mut problems = notes(seen);
        for note in problems.iter_mut().filter(|it| it.level == Level::Failed) {
            note.remedy = seen.with_file_advice(&note.remedy);
        }
        for note in &mut problems {
            note.remedy = seen.complete_commands(&note.remedy);
        }
        problems.sort_by_key(|note| note.level);
        let level = problems.first().map_or(Level::Well, |note| note.level);
        let state = match (level, &seen.figures) {
            (Level::Failed, _) => "failed",
            (Level::Stalled, _) => "stalled",
            (_, Ok(figures)) => &figures.state,
            (_, Err(_)) => seen.status.connector.state.label(),
        };
        Self {
            name: seen.status.name.clone(),
            level,
            state: state.to_owned(),
            progress: seen.figures.as_ref().map(progress).unwrap_or_default(),
            problems,
        }
    }
}

impl Verdict {
    /// `seen` is an error while the connectors are not known yet. `away` is set if no broker responds.
    pub(super) fn new(seen: Result<&[Seen], &Refusal>, away: Option<Away>) -> Self {
        let known = seen.unwrap_or_default();
        let mut connectors: Vec<_> = known.iter().map(ConnectorVerdict::new).collect();
        connectors.sort_by(|one, other| (one.level, &one.name).cmp(&(other.level, &other.name)));
        let kafka = away.and_then(kafka_outage);
        let (level, headline, summary) = match (&kafka, seen, connectors.first()) {
            // A failed connector does not resume with Kafka.
            (Some(outage), _, worst) if worst.is_none_or(|it| it.level != Level::Failed) => (
                // The probe may have begun long after the outage.
                worst.map_or(outage.level, |it| it.level.min(outage.level)),
                "Kafka is unreachable".to_owned(),
                "Events stay in Postgres, and delivery resumes automatically. Check the brokers in \
                 bootstrap.servers and the network."
                    .to_owned(),
            ),
            (_, Err(refusal), _) => (
                Level::Waiting,
                "Starting".to_owned(),
                sentence(&refusal.to_string()),
            ),
            (_, _, None) => (
                Level::Well,
                "No connector yet".to_owned(),
                "Create one with POST /connectors.".to_owned(),
            ),
            (_, _, Some(worst)) => (
                worst.level,
                headline(worst, &connectors, known),
                match worst.problems.first() {
                    None => delivery::summary(known),
                    // The headline is its title.
                    Some(note) if matches!(note.level, Level::Failed | Level::Paused) => {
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
        }
    }
}

fn headline(worst: &ConnectorVerdict, all: &[ConnectorVerdict], seen: &[Seen]) -> String {
    let is_alike = |other: &&ConnectorVerdict| other.level.class() == worst.level.class();
    let alike = all.iter().filter(is_alike).count();
    let name = &worst.name;
    let several = format!("{alike} of {} connectors", all.len());
    let is_paused =
        |one: &Seen| one.status.name == *name && one.status.connector.state == State::Paused;
    match (worst.level, alike) {
        (Level::Well, _) => match standbys(seen)[..] {
            [] => "All is well".to_owned(),
            [name] => format!("{name} stands by"),
            ref names => format!("{} of {} connectors stand by", names.len(), all.len()),
        },
        (Level::Failed, 1) => format!("{name} was stopped by an error"),
        (Level::Stalled, 1) => format!("{name} is stalled"),
        (Level::Failed | Level::Stalled, _) => format!("{several} are stalled"),
        (Level::Attention, 1) => format!("{name} needs attention"),
        (Level::Attention, _) => format!("{several} need attention"),
        (Level::Waiting, 1) => format!("{name} is waiting"),
        (Level::Waiting, _) => format!("{several} are waiting"),
        (Level::Paused, 1) if seen.iter().any(is_paused) => format!("{name} is paused"),
        (Level::Paused, 1) => format!("{name} is stopped"),
        (Level::Paused, _) => format!("{several} are paused or stopped"),
    }
}

fn figures(seen: &[Seen]) -> Vec<&ConnectorStatus> {
    seen.iter().flat_map(|one| &one.figures).collect()
}

fn standbys(seen: &[Seen]) -> Vec<&str> {
    let standbys = figures(seen).into_iter().filter(|it| it.is_standby());
    standbys.map(|it| it.name.as_str()).collect()
}

fn kafka_outage(away: Away) -> Option<Note> {
    let seconds = away.since.elapsed().as_secs_f64();
    (seconds >= NOTICEABLE).then(|| Note {
        level: if seconds < STALL_SECONDS {
            Level::Waiting
        } else {
            Level::Stalled
        },
        title: "No response".to_owned(),
        lasting: Some(lasting(seconds)),
        cause: away.cause,
        remedy: String::new(),
        runbook: "docs/troubleshooting.md#kafka-errors".to_owned(),
    })
}

fn progress(figures: &ConnectorStatus) -> String {
    let lag = match &figures.sink.lag_records {
        _ if figures.direction == Direction::Reconciliation => return String::new(),
        _ if figures.is_standby() => return String::new(),
        Some(lags) => Some(many(lags.values().sum(), "record")),
        None => figures.source.delivered_lag().seconds.map(duration),
    };
    let lag = lag.as_deref().unwrap_or("unknown");
    format!("{} events/s, lag {lag}", rate(figures.events_per_second))
}

fn tally(connectors: &[ConnectorVerdict], seen: &[Seen]) -> String {
    if connectors.is_empty() {
        return String::new();
    }
    let words = [
        (Level::Failed, "failed"),
        (Level::Stalled, "stalled"),
        (Level::Attention, "degraded"),
        (Level::Waiting, "waiting"),
        (Level::Paused, "paused or stopped"),
        (Level::Well, "healthy"),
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
