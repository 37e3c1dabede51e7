//! Which conditions raise `walpost_status_level`.

use serde_json::json;

use super::figures::own;
use super::tests::{about, seen, working};
use super::{ConnectorVerdict, levels};
use crate::observability::{
    self, ConcernKind, ConnectorStatus, Direction, MetricsFormat, Observability, Trouble, render,
};
use crate::worker::herder::State;

/// Asserts that both the status and the metrics have the `expected` level.
#[track_caller]
fn assert_level(state: State, figures: ConnectorStatus, expected: &str) {
    let connector = seen("orders", state, figures);
    assert_eq!(json!(ConnectorVerdict::new(&connector).level), expected);
    let levels = levels(&[connector], None);
    let page = render(
        &Observability::new(),
        MetricsFormat::Prometheus,
        None,
        &levels,
    )
    .unwrap();
    let raised = page
        .lines()
        .filter(|it| it.starts_with("walpost_status_level") && it.ends_with(" 1"));
    let line = format!(r#"walpost_status_level{{connector="orders",level="{expected}"}} 1"#);
    assert_eq!(Vec::from_iter(raised), [line.as_str()]);
}

#[test]
fn sources_and_sinks_export_their_level() {
    for direction in [Direction::Source, Direction::Sink] {
        let mut figures = working(direction);
        assert_level(State::Running, figures.clone(), "well");
        assert_level(State::Paused, figures.clone(), "paused");
        figures.skipped_events = 1;
        assert_level(State::Running, figures, "attention");
    }
}

#[test]
fn a_lost_config_topic_raises_the_level_of_a_healthy_connector() {
    let connector = seen("orders", State::Running, working(Direction::Source));
    assert_eq!(levels(&[connector], Some("deleted"))[0].level, "attention");
}

#[test]
fn a_snapshot_needs_attention_if_it_fails_or_keeps_waiting() {
    for (state, seconds, expected) in [
        ("queued", None, "well"),
        ("running", None, "well"),
        ("waiting", Some(2.0), "waiting"),
        ("waiting", Some(31.0), "attention"),
        ("failed", None, "attention"),
    ] {
        let mut figures = working(Direction::Source);
        let snapshots =
            json!([{ "table": "t", "state": state, "rows": 0, "waiting_seconds": seconds }]);
        figures.change_events.incremental_snapshots = serde_json::from_value(snapshots).unwrap();
        assert_level(State::Running, figures, expected);
    }
}

#[test]
fn a_standby_leaves_the_tables_to_the_active_process_but_reports_its_own_losses() {
    for (concern, as_standby) in [
        (None, "well"),
        (Some(ConcernKind::ExposedColumn), "well"),
        (Some(ConcernKind::WithheldTable), "well"),
        (Some(ConcernKind::UnknownTable), "attention"),
    ] {
        let process = Observability::new();
        let telemetry = process.connector(about("orders", Direction::Source));
        telemetry.state(observability::State::Streaming);
        let cause = "public.orders".to_owned();
        match concern {
            Some(kind) => telemetry.add_concern(kind, cause),
            None => telemetry.trouble(Trouble::Publication, Some(cause)),
        }
        assert_level(State::Running, own(&process).remove(0), "attention");
        let holder = "another process".to_owned();
        telemetry.state(observability::State::Standby { holder });
        assert_level(State::Running, own(&process).remove(0), as_standby);
    }
}

#[test]
fn a_growing_slot_needs_attention_after_a_minute_and_from_a_quarter_of_its_limit() {
    for (retained, seconds, expected) in [
        (999, 60, "well"),
        (1_000, 59, "well"),
        (1_000, 60, "attention"),
    ] {
        let mut figures = working(Direction::Source);
        let slot = figures.source.slot.as_mut().unwrap();
        slot.retained_bytes = Some(retained);
        slot.limit_bytes = Some(4_000);
        slot.seconds_to_limit = Some(3_600);
        slot.growing_seconds = Some(seconds);
        assert_level(State::Running, figures, expected);
    }
}
