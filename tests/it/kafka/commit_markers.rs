//! Kafka 4.3 writes no commit marker to a partition without a leader: see `docs/known-limits.md`.

use std::sync::{Arc, mpsc};

use crate::recovery::known_limits::assert_named;
use crate::support::gateway::{Action, END_TXN, Gateway};
use crate::support::kafka::Options;
use crate::support::outbox::{Outbox, counts};
use crate::support::{Kafka, Postgres, Scene, ports, wait};

const ADD_PARTITIONS_TO_TXN: i16 = 24;

/// Calls `on_commit` for each EndTxn request, from the next transaction that writes to `topic` on.
fn intercept_commits(
    coordinator: &Gateway,
    topic: String,
    mut on_commit: impl FnMut() -> Action + Send + 'static,
) {
    let mut has_written = false;
    coordinator.set(move |request| {
        has_written |= request.api() == ADD_PARTITIONS_TO_TXN && request.contains(&topic);
        match request.api() {
            END_TXN if has_written => on_commit(),
            _ => Action::Forward,
        }
    });
}

/// Delivers an event, with its partition's only broker stopped during the commit.
fn commit_without_leader(outbox: &mut Outbox, coordinator: &Gateway, event: i64) {
    let mut running = Some(Arc::clone(&outbox.scene.kafka));
    intercept_commits(coordinator, outbox.topic(), move || {
        if let Some(kafka) = running.take() {
            kafka.stop_node(1);
        }
        Action::Forward
    });
    outbox.insert([event]);
    outbox.catch_up();
    outbox.scene.kafka.start_node(1);
}

/// Fails on a broker without the bug. The manual and the torture tests' Kafka version are then outdated.
#[test]
fn verify_repairs_a_committed_event_that_the_broker_has_aborted() {
    let ports = [ports::free(), ports::free()];
    let [coordinator, leader] = ports.map(Gateway::to_port);
    let kafka = Kafka::start(&Options {
        behind: Some((ports[0], coordinator.front.port())),
        more_brokers: &[(ports[1], leader.front.port())],
        ..Options::default()
    });
    let scene = Scene::bare("markers", Postgres::shared(), Arc::clone(&kafka));
    // Verification covers the events from its first start, but the next run is after the restart.
    let mut outbox = Outbox::in_scene(scene, "outbox.sql")
        .with_faults()
        .set("verify.interval.ms", "3600000");
    outbox.worker = outbox.scene.worker_for(true);
    kafka.create_topic_on("__transaction_state", 0);
    kafka.create_topic_on(&outbox.scene.offset_topic(), 0);
    kafka.create_topic_on(&outbox.topic(), 1);
    let compact = [("cleanup.policy", "compact")];
    kafka.set_topic(&outbox.scene.offset_topic(), &compact);
    let mut walpost = outbox.start();
    outbox.insert([1]);
    outbox.catch_up();

    // The marker of the partition's next commit also covers event 2.
    commit_without_leader(&mut outbox, &coordinator, 2);
    outbox.insert([3]);
    outbox.catch_up();
    outbox.scene.tail("order").at_least(3);
    outbox.assert_exactly(1..=3);

    commit_without_leader(&mut outbox, &coordinator, 4);
    // The restart aborts the transaction of event 5, and event 4 with it.
    let (sender, committing) = mpsc::channel();
    intercept_commits(&coordinator, outbox.topic(), move || {
        let _ = sender.send(());
        Action::Disconnect
    });
    outbox.insert([5]);
    committing.recv_timeout(wait::SOON).unwrap();
    walpost.kill();
    coordinator.set(|_| Action::Forward);
    outbox = outbox.set("verify.interval.ms", "1000");
    let mut walpost = outbox.start();
    outbox.catch_up();
    outbox.scene.tail("order").at_least(4);
    outbox.assert_exactly([1, 2, 3, 5]);

    assert_named(&outbox, &mut walpost, 1);
    let result = outbox.json(&["verify"], 3);
    assert_eq!(counts(&result), "published 4, missing 1");
    assert_eq!(outbox.json(&["verify", "--repair"], 0)["repaired"], 1);
    outbox.assert_exactly(1..=5);
}
