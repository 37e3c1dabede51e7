//! An EndTxn request without a response can still reach the coordinator, in a later transaction.

use std::sync::mpsc::{self, Receiver};

use crate::support::codes::KAFKA_OUTAGE;
use crate::support::consumer::numbers;
use crate::support::gateway::produce::NOT_ENOUGH_REPLICAS;
use crate::support::gateway::{Action, END_TXN, Gateway, Request};
use crate::support::{Scene, Transport, Walpost, Worker, wait};

fn worker(scene: &Scene, gateway: &Gateway) -> Worker {
    scene
        .worker_for(true)
        .set("bootstrap.servers", &gateway.bootstrap())
}

/// Applies `action` to the next commit of events, and passes its request to the receiver.
fn intercept_commit(scene: &Scene, gateway: &Gateway, action: Action) -> Receiver<Request> {
    let (sender, intercepted) = mpsc::channel();
    let topic = scene.topic("order");
    let mut action = Some(action);
    let mut has_events = false;
    gateway.set(move |request| {
        has_events |= request.producer_to(&topic).is_some();
        let Some(action) = action.take_if(|_| has_events && request.api() == END_TXN) else {
            return Action::Forward;
        };
        sender.send(request.clone()).unwrap();
        action
    });
    intercepted
}

/// Delivers `commit` when the broker has a transaction's offset record, but not its events.
fn deliver_before_events(scene: &Scene, gateway: &Gateway, commit: Request) -> Receiver<()> {
    let (sender, delivered) = mpsc::channel();
    let (topic, offsets) = (scene.topic("order"), scene.offset_topic());
    let broker = scene.kafka.port();
    let mut commit = Some(commit);
    let mut has_offset = false;
    gateway.set(move |request| {
        let has_events = request.producer_to(&topic).is_some();
        if let Some(commit) = commit.take_if(|_| has_events && has_offset) {
            commit.send_to(broker);
            sender.send(()).unwrap();
        }
        has_offset |= request.producer_to(&offsets).is_some();
        has_offset &= request.api() != END_TXN;
        if has_events && commit.is_some() {
            Action::Reject(topic.clone(), NOT_ENOUGH_REPLICAS)
        } else {
            Action::Forward
        }
    });
    delivered
}

fn assert_late_commit_loses_nothing(transport: Transport) {
    let mut scene = Scene::new("late_commit");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let gateway = Gateway::to(&scene.kafka);
    let connector = scene
        .connector()
        .transport(transport)
        .set("producer.override.request.timeout.ms", "3000");
    let mut walpost =
        Walpost::start(&worker(&scene, &gateway), &[&connector]).allowing_codes(KAFKA_OUTAGE);
    walpost.wait_streaming();
    let mut tail = scene.tail("order");

    let intercepted = intercept_commit(&scene, &gateway, Action::Ignore);
    scene.event("k", 1);
    let commit = intercepted.recv_timeout(wait::SOON).unwrap();
    scene.event("k", 2);
    tail.at_least(2);

    let delivered = deliver_before_events(&scene, &gateway, commit);
    scene.event("k", 3);
    delivered.recv_timeout(wait::SOON).unwrap();
    scene.event("k", 4);
    assert_eq!(numbers(tail.at_least(3))[..3], [1, 2, 3]);
    assert_eq!(numbers(tail.exactly(4)), [1, 2, 3, 4]);
}

#[test]
fn a_late_commit_loses_no_event_with_librdkafka() {
    assert_late_commit_loses_nothing(Transport::Librdkafka);
}

#[test]
fn a_late_commit_loses_no_event_with_batching() {
    assert_late_commit_loses_nothing(Transport::Batching);
}

#[test]
fn a_lost_commit_response_does_not_repeat_a_snapshot_with_batching() {
    let mut scene = Scene::new("late_commit");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    scene.events("order", "k", 1, 300);
    let gateway = Gateway::to(&scene.kafka);
    let intercepted = intercept_commit(&scene, &gateway, Action::LoseResponse);
    let connector = scene
        .connector()
        .transport(Transport::Batching)
        .set("transaction.max.records", "100");
    let mut walpost =
        Walpost::start(&worker(&scene, &gateway), &[&connector]).allowing_codes(KAFKA_OUTAGE);
    intercepted.recv_timeout(wait::SOON).unwrap();
    walpost.wait_code("snapshot_committed_in_parts");
    walpost.wait_streaming();
    let mut tail = scene.tail("order");
    assert_eq!(numbers(tail.exactly(300)), (1..=300).collect::<Vec<_>>());
}
