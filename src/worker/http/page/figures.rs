//! The figures of a connector, such as its lag. The overview has a column for each, and the connector's page lists
//! those that apply.
//!
//! "Last event" knows only the events that were delivered since the process started. "Delivery time" is the average
//! over the minute up to that event. In cluster mode, a sink's figures cover every worker. The lag of a failed sink
//! covers all its partitions.

use std::time::SystemTime;

use super::words::{bytes, duration, lasting, many, rate, timestamp};
use crate::common::text::count;
use crate::observability::{
    ConnectorStatus, Direction, LastComparison, Recoveries, VerificationStatus,
};
use crate::worker::verdict::snapshot;
use crate::worker::verdict::verification::{Verification, VerificationState};

/// The web UI predicts when a slot reaches its WAL limit only if that is less than this many
/// seconds away.
const FORESEEABLE: f64 = 7.0 * 86_400.0;

/// The lag in seconds below which a source counts as caught up.
const NEGLIGIBLE_LAG: f64 = 0.05;

/// The headings of the figures, in the order of [`of`].
pub(super) const COLUMNS: [&str; 7] = [
    "Events/s",
    "Last event",
    "Delivery time",
    LAG,
    "Retained WAL",
    "Verification",
    "Dead letters",
];

/// The column that also has the chart of the lag.
pub(super) const LAG: &str = "Lag";

/// A value with any lines of detail below it.
#[derive(Debug)]
pub(super) struct Figure {
    pub(super) value: Phrase,
    pub(super) details: Vec<Phrase>,
}

#[derive(Debug, Default)]
pub(super) struct Phrase {
    pub(super) text: String,
    /// The exact time that `text` gives as an age. It is shown on hover.
    pub(super) time: Option<String>,
    /// The section of the manual that `text` links to.
    pub(super) page: Option<&'static str>,
}

impl Figure {
    fn new(value: impl Into<Phrase>) -> Self {
        Self {
            value: value.into(),
            details: Vec::new(),
        }
    }

    fn with(mut self, detail: impl Into<Phrase>) -> Self {
        self.details.push(detail.into());
        self
    }
}

impl Phrase {
    /// The age of something that happened `seconds` ago, after `words`.
    pub(super) fn ago(words: &str, seconds: f64) -> Self {
        Self {
            text: format!("{words}{} ago", lasting(seconds)),
            time: Some(timestamp(unix_now() - seconds)),
            page: None,
        }
    }

    /// As [`Phrase::ago`], for a Unix time.
    fn at(words: &str, unix_seconds: f64) -> Self {
        Self {
            time: Some(timestamp(unix_seconds)),
            ..Self::ago(words, unix_now() - unix_seconds)
        }
    }

    fn link(text: &str, page: &'static str) -> Self {
        Self {
            page: Some(page),
            ..Self::from(text)
        }
    }
}

impl From<String> for Phrase {
    fn from(text: String) -> Self {
        Self {
            text,
            ..Self::default()
        }
    }
}

