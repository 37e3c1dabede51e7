//! Formats a connector's status for the web UI, without I/O.

use super::actions::{Action, actions};
use super::chart::Chart;
use super::words::{bytes, count, duration, lasting, many, rate, timestamp};
use crate::observability::{ConnectorStatus, Direction, Recoveries, Severity, VerificationStatus};
use crate::worker::herder::Kind;
use crate::worker::http::connect::encoded;
use crate::worker::verdict::snapshot::InitialSnapshot;
use crate::worker::verdict::{ConnectorVerdict, ObservedConnector, ProblemNote};

/// The web UI predicts when a slot reaches its WAL limit only if that is less than this many
/// seconds away.
const FORESEEABLE: f64 = 7.0 * 86_400.0;

/// A labelled value in a connector's row, such as its lag, with an optional line of detail.
#[derive(Debug)]
pub(super) struct Figure {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) detail: String,
}

/// A connector's row in the web UI: its state, problems, statistics and buttons.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) level: Severity,
    /// The unique HTML id of the connector's row.
    pub(super) id: String,
    pub(super) name: String,
    pub(super) state: String,
    pub(super) about: String,
    pub(super) notes: Vec<ProblemNote>,
    pub(super) figures: Vec<Figure>,
    pub(super) chart: Option<Chart>,
    pub(super) actions: Vec<Action>,
    /// The URL of the connector's page, relative to the overview.
    pub(super) path: String,
    pub(super) has_letters: bool,
}

impl Row {
    pub(super) fn new(seen: &ObservedConnector, verdict: &ConnectorVerdict) -> Self {
        Self {
            level: verdict.level,
            id: format!("connector-{}", encoded(&seen.status.name)),
            name: seen.status.name.clone(),
            state: verdict.state.clone(),
            about: about(seen),
            notes: verdict.own_notes().cloned().collect(),
            figures: seen.figures.as_ref().map(figures).unwrap_or_default(),
            chart: seen.figures.as_ref().ok().map(Chart::lag),
            actions: actions(seen),
            path: format!("page/connectors/{}", encoded(&seen.status.name)),
            has_letters: seen
                .figures
                .as_ref()
                .is_ok_and(|it| it.dead_letters.topic.is_some()),
        }
    }
}

/// Builds a connector's subtitle from the direction of its data, its active or standby role, and
/// its worker.
fn about(seen: &ObservedConnector) -> String {
    let direction = seen.figures.as_ref().map(|figures| figures.direction);
    let way = match (direction, seen.status.kind) {
        (Ok(Direction::Reconciliation), _) => "reconciliation",
        (Ok(Direction::Source), _) | (Err(_), Kind::Source) => "Postgres → Kafka",
        (Ok(Direction::Sink), _) | (Err(_), Kind::Sink) => "Kafka → Postgres",
        (Err(_), Kind::Unknown) => "unsupported type",
    };
    let mut parts = vec![way.to_owned()];
    if let Ok(figures) = &seen.figures {
        match (figures.role.as_str(), &figures.detail.holder) {
            ("standby", Some(holder)) => parts.push(format!("standby, {holder} has the slot")),
            ("active", _) if figures.direction == Direction::Source => {
                parts.insert(0, "active".to_owned());
            }
            _ => {}
        }
    }
    parts.extend(seen.worker.as_ref().map(|worker| format!("on {worker}")));
    parts.join(" · ")
}

