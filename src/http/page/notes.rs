//! What is to be said of a connector: what stands still, and what should be looked at. Pure.

use super::figures::{Figures, Marking, Obstacle, Verification};
use super::view::Seen;
use super::words::{lasting, many, sentence};
use crate::herder::State;

/// What has not moved for so long is stuck; before, it is only waiting. As for readiness.
pub(super) const STUCK: f64 = 30.0;

/// Events that are later than this are worth a look, also while they move. As the alert in
/// docs/alerts.md.
const LATE: f64 = 60.0;

/// A slot that reaches its limit sooner is, too.
const NEAR: f64 = 4.0 * 3600.0;

/// How a connector is, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    /// An error has ended it.
    Stopped,
    /// It should move and does not.
    Stuck,
    /// It works, and somebody should look at it.
    Look,
    /// It waits for something, not for long yet.
    Waiting,
    /// Somebody wanted it so.
    Off,
    /// As it should be.
    Good,
}

impl Level {
    /// For the style sheet.
    pub(super) fn class(self) -> &'static str {
        match self {
            Level::Stopped | Level::Stuck => "bad",
            Level::Look => "look",
            Level::Waiting => "wait",
            Level::Off => "off",
            Level::Good => "good",
        }
    }
}

/// Something to know about a connector.
#[derive(Debug)]
pub(super) struct Note {
    pub(super) level: Level,
    pub(super) title: String,
    pub(super) lasting: Option<String>,
    /// In the words of the log.
    pub(super) cause: Option<String>,
    pub(super) remedy: String,
}

impl Note {
    pub(super) fn runbook(&self) -> &str {
        let mut words = self
            .remedy
            .split(' ')
            .map(|word| word.trim_end_matches('.'));
        words
            .find(|word| super::runbooks::is_served(word))
            .unwrap_or("docs/troubleshooting.md")
    }
}

/// All that is to be said of it, from what it says itself or, without that, what the cluster knows.
pub(super) fn notes(seen: &Seen) -> Vec<Note> {
    let figures = match &seen.figures {
        Ok(figures) => figures,
        Err(why) => return untold(seen, why),
    };
    let mut notes: Vec<_> = figures
        .obstacles
        .iter()
        .map(|one| obstacle(figures, one))
        .collect();
    notes.extend(figures.verification.iter().flat_map(verification));
    notes.extend(figures.marking.as_ref().and_then(marking));
    notes.extend(warnings(figures));
    notes
}

fn marking(marking: &Marking) -> Option<Note> {
    (marking.error.is_some() || marking.lag_seconds > LATE).then(|| Note {
        cause: marking.error.clone(),
        ..look(
            "Delivered rows are not marked as sent",
            None,
            "Delivery continues. “walpost check” tests the statement; also look for row locks."
                .to_owned(),
        )
    })
}

fn verification(verification: &Verification) -> impl Iterator<Item = Note> {
    let missing = verification.missing_events.filter(|events| *events > 0);
    let missing = missing.map(|events| {
        look(
            &format!("{} missing from Kafka", many(events, "event")),
            None,
            "“walpost verify --all” lists the ids, and publishes the events with --repair."
                .to_owned(),
        )
    });
    let failing = verification.error.as_ref().map(|error| Note {
        cause: Some(error.clone()),
        ..look(
            "Delivery cannot be verified",
            None,
            "A loss would go unnoticed. “walpost check” tests what verification needs.".to_owned(),
        )
    });
    missing.into_iter().chain(failing)
}

fn obstacle(figures: &Figures, obstacle: &Obstacle) -> Note {
    let lasts = obstacle.seconds.is_none_or(|seconds| seconds >= STUCK);
    let level = match figures.state.as_str() {
        "stopped" => Level::Stopped,
        _ if lasts => Level::Stuck,
        _ => Level::Waiting,
    };
    Note {
        level,
        title: sentence(&obstacle.what).trim_end_matches('.').to_owned(),
        lasting: obstacle.seconds.map(lasting),
        cause: obstacle.cause.clone(),
        remedy: sentence(&obstacle.remedy),
    }
}

