//! The status names the real cause of a stall, until it is resolved.

use std::time::Duration;

use serde_json::Value;

use crate::sink::{self, UNTYPED_EFFECT};
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::command::run_files;
use crate::support::kafka::Options;
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup, ports, wait};

/// The first connector's obstacles.
fn obstacles(walpost: &mut Walpost) -> Vec<Value> {
    let status = walpost.get("/status").json();
    let obstacles = status["connectors"][0]["obstacles"].as_array();
    obstacles.cloned().unwrap_or_default()
}

fn names(obstacle: &Value, cause: &str, remedy: &str) -> bool {
    let has = |member: &str, text| obstacle[member].to_string().contains(text);
    has("cause", cause) && has("remedy", remedy)
}

#[test]
fn a_missing_topic_is_named_until_it_is_created() {
    let kafka = Kafka::start(&Options {
        properties: &[("auto.create.topics.enable", "false")],
        ..Options::default()
    });
    let mut scene = Scene::on("missing", Postgres::shared(), kafka);
    let topic = scene.topic("order");
    let worker = scene.worker();
    let mut source = Walpost::start(&worker, &[&scene.connector()]).allowing_codes(KAFKA_OUTAGE);
    // A slow start is an obstacle too.
    scene.kafka.create_topic(&scene.topic("other"), 1, &[]);
    source.wait_streaming();
    scene.events("other", "k", 1, 1);
    scene.tail("other").at_least(1);
    wait::until("all is well", wait::SOON, || {
        obstacles(&mut source).is_empty()
    });
    scene.event("k", 1);
    let is_named = |walpost: &mut Walpost, remedy: &str| {
        let found = obstacles(walpost);
        !found.is_empty() && found.iter().all(|it| names(it, &topic, remedy))
    };
    let first = wait::value("the first attempt has an obstacle", wait::SOON, || {
        // A busy broker may be slow to store the previous event's offset.
        let mut found = obstacles(&mut source).into_iter();
        found.find(|it| !it.to_string().contains("to store the offset"))
    });
    assert!(names(&first, &topic, "topic.creation"), "{first}");
    source.wait_readiness(503);
    wait::throughout("the cause stays", Duration::from_secs(15), || {
        is_named(&mut source, "topic.creation") && source.get("/health/ready").status == 503
    });

    wait::until("the problem has the code of its cause", wait::SOON, || {
        let status = source.get("/status").json();
        let problem = &status["verdict"]["connectors"][0]["problems"][0];
        problem["code"] == "topic_missing"
            && problem["runbook"] == "docs/kafka.md#topics-and-replication-factor"
    });

    let view = sink::with("view", Postgres::shared(), scene.kafka.clone());
    let reader = sink::sink(&view, UNTYPED_EFFECT).set("topics", &topic);
    let mut reader = Walpost::start(&view.worker(), &[&reader]).allowing_codes(KAFKA_OUTAGE);
    wait::until("the sink names the topic", wait::SOON, || {
        is_named(&mut reader, "correct its name")
    });

    let other = sink::with("pattern", Postgres::shared(), scene.kafka.clone());
    let pattern =
        (sink::sink(&other, UNTYPED_EFFECT).without("topics")).set("topics.regex", "typo.*");
    let mut pattern = Walpost::start(&other.worker(), &[&pattern]).allowing_codes(KAFKA_OUTAGE);
    wait::until("the sink names its pattern", wait::SOON, || {
        (obstacles(&mut pattern).iter()).any(|it| names(it, "topics.regex", "correct its name"))
    });

    scene.kafka.create_topic(&topic, 1, &[]);
    source.wait_ready();
    wait::until("both are resolved", wait::SOON, || {
        obstacles(&mut source).is_empty() && !is_named(&mut reader, "correct its name")
    });
}

#[test]
fn an_unreachable_advertised_address_is_named() {
    let (own, closed) = (ports::free(), ports::free());
    let kafka = Kafka::start(&Options {
        behind: Some((own, closed)),
        ..Options::default()
    });
    let mut scene = Scene::on("advertised", Postgres::shared(), kafka);
    let address = format!("advertises 127.0.0.1:{closed}");
    let worker = (scene.worker()).set("bootstrap.servers", &format!("127.0.0.1:{own}"));
    let checked = run_files(&["check"], &worker, &[&scene.connector()]);
    let checked = checked.says(&[&address, "advertised.listeners"]);
    assert!(!checked.text().contains("connected to a broker"));

    scene.create_slot();
    scene.event("k", 1);
    let worker = worker.positions_in(&cleanup::folder("offsets").join("offsets"));
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]).allowing_codes(KAFKA_OUTAGE);
    walpost.wait_complaint(&[&address, "advertised.listeners"]);
    wait::until("the status names the address", wait::SOON, || {
        let found = obstacles(&mut walpost);
        (found.iter()).any(|it| names(it, &address, "advertised.listeners"))
    });
}
