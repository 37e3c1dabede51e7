//! What the page says first: whether all is well, and if not, what helps. Pure.

use super::notes::{Level, Note, STUCK};
use super::view::{Row, Seen};
use super::words::{duration, lasting, many, rate, sentence};

/// A shorter silence is part of a busy day.
const NOTICEABLE: f64 = 3.0;

/// The first thing to be read: whether all is well, and if not, what helps.
#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) level: Level,
    pub(super) headline: String,
    /// What helps, or that nothing has to.
    pub(super) summary: String,
    /// How many are how, and what flows through all.
    pub(super) tally: String,
    /// That Kafka does not answer: then that is behind whatever else is wrong.
    pub(super) kafka: Option<Note>,
}

impl Verdict {
    /// Which connectors there are is not known yet.
    pub(super) fn starting(why: &str) -> Self {
        Self {
            level: Level::Waiting,
            headline: "Starting".to_owned(),
            summary: sentence(why),
            tally: String::new(),
            kafka: None,
        }
    }

    /// `rows` have the worst first.
    pub(super) fn new(rows: &[Row], seen: &[Seen]) -> Self {
        let Some(worst) = rows.first() else {
            return Self {
                level: Level::Good,
                headline: "No connector yet".to_owned(),
                summary: "Create one with POST /connectors.".to_owned(),
                tally: String::new(),
                kafka: None,
            };
        };
        let level = worst.level;
        let alike = rows
            .iter()
            .filter(|row| row.level.class() == level.class())
            .count();
        let of = format!("{alike} of {} connectors", rows.len());
        let note = worst.notes.first();
        let headline = match (level, alike) {
            (Level::Good | Level::Off, _) => "All is well".to_owned(),
            (Level::Stopped, 1) => format!("{} was stopped by an error", worst.name),
            (Level::Stuck, 1) => format!("{} is stalled", worst.name),
            (Level::Stopped | Level::Stuck, _) => format!("{of} are stalled"),
            (Level::Look, 1) => format!("{} needs attention", worst.name),
            (Level::Look, _) => format!("{of} need attention"),
            (Level::Waiting, 1) => format!("{} is waiting", worst.name),
            (Level::Waiting, _) => format!("{of} are waiting"),
        };
        let summary = match (level, note) {
            (Level::Good | Level::Off, _) | (_, None) => delivered(seen),
            // The headline has said it.
            (Level::Stopped, Some(note)) => note.remedy.clone(),
            (_, Some(note)) => format!("{}. {}", note.title, note.remedy),
        };
        Self {
            level,
            headline,
            summary,
            tally: tally(rows, seen),
            kafka: None,
        }
    }

    /// Kafka has not answered for so long.
    pub(super) fn without_kafka(self, seconds: f64, cause: Option<String>) -> Self {
        if seconds < NOTICEABLE {
            return self;
        }
        let level = if seconds < STUCK {
            Level::Waiting
        } else {
            Level::Stuck
        };
        Self {
            level,
            headline: "Kafka is unreachable".to_owned(),
            summary: "Events stay in Postgres, and delivery resumes automatically. Check the \
                      brokers in bootstrap.servers and the network."
                .to_owned(),
            kafka: Some(Note {
                level,
                title: "No response".to_owned(),
                lasting: Some(lasting(seconds)),
                cause,
                remedy: String::new(),
            }),
            ..self
        }
    }
}

/// What a healthy fleet has achieved.
fn delivered(seen: &[Seen]) -> String {
    let told = seen.iter().filter_map(|one| one.figures.as_ref().ok());
    let latest = told
        .filter_map(|figures| figures.delivered().seconds)
        .fold(0.0, f64::max);
    match latest < 0.05 {
        true => "Everything is delivered.".to_owned(),
        false => format!("Events are delivered within {}.", duration(latest)),
    }
}

fn tally(rows: &[Row], seen: &[Seen]) -> String {
    let words = [
        (Level::Stopped, "failed"),
        (Level::Stuck, "stalled"),
        (Level::Look, "degraded"),
        (Level::Waiting, "waiting"),
        (Level::Off, "paused or stopped"),
        (Level::Good, "healthy"),
    ];
    let counted = words.into_iter().filter_map(|(level, word)| {
        let number = rows.iter().filter(|row| row.level == level).count();
        (number > 0).then(|| format!("{number} {word}"))
    });
    let flowing = seen.iter().filter_map(|one| one.figures.as_ref().ok());
    let flowing: f64 = flowing.map(|figures| figures.events_per_second).sum();
    format!(
        "{}: {}. {} events/s.",
        many(rows.len() as u64, "connector"),
        counted.collect::<Vec<_>>().join(", "),
        rate(flowing)
    )
}
