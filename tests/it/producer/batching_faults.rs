//! The batching transport with brokers that freeze, lack replicas or have unusual settings.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::producer::{BaseProducer, Producer as _};

use crate::support::codes::KAFKA_OUTAGE;
use crate::support::consumer::numbers;
use crate::support::gateway::produce::NOT_ENOUGH_REPLICAS;
use crate::support::gateway::{Action, Gateway, PRODUCE};
use crate::support::kafka::{self, Options, Secure};
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Scene, Transport, Walpost, Worker, cleanup, ports, wait};

fn spawn(scene: &Scene, worker: &Worker) -> Walpost {
    Walpost::start(worker, &[&scene.connector().transport(Transport::Batching)])
}

/// The checks share a broker, because each needs a private one.
#[test]
fn a_strict_broker_is_served_as_by_librdkafka() {
    let authority = Authority::new();
    let kafka = Kafka::start(&Options {
        secure: Some(Secure {
            protocol: "SASL_SSL",
            authority: &authority,
            client_certificates: false,
        }),
        acls: true,
        users: &[("stranger", kafka::PASSWORD)],
        properties: &[
            ("listener.name.secure.ssl.client.auth", "requested"),
            ("socket.request.max.bytes", "524288"),
            ("super.users", "User:ANONYMOUS;User:walpost"),
        ],
        ..Options::default()
    });
    let scene = || Scene::on("strict", Postgres::shared(), Arc::clone(&kafka));
    for exactly_once in [false, true] {
        std::thread::scope(|scope| {
            scope.spawn(|| assert_a_backlog_arrives(scene(), exactly_once));
            scope.spawn(|| {
                assert_a_foreign_key_store_is_harmless(scene(), &authority, exactly_once)
            });
            scope
                .spawn(|| assert_an_idle_producer_needs_an_acl(&scene(), &authority, exactly_once));
        });
    }
}

fn assert_a_backlog_arrives(mut scene: Scene, exactly_once: bool) {
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    // The linger fills the batches, however slowly the rows are read.
    let worker = scene
        .worker_for(exactly_once)
        .set("producer.linger.ms", "500");
    let mut walpost = spawn(&scene, &worker).allowing_codes(&["kafka_request_too_large"]);
    walpost.wait_streaming();
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k', jsonb_build_object('n', n, 'pad', repeat('x', 1000))
         from generate_series(1, 3000) n order by n",
    );
    let mut tail = scene.tail("order");
    assert_eq!(numbers(tail.exactly(3000)), Vec::from_iter(1..=3000));
}

fn with_scram(scene: &Scene, authority: &Authority, exactly_once: bool) -> Worker {
    scene
        .worker_for(exactly_once)
        .over_tls("SASL_SSL", &scene.kafka.secure_bootstrap(), authority)
        .sasl("SCRAM-SHA-256", kafka::USER, kafka::PASSWORD)
}

fn assert_a_foreign_key_store_is_harmless(
    mut scene: Scene,
    authority: &Authority,
    exactly_once: bool,
) {
    let foreign = authority.self_signed("foreign");
    let pems = [&foreign.key, &foreign.certificate].map(|path| std::fs::read(path).unwrap());
    let store = cleanup::folder("store").join("client.pem");
    std::fs::write(&store, pems.concat()).unwrap();
    let worker = with_scram(&scene, authority, exactly_once)
        .set("ssl.keystore.type", "PEM")
        .set("ssl.keystore.location", store.to_str().unwrap());
    let mut walpost = spawn(&scene, &worker);
    walpost.wait_streaming();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
}

