//! Compares readiness, the verdict and the views of the problems in `/status` with a recording,
//! for each kind of problem. After a deliberate change, `WALPOST_WRITE_STATUSES=1` records them again.

use serde_json::{Value, json};

use super::Verdict;
use super::figures::parse;
use super::tests::{seen, working};
use crate::observability::{ConnectorStatus, Direction, examples};
use crate::worker::herder::State;

const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/statuses.jsonl");

fn pick(object: &Value, members: &str) -> Value {
    let members = members.split(' ');
    let present = members.filter_map(|name| Some((name.to_owned(), object.get(name)?.clone())));
    Value::Object(present.collect())
}

/// The recorded members of the verdict on a connector.
fn verdict(status: ConnectorStatus) -> Value {
    let state = match status.state.as_str() {
        "paused" => State::Paused,
        _ => State::Running,
    };
    let verdict = json!(Verdict::new(Ok(&[seen("orders", state, status)]), None));
    let connector = &verdict["connectors"][0];
    let problems = connector["problems"].as_array().unwrap().iter();
    let problems =
        problems.map(|it| pick(it, "level title lasting cause next_step runbook code steps"));
    let mut recorded = pick(&verdict, "level headline summary");
    recorded["state"] = connector["state"].clone();
    recorded["problems"] = problems.collect();
    recorded
}

fn read_by_peer(connector: &Value) -> Option<ConnectorStatus> {
    let body = json!({ "connectors": [connector] }).to_string();
    parse(body.as_bytes())?.pop()
}

fn record(name: &str, status: ConnectorStatus) -> Value {
    let read = read_by_peer(&json!(status)).unwrap();
    assert_eq!(verdict(read), verdict(status.clone()), "{name}");
    let members = "ready reasons obstacles concerns stalls warnings";
    json!({ "case": name, "status": pick(&json!(status), members), "verdict": verdict(status) })
}

/// Connectors whose problems follow from their counts and other figures.
fn with_figures() -> Vec<(String, ConnectorStatus)> {
    use Direction::{Reconciliation, Sink, Source};
    let snapshot = |state, seconds: Option<f64>| {
        json!({ "incremental_snapshots": [
            { "table": "t", "state": state, "rows": 0, "cause": "locked", "waiting_seconds": seconds }] })
    };
    let cases = [
        (Source, json!({ "skipped_events": 2 })),
        (Source, json!({ "dead_letters": { "pending": 2 } })),
        (Source, json!({ "dead_letters": { "lost": 1 } })),
        (Source, json!({ "dead_letters": { "counting": true } })),
        (Sink, json!({ "dead_letters": { "pending_error": "no" } })),
        (Source, json!({ "marking": { "lag_seconds": 61.0 } })),
        (Source, json!({ "lag": { "delivered": { "seconds": 61 } } })),
        (Source, json!({ "slot": { "wal_status": "unreserved" } })),
        (Source, json!({ "slot": { "seconds_to_limit": 600 } })),
        (Source, snapshot("failed", None)),
        (Source, snapshot("waiting", Some(5.0))),
        (
            Source,
            json!({ "verification": { "error": "denied", "missing_events": 1, "missing_ids": ["7"],
                "unreadable_topics": ["orders"] } }),
        ),
        (
            Source,
            json!({ "loss_causes": [{ "cause": "a failover", "seconds": 9.0, "clearable": true }] }),
        ),
        (
            Source,
            json!({ "marked_tables": [
                { "table": "t", "causes": ["column_renamed"], "awaits_snapshot": false }] }),
        ),
        (
            Sink,
            json!({ "waiting_events": 2, "oldest_waiting_seconds": 61 }),
        ),
        (
            Reconciliation,
            json!({ "reconciliation": { "findings": { "ORPHAN_EVENT": 1 } } }),
        ),
    ];
    let changed = |(direction, changes): (Direction, Value)| {
        let mut status = json!(working(direction));
        overwrite(&mut status, &changes);
        (changes.to_string(), serde_json::from_value(status).unwrap())
    };
    cases.into_iter().map(changed).collect()
}

fn overwrite(target: &mut Value, changes: &Value) {
    match changes.as_object() {
        Some(members) => {
            for (name, value) in members {
                overwrite(&mut target[name], value);
            }
        }
        None => *target = changes.clone(),
    }
}

#[test]
fn each_problem_keeps_its_readiness_verdict_and_members() {
    let cases = examples().into_iter().chain(with_figures());
    let records = Vec::from_iter(cases.map(|(name, status)| record(&name, status).to_string()));
    if std::env::var_os("WALPOST_WRITE_STATUSES").is_some() {
        std::fs::write(RECORDING, records.join("\n") + "\n").unwrap();
    }
    let recorded = std::fs::read_to_string(RECORDING).unwrap();
    for (record, recorded) in records.iter().zip(recorded.lines()) {
        assert_eq!(record, recorded);
    }
    assert_eq!(records.len(), recorded.lines().count());
}

#[test]
fn a_status_is_unreadable_if_its_problems_are_absent_or_of_an_unknown_kind() {
    let mut tested = 0;
    for (name, status) in examples() {
        if status.reported_problems.is_empty() {
            continue;
        }
        let mut sent = json!(status);
        sent["reported_problems"][0]["kind"] = json!("from_a_later_release");
        assert!(read_by_peer(&sent).is_none(), "{name}, unknown");
        sent["reported_problems"] = Value::Null;
        assert!(read_by_peer(&sent).is_none(), "{name}, null");
        sent.as_object_mut().unwrap().remove("reported_problems");
        // A problem that no view shows has no effect on the verdict either.
        if let Some(read) = read_by_peer(&sent) {
            assert_eq!(verdict(read), verdict(status), "{name}, absent");
        } else {
            tested += 1;
        }
    }
    assert!(tested > 0);
}
