//! What walpost has learned about a topic can change while it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::codes::KAFKA_OUTAGE;
use crate::support::command::run_files;
use crate::support::gateway::produce::{
    NOT_ENOUGH_REPLICAS, Outcome, ProduceFault, Selection, UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::support::gateway::{
    Action, CREATE_TOPICS, DESCRIBE_CONFIGS, Gateway, METADATA, PRODUCE,
};
use crate::support::kafka::Options;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

fn write_keys(scene: &mut Scene) {
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', n, '{}' from generate_series(1, 60) n",
    );
    let position = scene.position();
    scene.wait_confirmed(position);
}

/// Longer than walpost trusts the metadata of a topic, which no request or log line shows.
fn stay_quiet(walpost: &mut Walpost) {
    wait::throughout("it runs", Duration::from_millis(400), || {
        walpost.is_running()
    });
}

#[test]
fn a_recreated_topic_gets_its_keys_by_the_new_partition_count() {
    for (exactly_once, before, after) in [(false, 2, 6), (true, 2, 6), (false, 6, 2)] {
        let mut scene = Scene::new("changes");
        let topic = scene.topic("order");
        scene.kafka.create_topic(&topic, before, &[]);
        let mut walpost = Walpost::start(&scene.worker_for(exactly_once), &[&scene.connector()]);
        walpost.wait_streaming();
        // On a slow machine, the last lookup may not have preceded the deletion.
        walpost.allow("records may be out of order");
        write_keys(&mut scene);
        stay_quiet(&mut walpost);
        scene.kafka.delete_topic(&topic);
        scene.kafka.create_topic(&topic, after, &[]);
        write_keys(&mut scene);
        walpost.stop();
        // A new process knows only the new count.
        let _walpost = walpost.again();
        write_keys(&mut scene);
        let mut partitions = BTreeMap::new();
        for record in scene.tail("order").exactly(120) {
            let first = partitions
                .entry(record.key.clone())
                .or_insert(record.partition);
            assert_eq!(*first, record.partition, "{before} to {after} partitions");
        }
    }
}

/// With ZooKeeper, a broker that is starting knows no topic yet.
#[test]
fn a_missing_topic_counts_as_recreated_only_if_it_returns_with_another_id() {
    const OUT_OF_ORDER: &str = "records may be out of order";
    let mut scene = Scene::new("starting");
    let topic = scene.topic("order");
    scene.kafka.create_topic(&topic, 1, &[]);
    let gateway = Gateway::to(&scene.kafka);
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    let connector = scene
        .connector()
        .set("retriable.restart.connector.wait.ms", "100")
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(KAFKA_OUTAGE);
    walpost.wait_streaming();
    write_keys(&mut scene);
    for is_recreated in [false, true] {
        stay_quiet(&mut walpost);
        let creations = Arc::new(AtomicUsize::new(0));
        let (name, counted, mut is_in_flight) = (topic.clone(), Arc::clone(&creations), false);
        gateway.set(move |request| {
            if !request.contains(&name) {
                return Action::Forward;
            }
            is_in_flight |= request.api() == PRODUCE;
            match request.api() {
                PRODUCE | METADATA if is_in_flight => {
                    Action::Reject(name.clone(), UNKNOWN_TOPIC_OR_PARTITION)
                }
                CREATE_TOPICS => {
                    counted.fetch_add(1, Ordering::SeqCst);
                    Action::Forward
                }
                _ => Action::Forward,
            }
        });
        scene.event("k", 1);
        wait::until("the next attempt misses the topic", wait::SOON, || {
            creations.load(Ordering::SeqCst) > 0
        });
        if is_recreated {
            let _held = gateway.hold_writes();
            scene.kafka.delete_topic(&topic);
            scene.kafka.create_topic(&topic, 1, &[]);
        }
        gateway.set(|_| Action::Forward);
        write_keys(&mut scene);
        if !is_recreated {
            let log = walpost.log();
            assert!(!log.contains(OUT_OF_ORDER), "{log}");
            assert!(!log.contains("created the topic"), "{log}");
        }
    }
    walpost.wait_log(OUT_OF_ORDER);
}

/// librdkafka ignores a leader whose epoch is lower than that of the deleted topic.
#[test]
fn a_topic_that_is_recreated_on_another_broker_is_delivered_to() {
    let kafka = Kafka::start(&Options {
        nodes: 2,
        properties: &[("auto.create.topics.enable", "false")],
        ..Options::default()
    });
    let mut scene = Scene::on("changes", Postgres::shared(), kafka);
    let topic = scene.topic("order");
    scene.kafka.create_topic_on(&topic, 0);
    let _walpost = scene.start().allowing_codes(KAFKA_OUTAGE);
    write_keys(&mut scene);
    scene.kafka.reassign(&topic, &[1]);
    wait::until("the leader moves", wait::SOON, || {
        scene.kafka.leader(&topic) == 1
    });
    write_keys(&mut scene);
    scene.kafka.delete_topic(&topic);
    scene.kafka.create_topic_on(&topic, 0);
    scene.event("k", 1);
    scene.tail("order").within(1, Duration::from_secs(20));
}