/// Formats the statistics of a connector's row in a fixed order, so that they line up across rows.
fn figures(figures: &ConnectorStatus) -> Vec<Figure> {
    if let Some(last) = &figures.reconciliation {
        let found = last.findings.iter().filter(|(_, count)| **count > 0);
        let found: Vec<_> = found
            .map(|(class, number)| format!("{class} {}", count(*number)))
            .collect();
        return vec![
            figure(
                "Compared",
                format!("{} ago", lasting(last.seconds_ago)),
                String::new(),
            ),
            figure(
                "Differences",
                count(figures.differences()),
                found.join(", "),
            ),
        ];
    }
    if figures.direction == Direction::Reconciliation {
        return vec![figure("Compared", "not yet".to_owned(), String::new())];
    }
    let ago = figures.last_delivered_seconds_ago;
    let last = ago.map_or("none yet".to_owned(), |ago| {
        if ago < 3.0 {
            "now".to_owned()
        } else {
            format!("{} ago", lasting(ago))
        }
    });
    let mut shown = vec![
        figure("Events/s", rate(figures.events_per_second), String::new()),
        figure("Last event", last, String::new()),
    ];
    // A transactional snapshot precedes the stream, so there is no lag yet.
    if figures.source.snapshot.is_none() {
        shown.push(behind(figures));
    }
    shown.extend(InitialSnapshot::of(figures).map(|it| figure("Snapshot", it.rows(), it.detail())));
    shown.extend(figures.source.slot.as_ref().map(|slot| {
        let limit = slot.limit_bytes.map(|limit| format!("of {}", bytes(limit)));
        let left = slot.seconds_to_limit.map(|left| left as f64);
        let left = left.filter(|left| *left < FORESEEABLE);
        let left = left.map(|left| format!("full in {}", lasting(left)));
        let detail: Vec<_> = limit.into_iter().chain(left).collect();
        figure(
            "Retained WAL",
            slot.retained_bytes.map_or_else(unknown, bytes),
            detail.join(", "),
        )
    }));
    if figures.direction == Direction::Sink {
        let oldest = figures
            .sink
            .oldest_waiting_seconds
            .filter(|oldest| *oldest > 0);
        shown.push(figure(
            "Waiting",
            figures.sink.waiting_events.map_or_else(unknown, count),
            oldest.map_or(String::new(), |oldest| {
                format!("oldest {}", lasting(oldest as f64))
            }),
        ));
    }
    if figures.dead_letters.topic.is_some() {
        let pending = figures.dead_letters.pending.map_or_else(unknown, count);
        shown.push(figure("Dead letters", pending, "pending".to_owned()));
    }
    shown.extend(figures.source.verification.as_ref().and_then(verified));
    shown.extend(figures.source.verification.as_ref().map(missing_events));
    let recoveries = figures.source.recoveries.as_ref();
    shown.extend(
        recoveries
            .filter(|all| !all.causes.is_empty())
            .map(recovered),
    );
    shown
}

fn verified(verification: &VerificationStatus) -> Option<Figure> {
    let through = timestamp(verification.verified_through_timestamp_seconds?);
    let events = count(verification.published_events()?);
    let detail = match verification.unpublished_events {
        0 => format!("through {through}"),
        more => format!(
            "through {through}; {} more dead-lettered or dropped",
            count(more)
        ),
    };
    Some(figure("Verified events", events, detail))
}

fn missing_events(verification: &VerificationStatus) -> Figure {
    let ago = verification.last_success_seconds_ago;
    figure(
        "Missing events",
        verification.missing_events.map_or_else(unknown, count),
        ago.map_or("not compared yet".to_owned(), |ago| {
            format!("compared {} ago", lasting(ago))
        }),
    )
}

fn recovered(recoveries: &Recoveries) -> Figure {
    let mut detail: Vec<_> = recoveries.causes.keys().cloned().collect();
    if recoveries.removed_rows > 0 {
        detail.push(format!(
            "{} in Kafka without a row",
            many(recoveries.removed_rows, "event")
        ));
    }
    figure(
        "Recovered",
        many(recoveries.published_rows, "row"),
        detail.join(", "),
    )
}

fn behind(figures: &ConnectorStatus) -> Figure {
    match &figures.sink.lag_records {
        Some(lag) => figure("Lag", many(lag.values().sum(), "record"), String::new()),
        None if figures.direction == Direction::Sink => figure("Lag", unknown(), String::new()),
        None => {
            let lag = figures.source.delivered_lag();
            let detail = lag.bytes.map_or(String::new(), bytes);
            figure("Lag", lag.seconds.map_or_else(unknown, duration), detail)
        }
    }
}

fn unknown() -> String {
    "unknown".to_owned()
}

fn figure(name: &'static str, value: String, detail: String) -> Figure {
    Figure {
        name,
        value,
        detail,
    }
}