impl From<&str> for Phrase {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

fn unix_now() -> f64 {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed();
    since_epoch.unwrap_or_default().as_secs_f64()
}

/// Returns the figure for each of [`COLUMNS`], or `None` where the connector has none.
pub(super) fn of(status: &ConnectorStatus) -> [Option<Figure>; COLUMNS.len()] {
    if status.direction == Direction::Reconciliation {
        let verification = Some(reconciliation(status));
        return [None, None, None, None, None, verification, None];
    }
    [
        Some(Figure::new(rate(status.events_per_second))),
        Some(last_event(status)),
        delivery_time(status),
        Some(lag(status)),
        retained_wal(status),
        verification(status),
        dead_letters(status),
    ]
}

fn last_event(status: &ConnectorStatus) -> Figure {
    match status.last_delivered_seconds_ago {
        // Events from before a restart are unknown.
        None => Figure::new("none").with("since the start"),
        Some(seconds) if seconds < 3.0 => Figure::new(Phrase {
            text: "now".to_owned(),
            ..Phrase::ago("", seconds)
        }),
        Some(seconds) => Figure::new(Phrase::ago("", seconds)),
    }
}

fn delivery_time(status: &ConnectorStatus) -> Option<Figure> {
    let seconds = status.recent_delivery_seconds?;
    let milliseconds = seconds * 1_000.0;
    let value = if milliseconds < 0.95 {
        "< 1 ms".to_owned()
    } else if milliseconds < 999.5 {
        format!("{milliseconds:.0} ms")
    } else {
        duration(seconds)
    };
    Some(Figure::new(value).with("recent average"))
}

fn lag(status: &ConnectorStatus) -> Figure {
    if status.direction == Direction::Sink {
        return sink_lag(status);
    }
    let lag = status.source.delivered_lag();
    let figure = match lag.seconds {
        None => Figure::new("unknown"),
        Some(seconds) if seconds < NEGLIGIBLE_LAG => Figure::new("none"),
        Some(seconds) => {
            let mut behind = Figure::new(duration(seconds));
            behind
                .details
                .extend(lag.bytes.map(bytes).map(Phrase::from));
            behind
        }
    };
    let Some(progress) = snapshot::describe(status) else {
        return figure;
    };
    // A transactional snapshot precedes the stream, so there is no lag yet.
    if status.source.snapshot.is_some() {
        Figure::new("snapshot").with(progress)
    } else {
        figure.with(format!("snapshot: {progress}"))
    }
}

fn sink_lag(status: &ConnectorStatus) -> Figure {
    let sink = &status.sink;
    let records = sink.lag_records.as_ref().map(|lags| lags.values().sum());
    let mut figure = match records {
        None => Figure::new("unknown"),
        Some(0) => Figure::new("none"),
        Some(records) => Figure::new(many(records, "record")),
    };
    if let Some(events @ 1..) = sink.waiting_events {
        figure = figure.with(format!("{} waiting", many(events, "event")));
    }
    if let Some(seconds @ 1..) = sink.oldest_waiting_seconds {
        figure = figure.with(format!("the oldest for {}", lasting(seconds as f64)));
    }
    figure
}

fn retained_wal(status: &ConnectorStatus) -> Option<Figure> {
    let slot = status.source.slot.as_ref()?;
    let Some(retained) = slot.retained_bytes else {
        return Some(Figure::new("unknown"));
    };
    let figure = Figure::new(bytes(retained));
    let Some(limit) = status.source.wal_limit_bytes() else {
        return Some(figure.with(Phrase::link("no limit", "wal-retention.md#set-a-limit")));
    };
    let figure = figure.with(format!("limit {}", bytes(limit)));
    Some(match slot.seconds_to_limit.map(|seconds| seconds as f64) {
        Some(seconds) if seconds < FORESEEABLE => {
            figure.with(format!("reached in {}", lasting(seconds)))
        }
        _ => figure,
    })
}

fn verification(status: &ConnectorStatus) -> Option<Figure> {
    let recovery = status.source.recoveries.as_ref().and_then(recovered);
    let Some(verification) = Verification::of(status) else {
        // A recovery ends while the connector is starting, when its verification may be unknown.
        return recovery.map(|recovery| Figure::new("unknown").with(recovery));
    };
    let mut figure = match verification.state {
        VerificationState::OnRequest => {
            comparison(status.change_events.marks.last_comparison.as_ref())
        }
        VerificationState::Off => {
            Figure::new(Phrase::link("off", "verification.md#in-the-background"))
        }
        _ => background_verification(&verification, status.source.verification.as_ref()),
    };
    figure.details.extend(recovery);
    Some(figure)
}

fn comparison(last: Option<&LastComparison>) -> Figure {
    let Some(last) = last else {
        return Figure::new(Phrase::link(
            "on request",
            "verification.md#with-change-events",
        ));
    };
    let compared = Phrase::at("compared ", last.timestamp_seconds as f64);
    let figure = Figure::new(last.verdict.text()).with(compared);
    if last.all_tables {
        figure
    } else {
        figure.with(format!("only {}", many(last.tables, "table")))
    }
}

fn background_verification(
    verification: &Verification,
    status: Option<&VerificationStatus>,
) -> Figure {
    let mut figure = Figure::new(verification.text.as_str());
    let Some(status) = status else {
        return figure;
    };
    if let Some(through) = verification.through_timestamp_seconds {
        let events = count(status.published_events());
        figure = Figure::new(format!("{events} verified")).with(Phrase::at("through ", through));
    }
    if status.error.is_some() {
        figure = figure.with("the last comparison failed");
    }
    if !status.unverified.is_empty() {
        figure = figure.with("some could not be compared");
    }
    if let more @ 1.. = status.unpublished_events {
        figure = figure.with(format!("{} dead-lettered or dropped", count(more)));
    }
    figure
}

fn recovered(recoveries: &Recoveries) -> Option<Phrase> {
    if recoveries.causes.is_empty() {
        return None;
    }
    let rows = many(recoveries.published_rows, "row");
    let causes = Vec::from_iter(recoveries.causes.keys().map(String::as_str)).join(", ");
    let mut text = format!("recovered {rows} ({causes})");
    if recoveries.removed_rows > 0 {
        let events = many(recoveries.removed_rows, "event");
        text += &format!(", {events} in Kafka without a row");
    }
    Some(text.into())
}

fn reconciliation(status: &ConnectorStatus) -> Figure {
    let Some(last) = &status.reconciliation else {
        return Figure::new("not compared yet");
    };
    let mut figure = Figure::new(many(status.differences(), "difference"))
        .with(Phrase::ago("compared ", last.seconds_ago));
    // A paused, retrying or failed connector does not keep the schedule.
    if status.state == "reconciling" {
        figure
            .details
            .extend(last.next_run_in_seconds.map(next_run));
    }
    for (class, number) in &last.findings {
        if *number > 0 {
            let text = format!("{class} {}", count(*number));
            figure = figure.with(Phrase::link(&text, "reconcile.md#run-it"));
        }
    }
    figure
}

fn next_run(seconds: f64) -> Phrase {
    if seconds < 1.0 {
        return "next run now".into();
    }
    Phrase {
        time: Some(timestamp(unix_now() + seconds)),
        ..format!("next run in {}", lasting(seconds)).into()
    }
}

fn dead_letters(status: &ConnectorStatus) -> Option<Figure> {
    status.dead_letters.topic.as_ref()?;
    Some(match status.dead_letters.pending {
        Some(pending) => Figure::new(count(pending)).with("pending"),
        None => Figure::new("unknown"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::worker::verdict::tests::working;

    /// The value and details in `column`, or nothing if the connector has no such figure.
    fn shown(status: &ConnectorStatus, column: &str) -> Vec<String> {
        let index = COLUMNS.iter().position(|name| *name == column).unwrap();
        let figure = of(status).into_iter().nth(index).unwrap();
        let phrases = figure
            .into_iter()
            .flat_map(|figure| [figure.value].into_iter().chain(figure.details));
        phrases.map(|phrase| phrase.text).collect()
    }

    #[test]
    fn the_delivery_time_is_in_milliseconds_below_a_second() {
        let mut status = working(Direction::Source);
        status.recent_delivery_seconds = None;
        assert_eq!(shown(&status, "Delivery time"), [""; 0]);
        for (seconds, expected) in [
            (0.000_2, "< 1 ms"),
            (0.012_4, "12 ms"),
            (0.999_9, "1.0 s"),
            (42.0, "42 s"),
        ] {
            status.recent_delivery_seconds = Some(seconds);
            assert_eq!(shown(&status, "Delivery time")[0], expected);
        }
    }

    #[test]
    fn a_threshold_that_only_warns_is_no_limit_of_the_retained_wal() {
        let mut status = working(Direction::Source);
        let slot = status.source.slot.as_mut().unwrap();
        slot.retained_bytes = Some(12_000);
        slot.limit_bytes = Some(4 << 30);
        slot.seconds_to_limit = Some(600);
        status.source.figures.has_wal_limit = Some(false);
        assert_eq!(shown(&status, "Retained WAL"), ["12 kB", "no limit"]);
        status.source.figures.has_wal_limit = Some(true);
        let expected = ["12 kB", "limit 4.0 GB", "reached in 10 min"];
        assert_eq!(shown(&status, "Retained WAL"), expected);
    }

    #[test]
    fn a_recovery_is_shown_also_while_the_connector_does_not_stream() {
        for state in ["starting", "retrying", "stopped"] {
            let mut status = working(Direction::Source);
            status.state = state.to_owned();
            assert_eq!(shown(&status, "Verification"), [""; 0], "{state}");
            let recoveries = status.source.recoveries.as_mut().unwrap();
            recoveries.causes.insert("late_table".to_owned(), 1);
            recoveries.published_rows = 2;
            let expected = ["unknown", "recovered 2 rows (late_table)"];
            assert_eq!(shown(&status, "Verification"), expected, "{state}");
        }
    }

    #[test]
    fn after_a_restart_the_figures_say_only_what_is_known() {
        let mut status = working(Direction::Source);
        status.last_delivered_seconds_ago = None;
        assert_eq!(shown(&status, "Last event"), ["none", "since the start"]);
        let through = unix_now() - 130.0;
        for (members, expected) in [
            (
                json!({ "verified_through_timestamp_seconds": through }),
                &["486 verified", "through 2 min ago"][..],
            ),
            (json!({}), &["not compared yet"]),
            (json!({ "missing_events": 2 }), &["2 events missing"]),
            (
                json!({ "error": "denied" }),
                &["not compared yet", "the last comparison failed"],
            ),
            (json!({ "interval_seconds": null }), &["off"]),
        ] {
            let mut verification = json!({ "verified_events": 486, "interval_seconds": 60 });
            for (name, value) in members.as_object().unwrap() {
                verification[name] = value.clone();
            }
            status.source.verification = serde_json::from_value(verification).unwrap();
            assert_eq!(shown(&status, "Verification"), expected);
        }
    }
}
