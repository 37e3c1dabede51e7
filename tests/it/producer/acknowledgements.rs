//! An event counts as delivered only if the broker has appended it.
//!
//! A broker without state for a producer accepts any sequence number. If it rejects one request and
//! accepts the next, librdkafka reports both as delivered.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::support::gateway::produce::{
    NOT_ENOUGH_REPLICAS, NOT_ENOUGH_REPLICAS_AFTER_APPEND, NOT_LEADER_OR_FOLLOWER,
    OUT_OF_ORDER_SEQUENCE_NUMBER, Outcome, ProduceFault, REQUEST_TIMED_OUT, Selection,
    UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::support::gateway::{Action, Gateway, METADATA};
use crate::support::kafka::Options;
use crate::support::{Kafka, Postgres, Scene, Transport, Walpost, Worker, consumer, wait, weight};

const UNCONFIRMED: &str = "a record was not acknowledged with an offset";
const OUT_OF_ORDER: &str = "records may be out of order";

/// Long enough for the producer to send its next request.
const DELAY: Duration = Duration::from_millis(700);

const NOT_LEADER: Outcome = Outcome::Reject(NOT_LEADER_OR_FOLLOWER);

/// A connector behind a gateway, with one topic of one partition.
struct Stage {
    walpost: Walpost,
    scene: Scene,
    gateway: Gateway,
    topic: String,
    written: i64,
}

impl Stage {
    fn start(scene: Scene, exactly_once: bool) -> Self {
        let worker = scene.worker_for(exactly_once).preferring_librdkafka();
        Self::start_with(scene, worker)
    }

    fn exactly_once(transport: Transport) -> Self {
        let scene = Scene::new("acks");
        let worker = scene.worker_for(true).transport(transport);
        Self::start_with(scene, worker)
    }

    fn start_with(scene: Scene, worker: Worker) -> Self {
        let topic = scene.topic("order");
        scene.kafka.create_topic(&topic, 1, &[]);
        let gateway = Gateway::to(&scene.kafka);
        let worker = worker.set("bootstrap.servers", &gateway.bootstrap());
        let connector = scene
            .connector()
            .set("retriable.restart.connector.wait.ms", "100")
            .set("producer.override.request.timeout.ms", "3000");
        let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
        walpost.wait_streaming();
        Self {
            walpost,
            scene,
            gateway,
            topic,
            written: 0,
        }
    }

    /// Commits two events that do not fit into one request, and waits until the slot is past them.
    fn deliver_two(&mut self) {
        self.scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, payload)
             select 'order', 'k', jsonb_build_object('n', {} + n, 'pad', repeat('x', 600000))
             from generate_series(1, 2) n order by n",
            self.written
        ));
        self.written += 2;
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
    }

    /// As [`Stage::deliver_two`], while the first request fails.
    fn deliver_two_with(&mut self, outcome: Outcome) {
        let fault = ProduceFault::new(&self.topic, Selection::Nth(1), outcome);
        let injected = self.gateway.inject(fault.in_partition(0).delayed(DELAY));
        self.deliver_two();
        assert_eq!(injected.count(), 1);
    }

    /// The committed events in the topic, once it has the newest one.
    fn numbers(&self) -> Vec<i64> {
        // Transaction markers are written after the commit has been acknowledged.
        wait::value("the newest event is visible", wait::SOON, || {
            let records = self.scene.records("order");
            let numbers = records.iter().map(|record| record.json()["n"].as_i64());
            let numbers: Vec<i64> = numbers.map(Option::unwrap).collect();
            numbers.contains(&self.written).then_some(numbers)
        })
    }

    fn first_deliveries(&self) -> Vec<i64> {
        let (mut numbers, mut seen) = (self.numbers(), BTreeSet::new());
        numbers.retain(|number| seen.insert(*number));
        numbers
    }

    fn has_warned(&self, message: &str) -> bool {
        let names = |line: &String| line.contains(message) && line.contains(&self.topic);
        self.walpost.complaints().iter().any(names)
    }
}

#[test]
fn a_rejected_first_request_of_a_transaction_loses_nothing() {
    for transport in Transport::ALL {
        let mut stage = Stage::exactly_once(transport);
        // The first event of an attempt is always sent alone.
        stage.scene.events("earlier", "k", 1, 1);
        stage.scene.tail("earlier").at_least(1);
        stage.deliver_two_with(NOT_LEADER);
        assert_eq!(stage.numbers(), [1, 2]);
        assert!(!stage.has_warned(UNCONFIRMED), "nothing was aborted");
    }
}

