//! Many partitions and topics behind network latency.

use std::collections::{BTreeSet, HashMap};
use std::sync::mpsc;
use std::time::Duration;

use crate::support::connector::write_files;
use crate::support::gateway::produce::{
    NOT_LEADER_OR_FOLLOWER, Outcome, Outcomes, REQUEST_TIMED_OUT,
};
use crate::support::gateway::{self, Action, Gateway};
use crate::support::{Connector, Record, Scene, Tail, Transport, Walpost, usage, wait};

const LIST_OFFSETS: i16 = 2;
const API_VERSIONS: i16 = 18;
const KEYS: i64 = 200;

struct Stage {
    walpost: Walpost,
    scene: Scene,
    gateway: Gateway,
    written: i64,
}

impl Stage {
    fn start(partitions: i32, configure: impl Fn(Connector) -> Connector) -> Self {
        let scene = Scene::new("partitions");
        scene
            .kafka
            .create_topic(&scene.topic("order"), partitions, &[]);
        let gateway = Gateway::to(&scene.kafka);
        let worker = scene
            .worker()
            .set("bootstrap.servers", &gateway.bootstrap());
        let files = write_files(&worker, &[&configure(scene.connector())]);
        let mut walpost =
            Walpost::start_files(files, &[("WALPOST_LOG", "info,walpost::producer=debug")]);
        walpost.wait_streaming();
        gateway.front.set_round_trip(Duration::from_millis(30));
        Self {
            walpost,
            scene,
            gateway,
            written: 0,
        }
    }

    /// One event for every key.
    fn write(&mut self) {
        self.scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, payload)
             select 'order', key, jsonb_build_object('n', {}) from generate_series(1, {KEYS}) key",
            self.written
        ));
        self.written += 1;
    }

    fn write_until_logged(&mut self, text: &str) {
        wait::until(text, wait::SOON, || {
            self.write();
            self.walpost.log().contains(text)
        });
    }

    fn records(&mut self) -> Vec<Record> {
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
        self.scene.records("order")
    }

    fn assert_each_event_once_and_in_order(&mut self) {
        let records = self.records();
        let mut next: HashMap<&str, i64> = HashMap::new();
        for record in &records {
            let expected = next.entry(record.key_text()).or_default();
            assert_eq!(record.json()["n"], *expected, "key {}", record.key_text());
            *expected += 1;
        }
        assert_eq!(records.len() as i64, self.written * KEYS);
    }
}

#[test]
fn partitions_share_a_request_of_the_batching_transport_and_fail_separately() {
    let mut stage = Stage::start(6, |connector| connector.transport(Transport::Batching));
    let (sender, injected) = mpsc::channel();
    let mut once = Some(sender);
    stage.gateway.set(move |request| {
        let partitions = request.produces_to();
        let Some(sender) = once.take_if(|_| partitions.len() > 2) else {
            return Action::Forward;
        };
        let _ = sender.send(());
        let faults = [
            Outcome::Reject(NOT_LEADER_OR_FOLLOWER),
            Outcome::FailAfterAppend(REQUEST_TIMED_OUT),
        ];
        let outcomes: Outcomes = partitions.into_iter().zip(faults).collect();
        Action::FailProduce(outcomes, Duration::ZERO)
    });
    wait::until("a request has three partitions", wait::SOON, || {
        stage.write();
        injected.try_recv().is_ok()
    });
    stage.write();
    stage.assert_each_event_once_and_in_order();
}

/// Only librdkafka has a pool of clients.
fn with_pool(connector: Connector) -> Connector {
    connector.transport(Transport::Librdkafka)
}

#[test]
fn the_pool_grows_under_load_and_shrinks_when_idle() {
    let mut stage = Stage::start(24, |connector| {
        with_pool(connector).set("producer.override.pool.max.clients", "3")
    });
    stage.write_until_logged(r#""clients":3"#);
    for _ in 0..5 {
        stage.write();
        stage.assert_each_event_once_and_in_order();
    }
    let sockets = usage::sockets(stage.walpost.pid());
    stage.walpost.wait_log(r#""clients":1"#);
    wait::until("connections are closed", wait::SOON, || {
        usage::sockets(stage.walpost.pid()) < sockets
    });
    stage.write();
    stage.assert_each_event_once_and_in_order();
    assert!(!stage.walpost.log().contains(r#""clients":4"#));
}

#[test]
fn nothing_overtakes_a_rejected_record_on_another_client() {
    let mut stage = Stage::start(24, with_pool);
    stage.write_until_logged(r#""clients":3"#);
    // Only the broker knows a limit that is lowered after the topic's first record.
    let limit = [("max.message.bytes", "50000")];
    stage
        .scene
        .kafka
        .set_topic(&stage.scene.topic("order"), &limit);
    let before = stage.written;
    stage.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         values ('order', '7', jsonb_build_object('pad', repeat('x', 60000)))",
    );
    (0..10).for_each(|_| stage.write());
    stage.walpost.expect_exit(4, &["max.message.bytes"]);
    let records = stage.scene.records("order");
    let of_key = records.iter().filter(|record| record.key_text() == "7");
    let numbers: BTreeSet<i64> = of_key
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect();
    assert_eq!(numbers, (0..before).collect());
}

#[test]
fn a_connection_limit_only_keeps_the_pool_small() {
    let mut stage = Stage::start(24, with_pool);
    stage.scene.events("other", "k", 1, 1);
    stage.records();
    stage.walpost.allow("kafka:");
    stage.gateway.set(|request| match request.api() {
        API_VERSIONS => Action::Disconnect,
        _ => Action::Forward,
    });
    stage.write_until_logged("cannot add a Kafka client");
    stage.assert_each_event_once_and_in_order();
}

#[test]
fn startup_takes_no_round_trip_per_partition_or_topic() {
    let mut scene = Scene::new("partitions");
    let topics: Vec<(String, i32)> = (10..40).map(|n| (scene.topic(&n.to_string()), 1)).collect();
    scene.kafka.create_topics(&topics, &[]);
    scene
        .kafka
        .create_topic(&scene.offset_topic(), 25, &[("cleanup.policy", "compact")]);
    scene.sql("insert into outbox (aggregatetype, aggregateid, payload) select n, 'k', '{}' from generate_series(10, 39) n");
    let gateway = Gateway::to(&scene.kafka);
    gateway.front.set_round_trip(Duration::from_millis(20));
    let ((seen, requests), known) = (mpsc::channel(), topics.clone());
    gateway.set(move |request| {
        // The periodic lookups name many topics, and their number depends on the machine's speed.
        let named = known.iter().filter(|(name, _)| request.contains(name));
        if request.api() == LIST_OFFSETS || named.count() == 1 {
            let _ = seen.send(request.api());
        }
        Action::Forward
    });
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    let connector = scene
        .connector()
        .set("producer.override.pool.max.clients", "1");
    let _walpost = Walpost::start(&worker, &[&connector]);
    let names: Vec<&str> = topics.iter().map(|(name, _)| name.as_str()).collect();
    Tail::new(&scene.kafka.bootstrap(), &names).at_least(names.len());
    let requests: Vec<i16> = requests.try_iter().collect();
    assert!(requests.contains(&LIST_OFFSETS));
    for api in [LIST_OFFSETS, gateway::METADATA] {
        let count = requests.iter().filter(|seen| **seen == api).count();
        assert!(count < 25, "{count} requests of API {api}");
    }
}
