//! The kit itself: what the other tests rely on.

mod checker;
mod environment;
mod logs;
#[cfg(feature = "sabotage")]
mod sabotage;
pub(crate) mod tiers;
mod weight;

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::support::postgres::Shutdown;
use crate::support::relay::Weather;
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Relay, Scene, codes, consumer, kafka, ports, wait};

#[test]
fn a_server_of_our_own_stops_and_starts_with_its_data() {
    let server = Postgres::private(&[]);
    server
        .connect("postgres")
        .batch_execute("create table kept (n int); insert into kept values (1)")
        .unwrap();
    server.restart(Shutdown::Immediate);
    let row = server
        .connect("postgres")
        .query_one("select n from kept", &[]);
    assert_eq!(row.unwrap().get::<_, i32>(0), 1);
    assert!(server.major() >= 13);
}

/// Started under `nohup` in the background of a shell that hides new files, allows few open ones, has
/// no home, and sets what each of the programs would heed.
#[test]
fn what_the_run_inherits_does_not_matter() {
    let heeded = [
        ("LC_ALL", "tr_TR.nowhere"),
        ("TZ", "Asia/Kathmandu"),
        ("http_proxy", "http://127.0.0.1:9"),
        ("ALL_PROXY", "http://127.0.0.1:9"),
        ("RUST_LOG", "off"),
        ("WALPOST_LOG", "off"),
        ("CONNECT_BOOTSTRAP_SERVERS", "127.0.0.1:9"),
        ("PGDATA", "/nowhere"),
        ("PGPORT", "9"),
        ("KAFKA_OPTS", "-no-such-option"),
        ("JAVA_TOOL_OPTIONS", "-no-such-option"),
    ];
    let output = Command::new("env")
        .args(["--ignore-signal=HUP", "--ignore-signal=INT", "bash", "-c"])
        .arg("umask 077; ulimit -Sn 200; exec \"$@\"")
        .arg("bash")
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "publish::restart::sigterm_is_answered_in_every_state",
        ])
        .envs(heeded)
        .env("WALPOST_CACHE", kafka::cache())
        .env_remove("HOME")
        .output()
        .unwrap();
    let said = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    assert!(
        output.status.success() && said[0].contains("1 passed"),
        "{}{}",
        said.concat(),
        output.status
    );
}

#[test]
fn records_written_are_records_read() {
    let scene = Scene::new("kit");
    let topic = scene.topic("order");
    let mut tail = scene.follow(&[&topic]);
    assert!(tail.now().is_empty());
    scene.kafka.create_topic(&topic, 3, &[]);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .create()
        .unwrap();
    for n in 0..10 {
        let (key, value) = (n.to_string(), format!("{{\"n\":{n}}}"));
        producer
            .send(
                BaseRecord::to(&topic)
                    .key(&key)
                    .payload(&value)
                    .timestamp(n),
            )
            .unwrap();
    }
    producer.flush(Duration::from_secs(30)).unwrap();
    let records = tail.exactly(10).to_vec();
    assert_eq!(scene.records("order").len(), 10);
    let four = records
        .iter()
        .find(|record| record.key_text() == "4")
        .unwrap();
    assert_eq!(
        (four.json()["n"].as_i64(), four.timestamp),
        (Some(4), Some(4))
    );
}

#[test]
fn a_topic_whose_records_have_expired_is_read_to_its_end() {
    let scene = Scene::new("kit");
    let topic = scene.topic("order");
    scene.kafka.create_topic(&topic, 1, &[]);
    consumer::write(&scene.kafka.bootstrap(), &topic, "key", "value");
    let starts = [((topic.clone(), 0), 1)].into();
    scene.kafka.delete_records_before(&starts);
    assert!(scene.follow(&[&topic]).drain_to_end().is_empty());
}

#[test]
fn only_the_topics_of_a_finished_test_are_deleted() {
    let leave_topic = || {
        let scene = Scene::new("kit");
        scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
        scene.topic("order")
    };
    let own = leave_topic();
    let finished = std::thread::spawn(leave_topic).join().unwrap();
    wait::until("the topic is deleted", wait::SOON, || {
        !Kafka::shared().topics().contains_key(&finished)
    });
    assert!(Kafka::shared().topics().contains_key(&own));
}