#[test]
fn a_raised_size_limit_counts_for_the_next_event() {
    let mut scene = Scene::new("changes");
    let topic = scene.topic("order");
    scene.kafka.create_topic(&topic, 1, &[]);
    let connector = scene.connector().set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("max.message.bytes");
    walpost.wait_streaming();
    let large = "insert into outbox (aggregatetype, aggregateid, payload)
                 values ('order', 'k', to_jsonb(repeat('x', 1500000)))";
    scene.sql(large);
    walpost.wait_complaint(&["max.message.bytes"]);
    scene
        .kafka
        .set_topic(&topic, &[("max.message.bytes", "2000000")]);
    scene.sql(large);
    let position = scene.position();
    scene.wait_confirmed(position);
    assert_eq!(scene.records("order").len(), 1);
}

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    since.as_millis() as i64
}

/// Commits events for these topics with a commit time of `hours` ago.
fn write_in_the_past(scene: &mut Scene, hours: u32, aggregates: &[&str]) {
    let name = scene.name.clone();
    scene.sql(&format!(
        "select pg_replication_origin_create('{name}'); select pg_replication_origin_session_setup('{name}')"
    ));
    scene.sql(&format!(
        "select pg_replication_origin_xact_setup('0/1', now() - interval '{hours} hours');
         insert into outbox (aggregatetype, aggregateid, payload) select unnest(array{aggregates:?}), 'k', '{{}}'"
    ).replace('"', "'"));
    scene.sql(&format!(
        "select pg_replication_origin_session_reset(); select pg_replication_origin_drop('{name}')"
    ));
}

fn is_recent(scene: &Scene, aggregate: &str) -> bool {
    let timestamp = scene.tail(aggregate).at_least(1)[0].timestamp.unwrap();
    now_ms() - timestamp < 600_000
}

const HOUR: &str = "3600000";

#[test]
fn a_late_event_gets_the_current_time_only_if_its_topic_would_not_keep_it() {
    let mut scene = Scene::new("changes");
    let topics = [
        ("short", vec![("retention.ms", HOUR)], true),
        ("almost", vec![("retention.ms", "40000000")], true),
        (
            "strict",
            vec![("message.timestamp.before.max.ms", HOUR)],
            true,
        ),
        ("week", vec![("retention.ms", "604800000")], false),
        ("forever", vec![("retention.ms", "-1")], false),
        (
            "compacted",
            vec![("retention.ms", HOUR), ("cleanup.policy", "compact")],
            false,
        ),
    ];
    for (aggregate, settings, _) in &topics {
        scene
            .kafka
            .create_topic(&scene.topic(aggregate), 1, settings);
    }
    let mut walpost = scene.start();
    write_in_the_past(&mut scene, 10, &topics.each_ref().map(|topic| topic.0));
    for (aggregate, _, renewed) in &topics {
        assert_eq!(is_recent(&scene, aggregate), *renewed, "{aggregate}");
    }
    let late = [("what", "late_timestamp")];
    assert_eq!(
        walpost
            .metrics()
            .sum("walpost_replaced_values_total", &late),
        3.0
    );
}

#[test]
fn a_late_event_gets_the_current_time_if_the_retention_is_unknown() {
    let mut scene = Scene::new("changes");
    let (gateway, topic) = (Gateway::to(&scene.kafka), scene.topic("order"));
    gateway.set(move |request| {
        if request.api() == DESCRIBE_CONFIGS && request.contains(&topic) {
            Action::Disconnect
        } else {
            Action::Forward
        }
    });
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]).allowing_any_warning();
    walpost.wait_streaming();
    write_in_the_past(&mut scene, 1, &["order"]);
    assert!(is_recent(&scene, "order"));
}

/// The broker either stores the waiting events with their commit time, or rejects them for it.
#[test]
fn events_that_become_late_while_kafka_is_frozen_are_sent_with_the_current_time() {
    let kafka = Kafka::start(&Options::default());
    let mut cases = [
        (false, "retention.ms"),
        (true, "retention.ms"),
        (false, "message.timestamp.before.max.ms"),
    ]
    .map(|(exactly_once, limit)| {
        let mut scene = Scene::on("changes", Postgres::shared(), kafka.clone());
        kafka.create_topic(&scene.topic("order"), 1, &[(limit, "6000")]);
        let connector = scene.connector().set("errors.tolerance", "all");
        let mut walpost =
            Walpost::start(&scene.worker_for(exactly_once), &[&connector]).allowing_any_warning();
        walpost.wait_streaming();
        write_keys(&mut scene);
        (scene, walpost)
    });
    kafka.freeze();
    for (scene, _) in &mut cases {
        scene.event("late", 1);
    }
    wait::throughout("they run", Duration::from_secs(8), || {
        cases.iter_mut().all(|(_, walpost)| walpost.is_running())
    });
    let thawed = now_ms();
    kafka.thaw();
    for (scene, _) in &cases {
        wait::until("the event has a current timestamp", wait::SOON, || {
            let mut records = scene.records("order").into_iter();
            records.any(|record| record.key_text() == "late" && record.timestamp >= Some(thawed))
        });
    }
}

