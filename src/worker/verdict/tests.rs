use super::figures::{own, parse};
use super::{ConnectorVerdict, ObservedConnector, Verdict};
use crate::common::diagnostic::ConnectorFiles;
use crate::common::log::LogCode;
use crate::observability::{
    About, Backlog, ConnectorStatus, Direction, Observability, Problem, ProcessStatus, Severity,
    State as Doing, Trouble,
};
use crate::worker::herder::{InstanceStatus, KafkaOutage, Kind, State, Status};

pub(super) fn about(name: &str, direction: Direction) -> About {
    About {
        name: name.to_owned(),
        direction,
        slot: (direction != Direction::Sink).then(|| "orders".to_owned()),
        topic_prefix: None,
        database: "shop".to_owned(),
        offsets: "topic connect-offsets".to_owned(),
        dead_letters: None,
    }
}

/// Returns the status of a healthy connector, as another worker reads it from `/status`.
pub(crate) fn working(direction: Direction) -> ConnectorStatus {
    let observability = Observability::new();
    let telemetry = observability.connector(about("orders", direction));
    telemetry.state(Doing::Streaming);
    telemetry.backlog(Some(Backlog::default()));
    telemetry.reconciled(
        vec![("LOST", 0)],
        std::time::Duration::from_secs(300),
        Default::default(),
    );
    let status = serde_json::to_vec(&ProcessStatus::new(&observability)).unwrap();
    parse(&status).unwrap().remove(0)
}

pub(crate) fn seen(name: &str, state: State, figures: ConnectorStatus) -> ObservedConnector {
    let connector = InstanceStatus {
        state,
        worker_id: "here:8083".to_owned(),
        version: None,
        trace: None,
    };
    ObservedConnector {
        status: Status {
            name: name.to_owned(),
            connector,
            tasks: Vec::new(),
            kind: Kind::Source,
        },
        figures: Ok(figures),
        worker: None,
        failure_code: None,
        is_from_file: false,
        is_process_exiting: false,
        files: ConnectorFiles {
            worker: None,
            connector: name.to_owned(),
            is_clustered: true,
        },
    }
}

/// Returns the status of a connector in `state` that has waited for Kafka for `seconds`.
fn waiting(direction: Direction, state: &str, seconds: f64) -> ConnectorStatus {
    let mut figures = working(direction);
    figures.state = state.to_owned();
    let mut problem = Problem::new(
        "waiting for kafka",
        "look at the brokers",
        LogCode::CauseUnknown,
    );
    problem.is_obstacle = true;
    figures.reported_problems = vec![problem.since(Some(seconds)).graded(figures.is_stopped())];
    figures
}

fn level(figures: &ConnectorStatus) -> Severity {
    ConnectorVerdict::new(&seen("orders", State::Running, figures.clone())).level
}

#[test]
fn what_status_says_of_each_kind_of_connector_can_be_read() {
    for direction in [
        Direction::Source,
        Direction::Sink,
        Direction::Reconciliation,
    ] {
        let figures = working(direction);
        assert_eq!(figures.direction, direction);
        assert_eq!(level(&figures), Severity::Well, "{figures:?}");
    }
}

#[test]
fn another_worker_reads_the_figures_that_a_connector_sets() {
    let observability = Observability::new();
    let source = observability.connector(about("orders", Direction::Source));
    source.renamed_tables(2);
    let sink = observability.connector(about("totals", Direction::Sink));
    sink.repeated(3);
    let status = serde_json::to_vec(&ProcessStatus::new(&observability)).unwrap();
    let read = parse(&status).unwrap();
    assert_eq!(read[0].source.figures.renamed_tables, 2);
    assert!(read[0].sink.figures.is_none());
    assert_eq!(read[1].sink.figures.as_ref().unwrap().duplicate_events, 3);
}

#[test]
fn each_kind_of_connector_has_its_members_in_order() {
    let with_slot = "positions lag slot queue snapshot renamed_tables transport recoveries verification \
                     loss_causes marking";
    let of_sink =
        "lag_records waiting_events oldest_waiting_seconds duplicate_events stalls warnings";
    for (direction, specific) in [
        (Direction::Source, with_slot),
        (Direction::Sink, of_sink),
        (Direction::Reconciliation, with_slot),
    ] {
        let observability = Observability::new();
        observability.connector(about("orders", direction));
        let status = serde_json::to_value(own(&observability)).unwrap();
        let members = Vec::from_iter(status[0].as_object().unwrap().keys().cloned());
        let expected = format!(
            "name direction database role state state_seconds ready reasons obstacles \
             events_per_second last_delivered_seconds_ago {specific} offsets topics errors retries \
             reconnects dropped replaced dead_letters skipped_events last_error recent history \
             reported_problems"
        );
        assert_eq!(members.join(" "), expected);
    }
}