#[test]
fn a_secured_cluster_lets_in_whom_it_knows() {
    let authority = Authority::new();
    let cluster = Kafka::start(&kafka::Options {
        secure: Some(kafka::Secure {
            protocol: "SASL_SSL",
            authority: &authority,
            client_certificates: false,
        }),
        acls: true,
        ..kafka::Options::default()
    });
    cluster.create_topic("closed", 1, &[]);
    cluster.allow(&["--operation", "Describe", "--topic", "closed"]);
    let known = |password: &str| {
        let consumer: rdkafka::consumer::BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", cluster.secure_bootstrap())
            .set("security.protocol", "SASL_SSL")
            .set("sasl.mechanism", "SCRAM-SHA-256")
            .set("sasl.username", kafka::USER)
            .set("sasl.password", password)
            .set("ssl.ca.location", authority.certificate().to_str().unwrap())
            .set("log_level", "0")
            .create()
            .unwrap();
        rdkafka::consumer::Consumer::fetch_metadata(
            &consumer,
            Some("closed"),
            Duration::from_secs(5),
        )
        .is_ok_and(|metadata| metadata.topics()[0].partitions().len() == 1)
    };
    assert!(known(kafka::PASSWORD));
    assert!(!known("wrong"));
}

/// The feature that breaks promises for `make torture-check` leaves no trace in other builds.
#[cfg(not(feature = "sabotage"))]
#[test]
fn a_normal_build_cannot_be_told_to_break_its_promises() {
    let contains = |text| {
        let mut grep = crate::support::plain::plain("grep");
        grep.args(["-qF", text])
            .arg(crate::support::command::binary());
        grep.status().unwrap().success()
    };
    assert!(contains("WALPOST_LOG"), "the search works");
    for text in ["WALPOST_SABOTAGE", "sabotage"] {
        assert!(!contains(text), "{text} is in the binary");
    }
}

#[test]
fn a_process_whose_log_lost_its_port_can_be_asked() {
    let scene = Scene::new("port");
    let mut walpost = scene.spawn().allowing("dropped log lines");
    walpost.fill_disk(true);
    assert_eq!(walpost.get("/health/live").status, 200);
}

#[test]
fn an_unknown_or_missing_log_code_is_detected() {
    for code in [
        codes::POSTGRES_OUTAGE,
        codes::KAFKA_OUTAGE,
        codes::REGISTRY_OUTAGE,
    ]
    .concat()
    {
        codes::assert_known(code);
    }
    assert!(codes::is_missing(r#"{"level":"WARN"}"#));
    assert!(!codes::is_missing(r#"{"level":"WARN","code":"panic"}"#));
    assert!(!codes::is_missing(r#"{"level":"INFO"}"#));
    assert!(std::panic::catch_unwind(|| codes::assert_known("slot")).is_err());
}

#[test]
fn the_relay_stalls_cuts_and_goes_silent() {
    let port = ports::free();
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || std::io::copy(&mut &stream, &mut &stream));
        }
    });
    let relay = Relay::to(port);
    let connect = || {
        let stream = TcpStream::connect(("127.0.0.1", relay.port())).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        stream
    };
    let echo = |mut stream: &TcpStream| {
        let mut byte = [0];
        stream.write_all(b"x")?;
        stream.read_exact(&mut byte)
    };
    let first = connect();
    assert!(echo(&first).is_ok());
    relay.set(Weather::Stall);
    assert!(echo(&first).is_err(), "stalled");
    relay.set(Weather::Fair);
    let mut late = [0];
    (&first)
        .read_exact(&mut late)
        .expect("stalled bytes come late");
    relay.set(Weather::Delay(Duration::from_millis(30)));
    let sent = Instant::now();
    echo(&first).unwrap();
    assert!(
        sent.elapsed() >= Duration::from_millis(60),
        "both ways delayed"
    );
    relay.set(Weather::HalfOpen);
    assert!(echo(&first).is_err(), "silent");
    relay.set(Weather::Fair);
    assert!(echo(&first).is_err(), "silent for ever");
    let second = connect();
    assert!(echo(&second).is_ok(), "new connections are well");
    relay.cut();
    assert_eq!((&second).read(&mut [0]).unwrap_or(0), 0, "closed");
}
