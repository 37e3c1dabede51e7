//! `transport=auto`: what the batching transport cannot serve runs on librdkafka.

use crate::support::command::run_files;
use crate::support::consumer::numbers;
use crate::support::gateway::{API_VERSIONS, Action, END_TXN, Gateway, PRODUCE, Request};
use crate::support::{Connector, Scene, Walpost, Worker};

struct Stage {
    scene: Scene,
    gateway: Gateway,
    worker: Worker,
    connector: Connector,
}

impl Stage {
    /// The connector has `auto`, and stops at its first retry.
    fn new(exactly_once: bool) -> Self {
        let scene = Scene::new("fallback");
        scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
        let gateway = Gateway::to(&scene.kafka);
        let worker = scene
            .worker_for(exactly_once)
            .without("producer.transport")
            .set("bootstrap.servers", &gateway.bootstrap());
        let mut connector = scene.connector().set("errors.max.retries", "0");
        if !exactly_once {
            connector = connector.set("producer.override.transport", "auto");
        }
        Self {
            scene,
            gateway,
            worker,
            connector,
        }
    }

    fn start(&self) -> Walpost {
        let mut walpost =
            Walpost::start(&self.worker, &[&self.connector]).allowing_codes(&["slot_in_use"]);
        walpost.wait_streaming();
        walpost
    }

    fn deliver(&mut self, number: i64) {
        self.scene.event("k", number);
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
    }
}

#[track_caller]
fn assert_uses(walpost: &mut Walpost, name: &str, reason: &str) {
    let status = walpost.get("/status").json();
    let transport = &status["connectors"][0]["transport"];
    assert_eq!(transport["name"], name, "{transport}");
    let reported = transport["reason"].as_str().unwrap();
    assert!(reported.contains(reason), "{transport}");
    walpost.wait_log(reported);
}

fn old_broker(request: &Request) -> Action {
    match request.api() {
        API_VERSIONS => Action::LimitVersion {
            api: PRODUCE,
            max: 7,
        },
        _ => Action::Forward,
    }
}

#[test]
fn exactly_once_delivery_and_its_commands_run_on_an_old_broker() {
    let mut stage = Stage::new(true);
    let run = |stage: &Stage, words: &[&str]| {
        run_files(words, &stage.worker, &[&stage.connector]).expect(0)
    };
    run(&stage, &["check"]).says(&["transport batching (auto"]);
    stage.gateway.set(old_broker);
    run(&stage, &["check"]).says(&["transport librdkafka (auto", "Produce v9"]);
    let mut walpost = stage.start();
    stage.deliver(1);
    assert_uses(&mut walpost, "librdkafka", "Produce v9");
    assert_eq!(numbers(stage.scene.tail("order").exactly(1)), [1]);
    walpost.stop();
    run(&stage, &["offsets", "reset"]);
}

#[test]
fn an_old_broker_that_appears_after_the_start_takes_no_retry() {
    let mut stage = Stage::new(false);
    let mut walpost = stage.start();
    assert_uses(&mut walpost, "batching", "auto");
    // The transport connects to a leader at the first record for it.
    stage.gateway.set(old_broker);
    stage.deliver(1);
    assert_uses(&mut walpost, "librdkafka", "Produce v9");
    assert_eq!(numbers(stage.scene.tail("order").exactly(1)), [1]);
}

#[test]
fn a_malformed_response_takes_no_retry_and_duplicates_nothing() {
    for api in [PRODUCE, END_TXN] {
        let mut stage = Stage::new(true);
        let mut walpost = stage.start();
        stage.deliver(1);
        assert_uses(&mut walpost, "batching", "auto");
        let topic = stage.scene.topic("order");
        let (mut has_event, mut is_due) = (false, true);
        stage.gateway.set(move |request| {
            has_event |= request.api() == PRODUCE && request.contains(&topic);
            if has_event && request.api() == api && std::mem::take(&mut is_due) {
                Action::TruncateResponse
            } else {
                Action::Forward
            }
        });
        stage.deliver(2);
        stage.deliver(3);
        assert_uses(&mut walpost, "librdkafka", "malformed");
        assert_eq!(numbers(stage.scene.tail("order").exactly(3)), [1, 2, 3]);
    }
}