#[test]
fn a_short_wait_is_a_fact_a_long_one_is_stuck_and_an_error_is_worse() {
    let short = waiting(Direction::Source, "streaming", 4.0);
    let long = waiting(Direction::Source, "streaming", 31.0);
    assert_eq!(
        (level(&short), level(&long)),
        (Severity::Waiting, Severity::Stalled)
    );
    let failed = waiting(Direction::Source, "stopped", 31.0);
    assert_eq!(level(&failed), Severity::Failed);

    let mut seen = [
        seen("a", State::Running, working(Direction::Source)),
        seen("b", State::Running, long),
    ];
    seen.reverse();
    let verdict = Verdict::new(Ok(&seen), None);
    assert_eq!(verdict.headline, "b is stalled");
    assert_eq!(verdict.summary, "Waiting for Kafka. Look at the brokers.");
    assert_eq!(
        verdict.tally,
        "2 connectors: 1 stalled, 1 healthy. 0 events/s."
    );
}

#[test]
fn an_unpublished_table_needs_attention_and_hides_no_other_problem() {
    let observability = Observability::new();
    let telemetry = observability.connector(about("orders", Direction::Source));
    telemetry.state(Doing::Streaming);
    telemetry.trouble(Trouble::Publication, Some("public.scratch".to_owned()));
    let mut figures = own(&observability).remove(0);
    assert_eq!(figures.reasons, ["public.scratch"]);
    let lag = figures.source.lag.get_mut("delivered").unwrap();
    lag.seconds = Some(61.0);
    let verdict = ConnectorVerdict::new(&seen("orders", State::Running, figures));
    assert_eq!(verdict.level, Severity::Attention);
    assert!(!verdict.problems[0].remedy.contains("automatically"));
    assert_eq!(verdict.problems[1].title, "Events are late");

    telemetry.trouble(Trouble::Slot, Some("too much WAL".to_owned()));
    assert_eq!(level(&own(&observability)[0]), Severity::Stalled);
}

#[test]
fn the_repair_command_omits_tables_that_cannot_be_compared() {
    let mut figures = working(Direction::Source);
    for (table, no_repair) in [
        ("plain", None),
        ("keyless", Some("no_key")),
        ("unmasked", Some("lost_rule")),
    ] {
        let mark = serde_json::json!({
            "table": table, "causes": ["column_renamed"], "awaits_snapshot": false, "no_repair": no_repair
        });
        figures
            .change_events
            .marks
            .marked_tables
            .push(serde_json::from_value(mark).unwrap());
    }
    let verdict = ConnectorVerdict::new(&seen("orders", State::Running, figures));
    let problems = &verdict.problems;
    assert!(problems[0].remedy.starts_with("Hide the values again"));
    assert!(problems[1].remedy.starts_with("Add a primary key"));
    assert!(
        problems[2]
            .remedy
            .contains("--repair --table '(?-i)plain' orders`")
    );
}

#[test]
fn late_events_differences_and_blocked_aggregates_are_worth_a_look() {
    let mut late = working(Direction::Source);
    let lag = late.source.lag.get_mut("delivered").unwrap();
    lag.seconds = Some(61.0);
    let mut blocked = working(Direction::Source);
    blocked.dead_letters.blocked_aggregates = Some(1);
    blocked.dead_letters.blocking_letters = Some(1);
    blocked.dead_letters.pending = Some(0);
    let mut different = working(Direction::Reconciliation);
    let findings = &mut different.reconciliation.as_mut().unwrap().findings;
    findings.insert("IN_FLIGHT".to_owned(), 3);
    assert_eq!(
        level(&different),
        Severity::Well,
        "what is on its way is no difference"
    );
    let findings = &mut different.reconciliation.as_mut().unwrap().findings;
    findings.insert("LOST".to_owned(), 1);
    for figures in [late, blocked, different] {
        assert_eq!(level(&figures), Severity::Attention, "{figures:?}");
    }
}

