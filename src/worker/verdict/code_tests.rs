//! The log code of a problem chooses its next step and its runbook.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::figures::parse;
use super::tests::{about, seen, working};
use super::{ConnectorVerdict, ProblemNote, Verdict};
use crate::common::error::{Class, Failure};
use crate::common::log::{CodedMessage, LogCode, OngoingError};
use crate::observability::{
    self, Direction, Observability, ProcessStatus, Severity, SinkStall, Telemetry, Trouble,
};
use crate::worker::herder::{KafkaOutage, State};

/// Returns `/status` after a streaming connector has made a `report`.
fn status_after(direction: Direction, report: impl FnOnce(&Telemetry)) -> Value {
    let process = Observability::new();
    let telemetry = process.connector(about("orders", direction));
    telemetry.state(observability::State::Streaming);
    report(&telemetry);
    serde_json::to_value(ProcessStatus::new(&process)).unwrap()
}

/// Returns the problems that another worker derives from `status`.
fn problems(status: &Value) -> Vec<ProblemNote> {
    let figures = parse(status.to_string().as_bytes()).unwrap().remove(0);
    ConnectorVerdict::new(&seen("orders", State::Running, figures)).problems
}

#[test]
fn the_code_of_a_retried_error_decides_whatever_its_text_is() {
    use Direction::{Sink, Source};
    for (direction, code, remedy) in [
        (Source, LogCode::TopicMissing, "topic.creation"),
        (Sink, LogCode::TopicMissing, "topics.regex"),
        (Source, LogCode::KafkaAclMissing, "Grant the permission"),
        (Source, LogCode::KafkaUnreachable, "advertised.listeners"),
        (Sink, LogCode::PostgresUnreachable, "the database server"),
        (Source, LogCode::PostgresError, "the reported problem"),
    ] {
        for text in ["failed", "table \"a; grant b\" (for advertised.listeners)"] {
            let status = status_after(direction, |telemetry| {
                telemetry.retrying(&Failure::retriable(text).coded(code), 1, Duration::ZERO);
                // The error outlasts the start of the next attempt.
                telemetry.state(observability::State::Streaming);
            });
            let problem = problems(&status).remove(0);
            assert_eq!(problem.code, code);
            assert_eq!(problem.runbook, code.runbook());
            assert_eq!(problem.cause.as_deref(), Some(text));
            assert!(problem.remedy.contains(remedy), "{problem:?}");
            let connector = &status["connectors"][0];
            assert_eq!(connector["last_error"]["code"], code.name());
            assert_eq!(connector["recent"][0]["runbook"], code.runbook());
        }
    }
}

#[test]
fn a_failed_connector_needs_a_restart_and_a_gap_needs_a_recovery() {
    for (class, start) in [
        (Class::Config, "Grant the permission"),
        (Class::Retriable, "Grant the permission"),
        (Class::Gap, "Recover the events"),
        (Class::Poison, "Fix what rejects the poison event"),
    ] {
        let status = status_after(Direction::Source, |telemetry| {
            telemetry.failed(LogCode::KafkaAclMissing, class, "denied".to_owned());
        });
        let problem = problems(&status).remove(0);
        assert_eq!(problem.runbook, "docs/kafka.md#acls");
        assert!(problem.remedy.starts_with(start), "{problem:?}");
        assert!(
            problem
                .remedy
                .ends_with("then restart the connector: `walpost restart orders`.")
        );
    }
}

#[test]
fn the_restart_after_a_gap_precedes_the_repair_that_needs_the_stream() {
    use crate::offset::{Mode, NextStep};
    let gap = NextStep::ResetOffset.advise("gap".into(), Mode::ChangeEvents);
    let status = status_after(Direction::Source, |telemetry| {
        telemetry.failed(LogCode::OffsetForeign, Class::Gap, gap);
    });
    let steps = problems(&status).remove(0).steps;
    let commands = Vec::from_iter(steps.iter().filter_map(|step| step.text.split(' ').nth(1)));
    assert_eq!(commands, ["offsets", "restart", "verify"]);
}

#[test]
fn the_stalls_and_warnings_of_a_sink_keep_their_codes() {
    let codes = [
        LogCode::SinkTableUnlogged,
        LogCode::SinkIdHeaderChanged,
        LogCode::KafkaTransactionOpen,
    ];
    let [first, second, cause] = codes.map(|code| CodedMessage::new(code, code.name()));
    let status = status_after(Direction::Sink, |telemetry| {
        telemetry.warnings(vec![first, second]);
        let stall = SinkStall::of_partition(&("orders".to_owned(), 0), Instant::now(), cause);
        telemetry.stalls(vec![stall]);
    });
    let found = problems(&status);
    assert_eq!(found.len(), codes.len());
    for problem in found {
        assert_eq!(problem.cause.as_deref(), Some(problem.code.name()));
    }
}

#[test]
fn readiness_still_names_the_age_of_a_kafka_error() {
    let status = status_after(Direction::Source, |telemetry| {
        let error = OngoingError {
            message: CodedMessage::new(LogCode::KafkaUnreachable, "refused"),
            age: Some(Duration::from_secs(7)),
        };
        telemetry.coded_trouble(Trouble::Kafka, Some(error));
    });
    assert_eq!(status["connectors"][0]["reasons"][0], "refused (for 7 s)");
}

#[test]
fn a_problem_with_an_unknown_code_keeps_its_level_and_remedy() {
    let mut status = status_after(Direction::Source, |telemetry| {
        telemetry.trouble(Trouble::Publication, Some("public.scratch".to_owned()));
    });
    let current = problems(&status).remove(0);
    assert_eq!(current.code, LogCode::TableNotPublished);
    for list in ["reported_problems", "obstacles"] {
        status["connectors"][0][list][0]["code"] = json!("from_a_later_release");
    }
    let problem = problems(&status).remove(0);
    assert_eq!(problem.code, LogCode::CauseUnknown);
    assert_eq!(problem.level, Severity::Attention);
    assert_eq!(problem.remedy, current.remedy);
}

#[test]
fn the_problems_that_the_worker_finds_have_codes() {
    let since = Instant::now() - Duration::from_secs(4);
    let outage = KafkaOutage {
        since,
        cause: None,
        code: LogCode::KafkaTlsFailed,
    };
    let verdict = Verdict::new(Ok(&[]), Some(outage));
    assert!(verdict.summary.contains("certificates"), "{verdict:?}");
    assert_eq!(json!(verdict)["kafka"]["code"], "kafka_tls_failed");
    let verdict = verdict.with_config_loss(Some("deleted".to_owned()));
    assert_eq!(json!(verdict)["kafka"]["code"], "config_lost");

    let mut invalid = seen("orders", State::Failed, working(Direction::Source));
    invalid.status.connector.trace = Some("no such property".to_owned());
    invalid.failure_code = Some(LogCode::ConfigInvalid);
    let problem = ConnectorVerdict::new(&invalid).problems.remove(0);
    assert_eq!(problem.code, LogCode::ConfigInvalid);
}
