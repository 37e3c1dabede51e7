use super::*;
use crate::common::error::Class;
use crate::observability::{
    About, InitialLoad, MetricsFormat, Observability, SnapshotPhase, SnapshotView, Telemetry,
    render,
};

const TOTAL: &str = "debezium_metrics_TotalNumberOfEventsSeen";

fn source(observability: &Observability) -> Telemetry {
    observability.connector(About::example())
}

/// The value of a series of Debezium's.
fn value(observability: &Observability, name: &str, context: &str) -> Option<f64> {
    let page = render(observability, MetricsFormat::Prometheus, Some(&[]), &[]).unwrap();
    let series = format!("{name}{{plugin=\"postgres\",name=\"shop\",context=\"{context}\"}} ");
    let mut lines = page.lines();
    lines.find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

#[test]
fn an_initial_load_counts_as_a_running_snapshot() {
    let observability = Observability::new();
    let telemetry = source(&observability);
    telemetry.state(State::Streaming);
    for (state, expected) in [
        (SnapshotPhase::Running, 1.0),
        (SnapshotPhase::Completed, 0.0),
    ] {
        telemetry.initial_load(Some(InitialLoad {
            state,
            tables: 1,
            tables_done: 0,
            tables_failed: 0,
            rows: 0,
            estimated_rows: None,
        }));
        let name = "debezium_metrics_SnapshotRunning";
        assert_eq!(value(&observability, name, "snapshot"), Some(expected));
    }
}

#[test]
fn a_source_is_seen_as_debezium_would_be() {
    let observability = Observability::new();
    let telemetry = source(&observability);
    let value = |name: &str, context| value(&observability, name, context);
    assert_eq!(value("debezium_metrics_Connected", "streaming"), Some(0.0));
    let last = "debezium_metrics_MilliSecondsSinceLastEvent";
    assert_eq!(value(last, "streaming"), None, "there was none");

    telemetry.state(State::Snapshotting);
    telemetry.snapshot(Some(SnapshotView::default()));
    telemetry.topic("t").add(5, 50);
    assert_eq!(
        value("debezium_metrics_SnapshotRunning", "snapshot"),
        Some(1.0)
    );
    assert_eq!(
        value("debezium_metrics_SnapshotCompleted", "snapshot"),
        Some(0.0)
    );
    telemetry.snapshot_completed();
    telemetry.snapshot(None);
    telemetry.state(State::Streaming);
    telemetry.topic("t").add(2, 20);
    assert_eq!(
        value("debezium_metrics_SnapshotRunning", "snapshot"),
        Some(0.0)
    );
    assert_eq!(
        value("debezium_metrics_SnapshotCompleted", "snapshot"),
        Some(1.0)
    );
    assert_eq!(value(TOTAL, "snapshot"), Some(5.0));
    assert_eq!(value(TOTAL, "streaming"), Some(2.0));
    assert_eq!(value("debezium_metrics_Connected", "streaming"), Some(1.0));
    assert!(value(last, "streaming").is_some_and(|ms| ms < 60_000.0));
    let behind = "debezium_metrics_MilliSecondsBehindSource";
    assert_eq!(
        value(behind, "streaming"),
        None,
        "nobody has asked the server"
    );
}

#[test]
fn only_who_is_meant_to_be_connected_can_be_disconnected() {
    let observability = Observability::new();
    let telemetry = source(&observability);
    let connected = || value(&observability, "debezium_metrics_Connected", "streaming");
    telemetry.state(State::Standby {
        holder: String::new(),
    });
    assert_eq!(connected(), None);
    telemetry.state(State::Stopped {
        class: None,
        error: None,
    });
    assert_eq!(connected(), None);
    telemetry.state(State::Stopped {
        class: Some(Class::Gap),
        error: None,
    });
    assert_eq!(connected(), Some(0.0));
}

#[test]
fn states_are_labels_as_the_exporters_rules_write_them() {
    use crate::common::state::ConnectorState;
    let states = |connector: &str, state, tasks: &[(u32, ConnectorState)]| ConnectStates {
        connector: connector.to_owned(),
        state,
        tasks: tasks.to_vec(),
    };
    let connect_states = [
        states(
            "a",
            Some(ConnectorState::Running),
            &[(0, ConnectorState::Failed)],
        ),
        states("b", Some(ConnectorState::Stopped), &[]),
        states(
            "c",
            None,
            &[(0, ConnectorState::Running), (1, ConnectorState::Running)],
        ),
    ];
    let page = render(
        &Observability::new(),
        MetricsFormat::Prometheus,
        Some(&connect_states),
        &[],
    )
    .unwrap();
    let mut ours: Vec<_> = page
        .lines()
        .filter(|line| line.starts_with("kafka_"))
        .collect();
    ours.sort_unstable();
    assert_eq!(
        ours,
        [
            r#"kafka_connect_connector_status{connector="a",status="running"} 1"#,
            r#"kafka_connect_connector_status{connector="b",status="stopped"} 1"#,
            r#"kafka_connect_connector_task_status{connector="a",task="0",status="failed"} 1"#,
            r#"kafka_connect_connector_task_status{connector="c",task="0",status="running"} 1"#,
            r#"kafka_connect_connector_task_status{connector="c",task="1",status="running"} 1"#,
            r#"kafka_connect_worker_connector_failed_task_count{connector="a"} 1"#,
            r#"kafka_connect_worker_connector_failed_task_count{connector="c"} 0"#,
        ]
    );
}

#[test]
fn who_turns_them_off_sees_none() {
    let observability = Observability::new();
    source(&observability).state(State::Streaming);
    let page = render(&observability, MetricsFormat::Prometheus, None, &[]).unwrap();
    assert!(!page.contains("debezium_"), "{page}");
}