#[test]
fn a_rejected_first_request_to_a_recreated_topic_loses_nothing() {
    for exactly_once in [false, true] {
        let mut stage = Stage::start(Scene::new("acks"), exactly_once);
        stage.deliver_two();
        // A lookup that finds the new topic id would end the attempt before the delivery reports do.
        let (topic, until) = (stage.topic.clone(), Instant::now() + 4 * DELAY);
        let fault = ProduceFault::new(&topic, Selection::Nth(1), NOT_LEADER);
        let fault = fault.in_partition(0).delayed(DELAY);
        let injected = stage.gateway.inject_beside(fault, move |request| {
            if request.api() == METADATA && request.contains(&topic) && Instant::now() < until {
                Action::OmitTopic(topic.clone())
            } else {
                Action::Forward
            }
        });
        stage.scene.kafka.delete_topic(&stage.topic);
        stage.scene.kafka.create_topic(&stage.topic, 1, &[]);
        stage.deliver_two();
        assert_eq!(injected.count(), 1);
        if exactly_once {
            assert_eq!(stage.numbers(), [3, 4]);
            continue;
        }
        let first = stage.first_deliveries();
        if first != [3, 4] {
            assert_eq!(first, [4, 3]);
            assert!(stage.has_warned(UNCONFIRMED) && stage.has_warned(OUT_OF_ORDER));
            let metrics = stage.walpost.metrics();
            assert!(metrics.sum("walpost_unconfirmed_records_total", &[]) >= 1.0);
            assert!(metrics.sum("walpost_possible_reorderings_total", &[]) >= 1.0);
        }
    }
}

#[test]
fn order_holds_after_the_broker_has_forgotten_an_idle_producer() {
    let kafka = Kafka::start(&Options {
        properties: &[
            ("producer.id.expiration.ms", "3000"),
            ("producer.id.expiration.check.interval.ms", "100"),
        ],
        ..Options::default()
    });
    let mut stages = [false, true].map(|exactly_once| {
        let scene = Scene::on("acks", Postgres::shared(), kafka.clone());
        Stage::start(scene, exactly_once)
    });
    stages.iter_mut().for_each(Stage::deliver_two);
    // The broker counts from the record's timestamp, and the producer from the acknowledgement.
    let idle = Instant::now() + Duration::from_secs(3);
    for stage in &mut stages {
        wait::until("the producer id expires", wait::SOON, || {
            Instant::now() > idle && kafka.known_producers(&stage.topic, 1) == 0
        });
        stage.deliver_two_with(NOT_LEADER);
        assert_eq!(stage.numbers(), [1, 2, 3, 4]);
    }
}

#[test]
fn retriable_errors_and_a_lost_response_keep_the_order() {
    let outcomes = [
        Outcome::Reject(UNKNOWN_TOPIC_OR_PARTITION),
        Outcome::Reject(NOT_ENOUGH_REPLICAS),
        Outcome::FailAfterAppend(NOT_ENOUGH_REPLICAS_AFTER_APPEND),
        Outcome::FailAfterAppend(REQUEST_TIMED_OUT),
        Outcome::DropResponse,
        // After a restart, a broker recognizes only the last batch that it has stored.
        Outcome::FailAfterAppend(OUT_OF_ORDER_SEQUENCE_NUMBER),
    ];
    std::thread::scope(|scope| {
        for exactly_once in [false, true] {
            scope.spawn(move || {
                let mut stage = Stage::start(Scene::new("acks"), exactly_once);
                for outcome in outcomes {
                    stage.deliver_two_with(outcome);
                }
                let numbers = if exactly_once {
                    stage.numbers()
                } else {
                    stage.first_deliveries()
                };
                assert_eq!(numbers, Vec::from_iter(1..=stage.written));
                assert!(!stage.has_warned(OUT_OF_ORDER));
            });
        }
    });
}

/// No fault is injected: a broker rejects requests for a new partition until it has become its leader.
#[test]
fn topics_that_the_connector_creates_lose_nothing() {
    weight::heavy();
    const TOPICS: usize = 40;
    const EVENTS: usize = 600;
    let kafka = Kafka::start(&Options::default());
    let mut scene = Scene::on("acks", Postgres::shared(), kafka);
    let connector = scene
        .connector()
        .set("topic.creation.default.partitions", "48")
        .set("topic.creation.default.replication.factor", "1")
        .set("transaction.boundary", "interval")
        .set("transaction.boundary.interval.ms", "200");
    let worker = scene.worker_for(true).preferring_librdkafka();
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing(UNCONFIRMED);
    walpost.wait_streaming();
    scene.sql("set synchronous_commit = off");
    let topics: Vec<String> = (0..TOPICS).map(|n| scene.topic(&n.to_string())).collect();
    for topic in 0..TOPICS {
        scene.sql(&format!(
            "do $$ begin for n in 1..{EVENTS} loop
                 insert into outbox (aggregatetype, aggregateid, payload)
                 values ('{topic}', n % 200, jsonb_build_object('n', n));
                 commit;
                 perform pg_sleep(0.001) where n % 4 = 0;
             end loop; end $$"
        ));
        let end = scene.number("select (pg_current_wal_insert_lsn() - '0/0')::bigint");
        scene.sql("insert into other (note) values ('a commit behind that position')");
        scene.wait_confirmed(end.unwrap());
    }
    // Once this event is visible, the markers of all earlier transactions have been written.
    scene.event("last", 0);
    scene.tail("order").at_least(1);
    for topic in &topics {
        let records = consumer::read(&scene.kafka.bootstrap(), &[topic]);
        let mut events: Vec<(i64, i64)> = records
            .iter()
            .map(|record| record.json()["n"].as_i64().unwrap())
            .map(|n| (n % 200, n))
            .collect();
        assert_eq!(events.len(), EVENTS, "events in {topic}");
        events.sort_by_key(|(key, _)| *key);
        assert!(events.is_sorted_by(|a, b| a < b), "order in {topic}");
    }
}
