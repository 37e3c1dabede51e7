//! A failure that recurs must not keep earlier events from consumers, or repeat them at every start.

use std::time::Duration;

use crate::support::codes::KAFKA_OUTAGE;
use crate::support::consumer::{self, Isolation};
use crate::support::gateway::{Action, Gateway, METADATA, PRODUCE};
use crate::support::kafka::Options;
use crate::support::{Connector, Kafka, Postgres, Scene, Transport, Walpost, wait};

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

/// Commits one transaction for each of `count` events, of about `bytes` each.
fn small_transactions(scene: &mut Scene, count: u32, bytes: u32) {
    scene.sql(&format!(
        "do $$ begin for n in 1..{count} loop
             set local synchronous_commit = off;
             insert into outbox (aggregatetype, aggregateid, payload)
             values ('order', n % 50, jsonb_build_object('n', n, 'pad', repeat('x', {bytes})));
             commit;
         end loop; end $$"
    ));
    // Flushes the WAL.
    scene.sql("insert into other default values");
}

/// All records of the topic, aborted ones too.
fn written(scene: &Scene) -> usize {
    let (servers, topic) = (scene.kafka.bootstrap(), scene.topic("order"));
    consumer::read_as(&servers, &[&topic], Isolation::Uncommitted).len()
}

fn streaming(scene: &mut Scene) -> Connector {
    scene.create_slot();
    scene.connector().set("snapshot.mode", "no_data")
}

#[test]
fn transactions_fit_into_their_timeout_under_a_quota() {
    let mut scene = Scene::on(
        "quota",
        Postgres::shared(),
        Kafka::start(&Options::default()),
    );
    let connector = streaming(&mut scene).set("producer.override.transaction.timeout.ms", "20000");
    scene.kafka.create_topic(&scene.topic("order"), 3, &[]);
    scene.kafka.set_producer_quota(Some(100 << 10));
    small_transactions(&mut scene, 6000, 1000);
    let _walpost = Walpost::start(&scene.worker_for(true), &[&connector])
        .allowing_codes(KAFKA_OUTAGE)
        .allowing_codes(&["kafka_throttled"]);
    scene.tail("order").within(6000, Duration::from_secs(150));
    assert_eq!(scene.records("order").len(), 6000);
    assert!(written(&scene) < 9000, "{} records", written(&scene));
}

/// Writes 20 transactions, then one with `last`, whose event for topic `blocked` cannot be delivered
/// until the 20 are visible.
fn earlier_transactions_become_visible(transport: Transport, last: &str, api: i16, code: i16) {
    let mut scene = Scene::new("progress");
    let (order, blocked) = (scene.topic("order"), scene.topic("blocked"));
    let connector = streaming(&mut scene)
        .set("transaction.boundary", "interval")
        .set("transaction.boundary.interval.ms", "2000");
    let topics = [(order, 1), (blocked.clone(), 1)];
    scene.kafka.create_topics(&topics, &[]);
    small_transactions(&mut scene, 20, 1);
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload) select unnest(array[{last}]), 'k', '0'"
    ));
    let gateway = Gateway::to(&scene.kafka);
    let (rejected, rejections) = std::sync::mpsc::channel();
    gateway.set(move |request| {
        if request.api() == api && request.contains(&blocked) {
            let _ = rejected.send(());
            Action::Reject(blocked.clone(), code)
        } else {
            Action::Forward
        }
    });
    let worker = scene
        .worker_for(true)
        .transport(transport)
        .set("bootstrap.servers", &gateway.bootstrap());
    let _walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    let mut tail = scene.tail("order");
    tail.at_least(20);
    // A further attempt at the blocked event is the sentinel.
    rejections.try_iter().for_each(drop);
    rejections.recv_timeout(wait::SOON).unwrap();
    tail.exactly_so_far(20);
    gateway.set(|_| Action::Forward);
    scene.tail("blocked").at_least(1);
    tail.exactly(20 + last.matches("order").count());
    assert_eq!(scene.records("blocked").len(), 1);
}

#[test]
fn complete_transactions_are_committed_before_waiting_for_a_topic() {
    const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    earlier_transactions_become_visible(
        Transport::Batching,
        "'blocked', 'order'",
        METADATA,
        UNKNOWN_TOPIC_OR_PARTITION,
    );
}

#[test]
fn complete_transactions_are_committed_before_waiting_inside_a_transaction() {
    const LEADER_NOT_AVAILABLE: i16 = 5;
    for transport in Transport::ALL {
        earlier_transactions_become_visible(
            transport,
            "'order', 'blocked'",
            METADATA,
            LEADER_NOT_AVAILABLE,
        );
    }
}

