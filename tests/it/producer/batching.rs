//! What only the batching transport has. `make test-batching` runs the other producer tests on it.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use crate::support::command::run_files;
use crate::support::consumer::numbers;
use crate::support::gateway::{API_VERSIONS, Action, Gateway, PRODUCE};
use crate::support::{Scene, Transport, Walpost, Worker, kafka, sources, wait};

/// In the order of their ids in a record batch.
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// The first `count` JSON values in the scene's event topics.
fn read_with_java(scene: &Scene, count: usize) -> Vec<String> {
    let output = kafka::java()
        .arg("org.apache.kafka.tools.consumer.ConsoleConsumer")
        .args(["--bootstrap-server", &scene.kafka.bootstrap()])
        .args(["--include", &format!("{}[.].+", scene.name)])
        .args(["--from-beginning", "--timeout-ms", "60000"])
        .args(["--max-messages", &count.to_string()])
        .output()
        .unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let (values, log): (Vec<&str>, Vec<&str>) = stdout.lines().partition(|it| it.starts_with('{'));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(values.len(), count, "{log:?} {stderr}");
    values.into_iter().map(str::to_owned).collect()
}

#[test]
fn java_and_librdkafka_read_every_codec() {
    let mut scene = Scene::new("codecs");
    let topics = CODECS.map(|codec| (scene.topic(codec), 1));
    scene.kafka.create_topics(&topics, &[]);
    let connectors = CODECS.map(|codec| {
        sources::variant(&scene, codec)
            .transport(Transport::Batching)
            .set("producer.override.compression.type", codec)
    });
    let _walpost = sources::start(&scene, &connectors);
    // The tenth record spans several blocks of each codec.
    let insert = "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k',
                jsonb_build_object('pad', repeat(md5(n::text), case n when 10 then 6000 else 50 end))
         from generate_series(1, 20) n order by n returning payload::text";
    let rows = scene.client().query(insert, &[]).unwrap();
    let payloads: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    for (id, codec) in (0_u8..).zip(CODECS) {
        let mut tail = scene.tail(codec);
        let values = tail
            .at_least(payloads.len())
            .iter()
            .map(|it| it.value_text());
        assert!(values.eq(payloads.iter().copied()), "the values of {codec}");
        assert_eq!(scene.kafka.first_codec_id(&scene.topic(codec)), id);
    }
    let values = read_with_java(&scene, CODECS.len() * payloads.len());
    for payload in payloads {
        let copies = values.iter().filter(|it| it.as_str() == payload);
        assert_eq!(copies.count(), CODECS.len());
    }
}

fn assert_rejected(scene: &Scene, worker: &Worker, cause: &str) {
    let connector = scene.connector().transport(Transport::Batching);
    let texts = ["batching", cause];
    run_files(&["check"], worker, &[&connector])
        .expect(2)
        .says(&texts);
    Walpost::start(worker, &[&connector]).expect_exit(2, &texts);
}

#[test]
fn oidc_is_rejected_by_name() {
    const PROPERTY: &str = "sasl.oauthbearer.token.endpoint.url";
    let scene = Scene::new("batching");
    let endpoint = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/token", endpoint.local_addr().unwrap());
    let worker = scene
        .worker()
        .set("security.protocol", "SASL_PLAINTEXT")
        .set("sasl.mechanism", "OAUTHBEARER")
        .set("sasl.jaas.config", "OAuthBearerLoginModule required;")
        .set("sasl.oauthbearer.client.credentials.client.id", "walpost")
        .set(
            "sasl.oauthbearer.client.credentials.client.secret",
            "planted-secret",
        )
        .set(PROPERTY, &url);
    assert_rejected(&scene, &worker, PROPERTY);
}

#[test]
fn a_broker_that_is_too_old_is_rejected_before_the_first_record() {
    let mut scene = Scene::new("batching");
    scene.event("k", 1);
    let gateway = Gateway::to(&scene.kafka);
    gateway.set(|request| match request.api() {
        API_VERSIONS => Action::LimitVersion {
            api: PRODUCE,
            max: 8,
        },
        _ => Action::Forward,
    });
    for exactly_once in [false, true] {
        let worker = scene
            .worker_for(exactly_once)
            .set("bootstrap.servers", &gateway.bootstrap());
        assert_rejected(&scene, &worker, "Produce");
    }
    assert!(scene.records("order").is_empty());
}

fn start(scene: &Scene, worker: &Worker) -> Walpost {
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let connector = scene.connector().transport(Transport::Batching);
    let mut walpost = Walpost::start(worker, &[&connector]);
    walpost.wait_streaming();
    walpost
}

/// For a broker with `connections.max.reauth.ms=2000`. An interrupted attempt fails the test.
pub(crate) fn assert_delivery_outlasts_sessions(mut scene: Scene, worker: &Worker) {
    // On a busy machine, librdkafka's clients in the same process reauthenticate too late.
    let _walpost = start(&scene, worker).allowing_codes(&[
        "kafka_error",
        "kafka_unreachable",
        "kafka_authentication_failed",
    ]);
    let mut tail = scene.tail("order");
    scene.event("k", 1);
    tail.at_least(1);
    let (connected, mut written) = (Instant::now(), 1_i64);
    wait::until("two sessions have expired", wait::SOON, || {
        written += 1;
        scene.event("k", written);
        connected.elapsed() > Duration::from_secs(5)
    });
    assert_eq!(
        numbers(tail.exactly(written as usize)),
        Vec::from_iter(1..=written)
    );
}

/// For a private broker.
pub(crate) fn assert_a_quota_only_delays(mut scene: Scene, worker: &Worker) {
    scene.kafka.set_producer_quota(Some(50_000));
    let _walpost = start(&scene, worker);
    let (mut tail, began) = (scene.tail("order"), Instant::now());
    // The quota of 13 s, which exceeds the broker's window by at least 2 s.
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         values ('order', 'k', jsonb_build_object('n', 1, 'pad', repeat('x', 650000)))",
    );
    tail.at_least(1);
    scene.events("order", "k", 2, 10);
    tail.at_least(2);
    assert!(began.elapsed() > Duration::from_secs(2), "it was throttled");
    scene.kafka.set_producer_quota(None);
    assert_eq!(numbers(tail.exactly(10)), Vec::from_iter(1..=10));
}
