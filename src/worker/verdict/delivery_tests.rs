use serde_json::{Value, json};

use super::Verdict;
use super::tests::{seen, working};
use crate::observability::Severity;
use crate::observability::{ConnectorStatus, Direction, LossCauseStatus};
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
fn everything_is_delivered_only_with_proof() {
    let off =
        "Delivery is not verified: verification is off; set verify.interval.ms to turn it on.";
    let first = "Delivery is not verified: the first comparison has not finished yet.";
    let deleted = json!([{"explanation": "rows were deleted", "rows": null}]);
    for (verification, expected) in [
        (
            verified(json!({})),
            "Everything is delivered through 2026-01-31 12:00:00 UTC: 1,200 events verified. \
             All outbox rows are compared with Kafka.",
        ),
        (
            verified(json!({"verified_events": 0})),
            "There was no event to verify through 2026-01-31 12:00:00 UTC. \
             All outbox rows are compared with Kafka.",
        ),
        (
            verified(json!({"unverified": [{"explanation": "they may have expired", "rows": 2}]})),
            "1,200 events verified in Kafka through 2026-01-31 12:00:00 UTC. \
             2 events are not verified: they may have expired.",
        ),
        (
            verified(json!({"unpublished_events": 1})),
            "1,199 events verified in Kafka through 2026-01-31 12:00:00 UTC. \
             1 event was dead-lettered or dropped.",
        ),
        (
            verified(json!({"unpublished_events": 1200})),
            "1,200 events were dead-lettered or dropped.",
        ),
        (
            verified(json!({"unverified": deleted})),
            "1,200 events verified in Kafka through 2026-01-31 12:00:00 UTC. \
             Some events are not verified: rows were deleted.",
        ),
        (
            verified(json!({"verified_events": 0, "unverified": deleted})),
            "Delivery is not verified: rows were deleted.",
        ),
        (
            verified(json!({"verified_from_timestamp_seconds": 1_769_774_400})),
            "Everything is delivered through 2026-01-31 12:00:00 UTC: 1,200 events verified. \
             Outbox rows are compared with Kafka since 2026-01-30 12:00:00 UTC.",
        ),
        (Value::Null, off),
        (verified(json!({"interval_seconds": null})), off),
        (verified(json!({"missing_events": null})), first),
        (
            verified(json!({"verified_through_timestamp_seconds": null})),
            first,
        ),
        (
            json!({"missing_events": 0, "error": null, "last_success_seconds_ago": 1.0}),
            "Delivery is not verified: its worker runs a release before 0.4.0.",
        ),
    ] {
        let verdict = verdict(&[&source("a", verification)]);
        assert_eq!(verdict.level, Severity::Well);
        assert_eq!(
            verdict.summary,
            format!("The connector has caught up. {expected}")
        );
    }
}

#[test]
fn several_connectors_are_verified_only_as_far_as_each_of_them_is() {
    let proven = source("a", verified(json!({})));
    let earlier = json!({"verified_through_timestamp_seconds": 1_769_860_740});
    let earlier = source("b", verified(earlier));
    let off = source("c", Value::Null);
    let mut standby = source("d", Value::Null);
    "standby".clone_into(&mut standby.role);
    let sink = working(Direction::Sink);
    let partly = "1,200 events verified in Kafka through 2026-01-31 12:00:00 UTC.";
    for (connectors, expected) in [
        (
            vec![&proven, &earlier],
            "All is well. The connectors have caught up. \
             Everything is delivered through 2026-01-31 11:59:00 UTC: 2,400 events verified. \
             All outbox rows are compared with Kafka."
                .to_owned(),
        ),
        (
            vec![&proven, &off],
            format!(
                "All is well. The connectors have caught up. {partly} Delivery is not verified: \
                 verification is off; set verify.interval.ms to turn it on (c)."
            ),
        ),
        (
            vec![&proven, &sink],
            format!("All is well. The connectors have caught up. {partly}"),
        ),
        (
            vec![&sink],
            "All is well. The connector has caught up. Only sources verify delivery.".to_owned(),
        ),
        (
            vec![&proven, &standby],
            format!(
                "d stands by. Another process has the slot, and only its status shows whether \
                 events are delivered. The active connector has caught up. {partly}"
            ),
        ),
    ] {
        let verdict = verdict(&connectors);
        assert_eq!(verdict.level, Severity::Well);
        assert_eq!(
            format!("{}. {}", verdict.headline, verdict.summary),
            expected
        );
    }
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
            "no SELECT. Resend the events if needed; then clear this with “walpost verify --dismiss",
        ),
    ] {
        // The process that has seen the cause may be a standby by now.
        let mut active = source("a", verified(json!({})));
        let mut former = source("a", Value::Null);
        former.source.loss_causes.push(LossCauseStatus {
            clearable,
            why_not: why_not.map(str::to_owned),
            ..LossCauseStatus::default()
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
    let unverified = json!([{"explanation": "“walpost verify --all” compares them", "rows": 2}]);
    for (changes, expected) in [
        (
            json!({"missing_events": 1}),
            "“walpost verify --all --repair b”",
        ),
        (
            json!({"unverified": unverified}),
            "“walpost verify --all b”",
        ),
    ] {
        let summary = verdict(&[&proven, &source("b", verified(changes))]).summary;
        assert!(summary.contains(expected), "{summary}");
    }
}
