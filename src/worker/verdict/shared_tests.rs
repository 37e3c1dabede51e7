//! A shared cause is shown once, and hides only its own consequences.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::figures::own;
use super::tests::{about, seen};
use super::{ObservedConnector, Verdict};
use crate::common::error::{Class, Failure};
use crate::common::log::{CodedMessage, LogCode, OngoingError};
use crate::observability::{
    self, About, ConcernKind, Direction, MarkProgress, Observability, Servers, SinkStall,
    Telemetry, Trouble, VerificationReport,
};
use crate::worker::herder::{KafkaOutage, State};

/// A connector that has made a `report` while streaming. A name that starts with `sink` is a sink.
fn connector(name: &str, report: impl FnOnce(&Telemetry)) -> ObservedConnector {
    let direction = if name.starts_with("sink") {
        Direction::Sink
    } else {
        Direction::Source
    };
    let process = Observability::new();
    let telemetry = process.connector(About {
        dead_letters: Some("dlq".to_owned()),
        ..about(name, direction)
    });
    uses(&telemetry, "db:5432", None);
    telemetry.state(observability::State::Streaming);
    telemetry.dead_letters_pending(Ok(0));
    report(&telemetry);
    seen(name, State::Running, own(&process).remove(0))
}

fn uses(telemetry: &Telemetry, postgres: &str, own_kafka: Option<&str>) {
    telemetry.uses(Servers {
        postgres: postgres.to_owned(),
        own_kafka: own_kafka.map(str::to_owned),
    });
}

fn error(code: LogCode) -> Failure {
    Failure::retriable("the same text for every cause").coded(code)
}

fn retry(code: LogCode) -> impl Fn(&Telemetry) {
    move |telemetry| telemetry.retrying(&error(code), 1, Duration::ZERO)
}

fn stall(telemetry: &Telemetry, code: LogCode) {
    let cause = CodedMessage::new(code, "stalled");
    let partition = ("orders".to_owned(), 0);
    let stall = SinkStall::of_partition(&partition, Instant::now(), cause);
    telemetry.stalls(vec![stall]);
}

/// Lets the verification, the marking and the count of dead letters fail with `code`.
fn fail_in_background(telemetry: &Telemetry, code: LogCode) {
    let interval = Some(Duration::from_secs(60));
    telemetry.verifies(interval, VerificationReport::default());
    telemetry.verified(Err(&error(code)));
    telemetry.dead_letters_pending(Err(&error(code)));
    telemetry.marking(MarkProgress {
        error_parts: None,
        marked_rows: 0,
        queued_rows: 0,
        oldest: None,
        error: Some("failed".to_owned()),
        error_code: Some(code),
        oldest_unsent_seconds: None,
    });
}

fn verdict(seen: &[ObservedConnector], is_kafka_down: bool) -> Verdict {
    let since = Instant::now() - Duration::from_secs(4);
    let outage = KafkaOutage {
        since,
        cause: None,
        code: LogCode::KafkaUnreachable,
    };
    Verdict::new(Ok(seen), is_kafka_down.then_some(outage))
}

/// Lists the notes that the terminal and the web UI show, as `code: connectors`.
fn shown(verdict: &Verdict) -> BTreeSet<String> {
    let common = verdict.common_notes().into_iter();
    let common = common.map(|it| format!("{}: [{}]", it.code.name(), it.connectors.join(" ")));
    let own = verdict.connectors.iter().flat_map(|connector| {
        let notes = connector.own_notes();
        notes.map(|it| format!("{}: {}", it.code.name(), connector.name))
    });
    common.chain(own).collect()
}

#[track_caller]
fn assert_shown(seen: &[ObservedConnector], is_kafka_down: bool, expected: &[&str]) {
    let expected = BTreeSet::from_iter(expected.iter().map(ToString::to_string));
    assert_eq!(shown(&verdict(seen, is_kafka_down)), expected);
}

#[test]
fn a_kafka_outage_covers_its_consequences_and_names_idle_connectors_too() {
    let mut paused = connector("paused", |_| {});
    paused.status.connector.state = State::Paused;
    let seen = [
        connector("a", |it| {
            retry(LogCode::DeliveryStalled)(it);
            fail_in_background(it, LogCode::KafkaUnreachable);
        }),
        connector("b", |it| {
            let error = OngoingError::new(LogCode::KafkaUnreachable, "refused");
            it.coded_trouble(Trouble::Kafka, Some(error));
        }),
        connector("idle", |_| {}),
        connector("sink", |it| stall(it, LogCode::KafkaAwaited)),
        paused,
    ];
    let expected = [
        "kafka_unreachable: [a b idle sink]",
        "connector_paused: paused",
    ];
    assert_shown(&seen, true, &expected);
    // The JSON members still list every problem.
    let verdict = verdict(&seen, true);
    assert_eq!(verdict.connectors[0].problems.len(), 4);
    assert!(verdict.kafka.is_some());
}