#[test]
fn complete_transactions_are_committed_if_kafka_keeps_rejecting_a_later_one() {
    for transport in Transport::ALL {
        earlier_transactions_become_visible(
            transport,
            "'order', 'blocked'",
            PRODUCE,
            TOPIC_AUTHORIZATION_FAILED,
        );
    }
}

/// The record is below any default limit, and too large for its topic also after compression.
fn restarts_repeat_nothing_with_compression(exactly_once: bool, same_transaction: bool) {
    let mut scene = Scene::new("progress");
    let connector = streaming(&mut scene).set("producer.override.compression.type", "lz4");
    let topic = scene.topic("order");
    scene
        .kafka
        .create_topic(&topic, 3, &[("max.message.bytes", "100000")]);
    let small = "insert into outbox (aggregatetype, aggregateid, payload)
                 select 'order', n, to_jsonb(n) from generate_series(1, 1000) n";
    let large = "insert into outbox (aggregatetype, aggregateid, payload)
                 select 'order', 'k', to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, 10000) n";
    scene.sql(small);
    let between = if same_transaction {
        ""
    } else {
        "commit; begin;"
    };
    scene.sql(&format!(
        "begin; {small}; {between} {large}; {small}; commit"
    ));
    let mut walpost = Walpost::start(&scene.worker_for(exactly_once), &[&connector]);
    walpost.expect_exit(4, &["max.message.bytes"]);
    let before = written(&scene);
    for _ in 0..2 {
        walpost = walpost.again();
        walpost.expect_exit(4, &["max.message.bytes"]);
    }
    assert_eq!(written(&scene), before);

    scene.kafka.set_topic(&topic, &[]);
    let mut walpost = walpost.again();
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    let records = scene.records("order");
    let mut ids: Vec<_> = records.iter().map(|record| record.header("id")).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 3001);
    assert!(!exactly_once || records.len() == 3001, "{}", records.len());
}

#[test]
fn restarts_repeat_nothing_around_a_compressed_record_that_is_too_large() {
    restarts_repeat_nothing_with_compression(false, false);
    restarts_repeat_nothing_with_compression(false, true);
}

#[test]
fn restarts_repeat_nothing_around_a_compressed_record_that_is_too_large_exactly_once() {
    restarts_repeat_nothing_with_compression(true, false);
    restarts_repeat_nothing_with_compression(true, true);
}

/// The message arrives before the transaction that wrote it, whose commit is the next WAL record.
#[test]
fn resuming_after_a_non_transactional_message_skips_no_transaction() {
    for exactly_once in [false, true] {
        let mut scene = Scene::since(14, "progress");
        let connector = streaming(&mut scene)
            .set("transforms", "decode,outbox")
            .set(
                "transforms.decode.type",
                "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent",
            );
        scene.sql(
            r#"insert into outbox (aggregatetype, aggregateid, payload) values ('no topic', 'k', '{}');
               select pg_logical_emit_message(false, 'outbox',
                   '{"id": "1", "aggregatetype": "order", "aggregateid": "k", "payload": "x"}')"#,
        );
        let mut walpost = Walpost::start(&scene.worker_for(exactly_once), &[&connector]);
        walpost.expect_exit(4, &["public.outbox"]);
        walpost.again().expect_exit(4, &["public.outbox"]);
        assert_eq!(scene.records("order").len(), 1);
    }
}

/// The gateway rejects only the first producer, as a broker might for what that client has cached.
#[test]
fn a_stalled_attempt_starts_over_with_new_clients() {
    const NOT_LEADER_OR_FOLLOWER: i16 = 6;
    let mut scene = Scene::new("progress");
    let (connector, topic) = (streaming(&mut scene), scene.topic("order"));
    scene.kafka.create_topic(&topic, 1, &[]);
    let (gateway, mut first) = (Gateway::to(&scene.kafka), None);
    gateway.set(move |request| match request.producer_to(&topic) {
        Some(id) if *first.get_or_insert(id) == id => {
            Action::Reject(topic.clone(), NOT_LEADER_OR_FOLLOWER)
        }
        _ => Action::Forward,
    });
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(KAFKA_OUTAGE);
    scene.event("k", 1);
    scene
        .tail("order")
        .within(1, Duration::from_secs(60) + wait::SOON);
    walpost.wait_complaint(&["no acknowledgement for", &scene.topic("order")]);
}