/// Somebody else has it, and does not tell more.
fn untold(seen: &Seen, why: &str) -> Vec<Note> {
    let tasks = seen.status.tasks.iter().map(|task| &task.standing);
    let failed = tasks
        .chain([&seen.status.connector])
        .find(|one| one.trace.is_some());
    if let Some(standing) = failed {
        let is_failed = standing.state == State::Failed;
        return vec![Note {
            level: if is_failed {
                Level::Stopped
            } else {
                Level::Off
            },
            title: if is_failed {
                "Stopped by an error"
            } else {
                "Not run by walpost"
            }
            .to_owned(),
            lasting: None,
            cause: standing.trace.clone(),
            remedy: match is_failed {
                true => "Fix the reported problem, then restart the connector.".to_owned(),
                false => String::new(),
            },
        }];
    }
    if matches!(seen.status.connector.state, State::Paused | State::Stopped) {
        return Vec::new();
    }
    vec![look("Status unavailable", None, why.to_owned())]
}

fn look(title: &str, lasting: Option<String>, remedy: String) -> Note {
    Note {
        level: Level::Look,
        title: title.to_owned(),
        lasting,
        cause: None,
        remedy,
    }
}

/// What moves, and still should be looked at.
fn warnings(figures: &Figures) -> Vec<Note> {
    let mut notes = Vec::new();
    let late = figures
        .delivered()
        .seconds
        .filter(|seconds| *seconds > LATE);
    if let Some(late) = late.filter(|_| figures.obstacles.is_empty() && figures.state != "paused") {
        let remedy = match figures.events_per_second > 0.0 {
            true => {
                "Events are flowing. If the lag does not shrink, see docs/alerts.md#walpostlate."
            }
            false => "No events are reaching Kafka. A large transaction may be in progress.",
        };
        notes.push(look(
            "Events are late",
            Some(lasting(late)),
            remedy.to_owned(),
        ));
    }
    if let Some(slot) = &figures.slot {
        let near = slot.seconds_to_limit.filter(|left| *left < NEAR);
        let at_risk = slot.wal_status.as_deref() == Some("unreserved");
        if near.is_some() || at_risk {
            let left = near.map_or(String::new(), |left| format!(" in {}", lasting(left)));
            notes.push(look(
                &format!("The slot will reach its WAL retention limit{left}"),
                None,
                "Postgres then invalidates the slot and events are lost. Restore delivery, or \
                 raise max_slot_wal_keep_size."
                    .to_owned(),
            ));
        }
    }
    if let Some(blocked) = figures
        .dead_letters
        .blocked_aggregates
        .filter(|blocked| *blocked > 0)
    {
        let letters = figures.dead_letters.blocking_letters.unwrap_or_default();
        notes.push(look(
            &format!(
                "{} blocked by {}",
                many(blocked, "aggregate"),
                many(letters, "dead letter")
            ),
            None,
            "Later events of these aggregates are blocked. Replay or discard the dead-letter records."
                .to_owned(),
        ));
    }
    let oldest = figures
        .oldest_waiting_seconds
        .filter(|oldest| *oldest > LATE);
    if let (Some(oldest), Some(events)) = (oldest, figures.waiting_events) {
        notes.push(look(
            &format!("Waiting for an earlier version: {}", many(events, "event")),
            Some(lasting(oldest)),
            "The earlier event was lost or dead-lettered. Replay or resend it.".to_owned(),
        ));
    }
    if figures.differences() > 0 {
        notes.push(look(
            &format!(
                "Reconciliation found {}",
                many(figures.differences(), "difference")
            ),
            None,
            "“walpost reconcile” lists the keys, and repairs them with --repair.".to_owned(),
        ));
    }
    notes
}