#[test]
fn an_independent_problem_is_never_covered() {
    type Report = fn(&Telemetry);
    let cases: [(&str, Report, &[&str]); 7] = [
        (
            "b",
            |it| it.dead_letters_pending(Ok(1)),
            &["event_dead_lettered"],
        ),
        (
            "b",
            |it| it.add_concern(ConcernKind::ExposedColumn, "mask".to_owned()),
            &["column_exposed"],
        ),
        (
            "b",
            |it| it.trouble(Trouble::Slot, Some("9 GB".to_owned())),
            &["slot_retains_wal"],
        ),
        (
            "b",
            |it| retry(LogCode::KafkaAclMissing)(it),
            &["kafka_acl_missing"],
        ),
        (
            "b",
            |it| fail_in_background(it, LogCode::PostgresPrivilegeMissing),
            &[
                "verification_failed",
                "marking_incomplete",
                "dead_letters_uncounted",
            ],
        ),
        (
            "b",
            |it| it.failed(LogCode::KafkaUnreachable, Class::Retriable, "x".to_owned()),
            &["kafka_unreachable"],
        ),
        (
            "sink",
            |it| stall(it, LogCode::SinkStalled),
            &["sink_stalled"],
        ),
    ];
    for outage in [LogCode::KafkaUnreachable, LogCode::PostgresUnreachable] {
        for (name, report, codes) in cases {
            let other = connector(name, |it| {
                retry(outage)(it);
                it.state(observability::State::Streaming);
                report(it);
            });
            let seen = [connector("a", retry(outage)), other];
            let shown = shown(&verdict(&seen, outage == LogCode::KafkaUnreachable));
            for code in codes {
                assert!(shown.contains(&format!("{code}: {name}")), "{shown:?}");
            }
        }
    }
}

#[test]
fn only_connectors_of_the_same_server_share_its_outage() {
    let down = |name, postgres: &str, kafka: Option<&str>, code| {
        connector(name, |it| {
            uses(it, postgres, kafka);
            retry(code)(it);
            fail_in_background(it, code);
        })
    };
    let postgres = LogCode::PostgresUnreachable;
    let seen = [
        down("a", "db:5432", None, postgres),
        down("b", "db:5432", None, postgres),
        down("c", "other:5432", None, postgres),
        down("d", "db:5432", Some("own:9092"), LogCode::KafkaUnreachable),
        connector("idle", |_| {}),
    ];
    let mut expected = vec![
        "postgres_unreachable: [a b]",
        "postgres_unreachable: c",
        "kafka_unreachable: d",
    ];
    assert_shown(&seen, false, &expected);
    expected.push("kafka_unreachable: [a b c idle]");
    assert_shown(&seen, true, &expected);
}

#[test]
fn an_old_error_of_a_background_task_is_no_outage() {
    let seen = [connector("a", |it| {
        fail_in_background(it, LogCode::KafkaUnreachable);
    })];
    let expected = [
        "verification_failed: a",
        "marking_incomplete: a",
        "dead_letters_uncounted: a",
    ];
    assert_shown(&seen, false, &expected);
}

#[test]
fn other_errors_of_a_server_are_shared_only_if_they_are_equal() {
    let code = LogCode::PostgresAuthenticationFailed;
    let other_user = Failure::retriable("another user").coded(code);
    let seen = [
        connector("a", retry(code)),
        connector("b", retry(code)),
        connector("c", |it| it.retrying(&other_user, 1, Duration::ZERO)),
    ];
    let expected = [
        "postgres_authentication_failed: [a b]",
        "postgres_authentication_failed: c",
    ];
    assert_shown(&seen, false, &expected);
}

#[test]
fn the_loss_of_the_config_topic_does_not_replace_an_outage() {
    let seen = [connector("a", |_| {}), connector("b", |_| {})];
    let verdict = verdict(&seen, true).with_config_loss(Some("deleted".to_owned()));
    let expected = ["config_lost: []", "kafka_unreachable: [a b]"];
    assert_eq!(Vec::from_iter(shown(&verdict)), expected);
    assert!(!verdict.is_summary_redundant());
}

#[test]
fn a_pending_dead_letter_stays_visible_while_kafka_cannot_count_it() {
    let seen = [connector("a", |it| {
        it.dead_letters_pending(Ok(1));
        it.dead_letters_pending(Err(&error(LogCode::KafkaUnreachable)));
    })];
    let expected = ["kafka_unreachable: [a]", "event_dead_lettered: a"];
    assert_shown(&seen, true, &expected);
}

#[test]
fn the_headline_does_not_call_a_failed_connector_stalled() {
    let failed = |name| {
        let mut failed = connector(name, |_| {});
        failed.status.connector.state = State::Failed;
        failed.status.connector.trace = Some("poison".to_owned());
        failed
    };
    let seen = [failed("a"), failed("b"), connector("c", |_| {})];
    let headline = verdict(&seen, false).headline;
    assert_eq!(headline, "2 of 3 connectors are failed or stalled");
}
