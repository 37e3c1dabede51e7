//! Throttling, policies and limits of managed Kafka services, imitated by a gateway.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use crate::support::connection_limit::ConnectionLimit;
use crate::support::gateway::{self, Action, Gateway};
use crate::support::kafka::{Options, PASSWORD, Secure, USER};
use crate::support::outbox::{Outbox, counts};
use crate::support::tls::Authority;
use crate::support::{Connector, Kafka, Postgres, Scene, Transport, Walpost, Worker, wait};

const UNKNOWN_SERVER_ERROR: i16 = -1;
const UNKNOWN_TOPIC: i16 = 3;
const LEADER_NOT_AVAILABLE: i16 = 5;
const RECORD_LIST_TOO_LARGE: i16 = 18;
const INVALID_CONFIG: i16 = 40;
const INVALID_REQUEST: i16 = 42;
const POLICY_VIOLATION: i16 = 44;
const INVALID_RECORD: i16 = 87;

fn stage() -> (Scene, Gateway, Worker) {
    let scene = Scene::new("managed");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let gateway = Gateway::to(&scene.kafka);
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    (scene, gateway, worker)
}

fn tolerant(scene: &Scene) -> Connector {
    let connector = scene.connector().set("errors.tolerance", "all");
    connector.set("retriable.restart.connector.wait.ms", "100")
}

fn start(worker: &Worker, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(worker, &[connector]).allowing_any_warning();
    walpost.wait_streaming();
    walpost
}

/// Rejects the requests of `api` for `topic` that `when` selects.
fn reject(
    gateway: &Gateway,
    (api, topic, code): (i16, String, i16),
    mut when: impl FnMut(&gateway::Request) -> bool + Send + 'static,
) {
    gateway.set(move |request| {
        if request.api() == api && request.contains(&topic) && when(request) {
            Action::Reject(topic.clone(), code)
        } else {
            Action::Forward
        }
    });
}

/// The distinct events in the topic, once everything committed so far is confirmed.
fn delivered(scene: &mut Scene) -> BTreeSet<i64> {
    let position = scene.position();
    scene.wait_confirmed(position);
    let records = scene.records("order");
    records
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect()
}

#[test]
fn throttling_skips_no_event_and_does_not_stop_the_connector() {
    let (mut scene, gateway, worker) = stage();
    let mut walpost = start(&worker, &tolerant(&scene));
    for (topic, last) in [(scene.topic("order"), 10), (scene.offset_topic(), 20)] {
        let mut throttled = 0..2;
        let rule = (gateway::PRODUCE, topic.clone(), POLICY_VIOLATION);
        reject(&gateway, rule, move |_| throttled.next().is_some());
        scene.events("order", "k", last - 9, last);
        assert_eq!(delivered(&mut scene), (1..=last).collect());
        walpost.wait_complaint(&[&topic, "throttling"]);
    }
}

#[test]
fn only_the_invalid_record_of_a_rejected_batch_is_skipped() {
    for (support, transport) in [
        ("disabled", None),
        ("enabled", None),
        ("enabled", Some(Transport::Librdkafka)),
    ] {
        let (mut scene, gateway, worker) = stage();
        let mut worker = worker.set("exactly.once.source.support", support);
        if let Some(transport) = transport {
            worker = worker.transport(transport);
        }
        let _walpost = start(&worker, &tolerant(&scene));
        let rule = (gateway::PRODUCE, scene.topic("order"), INVALID_RECORD);
        reject(&gateway, rule, |request| request.contains(r#"{"n": 5}"#));
        scene.events("order", "k", 1, 7);
        assert_eq!(
            delivered(&mut scene),
            [1, 2, 3, 4, 6, 7].into(),
            "{support} with {transport:?}"
        );
    }
}

#[test]
fn a_batch_that_exceeds_a_segment_is_split_without_skipping_a_record() {
    let (mut scene, gateway, worker) = stage();
    let _walpost = start(&worker, &tolerant(&scene));
    let rule = (
        gateway::PRODUCE,
        scene.topic("order"),
        RECORD_LIST_TOO_LARGE,
    );
    reject(&gateway, rule, |request| request.len() > 150_000);
    insert_padded(&mut scene, 1..=12, 40_000);
    assert_eq!(delivered(&mut scene), (1..=12).collect());
}

fn insert_padded(scene: &mut Scene, numbers: std::ops::RangeInclusive<i64>, bytes: usize) {
    let (first, last) = numbers.into_inner();
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k', jsonb_build_object('n', n, 'pad', repeat('x', {bytes}))
         from generate_series({first}, {last}) n order by n"
    ));
}