#[test]
fn all_is_well_only_if_nothing_waits_for_a_person() {
    type Change = fn(&mut ConnectorStatus);
    let cases: [(Change, State, &str); 8] = [
        (
            |_| {},
            State::Running,
            "All is well. Nothing needs attention.",
        ),
        (
            |it| it.role = "standby".to_owned(),
            State::Running,
            "orders stands by. Another process has",
        ),
        (
            |_| {},
            State::Paused,
            "a is paused. Resume the connector with the button",
        ),
        (
            |it| it.dead_letters.pending = Some(2),
            State::Running,
            "a needs attention. 2 dead letters pending.",
        ),
        (
            |it| it.dead_letters.pending_error = Some("denied".to_owned()),
            State::Running,
            "a needs attention. Dead letters cannot",
        ),
        (
            |it| it.dead_letters.lost = 1,
            State::Running,
            "a needs attention. 1 pending dead letter deleted",
        ),
        (
            |it| it.skipped_events = 1,
            State::Running,
            "a needs attention. 1 event skipped.",
        ),
        (
            |it| {
                let problem = Problem::new("not ready", "", LogCode::ConnectorNotReady);
                let reason = "the lag keeps growing".to_owned();
                it.reported_problems
                    .push(problem.failing_readiness([reason]));
            },
            State::Running,
            "a needs attention. Not ready.",
        ),
    ];
    for (change, state, expected) in cases {
        let mut figures = working(Direction::Source);
        change(&mut figures);
        let verdict = Verdict::new(Ok(&[seen("a", state, figures)]), None);
        let text = format!("{}. {}", verdict.headline, verdict.summary);
        assert!(text.starts_with(expected), "{text}");
        assert_eq!(
            verdict.level == Severity::Well,
            text.starts_with("All is well") || text.contains("stands by")
        );
    }
}

#[test]
fn a_kafka_outage_comes_first_unless_a_connector_has_failed() {
    let headline = |seen: ObservedConnector, seconds| {
        let since = std::time::Instant::now() - std::time::Duration::from_secs(seconds);
        let outage = KafkaOutage {
            since,
            cause: None,
            code: LogCode::KafkaUnreachable,
        };
        Verdict::new(Ok(&[seen]), Some(outage)).headline
    };
    let healthy = || seen("a", State::Running, working(Direction::Source));
    assert_eq!(headline(healthy(), 0), "All is well");
    assert_eq!(headline(healthy(), 4), "Kafka is unreachable");
    let mut failed = seen("a", State::Failed, working(Direction::Source));
    failed.status.connector.trace = Some("invalid".to_owned());
    assert_eq!(headline(failed, 4), "a was stopped by an error");
}

#[test]
fn a_level_does_not_improve_because_kafka_was_probed() {
    let stalled = waiting(Direction::Source, "streaming", 31.0);
    let mut skipping = working(Direction::Source);
    skipping.skipped_events = 1;
    for (figures, outage, expected) in [
        (stalled, 4, Severity::Stalled),
        (skipping.clone(), 4, Severity::Attention),
        (skipping, 31, Severity::Stalled),
        (working(Direction::Source), 4, Severity::Waiting),
    ] {
        let since = std::time::Instant::now() - std::time::Duration::from_secs(outage);
        let outage = Some(KafkaOutage {
            since,
            cause: None,
            code: LogCode::KafkaUnreachable,
        });
        let verdict = Verdict::new(Ok(&[seen("a", State::Running, figures)]), outage);
        assert_eq!(verdict.level, expected);
    }
}

#[test]
fn all_is_not_well_before_the_latest_dead_letter_can_have_been_counted() {
    let observability = Observability::new();
    let telemetry = observability.connector(About {
        dead_letters: Some("dlq".to_owned()),
        ..about("orders", Direction::Source)
    });
    telemetry.state(Doing::Streaming);
    let now = || level(&own(&observability)[0]);
    assert_eq!(now(), Severity::Waiting);
    telemetry.dead_letters_pending(Ok(0));
    assert_eq!(now(), Severity::Well);
    telemetry.dead_letter("poison");
    assert_eq!(now(), Severity::Waiting);
    telemetry.dead_letters_pending(Ok(1));
    assert_eq!(now(), Severity::Attention);
}

#[test]
fn a_sink_has_the_problems_of_all_its_workers() {
    let merged = |change: fn(&mut ConnectorStatus)| {
        let mut own = working(Direction::Sink);
        let mut other = working(Direction::Sink);
        change(&mut other);
        own.merge(&other);
        level(&own)
    };
    assert_eq!(merged(|_| {}), Severity::Well);
    assert_eq!(merged(|it| it.skipped_events = 1), Severity::Attention);
    let stall = |it: &mut ConnectorStatus| *it = waiting(Direction::Sink, "streaming", 31.0);
    assert_eq!(merged(stall), Severity::Stalled);
}
