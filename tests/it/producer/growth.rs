//! An outbox's topic gains a partition while earlier events wait for a slow link.

use std::collections::HashMap;
use std::time::Duration;

use crate::support::cleanup::Signal;
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::gateway::produce::{
    NOT_ENOUGH_REPLICAS, Outcome, Outcomes, ProduceFault, Selection,
};
use crate::support::gateway::{Action, Gateway, PRODUCE};
use crate::support::{Record, Scene, Transport, Walpost, wait};

const TRANSPORTS: [Transport; 2] = [Transport::Librdkafka, Transport::Batching];

/// After a pause this long, a topic's next record waits for new metadata.
const METADATA_AGE: Duration = Duration::from_millis(300);

/// Longer than a source waits for sinks after a growth.
const HOLD_TIME: Duration = Duration::from_secs(1);

/// The link's speed: 4 MB/s.
const TIME_PER_BYTE: Duration = Duration::from_nanos(250);

struct Stage {
    walpost: Walpost,
    scene: Scene,
    gateway: Gateway,
}

impl Stage {
    fn start(partitions: i32, transport: Transport, exactly_once: bool) -> Self {
        let mut scene = Scene::new("growth");
        // The timestamps then show the order of arrival, also across partitions.
        let settings = [("message.timestamp.type", "LogAppendTime")];
        scene
            .kafka
            .create_topic(&scene.topic("order"), partitions, &settings);
        let gateway = Gateway::to(&scene.kafka);
        let worker = scene
            .worker_for(exactly_once)
            .set("bootstrap.servers", &gateway.bootstrap());
        let connector = scene.connector().transport(transport);
        let mut walpost = Walpost::start(&worker, &[&connector])
            .allowing_codes(KAFKA_OUTAGE)
            .allowing_codes(&["slot_in_use"]);
        walpost.wait_streaming();
        // A source reads nothing behind its first event until Kafka has acknowledged it.
        scene.events("other", "k", 1, 1);
        let position = scene.position();
        scene.wait_confirmed(position);
        Self {
            walpost,
            scene,
            gateway,
        }
    }

    /// Adds a partition while the events of `write` wait for partition 0. They wait until [`Stage::end_stall`].
    fn grow_behind(&mut self, write: impl FnOnce(&mut Scene)) {
        let topic = self.scene.topic("order");
        let always = Selection::Random(100, fastrand::Rng::new());
        let fault = ProduceFault::new(&topic, always, Outcome::Reject(NOT_ENOUGH_REPLICAS));
        let rejected = self.gateway.inject(fault.in_partition(0));
        write(&mut self.scene);
        wait::until("the first events wait", wait::SOON, || rejected.count() > 0);
        let partitions = self.scene.kafka.topics()[&topic] + 1;
        self.scene.kafka.grow_topic(&topic, partitions);
        wait::until("the topic has grown", wait::SOON, || {
            self.scene.kafka.topics()[&topic] == partitions
        });
        std::thread::sleep(METADATA_AGE);
    }

    /// The link is only slow from now on.
    fn end_stall(&self) {
        self.gateway.set(|request| match request.api() {
            PRODUCE => Action::FailProduce(Outcomes::new(), TIME_PER_BYTE * request.len() as u32),
            _ => Action::Forward,
        });
    }

    fn records_by_arrival(&mut self) -> Vec<Record> {
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
        let mut records = self.scene.records("order");
        records.sort_by_key(|record| record.timestamp);
        records
    }
}

/// The partitioner puts `L4` into the second of two partitions.
#[test]
fn keys_move_to_an_added_partition_only_after_their_earlier_events() {
    for transport in TRANSPORTS {
        let mut stage = Stage::start(1, transport, false);
        stage.grow_behind(|scene| scene.event("L4", 1));
        stage.scene.event("L4", 2);
        // Later events of another topic prove that the source has had the time to send that one.
        let mut others = stage.scene.tail("other");
        for (count, pause) in [(2, HOLD_TIME), (3, Duration::ZERO)] {
            stage.scene.events("other", "k", 1, 1);
            others.at_least(count);
            std::thread::sleep(pause);
        }
        stage.end_stall();
        let arrivals: Vec<(i64, i32)> = stage
            .records_by_arrival()
            .iter()
            .map(|record| (record.json()["n"].as_i64().unwrap(), record.partition))
            .collect();
        assert_eq!(arrivals, [(1, 0), (2, 1)], "{transport:?}");
    }
}

/// Five events of 1 kB for each of 600 keys, in one transaction. That is more than a new producer takes at once.
fn write_backlog(scene: &mut Scene, first: i64) {
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', key, jsonb_build_object('n', n, 'pad', repeat('x', 1000))
         from generate_series({first}, {first} + 4) n, generate_series(1, 600) key order by n, key"
    ));
}

/// `end_stall` runs after the growth, and before the earlier events are acknowledged.
fn assert_backlog_keeps_its_order(may_repeat: bool, end_stall: impl Fn(&mut Stage)) {
    for transport in TRANSPORTS {
        for exactly_once in [false, true] {
            let case = format!("{transport:?}, exactly once: {exactly_once}");
            let mut stage = Stage::start(2, transport, exactly_once);
            stage.grow_behind(|scene| write_backlog(scene, 1));
            write_backlog(&mut stage.scene, 6);
            std::thread::sleep(HOLD_TIME);
            end_stall(&mut stage);

            let records = stage.records_by_arrival();
            // The highest and the last event of each key.
            let mut seen: HashMap<&str, (i64, i64)> = HashMap::new();
            for record in &records {
                let number = record.json()["n"].as_i64().unwrap();
                let (highest, last) = seen.entry(record.key_text()).or_default();
                assert!(number <= *highest + 1, "{case}: {number} after {highest}");
                *highest = number.max(*highest);
                *last = number;
            }
            assert_eq!(seen.len(), 600, "{case}");
            assert!(seen.values().all(|(_, last)| *last == 10), "{case}");
            assert!(records.iter().any(|record| record.partition == 2), "{case}");
            if exactly_once || !may_repeat {
                assert_eq!(records.len(), 6000, "{case}");
            }
        }
    }
}

#[test]
fn a_backlog_keeps_its_order_across_a_growth() {
    assert_backlog_keeps_its_order(false, |stage| stage.end_stall());
}

#[test]
fn a_backlog_keeps_its_order_across_a_growth_and_a_restart() {
    assert_backlog_keeps_its_order(true, |stage| {
        stage.walpost.signal(Signal::TERM);
        stage.end_stall();
        assert!(stage.walpost.wait_exit(wait::SOON).success());
        stage.walpost = stage.walpost.again();
    });
}

#[test]
fn a_backlog_keeps_its_order_across_a_growth_and_a_crash() {
    assert_backlog_keeps_its_order(true, |stage| {
        stage.walpost.kill();
        stage.end_stall();
        stage.walpost = stage.walpost.again();
    });
}