#[test]
fn a_rejected_topic_creation_quotes_the_broker() {
    let (scene, gateway, worker) = stage();
    let dlq = scene.topic("dlq");
    let connector = tolerant(&scene).set("errors.deadletterqueue.topic.name", &dlq);
    for (topic, property) in [
        (scene.offset_topic(), "offset.storage.replication.factor"),
        (dlq, "errors.deadletterqueue.topic.replication.factor"),
    ] {
        reject(
            &gateway,
            (gateway::CREATE_TOPICS, topic.clone(), INVALID_REQUEST),
            |_| true,
        );
        let mut walpost = Walpost::start(&worker, &[&connector]);
        walpost.wait_complaint(&[&topic, "partition quota"]);
        reject(
            &gateway,
            (gateway::CREATE_TOPICS, topic, POLICY_VIOLATION),
            |_| true,
        );
        walpost.expect_exit(2, &[gateway::POLICY_MESSAGE, "cluster policy", property]);
    }
}

#[test]
fn the_dead_letter_topic_gets_the_largest_limit_that_the_cluster_allows() {
    for (cap, code, expected) in [
        (32 << 20, INVALID_CONFIG, Some(32 << 20)),
        (20 << 20, POLICY_VIOLATION, Some(20 << 20)),
        (10 << 20, INVALID_REQUEST, Some(8 << 20)),
        (2 << 20, POLICY_VIOLATION, None),
    ] {
        let (mut scene, gateway, worker) = stage();
        let dlq = scene.topic("dlq");
        let connector = tolerant(&scene).set("errors.deadletterqueue.topic.name", &dlq);
        let last_request = Arc::new(Mutex::new(None));
        let (topic, requested) = (dlq.clone(), Arc::clone(&last_request));
        let rule = (gateway::CREATE_TOPICS, dlq.clone(), code);
        reject(&gateway, rule, move |request| {
            // The audit topic's name contains that of the dead-letter topic.
            if request.topic_setting(&topic, "retention.ms").is_none() {
                return false;
            }
            let limit = request.topic_setting(&topic, "max.message.bytes");
            let limit: Option<usize> = limit.map(|bytes| bytes.parse().unwrap());
            let retention = request.topic_setting(&topic, "retention.bytes");
            *requested.lock().unwrap() = Some((limit, retention));
            limit.is_some_and(|bytes| bytes > cap)
        });
        let _walpost = start(&worker, &connector);
        scene.events("order", "k", 1, 1);
        assert_eq!(delivered(&mut scene), [1].into());
        let created = last_request.lock().unwrap().clone();
        assert_eq!(created, Some((expected, Some("-1".to_owned()))));
    }
}

#[test]
fn disconnects_on_a_large_request_are_diagnosed_and_skip_nothing() {
    for support in ["disabled", "enabled"] {
        let (mut scene, gateway, worker) = stage();
        let worker = worker.set("exactly.once.source.support", support);
        let mut walpost = start(&worker, &tolerant(&scene));
        gateway.set(|request| {
            if request.len() > 100_000 {
                Action::Disconnect
            } else {
                Action::Forward
            }
        });
        insert_padded(&mut scene, 1..=1, 200_000);
        walpost.wait_complaint(&[
            "keeps closing the connection",
            &scene.topic("order"),
            "max.request.size",
        ]);
        wait::until("the status has the diagnosis", wait::SOON, || {
            walpost
                .get("/status")
                .body
                .contains("keeps closing the connection")
        });
        gateway.set(|_| Action::Forward);
        assert_eq!(delivered(&mut scene), [1].into());
    }
}

