//! The steps and the parts of problems, from a connector's report to the verdict.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::tests::{about, seen, working};
use super::{ConnectorVerdict, ProblemNote, Verdict, figures};
use crate::common::diagnostic::{ConnectorFiles, Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::observability::{
    ConcernKind, ConnectorStatus, Direction, Observability, Problem, Telemetry,
};
use crate::worker::herder::{KafkaOutage, State};

/// The status after `report`, as another worker reads it.
fn reported(report: impl FnOnce(&Telemetry)) -> ConnectorStatus {
    let observability = Observability::new();
    let telemetry = observability.connector(about("orders", Direction::Source));
    telemetry.set_files(files(false));
    report(&telemetry);
    serde_json::from_value(json!(figures::own(&observability)[0])).unwrap()
}

fn files(is_clustered: bool) -> ConnectorFiles {
    let connector = if is_clustered { "orders" } else { "a b.json" };
    ConnectorFiles {
        worker: Some("w".to_owned()),
        connector: connector.to_owned(),
        is_clustered,
    }
}

fn note_of_failure(cause: Diagnostic, is_clustered: bool) -> ProblemNote {
    let status = reported(|telemetry| {
        telemetry.failed(LogCode::SlotMissing, Class::Gap, cause);
    });
    let mut connector = seen("orders", State::Running, status);
    connector.files = files(is_clustered);
    connector.is_from_file = !is_clustered;
    ConnectorVerdict::new(&connector).problems.remove(0)
}

fn texts(note: &ProblemNote) -> Vec<&str> {
    note.steps.iter().map(|step| step.text.as_str()).collect()
}

#[test]
fn a_failure_has_the_steps_of_its_cause_and_then_a_restart() {
    let cause = Diagnostic::new("no slot")
        .detail("Events may be missing.")
        .step(Step::walpost("Recover", &["recover"]));
    let note = note_of_failure(cause, false);
    let recover = "walpost recover -w w 'a b.json'";
    let restart = "walpost restart -w w 'a b.json'";
    assert_eq!(texts(&note), [recover, restart]);
    assert_eq!(note.cause_summary(), Some("no slot"));
    assert_eq!(note.details(), ["Events may be missing."]);
    assert_eq!((note.advice(), note.closing()), ("", None));
    let sent = json!(note);
    let cause = format!("no slot. Events may be missing. Recover: `{recover}`.");
    assert_eq!(sent["cause"], cause);
    let next_step = format!("Recover: `{recover}`. Then restart the connector: `{restart}`.");
    assert_eq!(sent["next_step"], next_step);

    let note = note_of_failure("no slot".into(), true);
    assert_eq!(texts(&note), ["walpost restart -w w orders"]);
    assert_eq!(note.closing(), None);
}

#[test]
fn the_remedy_and_its_restart_precede_the_last_resort() {
    let in_words = Diagnostic::new("poison")
        .with_remedy("Fix it, then restart.")
        .step(Step::setting("Or skip it", "a", "b"));
    let note = note_of_failure(in_words.clone(), true);
    let start = "Fix it, then restart: `walpost restart -w w orders`. Or skip it: `a=b`.";
    assert!(note.remedy.starts_with(start), "{note:?}");
    let note = note_of_failure(in_words, false);
    assert_eq!(texts(&note), ["walpost restart -w w 'a b.json'", "a=b"]);
    assert_eq!(note.closing(), Some(super::FILE_ADVICE));

    let with_step = Diagnostic::new("poison")
        .step(Step::command("Raise it", &["raise"]))
        .caveat("Or skip it.");
    let note = note_of_failure(with_step, true);
    assert_eq!(texts(&note), ["raise", "walpost restart -w w orders"]);
    assert!(note.details().is_empty());
    assert_eq!(note.closing(), Some("Or skip it."));
}

#[test]
fn the_steps_of_a_warning_replace_the_general_remedy_and_precede_all_caveats() {
    let next_step = |cause: Diagnostic| {
        let status = reported(|telemetry| telemetry.add_concern(ConcernKind::ExposedColumn, cause));
        let mut verdict = ConnectorVerdict::new(&seen("orders", State::Running, status));
        verdict.problems.remove(0).remedy
    };
    let caveat = "Records that were published keep the values.";
    let cause = Diagnostic::new("exposed").caveat("Or accept it.");
    assert_eq!(
        next_step(cause.clone().step(Step::sql("Hide it", "SELECT 1"))),
        format!("Hide it: `SELECT 1;`. Or accept it. {caveat}")
    );
    let general = next_step(cause);
    assert!(
        general.starts_with("Correct the rule") && general.ends_with(caveat),
        "{general}"
    );
}

#[test]
fn a_table_whose_snapshot_follows_by_itself_needs_no_operator() {
    for (causes, is_problem) in [
        (json!(["column_added", "column_renamed"]), false),
        (json!(["column_added", "truncated"]), true),
        (json!(["rows_differ"]), false),
    ] {
        let mut status = json!(working(Direction::Source));
        status["marked_tables"] =
            json!([{ "table": "t", "causes": causes, "awaits_snapshot": true }]);
        let status = serde_json::from_value(status).unwrap();
        let verdict = ConnectorVerdict::new(&seen("orders", State::Running, status));
        assert_eq!(verdict.problems.len(), usize::from(is_problem), "{causes}");
        let shown: Vec<_> = verdict.own_notes().collect();
        assert_eq!(shown.len(), 1, "{causes}");
        assert_eq!(shown[0].remedy.contains("repair"), is_problem, "{causes}");
    }
}

#[test]
fn a_process_that_is_exiting_must_be_started_again() {
    for class in Class::ALL {
        let status = reported(|telemetry| telemetry.failed(LogCode::SlotMissing, class, "no slot"));
        let mut connector = seen("orders", State::Running, status);
        connector.is_from_file = true;
        connector.is_process_exiting = true;
        let note = ConnectorVerdict::new(&connector).problems.remove(0);
        assert!(note.steps.is_empty(), "{note:?}");
        assert!(!note.advice().is_empty(), "{note:?}");
        assert!(!note.remedy.contains("restart"), "{note:?}");
        assert!(note.closing().unwrap().contains("Start it again"));
    }
}

#[test]
fn a_setting_in_a_file_needs_a_restart_of_the_process() {
    let cause = Diagnostic::new("no slot").step(Step::setting("Allow it", "a", "b"));
    let note = note_of_failure(cause.clone(), false);
    assert_eq!(texts(&note), ["a=b"]);
    assert!(note.closing().unwrap().contains("restart the process"));
    let note = note_of_failure(cause, true);
    assert_eq!(texts(&note), ["a=b", "walpost restart -w w orders"]);
}

#[test]
fn the_restart_of_the_process_precedes_a_step_that_needs_the_stream() {
    let cause = Diagnostic::new("no slot")
        .step(Step::setting("Allow it", "a", "b"))
        .step(Step::walpost("Once it streams, repair", &["verify"]).once_streaming());
    let note = note_of_failure(cause.clone(), false);
    assert_eq!(
        note.steps[1].instruction,
        "Then restart the process, which reads its files only at startup. Once it streams, repair"
    );
    assert_eq!(note.closing(), None);
    let note = note_of_failure(cause, true);
    assert!(!note.remedy.contains("the process"), "{}", note.remedy);
}

#[test]
fn a_paused_or_stopped_connector_is_told_where_to_resume() {
    for state in [State::Paused, State::Stopped] {
        let connector = seen("my-shop/a b", state, working(Direction::Source));
        let note = ConnectorVerdict::new(&connector).problems.remove(0);
        for words in ["web UI", "PUT /connectors/my-shop%2Fa%20b/resume"] {
            assert!(note.remedy.contains(words), "{}", note.remedy);
        }
    }
}

#[test]
fn a_warning_keeps_its_steps_and_an_earlier_release_gets_them_in_its_remedy() {
    let cause = Diagnostic::new("lost").step(Step::sql("Look", "SELECT 1"));
    let status = reported(|telemetry| telemetry.add_concern(ConcernKind::LostOffset, cause));
    let dismiss = "walpost verify --dismiss -w w 'a b.json'";
    assert_eq!(status.concerns[0].cause, "lost. Look: `SELECT 1;`.");
    assert!(
        status
            .reported_problems
            .last()
            .unwrap()
            .remedy
            .contains(dismiss)
    );
    let verdict = ConnectorVerdict::new(&seen("orders", State::Running, status));
    assert_eq!(texts(&verdict.problems[0]), ["SELECT 1;", dismiss]);
}

fn with(mut status: Value, pointer: &str, value: Value) -> Value {
    *status.pointer_mut(pointer).unwrap() = value;
    status
}

#[test]
fn the_other_transport_is_a_step_only_if_it_may_help() {
    let mut late = json!(working(Direction::Source));
    late["lag"]["delivered"]["seconds"] = json!(61);
    late["queue"]["fill_ratio"] = json!(1);
    late["events_per_second"] = json!(500);
    late["transport"] = json!({ "name": "librdkafka", "reason": "", "auto_differs": true });
    let has_step = |status: Value| {
        let status = serde_json::from_value(status).unwrap();
        let verdict = ConnectorVerdict::new(&seen("orders", State::Running, status));
        let mut steps = verdict.problems.iter().flat_map(texts);
        steps.any(|text| text == "producer.override.transport=auto")
    };
    late["reported_problems"] = json!([]);
    assert!(has_step(late.clone()));
    let obstacle = Problem {
        is_obstacle: true,
        ..Problem::new("waiting for kafka", "", LogCode::KafkaUnreachable)
    };
    for (pointer, value) in [
        ("/lag/delivered/seconds", json!(5)),
        ("/queue/fill_ratio", json!(0.3)),
        ("/events_per_second", json!(0)),
        ("/transport/auto_differs", json!(false)),
        ("/reported_problems", json!([obstacle])),
    ] {
        assert!(!has_step(with(late.clone(), pointer, value)), "{pointer}");
    }
}

#[test]
fn an_outage_says_who_does_not_answer_and_how_much_wal_waits() {
    let error =
        "a:1/1: Connect to ipv4#10.0.0.1:1 failed: Connection refused (after 0ms in state CONNECT)";
    let failure = Failure::retriable(error).coded(LogCode::KafkaUnreachable);
    let retrying = reported(|telemetry| telemetry.retrying(&failure, 1, Duration::ZERO));
    let retrying = with(json!(retrying), "/lag/delivered/bytes", json!(1_200_000));
    let connectors = [seen(
        "orders",
        State::Running,
        serde_json::from_value(retrying).unwrap(),
    )];
    let outage = KafkaOutage {
        since: Instant::now() - Duration::from_secs(5),
        cause: Some("no broker at a:1 answers".to_owned()),
        code: LogCode::KafkaUnreachable,
    };
    for (probe, expected) in [
        (None, "a:1: Connection refused"),
        (Some(outage), "no broker at a:1 answers"),
    ] {
        let verdict = Verdict::new(Ok(&connectors), probe);
        let mut shown = verdict.common_notes();
        shown.extend(verdict.connectors[0].own_notes());
        assert_eq!(shown.len(), 1);
        assert_eq!(shown[0].cause_summary(), Some(expected));
        assert_eq!(shown[0].details(), ["1.1 MB of WAL waits in Postgres."]);
    }
}
