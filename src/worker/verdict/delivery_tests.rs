use serde_json::{Value, json};

use super::tests::{seen, working};
use super::{Verdict, Verification};
use crate::observability::Severity;
use crate::observability::{ConnectorStatus, Direction, PossibleLossStatus};
use crate::worker::herder::State;

/// A source that has caught up, with this `verification` in its status.
fn source(name: &str, verification: Value) -> ConnectorStatus {
    let mut figures = working(Direction::Source);
    name.clone_into(&mut figures.name);
    let lag = figures.source.lag.get_mut("delivered").unwrap();
    lag.seconds = Some(0.0);
    figures.source.verification = serde_json::from_value(verification).unwrap();
    figures
}

/// Returns the JSON of an up-to-date verification of 1,200 events, in which `changes` overrides
/// members.
fn verified(changes: Value) -> Value {
    let mut verification = json!({
        "missing_events": 0, "interval_seconds": 60.0, "verified_events": 1200,
        "verified_through_timestamp_seconds": 1_769_860_800.9,
    });
    for (member, value) in changes.as_object().unwrap() {
        verification[member] = value.clone();
    }
    verification
}

fn verdict(connectors: &[&ConnectorStatus]) -> Verdict {
    let one = |it: &&ConnectorStatus| seen(&it.name, State::Running, (*it).clone());
    Verdict::new(Ok(&connectors.iter().map(one).collect::<Vec<_>>()), None)
}

#[test]
fn each_source_says_how_far_it_is_verified() {
    let through = |events: &str| format!("verified through 2026-01-31 12:00:00 UTC ({events})");
    let all = through("1,200 events");
    let deleted = json!([{"explanation": "rows were deleted", "rows": null}]);
    let expired = json!([{"explanation": "they may have expired", "rows": 2}]);
    for (changes, text, remarks) in [
        (json!({}), &*all, ""),
        // After a restart, the result comes from the stored offset.
        (json!({"missing_events": null}), &all, ""),
        (json!({"verified_events": 0}), &through("0 events"), ""),
        (
            json!({"unverified": expired}),
            &all,
            "2 events could not be compared: they may have expired.",
        ),
        (
            json!({"unverified": deleted}),
            &all,
            "Some events could not be compared: rows were deleted.",
        ),
        (
            json!({"unpublished_events": 1}),
            &through("1,199 events"),
            "1 event was dead-lettered or dropped.",
        ),
        (
            json!({"unpublished_events": 1200}),
            "no event verified",
            "1,200 events were dead-lettered or dropped.",
        ),
        (
            json!({"verified_events": 0, "unverified": deleted}),
            "no event verified",
            "Events could not be compared: rows were deleted.",
        ),
        (
            json!({"verified_from_timestamp_seconds": 1_769_774_400}),
            &all,
            "Outbox rows are compared with Kafka since 2026-01-30 12:00:00 UTC.",
        ),
        (json!({"missing_events": 3}), "3 events missing", ""),
        (json!({"interval_seconds": null}), "verification off", ""),
        (
            json!({"verified_through_timestamp_seconds": null}),
            "not compared yet",
            "",
        ),
    ] {
        let verification = Verification::of(&source("a", verified(changes))).unwrap();
        assert_eq!(verification.text, text);
        assert_eq!(verification.remarks.join(" "), remarks);
    }
}

#[test]
fn verification_is_stated_with_each_connector_and_not_in_the_summary() {
    let proven = source("a", verified(json!({})));
    let off = source("b", Value::Null);
    let mut changes = source("c", Value::Null);
    changes.change_events.operations.insert("c".to_owned(), 0);
    let sink = working(Direction::Sink);
    let all = verdict(&[&proven, &off, &changes, &sink]);
    assert_eq!(all.headline, "All is well");
    assert_eq!(all.summary, "The connectors have caught up.");
    let connectors = all.connectors.iter();
    let states = connectors.map(|connector| json!(connector.verification)["state"].clone());
    assert_eq!(
        Value::from_iter(states),
        json!(["verified", "off", "on_request", null])
    );

    let mut standby = source("e", Value::Null);
    "standby".clone_into(&mut standby.role);
    assert!(Verification::of(&standby).is_none());
    assert_eq!(
        verdict(&[&proven, &standby]).summary,
        "Another process has the slot, and only its status shows whether events are delivered. \
         The active connector has caught up."
    );
}

#[test]
fn missing_events_are_named() {
    let missing = verified(json!({"missing_events": 5, "missing_ids": ["1", "2", "3", "4"]}));
    let verdict = verdict(&[&source("a", missing)]);
    let note = &verdict.connectors[0].problems[0];
    assert_eq!(note.title, "5 events missing from Kafka");
    assert_eq!(
        note.cause.as_deref(),
        Some("no record has the id 1, 2, 3 and 2 more")
    );
}

#[test]
fn a_cause_needs_attention_and_says_what_clears_it() {
    for (clearable, why_not, expected) in [
        (true, None, "reports the missing events."),
        (
            true,
            Some("timed out"),
            "Its last attempt has failed: timed out.",
        ),
        (
            false,
            Some("no SELECT"),
            "Then clear this: `walpost verify --dismiss a`",
        ),
    ] {
        // The process that has seen the cause may be a standby by now.
        let mut active = source("a", verified(json!({})));
        let mut former = source("a", Value::Null);
        former.source.loss_causes.push(PossibleLossStatus {
            clearable,
            why_not: why_not.map(str::to_owned),
            ..PossibleLossStatus::default()
        });
        active.merge(&former);
        let verdict = verdict(&[&active]);
        assert_eq!(verdict.level, Severity::Attention);
        assert!(verdict.summary.starts_with("Events may be missing. "));
        assert!(verdict.summary.contains(expected), "{}", verdict.summary);
    }
}

#[test]
fn a_missing_read_acl_needs_attention() {
    let denied = verified(json!({"unreadable_topics": ["t", "u"]}));
    let verdict = verdict(&[&source("a", denied)]);
    assert_eq!(verdict.level, Severity::Attention);
    assert!(verdict.summary.contains("the Read ACL on t, u."));
}

#[test]
fn an_advised_command_names_its_own_connector() {
    let proven = source("a", verified(json!({})));
    let missing = source("b", verified(json!({"missing_events": 1})));
    let summary = verdict(&[&proven, &missing]).summary;
    assert!(
        summary.contains("`walpost verify --all --repair b`"),
        "{summary}"
    );

    let unverified = json!([{"reason": "topic_unreadable", "explanation": "denied", "rows": 2}]);
    let unreadable = source("b", verified(json!({"unverified": unverified})));
    let all = verdict(&[&proven, &unreadable]);
    let verification = all.connectors[1].verification.as_ref().unwrap();
    assert_eq!(verification.steps[0].text, "walpost verify --all b");
}