#[test]
fn a_quota_does_not_let_events_expire_in_the_queue() {
    let mut scene = Scene::on(
        "changes",
        Postgres::shared(),
        Kafka::start(&Options::default()),
    );
    scene
        .kafka
        .create_topic(&scene.topic("order"), 1, &[("retention.ms", "24000")]);
    scene.kafka.set_producer_quota(Some(250 << 10));
    let mut walpost = scene.start();
    walpost.stop();
    let mut tail = scene.tail("order");
    scene.sql(
        "do $$ begin for n in 1..90 loop
             insert into outbox (aggregatetype, aggregateid, payload)
             values ('order', n, to_jsonb(repeat('x', 100000)));
             commit;
         end loop; end $$",
    );
    // Almost late when they are read, so that the wait in the queue decides.
    scene.sql("select pg_sleep(9)");
    let mut walpost = walpost
        .again()
        .allowing_codes(KAFKA_OUTAGE)
        .allowing_codes(&["events_near_retention", "kafka_throttled"]);
    let (mut readable, mut last_read_ms) = (BTreeSet::new(), now_ms());
    wait::until("all arrive within the retention", 3 * wait::SOON, || {
        // A record may arrive just in time, so the delay of this reader must not add to its age.
        let absent_ms = std::mem::replace(&mut last_read_ms, now_ms());
        let records = tail.drain_to_end().into_iter();
        let young = records.filter(|record| absent_ms - record.timestamp.unwrap() < 24_000);
        readable.extend(young.map(|record| record.key));
        readable.len() == 90
    });
    walpost.wait_ready();
}

/// The offset follows the acknowledgement much later here, as it does in a long snapshot.
#[test]
fn only_the_wait_for_the_acknowledgement_makes_an_event_late() {
    let mut scene = Scene::new("changes");
    let (gateway, topic) = (Gateway::to(&scene.kafka), scene.topic("order"));
    scene
        .kafka
        .create_topic(&topic, 1, &[("retention.ms", "16000")]);
    let retried = ProduceFault::new(
        &topic,
        Selection::Nth(1),
        Outcome::Reject(NOT_ENOUGH_REPLICAS),
    );
    let _injected = gateway.inject(retried.delayed(Duration::from_secs(3)));
    let worker = scene
        .worker_for(true)
        .set("bootstrap.servers", &gateway.bootstrap());
    let connector = scene
        .connector()
        .set("transaction.boundary", "interval")
        .set("transaction.boundary.interval.ms", "10000");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    walpost.wait_streaming();
    write_keys(&mut scene);
    assert!(!walpost.log().contains("may have expired"));
}

#[test]
fn a_late_replay_of_a_dead_letter_gets_the_current_time() {
    let mut scene = Scene::new("changes");
    let topic = scene.topic("order");
    let settings = [("retention.ms", HOUR), ("max.message.bytes", "70")];
    scene.kafka.create_topic(&topic, 1, &settings);
    let connector = scene
        .connector()
        .set("errors.tolerance", "all")
        .set(
            "errors.deadletterqueue.topic.name",
            &format!("{}-dlq", scene.name),
        )
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing_codes(&["event_dead_lettered", "events_near_retention"]);
    walpost.wait_streaming();
    write_in_the_past(&mut scene, 10, &["order"]);
    let position = scene.position();
    scene.wait_confirmed(position);
    scene.kafka.set_topic(&topic, &settings[..1]);
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&connector]).expect(0);
    assert!(is_recent(&scene, "order"));
}

#[test]
fn an_old_timestamp_column_is_kept_with_one_warning() {
    let mut scene = Scene::new("changes");
    scene
        .kafka
        .create_topic(&scene.topic("order"), 1, &[("retention.ms", "604800000")]);
    scene.sql("alter table outbox add at timestamptz default now() - interval '10 days'");
    let connector = scene
        .connector()
        .router("table.field.event.timestamp", "at");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("retention.ms");
    walpost.wait_streaming();
    write_keys(&mut scene);
    assert!(!is_recent(&scene, "order"));
    walpost.wait_complaint(&["retention.ms", &scene.topic("order")]);
    assert_eq!(walpost.complaints().len(), 1);
}
