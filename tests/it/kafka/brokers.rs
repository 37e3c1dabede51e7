//! Several brokers, and the loss of one.

use std::time::Duration;

use crate::publish::restart::{Load, check, wait_delivered};
use crate::support::kafka::Options;
use crate::support::manual::indented_block;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

/// A leader dies under load: its followers take over and nothing is lost or out of order. A topic
/// that then has too few replicas is waited for, and is seen to be.
#[test]
fn a_lost_leader_costs_nothing_and_too_few_replicas_are_waited_for() {
    let kafka = Kafka::start(&Options {
        nodes: 3,
        properties: &[
            ("broker.session.timeout.ms", "3000"),
            ("broker.heartbeat.interval.ms", "500"),
        ],
        ..Options::default()
    });
    let mut scene = Scene::on("cluster", Postgres::shared(), kafka);
    let topic = scene.topic("order");
    let sample = indented_block("docs/kafka.md", "replication.factor=");
    let mut settings: Vec<(&str, &str)> = sample
        .lines()
        .map(|line| line.split_once('=').unwrap())
        .collect();
    // The factor is an argument of the request, and no setting of the topic.
    let (_, factor) = settings.remove(0);
    assert_eq!(factor, scene.kafka.replicas().to_string());
    scene.kafka.create_topic(&topic, 1, &settings);
    let strict = scene.topic("strict");
    scene
        .kafka
        .create_topic(&strict, 1, &[("min.insync.replicas", "3")]);
    let worker = scene.worker().set("offset.storage.replication.factor", "3");
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]).allowing("kafka");
    walpost.wait_streaming();
    let load = Load::start(&scene, 2);
    let mut tail = scene.tail("order");
    tail.at_least(50);
    let leader = scene.kafka.leader(&topic);
    scene.kafka.kill_node(leader);
    let seen = tail.now().len();
    tail.at_least(seen + 50);
    let committed = load.finish();
    wait_delivered(&scene, &committed);
    check(&scene.records("order"), &committed);
    assert_eq!(walpost.get("/health/ready").status, 200);

    scene.events("strict", "k", 1, 3);
    walpost.wait_readiness(503);
    // The batching transport names the broker's error before the wait counts as a stall.
    wait::until("a readiness reason names the stall", wait::SOON, || {
        let reasons = walpost.get("/health/ready").body;
        reasons.contains("without an acknowledgement")
    });
    scene.kafka.start_node(leader);
    scene.tail("strict").within(3, Duration::from_secs(60));
    let records = scene.records("strict");
    let numbers = records.iter().map(|record| record.json()["n"].as_i64());
    assert_eq!(numbers.collect::<Vec<_>>(), [Some(1), Some(2), Some(3)]);
    wait::until("ready again", wait::SOON, || {
        walpost.get("/health/ready").status == 200
    });
}

#[test]
fn a_topic_without_a_factor_gets_three_replicas_whatever_the_brokers_default() {
    let kafka = Kafka::start(&Options {
        nodes: 3,
        replicas: Some(1),
        ..Options::default()
    });
    let mut scene = Scene::on("replicas", Postgres::shared(), kafka);
    let worker = scene.worker().without("offset.storage.replication.factor");
    let connector = scene
        .connector()
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.groups", "single")
        .set("topic.creation.single.include", ".*loan")
        .set("topic.creation.single.replication.factor", "-1");
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    scene.events("order", "k", 1, 1);
    scene.events("loan", "k", 1, 1);
    scene.kafka.wait_replication(&scene.offset_topic(), 3, "2");
    scene.kafka.wait_replication(&scene.topic("order"), 3, "2");
    scene.kafka.wait_replication(&scene.topic("loan"), 1, "1");
    walpost.stop();
}