/// With the offset unread, a dropped slot would be created again and the gap would go unnoticed.
#[test]
fn a_metadata_error_is_not_an_empty_offsets_topic() {
    let (mut scene, gateway, worker) = stage();
    let mut walpost = start(&worker, &tolerant(&scene).stopping_at_gaps());
    scene.event("k", 1);
    delivered(&mut scene);
    walpost.stop();
    scene.drop_slot();
    for code in [LEADER_NOT_AVAILABLE, UNKNOWN_TOPIC, UNKNOWN_SERVER_ERROR] {
        // The topic is read after it has been found and described.
        let (topic, mut described) = (scene.offset_topic(), false);
        let first_error = Arc::new(OnceLock::new());
        let since = Arc::clone(&first_error);
        gateway.set(move |request| {
            described |= request.api() == gateway::DESCRIBE_CONFIGS;
            let reads = described && request.api() == gateway::METADATA && request.contains(&topic);
            if reads && since.get_or_init(Instant::now).elapsed() < Duration::from_secs(2) {
                Action::Reject(topic.clone(), code)
            } else {
                Action::Forward
            }
        });
        walpost.again().expect_exit(3, &["slot"]);
        assert!(first_error.get().is_some(), "error {code} was injected");
    }
}

#[test]
fn every_command_works_under_a_limit_of_four_new_connections_a_second() {
    let (limit, authority) = (ConnectionLimit::default(), Authority::new());
    let ports = [limit.relay(), limit.relay(), limit.relay()];
    let kafka = Kafka::start(&Options {
        nodes: 3,
        secure: Some(Secure {
            protocol: "SASL_PLAINTEXT",
            authority: &authority,
            client_certificates: false,
        }),
        secure_behind: &ports,
        ..Options::default()
    });
    let scene = Scene::bare("limit", Postgres::shared(), kafka);
    let mut outbox = Outbox::in_scene(scene, "outbox.sql").with_faults();
    outbox.scene.kafka.create_topic(&outbox.topic(), 6, &[]);
    let servers = ports.map(|(_, front)| format!("127.0.0.1:{front}"));
    let worker = (outbox.worker.clone())
        .set("bootstrap.servers", &servers.join(","))
        .set("security.protocol", "SASL_PLAINTEXT")
        .set("offset.storage.partitions", "6");
    outbox.worker = worker.clone().sasl("PLAIN", USER, PASSWORD);

    // The second start also reads the offsets topic.
    outbox.deliver(1..=2);
    outbox.deliver(3..=3);
    let before = limit.counts().0;
    let checked = outbox.run(&["check"]).expect(0);
    let admitted = limit.counts().0 - before;
    assert!(admitted <= 20, "{admitted} connections: {checked:#?}");
    assert!(!checked.text().contains("sasl.mechanism"), "{checked:#?}");
    assert_eq!(counts(&outbox.json(&["verify", "--all"], 0)), "published 3");
    assert_eq!(
        outbox.json(&["locate", "--key", "k1"], 0)["state"],
        "published"
    );
    outbox.scene.drop_slot();
    outbox.insert([4]);
    let recovered = outbox.json(&["recover", "--since", "1h"], 0);
    assert_eq!(counts(&recovered), "published 3, missing 1");
    outbox.assert_exactly(1..=4);
    assert!(limit.counts().1 >= 4, "each kind of refusal has occurred");

    outbox.worker = worker.sasl("PLAIN", USER, "wrong");
    outbox
        .run(&["verify"])
        .expect(2)
        .says(&["sasl.jaas.config"]);
}

#[test]
fn a_broker_without_describe_configs_is_like_a_missing_acl() {
    let mut outbox = Outbox::new("configs").with_faults();
    let gateway = Gateway::to(&outbox.scene.kafka);
    gateway.set(|request| match request.api() {
        gateway::API_VERSIONS => Action::HideApi(gateway::DESCRIBE_CONFIGS),
        _ => Action::Forward,
    });
    outbox.worker = outbox.worker.set("bootstrap.servers", &gateway.bootstrap());
    outbox.deliver(1..=1);
    outbox
        .run(&["check"])
        .expect(0)
        .says(&["offsets: not checked"]);
    outbox.scene.drop_slot();
    outbox.insert([2]);
    let recovered = outbox.run(&["recover"]).expect(0);
    recovered.says(&["cannot tell whether the topic is compacted"]);
    assert_eq!(
        outbox.json(&["locate", "--key", "k1"], 0)["state"],
        "published"
    );
    // No record has the key of event 3, so its repair is safe on a compacted topic too.
    outbox.lose(3..=3);
    outbox.deliver(4..=4);
    assert_eq!(
        outbox.json(&["verify", "--all", "--repair"], 0)["repaired"],
        1
    );
    outbox.assert_exactly(1..=4);
}
