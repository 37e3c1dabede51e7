//! Throttling, policies and limits of managed Kafka services, imitated by a gateway.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::support::gateway::{self, Action, Gateway};
use crate::support::{Connector, Scene, Walpost, Worker, wait};

const UNKNOWN_SERVER_ERROR: i16 = -1;
const UNKNOWN_TOPIC: i16 = 3;
const LEADER_NOT_AVAILABLE: i16 = 5;
const RECORD_LIST_TOO_LARGE: i16 = 18;
const INVALID_REQUEST: i16 = 42;
const POLICY_VIOLATION: i16 = 44;
const INVALID_RECORD: i16 = 87;

fn stage() -> (Scene, Gateway, Worker) {
    let scene = Scene::new("managed");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let gateway = Gateway::to(&scene.kafka);
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    (scene, gateway, worker)
}

fn tolerant(scene: &Scene) -> Connector {
    let connector = scene.connector().set("errors.tolerance", "all");
    connector.set("retriable.restart.connector.wait.ms", "100")
}

fn start(worker: &Worker, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(worker, &[connector]).allowing("");
    walpost.wait_streaming();
    walpost
}

/// Rejects the requests of `api` for `topic` that `when` selects.
fn reject(
    gateway: &Gateway,
    (api, topic, code): (i16, String, i16),
    mut when: impl FnMut(&gateway::Request) -> bool + Send + 'static,
) {
    gateway.set(move |request| {
        match request.api() == api && request.contains(&topic) && when(request) {
            true => Action::Reject(topic.clone(), code),
            false => Action::Forward,
        }
    });
}

/// The distinct events in the topic, once everything committed so far is confirmed.
fn delivered(scene: &mut Scene) -> BTreeSet<i64> {
    let position = scene.position();
    scene.wait_confirmed(position);
    let records = scene.records("order");
    records
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect()
}

#[test]
#[ignore = "extended"]
fn throttling_skips_no_event_and_does_not_stop_the_connector() {
    let (mut scene, gateway, worker) = stage();
    let mut walpost = start(&worker, &tolerant(&scene));
    for (topic, last) in [(scene.topic("order"), 10), (scene.offset_topic(), 20)] {
        let mut throttled = 0..2;
        let rule = (gateway::PRODUCE, topic.clone(), POLICY_VIOLATION);
        reject(&gateway, rule, move |_| throttled.next().is_some());
        scene.events("order", "k", last - 9, last);
        assert_eq!(delivered(&mut scene), (1..=last).collect());
        walpost.wait_complaint(&[&topic, "throttling"]);
    }
}

#[test]
#[ignore = "extended"]
fn only_the_invalid_record_of_a_rejected_batch_is_skipped() {
    for support in ["disabled", "enabled"] {
        let (mut scene, gateway, worker) = stage();
        let worker = worker.set("exactly.once.source.support", support);
        let _walpost = start(&worker, &tolerant(&scene));
        let rule = (gateway::PRODUCE, scene.topic("order"), INVALID_RECORD);
        reject(&gateway, rule, |request| request.contains(r#"{"n": 5}"#));
        scene.events("order", "k", 1, 7);
        assert_eq!(
            delivered(&mut scene),
            [1, 2, 3, 4, 6, 7].into(),
            "{support}"
        );
    }
}

#[test]
#[ignore = "extended"]
fn a_batch_that_exceeds_a_segment_is_split_without_skipping_a_record() {
    let (mut scene, gateway, worker) = stage();
    let _walpost = start(&worker, &tolerant(&scene));
    let rule = (
        gateway::PRODUCE,
        scene.topic("order"),
        RECORD_LIST_TOO_LARGE,
    );
    reject(&gateway, rule, |request| request.len() > 150_000);
    insert_padded(&mut scene, 1..=12, 40_000);
    assert_eq!(delivered(&mut scene), (1..=12).collect());
}

fn insert_padded(scene: &mut Scene, numbers: std::ops::RangeInclusive<i64>, bytes: usize) {
    let (first, last) = numbers.into_inner();
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k', jsonb_build_object('n', n, 'pad', repeat('x', {bytes}))
         from generate_series({first}, {last}) n order by n"
    ));
}

#[test]
#[ignore = "extended"]
fn a_rejected_topic_creation_quotes_the_broker() {
    let (scene, gateway, worker) = stage();
    let dlq = scene.topic("dlq");
    let connector = tolerant(&scene).set("errors.deadletterqueue.topic.name", &dlq);
    for (topic, property) in [
        (scene.offset_topic(), "offset.storage.replication.factor"),
        (dlq, "errors.deadletterqueue.topic.replication.factor"),
    ] {
        reject(
            &gateway,
            (gateway::CREATE_TOPICS, topic.clone(), INVALID_REQUEST),
            |_| true,
        );
        let mut walpost = Walpost::start(&worker, &[&connector]);
        walpost.wait_complaint(&[&topic, "partition quota"]);
        reject(
            &gateway,
            (gateway::CREATE_TOPICS, topic, POLICY_VIOLATION),
            |_| true,
        );
        walpost.expect_exit(2, &[gateway::POLICY_MESSAGE, "cluster policy", property]);
    }
}

#[test]
#[ignore = "extended"]
fn disconnects_on_a_large_request_are_diagnosed_and_skip_nothing() {
    for support in ["disabled", "enabled"] {
        let (mut scene, gateway, worker) = stage();
        let worker = worker.set("exactly.once.source.support", support);
        let mut walpost = start(&worker, &tolerant(&scene));
        gateway.set(|request| match request.len() > 100_000 {
            true => Action::Disconnect,
            false => Action::Forward,
        });
        insert_padded(&mut scene, 1..=1, 200_000);
        walpost.wait_complaint(&[
            "keeps closing the connection",
            &scene.topic("order"),
            "max.request.size",
        ]);
        wait::until("the status has the diagnosis", wait::SOON, || {
            walpost
                .get("/status")
                .body
                .contains("keeps closing the connection")
        });
        gateway.set(|_| Action::Forward);
        assert_eq!(delivered(&mut scene), [1].into());
    }
}

/// With the offset unread, a dropped slot would be created again and the gap would go unnoticed.
#[test]
#[ignore = "extended"]
fn a_metadata_error_is_not_an_empty_offsets_topic() {
    let (mut scene, gateway, worker) = stage();
    let mut walpost = start(&worker, &tolerant(&scene));
    scene.event("k", 1);
    delivered(&mut scene);
    walpost.stop();
    scene.drop_slot();
    for code in [LEADER_NOT_AVAILABLE, UNKNOWN_TOPIC, UNKNOWN_SERVER_ERROR] {
        // The topic is read after it has been found and described.
        let (topic, mut described) = (scene.offset_topic(), false);
        let first_error = Arc::new(OnceLock::new());
        let since = Arc::clone(&first_error);
        gateway.set(move |request| {
            described |= request.api() == gateway::DESCRIBE_CONFIGS;
            let reads = described && request.api() == gateway::METADATA && request.contains(&topic);
            match reads && since.get_or_init(Instant::now).elapsed() < Duration::from_secs(2) {
                true => Action::Reject(topic.clone(), code),
                false => Action::Forward,
            }
        });
        walpost.again().expect_exit(3, &["slot"]);
        assert!(first_error.get().is_some(), "error {code} was injected");
    }
}