fn assert_an_idle_producer_needs_an_acl(scene: &Scene, authority: &Authority, exactly_once: bool) {
    let login = format!(
        "PlainLoginModule required username=\"stranger\" password=\"{}\";",
        kafka::PASSWORD
    );
    let mut worker = with_scram(scene, authority, exactly_once)
        .set("producer.sasl.mechanism", "PLAIN")
        .set("producer.sasl.jaas.config", &login);
    // A producer with its own credentials inherits no security settings.
    for name in [
        "security.protocol",
        "ssl.truststore.type",
        "ssl.truststore.location",
    ] {
        let value = worker.get(name).to_owned();
        worker = worker.set(&format!("producer.{name}"), &value);
    }
    if !exactly_once {
        worker = worker.positions_in(&cleanup::folder("offsets").join("offsets"));
    }
    let mut walpost = spawn(scene, &worker).allowing_any_warning();
    walpost.wait_complaint(&["AuthorizationFailed", "WRITE"]);
    if !exactly_once {
        walpost.wait_complaint(&["will start again", "ClusterAuthorizationFailed"]);
    }
}

#[test]
fn too_few_replicas_are_named_while_they_are_waited_for() {
    for exactly_once in [false, true] {
        let mut scene = Scene::new("replicas");
        let (gateway, topic) = (Gateway::to(&scene.kafka), scene.topic("order"));
        scene.kafka.create_topic(&topic, 1, &[]);
        gateway.set(move |request| match request.api() {
            PRODUCE => Action::Reject(topic.clone(), NOT_ENOUGH_REPLICAS),
            _ => Action::Forward,
        });
        let worker = scene
            .worker_for(exactly_once)
            .set("bootstrap.servers", &gateway.bootstrap());
        let mut walpost = spawn(&scene, &worker).allowing_codes(&["kafka_partition_unavailable"]);
        walpost.wait_streaming();
        scene.event("k", 1);
        walpost.wait_complaint(&["NotEnoughReplicas", &scene.topic("order")]);
        wait::until("a readiness reason names the error", wait::SOON, || {
            walpost
                .get("/health/ready")
                .body
                .contains("NotEnoughReplicas")
        });
        gateway.set(|_| Action::Forward);
        scene.tail("order").exactly(1);
    }
}

/// Asks the first broker, with a new client that does not know the frozen one.
fn lists_one_broker(kafka: &Kafka) -> bool {
    let config = kafka::client_config(&format!("127.0.0.1:{}", kafka.port()));
    let producer: BaseProducer = config.create().unwrap();
    let metadata = producer
        .client()
        .fetch_metadata(None, Duration::from_secs(2));
    metadata.is_ok_and(|it| it.brokers().len() == 1)
}

fn deliver_to_all_partitions(scene: &mut Scene) {
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', n::text, '{}' from generate_series(1, 20) n",
    );
    let position = scene.position();
    scene.wait_confirmed(position);
}

#[test]
fn records_avoid_a_leader_that_froze_while_the_connector_was_idle() {
    let port = ports::free();
    let kafka = Kafka::start(&Options {
        more_brokers: &[(port, port)],
        replicas: Some(2),
        properties: &[
            ("broker.session.timeout.ms", "5000"),
            ("broker.heartbeat.interval.ms", "500"),
        ],
        ..Options::default()
    });
    let mut connectors = [false, true].map(|exactly_once| {
        let mut scene = Scene::on("frozen", Postgres::shared(), Arc::clone(&kafka));
        kafka.create_topic(&scene.topic("order"), 2, &[]);
        // No timeout may end the wait for the frozen broker.
        let mut worker = scene
            .worker_for(exactly_once)
            .set("producer.request.timeout.ms", "200000");
        worker = if exactly_once {
            worker
                .set("offset.storage.replication.factor", "2")
                .set("producer.transaction.timeout.ms", "300000")
        } else {
            worker.positions_in(&cleanup::folder("offsets").join("offsets"))
        };
        let mut walpost = spawn(&scene, &worker).allowing_codes(KAFKA_OUTAGE);
        walpost.wait_streaming();
        deliver_to_all_partitions(&mut scene);
        (walpost, scene)
    });
    kafka.freeze_node(1);
    wait::until("the broker is fenced", wait::SOON, || {
        lists_one_broker(&kafka)
    });
    for (_, scene) in &mut connectors {
        deliver_to_all_partitions(scene);
    }
    kafka.kill_node(1);
    for (_, scene) in &connectors {
        scene.tail("order").at_least(40);
    }
}
